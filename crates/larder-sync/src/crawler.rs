//! Crawls all folders of a project in the background, so that the mirror knows every name before
//! the device goes offline. The crawler walks the folders that the mirror already has, collects
//! those that were never listed, and has the mirror load them and their descendants in batches.
//! `follower` starts the crawler, and the mirror tells it about new folders.

use crate::Mirror;
use larder_core::{ErrorKind, NodeId, Result};
use larder_device_proto::MAX_TREE_FOLDERS;
use larder_drive::{Stoppable, Worker};
use larder_policy::retry::{MAX_SYNC_DELAY, Retry};
use larder_store::CatalogChange;
use larder_store::catalog::entries;
use larder_store::workers::{Pool, Task};
use parking_lot::Mutex;
use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// How long one project is crawled before the others get a turn.
const TIME_SLICE: Duration = Duration::from_millis(50);

static POOL: Pool = Pool::new("larder-walk", 2, 8);

/// Crawls the folders of a project in the background until stopped.
pub(crate) struct NamespaceCrawler {
    shared: Arc<CrawlTask>,
    worker: Worker<CrawlTask>,
}

struct CrawlTask {
    mirror: Arc<Mirror>,
    state: Mutex<CrawlState>,
    task: Task,
}

#[derive(Default)]
struct CrawlState {
    /// The ids of the folders to list, which take only 8 bytes each. New files are queued here too,
    /// and are dropped when listing them shows that they are not folders.
    folders: VecDeque<NodeId>,
    /// The folders that need a request. They wait until `folders` is empty, so that they share
    /// requests.
    unlisted: VecDeque<NodeId>,
    /// The folders already listed. This guarantees termination, because folders can briefly form a
    /// cycle while changes arrive one at a time.
    seen: HashSet<NodeId>,
    /// When the next attempt is due, after a failure.
    retry_at: Option<Instant>,
    /// True while the follower cannot reach the project, so that retries are pointless.
    is_disconnected: bool,
    stopped: bool,
}

impl CrawlState {
    fn is_idle(&self) -> bool {
        self.folders.is_empty() && self.unlisted.is_empty()
    }
}

impl NamespaceCrawler {
    /// Starts crawling at the root of `mirror`. `jitter` supplies random numbers for the retry
    /// backoff.
    pub(crate) fn start(
        mirror: &Arc<Mirror>,
        jitter: impl Fn() -> u32 + Send + 'static,
    ) -> Result<Self> {
        let state = Mutex::new(CrawlState {
            folders: VecDeque::from([NodeId::ROOT]),
            ..CrawlState::default()
        });
        let shared = Arc::new(CrawlTask {
            mirror: mirror.clone(),
            state,
            task: Task::new(&POOL),
        });
        // The task owns the mirror, so a strong reference would form a cycle.
        let task = Arc::downgrade(&shared);
        mirror.set_change_listener(Box::new(move |changes| {
            if let Some(task) = task.upgrade() {
                task.add_folders(changes);
            }
        }));

        let mut retry = Retry::new(MAX_SYNC_DELAY);
        let worker = Worker::attach(shared.task, &shared, move |shared: &CrawlTask| {
            shared.run(&mut retry, &jitter)
        })?;
        shared.task.wake();
        Ok(Self { shared, worker })
    }

    /// Suspends or resumes the retries after a failure.
    pub(crate) fn set_connected(&self, is_connected: bool) {
        let mut state = self.shared.state.lock();
        let has_reconnected = is_connected && state.is_disconnected;
        state.is_disconnected = !is_connected;

        if has_reconnected && state.retry_at.is_some() {
            state.retry_at = None;
            self.shared.task.wake();
        }
    }

    /// Stops crawling. The caller must abort any server request in progress.
    pub(crate) fn stop(&self) {
        self.worker.shut_down();
    }
}

impl Stoppable for CrawlTask {
    fn stop(&self) {
        self.state.lock().stopped = true;
    }
}

impl CrawlTask {
    /// Queues every node that gained a name, because `changes` does not say which are folders.
    fn add_folders(&self, changes: &[CatalogChange]) {
        let new_nodes = changes.iter().filter_map(|change| match change {
            CatalogChange::Linked { node, .. } => Some(*node),
            _ => None,
        });
        let mut state = self.state.lock();
        state.folders.extend(new_nodes);
        if !state.is_idle() {
            self.task.wake();
        }
    }

    /// Crawls for one time slice, and returns when to continue.
    fn run(&self, retry: &mut Retry, jitter: impl Fn() -> u32) -> Option<Instant> {
        let yield_at = Instant::now() + TIME_SLICE;
        while Instant::now() < yield_at {
            let mut state = self.state.lock();
            if state.stopped {
                return None;
            }
            if state.is_idle() {
                self.mirror.is_crawled.store(true, Ordering::Release);
                return None;
            }
            match state.retry_at {
                Some(_) if state.is_disconnected => return None,
                Some(at) if at > Instant::now() => return Some(at),
                _ => state.retry_at = None,
            }
            drop(state);

            if let Err(error) = self.step() {
                tracing::debug!(%error, "namespace crawl failed");
                self.state.lock().retry_at = Some(Instant::now() + retry.next_delay(jitter()));
            } else {
                retry.succeeded();
            }
        }
        Some(yield_at)
    }

    /// Handles the next queued folder, or else the next batch of unlisted folders.
    fn step(&self) -> Result<()> {
        let _span = tracing::debug_span!("crawl").entered();
        let Some(folder) = self.state.lock().folders.pop_back() else {
            return self.load_batch();
        };
        // If the mirror cannot be read, `visit` fails too, and schedules a retry.
        if self.mirror.is_unlisted(folder).unwrap_or(false) {
            self.state.lock().unlisted.push_back(folder);
            return Ok(());
        }
        self.visit(folder)
    }

    fn load_batch(&self) -> Result<()> {
        let batch: Vec<NodeId> = self
            .state
            .lock()
            .unlisted
            .iter()
            .take(MAX_TREE_FOLDERS)
            .copied()
            .collect();
        let done = match self.mirror.load_subtrees(&batch) {
            Err(error) if error.kind() == ErrorKind::Unavailable => return Err(error),
            // A single bad folder can fail the whole batch. Move on by one folder, which `visit`
            // then fetches on its own.
            Err(error) => {
                tracing::debug!(%error, "cannot load subtrees");
                1
            }
            Ok(done) => done,
        };

        for folder in batch.into_iter().take(done) {
            self.state.lock().unlisted.pop_front();
            // This fetches anything that the response did not provide for the folder.
            self.visit(folder)?;
        }
        Ok(())
    }

    /// Lists a folder, unless that was done before, and queues the folders in it.
    fn visit(&self, folder: NodeId) -> Result<()> {
        let is_first_visit = self.state.lock().seen.insert(folder);
        if !is_first_visit {
            return Ok(());
        }
        let Err(error) = self.list(folder) else {
            return Ok(());
        };
        let mut state = self.state.lock();
        state.seen.remove(&folder);
        // There is nothing to retry if the node has been deleted or is not a folder.
        if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) {
            return Ok(());
        }
        // Retry it after all others.
        state.unlisted.push_back(folder);
        Err(error)
    }

    fn list(&self, folder: NodeId) -> Result<()> {
        for entry in entries(&*self.mirror, folder) {
            let node = entry?.node;
            let mut state = self.state.lock();
            if state.stopped {
                break;
            }
            if node.is_folder() {
                state.folders.push_back(node.id);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::{NodeKind, Timestamp};
    use larder_store::KvCatalog;
    use larder_store::memory::MemoryKv;
    use larder_testkit::Server;

    fn new_task(server: &Arc<Server>) -> CrawlTask {
        let catalog =
            KvCatalog::open(MemoryKv::default(), Timestamp(1), (0, 0)).expect("catalog opens");
        let mirror = Mirror::open(Arc::new(catalog), server.clone(), || Timestamp(1), 1);
        let mirror = Arc::new(mirror.expect("the mirror opens"));
        CrawlTask {
            mirror,
            state: Mutex::default(),
            task: Task::new(&POOL),
        }
    }

    fn crawl(task: &CrawlTask, start: &[NodeId]) -> Result<()> {
        task.state.lock().folders.extend(start);
        while !task.state.lock().is_idle() {
            task.step()?;
        }
        Ok(())
    }

    #[test]
    fn only_folders_are_remembered() {
        let server = Server::new();
        let file = server.create(NodeId::ROOT, "file", NodeKind::File);
        let task = new_task(&server);
        for id in [NodeId::ROOT, file] {
            crawl(&task, &[id]).expect("the server is reachable");
        }
        assert_eq!(task.state.lock().seen, HashSet::from([NodeId::ROOT]));
    }

    #[test]
    fn requests_do_not_depend_on_the_shape_of_the_tree() {
        for fan_out in [1, 2, 10, 100] {
            let server = Server::new();
            server.tree_page_entries.store(400, Ordering::Relaxed);
            let mut folders = vec![NodeId::ROOT];
            for number in 0..100 {
                let folder = server.create(
                    folders[number / fan_out],
                    &number.to_string(),
                    NodeKind::Folder,
                );
                for file in 0..8 {
                    server.create(folder, &format!("file {file}"), NodeKind::File);
                }
                folders.push(folder);
            }
            let task = new_task(&server);
            server.is_unreachable.store(true, Ordering::Relaxed);
            assert!(crawl(&task, &[NodeId::ROOT]).is_err());
            server.is_unreachable.store(false, Ordering::Relaxed);
            let before = server.request_count();
            crawl(&task, &[]).expect("the crawl resumes");
            let known: usize = folders
                .iter()
                .map(|id| entries(&*task.mirror, *id).count())
                .sum();
            // Three pages, and the rest of the two folders that they split.
            let requests = server.request_count() - before;
            assert!(
                known == 900 && requests <= 5,
                "{fan_out}: {known} entries, {requests} requests"
            );
        }
    }
}
