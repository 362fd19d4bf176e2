//! Folder change tokens: numbers that change whenever anything below a folder changes. Clients
//! compare them to see whether a listing is still current.
//!
//! Commits do not update tokens. Instead, each read processes the new change feed entries and gives
//! all ancestors of the changed nodes a new token. New tokens are kept in memory and persisted in
//! batches of a few thousand. After a restart, the feed is replayed from the persisted position,
//! and the same folders get newer tokens.
//!
//! Updating all ancestors in each commit would make every write pay for something that few clients
//! read.

use super::{KvCatalog, keys};
use crate::catalog::{Catalog, CatalogChange, Cursor};
use crate::kv::WriteBatch;
use larder_core::{ErrorKind, NodeId, Result, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::{HashMap, HashSet};

/// The maximum number of changes read per step. The final step begins once fewer than this many
/// remain.
const CHANGES_PER_STEP: usize = 1024;
/// The maximum number of steps per reader. If there are more changes, all folders are treated as
/// changed, because having clients list them again is faster than processing millions of changes.
const MAX_STEPS: usize = 256;
/// The state is persisted once this many new tokens (about 100 KB) or processed changes have
/// accumulated.
const PERSIST_THRESHOLD: usize = 4096;

/// The state of the change tokens after the processed part of the feed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct TokenState {
    /// The feed position processed so far.
    cursor: Cursor,
    /// The last token issued.
    last_token: u64,
    /// The token of every folder that has no newer token.
    min_token: u64,
}

impl TokenState {
    /// Returns a token that no folder has had. It is at least the current time in microseconds, so
    /// that a server restored from a backup does not reissue tokens that it issued after the
    /// backup.
    fn issue(&mut self, at: Timestamp) -> u64 {
        let now = u64::try_from(at.0 / 1000).unwrap_or_default();
        self.last_token = now.max(self.last_token.saturating_add(1));
        self.last_token
    }
}

/// The in-memory state shared by readers.
#[derive(Default)]
pub(super) struct ChangeTokens {
    /// `None` until tokens are first read.
    state: Option<TokenState>,
    /// Tokens that have not been persisted yet.
    recent: HashMap<NodeId, u64>,
    /// The number of changes processed since `state` was persisted.
    unpersisted_changes: usize,
}

impl KvCatalog {
    /// Implements [`change_tokens`](crate::catalog::CatalogFeed::change_tokens).
    pub(super) fn read_change_tokens(&self, folders: &[NodeId], at: Timestamp) -> Result<Vec<u64>> {
        for _ in 0..MAX_STEPS {
            // The lock is released between steps, so that another reader that needs the same
            // changes can continue the work.
            let tokens = &mut *self.change_tokens.lock();
            let is_end = self.catch_up(tokens, at)?;
            if is_end {
                return self.folder_tokens(tokens, folders);
            }
        }
        let tokens = &mut *self.change_tokens.lock();
        self.invalidate_all_tokens(tokens, at)?;
        self.folder_tokens(tokens, folders)
    }

    /// Issues new tokens for the next batch of changes. Returns true at the end of the feed.
    fn catch_up(&self, tokens: &mut ChangeTokens, at: Timestamp) -> Result<bool> {
        if tokens.state.is_none()
            && let Some(bytes) = self.kv.get(keys::CHANGE_TOKEN_CURSOR)?
        {
            tokens.state = Some(keys::decode(&bytes)?);
        }
        let Some(state) = &tokens.state else {
            // No state was ever persisted, so there is no feed position to continue from.
            self.invalidate_all_tokens(tokens, at)?;
            return Ok(true);
        };
        let applied = self
            .kv
            .changes(&state.cursor, CHANGES_PER_STEP)
            .and_then(|(changes, cursor)| self.apply_feed_changes(tokens, changes, cursor, at));
        match applied {
            // The feed no longer reaches back that far, is damaged, or contains entries from a
            // newer release.
            Err(error) if matches!(error.kind(), ErrorKind::Conflict | ErrorKind::Corrupt) => {
                self.invalidate_all_tokens(tokens, at)?;
                Ok(true)
            }
            result => result,
        }
    }

    /// Issues new tokens for `changes`, which were just read from the feed up to `cursor`. Returns
    /// true at the end of the feed. After an error, the next reader processes the same changes
    /// again.
    ///
    /// Only the final step blocks commits. If a folder is moved during an earlier step, a change
    /// inside it may not reach its new ancestors, but the move itself is among the later changes
    /// and gives them new tokens.
    fn apply_feed_changes(
        &self,
        tokens: &mut ChangeTokens,
        mut changes: Vec<CatalogChange>,
        mut cursor: Cursor,
        at: Timestamp,
    ) -> Result<bool> {
        let state = tokens.state.get_or_insert_default();
        if changes.is_empty() {
            state.cursor = cursor;
            return Ok(true);
        }

        let mut commit_guard = None;
        let mut is_end = false;
        if changes.len() < CHANGES_PER_STEP {
            // The end of the feed is near. Block commits by holding `totals`, and then read the
            // changes that were committed in the meantime.
            commit_guard = Some(self.totals.lock());
            let (more, end) = self.kv.changes(&cursor, CHANGES_PER_STEP)?;
            is_end = more.len() < CHANGES_PER_STEP;
            changes.extend(more);
            cursor = end;
        }

        let mut folders = HashSet::new();
        // Process each file only once, because each of its names costs a read.
        let mut nodes = HashSet::new();
        for change in &changes {
            let is_new = match change {
                CatalogChange::Content(node)
                | CatalogChange::Attrs(node)
                | CatalogChange::Lock(node) => nodes.insert(*node),
                _ => true,
            };
            if is_new {
                self.collect_changed_folders(change, &mut folders)?;
            }
        }
        drop(commit_guard);

        state.cursor = cursor;
        if !folders.is_empty() {
            let token = state.issue(at);
            tokens
                .recent
                .extend(folders.into_iter().map(|folder| (folder, token)));
        }

        tokens.unpersisted_changes += changes.len();
        if tokens.recent.len().max(tokens.unpersisted_changes) >= PERSIST_THRESHOLD {
            self.persist_tokens(tokens)?;
        }
        Ok(is_end)
    }

    /// Gives all folders a new change token.
    fn invalidate_all_tokens(&self, tokens: &mut ChangeTokens, at: Timestamp) -> Result<()> {
        let state = tokens.state.get_or_insert_default();
        state.cursor = self.kv.latest_cursor();
        state.min_token = state.issue(at);
        tokens.recent.clear();
        self.persist_tokens(tokens)
    }

    fn persist_tokens(&self, tokens: &mut ChangeTokens) -> Result<()> {
        let Some(state) = &mut tokens.state else {
            return Ok(());
        };

        let recent = tokens.recent.drain();
        let mut edits: Vec<_> = recent
            .map(|(folder, token)| (keys::change_token(folder), Some(keys::encode(&token))))
            .collect();
        edits.push((
            keys::CHANGE_TOKEN_CURSOR.to_vec(),
            Some(keys::encode(state)),
        ));

        tokens.unpersisted_changes = 0;
        if let Err(error) = self.kv.apply(WriteBatch::from_edits(edits)) {
            // The new tokens are lost, so treat all folders as changed.
            state.min_token = state.last_token;
            // A full disk must not prevent listing.
            if !error.kind().is_full() {
                return Err(error);
            }
        }
        Ok(())
    }

    fn folder_tokens(&self, tokens: &ChangeTokens, folders: &[NodeId]) -> Result<Vec<u64>> {
        folders
            .iter()
            .map(|folder| self.folder_token(tokens, *folder))
            .collect()
    }

    fn folder_token(&self, tokens: &ChangeTokens, folder: NodeId) -> Result<u64> {
        let own = match tokens.recent.get(&folder) {
            Some(token) => *token,
            None => match self.kv.get(&keys::change_token(folder))? {
                Some(bytes) => keys::decode(&bytes)?,
                None => 0,
            },
        };
        match &tokens.state {
            Some(state) => Ok(own.max(state.min_token)),
            None => Ok(own),
        }
    }

    /// Adds all ancestors of the changed node to `folders`.
    fn collect_changed_folders(
        &self,
        change: &CatalogChange,
        folders: &mut HashSet<NodeId>,
    ) -> Result<()> {
        let changed = match change {
            CatalogChange::Linked { parent, .. } | CatalogChange::Unlinked { parent, .. } => {
                return self.collect_with_ancestors(*parent, folders);
            }
            CatalogChange::Content(node)
            | CatalogChange::Attrs(node)
            | CatalogChange::Lock(node) => *node,
            CatalogChange::Record { .. } | CatalogChange::Purged => return Ok(()),
        };

        let node = match self.node(changed) {
            Ok(node) => node,
            // The node has been purged since the change.
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(error),
        };

        if node.is_folder() {
            return self.collect_with_ancestors(changed, folders);
        }
        for (parent, _) in self.names(changed)? {
            self.collect_with_ancestors(parent, folders)?;
        }
        Ok(())
    }

    fn collect_with_ancestors(
        &self,
        mut folder: NodeId,
        folders: &mut HashSet<NodeId>,
    ) -> Result<()> {
        loop {
            let is_new = folders.insert(folder);
            if !is_new || folder == NodeId::ROOT {
                return Ok(());
            }
            match self.node(folder) {
                Ok(node) => folder = node.parent,
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    folders.remove(&folder);
                    return Ok(());
                }
                Err(error) => return Err(error),
            }
        }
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

    /// The timeout for a commit that should not block. It is generous because the machine may be
    /// busy.
    const TIMEOUT: Duration = Duration::from_secs(60);

    type Hook = Arc<Mutex<Option<Box<dyn FnOnce() + Send>>>>;

    /// An index that calls a hook before the next read, once.
    #[derive(Default)]
    struct HookedKv {
        inner: MemoryKv,
        before_read: Hook,
        /// The change feed cannot be read.
        is_damaged: Arc<AtomicBool>,
    }

    impl Kv for HookedKv {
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

        crate::forward_kv!(this => this.inner; scan, apply, wait_durable, latest_cursor);
    }

    fn name(text: &str) -> Name {
        Name::new(text).expect("the name is valid")
    }

    fn run(catalog: &KvCatalog, ops: Vec<Op>) {
        let durability = Durability::Process;
        let commit = Commit {
            at: Timestamp(1),
            op_id: None,
            preconditions: Vec::new(),
            ops,
            durability,
        };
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
        (
            Op::Create {
                parent,
                name: name(text),
                node: Box::new(node),
            },
            id,
        )
    }

    #[test]
    fn corrupt_feed_invalidates_all_tokens() {
        let is_damaged = Arc::<AtomicBool>::default();
        let kv = HookedKv {
            is_damaged: is_damaged.clone(),
            ..HookedKv::default()
        };
        let catalog = KvCatalog::open(kv, Timestamp(1), (0, 0)).expect("the catalog opens");
        let tokens = || {
            catalog
                .change_tokens(&[NodeId::ROOT], Timestamp(1))
                .expect("the folder has a change token")
        };
        let before = tokens();
        assert_eq!(tokens(), before);
        is_damaged.store(true, Ordering::Relaxed);
        assert_ne!(tokens(), before);
    }

    #[test]
    fn catching_up_does_not_block_commits() {
        let before_read = Hook::default();
        let kv = HookedKv {
            before_read: before_read.clone(),
            ..HookedKv::default()
        };
        let catalog =
            Arc::new(KvCatalog::open(kv, Timestamp(1), (0, 0)).expect("the catalog opens"));
        let create_folder = |parent, text: &str| {
            let (op, id) = folder(&catalog, parent, text);
            run(&catalog, vec![op]);
            id
        };
        let [from, to] = ["from", "to"].map(|text| create_folder(NodeId::ROOT, text));
        let moved = create_folder(from, "moved");
        let tokens = || {
            catalog
                .change_tokens(&[from, to, moved], Timestamp(1))
                .expect("the folders have change tokens")
        };
        let before = tokens();
        let creates =
            (0..2 * CHANGES_PER_STEP).map(|number| folder(&catalog, moved, &number.to_string()).0);
        run(&catalog, creates.collect());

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
            done.send(is_committed.recv_timeout(TIMEOUT).is_ok())
                .expect("the test waits");
        }));
        let after = tokens();
        assert!(
            is_done.recv().expect("the hook ran"),
            "a change token reader blocked a commit"
        );
        // Both the source and the destination of the move have changed.
        assert!(
            before
                .iter()
                .zip(&after)
                .all(|(before, after)| before != after),
            "{before:?} {after:?}"
        );
    }
}
