//! One project on a laptop: a mount over a mirror, assembled as the daemon does it, except that
//! the history decides when changes are sent and received.

use crate::clock::{self, random};
use crate::files::Files;
use crate::operation::User;
use crate::server::{Server, actor};
use crate::tree::{Content, LARGE, Tree, file_name, in_project, parent};
use larder_client::HttpOrigin;
use larder_core::{ErrorKind, Name, Node, NodeId, Result};
use larder_device_proto::{Cancel, Origin};
use larder_drive::fetch::FetchSettings;
use larder_drive::{
    Actor, Drive, DriveDeps, DriveSettings, Fetcher, FilteredCatalog, Handle, MakeKind, Mount,
    OpenFlags, Placements, RenameFlags,
};
use larder_policy::NetworkMode;
use larder_policy::push::PushEvent;
use larder_store::kv::{Kv, WriteBatch};
use larder_store::memory::{MemoryChunks, MemoryKv};
use larder_store::{ChunkStore, KvCatalog};
use larder_sync::{
    ConflictPolicy, ConflictSettings, Mirror, StepOutcome, SyncDeps, Uploader, catch_up,
};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// An address at which no server listens: the discard port.
const UNREACHABLE: &str = "http://127.0.0.1:9";

const READ: OpenFlags = OpenFlags {
    read: true,
    write: false,
    truncate: false,
};
const OVERWRITE: OpenFlags = OpenFlags {
    read: false,
    write: true,
    truncate: true,
};

/// What survives a crash.
#[derive(Default)]
pub struct Disk {
    project_id: String,
    index: Arc<MemoryKv>,
    chunks: Arc<MemoryChunks>,
}

impl Disk {
    pub fn new(project_id: &str) -> Self {
        Self {
            project_id: project_id.to_owned(),
            ..Self::default()
        }
    }
}

pub struct Replica {
    pub mount: Mount,
    pub deps: SyncDeps,
    origin: Arc<HttpOrigin>,
    uploader: Uploader,
    started: Instant,
    /// The URL of the server.
    address: String,
    disk: Disk,
}

impl Replica {
    pub fn open(user: User, disk: Disk, server: &Server, token: &str) -> Result<Self> {
        let origin = server.connect(token, &disk.project_id)?;
        let address = origin.client().address();
        let local = Arc::new(KvCatalog::open(disk.index.clone(), clock::now(), (0, 0))?);
        let mut session = [0; 8];
        random(&mut session);
        let session = u64::from_be_bytes(session);
        let mirror = Arc::new(Mirror::open(
            local.clone(),
            origin.clone(),
            clock::now,
            session,
        )?);

        mirror.set_device(&server.device_id(token)?.expect("the device is logged in"))?;

        let placements = Arc::new(Placements::load(&*local)?);
        let deps = DriveDeps {
            chunks: disk.chunks.clone(),
            catalog: Arc::new(FilteredCatalog::new(mirror.clone(), placements.clone())),
            clock: clock::shared(),
            random,
        };
        let settings = FetchSettings {
            deadline: Duration::from_secs(60),
        };
        let fetcher = Fetcher::start(origin.clone(), &deps, settings)?;
        let drive = Drive::open_remote(deps, DriveSettings::default(), fetcher, placements)?;

        let recovery_folder = Arc::new(move |_| format!("Recovered from {user:?}"));
        let deps = SyncDeps::new(drive, mirror, origin.clone(), actor(user), recovery_folder);
        deps.drive.recover_open_files();
        let conflicts = ConflictSettings {
            label: Arc::new(move |_| format!("conflict from {user:?}")),
            policy: ConflictPolicy::KeepBoth,
        };
        let started = Instant::now();
        Ok(Self {
            mount: deps.drive.mount(),
            uploader: Uploader::new(deps.clone(), conflicts, started),
            deps,
            origin,
            started,
            disk,
        })
    }

    /// Kills the process. The index is copied first, so that no destructor can save anything.
    pub fn crash(self) -> Result<Disk> {
        let pairs = self.disk.index.scan(b"", None, usize::MAX)?;
        let edits = pairs.into_iter().map(|(key, value)| (key, Some(value)));
        let index = Arc::new(MemoryKv::default());
        index.apply(WriteBatch {
            edits: edits.collect(),
            changes: Vec::new(),
        })?;
        Ok(Disk { index, ..self.disk })
    }

    pub fn set_network_mode(&self, mode: NetworkMode) {
        // A paused device still asks for names, so a laptop on the train also loses its server.
        let address = match mode {
            NetworkMode::Paused => UNREACHABLE,
            NetworkMode::Online | NetworkMode::Metered => &self.address,
        };
        self.origin.client().set_addresses(&[address.to_owned()]);
        self.origin.set_network_mode(mode);
        let fetcher = self.deps.drive.fetcher().expect("the drive is remote");
        fetcher.set_network_mode(mode);
    }

    /// Uses up the connections to a server that has stopped, so that no later step fails by chance.
    pub fn reconnect(&self) {
        for _ in 0..3 {
            let _ = self.origin.project();
        }
    }

    pub fn pull(&self) -> Result<()> {
        clock::tick();
        catch_up(&self.deps)
    }

    /// Sends one request, without waiting for a quiet folder or the end of a backoff.
    pub fn push_once(&mut self) -> StepOutcome {
        clock::tick();
        self.uploader.report(PushEvent::FlushRequested);
        self.uploader.step(self.started + clock::elapsed())
    }

    pub fn retry_now(&mut self) {
        self.uploader.report(PushEvent::RetryNow);
    }

    /// Returns true if `larder push --wait` would report that all changes were sent.
    pub fn is_all_sent(&self) -> Result<bool> {
        Ok(self.deps.mirror.queue_state()?.len == 0 && self.deps.drive.unsaved().is_empty())
    }

    pub fn set_rules(&self, text: &str) -> Result<()> {
        let version = self.origin.rules(None)?.version;
        let record = self.origin.set_rules(None, version, text)?;
        self.deps
            .drive
            .begin_rules_update()
            .apply(&record, self.deps.mirror.local())
    }

    pub fn is_cached(&self, content: Content) -> bool {
        self.disk.chunks.get(&content.chunk()).is_ok()
    }

    /// Downloads a file. The fetcher would store the file in the background, at a moment that the
    /// history does not control.
    pub fn download(&self, path: &str, content: Content) -> Result<()> {
        if !matches!(content, Content::Written(_)) || self.is_cached(content) {
            return Ok(());
        }

        let chunks = &self.disk.chunks;
        let mut store = |_, body: Option<_>| {
            if let Some(body) = body {
                assert!(body == content.bytes(), "{path} has the wrong bytes");
                chunks.put(&chunks.lease(), &content.chunk(), &content.bytes())?;
            }
            Ok(())
        };
        let file = self.node(path)?.id;
        match self
            .origin
            .chunks(file, &[content.chunk()], &Cancel::default(), &mut store)
        {
            // The server has purged the file, or has not received it yet.
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            fetched => fetched,
        }
    }

    /// Returns true if the user is told that the project is gone, and how to export its cache.
    pub fn is_gone(&self) -> bool {
        self.deps.mirror.is_project_gone()
    }

    /// Returns the contents that an export of the cache would yield.
    pub fn cached_contents(&self) -> Result<Vec<Content>> {
        let mut tree = Tree::default();
        tree.add_project(self.deps.mirror.local(), "cache")?;
        Ok(tree
            .files
            .into_values()
            .filter(|content| self.is_cached(*content))
            .collect())
    }

    fn actor(&self) -> Actor {
        Actor::for_mount(self.mount.number(), 0, 0)
    }

    fn location(&self, path: &str) -> Result<(NodeId, Name)> {
        clock::tick();
        let folder = self.deps.drive.resolve(&in_project(parent(path)))?;
        Ok((folder.id, Name::new(file_name(path))?))
    }

    pub fn node(&self, path: &str) -> Result<Node> {
        let (folder, name) = self.location(path)?;
        self.mount.lookup(folder, &name)
    }

    /// Creates or truncates a file.
    pub fn create(&self, path: &str) -> Result<Handle> {
        if let Ok(node) = self.node(path) {
            return self.mount.open(&self.actor(), node.id, OVERWRITE);
        }
        let (_, handle) =
            self.mount
                .create(&self.actor(), self.location(path)?, 0o644, OVERWRITE)?;
        Ok(handle)
    }

    pub fn close(&self, handle: Handle) -> Result<()> {
        let flushed = self.mount.flush(handle);
        flushed.and(self.mount.release(handle))
    }
}

impl Files for Replica {
    fn write(&mut self, path: &str, bytes: &[u8]) -> Result<()> {
        let handle = self.create(path)?;
        let written = self.mount.write(handle, 0, bytes);
        written.and(self.close(handle))
    }

    fn make_folder(&mut self, path: &str) -> Result<()> {
        self.mount
            .make(&self.actor(), self.location(path)?, MakeKind::Folder, 0o755)
            .map(drop)
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<()> {
        self.mount.rename(
            &self.actor(),
            self.location(from)?,
            self.location(to)?,
            RenameFlags::Replace,
        )
    }

    fn copy(&mut self, from: &str, to: &str) -> Result<()> {
        let node = self.node(from)?;
        let content = Content::of_node(&node);
        if content != LARGE {
            self.download(from, content)?;
        }

        let target = self.create(to)?;
        let source = self.mount.open(&self.actor(), node.id, READ)?;
        let copied = self
            .mount
            .copy_range(source.at(0), target.at(0), node.size_bytes());
        self.close(source)?;
        copied.and(self.close(target))
    }

    fn remove(&mut self, path: &str) -> Result<()> {
        let (folder, name) = self.location(path)?;
        let node = self.mount.lookup(folder, &name)?;
        if !node.is_folder() {
            return self.mount.unlink(&self.actor(), folder, &name).map(drop);
        }

        for entry in self.mount.list(node.id, None, 1000)? {
            self.remove(&format!("{path}/{}", entry.name))?;
        }
        self.mount.rmdir(&self.actor(), folder, &name).map(drop)
    }
}
