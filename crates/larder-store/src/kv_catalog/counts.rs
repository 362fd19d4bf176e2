//! The size of the catalog, updated by every commit and corrected by a recount.
//!
//! Files may repeat chunks, so their sizes can add up to more than 2^64 bytes. The sum is therefore
//! kept in 128 bits, which cannot overflow however many nodes there are. As a result, adding a node
//! never fails because of the count, and deleting a node subtracts exactly what it added.

use super::{KvCatalog, keys};
use crate::catalog::Counts;
use crate::kv::{Kv, WriteBatch};
use crate::project_kv;
use larder_core::{Error, ManifestRoot, Node, NodeId, ProjectNumber, Result};
use serde::{Deserialize, Serialize};
use std::sync::atomic::Ordering;

/// The number of attempts to recount without blocking commits. A final attempt then blocks them.
const MAX_ATTEMPTS: u32 = 3;

/// The totals of the catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Totals {
    nodes: u64,
    allocated_bytes: u128,
    /// The lowest id such that neither it nor any higher id has been used.
    pub(super) next_id: u64,
}

/// The stored form of [`Totals`]. If the byte count exceeds 2^64 - 1, the excess is appended as a
/// big-endian u128.
#[derive(Serialize, Deserialize)]
struct TotalsRecord {
    counts: Counts,
    next_id: u64,
}

impl Totals {
    /// Returns the totals of an empty catalog.
    pub(super) fn empty() -> Self {
        Self {
            nodes: 0,
            allocated_bytes: 0,
            next_id: NodeId::ROOT.0 + 1,
        }
    }

    /// Returns the counts, with the bytes capped at 2^64 - 1.
    pub(super) fn counts(&self) -> Counts {
        let allocated_bytes = u64::try_from(self.allocated_bytes).unwrap_or(u64::MAX);
        Counts {
            nodes: self.nodes,
            allocated_bytes,
        }
    }

    /// Returns the byte total minus `deleted_bytes`, capped at 2^64 - 1.
    pub(super) fn bytes_without(&self, deleted_bytes: u128) -> u64 {
        u64::try_from(self.allocated_bytes.saturating_sub(deleted_bytes)).unwrap_or(u64::MAX)
    }

    /// Returns how many bytes have been freed since the totals `before`.
    pub(super) fn freed_since(&self, before: &Self) -> u128 {
        before.allocated_bytes.saturating_sub(self.allocated_bytes)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let counts = self.counts();
        let mut record = keys::encode(&TotalsRecord {
            counts,
            next_id: self.next_id,
        });
        let excess_bytes = self.allocated_bytes - u128::from(counts.allocated_bytes);
        if excess_bytes > 0 {
            record.extend_from_slice(&excess_bytes.to_be_bytes());
        }
        record
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self> {
        let (TotalsRecord { counts, next_id }, rest) = keys::decode_first(bytes)?;
        let excess_bytes = match rest {
            [] => 0,
            _ => {
                let excess_bytes = rest.try_into().map(u128::from_be_bytes);
                excess_bytes.map_err(|_| Error::corrupt("invalid totals record"))?
            }
        };
        let allocated_bytes = excess_bytes.saturating_add(counts.allocated_bytes.into());
        Ok(Self {
            nodes: counts.nodes,
            allocated_bytes,
            next_id,
        })
    }

    /// Adds a new node and its content.
    pub(super) fn add(&mut self, node: &Node) {
        self.nodes = self.nodes.saturating_add(1);
        self.replace(None, node.manifest_root());
    }

    /// Subtracts a deleted node and its content.
    pub(super) fn remove(&mut self, node: &Node) {
        self.nodes = self.nodes.saturating_sub(1);
        self.replace(node.manifest_root(), None);
    }

    /// Updates the byte total for the content `old` being replaced with `new`.
    pub(super) fn replace(&mut self, old: Option<&ManifestRoot>, new: Option<&ManifestRoot>) {
        let remaining = self.allocated_bytes.saturating_sub(allocated_bytes_in(old));
        self.allocated_bytes = remaining.saturating_add(allocated_bytes_in(new));
    }
}

impl KvCatalog {
    /// Recounts all nodes and corrects the totals. Returns the counts before and after, or `None`
    /// if they were already correct. Commits continue during the scan, but if they invalidate
    /// several attempts, the last attempt blocks them.
    pub fn recount(&self) -> Result<Option<(Counts, Counts)>> {
        for _ in 0..MAX_ATTEMPTS {
            let before = self.node_commits.load(Ordering::Acquire);
            let counted = self.count_all()?;
            let mut totals = self.totals.lock();
            if self.node_commits.load(Ordering::Acquire) == before {
                return self.correct_totals(&mut totals, counted);
            }
        }
        let mut totals = self.totals.lock();
        let counted = self.count_all()?;
        self.correct_totals(&mut totals, counted)
    }

    /// The key by which [`KvCatalog::other_projects`] finds a project.
    pub const TOTALS_KEY: &'static [u8] = keys::TOTALS;

    /// Returns the size of every other project in a server's index. Call this on the catalog of
    /// `home`.
    pub fn other_projects(&self) -> Result<Vec<(ProjectNumber, Counts)>> {
        let mut projects = Vec::new();
        self.for_each_pair(&project_kv::projects_prefix(keys::TOTALS), |key, value| {
            projects.push((
                project_kv::key_project(key)?,
                Totals::decode(value)?.counts(),
            ));
            Ok(())
        })?;
        Ok(projects)
    }

    fn count_all(&self) -> Result<Totals> {
        let mut totals = Totals::empty();
        self.for_each_pair(keys::NODES, |_, value| {
            totals.add(&keys::decode(value)?);
            Ok(())
        })?;
        Ok(totals)
    }

    fn correct_totals(
        &self,
        totals: &mut Totals,
        counted: Totals,
    ) -> Result<Option<(Counts, Counts)>> {
        let before = *totals;
        let corrected = Totals {
            next_id: totals.next_id,
            ..counted
        };
        if before == corrected {
            return Ok(None);
        }
        let edits = vec![(keys::TOTALS.to_vec(), Some(corrected.encode()))];
        self.kv.apply(WriteBatch {
            edits,
            changes: Vec::new(),
        })?;
        *totals = corrected;
        Ok(Some((before.counts(), corrected.counts())))
    }
}

/// Returns the contribution of `root` to [`Counts::allocated_bytes`].
pub(super) fn allocated_bytes_in(root: Option<&ManifestRoot>) -> u128 {
    root.map_or(0, |root| root.allocated_bytes.into())
}
