//! Copies the project of an earlier store into a device's store.

use super::earlier_store::{Destination, EarlierStore, Progress, StoredProject};
use super::io_error;
use crate::folders::StoredPath;
use crate::known_projects::KnownProjects;
use larder_bandwidth::limit_table::{LimitTable, RateLimits};
use larder_core::{ChunkId, Error, ErrorKind, ProjectNumber, Result};
use larder_drive::has_autosaves;
use larder_store::kv::{Kv, WriteBatch};
use larder_store::log::{LogDeps, LogStore};
use larder_store::{Catalog, ChunkStore, KvCatalog, ProjectKv, Projects};
use larder_sync::outbox::MirrorStore;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The number of keys or chunks that are copied at a time.
const BATCH: usize = 1024;
/// What a hint asks for beyond the chunks: room for the catalog, and for the reserve that a new
/// store creates as soon as it can.
const MARGIN_BYTES: u64 = 128 << 20;
/// The kinds of key that belong to the log and to all projects. Source: `docs/format/drive.md`.
const SHARED_KINDS: [u8; 4] = *b"chqz";
/// The first byte from which a key belongs to a project other than `home`.
const FIRST_PROJECT_KIND: u8 = 0x80;
/// The folder in an earlier store's directory that holds its index while the store is read.
const SCRATCH_FOLDER: &str = "upgrade-index";

/// The store of a device.
pub(crate) struct Target<'a> {
    /// The device's data directory.
    pub data: &'a Path,
    pub store: &'a Arc<LogStore>,
    pub projects: &'a Projects<LogStore>,
}

/// An earlier store that is open for reading. Its files do not change.
pub(super) struct Source<'a> {
    pub earlier: &'a EarlierStore,
    pub project: StoredProject,
    store: Arc<LogStore>,
    scratch: PathBuf,
}

impl<'a> Source<'a> {
    /// Opens a store, which need not be encrypted just because `deps` has a key. Returns `None` if
    /// nothing was ever stored in it.
    ///
    /// # Errors
    /// `Corrupt` if the store has lost records, and errors from [`LogStore::open_read_only`].
    pub(super) fn open(earlier: &'a EarlierStore, deps: &LogDeps) -> Result<Option<Self>> {
        match Self::open_with(earlier, deps) {
            Err(error) if error.kind() == ErrorKind::Denied && deps.key.is_some() => {
                let without_key = LogDeps {
                    key: None,
                    ..deps.clone()
                };
                Self::open_with(earlier, &without_key).map_err(|_| error)
            }
            opened => opened,
        }
    }

    fn open_with(earlier: &'a EarlierStore, deps: &LogDeps) -> Result<Option<Self>> {
        let Some(project) = earlier.project()? else {
            return Ok(None);
        };
        let scratch = earlier.dir.join(SCRATCH_FOLDER);
        if scratch.exists() {
            fs::remove_dir_all(&scratch).map_err(io_error(&scratch))?;
        }

        let store = match LogStore::open_read_only(&earlier.dir, &scratch, deps) {
            Ok(store) => store,
            Err(error) => {
                let _ = fs::remove_dir_all(&scratch);
                return Err(error);
            }
        };
        let source = Self {
            earlier,
            project,
            store,
            scratch,
        };
        source.store.check_complete()?;
        Ok(Some(source))
    }

    pub(super) fn catalog(&self) -> KvCatalog {
        KvCatalog::open_for_salvage(ProjectKv::new(self.store.kv(), self.project.number))
    }

    /// Returns the store's own limits, which are in the catalog without a project number.
    pub(super) fn limits(&self) -> Result<RateLimits> {
        let own = KvCatalog::open_for_salvage(self.store.kv());
        Ok(LimitTable::load(&own)?.global)
    }

    /// Returns true if the store has changes that its server lacks.
    pub(super) fn has_unsent(&self) -> Result<bool> {
        let catalog = Arc::new(self.catalog());
        let has_open_files = has_autosaves(&*catalog as &dyn Catalog);
        Ok(has_open_files || MirrorStore::new(catalog).queue_state()?.len > 0)
    }

    /// Makes the project a mirror in `target`, and adds the mirror to `known`, which is saved. With
    /// `remote`, it is the mirror of a published folder. The earlier store can then be deleted.
    ///
    /// # Errors
    /// `NoSpace` if the copy does not fit, and errors of both stores. Another call continues.
    pub(super) fn copy_to(
        &self,
        target: &Target<'_>,
        known: &mut KnownProjects,
        remote: Option<&str>,
    ) -> Result<()> {
        self.check_fits(target)?;
        let number = match self.earlier.progress()? {
            Some(Progress::Copying(begun)) if self.earlier.is_for(&begun, target.data) => {
                begun.number
            }
            _ => {
                // Save the number first, so that the keys of a partial copy never get a new owner.
                let number = known.allocate_number();
                known.save(target.data)?;
                self.earlier.set_progress(&Progress::Copying(Destination {
                    device: StoredPath(target.data.canonicalize().map_err(io_error(target.data))?),
                    number,
                    remote: remote.map(str::to_owned),
                }))?;
                number
            }
        };
        if known.mirrors().any(|mirror| mirror.number == number) {
            return Ok(());
        }

        let _lease = self.copy_chunks(target, number)?;
        self.copy_catalog(target, number)?;

        let StoredProject { id, name, .. } = &self.project;
        match (self.earlier.published_folder(), remote) {
            (Some(local), Some(remote)) => {
                known.add_publication(number, &local, id, name, remote);
            }
            _ => known.add_numbered(number, id, name),
        }
        known.save(target.data)
    }

    /// Checks that the chunks fit before any of them is written.
    pub(super) fn check_fits(&self, target: &Target<'_>) -> Result<()> {
        let mut chunks = Vec::new();
        self.store
            .for_each_chunk(|id, bytes| chunks.push((*id, bytes)))?;
        let mut needed_bytes = 0;
        for (id, bytes) in chunks {
            if !target.store.missing(&[id])?.is_empty() {
                needed_bytes += bytes;
            }
        }

        // New content stops at a floor, so a nearly full disk has to be above that floor too.
        let headroom = target.store.headroom()?;
        let missing_bytes =
            (needed_bytes + headroom.floor_bytes).saturating_sub(headroom.free_bytes);
        if needed_bytes == 0 || missing_bytes == 0 {
            return Ok(());
        }
        let message = format!(
            "the disk has no room to upgrade the cache of {}",
            self.project.name
        );
        Err(Error::new(ErrorKind::NoSpace, message).with_hint(format!(
            "free up {} MiB on the disk of {}, and try again; the space is needed only until the \
             upgrade has finished",
            (missing_bytes + MARGIN_BYTES).div_ceil(1 << 20),
            target.data.display()
        )))
    }

    /// Copies all chunks, oldest first, so that the cache keeps its order. They are durable, and
    /// safe from eviction until the result is dropped.
    pub(super) fn copy_chunks(
        &self,
        target: &Target<'_>,
        number: ProjectNumber,
    ) -> Result<larder_store::Lease> {
        let lease = target.store.lease();
        let mut ids: Vec<ChunkId> = self.store.newest_chunks(usize::MAX, |_| {})?;
        ids.reverse();

        for batch in ids.chunks(BATCH) {
            let mut copied = Vec::new();
            for id in batch {
                match self.store.get(id) {
                    Ok(body) => {
                        target.store.put(&lease, id, &body)?;
                        copied.push(*id);
                    }
                    // As in any cache, the server supplies the chunk again.
                    Err(error) if error.kind() == ErrorKind::Corrupt => {
                        tracing::warn!(%error, "skipped a damaged chunk of an earlier cache");
                    }
                    Err(error) => return Err(error),
                }
            }
            target.projects.record_received(number, &copied)?;
        }
        target.store.sync()?;
        Ok(lease)
    }

    /// Durably copies the catalog, including its outbox.
    fn copy_catalog(&self, target: &Target<'_>, number: ProjectNumber) -> Result<()> {
        let from = ProjectKv::new(self.store.kv(), self.project.number);
        let to = ProjectKv::new(target.store.kv(), number);
        for kind in (0..FIRST_PROJECT_KIND).filter(|kind| !SHARED_KINDS.contains(kind)) {
            let mut after = None;
            loop {
                let mut pairs = from.scan(&[kind], after.as_deref(), BATCH)?;
                let Some((last, _)) = pairs.last() else { break };
                after = Some(last.clone());

                pairs.retain(|(key, _)| key != KvCatalog::TOTALS_KEY);
                let edits = pairs.into_iter().map(|(key, value)| (key, Some(value)));
                to.apply(WriteBatch::from_edits(edits.collect()))?;
            }
        }

        // A catalog exists once it has totals, so they come last.
        let totals = (
            KvCatalog::TOTALS_KEY.to_vec(),
            from.get(KvCatalog::TOTALS_KEY)?,
        );
        let position = to.apply(WriteBatch::from_edits(vec![totals]))?;
        to.wait_durable(position)
    }
}

impl Drop for Source<'_> {
    fn drop(&mut self) {
        // Only the scratch folder has been written to.
        let _ = self.store.close();
        let _ = fs::remove_dir_all(&self.scratch);
    }
}
