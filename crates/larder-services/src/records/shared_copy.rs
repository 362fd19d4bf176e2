//! The record that ties a shared copy of a photo to its original. See `shares::copies`.

use super::{BY_KEY, Records, Stored, UnknownFields};
use larder_core::{NodeId, ProjectNumber, Result};
use larder_store::catalog::{RecordRange, RecordTable};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The start of all keys and index keys. The records share their table with the guards.
const KEY_PREFIX: &[u8] = b"shared-copy/";

/// A file that was copied into a folder in order to share it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SharedCopy {
    /// The project of the copy.
    pub(crate) project: ProjectNumber,
    /// The document ID of the copy.
    pub(crate) document: NodeId,
    /// `None` if the original was already gone when the copy was tied.
    pub(crate) original: Option<Original>,
    /// Fields that this release does not know.
    #[serde(flatten)]
    pub(crate) unknown_fields: UnknownFields,
}

/// The file that a [`SharedCopy`] was made from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Original {
    pub(crate) project: ProjectNumber,
    /// The document ID of the file.
    pub(crate) document: NodeId,
    /// The entity tag of the content that was copied.
    pub(crate) etag: String,
}

impl SharedCopy {
    /// The index of copies by the project of their original.
    pub(crate) const BY_ORIGINAL: u8 = 0;

    /// Returns the key of a copy.
    pub(crate) fn key_for(project: ProjectNumber, document: NodeId) -> Vec<u8> {
        let mut key = project_key(project);
        key.extend(document.0.to_be_bytes());
        key
    }

    /// Returns the range of the copies in a project or, in [`SharedCopy::BY_ORIGINAL`], of those
    /// whose originals are in the project.
    pub(crate) fn project_range(project: ProjectNumber) -> RecordRange {
        RecordRange::StartsWith(project_key(project))
    }
}

impl Stored for SharedCopy {
    const TABLE: RecordTable = RecordTable::Guards;

    fn key(&self) -> Vec<u8> {
        Self::key_for(self.project, self.document)
    }

    fn indexes(&self) -> Vec<(u8, Vec<u8>)> {
        match &self.original {
            Some(original) => vec![(Self::BY_ORIGINAL, project_key(original.project))],
            None => Vec::new(),
        }
    }
}

impl Records {
    /// Returns the projects whose files have shared copies in `project`.
    pub(crate) fn projects_of_originals(
        &self,
        project: ProjectNumber,
    ) -> Result<BTreeSet<ProjectNumber>> {
        let copies = self.all::<SharedCopy>(BY_KEY, &SharedCopy::project_range(project))?;
        let originals = copies.into_iter().filter_map(|copy| copy.record.original);
        Ok(originals.map(|original| original.project).collect())
    }
}

fn project_key(project: ProjectNumber) -> Vec<u8> {
    [KEY_PREFIX, &project.0.to_be_bytes()].concat()
}
