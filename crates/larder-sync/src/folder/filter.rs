//! Decides which paths are not synchronised: those that match `.larderignore` at the top, or a list of the
//! user.
//!
//! Such a path is not deleted: each side keeps its own state.

use super::journal::{Journal, JournalRecord};
use super::root::Root;
use super::summary::Tally;
use ignore::gitignore::{Gitignore, GitignoreBuilder};
use larder_core::{ChunkId, Error, ErrorKind, Result};
use larder_policy::conflict::Side;
use larder_policy::folder_sync::path::{ancestors, name};
use larder_policy::folder_sync::{Row, Rows, SyncAction, SyncPlan};
use rustix::fs::{self, Mode, OFlags};
use rustix::io::Errno;
use std::ffi::OsStr;
use std::fs::File;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// The file with patterns at the top of the folder. It is synchronised itself.
const IGNORE_FILE: &str = ".larderignore";
/// The most bytes of this file. Each round reads it.
const BYTES_MAX: u64 = 1 << 20;

/// Patterns in the grammar of gitignore(5).
pub(super) struct Filter {
    patterns: Gitignore,
    /// Changes with the patterns.
    pub(super) hash: u64,
}

impl Filter {
    /// Reads the patterns in `.larderignore`, and those that the user gives. A later pattern wins.
    ///
    /// # Errors
    /// Those of [`check_patterns`].
    pub(super) fn read(folder: &Path, excluded: &str) -> Result<Self> {
        let own = text_at(&folder.join(IGNORE_FILE))?;
        let hash = ChunkId::from_body(format!("{own}\0{excluded}").as_bytes()).prefix();
        Ok(Self { patterns: compiled(&own, excluded)?, hash })
    }

    /// Returns true if `path` is not synchronised. The folders above it must be.
    pub(super) fn excludes(&self, path: &[u8], is_folder: bool) -> bool {
        Root::is_reserved(name(path))
            || self.patterns.matched(Path::new(OsStr::from_bytes(path)), is_folder).is_ignore()
    }

    /// Returns true if `path` or a folder above it is not synchronised.
    pub(super) fn leaves_out(&self, path: &[u8], is_folder: bool) -> bool {
        self.excludes(path, is_folder) || ancestors(path).any(|folder| self.excludes(folder, true))
    }

    /// Forgets the common state of what new patterns leave out. So it does not count as deleted when it is no
    /// longer left out. Returns how many items these are.
    pub(super) fn forget_left_out(&self, journal: &mut Journal) -> Result<usize> {
        if journal.pair().patterns == self.hash {
            return Ok(0);
        }
        let all = journal.all();
        let left_out = all.filter(|(path, known)| self.leaves_out(path, known.remote.content.is_folder()));
        let records: Vec<_> = left_out.map(|(path, _)| JournalRecord::Forgotten(path.clone())).collect();
        let count = records.len();
        journal.commit(records).map(|()| count)
    }
}

/// Returns true for the path of the patterns.
pub(super) fn is_ignore_file(path: &[u8]) -> bool {
    path == IGNORE_FILE.as_bytes()
}

/// Checks the patterns in a file of the server, which is at `place` before it gets its name. With wrong ones,
/// no later run could begin, and receive the right ones.
///
/// # Errors
/// `Invalid` for a wrong pattern, for other text than UTF-8, and for a symlink; `TooLarge` for more than 1
/// MiB; errors of the disk.
pub(super) fn check_patterns(place: &Path) -> Result<()> {
    compiled(&text_at(place)?, "").map(drop)
}

/// Returns the text of the file at `place`. If there is none, the text is empty. A symlink is not followed:
/// another user may have made it, and errors are reported to the server.
fn text_at(place: &Path) -> Result<String> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    match fs::open(place, flags, Mode::empty()) {
        Ok(file) => {
            let file = File::from(file);
            let is_file = file.metadata().is_ok_and(|found| found.is_file());
            if is_file { text_in(file) } else { Ok(String::new()) }
        }
        // A socket cannot be opened.
        Err(Errno::NOENT | Errno::NXIO) => Ok(String::new()),
        Err(Errno::LOOP) => Err(Error::invalid(format!("{IGNORE_FILE} is a symlink: it has to be a file"))),
        Err(e) => Err(Error::io(IGNORE_FILE, e.into())),
    }
}

fn text_in(file: File) -> Result<String> {
    let mut text = Vec::new();
    let length = file.take(BYTES_MAX + 1).read_to_end(&mut text).map_err(|e| Error::io(IGNORE_FILE, e))?;
    if length as u64 > BYTES_MAX {
        return Err(Error::new(ErrorKind::TooLarge, format!("{IGNORE_FILE} has more than 1 MiB")));
    }
    String::from_utf8(text).map_err(|_| Error::invalid(format!("{IGNORE_FILE} is not in UTF-8")))
}

fn compiled(own: &str, excluded: &str) -> Result<Gitignore> {
    let mut builder = GitignoreBuilder::new("");
    for (file, text) in [(IGNORE_FILE, own), ("--exclude-from", excluded)] {
        for (line, number) in text.lines().zip(1..) {
            // The text may be private, and the server gets the errors of a schedule.
            let added = builder.add_line(None, line);
            added.map_err(|_| Error::invalid(format!("{file} has an invalid pattern in line {number}")))?;
        }
    }
    builder.build().map_err(|_| Error::invalid("too many patterns"))
}

/// If a plan changes the patterns on this device, leaves only that, and returns true: they decide about all
/// other paths. If that has failed in this run, the plan stays as it is. But a device without any patterns of
/// its own then does nothing else: it would send files that the server's patterns exclude.
pub(super) fn begin_with_patterns(plan: &mut SyncPlan, rows: &Rows, tally: &Tally<'_>) -> bool {
    let changes_patterns = |action: &SyncAction| match action {
        SyncAction::Copy(Side::Local, path)
        | SyncAction::Delete(Side::Local, path)
        | SyncAction::SetAside { path, .. } => is_ignore_file(path),
        _ => false,
    };
    let is_missing = |row: &Row| row.base.is_none() && !row.has(Side::Local) && row.has(Side::Remote);
    let has_failed = tally.tried().iter().any(|path| is_ignore_file(path));
    let come_first = if has_failed {
        rows.get(IGNORE_FILE.as_bytes()).is_some_and(is_missing)
    } else {
        plan.actions.iter().any(changes_patterns)
    };
    if come_first {
        let forgets =
            |action: &SyncAction| matches!(action, SyncAction::Forget(path) if is_ignore_file(path));
        plan.actions.retain(|action| changes_patterns(action) || forgets(action));
    }
    come_first && !has_failed
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::fuzz_text;

    #[test]
    fn only_a_file_has_patterns() {
        let place = tempfile::tempdir().expect("the temporary folder is created");
        let hash = || Filter::read(place.path(), "").expect("the patterns are valid").hash;
        let without = hash();
        std::fs::create_dir(place.path().join(IGNORE_FILE)).expect("the folder is created");
        assert_eq!(hash(), without);
    }

    #[test]
    fn text_in_latin_1_is_invalid_and_not_damaged() {
        let place = tempfile::tempdir().expect("the temporary folder is created");
        std::fs::write(place.path().join(IGNORE_FILE), b"caf\xe9\n").expect("the file is written");
        let error = Filter::read(place.path(), "").map(|_| ()).expect_err("the text is in Latin-1");
        assert_eq!((error.kind(), error.hint()), (ErrorKind::Invalid, None));
    }

    #[test]
    fn no_pattern_panics() {
        fuzz_text(&["*.log\n!a.log\n/b/\n", "# c\n**/a[!b-d]?\\ \n"], |patterns| {
            // Compiling a long pattern takes a millisecond.
            if patterns.len() > 50 {
                return;
            }
            let Ok(filter) = Filter::read(Path::new("/there/is/none"), patterns) else { return };
            filter.leaves_out(b"b/a \xff.log", false);
        });
    }
}
