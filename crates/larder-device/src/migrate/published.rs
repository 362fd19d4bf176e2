//! Continues a published folder from the store that it had of its own, up to commit 6d78432d.
//!
//! Such a folder was published only while `larder publish` ran, and its options were not stored.
//! Its store therefore waits until that command is run again. Starting the folder by itself could
//! publish files that the user has stopped publishing.

use super::copy::{Source, Target};
use super::earlier_store::{EarlierStore, Progress};
use super::{limits, lock};
use crate::credentials::{RegisteredServer, directory_name};
use crate::folders::Folder;
use crate::known_projects::KnownProjects;
use larder_bandwidth::limiter::Limiter;
use larder_core::{ChunkId, Error, ErrorKind, Result, hex};
use larder_drive::maintenance::Maintenance;
use larder_store::log::LogDeps;
use larder_system::data_directory::EARLIER_FOLDER;
use larder_system::paths;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The store of a folder that has not been published since the upgrade.
pub struct WaitingPublication {
    /// The store's directory.
    pub dir: PathBuf,
    /// The local folder.
    pub local: PathBuf,
    /// The URL of the server.
    pub server: String,
}

impl WaitingPublication {
    /// Returns true while the `larder publish` of an earlier release has the store open.
    pub(crate) fn is_running(&self) -> bool {
        lock(&self.dir).is_err_and(|error| error.kind() == ErrorKind::Conflict)
    }
}

/// Checks that no earlier release is publishing the folder `local`. `data` is as for
/// [`waiting_publications`].
///
/// # Errors
/// `Conflict` if one is.
pub fn check_publishing_has_ended(local: &Path, data: Option<&Path>) -> Result<()> {
    let mut waiting = waiting_publications(data).into_iter();
    if !waiting.any(|it| it.local == local && it.is_running()) {
        return Ok(());
    }
    let message = format!(
        "an earlier version of Larder is still publishing {}",
        local.display()
    );
    Err(Error::conflict(message).with_hint("stop its `larder publish`, and try again"))
}

/// Returns the waiting stores in the default location, and in the data directory `data`.
pub fn waiting_publications(data: Option<&Path>) -> Vec<WaitingPublication> {
    let waiting = |store: EarlierStore| {
        Some(WaitingPublication {
            local: store.published_folder()?,
            server: store.origin.server,
            dir: store.dir,
        })
    };
    stores(data).into_iter().filter_map(waiting).collect()
}

/// Returns the stores whose copy into the device in `data` has begun.
pub(super) fn interrupted(data: &Path) -> Vec<EarlierStore> {
    let mut stores = stores(Some(data));
    stores.retain(|store| match store.progress() {
        Ok(Some(Progress::Copying(destination))) => store.is_for(&destination, data),
        _ => false,
    });
    stores
}

/// The earlier store of a folder that is being published again.
pub(crate) struct EarlierPublication<'a> {
    store: EarlierStore,
    folder: &'a Folder,
    data: &'a Path,
}

impl<'a> EarlierPublication<'a> {
    /// Finds the store of `folder`, which the device of `login` in `data` publishes.
    pub(crate) fn find(
        folder: &'a Folder,
        login: &RegisteredServer,
        data: &'a Path,
    ) -> Option<Self> {
        let store = stores(Some(data)).into_iter().find(|store| {
            publishes(store, folder)
                && RegisteredServer::first_url(&store.origin.server) == login.url
        })?;
        Some(Self {
            store,
            folder,
            data,
        })
    }

    /// Makes the store the folder's mirror in `device`, and adds the mirror to `known`, which is
    /// saved. The device's `limiter` gets those limits of the folder that are lower than its own.
    ///
    /// # Errors
    /// `Conflict` while an earlier release is publishing the folder, and errors of both stores.
    pub(crate) fn take_over(
        &self,
        device: &Maintenance,
        limiter: &Limiter,
        deps: &LogDeps,
        known: &mut KnownProjects,
    ) -> Result<()> {
        let Folder {
            local,
            project,
            remote,
            ..
        } = self.folder;
        // Only check the lock, because reading the store takes it too.
        drop(lock(&self.store.dir)?);

        // A mirror that has run since knows better what is published.
        if known.find_publication(local, project, remote).is_none()
            && let Some(source) = Source::open(&self.store, deps)?
        {
            // The limits come first, because an interrupted copy is finished without this function.
            let earlier = source.limits()?;
            limiter.edit(&device.drive, |table| {
                limits::lower(table, earlier);
                Ok(())
            })?;

            let target = Target {
                data: self.data,
                store: &device.store,
                projects: &device.projects,
            };
            source.copy_to(&target, known, Some(remote))?;
        }
        self.store.delete()
    }
}

fn stores(data: Option<&Path>) -> Vec<EarlierStore> {
    let parents = [
        paths::published_data(),
        data.map(|data| data.join(EARLIER_FOLDER)),
    ];
    let stores = parents
        .iter()
        .flatten()
        .flat_map(|parent| EarlierStore::all_in(parent));
    stores
        .filter(|store| store.published_folder().is_some())
        .collect()
}

/// Returns true if `store` has published the same local folder in the same place as `folder`.
fn publishes(store: &EarlierStore, folder: &Folder) -> bool {
    if store.published_folder().as_ref() != Some(&folder.local) {
        return false;
    }
    let project = store.project().ok().flatten();
    if project
        .as_ref()
        .is_some_and(|project| project.id != folder.project)
    {
        return false;
    }
    if store.dir.parent() != paths::published_data().as_deref() {
        return true;
    }

    // Only the directory's name tells the place. It covers the project as the user typed it.
    let origin = &store.origin;
    let mut typed = origin.project.iter().chain(origin.names.keys());
    typed.any(|project| {
        let place = format!("{project}{}", folder.remote.trim_end_matches('/'));
        store
            .dir
            .ends_with(default_name(&origin.server, &place, &folder.local))
    })
}

/// Returns the name of the directory for publishing `local` at `place`, such as `team/footage`.
fn default_name(server: &str, place: &str, local: &Path) -> String {
    let parts = [
        server.as_bytes(),
        place.as_bytes(),
        local.as_os_str().as_bytes(),
    ];
    let ChunkId(hash) = ChunkId::from_body(&parts.join(&0));
    format!("{}-{}", directory_name(server), hex::encode(&hash[..8]))
}
