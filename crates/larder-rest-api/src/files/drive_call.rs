//! API requests that need only a drive, not user accounts. The CLI can therefore run them against a
//! device's mirror, even offline, or through a mount.
//!
//! Users of a mount are subject to POSIX ownership and permissions. They may undo changes wherever
//! they can write, but must not learn anything about files that they cannot read.
//!
//! See `docs/decisions/0180-commands-call-the-rest-api.md`.

use crate::call::ApiCall;
use crate::page::{MAX_PAGE_TEXT_BYTES, PageRequest};
use crate::values::entry::FileDescriber;
use http::Uri;
use larder_api_common::Failure;
use larder_core::{DrivePath, Error, Name, Node, NodeId, Result};
use larder_drive::{Actor, Drive, RestorePoint, database};
use larder_services::{Caller, ProjectHandle, Services};

/// Maximum total length of the strings in one page of results that is sent through a mount. A
/// response through a mount is limited to 64 KiB, and the margin allows for unusually long names.
const MOUNT_PAGE_BYTES: usize = 16 << 10;

/// A call on a single drive.
pub(crate) struct DriveCall<'a> {
    pub(crate) uri: &'a Uri,
    pub(crate) body: &'a [u8],
    pub(crate) drive: &'a Drive,
    pub(crate) actor: Actor,
    /// The server's services, the project, and the calling member. `None` for a command on a local
    /// drive.
    pub(crate) member: Option<(&'a Services, &'a ProjectHandle, &'a Caller)>,
    /// The local user, if the call came through a mount. Any handler that such a user can reach
    /// must call the permission checks that `MountUser` provides.
    pub(crate) mount_user: Option<MountUser<'a>>,
    pub(crate) has_link: Box<larder_drive::HasLink<'a>>,
}

impl<'a> DriveCall<'a> {
    /// Converts an API call to a call on the drive of the project `handle`.
    pub(super) fn in_project(
        call: &'a ApiCall,
        handle: &'a ProjectHandle,
    ) -> Result<Self, Failure> {
        let caller = call.require_caller()?;
        let (readers, project) = (call.services.readers(), handle.number);
        Ok(Self {
            uri: &call.uri,
            body: &call.body,
            drive: &handle.drive,
            actor: super::actor(handle, caller),
            member: Some((&call.services, handle, caller)),
            mount_user: None,
            has_link: Box::new(move |folder| Ok(!readers.linked(project, &[folder])?.is_empty())),
        })
    }

    /// Returns the requested page of a list, like [`PageRequest::from_call`].
    pub(super) fn page_request(&self, filter: &str) -> Result<PageRequest<'a>, Failure> {
        PageRequest::new(
            self.member.map(|(services, ..)| services),
            &self.actor.user,
            self.uri,
            filter,
        )
    }

    /// Returns the maximum total length of the strings in one page of results, in bytes.
    pub(super) fn page_bytes(&self) -> usize {
        if self.mount_user.is_some() {
            MOUNT_PAGE_BYTES
        } else {
            MAX_PAGE_TEXT_BYTES
        }
    }

    pub(super) fn describer(&self) -> FileDescriber<'a> {
        match self.member {
            Some((services, handle, caller)) => FileDescriber::new(services, handle, caller),
            None => FileDescriber::without_services(self.drive),
        }
    }
}

/// A local user who makes a call through a mount.
#[derive(Clone, Copy)]
pub struct MountUser<'a> {
    /// The file or folder that the kernel has confirmed the user can write to.
    pub node: NodeId,
    /// Returns true for nodes that the user may read. This is needed because a path's history
    /// includes every node that was ever at that path, and anyone who can write to a folder can
    /// move other users' private files out of it.
    pub may_read: &'a dyn Fn(&Node) -> bool,
}

impl MountUser<'_> {
    /// Checks that `path` resolves to `self.node`, and returns that node. If `path` does not exist,
    /// that node must be the nearest existing ancestor of `path`, and this returns `None`.
    pub(super) fn check_location(&self, drive: &Drive, path: &DrivePath) -> Result<Option<Node>> {
        let mut current = path.clone();
        let found = loop {
            let error = match drive.resolve(&current) {
                Ok(found) => break found,
                Err(error) => error,
            };
            let Some((parent, _)) = current.split() else {
                return Err(error);
            };
            current = parent;
        };
        if found.id != self.node {
            return Err(requires_root_error(
                "the command was run on a different file or folder",
            ));
        }
        Ok((current == *path).then_some(found))
    }

    /// Checks that the user may list what was deleted from the folder that is, or was, at `path`.
    pub(super) fn check_deleted(&self, drive: &Drive, path: &DrivePath) -> Result<()> {
        let folder_exists = self.check_location(drive, path)?.is_some();
        if folder_exists {
            return Ok(());
        }

        let versions = drive.history().versions(path)?;
        if versions.iter().all(|state| (self.may_read)(&state.node)) {
            Ok(())
        } else {
            Err(private_content_error())
        }
    }

    /// Checks that the user may restore an earlier state of `path` in place.
    ///
    /// Returns a restore point that identifies the state by its version number, because the user
    /// could otherwise swap in a different history for the path between the check and the restore.
    pub(super) fn check_restore(
        &self,
        drive: &Drive,
        path: &DrivePath,
        point: RestorePoint,
    ) -> Result<RestorePoint> {
        let current = self.check_location(drive, path)?;
        if current.as_ref().is_some_and(Node::is_folder) {
            // The folder may contain files that only other users may change.
            return Err(requires_root_error(
                "only root may restore in a folder that still exists, except for single files",
            ));
        }

        if has_had_journal(drive, path) {
            // The restore would also write or remove the journal, which may be another user's.
            return Err(requires_root_error("only root may restore a database"));
        }

        let state = drive.history().state_to_restore(path, point)?;
        let is_link = |node: &Node| node.nlink > 1 || !node.is_file();
        if current.is_some_and(|node| node.id != state.node.id && is_link(&node)) {
            // Replacing a link changes its folder, but the kernel has only confirmed that the user
            // can write to the link's node.
            return Err(requires_root_error("only root may replace a link"));
        }

        let is_allowed = if state.node.is_folder() {
            // Only allow undeleting the folder as it is. Any other restore may copy files from
            // elsewhere.
            state.node.nlink == 0 && !matches!(point, RestorePoint::At(_))
        } else {
            (self.may_read)(&state.node)
        };
        if !is_allowed {
            return Err(private_content_error());
        }

        if state.number > 0 {
            return Ok(RestorePoint::Version(state.number));
        }
        // A state that was looked up by time has the number 0, so find it in the version list.
        let versions = drive.history().versions_near(path, point)?;
        let version = versions.iter().find(|version| {
            version.node.id == state.node.id && version.node.content == state.node.content
        });
        let version =
            version.ok_or_else(|| requires_root_error("only root may restore an empty state"))?;
        Ok(RestorePoint::Version(version.number))
    }
}

/// Returns true if an SQLite journal of `path` exists, or is in the history.
fn has_had_journal(drive: &Drive, path: &DrivePath) -> bool {
    let Some((folder, name)) = path.split() else {
        return false;
    };
    let [_, log, journal, _] = database::files(name.as_bytes());
    [log, journal].into_iter().flat_map(Name::new).any(|name| {
        let journal = folder.join(name);
        let earlier = drive
            .history()
            .state_to_restore(&journal, RestorePoint::Latest);
        earlier.is_ok() || drive.resolve(&journal).is_ok()
    })
}

/// Returns the error for an operation that a mount's user may not perform.
pub(crate) fn requires_root_error(message: &str) -> Error {
    Error::denied(message).with_hint("run this with `sudo`")
}

fn private_content_error() -> Error {
    requires_root_error("this may contain files that only other users may read")
}
