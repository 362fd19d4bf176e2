//! Tests the list of problems and the resumable scrub on a real data directory, and the samples.

use super::{Samples, dismiss, problems};
use crate::config::Config;
use crate::config::options::GlobalOptions;
use crate::drive::open_drive::OpenDrive;
use larder_core::{DAY_NS, ErrorKind, Name, NodeId, Stop, Timestamp};
use larder_drive::WriteTarget;
use larder_drive::maintenance::TaskProgress;
use larder_rest_api::{ActivitySample, ProblemCode, ServerProblem};
use larder_store::catalog::{NewRecord, RecordTable, Unlink};
use larder_store::{Durability, Op};
use larder_system::actor;
use larder_testkit::Random;
use std::cell::Cell;
use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use tempfile::tempdir;

fn open(data: &Path) -> OpenDrive {
    let options = GlobalOptions {
        data: Some(data.to_owned()),
        ..GlobalOptions::default()
    };
    let settings = Config::default().store(&options);
    OpenDrive::open(&settings.expect("the settings are valid")).expect("the drive opens")
}

fn find(opened: &OpenDrive, code: ProblemCode) -> Option<ServerProblem> {
    problems(opened)
        .into_iter()
        .find(|problem| problem.code == code)
}

fn name(text: &str) -> Name {
    Name::new(text).expect("the name is valid")
}

fn put(opened: &OpenDrive, file: &str, content: &[u8]) {
    let target = WriteTarget {
        parent: NodeId::ROOT,
        name: name(file),
        expect: Vec::new(),
        mtime: None,
        mode: 0o644,
    };
    let mut upload = opened.drive.upload();
    upload.write(content).expect("the content is stored");
    upload
        .finish(&actor::server(), target)
        .expect("the file is committed");
}

/// Stores a file, damages it on the disk, and scrubs. Returns the file's content.
fn put_damaged(opened: &OpenDrive, file: &str, seed: u64) -> Vec<u8> {
    let content = Random::new(seed).bytes(50_000);
    put(opened, file, &content);

    let path = opened.data().join("segments/00000001");
    let log = fs::read(&path).expect("the log is read");
    let at = log.windows(32).position(|bytes| bytes == &content[..32]);
    let at = at.expect("random bytes are stored uncompressed");
    let segment = fs::File::options().write(true).open(&path);
    segment
        .and_then(|segment| segment.write_all_at(&[!content[0]], at as u64))
        .expect("the log is damaged");

    opened.scrub(None, &|_| {}).expect("the scrub runs");
    content
}

#[test]
fn start_times_survive_a_restart_and_unchanged_problems_write_nothing() {
    let data = tempdir().expect("the folder is created");
    let opened = open(data.path());
    let record = opened.health_record().expect("the drive is a server's");
    record.update(|state| {
        state.since.insert(ProblemCode::NoBackup, Timestamp(0));
        state.since.insert(ProblemCode::BackupLate, Timestamp(0));
    });
    drop(opened);

    let opened = open(data.path());
    let problem = find(&opened, ProblemCode::NoBackup).expect("there is no backup");
    assert_eq!(problem.since, "1970-01-01T00:00:00Z");

    // A failing backup is only noticed some time after the start.
    let record = opened.health_record().expect("the drive is a server's");
    let since =
        |current: &[ProblemCode]| record.track(current).get(&ProblemCode::BackupLate).copied();
    assert_eq!(since(&[ProblemCode::BackupLate]), Some(Timestamp(0)));
    assert_eq!(since(&[]), None);

    problems(&opened);
    let path = data.path().join("health.json");
    let file = fs::File::open(&path).expect("the file exists");
    file.set_modified(std::time::UNIX_EPOCH)
        .expect("the time is set");
    let log_bytes = opened.store.log_bytes().ok();
    problems(&opened);
    assert_eq!(fs::metadata(&path).expect("the file exists").mtime(), 0);
    assert_eq!(opened.store.log_bytes().ok(), log_bytes);
}

#[test]
fn problems_are_listed_even_if_they_cannot_be_saved() {
    let data = tempdir().expect("the folder is created");
    drop(open(data.path()));
    let path = data.path().join("health.json");
    fs::remove_file(&path).expect("the file is removed");
    fs::create_dir(&path).expect("a folder is in the way");

    let opened = open(data.path());
    put_damaged(&opened, "a", 1);
    let problem = find(&opened, ProblemCode::DiskErrors);
    assert!(problem.is_some());

    fs::remove_dir(&path).expect("the folder is removed");
    drop(opened);
    let restarted = find(&open(data.path()), ProblemCode::DiskErrors);
    assert_eq!(restarted, problem);
}

#[test]
fn disk_errors_stay_until_dismissed_and_return_with_the_next_error() {
    let data = tempdir().expect("the folder is created");
    let opened = open(data.path());
    assert_eq!(find(&opened, ProblemCode::DiskErrors), None);
    let content = put_damaged(&opened, "a", 1);
    put(&opened, "a", &content);
    drop(opened);

    let opened = open(data.path());
    let problem = find(&opened, ProblemCode::DiskErrors).expect("the errors are remembered");
    assert!(problem.sentence().contains(&*data.path().to_string_lossy()));
    dismiss(&opened, ProblemCode::DiskErrors).expect("the problem is dismissed");
    drop(opened);

    let opened = open(data.path());
    assert_eq!(find(&opened, ProblemCode::DiskErrors), None);
    put_damaged(&opened, "b", 2);
    assert!(find(&opened, ProblemCode::DiskErrors).is_some());
}

#[test]
fn damaged_files_are_a_problem_until_uploaded_again_or_purged() {
    let data = tempdir().expect("the folder is created");
    let opened = open(data.path());
    let content = put_damaged(&opened, "uploaded", 1);
    put_damaged(&opened, "purged", 2);
    let detail = || find(&opened, ProblemCode::DamagedFiles)?.detail;
    assert_eq!(detail().as_deref(), Some("2 files"));
    let dismissed = dismiss(&opened, ProblemCode::DamagedFiles);
    assert_eq!(dismissed.map_err(|e| e.kind()), Err(ErrorKind::Invalid));

    put(&opened, "uploaded", &content);
    assert_eq!(detail().as_deref(), Some("1 file"));

    opened
        .drive
        .remove(
            &actor::server(),
            NodeId::ROOT,
            &name("purged"),
            Unlink::File,
        )
        .expect("the file is deleted");
    let services = opened.services().expect("the services open");
    services
        .drives()
        .purge_deleted(&actor::server(), |_, _| {})
        .expect("the file is purged");
    opened
        .collect_garbage(false, &|_| {})
        .expect("the garbage is collected");
    assert_eq!(find(&opened, ProblemCode::DamagedFiles), None);
}

#[test]
fn gc_frees_space_but_fails_if_a_project_cannot_be_purged() -> larder_core::Result<()> {
    let data = tempdir().expect("the folder is created");
    let opened = open(data.path());
    let actor = actor::server();
    put(&opened, "film", &Random::new(1).bytes(50_000));
    let drive = &opened.drive;
    drive.remove(&actor, NodeId::ROOT, &name("film"), Unlink::File)?;
    let services = opened.services()?;
    services.drives().purge_deleted(&actor, |_, _| {})?;
    assert_ne!(opened.store.stats()?.chunks, 0);

    let damaged_project = Op::Put(Box::new(NewRecord {
        table: RecordTable::Projects,
        key: vec![0xff; 4],
        value: vec![0xff],
        indexes: Vec::new(),
        expires: None,
        manifest_root: None,
        feed_project: None,
    }));
    let ops = vec![damaged_project];
    drive.commit(&actor, Vec::new(), ops, Durability::Process)?;

    let error = opened.collect_garbage(false, &|_| {}).err();
    assert_eq!(error.map(|error| error.kind()), Some(ErrorKind::Corrupt));
    assert_eq!(opened.store.stats()?.chunks, 0);
    Ok(())
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn a_scrub_is_due_monthly_and_resumes_after_a_restart() {
    const MIB: u64 = 1 << 20;
    let data = tempdir().expect("the folder is created");
    let opened = open(data.path());
    let now = opened.drive.now();
    let is_due_in =
        |opened: &OpenDrive, days| opened.is_scrub_due(Timestamp(now.0 + days * DAY_NS));
    assert!(!is_due_in(&opened, 29) && is_due_in(&opened, 31));

    // Stop the scrub in the second segment.
    for seed in 0..10 {
        let content = Random::new(seed).bytes(32 << 20);
        put(&opened, &seed.to_string(), &content);
    }
    let stop = Stop::new();
    let stop_late = |task: TaskProgress| {
        if task.done > 280 * MIB {
            stop.set();
        }
    };
    let stopped = stop.scope(|| opened.scrub_resumably(None, &stop_late));
    assert!(stopped.is_err());
    drop(opened);

    let opened = open(data.path());
    assert!(is_due_in(&opened, 0));
    assert_eq!(find(&opened, ProblemCode::IncompleteScrub), None);
    let read_bytes = Cell::new(0);
    let resumed = opened.scrub_resumably(None, &|task| read_bytes.set(task.done));
    resumed.expect("the scrub runs");
    assert!((32 * MIB..70 * MIB).contains(&read_bytes.get()));

    let record = opened.health_record().expect("the drive is a server's");
    let summary = record.refresh().last_scrub.expect("the scrub is recorded");
    assert!(summary.is_complete && summary.checked_bytes > 300 * MIB);
    assert!(!is_due_in(&opened, 29) && is_due_in(&opened, 31));
}

#[test]
fn each_sample_covers_only_its_own_period() {
    let totals = |n: u64| ActivitySample {
        requests: n * n,
        used_bytes: n,
        ..ActivitySample::default()
    };
    let mut samples = Samples::default();
    (1..200).for_each(|n| samples.complete_period(totals(n)));
    let all_samples = samples.with_current(totals(200));
    let actual: Vec<_> = all_samples
        .iter()
        .map(|sample| (sample.requests, sample.used_bytes))
        .collect();
    assert_eq!(
        actual,
        (105..=200).map(|n| (2 * n - 1, n)).collect::<Vec<_>>()
    );
}
