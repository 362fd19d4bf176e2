//! Crawls all folders of a project in the background, so that the mirror knows every name before the device
//! goes offline. The crawler simply lists folders through the mirror, which fetches whatever is missing.
//! `follower` starts the crawler, and the mirror tells it about new folders.

use crate::Mirror;
use larder_core::{ErrorKind, NodeId, Result};
use larder_drive::{Stoppable, Worker};
use larder_policy::retry::{MAX_SYNC_DELAY, Retry};
use larder_store::catalog::entries;
use larder_store::{Catalog, CatalogChange};
use parking_lot::{Condvar, Mutex};
use std::collections::{HashSet, VecDeque};
use std::sync::Arc;

/// Crawls the folders of a project on a dedicated thread until stopped.
pub(crate) struct NamespaceCrawler {
    worker: Worker<CrawlTask>,
}

struct CrawlTask {
    mirror: Arc<dyn Catalog>,
    state: Mutex<CrawlState>,
    changed: Condvar,
}

#[derive(Default)]
struct CrawlState {
    /// The ids of the folders to list, which take only 8 bytes each. New files are queued here too, and are
    /// dropped when listing them shows that they are not folders.
    folders: VecDeque<NodeId>,
    /// The folders already listed. This guarantees termination, because folders can briefly form a cycle
    /// while changes arrive one at a time.
    seen: HashSet<NodeId>,
    stopped: bool,
}

impl NamespaceCrawler {
    /// Starts crawling at the root of `mirror`. `jitter` supplies random numbers for the retry backoff.
    pub(crate) fn start(mirror: &Arc<Mirror>, jitter: impl Fn() -> u32 + Send + 'static) -> Result<Self> {
        let state =
            Mutex::new(CrawlState { folders: VecDeque::from([NodeId::ROOT]), ..CrawlState::default() });
        let shared = Arc::new(CrawlTask { mirror: mirror.clone(), state, changed: Condvar::new() });
        // The task owns the mirror, so a strong reference would form a cycle.
        let task = Arc::downgrade(&shared);
        mirror.set_change_listener(Box::new(move |changes| {
            if let Some(task) = task.upgrade() {
                task.add_folders(changes);
            }
        }));
        let worker = Worker::spawn("larder-walk", &shared, move |shared: &CrawlTask| shared.run(jitter))?;
        Ok(Self { worker })
    }

    /// Stops the thread. The caller must abort any server request in progress.
    pub(crate) fn stop(&self) {
        self.worker.shut_down();
    }
}

impl Stoppable for CrawlTask {
    fn stop(&self) {
        self.state.lock().stopped = true;
        self.changed.notify_all();
    }
}

impl CrawlTask {
    /// Queues the new folders among `changes`.
    fn add_folders(&self, changes: &[CatalogChange]) {
        let new_nodes = changes.iter().filter_map(|change| match change {
            CatalogChange::Linked { node, .. } => Some(*node),
            _ => None,
        });
        self.state.lock().folders.extend(new_nodes);
        self.changed.notify_all();
    }

    fn run(&self, jitter: impl Fn() -> u32) {
        let mut retry = Retry::new(MAX_SYNC_DELAY);
        while let Some(folder) = self.next_folder() {
            let _span = tracing::debug_span!("crawl", %folder).entered();
            let Err(error) = self.visit(folder) else {
                retry.succeeded();
                continue;
            };
            // Deleted in the meantime, or not a folder.
            if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) {
                continue;
            }
            tracing::debug!(%error, "namespace crawl failed");
            let mut state = self.state.lock();
            // Retry it after all others.
            state.folders.push_front(folder);
            self.changed.wait_while_for(&mut state, |state| !state.stopped, retry.next_delay(jitter()));
        }
    }

    /// Waits for the next folder. Returns `None` once the crawler is stopped.
    fn next_folder(&self) -> Option<NodeId> {
        let mut state = self.state.lock();
        self.changed.wait_while(&mut state, |state| state.folders.is_empty() && !state.stopped);
        if state.stopped { None } else { state.folders.pop_back() }
    }

    /// Lists a folder, unless that was done before, and queues the folders in it.
    fn visit(&self, folder: NodeId) -> Result<()> {
        if !self.state.lock().seen.insert(folder) {
            return Ok(());
        }
        self.list(folder).inspect_err(|_| {
            self.state.lock().seen.remove(&folder);
        })
    }

    fn list(&self, folder: NodeId) -> Result<()> {
        for entry in entries(&*self.mirror, folder) {
            let node = entry?.node;
            let mut state = self.state.lock();
            if state.stopped {
                break;
            }
            state.folders.extend(node.is_folder().then_some(node.id));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::{Name, NodeContent, NodeKind, Timestamp};
    use larder_store::catalog::NewNode;
    use larder_store::memory::MemoryKv;
    use larder_store::{Commit, Durability, KvCatalog, Op};

    #[test]
    fn only_folders_are_remembered() {
        let catalog = KvCatalog::open(MemoryKv::default(), Timestamp(1), (0, 0)).expect("catalog opens");
        let id = catalog.new_id().expect("an id is reserved");
        let content = NodeContent::File(Default::default());
        let node = NewNode {
            id,
            kind: NodeKind::File,
            mode: 0o644,
            uid: 0,
            gid: 0,
            content,
            mtime: None,
            draft: false,
        };
        let name = Name::new("file").expect("the name is valid");
        let ops = vec![Op::Create { parent: NodeId::ROOT, name, node: Box::new(node) }];
        let at = Timestamp(1);
        catalog
            .commit(Commit { at, op_id: None, preconditions: vec![], ops, durability: Durability::Process })
            .expect("the change is committed");
        let shared =
            CrawlTask { mirror: Arc::new(catalog), state: Mutex::default(), changed: Condvar::new() };
        assert_eq!(shared.visit(id).expect_err("a file is not a folder").kind(), ErrorKind::NotADirectory);
        shared.visit(NodeId::ROOT).expect("the folder is listed");
        assert_eq!(shared.state.lock().seen, HashSet::from([NodeId::ROOT]));
    }
}
