//! Claimed → rewritten. The last resort for changes that the server does not accept in any other place: a
//! recovery folder at the top, named after the device and the day, in which nodes keep their old paths.

use super::local;
use super::resolve::ResolveOptions;
use super::server_state::ServerState;
use crate::mirror::Mirror;
use crate::outbox::{Redirect, Rewrite};
use larder_core::{
    Head, Name, Node, NodeContent, NodeId, NodeKind, NodeWithXattrs, QueuedEntry, Result, Timestamp, name,
};
use larder_drive::acl::{self, Acl};
use larder_drive::conflict::{Conflict, ConflictSubject};
use larder_store::catalog::{Location, OutboxStep};
use std::collections::HashMap;
use std::sync::atomic::Ordering;

/// The most folders of an old path that are created again: those nearest to the recovered node.
const FOLDERS_MAX: usize = 64;

/// The replacement of an entry that creates its nodes in the recovery folder.
struct Recovered {
    /// The name of that folder.
    top: Name,
    steps: Vec<OutboxStep>,
    /// Names that it uses.
    named: HashMap<Location, NodeId>,
    merged: Vec<(NodeId, Box<NodeWithXattrs>)>,
    redirected: Vec<Redirect>,
    noted: Vec<Conflict>,
}

impl Mirror {
    /// Replaces an entry so that it creates its nodes below the folder `how.recovered`, and makes later
    /// entries follow. Returns `None` if that was done before.
    pub(super) fn recover(
        &self,
        entry: &QueuedEntry,
        remote: &ServerState,
        how: &ResolveOptions<'_>,
    ) -> Result<Option<Rewrite>> {
        let mut recovered = Recovered::new(Name::new(how.recovered)?);
        // A new node whose id the server uses for another node gets a new id, regardless of its place.
        let is_id_taken = |node: &Node| remote.is_alive(node.id) && !remote.is_same(node);
        let has_taken_ids = entry
            .steps
            .iter()
            .any(|step| matches!(step, OutboxStep::Create { node, .. } if is_id_taken(&node.node)));
        for step in &entry.steps {
            match step {
                OutboxStep::Create { at, node }
                    if !is_id_taken(&node.node) && self.is_below(at, &recovered.top, &entry.steps)? =>
                {
                    if !has_taken_ids {
                        return Ok(None);
                    }
                    let at = recovered.location_now(at);
                    recovered.named.insert(at.clone(), node.node.id);
                    recovered.steps.push(OutboxStep::Create { at, node: node.clone() });
                }
                OutboxStep::Create { at, node }
                    if node.node.is_folder() && self.is_below(at, &recovered.top, &entry.steps)? =>
                {
                    let id = self.renumber_folder(&node.node, at, how, &mut recovered)?;
                    recovered.note(id, path(&local::old_names(self.local(), at.0)?, &at.1), how);
                }
                OutboxStep::Create { at, node } if node.node.is_folder() => {
                    let ours = self.recover_folder((**node).clone(), at, remote, &mut recovered)?;
                    recovered.note(ours, path(&local::old_names(self.local(), at.0)?, &at.1), how);
                }
                OutboxStep::Create { at, node } => {
                    let mut node = (**node).clone();
                    let mut written = entry.steps.iter().filter_map(|step| content_of(step, node.node.id));
                    if let Some((head, mtime)) = written.next_back() {
                        (node.node.content, node.node.mtime) = (NodeContent::File(head), mtime);
                    }
                    self.recover_file(node, at, how, &mut recovered)?;
                }
                OutboxStep::Content { node, head, mtime, .. } if !recovered.has(*node) => {
                    let (mut original, at) = self.file_of(*node)?;
                    (original.node.content, original.node.mtime) = (NodeContent::File(head.clone()), *mtime);
                    self.recover_file(original, &at, how, &mut recovered)?;
                }
                OutboxStep::Undelete { node, to } if !remote.is_alive(*node) => {
                    if let Some(folder) = local::kept_node(self.local(), *node)?.filter(Node::is_folder) {
                        self.recover_folder(
                            local::with_xattrs(self.local(), folder)?,
                            to,
                            remote,
                            &mut recovered,
                        )?;
                    }
                }
                // The other steps write no content.
                _ => {}
            }
        }
        let Recovered { steps, merged, redirected, noted, .. } = recovered;
        self.recovered.fetch_add(noted.len() as u64, Ordering::Relaxed);
        let mut records = Vec::new();
        for conflict in &noted {
            records.extend(self.note(conflict)?);
        }
        Ok(Some(Rewrite { number: entry.number, steps, moved: None, redirected, merged, records }))
    }

    /// Returns the replacement for [`Mirror::rewrite`] that ends an entry of which this device has lost
    /// content. `entry` has the rest of the content, which goes into the recovery folder. The file itself
    /// gets the server's content.
    pub fn recover_rest(&self, entry: &QueuedEntry, how: &ResolveOptions<'_>) -> Result<Rewrite> {
        let recovered = self.recover(entry, &ServerState::default(), how)?;
        // Otherwise the recovery folder has it already.
        Ok(recovered.unwrap_or_else(|| Rewrite::new(entry, entry.steps.clone())))
    }

    /// Returns how many files and folders went into the recovery folder since the mirror was opened.
    pub fn recovered(&self) -> u64 {
        self.recovered.load(Ordering::Relaxed)
    }

    /// Returns the local path of the node that an entry writes, or else of the node in its first step.
    pub fn about(&self, entry: &QueuedEntry) -> Result<Option<String>> {
        let is_written =
            |step: &&OutboxStep| matches!(step, OutboxStep::Create { .. } | OutboxStep::Content { .. });
        let step = entry.steps.iter().rfind(is_written).or(entry.steps.first());
        let spot = match step {
            Some(
                OutboxStep::Content { node, .. }
                | OutboxStep::Attrs { node, .. }
                | OutboxStep::Xattr { node, .. },
            ) => local::kept_node(self.local(), *node)?
                .map(|node| local::location_of(self.local(), &node))
                .transpose()?,
            Some(step) => step.touches().names.into_iter().next(),
            None => None,
        };
        spot.map(|(folder, name)| Ok(path(&local::old_names(self.local(), folder)?, &name))).transpose()
    }

    /// Returns a file that was written here, and its present or last name.
    fn file_of(&self, id: NodeId) -> Result<(NodeWithXattrs, Location)> {
        match local::kept_node(self.local(), id)? {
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
        how: &ResolveOptions<'_>,
        recovered: &mut Recovered,
    ) -> Result<()> {
        let old = local::old_names(self.local(), at.0)?;
        let parent = self.folder_for(&old, recovered)?;
        let mut to = (parent, at.1.clone());
        if recovered.named.contains_key(&to) || local::kept_entry(self.local(), &to)?.is_some() {
            to = local::beside(self.local(), &to, how.label)?;
        }
        let was = original.node.id;
        let id = self.id_for_new()?;
        if original.node.is_file() {
            recovered.redirected.push(Redirect { from: was, to: id, there: None });
        }
        recovered.note(id, path(&old, &at.1), how);
        recovered.create(original, to, id);
        Ok(())
    }

    /// Creates a folder again beside the old one with a new id, because the server uses the old id for
    /// another node. Its contents move to the new folder, here and in later entries.
    fn renumber_folder(
        &self,
        made: &Node,
        at: &Location,
        how: &ResolveOptions<'_>,
        recovered: &mut Recovered,
    ) -> Result<NodeId> {
        let mut to = recovered.location_now(at);
        if local::kept_entry(self.local(), &to)?.is_some() {
            to = local::beside(self.local(), &to, how.label)?;
        }
        let id = self.id_for_new()?;
        // Use its present attributes, because later changes of them refer to the old id and are dropped.
        let node =
            local::kept_node(self.local(), made.id)?.filter(Node::is_folder).unwrap_or_else(|| made.clone());
        let node = recovered.create(local::with_xattrs(self.local(), node)?, to, id);
        recovered.merged.push((made.id, node));
        recovered.named.insert(at.clone(), id);
        Ok(id)
    }

    /// Creates a folder that the server does not have again, below the recovery folder. Its contents move
    /// there, here and in later entries.
    fn recover_folder(
        &self,
        original: NodeWithXattrs,
        at: &Location,
        remote: &ServerState,
        recovered: &mut Recovered,
    ) -> Result<NodeId> {
        let was = original.node.id;
        // Do not empty a folder that the server has, unless that is another node with the same id.
        let is_gone = !remote.is_alive(was) || !remote.is_same(&original.node);
        let mut names = local::old_names(self.local(), at.0)?;
        names.push(at.1.clone());
        let id = self.folder_for(&names, recovered)?;
        let made = recovered.steps.iter_mut().find_map(|step| match step {
            OutboxStep::Create { node, .. } if node.node.id == id => Some(node),
            _ => None,
        });
        let made = match made {
            Some(made) => {
                let Node { mode, uid, gid, mtime, .. } = original.node;
                made.node = Node { mode, uid, gid, mtime, ..made.node.clone() };
                Some((**made).clone())
            }
            None => local::kept_node(self.local(), id)?
                .map(|node| local::with_xattrs(self.local(), node))
                .transpose()?,
        };
        if let Some(made) = made.filter(|_| is_gone && was != id) {
            recovered.merged.push((was, Box::new(made)));
        }
        Ok(id)
    }

    /// Returns the folder with this path below the recovery folder, and creates missing folders on the way.
    fn folder_for(&self, names: &[Name], recovered: &mut Recovered) -> Result<NodeId> {
        let top = recovered.top.clone();
        let names = names.strip_prefix(std::slice::from_ref(&top)).unwrap_or(names);
        let names = &names[names.len().saturating_sub(FOLDERS_MAX)..];
        let mut at = NodeId::ROOT;
        for name in std::iter::once(&top).chain(names) {
            let mut spot = (at, name.clone());
            if let Some(id) = recovered.named.get(&spot) {
                at = *id;
                continue;
            }
            match local::kept_entry(self.local(), &spot)? {
                Some(node) if node.is_folder() => {
                    at = node.id;
                    continue;
                }
                Some(_) => spot = local::beside(self.local(), &spot, "folder")?,
                None => {}
            }
            let id = self.id_for_new()?;
            recovered.create(NodeWithXattrs::new(folder(id), Vec::new()), spot, id);
            at = id;
        }
        Ok(at)
    }

    /// Returns true if a name lies below `top`, given the local tree and the nodes that `steps` create.
    fn is_below(&self, at: &Location, top: &Name, steps: &[OutboxStep]) -> Result<bool> {
        let made = |id: NodeId| {
            steps.iter().find_map(|step| match step {
                OutboxStep::Create { at, node } if node.node.id == id => Some(at.clone()),
                _ => None,
            })
        };
        let mut at = at.clone();
        for _ in 0..name::DEPTH_MAX {
            if at.0 == NodeId::ROOT {
                return Ok(at.1 == *top);
            }
            at = match (made(at.0), local::kept_node(self.local(), at.0)?) {
                (Some(spot), _) => spot,
                (None, Some(Node { parent, name: Some(name), .. })) => (parent, name),
                _ => return Ok(false),
            };
        }
        Ok(false)
    }
}

impl Recovered {
    fn new(top: Name) -> Self {
        Self {
            top,
            steps: Vec::new(),
            named: HashMap::new(),
            merged: Vec::new(),
            redirected: Vec::new(),
            noted: Vec::new(),
        }
    }

    fn has(&self, id: NodeId) -> bool {
        self.redirected.iter().any(|redirect| redirect.from == id)
    }

    fn note(&mut self, ours: NodeId, old: String, how: &ResolveOptions<'_>) {
        let at = how.at;
        let old = Some(old);
        self.noted.push(Conflict { theirs: NodeId::ROOT, ours, over: ConflictSubject::Name, at, old });
    }

    /// Returns a name with the new id of its folder, if the folder got one.
    fn location_now(&self, (folder, name): &Location) -> Location {
        let merged = self.merged.iter().find(|(was, _)| was == folder);
        (merged.map_or(*folder, |(_, now)| now.node.id), name.clone())
    }

    fn create(&mut self, original: NodeWithXattrs, at: Location, id: NodeId) -> Box<NodeWithXattrs> {
        let mut node =
            Node { id, nlink: 1, parent: at.0, name: Some(at.1.clone()), draft: false, ..original.node };
        self.named.insert(at.clone(), id);
        // Without extended attributes: the server may refuse one, and that must not delay the content.
        if let Some((_, acl)) = original.xattrs.iter().find(|(name, _)| name == acl::ACCESS) {
            node.mode = Acl::decode(acl).map_or(node.mode & 0o700, |acl| acl.mode_of_copy(node.mode));
        }
        let made = Box::new(NodeWithXattrs::new(node, Vec::new()));
        self.steps.push(OutboxStep::Create { at, node: made.clone() });
        made
    }
}

fn content_of(step: &OutboxStep, id: NodeId) -> Option<(Head, Timestamp)> {
    match step {
        OutboxStep::Content { node, head, mtime, .. } if *node == id => Some((head.clone(), *mtime)),
        _ => None,
    }
}

fn path(folders: &[Name], name: &Name) -> String {
    folders.iter().chain([name]).map(|name| format!("/{name}")).collect()
}

/// Returns a placeholder for a node of which only the id is known.
fn placeholder(id: NodeId) -> Node {
    let at = Timestamp(0);
    Node {
        id,
        kind: NodeKind::File,
        mode: 0o644,
        uid: 0,
        gid: 0,
        nlink: 1,
        version: 0,
        atime: at,
        mtime: at,
        ctime: at,
        btime: at,
        parent: NodeId::ROOT,
        name: Name::new(id.to_string()).ok(),
        draft: false,
        content: NodeContent::File(Head::default()),
    }
}

fn folder(id: NodeId) -> Node {
    Node { kind: NodeKind::Folder, mode: 0o755, content: NodeContent::None, ..placeholder(id) }
}
