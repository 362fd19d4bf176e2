//! The data directories of the server and the laptops.

use crate::clock::random;
use larder_core::{Error, ProjectNumber, Result};
use larder_drive::maintenance::Maintenance;
use larder_drive::{Clock, Drive, DriveDeps, DriveSettings};
use larder_store::log::{LogDeps, LogSettings, LogStore};
use larder_store::projects::Projects;
use larder_store::{KvCatalog, ProjectStore};
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;

pub const SEGMENT_BYTES: u32 = 1 << 20;

/// Opens or creates a store with small segments.
pub fn open_store(data: &Path, settings: LogSettings, clock: Clock) -> Result<Maintenance> {
    let is_cache = settings.is_cache;
    let settings = LogSettings {
        segment_bytes: SEGMENT_BYTES,
        reserve_bytes: 64 << 10,
        ..settings
    };
    let deps = LogDeps {
        boot_id: "model".to_owned(),
        random,
        key: None,
        trace: None,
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
