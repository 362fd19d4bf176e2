//! One project on a laptop: a mount over a mirror, assembled as the daemon does it, except that
//! the history decides when changes are sent and received.

use crate::clock::{self, random};
use crate::device::{Device, hold_pinners, wait_for_workers};
use crate::files::Files;
use crate::operation::User;
use crate::server::{Server, actor};
use crate::slow_line::SlowLine;
use crate::tree::{Content, FILE_BYTES, LARGE, Tree, file_name, in_project, parent};
use larder_client::{Credentials, HttpOrigin};
use larder_core::{Error, ErrorKind, Name, Node, NodeId, ProjectNumber, Result};
use larder_device_proto::{Cancel, Origin};
use larder_drive::desktop_trash::{Trash, TrashItem};
use larder_drive::fetch::FetchSettings;
use larder_drive::{
    Actor, DriveDeps, Fetcher, FilteredCatalog, Handle, MakeKind, Mount, OpenFlags, Placements,
    RenameFlags,
};
use larder_policy::NetworkMode;
use larder_policy::push::PushEvent;
use larder_rest_proto::PinState;
use larder_store::log::LogStore;
use larder_store::{ChunkStore, KvCatalog, workers};
use larder_sync::evictor::FreeTarget;
use larder_sync::{
    CachedProject, ConflictPolicy, ConflictSettings, Mirror, Pinner, StepOutcome, SyncDeps,
    Uploader, catch_up,
};
use std::sync::Arc;
use std::time::{Duration, Instant};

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

/// More retries than a fetch makes before it reports a problem.
const MAX_PIN_RETRIES: usize = 16;

/// A project's number on a laptop, and its id on the server.
pub type ProjectKey = (ProjectNumber, String);

pub struct Replica {
    pub key: ProjectKey,
    /// Runs from the first pin on, but only between steps.
    pinner: Option<Pinner>,
    pub mount: Mount,
    pub deps: SyncDeps,
    origin: Arc<HttpOrigin>,
    pub uploader: Uploader,
    /// True if the last upload step has failed.
    is_stalled: bool,
    started: Instant,
    /// The cache of all projects.
    chunks: Arc<LogStore>,
    local: Arc<KvCatalog>,
}

impl Replica {
    pub fn open(
        user: User,
        device: &Device,
        (number, id): ProjectKey,
        server: &Server,
        token: &str,
    ) -> Result<Self> {
        let client = device.client.sibling(&Credentials::Token(token));
        let origin = Arc::new(HttpOrigin::new(client, &id).sharing(&device.connections));
        let now = match user {
            User::Anna => || clock::of_device(User::Anna).now(),
            User::Ben => || clock::of_device(User::Ben).now(),
        };
        let local = device.cache.projects.other_catalog(number, now())?;
        let mut session = [0; 8];
        random(&mut session);
        let session = u64::from_be_bytes(session);
        let mirror = Arc::new(Mirror::open(local.clone(), origin.clone(), now, session)?);

        device.mirrors.add(number, &mirror);
        mirror.set_device(&server.device_id(token)?.expect("the device is logged in"))?;

        let placements = Arc::new(Placements::load(local.clone())?);
        let deps = DriveDeps {
            chunks: device.cache.store.clone(),
            catalog: Arc::new(FilteredCatalog::new(mirror.clone(), placements.clone())),
            clock: clock::of_device(user),
            random,
        };
        let settings = FetchSettings {
            deadline: Duration::from_secs(60),
        };
        let fetch_deps = DriveDeps {
            chunks: Arc::new(device.fetch_store()),
            ..deps.clone()
        };
        let fetcher = Fetcher::start(origin.clone(), &fetch_deps, settings, NetworkMode::Online)?;
        let drive = device
            .cache
            .drive
            .open_remote_sibling(deps, fetcher, placements)?;

        let recovery_folder = Arc::new(move |_| format!("Recovered from {user:?}"));
        let deps = SyncDeps::new(drive, mirror, origin.clone(), actor(user), recovery_folder);
        deps.drive.recover_open_files();
        let conflicts = ConflictSettings {
            label: Arc::new(move |_| format!("conflict from {user:?}")),
            policy: ConflictPolicy::KeepBoth,
        };
        let mut upload_deps = deps.clone();
        upload_deps.origin = Arc::new(SlowLine(origin.clone()));
        let started = Instant::now();
        Ok(Self {
            key: (number, id),
            pinner: None,
            mount: device.mounts.mount(number, &deps.drive),
            uploader: Uploader::new(upload_deps, conflicts, started),
            deps,
            origin,
            is_stalled: false,
            started,
            chunks: device.cache.store.clone(),
            local,
        })
    }

    fn fetcher(&self) -> &Fetcher {
        self.deps.drive.fetcher().expect("the drive is remote")
    }

    pub fn set_network_mode(&self, mode: NetworkMode) {
        self.fetcher().set_network_mode(mode);
    }

    /// Uses up the connections to a server that has stopped, so that no later step fails by chance.
    pub fn reconnect(&self) {
        for _ in 0..3 {
            let _ = self.origin.project();
        }
    }

    pub fn pull(&self) -> Result<()> {
        clock::tick();
        catch_up(&self.deps)?;
        if self.deps.drive.has_rules() {
            let update = self.deps.drive.begin_rules_update();
            update.apply(&self.origin.rules(None)?, self.deps.mirror.local())?;
        }
        Ok(())
    }

    /// Sends one request, without waiting for a quiet folder or the end of a backoff.
    pub fn push_once(&mut self) -> StepOutcome {
        clock::tick();
        self.uploader.report(PushEvent::FlushRequested);
        let outcome = self.uploader.step(self.started + clock::elapsed());
        self.is_stalled = matches!(outcome, StepOutcome::Failed(..));
        outcome
    }

    pub fn retry_now(&mut self) {
        self.uploader.report(PushEvent::RetryNow);
    }

    /// Returns true if `larder push --wait` would report that all changes were sent.
    pub fn is_all_sent(&self) -> Result<bool> {
        Ok(self.deps.mirror.queue_state()?.len == 0 && self.deps.drive.unsaved().is_empty())
    }

    /// Returns true if the status would say why changes are not being sent.
    pub fn has_upload_problem(&self) -> Result<bool> {
        let is_paused = self.uploader.uploads.pause_reason()?.is_some();
        let is_rejected = self.uploader.schedule.deferral_reason().is_some();
        // The project that a move waits for has to give its own reason.
        let awaits_copies = !self.deps.mirror.held_deletions()?.is_empty();
        Ok(self.is_stalled
            || awaits_copies
            || is_rejected
            || is_paused
            || self.is_gone()
            || self.deps.mirror.is_held()?)
    }

    pub fn set_rules(&self, text: &str) -> Result<()> {
        let version = self.origin.rules(None)?.version;
        let record = self.origin.set_rules(None, version, text)?;
        self.deps
            .drive
            .begin_rules_update()
            .apply(&record, self.deps.mirror.local())
    }

    /// Lets the pinner and its retries run until they have fetched what they can. Only the delays
    /// are skipped, so a file that the product has given up on stays missing.
    pub fn fetch_pinned(&mut self) -> Result<()> {
        let pinner = match &mut self.pinner {
            Some(pinner) => pinner,
            none => none.insert(Pinner::start(self.deps.drive.clone())?.expect("there are rules")),
        };

        workers::release_all();
        wait_for_workers()?;
        for _ in 0..MAX_PIN_RETRIES {
            if pinner.state().is_settled() {
                break;
            }
            pinner.retry_now();
            wait_for_workers()?;
        }
        hold_pinners()
    }

    /// Returns the state of the pins that the status shows, unless the pinner has not started yet.
    pub fn pin_state(&self) -> Option<PinState> {
        self.pinner.as_ref().map(Pinner::state)
    }

    pub fn as_free_target(&self) -> FreeTarget {
        FreeTarget {
            name: self.key.1.clone(),
            deps: self.deps.clone(),
            catalog: self.local.clone(),
            server: Some(self.origin.clone()),
        }
    }

    /// Rejects content that does not fit, as the FUSE layer does when no upload will make room.
    fn admit(&self, len: u64) -> Result<()> {
        if self.chunks.headroom()?.for_small_saves() < len {
            return Err(Error::new(ErrorKind::NoSpace, "the disk is full"));
        }
        Ok(())
    }

    pub fn write_to(&self, handle: Handle, bytes: &[u8]) -> Result<()> {
        self.admit(bytes.len() as u64)?;
        self.mount.write(handle, 0, bytes).map(drop)
    }

    pub fn as_cached_project(&self) -> CachedProject {
        CachedProject {
            catalog: self.local.clone(),
            drive: Some(self.deps.drive.clone()),
            is_last_copy: self.is_gone(),
        }
    }

    /// Returns true if the server can no longer tell this replica what has changed.
    pub fn is_cursor_expired(&self) -> Result<bool> {
        let changes = self.origin.changes(&self.deps.mirror.cursor()?, 1);
        Ok(changes.is_err_and(|error| error.kind() == ErrorKind::Conflict))
    }

    fn is_cached(&self, content: Content) -> bool {
        self.chunks.get(&content.chunk()).is_ok()
    }

    /// Downloads a file. The fetcher would store the file in the background, at a moment that the
    /// history does not control.
    pub fn download(&self, path: &str, content: Content) -> Result<()> {
        if !matches!(content, Content::Written(_)) || self.is_cached(content) {
            return Ok(());
        }

        self.admit(content.size_bytes())?;
        let chunks = &self.chunks;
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
        let unsent = self.deps.mirror.store.unsent_contents()?;
        Ok(tree
            .files
            .into_values()
            .chain(unsent.values().map(Content::of_manifest))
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
        if !path.contains('/') {
            return self.deps.drive.node(NodeId::ROOT);
        }
        let (folder, name) = self.location(path)?;
        self.mount.lookup(folder, &name)
    }

    /// Creates or truncates a file.
    pub fn create(&self, path: &str) -> Result<Handle> {
        self.admit(1)?;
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

    pub fn read(&self, path: &str) -> Result<Vec<u8>> {
        let node = self.node(path)?;
        let content = Content::of_node(&node);
        self.download(path, content)?;
        if content != Content::Empty && !self.is_cached(content) {
            return Err(Error::unsupported("the server no longer has the content"));
        }

        let handle = self.mount.open(&self.actor(), node.id, READ)?;
        let bytes = self.mount.read(handle, 0, node.size_bytes() as usize)?;
        self.close(handle)?;
        Ok(bytes.concat())
    }

    pub fn open_document(&self, path: &str) -> Result<Handle> {
        self.read(path)?;
        let flags = OpenFlags {
            write: true,
            ..READ
        };
        self.mount.open(&self.actor(), self.node(path)?.id, flags)
    }

    /// Overwrites and closes an open file, and returns the content that it had.
    pub fn save_document(&self, handle: Handle, new: Content) -> Result<Content> {
        let old = self.mount.read(handle, 0, FILE_BYTES as usize)?;
        let written = self.write_to(handle, &new.bytes());
        written.and(self.close(handle))?;
        Ok(Content::of_bytes(&old.concat()))
    }

    /// Moves `path` to the trash.
    pub fn trash(&self, path: &str) -> Result<()> {
        let location = self.location(path)?;
        self.mount.trash(&self.actor(), location).map(drop)
    }

    /// Moves an entry of the trash to `path`.
    pub fn put_back(&self, entry: &TrashItem, path: &str) -> Result<()> {
        let to = self.location(path)?;
        let may_replace = false;
        self.mount
            .restore_trashed(&self.actor(), entry, to, may_replace, &mut Vec::new())
    }

    /// Returns the entries of the trash, oldest first, with the paths that they return to.
    pub fn trashed(&self, project: &str) -> Result<Vec<(String, TrashItem)>> {
        let trash = Trash::of(&self.deps.drive);
        trash.prune()?;

        let mut entries = Vec::new();
        for entry in trash.entries(self.actor().uid)? {
            entries.push((format!("{project}{}", trash.return_path(&entry)?), entry));
        }
        entries.sort_by_key(|(_, entry)| entry.id.trashed_at);
        Ok(entries)
    }

    /// Returns the files that the trash shows in `item`, as if the item were at `path`.
    pub fn trashed_files(&self, item: &TrashItem, path: &str) -> Result<Vec<(String, Content)>> {
        if item.node.is_file() {
            return Ok(vec![(path.to_owned(), Content::of_node(&item.node))]);
        }

        let mut files = Vec::new();
        for child in Trash::of(&self.deps.drive).children(item)? {
            files.extend(self.trashed_files(&child, &format!("{path}/{}", child.location.1))?);
        }
        Ok(files)
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        // A held worker cannot exit.
        workers::release_all();
    }
}

impl Files for Replica {
    fn write(&mut self, path: &str, bytes: &[u8]) -> Result<()> {
        let handle = self.create(path)?;
        let written = self.write_to(handle, bytes);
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
        )?;
        Ok(())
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
