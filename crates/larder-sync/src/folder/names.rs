//! Chooses names for new local items. If a name collides with another on a case-insensitive or
//! normalizing file system, the new item gets an alias, by which later runs recognize it.

use super::entry::LocalEntry;
use super::journal::JournalRecord;
use super::root::LocalRoot;
use super::round::Round;
use larder_core::{Error, Result};
use larder_policy::folder_sync::alias_candidates;
use larder_policy::folder_sync::path::{name, parent};
use std::io::ErrorKind::AlreadyExists;

impl Round<'_> {
    /// Checks that the name of an item about to be downloaded is not occupied by something that is
    /// not synced, such as a FIFO.
    ///
    /// # Errors
    /// `Exists` if the name is taken.
    pub(super) fn check_name_free(&self, path: &[u8]) -> Result<()> {
        let is_new = self.rows[path].local_change_token().is_none();
        let exists = || self.root.entry(path).and_then(|entry| entry.stat()).is_ok();
        if !is_new || !exists() {
            return Ok(());
        }

        // On a case-insensitive file system, this may be a differently spelled item. The new item
        // then gets an alias.
        let listing = self.root.names(parent(path));
        let is_taken =
            listing.is_ok_and(|(_, names)| names.iter().any(|other| other == name(path)));
        if is_taken {
            Err(name_taken_error())
        } else {
            Ok(())
        }
    }

    /// Creates a local item at `path` by calling `create`, which must fail with `AlreadyExists` if
    /// the name is taken. Returns the new entry.
    ///
    /// # Errors
    /// `Exists` if an item that has not been compared yet is in the way, or any journal or local
    /// I/O error.
    pub(super) fn create_new(
        &self,
        path: &[u8],
        create: impl Fn(&LocalEntry) -> std::io::Result<()>,
    ) -> Result<LocalEntry> {
        let io_error = |e| LocalRoot::io_error(path, e);
        let real_name = name(path);
        let listed_name = self.root.listed_name(real_name).map_err(io_error)?;
        let mut entry = LocalEntry {
            folder: self.root.folder(parent(path)).map_err(io_error)?,
            name: real_name.to_vec(),
        };

        let is_taken = |name: &[u8]| self.root.aliases.read().is_taken(path, name);
        if listed_name == real_name && !is_taken(real_name) {
            match create(&entry) {
                Ok(()) => {
                    self.set_alias(path, None)?;
                    return Ok(entry);
                }
                Err(e) if e.kind() == AlreadyExists => {}
                Err(e) => return Err(io_error(e)),
            }
            // An alias is used only if the item in the way is spelled differently.
            let (_, names) = self.root.names(parent(path)).map_err(io_error)?;
            if names.iter().any(|name| name == real_name) {
                return Err(name_taken_error());
            }
        }

        for alias in alias_candidates(real_name, &listed_name) {
            entry.name = alias;
            if is_taken(&entry.name) || entry.stat().is_ok() {
                continue;
            }

            // Record the alias first. Otherwise, after an interruption, the item would look like a
            // new file from the user.
            self.set_alias(path, Some(entry.name.clone()))?;
            match create(&entry) {
                Err(e) if e.kind() == AlreadyExists => {}
                Err(e) => return Err(io_error(e)),
                Ok(()) => {
                    let path = String::from_utf8_lossy(path).into_owned();
                    let alias = String::from_utf8_lossy(&entry.name).into_owned();
                    self.tracker.update(|summary| {
                        summary.aliases.insert(path, alias);
                    });
                    return Ok(entry);
                }
            }
        }
        Err(Error::exists("all of its aliases are taken"))
    }

    fn set_alias(&self, path: &[u8], alias: Option<Vec<u8>>) -> Result<()> {
        let is_unchanged = self.root.aliases.read().get(path) == alias.as_ref();
        if is_unchanged {
            Ok(())
        } else {
            self.record(vec![JournalRecord::Alias(path.to_vec(), alias)])
        }
    }
}

fn name_taken_error() -> Error {
    Error::exists("the name is taken")
}
