//! A writer: counts its operations, and knows what must exist at the end.
//!
//! Every acknowledged content must exist somewhere, unless its own author replaced or removed it where it was
//! created. In that case it may never have reached any other machine.

use super::record::{self, Id};
use std::collections::{BTreeMap, HashMap};
use std::io;

/// Size and origin of a content.
#[derive(Clone, Debug)]
pub struct Written {
    /// Number of records.
    pub records: u64,
    /// Description, for messages.
    pub note: String,
}

/// Returns true if a failed operation may have been carried out all the same, because its mount died or the
/// error does not show it.
fn is_unclear(error: &io::Error) -> bool {
    let unclear = [libc::ENOTCONN, libc::ECONNABORTED, libc::ENODEV, libc::EIO, libc::EINTR];
    error.raw_os_error().is_none_or(|errno| unclear.contains(&errno))
}

/// The state of a writer.
pub struct Author {
    letter: char,
    number: u64,
    /// Its contents that must exist somewhere.
    pub required: BTreeMap<Id, Written>,
    /// Its contents in files, by inode.
    own: HashMap<u64, Vec<Id>>,
    /// Number of acknowledged contents.
    pub acknowledged: u64,
    /// Number of attempted operations, by outcome.
    pub outcomes: BTreeMap<String, u64>,
    /// Faults in what was read: bytes that were never written.
    pub wrong: Vec<String>,
}

impl Author {
    pub fn new(letter: char) -> Author {
        Author {
            letter,
            number: 0,
            required: BTreeMap::new(),
            own: HashMap::new(),
            acknowledged: 0,
            outcomes: BTreeMap::new(),
            wrong: Vec::new(),
        }
    }

    /// Returns a new content with this many records.
    pub fn content(&mut self, records: u64) -> (Id, Vec<u8>) {
        self.number += 1;
        let id = Id { author: self.letter, number: self.number };
        (id, record::content(id, records))
    }

    /// Runs an operation that changes or removes the file `inode`. If it fails, the content of the file must
    /// still exist, unless the outcome is unclear.
    pub fn ends<T>(&mut self, inode: u64, operation: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let outcome = operation();
        if outcome.as_ref().err().is_none_or(is_unclear) {
            self.release(inode);
        }
        outcome
    }

    /// Does the same as [`Author::ends`] for a copy with this content: the drive moved the content there, so
    /// it has another inode than the file that this writer wrote.
    pub fn ends_copy<T>(&mut self, body: &[u8], operation: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let outcome = operation();
        if outcome.as_ref().err().is_none_or(is_unclear) {
            let own = record::ids_in(body).unwrap_or_default().into_keys();
            own.filter(|id| id.author == self.letter).for_each(|id| drop(self.required.remove(&id)));
        }
        outcome
    }

    /// Ends the requirements for the files whose inode numbers `is_one` accepts. Such numbers end with their
    /// mount, and the next mount may give them to other files.
    pub fn forget(&mut self, is_one: impl Fn(u64) -> bool) {
        let inodes: Vec<u64> = self.own.keys().copied().filter(|inode| is_one(*inode)).collect();
        inodes.into_iter().for_each(|inode| self.release(inode));
    }

    fn release(&mut self, inode: u64) {
        for id in self.own.remove(&inode).unwrap_or_default() {
            self.required.remove(&id);
        }
    }

    /// Records that a content was acknowledged. `inode` is its file, if that has a number on this machine.
    pub fn wrote(&mut self, inode: Option<u64>, id: Id, records: u64, note: String) {
        self.acknowledged += 1;
        self.required.insert(id, Written { records, note });
        if let Some(inode) = inode {
            self.own.entry(inode).or_default().push(id);
        }
    }

    /// Checks content that was read.
    pub fn read(&mut self, place: &str, body: &[u8]) {
        if let Err(why) = record::ids_in(body) {
            self.wrong.push(format!("{place}: {why}"));
        }
    }

    /// Counts the outcome of an operation.
    pub fn count(&mut self, outcome: String) {
        *self.outcomes.entry(outcome).or_default() += 1;
    }

    /// Returns the number of attempted operations.
    pub fn operations(&self) -> u64 {
        self.outcomes.values().sum()
    }
}

/// Names of the files that all writers use, with variants in case.
pub const NAMES: [&str; 8] = ["f0", "F0", "f1", "F1", "f2", "notes.txt", "Notes.txt", "x"];
/// Number of top folders, and of subfolders in each.
pub const FOLDERS: (u64, u64) = (5, 4);
