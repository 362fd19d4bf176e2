//! Decides which local paths `larder copy --move` must leave alone, because deleting them would
//! damage a drive or delete files on a server.

use crate::target;
use larder_core::{Error, Result};
use larder_daemon::drive::mount_table;
use larder_device::folders;
use larder_sync::folder::{MARKER_DIR, MARKER_FILE};
use larder_system::paths;
use std::fs::{self, DirEntry};
use std::path::{Path, PathBuf};

/// The number of hexadecimal digits in an encryption key or a backup key.
const KEY_DIGITS: usize = 64;
/// Larger files are not checked for a key. This leaves room for an RSA key with its certificate
/// chain.
const MAX_KEY_FILE_BYTES: u64 = 16 * 1024;

/// The paths that are known to be in use, each with a description.
pub(super) struct MoveGuard(Vec<(PathBuf, String)>);

impl MoveGuard {
    /// Lists the mounts and the published folders.
    ///
    /// # Errors
    /// Errors from reading the mount table.
    pub(super) fn new() -> Result<Self> {
        let mut in_use = Vec::new();
        for mount in mount_table::all()? {
            in_use.push((mount.dir, "a Larder mount".to_owned()));
        }
        for (data, _) in target::login_devices() {
            for folder in folders::stored(&data)? {
                if folder.is_published() {
                    in_use.push((folder.local, "a published folder".to_owned()));
                }
            }
        }
        for waiting in larder_device::migrate::waiting_publications(None) {
            let data = waiting.dir.display();
            in_use.push((
                waiting.local,
                format!("a published folder (if you no longer publish it, move {data} elsewhere)"),
            ));
        }

        Ok(Self(in_use))
    }

    /// Checks that `path`, which is absolute and leads through no symlink, may be moved.
    ///
    /// # Errors
    /// `Invalid`, with the reason.
    pub(super) fn check(&self, path: &Path) -> Result<()> {
        let known = self.0.iter().find(|(in_use, _)| in_use == path);
        let description = match known {
            Some((_, description)) => Some(description.as_str()),
            None => recognize(path),
        };
        match description {
            Some(description) => Err(Error::invalid(format!(
                "{} is {description}",
                path.display()
            ))),
            None => Ok(()),
        }
    }
}

/// Describes the PEM block that `line` starts, if a server could need it for TLS. Source: RFC 7468.
fn recognize_pem(line: &str) -> Option<&'static str> {
    let label = line
        .strip_prefix("-----BEGIN ")?
        .trim_end()
        .strip_suffix("-----")?;
    let is_for_tls = label.ends_with("PRIVATE KEY") || label == "CERTIFICATE";
    is_for_tls.then_some("a private key or a certificate")
}

/// Recognizes a protected path by its content, which also works for the drives of other users.
fn recognize(path: &Path) -> Option<&'static str> {
    let metadata = path.symlink_metadata().ok()?;
    // Only the server knows where its key file is, so protect every file that looks like a key.
    // Moving a key into the drive that it encrypts would make the drive unreadable.
    if metadata.is_file() && metadata.len() <= MAX_KEY_FILE_BYTES {
        let text = fs::read_to_string(path).ok()?;
        let is_key = text.trim().len() == KEY_DIGITS
            && text.trim().bytes().all(|byte| byte.is_ascii_hexdigit());
        if is_key {
            return Some("possibly an encryption key");
        }
        return text.lines().find_map(recognize_pem);
    }

    if !metadata.is_dir() {
        return None;
    }
    if paths::DRIVE_ENTRIES
        .iter()
        .all(|name| path.join(name).exists())
    {
        return Some("a data directory");
    }
    fs::read_dir(path)
        .ok()?
        .flatten()
        .find_map(|entry| recognize_marker(&entry))
}

/// Describes the folder that contains `entry`, if the entry marks it as synced or as a backup.
fn recognize_marker(entry: &DirEntry) -> Option<&'static str> {
    let name = entry.file_name();
    let name = name.to_str()?;
    // The desktop clients of Nextcloud and ownCloud keep their journal at the top of a synced
    // folder.
    let is_journal =
        (name.starts_with(".sync_") || name.starts_with("._sync_")) && name.ends_with(".db");
    let is_file = entry.file_type().ok()?.is_file();
    let is_marker = name == MARKER_DIR && (is_file || entry.path().join(MARKER_FILE).exists());
    if is_marker || (is_journal && is_file) {
        return Some("a synced folder, whose deletions would reach the server");
    }
    let is_backup = name.starts_with("larder-backup-") && entry.metadata().ok()?.len() == 0;
    is_backup.then_some("a backup of a drive")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_protected_folders_and_keys() {
        for (files, is_protected) in [
            (&["superblock", "segments/1"][..], true),
            (&[".larder-sync"], true),
            (&[".larder-sync/marker"], true),
            (&[".sync_0a1b.db"], true),
            (&["larder-backup-0a1b"], true),
            (&["segments/intro.mkv", ".larder-sync/ids"], false),
        ] {
            let folder = tempfile::tempdir().expect("the folder is created");
            for path in files.iter().map(|file| folder.path().join(file)) {
                fs::create_dir_all(path.parent().expect("there is a parent"))
                    .expect("the folder is created");
                fs::write(path, "").expect("the file is written");
            }
            assert_eq!(
                recognize(folder.path()).is_some(),
                is_protected,
                "{files:?}"
            );
        }
        let file = tempfile::NamedTempFile::new().expect("the file is created");
        for (digit, is_key) in [("a", true), ("z", false)] {
            fs::write(file.path(), digit.repeat(KEY_DIGITS) + "\n").expect("the file is written");
            assert_eq!(recognize(file.path()).is_some(), is_key);
        }
    }
}
