//! Presents selective sync rules as a list of folders, for clients that support neither patterns
//! nor pins.
//!
//! Each folder in the list corresponds to a rule that shows or hides a single path. Editing the
//! list preserves the other rules, and places them after the folders so that they still take
//! effect.

use super::{Pattern, Placement, Rule, Rules};
use larder_core::{DrivePath, NodeKind, Result};

/// A folder that a device shows or hides.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyncFolder {
    /// The path.
    pub path: DrivePath,
    /// False for a folder that the device hides.
    pub is_shown: bool,
    /// Whether the setting also applies to everything below the folder.
    pub include_subfolders: bool,
}

/// Rules as a list of folders.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FolderList {
    /// The folders, without duplicates.
    pub folders: Vec<SyncFolder>,
    /// The other rules.
    pub other_rules: Vec<Rule>,
}

/// The result of replacing the folder list in a device's rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoldersChange {
    /// The new text of the rules.
    pub text: String,
    /// The pins that were removed because the new folder list hides their paths.
    pub removed_pins: Vec<Rule>,
}

impl SyncFolder {
    fn rule(&self) -> Result<Rule> {
        let placement = if self.is_shown {
            Placement::OnDemand
        } else {
            Placement::Excluded
        };
        let pattern = Pattern::from_path(&self.path)?;
        Ok(Rule {
            pattern,
            include_subfolders: self.include_subfolders,
            placement,
        })
    }
}

impl Rules {
    /// Converts the rules to a list of folders. Whether a folder is shown is determined from the
    /// plain-path rules only.
    ///
    /// # Errors
    /// `Invalid` for more than [`MAX_RULES`](super::MAX_RULES) rules.
    pub fn folders(&self) -> Result<FolderList> {
        // Matching a plain-path rule takes one comparison per name, so even a long list takes only
        // milliseconds.
        let path_rules = self.rules().iter().filter(|rule| rule.pattern.is_path());
        let path_rules = Rules::new(path_rules.cloned().collect())?;
        let mut list = FolderList::default();
        for rule in self.rules() {
            let Some(path) = listed_folder(rule) else {
                list.other_rules.push(rule.clone());
                continue;
            };
            list.folders.retain(|earlier| earlier.path != path);
            let is_shown =
                path_rules.placement(&path, NodeKind::Folder).placement != Placement::Excluded;
            list.folders.push(SyncFolder {
                path,
                is_shown,
                include_subfolders: rule.include_subfolders,
            });
        }
        Ok(list)
    }
}

/// Replaces the folder list in the rules `text` with `folders`.
///
/// # Errors
/// `Invalid` if a path is too long for a rule, or if there are more than
/// [`MAX_RULES`](super::MAX_RULES) folders.
pub fn with_folders(text: &str, folders: &[SyncFolder]) -> Result<FoldersChange> {
    let mut sorted: Vec<&SyncFolder> = folders.iter().collect();
    // The last matching rule wins, so a folder must come after its parent.
    sorted.sort_by_key(|folder| folder.path.names().len());
    let rules = sorted
        .into_iter()
        .map(SyncFolder::rule)
        .collect::<Result<Vec<Rule>>>()?;
    let folder_rules = Rules::new(rules)?;

    let mut change = FoldersChange {
        text: folder_rules.to_string(),
        removed_pins: Vec::new(),
    };
    for line in text.lines() {
        // Comments and empty lines do not parse as rules, and are kept.
        if let Ok(rule) = line.trim().parse::<Rule>() {
            if listed_folder(&rule).is_some() {
                continue;
            }
            if is_hidden_pin(&rule, &folder_rules) {
                change.removed_pins.push(rule);
                continue;
            }
        }
        change.text.extend([line, "\n"]);
    }
    Ok(change)
}

/// Sets the placement of the folder at `path` in the rules `text`, and returns the new text.
///
/// Rules for paths below the folder, and patterns that do not match the folder itself, still take
/// effect. No rule is added if the folder already inherits this placement.
///
/// # Errors
/// `Invalid` if the path is too long for a rule, or if `text` does not parse.
pub fn with_placement(text: &str, path: &DrivePath, placement: Placement) -> Result<String> {
    let new_rule = Rule {
        pattern: Pattern::from_path(path)?,
        include_subfolders: true,
        placement,
    };

    // Remove the existing rules for this path. Comments and empty lines do not parse, and are kept.
    let parse_line = |line: &str| line.trim().parse::<Rule>().ok();
    let target_path = new_rule.path();
    let is_for_target =
        |line: &str| parse_line(line).is_some_and(|rule| rule.path() == target_path);
    let mut lines: Vec<&str> = text.lines().filter(|line| !is_for_target(line)).collect();

    let inherited = lines
        .join("\n")
        .parse::<Rules>()?
        .placement(path, NodeKind::Folder);
    let line = new_rule.to_string();
    if inherited.placement != placement {
        // The last matching rule wins, so insert the new rule right after the one that it
        // overrides. `inherited.rule` counts only rules, whereas `lines` also holds comments and
        // empty lines.
        let mut rule_lines = (0..lines.len()).filter(|at| parse_line(lines[*at]).is_some());
        let overridden_line = inherited
            .rule
            .and_then(|rule_index| rule_lines.nth(rule_index));
        lines.insert(overridden_line.map_or(0, |at| at + 1), &line);
    }
    Ok(lines.iter().flat_map(|line| [*line, "\n"]).collect())
}

/// Returns true if `rule` pins a path that `chosen` hides.
fn is_hidden_pin(rule: &Rule, chosen: &Rules) -> bool {
    if rule.placement != Placement::Pinned {
        return false;
    }
    // A rule does not say whether its path is a file or a folder, so assume a folder. The kind only
    // matters if the parent has a `--no-subfolders` rule, which covers files but not subfolders.
    rule.path().is_some_and(|path| {
        chosen.placement(&path, NodeKind::Folder).placement == Placement::Excluded
    })
}

/// Returns the path that a rule shows or hides. Returns `None` if the rule is a pin, if its pattern
/// is not a plain path, or if the path contains a name that is not UTF-8.
fn listed_folder(rule: &Rule) -> Option<DrivePath> {
    if rule.placement == Placement::Pinned {
        return None;
    }
    let path = rule.path()?;
    let is_text = path
        .names()
        .iter()
        .all(|name| std::str::from_utf8(name.as_bytes()).is_ok());
    is_text.then_some(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn folder(path: &str, is_shown: bool) -> SyncFolder {
        let path = DrivePath::parse(path).expect("the path is valid");
        SyncFolder {
            path,
            is_shown,
            include_subfolders: true,
        }
    }

    fn list(text: &str) -> FolderList {
        text.parse::<Rules>()
            .expect("the rules are valid")
            .folders()
            .expect("there are few rules")
    }

    fn texts(rules: &[Rule]) -> Vec<String> {
        rules.iter().map(Rule::to_string).collect()
    }

    #[test]
    fn folder_list_round_trips_and_deepest_folder_wins() {
        let folders = [
            folder("Videos/my family", true),
            folder("Videos", false),
            folder("ü*", true),
        ];
        let change = with_folders("", &folders).expect("the folders are valid");
        assert_eq!(
            change.text,
            "exclude /Videos\non-demand /ü\\*\non-demand \"/Videos/my family\"\n"
        );
        let back = list(&change.text);
        assert!(
            folders.iter().all(|folder| back.folders.contains(folder)),
            "{back:?}"
        );
        assert_eq!((back.folders.len(), back.other_rules.len()), (3, 0));
        assert_eq!(
            with_folders(&change.text, &back.folders)
                .expect("the same")
                .text,
            change.text
        );

        let nothing = with_folders("", &[folder("", false)])
            .expect("the folders are valid")
            .text;
        assert_eq!(
            (nothing.as_str(), list(&nothing).folders),
            ("exclude /\n", vec![folder("", false)])
        );
    }

    #[test]
    fn other_rules_are_kept_unless_their_path_is_hidden() {
        let text = "# mine\nexclude Old\npin Photos/2026\npin Music\nexclude \"*.iso\"\n";
        assert_eq!(
            texts(&list(text).other_rules),
            ["pin Photos/2026", "pin Music", "exclude *.iso"]
        );
        let change = with_folders(text, &[folder("Photos", false)]).expect("the folders are valid");
        assert_eq!(
            change.text,
            "exclude /Photos\n# mine\npin Music\nexclude \"*.iso\"\n"
        );
        assert_eq!(texts(&change.removed_pins), ["pin Photos/2026"]);
        let shown = with_folders(text, &[folder("Photos", true)]).expect("the folders are valid");
        let rules: Rules = shown.text.parse().expect("the rules are valid");
        let pinned = DrivePath::parse("Photos/2026").expect("the path is valid");
        assert_eq!(
            rules.placement(&pinned, NodeKind::Folder).placement,
            Placement::Pinned
        );
    }

    #[test]
    fn placement_overrides_only_inherited_rules() {
        let placed = |text: &str, path: &str, placement| {
            let path = DrivePath::parse(path).expect("the path is valid");
            with_placement(text, &path, placement).expect("the rules are valid")
        };
        let text = "# mine\nexclude a/b\nexclude \"*.iso\"\n";
        let pinned = placed(text, "a", Placement::Pinned);
        assert_eq!(pinned, format!("pin /a\n{text}"));
        assert_eq!(
            placed(&pinned, "a", Placement::OnDemand),
            text,
            "the same choice undoes it"
        );
        assert_eq!(
            placed(&pinned, "a/c", Placement::Pinned),
            pinned,
            "it is pinned with its parent"
        );
        assert_eq!(
            placed(&pinned, "a/b/c", Placement::OnDemand),
            "pin /a\n# mine\nexclude a/b\non-demand /a/b/c\nexclude \"*.iso\"\n"
        );
        assert_eq!(
            placed("pin a\n", "", Placement::Excluded),
            "exclude /\npin a\n"
        );
        assert_eq!(
            placed("exclude \"*.d\"\n", "x.d", Placement::Pinned),
            "exclude \"*.d\"\npin /x.d\n"
        );
    }

    #[test]
    fn folder_visibility_follows_rule_order() {
        let shown = |text: &str| {
            list(text)
                .folders
                .iter()
                .map(|folder| folder.is_shown)
                .collect::<Vec<bool>>()
        };
        assert_eq!(shown("on-demand a/b\nexclude a"), [false, false]);
        assert_eq!(shown("exclude a\non-demand a/b"), [false, true]);
        assert_eq!(shown("exclude a\npin a"), [true]);
        assert_eq!(
            shown("exclude a\non-demand a"),
            [true],
            "each path is listed once"
        );
    }
}
