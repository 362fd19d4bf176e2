//! Selective sync rules, which decide what a device shows, pins and fetches.
//!
//! Excluded nodes are hidden at the catalog level ([`FilteredCatalog`]), so no frontend can expose
//! them. Rules are versioned text. A device stores them in its own catalog, so they also apply
//! offline and after a restart.
//!
//! - `filtered_catalog` filters a catalog, and `match_cache` caches rule matches along a path.
//! - `path` computes the path of a node, and `rule_changes` finds the names affected by a rule
//!   change.
//! - `removed_folders` and `folder_move` let a device remove, trash or replace a folder whose
//!   excluded files have to stay on the server.
//!
//! See `docs/design/devices.md`.

mod filtered_catalog;
mod folder_move;
mod match_cache;
mod name_check;
mod path;
mod removed_folders;
mod rule_changes;

pub use filtered_catalog::FilteredCatalog;
pub use path::NodePath;
pub(crate) use removed_folders::RemovedFolders;

use larder_core::{DrivePath, Node, NodeId, NodeKind, Result};
use larder_device_proto::RulesRecord;
use larder_policy::selective_sync::{Decision, Placement, Rules};
use larder_store::catalog::record_keys::rules;
use larder_store::catalog::{RawTable, entries};
use larder_store::{Catalog, CatalogChange, DirEntry, Op};
use parking_lot::{Mutex, MutexGuard, RwLock};
use rule_changes::report_changes;
use std::collections::HashSet;
use std::sync::Arc;

/// Maximum number of names in one notification.
const MAX_NAMES_PER_NOTIFICATION: usize = 1000;

/// Holds the current rules of one device, which may change at any time. The rules give each path a
/// placement: pinned, on-demand or excluded.
pub struct Placements {
    current: RwLock<Arc<DeviceRules>>,
    /// Rule sets that were replaced since the last [`PlacementsUpdate`] that finished reporting its
    /// changes. The lock is held for the duration of an update.
    unreported: Mutex<Vec<Rules>>,
}

/// One version of the rules.
#[derive(Debug, Default)]
pub struct DeviceRules {
    /// The text, as the user wrote it.
    pub record: RulesRecord,
    /// The parsed rules.
    pub rules: Rules,
}

impl DeviceRules {
    /// Parses rules. An invalid pattern disables only its own rule. If this release cannot parse
    /// the text at all, `previous` stays in effect.
    fn parse(record: RulesRecord, previous: &Rules) -> Self {
        let parsed = record.text.parse::<Rules>().or_else(|error| {
            let rules = Rules::parse_stored(&record.text);
            if rules.is_ok() {
                tracing::warn!(%error, "a rule has an invalid pattern and matches nothing");
            }
            rules
        });
        let rules = parsed.unwrap_or_else(|error| {
            tracing::warn!(%error, "parsing the new rules failed; keeping the previous ones");
            previous.clone()
        });
        Self { record, rules }
    }

    /// Returns true if the rules may pin anything.
    pub fn has_pins(&self) -> bool {
        self.rules.may_pin_below(&DrivePath::default())
    }

    /// Returns the placement of a path.
    pub fn decide(&self, path: &DrivePath, kind: NodeKind) -> Decision {
        self.rules.placement(path, kind)
    }
}

/// A catalog node and all its descendants.
pub struct Subtree<'a> {
    /// The catalog.
    pub catalog: &'a dyn Catalog,
    /// The root of the subtree.
    pub root: Node,
    /// The path of the node.
    pub path: DrivePath,
}

impl Subtree<'_> {
    /// Calls `visit` for every visible non-folder node in the subtree, including the root if it is
    /// not a folder. Skips folders for which `should_descend` returns false.
    pub fn for_each_file(
        self,
        should_descend: impl Fn(&DrivePath) -> bool,
        mut visit: impl FnMut(&DrivePath, Node) -> Result<()>,
    ) -> Result<()> {
        if !self.root.is_folder() {
            return visit(&self.path, self.root);
        }
        let mut folders = vec![(self.root.id, self.path)];
        while let Some((folder, path)) = folders.pop() {
            if !should_descend(&path) {
                continue;
            }
            for entry in entries(self.catalog, folder) {
                let DirEntry { name, node } = entry?;
                let child_path = path.join(name);
                if node.is_folder() {
                    folders.push((node.id, child_path));
                } else {
                    visit(&child_path, node)?;
                }
            }
        }
        Ok(())
    }
}

impl Placements {
    /// Creates a rule set that stays in effect until it is updated.
    pub fn fixed(record: RulesRecord) -> Self {
        let current = RwLock::new(Arc::new(DeviceRules::parse(record, &Rules::default())));
        Self {
            current,
            unreported: Mutex::default(),
        }
    }

    /// Loads the rules that the device stored.
    ///
    /// # Errors
    /// Errors from the index; `Corrupt` if the record cannot be read.
    pub fn load(catalog: &dyn Catalog) -> Result<Self> {
        Ok(Self::fixed(RulesRecord::decode(
            catalog.record(RawTable::Rules, rules::LOCAL)?.as_deref(),
        )?))
    }

    /// Returns the current rules.
    pub fn current(&self) -> Arc<DeviceRules> {
        self.current.read().clone()
    }

    /// Returns the placement of a node at its current path in `catalog`.
    pub fn decide(&self, catalog: &dyn Catalog, node: &Node) -> Result<Decision> {
        let path = NodePath::for_node(catalog, node)?.into_path();
        Ok(self.current().decide(&path, node.kind))
    }

    /// Returns the rule behind a decision, as text for users.
    pub fn explain(&self, decision: Decision) -> String {
        let device_rules = self.current();
        if let Some(index) = decision.rule
            && let Some(rule) = device_rules.rules.rules().get(index)
        {
            return format!("rule {}: {rule}", index + 1);
        }
        "no rule: fetched on demand".to_owned()
    }

    /// Returns the files in the catalog `local_catalog` that are pinned under at least one of their
    /// names.
    pub fn pinned(&self, local_catalog: &dyn Catalog) -> Result<HashSet<NodeId>> {
        let device_rules = self.current();
        let mut pinned = HashSet::new();
        let whole_tree = Subtree {
            catalog: local_catalog,
            root: local_catalog.node(NodeId::ROOT)?,
            path: DrivePath::default(),
        };
        whole_tree.for_each_file(
            |path| device_rules.rules.may_pin_below(path),
            |at, node| {
                if device_rules.decide(at, node.kind).placement == Placement::Pinned {
                    pinned.insert(node.id);
                }
                Ok(())
            },
        )?;
        Ok(pinned)
    }

    /// Starts a rule update, waiting for any update in progress to finish.
    pub(crate) fn update(&self) -> PlacementsUpdate<'_> {
        PlacementsUpdate {
            placements: self,
            unreported: self.unreported.lock(),
        }
    }
}

/// A rule update in progress. Blocks other updates until dropped.
pub(crate) struct PlacementsUpdate<'a> {
    placements: &'a Placements,
    unreported: MutexGuard<'a, Vec<Rules>>,
}

impl PlacementsUpdate<'_> {
    /// Returns the operation that stores `record`, or `None` if these rules are already in effect.
    pub(crate) fn store_op(&self, record: &RulesRecord) -> Option<Op> {
        let is_new = self.placements.current().record != *record;
        is_new.then(|| Op::SetRecord {
            table: RawTable::Rules,
            key: rules::LOCAL.to_vec(),
            value: Some(record.encode()),
        })
    }

    /// Makes `record` the current rules.
    pub(crate) fn apply(&mut self, record: &RulesRecord) {
        let previous = self.placements.current();
        *self.placements.current.write() =
            Arc::new(DeviceRules::parse(record.clone(), &previous.rules));
        self.unreported.push(previous.rules.clone());
    }

    /// Calls `report` with the names that became visible or hidden. Only `local_catalog`, the
    /// catalog of names that the device already has, is searched, because clients cannot have seen
    /// any other names. Returns false if the rules have not changed.
    ///
    /// # Errors
    /// Catalog errors. After an error, the next update reports the names.
    pub(crate) fn report(
        &mut self,
        local_catalog: &dyn Catalog,
        mut report: impl FnMut(&[CatalogChange]),
    ) -> Result<bool> {
        if self.unreported.is_empty() {
            return Ok(false);
        }
        let device_rules = self.placements.current();
        let mut changes = Vec::new();
        for previous in &*self.unreported {
            report_changes(local_catalog, previous, &device_rules.rules, |change| {
                changes.push(change);
                if changes.len() >= MAX_NAMES_PER_NOTIFICATION {
                    report(&changes);
                    changes.clear();
                }
            })?;
        }
        report(&changes);
        self.unreported.clear();
        Ok(true)
    }
}
