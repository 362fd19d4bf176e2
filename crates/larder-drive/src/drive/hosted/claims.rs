//! Updates the record of device-hosted content in each commit that references the content, so that
//! garbage collection cannot delete the record concurrently.

use super::HostedContents;
use crate::retry_on_conflict;
use larder_core::{Error, KeepHosted, ManifestRoot, NodeContent, Result, stop};
use larder_store::catalog::HostedContent;
use larder_store::{Committed, Expect, Op};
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
        if !self.is_enabled() {
            return commit(expect, ops);
        }

        // Set if the last attempt failed and a record has changed since the attempt read it. Only
        // then can a retry help, because the caller's own preconditions stay the same.
        let is_outdated = Cell::new(false);
        let attempt = || {
            is_outdated.set(false);
            let (preconditions, records) = self.record_updates(&ops)?;
            let outcome = commit(
                [&expect[..], &preconditions].concat(),
                [&ops[..], &records].concat(),
            );
            if outcome.is_err() {
                is_outdated.set(self.any_record_changed(&preconditions)?);
            }
            outcome
        };
        retry_on_conflict(|_: &Error| is_outdated.get(), attempt)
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

    /// Returns the preconditions and record updates that the new content in `ops` requires.
    fn record_updates(&self, ops: &[Op]) -> Result<(Vec<Expect>, Vec<Op>)> {
        let mut preconditions = Vec::new();
        let mut records = Vec::new();
        for op in ops {
            let root = match op {
                Op::Create { node, .. } => match &node.content {
                    NodeContent::File(root) => root,
                    _ => continue,
                },
                Op::SetContent { root, .. } => root,
                _ => continue,
            };
            if root.size_bytes == 0 {
                continue;
            }

            let (hosted, expect) =
                HostedContent::read_with_precondition(&*self.deps.catalog, root)?;
            preconditions.push(expect);
            let Some(hosted) = hosted else { continue };

            // Allow cancellation only between files. Scanning a large file can outlast the client's
            // timeout, and every retry would then start over.
            if !records.is_empty() {
                stop::check()?;
            }
            let updated = stop::finish(|| self.updated_record(root, hosted))?;
            records.push(updated.to_op(root));
        }
        Ok((preconditions, records))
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
}
