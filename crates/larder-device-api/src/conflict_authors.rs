//! Adds the authors of both versions to the conflict records that devices send.
//!
//! Only the server knows who wrote the other version. Whatever a device claims is overwritten, so
//! that no member can attribute a version to someone else.

use larder_core::{NodeId, OutboxEntry, OutboxStep, Result, existing, stop};
use larder_drive::conflict::{CONFLICT_XATTR, ConflictAuthors, ConflictKind, SharedConflict};
use larder_drive::{Actor, Drive};
use larder_store::catalog::Author;
use std::collections::HashMap;

/// Completes the conflict records in `entries`, which `actor` is about to commit.
pub(crate) fn add_authors(drive: &Drive, actor: &Actor, entries: &mut [OutboxEntry]) -> Result<()> {
    let mut steps: Vec<_> = entries
        .iter_mut()
        .flat_map(|entry| &mut entry.steps)
        .collect();
    if !steps.iter_mut().any(|step| !records(step).is_empty()) {
        return Ok(());
    }

    let sender = Author {
        user: Some(actor.user.clone()),
        device: actor.device.clone(),
    };
    let mut known = HashMap::new();
    for step in steps {
        let Some(node) = written_node(step) else {
            continue;
        };
        // The history does not have the earlier steps of this request yet.
        if step.manifest_root().is_some() {
            known.insert(node, sender.clone());
        }

        for value in records(step) {
            stop::check()?;
            let Some(mut shared) = SharedConflict::from_xattr(node, value) else {
                continue;
            };
            let mut author = |id| {
                // A damaged history must not keep a conflict from being listed.
                let find = || stored_author(drive, id).unwrap_or_default();
                known.entry(id).or_insert_with(find).clone()
            };
            let (file, copy) = match shared.conflict.kind {
                ConflictKind::BothKept { theirs } => (author(theirs), author(node)),
                ConflictKind::Recovered { .. } => (Author::default(), author(node)),
                // A file outlives its deletion because of the sender's edit or move.
                ConflictKind::Deleted { .. } if is_file(drive, node) => {
                    (sender.clone(), Author::default())
                }
                ConflictKind::Deleted { .. } => (author(node), Author::default()),
            };
            shared.authors = ConflictAuthors { file, copy };
            *value = shared.encode();
        }
    }
    Ok(())
}

/// Returns the values that `step` gives to the attribute [`CONFLICT_XATTR`].
fn records(step: &mut OutboxStep) -> Vec<&mut Vec<u8>> {
    match step {
        OutboxStep::Xattr {
            name,
            value: Some(value),
            ..
        } if name == CONFLICT_XATTR => vec![value],
        OutboxStep::Create { node, .. } => node
            .xattrs
            .iter_mut()
            .filter(|(name, _)| name == CONFLICT_XATTR)
            .map(|(_, value)| value)
            .collect(),
        _ => Vec::new(),
    }
}

fn written_node(step: &OutboxStep) -> Option<NodeId> {
    match step {
        OutboxStep::Create { node, .. } => Some(node.node.id),
        OutboxStep::Content { node, .. } | OutboxStep::Xattr { node, .. } => Some(*node),
        _ => None,
    }
}

/// Returns who wrote a file. A folder has no single author.
fn stored_author(drive: &Drive, id: NodeId) -> Result<Author> {
    match existing(drive.catalog().node(id))? {
        Some(node) if node.is_file() => drive.history().content_author(&node),
        _ => Ok(Author::default()),
    }
}

fn is_file(drive: &Drive, id: NodeId) -> bool {
    drive.catalog().node(id).is_ok_and(|node| node.is_file())
}
