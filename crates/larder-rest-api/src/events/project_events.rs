//! Turns low-level change feed entries into user-facing events about paths and members.
//!
//! Each feed entry concerns one name or one node, so a rename takes two entries, and a new file
//! with attributes takes several. An event describes the current state, so clients can safely apply
//! it twice or late.

use crate::values::author::change_author;
use crate::values::entry::FileDescriber;
use larder_core::name::MAX_PATH_DEPTH;
use larder_core::{DrivePath, ErrorKind, Name, Node, NodeId, NodeKind, Result, Role, stop};
use larder_drive::Drive;
use larder_rest_proto::{ChangeAuthor, FileEntry};
use larder_services::{ChangedMember, Services};
use larder_store::CatalogChange;
use larder_store::catalog::RecordTable;
use serde::Serialize;
use std::collections::HashMap;
use utoipa::ToSchema;

/// The feed reports a rename as two entries: the old name is removed, then the new name is added.
/// The second is at most this many entries after the first. In between, the file that the rename
/// replaces may be unlinked.
pub(super) const MAX_RENAME_SPAN: usize = 3;

/// The type of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum EventType {
    /// A file or folder was created or restored.
    FileAdded,
    /// The content or the attributes of a file or folder changed.
    FileUpdated,
    /// A file, or a folder with its contents, was deleted.
    FileDeleted,
    /// A file or folder was renamed or moved.
    FileRenamed,
    /// A resumable upload has completed. A separate event reports what happened to its file.
    UploadCompleted,
    /// A user became a member.
    MemberJoined,
    /// A user is no longer a member.
    MemberLeft,
    /// A member's role changed.
    RoleChanged,
    /// The members, invitations or share links of the project changed. Only `/api/events` sends
    /// this event.
    ReadersChanged,
}

/// A change in a project. Fields that do not apply are null or absent.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct ProjectEvent {
    #[serde(rename = "type")]
    kind: EventType,
    /// The ID of the project.
    project: String,
    /// The path of the file or folder. Null for an event about a member or about readers.
    pub(super) path: Option<String>,
    /// The path before a rename. Null for other events.
    pub(super) old_path: Option<String>,
    /// True for a folder.
    #[serde(skip_serializing_if = "Option::is_none")]
    is_folder: Option<bool>,
    /// The current version of the file or folder.
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<u64>,
    /// The current state of the file or folder. Null if it was deleted.
    entry: Option<FileEntry>,
    /// The name of the member.
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<String>,
    /// The member's current role.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    role: Option<Role>,
    /// Who changed the file or folder.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) by: Option<ChangeAuthor>,
}

impl ProjectEvent {
    /// Returns an event without details about the project with this ID.
    pub(super) fn new(kind: EventType, project: &str) -> Self {
        Self {
            kind,
            project: project.to_owned(),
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

    /// Returns the total length of the event's paths.
    pub(super) fn path_bytes(&self) -> usize {
        self.path
            .iter()
            .chain(&self.old_path)
            .map(String::len)
            .sum()
    }
}

/// Returns how many of `changes` belong to a page of `limit` entries. A page that would end in the
/// middle of a rename is extended to include the whole rename.
pub(super) fn page_end(changes: &[CatalogChange], limit: usize) -> usize {
    let mut end = limit.min(changes.len());
    let mut index = end.saturating_sub(MAX_RENAME_SPAN);
    while index < end {
        if let Some(second_half) = rename_end(changes, index) {
            end = end.max(second_half + 1);
        }
        index += 1;
    }
    end
}

/// If a rename starts at index `index`, returns the index of its second half.
fn rename_end(changes: &[CatalogChange], index: usize) -> Option<usize> {
    let CatalogChange::Unlinked { parent, name, node } = &changes[index] else {
        return None;
    };
    let is_second_half = |change: &CatalogChange| match change {
        CatalogChange::Linked {
            parent: new_parent,
            name: new_name,
            node: named_node,
        } => named_node == node && (new_parent, new_name) != (parent, name),
        _ => false,
    };
    let found = changes[index + 1..]
        .iter()
        .take(MAX_RENAME_SPAN)
        .position(is_second_half);
    found.map(|distance| index + 1 + distance)
}

/// Returns the node that a change is about.
fn node_of(change: &CatalogChange) -> Option<NodeId> {
    match change {
        CatalogChange::Linked { node, .. } | CatalogChange::Unlinked { node, .. } => Some(*node),
        CatalogChange::Content(node) | CatalogChange::Attrs(node) => Some(*node),
        CatalogChange::Record { .. } | CatalogChange::Lock(_) | CatalogChange::Purged => None,
    }
}

/// Builds events from a project's changes.
pub(super) struct ChangeDescriber<'a> {
    /// The files that the reader sees.
    pub(super) drive: &'a Drive,
    pub(super) services: &'a Services,
    pub(super) files: FileDescriber<'a>,
    /// The id of the project.
    pub(super) project: &'a str,
}

impl ChangeDescriber<'_> {
    fn event(&self, kind: EventType) -> ProjectEvent {
        ProjectEvent::new(kind, self.project)
    }

    fn file_event(&self, kind: EventType, path: &DrivePath, node: &Node) -> Result<ProjectEvent> {
        Ok(ProjectEvent {
            path: Some(path.to_text()),
            is_folder: Some(node.is_folder()),
            version: Some(node.version),
            entry: Some(self.files.entry(path, node)?),
            ..self.event(kind)
        })
    }

    fn member_event(&self, member: ChangedMember) -> ProjectEvent {
        let kind = match &member.current {
            None => EventType::MemberLeft,
            Some(current) if current.has_changed_role => EventType::RoleChanged,
            Some(_) => EventType::MemberJoined,
        };
        ProjectEvent {
            user: Some(member.user),
            role: member.current.map(|current| current.role),
            ..self.event(kind)
        }
    }

    /// Returns the events for `changes`, in order. Stops early once their paths total more than
    /// `max_path_bytes`.
    pub(super) fn events(
        &self,
        changes: &[CatalogChange],
        max_path_bytes: usize,
    ) -> Result<Vec<ProjectEvent>> {
        let mut events = Vec::new();
        let mut paths_bytes = 0;
        // Maps the index of each rename's second half to the index of its first half.
        let mut renames: HashMap<usize, usize> = HashMap::new();
        for (index, change) in changes.iter().enumerate() {
            stop::check()?;
            if let Some(end) = rename_end(changes, index) {
                // The event is built when the loop reaches the second half.
                renames.insert(end, index);
                continue;
            }

            let previous = index.checked_sub(1).map(|previous| &changes[previous]);
            let event = match change {
                // A file created through a mount appears twice with the same name: once as a draft,
                // and again when it gets its content.
                CatalogChange::Linked { .. } if previous == Some(change) => None,
                // These attributes were set as part of the preceding name or content change.
                CatalogChange::Attrs(node) if previous.and_then(node_of) == Some(*node) => None,
                CatalogChange::Unlinked { parent, name, node } => {
                    self.deleted_event(*parent, name, *node)?
                }
                CatalogChange::Linked { parent, name, node } => {
                    let old = renames.get(&index).map(|old| &changes[*old]);
                    self.named_event(*parent, name, *node, old)?
                }
                CatalogChange::Content(node) | CatalogChange::Attrs(node) => {
                    self.event_at_current_path(*node, EventType::FileUpdated)?
                }
                CatalogChange::Record {
                    table: RecordTable::Uploads,
                    key,
                } => match self.services.uploads().uploaded_file(key)? {
                    Some(node) => self.event_at_current_path(node, EventType::UploadCompleted)?,
                    None => None,
                },
                CatalogChange::Record { .. } => self
                    .services
                    .members()
                    .changed_member(change)?
                    .map(|member| self.member_event(member)),
                CatalogChange::Lock(_) | CatalogChange::Purged => None,
            };
            let Some(mut event) = event else { continue };

            if let Some(node) = node_of(change) {
                event.by = self.author(node)?;
            }
            paths_bytes += event.path_bytes();
            events.push(event);
            if paths_bytes > max_path_bytes {
                break;
            }
        }
        Ok(events)
    }

    /// Returns the event for a node's new name. If the node was renamed, `old` is the change that
    /// removed its previous name.
    fn named_event(
        &self,
        parent: NodeId,
        name: &Name,
        node: NodeId,
        old: Option<&CatalogChange>,
    ) -> Result<Option<ProjectEvent>> {
        // Skip a draft. A later entry reports the node once it becomes visible.
        let Some(node) = self.find_node(node)?.filter(|node| !node.draft) else {
            return Ok(None);
        };
        let Some(path) = self.path(parent, name, node.kind)? else {
            return Ok(None);
        };

        let Some(CatalogChange::Unlinked { parent, name, .. }) = old else {
            return self
                .file_event(EventType::FileAdded, &path, &node)
                .map(Some);
        };
        let old_path = self
            .path(*parent, name, node.kind)?
            .map(|old| old.to_text());
        let renamed = self.file_event(EventType::FileRenamed, &path, &node)?;
        Ok(Some(ProjectEvent {
            old_path,
            ..renamed
        }))
    }

    fn deleted_event(
        &self,
        parent: NodeId,
        name: &Name,
        node: NodeId,
    ) -> Result<Option<ProjectEvent>> {
        let node = self.find_node(node)?;
        let kind = node.as_ref().map_or(NodeKind::File, |node| node.kind);
        let Some(path) = self.path(parent, name, kind)? else {
            return Ok(None);
        };
        let path = Some(path.to_text());
        let is_folder = node.map(|node| node.is_folder());
        Ok(Some(ProjectEvent {
            path,
            is_folder,
            ..self.event(EventType::FileDeleted)
        }))
    }

    /// Returns an event about a node at its current path.
    fn event_at_current_path(&self, node: NodeId, kind: EventType) -> Result<Option<ProjectEvent>> {
        let Some(node) = self
            .find_node(node)?
            .filter(|node| !node.draft && node.nlink > 0)
        else {
            return Ok(None);
        };
        // The root has no name, and no path that could be shown.
        let Some(name) = &node.name else {
            return Ok(None);
        };
        let Some(path) = self.path(node.parent, name, node.kind)? else {
            return Ok(None);
        };
        self.file_event(kind, &path, &node).map(Some)
    }

    /// Returns who last changed a node.
    fn author(&self, node: NodeId) -> Result<Option<ChangeAuthor>> {
        let Some(node) = self.find_node(node)? else {
            return Ok(None);
        };
        self.drive
            .history()
            .last_author(&node)
            .map(|author| Some(change_author(author)))
    }

    /// Returns a node, or `None` if it has been purged from the history.
    fn find_node(&self, id: NodeId) -> Result<Option<Node>> {
        match self.drive.catalog().node(id) {
            Ok(node) => Ok(Some(node)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the path of a directory entry, even inside a deleted folder. Returns `None` if the
    /// folder is still a draft or has been purged, or if the rules of the reader's device hide the
    /// path.
    fn path(&self, folder: NodeId, name: &Name, kind: NodeKind) -> Result<Option<DrivePath>> {
        let mut names = vec![name.clone()];
        let mut ancestor = folder;
        while ancestor != NodeId::ROOT {
            let Some(node) = self.find_node(ancestor)?.filter(|node| !node.draft) else {
                return Ok(None);
            };
            if names.len() >= MAX_PATH_DEPTH {
                return Ok(None);
            }
            let Some(name) = node.name else {
                return Ok(None);
            };
            names.push(name);
            ancestor = node.parent;
        }

        names.reverse();
        let path = DrivePath::from(names);
        if let Some(placements) = self.drive.placements()
            && !placements.current().decide(&path, kind).is_shown()
        {
            return Ok(None);
        }
        Ok(Some(path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(text: &str, node: u64) -> CatalogChange {
        CatalogChange::Linked {
            parent: NodeId::ROOT,
            name: Name::new(text).expect("the name is valid"),
            node: NodeId(node),
        }
    }

    fn unnamed(text: &str, node: u64) -> CatalogChange {
        CatalogChange::Unlinked {
            parent: NodeId::ROOT,
            name: Name::new(text).expect("the name is valid"),
            node: NodeId(node),
        }
    }

    #[test]
    fn no_page_ends_within_a_rename() {
        // Node 7 replaces node 8, and node 9 is deleted and restored.
        let changes = [
            unnamed("a", 7),
            unnamed("b", 8),
            named("b", 7),
            unnamed("c", 9),
            named("c", 9),
            named("d", 5),
        ];
        let page_ends: Vec<usize> = (0..=7).map(|limit| page_end(&changes, limit)).collect();
        assert_eq!(page_ends, [0, 3, 3, 3, 4, 5, 6, 6]);
        let renames: Vec<Option<usize>> = (0..changes.len())
            .map(|at| rename_end(&changes, at))
            .collect();
        assert_eq!(renames, [Some(2), None, None, None, None, None]);
    }
}
