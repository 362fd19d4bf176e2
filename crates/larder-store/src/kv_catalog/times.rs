//! Times of nodes that are changed on one machine and stored on another.
//!
//! st_ctime, and st_mtime of a folder, change only through an operation on the node. Source: POSIX.1-2024,
//! XBD 4.12. So a device sends the times that its change gave to the nodes. The server accepts them if the
//! node's ctime there was the one that the device knew. The history is ordered by the time of the commit,
//! regardless of the times that a device sends.
//!
//! See `docs/decisions/0030-changes-keep-the-times-of-their-device.md`.

use super::keys;
use super::txn::{AcceptedTimes, Txn};
use crate::catalog::{AHEAD_MAX_NS, NodeTimes};
use larder_core::{Node, NodeId, Result, Timestamp};

impl Txn<'_> {
    /// Accepts the times of nodes whose state is the one that the device knew.
    pub(super) fn accept_times(&mut self, all: Vec<NodeTimes>) -> Result<()> {
        let latest = self.at.0.saturating_add(AHEAD_MAX_NS);
        for times in all.into_iter().filter(|times| times.ctime.0 <= latest) {
            let before = self.node_if(times.node)?;
            let is_known = before
                .as_ref()
                .is_none_or(|node| Some(node.ctime) == times.seen || node.ctime == times.ctime);
            if is_known {
                self.times.push(AcceptedTimes { times, version: before.map(|node| node.version) });
            }
        }
        Ok(())
    }

    /// Sets the accepted times on the nodes that the commit changed. Returns the times of change.
    pub(super) fn set_accepted_times(&mut self) -> Result<Vec<Timestamp>> {
        let mut changed = Vec::new();
        for AcceptedTimes { times, version } in std::mem::take(&mut self.times) {
            let Some(mut node) = self.node_if(times.node)?.filter(|node| Some(node.version) != version)
            else {
                continue;
            };
            node.ctime = times.ctime;
            node.mtime = times.mtime.unwrap_or(node.mtime);
            self.save(&node);
            changed.push(times.ctime);
        }
        Ok(changed)
    }

    /// Stores the server's ctime of a node before its first local change.
    pub(super) fn keep_server_ctime(&mut self, before: &Node) -> Result<()> {
        let key = keys::server_ctime(before.id);
        if self.read(&key)?.is_none() {
            self.write(key, Some(keys::encode(&before.ctime)));
        }
        Ok(())
    }

    pub(super) fn server_ctime(&self, id: NodeId) -> Result<Option<Timestamp>> {
        self.read(&keys::server_ctime(id))?.map(|bytes| keys::decode(&bytes)).transpose()
    }

    /// Records the server's ctime of a node after it has applied changes of this device.
    pub(super) fn record_server_ctime(&mut self, id: NodeId, ctime: Timestamp) -> Result<()> {
        let Some(node) = self.node_if(id)? else { return Ok(()) };
        if node.ctime == ctime {
            return self.forget_server_ctime(id);
        }
        self.write(keys::server_ctime(id), Some(keys::encode(&ctime)));
        Ok(())
    }

    /// Deletes the server's ctime of a node: it equals the local one, or it is unknown.
    pub(super) fn forget_server_ctime(&mut self, id: NodeId) -> Result<()> {
        let key = keys::server_ctime(id);
        if self.read(&key)?.is_some() {
            self.write(key, None);
        }
        Ok(())
    }

    /// Returns the node to store for the server's state `remote`. If local changes were made on exactly that
    /// state, the local times stay while `may_differ` permits it, for example those of a folder with a new
    /// file that is still being written. A restored node gets the server's times, which may be older.
    ///
    /// If another client changed a folder in which this device has a draft, neither has seen the result, so
    /// it gets the time of this commit. The draft's name would otherwise reach the server with the time of
    /// the other change, and programs that watch the folder's time would miss it.
    pub(super) fn with_own_times(&mut self, before: &Node, remote: Node) -> Result<Node> {
        let is_same_state =
            self.server_ctime(remote.id)? == Some(remote.ctime) && before.ctime != remote.ctime;
        if !is_same_state || !self.may_differ(before, &remote)? || !self.was_alive(remote.id)? {
            if before.ctime != remote.ctime && remote.is_folder() && self.has_draft(remote.id)? {
                self.write(keys::server_ctime(remote.id), Some(keys::encode(&remote.ctime)));
                return Ok(Node { mtime: self.at, ctime: self.at, ..remote });
            }
            self.forget_server_ctime(remote.id)?;
            return Ok(remote);
        }
        let mtime = if remote.is_folder() { before.mtime } else { remote.mtime };
        Ok(Node { mtime, ctime: before.ctime, ..remote })
    }

    /// Returns true if a node without queued changes may have other times here than at the server: a draft in
    /// the folder will send them, or the server has rejected them because its clock is too far behind. In all
    /// other cases, the server has accepted a change without effect, and no entry would ever send the times.
    /// For example, it had restored a file elsewhere before this device restored it here.
    fn may_differ(&self, here: &Node, remote: &Node) -> Result<bool> {
        Ok(here.ctime.0.saturating_sub(remote.ctime.0) > AHEAD_MAX_NS || self.has_draft(remote.id)?)
    }

    /// Returns true if a folder without queued changes has a draft, because only drafts mark names in it.
    fn has_draft(&self, folder: NodeId) -> Result<bool> {
        Ok(!self.keys_below(&keys::marks_in(folder), 1)?.is_empty())
    }
}
