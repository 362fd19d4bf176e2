//! Follows the server's folder of a pair through renames and moves.
//!
//! The journal identifies that folder by its node. Its paths are recorded too, because commands and
//! rules go on using them. For example, a cron job still syncs `docs` after Ben has renamed that
//! folder to `papers`, and the rule `exclude docs/*.key` still has to apply.

use super::marker::Marker;
use super::root::LocalRoot;
use larder_core::name::MAX_PATH_DEPTH;
use larder_core::{DrivePath, Error, NodeId, Result};
use larder_device_proto::{Origin, RemoteChange};
use larder_store::log::Disk;
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::sync::Arc;

/// The file in the pair's data directory that holds its [`PairLocation`].
pub const LOCATION_FILE: &str = "location.json";
/// The maximum number of recorded paths. The first path is never dropped.
const MAX_PATHS: usize = 32;

/// The paths that the server's folder has had, oldest first.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<String>", into = "Vec<String>")]
pub(super) struct RemotePaths(pub(super) Vec<DrivePath>);

impl RemotePaths {
    /// Makes `path` the last path.
    pub(super) fn with_current(mut self, path: DrivePath) -> Self {
        let paths = &mut self.0;
        if paths.last() == Some(&path) {
            return self;
        }

        if paths.len() >= MAX_PATHS {
            paths.remove(1);
        }
        paths.push(path);
        self
    }

    /// Returns the last path, or the project's root if there is none.
    pub(super) fn current(&self) -> DrivePath {
        self.0.last().cloned().unwrap_or_default()
    }
}

impl TryFrom<Vec<String>> for RemotePaths {
    type Error = Error;

    fn try_from(texts: Vec<String>) -> Result<Self> {
        let paths = texts.iter().map(|text| DrivePath::from_text(text));
        paths.collect::<Result<_>>().map(Self)
    }
}

impl From<RemotePaths> for Vec<String> {
    fn from(paths: RemotePaths) -> Self {
        paths.0.iter().map(DrivePath::to_text).collect()
    }
}

/// Says which folders a pair's state belongs to, without the cost of reading its journal.
#[derive(Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PairLocation {
    /// The id in the local folder's marker file.
    pub(super) marker: String,
    pub(super) paths: RemotePaths,
}

impl PairLocation {
    /// Describes a pair whose server folder has only been at `path`.
    pub fn new(marker: String, path: DrivePath) -> Self {
        let paths = RemotePaths(vec![path]);
        Self { marker, paths }
    }

    /// Reads the record in a pair's data directory. It is empty before the first run.
    ///
    /// # Errors
    /// `Corrupt` if the record cannot be decoded, or any local I/O error.
    pub fn read(data_dir: &Path) -> Result<Self> {
        let file = data_dir.join(LOCATION_FILE);
        let json = match std::fs::read(&file) {
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(Self::default()),
            read => read.map_err(|e| Error::io(file.display().to_string(), e))?,
        };
        serde_json::from_slice(&json).map_err(|e| {
            Error::corrupt(format!("{} is damaged", file.display()))
                .with_source(e)
                .with_hint("move that file elsewhere")
        })
    }

    /// Stores the record, unless it is unchanged.
    ///
    /// # Errors
    /// Same as [`PairLocation::read`].
    pub fn save(&self, data_dir: &Path) -> Result<()> {
        if *self == Self::read(data_dir)? {
            return Ok(());
        }
        let json = serde_json::to_vec(self).expect("plain values always serialize");
        Disk::new(data_dir.to_owned(), None).replace(LOCATION_FILE, &json)
    }

    /// Returns where the last run has found the server's folder.
    pub fn last_path(&self) -> Option<&DrivePath> {
        self.paths.0.last()
    }

    /// Returns true if a run has found the server's folder at `path`.
    pub fn has_had(&self, path: &DrivePath) -> bool {
        self.paths.0.contains(path)
    }

    /// Returns true if the folder `local` has this pair's marker file.
    pub fn is_marked_in(&self, local: &Path) -> bool {
        let root = LocalRoot::open(local, String::new(), Arc::default());
        let marker = root.and_then(|root| Marker::read(&root));
        matches!(marker, Ok(Some(marker)) if marker.id == self.marker)
    }
}

/// Asks the server for the path of a folder. Returns `None` if the folder is deleted.
pub(super) fn path_on_server(origin: &dyn Origin, mut id: NodeId) -> Result<Option<DrivePath>> {
    let mut names = Vec::new();
    while id != NodeId::ROOT {
        let Some(RemoteChange::Node(found)) = origin.states(&[], &[id])?.changes.pop() else {
            return Ok(None);
        };
        id = found.node.parent;
        let Some(name) = found.node.name else {
            return Ok(None);
        };

        if names.len() == MAX_PATH_DEPTH {
            return Ok(None);
        }
        names.push(name);
    }

    names.reverse();
    Ok(Some(names.into()))
}
