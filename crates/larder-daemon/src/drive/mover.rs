//! Moves files between the projects of a server's own mount.

use larder_core::{Error, ErrorKind, NodeId, Result};
use larder_fuse::{MountMove, ProjectMover};
use larder_services::{Caller, Mover, ProjectAction, Services};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A move that takes longer than this is rolled back, because it blocks other renames in the mount.
/// A device waits about as long.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Moves files with the rights of the server's owner, whose projects the mount shows.
pub(super) struct ServerMover(pub(super) Arc<Services>);

impl ProjectMover for ServerMover {
    fn move_entry(&self, moved: &MountMove) -> Result<Option<NodeId>> {
        if moved.has_other_names {
            return Ok(None);
        }

        let Self(services) = self;
        let owner = Caller::operator(services.accounts().owner()?.unwrap_or_default());
        let projects = services.access().visible_projects(&owner)?;
        let open = |number| {
            let project = projects.iter().find(|project| project.number == number);
            let project = project.ok_or_else(|| Error::not_found("the project is gone"))?;
            services
                .access()
                .open_project(&owner, &project.id, ProjectAction::Write)
        };
        let (from, to) = (open(moved.from)?, open(moved.to)?);

        let started = Instant::now();
        let check = || {
            if started.elapsed() < TIMEOUT {
                return Ok(());
            }
            Err(Error::unavailable(
                "the folder is too large to move in a mount",
            ))
        };
        let mover = Mover {
            caller: &owner,
            actor: &moved.actor,
            may_fetch: false,
            check: &check,
        };
        match services
            .moves()
            .move_entry(mover, (&from, &to), &moved.request)
        {
            Err(error) if error.kind() == ErrorKind::Unsupported => Ok(None),
            outcome => Ok(Some(outcome?.node)),
        }
    }
}
