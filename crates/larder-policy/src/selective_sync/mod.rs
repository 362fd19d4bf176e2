//! Selective sync: decides whether each path is pinned, on-demand or excluded on a device.
//!
//! A device has an ordered list of rules. The last rule that matches a path wins, and a path that
//! matches no rule is on-demand. A rule for a folder covers everything below it, or with
//! `--no-subfolders`, only the folder and the files directly in it. An excluded folder remains
//! visible if something below it may be visible (the folder is then a *passage*), so a later rule
//! can re-include a path inside an excluded folder.
//!
//! The syntax is `PLACEMENT PATTERN [--no-subfolders]`, for example `pin Photos`,
//! `exclude "Videos/**"` or `on-demand Work/old --no-subfolders`. Spaces in a pattern must be
//! quoted or escaped with a backslash. See [`Pattern`] for patterns.
//!
//! `larder-drive` evaluates the rules for each path that it shows or fetches, and uses
//! [`Decision::rule`] to explain the result.

mod change;
mod folders;
mod line;
mod match_path;
mod pattern;
mod wildcard;

pub use change::RulesChange;
pub use folders::{FolderList, FoldersChange, SyncFolder, with_folders, with_placement};
pub use match_path::MAX_PATTERN_BYTES;
pub use pattern::Pattern;

use larder_core::{DrivePath, Error, Name, NodeKind, Result};
use match_path::MatchPath;
use std::sync::{Arc, OnceLock};

/// Maximum number of rules per device. Matching time grows with the number of rules.
pub const MAX_RULES: usize = 1000;
/// Maximum total cost of a device's rules. The unit is one comparison, about 20 ns, per name
/// matched.
///
/// A plain path costs 1, a pattern such as `*.iso` about 40, and a pattern such as `Work/**/*.o`
/// about 250. Patterns whose matcher could use a lot of memory cost more.
pub const MAX_COST: usize = 4000;

/// How a device treats a path.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Placement {
    /// Always kept on the device.
    Pinned,
    /// Shown, and fetched when it is opened.
    #[default]
    OnDemand,
    /// Hidden, and never fetched.
    Excluded,
}

/// One rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    /// The paths that the rule covers.
    pub pattern: Pattern,
    /// Whether the rule also covers everything below those paths.
    pub include_subfolders: bool,
    /// The placement of these paths.
    pub placement: Placement,
}

impl Rule {
    /// Returns the rule that gives `path` and everything below it this placement.
    ///
    /// # Errors
    /// `Invalid` if the path is too long for a rule.
    pub fn for_path(path: &DrivePath, placement: Placement) -> Result<Self> {
        let pattern = Pattern::from_path(path)?;
        Ok(Self {
            pattern,
            include_subfolders: true,
            placement,
        })
    }

    /// Returns the rule's path if its pattern is a plain path, and `None` otherwise.
    pub fn path(&self) -> Option<DrivePath> {
        self.pattern.path()
    }
}

/// The result of the rules for one path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The placement of the path.
    pub placement: Placement,
    /// The zero-based index of the deciding rule, or `None` if no rule matched.
    pub rule: Option<usize>,
    /// True for an excluded folder that is shown only because something below it may be shown.
    pub is_passage: bool,
}

impl Decision {
    /// Returns true if the path is shown.
    pub fn is_shown(self) -> bool {
        self.placement != Placement::Excluded || self.is_passage
    }
}

/// The rules of a device, compiled for matching. Clones share them.
///
/// # Examples
/// ```rust
/// use larder_core::{DrivePath, NodeKind};
/// use larder_policy::selective_sync::{Placement, Rules};
///
/// let rules: Rules = "exclude Videos\npin Videos/family".parse()?;
/// let film = DrivePath::parse("/Videos/film.mkv")?;
/// assert_eq!(rules.placement(&film, NodeKind::File).placement, Placement::Excluded);
///
/// let birthday = DrivePath::parse("/Videos/family/birthday.mkv")?;
/// let decision = rules.placement(&birthday, NodeKind::File);
/// assert_eq!((decision.placement, decision.rule), (Placement::Pinned, Some(1)));
/// # Ok::<(), larder_core::Error>(())
/// ```
#[derive(Clone, Debug, Default)]
pub struct Rules {
    rules: Arc<[Rule]>,
    /// Caches [`Rules::is_overridden`] for each rule.
    overridden: Arc<[OnceLock<bool>]>,
    cost: usize,
}

impl PartialEq for Rules {
    fn eq(&self, other: &Self) -> bool {
        self.rules == other.rules
    }
}

impl Eq for Rules {}

impl Rules {
    /// Creates the rules from a list in order.
    ///
    /// # Errors
    /// `Invalid` for more than [`MAX_RULES`] rules.
    pub fn new(rules: Vec<Rule>) -> Result<Self> {
        if rules.len() > MAX_RULES {
            return Err(Error::invalid(format!(
                "a device can have at most {MAX_RULES} rules, not {}",
                rules.len()
            )));
        }
        let overridden = rules.iter().map(|_| OnceLock::new()).collect();
        let cost = rules
            .iter()
            .map(|rule| rule.pattern.cost())
            .fold(0, usize::saturating_add);
        Ok(Self {
            rules: rules.into(),
            overridden,
            cost,
        })
    }

    /// Returns the rules in order.
    pub fn rules(&self) -> &[Rule] {
        &self.rules
    }

    /// Returns the cost of matching all rules against one name, in the unit of [`MAX_COST`].
    pub fn cost(&self) -> usize {
        self.cost
    }

    /// Parses new rules as [`Rules::from_str`] does, and checks their cost. Rules that a device
    /// already has are not checked again.
    ///
    /// # Errors
    /// `Invalid` if the text does not parse, or if the total cost exceeds [`MAX_COST`]. In that
    /// case, the error names the first rule that goes over the limit.
    ///
    /// [`Rules::from_str`]: std::str::FromStr::from_str
    pub fn parse_checked(text: &str) -> Result<Self> {
        let rules = line::rules(text, str::parse)?;
        let mut cost = 0;
        for (index, rule) in rules.iter().enumerate() {
            cost += rule.pattern.cost();
            if cost > MAX_COST {
                let number = index + 1;
                return Err(Error::invalid(format!(
                    "rule {number}: {rule}: matching it and the rules before it takes too long; \
                     use fewer rules with wildcards, and few ? or [ after a *"
                )));
            }
        }
        Self::new(rules)
    }

    /// Parses rules that a device already has. A rule whose pattern is no longer valid keeps its
    /// number and matches nothing, so that the other rules stay in force.
    ///
    /// # Errors
    /// `Invalid` for a line that is not a placement followed by a pattern, and for too many rules.
    pub fn parse_stored(text: &str) -> Result<Self> {
        Self::new(line::rules(text, line::parse_stored_rule)?)
    }

    /// Returns the decision for `path`, which is of type `kind`. Matches the rules against every
    /// folder on the path, so [`Rules::for_folder`] is faster for many names in one folder.
    pub fn placement(&self, path: &DrivePath, kind: NodeKind) -> Decision {
        match path.names().split_last() {
            Some((name, folder)) => self.for_folder_names(folder).placement(name, kind),
            None => self.for_folder_names(&[]).folder_decision(),
        }
    }

    /// Returns a matcher for the names in `folder`.
    pub fn for_folder(&self, folder: &DrivePath) -> FolderRules {
        self.for_folder_names(folder.names())
    }

    fn for_folder_names(&self, names: &[Name]) -> FolderRules {
        let mut matcher = FolderRules {
            rules: self.clone(),
            path: MatchPath::default(),
            inherited: None,
            direct: None,
        };
        matcher.match_folder();
        for name in names {
            matcher.path.push(name.as_bytes());
            matcher.match_folder();
        }
        matcher
    }

    /// Returns true if `self` and `other` may decide differently about something below `folder`.
    pub fn may_differ_below(&self, other: &Rules, folder: &DrivePath) -> bool {
        // Only the rules between the common prefix and the common suffix can make a difference.
        let common_prefix = self
            .rules
            .iter()
            .zip(other.rules.iter())
            .take_while(|(a, b)| a == b)
            .count();
        let from_end = self.rules[common_prefix..]
            .iter()
            .rev()
            .zip(other.rules[common_prefix..].iter().rev());
        let common_suffix = from_end.take_while(|(a, b)| a == b).count();
        [self, other].into_iter().any(|rules| {
            let matcher = rules.for_folder(folder);
            (common_prefix..rules.rules.len() - common_suffix)
                .any(|index| matcher.may_decide_below(index))
        })
    }

    /// Returns true if something below `folder` may be pinned.
    pub fn may_pin_below(&self, folder: &DrivePath) -> bool {
        self.for_folder(folder).may_place_below(Placement::Pinned)
    }

    /// Returns true if there are no rules, so that every path is on-demand.
    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// Returns the rules after `index`, or all rules for `None`, in reverse order.
    fn rules_after(&self, index: Option<usize>) -> impl Iterator<Item = (usize, &Rule)> {
        self.rules
            .iter()
            .enumerate()
            .skip(index.map_or(0, |index| index + 1))
            .rev()
    }

    /// Returns true if a rule names a single path, and a later rule covers that path and everything
    /// below it. Such a rule does not keep an excluded folder visible.
    fn is_overridden(&self, index: usize) -> bool {
        *self.overridden[index].get_or_init(|| {
            self.rules[index]
                .path()
                .is_some_and(|path| self.for_folder(&path).inherited > Some(index))
        })
    }

    fn decision(&self, rule: Option<usize>) -> Decision {
        let placement = rule.map_or(Placement::default(), |rule| self.rules[rule].placement);
        Decision {
            placement,
            rule,
            is_passage: false,
        }
    }
}

/// The matching state for one folder. Evaluates the names in that folder and descends into its
/// subfolders.
#[derive(Clone, Debug)]
pub struct FolderRules {
    rules: Rules,
    path: MatchPath,
    /// The last rule that includes subfolders and matches this folder or one above it. Earlier
    /// rules have no effect below the folder.
    inherited: Option<usize>,
    /// The last rule after `inherited` that matches this folder without its subfolders.
    direct: Option<usize>,
}

impl FolderRules {
    /// Returns the decision for `name` in the folder, without matching the folders above it again.
    pub fn placement(&self, name: &Name, kind: NodeKind) -> Decision {
        if kind == NodeKind::Folder {
            return self.enter(name).folder_decision();
        }
        let path = self.path.join(name.as_bytes());
        let folder_rule = self.direct.or(self.inherited);
        let own_rule = self
            .rules
            .rules_after(folder_rule)
            .find(|(_, rule)| rule.pattern.matches(&path, kind));
        self.rules
            .decision(own_rule.map(|(index, _)| index).or(folder_rule))
    }

    /// Returns the matcher for the subfolder `name`. Takes as long as [`FolderRules::placement`].
    pub fn enter(&self, name: &Name) -> FolderRules {
        let mut subfolder = self.clone();
        subfolder.path.push(name.as_bytes());
        subfolder.match_folder();
        subfolder
    }

    /// Returns true if something below the folder may be hidden.
    pub fn may_hide(&self) -> bool {
        self.may_place_below(Placement::Excluded)
    }

    /// Updates `inherited` and `direct` after `path` has moved one folder down.
    fn match_folder(&mut self) {
        self.direct = None;
        for (index, rule) in self.rules.rules_after(self.inherited) {
            if rule.pattern.matches(&self.path, NodeKind::Folder) {
                if rule.include_subfolders {
                    self.inherited = Some(index);
                    return;
                }
                // The rules come last to first, so keep the first match.
                self.direct = self.direct.or(Some(index));
            }
        }
    }

    /// Returns the decision for the folder itself.
    fn folder_decision(&self) -> Decision {
        let decision = self.rules.decision(self.direct.or(self.inherited));
        let is_excluded = decision.placement == Placement::Excluded;
        Decision {
            is_passage: is_excluded && (self.path.is_root() || self.may_show_below()),
            ..decision
        }
    }

    /// Returns true if the rule at `index` may be the last one that matches something below the
    /// folder.
    fn may_decide_below(&self, index: usize) -> bool {
        let rule = Some(index);
        if rule == self.inherited || rule == self.direct {
            return true;
        }
        let follows_inherited = self.inherited.is_none_or(|inherited| index > inherited);
        follows_inherited && self.rules.rules[index].pattern.may_match_below(&self.path)
    }

    fn may_place_below(&self, placement: Placement) -> bool {
        self.rules
            .rules_after(None)
            .any(|(index, rule)| rule.placement == placement && self.may_decide_below(index))
    }

    /// Returns true if something below the folder may be visible. This is decided by the last rule
    /// that either hides everything there or may show something there.
    fn may_show_below(&self) -> bool {
        for (index, rule) in self.rules.rules_after(self.inherited) {
            if rule.placement == Placement::Excluded {
                if rule.include_subfolders && rule.pattern.matches_children(&self.path) {
                    return false;
                }
            } else if self.may_decide_below(index) && !self.rules.is_overridden(index) {
                return true;
            }
        }
        self.rules.decision(self.inherited).placement != Placement::Excluded
    }
}

/// Checks that accepted rules can be applied, and round-trip.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(input: &[u8]) {
    let text = &*String::from_utf8_lossy(input);
    let at = DrivePath::parse("Films/a b/\u{e4}.mkv").expect("the path is valid");

    let Ok(rules) = text.parse::<Rules>() else {
        return;
    };
    rules.placement(&at, NodeKind::File);
    let printed = rules.to_string();
    assert_eq!(
        printed
            .parse::<Rules>()
            .expect("its own output is valid")
            .to_string(),
        printed
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};

    #[test]
    fn rules_never_panic_and_round_trip() {
        fuzz(&seeds("rules/rules"), fuzz_check);
    }
}
