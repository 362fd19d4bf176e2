//! Lists deleted files and earlier versions page by page, so that memory use does not depend on the
//! size of the history. PROPFIND takes its entries from here and writes the response. The `trash`
//! and `versions` modules look up individual items.

use crate::methods::nextcloud::Deletion;
use crate::methods::propfind::Entries;
use crate::methods::responses::ResponseWriter;
use crate::path::{ParsedUrl, is_visible};
use crate::{Service, User};
use larder_core::name::MAX_PATH_DEPTH;
use larder_core::{ErrorKind, Name, Node, NodeId, Result, Role, Timestamp, stop};
use larder_drive::is_in_tree;
use larder_store::catalog::Deleted;
use std::collections::VecDeque;
use std::sync::Arc;

/// The number of deleted entries per page.
const PAGE_SIZE: usize = 256;

/// A resource in a history listing.
pub(super) struct HistoryItem {
    /// The item's path segment in URLs.
    pub segment: String,
    pub node: Node,
    /// When the item was deleted, if it was. Its original path is read only when the item is
    /// listed, because a path can be 512 KiB long.
    pub deleted_at: Option<Timestamp>,
}

/// The source of the next page.
pub(super) enum PageSource {
    /// Deleted nodes of all projects, starting with the project at this index.
    Projects {
        project: usize,
        after: Option<Deleted>,
    },
    /// The contents of a deleted folder. `deleted_at` is the time of the folder's deletion.
    Children {
        folder: NodeId,
        after: Option<Name>,
        deleted_at: Timestamp,
    },
    /// Nodes that were deleted from this folder before the folder itself was.
    DeletedEarlier {
        folder: NodeId,
        after: Option<Deleted>,
    },
    /// There are no more pages.
    Done,
}

/// A listing in progress.
pub(super) struct HistoryListing {
    /// The service for the current page's project.
    pub service: Arc<Service>,
    pub user: User,
    /// The percent-encoded URL path of the listing, with a trailing slash.
    pub href: Vec<u8>,
    /// Items that were read and not listed yet.
    pub page: VecDeque<HistoryItem>,
    pub source: PageSource,
}

impl Entries for HistoryListing {
    fn begin_next(&mut self, responses: &mut ResponseWriter) -> Result<bool> {
        stop::check()?;
        let Some(HistoryItem {
            segment,
            node,
            deleted_at,
        }) = self.page.pop_front()
        else {
            return self.read_page(responses);
        };

        let deletion = match deleted_at {
            Some(at) => Some(self.deletion(&node, at)?),
            None => None,
        };
        let slash = if node.is_folder() { "/" } else { "" };
        responses.begin(
            &[&self.href, segment.as_bytes(), slash.as_bytes()],
            node.name.clone(),
            node,
        );
        if let Some(deletion) = deletion {
            responses.mark_as_deleted(deletion);
        }
        Ok(true)
    }
}

impl HistoryListing {
    /// Describes the deletion of `node`, which happened at the time `at`.
    pub(super) fn deletion(&self, node: &Node, at: Timestamp) -> Result<Deletion> {
        let path = display_path(&self.service, node)?;
        Ok(Deletion {
            original_path: path,
            at,
            may_purge: self.service.role(&self.user) == Role::Owner,
        })
    }

    /// Reads the next page. Returns false at the end.
    fn read_page(&mut self, responses: &mut ResponseWriter) -> Result<bool> {
        match std::mem::replace(&mut self.source, PageSource::Done) {
            PageSource::Projects { project, after } => {
                if project >= self.service.settings.projects.len() {
                    return Ok(false);
                }
                let is_first_page = after.is_none();
                if is_first_page {
                    self.service = self.service.clone().for_url(&ParsedUrl::root(project));
                    responses.switch_project(self.service.clone(), self.service.role(&self.user));
                }

                let page = self
                    .service
                    .drive
                    .history()
                    .all_deleted(after.as_ref(), PAGE_SIZE)?;
                let next_project = if page.next.is_some() {
                    project
                } else {
                    project + 1
                };
                self.source = PageSource::Projects {
                    project: next_project,
                    after: page.next,
                };

                for entry in page.entries {
                    self.add(entry.node, entry.deletion.at)?;
                }
            }
            PageSource::Children {
                folder,
                after,
                deleted_at,
            } => {
                let page = self
                    .service
                    .drive
                    .tree()
                    .list(folder, after.as_ref(), PAGE_SIZE)?;
                self.source = match page.last() {
                    Some(last) => PageSource::Children {
                        folder,
                        after: Some(last.name.clone()),
                        deleted_at,
                    },
                    None => PageSource::DeletedEarlier {
                        folder,
                        after: None,
                    },
                };

                for entry in page {
                    self.add(entry.node, deleted_at)?;
                }
            }
            PageSource::DeletedEarlier { folder, after } => {
                let page = self.service.drive.history().deleted_in_folder(
                    folder,
                    after.as_ref(),
                    PAGE_SIZE,
                )?;
                if page.next.is_some() {
                    self.source = PageSource::DeletedEarlier {
                        folder,
                        after: page.next,
                    };
                }

                for entry in page.entries {
                    self.add(entry.node, entry.deletion.at)?;
                }
            }
            PageSource::Done => return Ok(false),
        }
        Ok(true)
    }

    /// Adds a node that was deleted at `at`, if clients may see nodes of its kind. A file that
    /// still has a hard link outside the deleted folder does not count as deleted.
    fn add(&mut self, node: Node, at: Timestamp) -> Result<()> {
        if is_visible(node.kind) && !is_in_tree(self.service.drive.catalog(), node.id)? {
            let segment = self.service.file_id(node.id).to_string();
            self.page.push_back(HistoryItem {
                segment,
                node,
                deleted_at: Some(at),
            });
        }
        Ok(())
    }
}

/// Returns the node's path, or the path it had when it was deleted, prefixed with the project name.
fn display_path(service: &Service, node: &Node) -> Result<String> {
    let mut names: Vec<Name> = node.name.iter().cloned().collect();
    let mut ancestor = node.parent;
    while ancestor != NodeId::ROOT && names.len() <= MAX_PATH_DEPTH {
        let parent = match service.drive.node(ancestor) {
            // The parent was permanently deleted after the page was read.
            Err(error) if error.kind() == ErrorKind::NotFound => break,
            parent => parent?,
        };
        let Some(name) = parent.name else { break };
        names.push(name);
        ancestor = parent.parent;
    }
    if let Some(project) = service.settings.projects.get(service.project) {
        names.push(project.name.clone());
    }

    let names: Vec<String> = names
        .iter()
        .rev()
        .map(|name| name.to_string_lossy().into_owned())
        .collect();
    Ok(names.join("/"))
}
