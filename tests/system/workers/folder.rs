//! Keeps track of the possible states of a worker's folder.

use crate::support::server::{Place, Server};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

/// Names and contents of the files in a folder.
pub type Files = BTreeMap<String, Arc<Vec<u8>>>;

/// A worker that changes a folder, and knows what it must contain.
pub trait Worker: Send {
    /// Changes the folder until the server is gone. Returns how many operations were acknowledged.
    fn work(&mut self, address: SocketAddr) -> usize;

    /// Compares the folder with its possible states.
    ///
    /// # Errors
    /// A description of the differences.
    fn verify(&mut self, server: &Server, place: &Place, round: u64) -> Result<(), String>;
}

/// The possible states of a folder: exactly one while no operation is running.
pub struct Folder {
    /// Name of the folder.
    pub name: String,
    states: Vec<Files>,
}

impl Folder {
    /// Creates the record of an empty folder.
    pub fn new(name: &str) -> Folder {
        Folder { name: name.to_string(), states: vec![Files::new()] }
    }

    /// Returns the only state, while no operation is running.
    pub fn files(&self) -> &Files {
        &self.states[0]
    }

    /// Records that `change` has started: the folder may be in the state before or after it.
    pub fn may(&mut self, change: impl FnOnce(&mut Files)) {
        let mut next = self.states.last().expect("a folder has at least one state").clone();
        change(&mut next);
        self.states.push(next);
    }

    /// Records that the first `changes` changes were acknowledged.
    pub fn acknowledged(&mut self, changes: usize) {
        self.states.drain(..changes);
    }

    /// Records that all changes were acknowledged.
    pub fn settled(&mut self) {
        self.acknowledged(self.states.len() - 1);
    }

    /// Makes `found` the only state, if it is a possible one.
    ///
    /// # Errors
    /// The differences from each possible state.
    pub fn accept(&mut self, found: Files) -> Result<(), String> {
        if self.states.contains(&found) {
            self.states = vec![found];
            return Ok(());
        }
        let differs: Vec<String> = self.states.iter().map(|state| difference(state, &found)).collect();
        Err(format!("{} is in no valid state:\n{}", self.name, differs.join("\nor\n")))
    }
}

fn difference(wanted: &Files, found: &Files) -> String {
    let mut lines = Vec::new();
    for (name, content) in wanted {
        match found.get(name) {
            None => lines.push(format!("{name} is missing ({} bytes)", content.len())),
            Some(other) if other != content => {
                let same = content.iter().zip(other.iter()).take_while(|(a, b)| a == b).count();
                let wanted = content.len();
                let found = other.len();
                lines.push(format!("{name}: {found} bytes instead of {wanted}, the first {same} as wanted"));
            }
            Some(_) => {}
        }
    }
    for (name, content) in found.iter().filter(|(name, _)| !wanted.contains_key(*name)) {
        lines.push(format!("{name} should not exist ({} bytes)", content.len()));
    }
    lines.join("\n")
}
