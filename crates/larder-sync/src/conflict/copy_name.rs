//! Claimed → rewritten: names for conflict copies, and the local names of nodes.

use crate::mirror::Mirror;
use larder_core::{Error, Name, Node, NodeId, Result, existing};
use larder_store::catalog::{Location, entries};

/// The most names that are tried for a conflict copy.
const NAMES_MAX: u32 = 1000;

impl Mirror {
    /// Returns a name that a node has here, or the last one that it had.
    pub(super) fn location_of(&self, node: &Node) -> Result<Location> {
        if let Some(name) = &node.name {
            return Ok((node.parent, name.clone()));
        }
        // The last name that it got at the server is gone, but it has another one.
        if let Some(Node { parent, name: Some(name), .. }) = self.kept_node(node.id)? {
            return Ok((parent, name));
        }
        if let Some(known) = existing(self.kept.names(node.id))?.and_then(|names| names.into_iter().next()) {
            return Ok(known);
        }
        // An earlier version of the program did not record it. That is rare enough to search the tree.
        let mut folders = vec![NodeId::ROOT];
        while let Some(folder) = folders.pop() {
            for entry in entries(&*self.kept, folder) {
                let entry = entry?;
                if entry.node.id == node.id {
                    return Ok((folder, entry.name));
                }
                folders.extend(entry.node.is_folder().then_some(entry.node.id));
            }
        }
        Ok((NodeId::ROOT, Name::new(node.id.to_string())?))
    }

    /// Returns a free name beside one that is taken: `name (label).ext`. The label says why.
    pub(super) fn beside(&self, (parent, name): &Location, label: &str) -> Result<Location> {
        for number in 1..=NAMES_MAX {
            let name = match number {
                1 => name.labelled(label)?,
                _ => name.labelled(&format!("{label} {number}"))?,
            };
            if existing(self.kept.lookup(*parent, &name))?.is_none() {
                return Ok((*parent, name));
            }
        }
        Err(Error::exists(format!("{NAMES_MAX} names for a copy of {name} are taken")))
    }
}
