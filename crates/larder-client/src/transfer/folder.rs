//! Downloads a file, or a folder with everything in it.
//!
//! The small files of a folder are fetched in batches and flushed together. Every other file is a
//! transfer that the server tracks, which costs a few round trips.

use super::deps::{TransferDeps, listed_path};
use super::download::{DownloadOptions, DownloadedFile, Downloader, OnPause, RemoteFile};
use super::target::{StagedTarget, Target, TargetBatch};
use crate::peer_socket::PeerSocket;
use crate::{ApiClient, HttpOrigin};
use larder_core::{DrivePath, Error, ErrorKind, ManifestRoot, Node, Result};
use larder_device_proto::{MAX_FETCH_CHUNKS, Origin};
use larder_drive::is_trash_name;
use larder_drive::maintenance::TaskProgress;
use larder_policy::folder_sync::TreePath;
use larder_policy::folder_sync::path::parent;
use larder_policy::transfer::RetryDeadline;
use larder_sync::folder::list_tree;
use larder_sync::{
    Download, LocalTransfer, Receiver, TransferControl, group_by_size, is_interrupted,
    parallel_for_each,
};
use parking_lot::Mutex;
use std::collections::{HashSet, VecDeque};
use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The minimum file size for which a tracked transfer and peer discovery are worth their round
/// trips.
const LARGE_FILE_BYTES: u64 = 4 << 20;

/// Receives the path of an item in the project, and either the downloaded file or the reason why
/// the item was skipped. Skipping a folder skips everything in it.
pub type OnDownloaded<'a> = &'a (dyn Fn(&str, Result<DownloadedFile>) + Sync);

/// Downloads a file, or a folder recursively. `connect` opens a connection.
///
/// # Errors
/// - `NotFound` if the path does not exist.
/// - `Denied` if a transfer is canceled.
/// - `Unavailable` if the server is unreachable at the start, or later stays unreachable for ten
///   minutes.
/// - `NoSpace` if the disk is full.
///
/// The following errors only skip the file if it is part of a folder:
/// - `Invalid` if the source is not a regular file, or the destination exists and is not one.
/// - `Conflict` if another command is downloading to the same destination.
///
/// A file that is damaged on the server, or repeatedly fails verification, is always skipped.
pub fn download(
    connect: &dyn Fn() -> Result<ApiClient>,
    from: &RemoteFile<'_>,
    options: DownloadOptions<'_>,
    deps: TransferDeps<'_>,
    on_done: OnDownloaded<'_>,
) -> Result<()> {
    let path = DrivePath::from_text(from.path)?;
    let connection = &connect()?;
    let origin = &Arc::new(HttpOrigin::new(connect()?, from.project));
    let downloader = Downloader {
        connection,
        origin,
        project: from.project,
        options,
        deps,
    };

    let node = downloader.retry(RetryDeadline::new(options.wait_forever), || {
        origin.resolve(&path)
    })?;
    let mut to = options.destination.to_owned();
    if to.is_dir() {
        match path.names().last() {
            Some(name) => to.push(OsStr::from_bytes(name.as_bytes())),
            None => to.push(from.project),
        }
    }

    if !node.is_folder() {
        let _peers = start_peers(origin, &downloader, node.size_bytes())?;
        let listed = downloader.list(&node, listed_path(&to));
        match downloader.download(&node, from.path, Target::open(&to)?, &listed, OnPause::Wait) {
            Err(error) if error.kind() != ErrorKind::Corrupt => return Err(error),
            outcome => on_done(from.path, outcome),
        }
        return Ok(());
    }

    let folder = FolderDownload {
        downloader,
        on_done,
    };
    let files = folder.make_folders(&node, &path, &to)?;
    let mut large = folder.download_small(files)?;

    large.sort_by(|a, b| a.path.cmp(&b.path));
    let largest_bytes = large.iter().map(|file| file.node.size_bytes()).max();
    let _peers = start_peers(origin, &downloader, largest_bytes.unwrap_or(0))?;
    folder.download_tracked(large.into())
}

/// Starts looking for peers, if that is allowed and worthwhile for a file of this size.
fn start_peers(
    origin: &Arc<HttpOrigin>,
    downloader: &Downloader<'_>,
    size_bytes: u64,
) -> Result<Option<PeerSocket>> {
    if !downloader.options.use_peers || size_bytes < LARGE_FILE_BYTES {
        return Ok(None);
    }
    PeerSocket::start(origin, None, downloader.deps.jitter).map(Some)
}

/// A regular file of the folder.
struct WantedFile {
    node: Node,
    root: ManifestRoot,
    /// The path in the project.
    path: String,
    local: PathBuf,
    listed: LocalTransfer,
}

/// A download of a folder.
struct FolderDownload<'a> {
    downloader: Downloader<'a>,
    on_done: OnDownloaded<'a>,
}

impl FolderDownload<'_> {
    /// Lists `folder`, creates it and its subfolders at `to`, and returns the files.
    fn make_folders(&self, folder: &Node, from: &DrivePath, to: &Path) -> Result<Vec<WantedFile>> {
        let make = |path: &Path| {
            std::fs::create_dir_all(path).map_err(|e| Error::io(path.display().to_string(), e))
        };

        let downloader = &self.downloader;
        downloader.deps.show("Listing".to_owned());
        let mut entries = downloader.retry(downloader.deadline(), || {
            let start = vec![(TreePath::new(), folder.id)];
            // On the destination's disk, this folder could become the user's own trash.
            let is_trash =
                |path: &[u8], is_folder| from.is_root() && is_folder && is_trash_name(path);
            list_tree(downloader.origin, folder.id, start, &is_trash)
        })?;
        // Sorting by path puts each folder before its contents.
        entries.sort_by(|(a, _), (b, _)| a.cmp(b));

        make(to)?;
        let listed_root = listed_path(to);
        let mut folders = HashSet::from([TreePath::new()]);
        let mut files = Vec::new();
        for (relative, found) in entries {
            // Skip the contents of a folder that could not be created.
            if !folders.contains(parent(&relative)) {
                continue;
            }

            // The path consists of validated names, so it cannot lead out of `to`.
            let local = to.join(OsStr::from_bytes(&relative));
            let below = DrivePath::parse(&relative)?;
            let names: Vec<_> = from
                .names()
                .iter()
                .chain(below.names())
                .map(|name| name.to_text())
                .collect();
            let path = names.join("/");

            if let Some(root) = found.node.manifest_root().cloned() {
                let listed = listed_root.join(OsStr::from_bytes(&relative));
                files.push(WantedFile {
                    listed: downloader.list(&found.node, listed),
                    node: found.node,
                    root,
                    path,
                    local,
                });
            } else if !found.node.is_folder() {
                let error = Error::unsupported("not a regular file or folder");
                self.report(&path, Err(error))?;
            } else if let Err(error) = make(&local) {
                self.report(&path, Err(error))?;
            } else {
                folders.insert(relative);
            }
        }
        Ok(files)
    }

    /// Downloads the small files in batches, and returns the files that need a transfer of their
    /// own.
    fn download_small(&self, files: Vec<WantedFile>) -> Result<Vec<WantedFile>> {
        // A manifest of depth 0 lists its chunks directly, so it needs no further requests.
        let is_small =
            |file: &WantedFile| file.root.depth == 0 && file.root.size_bytes < LARGE_FILE_BYTES;
        let (small, large): (Vec<_>, Vec<_>) = files.into_iter().partition(is_small);
        let remaining = Mutex::new(large);

        let size = |file: &WantedFile| file.root.size_bytes;
        let total = small.iter().map(size).sum();
        let done_bytes = AtomicU64::new(0);
        let advance = |bytes: u64| {
            let done = done_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
            (self.downloader.deps.report)(&TaskProgress {
                step: "Downloading".into(),
                done,
                total,
                bytes: true,
            });
        };
        advance(0);

        // Twice as many threads keep the connections busy, because a thread spends part of its time
        // writing.
        let threads = 2 * self.downloader.options.connections;
        let groups = group_by_size(small, size, MAX_FETCH_CHUNKS);
        parallel_for_each("larder-download", threads, groups.into_iter(), |group| {
            let bytes = group.iter().map(size).sum();
            let incomplete = self.download_group(group)?;
            remaining.lock().extend(incomplete);
            advance(bytes);
            Ok(())
        })?;
        Ok(remaining.into_inner())
    }

    /// Downloads one batch. Returns the files whose chunks did not arrive, for example from a host
    /// device.
    fn download_group(&self, files: Vec<WantedFile>) -> Result<Vec<WantedFile>> {
        let connections_per_group = 1;
        let mut receiver = Receiver::new(self.downloader.origin, connections_per_group);
        for file in &files {
            // A resumed download must not fetch its finished files again. Check the type first,
            // because opening a FIFO would block.
            if file.local.is_file()
                && let Ok(old) = File::open(&file.local)
            {
                receiver.reuse_unchanged(&file.root, &old);
            }
        }
        self.fetch_batch(&files, &mut receiver)?;
        let (files, incomplete): (Vec<_>, Vec<_>) = files.into_iter().partition(|file| {
            receiver.is_batched(&file.root) && file.listed.control() == TransferControl::Run
        });

        let mut batch = TargetBatch::new(files.len());
        let mut staged = Vec::new();
        for file in &files {
            match self.stage(file, &receiver, &mut batch) {
                Ok((download, target)) => staged.push((file, download, target)),
                Err(error) => self.report(&file.path, Err(error))?,
            }
        }
        // The content must be durable before the files get their final names.
        batch.flush()?;

        let mut outcomes = Vec::new();
        for (file, download, target) in staged {
            let published = target.publish(
                |part| download.verify(part),
                file.node.mtime,
                file.node.mode,
            );
            outcomes.push((file, published));
        }
        // The names must be durable before the files are reported as downloaded.
        batch.flush()?;

        for (file, published) in outcomes {
            let received_bytes = receiver.claim_fetched_bytes(&file.root);
            let done = DownloadedFile {
                path: file.local.clone(),
                size_bytes: file.root.size_bytes,
                received_bytes,
            };
            self.report(&file.path, published.map(|()| done))?;
        }
        Ok(incomplete)
    }

    /// Writes the partial file for a small file whose chunks `receiver` has.
    fn stage(
        &self,
        file: &WantedFile,
        receiver: &Receiver<'_>,
        batch: &mut TargetBatch,
    ) -> Result<(Download<'_>, StagedTarget)> {
        let download = Download::new(self.downloader.origin, file.node.id, &file.root)?;
        let target = Target::open(&file.local)?;
        receiver.receive_batched(&download, target.part.file())?;
        Ok((download, batch.stage(target)?))
    }

    /// Fetches the chunks of a batch, even if the connection is lost repeatedly. After any other
    /// error, returns `Ok` with some chunks missing, whose files are then downloaded individually.
    fn fetch_batch(&self, files: &[WantedFile], receiver: &mut Receiver<'_>) -> Result<()> {
        let Downloader { origin, deps, .. } = self.downloader;
        let mut deadline = self.downloader.deadline();
        loop {
            let before = receiver.fetched_bytes();
            let wanted: Vec<_> = files
                .iter()
                .map(|file| (file.node.id, &file.root, &file.listed))
                .collect();
            let Err(error) = receiver.fetch_listed_batch(&wanted) else {
                return Ok(());
            };

            if receiver.fetched_bytes() > before {
                deadline.record_progress();
            } else if error.kind() != ErrorKind::Unavailable || origin.project().is_ok() {
                // The server is reachable, as the error or the test request for the project shows,
                // so a single file may be at fault.
                tracing::debug!(%error, "batched fetch failed; requesting small files individually");
                return Ok(());
            } else {
                deps.back_off(error, &mut deadline, |why| deps.show(why))?;
            }
        }
    }

    /// Downloads the files one by one. A paused file goes to the end of the queue.
    fn download_tracked(&self, mut files: VecDeque<WantedFile>) -> Result<()> {
        let downloader = &self.downloader;
        while let Some(file) = files.pop_front() {
            match file.listed.control() {
                TransferControl::Run => {}
                TransferControl::Pause => {
                    files.push_back(file);
                    let is_paused =
                        |file: &WantedFile| file.listed.control() == TransferControl::Pause;
                    downloader
                        .deps
                        .transfers
                        .wait_while(|| files.iter().all(is_paused));
                    let passed = files.iter().take_while(|file| is_paused(file)).count();
                    files.rotate_left(passed);
                    continue;
                }
                TransferControl::Cancel => {
                    self.report(&file.path, Err(Error::denied("the download was canceled")))?;
                    continue;
                }
            }

            let target = match Target::open(&file.local) {
                Ok(target) => target,
                Err(error) => {
                    self.report(&file.path, Err(error))?;
                    continue;
                }
            };
            match downloader.download(&file.node, &file.path, target, &file.listed, OnPause::Yield)
            {
                Err(error) if is_interrupted(&error) => files.push_front(file),
                // A lost connection or a cancellation on the server ends the whole download.
                Err(error) if error.is_transient() || error.kind() == ErrorKind::Denied => {
                    return Err(error);
                }
                outcome => self.report(&file.path, outcome)?,
            }
        }
        Ok(())
    }

    /// Reports the outcome for an item. Fails instead if the disk is full, which affects all files.
    fn report(&self, path: &str, outcome: Result<DownloadedFile>) -> Result<()> {
        match outcome {
            Err(error) if matches!(error.kind(), ErrorKind::NoSpace | ErrorKind::QuotaExceeded) => {
                Err(error)
            }
            outcome => {
                (self.on_done)(path, outcome);
                Ok(())
            }
        }
    }
}
