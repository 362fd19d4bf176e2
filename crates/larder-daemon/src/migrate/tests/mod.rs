//! Tests the migrations on real data directories. `tests/upgrade.rs` checks what users see
//! afterward.

mod directory;
mod interrupted;
mod photos;
mod scrub;
mod trash;
mod uploads;
mod users;

use crate::config::backup_record::DriveBackup;
use crate::config::options::GlobalOptions;
use crate::config::{Config, StoreSettings};
use crate::drive::open_drive::OpenDrive;
use larder_core::{NodeId, Result};
use larder_drive::Drive;
use larder_rest_api::{ProblemCode, ServerProblem};
use larder_store::catalog::entries;
use larder_store::log::backup::UnusableStore;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use tempfile::TempDir;

/// Returns a folder in memory if possible. No power is cut, so waiting for a disk proves nothing.
fn scratch() -> TempDir {
    let scratch = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
    scratch.expect("the folder is created")
}

/// Returns the data directory of the plain drive that `release` has written.
fn released_drive(release: &str) -> TempDir {
    let archive = format!("../../tests/releases/{release}.tar.gz");
    let data = scratch();
    let unpacked = Command::new("tar")
        .args(["--no-same-owner", "--strip-components=5", "-xzf"])
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join(archive))
        .arg("-C")
        .arg(data.path())
        .arg("./plain/.local/share/larder")
        .status();
    assert!(unpacked.expect("tar runs").success());
    data
}

/// Returns the settings for `data`. A backup is never contacted.
fn settings(data: &Path) -> Result<StoreSettings> {
    let options = GlobalOptions {
        data: Some(data.to_owned()),
        history_days: Some(36_500),
        ..GlobalOptions::default()
    };
    let mut settings = Config::default().store(&options)?;
    settings.backup = DriveBackup::load(data)?;
    if let Some(backup) = &mut settings.backup {
        backup.deps.objects = Arc::new(UnusableStore {
            reason: "the test has no backup".to_owned(),
            hint: String::new(),
        });
    }
    Ok(settings)
}

fn open(data: &Path) -> Result<OpenDrive> {
    OpenDrive::open(&settings(data)?)
}

fn problem(opened: &OpenDrive) -> Option<ServerProblem> {
    let mut problems = crate::health::problems(opened).into_iter();
    problems.find(|problem| problem.code == ProblemCode::NotMigrated)
}

/// Returns the content of each file in `folder`, by relative path.
fn files(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(folder).expect("the folder is listed") {
        let path = entry.expect("the folder is listed").path();
        let name = PathBuf::from(path.file_name().expect("an entry has a name"));
        if path.is_dir() {
            let inner = self::files(&path).into_iter();
            files.extend(inner.map(|(path, content)| (name.join(path), content)));
        } else if name != Path::new("reserve") {
            // `reserve` is a large file of zeros.
            files.insert(name, fs::read(&path).expect("the file is read"));
        }
    }
    files
}

/// Returns the paths of everything in a project, in order.
fn paths(drive: &Drive) -> Result<Vec<String>> {
    let mut paths = Vec::new();
    let mut pending = vec![(NodeId::ROOT, String::new())];
    while let Some((folder, prefix)) = pending.pop() {
        for entry in entries(drive.catalog(), folder) {
            let entry = entry?;
            let path = format!("{prefix}{}", entry.name);
            if entry.node.is_folder() {
                pending.push((entry.node.id, format!("{path}/")));
            }
            paths.push(path);
        }
    }
    paths.sort();
    Ok(paths)
}
