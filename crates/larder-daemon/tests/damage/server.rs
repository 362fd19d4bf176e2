//! A drive with small segments, its backup directory, and the files that it should have.

use bytes::Bytes;
use larder_core::{DrivePath, Error, ErrorKind, Name, NodeId, Result, SECOND_NS, Timestamp};
use larder_daemon::backup::start;
use larder_daemon::backup::status::BackupResponse;
use larder_daemon::config::backup::BackupConfig;
use larder_daemon::config::backup_record::DriveBackup;
use larder_daemon::config::options::GlobalOptions;
use larder_daemon::config::{Config, StoreSettings};
use larder_daemon::control;
use larder_daemon::control::protocol::BackupRequest;
use larder_daemon::control::store::ScrubResponse;
use larder_daemon::drive::open_drive::{OpenDrive, log_deps, prepare_directory};
use larder_drive::{Clock, WriteTarget};
use larder_store::log::backup::{ObjectStore, RestoreMode, StoreSpace, restore};
use larder_store::log::{IoTrace, LogDeps, LogSettings, LogStore};
use larder_system::actor;
use larder_testkit::Random;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use tempfile::TempDir;

/// Segments hold two or three large files.
const SEGMENT_BYTES: u32 = 250 << 10;
/// Long enough for an idle server to look at its backup, which it does every five intervals.
const CHECK_WAIT_NS: i64 = 301 * SECOND_NS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupKind {
    None,
    Plain,
    Offloading,
}

pub struct Server {
    pub kind: BackupKind,
    /// The content of each file that the server has acknowledged.
    pub files: BTreeMap<String, Vec<u8>>,
    /// True once a message has said that files may be missing.
    pub may_lack_files: bool,
    /// True if the superblock or the segment list has been damaged.
    pub has_lost_inventory: bool,
    /// True if a segment has been damaged.
    pub has_lost_log: bool,
    /// True if an object of the backup has been damaged or deleted, which only a check of all
    /// objects finds.
    pub needs_full_check: bool,
    /// What has happened so far.
    pub story: Vec<String>,
    pub trace: Arc<IoTrace>,
    /// The file and offsets of each bad block.
    pub bad_blocks: Vec<(String, Range<u64>)>,
    pub backup_disk: Arc<BackupDisk>,
    opened: Option<OpenDrive>,
    /// How far the backup's clock is ahead.
    clock_offset_ns: Arc<AtomicI64>,
    scratch: TempDir,
}

/// The faults of the backup's disk.
#[derive(Default)]
pub struct BackupDisk {
    pub is_full: AtomicBool,
    is_unplugged: AtomicBool,
}

struct FaultyStore {
    store: Arc<dyn ObjectStore>,
    disk: Arc<BackupDisk>,
}

impl Server {
    pub fn new(kind: BackupKind) -> Self {
        // No power is cut, so waiting for the disk would prove nothing.
        let scratch = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
        Self {
            kind,
            files: BTreeMap::new(),
            may_lack_files: false,
            has_lost_inventory: false,
            has_lost_log: false,
            needs_full_check: false,
            story: vec![format!("backup: {kind:?}")],
            trace: Arc::default(),
            bad_blocks: Vec::new(),
            backup_disk: Arc::default(),
            opened: None,
            clock_offset_ns: Arc::default(),
            scratch: scratch.expect("the folder is created"),
        }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.scratch.path().join(name)
    }

    pub fn opened(&self) -> &OpenDrive {
        self.opened.as_ref().expect("the server is running")
    }

    pub fn is_running(&self) -> bool {
        self.opened.is_some()
    }

    pub fn has_backup(&self) -> bool {
        self.kind != BackupKind::None
    }

    /// Opens the drive as `larder up` does. Only the first start names the backup.
    pub fn start(&mut self) -> Result<()> {
        self.stop();
        let mut settings = store_settings(&self.path("data"))?;
        let mut config = BackupConfig::default();
        if self.has_backup() && !self.path("backup").exists() {
            fs::create_dir(self.path("backup")).expect("the folder is created");
            config.url = Some(self.path("backup").display().to_string());
        }
        if self.kind == BackupKind::Offloading {
            config.tuning.local_bytes = Some(1 << 30);
        }

        let opened = start::prepare(&settings, &config).and_then(|backup| {
            settings.backup = backup.map(|backup| self.with_faults(backup));
            open(settings, Some(self.trace.clone()))
        });
        match &opened {
            Ok(_) => self.story.push("start".to_owned()),
            Err(error) => self.story.push(format!("start: {}", describe(error))),
        }
        self.opened = Some(opened?);
        Ok(())
    }

    pub fn stop(&mut self) {
        if let Some(opened) = self.opened.take() {
            let closed = opened.close();
            self.story.push(format!("stop: {closed:?}"));
        }
    }

    fn with_faults(&self, mut backup: DriveBackup) -> DriveBackup {
        backup.deps.objects = Arc::new(FaultyStore {
            store: backup.deps.objects,
            disk: self.backup_disk.clone(),
        });
        let offset_ns = self.clock_offset_ns.clone();
        let now = move || Timestamp(Clock::system().now().0 + offset_ns.load(Ordering::Relaxed));
        backup.deps.now = Arc::new(now);
        backup
    }

    pub fn set_backup_connected(&self, is_connected: bool) {
        let is_unplugged = &self.backup_disk.is_unplugged;
        is_unplugged.store(!is_connected, Ordering::Relaxed);
    }

    /// Keeps the current state of the backup in the folder `snapshot`.
    pub fn snapshot_backup(&self) {
        for path in files_in(&self.path("backup")) {
            let name = path.strip_prefix(self.path("backup"));
            let copy = self.path("snapshot").join(name.expect("it is inside"));
            fs::create_dir_all(copy.parent().expect("it has a folder"))
                .and_then(|()| fs::copy(&path, &copy))
                .expect("the object is copied");
        }
    }

    /// Stores a new file. Most files are large enough to be offloaded.
    pub fn upload_random_file(&mut self, random: &mut Random) -> Result<()> {
        let name = format!("file{}", self.files.len());
        let len = match random.below(3) {
            0 => 100 + random.below(5000),
            _ => 66_000 + random.below(40_000),
        };
        let content = random.bytes(len as usize);
        self.upload(&name, &content)?;
        self.files.insert(name, content);
        Ok(())
    }

    pub fn upload(&mut self, name: &str, content: &[u8]) -> Result<()> {
        let target = WriteTarget {
            parent: NodeId::ROOT,
            name: Name::new(name)?,
            expect: Vec::new(),
            mtime: None,
            mode: 0o644,
        };
        let mut upload = self.opened().drive.upload();
        let stored = upload
            .write(content)
            .and_then(|()| upload.finish(&actor::server(), target))
            .map(drop);
        let error = stored.as_ref().err().map(describe).unwrap_or_default();
        self.story.push(format!("upload {name} {error}"));
        stored
    }

    pub fn scrub(&mut self) -> Result<ScrubResponse> {
        let opened = self.opened();
        let report = opened.scrub(None, &|_| {});
        let response = report.map(|report| ScrubResponse::new(opened, report));
        let outcome = match &response {
            Ok(scrub) => {
                let problem = scrub.problem().as_ref().map(describe);
                let bytes = [
                    scrub.repaired_bytes,
                    scrub.offloaded_bytes,
                    scrub.damaged_bytes,
                ];
                format!(
                    "{problem:?} {:?}; repaired, offloaded, damaged: {bytes:?}",
                    scrub.damaged
                )
            }
            Err(error) => describe(error),
        };
        self.story.push(format!("scrub: {outcome}"));

        if response
            .as_ref()
            .is_ok_and(|scrub| scrub.index_gaps.is_some())
        {
            self.may_lack_files = true;
        }
        response
    }

    pub fn backup(&mut self, request: BackupRequest) -> Result<Value> {
        let command = format!("backup {request:?}");
        let response = control::backup::execute(self.opened(), request, &|_| {});
        match &response {
            Ok(response) => {
                let damaged = [&response["damaged"], &response["damaged_files"]];
                self.story
                    .push(format!("{command}: {} {}", damaged[0], damaged[1]));
            }
            Err(error) => self.story.push(format!("{command}: {}", describe(error))),
        }
        response
    }

    pub fn backup_status(&self) -> BackupResponse {
        BackupResponse::read(self.opened()).expect("the drive has a backup")
    }

    /// Lets a few backup intervals pass. Failures show in the backup's status.
    pub fn run_next_check(&mut self) {
        for _ in 0..4 {
            self.clock_offset_ns
                .fetch_add(CHECK_WAIT_NS, Ordering::Relaxed);
            let (backup, _) = self.opened().backup().expect("the drive has a backup");
            if let Err(error) = backup.tick() {
                let line = format!("backup fails: {}", describe(&error));
                if self.story.last() != Some(&line) {
                    self.story.push(line);
                }
            }
        }

        if self.needs_full_check {
            let verified = self.backup(BackupRequest::Verify { quick: false });
            self.needs_full_check = verified.is_err();
        }
    }

    /// Checks that every file reads correctly, unless a message has said that it may be missing.
    pub fn assert_files_are_intact(&self) {
        let may_lack_files = self.may_lack_files || (self.has_lost_inventory && self.has_lost_log);
        for (name, content) in &self.files {
            match read(self.opened(), name) {
                Ok(Some(found)) => assert!(found == *content, "{name} has wrong content"),
                Ok(None) => assert!(may_lack_files, "{name} has vanished"),
                Err(error) => panic!("{name} cannot be read: {error}"),
            }
        }
    }

    /// Restores the backup elsewhere, and checks that it has every file that the drive can read.
    pub fn assert_restore_matches(&mut self) -> Result<()> {
        self.story.push("restore elsewhere".to_owned());
        let (_, backup) = self.opened().backup().expect("the drive has a backup");
        self.assert_matches(&backup)
    }

    /// Like [`Server::assert_restore_matches`], for the second copy.
    pub fn assert_copy_matches(&mut self) -> Result<()> {
        self.story.push("restore the copy".to_owned());
        let (_, backup) = self.opened().backup().expect("the drive has a backup");
        let mut record = backup.record.clone();
        record.url = self.path("copy").display().to_string();
        record.marker = larder_daemon::backup::copy::list(&self.path("data"))
            .remove(0)
            .disk;
        self.assert_matches(&record.connect()?)
    }

    fn assert_matches(&self, backup: &DriveBackup) -> Result<()> {
        let folder = tempfile::tempdir_in(self.scratch.path()).expect("the folder is created");
        let mut settings = store_settings(folder.path())?;
        let mode = RestoreMode::Inspect { at: None };
        restore(folder.path(), &log_deps(&settings)?, &backup.deps, mode)?;
        settings.backup = Some(backup.clone());
        let restored = open(settings, None)?;

        for (name, content) in &self.files {
            let copy = read(&restored, name).ok().flatten();
            if copy.as_ref() != Some(content) {
                assert!(copy.is_none(), "{name} is restored with wrong content");
                let own = read(self.opened(), name);
                assert!(!matches!(own, Ok(Some(_))), "the backup lacks {name}");
            }
        }
        restored.close()
    }

    /// Moves the drive to a new disk as `ddrescue` does, which leaves zeros for the bad blocks.
    pub fn replace_disk(&mut self) {
        self.stop();
        self.story.push("replace the disk".to_owned());
        self.trace.clear_faults();
        for (name, range) in std::mem::take(&mut self.bad_blocks) {
            // The segment may have been compacted.
            if let Ok(file) = File::options()
                .write(true)
                .open(self.path("data").join(name))
            {
                let zeros = vec![0; (range.end - range.start) as usize];
                file.write_all_at(&zeros, range.start)
                    .expect("the block is written");
            }
        }
    }

    /// Replaces the data directory with a restore of the backup.
    pub fn restore(&mut self) -> Result<()> {
        self.stop();
        self.story.push("restore".to_owned());
        let saved = DriveBackup::load(&self.path("data"))?.expect("the drive has a backup");
        fs::remove_dir_all(self.path("data")).expect("the old drive is removed");
        self.trace.clear_faults();
        self.bad_blocks.clear();
        self.may_lack_files = true;

        let config = BackupConfig {
            url: Some(self.path("backup").display().to_string()),
            key: Some(saved.record.key),
            may_take_over: true,
            should_salvage: true,
            ..BackupConfig::default()
        };
        let no_key = || Err(Error::internal("the key is given"));
        let settings = store_settings(&self.path("data"))?;
        start::restore(&settings, &config, None, no_key, |_| Ok(true)).map(drop)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop();
    }
}

impl FaultyStore {
    fn check_plugged_in(&self) -> Result<()> {
        if self.disk.is_unplugged.load(Ordering::Relaxed) {
            return Err(Error::unavailable("the disk is unplugged"));
        }
        Ok(())
    }
}

impl ObjectStore for FaultyStore {
    fn put(&self, name: &str, body: Bytes) -> Result<()> {
        self.check_plugged_in()?;
        if self.disk.is_full.load(Ordering::Relaxed) {
            let hint = "free up space on that disk, or run `larder backup restart`";
            return Err(Error::unavailable("the disk is full").with_hint(hint));
        }
        self.store.put(name, body)
    }

    fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>> {
        self.check_plugged_in()?;
        self.store.get(name, range)
    }

    fn delete(&self, name: &str) -> Result<()> {
        self.check_plugged_in()?;
        self.store.delete(name)
    }

    fn space(&self) -> Option<StoreSpace> {
        let size_bytes = 1 << 40;
        let is_full = self.disk.is_full.load(Ordering::Relaxed);
        Some(StoreSpace {
            free_bytes: if is_full { 0 } else { size_bytes },
            size_bytes,
        })
    }
}

fn store_settings(data: &Path) -> Result<StoreSettings> {
    Config::default().store(&GlobalOptions {
        data: Some(data.to_owned()),
        ..GlobalOptions::default()
    })
}

fn open(settings: StoreSettings, trace: Option<Arc<IoTrace>>) -> Result<OpenDrive> {
    prepare_directory(&settings.data)?;
    let log = LogSettings {
        segment_bytes: SEGMENT_BYTES,
        reserve_bytes: 0,
        ..LogSettings::default()
    };
    let deps = LogDeps {
        trace,
        ..log_deps(&settings)?
    };
    let store = match &settings.backup {
        Some(backup) => {
            LogStore::open_with_backup(&settings.data, log, &deps, backup.deps.clone(), None)?
        }
        None => LogStore::open(&settings.data, log, &deps)?,
    };
    OpenDrive::with_store(settings, store)
}

/// Returns the content of a file, or `None` if it does not exist.
fn read(opened: &OpenDrive, name: &str) -> Result<Option<Vec<u8>>> {
    let node = match opened.drive.resolve(&DrivePath::parse(name)?) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        found => found?,
    };
    let reader = opened.drive.reader(&node)?;
    let mut bytes = Vec::new();
    loop {
        let block = reader.read(bytes.len() as u64, usize::MAX)?;
        if block.is_empty() {
            return Ok(Some(bytes));
        }
        bytes.extend_from_slice(&block);
    }
}

/// Returns an error's message together with its hint.
pub fn describe(error: &Error) -> String {
    format!("{error}; {}", error.hint().unwrap_or_default())
}

/// Returns the files in and below `folder`, in order.
pub fn files_in(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        if entry.path().is_dir() {
            files.extend(files_in(&entry.path()));
        } else {
            files.push(entry.path());
        }
    }
    files.sort();
    files
}
