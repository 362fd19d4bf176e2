//! Remembers which files use damaged chunks.
//!
//! The list of problems asks for these files every few seconds, but finding them reads every
//! manifest. The search is therefore repeated only when the set of damaged chunks has changed, or
//! after a job that may have removed files.

use larder_core::Result;
use larder_drive::maintenance::{DamagedFile, Maintenance};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A search that is faster than this can be repeated immediately.
const NEGLIGIBLE_DURATION: Duration = Duration::from_secs(1);
/// A slower search is followed by a pause of this many times its duration beyond
/// [`NEGLIGIBLE_DURATION`].
const PAUSE_FACTOR: u32 = 20;

/// The result of the last search.
#[derive(Default)]
pub(crate) struct DamagedFiles(Mutex<Option<Search>>);

struct Search {
    /// The hash of the IDs of the damaged chunks.
    chunks: blake3::Hash,
    files: Arc<[DamagedFile]>,
    paused_until: Instant,
}

impl DamagedFiles {
    /// Returns the damaged files. Returns `None` if chunks are damaged, but a running job keeps the
    /// search from finding out which files use them.
    pub(crate) fn get(&self, maintenance: &Maintenance) -> Result<Option<Arc<[DamagedFile]>>> {
        let mut last = self.0.lock();
        if !maintenance.store.has_quarantined()? {
            *last = None;
            return Ok(Some(Vec::new().into()));
        }

        let started = Instant::now();
        // An empty list is good news, so it must never be out of date.
        let last_files = last.as_ref().map(|search| search.files.clone());
        let usable_if_stale = last_files.clone().filter(|files| !files.is_empty());
        let is_paused = last
            .as_ref()
            .is_some_and(|search| started < search.paused_until);
        if is_paused && usable_if_stale.is_some() {
            return Ok(usable_if_stale);
        }

        let mut hasher = blake3::Hasher::new();
        for id in maintenance.store.quarantined()? {
            hasher.update(&id.0);
        }
        let chunks = hasher.finalize();
        if last.as_ref().is_some_and(|search| search.chunks == chunks) {
            return Ok(last_files);
        }

        // The search would wait for the job, and a rebuild can take hours.
        let is_job_running = maintenance.lock.acquire_timeout(Duration::ZERO).is_none();
        if is_job_running {
            return Ok(usable_if_stale);
        }

        let files: Arc<[DamagedFile]> = maintenance.damaged_files()?.into();
        let pause = started.elapsed().saturating_sub(NEGLIGIBLE_DURATION) * PAUSE_FACTOR;
        *last = Some(Search {
            chunks,
            files: files.clone(),
            paused_until: Instant::now() + pause,
        });
        Ok(Some(files))
    }

    /// Makes the next call of [`DamagedFiles::get`] search again.
    pub(crate) fn invalidate(&self) {
        *self.0.lock() = None;
    }
}
