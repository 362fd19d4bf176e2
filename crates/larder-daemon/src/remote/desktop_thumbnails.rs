//! Puts the server's thumbnails into the desktop's cache, so that file managers show online-only
//! photos without downloading them.
//!
//! This happens when a thumbnailer tries to read a file. If listing a folder did it, `find` would
//! request every thumbnail. A thumbnailer of our own would not work, because GNOME runs it without
//! network access.

use super::session::RemoteSession;
use crate::config::paths;
use larder_client::HttpOrigin;
use larder_core::{DrivePath, Error, ManifestRoot, NodeId, Result};
use larder_drive::Drive;
use larder_fuse::ThumbnailProvider;
use larder_thumbnails::desktop::CacheEntry;
use parking_lot::Mutex;
use std::collections::HashSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::runtime::Handle;

/// A thumbnailer cannot read an online-only file, and GNOME records that failure. The record is
/// removed after this delay, so that GNOME tries again later, when the server may be reachable or
/// the file downloaded.
const RETRY_DELAY: Duration = Duration::from_secs(3);
/// The maximum number of files that are handled within [`RETRY_DELAY`].
const MAX_RECENT_FILES: usize = 1024;

/// Provides the thumbnails for one mount point of a device.
#[derive(Debug)]
pub struct DesktopThumbnails {
    drive: Weak<Drive>,
    origin: Weak<HttpOrigin>,
    runtime: Handle,
    mount_point: PathBuf,
    /// The files that were just handled, because a thumbnailer tries several reads.
    recent: Arc<Mutex<HashSet<NodeId>>>,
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
        })
    }

    fn download(
        &self,
        drive: &Drive,
        file: NodeId,
        path: &DrivePath,
        entry: &CacheEntry,
    ) -> Result<()> {
        let Some(origin) = self.origin.upgrade() else {
            return Ok(());
        };
        let node = drive.node(file)?;
        // Send the ETag, because after a rename that has not been pushed, `path` may lead to
        // another file on the server.
        let etag = node
            .manifest_root()
            .map(ManifestRoot::etag)
            .unwrap_or_default();
        let thumbnail = origin.thumbnail(path, &etag)?;
        entry
            .store(&thumbnail, node.mtime.secs())
            .map_err(|e| Error::io("store a thumbnail", e))
    }
}

impl ThumbnailProvider for DesktopThumbnails {
    fn provide(&self, file: NodeId) {
        let (Some(drive), Some(cache)) = (self.drive.upgrade(), paths::desktop_thumbnails()) else {
            return;
        };
        let Ok(path) = drive.path_of(file) else {
            return;
        };

        let mut recent = self.recent.lock();
        if recent.len() >= MAX_RECENT_FILES || recent.contains(&file) {
            return;
        }
        recent.insert(file);
        drop(recent);

        let mut local_path = self.mount_point.clone();
        local_path.extend(
            path.names()
                .iter()
                .map(|name| OsStr::from_bytes(name.as_bytes())),
        );
        let entry = CacheEntry::new(cache, &local_path);
        if let Err(error) = self.download(&drive, file, &path, &entry) {
            tracing::debug!(%error, %path, "no thumbnail for the desktop");
        }

        let recent = self.recent.clone();
        self.runtime.spawn(async move {
            tokio::time::sleep(RETRY_DELAY).await;
            recent.lock().remove(&file);
            tokio::task::spawn_blocking(move || entry.forget_failure());
        });
    }
}
