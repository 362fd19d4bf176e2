//! Loads the listings of many folders with one request.
//!
//! This only saves requests. Whenever a listing may be older than what the mirror knows, it is
//! dropped, and the folder is later listed on its own.
//!
//! Requests name folders by id, so the server keeps no state. A cursor into the tree would miss a
//! folder that is moved from after the cursor to before it.

use super::catalog::Mirror;
use super::update::ServerUpdate;
use crate::outbox::KnownEntries;
use larder_core::{NodeId, Result, existing, stop};
use larder_device_proto::{FolderPage, RemoteChange};
use larder_store::catalog::{DirEntry, entries};
use std::collections::HashSet;
use std::sync::atomic::Ordering;

impl Mirror {
    /// Returns true if `id` is a folder in the mirror whose listing has to be fetched from the
    /// start.
    pub(crate) fn is_unlisted(&self, id: NodeId) -> Result<bool> {
        let node = existing(self.local().node(id))?;
        Ok(node.is_some_and(|node| node.is_folder() && node.nlink > 0)
            && matches!(
                self.store.known_entries(id)?,
                KnownEntries::Nothing | KnownEntries::Outdated
            ))
    }

    /// Loads as many of `folders` and their descendants as fit in one response. Returns how many of
    /// `folders` the server has processed, which is at least one. Some of those may still be
    /// unlisted.
    ///
    /// # Errors
    /// Errors from [`Origin::tree`](larder_device_proto::Origin::tree) and from the index.
    pub fn load_subtrees(&self, folders: &[NodeId]) -> Result<usize> {
        // The feed has to wait. The mirror ignores changes in folders that it does not know yet,
        // and would then store their older state from the response.
        let _request_guard = self.server_request_lock.lock();
        let _subtrees_guard = self.subtrees_lock.lock();
        let tree = self.origin.tree(folders)?;
        for (folder, page) in tree.folders {
            self.store_first_page(folder, page)?;
        }
        Ok(tree.done)
    }

    /// Loads the folder `top` and its descendants, unless the first crawl has done so already.
    ///
    /// # Errors
    /// `Unavailable` if a folder is unknown and the server is unreachable, or any index error.
    pub fn load_tree(&self, top: NodeId) -> Result<()> {
        let mut folders = vec![top];
        // While a mirror receives changes one by one, folders may form a cycle.
        let mut seen = HashSet::from([top]);
        while !self.is_crawled.load(Ordering::Acquire)
            && let Some(folder) = folders.pop()
        {
            stop::check()?;
            for entry in entries(self, folder) {
                let Some(DirEntry { node, .. }) = existing(entry)? else {
                    break;
                };
                if node.is_folder() && !seen.contains(&node.id) {
                    seen.insert(node.id);
                    folders.push(node.id);
                }
            }
        }
        Ok(())
    }

    fn store_first_page(&self, folder: NodeId, page: FolderPage) -> Result<()> {
        // Waiting could deadlock, because the other caller may need `server_request_lock`.
        let Some(flight) = self.single_flight.try_acquire(folder) else {
            return Ok(());
        };
        let _store_guard = self.store_lock.lock();
        if !self.is_unlisted(folder)? {
            return Ok(());
        }

        let FolderPage { entries, next } = page;
        let coverage = next.map_or(KnownEntries::All, KnownEntries::UpTo);
        // Drop the page if it disagrees with a name in the mirror, because a lookup may have
        // fetched newer state during the request. If the mirror has names that the page lacks, one
        // of them must be among the mirror's first `entries.len() + 1` names.
        for known in self.local().list(folder, None, entries.len() + 1)? {
            let index = entries.binary_search_by(|(name, _)| name.cmp(&known.name));
            let is_same = index.is_ok_and(|index| entries[index].1.node.id == known.node.id);
            if !is_same && coverage.covers(&known.name) {
                return Ok(());
            }
        }

        let changes = entries
            .into_iter()
            .map(|(name, node)| RemoteChange::Name {
                parent: folder,
                name,
                node: Some(Box::new(node)),
            })
            .collect();
        let update = ServerUpdate {
            changes,
            records: vec![coverage.record(folder)],
        };
        self.store_query_response(update, &flight)
    }
}
