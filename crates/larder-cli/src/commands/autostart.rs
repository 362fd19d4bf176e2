//! Mounts a server's projects whenever the user logs in to this machine, using the systemd user
//! unit `larder@`, and reports the automatic mounts that are missing. The unit `larder-device@`
//! does the same for a device that has folders, but may have no mount.

use crate::context::CliContext;
use crate::systemd::{Unit, has_user_manager};
use crate::{device_process, escape};
use larder_core::{Error, Result, hex};
use larder_daemon::config::StoreSettings;
use larder_daemon::drive::mount_table;
use larder_device::credentials::RegisteredServer;
use larder_device::problems::{self, DeviceProblem, MissingMount};
use larder_device::project_url::{ProjectUrl, server_root_url};
use larder_system::paths;
use larder_system::shell::shell_quote;
use serde_json::json;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

/// Default mount point for a server, relative to the home directory.
pub const DEFAULT_FOLDER: &str = "Larder";
/// The variable that holds the URL in a mount's environment file. See systemd/larder@.service.
const URL_ASSIGNMENT: &str = "LARDER_PROJECT=";
/// Location of the environment files, relative to the home directory. See systemd/larder@.service.
const SETTINGS_DIR: &str = ".config/larder/mounts";
/// The extension of a file in [`SETTINGS_DIR`] whose mount systemd does not manage.
const MANUAL_EXTENSION: &str = "manual";
/// Where `systemctl --user enable` links the units, relative to the home directory. A status bar
/// asks too often to run `systemctl`. See `WantedBy` in systemd/larder@.service.
const ENABLED_UNITS_DIR: &str = ".config/systemd/user/default.target.wants";

/// The result of [`enable`].
pub enum Autostart {
    /// The unit is enabled, and has mounted the drive.
    Mounted,
    /// The unit is enabled, but the caller has to mount the drive this time.
    NotMounted,
    /// This machine does not have the unit, or does not run systemd.
    Unavailable,
}

/// Mounts `url` at `dir`, now and whenever the user logs in to this machine.
///
/// # Errors
/// `Invalid` if `dir` is outside the home directory; `Exists` if another server is already set up
/// to mount there; `Unavailable`, with the reason, if mounting fails.
pub fn enable(context: &CliContext, url: &str, dir: &Path) -> Result<Autostart> {
    if !Unit::User("larder@.service").exists() || !has_user_manager() {
        eprintln!(
            "larder: this mount will last until you reboot; to mount at every login, install the \
             systemd units (see \"Getting started\" in the manual)"
        );
        return Ok(Autostart::Unavailable);
    }

    let home = paths::home().ok_or_else(paths::no_home_error)?;
    let folder = dir
        .strip_prefix(&home)
        .ok()
        .and_then(Path::to_str)
        .filter(|folder| !folder.is_empty());
    let Some(folder) = folder else {
        let message = format!("{} is not in your home directory", dir.display());
        let hint = "choose a folder inside it, or add a line to /etc/fstab";
        return Err(Error::invalid(message).with_hint(hint));
    };
    let name = escape_unit_name(folder);
    let settings_file = home.join(SETTINGS_DIR).join(format!("{name}.env"));
    save(&settings_file, url, dir)?;
    forget(dir);

    let unit = format!("larder@{name}");
    Unit::User(&unit)
        .control(&["enable", "--now"])
        .map_err(|error| {
            let hint = format!("to stop retrying, run `systemctl --user disable --now '{unit}'`");
            error
                .context(format!("{} is not mounted", dir.display()))
                .with_hint(hint)
        })?;
    // After an eject, the unit stays active if its process serves another mount too.
    if !is_mounted(dir) {
        return Ok(Autostart::NotMounted);
    }

    let shown = dir.display();
    let line = format!(
        "Mounted  {shown}, now and whenever you log in\n\
         Next     open the files in {shown}; to undo, run \
         `systemctl --user disable --now '{unit}'`"
    );
    context.print(
        &line,
        &json!({ "ready": true, "mount": shown.to_string(), "unit": unit }),
    );
    Ok(Autostart::Mounted)
}

/// Runs the folders of a device whenever the user logs in to this machine, or says why not.
pub fn enable_folders(context: &CliContext, store: &StoreSettings) {
    if let Err(error) = try_enable_folders(context, store) {
        eprintln!(
            "larder: after a reboot, run `larder folders start`: {}",
            escape::line(&error.to_string())
        );
    }
}

fn try_enable_folders(context: &CliContext, store: &StoreSettings) -> Result<()> {
    if !Unit::User("larder-device@.service").exists() || !has_user_manager() {
        return Err(Error::unsupported(
            "the systemd units are not available (see \"Getting started\" in the manual)",
        ));
    }

    let (unit, file) = device_unit(&store.data).ok_or_else(paths::no_home_error)?;
    // The user may have added settings to an existing file.
    if !file.exists() {
        let mut text = String::new();
        for (name, value) in device_process::environment(context, store)? {
            let value = value
                .to_string_lossy()
                .replace('\\', "\\\\")
                .replace('"', "\\\"");
            text += &format!("{name}=\"{value}\"\n");
        }
        std::fs::create_dir_all(file.parent().expect("a joined path has a parent"))
            .and_then(|()| std::fs::write(&file, text))
            .map_err(|e| Error::io(file.display().to_string(), e))?;
    }
    Unit::User(&unit).control(&["enable", "--now"])
}

/// Undoes [`enable_folders`] for the data directory `data`. A running process is left alone.
pub fn disable_folders(data: &Path) {
    if let Some((unit, file)) = device_unit(data)
        && file.exists()
        && Unit::User(&unit).control(&["disable"]).is_ok()
    {
        let _ = std::fs::remove_file(file);
    }
}

/// Returns the unit for the data directory `data`, and its environment file.
fn device_unit(data: &Path) -> Option<(String, PathBuf)> {
    Some(larder_device::folders::device_unit(&paths::home()?, data))
}

/// Records the server URL in a mount's environment file, preserving other settings.
fn save(file: &Path, url: &str, dir: &Path) -> Result<()> {
    let io_error = |e| Error::io(file.display().to_string(), e);
    // systemd parses the file like a shell, so percent-encode backslashes and quotes.
    let url = url.replace('\\', "%5C").replace('"', "%22");
    let line = format!("{URL_ASSIGNMENT}\"{url}\"");
    let existing = std::fs::read_to_string(file).unwrap_or_default();
    let saved_url = existing
        .lines()
        .find_map(|line| line.strip_prefix(URL_ASSIGNMENT));
    match saved_url.map(|saved_url| saved_url.trim_matches('"')) {
        Some(saved_url) if saved_url == url => return Ok(()),
        Some(saved_url) => {
            let message = format!("{} is already set up for {saved_url}", dir.display());
            let hint = format!("choose another folder: `larder mount --always {url} ~/OTHER`");
            return Err(Error::exists(message).with_hint(hint));
        }
        None => {}
    }
    std::fs::create_dir_all(file.parent().expect("a joined path has a parent"))
        .map_err(io_error)?;
    std::fs::write(file, format!("{existing}{line}\n")).map_err(io_error)
}

/// Records that `url` should stay mounted at `dir`, although systemd does not manage the mount.
/// Does nothing for a folder outside the home directory.
pub fn remember(url: &str, dir: &Path) -> Result<()> {
    let Some(file) = manual_record(dir) else {
        return Ok(());
    };
    forget(dir);
    save(&file, url, dir)
}

/// Undoes [`remember`]. Returns false if there was no record for `dir`.
pub fn forget(dir: &Path) -> bool {
    manual_record(dir).is_some_and(|file| std::fs::remove_file(file).is_ok())
}

fn manual_record(dir: &Path) -> Option<PathBuf> {
    let home = paths::home()?;
    // The mount table has paths without symlinks.
    let real_home = home.canonicalize().ok()?;
    let folder = dir
        .strip_prefix(&home)
        .or_else(|_| dir.strip_prefix(&real_home));
    let name = escape_unit_name(folder.ok()?.to_str()?);
    Some(
        home.join(SETTINGS_DIR)
            .join(format!("{name}.{MANUAL_EXTENSION}")),
    )
}

/// Returns true if a drive is mounted at `dir`, or if that cannot be determined.
fn is_mounted(dir: &Path) -> bool {
    !matches!(mount_table::find_at(dir), Ok(None))
}

/// Returns a problem for each missing automatic mount of the login that `server` identifies.
pub fn missing(server: &str, may_have_unsent: bool) -> Vec<DeviceProblem> {
    let Some(home) = paths::home() else {
        return Vec::new();
    };
    let Ok(files) = std::fs::read_dir(home.join(SETTINGS_DIR)) else {
        return Vec::new();
    };

    let mut found = Vec::new();
    for file in files.flatten() {
        let Some(mount) = AutomaticMount::read(&home, &file.path()) else {
            continue;
        };
        if mount.server().as_deref() == Some(server) && !is_mounted(&mount.dir) {
            found.push(mount.into_problem(may_have_unsent));
        }
    }
    found
}

/// A server or project that the user wants to be mounted at all times.
struct AutomaticMount {
    url: String,
    dir: PathBuf,
    /// The systemd unit, if systemd manages the mount.
    unit: Option<String>,
}

impl AutomaticMount {
    /// Reads a file in [`SETTINGS_DIR`]. Returns `None` if its unit has been disabled.
    fn read(home: &Path, file: &Path) -> Option<Self> {
        let name = file.file_stem()?.to_str()?;
        let link = home
            .join(ENABLED_UNITS_DIR)
            .join(format!("larder@{name}.service"));
        let unit = match file.extension()?.to_str()? {
            "env" if link.is_symlink() => Some(format!("larder@{name}")),
            MANUAL_EXTENSION => None,
            _ => return None,
        };

        let text = std::fs::read_to_string(file).ok()?;
        let url = text
            .lines()
            .find_map(|line| line.strip_prefix(URL_ASSIGNMENT))?;
        Some(Self {
            url: url.trim_matches('"').to_owned(),
            dir: home.join(unescape_unit_name(name)),
            unit,
        })
    }

    /// Returns the URL that identifies the mount's login.
    fn server(&self) -> Option<String> {
        let source = Path::new(&self.url);
        let address = match server_root_url(source) {
            Some(address) => address,
            None => ProjectUrl::parse(source).ok()??.server,
        };
        Some(RegisteredServer::first_url(&address))
    }

    fn into_problem(self, may_have_unsent: bool) -> DeviceProblem {
        let dir = self.dir.display().to_string();
        let opt_out = match &self.unit {
            Some(unit) => format!("systemctl --user disable --now '{unit}'"),
            None => format!("larder umount {}", shell_quote(&dir)),
        };
        let mount = MissingMount {
            arguments: vec!["--always".to_owned(), self.url, dir.clone()],
            dir,
            failure: self.unit.and_then(|unit| Unit::User(&unit).failure()),
        };
        problems::of_missing_mount(mount, may_have_unsent, Some(&opt_out))
    }
}

/// Decodes a path from a unit name.
fn unescape_unit_name(name: &str) -> PathBuf {
    let mut path = Vec::new();
    let mut rest = name.as_bytes();
    while let [first, tail @ ..] = rest {
        if let [b'\\', b'x', high, low, after_escape @ ..] = rest
            && let Ok(digits) = str::from_utf8(&[*high, *low])
            && let Some(decoded) = hex::decode(digits)
        {
            path.extend(decoded);
            rest = after_escape;
        } else {
            path.push(if *first == b'-' { b'/' } else { *first });
            rest = tail;
        }
    }
    OsString::from_vec(path).into()
}

/// Encodes a path for use in a unit name. See systemd.unit(5), "String escaping for inclusion in
/// unit names".
fn escape_unit_name(path: &str) -> String {
    let mut name = String::new();
    for (index, byte) in path.bytes().enumerate() {
        match byte {
            b'/' => name.push('-'),
            b'.' if index == 0 => name.push_str("\\x2e"),
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b':' | b'_' | b'.' => {
                name.push(char::from(byte))
            }
            _ => name.push_str(&format!("\\x{byte:02x}")),
        }
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unit_name_escaping_matches_systemd() {
        // Source: the output of `systemd-escape --path`.
        for (path, name) in [
            ("Shared", "Shared"),
            ("a/b-c d", "a-b\\x2dc\\x20d"),
            (".x.y", "\\x2ex.y"),
            ("ä", "\\xc3\\xa4"),
        ] {
            assert_eq!(
                (escape_unit_name(path).as_str(), unescape_unit_name(name)),
                (name, path.into())
            );
        }
    }

    #[test]
    fn saving_preserves_the_existing_server_and_settings() {
        let temp_dir = tempfile::tempdir().expect("the temporary folder is created");
        let file = temp_dir.path().join("mounts/Larder.env");
        let save = |url: &str| save(&file, url, Path::new("/home/anna/Larder"));
        save("https://a:1").expect("the file is new");
        let more = "LARDER_CACHE_SIZE=1GiB\n";
        let text = format!(
            "{}{more}",
            std::fs::read_to_string(&file).expect("the file is read")
        );
        std::fs::write(&file, &text).expect("the file is written");
        save("https://a:1").expect("the server is the same");
        assert_eq!(
            std::fs::read_to_string(&file).expect("the file is read"),
            text
        );
        let error = save("https://b:1")
            .expect_err("the folder is taken")
            .to_string();
        assert!(error.contains("https://a:1"), "{error}");
    }
}
