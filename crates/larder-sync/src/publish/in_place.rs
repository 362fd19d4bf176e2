//! Shows a folder on the server's own disk in place. Scans commit directly to the project's drive,
//! and the drive reads chunks directly from the files.
//!
//! Unlike a device, a server lets its disks sleep, so it scans periodically only where inotify is
//! not enough.

use super::records::{items, last_folder};
use super::scan::PublishScan;
use super::{Publication, PublishDeps, PublishSettings, PublishState};
use crate::LocalTransfers;
use crate::folder::scanner::FolderId;
use crate::folder::{OwnFiles, ScanIntervals, ScanSchedule};
use crate::watcher::{ChangedFolders, FolderWatcher};
use larder_core::{ChunkId, DrivePath, Error, ErrorKind, KeepHosted, NodeId, Result};
use larder_device_proto::{Cancel, ChunkCallback};
use larder_drive::{Actor, ChunkSource, Drive, Worker};
use larder_policy::Retry;
use larder_policy::folder_sync::MaxDelete;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The interval between full scans of a folder whose changes may go unreported, and the maximum
/// retry delay.
const RESCAN_INTERVAL: Duration = Duration::from_secs(3600);
const SCAN_INTERVALS: ScanIntervals = ScanIntervals {
    local: Duration::MAX,
    remote: RESCAN_INTERVAL,
    unwatched: RESCAN_INTERVAL,
    mount_check: Duration::from_secs(2),
};

impl Publication {
    /// Starts showing `dir`, without `own_files`, as the whole of a server's `drive`. `attach`
    /// receives the source from which the drive must fetch its chunks. Does not access the folder.
    /// [`PublishSettings`] describes `with_owner_only` and `ignore_memory`.
    ///
    /// # Errors
    /// Errors from spawning a thread.
    pub fn start_in_place(
        drive: Arc<Drive>,
        actor: Actor,
        dir: PathBuf,
        own_files: OwnFiles,
        with_owner_only: bool,
        ignore_memory: PathBuf,
        attach: impl FnOnce(Arc<dyn ChunkSource>),
    ) -> Result<Self> {
        let settings = PublishSettings {
            dir,
            own_files,
            with_owner_only,
            ignore_memory,
            folder: DrivePath::default(),
            keep: KeepHosted::Never,
            // Unused, because a server does not log in.
            login_hash: ChunkId([0; 32]),
            max_delete: MaxDelete::default(),
        };
        let deps = PublishDeps {
            drive,
            actor,
            origin: None,
            mirror: None,
            transfers: LocalTransfers::default(),
            on_progress: Box::new(|| {}),
        };
        let shared = PublishState::new(deps, settings);

        attach(Arc::new(FolderChunks(Arc::downgrade(&shared))));
        shared.deps.drive.hosted().mark_in_place();
        let scanning = Worker::spawn("larder-show", &shared, PublishState::scan_in_place)?;
        Ok(Self {
            shared,
            _worker: scanning,
        })
    }

    /// Returns true if the last scan of a shown folder found its disk missing. Does not access the
    /// folder.
    pub fn is_missing(&self) -> bool {
        self.shared.is_missing.load(Ordering::Relaxed)
    }
}

impl PublishState {
    /// Scans the folder and then its changes, until stopped.
    fn scan_in_place(&self) {
        let watcher = FolderWatcher::start(&self.changes);
        let mut schedule = ScanSchedule::new(&watcher, &self.settings.dir, SCAN_INTERVALS);
        let mut retry = Retry::new(RESCAN_INTERVAL);
        while !self.changes.is_stopped() {
            let (outcome, changed) =
                schedule.scan(|changed| (self.scan_shown(&watcher, &changed), changed));
            let is_missing = outcome
                .as_ref()
                .is_err_and(|error| error.kind() == ErrorKind::NotFound);
            self.is_missing.store(is_missing, Ordering::Relaxed);
            self.record_outcome(&outcome, changed == ChangedFolders::All);

            if outcome.is_err() {
                schedule.request_full_scan();
            } else {
                retry.succeeded();
            }
            let timeout = match outcome {
                Ok(()) => Duration::MAX,
                Err(_) if is_missing => RESCAN_INTERVAL,
                Err(_) => retry.next_delay(self.deps.drive.jitter()),
            };
            schedule.wait(timeout);
        }
    }

    fn scan_shown(&self, watcher: &FolderWatcher, changed: &ChangedFolders) -> Result<()> {
        let drive = &self.deps.drive;
        if last_folder(drive.catalog())?.is_some_and(|id| id.is_denied_at(&self.settings.dir)) {
            for item in items(drive.catalog(), NodeId::ROOT)? {
                self.withdraw(NodeId::ROOT, &item)?;
            }
        }
        PublishScan::new(self, watcher, changed)?.run()
    }

    /// Returns the id of the folder that is at the path now, or `None` if it cannot be opened.
    fn folder_id(&self) -> Option<FolderId> {
        self.open_tree().and_then(|tree| tree.id()).ok()
    }
}

/// Reads chunks from a folder that is shown in place. The reference is weak because the drive owns
/// its source.
struct FolderChunks(Weak<PublishState>);

impl FolderChunks {
    /// Returns the publisher's state, or `Unavailable` if the scanned folder is not there.
    fn present_folder(&self) -> Result<Arc<PublishState>> {
        if let Some(shared) = self.0.upgrade()
            && !shared.is_missing.load(Ordering::Relaxed)
            && shared.folder_id() == last_folder(shared.deps.drive.catalog())?
        {
            return Ok(shared);
        }
        Err(
            Error::unavailable("the disk with this file is not connected to the server")
                .hosted_elsewhere(),
        )
    }
}

impl ChunkSource for FolderChunks {
    fn chunks(
        &self,
        file: NodeId,
        ids: &[ChunkId],
        cancel: &Cancel,
        on_chunk: ChunkCallback<'_>,
    ) -> Result<()> {
        let shared = self.present_folder()?;
        for (index, id) in ids.iter().enumerate() {
            if cancel.is_cancelled() {
                return Err(Error::unavailable("the read was canceled"));
            }

            let mut body = Vec::new();
            shared.peer_finder.find(&shared, file, id, &mut body);
            let found = if body.is_empty() {
                None
            } else {
                Some(body.into())
            };
            on_chunk(index, found)?;
        }
        Ok(())
    }

    fn rejection(&self, _file: NodeId) -> Option<Error> {
        self.present_folder().err()
    }

    fn shut_down(&self) {}
}
