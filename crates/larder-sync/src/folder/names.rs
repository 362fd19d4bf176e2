//! Names new local items. If a name collides with another one on a case-insensitive or normalising file
//! system, the new item gets a second name, by which later runs recognise it.

use super::entry::LocalEntry;
use super::journal::JournalRecord;
use super::root::Root;
use super::round::Round;
use larder_core::{Error, Result};
use larder_policy::folder_sync::path::{name, parent};
use larder_policy::folder_sync::second_names;
use std::io::ErrorKind::AlreadyExists;

impl Round<'_> {
    /// Checks that nothing which is not synchronised, such as a pipe, has the name of an item that is to be
    /// received.
    ///
    /// # Errors
    /// `Exists` if the name is taken.
    pub(super) fn check_free(&self, path: &[u8]) -> Result<()> {
        let is_new = self.rows[path].local_stamp().is_none();
        if !is_new || self.root.entry(path).and_then(|place| place.find()).is_err() {
            return Ok(());
        }
        // On a disk that ignores case, it may be another item, beside which the new one gets a second name.
        let listed = self.root.names(parent(path));
        let is_taken = listed.is_ok_and(|(_, names)| names.iter().any(|other| other == name(path)));
        if is_taken { Err(taken()) } else { Ok(()) }
    }

    /// Makes a new local item at `path` with `make`, which fails with `AlreadyExists` if a name is taken.
    /// Returns where the item is.
    ///
    /// # Errors
    /// `Exists` if there is an item that was not compared yet; errors of the journal, and of the disk.
    pub(super) fn make_new(
        &self,
        path: &[u8],
        make: impl Fn(&LocalEntry) -> std::io::Result<()>,
    ) -> Result<LocalEntry> {
        let failed = |e| Root::failed(path, e);
        let own = name(path);
        let listed = self.root.listed_name(own).map_err(failed)?;
        let mut entry =
            LocalEntry { folder: self.root.folder(parent(path)).map_err(failed)?, name: own.to_vec() };
        let is_taken = |name: &[u8]| self.root.second_names.read().is_taken(path, name);
        if listed == own && !is_taken(own) {
            match make(&entry) {
                Ok(()) => return self.set_second_name(path, None).map(|()| entry),
                Err(e) if e.kind() != AlreadyExists => return Err(failed(e)),
                Err(_) => {}
            }
            let (_, names) = self.root.names(parent(path)).map_err(failed)?;
            if names.iter().any(|name| name == own) {
                return Err(taken());
            }
        }
        for second in second_names(own, &listed) {
            entry.name = second;
            if is_taken(&entry.name) || entry.find().is_ok() {
                continue;
            }
            // Without this record, the item would look like a new one of the user after an interruption.
            self.set_second_name(path, Some(entry.name.clone()))?;
            match make(&entry) {
                Err(e) if e.kind() == AlreadyExists => {}
                Err(e) => return Err(failed(e)),
                Ok(()) => {
                    let [path, second] =
                        [path, &entry.name[..]].map(|text| String::from_utf8_lossy(text).into_owned());
                    self.tally.count(|summary| _ = summary.second_names.insert(path, second));
                    return Ok(entry);
                }
            }
        }
        Err(Error::exists("all names for it are taken"))
    }

    fn set_second_name(&self, path: &[u8], second: Option<Vec<u8>>) -> Result<()> {
        let is_known = self.root.second_names.read().get(path) == second.as_ref();
        if is_known { Ok(()) } else { self.note(vec![JournalRecord::SecondName(path.to_vec(), second)]) }
    }
}

fn taken() -> Error {
    Error::exists("the name is taken")
}
