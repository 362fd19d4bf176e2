//! Lists deleted files and earlier versions page by page, so that memory use does not depend on the size of
//! the history. PROPFIND writes the answer, and takes its entries from here. `trash` and `versions` find
//! single ones.

use crate::methods::nextcloud::Deletion;
use crate::methods::propfind::Entries;
use crate::methods::responses::Responses;
use crate::path::{ParsedUrl, is_shown};
use crate::{Service, User};
use larder_core::name::DEPTH_MAX;
use larder_core::{ErrorKind, Name, Node, NodeId, Result, Role, Timestamp, stop};
use larder_drive::is_in_tree;
use larder_store::catalog::Deleted;
use std::collections::VecDeque;
use std::sync::Arc;

/// Deleted names in one page.
const PAGE: usize = 256;

/// A resource in a list.
pub(super) struct HistoryItem {
    /// Its name in URLs.
    pub segment: String,
    pub node: Node,
    /// The time of its deletion, if it was deleted. Its former place is read only when it is listed, because
    /// that can have 512 KiB.
    pub deleted_at: Option<Timestamp>,
}

/// The source of the next page.
pub(super) enum PageSource {
    /// Deleted nodes of the projects from this number on.
    Projects { project: usize, after: Option<Deleted> },
    /// The contents of a folder that was deleted at this time.
    Members { folder: NodeId, after: Option<Name>, at: Timestamp },
    /// Nodes that were deleted from this folder before.
    Earlier { folder: NodeId, after: Option<Deleted> },
    /// There is no other page.
    Nothing,
}

/// A list in progress.
pub(super) struct HistoryListing {
    /// The service for the project of the page.
    pub service: Arc<Service>,
    pub user: User,
    /// The encoded address of the list, with a slash at its end.
    pub href: Vec<u8>,
    /// Items that were read and not listed yet.
    pub page: VecDeque<HistoryItem>,
    pub source: PageSource,
}

impl Entries for HistoryListing {
    fn begin(&mut self, responses: &mut Responses) -> Result<bool> {
        stop::check()?;
        let Some(HistoryItem { segment, node, deleted_at }) = self.page.pop_front() else {
            return self.read(responses);
        };
        let deletion = deleted_at.map(|at| self.deletion(&node, at)).transpose()?;
        let slash = if node.is_folder() { "/" } else { "" };
        responses.begin(&[&self.href, segment.as_bytes(), slash.as_bytes()], node.name.clone(), node);
        if let Some(deletion) = deletion {
            responses.describe_deleted(deletion);
        }
        Ok(true)
    }
}

impl HistoryListing {
    /// Describes a node that was deleted at this time.
    pub(super) fn deletion(&self, node: &Node, at: Timestamp) -> Result<Deletion> {
        let place = place_of(&self.service, node)?;
        Ok(Deletion { place, at, may_purge: self.service.role(&self.user) == Role::Owner })
    }

    /// Reads the next page. Returns false at the end.
    fn read(&mut self, responses: &mut Responses) -> Result<bool> {
        match std::mem::replace(&mut self.source, PageSource::Nothing) {
            PageSource::Projects { project, after } => {
                if project >= self.service.settings.projects.len() {
                    return Ok(false);
                }
                if after.is_none() {
                    self.service = self.service.clone().about(&ParsedUrl::root(project));
                    responses.turn_to(self.service.clone(), self.service.role(&self.user));
                }
                let page = self.service.drive.history().all_deleted(after.as_ref(), PAGE)?;
                let next = if page.next.is_some() { project } else { project + 1 };
                self.source = PageSource::Projects { project: next, after: page.next };
                page.entries.into_iter().try_for_each(|entry| self.add(entry.node, entry.gone.at))?;
            }
            PageSource::Members { folder, after, at } => {
                let page = self.service.drive.tree().list(folder, after.as_ref(), PAGE)?;
                self.source = match page.last() {
                    Some(last) => PageSource::Members { folder, after: Some(last.name.clone()), at },
                    None => PageSource::Earlier { folder, after: None },
                };
                page.into_iter().try_for_each(|entry| self.add(entry.node, at))?;
            }
            PageSource::Earlier { folder, after } => {
                let page = self.service.drive.history().deleted_from(folder, after.as_ref(), PAGE)?;
                if page.next.is_some() {
                    self.source = PageSource::Earlier { folder, after: page.next };
                }
                page.entries.into_iter().try_for_each(|entry| self.add(entry.node, entry.gone.at))?;
            }
            PageSource::Nothing => return Ok(false),
        }
        Ok(true)
    }

    /// Adds a node that was deleted at this time, if clients may see such nodes. A file that still has a name
    /// outside of the deleted folder is not deleted.
    fn add(&mut self, node: Node, at: Timestamp) -> Result<()> {
        if is_shown(node.kind) && !is_in_tree(self.service.drive.catalog(), node.id)? {
            let segment = self.service.file_id(node.id).to_string();
            self.page.push_back(HistoryItem { segment, node, deleted_at: Some(at) });
        }
        Ok(())
    }
}

/// Returns the name of the project and the path that a node has, or had when it was deleted.
fn place_of(service: &Service, node: &Node) -> Result<String> {
    let mut names: Vec<Name> = node.name.iter().cloned().collect();
    let mut at = node.parent;
    while at != NodeId::ROOT && names.len() <= DEPTH_MAX {
        let above = match service.drive.node(at) {
            // It was deleted for good since the page was read.
            Err(error) if error.kind() == ErrorKind::NotFound => break,
            above => above?,
        };
        let Some(name) = above.name else { break };
        names.push(name);
        at = above.parent;
    }
    names.extend(service.settings.projects.get(service.project).map(|project| project.name.clone()));
    let names: Vec<String> = names.iter().rev().map(|name| name.to_string_lossy().into_owned()).collect();
    Ok(names.join("/"))
}
