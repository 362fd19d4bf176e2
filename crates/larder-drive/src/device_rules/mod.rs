//! Selective sync rules, which decide what a device shows, pins and fetches.
//!
//! Excluded nodes are hidden at the catalog level ([`FilteredCatalog`]), so no frontend can expose
//! them. Rules are versioned text. A device stores them in its own catalog, so they also apply
//! offline and after a restart.
//!
//! - `filtered_catalog` filters a catalog, and `match_cache` caches rule matches along a path.
//! - `path` computes the path of a node, and `rule_changes` finds the names affected by a rule
//!   change.
//! - `anchors` lets rules follow moved items, and `stored_rules` stores the result on a server.
//!   `moved_rules` lets rules follow an item into another project.
//! - `removed_folders`, `folder_move` and `carried` let a device remove or replace a folder whose
//!   excluded files have to stay on the server.
//!
//! See `docs/design/devices.md`.

mod anchors;
mod carried;
mod filtered_catalog;
mod folder_move;
mod match_cache;
mod moved_rules;
mod name_check;
mod path;
mod removed_folders;
mod rule_changes;
mod stored_rules;

pub use anchors::unmoved_rules;
pub use carried::was_carried;
pub use filtered_catalog::FilteredCatalog;
pub use moved_rules::{MoveMethod, MovedPath};
pub use path::NodePath;
pub(crate) use removed_folders::RemovedFolders;
pub use removed_folders::removal_time;
pub use stored_rules::StoredRules;

use crate::database;
use anchors::{Dependencies, follow};
use larder_core::{DrivePath, Name, Node, NodeId, NodeKind, Result};
use larder_device_proto::RulesRecord;
use larder_policy::selective_sync::{Decision, Placement, Rules, RulesChange};
use larder_store::catalog::record_keys::rules;
use larder_store::catalog::{RawTable, entries};
use larder_store::{Catalog, CatalogChange, DirEntry, Op};
use parking_lot::{Mutex, MutexGuard, RwLock};
use rule_changes::report_changes;
use std::collections::HashSet;
use std::sync::Arc;

/// Maximum number of names in one notification.
const MAX_NAMES_PER_NOTIFICATION: usize = 1000;
/// Maximum number of searches for the pinned files while their folders keep moving.
const MAX_PIN_SEARCHES: usize = 4;

/// Holds the current rules of one device, which may change at any time. The rules give each path a
/// placement: pinned, on-demand or excluded.
pub struct Placements {
    current: RwLock<Arc<DeviceRules>>,
    /// The device's unfiltered local catalog. `None` for rules that keep their paths.
    local_catalog: Option<Arc<dyn Catalog>>,
    /// What the paths in `current` depend on, or `None` if finding them has failed. The lock is
    /// held while `current` is replaced, and never during a request.
    dependencies: Mutex<Option<Dependencies>>,
    /// Rule sets that were replaced since the last [`PlacementsUpdate`] that finished reporting its
    /// changes. The lock is held for the duration of an update.
    unreported: Mutex<Vec<Rules>>,
}

/// One version of the rules.
#[derive(Debug, Default)]
pub struct DeviceRules {
    /// The rules as the server has sent them.
    pub record: RulesRecord,
    /// The text of `record`, with the paths that the items have on this device.
    pub text: String,
    /// The parsed `text`.
    pub rules: Rules,
}

impl DeviceRules {
    /// Parses rules. An invalid pattern disables only its own rule. If this release cannot parse
    /// the text at all, `previous` stays in effect.
    fn parse(record: RulesRecord, text: String, previous: &Rules) -> Self {
        let parsed = text.parse::<Rules>().or_else(|error| {
            let rules = Rules::parse_stored(&text);
            if rules.is_ok() {
                tracing::warn!(%error, "a rule has an invalid pattern and matches nothing");
            }
            rules
        });
        let rules = parsed.unwrap_or_else(|error| {
            tracing::warn!(%error, "parsing the new rules failed; keeping the previous ones");
            previous.clone()
        });
        Self {
            record,
            text,
            rules,
        }
    }

    /// Returns true if the rules may pin anything.
    pub fn has_pins(&self) -> bool {
        self.rules.may_pin_below(&DrivePath::default())
    }

    /// Returns the placement of a path.
    pub fn decide(&self, path: &DrivePath, kind: NodeKind) -> Decision {
        decide(&self.rules, path, kind)
    }
}

/// Returns the placement of a path. A database cannot be opened without its journals, so its pin
/// covers them too.
fn decide(rules: &Rules, path: &DrivePath, kind: NodeKind) -> Decision {
    let decision = rules.placement(path, kind);
    if kind == NodeKind::File
        && decision.is_shown()
        && let Some(journal) = path.names().last()
        && let Some(name) = database::of_journal(journal.as_bytes())
        && let (Ok(name), Some((folder, _))) = (Name::new(name), path.split())
    {
        let of_database = rules.placement(&folder.join(name), kind);
        if of_database.placement == Placement::Pinned {
            return of_database;
        }
    }
    decision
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
        let text = record.text.clone();
        let rules = DeviceRules::parse(record, text, &Rules::default());
        Self {
            current: RwLock::new(Arc::new(rules)),
            local_catalog: None,
            dependencies: Mutex::new(Some(Dependencies::default())),
            unreported: Mutex::default(),
        }
    }

    /// Loads the rules that the device stored. They follow their items in `local_catalog`.
    ///
    /// # Errors
    /// Errors from the index; `Corrupt` if the record cannot be read.
    pub fn load(local_catalog: Arc<dyn Catalog>) -> Result<Self> {
        let stored = local_catalog.record(RawTable::Rules, rules::LOCAL)?;
        let placements = Self {
            local_catalog: Some(local_catalog),
            ..Self::fixed(RulesRecord::default())
        };
        let record = RulesRecord::decode(stored.as_deref())?;
        placements.replace(&mut placements.dependencies.lock(), &record);
        Ok(placements)
    }

    /// Makes `record` the current rules, with the paths that their items have now. Returns the
    /// previous rules if they were different.
    fn replace(
        &self,
        dependencies: &mut Option<Dependencies>,
        record: &RulesRecord,
    ) -> Option<Rules> {
        let mut text = record.text.clone();
        if let Some(catalog) = &self.local_catalog {
            match follow(&**catalog, record, None) {
                Ok(followed) => {
                    text = followed.record.text;
                    *dependencies = Some(followed.dependencies);
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot update the paths in the rules");
                    *dependencies = None;
                }
            }
        }

        let previous = self.current();
        let has_changed = text != previous.text;
        if has_changed || *record != previous.record {
            let rules = DeviceRules::parse(record.clone(), text, &previous.rules);
            *self.current.write() = Arc::new(rules);
        }
        has_changed.then(|| previous.rules.clone())
    }

    /// Returns true if `change` is known to concern an item that a rule follows.
    pub fn is_affected_by(&self, change: &CatalogChange) -> bool {
        let dependencies = self.dependencies.lock();
        let known = dependencies.as_ref();
        known.is_some_and(|known| known.are_affected_by(std::slice::from_ref(change)))
    }

    /// Lets the rules follow the items that `changes` have moved. If any rule has moved, returns
    /// the names that may have become visible or hidden.
    pub(crate) fn follow(&self, changes: &[CatalogChange]) -> Option<Vec<CatalogChange>> {
        let catalog = self.local_catalog.as_deref()?;
        let mut dependencies = self.dependencies.lock();
        let known = dependencies.as_ref();
        if known.is_some_and(|known| !known.are_affected_by(changes)) {
            return None;
        }
        let previous = self.replace(&mut dependencies, &self.current().record)?;
        let current = self.current();
        drop(dependencies);

        let mut names = Vec::new();
        let reported = report_changes(catalog, &previous, &current.rules, |name| names.push(name));
        if let Err(error) = reported {
            tracing::warn!(%error, "mounts may show outdated names after a rule has moved");
        }
        Some(names)
    }

    /// Applies `change`, which uses this device's paths, to the server's `record`, and returns the
    /// new text. The paths differ while a rename has not been sent or received.
    ///
    /// # Errors
    /// Same as [`RulesChange::apply`]; errors from the index.
    pub fn edit(&self, record: &RulesRecord, change: &RulesChange) -> Result<String> {
        let Some(catalog) = &self.local_catalog else {
            return change.apply(&record.text);
        };
        let followed = follow(&**catalog, record, None)?;
        let edited = change.apply(&followed.record.text)?;
        if followed.previous_lines.is_empty() {
            return Ok(edited);
        }

        let mut text = String::new();
        for line in edited.lines() {
            let on_server = followed.previous_lines.get(line);
            text.extend([on_server.map_or(line, String::as_str), "\n"]);
        }
        Ok(text)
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
        let mut pinned = HashSet::new();
        let mut searched = None;
        for _ in 0..MAX_PIN_SEARCHES {
            // A move is visible a moment before the rules follow, and can happen during a search.
            // Either would let an eviction take the files of a pinned folder.
            let current = self.current();
            let text = follow(local_catalog, &current.record, None)?.record.text;
            let followed = Rules::parse_stored(&text).unwrap_or_else(|_| current.rules.clone());
            // The current rules count too, because they decide what the status calls pinned.
            let mut rules = vec![current.rules.clone(), followed];
            rules.dedup();
            if searched.as_ref() == Some(&rules) {
                break;
            }

            let whole_tree = Subtree {
                catalog: local_catalog,
                root: local_catalog.node(NodeId::ROOT)?,
                path: DrivePath::default(),
            };
            whole_tree.for_each_file(
                |path| rules.iter().any(|rules| rules.may_pin_below(path)),
                |at, node| {
                    let is_pinning =
                        |rules| decide(rules, at, node.kind).placement == Placement::Pinned;
                    if rules.iter().any(is_pinning) {
                        pinned.insert(node.id);
                    }
                    Ok(())
                },
            )?;
            searched = Some(rules);
        }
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
        let mut dependencies = self.placements.dependencies.lock();
        let previous = self.placements.replace(&mut dependencies, record);
        self.unreported.extend(previous);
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
