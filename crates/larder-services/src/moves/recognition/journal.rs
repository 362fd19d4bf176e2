//! Stores the commits of the last day, so that a move is recognized across a restart.
//!
//! The records are written in the background, so a crash loses the commits of about a second.

use super::halves::Side;
use larder_core::{NodeId, ProjectNumber, Result, Timestamp};
use larder_drive::{Drive, FileChanges};
use larder_store::catalog::{Author, MAX_RECORD_BYTES, PAGE_SIZE, RawRecord, RawTable, paginate};
use larder_store::kv_catalog::{decode, encode};
use larder_store::{Commit, Durability, Op};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::sync::Arc;

/// Sets these keys apart from those of pending moves, whose table they share. The number of the
/// batch follows, in big endian.
const KEY_PREFIX: &[u8] = b"recent-commits/";
/// The oldest batches are removed early if the journal has more nodes than this.
const MAX_NODES: usize = 200_000;
/// The maximum number of batches that one commit removes.
const MAX_REMOVALS: usize = 1000;
/// The maximum number of nodes in a [`RecentCommit`], each of which takes up to 20 bytes.
const MAX_COMMIT_NODES: usize = 1000;
/// The maximum size of the commits in a batch. The rest of a record is left for its other fields.
const MAX_BATCH_BYTES: usize = MAX_RECORD_BYTES - 64;

/// Some of the nodes that one commit has stored or deleted. See [`FileChanges`].
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct RecentCommit {
    pub(super) at: Timestamp,
    pub(super) project: ProjectNumber,
    pub(super) author: Author,
    pub(super) stored: Vec<NodeId>,
    pub(super) deleted: Vec<(NodeId, Timestamp)>,
}

impl RecentCommit {
    /// Splits the changes of a commit into parts that fit into a record.
    pub(super) fn split(at: Timestamp, project: ProjectNumber, changes: &FileChanges) -> Vec<Self> {
        let part = |stored: &[NodeId], deleted: &[(NodeId, Timestamp)]| Self {
            at,
            project,
            author: changes.author.clone(),
            stored: stored.to_vec(),
            deleted: deleted.to_vec(),
        };
        let stored = changes.stored.chunks(MAX_COMMIT_NODES);
        let deleted = changes.deleted.chunks(MAX_COMMIT_NODES);
        stored
            .map(|nodes| part(nodes, &[]))
            .chain(deleted.map(|nodes| part(&[], nodes)))
            .collect()
    }

    pub(super) fn node_count(&self) -> usize {
        self.stored.len() + self.deleted.len()
    }
}

/// One record of the journal.
#[derive(Serialize, Deserialize)]
struct CommitBatch {
    written_at: Timestamp,
    commits: Vec<RecentCommit>,
    /// The number of commits at the end of the journal that had not been examined then. Only the
    /// last batch counts.
    unexamined: u64,
}

/// What is needed to remove a batch.
struct StoredBatch {
    number: u64,
    written_at: Timestamp,
    node_count: usize,
}

/// The recent commits of all projects, in the catalog of `home`.
pub(super) struct Journal {
    home: Arc<Drive>,
    /// Oldest first.
    batches: VecDeque<StoredBatch>,
    node_count: usize,
}

impl Journal {
    pub(super) fn new(home: Arc<Drive>) -> Self {
        Self {
            home,
            batches: VecDeque::new(),
            node_count: 0,
        }
    }

    /// Returns the stored commits that have been examined, and those that have not. Call this once,
    /// before [`Journal::append`].
    pub(super) fn load(&mut self) -> Result<(Vec<RecentCommit>, Vec<RecentCommit>)> {
        let home = self.home.clone();
        let records = paginate(|last: Option<&RawRecord>| {
            let after = last.map_or(KEY_PREFIX, |(key, _)| key.as_slice());
            home.catalog()
                .records_page(RawTable::PendingMoves, Some(after), PAGE_SIZE)
        });

        let mut commits = Vec::new();
        let mut unexamined = 0;
        for record in records {
            let (key, value) = record?;
            let Some(number) = batch_number(&key) else {
                break;
            };
            let batch: CommitBatch = decode(&value)?;
            self.remember(number, &batch);
            commits.extend(batch.commits);
            unexamined = batch.unexamined as usize;
        }
        let rest = commits.split_off(commits.len().saturating_sub(unexamined));
        Ok((commits, rest))
    }

    /// Stores `commits`, and removes the batches that are no longer needed. `unexamined` counts the
    /// newest commits that have not been examined, including those of earlier batches.
    pub(super) fn append(&mut self, commits: Vec<RecentCommit>, unexamined: usize) -> Result<()> {
        let now = self.home.now();
        let first_number = self.batches.back().map_or(0, |last| last.number + 1);
        let mut batches = Vec::new();
        for commits in group_by_size(commits) {
            batches.push(CommitBatch {
                written_at: now,
                commits,
                unexamined: unexamined as u64,
            });
        }

        let mut ops = Vec::new();
        let mut node_count = self.node_count;
        for old in self.batches.iter().take(MAX_REMOVALS) {
            let is_expired = now.0.abs_diff(old.written_at.0) > Side::Deletion.wait_ns();
            if !is_expired && node_count <= MAX_NODES {
                break;
            }
            node_count -= old.node_count;
            ops.push(record_op(old.number, None));
        }
        let removed_count = ops.len();
        for (number, batch) in (first_number..).zip(&batches) {
            ops.push(record_op(number, Some(encode(batch))));
        }
        let commit = Commit::new(now, ops, Durability::Process);
        self.home.catalog().commit(commit)?;

        self.batches.drain(..removed_count);
        self.node_count = node_count;
        for (number, batch) in (first_number..).zip(&batches) {
            self.remember(number, batch);
        }
        Ok(())
    }

    fn remember(&mut self, number: u64, batch: &CommitBatch) {
        let node_count: usize = batch.commits.iter().map(RecentCommit::node_count).sum();
        self.node_count += node_count;
        self.batches.push_back(StoredBatch {
            number,
            written_at: batch.written_at,
            node_count,
        });
    }
}

/// Divides `commits` among as many batches as they need, and at least one.
fn group_by_size(commits: Vec<RecentCommit>) -> Vec<Vec<RecentCommit>> {
    let mut groups = Vec::new();
    let mut group = Vec::new();
    let mut group_bytes = 0;
    for commit in commits {
        let bytes = encode(&commit).len();
        if group_bytes + bytes > MAX_BATCH_BYTES {
            groups.push(std::mem::take(&mut group));
            group_bytes = 0;
        }
        group_bytes += bytes;
        group.push(commit);
    }
    groups.push(group);
    groups
}

/// Returns true if `key` belongs to the journal, whose keys follow those of all pending moves.
pub(in crate::moves) fn is_journal_key(key: &[u8]) -> bool {
    batch_number(key).is_some()
}

fn batch_number(key: &[u8]) -> Option<u64> {
    let number = key.strip_prefix(KEY_PREFIX)?.try_into().ok()?;
    Some(u64::from_be_bytes(number))
}

fn record_op(number: u64, value: Option<Vec<u8>>) -> Op {
    Op::SetRecord {
        table: RawTable::PendingMoves,
        key: [KEY_PREFIX, &number.to_be_bytes()[..]].concat(),
        value,
    }
}
