//! A test drive with one mount on either backend, and helper methods.

use super::faults::FaultyChunks;
use larder_core::{DrivePath, Name, NodeId, Result, Timestamp};
use larder_drive::{
    Actor, Clock, Drive, DriveDeps, DriveSettings, Frontend, Handle, Mount, OpenFlags, WriteTarget,
};
use larder_store::KvCatalog;
use larder_store::log::{self, LogStore};
use larder_store::memory::MemoryKv;
use std::sync::Arc;

pub const RDWR: OpenFlags = OpenFlags {
    read: true,
    write: true,
    truncate: false,
};
pub const RDONLY: OpenFlags = OpenFlags {
    read: true,
    write: false,
    truncate: false,
};
pub const ROOT: NodeId = NodeId::ROOT;

/// The storage backend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backend {
    Memory,
    Log,
}

pub struct World {
    pub mount: Mount,
    pub drive: Arc<Drive>,
    /// The chunk store of [`Backend::Memory`].
    pub chunks: Arc<FaultyChunks>,
    pub clock: Clock,
    pub actor: Actor,
    pub dav: Actor,
    _folder: Option<tempfile::TempDir>,
}

fn random(bytes: &mut [u8]) {
    bytes.fill(7);
}

impl World {
    pub fn new(backend: Backend) -> Self {
        let clock = Clock::manual(Timestamp(1_000_000_000));
        let settings = DriveSettings::default();
        match backend {
            Backend::Memory => {
                let chunks = Arc::new(FaultyChunks::default());
                let kv = MemoryKv::default();
                let catalog = KvCatalog::open(kv, clock.now(), (0, 0)).expect("catalog opens");
                let deps = DriveDeps {
                    chunks: chunks.clone(),
                    catalog: Arc::new(catalog),
                    clock,
                    random,
                };
                Self {
                    chunks,
                    ..Self::from_deps(deps, settings)
                }
            }
            Backend::Log => {
                let folder = tempfile::tempdir().expect("the temporary folder is created");
                let deps = log::LogDeps {
                    boot_id: "test".to_owned(),
                    random,
                    key: None,
                    trace: None,
                };
                let store = LogStore::open(folder.path(), log::LogSettings::default(), &deps)
                    .expect("store opens");
                let catalog =
                    KvCatalog::open(store.kv(), clock.now(), (0, 0)).expect("catalog opens");
                let settings = DriveSettings {
                    data_dir: Some(folder.path().to_owned()),
                    ..settings
                };
                let deps = DriveDeps {
                    chunks: store,
                    catalog: Arc::new(catalog),
                    clock,
                    random,
                };
                Self {
                    _folder: Some(folder),
                    ..Self::from_deps(deps, settings)
                }
            }
        }
    }

    /// Creates an in-memory drive whose staging files are in `folder`.
    pub fn with_staging_dir(folder: &std::path::Path) -> Self {
        Self::with_settings(DriveSettings {
            staging_dir: Some(folder.to_owned()),
            ..DriveSettings::default()
        })
    }

    /// Creates an in-memory drive.
    pub fn with_settings(settings: DriveSettings) -> Self {
        let clock = Clock::manual(Timestamp(1_000_000_000));
        let chunks = Arc::new(FaultyChunks::default());
        let catalog =
            KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("catalog opens");
        let deps = DriveDeps {
            chunks: chunks.clone(),
            catalog: Arc::new(catalog),
            clock,
            random,
        };
        Self {
            chunks,
            ..Self::from_deps(deps, settings)
        }
    }

    /// Creates a drive from `deps` and mounts it.
    pub fn from_deps(deps: DriveDeps, settings: DriveSettings) -> Self {
        let clock = deps.clock.clone();
        let drive = Drive::open(deps, settings).expect("drive opens");
        Self {
            mount: drive.mount(),
            drive,
            chunks: Arc::default(),
            clock,
            actor: Actor::new(Frontend::Mount, 0, 0, ""),
            dav: Actor::new(Frontend::Dav, 0, 0, "ann"),
            _folder: None,
        }
    }

    /// Replaces the mount, as after a crash: all uncommitted changes are lost.
    pub fn crash(&mut self) {
        self.mount = self.drive.mount();
    }

    pub fn create(&self, text: &str) -> (NodeId, Handle) {
        let (node, handle) = self
            .mount
            .create(&self.actor, (ROOT, name(text)), 0o644, RDWR)
            .expect("the file is created");
        (node.id, handle)
    }

    pub fn open(&self, id: NodeId, flags: OpenFlags) -> Handle {
        self.mount
            .open(&self.actor, id, flags)
            .expect("the file is opened")
    }

    pub fn read_all(&self, handle: Handle) -> Vec<u8> {
        self.read(handle, 0, usize::MAX >> 1)
    }

    pub fn read(&self, handle: Handle, offset: u64, len: usize) -> Vec<u8> {
        self.mount
            .read(handle, offset, len)
            .expect("the file is read")
            .concat()
    }

    /// Returns the committed content of a file, which is what other frontends see.
    pub fn committed(&self, text: &str) -> Result<Vec<u8>> {
        let path = DrivePath::parse(text).expect("the path is valid");
        let reader = self.drive.reader(&self.drive.resolve(&path)?)?;
        let mut bytes = Vec::new();
        loop {
            match reader.read(bytes.len() as u64, usize::MAX)? {
                block if block.is_empty() => return Ok(bytes),
                block => bytes.extend_from_slice(&block),
            }
        }
    }

    /// Replaces a file through WebDAV.
    pub fn put(&self, text: &str, bytes: &[u8]) -> Result<NodeId> {
        let mut upload = self.drive.upload();
        upload.write(bytes)?;
        let target = WriteTarget {
            parent: ROOT,
            name: name(text),
            expect: Vec::new(),
            mtime: None,
            mode: 0o644,
        };
        upload
            .finish(&self.dav, target)
            .map(|published| published.id)
    }
}

pub fn name(text: &str) -> Name {
    Name::new(text).expect("the name is valid")
}

/// Returns pseudorandom bytes determined by `seed`.
pub fn noise(seed: u64, len: usize) -> Vec<u8> {
    larder_testkit::Random::new(seed).bytes(len)
}
