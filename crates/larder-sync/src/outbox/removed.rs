//! Finds the files and folders that the outbox removes, and cancels their creation and their edits
//! whether or not those entries are claimed.

use super::{MirrorStore, dirty, file_removal, queue};
use larder_core::{ManifestRoot, NodeId, OutboxStep, Result};
use larder_store::kv_catalog::Txn;
use std::collections::HashMap;

/// A node that the outbox removes.
pub(crate) struct RemovedNode {
    pub(crate) id: NodeId,
    /// The numbers of the entries that change nothing but this node. The removal is the last.
    pub(crate) numbers: Vec<u64>,
    /// True if one of those entries creates the node.
    pub(crate) is_new: bool,
    /// True if one of those entries replaces the node's content.
    pub(crate) is_edited: bool,
}

impl MirrorStore {
    /// Returns these nodes in the order of their removal, which puts a folder after its contents.
    pub(crate) fn removed_nodes(&self) -> Result<Vec<RemovedNode>> {
        let mut changed = HashMap::new();
        let mut removed = Vec::new();
        for entry in self.entries() {
            let entry = entry?;
            let [step] = &entry.steps[..] else { continue };
            let id = match step {
                OutboxStep::Unlink { node, .. }
                | OutboxStep::Rename {
                    node, over: None, ..
                } => Some(*node),
                _ => step.subject(),
            };
            let Some(id) = id else { continue };

            let node = changed.entry(id).or_insert_with(|| RemovedNode {
                id,
                numbers: Vec::new(),
                is_new: false,
                is_edited: false,
            });
            node.numbers.push(entry.number);
            match step {
                OutboxStep::Create { .. } => node.is_new = true,
                OutboxStep::Content { .. } => node.is_edited = true,
                OutboxStep::Unlink { .. } => removed.extend(changed.remove(&id)),
                _ => {}
            }
        }
        Ok(removed)
    }
}

impl RemovedNode {
    /// Cancels the node's entries, unless another entry needs the node. The server must not have it.
    pub(crate) fn cancel_creation(&self, txn: &mut Txn<'_>) -> Result<()> {
        let mut entries = Vec::new();
        for number in self.numbers.iter().rev() {
            entries.extend(queue::get_entry(txn, *number)?);
        }
        let flag = dirty::node_flag(txn, self.id)?;
        if flag.is_some_and(|flag| flag.count as usize == entries.len()) {
            file_removal::cancel_creation(txn, entries)?;
        }
        Ok(())
    }

    /// Cancels the file's edits. The removal then expects the content from before them, or the edit
    /// that is `on_server`, so that it still spares a version from someone else.
    pub(crate) fn cancel_edits(
        &self,
        txn: &mut Txn<'_>,
        on_server: Option<&ManifestRoot>,
    ) -> Result<()> {
        let mut expected = None;
        for number in &self.numbers {
            let Some(mut entry) = queue::get_entry(txn, *number)? else {
                continue;
            };
            match &mut entry.steps[..] {
                [OutboxStep::Content { was, head, .. }] => {
                    if on_server == Some(&*head) {
                        expected = Some(head.clone());
                    } else if expected.is_none() {
                        expected.clone_from(was);
                    }
                    queue::dequeue(txn, entry)?;
                }
                [OutboxStep::Unlink { was, .. }] if was.is_some() && expected.is_some() => {
                    was.clone_from(&expected);
                    queue::save_entry(txn, &entry)?;
                }
                _ => {}
            }
        }
        file_removal::record_unsent_removal(txn, self.id, expected.as_ref())
    }
}
