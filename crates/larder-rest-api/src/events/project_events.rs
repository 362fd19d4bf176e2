//! Describes entries of a change feed as events for people, about paths and members.
//!
//! An entry is about one name or one node, so a rename has two entries, and a new file with attributes
//! several. An event describes the present state, so clients can apply it twice or late.

use crate::values::author::change_author;
use crate::values::entry::FileDescriber;
use larder_core::name::DEPTH_MAX;
use larder_core::{DrivePath, ErrorKind, Name, Node, NodeId, NodeKind, Result, Role, stop};
use larder_drive::Drive;
use larder_messages::{ChangeAuthor, FileEntry};
use larder_store::CatalogChange;
use larder_store::catalog::RecordTable;
use larder_team::{ChangedMember, Team};
use serde::Serialize;
use std::collections::HashMap;
use utoipa::ToSchema;

/// The end of a rename is at most this many entries after its beginning: between them, the file that it
/// replaces may lose its name.
pub(super) const RENAME_MAX: usize = 3;

/// The type of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum EventType {
    /// A file or folder is new, or was restored.
    FileAdded,
    /// The content or the attributes of a file or folder changed.
    FileUpdated,
    /// A file, or a folder with its contents, was deleted.
    FileDeleted,
    /// A file or folder has another path.
    FileRenamed,
    /// A resumable upload has ended. Another event reports what happened to its file.
    UploadCompleted,
    /// A user became a member.
    MemberJoined,
    /// A user is no longer a member.
    MemberLeft,
    /// A member has another role.
    RoleChanged,
}

/// A change in a project. Fields that do not apply are null or absent.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct ProjectEvent {
    #[serde(rename = "type")]
    kind: EventType,
    /// The id of the project.
    project: String,
    /// The path of the file or folder; null for a member.
    pub(super) path: Option<String>,
    /// The path before a rename; null for other events.
    pub(super) old_path: Option<String>,
    /// True for a folder.
    #[serde(skip_serializing_if = "Option::is_none")]
    is_folder: Option<bool>,
    /// The present version of the file or folder.
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<u64>,
    /// The file or folder as it is now; null if it was deleted.
    entry: Option<FileEntry>,
    /// The name of the member.
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<String>,
    /// The present role of the member.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    role: Option<Role>,
    /// Who made the change of the file or folder.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) by: Option<ChangeAuthor>,
}

/// Returns how many of `changes` belong to a page of `limit` entries. A page that would end within a
/// rename is extended to the end of the rename.
pub(super) fn page_end(changes: &[CatalogChange], limit: usize) -> usize {
    let mut end = limit.min(changes.len());
    let mut at = end.saturating_sub(RENAME_MAX);
    while at < end {
        end = end.max(rename_end(changes, at).map_or(0, |to| to + 1));
        at += 1;
    }
    end
}

/// Returns where the rename that begins at `at` ends, or `None` if none begins there.
fn rename_end(changes: &[CatalogChange], at: usize) -> Option<usize> {
    let CatalogChange::Unnamed { parent, name, node } = &changes[at] else { return None };
    let ends = |change: &CatalogChange| match change {
        CatalogChange::Named { parent: to, name: new, node: same } => {
            same == node && (to, new) != (parent, name)
        }
        _ => false,
    };
    let found = changes[at + 1..].iter().take(RENAME_MAX).position(ends);
    found.map(|distance| at + 1 + distance)
}

/// Returns the node that a change is about.
fn node_of(change: &CatalogChange) -> Option<NodeId> {
    match change {
        CatalogChange::Named { node, .. } | CatalogChange::Unnamed { node, .. } => Some(*node),
        CatalogChange::Content(node) | CatalogChange::Attrs(node) => Some(*node),
        CatalogChange::Record { .. } | CatalogChange::Lock(_) => None,
    }
}

/// Describes changes of a project.
pub(super) struct ChangeDescriber<'a> {
    /// The files that the reader sees.
    pub(super) drive: &'a Drive,
    pub(super) team: &'a Team,
    pub(super) files: FileDescriber<'a>,
    /// The id of the project.
    pub(super) project: &'a str,
}

impl ChangeDescriber<'_> {
    fn event(&self, kind: EventType) -> ProjectEvent {
        ProjectEvent {
            kind,
            project: self.project.to_owned(),
            path: None,
            old_path: None,
            is_folder: None,
            version: None,
            entry: None,
            user: None,
            role: None,
            by: None,
        }
    }

    fn about(&self, kind: EventType, path: &DrivePath, node: &Node) -> Result<ProjectEvent> {
        Ok(ProjectEvent {
            path: Some(path.to_text()),
            is_folder: Some(node.is_folder()),
            version: Some(node.version),
            entry: Some(self.files.entry(path, node)?),
            ..self.event(kind)
        })
    }

    fn of_member(&self, member: ChangedMember) -> ProjectEvent {
        let kind = match &member.now {
            None => EventType::MemberLeft,
            Some(now) if now.is_changed => EventType::RoleChanged,
            Some(_) => EventType::MemberJoined,
        };
        ProjectEvent { user: Some(member.user), role: member.now.map(|now| now.role), ..self.event(kind) }
    }

    /// Returns the events of `changes`, in their order. Ends early once their paths have more than
    /// `paths_max_bytes`.
    pub(super) fn events(
        &self,
        changes: &[CatalogChange],
        paths_max_bytes: usize,
    ) -> Result<Vec<ProjectEvent>> {
        let mut events = Vec::new();
        let mut paths_bytes = 0;
        // The beginnings of renames by their ends.
        let mut renames: HashMap<usize, usize> = HashMap::new();
        for (at, change) in changes.iter().enumerate() {
            stop::check()?;
            if let Some(end) = rename_end(changes, at) {
                renames.insert(end, at);
                continue;
            }
            let before = at.checked_sub(1).map(|before| &changes[before]);
            let mut event = match change {
                // A file that a mount creates gets its name with the draft, and again with its content.
                CatalogChange::Named { .. } if before == Some(change) => None,
                // Attributes are set with the name or the content.
                CatalogChange::Attrs(node) if before.and_then(node_of) == Some(*node) => None,
                CatalogChange::Unnamed { parent, name, node } => self.deleted(*parent, name, *node)?,
                CatalogChange::Named { parent, name, node } => {
                    let old = renames.get(&at).map(|old| &changes[*old]);
                    self.named(*parent, name, *node, old)?
                }
                CatalogChange::Content(node) | CatalogChange::Attrs(node) => {
                    self.present(*node, EventType::FileUpdated)?
                }
                CatalogChange::Record { table: RecordTable::Uploads, key } => {
                    match self.team.uploads().uploaded_file(key)? {
                        Some(node) => self.present(node, EventType::UploadCompleted)?,
                        None => None,
                    }
                }
                CatalogChange::Record { .. } => {
                    self.team.members().changed(change)?.map(|member| self.of_member(member))
                }
                CatalogChange::Lock(_) => None,
            };
            if let (Some(event), Some(node)) = (&mut event, node_of(change)) {
                event.by = self.author(node)?;
            }
            let paths = event.iter().flat_map(|event| [&event.path, &event.old_path]).flatten();
            paths_bytes += paths.map(String::len).sum::<usize>();
            events.extend(event);
            if paths_bytes > paths_max_bytes {
                break;
            }
        }
        Ok(events)
    }

    fn named(
        &self,
        parent: NodeId,
        name: &Name,
        node: NodeId,
        old: Option<&CatalogChange>,
    ) -> Result<Option<ProjectEvent>> {
        // A draft appears with a later entry.
        let Some(node) = self.known(node)?.filter(|node| !node.draft) else { return Ok(None) };
        let Some(path) = self.path(parent, name, node.kind)? else { return Ok(None) };
        let Some(CatalogChange::Unnamed { parent, name, .. }) = old else {
            return self.about(EventType::FileAdded, &path, &node).map(Some);
        };
        let old_path = self.path(*parent, name, node.kind)?.map(|old| old.to_text());
        let renamed = self.about(EventType::FileRenamed, &path, &node)?;
        Ok(Some(ProjectEvent { old_path, ..renamed }))
    }

    fn deleted(&self, parent: NodeId, name: &Name, node: NodeId) -> Result<Option<ProjectEvent>> {
        let node = self.known(node)?;
        let kind = node.as_ref().map_or(NodeKind::File, |node| node.kind);
        let Some(path) = self.path(parent, name, kind)? else { return Ok(None) };
        let path = Some(path.to_text());
        let is_folder = node.map(|node| node.is_folder());
        Ok(Some(ProjectEvent { path, is_folder, ..self.event(EventType::FileDeleted) }))
    }

    /// Returns an event about a node, with its present path.
    fn present(&self, node: NodeId, kind: EventType) -> Result<Option<ProjectEvent>> {
        let Some(node) = self.known(node)?.filter(|node| !node.draft && node.nlink > 0) else {
            return Ok(None);
        };
        // The root has no name, and no path that could be shown.
        let Some(name) = &node.name else { return Ok(None) };
        let path = self.path(node.parent, name, node.kind)?;
        path.map(|path| self.about(kind, &path, &node)).transpose()
    }

    /// Returns who made the last change of a node.
    fn author(&self, node: NodeId) -> Result<Option<ChangeAuthor>> {
        let Some(node) = self.known(node)? else { return Ok(None) };
        self.drive.history().last_author(&node).map(|author| Some(change_author(author)))
    }

    /// Returns a node, or `None` if it has left the history.
    fn known(&self, id: NodeId) -> Result<Option<Node>> {
        match self.drive.catalog().node(id) {
            Ok(node) => Ok(Some(node)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the path of a name, also in a deleted folder. Returns `None` in a folder that no door shows
    /// yet or any more, and if the rules of the reader's device hide the path.
    fn path(&self, folder: NodeId, name: &Name, kind: NodeKind) -> Result<Option<DrivePath>> {
        let mut names = vec![name.clone()];
        let mut at = folder;
        while at != NodeId::ROOT {
            let Some(node) = self.known(at)?.filter(|node| !node.draft) else { return Ok(None) };
            let Some(name) = node.name.filter(|_| names.len() < DEPTH_MAX) else { return Ok(None) };
            names.push(name);
            at = node.parent;
        }
        names.reverse();
        let path = DrivePath::from(names);
        let is_shown = |path: &DrivePath| {
            let placements = self.drive.placements();
            placements.is_none_or(|placements| placements.current().decide(path, kind).is_shown())
        };
        Ok(Some(path).filter(is_shown))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(text: &str, node: u64) -> CatalogChange {
        CatalogChange::Named {
            parent: NodeId::ROOT,
            name: Name::new(text).expect("the name is valid"),
            node: NodeId(node),
        }
    }

    fn unnamed(text: &str, node: u64) -> CatalogChange {
        CatalogChange::Unnamed {
            parent: NodeId::ROOT,
            name: Name::new(text).expect("the name is valid"),
            node: NodeId(node),
        }
    }

    #[test]
    fn no_page_ends_within_a_rename() {
        // Node 7 replaces node 8, and node 9 is deleted and restored.
        let changes =
            [unnamed("a", 7), unnamed("b", 8), named("b", 7), unnamed("c", 9), named("c", 9), named("d", 5)];
        let ends: Vec<usize> = (0..=7).map(|limit| page_end(&changes, limit)).collect();
        assert_eq!(ends, [0, 3, 3, 3, 4, 5, 6, 6]);
        let renames: Vec<Option<usize>> = (0..changes.len()).map(|at| rename_end(&changes, at)).collect();
        assert_eq!(renames, [Some(2), None, None, None, None, None]);
    }
}
