//! The actor of a request: the user and the door that it came through.

use larder_core::OpId;
use larder_store::Op;
use larder_store::catalog::Author;
use parking_lot::Mutex;

/// A way into the drive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Door {
    /// A kernel mount.
    Mount,
    /// WebDAV.
    Dav,
    /// The REST API and the command line.
    Api,
}

/// The name of the server's own machine where others have that of a device: [`Actor::device`].
pub const SERVER_MACHINE: &str = "server";

/// The origin of a request. It decides the owner of new nodes, which locks bind, and which mount's kernel
/// needs no invalidation for a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Actor {
    /// The door that the request came through.
    pub door: Door,
    /// The number of the mount, see [`crate::Mount::number`]; 0 for other doors and for a mount without a
    /// number.
    pub mount: u64,
    /// Owner of new nodes.
    pub uid: u32,
    /// Group of new nodes.
    pub gid: u32,
    /// The user's name. A lock binds every user but its own.
    pub user: String,
    /// The name of the device, or of the app password, with which the user logged in.
    pub device: Option<String>,
    /// Lock tokens that the request carries.
    pub lock_tokens: Vec<String>,
    /// True if the user owns the project, and so may remove the locks of other users.
    pub is_owner: bool,
    /// True if nodes that this actor creates or changes keep set-id bits, capabilities and the like, see
    /// [`crate::privileges`]. The kernel has checked them, or a device of an admin who owns the project
    /// sends them.
    pub keeps_privileges: bool,
    /// The idempotency key of a request that makes one commit: [`crate::Drive::commit`] then makes it at most
    /// once. A restore, which may make several, records it with the last one. `None` for other requests that
    /// may make several.
    pub op_id: Option<OpId>,
}

impl Actor {
    /// Creates an actor of `door` without lock tokens that does not own the project. Only [`Door::Mount`]
    /// keeps privileges.
    pub fn new(door: Door, uid: u32, gid: u32, user: impl Into<String>) -> Self {
        let keeps_privileges = door == Door::Mount;
        Self {
            door,
            mount: 0,
            uid,
            gid,
            user: user.into(),
            device: None,
            lock_tokens: Vec::new(),
            is_owner: false,
            keeps_privileges,
            op_id: None,
        }
    }

    /// Creates an actor of the mount with this number. On a server, the history has the local name of `uid`.
    pub fn of_mount(mount: u64, uid: u32, gid: u32) -> Self {
        let device = Some(SERVER_MACHINE.to_owned());
        Self { mount, device, ..Self::new(Door::Mount, uid, gid, String::new()) }
    }
}

/// Names the authors of commits, as the history shows them.
pub(crate) struct Authors {
    /// Returns the name of a user of this machine.
    local_name: fn(u32) -> String,
    /// The user who made the last change in a mount, and the name. Finding a name takes long, and the next
    /// change is mostly made by the same user.
    last: Mutex<Option<(u32, String)>>,
    /// False on a device, which leaves this to its server.
    are_kept: bool,
}

impl Authors {
    pub(crate) fn new(local_name: fn(u32) -> String, are_kept: bool) -> Self {
        Self { local_name, last: Mutex::default(), are_kept }
    }

    /// Adds to the operations of a commit who makes it.
    pub(crate) fn sign(&self, actor: &Actor, mut ops: Vec<Op>) -> Vec<Op> {
        ops.extend(self.are_kept.then(|| Op::By(Box::new(self.get(actor)))));
        ops
    }

    fn get(&self, actor: &Actor) -> Author {
        let is_local = actor.door == Door::Mount && actor.user.is_empty();
        let user = if is_local { self.name_of(actor.uid) } else { actor.user.clone() };
        Author { user: Some(user).filter(|user| !user.is_empty()), device: actor.device.clone() }
    }

    fn name_of(&self, uid: u32) -> String {
        let mut last = self.last.lock();
        match &*last {
            Some((user, name)) if *user == uid => name.clone(),
            _ => last.insert((uid, (self.local_name)(uid))).1.clone(),
        }
    }
}
