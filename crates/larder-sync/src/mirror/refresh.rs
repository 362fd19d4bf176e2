//! Fetches the [`outdated`] items again, so that the cost of a conflict follows what it has
//! touched.
//!
//! See `docs/decisions/0850-refresh-what-a-conflict-touched.md`.

use super::acknowledged::is_same_session;
use super::catalog::{Mirror, PageDiff};
use super::update::ServerUpdate;
use crate::outbox::outdated::{self, DueItem, Item};
use crate::outbox::{keys, request_refresh};
use larder_core::{Location, NodeId, Result};
use larder_device_proto::{MAX_QUERY_NODES, RemoteChange};
use larder_store::catalog::RawTable;

impl Mirror {
    /// Fetches one batch of the names, nodes and folders whose state the change feed could not
    /// update. Returns true if there is nothing more to do for now.
    ///
    /// # Errors
    /// Any error from the server or the index. The items then stay outdated, also across a restart.
    pub fn refresh_some(&self) -> Result<bool> {
        self.release_databases()?;
        if !self.store.needs_refresh()? {
            return Ok(true);
        }

        // The feed must not be applied meanwhile: its changes would be newer than the response.
        let _request_guard = self.server_request_lock.lock();
        let due = self.store.due_items(MAX_QUERY_NODES)?;
        let mut names = Vec::new();
        let mut nodes = Vec::new();
        let mut folders = Vec::new();
        for DueItem { item, .. } in &due {
            match item {
                Item::Name(location) => names.push(location.clone()),
                Item::Node(id) => nodes.push(*id),
                Item::Folder(id) | Item::Tree(id) => folders.push(*id),
            }
        }

        if !names.is_empty() || !nodes.is_empty() {
            self.refresh_states(&names, &nodes, &due)?;
        } else if !folders.is_empty() {
            self.refresh_folders(&folders, &due)?;
        }
        Ok(!self.store.needs_refresh()?)
    }

    /// Fetches `names` and `nodes`, which are the first items in `due` unless that is empty. The
    /// caller must hold `server_request_lock`.
    pub(super) fn refresh_states(
        &self,
        names: &[Location],
        nodes: &[NodeId],
        due: &[DueItem],
    ) -> Result<()> {
        let page = self.origin.states(names, nodes)?;
        let has_server_restarted = !is_same_session(&self.cursor()?, &page.cursor);
        if has_server_restarted {
            self.check_recovered()?;
        }

        let _store_guard = self.store_lock.lock();
        let update = ServerUpdate {
            changes: page.changes,
            records: Vec::new(),
        };
        self.store_server_state(update, |txn| {
            for DueItem { item, .. } in due.iter().take(page.done) {
                outdated::remove(txn, item)?;
            }
            Ok(())
        })?;
        Ok(())
    }

    /// Fetches the next pages of `folders`, which are the items in `due`.
    fn refresh_folders(&self, folders: &[NodeId], due: &[DueItem]) -> Result<()> {
        // A folder whose listing is under way needs a request of its own.
        let after = due[0].after.as_ref();
        let count = due.iter().take_while(|due| due.after.is_none()).count();
        let pages = self.fetch_next_pages(&folders[..count.max(1)], after)?;

        let mut is_restore_ruled_out = false;
        for ((folder, page), DueItem { item, .. }) in pages.into_iter().zip(due) {
            let diff = self.compare_fetched(folder, after, page, &mut is_restore_ruled_out)?;
            let last_name = diff.as_ref().and_then(PageDiff::continues_after).cloned();
            let may_come_back = diff.is_none() && self.store.pending_step_count(folder)? > 0;
            let subfolders = match (item, &diff) {
                (Item::Tree(_), Some(diff)) => self.known_subfolders(diff)?,
                _ => Vec::new(),
            };

            self.store_page(folder, diff, |txn| {
                match &last_name {
                    Some(last) => outdated::advance(txn, item, last),
                    None => outdated::remove(txn, item)?,
                }
                if may_come_back {
                    request_refresh(txn, item)?;
                }
                for subfolder in subfolders {
                    outdated::add(txn, &Item::Tree(subfolder));
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Returns the folders in a page that the mirror has listed, or has looked up names in.
    fn known_subfolders(&self, diff: &PageDiff) -> Result<Vec<NodeId>> {
        let mut folders = Vec::new();
        for change in &diff.changes {
            let RemoteChange::Name {
                node: Some(remote), ..
            } = change
            else {
                continue;
            };
            let key = keys::node_record(remote.node.id);
            if remote.node.is_folder() && self.local().record(RawTable::Mirror, &key)?.is_some() {
                folders.push(remote.node.id);
            }
        }
        Ok(folders)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::{Name, NodeKind, Timestamp};
    use larder_store::memory::MemoryKv;
    use larder_store::{Catalog, KvCatalog};
    use larder_testkit::Server;
    use std::sync::Arc;

    /// After a save by replacement, the feed reports the old file before its name.
    #[test]
    fn the_name_of_a_deleted_file_is_fetched_only_if_the_response_omits_it() -> Result<()> {
        for is_reported in [false, true] {
            let server = Server::new();
            let parent = server.create(NodeId::ROOT, "d", NodeKind::Folder);
            let file = server.create(parent, "a", NodeKind::File);
            let catalog = KvCatalog::open(MemoryKv::default(), Timestamp(1), (0, 0))?;
            let mirror = Mirror::open(Arc::new(catalog), server, || Timestamp(1), 1)?;
            let name = Name::new("a")?;
            mirror.lookup(NodeId::ROOT, &Name::new("d")?)?;
            mirror.lookup(parent, &name)?;

            let mut changes = vec![RemoteChange::Gone(file)];
            if is_reported {
                let node = None;
                changes.push(RemoteChange::Name { parent, name, node });
            }
            let records = Vec::new();
            mirror.store_server_state(ServerUpdate { changes, records }, |_| Ok(()))?;
            assert_eq!(mirror.store.needs_refresh()?, !is_reported);
        }
        Ok(())
    }
}
