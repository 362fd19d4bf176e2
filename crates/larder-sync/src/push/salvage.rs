//! Deferred → rewritten: resolves entries with content that is neither on this device nor at the server.
//!
//! Another device may have it: the owner of a published file that was changed or copied here, but not read.
//! The server then accepts the entry without these chunks.
//!
//! A damaged disk may lose chunks that exist nowhere else. An entry that needs them can never be sent
//! unchanged, and all entries that depend on it would wait forever. The rest of the content is uploaded as a
//! separate file in the recovery folder, with zeros for the lost bytes. It never replaces a complete file:
//! the file itself gets the server's version.
//!
//! A chunk counts as lost only if the server says so about this chunk. Any error may pass, so it leaves the
//! entry as it is.

use super::chunk_upload::ChunkUpload;
use super::uploader::Uploader;
use crate::RetryStage;
use bytes::Bytes;
use larder_core::{
    ChunkId, Error, ErrorKind, Head, HeadBuilder, LocatedExtent, ManifestCursor, ManifestEntry, NodeId,
    QueuedEntry, Result,
};
use larder_policy::push::PushEvent;
use larder_protocol::{ASKED_MAX, Cancel, FETCHED_MAX, PUSHED_MAX, Refused, SOURCES_MAX};
use larder_store::Lease;
use larder_store::catalog::{OutboxStep, entries};
use std::collections::HashSet;
use std::slice;

impl Uploader {
    /// Sends an entry without its chunks. With `sources`, the server can do without those that devices hold,
    /// as parts of the files that the entry changes, or of `sources`. Returns false if the server has not
    /// applied the entry and requires chunks. Otherwise the entry was sent, or refused for another reason and
    /// handled accordingly.
    pub(super) fn offer(&mut self, entry: &QueuedEntry, sources: Option<&[NodeId]>) -> Result<bool> {
        if self.mirror.is_blocked(entry)? {
            self.report(PushEvent::Deferred(entry, Error::unavailable("an earlier change was not sent yet")));
            return Ok(true);
        }
        let first = self.mirror.store.queued(0, PUSHED_MAX)?;
        let passed: Vec<u64> =
            first.iter().map(|other| other.number).take_while(|other| *other < entry.number).collect();
        let Some(entry) = self.mirror.claim(slice::from_ref(entry), &passed)?.pop() else { return Ok(true) };
        let answer = match sources {
            Some(sources) => self.mirror.push_held(slice::from_ref(&entry), sources)?,
            None => self.mirror.push(slice::from_ref(&entry))?,
        };
        match answer.refused {
            None => {
                self.acknowledged(slice::from_ref(&entry));
                Ok(true)
            }
            // Later writes may still replace the missing chunks.
            Some((Refused::Lacks(_), _)) => self.mirror.reopen(slice::from_ref(&entry)).map(|()| false),
            Some((Refused::Failed(error), news)) => self.refused(&entry, error, news).map(|_| true),
        }
    }

    /// Rewrites an entry so that it uploads the rest of its contents, or defers it if it is not certain what
    /// is lost. Returns false if no content is lost: the entry can be sent later.
    pub(super) fn salvage(&mut self, entry: &QueuedEntry) -> Result<bool> {
        let sources = self.sources_of(entry)?;
        if !sources.is_empty() && self.offer(entry, Some(&sources))? {
            return Ok(true);
        }
        // Claim it first, so that later writes are not merged into it.
        let Some(mut entry) = self.mirror.claim(slice::from_ref(entry), &[])?.pop() else {
            return Ok(true);
        };
        // Protects new pages until the entry refers to them.
        let lease = self.drive().chunks().lease();
        let lost_bytes = match self.chunk_upload.remove_lost(&mut entry, &sources, &lease) {
            Ok(0) => return Ok(false),
            Ok(lost_bytes) => lost_bytes,
            // Other entries do not wait until the error has passed.
            Err(error) => {
                self.defer(&entry, &error);
                return Ok(true);
            }
        };
        let path = self.mirror.about(&entry)?.unwrap_or_default();
        tracing::error!(
            path,
            lost_bytes,
            "content lost on this device; the rest is saved as a recovered file"
        );
        let rewrite = self.with_options(RetryStage::Over, |how| self.mirror.recover_rest(&entry, how))?;
        self.mirror.rewrite(rewrite, Vec::new()).map(|()| true)
    }

    /// Returns the files whose contents list chunks of an entry that are not here. A program has copied them
    /// from there without reading them.
    fn sources_of(&self, entry: &QueuedEntry) -> Result<Vec<NodeId>> {
        let drive = self.drive();
        let mut absent = HashSet::new();
        for head in entry.heads() {
            drive.contents().each_chunk(head, |ids| {
                absent.extend(drive.chunks().missing(ids)?);
                Ok(())
            })?;
        }
        let own: Vec<NodeId> = entry.steps.iter().filter_map(OutboxStep::subject).collect();
        let mut sources = Vec::new();
        let mut folders = vec![NodeId::ROOT];
        while let Some(folder) = folders.pop() {
            self.chunk_upload.check_ended()?;
            for entry in entries(self.mirror.local(), folder) {
                let node = entry?.node;
                folders.extend(node.is_folder().then_some(node.id));
                let Some(head) = node.head().filter(|_| !own.contains(&node.id)) else { continue };
                let before = absent.len();
                drive.contents().each_chunk(head, |ids| {
                    ids.iter().for_each(|id| _ = absent.remove(id));
                    Ok(())
                })?;
                sources.extend((absent.len() < before).then_some(node.id));
                if absent.is_empty() || sources.len() == SOURCES_MAX {
                    return Ok(sources);
                }
            }
        }
        Ok(sources)
    }
}

impl ChunkUpload {
    /// Replaces the lost chunks in the contents of an entry with holes. Returns the number of their bytes.
    ///
    /// # Errors
    /// Errors from the store and the server. The entry must not be used then.
    fn remove_lost(&self, entry: &mut QueuedEntry, sources: &[NodeId], lease: &Lease) -> Result<u64> {
        let mut lost_bytes = 0;
        for step in &mut entry.steps {
            // The server does not have a new file yet.
            let changed = if let OutboxStep::Content { node, .. } = step { Some(*node) } else { None };
            let Some(head) = step.head_mut() else { continue };
            let files: Vec<NodeId> = changed.into_iter().chain(sources.iter().copied()).collect();
            let left = self.without_lost(&files, head, lease)?;
            lost_bytes += head.allocated_bytes - left.allocated_bytes;
            *head = left;
        }
        Ok(lost_bytes)
    }

    /// Returns `head` with holes in place of the chunks that neither this device nor the server has. `files`
    /// are those at the server that may have them.
    fn without_lost(&self, files: &[NodeId], head: &Head, lease: &Lease) -> Result<Head> {
        let store = self.drive.chunks();
        let put = |id, page: &[u8]| store.put(lease, &id, page).map(drop);
        let mut trail = ManifestCursor::new(head)?;
        let mut left = HeadBuilder::default();
        let mut offset = 0;
        let mut run: Vec<LocatedExtent> = Vec::new();
        loop {
            let next = trail.locate(offset, |id| self.page(files, id))?;
            let located = next.map(ManifestEntry::located);
            offset = located.map_or(offset, |located| located.start + located.extent.len_bytes);
            let is_lost_page = matches!(next, Some(ManifestEntry::Page(_)));
            run.extend(located.filter(|_| !is_lost_page));
            if run.len() == ASKED_MAX || next.is_none() || is_lost_page {
                let lost = self.lost(files, &run, lease)?;
                for LocatedExtent { extent, .. } in run.drain(..) {
                    let id = if lost.contains(&extent.id) { ChunkId::HOLE } else { extent.id };
                    left.push(id, extent.len_bytes, put)?;
                }
            }
            match located {
                Some(page) if is_lost_page => left.push(ChunkId::HOLE, page.extent.len_bytes, put)?,
                Some(_) => {}
                None => return left.finish(put),
            }
        }
    }

    /// Returns a page of a manifest, from the server's `files` if it is not here; `None` if it is lost.
    ///
    /// # Errors
    /// `Unavailable` if the server has the page, but in none of `files`; errors from the store and the
    /// server.
    fn page(&self, files: &[NodeId], id: &ChunkId) -> Result<Option<Bytes>> {
        let here = self.drive.contents().try_chunk_once(id).map_or_else(|| self.drive.chunks().get(id), Ok);
        match here {
            Err(error) if is_absent(error.kind()) => self.drive.chunks().check_index()?,
            page => return page.map(Some),
        }
        let mut page = None;
        let absent = self.absent_from(files, vec![*id], &mut |_, body| {
            page = Some(body);
            Ok(())
        })?;
        if !absent.is_empty() && self.origin.missing(&absent)?.is_empty() {
            return Err(Error::unavailable("the list of its chunks is only at the server"));
        }
        Ok(page)
    }

    /// Returns those chunks that cannot be read here and that the server does not have, neither in the
    /// project nor in one of `files`. Chunks that it has only in a file are stored here, because they have to
    /// be uploaded for the project.
    fn lost(&self, files: &[NodeId], run: &[LocatedExtent], lease: &Lease) -> Result<HashSet<ChunkId>> {
        let store = self.drive.chunks();
        let mut unread = Vec::new();
        for id in run.iter().map(|located| located.extent.id).filter(|id| !id.is_hole()) {
            match store.get(&id) {
                Err(error) if is_absent(error.kind()) => unread.push(id),
                body => drop(body?),
            }
        }
        unread.sort_unstable();
        unread.dedup();
        if unread.is_empty() {
            return Ok(HashSet::new());
        }
        store.check_index()?;
        let missing = self.origin.missing(&unread)?;
        let mut keep = |id: &ChunkId, body: Bytes| store.put(lease, id, &body).map(drop);
        Ok(self.absent_from(files, missing, &mut keep)?.into_iter().collect())
    }

    /// Looks for the chunks `ids` in `files` at the server. Passes each one that it has to `found`, and
    /// returns the others.
    ///
    /// # Errors
    /// Errors from the server and of `found`. One damaged page at the server is enough for `Corrupt`, which
    /// says nothing about the other chunks of the request.
    fn absent_from(
        &self,
        files: &[NodeId],
        mut ids: Vec<ChunkId>,
        found: &mut dyn FnMut(&ChunkId, Bytes) -> Result<()>,
    ) -> Result<Vec<ChunkId>> {
        for file in files {
            let mut absent = Vec::new();
            for wanted in ids.chunks(FETCHED_MAX) {
                let mut is_found = vec![false; wanted.len()];
                let mut is_refused = false;
                let mut take = |at: usize, body: Option<Bytes>| match body {
                    None => Ok(()),
                    Some(body) if ChunkId::from_body(&body) == wanted[at] => {
                        is_found[at] = true;
                        found(&wanted[at], body).inspect_err(|_| is_refused = true)
                    }
                    Some(_) => Err(Error::unavailable("the server sent wrong content for a chunk")),
                };
                let answer = self.origin.chunks(*file, wanted, &Cancel::new(), &mut take);
                match answer {
                    Err(error) if error.kind() == ErrorKind::NotFound && !is_refused => {
                        // The server does not have the file, though peers may have sent some chunks. A user
                        // who has lost access to the project gets the same answer, but also for the project.
                        self.origin.project()?;
                    }
                    answer => answer?,
                }
                absent.extend((0..wanted.len()).filter(|at| !is_found[*at]).map(|at| wanted[at]));
            }
            ids = absent;
        }
        Ok(ids)
    }
}

/// Returns true if the error of a read means that the store does not have a chunk.
fn is_absent(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::NotFound | ErrorKind::Corrupt)
}
