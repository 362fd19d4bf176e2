//! Checks the preconditions of a commit.

use super::txn::Txn;
use super::{keys, versioned_records};
use crate::catalog::{Commit, Expect, Op, RECORD_EXPECTS_MAX, RECORD_OPS_MAX};
use larder_core::{Error, Result};

/// Checks that `commit` is within the limits for versioned records, and expects the absence of such
/// records only where it puts them.
///
/// # Errors
/// `Invalid`.
pub(super) fn check_form(commit: &Commit) -> Result<()> {
    let records = commit.ops.iter().filter(|op| matches!(op, Op::Put(_) | Op::Remove { .. })).count();
    if records == 0 && !commit.expect.iter().any(|expect| matches!(expect, Expect::Stored { .. })) {
        return Ok(());
    }
    if records > RECORD_OPS_MAX || commit.expect.len() > RECORD_EXPECTS_MAX {
        return Err(Error::invalid(format!(
            "commit changes more than {RECORD_OPS_MAX} records, or has more than {RECORD_EXPECTS_MAX} \
             preconditions"
        )));
    }
    for expect in &commit.expect {
        let Expect::Stored { table, key, version: None } = expect else { continue };
        if !commit.ops.iter().any(|op| matches!(op, Op::Put(new) if new.table == *table && new.key == *key)) {
            return Err(Error::invalid(format!(
                "commit expects no record in {table:?}, and does not add it"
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
        Expect::Version(id, version) => txn.node_if(*id)?.is_some_and(|node| node.version == *version),
        // This remembers a free name for the operation that is going to take it.
        Expect::Name(parent, name, None) => !txn.is_taken(*parent, name)?,
        Expect::Name(parent, name, node) => txn.entry(*parent, name)? == *node,
        Expect::Content(id, head) => txn.node_if(*id)?.is_some_and(|node| node.head() == Some(head)),
        Expect::Alive(id) => txn.is_shown(*id)?,
        Expect::Record(table, key, value) => txn.read(&keys::record(*table, key))? == *value,
        Expect::Stored { table, key, version } => {
            versioned_records::record_version(txn, *table, key)? == *version
        }
        // These depend on the operations: see `quota` and `locks`.
        Expect::Fits(_) | Expect::Unlocked(_) => true,
    };
    if holds { Ok(()) } else { Err(Error::conflict("changed since it was read")) }
}
