//! A device that mounts every project.

use crate::clock;
use crate::operation::User;
use crate::replica::{Disk, Replica};
use crate::server::Server;
use crate::tree::{Content, Tree, project};
use larder_core::{ErrorKind, NodeId, Result};
use larder_drive::Handle;
use larder_policy::NetworkMode;
use larder_sync::StepOutcome;
use std::collections::BTreeMap;
use std::time::Duration;

/// More upload steps than any outbox of a history needs.
const MAX_UPLOAD_STEPS: usize = 1000;

/// A new file that an application keeps open.
pub struct Recording {
    pub content: Content,
    pub started: Duration,
    project: String,
    node: NodeId,
    handle: Handle,
}

pub struct Laptop {
    user: User,
    pub replicas: BTreeMap<String, Replica>,
    pub recording: Option<Recording>,
    pub mode: NetworkMode,
    pub has_rules: bool,
    /// Why the last sync left changes unsent.
    pub stall: String,
}

impl Laptop {
    pub fn new(user: User) -> Self {
        Self {
            user,
            replicas: BTreeMap::new(),
            recording: None,
            mode: NetworkMode::default(),
            has_rules: false,
            stall: String::new(),
        }
    }

    pub fn is_online(&self) -> bool {
        self.mode != NetworkMode::Paused
    }

    pub fn set_network_mode(&mut self, mode: NetworkMode) {
        self.mode = mode;
        for replica in self.replicas.values() {
            replica.set_network_mode(mode);
        }
    }

    pub fn replica(&mut self, path: &str) -> &mut Replica {
        self.replicas
            .get_mut(project(path))
            .expect("the project is mounted")
    }

    pub fn tree(&self) -> Result<Tree> {
        let mut tree = Tree::default();
        for (name, replica) in self
            .replicas
            .iter()
            .filter(|(_, replica)| !replica.is_gone())
        {
            tree.add_project(replica.deps.drive.catalog(), name)?;
        }

        if let Some(recording) = &self.recording {
            let mirror = &self.replicas[&recording.project].deps.mirror;
            let Ok(node) = mirror.local().node(recording.node) else {
                // The open file has been deleted.
                return Ok(tree);
            };
            let parent = Some((recording.project.clone(), node.parent));
            if let Some((folder, _)) = tree.folders.iter().find(|(_, id)| **id == parent)
                && let Some(name) = node.name
                && node.nlink > 0
            {
                tree.files
                    .insert(format!("{folder}/{name}"), recording.content);
            }
        }
        Ok(tree)
    }

    /// Mounts new projects, and receives all changes.
    pub fn pull(&mut self, server: &Server, token: &str) -> Result<()> {
        for (name, handle) in &server.projects {
            if !self.replicas.contains_key(name) {
                let replica = Replica::open(self.user, Disk::new(&handle.id), server, token)?;
                self.replicas.insert(name.clone(), replica);
            }
        }

        for (name, replica) in &self.replicas {
            match replica.pull() {
                Err(error)
                    if error.kind() == ErrorKind::NotFound
                        && !server.projects.contains_key(name) =>
                {
                    continue;
                }
                pulled => pulled?,
            }
            if self.user == User::Anna {
                let mut view = Tree::default();
                view.add_project(replica.deps.drive.catalog(), name)?;
                for (path, content) in &view.files {
                    replica.download(path, *content)?;
                }
            }
        }
        Ok(())
    }

    /// Sends changes until none are left, or the rest have to wait.
    pub fn push(&mut self) {
        'replicas: for replica in self.replicas.values_mut() {
            replica.retry_now();
            for _ in 0..MAX_UPLOAD_STEPS {
                match replica.push_once() {
                    StepOutcome::Sent | StepOutcome::Skipped => continue,
                    StepOutcome::Idle => {}
                    stall => self.stall = format!("{stall:?}"),
                }
                continue 'replicas;
            }
            panic!("the upload never ends");
        }
    }

    /// Returns the projects that have unsent changes.
    pub fn unsent_projects(&self) -> Result<Vec<String>> {
        let mut projects = Vec::new();
        for (name, replica) in &self.replicas {
            if !replica.is_gone() && !replica.is_all_sent()? {
                projects.push(name.clone());
            }
        }
        Ok(projects)
    }

    pub fn record(&mut self, path: &str, content: Content) -> Result<()> {
        let replica = self.replica(path);
        let handle = replica.create(path)?;
        if let Err(error) = replica.mount.write(handle, 0, &content.bytes()) {
            replica.close(handle)?;
            return Err(error);
        }

        let node = replica.node(path)?.id;
        let project = project(path).to_owned();
        self.recording = Some(Recording {
            content,
            started: clock::elapsed(),
            project,
            node,
            handle,
        });
        Ok(())
    }

    pub fn close(&mut self) -> Result<()> {
        match self.recording.take() {
            Some(recording) => self.replicas[&recording.project].close(recording.handle),
            None => Ok(()),
        }
    }

    /// Does what the timers of the mounts would do by now.
    pub fn run_timers(&self) -> Result<()> {
        for replica in self.replicas.values() {
            replica.mount.autosave()?;
        }
        Ok(())
    }

    /// Sends or discards the changes that are held after a new login.
    pub fn release(&self, discard: bool) -> Result<()> {
        for replica in self.replicas.values() {
            if discard {
                replica.deps.mirror.discard_held()?;
            } else {
                replica.deps.mirror.send_held()?;
            }
        }
        Ok(())
    }

    /// Kills the mounts, and starts them again.
    pub fn restart(&mut self, server: &Server, token: &str) -> Result<()> {
        self.recording = None;
        for (name, replica) in std::mem::take(&mut self.replicas) {
            let replica = Replica::open(self.user, replica.crash()?, server, token)?;
            replica.set_network_mode(self.mode);
            self.replicas.insert(name, replica);
        }
        Ok(())
    }
}
