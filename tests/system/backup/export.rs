//! Tests `larder export`.

use super::faults::damage;
use super::{KEY, TIMEOUT_SECS, put};
use crate::support::disk::text;
use crate::support::server::TestEnv;
use crate::support::world::MIB;
use crate::support::{missing_requirement, process, skip};
use larder_testkit::Random;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

#[test]
fn read_only_data_directory_is_exported_with_attributes_and_links() -> std::io::Result<()> {
    if let Some(reason) = missing_requirement(true, &["unshare"]) {
        skip(&reason);
        return Ok(());
    }
    let home = TestEnv::new();
    let [data, mount, target] = [home.data_dir(), home.path("mount"), home.path("target")];
    fs::create_dir(&mount)?;
    home.run(&["up", "--daemon", "--listen", "127.0.0.1:0", text(&mount)], TIMEOUT_SECS).ok();
    let film = Random::seeded().bytes(3 * MIB);
    let modified = UNIX_EPOCH + Duration::new(1_500_000_000, 25);
    fs::create_dir_all(mount.join("a/empty"))?;
    fs::write(mount.join("a/film"), &film)?;
    fs::set_permissions(mount.join("a/film"), Permissions::from_mode(0o750))?;
    fs::hard_link(mount.join("a/film"), mount.join("again"))?;
    symlink("a/film", mount.join("link"))?;
    File::create(mount.join("sparse"))?.set_len(64 << 20)?;
    for name in ["a/film", "a"] {
        File::open(mount.join(name))?.set_modified(modified)?;
    }
    let busy = home.run(&["export", text(&data), text(&target)], TIMEOUT_SECS);
    home.run(&["stop"], TIMEOUT_SECS).ok();
    assert!(busy.code() > 0 && busy.stderr.contains("stop the server"), "{busy}");

    let larder = home.command(&[]);
    let script = r#"mount --bind -o ro "$1" "$1" && "$0" export "$1" "$2""#;
    let mut export = Command::new("unshare");
    export.args(["--map-root-user", "--mount", "sh", "-c", script]).arg(larder.get_program());
    process::start(export.args([&data, &target])).finish(TIMEOUT_SECS).ok();

    assert_eq!(fs::read_dir(&target)?.count(), 1, "there is one project, and no leftovers");
    let project = target.join("home");
    let metadata = |name: &str| fs::metadata(project.join(name));
    assert!(fs::read(project.join("a/film"))? == film);
    assert_eq!(metadata("a/film")?.mode() & 0o7777, 0o750);
    assert_eq!([metadata("a/film")?.modified()?, metadata("a")?.modified()?], [modified; 2]);
    assert_eq!(metadata("again")?.ino(), metadata("a/film")?.ino());
    assert_eq!(fs::read_link(project.join("link"))?, Path::new("a/film"));
    assert_eq!((metadata("sparse")?.len(), metadata("sparse")?.blocks()), (64 << 20, 0));
    assert!(metadata("a/empty")?.is_dir());
    Ok(())
}

#[test]
fn export_continues_past_damage_and_lists_it() -> std::io::Result<()> {
    let home = TestEnv::new();
    let film = Random::seeded().bytes(MIB);
    let server = home.start();
    put(&mut server.client(), "film", &film);
    home.json(&["project", "add", "photos", "--owner", "admin"], TIMEOUT_SECS);
    server.client().ok("PUT", "/dav/photos/cat", &[], b"a cat");
    server.kill();
    damage(&home, &film[1000..1032]);
    fs::remove_dir_all(home.data_dir().join("index"))?;

    let target = home.path("target");
    let exported = home.run(&["export", text(&home.data_dir()), text(&target)], TIMEOUT_SECS);
    assert!(exported.code() == 1 && exported.stdout.contains("home/film: "), "{exported}");
    assert!(!target.join("home/film").exists());
    assert_eq!(fs::read(target.join("photos/cat"))?, b"a cat");
    Ok(())
}

#[test]
fn encrypted_drive_is_exported_only_with_its_key() -> std::io::Result<()> {
    let keys = TestEnv::new();
    let [key, target] = ["key", "target"].map(|name| keys.path(name));
    fs::write(&key, KEY)?;
    fs::set_permissions(&key, Permissions::from_mode(0o600))?;
    let home = TestEnv::new().with_args(&["--encryption-key", text(&key)]);
    let server = home.start();
    put(&mut server.client(), "letter", b"secret");
    server.stop();

    let data = home.data_dir();
    let export = ["export", text(&data), text(&target)];
    let rejected = keys.run(&export, TIMEOUT_SECS);
    assert!(rejected.code() > 0 && rejected.stderr.contains("encryption key"), "{rejected}");
    keys.run(&[&export[..], &["--encryption-key", text(&key)]].concat(), TIMEOUT_SECS).ok();
    assert_eq!(fs::read(target.join("home/letter"))?, b"secret");
    Ok(())
}
