//! Reports the local state of a file to tools, without using the network or reading the file's
//! content.

use crate::fetch::ReadingProcess;
use crate::{Drive, LocalState};
use larder_core::{Error, ErrorKind, Name, Node, NodeId, Result, existing};

impl Drive {
    /// Returns true if this device's outbox contains changes to the node.
    pub fn is_unsent(&self, id: NodeId) -> Result<bool> {
        match self.catalog().outbox() {
            Some(outbox) => outbox.is_queued(id),
            None => Ok(false),
        }
    }

    /// Checks that files may be modified. On a device, the user may have read-only access to the
    /// project.
    ///
    /// # Errors
    /// Errors from [`Outbox::check_writable`](larder_store::catalog::Outbox::check_writable).
    pub(crate) fn check_writable(&self) -> Result<()> {
        if self.past_time().is_some() {
            return Err(Error::new(ErrorKind::ReadOnly, "the past is read-only"));
        }
        match self.catalog().outbox() {
            Some(outbox) => outbox.check_writable(),
            None => Ok(()),
        }
    }

    /// Returns true if the node's last name was removed on the server rather than on this device.
    pub(crate) fn is_removed_on_server(&self, id: NodeId) -> Result<bool> {
        match self.catalog().outbox() {
            Some(outbox) => outbox.was_removed_on_server(id),
            None => Ok(false),
        }
    }

    /// Returns true if the node's last name was removed on this machine.
    ///
    /// # Errors
    /// `NotFound` if the node has been purged.
    pub(crate) fn is_removed_locally(&self, id: NodeId) -> Result<bool> {
        loop {
            let node = self.catalog().node(id)?;
            if node.nlink > 0 || self.is_removed_on_server(id)? {
                return Ok(false);
            }

            // The server may have restored the node between those two reads.
            if self.catalog().node(id)? == node {
                return Ok(true);
            }
        }
    }

    /// Returns the files with changes that only a mount can see, usually because an application has
    /// not closed them yet. On a device, these changes are not in the outbox.
    pub fn unpublished_files(&self) -> Result<Vec<NodeId>> {
        let mut files = Vec::new();
        for id in self.files_in_use().unpublished() {
            // The changes to a file that was deleted locally are never published.
            let is_removed = existing(self.is_removed_locally(id))?.unwrap_or(true);
            if !is_removed && !self.is_sqlite_index(id) {
                files.push(id);
            }
        }
        Ok(files)
    }

    /// Returns true for the `-shm` file next to an SQLite database's write-ahead log. SQLite never
    /// syncs this file and rebuilds it from the log, so its changes are nobody's work.
    pub(crate) fn is_sqlite_index(&self, id: NodeId) -> bool {
        if let Ok(node) = self.catalog().node(id)
            && let Some(name) = &node.name
            && let Some(database) = name.as_bytes().strip_suffix(b"-shm")
            && let Ok(log) = Name::new([database, b"-wal"].concat())
        {
            return self.catalog().lookup(node.parent, &log).is_ok();
        }
        false
    }

    /// Returns true if `node` shows unpublished writes. A mount returns such a node with the live
    /// size, but without extents.
    pub fn has_live_content(&self, node: &Node) -> bool {
        match node.manifest_root() {
            Some(root) if root.size_bytes > 0 => root.extents.is_empty(),
            Some(_) => self.files_in_use().unpublished().contains(&node.id),
            None => false,
        }
    }

    /// Returns the state of `node` and the percentage of its bytes that are local, rounded down.
    pub fn local_state(&self, node: &Node) -> Result<(LocalState, u64)> {
        if self.unsaved().contains(node.id) {
            return Ok((LocalState::NotStored, 100));
        }
        if node.draft || self.has_live_content(node) {
            return Ok((LocalState::BeingWritten, 100));
        }
        if self.contents().fetcher().is_none() {
            return Ok((LocalState::Available, 100));
        }
        let local_bytes = self.contents().residency(node)?.bytes;
        let size_bytes = node.size_bytes();
        let percent = if node.is_file() && size_bytes > 0 {
            u128::from(local_bytes) * 100 / u128::from(size_bytes)
        } else {
            100
        };
        let state = match percent {
            100 if self.is_unsent(node.id)? => LocalState::Pending,
            100 => LocalState::Available,
            _ if local_bytes > 0 => LocalState::Partial,
            _ => LocalState::OnlineOnly,
        };
        Ok((state, percent as u64))
    }

    /// Returns true if `process` may read only the content that is on this machine.
    pub fn is_blocked(&self, process: &ReadingProcess) -> bool {
        self.contents()
            .fetcher()
            .is_some_and(|fetcher| fetcher.is_blocked(process))
    }

    /// Returns the names of the devices that published a file, omitting removed devices.
    ///
    /// On a device, the result is empty unless the file is partly or entirely missing locally. For
    /// such a file, this queries the server, which may take a few seconds. The result is also empty
    /// if the server does not respond.
    pub fn host_names(&self, file: &Node) -> Result<Vec<String>> {
        let Some(server) = self.fetcher().and_then(|fetcher| fetcher.server()) else {
            return self.hosted().device_names(file);
        };
        let (state, _) = self.local_state(file)?;
        let is_incomplete = matches!(state, LocalState::Partial | LocalState::OnlineOnly);
        if is_incomplete && let Ok(path) = self.path_of(file.id) {
            return Ok(server.host_names(&path));
        }
        Ok(Vec::new())
    }
}
