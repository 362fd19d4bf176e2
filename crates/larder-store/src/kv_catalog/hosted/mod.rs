//! Garbage collection support for device-hosted content. A collection reads the records of such
//! content before it scans any catalog. Chunks of content that devices report during the collection
//! are kept.

use super::{KvCatalog, keys};
use crate::catalog::{HostedContent, RawTable};
use crate::kv::Kv;
use crate::project_kv::{self, ProjectKv};
use larder_core::{Error, KeepHosted, ManifestRoot, ProjectNumber, Result, Timestamp};
use std::collections::HashMap;

/// Identifies device-hosted content by project and digest.
pub(crate) type HostedKey = (ProjectNumber, [u8; 16]);

/// How garbage collection treats the chunks of some content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ChunkRetention {
    /// The project possesses all the chunks.
    Possessed,
    /// A device hosts the chunks. Only the manifest pages are kept.
    Hosted,
    /// A device hosts the chunks, but chunks that are also stored here are kept. The project need
    /// not possess every chunk that the content lists.
    HostedAndKept,
}

/// A callback that returns true if a device reported the content after the records were read.
type IsNew<'a> = &'a dyn Fn(&HostedKey) -> Result<bool>;

/// The device-hosted contents of all projects, and which of them are still referenced by a catalog.
#[derive(Default)]
pub(crate) struct HostedMarks<'a> {
    contents: HashMap<HostedKey, KnownContent>,
    is_new: Option<IsNew<'a>>,
}

/// Device-hosted content, as of when its record was read.
struct KnownContent {
    /// [`HostedContent::last_referenced_at`] before any catalog was read.
    last_referenced_at: Timestamp,
    keeps_chunks: bool,
    is_referenced: bool,
}

impl HostedMarks<'_> {
    /// Marks the content `root` as referenced by a project's catalog, and returns how to treat its
    /// chunks.
    pub(super) fn mark_referenced(
        &mut self,
        project: ProjectNumber,
        root: &ManifestRoot,
    ) -> Result<ChunkRetention> {
        let key = (project, root.digest());
        if let Some(content) = self.contents.get_mut(&key) {
            content.is_referenced = true;
            return Ok(if content.keeps_chunks {
                ChunkRetention::HostedAndKept
            } else {
                ChunkRetention::Hosted
            });
        }
        match self.is_new {
            Some(is_new) if is_new(&key)? => Ok(ChunkRetention::HostedAndKept),
            _ => Ok(ChunkRetention::Possessed),
        }
    }

    /// Marks the received portion of an upload as referenced. Its chunks are always kept, because
    /// the user uploads all of them and does not rely on a host device.
    pub(super) fn mark_upload_referenced(
        &mut self,
        project: ProjectNumber,
        root: &ManifestRoot,
    ) -> Result<ChunkRetention> {
        Ok(match self.mark_referenced(project, root)? {
            ChunkRetention::Hosted => ChunkRetention::HostedAndKept,
            retention => retention,
        })
    }

    /// Returns the contents that no catalog references, with their
    /// [`HostedContent::last_referenced_at`].
    pub(crate) fn unreferenced(self) -> HashMap<HostedKey, Timestamp> {
        let unreferenced = self
            .contents
            .into_iter()
            .filter(|(_, content)| !content.is_referenced);
        unreferenced
            .map(|(key, content)| (key, content.last_referenced_at))
            .collect()
    }
}

impl KvCatalog {
    /// Loads the device-hosted contents of all projects. Call this on the catalog of `home`.
    pub(crate) fn hosted_marks<'a>(&self, is_new: IsNew<'a>) -> Result<HostedMarks<'a>> {
        let mut marks = HostedMarks {
            is_new: Some(is_new),
            ..HostedMarks::default()
        };
        self.for_each_hosted(|key, value| {
            let HostedContent {
                last_referenced_at,
                keep,
                is_committed,
                ..
            } = HostedContent::decode(value)?;
            let keeps_chunks = keep == KeepHosted::Always || !is_committed;
            marks.contents.insert(
                key,
                KnownContent {
                    last_referenced_at,
                    keeps_chunks,
                    is_referenced: false,
                },
            );
            Ok(())
        })?;
        Ok(marks)
    }

    /// Returns true if the given content is device-hosted. The content may belong to any project.
    pub(crate) fn is_hosted(&self, (project, digest): &HostedKey) -> Result<bool> {
        let kv = ProjectKv::new(self.kv.clone(), *project);
        Ok(kv.get(&keys::record(RawTable::Hosted, digest))?.is_some())
    }

    /// Calls `visit` with the record of every device-hosted content in all projects.
    pub(crate) fn for_each_hosted(
        &self,
        mut visit: impl FnMut(HostedKey, &[u8]) -> Result<()>,
    ) -> Result<()> {
        let home_prefix = keys::record(RawTable::Hosted, b"");
        self.for_each_pair(&home_prefix, |key, value| {
            let digest = parse_digest(&key[home_prefix.len()..])?;
            visit((ProjectNumber::HOME, digest), value)?;
            Ok(())
        })?;

        // In the keys of other projects, the project number comes before the table, so scan all
        // records and filter by table.
        let projects_prefix = project_kv::projects_prefix(keys::RECORDS);
        self.for_each_pair(&projects_prefix, |key, value| {
            if let Some((table, digest)) = project_kv::key_suffix(key).split_first()
                && *table == RawTable::Hosted as u8
            {
                let project = project_kv::key_project(key)?;
                visit((project, parse_digest(digest)?), value)?;
            }
            Ok(())
        })
    }
}

fn parse_digest(key: &[u8]) -> Result<[u8; 16]> {
    key.try_into()
        .map_err(|_| Error::corrupt("invalid key for device-hosted content"))
}
