//! Tells saves from deletions.
//!
//! Most editors save by replacing a file with a new node, so the catalog records a deletion. Such a
//! node is *superseded*: users know it as an earlier version of its *successor*. The catalog
//! [records](saves) each save. Only for history from before those records is the answer inferred.

use super::VersionEntry;
use crate::privileges::OLD_TRASH_XATTR;
use crate::{History, is_in_tree};
use larder_core::{Location, Name, Node, NodeId, Result, Timestamp, existing, stop};
use larder_store::catalog::{Arrival, ArrivalKind, Deleted, FormerName};
use larder_store::kv_catalog::saves;
use std::collections::{HashMap, HashSet};

/// Maximum number of consecutive saves that a purge or a restore follows.
pub(super) const MAX_SAVES: usize = 100_000;
/// Maximum number of former names to read per folder, which takes a few megabytes at most.
const MAX_FORMER_NAMES: usize = 5000;
/// The empty file with which Vim checks that a folder is writable. Source: Vim's `bufwrite.c`.
const VIM_PROBE: &[u8] = b"4913";
/// Maximum number of arrivals at a name to read at once.
const MAX_ARRIVALS: usize = 16;

/// What a recorded deletion means to a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Meaning {
    Deleted,
    /// A save replaced the file with this successor.
    Superseded(NodeId),
    /// An application removed its own temporary file.
    Temporary,
}

/// The file that took over a name in a save.
pub(super) struct Successor {
    pub(super) node: NodeId,
    /// When the successor lost the name in turn; `None` if it still has the name.
    pub(super) until: Option<Timestamp>,
}

/// Classifies deletions during one request.
pub(super) struct Saves<'a> {
    history: History<'a>,
    /// The folders whose renames are in `previous_names`, and whether all of them are.
    loaded_folders: HashMap<NodeId, bool>,
    /// By folder and node, the last name that the node gave up, ignoring temporary names.
    previous_names: HashMap<(NodeId, NodeId), FormerName>,
    /// Cached results of [`Saves::newest_version`].
    newest_versions: HashMap<NodeId, Option<NodeId>>,
}

impl<'a> Saves<'a> {
    pub(super) fn new(history: History<'a>) -> Self {
        Self {
            history,
            loaded_folders: HashMap::new(),
            previous_names: HashMap::new(),
            newest_versions: HashMap::new(),
        }
    }

    /// Returns true if the deletion of `node` belongs in a list of deleted files.
    pub(super) fn is_listed(&mut self, deletion: &Deleted, node: &Node) -> Result<bool> {
        Ok(self.meaning(deletion, node)? == Meaning::Deleted)
    }

    /// Returns true if a deleted node is, or may be, an earlier version of a file in the tree.
    pub(super) fn is_version_of_live_file(&mut self, id: NodeId) -> Result<bool> {
        let Some(newest) = self.newest_version(id)? else {
            return Ok(true);
        };
        if is_in_tree(self.history.catalog(), newest)? {
            return Ok(true);
        }

        // Without a record or all renames, a version that was moved aside looks deleted.
        if let Some(node) = self.history.find_node(newest)?
            && node.is_file()
            && let Some(deletion) = self.history.last_deletion(&node)?
            && !saves::were_recorded_at(self.history.catalog(), deletion.at)?
        {
            return Ok(!self.load_renames(deletion.parent)?);
        }
        Ok(false)
    }

    /// Returns true if one or more saves have replaced the node `id` with `file`.
    pub(super) fn is_version_of(&mut self, id: NodeId, file: NodeId) -> Result<bool> {
        Ok(id != file && self.newest_version(id)? == Some(file))
    }

    /// Follows successors to the first node that is not superseded, which may be `id` itself.
    /// Returns `None` if there are too many.
    pub(super) fn newest_version(&mut self, id: NodeId) -> Result<Option<NodeId>> {
        let mut superseded = HashSet::new();
        let mut current = id;
        let newest = loop {
            if let Some(newest) = self.newest_versions.get(&current) {
                break *newest;
            }
            if superseded.len() == MAX_SAVES || superseded.contains(&current) {
                break None;
            }
            let Some(successor) = self.successor_of(current)? else {
                break Some(current);
            };
            superseded.insert(current);
            current = successor;
        };

        if self.newest_versions.len() > MAX_SAVES {
            self.newest_versions.clear();
        }
        self.newest_versions
            .extend(superseded.into_iter().map(|id| (id, newest)));
        Ok(newest)
    }

    /// Returns the file that replaced node `id` in a save.
    pub(super) fn successor_of(&mut self, id: NodeId) -> Result<Option<NodeId>> {
        if let Some(node) = self.history.find_node(id)?
            && node.nlink == 0
            && let Some(deletion) = self.history.last_deletion(&node)?
            && let Meaning::Superseded(successor) = self.meaning(&deletion, &node)?
        {
            return Ok(Some(successor));
        }
        Ok(None)
    }

    fn meaning(&mut self, deletion: &Deleted, node: &Node) -> Result<Meaning> {
        stop::check()?;
        if node.is_folder() {
            return Ok(Meaning::Deleted);
        }

        let is_numbered_file = deletion.name.as_bytes() == VIM_PROBE && node.size_bytes() > 0;
        let has_temporary_name = is_temporary_name(&deletion.name) && !is_numbered_file;

        let location = (deletion.parent, deletion.name.clone());
        for save in saves::of(self.history.catalog(), node.id)? {
            // One swap or lock file that follows another is not a version of anything.
            if has_temporary_name && is_temporary_name(&save.location.1) {
                continue;
            }
            let is_part_of_save = save.location == location
                || save.removed_backup.as_ref() == Some(&location)
                || (has_temporary_name && save.location.0 == deletion.parent);
            if is_part_of_save && self.history.retained_node(save.successor)?.is_some() {
                return Ok(Meaning::Superseded(save.successor));
            }
        }
        if !saves::were_recorded_at(self.history.catalog(), deletion.at)?
            && let Some(successor) = self.unrecorded_successor(deletion, has_temporary_name)?
        {
            return Ok(Meaning::Superseded(successor.node));
        }

        // A file that once had a real name may be the only copy of someone's work. A name such as
        // `a.trashinfo.X5TQ2B`, under which the temporary file was written, does not count.
        if has_temporary_name {
            let prefix = deletion.name.as_bytes();
            return Ok(match self.previous_name(deletion)? {
                Some(previous) if !previous.name.as_bytes().starts_with(prefix) => Meaning::Deleted,
                None if self.may_be_unrecorded_rename(deletion)? => Meaning::Deleted,
                _ => Meaning::Temporary,
            });
        }

        Ok(Meaning::Deleted)
    }

    /// Returns true for an editor's backup from 42fa8bcf, which recorded neither renames nor
    /// authors. The backup may be the file that was moved aside, and no version leads to it.
    fn may_be_unrecorded_rename(&self, deletion: &Deleted) -> Result<bool> {
        Ok(deletion.name.as_bytes().ends_with(b"~")
            && !saves::were_recorded_at(self.history.catalog(), deletion.at)?
            && self
                .history
                .catalog()
                .author_at(deletion.at)?
                .user
                .is_none())
    }

    /// Infers the successor of a file that was deleted before the drive recorded saves.
    fn unrecorded_successor(
        &mut self,
        deletion: &Deleted,
        has_temporary_name: bool,
    ) -> Result<Option<Successor>> {
        // An editor may move the old file aside, write the new file, and then delete the old file.
        if let Some(previous) = self.previous_name(deletion)?
            && (has_temporary_name || saves::is_soon_after(previous.moved_at, deletion.at))
            && let Some(successor) = self.history.successor(&previous)?
            && (has_temporary_name || successor.until.is_none_or(|until| until > deletion.at))
        {
            return Ok(Some(successor));
        }
        if has_temporary_name {
            return Ok(None);
        }
        self.history.successor(&deletion.clone().into())
    }

    /// Returns the name that a deleted node had in the same folder before it got its last name.
    fn previous_name(&mut self, deletion: &Deleted) -> Result<Option<FormerName>> {
        self.load_renames(deletion.parent)?;
        let previous = self.previous_names.get(&(deletion.parent, deletion.node));
        Ok(previous
            .filter(|previous| previous.name != deletion.name)
            .cloned())
    }

    /// Adds the renames in a folder to `previous_names`. Returns false if some had to be left out.
    fn load_renames(&mut self, folder: NodeId) -> Result<bool> {
        if let Some(is_complete) = self.loaded_folders.get(&folder) {
            return Ok(*is_complete);
        }
        if self.loaded_folders.len() + self.previous_names.len() > MAX_FORMER_NAMES {
            self.loaded_folders.clear();
            self.previous_names.clear();
        }

        let mut names = self
            .history
            .catalog()
            .former_names_in(folder, MAX_FORMER_NAMES)?;
        let is_complete = names.len() < MAX_FORMER_NAMES;
        names.retain(|former| !is_temporary_name(&former.name));
        names.sort_by_key(|former| former.moved_at);
        for former in names {
            self.previous_names.insert((folder, former.node), former);
        }

        self.loaded_folders.insert(folder, is_complete);
        Ok(is_complete)
    }
}

impl History<'_> {
    /// Returns true if `state` ended because a save replaced its file, which had the name `name`.
    pub fn ended_with_save(&self, state: &VersionEntry, name: &Name) -> Result<bool> {
        let Some(until) = state.until else {
            return Ok(false);
        };
        let lost = FormerName {
            parent: state.node.parent,
            name: name.clone(),
            node: state.node.id,
            moved_at: until,
        };
        Ok(!state.node.is_folder() && self.successor(&lost)?.is_some())
    }

    /// Returns the next file that had the name `lost`, if that file got the name in a save.
    pub(super) fn successor(&self, lost: &FormerName) -> Result<Option<Successor>> {
        let location = (lost.parent, lost.name.clone());
        let Some(next) = self.next_with_name(&location, lost)? else {
            return Ok(None);
        };
        let file = match self.retained_node(next.node)? {
            Some(node) if node.is_file() && node.id != lost.node => node,
            _ => return Ok(None),
        };

        let is_save = if saves::were_recorded_at(self.catalog(), lost.moved_at)? {
            saves::successor(self.catalog(), lost.node, &location)? == Some(file.id)
        } else {
            self.was_unrecorded_save(lost, &file)?
        };
        Ok(is_save.then_some(next))
    }

    /// Returns true if the same author gave the name `lost` to `file` within a minute.
    fn was_unrecorded_save(&self, lost: &FormerName, file: &Node) -> Result<bool> {
        // Moving a file to the trash is never a step of a save.
        if existing(self.catalog().xattr(lost.node, OLD_TRASH_XATTR))?.is_some() {
            return Ok(false);
        }

        let location = (lost.parent, lost.name.clone());

        // The file was either created with the name, or has a record of its arrival. Start just
        // before the file, because a device's commit can hold any number of earlier saves.
        let start = Arrival {
            node: NodeId(file.id.0 - 1),
            at: lost.moved_at,
            kind: ArrivalKind::Created,
        };
        let mut arrivals = self
            .catalog()
            .arrivals(&location, Some(&start), MAX_ARRIVALS)?;
        arrivals.retain(|arrival| arrival.node == file.id);
        let has_moved_here = arrivals
            .first()
            .is_some_and(|arrival| arrival.kind != ArrivalKind::Created);
        let mut times: Vec<Timestamp> = arrivals.iter().map(|arrival| arrival.at).collect();
        if !has_moved_here {
            times.push(file.btime);
        }

        let author = self.author_at(lost.moved_at)?;
        for at in times {
            if saves::is_soon_after(lost.moved_at, at) && self.author_at(at)? == author {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the node that had the name `location` after `lost`. That is the next node that lost
    /// the name, or else the node that has the name now.
    fn next_with_name(&self, location: &Location, lost: &FormerName) -> Result<Option<Successor>> {
        let catalog = self.catalog();
        // Look up the current node first, so that it is not missed if it loses the name meanwhile.
        let current = existing(catalog.lookup_local(lost.parent, &lost.name))?;

        let start = Deleted {
            parent: lost.parent,
            name: lost.name.clone(),
            node: lost.node,
            at: lost.moved_at,
            had_other_links: false,
        };
        let deleted = catalog.deletions_at(location, Some(&start), 1)?;
        let mut later = catalog.former_names(location, Some(lost), 1)?;
        later.extend(deleted.into_iter().map(FormerName::from));

        Ok(
            match later.iter().min_by_key(|next| (next.moved_at, next.node)) {
                Some(next) => Some(Successor {
                    node: next.node,
                    until: Some(next.moved_at),
                }),
                None => current.map(|node| Successor {
                    node: node.id,
                    until: None,
                }),
            },
        )
    }
}

/// Returns true for the swap, backup and lock files of editors and office suites, and for the
/// records of a desktop's trash.
pub fn is_temporary_name(name: &Name) -> bool {
    const PREFIXES: [&[u8]; 4] = [b".#", b"~$", b".~lock.", b".goutputstream-"];
    const SUFFIXES: [&[u8]; 4] = [b"~", b".tmp", b".kate-swp", b".trashinfo"];

    match name.as_bytes().to_ascii_lowercase().as_slice() {
        // Vim's swap files, the file with which Vim probes a folder, and Emacs's autosave files.
        [b'.', .., b'.', b's', b'w', b'a'..=b'p' | b'x']
        | [b'.', .., b'.', b's', b'w', b'p', b'x']
        | VIM_PROBE
        | [b'#', _, .., b'#'] => true,
        name => {
            PREFIXES.iter().any(|prefix| name.starts_with(prefix))
                || SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
        }
    }
}
