//! The last resort for changes that the server will not accept anywhere else. They go into a
//! top-level recovery folder, named after the device and the date, where nodes keep their old
//! paths.

use super::local;
use super::resolve::ResolveOptions;
use super::server_state::ServerState;
use crate::mirror::Mirror;
use crate::outbox::{Redirect, Rewrite};
use larder_core::{
    ManifestRoot, Name, Node, NodeContent, NodeId, NodeKind, NodeWithXattrs, QueuedEntry,
    RANGE_BITS, Result, Timestamp, name,
};
use larder_drive::acl::{self, Acl};
use larder_drive::conflict::{Conflict, ConflictKind};
use larder_store::catalog::{DirEntry, Location, NewNode, Op, OutboxStep};
use std::collections::{HashMap, HashSet};
use std::sync::atomic::Ordering;

/// Maximum number of ancestor folders to recreate under the recovery folder. If the old path is
/// deeper, the folders nearest to the recovered node are kept.
const MAX_RECREATED_DEPTH: usize = 64;

/// The label in the name of a file that has zeros in place of lost content.
const INCOMPLETE_LABEL: &str = "incomplete";

/// A rewritten entry that creates its nodes in the recovery folder.
struct Recovery {
    /// True if parts of the entry's content are lost.
    is_incomplete: bool,
    /// The name of the recovery folder.
    recovery_folder: Name,
    steps: Vec<OutboxStep>,
    /// The names that the rewritten entry uses.
    used_names: HashMap<Location, NodeId>,
    /// The id of each old folder, and the folder that receives its contents.
    merged: Vec<(NodeId, Box<NodeWithXattrs>)>,
    redirected: Vec<Redirect>,
    conflicts: Vec<Conflict>,
}

impl Mirror {
    /// Rewrites an entry to create its nodes under the folder `options.recovery_folder`, and
    /// redirects later entries there. Returns `None` if the entry was already recovered.
    pub(super) fn recover(
        &self,
        entry: &QueuedEntry,
        remote: &ServerState,
        options: &ResolveOptions<'_>,
    ) -> Result<Option<Rewrite>> {
        let recovery = Recovery::new(Name::new(options.recovery_folder)?);
        self.recover_with(recovery, entry, remote, options)
    }

    fn recover_with(
        &self,
        mut recovery: Recovery,
        entry: &QueuedEntry,
        remote: &ServerState,
        options: &ResolveOptions<'_>,
    ) -> Result<Option<Rewrite>> {
        // If the server uses a new node's id for a different node, the new node needs a fresh id
        // wherever it is located. So does a missing node whose id the server assigned, because a
        // restored server may reject or reuse the ids that it assigned after its backup.
        let may_be_forgotten = |id: NodeId| !remote.exists(id) && id.0 >> RANGE_BITS == 0;
        let needs_new_id = |node: &Node| {
            may_be_forgotten(node.id) || (remote.exists(node.id) && !remote.is_same_node(node))
        };
        let needs_new_ids = entry.steps.iter().any(|step| match step {
            OutboxStep::Create { node, .. } => needs_new_id(&node.node),
            OutboxStep::Undelete { node, .. } | OutboxStep::UndeleteEmpty { node, .. } => {
                may_be_forgotten(*node)
            }
            _ => false,
        });

        for step in &entry.steps {
            match step {
                // The node is already in the recovery folder, and can keep its id.
                OutboxStep::Create { at, node }
                    if !needs_new_id(&node.node)
                        && (node.node.is_folder() || !recovery.is_incomplete)
                        && self.is_below(at, &recovery.recovery_folder, &entry.steps)? =>
                {
                    // The entry has been recovered before. Recovering it again only helps if
                    // another of its nodes needs a fresh id, or a name that says it is incomplete.
                    if !needs_new_ids && !recovery.is_incomplete {
                        return Ok(None);
                    }
                    let at = recovery.remap_location(at);
                    recovery.used_names.insert(at.clone(), node.node.id);
                    recovery.steps.push(OutboxStep::Create {
                        at,
                        node: node.clone(),
                    });
                }
                // The folder is already in the recovery folder, but cannot keep its id.
                OutboxStep::Create { at, node }
                    if node.node.is_folder()
                        && self.is_below(at, &recovery.recovery_folder, &entry.steps)? =>
                {
                    let id = self.renumber_folder(&node.node, at, options, &mut recovery)?;
                    let old_folder = local::last_known_path(self.local(), at.0)?;
                    recovery.record_conflict(id, path(&old_folder, &at.1), options.at);
                }
                OutboxStep::Create { at, node } if node.node.is_folder() => {
                    let ours = self.recover_folder((**node).clone(), at, remote, &mut recovery)?;
                    let old_folder = local::last_known_path(self.local(), at.0)?;
                    recovery.record_conflict(ours, path(&old_folder, &at.1), options.at);
                }
                OutboxStep::Create { at, node } => {
                    let mut node = (**node).clone();
                    // If the entry also writes to the new file, recover the last content written.
                    let mut written = entry
                        .steps
                        .iter()
                        .filter_map(|step| written_content(step, node.node.id));
                    if let Some((root, mtime)) = written.next_back() {
                        node.node.content = NodeContent::File(root);
                        node.node.mtime = mtime;
                    }
                    self.recover_file(node, at, options, &mut recovery)?;
                }
                OutboxStep::Content {
                    node,
                    head: root,
                    mtime,
                    ..
                } if !recovery.is_redirected(*node) => {
                    let (mut original, at) = self.file_with_location(*node)?;
                    original.node.content = NodeContent::File(root.clone());
                    original.node.mtime = *mtime;
                    self.recover_file(original, &at, options, &mut recovery)?;
                }
                OutboxStep::Undelete { node, to } | OutboxStep::UndeleteEmpty { node, to }
                    if !remote.exists(*node) =>
                {
                    let Some(original) = local::local_node(self.local(), *node)? else {
                        continue;
                    };
                    let original = local::with_xattrs(self.local(), original)?;
                    if original.node.is_folder()
                        && may_be_forgotten(*node)
                        && self.is_below(to, &recovery.recovery_folder, &entry.steps)?
                    {
                        self.renumber_folder(&original.node, to, options, &mut recovery)?;
                    } else if original.node.is_folder() {
                        self.recover_folder(original, to, remote, &mut recovery)?;
                    } else if !entry.has_content() {
                        // The file was only moved or linked, so no other step recovers it.
                        self.recover_file(original, to, options, &mut recovery)?;
                    }
                }
                // The content was recovered with an earlier step for the same file.
                OutboxStep::Content { .. } => {}
                // The other steps write no content, and are dropped.
                _ => {}
            }
        }

        let Recovery {
            steps,
            merged,
            redirected,
            conflicts,
            ..
        } = recovery;
        self.recovered_total
            .fetch_add(conflicts.len() as u64, Ordering::Relaxed);
        let mut records = Vec::new();
        for conflict in &conflicts {
            records.extend(self.record_conflict_ops(conflict)?);
        }
        Ok(Some(Rewrite {
            number: entry.number,
            steps,
            moved: None,
            redirected,
            merged,
            takeover: None,
            lost_files: Vec::new(),
            appended: Vec::new(),
            records,
        }))
    }

    /// Builds the rewrite, to be passed to [`Mirror::rewrite`], for an entry whose content this
    /// device has partly lost. `entry` holds the surviving content, which goes to the recovery
    /// folder as `NAME (incomplete)`. The file itself reverts to the server's content.
    pub fn recover_salvaged(
        &self,
        entry: &QueuedEntry,
        options: &ResolveOptions<'_>,
    ) -> Result<Rewrite> {
        let recovery = Recovery {
            is_incomplete: true,
            ..Recovery::new(Name::new(options.recovery_folder)?)
        };
        let rewrite = self.recover_with(recovery, entry, &ServerState::default(), options)?;
        let mut rewrite = rewrite.expect("an incomplete entry is always rewritten");

        for step in &entry.steps {
            if let OutboxStep::Create { node, .. } = step
                && node.node.is_file()
            {
                rewrite.lost_files.push(node.node.id);
            }
        }
        Ok(rewrite)
    }

    /// Copies `files`, which are in `folder`, to the same path under `recovery_folder`, and returns
    /// the number of new copies. A file is skipped if its copy is already among the `unsent` nodes.
    pub(super) fn recover_copies(
        &self,
        folder: NodeId,
        files: &[&DirEntry],
        recovery_folder: Name,
        unsent: &HashSet<NodeId>,
        now: Timestamp,
    ) -> Result<usize> {
        let mut recovery = Recovery::new(recovery_folder);
        let folder_path = local::last_known_path(self.local(), folder)?;
        let parent = self.ensure_folder(&folder_path, &mut recovery)?;
        for DirEntry { name, node } in files {
            let id = self.allocate_id()?;
            let mut to = (parent, name.clone());
            match local::local_entry(self.local(), &to)? {
                Some(copy) if copy.content == node.content && unsent.contains(&copy.id) => continue,
                Some(_) => to = local::unused_sibling_name(self.local(), &to, "recovered")?,
                None => {}
            }
            if recovery.used_names.contains_key(&to) {
                to = (parent, name.with_label(&format!("recovered {id}"))?);
            }
            recovery.record_conflict(id, path(&folder_path, name), now);
            recovery.create(local::with_xattrs(self.local(), node.clone())?, to, id);
        }

        let mut ops = Vec::new();
        for step in recovery.steps {
            if let OutboxStep::Create {
                at: (parent, name),
                node,
            } = step
            {
                let Node {
                    id,
                    kind,
                    mode,
                    uid,
                    gid,
                    content,
                    mtime,
                    ..
                } = node.node;
                let mtime = (kind == NodeKind::File).then_some(mtime);
                let node = Box::new(NewNode {
                    id,
                    kind,
                    mode,
                    uid,
                    gid,
                    content,
                    mtime,
                    draft: false,
                });
                ops.push(Op::Create { parent, name, node });
            }
        }
        for conflict in &recovery.conflicts {
            ops.extend(self.record_conflict_ops(conflict)?);
        }

        self.queue_unchecked(ops)?;
        self.recovered_total
            .fetch_add(recovery.conflicts.len() as u64, Ordering::Relaxed);
        Ok(recovery.conflicts.len())
    }

    /// Returns the number of files and folders moved to the recovery folder since the mirror was
    /// opened.
    pub fn recovered_count(&self) -> u64 {
        self.recovered_total.load(Ordering::Relaxed)
    }

    /// Returns the local path of the node that an entry writes, or else of the node in its first
    /// step.
    pub fn entry_path(&self, entry: &QueuedEntry) -> Result<Option<String>> {
        let is_written = |step: &&OutboxStep| {
            matches!(step, OutboxStep::Create { .. } | OutboxStep::Content { .. })
        };
        let step = entry.steps.iter().rfind(is_written).or(entry.steps.first());
        let location = match step {
            Some(
                OutboxStep::Content { node, .. }
                | OutboxStep::Attrs { node, .. }
                | OutboxStep::Xattr { node, .. },
            ) => match local::local_node(self.local(), *node)? {
                Some(node) => Some(local::location_of(self.local(), &node)?),
                None => None,
            },
            Some(step) => step.touched().names.into_iter().next(),
            None => None,
        };

        let Some((folder, name)) = location else {
            return Ok(None);
        };
        let folder_path = local::last_known_path(self.local(), folder)?;
        Ok(Some(path(&folder_path, &name)))
    }

    /// Returns a locally written file, along with its current or last name.
    fn file_with_location(&self, id: NodeId) -> Result<(NodeWithXattrs, Location)> {
        match local::local_node(self.local(), id)? {
            Some(node) => {
                let at = local::location_of(self.local(), &node)?;
                Ok((local::with_xattrs(self.local(), node)?, at))
            }
            None => {
                let node = placeholder(id);
                let at = local::location_of(self.local(), &node)?;
                Ok((NodeWithXattrs::new(node, Vec::new()), at))
            }
        }
    }

    fn recover_file(
        &self,
        original: NodeWithXattrs,
        at: &Location,
        options: &ResolveOptions<'_>,
        recovery: &mut Recovery,
    ) -> Result<()> {
        let old_folder_path = local::last_known_path(self.local(), at.0)?;
        let parent = self.ensure_folder(&old_folder_path, recovery)?;
        let mut to = if recovery.is_incomplete {
            (parent, at.1.with_label(INCOMPLETE_LABEL)?)
        } else {
            (parent, at.1.clone())
        };
        if recovery.used_names.contains_key(&to) || local::local_entry(self.local(), &to)?.is_some()
        {
            to = local::unused_sibling_name(self.local(), &to, options.label)?;
        }

        let old_id = original.node.id;
        let id = self.allocate_id()?;
        if original.node.is_file() {
            recovery.redirected.push(Redirect {
                from: old_id,
                to: id,
                server_content: None,
            });
        }
        recovery.record_conflict(id, path(&old_folder_path, &at.1), options.at);
        recovery.create(original, to, id);
        Ok(())
    }

    /// Recreates a folder next to the old one under a new id, because the server rejects the old
    /// id. The folder's contents move to the new folder, both locally and in later entries.
    fn renumber_folder(
        &self,
        created: &Node,
        at: &Location,
        options: &ResolveOptions<'_>,
        recovery: &mut Recovery,
    ) -> Result<NodeId> {
        let mut to = recovery.remap_location(at);
        if local::local_entry(self.local(), &to)?.is_some() {
            to = local::unused_sibling_name(self.local(), &to, options.label)?;
        }

        let id = self.allocate_id()?;
        // Use the folder's current attributes, because later attribute changes refer to the old id
        // and are dropped.
        let node = local::local_node(self.local(), created.id)?
            .filter(Node::is_folder)
            .unwrap_or_else(|| created.clone());
        let node = recovery.create(local::with_xattrs(self.local(), node)?, to, id);
        recovery.merged.push((created.id, node));
        recovery.used_names.insert(at.clone(), id);
        Ok(id)
    }

    /// Recreates, under the recovery folder, a folder that the server does not have. Its contents
    /// move there, both locally and in later entries.
    fn recover_folder(
        &self,
        original: NodeWithXattrs,
        at: &Location,
        remote: &ServerState,
        recovery: &mut Recovery,
    ) -> Result<NodeId> {
        let old_id = original.node.id;
        // If the server has this folder, its contents must stay in it. A different node that merely
        // has the same id does not count.
        let is_gone = !remote.exists(old_id) || !remote.is_same_node(&original.node);
        let mut names = local::last_known_path(self.local(), at.0)?;
        names.push(at.1.clone());
        let id = self.ensure_folder(&names, recovery)?;

        let created = recovery.steps.iter_mut().find_map(|step| match step {
            OutboxStep::Create { node, .. } if node.node.id == id => Some(node),
            _ => None,
        });
        // Only a folder that this recovery creates takes on the attributes of the original.
        let new_folder = match created {
            Some(created) => {
                created.node.mode = original.node.mode;
                created.node.uid = original.node.uid;
                created.node.gid = original.node.gid;
                created.node.mtime = original.node.mtime;
                Some((**created).clone())
            }
            None => match local::local_node(self.local(), id)? {
                Some(node) => Some(local::with_xattrs(self.local(), node)?),
                None => None,
            },
        };

        if is_gone
            && old_id != id
            && let Some(new_folder) = new_folder
        {
            recovery.merged.push((old_id, Box::new(new_folder)));
        }
        Ok(id)
    }

    /// Returns the folder with this path below the recovery folder, and creates missing folders on
    /// the way. A new folder `Recovered/a/b` gets the owner and mode of the original `/a/b`, or of
    /// `/a` if `/a/b` no longer exists.
    fn ensure_folder(&self, names: &[Name], recovery: &mut Recovery) -> Result<NodeId> {
        let recovery_folder = recovery.recovery_folder.clone();
        let names = names
            .strip_prefix(std::slice::from_ref(&recovery_folder))
            .unwrap_or(names);
        let names = &names[names.len().saturating_sub(MAX_RECREATED_DEPTH)..];

        // Walk both paths together: `parent` below the recovery folder, `original` from the root.
        let mut parent = NodeId::ROOT;
        let mut original = self.local().node(NodeId::ROOT)?;
        for (depth, name) in std::iter::once(&recovery_folder).chain(names).enumerate() {
            let is_recovery_folder = depth == 0;
            if !is_recovery_folder
                && let Some(node) = local::local_entry(self.local(), &(original.id, name.clone()))?
                && node.is_folder()
            {
                original = node;
            }

            let mut location = (parent, name.clone());
            if let Some(id) = recovery.used_names.get(&location) {
                parent = *id;
                continue;
            }
            match local::local_entry(self.local(), &location)? {
                Some(node) if node.is_folder() => {
                    parent = node.id;
                    continue;
                }
                Some(_) => {
                    location = local::unused_sibling_name(self.local(), &location, "folder")?
                }
                None => {}
            }

            let id = self.allocate_id()?;
            let folder = NodeWithXattrs::new(folder_like(&original, id), Vec::new());
            recovery.create(folder, location, id);
            parent = id;
        }
        Ok(parent)
    }

    /// Returns true if a name lies below `recovery_folder`, given the local tree and the nodes that
    /// `steps` create.
    fn is_below(
        &self,
        at: &Location,
        recovery_folder: &Name,
        steps: &[OutboxStep],
    ) -> Result<bool> {
        let created_location = |id: NodeId| {
            steps.iter().find_map(|step| match step {
                OutboxStep::Create { at, node } if node.node.id == id => Some(at.clone()),
                _ => None,
            })
        };

        let (mut parent, mut name) = at.clone();
        for _ in 0..name::MAX_PATH_DEPTH {
            if parent == NodeId::ROOT {
                return Ok(name == *recovery_folder);
            }
            let local_parent = local::local_node(self.local(), parent)?;
            if let Some(location) = created_location(parent) {
                (parent, name) = location;
            } else if let Some(folder) = local_parent
                && let Some(folder_name) = folder.name
            {
                (parent, name) = (folder.parent, folder_name);
            } else {
                return Ok(false);
            }
        }
        Ok(false)
    }
}

impl Recovery {
    fn new(recovery_folder: Name) -> Self {
        Self {
            is_incomplete: false,
            recovery_folder,
            steps: Vec::new(),
            used_names: HashMap::new(),
            merged: Vec::new(),
            redirected: Vec::new(),
            conflicts: Vec::new(),
        }
    }

    fn is_redirected(&self, id: NodeId) -> bool {
        self.redirected.iter().any(|redirect| redirect.from == id)
    }

    fn record_conflict(&mut self, ours: NodeId, old_path: String, at: Timestamp) {
        self.conflicts.push(Conflict {
            ours,
            kind: ConflictKind::Recovered { old_path },
            at,
        });
    }

    /// Returns the location with its parent replaced by the parent's new id, if it has one.
    fn remap_location(&self, (folder, name): &Location) -> Location {
        let merged = self.merged.iter().find(|(old_id, _)| old_id == folder);
        (
            merged.map_or(*folder, |(_, new_folder)| new_folder.node.id),
            name.clone(),
        )
    }

    fn create(
        &mut self,
        original: NodeWithXattrs,
        at: Location,
        id: NodeId,
    ) -> Box<NodeWithXattrs> {
        let mut node = Node {
            id,
            nlink: 1,
            parent: at.0,
            name: Some(at.1.clone()),
            draft: false,
            ..original.node
        };
        self.used_names.insert(at.clone(), id);

        // Omit extended attributes. The server may reject one, and that must not hold up the
        // content. The mode must then stand in for the ACL. If the ACL cannot be decoded, only the
        // owner keeps access.
        if let Some((_, acl)) = original.xattrs.iter().find(|(name, _)| name == acl::ACCESS) {
            node.mode = match Acl::decode(acl) {
                Ok(acl) => acl.mode_for_copy(node.mode),
                Err(_) => node.mode & 0o700,
            };
        }

        let created = Box::new(NodeWithXattrs::new(node, Vec::new()));
        self.steps.push(OutboxStep::Create {
            at,
            node: created.clone(),
        });
        created
    }
}

fn written_content(step: &OutboxStep, id: NodeId) -> Option<(ManifestRoot, Timestamp)> {
    match step {
        OutboxStep::Content {
            node,
            head: root,
            mtime,
            ..
        } if *node == id => Some((root.clone(), *mtime)),
        _ => None,
    }
}

/// Joins `folders` and `name` into an absolute path.
pub(super) fn path(folders: &[Name], name: &Name) -> String {
    folders
        .iter()
        .chain([name])
        .map(|name| format!("/{name}"))
        .collect()
}

/// Returns a placeholder for a node when only its id is known.
fn placeholder(id: NodeId) -> Node {
    let epoch = Timestamp(0);
    Node {
        id,
        kind: NodeKind::File,
        mode: 0o644,
        uid: 0,
        gid: 0,
        nlink: 1,
        version: 0,
        atime: epoch,
        mtime: epoch,
        ctime: epoch,
        btime: epoch,
        parent: NodeId::ROOT,
        name: Name::new(id.to_string()).ok(),
        draft: false,
        content: NodeContent::File(ManifestRoot::default()),
    }
}

/// Returns an empty folder with the owner and mode of `original`, except that the owner can always
/// change it.
fn folder_like(original: &Node, id: NodeId) -> Node {
    let Node { uid, gid, mode, .. } = *original;
    Node {
        kind: NodeKind::Folder,
        uid,
        gid,
        mode: mode | 0o700,
        content: NodeContent::None,
        ..placeholder(id)
    }
}
