//! The rules of a device, which decide what parts of a drive it shows, keeps and fetches.
//!
//! Excluded nodes are hidden at the catalog ([`FilteredCatalog`]), so that no door can show them. Rules are
//! text with a version. A device stores them in its own catalog, so that they apply without its server and
//! after a restart.
//!
//! - `filtered_catalog` filters a catalog; `match_cache` caches how the rules match along a path.
//! - `path` finds the path of a node; `rule_changes` finds the names that a change of the rules affects.
//!
//! See `docs/design/devices.md`.

mod filtered_catalog;
mod match_cache;
mod name_check;
mod path;
mod rule_changes;

pub use filtered_catalog::FilteredCatalog;
pub use path::NodePath;

use larder_core::{DrivePath, Node, NodeId, NodeKind, Result};
use larder_policy::rules::{Decision, Placement, Rules};
use larder_protocol::RulesRecord;
use larder_store::catalog::record_keys::rules;
use larder_store::catalog::{RawTable, entries};
use larder_store::{Catalog, CatalogChange, DirEntry, Op};
use parking_lot::{Mutex, MutexGuard, RwLock};
use rule_changes::report_changes;
use std::collections::HashSet;
use std::sync::Arc;

/// Maximum number of names in one notification.
const NOTIFIED_MAX: usize = 1000;

/// The rules of one device, which may change at any time.
pub struct Placements {
    current: RwLock<Arc<DeviceRules>>,
    /// The former rules since the last [`Update`] that reported all names. Its lock is held during an update.
    former: Mutex<Vec<Rules>>,
}

/// One version of the rules.
#[derive(Debug, Default)]
pub struct DeviceRules {
    /// The text, as the user wrote it.
    pub ruled: RulesRecord,
    /// The parsed rules.
    pub rules: Rules,
}

impl DeviceRules {
    /// Parses rules. An invalid pattern disables only its own rule. If this release does not understand the
    /// text at all, `before` stays in force.
    fn read(ruled: RulesRecord, before: &Rules) -> Self {
        let parsed = ruled.text.parse::<Rules>().or_else(|error| {
            let rules = Rules::parse_stored(&ruled.text);
            if rules.is_ok() {
                tracing::warn!(%error, "a rule has an invalid pattern and matches nothing");
            }
            rules
        });
        let rules = parsed.unwrap_or_else(|error| {
            tracing::warn!(%error, "parsing the new rules failed; keeping the previous ones");
            before.clone()
        });
        Self { ruled, rules }
    }

    /// Returns the placement of a path.
    pub fn decide(&self, path: &DrivePath, kind: NodeKind) -> Decision {
        self.rules.placement(path, kind)
    }
}

/// A node of a catalog, with everything below it.
pub struct Subtree<'a> {
    /// The catalog.
    pub catalog: &'a dyn Catalog,
    /// The node.
    pub top: Node,
    /// The path of the node.
    pub path: DrivePath,
}

impl Subtree<'_> {
    /// Calls `visit` for the node if it is not a folder; otherwise for every node below it that is not a
    /// folder and that the catalog shows. Skips folders for which `opens` returns false.
    pub fn each(
        self,
        opens: impl Fn(&DrivePath) -> bool,
        mut visit: impl FnMut(&DrivePath, Node) -> Result<()>,
    ) -> Result<()> {
        if !self.top.is_folder() {
            return visit(&self.path, self.top);
        }
        let mut folders = vec![(self.top.id, self.path)];
        while let Some((folder, path)) = folders.pop() {
            if !opens(&path) {
                continue;
            }
            for entry in entries(self.catalog, folder) {
                let DirEntry { name, node } = entry?;
                let at = path.join(name);
                if node.is_folder() {
                    folders.push((node.id, at));
                } else {
                    visit(&at, node)?;
                }
            }
        }
        Ok(())
    }
}

impl Placements {
    /// Creates rules that are in force until others are adopted.
    pub fn fixed(ruled: RulesRecord) -> Self {
        let current = RwLock::new(Arc::new(DeviceRules::read(ruled, &Rules::default())));
        Self { current, former: Mutex::default() }
    }

    /// Loads the rules that the device stored.
    ///
    /// # Errors
    /// Errors from the index; `Corrupt` if the record cannot be read.
    pub fn load(catalog: &dyn Catalog) -> Result<Self> {
        Ok(Self::fixed(RulesRecord::decode(catalog.record(RawTable::Rules, rules::OWN)?.as_deref())?))
    }

    /// Returns the present rules.
    pub fn current(&self) -> Arc<DeviceRules> {
        self.current.read().clone()
    }

    /// Returns the placement of a node at its present path in `catalog`.
    pub fn decide(&self, catalog: &dyn Catalog, node: &Node) -> Result<Decision> {
        let path = NodePath::find(catalog, node)?.path();
        Ok(self.current().decide(&path, node.kind))
    }

    /// Returns the rule behind a decision, as text for users.
    pub fn why(&self, decision: Decision) -> String {
        let device_rules = self.current();
        let rule = decision.rule.and_then(|at| Some((at, device_rules.rules.rules().get(at)?)));
        rule.map_or_else(
            || "no rule: fetched when it is opened".to_owned(),
            |(at, rule)| format!("rule {}: {rule}", at + 1),
        )
    }

    /// Returns the files in `known` of which at least one name is pinned.
    pub fn pinned(&self, known: &dyn Catalog) -> Result<HashSet<NodeId>> {
        let device_rules = self.current();
        let mut pinned = HashSet::new();
        let all = Subtree { catalog: known, top: known.node(NodeId::ROOT)?, path: DrivePath::default() };
        all.each(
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

    /// Begins an update of the rules. Waits for the present one, if there is one.
    pub(crate) fn update(&self) -> Update<'_> {
        Update { placements: self, former: self.former.lock() }
    }
}

/// An update of the rules. No other one begins until it is dropped.
pub(crate) struct Update<'a> {
    placements: &'a Placements,
    former: MutexGuard<'a, Vec<Rules>>,
}

impl Update<'_> {
    /// Returns the operation that stores `ruled`; `None` if these rules are already in force.
    pub(crate) fn record(&self, ruled: &RulesRecord) -> Option<Op> {
        let is_new = self.placements.current().ruled != *ruled;
        is_new.then(|| Op::SetRecord {
            table: RawTable::Rules,
            key: rules::OWN.to_vec(),
            value: Some(ruled.encode()),
        })
    }

    /// Puts `ruled` into force.
    pub(crate) fn apply(&mut self, ruled: &RulesRecord) {
        let before = self.placements.current();
        *self.placements.current.write() = Arc::new(DeviceRules::read(ruled.clone(), &before.rules));
        self.former.push(before.rules.clone());
    }

    /// Passes the names that appear or disappear to `report`, among those in `known`: no client has seen any
    /// others. Returns false if the rules have not changed.
    ///
    /// # Errors
    /// Errors from the catalog. Then the next update reports the names.
    pub(crate) fn report(
        &mut self,
        known: &dyn Catalog,
        mut report: impl FnMut(&[CatalogChange]),
    ) -> Result<bool> {
        if self.former.is_empty() {
            return Ok(false);
        }
        let device_rules = self.placements.current();
        let mut changes = Vec::new();
        for was in &*self.former {
            report_changes(known, was, &device_rules.rules, |change| {
                changes.push(change);
                if changes.len() >= NOTIFIED_MAX {
                    report(&changes);
                    changes.clear();
                }
            })?;
        }
        report(&changes);
        self.former.clear();
        Ok(true)
    }
}
