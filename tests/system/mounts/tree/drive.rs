//! Calls the drive directly, without a kernel.

use super::frontend::{Frontend, NodeStat};
use crate::support::mount::silent_actor;
use larder_core::{ErrorKind, Name, NodeId, NodeKind};
use larder_drive::{Actor, Drive, MakeKind, Mount, OpenFlags, RenameFlags};
use larder_testkit::tree_model::{Location, Op, RenameMode};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const WRITE: OpenFlags = OpenFlags {
    read: false,
    write: true,
    truncate: false,
};

/// Accesses a drive through the same interface that a FUSE mount uses.
pub struct DirectFrontend {
    mount: Mount,
    actor: Actor,
    folder_count: AtomicU64,
}

impl DirectFrontend {
    pub fn new(drive: &Arc<Drive>) -> Self {
        Self {
            mount: drive.mount(),
            actor: silent_actor(),
            folder_count: AtomicU64::new(0),
        }
    }

    /// Creates a node. A file is created as by open(2), written and closed.
    fn make(&self, location: &Location, kind: NodeKind, bytes: &[u8]) -> larder_core::Result<u64> {
        let at = (NodeId(location.0), location.1.clone());
        let make_kind = match kind {
            NodeKind::File => {
                let (node, handle) = self.mount.create(&self.actor, at, 0o600, WRITE)?;
                let written = self.mount.write(handle, 0, bytes);
                self.mount.release(handle).and(written)?;
                return Ok(node.id.0);
            }
            NodeKind::Folder => MakeKind::Folder,
            NodeKind::Symlink => MakeKind::Symlink(b"target".to_vec()),
            _ => MakeKind::Fifo,
        };
        self.mount
            .make(&self.actor, at, make_kind, 0o700)
            .map(|node| node.id.0)
    }
}

impl Frontend for DirectFrontend {
    type Handle = NodeId;

    fn new_folder(&self) -> NodeId {
        let name = Name::new(format!(
            "history {}",
            self.folder_count.fetch_add(1, Ordering::Relaxed)
        ));
        let name = name.expect("the name is valid");
        let created = self
            .mount
            .make(&self.actor, (NodeId::ROOT, name), MakeKind::Folder, 0o700);
        created.expect("the folder is created").id
    }

    fn open(&self, folder: &NodeId, name: &Name) -> NodeId {
        self.mount
            .lookup(*folder, name)
            .expect("the name exists")
            .id
    }

    fn stat(&self, node: &NodeId) -> NodeStat {
        let node = self.mount.node(*node).expect("the node exists");
        NodeStat {
            number: node.id.0,
            kind: node.kind,
            nlink: node.nlink,
            size_bytes: node.size_bytes(),
        }
    }

    fn names(&self, folder: &NodeId) -> BTreeMap<Name, u64> {
        let listed = self
            .mount
            .list(*folder, None, usize::MAX)
            .expect("the folder is listed");
        listed
            .into_iter()
            .map(|entry| (entry.name, entry.node.id.0))
            .collect()
    }

    fn call(&self, _handles: &BTreeMap<u64, NodeId>, op: &Op) -> Result<Option<u64>, ErrorKind> {
        let mount = &self.mount;
        let actor = &self.actor;
        let location = |(folder, name): &Location| (NodeId(*folder), name.clone());
        let result = match op {
            Op::Create(at, inode) => self.make(at, inode.kind, &inode.bytes).map(Some),
            Op::Link(id, (folder, name)) => {
                let linked = mount.link(actor, NodeId(*id), NodeId(*folder), name.clone());
                linked.map(|node| Some(node.id.0))
            }
            Op::Unlink((folder, name)) => mount.unlink(actor, NodeId(*folder), name).map(|_| None),
            Op::Rmdir((folder, name)) => mount.rmdir(actor, NodeId(*folder), name).map(|_| None),
            Op::Rename(from, to, mode) => {
                let flags = match mode {
                    RenameMode::Replace => RenameFlags::Replace,
                    RenameMode::NoReplace => RenameFlags::NoReplace,
                    RenameMode::Exchange => RenameFlags::Exchange,
                };
                mount
                    .rename(actor, location(from), location(to), flags)
                    .map(|_| None)
            }
            Op::Lookup((folder, name)) => mount
                .lookup(NodeId(*folder), name)
                .map(|node| Some(node.id.0)),
        };
        result.map_err(|error| error.kind())
    }
}
