//! The data directories of the server and the laptops.

use crate::clock::random;
use crate::operation::Fullness;
use larder_core::{Error, ProjectNumber, Result};
use larder_drive::maintenance::Maintenance;
use larder_drive::{Clock, Drive, DriveDeps, DriveSettings};
use larder_store::log::{IoTrace, LogDeps, LogSettings, LogStore, SimulatedSpace, floor_bytes};
use larder_store::projects::Projects;
use larder_store::{KvCatalog, ProjectStore};
use parking_lot::Mutex;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub const SEGMENT_BYTES: u32 = 1 << 20;

const LAPTOP_DISK_BYTES: u64 = 256 << 20;
/// The smallest reserve that holds a checkpoint after another program has filled the disk.
const LAPTOP_RESERVE_BYTES: u64 = 8 << 20;

/// The disk of a laptop, which its data directory shares with other programs.
#[derive(Debug)]
pub struct LaptopDisk {
    pub data: PathBuf,
    /// The space that other programs leave for the data directory, if they have filled the disk.
    usable_bytes: Mutex<Option<u64>>,
}

impl LaptopDisk {
    pub fn new(data: PathBuf) -> Self {
        let usable_bytes = Mutex::default();
        Self { data, usable_bytes }
    }

    /// Lets other programs fill the disk, or delete their files.
    pub fn fill(&self, fullness: Option<Fullness>) {
        let free_bytes = fullness.map(|fullness| match fullness {
            Fullness::BelowFloor => floor_bytes(LAPTOP_DISK_BYTES) * 3 / 4,
            Fullness::Completely => 0,
        });
        *self.usable_bytes.lock() = free_bytes.map(|free| free + tree_bytes(&self.data));
    }

    /// Returns an equally full disk with a copy of the data directory.
    pub fn copy(&self) -> Result<Self> {
        let data = self.data.with_added_extension("new");
        copy_directory(&self.data, &data)?;
        let usable_bytes = Mutex::new(*self.usable_bytes.lock());
        Ok(Self { data, usable_bytes })
    }
}

impl SimulatedSpace for LaptopDisk {
    fn free_and_size_bytes(&self) -> (u64, u64) {
        let free_bytes = match *self.usable_bytes.lock() {
            Some(usable_bytes) => usable_bytes.saturating_sub(tree_bytes(&self.data)),
            None => LAPTOP_DISK_BYTES / 2,
        };
        (free_bytes, LAPTOP_DISK_BYTES)
    }
}

/// Returns the total length of the files in a directory, ignoring those that vanish meanwhile.
fn tree_bytes(directory: &Path) -> u64 {
    let mut bytes = 0;
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        bytes += match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => tree_bytes(&entry.path()),
            metadata => metadata.map_or(0, |metadata| metadata.len()),
        };
    }
    bytes
}

/// Opens or creates a store with small segments. A server has no `disk`, and never runs out of space.
pub fn open_store(
    data: &Path,
    settings: LogSettings,
    clock: Clock,
    disk: Option<Arc<LaptopDisk>>,
) -> Result<Maintenance> {
    let mut trace = None;
    if let Some(disk) = disk {
        trace.insert(Arc::<IoTrace>::default()).simulate_space(disk);
    }

    let is_cache = settings.is_cache;
    let settings = LogSettings {
        segment_bytes: SEGMENT_BYTES,
        reserve_bytes: if is_cache {
            LAPTOP_RESERVE_BYTES
        } else {
            64 << 10
        },
        ..settings
    };
    let deps = LogDeps {
        boot_id: "model".to_owned(),
        random,
        key: None,
        trace,
    };
    let store = LogStore::open(data, settings, &deps)?;

    let catalog = Arc::new(KvCatalog::open(store.kv(), clock.now(), (0, 0))?);
    let leases = store.leases().clone();
    let projects = if is_cache {
        Projects::open_cache(catalog.clone(), store.clone(), leases)?
    } else {
        Projects::open(catalog.clone(), store.clone(), leases)?
    };

    let deps = DriveDeps {
        chunks: projects.chunks(ProjectNumber::HOME),
        catalog: catalog.clone(),
        clock,
        random,
    };
    Ok(Maintenance {
        drive: Drive::open(deps, DriveSettings::default())?,
        store,
        catalog,
        projects: Arc::new(projects),
        lock: Arc::default(),
    })
}

/// Copies a directory with the modification times of its files, as a backup program does.
pub fn copy_directory(from: &Path, to: &Path) -> Result<()> {
    copy_tree(from, to).map_err(|error| Error::io("copy a directory", error))
}

fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_tree(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), &target)?;
            File::open(target)?.set_modified(entry.metadata()?.modified()?)?;
        }
    }
    Ok(())
}
