//! Puts the server's thumbnails into the desktop's cache, so that file managers show online-only
//! photos without downloading them.
//!
//! This happens when a thumbnailer tries to open a file. If every listing did it, `find` would
//! request every thumbnail. A thumbnailer of our own would not work, because GNOME runs it without
//! network access.

use crate::session::RemoteSession;
use crate::state_file::read_json;
use larder_client::{HttpOrigin, save_json};
use larder_core::{Error, ManifestRoot, NodeId, Result, Timestamp};
use larder_device_proto::{escape_bytes, unescape_bytes};
use larder_drive::{Drive, is_media_name};
use larder_fuse::ThumbnailProvider;
use larder_store::DirEntry;
use larder_store::catalog::entries;
use larder_store::log::Disk;
use larder_sync::parallel_for_each;
use larder_system::clock::tick;
use larder_system::paths;
use larder_thumbnails::desktop::{CacheEntry, remove_below};
use parking_lot::Mutex;
use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

/// A thumbnailer cannot read an online-only file, and GNOME records that failure. The record is
/// removed after this delay, so that GNOME tries again later, when the server may be reachable or
/// the file downloaded.
const RETRY_DELAY: Duration = Duration::from_secs(3);
/// The maximum number of files that are handled within [`RETRY_DELAY`].
const MAX_RECENT_FILES: usize = 1024;
/// How many files of a folder get their thumbnails in advance: a few screens full.
const MAX_FOLDER_FILES: usize = 200;
/// How long a listing waits for those thumbnails.
const FOLDER_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of thumbnails that are requested at a time.
const MAX_REQUESTS: usize = 6;
/// How often a thumbnail is downloaded for Tumbler, which deletes it if it wants another size.
const MAX_TUMBLER_ATTEMPTS: u64 = 5;
/// The file in the data directory that lists where the device has been mounted, newest first.
pub const MOUNT_POINTS_FILE: &str = "mount-points.json";
/// The maximum number of entries in [`MOUNT_POINTS_FILE`].
const MAX_MOUNT_POINTS: usize = 1000;

/// Provides the thumbnails for one mount point of a device.
#[derive(Debug)]
pub struct DesktopThumbnails {
    drive: Weak<Drive>,
    origin: Weak<HttpOrigin>,
    runtime: Handle,
    mount_point: PathBuf,
    /// The files that were just handled, because a thumbnailer tries several times.
    recent: Arc<Mutex<HashSet<NodeId>>>,
    /// How often each thumbnail was downloaded, for up to [`MAX_RECENT_FILES`] files.
    download_counts: Mutex<HashMap<NodeId, u64>>,
    tumbler_requests: Semaphore,
}

impl DesktopThumbnails {
    /// Returns the provider for a project whose root is at the absolute path `mount_point`. Must be
    /// called within a Tokio runtime.
    pub fn provider(session: &RemoteSession, mount_point: &Path) -> Arc<dyn ThumbnailProvider> {
        Arc::new(Self {
            drive: Arc::downgrade(&session.drive),
            origin: Arc::downgrade(session.http()),
            runtime: Handle::current(),
            mount_point: mount_point.to_owned(),
            recent: Arc::default(),
            download_counts: Mutex::default(),
            tumbler_requests: Semaphore::new(MAX_REQUESTS),
        })
    }

    /// Marks a file as being handled. Returns false if it already is, or if too many are.
    fn begin(&self, file: NodeId) -> bool {
        let mut recent = self.recent.lock();
        recent.len() < MAX_RECENT_FILES && recent.insert(file)
    }

    fn cache_entry(&self, file: NodeId) -> Option<CacheEntry> {
        let path = self.drive.upgrade()?.path_of(file).ok()?;
        let mut local_path = self.mount_point.clone();
        local_path.extend(
            path.names()
                .iter()
                .map(|name| OsStr::from_bytes(name.as_bytes())),
        );
        Some(CacheEntry::new(paths::desktop_thumbnails()?, &local_path))
    }

    fn download(&self, file: NodeId, format_mtime: fn(Timestamp) -> String) {
        if let Err(error) = self.try_download(file, format_mtime) {
            tracing::debug!(%error, %file, "no thumbnail for the desktop");
        }
    }

    fn try_download(&self, file: NodeId, format_mtime: fn(Timestamp) -> String) -> Result<()> {
        let (Some(drive), Some(origin), Some(entry)) = (
            self.drive.upgrade(),
            self.origin.upgrade(),
            self.cache_entry(file),
        ) else {
            return Ok(());
        };
        let node = drive.node(file)?;
        let mtime = format_mtime(node.mtime);

        // Each new thumbnail makes file managers look again, so storing it twice could never end.
        if entry.is_current(&mtime) {
            return Ok(());
        }

        // Send the ETag, because after a rename that has not been pushed, the path may lead to
        // another file on the server.
        let etag = node
            .manifest_root()
            .map(ManifestRoot::etag)
            .unwrap_or_default();
        let thumbnail = origin.thumbnail(&drive.path_of(file)?, &etag)?;

        let mut downloads = self.download_counts.lock();
        if downloads.len() >= MAX_RECENT_FILES {
            downloads.clear();
        }
        *downloads.entry(file).or_default() += 1;
        drop(downloads);

        entry
            .store(&thumbnail, &mtime)
            .map_err(|e| Error::io("store a thumbnail", e))
    }
}

impl ThumbnailProvider for DesktopThumbnails {
    fn provide_folder(&self, folder: NodeId) {
        let Some(drive) = self.drive.upgrade() else {
            return;
        };
        let deadline = tick().after(FOLDER_TIMEOUT);

        let is_wanted = |DirEntry { name, node }: &DirEntry| {
            let is_pdf = name.as_bytes().to_ascii_lowercase().ends_with(b".pdf");
            (is_media_name(name) || is_pdf) && matches!(drive.local_state(node), Ok((_, ..100)))
        };
        let listed = entries(drive.catalog(), folder).map_while(Result::ok);
        let files: Vec<DirEntry> = listed.filter(is_wanted).take(MAX_FOLDER_FILES).collect();

        let in_time = files.iter().take_while(|_| tick() < deadline);
        let _ = parallel_for_each("larder-thumbs", MAX_REQUESTS, in_time, |file| {
            self.provide(file.node.id);
            Ok(())
        });
    }

    fn provide(&self, file: NodeId) {
        let Some(entry) = self.cache_entry(file) else {
            return;
        };
        if !self.begin(file) {
            return;
        }
        self.download(file, |mtime| mtime.secs().to_string());

        let recent = self.recent.clone();
        self.runtime.spawn(async move {
            tokio::time::sleep(RETRY_DELAY).await;
            recent.lock().remove(&file);
            tokio::task::spawn_blocking(move || entry.forget_failure());
        });
    }

    /// Waits until Tumbler has given up. The desktop agent then makes Thunar look again.
    fn provide_for_tumbler(self: Arc<Self>, file: NodeId) {
        let is_used_up = self.download_counts.lock().get(&file) >= Some(&MAX_TUMBLER_ATTEMPTS);
        if is_used_up || !self.begin(file) {
            return;
        }

        let this = self.clone();
        self.runtime.spawn(async move {
            tokio::time::sleep(RETRY_DELAY).await;
            let _permit = this.tumbler_requests.acquire().await;
            this.recent.lock().remove(&file);

            let provider = this.clone();
            let download = move || provider.download(file, with_microseconds);
            let _ = tokio::task::spawn_blocking(download).await;
        });
    }
}

/// Records that the device in `data` is mounted at `dir`. The desktop's cache knows files only by
/// their paths, so a logout needs this to find the device's thumbnails.
pub fn record_mount_point(data: &Path, dir: &Path) -> Result<()> {
    let mut dirs: Vec<String> = read_json(data, MOUNT_POINTS_FILE)?.unwrap_or_default();
    let dir = escape_bytes(dir.as_os_str().as_bytes());
    if dirs.contains(&dir) {
        return Ok(());
    }

    dirs.insert(0, dir);
    dirs.truncate(MAX_MOUNT_POINTS);
    save_json(&Disk::new(data.to_owned(), None), MOUNT_POINTS_FILE, &dirs)
}

/// Removes the thumbnails of the device in `data` from the desktop's `cache`.
pub fn remove_all(data: &Path, cache: &Path) -> Result<()> {
    let recorded: Vec<String> = read_json(data, MOUNT_POINTS_FILE)?.unwrap_or_default();
    let mut dirs = Vec::new();
    for dir in recorded {
        dirs.push(PathBuf::from(OsStr::from_bytes(&unescape_bytes(&dir)?)));
    }
    remove_below(cache, &dirs).map_err(|e| Error::io("remove thumbnails", e))
}

/// Formats an mtime as Tumbler does. It accepts no other form, and other readers reject this one.
fn with_microseconds(mtime: Timestamp) -> String {
    format!(
        "{}.{:06}",
        mtime.secs(),
        mtime.0.rem_euclid(1_000_000_000) / 1000
    )
}
