//! Decides whether the server moves files between two projects of a mount, or the program that
//! moves them has to copy them.

use crate::device::Device;
use crate::session::RemoteSession;
use larder_core::{DrivePath, Error, ErrorKind, Location, NodeId, ProjectNumber, Result};
use larder_drive::Drive;
use larder_fuse::{MountMove, ProjectMover};
use larder_policy::NetworkMode;
use larder_store::catalog::{Outbox, entries};
use larder_sync::CopyTarget;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// How long a move waits for recent changes to be sent. For example, the destination is often a
/// folder that has just been created.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);
/// For this long after a move has given up, others do not wait, so that moving many unsent files
/// does not take [`SEND_TIMEOUT`] for each.
const IMPATIENCE: Duration = Duration::from_secs(10);

/// Moves files between the projects of a device.
pub struct DeviceMover {
    device: Weak<Device>,
    /// When a move last gave up on unsent changes.
    gave_up_at: Mutex<Option<Instant>>,
}

impl DeviceMover {
    /// Creates the mover for a mount of all projects of `device`.
    pub fn new(device: &Arc<Device>) -> Self {
        Self {
            device: Arc::downgrade(device),
            gave_up_at: Mutex::default(),
        }
    }

    fn session(&self, number: ProjectNumber) -> Option<Arc<RemoteSession>> {
        let mut projects = self.device.upgrade()?.projects().into_iter();
        let project = projects.find(|project| project.known.number == number)?;
        project.session.ok()
    }

    /// Sends the changes at both ends of a move. Returns false if the server does not have them
    /// soon.
    fn send_changes(&self, ends: [(&RemoteSession, &Location); 2]) -> Result<bool> {
        let started = Instant::now();
        let gave_up_at = *self.gave_up_at.lock();
        let is_impatient = gave_up_at.is_some_and(|at| at.elapsed() < IMPATIENCE);

        for (session, (folder, name)) in ends {
            let path = session.drive.path_of(*folder)?.join(name.clone());
            while has_unsent_changes(session, &path)? {
                if is_impatient || started.elapsed() >= SEND_TIMEOUT {
                    *self.gave_up_at.lock() = Some(Instant::now());
                    return Ok(false);
                }
                session.pusher.await_progress();
            }
        }
        Ok(true)
    }
}

impl ProjectMover for DeviceMover {
    fn move_entry(&self, moved: &MountMove) -> Result<Option<NodeId>> {
        let (Some(from), Some(to)) = (self.session(moved.from), self.session(moved.to)) else {
            return Ok(None);
        };
        let request = &moved.request;
        let ends = [(&*from, &request.from), (&*to, &request.to.to)];
        if !moved.has_other_names
            && is_connected(&from)
            && is_connected(&to)
            && self.send_changes(ends)?
        {
            let destination = (to.mirror(), &*to.id);
            match from.mirror().move_to(destination, request, moved.replaced) {
                Err(error) if error.kind() == ErrorKind::Unsupported => {}
                // After a timeout, the server may have moved the files, so they must not be copied.
                outcome => return outcome.map(Some),
            }
        }

        // A copy that cannot read its source leaves empty files, even in place of existing ones.
        let can_fetch =
            from.connection_failure().is_none() && from.network_mode() != NetworkMode::Paused;
        if !can_fetch && !is_on_device(&from.drive, request.node)? {
            return Err(Error::unavailable("the files are not on this device"));
        }

        let target = CopyTarget {
            project: moved.to,
            project_id: to.id.to_string(),
            location: request.to.to.clone(),
        };
        from.mirror().expect_copy(request.node, target);
        Ok(None)
    }
}

/// Returns true if the server is reachable, and has everything that it has acknowledged.
fn is_connected(session: &RemoteSession) -> bool {
    session.connection_failure().is_none() && !session.mirror().is_recovering()
}

fn has_unsent_changes(session: &RemoteSession, path: &DrivePath) -> Result<bool> {
    Ok(!session.drive.unsaved().is_empty() || session.pusher.uploads().has_changes_at(path)?)
}

/// Returns true if the content of a file, or of all files in a folder, is on this device.
fn is_on_device(drive: &Drive, top: NodeId) -> Result<bool> {
    let mut pending = vec![drive.node(top)?];
    while let Some(node) = pending.pop() {
        let (_, local_percent) = drive.local_state(&node)?;
        if local_percent < 100 {
            return Ok(false);
        }
        if node.is_folder() {
            for entry in entries(drive.catalog(), node.id) {
                pending.push(entry?.node);
            }
        }
    }
    Ok(true)
}
