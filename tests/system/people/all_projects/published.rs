//! Tests that a published file never gets its content from another project's part of the cache.

use super::{TIMEOUT_SECS, Team};
use crate::support::server::TestEnv;
use crate::support::world::{publish, run_folders};
use crate::support::{eventually, process};
use larder_store::catalog::RawTable;
use larder_store::catalog::record_keys::settings::MIGRATIONS;
use larder_store::log::{LogDeps, LogSettings, LogStore};
use larder_store::{Catalog, Commit, Durability, KvCatalog, Op};
use larder_testkit::Random;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::path::Path;
use std::process::Command;

/// To Anna's device, a host that is away looks like a member who has only the hashes of her file.
#[test]
fn a_published_file_with_the_hashes_of_a_private_one_needs_its_host() {
    let Some(mut team) = Team::start() else {
        return;
    };
    team.device = team.device.with_args(&["--reader-deadline", "1"]);
    let letter = Random::seeded().bytes(1 << 20);
    let host = TestEnv::new();
    host.log_in(team.server.address());
    let folder = host.path("footage");
    fs::create_dir(&folder).expect("the folder is created");
    for name in ["claim", "moved"] {
        fs::write(folder.join(name), &letter).expect("the file is written");
    }
    let publisher = publish(&host, &folder);

    let mounted = team.mount();
    let [claim, moved] = ["home/shared/claim", "home/shared/moved"].map(|path| team.file(path));
    assert!(eventually(|| claim.exists() && moved.exists()));
    drop(publisher);
    fs::write(team.file("private/letter"), &letter).expect("the file is written");

    assert!(fs::read(&claim).is_err());
    let mut copy = Command::new("cp");
    copy.arg(&claim).arg(team.file("home/copy"));
    process::run(&mut copy, TIMEOUT_SECS);
    let append = OpenOptions::new().append(true).open(&claim);
    assert!(append.and_then(|mut file| file.write_all(b"!")).is_err());

    // A rename brings back a file that has been deleted meanwhile.
    team.run(&["pause"]).ok();
    fs::rename(&moved, team.file("home/renamed")).expect("the file is renamed");
    team.owner()
        .ok("DELETE", "/dav/home/shared/moved", &[], b"");
    team.run(&["resume"]).ok();
    team.run(&["push", "--wait", &team.dir()]);
    for name in ["copy", "renamed", "shared/claim"] {
        let response = team
            .owner()
            .send("GET", &format!("/dav/home/{name}"), &[], b"");
        let body = response.map(|response| response.body).unwrap_or_default();
        assert!(!body.starts_with(&letter[..100]), "{name}");
    }

    // A host that does have the content proves it once, and a pin then works offline.
    let publisher = run_folders(&mut host.command(&[]));
    let pinned = claim.display().to_string();
    team.run(&["pin", "--wait", &pinned]).ok();
    drop(publisher);
    team.run(&["pause"]).ok();
    assert!(fs::read(&claim).expect("the file is read") == letter);

    mounted.stop();
    team.shut_down();
}

/// Without its record of migrations, the cache is like one in which 0.1.0 has filled a published file
/// from the chunks of another project.
#[test]
fn an_upgrade_keeps_the_content_that_a_published_file_has_in_the_cache() {
    let Some(mut team) = Team::start() else {
        return;
    };
    team.device = team.device.with_args(&["--reader-deadline", "1"]);
    let mut random = Random::seeded();
    let [film, letter] = [(); 2].map(|()| random.bytes(1 << 20));
    let host = TestEnv::new();
    host.log_in(team.server.address());
    let folder = host.path("footage");
    fs::create_dir(&folder).expect("the folder is created");
    fs::write(folder.join("film"), &film).expect("the file is written");
    let publisher = publish(&host, &folder);

    let mounted = team.mount();
    let [earlier, later] = ["home/shared/film", "home/shared/claim"].map(|path| team.file(path));
    assert!(eventually(|| earlier.exists()));
    drop(publisher);
    fs::write(team.file("private/film"), &film).expect("the file is written");
    fs::write(team.file("private/letter"), &letter).expect("the file is written");
    assert!(fs::read(&earlier).is_err());
    mounted.stop();
    forget_migrations(&team.device.data_dir()).expect("the record is removed");

    let mounted = team.mount();
    assert!(fs::read(&earlier).expect("the file is read") == film);
    let append = OpenOptions::new().append(true).open(&earlier);
    let appended = append.and_then(|mut file| file.write_all(b"!"));
    appended.expect("the file is edited");
    team.run(&["push", "--wait", &team.dir()]).ok();
    let sent = team.owner().ok("GET", "/dav/home/shared/film", &[], b"");
    assert!(sent.body == [&film[..], b"!"].concat());

    // The migration does not run again for a file that is published afterward.
    fs::write(folder.join("claim"), &letter).expect("the file is written");
    let publisher = run_folders(&mut host.command(&[]));
    assert!(eventually(|| later.exists()));
    drop(publisher);
    mounted.stop();
    let mounted = team.mount();
    assert!(fs::read(&later).is_err());

    mounted.stop();
    team.shut_down();
}

fn forget_migrations(data: &Path) -> larder_core::Result<()> {
    let deps = LogDeps {
        boot_id: String::new(),
        random: larder_system::random::fill,
        key: None,
        trace: None,
    };
    let store = LogStore::open(data, LogSettings::default(), &deps)?;
    let now = larder_drive::Clock::system().now();
    let forget = Op::SetRecord {
        table: RawTable::Settings,
        key: MIGRATIONS.to_vec(),
        value: None,
    };
    let catalog = KvCatalog::open(store.kv(), now, (0, 0))?;
    catalog.commit(Commit::new(now, vec![forget], Durability::Power))?;
    store.close()
}
