//! Excludes paths from sync if they match a `.larderignore` file or the user's exclude list,
//! and optionally if the device's selective sync rules hide them.
//!
//! Excluded paths are never deleted. Each side keeps whatever it has.
//!
//! No change on the server may expose an excluded item. Ignore files are therefore not synced,
//! folders never carry items out of their exclusion, and local items that the rules stop hiding are
//! added to an ignore file.
//!
//! If the folder is the root of a disk, it contains the desktop's trash. The trash is always
//! excluded, so that trashing a file deletes it on the server.

use super::entry::EntryStat;
use super::ignore_files::{
    IGNORE_FILE, IgnoreFiles, MAX_IGNORE_FILE_BYTES, Patterns, is_ignore_file, pattern_for,
    relative,
};
use super::journal::{Journal, JournalRecord};
use super::location::RemotePaths;
use super::own_files::OwnFiles;
use super::pair::{FolderDeps, FolderSettings};
use super::root::LocalRoot;
use super::selection::Selection;
use super::summary::display_path;
use larder_core::{ChunkId, Error, ErrorKind, Name, Node, Result};
use larder_device_proto::RulesRecord;
use larder_drive::{is_trash_name, unmoved_rules};
use larder_policy::conflict::Side;
use larder_policy::folder_sync::path::{ancestors, is_below, join, name, rebase};
use larder_policy::folder_sync::{ItemId, Rows, SyncAction, SyncPlan, TreePath};
use larder_policy::selective_sync::Rule;
use larder_store::log::Disk;
use rustix::fs::FileType;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

/// The file in the pair's data directory with the [`AppliedRules`] of the last selective run.
const RULES_FILE: &str = "rules";
/// The comment above the patterns that Larder adds to the ignore file.
const KEPT_COMMENT: &str =
    "# This device's rules used to exclude these items. Remove a line to sync its item.";

/// Decides which paths are synced or published.
pub(crate) struct Filter {
    pub(crate) ignore_files: Arc<IgnoreFiles>,
    /// The hash of `ignore_files` when this filter was made. A scan may find more of them.
    ignore_files_hash: u64,
    /// The patterns of the user's exclude list.
    exclude_list: Arc<Patterns>,
    /// The device's rules, if they apply.
    selection: Selection,
    /// The local items that the rules name, which stay excluded if they are renamed during a round.
    named_items: BTreeSet<ItemId>,
    pub(super) own_files: OwnFiles,
    /// The paths of Larder's own files, which the server must not create either.
    own_paths: Vec<TreePath>,
    rules_change: Option<RulesChange>,
    /// See [`Selection::ineffective_rule`].
    ineffective_rule: Option<Rule>,
    /// A hash of the patterns and rules, used to detect changes.
    pub(crate) hash: u64,
}

/// A device's rules, the paths at which they apply, and the local items that their exclusions name.
#[derive(Default, PartialEq, Eq, Serialize, Deserialize)]
struct AppliedRules {
    record: RulesRecord,
    #[serde(default)]
    paths: RemotePaths,
    named_items: BTreeSet<ItemId>,
}

/// Rules or named items that differ from those of the last run.
struct RulesChange {
    applied: AppliedRules,
    /// The local items that were excluded then, and that no rule excludes now.
    exposed: BTreeSet<TreePath>,
}

impl AppliedRules {
    fn read(data_dir: &Path) -> Result<Self> {
        let text = match std::fs::read_to_string(data_dir.join(RULES_FILE)) {
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(Self::default()),
            read => read.map_err(|e| Error::io("the rules of the last sync", e))?,
        };
        // The file may also hold only the text. Damaged JSON is rejected when that is parsed.
        Ok(serde_json::from_str(&text).unwrap_or_else(|_| Self {
            record: RulesRecord {
                text,
                ..RulesRecord::default()
            },
            ..Self::default()
        }))
    }
}

impl Filter {
    /// Returns the current filter of a pair, without writing anything.
    ///
    /// # Errors
    /// Same as [`Filter::new`]; `Invalid` if the rules hide the whole folder; errors from the
    /// server.
    pub(super) fn load(
        deps: &FolderDeps,
        settings: &FolderSettings,
        root: &LocalRoot,
        paths: &RemotePaths,
        ignore_files: &Arc<IgnoreFiles>,
    ) -> Result<Self> {
        let mut filter = Self::new(root, ignore_files, &settings.excluded, &deps.own_files)?;
        if !settings.is_selective {
            return Ok(filter);
        }

        let record = deps.origin.rules(None)?;
        let folder = paths.current();
        filter.selection = Selection::at_paths(&record, paths)?;
        if filter.selection.hides(b"", true) {
            let message = format!("this device's selective sync rules exclude {folder}");
            return Err(Error::invalid(message).with_hint("see `larder rules`"));
        }
        if !filter.selection.is_empty() {
            let texts = unmoved_rules(&record) + &record.text + &folder.to_text();
            filter.hash ^= ChunkId::from_body(texts.as_bytes()).prefix();
        }
        filter.ineffective_rule = filter.selection.ineffective_rule(&record, &folder);
        let named_items = filter.selection.named_items(root).into_iter();
        filter.named_items = named_items.map(|(_, id)| id).collect();

        let last = AppliedRules::read(&deps.data_dir)?;
        let applied = AppliedRules {
            record,
            paths: paths.clone(),
            named_items: filter.named_items.clone(),
        };
        if last == applied {
            return Ok(filter);
        }

        let last_paths = if last.paths.0.is_empty() {
            paths
        } else {
            &last.paths
        };
        let old = Selection::at_paths(&last.record, last_paths)?;
        let has_new_rules = !old.is_empty() && old != filter.selection;
        let mut exposed = Vec::new();
        if has_new_rules || !last.named_items.is_subset(&applied.named_items) {
            exposed = filter.find(root, b"", |path, is_folder, id| {
                let was_excluded = old.hides(path, is_folder) || last.named_items.contains(&id);
                was_excluded && !filter.excludes(path, is_folder)
            });
        }
        if !exposed.is_empty() {
            filter.hash ^= ChunkId::from_body(&exposed.join(&0)).prefix();
        }
        let exposed = exposed.into_iter().collect();
        filter.extended_ignore_files(&exposed)?;
        filter.rules_change = Some(RulesChange { applied, exposed });
        Ok(filter)
    }

    /// Reads `ignore_files` again, and combines them with the user's `excluded` patterns and
    /// `own_files`.
    ///
    /// # Errors
    /// `Invalid` or `TooLarge` for a pattern or an ignore file that cannot work.
    pub(super) fn new(
        root: &LocalRoot,
        ignore_files: &Arc<IgnoreFiles>,
        excluded: &str,
        own_files: &OwnFiles,
    ) -> Result<Self> {
        let folder = root.absolute(b"");
        let exclude_list = Patterns::parse("the --exclude-from file", excluded, Some(&folder))?;
        let exclude_list = Arc::new(exclude_list);
        ignore_files.refresh(root, &exclude_list)?;
        let ignore_files_hash = ignore_files.hash();
        let own_paths = own_files.locate_in(&folder);
        let hashed = [
            &ignore_files_hash.to_be_bytes()[..],
            excluded.as_bytes(),
            &own_paths.join(&0),
        ]
        .join(&0);
        Ok(Self {
            ignore_files: ignore_files.clone(),
            ignore_files_hash,
            exclude_list,
            selection: Selection::default(),
            named_items: BTreeSet::new(),
            own_files: own_files.clone(),
            own_paths,
            rules_change: None,
            ineffective_rule: None,
            hash: ChunkId::from_body(&hashed).prefix(),
        })
    }

    /// Like [`Filter::new`], for a folder whose ignore files are not remembered.
    #[cfg(test)]
    pub(crate) fn read(folder: &Path, excluded: &str, own_files: &OwnFiles) -> Result<Self> {
        let root = LocalRoot::open(folder, String::new(), Arc::default())?;
        Self::new(&root, &Arc::default(), excluded, own_files)
    }

    /// Returns true if a scan has found new or changed ignore files since this filter was made.
    /// Their patterns apply at once, but [`Filter::hash`] does not cover them.
    pub(crate) fn is_outdated(&self) -> bool {
        self.ignore_files.hash() != self.ignore_files_hash
    }

    /// Returns the new texts of the ignore files that have to exclude `paths`, by their folders.
    fn extended_ignore_files(
        &self,
        paths: &BTreeSet<TreePath>,
    ) -> Result<BTreeMap<TreePath, String>> {
        let mut texts = BTreeMap::new();
        for path in paths {
            let folder = self.ignore_files.nearest_folder(path);
            let pattern = pattern_for(relative(path, &folder));
            let text = texts.entry(folder).or_insert_with_key(|folder| {
                format!("{}\n{KEPT_COMMENT}\n", self.ignore_files.text(folder))
            });
            text.push_str(&pattern);
            text.push('\n');

            if text.len() as u64 > MAX_IGNORE_FILE_BYTES {
                let count = paths.len();
                let message =
                    format!("this device's new rules would upload {count} excluded items");
                return Err(Error::new(ErrorKind::TooLarge, message)
                    .with_hint(format!("exclude them in {IGNORE_FILE} for one run")));
            }
        }
        Ok(texts)
    }

    /// Records new rules, after adding the items that they would expose to the ignore files.
    pub(super) fn save_rules(&self, deps: &FolderDeps, root: &LocalRoot) -> Result<()> {
        let Some(RulesChange { applied, exposed }) = &self.rules_change else {
            return Ok(());
        };
        for (folder, text) in self.extended_ignore_files(exposed)? {
            Disk::new(root.absolute(&folder), None).replace(IGNORE_FILE, text.as_bytes())?;
        }
        let json = serde_json::to_vec(applied).expect("plain values always serialize");
        Disk::new(deps.data_dir.clone(), None).replace(RULES_FILE, &json)
    }

    /// Tells the user about the items that [`Filter::save_rules`] adds to the ignore file, or else
    /// about an item that is skipped although a rule includes it.
    pub(super) fn warning(&self) -> Option<String> {
        let change = self.rules_change.as_ref();
        if change.is_some_and(|change| !change.exposed.is_empty()) {
            return Some(format!(
                "local items that this device's rules no longer exclude are added to \
                 {IGNORE_FILE}; to sync them, remove their lines there"
            ));
        }

        let rule = self.ineffective_rule.as_ref()?;
        Some(format!(
            "the item of the rule `{rule}` was moved on the server, and is no longer synced; to \
             sync it again, move your copy likewise, remove the rule, and add it again"
        ))
    }

    /// Returns true if `path` is excluded. Assumes that none of its ancestors is excluded.
    pub(super) fn excludes(&self, path: &[u8], is_folder: bool) -> bool {
        self.always_excludes(path, is_folder) || self.ignore_files.excludes(path, is_folder)
    }

    /// Returns true if `path` is excluded whatever the ignore files say.
    fn always_excludes(&self, path: &[u8], is_folder: bool) -> bool {
        let change = self.rules_change.as_ref();
        is_internal(name(path))
            || (is_folder && is_trash_name(path))
            || self.own_paths.iter().any(|own| own == path)
            || change.is_some_and(|change| change.exposed.contains(path))
            || self.exclude_list.excludes(path, is_folder) == Some(true)
            || self.selection.hides(path, is_folder)
    }

    /// Like [`Filter::excludes`], but also recognizes Larder's own files and the items that rules
    /// name under other names.
    pub(super) fn excludes_local(&self, path: &[u8], stat: &EntryStat) -> bool {
        self.excludes(path, stat.kind == FileType::Directory)
            || self.own_files.contains_inode(stat)
            || self.named_items.contains(&stat.change_token.id)
    }

    /// Returns true if moving a local folder neither changes which of its items are excluded, nor
    /// affects Larder's own files.
    pub(super) fn may_move(&self, root: &LocalRoot, from: &[u8], to: &[u8]) -> bool {
        if self
            .own_paths
            .iter()
            .any(|own| is_below(own, from) || is_below(own, to))
        {
            return false;
        }
        if self.ignore_files.is_empty()
            && self.exclude_list.is_empty()
            && self.selection.is_empty()
            && self.rules_change.is_none()
        {
            return true;
        }

        let affected = self.find(root, from, |path, is_folder, _| {
            let is_excluded_afterward = self.always_excludes(&rebase(path, from, to), is_folder)
                || self
                    .ignore_files
                    .excludes_after_move(path, is_folder, (from, to));
            self.excludes(path, is_folder) != is_excluded_afterward
        });
        affected.is_empty()
    }

    /// Removes the actions from `plan` that cannot make room for a file because of excluded items,
    /// and returns a warning for each.
    pub(super) fn hold_back(
        &self,
        root: &LocalRoot,
        rows: &Rows,
        plan: &mut SyncPlan,
    ) -> Vec<String> {
        let mut warnings = Vec::new();
        for action in std::mem::take(&mut plan.actions) {
            let path = match &action {
                SyncAction::SetAside { path, to } if !self.may_move(root, path, to) => path,
                SyncAction::Delete(Side::Local, path)
                    if rows[path].is_remote_folder_replaced()
                        && self.excludes_any_in(root, path) =>
                {
                    path
                }
                _ => {
                    plan.actions.push(action);
                    continue;
                }
            };
            warnings.push(format!(
                "{} contains excluded items here, but is a file on the server; rename that file",
                display_path(path)
            ));
        }
        warnings
    }

    /// Returns true if `folder` is a local folder that contains an excluded item.
    pub(super) fn excludes_any_in(&self, root: &LocalRoot, folder: &[u8]) -> bool {
        !self
            .find(root, folder, |path, is_folder, _| {
                self.excludes(path, is_folder)
            })
            .is_empty()
    }

    /// Returns the topmost local items below `top` that match, given their path, whether they are
    /// folders, and their id. Skips excluded folders. An unreadable folder counts as a match.
    fn find(
        &self,
        root: &LocalRoot,
        top: &[u8],
        matches: impl Fn(&[u8], bool, ItemId) -> bool,
    ) -> Vec<TreePath> {
        use std::io::ErrorKind::{NotADirectory, NotFound};

        let mut found = Vec::new();
        let mut folders = vec![top.to_vec()];
        while let Some(folder) = folders.pop() {
            let (dir, names) = match root.names(&folder) {
                Ok(listed) => listed,
                Err(e) if matches!(e.kind(), NotFound | NotADirectory) => continue,
                Err(_) => {
                    found.push(folder);
                    continue;
                }
            };

            for name in names {
                let Ok(stat) = EntryStat::read_at(&dir, &name) else {
                    continue;
                };
                let path = join(&folder, &name);
                let is_folder = stat.kind == FileType::Directory;
                if matches(&path, is_folder, stat.change_token.id) {
                    found.push(path);
                } else if is_folder
                    && root.is_same_file_system(&stat)
                    && !self.excludes(&path, true)
                {
                    folders.push(path);
                }
            }
        }
        found
    }

    /// Returns true if `path` or any of its ancestors is excluded.
    pub(crate) fn excludes_with_ancestors(&self, path: &[u8], is_folder: bool) -> bool {
        let excludes_folder = |folder: &[u8]| self.excludes(folder, true);
        self.excludes(path, is_folder) || ancestors(path).any(excludes_folder)
    }

    /// Drops the common state of newly excluded items, so that they do not look deleted if they are
    /// included again later. Both a new pattern and the move of a folder can exclude an item.
    pub(super) fn forget_excluded(&self, journal: &mut Journal) -> Result<()> {
        let moved = journal.take_moved();
        let mut candidates: Vec<&TreePath> = Vec::new();
        if journal.pair().patterns_hash == self.hash {
            candidates.extend(moved.iter().flat_map(|folder| journal.below(folder)));
        } else {
            candidates.extend(journal.all().map(|(path, _)| path));
        }

        let mut records = Vec::new();
        for path in candidates {
            let base = journal.synced(path);
            let is_folder = base.is_some_and(|base| base.remote.content.is_folder());
            if self.excludes_with_ancestors(path, is_folder) {
                records.push(JournalRecord::Forgotten(path.clone()));
            }
        }
        journal.commit(records)
    }
}

/// Stops a first run whose user may rely on an ignore file in the server's `folder`.
pub(super) fn check_remote_ignore_file(deps: &FolderDeps, folder: &Node) -> Result<()> {
    if deps.local.join(IGNORE_FILE).exists()
        || deps
            .origin
            .lookup(folder.id, &Name::new(IGNORE_FILE)?)?
            .is_none()
    {
        return Ok(());
    }
    let message = format!("the server's {IGNORE_FILE} does not apply to this machine");
    Err(Error::invalid(message)
        .with_hint("download it into the local folder, or create an empty one there"))
}

/// Returns true for the names of sync's own files.
pub(super) fn is_internal(name: &[u8]) -> bool {
    LocalRoot::is_reserved(name) || is_ignore_file(name)
}
