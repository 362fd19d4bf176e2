//! Contents that devices hold, as garbage collection sees them. A collection reads their records before any
//! catalog. Chunks of contents that devices report in the meantime are kept.

use super::{KvCatalog, keys};
use crate::catalog::{HeldContent, RawTable};
use crate::kv::Kv;
use crate::project_kv::{self, ProjectKv};
use larder_core::{Error, Head, KeepHeld, ProjectNumber, Result, Timestamp};
use std::collections::HashMap;

/// A held content: its project and its digest.
pub(crate) type HeldKey = (ProjectNumber, [u8; 16]);

/// The treatment of a content's chunks by garbage collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ChunkRetention {
    /// The project possesses all of them.
    Possessed,
    /// A device has them. Only the pages of the manifest are kept.
    Held,
    /// A device has the chunks. Those that are stored here are kept. The project need not possess every chunk
    /// that the content lists.
    HeldAndKept,
}

/// Returns true if a content was reported since the records were read.
type IsNew<'a> = &'a dyn Fn(&HeldKey) -> Result<bool>;

/// The held contents of all projects, and which of them a catalog still refers to.
#[derive(Default)]
pub(crate) struct HeldMarks<'a> {
    known: HashMap<HeldKey, KnownContent>,
    is_new: Option<IsNew<'a>>,
}

/// A held content, as its record was read.
struct KnownContent {
    /// [`HeldContent::at`] before any catalog was read.
    at: Timestamp,
    is_kept: bool,
    is_met: bool,
}

impl HeldMarks<'_> {
    /// Notes that a catalog refers to a content.
    pub(super) fn mark_referenced(&mut self, project: ProjectNumber, head: &Head) -> Result<ChunkRetention> {
        let key = (project, head.digest());
        if let Some(known) = self.known.get_mut(&key) {
            known.is_met = true;
            return Ok(if known.is_kept { ChunkRetention::HeldAndKept } else { ChunkRetention::Held });
        }
        match self.is_new {
            Some(is_new) if is_new(&key)? => Ok(ChunkRetention::HeldAndKept),
            _ => Ok(ChunkRetention::Possessed),
        }
    }

    /// Does the same for the received part of an upload. Its user sends all of it, and relies on no device.
    pub(super) fn meet_upload(&mut self, project: ProjectNumber, head: &Head) -> Result<ChunkRetention> {
        Ok(match self.mark_referenced(project, head)? {
            ChunkRetention::Held => ChunkRetention::HeldAndKept,
            retention => retention,
        })
    }

    /// Returns the contents to which no catalog refers, with their [`HeldContent::at`].
    pub(crate) fn unmet(self) -> HashMap<HeldKey, Timestamp> {
        let unmet = self.known.into_iter().filter(|(_, known)| !known.is_met);
        unmet.map(|(key, known)| (key, known.at)).collect()
    }
}

impl KvCatalog {
    /// Returns the held contents of all projects. This is the catalog of `home`.
    pub(crate) fn held_marks<'a>(&self, is_new: IsNew<'a>) -> Result<HeldMarks<'a>> {
        let mut marks = HeldMarks { is_new: Some(is_new), ..HeldMarks::default() };
        self.each_held(|key, value| {
            let HeldContent { at, keep, is_committed, .. } = HeldContent::decode(value)?;
            let is_kept = keep == KeepHeld::Always || !is_committed;
            marks.known.insert(key, KnownContent { at, is_kept, is_met: false });
            Ok(())
        })?;
        Ok(marks)
    }

    /// Returns true if devices hold a content of any project.
    pub(crate) fn is_held(&self, (project, digest): &HeldKey) -> Result<bool> {
        let kv = ProjectKv::new(self.kv.clone(), *project);
        Ok(kv.get(&keys::record(RawTable::Held, digest))?.is_some())
    }

    /// Calls `visit` for the record of each held content of all projects.
    pub(crate) fn each_held(&self, mut visit: impl FnMut(HeldKey, &[u8]) -> Result<()>) -> Result<()> {
        let own = keys::record(RawTable::Held, b"");
        self.each(&own, |key, value| {
            visit((ProjectNumber::HOME, digest_of(&key[own.len()..])?), value)?;
            Ok(true)
        })?;
        // The number of a project comes before the table.
        let others = project_kv::in_projects(keys::RECORDS);
        self.each(&others, |key, value| {
            if let Some((table, digest)) = project_kv::rest_of(key).split_first()
                && *table == RawTable::Held as u8
            {
                visit((project_kv::project_of(key)?, digest_of(digest)?), value)?;
            }
            Ok(true)
        })
    }
}

fn digest_of(key: &[u8]) -> Result<[u8; 16]> {
    key.try_into().map_err(|_| Error::corrupt("invalid key of a held content"))
}
