//! Excludes paths from sync if they match the top-level `.larderignore` or the user's exclude list,
//! and optionally if the device's selective sync rules hide them.
//!
//! Excluded paths are never deleted. Each side keeps whatever it has.
//!
//! If the folder is the root of a disk, it contains the desktop's trash. The trash is always
//! excluded, so that trashing a file deletes it on the server.

use super::journal::{Journal, JournalRecord};
use super::pair::{FolderDeps, FolderSettings};
use super::root::LocalRoot;
use super::summary::RunTracker;
use ignore::gitignore::{Gitignore, GitignoreBuilder};
use larder_core::{ChunkId, DrivePath, Error, ErrorKind, Name, NodeKind, Result};
use larder_drive::is_trash_name;
use larder_policy::conflict::Side;
use larder_policy::folder_sync::path::{ancestors, name};
use larder_policy::folder_sync::{Row, Rows, SyncAction, SyncPlan};
use larder_policy::selective_sync::Rules;
use rustix::fs::{self, Mode, OFlags};
use rustix::io::Errno;
use std::ffi::OsStr;
use std::fs::File;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// The ignore file at the root of the synced folder. The file itself is synced.
const IGNORE_FILE: &str = ".larderignore";
/// Maximum size of the ignore file, which is read in every round.
const MAX_IGNORE_FILE_BYTES: u64 = 1 << 20;

/// Exclude patterns in gitignore(5) syntax.
pub(super) struct Filter {
    patterns: Gitignore,
    /// The device's rules if they apply, and the path of the synced folder in its project.
    selection: Option<(Rules, DrivePath)>,
    /// A hash of the patterns and rules, used to detect changes.
    pub(super) hash: u64,
}

impl Filter {
    /// Returns the current filter of a pair.
    ///
    /// # Errors
    /// Same as [`check_patterns`]; `Invalid` if the rules hide the whole folder; errors from the
    /// server.
    pub(super) fn load(deps: &FolderDeps, settings: &FolderSettings) -> Result<Self> {
        let mut filter = Self::read(&deps.local, &settings.excluded)?;
        let text = if settings.is_selective {
            deps.origin.rules(None)?.text
        } else {
            String::new()
        };
        if !text.is_empty() {
            let rules = Rules::parse_stored(&text)?;
            if !rules.placement(&deps.remote, NodeKind::Folder).is_shown() {
                let message = format!("this device's selective sync rules exclude {}", deps.remote);
                return Err(Error::invalid(message).with_hint("see `larder rules`"));
            }
            filter.hash ^= ChunkId::from_body(text.as_bytes()).prefix();
            filter.selection = Some((rules, deps.remote.clone()));
        }
        Ok(filter)
    }

    /// Reads the patterns in `.larderignore`, followed by the user's `excluded` patterns. Later
    /// patterns take precedence.
    ///
    /// # Errors
    /// Same as [`check_patterns`].
    pub(super) fn read(folder: &Path, excluded: &str) -> Result<Self> {
        let ignore_file_text = read_ignore_file(&folder.join(IGNORE_FILE))?;
        let hash =
            ChunkId::from_body(format!("{ignore_file_text}\0{excluded}").as_bytes()).prefix();
        Ok(Self {
            patterns: compile(&ignore_file_text, excluded)?,
            selection: None,
            hash,
        })
    }

    /// Returns true if `path` is excluded. Assumes that none of its ancestors is excluded.
    pub(super) fn excludes(&self, path: &[u8], is_folder: bool) -> bool {
        LocalRoot::is_reserved(name(path))
            || (is_folder && is_trash_name(path))
            || self
                .patterns
                .matched(Path::new(OsStr::from_bytes(path)), is_folder)
                .is_ignore()
            || self.is_deselected(path, is_folder)
    }

    /// Returns true if the device's rules hide `path`. They never hide the ignore file, which also
    /// applies to the selected folders.
    fn is_deselected(&self, path: &[u8], is_folder: bool) -> bool {
        let Some((rules, folder)) = &self.selection else {
            return false;
        };
        let mut in_project = folder.clone();
        for component in path.split(|byte| *byte == b'/') {
            let Ok(component) = Name::new(component) else {
                return false;
            };
            in_project = in_project.join(component);
        }
        let kind = if is_folder {
            NodeKind::Folder
        } else {
            NodeKind::File
        };
        !is_ignore_file(path) && !rules.placement(&in_project, kind).is_shown()
    }

    /// Returns true if `path` or any of its ancestors is excluded.
    pub(super) fn excludes_with_ancestors(&self, path: &[u8], is_folder: bool) -> bool {
        let excludes_folder = |folder: &[u8]| self.excludes(folder, true);
        self.excludes(path, is_folder) || ancestors(path).any(excludes_folder)
    }

    /// Drops the common state of newly excluded items, so that they do not look deleted if they are
    /// included again later. Returns the number of items dropped.
    pub(super) fn forget_excluded(&self, journal: &mut Journal) -> Result<usize> {
        if journal.pair().patterns_hash == self.hash {
            return Ok(0);
        }

        let excluded = journal.all().filter(|(path, common_state)| {
            self.excludes_with_ancestors(path, common_state.remote.content.is_folder())
        });
        let records: Vec<_> = excluded
            .map(|(path, _)| JournalRecord::Forgotten(path.clone()))
            .collect();
        let count = records.len();
        journal.commit(records)?;
        Ok(count)
    }
}

/// Returns true if `path` is the ignore file.
pub(super) fn is_ignore_file(path: &[u8]) -> bool {
    path == IGNORE_FILE.as_bytes()
}

/// Validates an ignore file downloaded to the temporary path `path`, before it is moved into
/// position. An invalid file would stop every later run from starting, and thus from downloading a
/// fix.
///
/// # Errors
/// `Invalid` for a bad pattern, invalid UTF-8 or a symlink. `TooLarge` for more than 1 MiB. Any
/// local I/O error.
pub(super) fn check_patterns(path: &Path) -> Result<()> {
    compile(&read_ignore_file(path)?, "")?;
    Ok(())
}

/// Reads the file at `path`, treating a missing file as empty. Symlinks are not followed, because
/// another user could have pointed one at a private file, and error messages about the content are
/// reported to the server.
fn read_ignore_file(path: &Path) -> Result<String> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    match fs::open(path, flags, Mode::empty()) {
        Ok(file) => {
            let file = File::from(file);
            let is_file = file.metadata().is_ok_and(|found| found.is_file());
            if is_file {
                read_text(file)
            } else {
                Ok(String::new())
            }
        }
        // Opening a socket fails with `NXIO`. Treat it like a missing file.
        Err(Errno::NOENT | Errno::NXIO) => Ok(String::new()),
        Err(Errno::LOOP) => Err(Error::invalid(format!(
            "{IGNORE_FILE} is a symlink: it has to be a file"
        ))),
        Err(e) => Err(Error::io(IGNORE_FILE, e.into())),
    }
}

fn read_text(file: File) -> Result<String> {
    let mut text = Vec::new();
    let length = file
        .take(MAX_IGNORE_FILE_BYTES + 1)
        .read_to_end(&mut text)
        .map_err(|e| Error::io(IGNORE_FILE, e))?;
    if length as u64 > MAX_IGNORE_FILE_BYTES {
        return Err(Error::new(
            ErrorKind::TooLarge,
            format!("{IGNORE_FILE} is larger than 1 MiB"),
        ));
    }
    String::from_utf8(text).map_err(|_| Error::invalid(format!("{IGNORE_FILE} is not valid UTF-8")))
}

fn compile(ignore_file_text: &str, excluded: &str) -> Result<Gitignore> {
    let mut builder = GitignoreBuilder::new("");
    for (file, text) in [
        (IGNORE_FILE, ignore_file_text),
        ("--exclude-from", excluded),
    ] {
        for (line, number) in text.lines().zip(1..) {
            // Do not quote the line. It may be private, and errors from scheduled runs are sent to
            // the server.
            let added = builder.add_line(None, line);
            added.map_err(|_| {
                Error::invalid(format!("{file} has an invalid pattern in line {number}"))
            })?;
        }
    }
    builder
        .build()
        .map_err(|_| Error::invalid("too many patterns"))
}

/// Makes sure that the ignore file is updated before anything else, since it affects all other
/// paths.
///
/// If the plan changes the local ignore file, this drops all other actions and returns true.
///
/// Once the ignore file has failed to sync in this run, this returns false, and normally leaves the
/// plan as it is. But if only the server has an ignore file, the other actions are still dropped,
/// because they would upload files that the server's patterns exclude.
pub(super) fn sync_ignore_file_first(
    plan: &mut SyncPlan,
    rows: &Rows,
    tracker: &RunTracker<'_>,
) -> bool {
    let changes_patterns = |action: &SyncAction| match action {
        SyncAction::Copy(Side::Local, path)
        | SyncAction::Delete(Side::Local, path)
        | SyncAction::SetAside { path, .. } => is_ignore_file(path),
        _ => false,
    };
    let is_only_on_server = |row: &Row| {
        row.base.is_none() && !row.exists_on(Side::Local) && row.exists_on(Side::Remote)
    };

    let has_failed = tracker
        .failed_paths()
        .iter()
        .any(|path| is_ignore_file(path));
    let goes_first = if has_failed {
        rows.get(IGNORE_FILE.as_bytes())
            .is_some_and(is_only_on_server)
    } else {
        plan.actions.iter().any(changes_patterns)
    };

    if goes_first {
        plan.actions.retain(|action| match action {
            SyncAction::Forget(path) => is_ignore_file(path),
            action => changes_patterns(action),
        });
    }
    goes_first && !has_failed
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::fuzz_text;

    #[test]
    fn folder_named_like_the_ignore_file_adds_no_patterns() {
        let dir = tempfile::tempdir().expect("the temporary folder is created");
        let hash = || {
            Filter::read(dir.path(), "")
                .expect("the patterns are valid")
                .hash
        };
        let hash_without_folder = hash();
        std::fs::create_dir(dir.path().join(IGNORE_FILE)).expect("the folder is created");
        assert_eq!(hash(), hash_without_folder);
    }

    #[test]
    fn latin_1_ignore_file_is_invalid_not_corrupt() {
        let dir = tempfile::tempdir().expect("the temporary folder is created");
        std::fs::write(dir.path().join(IGNORE_FILE), b"caf\xe9\n").expect("the file is written");
        let error = Filter::read(dir.path(), "")
            .map(|_| ())
            .expect_err("the text is in Latin-1");
        assert_eq!((error.kind(), error.hint()), (ErrorKind::Invalid, None));
    }

    #[test]
    fn patterns_never_panic() {
        fuzz_text(
            &["*.log\n!a.log\n/b/\n", "# c\n**/a[!b-d]?\\ \n"],
            |patterns| {
                // Compiling a long pattern takes a millisecond.
                if patterns.len() > 50 {
                    return;
                }
                let Ok(filter) = Filter::read(Path::new("/there/is/none"), patterns) else {
                    return;
                };
                filter.excludes_with_ancestors(b"b/a \xff.log", false);
            },
        );
    }
}
