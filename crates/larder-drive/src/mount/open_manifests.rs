//! Loads the manifests of open files, and enforces their shared memory budget.
//!
//! A read needs only the pages that cover its range, while a write needs all pages. Only clean
//! files have their manifests evicted, since those can be reloaded. A dirty file keeps its manifest
//! so that it can be saved.

use super::data::OpenFileData;
use super::working_file::{OpenFileGuard, WHOLE_FILE, WorkingFile, unlocked};
use crate::fetch::ReadContext;
use larder_core::manifest::{MAX_ROOT_EXTENTS, PAGE_EXTENTS};
use larder_core::{Error, ErrorKind, LazyManifest, Result};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Maximum number of extents kept in memory for a file that is only being read (48 MiB).
const MAX_LOADED_EXTENTS: usize = 1 << 20;
/// The memory that one extent takes: its id, its length and its position.
const EXTENT_BYTES: usize = 48;
/// Manifests with up to this many loaded extents (51 KiB) are exempt from the budget, so that
/// single-page files of about 256 MiB can always be written.
const MAX_EXEMPT_EXTENTS: usize = MAX_ROOT_EXTENTS + PAGE_EXTENTS;

/// Returns the bytes charged to the budget for this many extents.
fn charged_bytes(extents: usize) -> usize {
    if extents > MAX_EXEMPT_EXTENTS {
        extents * EXTENT_BYTES
    } else {
        0
    }
}

impl OpenFileData {
    /// Replaces the manifest. This may exceed the memory budget, because a change is never undone
    /// for lack of memory.
    pub fn set_manifest(&mut self, manifest: LazyManifest) {
        self.manifest = Some(Arc::new(manifest));
        self.update_reservation();
    }

    /// Resets the manifest to the committed root, with no pages loaded. Creates it if necessary.
    fn unload_pages(&mut self) -> Result<()> {
        self.set_manifest(LazyManifest::new(&self.root)?);
        Ok(())
    }

    /// Sets the reservation to the manifest's current size, releasing any memory reserved for pages
    /// not yet loaded.
    fn update_reservation(&mut self) {
        self.manifest_memory.set(
            self.manifest
                .as_ref()
                .map_or(0, |manifest| charged_bytes(manifest.entry_count())),
        );
    }
}

impl WorkingFile {
    /// Like [`WorkingFile::lock_all`], for a caller that only reads `range`.
    pub fn lock_range(&self, range: &Range<u64>) -> Result<OpenFileGuard<'_>> {
        self.lock_range_with_context(range, ReadContext::default())
    }

    /// Like [`WorkingFile::lock_range`], but returns `None` if manifest pages would have to be
    /// loaded.
    pub fn try_lock_range(&self, range: &Range<u64>) -> Result<Option<OpenFileGuard<'_>>> {
        let mut data = self.lock_current()?;
        if data.manifest.is_none() {
            data.unload_pages()?;
        }
        let is_loaded = data
            .manifest
            .as_ref()
            .is_some_and(|manifest| manifest.unread_pages(range, 1).is_empty());
        Ok(is_loaded.then_some(data))
    }

    /// Locks the data. A clean file first catches up with the commits of other frontends.
    fn lock_current(&self) -> Result<OpenFileGuard<'_>> {
        let mut data = self.data.lock();
        if self.stale.load(Ordering::Acquire) && data.is_clean() {
            self.stale.store(false, Ordering::Release);
            if let Err(error) = self.sync_with_catalog(&mut data) {
                self.stale.store(true, Ordering::Release);
                return Err(error);
            }
        }
        Ok(data)
    }

    /// Like [`WorkingFile::lock_range`], on behalf of the reader in `context`.
    ///
    /// # Errors
    /// Same as [`WorkingFile::lock_range`]; `Denied` if pages must be fetched and the reader is a
    /// file indexer, which may not trigger downloads.
    pub fn lock_range_with_context(
        &self,
        range: &Range<u64>,
        context: ReadContext,
    ) -> Result<OpenFileGuard<'_>> {
        let mut data = self.lock_current()?;
        // To save memory, a reader may drop all loaded pages and start over, but only once, so that
        // the loop ends.
        let mut has_unloaded = false;
        loop {
            let Some(manifest) = data.manifest.clone() else {
                data.unload_pages()?;
                continue;
            };
            if manifest.unread_pages(range, 1).is_empty() {
                data.update_reservation();
                return Ok(data);
            }

            // A sequential reader must not accumulate the whole manifest of a large file.
            let is_long = manifest.entry_count() > MAX_LOADED_EXTENTS && *range != WHOLE_FILE;
            if is_long && data.is_clean() && !has_unloaded {
                has_unloaded = true;
                data.unload_pages()?;
                continue;
            }

            let bytes = charged_bytes(manifest.entry_count_after_expanding(range));
            let is_reserved = self.reserve_memory(&mut data, bytes, range, &mut has_unloaded)?;
            if !is_reserved {
                continue;
            }

            let pages = unlocked(&mut data, || {
                let contents = self.shared.drive.contents();
                self.with_source_node(|node| contents.pages(node, &manifest, range, context))
            });

            // Expand `data.manifest`, which may have changed while the lock was released. Drop the
            // old reference first, so that `make_mut` need not copy the manifest.
            drop(manifest);
            let expanded = pages.and_then(|pages| match &mut data.manifest {
                Some(manifest) => {
                    Arc::make_mut(manifest).expand_pages(range, |id| Ok(pages.get(id).cloned()))
                }
                None => Ok(()),
            });
            if let Err(error) = expanded {
                data.update_reservation();
                return Err(error);
            }
        }
    }

    /// Reserves `bytes` for the manifest, including the pages about to be loaded.
    ///
    /// If the budget is exhausted, a reader drops its own manifest and returns false, so that the
    /// caller starts over with only the pages that it needs. A writer evicts other files'
    /// manifests, and fails before changing anything if that is not enough.
    fn reserve_memory(
        &self,
        data: &mut OpenFileGuard<'_>,
        bytes: usize,
        range: &Range<u64>,
        has_unloaded: &mut bool,
    ) -> Result<bool> {
        if data.manifest_memory.grow_to(bytes) {
            return Ok(true);
        }

        // Writers always load the whole manifest.
        if *range == WHOLE_FILE {
            unlocked(data, || (self.shared.evict_manifests)());
            if data.manifest_memory.grow_to(bytes) {
                return Ok(true);
            }
            if data.is_clean() {
                data.unload_pages()?;
                return Err(out_of_memory_error());
            }
        } else if data.is_clean() && !*has_unloaded {
            *has_unloaded = true;
            data.unload_pages()?;
            return Ok(false);
        }

        // Exceed the budget. Either the file has changes, which must be saved, or a reader has
        // already started over and needs only a few pages.
        data.manifest_memory.set(bytes);
        Ok(true)
    }

    /// Drops the manifest, unless it is in use or not committed.
    pub fn evict_manifest(&self) {
        if let Some(mut data) = self.data.try_lock()
            && data.manifest_users == 0
            && data.is_clean()
            && data.manifest_memory.bytes() > 0
        {
            // If the manifest root is inconsistent, the next reader reports the error.
            let _ = data.unload_pages();
        }
    }
}

fn out_of_memory_error() -> Error {
    let message = "files open for writing have too many chunks in total: close some of them first";
    Error::new(ErrorKind::OutOfMemory, message)
}
