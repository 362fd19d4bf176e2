//! A device that mounts every project of its user.

use crate::clock;
use crate::device::Device;
use crate::disk::LaptopDisk;
use crate::operation::{Fullness, User};
use crate::replica::Replica;
use crate::server::Server;
use crate::tree::{
    Content, FolderId, Tree, file_name, in_project, is_within, overlap, parent, project,
};
use larder_core::{ErrorKind, Name, NodeId, ProjectNumber, Result, existing};
use larder_device_proto::Origin;
use larder_drive::desktop_trash::{Trash, TrashItem};
use larder_drive::fetch::FetchCommand;
use larder_drive::{Handle, MoveRequest, Placement};
use larder_policy::NetworkMode;
use larder_store::Capacity;
use larder_sync::{CopyTarget, StepOutcome};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// More upload steps than any outbox of a history needs.
const MAX_UPLOAD_STEPS: usize = 1000;

/// An address at which no server listens: the discard port.
const UNREACHABLE: &str = "http://127.0.0.1:9";

/// A new file that an application keeps open.
pub struct Recording {
    pub content: Content,
    pub started: Duration,
    project: String,
    node: NodeId,
    handle: Handle,
}

/// A selective sync rule. Users write them for `home`, from where they follow moves.
pub enum Rule {
    Hide(String),
    Pin(String),
}

pub struct Laptop {
    user: User,
    pub replicas: BTreeMap<String, Replica>,
    pub device: Device,
    /// The server's URLs, oldest first, so that only probing finds the one that works.
    addresses: Vec<String>,
    /// True if the server has moved to an address that the laptop does not know.
    pub is_stranded: bool,
    pub recording: Option<Recording>,
    pub mode: NetworkMode,
    /// The folder that the user has pinned, until it is removed on either side.
    pub pinned_folder: Option<FolderId>,
    pub has_small_cache: bool,
    /// How far other programs have filled the disk.
    pub fullness: Option<Fullness>,
    /// Why the last sync left changes unsent.
    pub stall: String,
}

impl Laptop {
    pub fn new(user: User, data: PathBuf, server: &Server, token: &str) -> Result<Self> {
        let addresses = vec![server.url()];
        Ok(Self {
            user,
            replicas: BTreeMap::new(),
            device: Device::open(user, LaptopDisk::new(data), &addresses, token)?,
            addresses,
            is_stranded: false,
            recording: None,
            mode: NetworkMode::default(),
            pinned_folder: None,
            has_small_cache: false,
            fullness: None,
            stall: String::new(),
        })
    }

    pub fn is_online(&self) -> bool {
        self.mode != NetworkMode::Paused && !self.is_stranded
    }

    /// Ends a pause, and learns the server's current address.
    pub fn go_online(&mut self, server: &Server) {
        if self.is_stranded {
            self.addresses.push(server.url());
            self.is_stranded = false;
        }
        self.set_network_mode(NetworkMode::Online);
    }

    pub fn set_network_mode(&mut self, mode: NetworkMode) {
        // A paused device still asks for names, so a laptop on the train also loses its server.
        let client = &self.device.client;
        if mode == NetworkMode::Paused {
            client.set_addresses(&[UNREACHABLE.to_owned()]);
        } else {
            client.set_addresses(&self.addresses);
        }

        self.mode = mode;
        for replica in self.replicas.values() {
            replica.set_network_mode(mode);
        }
    }

    /// Replaces the rules of all projects with `rule`.
    pub fn set_rule(&mut self, rule: Option<Rule>, server: &Server, token: &str) -> Result<()> {
        for (name, handle) in server.projects_of(self.user) {
            if name == "home" {
                continue;
            }
            let origin = server.connect(token, &handle.id)?;
            let rules = origin.rules(None)?;
            if let Some(replica) = self.replicas.get(name) {
                replica.set_rules("")?;
            } else if !rules.text.is_empty() {
                origin.set_rules(None, rules.version, "")?;
            }
        }

        let text = match &rule {
            Some(Rule::Hide(path)) => format!("exclude \"{}\"\n", in_project(path)),
            Some(Rule::Pin(path)) => format!("pin \"{}\"\n", in_project(path)),
            None => String::new(),
        };
        self.pinned_folder = None;
        self.replicas["home"].set_rules(&text)
    }

    /// Returns the rules that `larder rules` lists, starting with those of `home`.
    fn rules(&self) -> Vec<Rule> {
        let mut rules = Vec::new();
        for (name, replica) in &self.replicas {
            let placements = replica
                .deps
                .drive
                .placements()
                .expect("the drive has rules");
            for rule in placements.current().rules.rules() {
                let path = format!("{name}{}", rule.path().expect("the rule names a path"));
                let path = path.trim_end_matches('/').to_owned();
                rules.push(match rule.placement {
                    Placement::Pinned => Rule::Pin(path),
                    _ => Rule::Hide(path),
                });
            }
        }
        rules
    }

    /// Returns the rule that the user has written.
    pub fn rule(&self) -> Option<Rule> {
        self.rules().into_iter().next()
    }

    /// Returns true if any rule pins `path`, including the rules that have followed a move.
    pub fn pins(&self, path: &str) -> bool {
        let is_pinning = |rule: &Rule| matches!(rule, Rule::Pin(top) if is_within(path, top));
        self.rules().iter().any(is_pinning)
    }

    /// Returns true if a rule hides `path`, or something in it.
    pub fn hides_part_of(&self, path: &str) -> bool {
        let is_hiding = |rule: &Rule| matches!(rule, Rule::Hide(hidden) if overlap(hidden, path));
        self.rules().iter().any(is_hiding)
    }

    pub fn hides_anything(&self) -> bool {
        self.replicas.keys().any(|name| self.hides_part_of(name))
    }

    /// Returns what the laptop knows about the projects in which its rules hide something.
    pub fn unfiltered_tree(&self) -> Result<Tree> {
        let mut tree = Tree::default();
        for (name, replica) in &self.replicas {
            if self.hides_part_of(name) {
                tree.add_project(replica.deps.mirror.local(), name)?;
            }
        }
        Ok(tree)
    }

    /// Asks the server to move `from` to a free path in another project.
    pub fn move_on_server(&self, from: &str, to: &str) -> Result<()> {
        let [source, target] = [from, to].map(|path| &self.replicas[project(path)]);
        let node = source.node(from)?;
        let request = MoveRequest {
            node: node.id,
            from: (source.node(parent(from))?.id, Name::new(file_name(from))?),
            expect: Vec::new(),
            to: (target.node(parent(to))?.id, Name::new(file_name(to))?).into(),
        };
        let destination = (&*target.deps.mirror, &*target.key.1);
        source
            .deps
            .mirror
            .move_to(destination, &request, None)
            .map(drop)
    }

    /// Does what a mount does before it answers a rename between projects with EXDEV.
    pub fn expect_copy(&self, from: &str, to: &str) -> Result<()> {
        let [source, target] = [from, to].map(|path| &self.replicas[project(path)]);
        let target = CopyTarget {
            project: target.key.0,
            project_id: target.key.1.clone(),
            location: (target.node(parent(to))?.id, Name::new(file_name(to))?),
        };
        source
            .deps
            .mirror
            .expect_copy(source.node(from)?.id, target);
        Ok(())
    }

    /// Runs `larder push --put-back` if files were moved to a project that no longer exists.
    pub fn put_back_blocked_moves(&mut self) -> Result<()> {
        let gone = self.replicas.values().filter(|replica| replica.is_gone());
        let gone: Vec<_> = gone.map(|replica| replica.key.0).collect();
        for replica in self.replicas.values() {
            let held = replica.deps.mirror.held_deletions()?;
            if held.values().any(|project| gone.contains(project)) {
                replica.deps.put_back()?;
            }
        }
        Ok(())
    }

    pub fn evict(&self) -> Result<()> {
        let projects = self.replicas.values().map(Replica::as_cached_project);
        self.device.evict(projects.collect())
    }

    /// Does what `larder free` does.
    pub fn free(&self, path: &str) -> Result<()> {
        let projects = self.replicas.values().map(Replica::as_cached_project);
        let unlimited = Arc::new(Capacity::new(u64::MAX));
        let evictor = self.device.start_evictor(unlimited, projects.collect())?;
        let target = self.replicas[project(path)].as_free_target();
        evictor.free(&target, &in_project(path)).map(drop)
    }

    pub fn fill_disk(&mut self, fullness: Option<Fullness>) {
        self.fullness = fullness;
        self.device.disk.fill(fullness);
    }

    pub fn has_pin(&self) -> bool {
        matches!(self.rule(), Some(Rule::Pin(_)))
    }

    /// Runs the pinner, if the laptop has had a pin since it started.
    pub fn fetch_pinned(&mut self) -> Result<()> {
        if self.has_pin() || self.replicas["home"].pin_state().is_some() {
            self.replica("home").fetch_pinned()?;
        }
        Ok(())
    }

    /// Returns true if the status shows that everything is sent, and that all pins are complete.
    pub fn shows_check_mark(&self) -> Result<bool> {
        let pins = self.replicas["home"].pin_state();
        Ok(self.unsent_projects()?.is_empty() && pins.is_none_or(|pins| pins.is_settled()))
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
        server.count_files()?;
        for (name, handle) in server.projects_of(self.user) {
            if !self.replicas.contains_key(name) {
                let number = ProjectNumber(self.replicas.len() as u32 + 1);
                let key = (number, handle.id.clone());
                let replica = Replica::open(self.user, &self.device, key, server, token)?;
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
            if self.user == User::Anna && !self.has_pin() && self.fullness.is_none() {
                // The first listing of a folder can reveal that another folder has moved there.
                Tree::default().add_project(replica.deps.drive.catalog(), name)?;
                let mut view = Tree::default();
                view.add_project(replica.deps.drive.catalog(), name)?;
                for (path, content) in &view.files {
                    replica.download(path, *content)?;
                }
            }
        }
        self.fetch_pinned()
    }

    /// Sends changes until none are left, or the rest have to wait.
    pub fn push(&mut self) {
        self.push_each_project();
        // The deletion that ends a move has waited for the uploads in another project.
        if self.replicas.len() > 1 {
            self.push_each_project();
        }
    }

    fn push_each_project(&mut self) {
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

    /// Resumes all files and folders. Returns true if any were paused.
    pub fn resume(&self) -> Result<bool> {
        let mut was_paused = false;
        for replica in self.replicas.values() {
            let uploads = &replica.uploader.uploads;
            was_paused |= !uploads.paused_nodes()?.is_empty();
            uploads.resume(NodeId::ROOT)?;

            if self.is_online()
                && let Some(fetcher) = replica.deps.drive.fetcher()
            {
                existing(fetcher.command(FetchCommand::Resume, NodeId::ROOT))?;
            }
        }
        Ok(was_paused)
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
        if let Err(error) = replica.write_to(handle, &content.bytes()) {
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

    /// Returns the trash's entries, by the paths that they return to.
    pub fn trashed(&self) -> Result<BTreeMap<String, TrashItem>> {
        let mut entries = BTreeMap::new();
        for (name, replica) in &self.replicas {
            if !replica.is_gone() {
                entries.extend(replica.trashed(name)?);
            }
        }
        Ok(entries)
    }

    pub fn empty_trash(&mut self) -> Result<()> {
        while let Some((path, entry)) = self.trashed()?.pop_first() {
            Trash::of(&self.replica(&path).deps.drive).remove(&entry)?;
        }
        Ok(())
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
        self.device = Device::open(
            self.user,
            self.device.disk_after_crash()?,
            &self.addresses,
            token,
        )?;
        for replica in self.replicas.values_mut() {
            *replica = Replica::open(self.user, &self.device, replica.key.clone(), server, token)?;
        }
        self.set_network_mode(self.mode);
        Ok(())
    }
}
