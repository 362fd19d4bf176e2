//! Completes the documents that programs have read only in part, so that they open again offline.
//!
//! [`larder_policy::documents`] decides what a document is. Each becomes a stored request of the
//! lowest priority, so it obeys limits and pauses, and continues after a restart.

use super::commands::{FetchCommand, MAX_REQUESTED_FILES};
use super::downloads::is_at_or_below;
use super::paused_paths::PausedPaths;
use super::reading_process::{Intent, ReadContext};
use super::records::{self, FetchRecord, LOWEST_PRIORITY};
use super::{FetchState, Fetcher};
use larder_core::{Node, NodeId, Result};
use larder_policy::NetworkMode;
use larder_policy::documents::{DocumentDetector, MAX_DOCUMENT_BYTES, PAUSE};
use larder_store::workers::{Pool, Task};
use parking_lot::Mutex;
use std::collections::HashSet;
use std::ops::Range;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Instant;

/// Programs that read a part of a file only to detect its type, but do not use `O_NOATIME`.
const TYPE_DETECTORS: [&str; 6] = [
    "file",
    "mimetype",
    "kmimetypefinder",
    "dolphin",
    "kioslave5",
    "kioworker",
];
/// Maximum number of files that are remembered as read. A full set starts over.
const MAX_READ_FILES: usize = 65_536;

static POOL: Pool = Pool::new("larder-complete", 2, 16);

type DocumentListener = Box<dyn Fn(&Node) -> Result<()> + Send + Sync>;

/// The files that may turn out to be documents.
pub(super) struct Documents {
    /// Never lock the scheduler while holding this lock.
    pub(super) detector: Mutex<DocumentDetector<Weak<()>>>,
    /// The files that were read from the server. The kernel may serve those reads from its own
    /// cache next time, so opening such a file already counts as using it.
    read_files: Mutex<HashSet<NodeId>>,
    listener: OnceLock<DocumentListener>,
    pub(super) task: Task,
}

impl Documents {
    pub(super) fn new() -> Self {
        Self {
            detector: Mutex::default(),
            read_files: Mutex::default(),
            listener: OnceLock::new(),
            task: Task::new(&POOL),
        }
    }
}

/// How programs have used one open file.
#[derive(Default)]
pub(crate) struct FileUse {
    /// Set once the detector knows the file. Dropping it shows that the file is closed.
    handle: Option<Arc<()>>,
    read_bytes: u64,
}

impl Fetcher {
    /// Calls `listener` with each document before it is completed.
    pub(crate) fn set_document_listener(&self, listener: DocumentListener) {
        self.shared.documents.listener.get_or_init(|| listener);
    }

    /// Returns true if the kernel may have cached parts of a file that came from the server.
    pub(crate) fn was_read(&self, file: NodeId) -> bool {
        self.shared.documents.read_files.lock().contains(&file)
    }

    /// Records that a program uses a file that is not entirely on this device.
    pub(crate) fn record_use(&self, usage: &mut FileUse, file: NodeId, context: ReadContext) {
        let shared = &*self.shared;
        if !shared.is_device() || context.intent != Intent::Use {
            return;
        }
        let Ok(process) = shared.permitted_reader(context) else {
            return;
        };

        let mut read_files = shared.documents.read_files.lock();
        if read_files.len() >= MAX_READ_FILES {
            read_files.clear();
        }
        read_files.insert(file);
        drop(read_files);

        let program = process.as_ref().map_or("", |process| &process.name);
        if TYPE_DETECTORS.contains(&program) || self.network_mode() != NetworkMode::Online {
            return;
        }
        let handle = Arc::downgrade(usage.handle.get_or_insert_default());
        let mut detector = shared.documents.detector.lock();
        let was_idle = detector.next_deadline().is_none();
        detector.record_use(shared.now(), program, file, handle);
        drop(detector);
        if was_idle {
            shared.documents.task.wake();
        }
    }

    /// Records a read in a file of `size_bytes`. `remote` is the reader if it needed the server.
    pub(crate) fn record_document_read(
        &self,
        usage: &mut FileUse,
        file: NodeId,
        range: &Range<u64>,
        size_bytes: u64,
        remote: Option<ReadContext>,
    ) {
        if usage.handle.is_none()
            && let Some(context) = remote
        {
            self.record_use(usage, file, context);
        }

        // Reading everything caches everything. If a full cache evicts it again, that is final.
        usage.read_bytes += range.end.saturating_sub(range.start);
        if usage.handle.is_some() && usage.read_bytes >= size_bytes {
            let mut detector = self.shared.documents.detector.lock();
            detector.dismiss(|id| id == file);
            *usage = FileUse::default();
        }
    }

    /// Stops completing the selected documents.
    ///
    /// # Errors
    /// Errors of the local store.
    pub(crate) fn cancel_documents(&self, is_selected: impl Fn(NodeId) -> bool) -> Result<()> {
        let shared = &*self.shared;
        let _guard = shared.records.lock();
        shared.documents.detector.lock().dismiss(&is_selected);

        let mut files = Vec::new();
        for (id, file) in &shared.scheduler.lock().requested.files {
            if !file.is_promised() {
                files.push(*id);
            }
        }
        files.retain(|id| is_selected(*id));
        self.apply_to_files(FetchCommand::Cancel, files.into_iter())?;
        Ok(())
    }

    /// Returns true while it is too early to tell whether a file that was read is a document.
    pub fn is_detecting_documents(&self) -> bool {
        let _guard = self.shared.records.lock();
        self.shared
            .documents
            .detector
            .lock()
            .next_deadline()
            .is_some()
    }
}

impl FetchState {
    /// Requests the files that have turned out to be documents. Returns when to look again.
    pub(super) fn complete_documents(&self) -> Option<Instant> {
        let _guard = self.records.lock();
        let scheduler = self.scheduler.lock();
        let now = self.now();
        let mut detector = self.documents.detector.lock();
        for file in scheduler.readers.awaited_files() {
            detector.record_wait(now, file);
        }
        let documents = detector.take_documents(now, |handle| handle.strong_count() > 0);
        let deadline = detector.next_deadline();
        drop(detector);
        drop(scheduler);

        self.request_documents(documents);
        deadline.map(|at| self.instant(at))
    }

    /// Stores the requests for the documents that were opened just before a shutdown.
    pub(super) fn save_documents(&self) {
        let _guard = self.records.lock();
        let end = self.now().after(PAUSE);
        let documents = self
            .documents
            .detector
            .lock()
            .take_documents(end, |_| false);
        self.request_documents(documents);
    }

    /// The caller must hold the records lock.
    fn request_documents(&self, documents: Vec<NodeId>) {
        for id in documents {
            if let Err(error) = self.request_document(id) {
                tracing::debug!(%error, node = id.0, "failed to complete a document");
            }
        }
    }

    fn request_document(&self, id: NodeId) -> Result<()> {
        let node = self.catalog.node(id)?;
        let Some(name) = &node.name else {
            return Ok(());
        };
        // The lookup fails if the file has been deleted or excluded since it was read.
        let is_current = self.catalog.lookup_local(node.parent, name)?.id == id;
        if !is_current || node.size_bytes() > MAX_DOCUMENT_BYTES {
            return Ok(());
        }
        let scan = self.scan_file(id, None)?;
        if scan.missing.is_empty() {
            return Ok(());
        }

        let scheduler = self.scheduler.lock();
        let requested = &scheduler.requested;
        if requested.get(id).is_some() || requested.unfinished_count() >= MAX_REQUESTED_FILES {
            return Ok(());
        }
        let paused_roots = scheduler.downloads.paused_roots();
        drop(scheduler);

        // A request would get around the pause of a program, or else outlive that pause.
        let is_paused = PausedPaths::load(&*self.catalog)?.covers(&*self.catalog, id)?;
        let covers = |root| is_at_or_below(&*self.catalog, id, root);
        if !is_paused && paused_roots.into_iter().any(covers) {
            return Ok(());
        }

        if let Some(listener) = self.documents.listener.get() {
            listener(&node)?;
        }
        // The first place in the order puts the document ahead of the pinned files that wait.
        let request = FetchRecord {
            order: 0,
            is_paused,
            ..FetchRecord::new(LOWEST_PRIORITY, None, None)
        };
        self.records
            .store(vec![records::file_op(id, Some(&request))])?;

        let amounts = Some((scan.total, scan.local));
        self.scheduler
            .lock()
            .requested
            .add(id, request, amounts, self.now());
        self.feed_task.wake();
        Ok(())
    }
}
