//! Finds the files and folders that the outbox both creates and removes, and cancels their entries
//! whether or not those are claimed.

use super::{MirrorStore, dirty, file_removal, queue};
use larder_core::{NodeId, OutboxStep, Result};
use larder_store::kv_catalog::Txn;
use std::collections::HashMap;

/// A node that the outbox creates and removes.
pub(crate) struct ShortLivedNode {
    pub(crate) id: NodeId,
    /// The numbers of the entries that change nothing but this node.
    numbers: Vec<u64>,
}

impl MirrorStore {
    /// Returns these nodes in the order of their removal, which puts a folder after its contents.
    pub(crate) fn short_lived_nodes(&self) -> Result<Vec<ShortLivedNode>> {
        let mut created: HashMap<NodeId, Vec<u64>> = HashMap::new();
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

            if matches!(step, OutboxStep::Create { .. }) {
                created.insert(id, Vec::new());
            }
            if let Some(numbers) = created.get_mut(&id) {
                numbers.push(entry.number);
            }
            if matches!(step, OutboxStep::Unlink { .. })
                && let Some(numbers) = created.remove(&id)
            {
                removed.push(ShortLivedNode { id, numbers });
            }
        }
        Ok(removed)
    }
}

impl ShortLivedNode {
    /// Cancels the node's entries, unless another entry needs the node. The server must not have it.
    pub(crate) fn cancel(&self, txn: &mut Txn<'_>) -> Result<()> {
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
}
