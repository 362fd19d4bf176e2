//! Tests the measurement of where a server's space went.

use larder_core::{Name, Node, NodeId, ProjectNumber, Timestamp};
use larder_drive::maintenance::{Maintenance, SpaceReport};
use larder_drive::{
    Actor, Clock, Drive, DriveDeps, DriveSettings, Frontend, ProjectSettings, WriteTarget,
};
use larder_store::catalog::Unlink;
use larder_store::log::{LogDeps, LogSettings, LogStore};
use larder_store::{Durability, KvCatalog, Op, ProjectStore, Projects};
use larder_testkit::Random;
use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;

const ROOT: NodeId = NodeId::ROOT;
/// The size of a test file. Totals are compared in this unit, which hides record headers.
const UNIT_BYTES: usize = 600 << 10;

fn open(folder: &Path) -> Maintenance {
    let random = |bytes: &mut [u8]| bytes.fill(7);
    let deps = LogDeps {
        boot_id: String::new(),
        random,
        key: None,
        trace: None,
    };
    let store = LogStore::open(folder, LogSettings::default(), &deps).expect("the store opens");
    let clock = Clock::manual(Timestamp::new(1_767_225_600, 0));
    let catalog =
        Arc::new(KvCatalog::open(store.kv(), clock.now(), (0, 0)).expect("the catalog opens"));
    let projects = Projects::open(catalog.clone(), store.clone(), store.leases().clone());
    let projects = Arc::new(projects.expect("the projects open"));
    let chunks = projects.chunks(ProjectNumber::HOME);
    let deps = DriveDeps {
        chunks,
        catalog: catalog.clone(),
        clock,
        random,
    };
    let drive = Drive::open(deps, DriveSettings::default()).expect("the drive opens");
    Maintenance {
        drive,
        store,
        catalog,
        projects,
        lock: Arc::default(),
    }
}

fn actor() -> Actor {
    Actor::new(Frontend::Dav, 0, 0, "ann")
}

fn name(text: &str) -> Name {
    Name::new(text).expect("the name is valid")
}

/// Returns one unit of incompressible content.
fn noise(seed: u64) -> Vec<u8> {
    Random::new(seed).bytes(UNIT_BYTES)
}

fn put(drive: &Arc<Drive>, parent: NodeId, text: &str, bytes: &[u8]) -> Node {
    let mut upload = drive.upload();
    upload.write(bytes).expect("the content is stored");
    let target = WriteTarget {
        parent,
        name: name(text),
        expect: Vec::new(),
        mtime: None,
        mode: 0o644,
    };
    upload.finish(&actor(), target).expect("the file is stored");
    drive
        .tree()
        .lookup(parent, &name(text))
        .expect("the file exists")
}

fn measure(jobs: &Maintenance) -> SpaceReport {
    jobs.measure_space(&HashSet::new(), &HashSet::new())
        .expect("the space is measured")
}

/// Returns the current files, old versions, deleted files and garbage, in units.
fn units(report: &SpaceReport) -> [usize; 4] {
    let used = &report.referenced;
    [
        used.current_bytes,
        used.version_bytes,
        used.deleted_bytes,
        report.garbage_bytes,
    ]
    .map(|bytes| (bytes as usize + UNIT_BYTES / 2) / UNIT_BYTES)
}

#[test]
fn each_chunk_counts_once_for_its_first_use() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let jobs = open(folder.path());
    let drive = &jobs.drive;
    let trip = drive
        .make_folder(&actor(), ROOT, name("trip"), 0o755)
        .expect("the folder is created")
        .id;
    // Content 1 is also current, and content 2 is also an old version.
    for (text, seed) in [("edited", 4), ("edited", 5), ("copy", 1), ("former", 2)] {
        put(drive, trip, text, &noise(seed));
    }
    let linked = put(drive, ROOT, "linked", &noise(6)).id;
    let link = Op::Link {
        node: linked,
        parent: trip,
        name: name("link"),
    };
    drive
        .commit(&actor(), Vec::new(), vec![link], Durability::Process)
        .expect("the link is created");
    drive
        .remove(&actor(), ROOT, &name("trip"), Unlink::Tree)
        .expect("the folder is deleted");
    for seed in [1, 2, 3] {
        put(drive, ROOT, "image", &noise(seed));
    }
    let image = put(drive, ROOT, "image", &noise(1));
    put(drive, ROOT, "compressible", &b"text".repeat(UNIT_BYTES));

    let log_bytes = jobs.store.log_bytes().expect("the log has a length");
    let report = measure(&jobs);
    assert_eq!(units(&report), [2, 2, 2, 0]);
    let [largest] = &report.referenced.largest_histories[..] else {
        panic!("{report:?}")
    };
    assert_eq!(
        (largest.path.to_string().as_str(), largest.versions),
        ("/image", 3)
    );
    assert_eq!(largest.bytes, report.referenced.version_bytes);
    assert_eq!(
        jobs.store.log_bytes().ok(),
        Some(log_bytes),
        "measuring writes nothing"
    );

    drive
        .history()
        .purge_versions(&actor(), &image)
        .expect("the versions are purged");
    let report = measure(&jobs);
    assert_eq!(
        (units(&report), report.referenced.largest_histories),
        ([2, 0, 3, 1], Vec::new())
    );
    drive
        .history()
        .purge_all_deleted(&actor(), None)
        .expect("the folder is purged");
    assert_eq!(units(&measure(&jobs)), [2, 0, 0, 4]);
}

#[test]
fn other_projects_count_until_they_are_deleted() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let jobs = open(folder.path());
    let number = ProjectNumber(7);
    let deps = DriveDeps {
        chunks: jobs.projects.chunks(number),
        catalog: jobs
            .projects
            .catalog(number, jobs.drive.now())
            .expect("the catalog opens"),
        clock: jobs.drive.clock().clone(),
        random: |bytes| bytes.fill(7),
    };
    let settings = ProjectSettings {
        history_ns: i64::MAX / 4,
        shared_quota: None,
    };
    let drive = jobs
        .drive
        .open_sibling(deps, settings)
        .expect("the drive opens");
    let work = drive
        .make_folder(&actor(), ROOT, name("work"), 0o755)
        .expect("the folder is created")
        .id;
    for seed in [1, 2, 3] {
        put(&drive, work, "plan", &noise(seed));
    }
    let report = measure(&jobs);
    assert_eq!(units(&report), [1, 2, 0, 0]);
    let largest = &report.referenced.largest_histories[0];
    assert_eq!(
        (largest.project, largest.path.to_string().as_str()),
        (number, "/work/plan")
    );

    let report = jobs
        .measure_space(&[number].into(), &HashSet::new())
        .expect("the space is measured");
    assert_eq!(
        (units(&report), report.referenced.largest_histories),
        ([0, 0, 3, 0], Vec::new())
    );
}
