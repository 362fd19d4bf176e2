//! Updates the records of device-hosted content as part of a commit, so that they show which
//! devices have the chunks of any new content.

use super::HostedContents;
use crate::retry_on_conflict;
use larder_core::{
    Error, KeepHosted, ManifestRoot, Node, NodeContent, NodeId, PageWalk, Result, manifest, stop,
};
use larder_store::catalog::HostedContent;
use larder_store::{Committed, Expect, Lease, Op};
use std::cell::Cell;

impl HostedContents {
    /// Calls `commit` with `expect` and `ops`, extended by the required updates to the records of
    /// device-hosted content. Retries if a device or another commit changed those records
    /// concurrently.
    pub(in crate::drive) fn with_host_records(
        &self,
        expect: Vec<Expect>,
        ops: Vec<Op>,
        commit: impl Fn(Vec<Expect>, Vec<Op>) -> Result<Committed>,
    ) -> Result<Committed> {
        self.with_record_updates(expect, ops, ContentOrigin::Unknown, commit)
    }

    /// Like `with_host_records`, for copies and restores, whose content this server already has or
    /// once had. Content without a record is known to be fully local, so it is not scanned.
    pub(in crate::drive) fn with_host_records_for_copies(
        &self,
        ops: Vec<Op>,
        commit: impl Fn(Vec<Expect>, Vec<Op>) -> Result<Committed>,
    ) -> Result<Committed> {
        self.with_record_updates(Vec::new(), ops, ContentOrigin::Copied, commit)
    }

    fn with_record_updates(
        &self,
        expect: Vec<Expect>,
        ops: Vec<Op>,
        origin: ContentOrigin,
        commit: impl Fn(Vec<Expect>, Vec<Op>) -> Result<Committed>,
    ) -> Result<Committed> {
        if !self.is_enabled() {
            return commit(expect, ops);
        }

        // Set if the last attempt failed and a record has changed since the attempt read it. Only
        // then can a retry help, because the caller's own preconditions stay the same.
        let is_outdated = Cell::new(false);
        let attempt = || {
            is_outdated.set(false);
            let RecordUpdates {
                preconditions,
                records,
                incomplete_files,
                lease: _lease,
                ..
            } = self.collect_record_updates(&ops, origin)?;
            let outcome = commit(
                [&expect[..], &preconditions].concat(),
                [&ops[..], &records].concat(),
            );
            if outcome.is_err() {
                is_outdated.set(self.any_record_changed(&preconditions)?);
            }
            outcome.map(|committed| (committed, incomplete_files))
        };

        let (committed, incomplete_files) =
            retry_on_conflict(|_: &Error| is_outdated.get(), attempt)?;
        self.fetch_remainder(&incomplete_files);
        Ok(committed)
    }

    /// Returns true if any of the expected records has changed.
    fn any_record_changed(&self, preconditions: &[Expect]) -> Result<bool> {
        for expect in preconditions {
            if let Expect::Record(table, key, value) = expect
                && self.deps.catalog.record(*table, key)? != *value
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Computes the record updates that the new content in `ops` requires. Device-hosted content
    /// that was partly modified still references chunks that only devices have. The chunks that the
    /// modification added must stay on the server, so the server retains all chunks of such
    /// content.
    fn collect_record_updates(&self, ops: &[Op], origin: ContentOrigin) -> Result<RecordUpdates> {
        let lease = self.deps.chunks.lease();
        let mut updates = RecordUpdates {
            preconditions: Vec::new(),
            records: Vec::new(),
            incomplete_files: Vec::new(),
            lease,
            origin,
        };

        for op in ops {
            let (root, file, is_new) = match op {
                Op::Create { node, .. } => match &node.content {
                    NodeContent::File(root) => (root, node.id, true),
                    _ => continue,
                },
                Op::SetContent { node, root, .. } => (root, *node, false),
                _ => continue,
            };
            if root.size_bytes == 0 {
                continue;
            }

            // Allow cancellation only between files. Each scanned file adds a precondition.
            if !updates.preconditions.is_empty() {
                stop::check()?;
            }
            // Scanning the content can outlast the client's timeout. If the scan were canceled with
            // the request, every retry would start over and a large file could never be committed.
            stop::finish(|| self.add_record_updates(root, file, is_new, &mut updates))?;
        }
        Ok(updates)
    }

    /// Adds the preconditions and record updates needed to set the content of `file` to `root`.
    fn add_record_updates(
        &self,
        root: &ManifestRoot,
        file: NodeId,
        is_new: bool,
        updates: &mut RecordUpdates,
    ) -> Result<()> {
        let (hosted, expect) = HostedContent::read_with_precondition(&*self.deps.catalog, root)?;
        if hosted.is_none() && updates.origin == ContentOrigin::Copied {
            return Ok(());
        }
        updates.preconditions.push(expect);

        let record = match hosted {
            Some(hosted) => Some(self.updated_record(root, hosted)?),
            None => {
                let modified_file = if is_new { None } else { Some(file) };
                self.record_for_derived_content(root, modified_file, &updates.lease)?
            }
        };
        let Some(record) = record else { return Ok(()) };

        updates.records.push(record.to_op(root));
        if record.is_derived {
            // Record the fetch request in the same commit, so that a crash cannot lose it.
            updates.records.extend(self.remainder_request_op(file));
            updates.incomplete_files.push(file);
        }
        Ok(())
    }

    /// Returns the updated record for committed content whose host devices are already known.
    fn updated_record(&self, root: &ManifestRoot, hosted: HostedContent) -> Result<HostedContent> {
        let last_referenced_at = self.deps.clock.now();
        // If the content is fully local, always keep it: the user may have uploaded it, and may now
        // rely on the server to store it.
        let is_kept = hosted.keep == KeepHosted::Always || !self.is_incomplete(root)?;
        let keep = if is_kept {
            KeepHosted::Always
        } else {
            hosted.keep
        };
        Ok(HostedContent {
            last_referenced_at,
            is_committed: true,
            keep,
            ..hosted
        })
    }

    /// Creates the record for content that has none yet, or returns `None` if all its chunks are
    /// local. Chunks are missing if a device-hosted file was partly modified, so the record takes
    /// over the host devices of that file.
    ///
    /// `modified_file` is the file being modified, or `None` for a new file. `lease` protects any
    /// device-hosted chunks that the old and new content share.
    fn record_for_derived_content(
        &self,
        root: &ManifestRoot,
        modified_file: Option<NodeId>,
        lease: &Lease,
    ) -> Result<Option<HostedContent>> {
        // The file does not exist yet if the same commit creates it.
        let previous = modified_file.and_then(|id| self.deps.catalog.node(id).ok());
        let previous = previous.as_ref().and_then(Node::manifest_root);

        let mut pages = PageWalk::default();
        let mut shared_chunk_lease = None;
        if let Some(previous) = previous {
            if HostedContent::read(&*self.deps.catalog, previous)?.is_some() {
                // Shared chunks that are only cached could be evicted before the new content
                // references them.
                shared_chunk_lease = Some(lease);
            } else {
                self.skip_pages(previous, root, &mut pages);
            }
        }
        if !self.has_missing_chunks(root, pages, shared_chunk_lease, &|_| true)? {
            return Ok(None);
        }

        let hosted = match modified_file {
            Some(file) => self.newest_record(file)?,
            None => None,
        };
        let Some(hosted) = hosted else {
            let message = "the content refers to parts of a file that only a device has";
            return Err(Error::conflict(message).with_hint("copy the whole file first"));
        };
        Ok(Some(HostedContent {
            last_referenced_at: self.deps.clock.now(),
            is_committed: true,
            keep: KeepHosted::Always,
            is_derived: true,
            hash: None,
            ..hosted
        }))
    }

    /// Makes the walk `pages` skip the manifest pages that `root` may share with `previous`, which
    /// is fully local. This makes a small change to a large file about as cheap as a change to a
    /// small file.
    fn skip_pages(&self, previous: &ManifestRoot, root: &ManifestRoot, pages: &mut PageWalk) {
        for page in &previous.extents {
            pages.skip(page.id, previous.depth);
            let lists_pages = previous.depth >= 2;
            if !lists_pages || root.extents.contains(page) {
                continue;
            }

            // This page has changed, but most of the pages that it lists (about a thousand) have
            // probably not.
            if let Ok(body) = self.deps.chunks.get(&page.id)
                && let Ok(children) = manifest::decode_page(&body, page.len_bytes)
            {
                for child in children {
                    pages.skip(child.id, previous.depth - 1);
                }
            }
        }
    }
}

/// The updates that one commit makes to the records of device-hosted content.
struct RecordUpdates {
    /// Preconditions on the current values of the records.
    preconditions: Vec<Expect>,
    /// Operations that update the records.
    records: Vec<Op>,
    /// Files whose new content was derived from device-hosted content.
    incomplete_files: Vec<NodeId>,
    /// Protects chunks that the new content shares with device-hosted content.
    lease: Lease,
    origin: ContentOrigin,
}

/// Where the content of a commit comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ContentOrigin {
    /// The content may be new to this server.
    Unknown,
    /// A copy or restore, whose content this server already has or once had.
    Copied,
}
