//! Verifies that a run compares the same two folders as the previous run. An unmounted disk, or a
//! folder or server that was replaced or restored, must not look like a mass deletion.

use super::journal::{Journal, Pair};
use super::location::{PairLocation, RemotePaths, path_on_server};
use super::marker::Marker;
use super::own_files::OwnFiles;
use super::root::{LocalRoot, MARKER_DIR};
use crate::local_transfers::LocalTransfers;
use crate::shared_ids::SharedIds;
use larder_core::{
    DrivePath, Error, ErrorCode, ErrorKind, Name, Node, NodeId, NodeWithXattrs, Result, Timestamp,
};
use larder_device_proto::{NewPlace, Origin};
use larder_drive::Clock;
use larder_drive::conflict::LabelFn;
use larder_policy::folder_sync::{ItemId, MaxDelete, Options};
use larder_store::ChunkStore;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// A local folder and the server's folder that it is synced with (together called a pair), and the
/// dependencies needed to sync them.
pub struct FolderDeps {
    /// The connection to the project on the server.
    pub origin: Arc<dyn Origin>,
    /// The stable id of the project.
    pub project: String,
    /// The folder in the project. After the first run, any path that it has had will do.
    pub remote: DrivePath,
    /// The local folder.
    pub local: PathBuf,
    /// The local items that are never synced, in either direction.
    pub own_files: OwnFiles,
    /// The data directory for the pair's state.
    pub data_dir: PathBuf,
    /// The node id allocator shared by all folders that this device syncs with the project.
    pub ids: SharedIds,
    /// Lists the files that are copied, and says which of them are paused.
    pub transfers: LocalTransfers,
    /// The device's cache, if it is on the same disk as the folder. It shrinks to make room.
    pub cache: Option<Arc<dyn ChunkStore>>,
    /// The source of time.
    pub clock: Clock,
    /// Returns the name of the trash subfolder for a run at the given time.
    pub trash_folder_name: fn(Timestamp) -> String,
    /// Returns the label in the names of conflict copies.
    pub conflict_label: LabelFn,
    /// Fills a slice with random bytes.
    pub random: fn(&mut [u8]),
}

/// Settings for syncing a pair of folders.
#[derive(Clone, Debug, Default)]
pub struct FolderSettings {
    /// How conflicts and deletions are handled.
    pub options: Options,
    /// The limit above which a run holds deletions back.
    pub max_delete: MaxDelete,
    /// Additional exclude patterns, one per line.
    pub excluded: String,
    /// Whether to also exclude what the device's selective sync rules hide.
    pub is_selective: bool,
    /// Whether to sync extended attributes in the user namespace.
    pub with_xattrs: bool,
    /// Whether to discard the common state once and start from scratch.
    pub start_over: bool,
    /// Files modified more recently than this are skipped, because they may still be incomplete.
    pub quiet_period: Duration,
}

/// Describes `--start-over`. With another conflict policy, outdated files could replace newer ones.
pub(super) const START_OVER_HINT: &str = "to merge the two folders, sync once with --start-over \
    and without --resolve: files that differ are kept in both versions, and files that were \
    deleted on only one side come back";

impl FolderDeps {
    /// Returns the paths of the server's folder, and the folder itself unless a new pair has yet to
    /// find or create it. [`FolderDeps::check_pair`] still has to accept that folder.
    ///
    /// # Errors
    /// `NotFound` if the folder is gone, `Conflict` if [`FolderDeps::remote`] has never been its
    /// path, or any error from [`FolderDeps::remote_folder`].
    pub(super) fn locate(
        &self,
        journal: &Journal,
        start_over: bool,
    ) -> Result<(RemotePaths, Option<NodeWithXattrs>)> {
        let location = PairLocation::read(&self.data_dir)?;
        let is_known_path = location.has_had(&self.remote);
        let mut paths = location.paths;
        let has_paths = !paths.0.is_empty();
        let id = journal.pair().folder;
        let has_synced = !journal.pair().marker.is_empty();
        if start_over || !has_synced {
            // A former path still means the same folder, even if another one has taken the path.
            if has_synced
                && is_known_path
                && let Some((path, folder)) = self.find_by_id(id)?
            {
                return Ok((paths.with_current(path), Some(folder)));
            }
            return Ok((paths.with_current(self.remote.clone()), None));
        }
        if !is_known_path {
            paths = paths.with_current(self.remote.clone());
        }

        let occupant = match self.remote_folder(&paths.current(), |_, _| Ok(None)) {
            Ok(Some(folder)) if folder_id(&folder) == id => return Ok((paths, Some(folder))),
            Err(error) if error.kind() != ErrorKind::NotADirectory => return Err(error),
            occupant => occupant,
        };
        if has_paths && !is_known_path {
            return self.already_synced_error();
        }

        if let Some((path, folder)) = self.find_by_id(id)? {
            return Ok((paths.with_current(path), Some(folder)));
        }
        match occupant? {
            Some(folder) => Ok((paths, Some(folder))),
            None => Err(self.remote_missing_error(journal)),
        }
    }

    /// Returns a folder on the server with its path, unless it is gone.
    fn find_by_id(&self, id: ItemId) -> Result<Option<(DrivePath, NodeWithXattrs)>> {
        let Some(path) = path_on_server(&*self.origin, NodeId(id.number))? else {
            return Ok(None);
        };
        let folder = self.remote_folder(&path, |_, _| Ok(None))?;
        let folder = folder.filter(|folder| folder_id(folder) == id);
        Ok(folder.map(|folder| (path, folder)))
    }

    /// Resolves `path` on the server, calling `create_folder` with the parent and name of each
    /// missing component. Returns `None` if `create_folder` returns `None`.
    ///
    /// # Errors
    /// `NotADirectory` if a component is not a folder, or any error from `create_folder` or the
    /// server.
    pub(super) fn remote_folder(
        &self,
        path: &DrivePath,
        create_folder: impl Fn(&Node, &Name) -> Result<Option<Node>>,
    ) -> Result<Option<NodeWithXattrs>> {
        let mut folder = self.origin.project()?.root;
        for name in path.names() {
            let found = match self.origin.lookup(folder.node.id, name)? {
                Some(found) if !found.node.is_folder() => {
                    let message = format!("{path} is not a folder on the server");
                    return Err(Error::new(ErrorKind::NotADirectory, message));
                }
                Some(found) => Some(found),
                None => create_folder(&folder.node, name)?
                    .map(|created| NodeWithXattrs::new(created, Vec::new())),
            };
            let Some(found) = found else { return Ok(None) };
            folder = found;
        }
        Ok(Some(folder))
    }

    /// Returns the error for a server folder that has disappeared since the last run.
    pub(super) fn remote_missing_error(&self, journal: &Journal) -> Error {
        let folder = NodeId(journal.pair().folder.number);
        if let Ok(Some(NewPlace::Named(place))) = self.origin.new_place(folder) {
            let message = format!("{} has moved to {place}, in another project", self.remote);
            let hint = "to follow it, sync once with --start-over and the new place; if this \
                folder is kept in sync, first run `larder folders remove` on it, and afterward \
                `larder sync --keep` with the new place";
            return Error::not_found(message)
                .with_code(ErrorCode::MovedToProject)
                .with_hint(hint);
        }

        Error::not_found(format!(
            "the server no longer has the folder {}",
            self.remote
        ))
        .with_hint(
            "if the folder was deleted by mistake, restore it; to create it again from \
             the local files, sync once with --start-over",
        )
    }

    /// Builds the pair identity for the given server folder, leaving the marker empty.
    /// `patterns_hash` is the hash of the exclude patterns.
    pub(super) fn pair(
        &self,
        folder: &NodeWithXattrs,
        patterns_hash: u64,
        with_xattrs: bool,
    ) -> Pair {
        let project = self.project.clone();
        Pair {
            marker: String::new(),
            project,
            folder: folder_id(folder),
            with_xattrs,
            patterns_hash,
        }
    }

    /// Checks that the local folder is the same as in the last run. Returns true if this is the
    /// first run.
    ///
    /// # Errors
    /// `Conflict` if it is a different folder or an older copy, or any local I/O error.
    pub(super) fn check_local(&self, journal: &Journal, root: &LocalRoot) -> Result<bool> {
        let marker = Marker::read(root)?;
        let recorded_pair = journal.pair();
        // A missing marker file is harmless as long as nothing has been synced.
        let is_first_run =
            recorded_pair.marker.is_empty() || (marker.is_none() && journal.counts().items == 0);
        if is_first_run {
            return match marker {
                None => Ok(true),
                Some(_) => self.already_synced_error(),
            };
        }

        check_marker(journal, root)?;
        Ok(false)
    }

    fn already_synced_error<T>(&self) -> Result<T> {
        let local = self.local.display();
        mismatch_error(format!(
            "{local} is already synced with another folder, or by another user"
        ))
    }

    /// Checks that both folders are the same as in the last run. `current_pair` is their current
    /// identity, without the marker. Returns true if this is the first run.
    ///
    /// # Errors
    /// `Conflict` if either folder is different, or any local I/O error.
    pub(super) fn check_pair(
        &self,
        journal: &Journal,
        root: &LocalRoot,
        current_pair: &Pair,
    ) -> Result<bool> {
        let is_first_run = self.check_local(journal, root)?;
        if is_first_run {
            return Ok(true);
        }

        let recorded_pair = journal.pair();
        if recorded_pair.project != current_pair.project
            || recorded_pair.folder != current_pair.folder
        {
            return mismatch_error(format!(
                "the server's folder {} is not the same folder as before",
                self.remote
            ));
        }
        if recorded_pair.with_xattrs != current_pair.with_xattrs {
            let verb = if recorded_pair.with_xattrs {
                "add"
            } else {
                "remove"
            };
            return Err(
                Error::conflict("the last run treated extended attributes differently")
                    .with_hint(format!("{verb} --xattrs")),
            );
        }
        Ok(false)
    }

    /// Resets the common state and writes a new marker file to the local folder.
    pub(super) fn initialize(
        &self,
        journal: &mut Journal,
        root: &LocalRoot,
        current_pair: Pair,
    ) -> Result<()> {
        let mut random = [0; 16];
        (self.random)(&mut random);
        let id = format!("{:032x}\n", u128::from_be_bytes(random));

        // If writing the marker fails, the next run starts over.
        journal.reset(Pair {
            marker: id.clone(),
            ..current_pair
        })?;
        Marker { id, generation: 0 }.create(root, &self.data_dir)
    }
}

/// Returns the value of [`Pair::folder`] for a folder on the server.
fn folder_id(folder: &NodeWithXattrs) -> ItemId {
    let Node { id, btime, .. } = folder.node;
    ItemId {
        number: id.0,
        generation: btime.0.wrapping_add_unsigned(folder.generation()),
    }
}

/// Checks that the common state applies to the local folder, and returns the folder's marker.
///
/// # Errors
/// `Conflict` if the marker is missing, has another id, or is older than the journal. Any local I/O
/// error.
pub(super) fn check_marker(journal: &Journal, root: &LocalRoot) -> Result<Marker> {
    let path = root.absolute(b"");
    let local = path.display();

    let Some(marker) = Marker::read(root)? else {
        // Starting over in a bare mount point would download everything onto the wrong disk.
        let has_items = root.names(b"").is_ok_and(|(_, names)| !names.is_empty());
        let hint = if has_items {
            format!(
                "if the disk is missing, mount it; otherwise, check that .larderignore is not \
                 missing too, and {START_OVER_HINT}"
            )
        } else {
            "mount the disk; if the files are gone for good, sync to another path".to_owned()
        };
        let message =
            format!("{local} has lost its marker file in {MARKER_DIR}: is its disk mounted?");
        return Err(Error::conflict(message).with_hint(hint));
    };

    if marker.id != journal.pair().marker {
        return mismatch_error(format!("{local} is not the same folder as before"));
    }
    if marker.generation < journal.generation() {
        return mismatch_error(format!(
            "{local} is older than its last sync: it may have been restored from a backup"
        ));
    }
    Ok(marker)
}

/// Returns the error for a folder that differs from the one in the last run.
fn mismatch_error<T>(message: String) -> Result<T> {
    Err(Error::conflict(message).with_hint(START_OVER_HINT))
}
