//! Identifies who made a request, and through which frontend.

use larder_core::OpId;
use larder_store::Op;
use larder_store::catalog::Author;
use parking_lot::Mutex;
use std::sync::Arc;

/// A frontend through which clients access the drive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Frontend {
    /// A kernel mount.
    Mount,
    /// WebDAV.
    Dav,
    /// The REST API and the command line.
    Api,
}

/// The device name ([`Actor::device`]) used for changes made on the server's own machine.
pub const SERVER_MACHINE: &str = "server";

/// The originator of a request. Determines who owns new nodes, which locks apply, and which mount
/// can skip kernel cache invalidation because it made the change itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Actor {
    /// The frontend that received the request.
    pub frontend: Frontend,
    /// The mount's number (see [`crate::Mount::number`]). 0 for other frontends and for unnumbered
    /// mounts.
    pub mount: u64,
    /// Owner of new nodes.
    pub uid: u32,
    /// Group of new nodes.
    pub gid: u32,
    /// The user's name. A lock blocks every user except its owner.
    pub user: String,
    /// The name of the device, or of the app password, with which the user logged in.
    pub device: Option<String>,
    /// Lock tokens that the request carries.
    pub lock_tokens: Vec<String>,
    /// True if the user owns the project, and so may remove the locks of other users.
    pub is_owner: bool,
    /// True if nodes that this actor creates or changes keep set-id bits, capabilities and similar
    /// privileges (see [`crate::privileges`]). Set when the kernel has already checked them, or
    /// when they come from the device of an admin who owns the project.
    pub keeps_privileges: bool,
    /// The idempotency key of a request that needs a single commit, which [`crate::Drive::commit`]
    /// then applies at most once. Requests that may need several commits have no key, except for a
    /// restore, which records the key with its last commit.
    pub op_id: Option<OpId>,
    /// True if the actor's changes are not reported as [`crate::Losses`], for example because they
    /// are part of a restore or an undo.
    pub suppresses_loss_alerts: bool,
}

impl Actor {
    /// Creates an actor that has no lock tokens and does not own the project. Privileges are kept
    /// only if `frontend` is [`Frontend::Mount`].
    pub fn new(frontend: Frontend, uid: u32, gid: u32, user: impl Into<String>) -> Self {
        let keeps_privileges = frontend == Frontend::Mount;
        Self {
            frontend,
            mount: 0,
            uid,
            gid,
            user: user.into(),
            device: None,
            lock_tokens: Vec::new(),
            is_owner: false,
            keeps_privileges,
            op_id: None,
            suppresses_loss_alerts: false,
        }
    }

    /// Creates an actor for the given mount. On a server, history attributes its changes to the
    /// local user name of `uid`.
    pub fn for_mount(mount: u64, uid: u32, gid: u32) -> Self {
        let device = Some(SERVER_MACHINE.to_owned());
        Self {
            mount,
            device,
            ..Self::new(Frontend::Mount, uid, gid, String::new())
        }
    }
}

/// The account of the person who runs a server. History attributes their changes in a mount to this
/// account instead of their local user name. Clones share the setting.
#[derive(Clone, Debug, Default)]
pub struct OwnerAccount(Arc<Mutex<Option<(u32, String)>>>);

impl OwnerAccount {
    /// Records that the local user `uid` has the account `name`, or none.
    pub fn set(&self, uid: u32, name: Option<String>) {
        *self.0.lock() = name.map(|name| (uid, name));
    }

    fn name_of(&self, uid: u32) -> Option<String> {
        match &*self.0.lock() {
            Some((owner, name)) if *owner == uid => Some(name.clone()),
            _ => None,
        }
    }
}

/// Determines the author that history records for each commit.
pub(crate) struct Authors {
    /// Resolves a local uid to a user name.
    local_name: fn(u32) -> String,
    owner: OwnerAccount,
    /// The most recently resolved uid and name. Lookups are slow, and consecutive changes in a
    /// mount usually come from the same user.
    last_resolved: Mutex<Option<(u32, String)>>,
    /// False on a device, because its server records the authors.
    is_enabled: bool,
}

impl Authors {
    pub(crate) fn new(
        local_name: fn(u32) -> String,
        owner: OwnerAccount,
        is_enabled: bool,
    ) -> Self {
        Self {
            local_name,
            owner,
            last_resolved: Mutex::default(),
            is_enabled,
        }
    }

    /// Appends the author to the operations of a commit.
    pub(crate) fn append_author(&self, actor: &Actor, mut ops: Vec<Op>) -> Vec<Op> {
        if self.is_enabled {
            ops.push(Op::SetAuthor(Box::new(self.get(actor))));
        }
        ops
    }

    /// Returns the author of a commit by `actor`.
    pub(crate) fn get(&self, actor: &Actor) -> Author {
        let is_local = actor.frontend == Frontend::Mount && actor.user.is_empty();
        let user = if is_local {
            self.user_name(actor.uid)
        } else {
            actor.user.clone()
        };
        Author {
            user: Some(user).filter(|user| !user.is_empty()),
            device: actor.device.clone(),
        }
    }

    fn user_name(&self, uid: u32) -> String {
        if let Some(name) = self.owner.name_of(uid) {
            return name;
        }

        let mut last_resolved = self.last_resolved.lock();
        if let Some((last_uid, name)) = &*last_resolved
            && *last_uid == uid
        {
            return name.clone();
        }

        let name = (self.local_name)(uid);
        *last_resolved = Some((uid, name.clone()));
        name
    }
}
