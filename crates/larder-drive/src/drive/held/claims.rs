//! What a commit changes in the records of held contents: which devices have the chunks of its new contents.

use super::HeldContents;
use crate::retry_on_conflict;
use larder_core::{
    Error, ErrorKind, Head, KeepHeld, Node, NodeContent, NodeId, PageWalk, Result, manifest, stop,
};
use larder_store::catalog::HeldContent;
use larder_store::{Committed, Expect, Lease, Op};
use std::cell::Cell;

impl HeldContents {
    /// Calls `commit` with `expect` and `ops`, and with what these change in the records of held contents.
    /// Does so again if a device, or another commit, has changed these records in the meantime.
    pub(in crate::drive) fn with_holders(
        &self,
        expect: Vec<Expect>,
        ops: Vec<Op>,
        commit: impl Fn(Vec<Expect>, Vec<Op>) -> Result<Committed>,
    ) -> Result<Committed> {
        self.with_claims(expect, ops, false, commit)
    }

    /// Does the same for contents that files of this server have already, or had: those of copies and
    /// restores. Searches no content without a record, because all of it is here.
    pub(in crate::drive) fn with_holders_of_copies(
        &self,
        ops: Vec<Op>,
        commit: impl Fn(Vec<Expect>, Vec<Op>) -> Result<Committed>,
    ) -> Result<Committed> {
        self.with_claims(Vec::new(), ops, true, commit)
    }

    fn with_claims(
        &self,
        expect: Vec<Expect>,
        ops: Vec<Op>,
        are_copies: bool,
        commit: impl Fn(Vec<Expect>, Vec<Op>) -> Result<Committed>,
    ) -> Result<Committed> {
        if !self.any() {
            return commit(expect, ops);
        }
        let is_outdated = Cell::new(false);
        let attempt = || {
            is_outdated.set(false);
            let Claims { known, records, lacking, lease: _lease, .. } = self.claims_in(&ops, are_copies)?;
            let outcome = commit([&expect[..], &known].concat(), [&ops[..], &records].concat());
            is_outdated.set(outcome.is_err() && self.differs_from(&known)?);
            outcome.map(|committed| (committed, lacking))
        };
        let (committed, lacking) = retry_on_conflict(|_: &Error| is_outdated.get(), attempt)?;
        self.fetch_rest(&lacking);
        Ok(committed)
    }

    /// Returns true if one of these records has another value by now.
    fn differs_from(&self, known: &[Expect]) -> Result<bool> {
        for expect in known {
            if let Expect::Record(table, key, value) = expect
                && self.parts.catalog.record(*table, key)? != *value
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Finds the changes of the records that the new contents in `ops` require. A partly changed content
    /// still refers to chunks that only the devices have. Its new chunks must stay here, so all of its chunks
    /// are kept.
    fn claims_in(&self, ops: &[Op], are_copies: bool) -> Result<Claims> {
        let lease = self.parts.chunks.lease();
        let mut claims =
            Claims { known: Vec::new(), records: Vec::new(), lacking: Vec::new(), lease, are_copies };
        for op in ops {
            let (head, file, is_new) = match op {
                Op::Create { node, .. } => match &node.content {
                    NodeContent::File(head) => (head, node.id, true),
                    _ => continue,
                },
                Op::SetContent { node, head, .. } => (head, *node, false),
                _ => continue,
            };
            if head.size_bytes == 0 {
                continue;
            }
            if !claims.known.is_empty() {
                stop::check()?;
            }
            // This can take longer than a client waits. If it ended with the client, each repeated request
            // would begin again, and a long file would never be committed.
            stop::finish(|| self.claim(head, file, is_new, &mut claims))?;
        }
        Ok(claims)
    }

    /// Adds what a commit requires that gives `file` the content `head`.
    fn claim(&self, head: &Head, file: NodeId, is_new: bool, claims: &mut Claims) -> Result<()> {
        let (held, expect) = HeldContent::expected(&*self.parts.catalog, head)?;
        if held.is_none() && claims.are_copies {
            return Ok(());
        }
        claims.known.push(expect);
        let claimed = match held {
            Some(held) => Some(self.claimed(head, held)?),
            None => self.claimed_change(head, (!is_new).then_some(file), &claims.lease)?,
        };
        let Some(claimed) = claimed else { return Ok(()) };
        claims.records.push(claimed.store(head));
        if claimed.is_made {
            // In the same commit, so that a crash before the request does not prevent it.
            claims.records.extend(self.rest_request(file));
            claims.lacking.push(file);
        }
        Ok(())
    }

    /// Returns the record of a content whose holders are known, after a commit to it.
    fn claimed(&self, head: &Head, held: HeldContent) -> Result<HeldContent> {
        let at = self.parts.clock.now();
        // A user who commits to a complete content may have sent it, and then relies on this server.
        let is_kept = held.keep == KeepHeld::Always || !self.lacks(head)?;
        let keep = if is_kept { KeepHeld::Always } else { held.keep };
        Ok(HeldContent { at, is_committed: true, keep, ..held })
    }

    /// Returns the record of a content without known holders, if it needs one. `before` is the file that gets
    /// it; `None` for a new one. If both contents of the file share held chunks, `lease` protects them.
    fn claimed_change(
        &self,
        head: &Head,
        before: Option<NodeId>,
        lease: &Lease,
    ) -> Result<Option<HeldContent>> {
        // There is none if the same commit creates the file.
        let former = before.and_then(|id| self.parts.catalog.node(id).ok());
        let former = former.as_ref().and_then(Node::head);
        let mut pages = PageWalk::default();
        let mut shared = None;
        if let Some(former) = former {
            if HeldContent::read(&*self.parts.catalog, former)?.is_some() {
                // Cached chunks that both contents share could be deleted until this one refers to them.
                shared = Some(lease);
            } else {
                self.skip_pages(former, head, &mut pages);
            }
        }
        if !self.lacks_any(head, pages, shared, &|_| true)? {
            return Ok(None);
        }
        let held = before.map_or(Ok(None), |before| self.newest_in(before))?;
        let held = held.ok_or_else(|| {
            let what = "the content refers to parts of a file that only a device has";
            Error::new(ErrorKind::Conflict, what).advise("copy the whole file first")
        })?;
        let keep = KeepHeld::Always;
        let at = self.parts.clock.now();
        Ok(Some(HeldContent { at, is_committed: true, keep, is_made: true, hash: None, ..held }))
    }

    /// Leaves out the pages that `head` may share with `former`, a content of which everything is here. So a
    /// small change of a large file takes about as long as one of a small file.
    fn skip_pages(&self, former: &Head, head: &Head, pages: &mut PageWalk) {
        for page in &former.extents {
            pages.skip(page.id, former.depth);
            if former.depth < 2 || head.extents.contains(page) {
                continue;
            }
            // Each of these covers a thousand others.
            let body = self.parts.chunks.get(&page.id).ok();
            let below = body.and_then(|body| manifest::decode_page(&body, page.len_bytes).ok());
            below.iter().flatten().for_each(|page| pages.skip(page.id, former.depth - 1));
        }
    }
}

/// The changes of a commit to the records of held contents.
struct Claims {
    /// The present records of its contents.
    known: Vec<Expect>,
    /// The operations that change them.
    records: Vec<Op>,
    /// The files whose contents were made from held ones.
    lacking: Vec<NodeId>,
    /// Protects chunks that its contents share with held ones.
    lease: Lease,
    /// Files of this server have its contents already, or had them.
    are_copies: bool,
}
