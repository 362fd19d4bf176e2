//! Checks the preconditions of a commit.

use super::txn::Txn;
use super::{keys, versioned_records};
use crate::catalog::{Commit, Expect, MAX_RECORD_EXPECTS, MAX_RECORD_OPS, Op};
use larder_core::{Error, Result};

/// Checks that `commit` is within the limits for versioned records, and that it expects a record to
/// be absent only if it also puts that record.
///
/// # Errors
/// `Invalid`.
pub(super) fn validate(commit: &Commit) -> Result<()> {
    let record_op_count = commit
        .ops
        .iter()
        .filter(|op| matches!(op, Op::Put(_) | Op::Remove { .. }))
        .count();
    let expects_record = commit
        .preconditions
        .iter()
        .any(|expect| matches!(expect, Expect::RecordVersion { .. }));
    if record_op_count == 0 && !expects_record {
        return Ok(());
    }

    if record_op_count > MAX_RECORD_OPS || commit.preconditions.len() > MAX_RECORD_EXPECTS {
        return Err(Error::invalid(format!(
            "commit changes more than {MAX_RECORD_OPS} records, or has more than \
             {MAX_RECORD_EXPECTS} preconditions"
        )));
    }

    for expect in &commit.preconditions {
        let Expect::RecordVersion {
            table,
            key,
            version: None,
        } = expect
        else {
            continue;
        };
        let is_put = commit
            .ops
            .iter()
            .any(|op| matches!(op, Op::Put(new) if new.table == *table && new.key == *key));
        if !is_put {
            return Err(Error::invalid(format!(
                "commit expects a record in {table:?} to be absent, but does not put it"
            )));
        }
    }
    Ok(())
}

/// Checks a precondition before the first operation.
///
/// # Errors
/// `Conflict` if it does not hold; errors from the index.
pub(super) fn check(txn: &mut Txn<'_>, expect: &Expect) -> Result<()> {
    let holds = match expect {
        Expect::Version(id, version) => txn
            .find_node(*id)?
            .is_some_and(|node| node.version == *version),
        // `is_taken` caches that the name is free, for the operation that is about to use it.
        Expect::Name(parent, name, None) => !txn.is_taken(*parent, name)?,
        Expect::Name(parent, name, node) => txn.entry(*parent, name)? == *node,
        Expect::Content(id, root) => txn
            .find_node(*id)?
            .is_some_and(|node| node.manifest_root() == Some(root)),
        Expect::ContentUnlessDeleted(id, root) => match txn.find_node(*id)? {
            Some(node) => node.manifest_root() == Some(root) || !txn.is_visible(*id)?,
            None => true,
        },
        Expect::DeletedOrAt(id, (parent, name)) => {
            txn.entry(*parent, name)? == Some(*id) || !txn.is_visible(*id)?
        }
        Expect::Alive(id) => txn.is_visible(*id)?,
        Expect::Record(table, key, value) => txn.read(&keys::record(*table, key))? == *value,
        Expect::RecordVersion {
            table,
            key,
            version,
        } => versioned_records::record_version(txn, *table, key)? == *version,
        // These preconditions depend on the commit's operations, so they are checked in the `quota`
        // and `locks` modules.
        Expect::WithinQuota(_) | Expect::Unlocked(_) => true,
    };

    if holds {
        Ok(())
    } else {
        Err(Error::conflict("changed since it was read"))
    }
}
