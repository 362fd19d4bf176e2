//! Selective sync: decides the placement of each path on a device.
//!
//! A device has an ordered list of rules. The last rule that matches a path wins; a path that no rule matches
//! is on-demand. A rule for a folder covers everything below it. With `--no-subfolders` it covers only the
//! folder and the files directly in it. An excluded folder is still shown if something below it may be shown
//! (the folder is then a *passage*), so a later rule can take one path out of an excluded folder.
//!
//! A rule is written `PLACEMENT PATTERN [--no-subfolders]`: `pin Photos`, `exclude "Videos/**"`,
//! `on-demand Work/old --no-subfolders`. A pattern with blanks needs double quotes, or a backslash
//! before each blank. [`Pattern`] describes the patterns. larder-drive queries the rules for each
//! path that it shows or fetches, and explains the result with [`Decision::rule`].

mod change;
mod folders;
mod glob;
mod line;
mod name_pattern;
mod pattern;

pub use change::RulesChange;
pub use folders::{FolderList, FoldersChange, SyncFolder, with_folders, with_placement};
pub use pattern::{GLOB_NAMES_MAX, PATTERN_BYTES_MAX, Pattern};

use larder_core::{DrivePath, Error, Name, NodeKind, Result};
use name_pattern::PreparedName;
use pattern::{Progress, prepared_name, prepared_names};
use std::sync::Arc;

/// The most rules of a device. The time to match a path grows with their number.
pub const RULES_MAX: usize = 1000;
/// The highest cost of matching all rules against one name, in comparisons of about 20 ns: 0.4 ms.
///
/// A rule costs 1 for each name in it, plus 16 if text between stars has to be searched for, plus
/// 16 for each character of a piece between stars that contains `?` or a class. A thousand rules
/// such as `*part*` still fit.
pub const COST_MAX: usize = 20_000;

/// The treatment of a path on a device.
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
    /// True if it also covers everything below them.
    pub include_subfolders: bool,
    /// The placement of these paths.
    pub placement: Placement,
}

impl Rule {
    /// Returns the rule that pins `path` and nothing else.
    ///
    /// # Errors
    /// `Invalid` if the path is too long for a rule.
    pub fn pin(path: &DrivePath) -> Result<Self> {
        let pattern = Pattern::of_path(path)?;
        Ok(Self { pattern, include_subfolders: true, placement: Placement::Pinned })
    }

    fn matches(&self, progress: &Progress, is_folder: bool) -> bool {
        let above = if self.include_subfolders { progress.above() } else { progress.parent() && !is_folder };
        progress.at() || above
    }

    /// Returns true if the rule may match something below the folder of `progress`.
    fn may_match_below(&self, progress: &Progress) -> bool {
        let above = self.include_subfolders && progress.above();
        progress.at() || above || self.pattern.may_match_below(progress)
    }

    /// Returns true if the rule matches everything below the folder of `progress`.
    fn matches_all_below(&self, progress: &Progress) -> bool {
        self.include_subfolders
            && (progress.at() || progress.above() || self.pattern.matches_children(progress))
    }
}

/// The result of the rules for one path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The placement of the path.
    pub placement: Placement,
    /// The index of the rule that decided, from 0; `None` if no rule matched.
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
/// use larder_policy::rules::{Placement, Rules};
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
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    rules: Arc<[Rule]>,
    /// False for each rule that no longer decides anything: it names a single path, and a later rule
    /// covers that path and everything below it. Such a rule does not keep an excluded folder visible.
    is_alive: Arc<[bool]>,
    cost: usize,
}

impl Rules {
    /// Creates the rules from a list in order.
    ///
    /// # Errors
    /// `Invalid` for more than [`RULES_MAX`] rules.
    pub fn new(rules: Vec<Rule>) -> Result<Self> {
        if rules.len() > RULES_MAX {
            return Err(Error::invalid(format!(
                "a device can have at most {RULES_MAX} rules, not {}",
                rules.len()
            )));
        }
        let is_overruled = |(index, rule): (usize, &Rule)| {
            let path = rule.pattern.path()?;
            let is_later =
                |rule: &Rule| rule.include_subfolders && rule.matches(&rule.pattern.match_path(&path), true);
            Some(rules[index + 1..].iter().any(is_later))
        };
        let is_alive = rules.iter().enumerate().map(|rule| is_overruled(rule) != Some(true)).collect();
        let cost = rules.iter().map(|rule| rule.pattern.cost()).sum();
        Ok(Self { rules: rules.into(), is_alive, cost })
    }

    /// Returns the rules in order.
    pub fn rules(&self) -> &[Rule] {
        &self.rules
    }

    /// Returns the cost of matching all rules against one name, in the unit of [`COST_MAX`].
    pub fn cost(&self) -> usize {
        self.cost
    }

    /// Parses new rules as [`Rules::from_str`] does, and checks their cost. Rules that a device
    /// already has are not checked again.
    ///
    /// # Errors
    /// `Invalid` if the text does not parse, and for the first rule with which the total cost
    /// exceeds [`COST_MAX`].
    ///
    /// [`Rules::from_str`]: std::str::FromStr::from_str
    pub fn parse_checked(text: &str) -> Result<Self> {
        let rules = line::rules(text)?;
        let mut cost = 0;
        for (index, rule) in rules.iter().enumerate() {
            cost += rule.pattern.cost();
            if cost > COST_MAX {
                let number = index + 1;
                return Err(Error::invalid(format!(
                    "rule {number}: {rule}: matching it and the rules before it takes too long; \
                     use fewer rules with text or ? between two *"
                )));
            }
        }
        Self::new(rules)
    }

    /// Returns the decision for `path`, which is of type `kind`. Takes time proportional to the number of
    /// rules and to the length of the path. For many names in one folder, [`Rules::within`] is faster.
    pub fn placement(&self, path: &DrivePath, kind: NodeKind) -> Decision {
        let names = prepared_names(path);
        self.decide(|index| self.rules[index].pattern.match_path(&names), kind, path.is_root())
    }

    /// Returns a matcher for the names in `folder`.
    pub fn within(&self, folder: &DrivePath) -> FolderRules {
        let names = prepared_names(folder);
        let progress = self.rules.iter().map(|rule| rule.pattern.match_path(&names)).collect();
        FolderRules { rules: self.clone(), progress }
    }

    /// Returns the decision for the path to which `progress` has matched each rule, by index.
    fn decide(&self, progress: impl Fn(usize) -> Progress, kind: NodeKind, is_root: bool) -> Decision {
        let is_folder = kind == NodeKind::Folder;
        let indexes = (0..self.rules.len()).rev();
        let rule = indexes.into_iter().find(|index| self.rules[*index].matches(&progress(*index), is_folder));
        let placement = rule.map_or(Placement::default(), |rule| self.rules[rule].placement);
        let is_excluded_folder = is_folder && placement == Placement::Excluded;
        let is_passage = is_excluded_folder && (is_root || self.may_show_below(progress));
        Decision { placement, rule, is_passage }
    }

    /// Returns true if `self` and `other` may decide differently about something below `folder`.
    pub fn may_differ_below(&self, other: &Rules, folder: &DrivePath) -> bool {
        let own = &self.rules[..];
        let others = &other.rules[..];
        let same = own.iter().zip(others).take_while(|(a, b)| a == b).count();
        let own = &own[same..];
        let others = &others[same..];
        let last = own.iter().rev().zip(others.iter().rev()).take_while(|(a, b)| a == b).count();
        let names = prepared_names(folder);
        let mut rest = own[..own.len() - last].iter().chain(&others[..others.len() - last]);
        rest.any(|rule| rule.may_match_below(&rule.pattern.match_path(&names)))
    }

    /// Returns true if something below `folder` may be pinned.
    pub fn may_pin_below(&self, folder: &DrivePath) -> bool {
        let names = prepared_names(folder);
        let mut rules = self.rules.iter().filter(|rule| rule.placement == Placement::Pinned);
        rules.any(|rule| rule.may_match_below(&rule.pattern.match_path(&names)))
    }

    /// Returns true if there are no rules, so that every path is on-demand.
    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// Returns true if something below a folder may be shown. The last rule that covers everything
    /// there, or that may show something there, decides.
    fn may_show_below(&self, progress: impl Fn(usize) -> Progress) -> bool {
        for (index, rule) in self.rules.iter().enumerate().rev() {
            if rule.placement == Placement::Excluded {
                if rule.matches_all_below(&progress(index)) {
                    return false;
                }
            } else if self.is_alive[index] && rule.may_match_below(&progress(index)) {
                return true;
            }
        }
        true
    }
}

/// The rules, matched as far as one folder. Decides about the names in it, and continues into its subfolders.
#[derive(Clone, Debug)]
pub struct FolderRules {
    rules: Rules,
    progress: Box<[Progress]>,
}

impl FolderRules {
    /// Returns the decision for `name` in the folder. Takes time proportional to the number of
    /// rules, regardless of the length of the folder's path.
    pub fn placement(&self, name: &Name, kind: NodeKind) -> Decision {
        let name = prepared_name(name);
        self.rules.decide(|index| self.step(index, &name), kind, false)
    }

    /// Returns the matcher for the subfolder `name`. Takes as long as [`FolderRules::placement`].
    pub fn enter(&self, name: &Name) -> FolderRules {
        let name = prepared_name(name);
        let progress = (0..self.progress.len()).map(|index| self.step(index, &name)).collect();
        FolderRules { rules: self.rules.clone(), progress }
    }

    /// Returns true if something below the folder may be hidden.
    pub fn may_hide(&self) -> bool {
        let mut rules = self.rules.rules.iter().zip(&self.progress);
        rules.any(|(rule, at)| rule.placement == Placement::Excluded && rule.may_match_below(at))
    }

    fn step(&self, index: usize, name: &PreparedName) -> Progress {
        let mut progress = self.progress[index];
        self.rules.rules[index].pattern.step(&mut progress, name);
        progress
    }
}
