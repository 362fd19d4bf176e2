//! The size of the catalog, updated by every commit and corrected by a recount.
//!
//! Files may repeat chunks, so their sizes can add up to more than 2^64 bytes. The sum has 128 bits, which no
//! number of nodes overflows. So a new node never fails because of the count, and a deleted one subtracts
//! exactly what it added.

use super::{KvCatalog, keys};
use crate::catalog::Counts;
use crate::kv::{Kv, WriteBatch};
use crate::project_kv;
use larder_core::{Error, Head, Node, NodeId, ProjectNumber, Result};
use serde::{Deserialize, Serialize};
use std::sync::atomic::Ordering;

/// The most attempts to count all nodes while commits continue. The next attempt blocks them.
const ATTEMPTS_MAX: u32 = 3;

/// The totals of the catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Totals {
    nodes: u64,
    allocated_bytes: u128,
    /// No node ever had an id from this one on.
    pub(super) next_id: u64,
}

/// The stored form of [`Totals`]. If the bytes exceed 2^64 - 1, the excess follows it as a big-endian u128.
/// Versions that do not know the excess ignore it.
#[derive(Serialize, Deserialize)]
struct Record {
    counts: Counts,
    next_id: u64,
}

impl Totals {
    /// Returns the totals of an empty catalog.
    pub(super) fn empty() -> Self {
        Self { nodes: 0, allocated_bytes: 0, next_id: NodeId::ROOT.0 + 1 }
    }

    /// Returns the counts, with the bytes capped at 2^64 - 1.
    pub(super) fn counts(&self) -> Counts {
        let allocated_bytes = u64::try_from(self.allocated_bytes).unwrap_or(u64::MAX);
        Counts { nodes: self.nodes, allocated_bytes }
    }

    /// Returns the bytes without those of deleted files, capped at 2^64 - 1.
    pub(super) fn bytes_without(&self, deleted_bytes: u128) -> u64 {
        u64::try_from(self.allocated_bytes.saturating_sub(deleted_bytes)).unwrap_or(u64::MAX)
    }

    /// Returns by how many bytes these totals are below earlier ones.
    pub(super) fn freed_since(&self, before: &Self) -> u128 {
        before.allocated_bytes.saturating_sub(self.allocated_bytes)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let counts = self.counts();
        let mut record = keys::encode(&Record { counts, next_id: self.next_id });
        let excess_bytes = self.allocated_bytes - u128::from(counts.allocated_bytes);
        if excess_bytes > 0 {
            record.extend_from_slice(&excess_bytes.to_be_bytes());
        }
        record
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self> {
        let (Record { counts, next_id }, rest) = keys::decode_first(bytes)?;
        let excess_bytes = match rest {
            [] => 0,
            _ => {
                let excess_bytes = rest.try_into().map(u128::from_be_bytes);
                excess_bytes.map_err(|_| Error::corrupt("invalid record of the totals"))?
            }
        };
        let allocated_bytes = excess_bytes.saturating_add(counts.allocated_bytes.into());
        Ok(Self { nodes: counts.nodes, allocated_bytes, next_id })
    }

    /// Adds a new node and its content.
    pub(super) fn add(&mut self, node: &Node) {
        self.nodes = self.nodes.saturating_add(1);
        self.replace(None, node.head());
    }

    /// Subtracts a deleted node and its content.
    pub(super) fn remove(&mut self, node: &Node) {
        self.nodes = self.nodes.saturating_sub(1);
        self.replace(node.head(), None);
    }

    /// Replaces the content `old` by `new`.
    pub(super) fn replace(&mut self, old: Option<&Head>, new: Option<&Head>) {
        let left = self.allocated_bytes.saturating_sub(bytes_of(old));
        self.allocated_bytes = left.saturating_add(bytes_of(new));
    }
}

impl KvCatalog {
    /// Counts all nodes and corrects the totals if they are wrong. Returns the counts before and after, or
    /// `None` if they were right. Reads every node. Commits continue meanwhile, but if they change the
    /// catalog during several attempts, the last one blocks them.
    pub fn recount(&self) -> Result<Option<(Counts, Counts)>> {
        for _ in 0..ATTEMPTS_MAX {
            let before = self.node_commits.load(Ordering::Acquire);
            let counted = self.count_all()?;
            let mut totals = self.totals.lock();
            if self.node_commits.load(Ordering::Acquire) == before {
                return self.correct(&mut totals, counted);
            }
        }
        let mut totals = self.totals.lock();
        let counted = self.count_all()?;
        self.correct(&mut totals, counted)
    }

    /// The key by which [`KvCatalog::other_projects`] finds a project.
    pub(crate) const TOTALS: &'static [u8] = keys::TOTALS;

    /// Returns the size of each other project in the index of a server. This is the catalog of `home`.
    pub(crate) fn other_projects(&self) -> Result<Vec<(ProjectNumber, Counts)>> {
        let mut found = Vec::new();
        self.each(&project_kv::in_projects(keys::TOTALS), |key, value| {
            found.push((project_kv::project_of(key)?, Totals::decode(value)?.counts()));
            Ok(true)
        })?;
        Ok(found)
    }

    fn count_all(&self) -> Result<Totals> {
        let mut totals = Totals::empty();
        self.each(keys::NODES, |_, value| {
            totals.add(&keys::decode(value)?);
            Ok(true)
        })?;
        Ok(totals)
    }

    fn correct(&self, totals: &mut Totals, counted: Totals) -> Result<Option<(Counts, Counts)>> {
        let before = *totals;
        let right = Totals { next_id: totals.next_id, ..counted };
        if before == right {
            return Ok(None);
        }
        let edits = vec![(keys::TOTALS.to_vec(), Some(right.encode()))];
        self.kv.apply(WriteBatch { edits, changes: Vec::new() })?;
        *totals = right;
        Ok(Some((before.counts(), right.counts())))
    }
}

/// Returns what a content adds to [`Counts::allocated_bytes`].
pub(super) fn bytes_of(head: Option<&Head>) -> u128 {
    head.map_or(0, |head| head.allocated_bytes.into())
}
