//! Applies a device's selective sync rules to the paths of a synced or published folder.

use super::entry::is_known_id;
use super::location::RemotePaths;
use super::root::LocalRoot;
use larder_core::{DrivePath, Name, NodeKind, Result};
use larder_device_proto::RulesRecord;
use larder_drive::unmoved_rules;
use larder_policy::folder_sync::{ItemId, TreePath};
use larder_policy::selective_sync::{Placement, Rule, Rules};
use rustix::fs::FileType;
use std::collections::BTreeSet;

/// A device's rules, and the path of a local folder in its project. The default hides nothing.
#[derive(Default, PartialEq, Eq)]
pub(crate) struct Selection {
    /// The current rules, and the rules before any of them moved, each with a path of the folder.
    /// Any of them can hide an item.
    rule_sets: Vec<(Rules, DrivePath)>,
}

impl Selection {
    pub(crate) fn new(record: &RulesRecord, folder: &DrivePath) -> Result<Self> {
        let mut rule_sets = vec![
            Rules::parse_stored(&record.text)?,
            Rules::parse_stored(&unmoved_rules(record))?,
        ];
        rule_sets.dedup();
        rule_sets.retain(|rules| rules.for_folder(folder).may_hide());
        let rule_sets = rule_sets.into_iter().map(|rules| (rules, folder.clone()));
        Ok(Self {
            rule_sets: rule_sets.collect(),
        })
    }

    /// Like [`Selection::new`], but also hides what the rules would hide at a former path. Rules
    /// that hide a former path as a whole do not count, so that a folder can leave an excluded one.
    pub(super) fn at_paths(record: &RulesRecord, paths: &RemotePaths) -> Result<Self> {
        let current = paths.current();
        let mut selection = Self::new(record, &current)?;
        for path in paths.0.iter().filter(|path| **path != current) {
            for (rules, path) in Self::new(record, path)?.rule_sets {
                selection.rule_sets.push((showing(rules, &path)?, path));
            }
        }
        Ok(selection)
    }

    /// Returns true if the rules cannot hide anything in the folder.
    pub(crate) fn is_empty(&self) -> bool {
        self.rule_sets.is_empty()
    }

    /// Returns true if the rules hide `path`, which is relative to the folder.
    pub(crate) fn hides(&self, path: &[u8], is_folder: bool) -> bool {
        if self.is_empty() {
            return false;
        }
        let Ok(relative) = DrivePath::parse(path) else {
            return false;
        };

        let kind = if is_folder {
            NodeKind::Folder
        } else {
            NodeKind::File
        };
        self.rule_sets.iter().any(|(rules, folder)| {
            let in_project = DrivePath::from([folder.names(), relative.names()].concat());
            !rules.placement(&in_project, kind).is_shown()
        })
    }

    /// Returns a rule of `record` that has followed its item to a path in `folder` that stays
    /// hidden, because no move may widen what is uploaded.
    pub(super) fn ineffective_rule(
        &self,
        record: &RulesRecord,
        folder: &DrivePath,
    ) -> Option<Rule> {
        let rules = Rules::parse_stored(&record.text).ok()?;
        for (index, line) in record.text.lines().enumerate() {
            let anchor = record.anchors.get(&index);
            if anchor.is_some_and(|anchor| anchor.original.is_some())
                && let Ok(rule) = line.trim().parse::<Rule>()
                && let Some(path) = rule.pattern.literal_path()
                && rules.placement(&path, NodeKind::Folder).is_shown()
                && rule.placement != Placement::Excluded
                && let Some(relative) = relative_path(&path, folder)
                && self.hides(&relative, true)
            {
                return Some(rule);
            }
        }
        None
    }

    /// Returns the paths in the folder that an exclusion without wildcards names.
    pub(crate) fn named_paths(&self) -> BTreeSet<TreePath> {
        let mut paths = BTreeSet::new();
        for (rules, folder) in &self.rule_sets {
            for rule in rules.rules() {
                if rule.placement == Placement::Excluded
                    && let Some(path) = rule.pattern.literal_path()
                    && let Some(relative) = relative_path(&path, folder)
                {
                    paths.insert(relative);
                }
            }
        }
        paths
    }

    /// Returns the hidden local items at [`Selection::named_paths`]. The server does not see these
    /// items, so only their ids show that they have been renamed.
    pub(super) fn named_items(&self, root: &LocalRoot) -> Vec<(TreePath, ItemId)> {
        let mut items = Vec::new();
        for path in self.named_paths() {
            let Ok(stat) = root.entry(&path).and_then(|entry| entry.stat()) else {
                continue;
            };
            let is_folder = stat.kind == FileType::Directory;
            let id = stat.change_token.id;
            let is_unique = is_known_id(id) && (is_folder || !stat.is_linked);
            if is_unique && self.hides(&path, is_folder) {
                items.push((path, id));
            }
        }
        items
    }
}

/// Returns `path` relative to `folder`, if it is below that folder.
fn relative_path(path: &DrivePath, folder: &DrivePath) -> Option<TreePath> {
    let names = path.names().strip_prefix(folder.names())?;
    let names: Vec<&[u8]> = names.iter().map(Name::as_bytes).collect();
    (!names.is_empty()).then(|| names.join(&b'/'))
}

/// Returns `rules` without those that hide `folder` itself.
fn showing(rules: Rules, folder: &DrivePath) -> Result<Rules> {
    let shows_folder = |rules: &Rules| rules.placement(folder, NodeKind::Folder).is_shown();
    if shows_folder(&rules) {
        return Ok(rules);
    }

    let mut text = String::new();
    for rule in rules.rules() {
        let line = format!("{rule}\n");
        if shows_folder(&Rules::parse_stored(&line)?) {
            text += &line;
        }
    }
    Rules::parse_stored(&text)
}
