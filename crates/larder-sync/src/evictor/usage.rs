//! Measures how much of a device's disk is pinned, cached and unsent.

use super::protection::{Activity, CachedProject, Protection};
use super::{Evictor, ProjectSnapshot};
use larder_core::Result;
use larder_store::log::LogStore;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// A measurement that took less than this is repeated whenever the cache has changed.
const CHEAP_DURATION: Duration = Duration::from_millis(100);
/// [`Evictor::recent_usage`] reuses a slower measurement for this multiple of its duration.
const REUSE_FACTOR: u32 = 20;

/// The disk space of a device's content, after compression. A chunk that several files share counts
/// once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct DiskUsage {
    /// Pinned files without unsent changes.
    pub pinned_bytes: u64,
    /// Content that can be evicted.
    pub cached_bytes: u64,
    /// Files with unsent changes, and content that is still being written.
    pub unsent_bytes: u64,
    /// Other content that has to stay: files that are open or being fetched, and projects that the
    /// server no longer has.
    pub in_use_bytes: u64,
}

/// A result, and what it depends on.
pub(super) struct Measurement {
    usage: DiskUsage,
    revision: Revision,
    recent_until: Instant,
}

/// Changes whenever the usage may have changed. Every commit and chunk changes the log's length.
#[derive(PartialEq, Eq)]
pub(super) struct Revision {
    log_bytes: u64,
    released_leases: u64,
    activities: Vec<Activity>,
}

impl Revision {
    pub(super) fn read(store: &LogStore, projects: &[CachedProject]) -> Result<Self> {
        Ok(Self {
            log_bytes: store.log_bytes()?,
            released_leases: store.leases().release_count(),
            activities: projects.iter().map(Activity::read).collect(),
        })
    }
}

impl Evictor {
    /// Returns the disk usage of all projects. If the cache has changed since the last call, this
    /// reads the index entries of all stored chunks, and of all pinned and unsent files.
    pub fn usage(&self) -> Result<DiskUsage> {
        let mut last = self.last_usage.lock();
        let store = &*self.task.store;
        let revision = Revision::read(store, &(self.task.projects)()?)?;
        if let Some(last) = &*last
            && last.revision == revision
        {
            return Ok(last.usage);
        }

        let start = Instant::now();
        let usage = measure(store, &self.task.snapshots()?)?;
        let mut recent_until = Instant::now();
        if start.elapsed() >= CHEAP_DURATION {
            recent_until += start.elapsed() * REUSE_FACTOR;
        }
        *last = Some(Measurement {
            usage,
            revision,
            recent_until,
        });
        Ok(usage)
    }

    /// Like [`Evictor::usage`], for callers that poll. The result for a large, busy cache may be
    /// outdated, so that measuring takes at most a twentieth of the time.
    pub fn recent_usage(&self) -> Result<DiskUsage> {
        if let Some(last) = &*self.last_usage.lock()
            && Instant::now() < last.recent_until
        {
            return Ok(last.usage);
        }
        self.usage()
    }
}

pub(super) fn measure(store: &LogStore, snapshots: &[ProjectSnapshot]) -> Result<DiskUsage> {
    let mut protections = HashMap::new();
    for snapshot in snapshots {
        snapshot
            .protected
            .mark(&snapshot.project, store, |id, protection| {
                let known = protections.entry(id.prefix()).or_insert(protection);
                *known = protection.min(*known);
            })?;
    }

    let mut usage = DiskUsage::default();
    store.for_each_chunk(|id, bytes| match protections.get(&id.prefix()) {
        Some(Protection::Unsent) => usage.unsent_bytes += bytes,
        Some(Protection::Pinned) => usage.pinned_bytes += bytes,
        Some(Protection::InUse) => usage.in_use_bytes += bytes,
        None if store.leases().protects(id) => usage.unsent_bytes += bytes,
        None => usage.cached_bytes += bytes,
    })?;
    Ok(usage)
}
