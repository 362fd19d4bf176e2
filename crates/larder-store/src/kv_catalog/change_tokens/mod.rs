//! Stamps of folders: numbers that change whenever something below the folder changes. A client compares them
//! to see whether its listing is still current.
//!
//! Commits do not update stamps. Each read applies the new entries of the change feed, and gives all
//! ancestors of the changed nodes a new stamp. New stamps are in memory, and are stored some thousand at a
//! time. After a restart, the feed is read again from the stored position, and the same folders get later
//! stamps.
//!
//! See `docs/decisions/0220-folders-get-stamps-when-they-are-read.md`.

use super::{KvCatalog, keys};
use crate::catalog::{Catalog, CatalogChange, Cursor};
use crate::kv::WriteBatch;
use larder_core::{ErrorKind, NodeId, Result, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::{HashMap, HashSet};

/// The most changes that are followed in one step, and the most that may be new when the last step begins.
const CHANGES_AT_ONCE: usize = 1024;
/// The most steps for one reader. If there are more changes, all folders count as changed: clients then list
/// them again, which takes less time than to follow millions of changes.
const STEPS_MAX: usize = 256;
/// The most new stamps, and the most followed changes, that are not stored: 100 KB of stamps.
const UNSTORED_MAX: usize = 4096;

/// The state of the stamps after the applied part of the change feed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct StampState {
    /// The end of the applied part.
    until: Cursor,
    /// The last stamp that a folder got.
    last: u64,
    /// The stamp of the folders that have no later one.
    least: u64,
}

impl StampState {
    /// Returns a stamp that no folder has had. It is at least the time in microseconds: a server that was
    /// restored from a backup must not repeat the stamps that it gave since.
    fn next(&mut self, at: Timestamp) -> u64 {
        let now = u64::try_from(at.0 / 1000).unwrap_or_default();
        self.last = now.max(self.last.saturating_add(1));
        self.last
    }
}

/// The state between two readers.
#[derive(Default)]
pub(super) struct Stamps {
    /// `None` before the first reader.
    followed: Option<StampState>,
    /// The stamps that are not stored yet.
    recent: HashMap<NodeId, u64>,
    /// The number of changes that were followed since `followed` was stored.
    changes: usize,
}

impl KvCatalog {
    /// Implements [`stamps`](crate::catalog::CatalogFeed::stamps).
    pub(super) fn stamps_at(&self, folders: &[NodeId], at: Timestamp) -> Result<Vec<u64>> {
        for _ in 0..STEPS_MAX {
            // Between two steps, another reader may go on, which needs the same changes.
            let stamps = &mut *self.stamps.lock();
            if self.follow_feed(stamps, at)? {
                return self.stamps_of(stamps, folders);
            }
        }
        let stamps = &mut *self.stamps.lock();
        self.renew_all(stamps, at)?;
        self.stamps_of(stamps, folders)
    }

    /// Gives new stamps for the next changes of the feed. Returns true if there are no later ones.
    fn follow_feed(&self, stamps: &mut Stamps, at: Timestamp) -> Result<bool> {
        if stamps.followed.is_none() {
            let stored = self.kv.get(keys::FOLLOWED)?;
            stamps.followed = stored.map(|bytes| keys::decode(&bytes)).transpose()?;
        }
        let Some(followed) = &stamps.followed else {
            self.renew_all(stamps, at)?;
            return Ok(true);
        };
        let found = self.kv.changes(&followed.until, CHANGES_AT_ONCE);
        match found.and_then(|(changes, until)| self.follow(stamps, changes, until, at)) {
            // The feed does not reach back that far, is damaged, or has entries of a later release.
            Err(error) if matches!(error.kind(), ErrorKind::Conflict | ErrorKind::Corrupt) => {
                self.renew_all(stamps, at)?;
                Ok(true)
            }
            is_end => is_end,
        }
    }

    /// Gives new stamps for `changes`, which were just read from the feed, up to `until`. Returns true if the
    /// feed has no later changes. After an error, the next reader follows the same changes.
    ///
    /// Commits wait only for the last step. If a folder is moved during an earlier one, a change in it may
    /// not reach the folders that are above it at the end. But then the move is among the later changes, and
    /// gives them new stamps.
    fn follow(
        &self,
        stamps: &mut Stamps,
        mut changes: Vec<CatalogChange>,
        mut until: Cursor,
        at: Timestamp,
    ) -> Result<bool> {
        let followed = stamps.followed.get_or_insert_default();
        if changes.is_empty() {
            followed.until = until;
            return Ok(true);
        }
        let no_commits = (changes.len() < CHANGES_AT_ONCE).then(|| self.totals.lock());
        let mut is_end = false;
        if no_commits.is_some() {
            let (more, end) = self.kv.changes(&until, CHANGES_AT_ONCE)?;
            is_end = more.len() < CHANGES_AT_ONCE;
            changes.extend(more);
            until = end;
        }
        let mut folders = HashSet::new();
        // Each name of a file takes a read, so each file is followed once.
        let mut nodes = HashSet::new();
        let mut different = changes.iter().filter(|change| match change {
            CatalogChange::Content(node) | CatalogChange::Attrs(node) | CatalogChange::Lock(node) => {
                nodes.insert(*node)
            }
            _ => true,
        });
        different.try_for_each(|change| self.add_changed(change, &mut folders))?;
        drop(no_commits);
        followed.until = until;
        if !folders.is_empty() {
            let stamp = followed.next(at);
            stamps.recent.extend(folders.into_iter().map(|folder| (folder, stamp)));
        }
        stamps.changes += changes.len();
        if stamps.recent.len().max(stamps.changes) >= UNSTORED_MAX {
            self.store_stamps(stamps)?;
        }
        Ok(is_end)
    }

    /// Gives all folders a new stamp.
    fn renew_all(&self, stamps: &mut Stamps, at: Timestamp) -> Result<()> {
        let followed = stamps.followed.get_or_insert_default();
        followed.until = self.kv.now();
        followed.least = followed.next(at);
        stamps.recent.clear();
        self.store_stamps(stamps)
    }

    fn store_stamps(&self, stamps: &mut Stamps) -> Result<()> {
        let Some(followed) = &mut stamps.followed else { return Ok(()) };
        let recent = stamps.recent.drain();
        let mut edits: Vec<_> =
            recent.map(|(folder, stamp)| (keys::stamp(folder), Some(keys::encode(&stamp)))).collect();
        edits.push((keys::FOLLOWED.to_vec(), Some(keys::encode(followed))));
        stamps.changes = 0;
        if let Err(error) = self.kv.apply(WriteBatch { edits, changes: Vec::new() }) {
            // The new stamps are gone, so all folders count as changed.
            followed.least = followed.last;
            // A full disk must not prevent listing.
            if !error.kind().is_full() {
                return Err(error);
            }
        }
        Ok(())
    }

    fn stamps_of(&self, stamps: &Stamps, folders: &[NodeId]) -> Result<Vec<u64>> {
        folders.iter().map(|folder| self.stamp_of(stamps, *folder)).collect()
    }

    fn stamp_of(&self, stamps: &Stamps, folder: NodeId) -> Result<u64> {
        let own = match stamps.recent.get(&folder) {
            Some(stamp) => *stamp,
            None => match self.kv.get(&keys::stamp(folder))? {
                Some(bytes) => keys::decode(&bytes)?,
                None => 0,
            },
        };
        Ok(stamps.followed.as_ref().map_or(own, |followed| followed.least.max(own)))
    }

    /// Adds the folders that contain the changed node, also indirectly.
    fn add_changed(&self, change: &CatalogChange, folders: &mut HashSet<NodeId>) -> Result<()> {
        let changed = match change {
            CatalogChange::Named { parent, .. } | CatalogChange::Unnamed { parent, .. } => {
                return self.add_with_folders_above(*parent, folders);
            }
            CatalogChange::Content(node) | CatalogChange::Attrs(node) | CatalogChange::Lock(node) => *node,
            CatalogChange::Record { .. } => return Ok(()),
        };
        let node = match self.node(changed) {
            Ok(node) => node,
            // It was purged since.
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(error),
        };
        if node.is_folder() {
            return self.add_with_folders_above(changed, folders);
        }
        let names = self.names(changed)?;
        names.into_iter().try_for_each(|(parent, _)| self.add_with_folders_above(parent, folders))
    }

    fn add_with_folders_above(&self, mut folder: NodeId, folders: &mut HashSet<NodeId>) -> Result<()> {
        while folders.insert(folder) && folder != NodeId::ROOT {
            match self.node(folder) {
                Ok(node) => folder = node.parent,
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    folders.remove(&folder);
                    return Ok(());
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{CatalogFeed, Commit, Durability, NewNode, Op, Replace};
    use crate::kv::Kv;
    use crate::memory::MemoryKv;
    use larder_core::{Error, Name, NodeContent, NodeKind};
    use parking_lot::Mutex;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::sync::{Arc, mpsc};
    use std::time::Duration;

    /// Time limit for a commit that waits for nothing. It is ample, because the machine may be busy.
    const PATIENCE: Duration = Duration::from_secs(60);

    type Hook = Arc<Mutex<Option<Box<dyn FnOnce() + Send>>>>;

    /// An index that calls a hook before the next read, once.
    #[derive(Default)]
    struct Hooked {
        inner: MemoryKv,
        before_read: Hook,
        /// The change feed cannot be read.
        is_damaged: Arc<AtomicBool>,
    }

    impl Kv for Hooked {
        fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
            let hook = self.before_read.lock().take();
            if let Some(hook) = hook {
                hook();
            }
            self.inner.get(key)
        }

        fn changes(&self, after: &Cursor, limit: usize) -> Result<(Vec<CatalogChange>, Cursor)> {
            if self.is_damaged.load(Ordering::Relaxed) {
                return Err(Error::corrupt("invalid feed entries"));
            }
            self.inner.changes(after, limit)
        }

        crate::forward_kv!(this => this.inner; scan, apply, wait_durable, now);
    }

    fn name(text: &str) -> Name {
        Name::new(text).expect("the name is valid")
    }

    fn run(catalog: &KvCatalog, ops: Vec<Op>) {
        let durability = Durability::Process;
        let commit = Commit { at: Timestamp(1), op_id: None, expect: Vec::new(), ops, durability };
        catalog.commit(commit).expect("the change is committed");
    }

    /// Returns the operation that creates a folder, and its id.
    fn folder(catalog: &KvCatalog, parent: NodeId, text: &str) -> (Op, NodeId) {
        let id = catalog.new_id().expect("an id is reserved");
        let node = NewNode {
            id,
            kind: NodeKind::Folder,
            mode: 0o755,
            uid: 0,
            gid: 0,
            content: NodeContent::None,
            mtime: None,
            draft: false,
        };
        (Op::Create { parent, name: name(text), node: Box::new(node) }, id)
    }

    #[test]
    fn unreadable_changes_count_as_changes_of_all_folders() {
        let is_damaged = Arc::<AtomicBool>::default();
        let kv = Hooked { is_damaged: is_damaged.clone(), ..Hooked::default() };
        let catalog = KvCatalog::open(kv, Timestamp(1), (0, 0)).expect("the catalog opens");
        let stamps = || catalog.stamps(&[NodeId::ROOT], Timestamp(1)).expect("the folder has a stamp");
        let before = stamps();
        assert_eq!(stamps(), before);
        is_damaged.store(true, Ordering::Relaxed);
        assert_ne!(stamps(), before);
    }

    #[test]
    fn commits_do_not_wait_while_many_changes_are_followed() {
        let before_read = Hook::default();
        let kv = Hooked { before_read: before_read.clone(), ..Hooked::default() };
        let catalog = Arc::new(KvCatalog::open(kv, Timestamp(1), (0, 0)).expect("the catalog opens"));
        let make = |parent, text: &str| {
            let (op, id) = folder(&catalog, parent, text);
            run(&catalog, vec![op]);
            id
        };
        let [from, to] = ["from", "to"].map(|text| make(NodeId::ROOT, text));
        let moved = make(from, "moved");
        let stamps = || catalog.stamps(&[from, to, moved], Timestamp(1)).expect("folders have stamps");
        let before = stamps();
        let many = (0..2 * CHANGES_AT_ONCE).map(|number| folder(&catalog, moved, &number.to_string()).0);
        run(&catalog, many.collect());

        let (done, is_done) = mpsc::channel();
        let committer = catalog.clone();
        *before_read.lock() = Some(Box::new(move || {
            let (committed, is_committed) = mpsc::channel();
            std::thread::spawn(move || {
                let op = Op::Rename {
                    from: (from, name("moved")),
                    to: (to, name("moved")),
                    replace: Replace::Nothing,
                };
                run(&committer, vec![op]);
                committed.send(()).expect("the reader waits");
            });
            done.send(is_committed.recv_timeout(PATIENCE).is_ok()).expect("the test waits");
        }));
        let after = stamps();
        assert!(is_done.recv().expect("the hook ran"), "a commit waits for a reader of stamps");
        // Both folders have changed: the one that the folder has left, and the one where it is now.
        assert!(before.iter().zip(&after).all(|(before, after)| before != after), "{before:?} {after:?}");
    }
}
