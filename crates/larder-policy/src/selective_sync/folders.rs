//! Selective sync as a list of folders, for clients that know neither patterns nor pins.
//!
//! A folder in such a list is a rule that shows or hides one path. All other rules stay as they are when the
//! list changes. They come after the folders, so that they keep their effect.

use super::{Pattern, Placement, Rule, Rules};
use larder_core::{DrivePath, NodeKind, Result};

/// A folder that a device shows or hides.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyncFolder {
    /// The path.
    pub path: DrivePath,
    /// False for a folder that the device hides.
    pub is_shown: bool,
    /// True if this applies to everything below the folder, too.
    pub include_subfolders: bool,
}

/// Rules as a list of folders.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FolderList {
    /// The folders, each once.
    pub folders: Vec<SyncFolder>,
    /// The other rules.
    pub others: Vec<Rule>,
}

/// The text of rules with another list of folders.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoldersChange {
    /// The whole text.
    pub text: String,
    /// The pins that it no longer contains, because the new folders hide their paths.
    pub removed: Vec<Rule>,
}

impl SyncFolder {
    fn rule(&self) -> Result<Rule> {
        let placement = if self.is_shown { Placement::OnDemand } else { Placement::Excluded };
        let pattern = Pattern::of_path(&self.path)?;
        Ok(Rule { pattern, include_subfolders: self.include_subfolders, placement })
    }
}

impl Rules {
    /// Returns the rules as a list of folders. A folder counts as shown if the rules for single paths, taken
    /// together, show it.
    ///
    /// # Errors
    /// `Invalid` for more than [`RULES_MAX`](super::RULES_MAX) rules.
    pub fn folders(&self) -> Result<FolderList> {
        // Such a rule needs only one comparison for each name, so a long list takes milliseconds.
        let single = self.rules().iter().filter(|rule| rule.pattern.is_path());
        let single = Rules::new(single.cloned().collect())?;
        let mut list = FolderList::default();
        for rule in self.rules() {
            let Some(path) = folder_of(rule) else {
                list.others.push(rule.clone());
                continue;
            };
            list.folders.retain(|earlier| earlier.path != path);
            let is_shown = single.placement(&path, NodeKind::Folder).placement != Placement::Excluded;
            list.folders.push(SyncFolder { path, is_shown, include_subfolders: rule.include_subfolders });
        }
        Ok(list)
    }
}

/// Returns `text`, the rules of a device as they were written, with `folders` in place of those that it has.
///
/// # Errors
/// `Invalid` for a path that is too long for a rule, and for more than [`RULES_MAX`](super::RULES_MAX)
/// folders.
pub fn with_folders(text: &str, folders: &[SyncFolder]) -> Result<FoldersChange> {
    let mut sorted: Vec<&SyncFolder> = folders.iter().collect();
    // The last rule that matches applies, and a folder has to win over the one that contains it.
    sorted.sort_by_key(|folder| folder.path.names().len());
    let rules = sorted.into_iter().map(SyncFolder::rule).collect::<Result<Vec<Rule>>>()?;
    let chosen = Rules::new(rules)?;
    let mut change = FoldersChange { text: chosen.to_string(), removed: Vec::new() };
    for line in text.lines() {
        // Comments and empty lines do not parse.
        if let Ok(rule) = line.trim().parse::<Rule>() {
            if folder_of(&rule).is_some() {
                continue;
            }
            if is_hidden_pin(&rule, &chosen) {
                change.removed.push(rule);
                continue;
            }
        }
        change.text.extend([line, "\n"]);
    }
    Ok(change)
}

/// Returns `text`, the rules of a device as they were written, with `placement` for the folder at `path`.
/// Rules for paths below it, and patterns that do not match the folder itself, keep their effect. A folder
/// that has this placement without a rule of its own gets none.
///
/// # Errors
/// `Invalid` for a path that is too long for a rule, and if `text` does not parse.
pub fn with_placement(text: &str, path: &DrivePath, placement: Placement) -> Result<String> {
    let new = Rule { pattern: Pattern::of_path(path)?, include_subfolders: true, placement };
    // Comments and empty lines do not parse.
    let rule_in = |line: &str| line.trim().parse::<Rule>().ok();
    let own = new.path();
    let is_own = |line: &str| rule_in(line).is_some_and(|rule| rule.path() == own);
    let mut lines: Vec<&str> = text.lines().filter(|line| !is_own(line)).collect();
    let inherited = lines.join("\n").parse::<Rules>()?.placement(path, NodeKind::Folder);
    let line = new.to_string();
    if inherited.placement != placement {
        // The last rule that matches applies, so this is the first place at which the new one does.
        let mut places = (0..lines.len()).filter(|at| rule_in(lines[*at]).is_some());
        let overruled = inherited.rule.and_then(|rule| places.nth(rule));
        lines.insert(overruled.map_or(0, |at| at + 1), &line);
    }
    Ok(lines.iter().flat_map(|line| [*line, "\n"]).collect())
}

/// Returns true for a pin whose path `chosen` hides.
fn is_hidden_pin(rule: &Rule, chosen: &Rules) -> bool {
    let path = rule.path().filter(|_| rule.placement == Placement::Pinned);
    // The path may be that of a file. Only rules without subfolders treat a file differently from a folder;
    // the pin then stays.
    path.is_some_and(|path| chosen.placement(&path, NodeKind::Folder).placement == Placement::Excluded)
}

/// Returns the path that a rule shows or hides. Returns `None` for a pin, a pattern, and a name that is not
/// UTF-8.
fn folder_of(rule: &Rule) -> Option<DrivePath> {
    let path = rule.path().filter(|_| rule.placement != Placement::Pinned)?;
    let is_text = path.names().iter().all(|name| std::str::from_utf8(name.as_bytes()).is_ok());
    is_text.then_some(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn folder(path: &str, is_shown: bool) -> SyncFolder {
        let path = DrivePath::parse(path).expect("the path is valid");
        SyncFolder { path, is_shown, include_subfolders: true }
    }

    fn list(text: &str) -> FolderList {
        text.parse::<Rules>().expect("the rules are valid").folders().expect("there are few rules")
    }

    fn texts(rules: &[Rule]) -> Vec<String> {
        rules.iter().map(Rule::to_string).collect()
    }

    #[test]
    fn folders_come_back_and_the_deepest_one_wins() {
        let folders = [folder("Videos/my family", true), folder("Videos", false), folder("ü*", true)];
        let change = with_folders("", &folders).expect("the folders are valid");
        assert_eq!(change.text, "exclude /Videos\non-demand /ü\\*\non-demand \"/Videos/my family\"\n");
        let back = list(&change.text);
        assert!(folders.iter().all(|folder| back.folders.contains(folder)), "{back:?}");
        assert_eq!((back.folders.len(), back.others.len()), (3, 0));
        assert_eq!(with_folders(&change.text, &back.folders).expect("the same").text, change.text);

        let nothing = with_folders("", &[folder("", false)]).expect("the folders are valid").text;
        assert_eq!((nothing.as_str(), list(&nothing).folders), ("exclude /\n", vec![folder("", false)]));
    }

    #[test]
    fn other_rules_stay_unless_the_folders_hide_their_path() {
        let text = "# mine\nexclude Old\npin Photos/2026\npin Music\nexclude \"*.iso\"\n";
        assert_eq!(texts(&list(text).others), ["pin Photos/2026", "pin Music", "exclude *.iso"]);
        let change = with_folders(text, &[folder("Photos", false)]).expect("the folders are valid");
        assert_eq!(change.text, "exclude /Photos\n# mine\npin Music\nexclude \"*.iso\"\n");
        assert_eq!(texts(&change.removed), ["pin Photos/2026"]);
        let shown = with_folders(text, &[folder("Photos", true)]).expect("the folders are valid");
        let rules: Rules = shown.text.parse().expect("the rules are valid");
        let pinned = DrivePath::parse("Photos/2026").expect("the path is valid");
        assert_eq!(rules.placement(&pinned, NodeKind::Folder).placement, Placement::Pinned);
    }

    #[test]
    fn a_placement_overrules_only_what_is_above_its_folder() {
        let placed = |text: &str, path: &str, placement| {
            let path = DrivePath::parse(path).expect("the path is valid");
            with_placement(text, &path, placement).expect("the rules are valid")
        };
        let text = "# mine\nexclude a/b\nexclude \"*.iso\"\n";
        let pinned = placed(text, "a", Placement::Pinned);
        assert_eq!(pinned, format!("pin /a\n{text}"));
        assert_eq!(placed(&pinned, "a", Placement::OnDemand), text, "the same choice undoes it");
        assert_eq!(placed(&pinned, "a/c", Placement::Pinned), pinned, "it is pinned with its parent");
        assert_eq!(
            placed(&pinned, "a/b/c", Placement::OnDemand),
            "pin /a\n# mine\nexclude a/b\non-demand /a/b/c\nexclude \"*.iso\"\n"
        );
        assert_eq!(placed("pin a\n", "", Placement::Excluded), "exclude /\npin a\n");
        assert_eq!(placed("exclude \"*.d\"\n", "x.d", Placement::Pinned), "exclude \"*.d\"\npin /x.d\n");
    }

    #[test]
    fn a_folder_is_shown_if_the_order_of_the_rules_shows_it() {
        let shown =
            |text: &str| list(text).folders.iter().map(|folder| folder.is_shown).collect::<Vec<bool>>();
        assert_eq!(shown("on-demand a/b\nexclude a"), [false, false]);
        assert_eq!(shown("exclude a\non-demand a/b"), [false, true]);
        assert_eq!(shown("exclude a\npin a"), [true]);
        assert_eq!(shown("exclude a\non-demand a"), [true], "each path is listed once");
    }
}
