//! Keeps track of the possible states of a worker's folder.

use crate::support::server::{Server, TestEnv};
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
    fn verify(&mut self, server: &Server, env: &TestEnv, round: u64) -> Result<(), String>;
}

/// The possible states of a folder: exactly one while no operation is running.
pub struct FolderModel {
    /// Name of the folder.
    pub name: String,
    states: Vec<Files>,
}

impl FolderModel {
    /// Creates the model of an empty folder.
    pub fn new(name: &str) -> FolderModel {
        FolderModel {
            name: name.to_string(),
            states: vec![Files::new()],
        }
    }

    /// Returns the folder's only possible state. Call this only while no operation is running.
    pub fn files(&self) -> &Files {
        &self.states[0]
    }

    /// Records that `change` has started: the folder may be in the state before or after it.
    pub fn begin_change(&mut self, change: impl FnOnce(&mut Files)) {
        let mut next = self
            .states
            .last()
            .expect("a folder has at least one state")
            .clone();
        change(&mut next);
        self.states.push(next);
    }

    /// Records that the first `changes` changes were acknowledged.
    pub fn acknowledge(&mut self, changes: usize) {
        self.states.drain(..changes);
    }

    /// Records that all changes were acknowledged.
    pub fn acknowledge_all(&mut self) {
        self.acknowledge(self.states.len() - 1);
    }

    /// Makes `actual` the only state, if it is a possible one.
    ///
    /// # Errors
    /// The differences from each possible state.
    pub fn accept(&mut self, actual: Files) -> Result<(), String> {
        if self.states.contains(&actual) {
            self.states = vec![actual];
            return Ok(());
        }
        let differences: Vec<String> = self
            .states
            .iter()
            .map(|state| difference(state, &actual))
            .collect();
        Err(format!(
            "{} is in no valid state:\n{}",
            self.name,
            differences.join("\nor\n")
        ))
    }
}

fn difference(expected: &Files, actual: &Files) -> String {
    let mut lines = Vec::new();
    for (name, content) in expected {
        match actual.get(name) {
            None => lines.push(format!("{name} is missing ({} bytes)", content.len())),
            Some(other) if other != content => {
                let matching_bytes = content
                    .iter()
                    .zip(other.iter())
                    .take_while(|(a, b)| a == b)
                    .count();
                let expected = content.len();
                let actual = other.len();
                lines.push(format!(
                    "{name}: {actual} bytes instead of {expected}, of which the first {matching_bytes} \
                     match"
                ));
            }
            Some(_) => {}
        }
    }
    for (name, content) in actual
        .iter()
        .filter(|(name, _)| !expected.contains_key(*name))
    {
        lines.push(format!("{name} should not exist ({} bytes)", content.len()));
    }
    lines.join("\n")
}
