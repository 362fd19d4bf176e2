//! Converts the files of a device's data directory, which stays where it is.
//!
//! | layout | conversion |
//! |---|---|
//! | `origin.json` names no account | the account is added |
//! | each project has a store in a subfolder | the stores move to `@earlier/` |
//! | the directory is itself the store of one project or published folder | the same |
//!
//! The stores are only renamed here. Merging them takes time, and may need the encryption key, so
//! it waits until the device is opened.

use super::earlier_store::{EarlierOrigin, EarlierStore, PUBLICATION_FILE};
use super::{entries, io_error, lock, logins, sync_folder, unless_full, wait_for_lock};
use crate::known_projects::MIRRORS_FILE;
use crate::origin_file::OriginFile;
use larder_client::save_json;
use larder_core::{Error, Result};
use larder_store::log::Disk;
use larder_system::data_directory::{EARLIER_FOLDER, ORIGIN_FILE, create_private, is_device};
use larder_system::directory_format::{Age, DEVICE};
use larder_system::paths;
use std::fs;
use std::path::Path;

/// The names of the projects of a mount of all projects.
pub(super) const LIST_FILE: &str = "projects.json";
/// The files of such a mount that nothing needs. Each store has its own copy of the settings.
const OBSOLETE_FILES: [&str; 2] = ["projects.lock", "shared-settings.json"];
/// The name in `@earlier/` of the store that was the data directory itself.
const OWN_STORE: &str = "@self";
/// What belongs to a store. A directory that the user has chosen may also hold other files.
const STORE_ENTRIES: [&str; 7] = [
    "segments",
    "index",
    "segment-list",
    "superblock",
    "reserve",
    MIRRORS_FILE,
    PUBLICATION_FILE,
];

/// Converts `data` if it is the directory of a device, and does nothing otherwise.
///
/// # Errors
/// `Unsupported` if a newer release wrote the directory, `Conflict` if an earlier release has it
/// open, and disk errors.
pub fn device_directory(data: &Path) -> Result<()> {
    let has_device = is_device(data) || holds_project_stores(data);
    if !has_device || DEVICE.check(data)? == Age::Current {
        return Ok(());
    }
    check_not_published(data)?;

    let _one_at_a_time = wait_for_lock(data)?;
    let own = EarlierStore::read(data)?;
    if own.as_ref().is_none_or(|own| own.origin.account.is_none()) {
        convert(data, own)?;
    }
    unless_full(DEVICE.record(data))
}

/// Returns true if `data` is the parent of the stores of a server's projects.
fn holds_project_stores(data: &Path) -> bool {
    let is_default = data.parent() == paths::devices_data().as_deref();
    !paths::contains_store(data) && (is_default || data.join(LIST_FILE).exists())
}

/// Keeps the store of a published folder from becoming a device, where `larder publish` would not
/// find it.
fn check_not_published(data: &Path) -> Result<()> {
    let parent = data.canonicalize().map_err(io_error(data))?;
    let published = paths::published_data().and_then(|dir| dir.canonicalize().ok());
    if published.is_none() || parent.parent() != published.as_deref() {
        return Ok(());
    }
    let message = format!(
        "{} holds a folder that an earlier version of Larder has published",
        data.display()
    );
    Err(Error::unsupported(message).with_hint("run `larder publish` again, without --data"))
}

/// Converts a directory whose origin file, if it has one, is that of `own`.
fn convert(data: &Path, own: Option<EarlierStore>) -> Result<()> {
    let earlier = data.join(EARLIER_FOLDER);
    let mut children = Vec::new();
    for dir in entries(data).iter().filter(|dir| is_device(dir)) {
        children.extend(EarlierStore::read(dir)?);
    }
    // An interrupted conversion may have moved some of the stores.
    let moved = EarlierStore::all_in(&earlier);
    let all = || own.iter().chain(&children).chain(&moved);
    let Some(server) = all().next().map(|store| store.origin.server.clone()) else {
        return Ok(());
    };

    // Take all locks first, so that nothing changes while a mount is running.
    let _locks = all()
        .map(|store| lock(&store.dir))
        .collect::<Result<Vec<_>>>()?;
    let mut origin = OriginFile {
        account: logins::account_at(&server)?,
        server,
        ..OriginFile::default()
    };
    for store in all().filter(|store| store.origin.server == origin.server) {
        let EarlierOrigin {
            names, project, id, ..
        } = store.origin.clone();
        origin.names.extend(names);
        origin
            .names
            .extend(project.map(|name| (name.clone(), id.unwrap_or(name))));
    }
    // A view of the past is only a cache, and is not carried over.
    origin.names.retain(|_, id| !id.contains('@'));

    if let Some(own) = &own
        && is_single_store(own)
    {
        move_own_store(own, &earlier.join(OWN_STORE))?;
    }
    for store in &children {
        create_private(&earlier)?;
        let target = earlier.join(store.dir.file_name().unwrap_or_default());
        fs::rename(&store.dir, target).map_err(io_error(&store.dir))?;
        sync_folder(&earlier)?;
    }
    for name in OBSOLETE_FILES {
        let _ = fs::remove_file(data.join(name));
    }

    // This completes the conversion.
    origin.save(data)
}

/// Returns true if a data directory is the store of one project, or of a published folder.
fn is_single_store(own: &EarlierStore) -> bool {
    own.origin.project.is_some() || own.published_folder().is_some()
}

fn move_own_store(own: &EarlierStore, target: &Path) -> Result<()> {
    create_private(target)?;
    save_json(
        &Disk::new(target.to_owned(), None),
        ORIGIN_FILE,
        &own.origin,
    )?;

    for name in STORE_ENTRIES {
        let path = own.dir.join(name);
        if path.exists() {
            fs::rename(&path, target.join(name)).map_err(io_error(&path))?;
            sync_folder(target)?;
        }
    }
    Ok(())
}
