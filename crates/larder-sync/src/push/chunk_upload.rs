//! Around the claim: sends the chunks that the server lacks, before the entries that refer to them. The
//! server refuses an entry whose chunks it lacks.

use bytes::Bytes;
use larder_core::{
    ChunkId, Error, ErrorKind, Head, KeepHeld, LazyManifest, ManifestEntry, QueuedEntry, Result, existing,
};
use larder_drive::{Drive, Fetch};
use larder_protocol::{ASKED_MAX, HELD_MAX, HeldFile, Origin, SENT_MAX_BYTES, SendingPause};
use larder_store::catalog::HeldContent;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Sends chunks to the server, and counts them.
pub(super) struct ChunkUpload {
    pub(super) drive: Arc<Drive>,
    pub(super) origin: Arc<dyn Origin>,
    state: Mutex<UploadCounters>,
}

#[derive(Default)]
struct UploadCounters {
    ended: bool,
    sent_bytes: u64,
    attempted_bytes: u64,
}

impl ChunkUpload {
    pub(super) fn new(drive: Arc<Drive>, origin: Arc<dyn Origin>) -> Self {
        Self { drive, origin, state: Mutex::default() }
    }

    /// Returns the bytes that the server accepted.
    pub(super) fn sent_bytes(&self) -> u64 {
        self.state.lock().sent_bytes
    }

    /// Returns the bytes that were sent, including those that the server refused.
    pub(super) fn attempted_bytes(&self) -> u64 {
        self.state.lock().attempted_bytes
    }

    /// Checks that this device may send now.
    ///
    /// # Errors
    /// `Unavailable` during a pause, with the way to end it.
    pub(super) fn check_pause(&self) -> Result<()> {
        let why = match self.drive.fetching().and_then(Fetch::sending_pause) {
            None => return Ok(()),
            Some(SendingPause { until: None }) => {
                "uploads are paused: run `larder resume --up` or `larder resume --all`"
            }
            Some(_) => {
                "uploads are paused at this time, as `larder limit` shows: `larder limit --up off` ends that"
            }
        };
        Err(Error::unavailable(why))
    }

    /// Makes later calls to send chunks fail.
    pub(super) fn end(&self) {
        self.state.lock().ended = true;
    }

    /// Checks that sending has not ended.
    ///
    /// # Errors
    /// `Unavailable` if it has.
    pub(super) fn check_ended(&self) -> Result<()> {
        if self.state.lock().ended { Err(Error::unavailable("the mount is shutting down")) } else { Ok(()) }
    }

    /// Sends the chunks of the entries' contents that the server lacks. Of a content that this device holds,
    /// it sends only the pages of the manifest, and reports that it has the chunks.
    ///
    /// # Errors
    /// `Corrupt` if a chunk is neither here nor at the server, after all others were sent; `Unavailable` if
    /// pushes are paused or have ended; `NoSpace` if a quota has no room for one of the entries; errors from
    /// the server.
    pub(super) fn send_lacking(&self, entries: &[QueuedEntry]) -> Result<()> {
        // Each entry is committed by itself, so the largest one decides.
        let growth_bytes = entries.iter().filter_map(QueuedEntry::growth_bytes).max().unwrap_or(0);
        let mut asked: Vec<ChunkId> = Vec::new();
        let mut held: BTreeMap<KeepHeld, Vec<HeldFile>> = BTreeMap::new();
        let mut absent = None;
        for head in entries.iter().flat_map(QueuedEntry::heads) {
            let content = self.held(head)?;
            self.add_chunks(head, content.is_some(), &mut asked)?;
            if let Some(HeldContent { keep, holders, hash, .. }) = content {
                let files =
                    holders.iter().map(|holder| HeldFile { node: holder.node, head: head.clone(), hash });
                held.entry(keep).or_default().extend(files);
            }
            if asked.len() >= ASKED_MAX {
                self.send_missing(&mut asked, growth_bytes, &mut absent)?;
            }
        }
        self.send_missing(&mut asked, growth_bytes, &mut absent)?;
        for (keep, files) in held {
            files.chunks(HELD_MAX).try_for_each(|files| self.origin.hold(files, keep))?;
        }
        absent.map_or(Ok(()), Err)
    }

    /// Returns the record of a content if this device holds it and the server need not have it.
    fn held(&self, head: &Head) -> Result<Option<HeldContent>> {
        HeldContent::read(self.drive.catalog(), head)
    }

    /// Sends the missing data for an entry that the server refused: the chunks `ids`, or the report that this
    /// device holds the content, which the server has forgotten.
    ///
    /// # Errors
    /// As for [`ChunkUpload::send_lacking`].
    pub(super) fn send_refused(&self, entry: &QueuedEntry, ids: &[ChunkId]) -> Result<()> {
        for head in entry.heads() {
            if self.held(head)?.is_some() {
                return self.send_lacking(std::slice::from_ref(entry));
            }
        }
        let mut absent = None;
        self.send(ids, &mut absent)?;
        absent.map_or(Ok(()), Err)
    }

    /// Adds the manifest pages of a content, and unless it `is_held` also its chunks. A page that is missing
    /// here was not made here: the server has it, and all chunks below it.
    fn add_chunks(&self, head: &Head, is_held: bool, asked: &mut Vec<ChunkId>) -> Result<()> {
        let mut lazy_manifest = LazyManifest::new(head)?;
        let all = 0..head.size_bytes;
        for _ in 0..head.depth {
            lazy_manifest.expand_pages(&all, |id| {
                let page = existing(self.drive.chunks().get(id))?;
                asked.extend(page.is_some().then_some(*id));
                Ok(page)
            })?;
        }
        if !is_held {
            asked.extend(lazy_manifest.locate(0).filter_map(ManifestEntry::chunk));
        }
        Ok(())
    }

    /// Sends those of the chunks that the server lacks, for files that grow by `growth_bytes`.
    fn send_missing(
        &self,
        ids: &mut Vec<ChunkId>,
        growth_bytes: u64,
        absent: &mut Option<Error>,
    ) -> Result<()> {
        ids.sort_unstable();
        ids.dedup();
        for ids in ids.chunks(ASKED_MAX) {
            let missing = self.origin.missing(ids)?;
            // What fits into one request is not worth another one.
            if !missing.is_empty() && growth_bytes > SENT_MAX_BYTES as u64 {
                self.origin.check_room(growth_bytes)?;
            }
            self.send(&missing, absent)?;
        }
        ids.clear();
        Ok(())
    }

    /// Sends chunks, several in one request. `absent` gets the error of the first one that cannot be read
    /// here: the server may do without it, but needs the others.
    fn send(&self, ids: &[ChunkId], absent: &mut Option<Error>) -> Result<()> {
        let mut bodies: Vec<Bytes> = Vec::new();
        let mut bytes = 0;
        for id in ids {
            let body = match self.drive.chunks().get(id) {
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    let what = format!("chunk {id} is neither on this device nor on the server");
                    absent.get_or_insert_with(|| Error::corrupt(what));
                    continue;
                }
                Err(error) if error.kind() == ErrorKind::Corrupt => {
                    absent.get_or_insert(error);
                    continue;
                }
                body => body?,
            };
            if bytes + body.len() > SENT_MAX_BYTES {
                self.send_some(&mut bodies, &mut bytes)?;
            }
            bytes += body.len();
            bodies.push(body);
        }
        self.send_some(&mut bodies, &mut bytes)
    }

    fn send_some(&self, bodies: &mut Vec<Bytes>, bytes: &mut usize) -> Result<()> {
        if bodies.is_empty() {
            return Ok(());
        }
        self.check_ended()?;
        self.check_pause()?;
        self.state.lock().attempted_bytes += *bytes as u64;
        self.origin.send(bodies)?;
        self.state.lock().sent_bytes += *bytes as u64;
        bodies.clear();
        *bytes = 0;
        Ok(())
    }
}
