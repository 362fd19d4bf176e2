//! A local folder that is synced with the project `home`.

use crate::clock;
use crate::disk::copy_directory;
use crate::files::Files;
use crate::operation::{Client, User};
use crate::server::{Server, client, listen};
use crate::tree::{Content, FolderId, Tree, is_within, moved, parent};
use larder_client::HttpOrigin;
use larder_core::{DrivePath, Error, ErrorKind, Result};
use larder_sync::folder::{FolderDeps, FolderSettings, FolderSync, OwnFiles, SyncSummary};
use larder_sync::{ChangedFolders, SharedIds};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Seek, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

pub const IGNORE_FILE: &str = "home/.larderignore";
/// The content of [`IGNORE_FILE`], unless it is empty.
pub const IGNORE_PATTERN: &str = "*.env\n";

pub struct Folder {
    user: User,
    directory: PathBuf,
    origin: Arc<HttpOrigin>,
    /// The server's folder that each local folder was last synced with.
    ids: BTreeMap<String, Option<FolderId>>,
    /// What `ids` was when the folder was backed up, if it has a backup.
    backup_ids: Option<BTreeMap<String, Option<FolderId>>>,
    /// Whether keys are excluded in every folder, instead of only in `a`.
    excludes_all_keys: bool,
}

/// Returns true for the files that patterns may exclude. Ordinary edits leave these files alone.
pub fn is_secret(path: &str) -> bool {
    path.ends_with(".env") || path.ends_with(".key")
}

impl Folder {
    pub fn new(user: User, directory: PathBuf, server: &Server, token: &str) -> Result<Self> {
        fs::create_dir_all(directory.join("files/home")).map_err(io_error)?;
        // Without an ignore file of its own, a first run stops if the server has one.
        fs::write(directory.join("files").join(IGNORE_FILE), "").map_err(io_error)?;
        Ok(Self {
            user,
            directory,
            origin: server.connect(token, "home")?,
            ids: BTreeMap::new(),
            backup_ids: None,
            excludes_all_keys: false,
        })
    }

    fn local(&self, path: &str) -> PathBuf {
        self.directory.join("files").join(path)
    }

    pub fn tree(&self) -> Tree {
        let mut tree = Tree::read(&self.local(""));
        for (path, id) in &mut tree.folders {
            *id = self.ids.get(path).cloned().flatten();
        }
        tree
    }

    /// Returns true if the current patterns exclude `path`.
    pub fn excludes(&self, path: &str) -> bool {
        if path.ends_with(".key") {
            return self.excludes_all_keys || parent(path) == "home/a";
        }
        fs::read_to_string(self.local(IGNORE_FILE)).is_ok_and(|text| text.contains("*.env"))
    }

    pub fn reconnect(&mut self, server: &Server, token: &str) -> Result<()> {
        self.origin = server.connect(token, "home")?;
        Ok(())
    }

    pub fn has_backup(&self) -> bool {
        self.backup_ids.is_some()
    }

    pub fn back_up(&mut self) -> Result<()> {
        self.backup_ids = Some(self.ids.clone());
        copy_directory(&self.local("home"), &self.directory.join("backup"))
    }

    pub fn restore(&mut self) -> Result<()> {
        self.ids = self.backup_ids.take().expect("there is a backup");
        fs::remove_dir_all(self.local("home")).map_err(io_error)?;
        fs::rename(self.directory.join("backup"), self.local("home")).map_err(io_error)
    }

    pub fn open_document(&self, path: &str) -> Result<File> {
        let opened = File::options()
            .read(true)
            .write(true)
            .open(self.local(path));
        opened.map_err(io_error)
    }

    /// Overwrites and closes an open file, and returns the content that it had.
    pub fn save_document(&self, mut file: File, new: Content) -> Result<Content> {
        let mut old = Vec::new();
        file.read_to_end(&mut old).map_err(io_error)?;
        file.rewind().map_err(io_error)?;
        self.write_to(file, &new.bytes())?;
        Ok(Content::of_bytes(&old))
    }

    fn write_to(&self, mut file: File, bytes: &[u8]) -> Result<()> {
        file.write_all(bytes).map_err(io_error)?;
        let now = Duration::from_nanos(clock::of_device(self.user).now().0 as u64);
        file.set_modified(UNIX_EPOCH + now).map_err(io_error)
    }

    /// Syncs the folder. `is_restored` says whether either side has come from a backup since the
    /// last sync.
    pub fn sync(&mut self, server: &Server, is_restored: bool) -> Result<SyncSummary> {
        let mut outcome = self.run(false);
        // The error tells the user to start over.
        let starts_over = is_restored
            && outcome
                .as_ref()
                .is_err_and(|error| error.kind() == ErrorKind::Conflict);
        if starts_over {
            outcome = self.run(true);
        }

        let mut summary = match outcome {
            // A folder has to give up its path, but only that path excludes its keys.
            Err(error) if error.kind() == ErrorKind::Exists => {
                self.excludes_all_keys = true;
                self.run(false)?
            }
            summary => summary?,
        };
        if !summary.moved_out.is_empty() {
            self.let_go(&summary)?;
            summary = self.run(false)?;
        }

        self.ids = server.tree()?.folders;
        Ok(summary)
    }

    /// Runs a sync that sees the local files, but gets no connection.
    pub fn scan_offline(&mut self) -> Result<()> {
        let closed = listen().local_addr().expect("the socket is bound");
        let client = client(&format!("http://{closed}"), "unused")?;
        let origin = std::mem::replace(&mut self.origin, Arc::new(HttpOrigin::new(client, "home")));
        let outcome = self.run(false);
        self.origin = origin;
        match outcome {
            Err(error) if error.kind() == ErrorKind::Unavailable => Ok(()),
            outcome => outcome.map(drop),
        }
    }

    /// Deletes what the sync has kept of the folders that have moved to other projects. The user's
    /// excluded files stay.
    fn let_go(&mut self, summary: &SyncSummary) -> Result<()> {
        let tree = self.tree();
        for kept in summary.moved_out.keys() {
            let kept = format!("home/{kept}");
            for (file, _) in tree
                .files_in(&kept)
                .filter(|(file, _)| !(is_secret(file) && self.excludes(file)))
            {
                fs::remove_file(self.local(file)).map_err(io_error)?;
            }
            for folder in tree
                .folders
                .keys()
                .rev()
                .filter(|own| is_within(own, &kept))
            {
                match fs::remove_dir(self.local(folder)) {
                    Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => {}
                    removed => removed.map_err(io_error)?,
                }
            }
        }
        Ok(())
    }

    fn run(&self, start_over: bool) -> Result<SyncSummary> {
        let keys = if self.excludes_all_keys {
            "*.key"
        } else {
            "/a/*.key"
        };
        let mut settings = FolderSettings {
            excluded: keys.to_owned(),
            start_over,
            ..FolderSettings::default()
        };
        settings.options.sync_deletions = true;
        settings.max_delete.percent = Some(100);

        let label = format!("conflict from {}", Client::Folder(self.user));
        let deps = FolderDeps {
            conflict_label: Arc::new(move |_| label.clone()),
            cache: None,
            transfers: larder_sync::LocalTransfers::default(),
            origin: self.origin.clone(),
            project: "home".to_owned(),
            remote: DrivePath::default(),
            local: self.local("home"),
            data_dir: self.directory.join("state"),
            ids: SharedIds::new(self.directory.join("ids")),
            own_files: OwnFiles::new([self.directory.join("state")]),
            clock: clock::of_device(self.user),
            trash_folder_name: |time| time.0.to_string(),
            random: clock::random,
        };
        FolderSync::open(deps, settings)?.run(ChangedFolders::All, &|_| {})
    }
}

fn io_error(error: io::Error) -> Error {
    Error::io("change the local folder", error)
}

impl Files for Folder {
    fn write(&mut self, path: &str, bytes: &[u8]) -> Result<()> {
        self.write_to(File::create(self.local(path)).map_err(io_error)?, bytes)
    }

    fn make_folder(&mut self, path: &str) -> Result<()> {
        fs::create_dir(self.local(path)).map_err(io_error)
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<()> {
        let ids = std::mem::take(&mut self.ids).into_iter();
        self.ids = ids.map(|(path, id)| (moved(&path, from, to), id)).collect();
        fs::rename(self.local(from), self.local(to)).map_err(io_error)
    }

    fn copy(&mut self, from: &str, to: &str) -> Result<()> {
        self.write(to, &fs::read(self.local(from)).map_err(io_error)?)
    }

    fn remove(&mut self, path: &str) -> Result<()> {
        self.ids.retain(|folder, _| !is_within(folder, path));
        let local = self.local(path);
        if local.is_dir() {
            fs::remove_dir_all(local).map_err(io_error)
        } else {
            fs::remove_file(local).map_err(io_error)
        }
    }
}
