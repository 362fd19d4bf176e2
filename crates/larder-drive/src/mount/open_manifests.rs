//! Below unpublished changes: the manifests of open files in memory, and the limit on the memory that they
//! take together.
//!
//! A read needs the pages that list its range; a change needs all pages. Only the manifest of a saved file is
//! dropped, because it can be read again. A file with changes keeps its manifest, so that it can be saved.

use super::data::OpenFileData;
use super::file::{OpenFileGuard, WHOLE, WorkingFile, unlocked};
use crate::fetch::ReadContext;
use larder_core::manifest::{HEAD_MAX, PAGE_EXTENTS};
use larder_core::{Error, ErrorKind, LazyManifest, Result};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The most extents that a file keeps in memory while it is only read: 48 MiB.
const LISTED_MAX: usize = 1 << 20;
/// The memory that one extent takes: its id, its length and its position.
const EXTENT_BYTES: usize = 48;
/// Manifests with up to this many extents in memory do not count, so that files of one page, 256 MiB, can
/// always be written. They take 51 KiB.
const SMALL_MAX: usize = HEAD_MAX + PAGE_EXTENTS;

/// Returns the memory that counts for this many extents.
fn bytes_of(listed: usize) -> usize {
    if listed > SMALL_MAX { listed * EXTENT_BYTES } else { 0 }
}

impl OpenFileData {
    /// Replaces the manifest. This may exceed the limit, because a change is not undone for lack of memory.
    pub fn set_manifest(&mut self, manifest: LazyManifest) {
        self.manifest = Some(Arc::new(manifest));
        self.count();
    }

    /// Drops the pages of the committed manifest.
    fn forget(&mut self) -> Result<()> {
        self.set_manifest(LazyManifest::new(&self.head)?);
        Ok(())
    }

    /// Reserves exactly the memory that the manifest takes now, without pages that were still to be read.
    fn count(&mut self) {
        self.listed.set(self.manifest.as_ref().map_or(0, |manifest| bytes_of(manifest.listed())));
    }
}

impl WorkingFile {
    /// Does the same as [`WorkingFile::ready`] for a caller that changes nothing and reads only `range`.
    pub fn ready_for(&self, range: &Range<u64>) -> Result<OpenFileGuard<'_>> {
        self.ready_in(range, ReadContext::default())
    }

    /// Does the same as [`WorkingFile::ready_for`], but returns `None` if pages of the manifest have to be
    /// read first.
    pub fn try_ready_for(&self, range: &Range<u64>) -> Result<Option<OpenFileGuard<'_>>> {
        let mut data = self.up_to_date()?;
        if data.manifest.is_none() {
            data.forget()?;
        }
        let is_listed = data.manifest.as_ref().is_some_and(|manifest| manifest.pages(range, 1).is_empty());
        Ok(is_listed.then_some(data))
    }

    fn up_to_date(&self) -> Result<OpenFileGuard<'_>> {
        let mut data = self.data.lock();
        if self.stale.load(Ordering::Acquire) && data.is_clean() {
            self.stale.store(false, Ordering::Release);
            self.follow(&mut data).inspect_err(|_| self.stale.store(true, Ordering::Release))?;
        }
        Ok(data)
    }

    /// Does the same as [`WorkingFile::ready_for`] in the context of a read.
    ///
    /// # Errors
    /// Same as [`WorkingFile::ready_for`]; `Denied` for an indexer, if pages are at the server.
    pub fn ready_in(&self, range: &Range<u64>, context: ReadContext) -> Result<OpenFileGuard<'_>> {
        let mut data = self.up_to_date()?;
        let mut is_forgotten = false;
        loop {
            let Some(manifest) = data.manifest.clone() else {
                data.forget()?;
                continue;
            };
            if manifest.pages(range, 1).is_empty() {
                data.count();
                return Ok(data);
            }
            // A sequential reader must not collect the whole manifest of a long file.
            let is_long = manifest.listed() > LISTED_MAX && *range != WHOLE;
            if is_long && data.is_clean() && !std::mem::replace(&mut is_forgotten, true) {
                data.forget()?;
                continue;
            }
            if !self.make_room(&mut data, bytes_of(manifest.listed_with(range)), range, &mut is_forgotten)? {
                continue;
            }
            let pages = unlocked(&mut data, || {
                self.held(|of| self.shared.drive.contents().pages(of, &manifest, range, context))
            });
            // The lock was released: there may be another version now, or more of its pages.
            drop(manifest);
            let unfolded = pages.and_then(|pages| match &mut data.manifest {
                Some(manifest) => {
                    Arc::make_mut(manifest).expand_pages(range, |id| Ok(pages.get(id).cloned()))
                }
                None => Ok(()),
            });
            unfolded.inspect_err(|_| data.count())?;
        }
    }

    /// Reserves `bytes` for the manifest, including the pages to be read next. If they are not available, a
    /// reader drops its manifest and returns false, to start again with only the pages that it needs. A
    /// caller that wants to change the file makes other files drop their manifests; if that is not enough, it
    /// gets an error before anything is changed.
    fn make_room(
        &self,
        data: &mut OpenFileGuard<'_>,
        bytes: usize,
        range: &Range<u64>,
        is_forgotten: &mut bool,
    ) -> Result<bool> {
        if data.listed.grow_to(bytes) {
            return Ok(true);
        }
        let is_whole = *range == WHOLE;
        if is_whole {
            unlocked(data, || (self.shared.forget_manifests)());
            if data.listed.grow_to(bytes) {
                return Ok(true);
            }
        }
        if data.is_clean() && (is_whole || !std::mem::replace(is_forgotten, true)) {
            data.forget()?;
            return if is_whole { Err(no_memory()) } else { Ok(false) };
        }
        // Exceed the limit: written bytes must be saved, and a read needs little.
        data.listed.set(bytes);
        Ok(true)
    }

    /// Drops the manifest, unless it is in use or not committed.
    pub fn forget_manifest(&self) {
        if let Some(mut data) = self.data.try_lock()
            && data.in_use == 0
            && data.is_clean()
            && data.listed.bytes() > 0
        {
            // The next reader gets the error of an inconsistent head.
            let _ = data.forget();
        }
    }
}

fn no_memory() -> Error {
    let why = "files open for writing have too many chunks in total: close some of them first";
    Error::new(ErrorKind::OutOfMemory, why)
}
