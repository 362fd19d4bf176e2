//! Bookkeeping for one writer: counts its operations, and tracks which contents must exist at the
//! end. A *content* is the data of one write: a sequence of records that all carry the same unique
//! id.
//!
//! Every acknowledged content must exist somewhere, unless its own author changed or removed its
//! file while the device had unsent changes of that file.

use super::record::{self, Id};
use std::collections::BTreeMap;
use std::io;
use std::time::UNIX_EPOCH;

/// Size and origin of a content.
#[derive(Clone, Debug)]
pub struct Written {
    /// Number of records.
    pub records: u64,
    /// Description, for messages.
    pub note: String,
}

/// Returns true if a failed operation may have taken effect anyway, because its mount died or the
/// error is ambiguous.
fn may_have_taken_effect(error: &io::Error) -> bool {
    let ambiguous = [
        libc::ENOTCONN,
        libc::ECONNABORTED,
        libc::ENODEV,
        libc::EIO,
        libc::EINTR,
    ];
    error
        .raw_os_error()
        .is_none_or(|errno| ambiguous.contains(&errno))
}

/// The state of a writer.
pub struct Author {
    pub label: char,
    number: u64,
    /// The writer's contents that must exist somewhere.
    pub required: BTreeMap<Id, Written>,
    /// Number of acknowledged contents.
    pub acknowledged: u64,
    /// Number of attempted operations, by outcome.
    pub outcomes: BTreeMap<String, u64>,
    /// Reports of reads that returned bytes which were never written.
    pub corrupt_reads: Vec<String>,
    /// A line for each operation, to explain a failed round.
    pub log: String,
}

impl Author {
    pub fn new(label: char) -> Author {
        Author {
            label,
            number: 0,
            required: BTreeMap::new(),
            acknowledged: 0,
            outcomes: BTreeMap::new(),
            corrupt_reads: Vec::new(),
            log: String::new(),
        }
    }

    /// Adds a line to the log, with the Unix time in seconds.
    pub fn note(&mut self, text: &str) {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64();
        self.log += &format!("{now:.3} {text}\n");
    }

    /// Returns a new content with this many records.
    pub fn content(&mut self, records: u64) -> (Id, Vec<u8>) {
        self.number += 1;
        let id = Id {
            author: self.label,
            number: self.number,
        };
        (id, record::content(id, records))
    }

    /// Runs an operation that changes or removes a file, of which the device may not have sent the
    /// bytes `unsent`. If the operation fails, they must still exist, unless the outcome is unclear.
    pub fn overwrite<T>(
        &mut self,
        unsent: &[u8],
        operation: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        self.check_read("an unsent file", unsent);
        let outcome = operation();
        if outcome.as_ref().err().is_none_or(may_have_taken_effect) {
            for id in record::ids_in(unsent).unwrap_or_default().keys() {
                if self.required.remove(id).is_some() {
                    self.note(&format!("gave up {id}"));
                }
            }
        }
        outcome
    }

    /// Records that a content was acknowledged.
    pub fn record_write(&mut self, id: Id, records: u64, note: String) {
        self.note(&format!("{id}: {note}"));
        self.acknowledged += 1;
        self.required.insert(id, Written { records, note });
    }

    /// Checks content that was read.
    pub fn check_read(&mut self, location: &str, body: &[u8]) {
        if let Err(why) = record::ids_in(body) {
            self.corrupt_reads.push(format!("{location}: {why}"));
        }
    }

    /// Counts the outcome of an operation.
    pub fn count(&mut self, outcome: String) {
        self.note(&outcome);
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
