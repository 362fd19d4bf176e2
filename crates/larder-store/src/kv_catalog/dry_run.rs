//! Finds out which step of a device's entry fails, and why, in a transaction that is discarded.

use super::expect;
use super::txn::Txn;
use crate::catalog::{Expect, steps_to_ops};
use larder_core::{ErrorKind, FailedStep, Node, NodeId, OutboxStep, Result, StepFailure};
use std::collections::HashSet;

/// Implements [`Catalog::find_failed_step`](crate::Catalog::find_failed_step).
pub(super) fn find_failed_step(
    txn: &mut Txn<'_>,
    steps: &[OutboxStep],
) -> Result<Option<FailedStep>> {
    let converted = steps_to_ops(steps, &mut HashSet::new());
    for (index, (preconditions, _)) in converted.iter().enumerate() {
        for precondition in preconditions {
            let reason = match (expect::check(txn, precondition), precondition) {
                (Ok(()), _) => continue,
                (Err(error), _) if error.kind() != ErrorKind::Conflict => return Err(error),
                (Err(_), Expect::Alive(_)) => StepFailure::Missing,
                (Err(_), _) => StepFailure::Changed,
            };
            return Ok(Some(FailedStep { index, reason }));
        }
    }

    for (index, (_, ops)) in converted.into_iter().enumerate() {
        if let Some(reason) = check_history(txn, &steps[index], steps)? {
            return Ok(Some(FailedStep { index, reason }));
        }
        if let Err(error) = ops.into_iter().try_for_each(|op| txn.apply(op)) {
            let reason = match error.kind() {
                ErrorKind::Exists => StepFailure::Changed,
                _ => StepFailure::Other,
            };
            return Ok(Some(FailedStep { index, reason }));
        }
    }
    Ok(None)
}

/// Checks that the history has the node that `step` undeletes, and lacks the node that it creates.
/// `steps` is the whole entry.
fn check_history(
    txn: &Txn<'_>,
    step: &OutboxStep,
    steps: &[OutboxStep],
) -> Result<Option<StepFailure>> {
    match step {
        OutboxStep::Undelete { node, .. } | OutboxStep::UndeleteEmpty { node, .. } => {
            let writes_it =
                |step: &OutboxStep| step.subject() == Some(*node) && step.manifest_root().is_some();
            let lacks_content = txn.is_thinned(*node)? && !steps.iter().any(writes_it);
            let is_purged = lacks_content || find_unpurged(txn, *node)?.is_none();
            Ok(is_purged.then_some(StepFailure::Purged))
        }
        OutboxStep::Create { node: created, .. } => {
            let Some(stored) = find_unpurged(txn, created.node.id)? else {
                return Ok(None);
            };
            // A server that was restored from a backup may have given the id to another node.
            let is_same = (stored.kind, stored.btime) == (created.node.kind, created.node.btime);
            let is_deleted = is_same && !txn.is_visible(stored.id)?;
            Ok(is_deleted.then_some(StepFailure::Deleted))
        }
        _ => Ok(None),
    }
}

/// Returns a node that is in the tree or in the history.
fn find_unpurged(txn: &Txn<'_>, id: NodeId) -> Result<Option<Node>> {
    match txn.find_node(id)? {
        Some(node) if !txn.is_purged(&node)? => Ok(Some(node)),
        _ => Ok(None),
    }
}
