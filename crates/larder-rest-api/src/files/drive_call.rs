//! A call whose handler needs nothing but a drive. So commands can also make it where there are no accounts:
//! at the mirror of a device, which may be offline, and through a mount.
//!
//! Users of a mount are bound by owners and modes. They may undo changes where they may write, and must learn
//! nothing that they may not read.
//!
//! See `docs/decisions/0180-commands-call-the-rest-api.md`.

use crate::call::ApiCall;
use crate::page::{PAGE_TEXT_BYTES, Section};
use crate::values::entry::FileDescriber;
use http::Uri;
use larder_api::Failure;
use larder_core::{DrivePath, Error, Node, NodeId, Result};
use larder_drive::{Actor, Drive, RestorePoint};
use larder_team::{Caller, ProjectHandle, Team};

/// The most bytes of text in a page that goes through a mount. An answer has room for 64 KiB there, and names
/// may be longer than usual.
const MOUNT_PAGE_BYTES: usize = 16 << 10;

/// A call about one drive.
pub(crate) struct DriveCall<'a> {
    pub(crate) uri: &'a Uri,
    pub(crate) body: &'a [u8],
    pub(crate) drive: &'a Drive,
    pub(crate) actor: Actor,
    /// The server, the project and its member; `None` for a command about a drive on its own machine.
    pub(crate) member: Option<(&'a Team, &'a ProjectHandle, &'a Caller)>,
    /// Who has sent it through a mount. Handlers that such a user can reach must make its checks.
    pub(crate) mount_user: Option<MountUser<'a>>,
}

impl<'a> DriveCall<'a> {
    /// Returns a call as one about the drive of the project that its caller has entered.
    pub(super) fn in_project(call: &'a ApiCall, entered: &'a ProjectHandle) -> Result<Self, Failure> {
        let by = call.by()?;
        Ok(Self {
            uri: &call.uri,
            body: &call.body,
            drive: &entered.drive,
            actor: super::actor(entered, by),
            member: Some((&call.team, entered, by)),
            mount_user: None,
        })
    }

    /// Returns the requested page of a list, as [`Section::from_call`] does.
    pub(super) fn section(&self, filter: &str) -> Result<Section<'a>, Failure> {
        Section::new(self.member.map(|(team, ..)| team), &self.actor.user, self.uri, filter)
    }

    /// Returns the most bytes of text in a page.
    pub(super) fn page_bytes(&self) -> usize {
        if self.mount_user.is_some() { MOUNT_PAGE_BYTES } else { PAGE_TEXT_BYTES }
    }

    pub(super) fn describer(&self) -> FileDescriber<'a> {
        match self.member {
            Some((team, entered, by)) => FileDescriber::new(team, entered, by),
            None => FileDescriber::without_team(self.drive),
        }
    }
}

/// A user of this machine who makes a call through a mount.
#[derive(Clone, Copy)]
pub struct MountUser<'a> {
    /// The file or folder that the user may write to, as the kernel has checked.
    pub node: NodeId,
    /// Returns true for nodes that the user may read. The history of a path has all nodes that ever had it,
    /// and who may write in a folder can move the private files of others away from there.
    pub may_read: &'a dyn Fn(&Node) -> bool,
}

impl MountUser<'_> {
    /// Checks that the node of the user has `path`, and returns it. If nothing has the path, the node must be
    /// the nearest folder above, and this returns `None`.
    pub(super) fn check_place(&self, drive: &Drive, path: &DrivePath) -> Result<Option<Node>> {
        let mut at = path.clone();
        let found = loop {
            match (drive.resolve(&at), at.split().map(|(above, _)| above)) {
                (Ok(found), _) => break found,
                (Err(_), Some(above)) => at = above,
                (Err(error), None) => return Err(error),
            }
        };
        if found.id != self.node {
            return Err(refusal("this is not the place of the command"));
        }
        Ok((at == *path).then_some(found))
    }

    /// Checks that the user may list what was deleted from the folder that has or had `path`.
    pub(super) fn check_deleted(&self, drive: &Drive, path: &DrivePath) -> Result<()> {
        let is_allowed = self.check_place(drive, path)?.is_some()
            || drive.history().versions(path)?.iter().all(|state| (self.may_read)(&state.node));
        if is_allowed { Ok(()) } else { Err(private()) }
    }

    /// Checks that the user may bring a state of `path` back to that path. Returns the state by its number:
    /// otherwise, the user could give the path another history in the meantime.
    pub(super) fn checked_state(
        &self,
        drive: &Drive,
        path: &DrivePath,
        which: RestorePoint,
    ) -> Result<RestorePoint> {
        if self.check_place(drive, path)?.is_some_and(|node| node.is_folder()) {
            // It may contain files that only others may change.
            return Err(refusal(
                "only root may restore in a folder that still exists, except for single files",
            ));
        }
        let state = drive.history().state_to_restore(path, which)?;
        let is_allowed = if state.node.is_folder() {
            // A deleted one comes back with its owners and modes. A copy would have new ones.
            state.node.nlink == 0 && !matches!(which, RestorePoint::At(_))
        } else {
            (self.may_read)(&state.node)
        };
        if is_allowed { Ok(RestorePoint::Version(state.number)) } else { Err(private()) }
    }
}

/// Returns the error for what the user of a mount may not do.
pub(crate) fn refusal(what: &str) -> Error {
    Error::denied(what).advise("run this with `sudo`")
}

fn private() -> Error {
    refusal("this may contain what only others may read")
}
