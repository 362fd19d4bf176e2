//! The record that ties a shared copy of a photo to its original. See `shares::copies`.

use super::documents::find_by_document;
use super::{
    BY_KEY, MemberRecord, Precondition, RecordChanges, Records, Stored, UnknownFields,
    project_range,
};
use larder_core::{Node, NodeId, ProjectNumber, Result};
use larder_store::catalog::{RecordRange, RecordTable};
use larder_store::{Catalog, Durability};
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
    /// The index of copies by the project and the document of their original.
    pub(crate) const BY_ORIGINAL: u8 = 0;

    /// Returns the key of a copy, or the key in [`SharedCopy::BY_ORIGINAL`] for an original.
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
            Some(original) => vec![(
                Self::BY_ORIGINAL,
                Self::key_for(original.project, original.document),
            )],
            None => Vec::new(),
        }
    }
}

impl Records {
    /// Returns the record of `file`, if it is a shared copy. `catalog` is the catalog of `project`.
    pub(crate) fn shared_copy(
        &self,
        project: ProjectNumber,
        catalog: &dyn Catalog,
        file: &Node,
    ) -> Result<Option<SharedCopy>> {
        find_by_document(catalog, file, |document| {
            self.find(&SharedCopy::key_for(project, document))
        })
    }

    /// Stores the record of a copy. The caller must make the change durable.
    pub(crate) fn put_shared_copy(&self, copy: &SharedCopy) -> Result<()> {
        let mut changes = RecordChanges::default();
        changes.put(copy, Precondition::Any);
        self.commit_with(changes, Durability::Process)
    }

    /// Returns the projects whose files the links of `project` may show as shared copies. Reads no
    /// more than one copy for each project, so the result can include others.
    pub(crate) fn projects_of_originals(
        &self,
        project: ProjectNumber,
    ) -> Result<BTreeSet<ProjectNumber>> {
        let has_copy = |index, project| -> Result<bool> {
            let range = SharedCopy::project_range(project);
            Ok(!self.first_page::<SharedCopy>(index, range, 1)?.is_empty())
        };
        let mut found = BTreeSet::new();
        if !has_copy(BY_KEY, project)? {
            return Ok(found);
        }

        // A link shows a copy only while its creator is a member of both projects.
        let mut candidates = BTreeSet::new();
        for member in self.all::<MemberRecord>(BY_KEY, &project_range(project))? {
            let memberships = self.memberships(&member.record.user)?;
            candidates.extend(memberships.iter().map(|other| other.record.project));
        }
        for candidate in candidates {
            if has_copy(Some(SharedCopy::BY_ORIGINAL), candidate)? {
                found.insert(candidate);
            }
        }
        Ok(found)
    }
}

fn project_key(project: ProjectNumber) -> Vec<u8> {
    [KEY_PREFIX, &project.0.to_be_bytes()].concat()
}
