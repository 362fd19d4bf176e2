//! Handles entries whose content is neither on this device nor on the server.
//!
//! A damaged disk may lose chunks that exist nowhere else. An entry that needs them can never
//! be sent as it is, and every entry that depends on it would wait forever. The surviving content
//! is therefore uploaded as a separate file in the recovery folder, with zeros in place of the lost
//! bytes. It never replaces an intact file: the original file reverts to the server's version.
//!
//! The same happens to a partial edit of a file that has been taken to another project, except that
//! the separate file is paused. It stays on this device until its user resumes or deletes it.
//!
//! A chunk counts as lost only if the server explicitly reports it missing. Any error may be
//! transient, so errors leave the entry unchanged.

use super::chunk_upload::ChunkUploader;
use super::uploader::Uploader;
use crate::RetryStage;
use crate::outbox::Redirect;
use bytes::Bytes;
use larder_core::{
    ChunkId, Error, ErrorKind, LocatedExtent, ManifestBuilder, ManifestCursor, ManifestEntry,
    ManifestRoot, NodeId, QueuedEntry, Result,
};
use larder_device_proto::{
    Cancel, MAX_FETCH_CHUNKS, MAX_MISSING_QUERY_IDS, MAX_PUSH_ENTRIES, PushRejection,
};
use larder_drive::fetch::FileChunks;
use larder_policy::push::PushEvent;
use larder_store::Lease;
use larder_store::catalog::{OutboxStep, entries};
use std::collections::HashSet;
use std::slice;

/// Maximum number of other files in which the server is asked for an entry's missing chunks.
const MAX_SOURCES: usize = 16;

impl Uploader {
    /// Sends an entry without uploading its chunks. With `may_be_hosted`, the server does not
    /// require the chunks of content that a device hosts, such as a copy of a published file.
    ///
    /// Returns false if the server did not apply the entry because it needs chunks. Returns true if
    /// the entry was applied, or was rejected for another reason and handled accordingly.
    pub(super) fn push_without_chunks(
        &mut self,
        entry: &QueuedEntry,
        may_be_hosted: bool,
    ) -> Result<bool> {
        if self.mirror.is_blocked(entry)? {
            let reason = Error::unavailable("an earlier change has not been sent yet");
            self.report(PushEvent::Deferred(entry, reason));
            return Ok(true);
        }

        let leading_entries = self.mirror.store.queued(0, MAX_PUSH_ENTRIES)?;
        let skipped: Vec<u64> = leading_entries
            .iter()
            .map(|other| other.number)
            .take_while(|other| *other < entry.number)
            .collect();
        let Some(entry) = self.mirror.claim(slice::from_ref(entry), &skipped)?.pop() else {
            return Ok(true);
        };

        let response = self
            .mirror
            .push_entries(slice::from_ref(&entry), may_be_hosted)?;
        match response.rejected {
            None => {
                self.on_acknowledged(slice::from_ref(&entry));
                Ok(true)
            }
            // Reopen the entry, so that a later write can replace the content that lacks chunks.
            // That moves the entry to the end of the outbox, so the cut has to be claimed again.
            Some((PushRejection::MissingChunks(_), _)) => {
                self.mirror.reopen(slice::from_ref(&entry))?;
                self.report(PushEvent::Reopened);
                Ok(false)
            }
            Some((PushRejection::Failed(error, step), changes)) => {
                self.on_rejected(&entry, error, step, changes)?;
                Ok(true)
            }
        }
    }

    /// Rewrites an entry to upload its surviving content, or defers it if it is unclear what has
    /// been lost. Returns false if nothing is lost, in which case the entry can be sent later.
    pub(super) fn salvage(&mut self, entry: &QueuedEntry) -> Result<bool> {
        let sources = self.source_files(entry)?;

        // Claim it first, so that later writes are not merged into it.
        let Some(mut entry) = self.mirror.claim(slice::from_ref(entry), &[])?.pop() else {
            return Ok(true);
        };
        // Protects new pages until the entry refers to them.
        let lease = self.drive().chunks().lease();
        let lost_bytes = match self.chunk_upload.remove_lost(&mut entry, &sources, &lease) {
            Ok(0) => return Ok(false),
            Ok(lost_bytes) => lost_bytes,
            // Defer only this entry, so that others do not have to wait for the error to clear.
            Err(error) => {
                self.defer(&entry, &error);
                return Ok(true);
            }
        };

        let path = self.mirror.entry_path(&entry)?.unwrap_or_default();
        tracing::error!(
            path,
            lost_bytes,
            "content lost on this device; the rest is saved as a recovered file"
        );
        let rewrite = self.with_options(RetryStage::Recover, |options| {
            self.mirror.recover_salvaged(&entry, options)
        })?;
        for Redirect { from, to, .. } in &rewrite.redirected {
            if self.chunk_upload.origin.new_place(*from)?.is_some() {
                self.uploads.hold_back(*to)?;
            }
        }
        self.mirror.rewrite(rewrite, Vec::new())?;
        Ok(true)
    }

    /// Returns the files that contain an entry's locally missing chunks. An application must have
    /// copied the chunks from those files without reading them.
    fn source_files(&self, entry: &QueuedEntry) -> Result<Vec<NodeId>> {
        let drive = self.drive();
        let mut absent = HashSet::new();
        for manifest_root in entry.manifest_roots() {
            drive.contents().for_each_chunk(manifest_root, |ids| {
                absent.extend(drive.chunks().missing(ids)?);
                Ok(())
            })?;
        }

        let changed_nodes: Vec<NodeId> =
            entry.steps.iter().filter_map(OutboxStep::subject).collect();
        let mut sources = Vec::new();
        let mut folders = vec![NodeId::ROOT];
        while let Some(folder) = folders.pop() {
            self.chunk_upload.check_stopped()?;
            for child in entries(self.mirror.local(), folder) {
                let node = child?.node;
                if node.is_folder() {
                    folders.push(node.id);
                }
                if changed_nodes.contains(&node.id) {
                    continue;
                }
                let Some(manifest_root) = node.manifest_root() else {
                    continue;
                };

                let before = absent.len();
                drive.contents().for_each_chunk(manifest_root, |ids| {
                    for id in ids {
                        absent.remove(id);
                    }
                    Ok(())
                })?;
                if absent.len() < before {
                    sources.push(node.id);
                }
                if absent.is_empty() || sources.len() == MAX_SOURCES {
                    return Ok(sources);
                }
            }
        }
        Ok(sources)
    }
}

impl ChunkUploader {
    /// Replaces the lost chunks in an entry's content with holes. Returns the number of bytes lost.
    ///
    /// # Errors
    /// Any error from the store or the server, after which the entry must not be used.
    fn remove_lost(
        &self,
        entry: &mut QueuedEntry,
        sources: &[NodeId],
        lease: &Lease,
    ) -> Result<u64> {
        let mut lost_bytes = 0;
        for step in &mut entry.steps {
            // Collect the server's files that may have the chunks. The step's own file is among
            // them only if the step modifies it, because a new file is not on the server yet.
            let mut files = Vec::new();
            if let OutboxStep::Content { node, .. } = step {
                files.push(*node);
            }
            files.extend_from_slice(sources);
            let file = step.subject().unwrap_or(NodeId::ROOT);
            let stored = self.drive.contents().chunks_of(file)?;
            let Some(manifest_root) = step.manifest_root_mut() else {
                continue;
            };

            let salvaged = self.without_lost(stored, &files, manifest_root, lease)?;
            lost_bytes += manifest_root.allocated_bytes - salvaged.allocated_bytes;
            *manifest_root = salvaged;
        }
        Ok(lost_bytes)
    }

    /// Returns `manifest_root` with holes in place of the chunks that neither this device nor the
    /// server has. `files` are the files on the server that may contain them.
    fn without_lost(
        &self,
        stored: FileChunks<'_>,
        files: &[NodeId],
        manifest_root: &ManifestRoot,
        lease: &Lease,
    ) -> Result<ManifestRoot> {
        let store = self.drive.chunks();
        let put = |id, page: &[u8]| store.put(lease, &id, page).map(drop);
        let mut cursor = ManifestCursor::new(manifest_root)?;
        let mut salvaged = ManifestBuilder::default();
        let mut offset = 0;
        let mut pending_extents: Vec<LocatedExtent> = Vec::new();

        loop {
            let next = cursor.locate(offset, |id| self.load_page(files, id))?;
            let located = next.map(ManifestEntry::located);
            // The cursor returns a page instead of an extent only if `load_page` did not find it.
            let is_lost_page = matches!(next, Some(ManifestEntry::Page(_)));
            if let Some(located) = located {
                offset = located.start + located.extent.len_bytes;
                if !is_lost_page {
                    pending_extents.push(located);
                }
            }

            // A lost page also ends the batch, because extents must be pushed in file order.
            if pending_extents.len() == MAX_MISSING_QUERY_IDS || next.is_none() || is_lost_page {
                let lost_chunks = self.lost_chunks(stored, files, &pending_extents, lease)?;
                for LocatedExtent { extent, .. } in pending_extents.drain(..) {
                    let id = if lost_chunks.contains(&extent.id) {
                        ChunkId::HOLE
                    } else {
                        extent.id
                    };
                    salvaged.push(id, extent.len_bytes, put)?;
                }
            }

            match located {
                Some(page) if is_lost_page => {
                    salvaged.push(ChunkId::HOLE, page.extent.len_bytes, put)?
                }
                Some(_) => {}
                None => return salvaged.finish(put),
            }
        }
    }

    /// Returns a manifest page, fetching it from the server's `files` if it is not stored locally.
    /// Returns `None` if the page is lost.
    ///
    /// # Errors
    /// `Unavailable` if the server has the page but not in any of `files`, or any error from the
    /// store or the server.
    fn load_page(&self, files: &[NodeId], id: &ChunkId) -> Result<Option<Bytes>> {
        let local = match self.drive.contents().try_chunk_uncached(id) {
            Some(page) => Ok(page),
            None => self.drive.chunks().get(id),
        };
        match local {
            Ok(page) => return Ok(Some(page)),
            Err(error) if is_absent(error.kind()) => {}
            Err(error) => return Err(error),
        }
        // While the index has failed, an intact page looks absent, and must not count as lost.
        self.drive.chunks().check_index()?;

        let mut page = None;
        let absent = self.fetch_from_files(files, vec![*id], &mut |_, body| {
            page = Some(body);
            Ok(())
        })?;
        let is_elsewhere_on_server = !absent.is_empty() && self.origin.missing(&absent)?.is_empty();
        if is_elsewhere_on_server {
            return Err(Error::unavailable("its chunk list is only on the server"));
        }
        Ok(page)
    }

    /// Returns the chunks that are unreadable locally and that the server has neither in the
    /// project nor in any of `files`. Chunks available only through one of those files are
    /// downloaded, because they have to be uploaded to the project.
    fn lost_chunks(
        &self,
        stored: FileChunks<'_>,
        files: &[NodeId],
        pending_extents: &[LocatedExtent],
        lease: &Lease,
    ) -> Result<HashSet<ChunkId>> {
        let store = self.drive.chunks();
        let mut unreadable = Vec::new();
        for located in pending_extents {
            let id = located.extent.id;
            if id.is_hole() {
                continue;
            }
            match stored.get(&id) {
                Ok(_) => {}
                Err(error) if is_absent(error.kind()) => unreadable.push(id),
                Err(error) => return Err(error),
            }
        }
        unreadable.sort_unstable();
        unreadable.dedup();
        if unreadable.is_empty() {
            return Ok(HashSet::new());
        }

        // While the index has failed, intact chunks look unreadable, and must not count as lost.
        store.check_index()?;
        let missing = self.origin.missing(&unreadable)?;
        let mut keep = |id: &ChunkId, body: Bytes| store.put(lease, id, &body).map(drop);
        let lost = self.fetch_from_files(files, missing, &mut keep)?;

        // A chunk that a published file may not use yet is on this disk, so it is not lost.
        if lost.iter().any(|id| store.get(id).is_ok()) {
            return Err(Error::unavailable(
                "part of it has to come from the device that has published it",
            ));
        }
        Ok(lost.into_iter().collect())
    }

    /// Looks for the chunks `ids` in `files` on the server. Passes each chunk that it finds to
    /// `on_chunk`, and returns the ids of the rest.
    ///
    /// # Errors
    /// Any error from the server or from `on_chunk`. A single corrupt page on the server causes
    /// `Corrupt`, which says nothing about the other chunks in the request.
    fn fetch_from_files(
        &self,
        files: &[NodeId],
        mut ids: Vec<ChunkId>,
        on_chunk: &mut dyn FnMut(&ChunkId, Bytes) -> Result<()>,
    ) -> Result<Vec<ChunkId>> {
        for file in files {
            let mut absent = Vec::new();
            for wanted in ids.chunks(MAX_FETCH_CHUNKS) {
                let mut is_found = vec![false; wanted.len()];
                let mut callback_failed = false;
                let mut take = |index: usize, body: Option<Bytes>| match body {
                    None => Ok(()),
                    Some(body) if ChunkId::from_body(&body) == wanted[index] => {
                        is_found[index] = true;
                        let outcome = on_chunk(&wanted[index], body);
                        callback_failed |= outcome.is_err();
                        outcome
                    }
                    Some(_) => Err(Error::unavailable("the server sent a corrupt chunk")),
                };

                let response = self.origin.chunks(*file, wanted, &Cancel::new(), &mut take);
                match response {
                    Err(error) if error.kind() == ErrorKind::NotFound && !callback_failed => {
                        // The server does not have the file, though peers may have sent some
                        // chunks. A user who has lost access gets the same error, so check that the
                        // project is still accessible.
                        self.origin.project()?;
                    }
                    response => response?,
                }

                for (id, is_found) in wanted.iter().zip(is_found) {
                    if !is_found {
                        absent.push(*id);
                    }
                }
            }
            ids = absent;
        }
        Ok(ids)
    }
}

/// Returns true if a read error of this kind means that the store has no usable copy of the chunk.
fn is_absent(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::NotFound | ErrorKind::Corrupt)
}
