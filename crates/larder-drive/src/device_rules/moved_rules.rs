//! Rewrites a device's rules for a file or folder that has moved to another project.
//!
//! For example, a laptop pins `Documents` and excludes `Documents/School/Videos`. When `School`
//! becomes a project, that project gets the rules `pin /` and `exclude /Videos`.
//!
//! The source keeps what the user wrote, as it does after a deletion. An undo needs those rules,
//! and dropping an exclusion could make a synced folder upload more.

use super::anchors::carry_over;
use larder_core::{DrivePath, NodeKind, Result};
use larder_device_proto::RulesRecord;
use larder_policy::selective_sync::{MAX_RULES, Pattern, Placement, Rule, Rules};

/// Rules follow only while the destination has at most this many, which leaves room for the user's.
const MAX_RULES_AFTER_MOVE: usize = MAX_RULES / 2;

/// A move between projects, as far as rules are concerned.
pub struct MovedPath {
    /// The path in the source.
    pub from: DrivePath,
    /// The path in the destination.
    pub to: DrivePath,
    /// The type of the node.
    pub kind: NodeKind,
    /// How the node has got there.
    pub method: MoveMethod,
}

/// How a node has got into another project.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MoveMethod {
    /// The server has moved the node.
    Move,
    /// The node has returned to a project that still has the rules from before its move.
    Undo,
    /// A device has copied the node. Parts of the source may remain, so its rules stay as they are.
    Copy,
}

impl MovedPath {
    /// Returns the rules of the `destination` with those that follow from the `source`, or `None`
    /// if nothing changes.
    pub(super) fn extend(
        &self,
        source: &RulesRecord,
        destination: &RulesRecord,
    ) -> Result<Option<RulesRecord>> {
        let present = Rules::parse_stored(&destination.text)?;
        let mut following = self.following_rules(source, &present)?;

        // Patterns are expensive to match, so they are the first to stay behind.
        if Rules::parse_checked(&with_rules(&destination.text, &following)).is_err() {
            following.retain(|rule| rule.pattern.is_path());
        }
        let is_known = |rule| present.rules().contains(rule);
        if following.iter().all(is_known)
            || present.rules().len() + following.len() > MAX_RULES_AFTER_MOVE
        {
            return Ok(None);
        }

        let mut record = with_text(destination, with_rules(&destination.text, &following));
        let first_index = record.text.lines().count() - following.len();
        for (index, rule) in (first_index..).zip(&following) {
            let anchor = record.anchors.entry(index).or_default();
            anchor.has_followed_move |= !present.rules().contains(rule);
            // Any editor can move files, which must not make a synced folder upload more.
            anchor.has_passed_exclusion |= rule.placement != Placement::Excluded;
        }
        Ok(Some(record))
    }

    /// Returns the rules of the `source` without those that only an earlier move has brought there,
    /// or `None` if there are none.
    pub(super) fn reduce(&self, source: &RulesRecord) -> Option<RulesRecord> {
        if self.method == MoveMethod::Copy {
            return None;
        }

        let mut text = String::new();
        for (index, line) in source.text.lines().enumerate() {
            let is_moved = parse(line).is_some_and(|rule| self.path_below(&rule).is_some());
            if !(is_moved && has_followed_move(source, index)) {
                text.extend([line, "\n"]);
            }
        }
        let has_changed = text.lines().count() < source.text.lines().count();
        has_changed.then(|| with_text(source, text))
    }

    /// Returns the rules that give the new path the placements that the old path had.
    fn following_rules(&self, source: &RulesRecord, destination: &Rules) -> Result<Vec<Rule>> {
        let is_folder = self.kind == NodeKind::Folder;
        let is_undo = self.method == MoveMethod::Undo;
        let mut rules: Vec<Rule> = Vec::new();
        let mut is_only_inherited = true;
        for (index, line) in source.text.lines().enumerate() {
            let Some(rule) = parse(line) else { continue };
            if let Some(path) = self.path_below(&rule) {
                if !(is_undo && has_followed_move(source, index)) {
                    is_only_inherited = false;
                    rules.extend(at_path(&rule, &path));
                }
                continue;
            }
            // A single file gets no rule of its own for having been in a pinned folder.
            if is_undo || !is_folder {
                continue;
            }

            let alone = Rules::new(vec![rule.clone()])?;
            if alone.placement(&self.from, self.kind).rule.is_some() {
                if rule.include_subfolders {
                    rules.clear();
                    is_only_inherited = true;
                }
                rules.extend(at_path(&rule, &self.to));
            } else if !destination.rules().contains(&rule) {
                rules.extend(self.floating_exclusion(&rule));
            }
        }

        // An ordinary move of a folder adds no rules for what the destination does anyway.
        let placement = destination.placement(&self.to, self.kind).placement;
        let changes_nothing = |rule: &Rule| !rule.pattern.is_path() || rule.placement == placement;
        if is_only_inherited && !self.to.is_root() && rules.iter().all(changes_nothing) {
            rules.clear();
        }
        Ok(rules)
    }

    /// Returns the new path of a rule whose plain path is at or below the moved path.
    fn path_below(&self, rule: &Rule) -> Option<DrivePath> {
        let path = rule.pattern.literal_path()?;
        let rest = path.names().strip_prefix(self.from.names())?;
        Some([self.to.names(), rest].concat().into())
    }

    /// Limits an exclusion that matches at any depth, such as `*.iso`, to the new path.
    fn floating_exclusion(&self, rule: &Rule) -> Option<Rule> {
        let text = rule.pattern.as_str();
        let name = text.strip_prefix("**/").unwrap_or(text);
        let is_floating = !rule.pattern.is_path() && !name.trim_end_matches('/').contains('/');
        if !is_floating || rule.placement != Placement::Excluded {
            return None;
        }
        if self.to.is_root() {
            return Some(rule.clone());
        }

        let folder = Pattern::from_path(&self.to).ok()?;
        let pattern = Pattern::parse(&format!("{}/**/{name}", folder.as_str())).ok()?;
        Some(Rule { pattern, ..*rule })
    }
}

fn parse(line: &str) -> Option<Rule> {
    line.trim().parse().ok()
}

fn has_followed_move(record: &RulesRecord, index: usize) -> bool {
    let anchor = record.anchors.get(&index);
    anchor.is_some_and(|anchor| anchor.has_followed_move)
}

/// Returns `rule` for another path, unless that path is too long for a rule.
fn at_path(rule: &Rule, path: &DrivePath) -> Option<Rule> {
    let pattern = Pattern::from_path(path).ok()?;
    Some(Rule { pattern, ..*rule })
}

/// Appends `rules` to `text`, in place of any earlier lines that say the same.
fn with_rules(text: &str, rules: &[Rule]) -> String {
    let is_repeated = |line: &str| parse(line).is_some_and(|rule| rules.contains(&rule));
    let kept = text.lines().filter(|line| !is_repeated(line));
    let lines = kept
        .map(str::to_owned)
        .chain(rules.iter().map(Rule::to_string));
    lines.map(|line| line + "\n").collect()
}

fn with_text(record: &RulesRecord, text: String) -> RulesRecord {
    RulesRecord {
        anchors: carry_over(record, &text),
        text,
        ..record.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(text: &str) -> RulesRecord {
        RulesRecord {
            text: text.to_owned(),
            ..RulesRecord::default()
        }
    }

    fn folder_move(from: &str, to: &str) -> Result<MovedPath> {
        Ok(MovedPath {
            from: DrivePath::parse(from)?,
            to: DrivePath::parse(to)?,
            kind: NodeKind::Folder,
            method: MoveMethod::Move,
        })
    }

    #[test]
    fn a_folder_keeps_its_placements() -> Result<()> {
        let source = record("pin /docs\nexclude /docs/school/videos\nexclude *.iso\npin /other\n");
        let extended = folder_move("docs/school", "class")?.extend(&source, &record(""))?;
        let rules = Rules::parse_stored(&extended.expect("rules follow").text)?;

        for (path, placement) in [
            ("class/essay", Placement::Pinned),
            ("class/videos/film", Placement::Excluded),
            ("class/old/linux.iso", Placement::Excluded),
        ] {
            let found = rules.placement(&DrivePath::parse(path)?, NodeKind::File);
            assert_eq!(found.placement, placement, "{path}");
        }
        for path in ["linux.iso", "other/file"] {
            let found = rules.placement(&DrivePath::parse(path)?, NodeKind::File);
            assert!(found.rule.is_none(), "{path}");
        }
        Ok(())
    }

    #[test]
    fn only_rules_that_came_with_a_folder_leave_with_it() -> Result<()> {
        let arrival = folder_move("trip", "rome")?;
        let extended = arrival.extend(&record("pin /trip\n"), &record("exclude /rome/raw\n"))?;
        let extended = extended.expect("the pin follows");

        let reduced = folder_move("rome", "trip")?.reduce(&extended);
        assert_eq!(reduced.expect("the pin leaves").text, "exclude /rome/raw\n");
        Ok(())
    }
}
