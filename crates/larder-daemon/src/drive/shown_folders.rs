//! The existing folders that a server shows in place, each as a read-only project.

use super::mount_table;
use crate::config::StoreSettings;
use crate::config::server::ServerSettings;
use larder_core::{Error, Result};
use larder_drive::Actor;
use larder_services::{Services, ShownProject};
use larder_sync::folder::{IGNORE_MEMORY_DIR, OwnFiles};
use larder_sync::{Publication, PublishStatus};
use larder_system::actor;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The running publishers, by the path of their folder.
#[derive(Default)]
pub struct ShownFolders(Mutex<BTreeMap<PathBuf, Publication>>);

impl ShownFolders {
    /// Starts scanning the folders of the `show` setting in the background, and deletes the
    /// projects of folders that are no longer in it. Returns a line for the user about each folder.
    /// A failure does not keep the server from starting, because it may be due to a full disk.
    pub fn start(
        &self,
        services: &Services,
        store: &StoreSettings,
        server: &ServerSettings,
    ) -> Vec<String> {
        let mut lines = Vec::new();
        match services.hide_other_folders(&server.show) {
            Ok(hidden) => {
                let hint = "pass --show again within 30 days to keep its members and links";
                for dir in hidden {
                    lines.push(format!("{} is no longer shown: {hint}", dir.display()));
                }
            }
            Err(error) => {
                tracing::error!(%error, "cannot remove the folders that are no longer shown")
            }
        }

        let own_files = server
            .own_files
            .with(own_folders(store))
            .with(store.encryption_key.clone());
        for dir in &server.show {
            let state = match self.show(
                services,
                store,
                server,
                dir,
                own_files.with([resolved(dir).join("lost+found")]),
            ) {
                Ok(name) if dir.is_dir() => {
                    format!("is the project `{name}` (read-only, not backed up)")
                }
                Ok(name) => {
                    format!("is missing, and will be the project `{name}` once it is there")
                }
                Err(error) => format!("cannot be shown: {error}"),
            };
            lines.push(format!("{} {state}", dir.display()));
        }
        lines
    }

    /// Starts the publisher of a folder, and returns the name of its project.
    fn show(
        &self,
        services: &Services,
        store: &StoreSettings,
        server: &ServerSettings,
        dir: &Path,
        own_files: OwnFiles,
    ) -> Result<String> {
        own_files.check_outside(dir)?;
        let ShownProject {
            number,
            name,
            drive,
        } = services.show_folder(dir)?;
        // Do not notify the operator when many files disappear from the folder. The notification
        // would suggest `larder undo`, but a shown folder's files are not in the history.
        let actor = Actor {
            suppresses_loss_alerts: true,
            ..actor::server()
        };
        let memory_name = format!("{}.json", number.0);
        let ignore_memory = store.data.join(IGNORE_MEMORY_DIR).join(memory_name);
        let publication = Publication::start_in_place(
            drive,
            actor,
            dir.to_owned(),
            own_files,
            server.shows_owner_only,
            ignore_memory,
            |source| {
                services.hosts().attach_folder(number, source);
            },
        )?;
        self.0.lock().insert(dir.to_owned(), publication);
        Ok(name)
    }

    /// Returns the state of each folder.
    pub fn status(&self) -> BTreeMap<PathBuf, PublishStatus> {
        self.0
            .lock()
            .iter()
            .map(|(dir, publication)| (dir.clone(), publication.status()))
            .collect()
    }

    /// Returns the folders whose disk is missing.
    pub fn missing(&self) -> Vec<PathBuf> {
        self.0
            .lock()
            .iter()
            .filter(|(_, publication)| publication.is_missing())
            .map(|(dir, _)| dir.clone())
            .collect()
    }

    /// Stops the publishers, and waits for their threads.
    pub fn stop(&self) {
        let publications = std::mem::take(&mut *self.0.lock());
        publications.values().for_each(Publication::stop);
    }
}

/// Checks that none of `dirs` is inside the data directory, the backup, a Larder mount, or
/// `mount_point`, where the drive is about to be mounted.
///
/// # Errors
/// `Invalid`.
pub fn check(dirs: &[PathBuf], store: &StoreSettings, mount_point: Option<PathBuf>) -> Result<()> {
    for dir in dirs {
        let mounts = mount_table::all()?.into_iter().map(|mount| mount.dir);
        let mut own = own_folders(store)
            .into_iter()
            .chain(mount_point.as_deref().map(resolved))
            .chain(mounts);
        if let Some(folder) = own.find(|folder| resolved(dir).starts_with(folder)) {
            let message = format!(
                "cannot show {}: Larder itself uses {}",
                dir.display(),
                folder.display()
            );
            return Err(Error::invalid(message));
        }
    }
    Ok(())
}

/// Returns the folders that the server writes to. If they were shown, each scan would cause another
/// change.
fn own_folders(store: &StoreSettings) -> Vec<PathBuf> {
    let mut folders = vec![resolved(&store.data)];
    // A backup's `url` is a directory or an S3 URL. An S3 URL does not match any absolute path.
    if let Some(backup) = &store.backup {
        folders.push(resolved(Path::new(&backup.record.url)));
    }
    folders
}

/// Resolves the symlinks in `path`, if it exists.
fn resolved(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}
