//! Locks a document on the server while an office program is editing it in a mount.
//!
//! Such a program creates a *lock file* next to the document. Only lock files that this process saw
//! being created count, so a leftover from a crash or from another device locks nothing. Without
//! lock files, the worker has no timer and sends no requests.

use crate::SyncDeps;
use larder_core::{DAY_NS, Location, Name, Node, NodeId, Result};
use larder_device_proto::{DEVICE_LOCK_TIMEOUT_S, MAX_DEVICE_LOCKS};
use larder_drive::{CommitEvent, Frontend, Stoppable, Subscription, Worker};
use larder_store::CatalogChange;
use larder_store::catalog::entries;
use larder_store::workers::{Pool, Task};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often locks are renewed. A lock survives one failed renewal.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(DEVICE_LOCK_TIMEOUT_S / 3);
/// A document is unlocked if neither it nor its lock file has changed for this long, because the
/// program may have crashed.
const MAX_UNCHANGED_NS: i64 = DAY_NS / 2;
/// Maximum number of folder entries that are searched for the document of a shortened name.
const MAX_SEARCHED_ENTRIES: usize = 10_000;

static POOL: Pool = Pool::new("larder-locks", 2, 16);

/// Takes, renews and releases a device's locks in the background until stopped.
pub(crate) struct DocumentLocks {
    task: Arc<LockTask>,
    worker: Worker<LockTask>,
    _subscription: Subscription,
}

struct LockTask {
    state: Mutex<LockState>,
    waker: Task,
}

/// What the worker remembers between its steps.
struct Documents {
    /// The name of the document of each lock file.
    open: BTreeMap<Location, Name>,
    /// The documents of the last request.
    requested: Vec<Document>,
    /// When to repeat that request.
    renew_at: Instant,
}

#[derive(Default)]
struct LockState {
    /// The lock files that have been created since the worker last looked.
    new_lock_files: BTreeSet<Location>,
    /// False until the first lock file appears. Most projects never have one.
    is_used: bool,
    is_connected: bool,
}

/// A document to lock. Whenever a field changes, the lock is requested again: a save can replace
/// the node, which ends its lock once the server has the save, and another lock can go away.
#[derive(PartialEq)]
struct Document {
    at: Location,
    node: Option<NodeId>,
    is_unsent: bool,
    is_locked_by_other: bool,
}

impl DocumentLocks {
    pub(crate) fn start(deps: SyncDeps) -> Result<Self> {
        let task = Arc::new(LockTask {
            state: Mutex::default(),
            waker: Task::new(&POOL),
        });
        let observer = task.clone();
        let observe = move |event: &CommitEvent<'_>| observer.observe(event);
        let _subscription = deps.drive.subscribers().subscribe(Box::new(observe), None);

        let mut documents = Documents {
            open: BTreeMap::new(),
            requested: Vec::new(),
            renew_at: Instant::now(),
        };
        let step = move |task: &LockTask| task.step(&deps, &mut documents);
        let worker = Worker::attach(task.waker, &task, step)?;
        Ok(Self {
            task,
            worker,
            _subscription,
        })
    }

    /// Checks the locks after the feed has been read, or has become unreachable.
    pub(crate) fn check(&self, is_connected: bool) {
        let mut state = self.task.state.lock();
        state.is_connected = is_connected;
        if state.is_used {
            self.task.waker.wake();
        }
    }

    pub(crate) fn stop(&self) {
        self.worker.shut_down();
    }
}

impl Stoppable for LockTask {
    fn stop(&self) {
        self.state.lock().is_connected = false;
    }
}

impl LockTask {
    fn observe(&self, event: &CommitEvent<'_>) {
        for change in event.changes {
            if let CatalogChange::Linked { parent, name, .. }
            | CatalogChange::Unlinked { parent, name, .. } = change
                && event.frontend == Frontend::Mount
                && document_name(name).is_some()
            {
                let mut state = self.state.lock();
                let is_new = matches!(change, CatalogChange::Linked { .. });
                if is_new && state.new_lock_files.len() < MAX_DEVICE_LOCKS {
                    state.new_lock_files.insert((*parent, name.clone()));
                }
                state.is_used = true;
                self.waker.wake();
            }
        }
    }

    /// Requests the locks that are needed now, and returns when they have to be renewed.
    fn step(&self, deps: &SyncDeps, documents: &mut Documents) -> Option<Instant> {
        let Documents {
            open,
            requested,
            renew_at,
        } = documents;
        let mut state = self.state.lock();
        let new_lock_files = std::mem::take(&mut state.new_lock_files);
        let is_connected = state.is_connected;
        drop(state);

        for lock_file in new_lock_files {
            if open.len() < MAX_DEVICE_LOCKS
                && let Some(name) = find_document(deps, &lock_file)
            {
                open.insert(lock_file, name);
            }
        }
        let mut wanted = Vec::new();
        for (lock_file, name) in std::mem::take(open) {
            if let Some(document) = edited_document(deps, &lock_file, &name) {
                wanted.push(document);
                open.insert(lock_file, name);
            }
        }

        let is_due = !wanted.is_empty() && Instant::now() >= *renew_at;
        if !is_connected {
            // The locks may expire in the meantime, so renew them on reconnecting.
            *renew_at = Instant::now();
        } else if is_due || wanted != *requested {
            let files: Vec<_> = wanted.iter().map(|document| document.at.clone()).collect();
            // The next renewal repeats a failed request, and an unwanted lock expires.
            if let Err(error) = deps.origin.set_locks(&files) {
                tracing::debug!(%error, "cannot lock open documents");
            }
            *requested = wanted;
            *renew_at = Instant::now() + RENEWAL_INTERVAL;
        }

        let has_locks = is_connected && !requested.is_empty();
        has_locks.then_some(*renew_at)
    }
}

/// Returns the state of the document `name`, or `None` if it no longer needs a lock. A closed
/// document stays locked until the server has its last save.
fn edited_document(
    deps: &SyncDeps,
    (folder, lock_name): &Location,
    name: &Name,
) -> Option<Document> {
    let drive = &deps.drive;
    let [lock_file, file] = [lock_name, name].map(|name| {
        let node = deps.mirror.local().lookup(*folder, name).ok();
        node.filter(Node::is_file)
    });
    let node = file.as_ref().map(|file| file.id);
    let is_unsent = node.is_some_and(|node| drive.is_unsent(node).unwrap_or(false));

    let changed_at = lock_file.iter().chain(&file).map(|node| node.mtime).max()?;
    let is_abandoned = drive.now().0.saturating_sub(changed_at.0) > MAX_UNCHANGED_NS;
    if is_abandoned || (lock_file.is_none() && !is_unsent) {
        return None;
    }

    let is_locked = |node| drive.locks().check(&deps.actor, node, false).is_err();
    Some(Document {
        at: (*folder, name.clone()),
        node,
        is_unsent,
        is_locked_by_other: node.is_some_and(is_locked),
    })
}

/// Returns the NAME in LibreOffice's `.~lock.NAME#` or in Microsoft Office's `~$NAME`.
fn document_name(lock_file: &Name) -> Option<&[u8]> {
    match lock_file.as_bytes().strip_prefix(b".~lock.") {
        Some(rest) => rest.strip_suffix(b"#"),
        None => lock_file.as_bytes().strip_prefix(b"~$"),
    }
}

/// Returns the name of the document that a lock file belongs to, which may not exist yet.
fn find_document(deps: &SyncDeps, (folder, lock_name): &Location) -> Option<Name> {
    let catalog = deps.mirror.local();
    let name = Name::new(document_name(lock_name)?).ok()?;
    if !lock_name.as_bytes().starts_with(b"~$") || catalog.lookup(*folder, &name).is_ok() {
        return Some(name);
    }

    // Word drops up to two characters of a long name, so `~$ntract.docx` locks `contract.docx`.
    let is_document = |other: &Name| {
        let dropped = other.as_bytes().strip_suffix(name.as_bytes());
        other != lock_name
            && dropped.is_some_and(|bytes| String::from_utf8_lossy(bytes).chars().count() <= 2)
    };
    let mut matches: Vec<Name> = entries(catalog, *folder)
        .take(MAX_SEARCHED_ENTRIES)
        .map_while(|entry| Some(entry.ok()?.name))
        .filter(is_document)
        .collect();
    // Do not guess between several documents, because the wrong one would become read-only.
    if matches.len() == 1 {
        matches.pop()
    } else {
        Some(name)
    }
}
