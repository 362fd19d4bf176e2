//! Garbage collection keeps what has arrived of an upload, and deletes what is left of a cancelled one.

use super::{PIECE, read, send_piece, start, upload_of};
use crate::support::{add_project, random, users};
use larder_core::{ChunkId, ProjectNumber, Timestamp};
use larder_drive::maintenance::Maintenance;
use larder_drive::{Clock, Drive, DriveParts, DriveSettings};
use larder_store::log::{self, LogStore};
use larder_store::{ChunkStore, KvCatalog, ProjectStore, Projects};
use larder_team::{Team, TeamParts, TeamSettings};
use larder_testkit::Random;
use std::path::Path;
use std::sync::Arc;

/// Opens a team whose projects are on disk.
fn open(folder: &Path) -> (Arc<Team>, Maintenance) {
    let parts = log::LogParts { boot_id: String::new(), random, key: None, trace: None };
    let store = LogStore::open(folder, log::LogSettings::default(), &parts).expect("the store opens");
    let clock = Clock::manual(Timestamp::new(1_767_225_600, 0));
    let catalog = KvCatalog::open(store.kv(), clock.now(), (0, 0)).expect("the catalog opens");
    let catalog = Arc::new(catalog);
    let projects = Projects::open(catalog.clone(), store.clone(), store.leases().clone());
    let projects = Arc::new(projects.expect("the projects open"));
    let chunks = projects.chunks(ProjectNumber::HOME);
    let parts = DriveParts { chunks, catalog: catalog.clone(), clock: clock.clone(), random };
    let home = Drive::open(parts, DriveSettings::default()).expect("the drive opens");
    let parts = TeamParts { store: projects.clone(), home: home.clone(), clock, random };
    let team = Team::open(parts, TeamSettings::default()).expect("the team opens");
    (team, Maintenance { drive: home, store, catalog, projects, lock: Arc::default() })
}

#[test]
fn garbage_collection_keeps_received_pieces() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let (team, jobs) = open(folder.path());
    let [ann] = users(&team, ["ann"]);
    add_project(&team, &ann, "work");
    let collect = || jobs.collect(false, &|_| ()).expect("the garbage is collected");
    let is_stored = |id| jobs.store.missing(&[id]).expect("the index answers").is_empty();

    let file = Random::new(6).bytes(PIECE + 7);
    let id = start(&team, &ann, &upload_of("a.bin", &file)).expect("she may").id();
    send_piece(&team, &ann, &id, 0, &file).expect("the piece is stored");
    collect();
    send_piece(&team, &ann, &id, 1, &file).expect("the piece is stored");
    collect();
    team.uploads().finish(&ann, &id).expect("the chunks are there");
    collect();
    assert!(read(&team, &ann, "a.bin") == (file, 1));

    let garbage = ChunkId::from_body(b"hello");
    let id = start(&team, &ann, &upload_of("b.txt", b"hello")).expect("she may").id();
    send_piece(&team, &ann, &id, 0, b"hello").expect("the piece is stored");
    collect();
    assert!(is_stored(garbage));
    team.uploads().cancel(&ann, &id).expect("it is hers");
    collect();
    assert!(!is_stored(garbage));
}
