//! Tests that garbage collection keeps the received parts of an upload, and deletes the parts of a
//! canceled upload.

use super::{PART_BYTES, read, send_part, start, upload_spec};
use crate::support::{add_project, random, users};
use larder_core::{ChunkId, ProjectNumber, Timestamp};
use larder_drive::maintenance::Maintenance;
use larder_drive::{Clock, Drive, DriveDeps, DriveSettings};
use larder_services::{Services, ServicesDeps, ServicesSettings};
use larder_store::log::{self, LogStore};
use larder_store::{ChunkStore, KvCatalog, ProjectStore, Projects};
use larder_testkit::Random;
use std::path::Path;
use std::sync::Arc;

/// Opens services whose projects are stored on disk.
fn open(folder: &Path) -> (Arc<Services>, Maintenance) {
    let deps = log::LogDeps {
        boot_id: String::new(),
        random,
        key: None,
        trace: None,
    };
    let store =
        LogStore::open(folder, log::LogSettings::default(), &deps).expect("the store opens");
    let clock = Clock::manual(Timestamp::new(1_767_225_600, 0));
    let catalog = KvCatalog::open(store.kv(), clock.now(), (0, 0)).expect("the catalog opens");
    let catalog = Arc::new(catalog);
    let projects = Projects::open(catalog.clone(), store.clone(), store.leases().clone());
    let projects = Arc::new(projects.expect("the projects open"));
    let chunks = projects.chunks(ProjectNumber::HOME);
    let deps = DriveDeps {
        chunks,
        catalog: catalog.clone(),
        clock: clock.clone(),
        random,
    };
    let home = Drive::open(deps, DriveSettings::default()).expect("the drive opens");
    let deps = ServicesDeps {
        store: projects.clone(),
        home: home.clone(),
        clock,
        random,
    };
    let services = Services::open(deps, ServicesSettings::default()).expect("the services open");
    (
        services,
        Maintenance {
            drive: home,
            store,
            catalog,
            projects,
            lock: Arc::default(),
        },
    )
}

#[test]
fn garbage_collection_keeps_received_parts() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let (services, jobs) = open(folder.path());
    let [ann] = users(&services, ["ann"]);
    add_project(&services, &ann, "work");
    let collect = || {
        jobs.collect_garbage(false, &|_| ())
            .expect("the garbage is collected")
    };
    let is_stored = |id| {
        jobs.store
            .missing(&[id])
            .expect("the index lookup succeeds")
            .is_empty()
    };

    let file = Random::new(6).bytes(PART_BYTES + 7);
    let id = start(&services, &ann, &upload_spec("a.bin", &file))
        .expect("she has access")
        .id();
    send_part(&services, &ann, &id, 0, &file).expect("the part is stored");
    collect();
    send_part(&services, &ann, &id, 1, &file).expect("the part is stored");
    collect();
    services
        .uploads()
        .finish(&ann, &id)
        .expect("the chunks are there");
    collect();
    assert!(read(&services, &ann, "a.bin") == (file, 1));

    let garbage = ChunkId::from_body(b"hello");
    let id = start(&services, &ann, &upload_spec("b.txt", b"hello"))
        .expect("she has access")
        .id();
    send_part(&services, &ann, &id, 0, b"hello").expect("the part is stored");
    collect();
    assert!(is_stored(garbage));
    services.uploads().cancel(&ann, &id).expect("it is hers");
    collect();
    assert!(!is_stored(garbage));
}
