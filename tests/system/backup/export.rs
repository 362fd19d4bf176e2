//! Tests `larder export`, and compares it with `examples/export.py` and
//! `examples/unpack-backup.py`.

use super::faults::damage;
use super::{KEY, TIMEOUT_SECS, backup, backup_env, put};
use crate::support::disk::text;
use crate::support::export::{example_script, export_with_both, exported_state};
use crate::support::server::{Server, TestEnv};
use crate::support::world::{MIB, publish};
use crate::support::{eventually, is_root, missing_requirement, process, skip};
use larder_core::Timestamp;
use larder_store::catalog::{CatalogRecords, NewRecord, RecordRange, RecordScan, RecordTable};
use larder_store::log::{LogDeps, LogSettings, LogStore};
use larder_store::{Catalog, Commit, Durability, KvCatalog, Op};
use larder_testkit::Random;
use serde_json::{Value, json};
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink};
use std::os::unix::process::CommandExt;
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
    home.run(
        &["up", "--daemon", "--listen", "127.0.0.1:0", text(&mount)],
        TIMEOUT_SECS,
    )
    .ok();
    let mount = mount.join("home");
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
    assert!(
        busy.code() > 0 && busy.stderr.contains("stop the server"),
        "{busy}"
    );

    let larder = home.command(&[]);
    let script = r#"mount --bind -o ro "$1" "$1" && "$0" export "$1" "$2""#;
    let mut export = Command::new("unshare");
    export
        .args(["--map-root-user", "--mount", "sh", "-c", script])
        .arg(larder.get_program());
    process::start(export.args([&data, &target]))
        .finish(TIMEOUT_SECS)
        .ok();

    assert_eq!(
        fs::read_dir(&target)?.count(),
        2,
        "there are two projects, and no leftovers"
    );
    let project = target.join("home");
    let metadata = |name: &str| fs::metadata(project.join(name));
    assert!(fs::read(project.join("a/film"))? == film);
    assert_eq!(metadata("a/film")?.mode() & 0o7777, 0o750);
    assert_eq!(
        [metadata("a/film")?.modified()?, metadata("a")?.modified()?],
        [modified; 2]
    );
    assert_eq!(metadata("again")?.ino(), metadata("a/film")?.ino());
    assert_eq!(fs::read_link(project.join("link"))?, Path::new("a/film"));
    assert_eq!(
        (metadata("sparse")?.len(), metadata("sparse")?.blocks()),
        (64 << 20, 0)
    );
    assert!(metadata("a/empty")?.is_dir());
    Ok(())
}

#[test]
fn sparse_file_stays_sparse_when_it_is_moved_in_and_exported() -> std::io::Result<()> {
    let home = TestEnv::new();
    let [source, target] = ["disk.img", "target"].map(|name| home.path(name));
    let image = File::create(&source)?;
    image.write_all_at(b"start", 0)?;
    image.write_all_at(b"middle", 20 << 20)?;
    image.set_len(40 << 20)?;
    drop(image);
    let content = fs::read(&source)?;

    // The move finds the copy on the server, and must recognize it as the same file.
    let server = home.start();
    home.run(&["copy", text(&source), "home"], TIMEOUT_SECS)
        .ok();
    home.run(&["copy", "--move", text(&source), "home"], TIMEOUT_SECS)
        .ok();
    assert!(!source.exists());
    server.stop();

    home.run(
        &["export", text(&home.data_dir()), text(&target)],
        TIMEOUT_SECS,
    )
    .ok();
    let exported = target.join("home/disk.img");
    assert!(fs::read(&exported)? == content);
    let stored_bytes = fs::metadata(&exported)?.blocks() * 512;
    assert!(stored_bytes <= 4 << 20, "{stored_bytes} bytes");
    Ok(())
}

#[test]
fn existing_target_is_made_private() -> std::io::Result<()> {
    let home = TestEnv::new();
    home.start().stop();
    for name in ["by-larder", "by-script"] {
        fs::create_dir(home.path(name))?;
        fs::set_permissions(home.path(name), Permissions::from_mode(0o755))?;
    }

    for (target, output) in export_with_both(&home, None) {
        output.ok();
        assert_eq!(fs::metadata(&target)?.mode() & 0o777, 0o700, "{target:?}");
    }
    Ok(())
}

#[test]
fn export_continues_past_damage_and_lists_it() -> std::io::Result<()> {
    let home = TestEnv::new();
    let film = Random::seeded().bytes(MIB);
    let server = home.start();
    put(&mut server.client(), "film", &film);
    home.json(
        &["project", "add", "photos", "--owner", "admin"],
        TIMEOUT_SECS,
    );
    server.client().ok("PUT", "/dav/photos/cat", &[], b"a cat");
    server.kill();
    damage(&home, &film[1000..1032]);
    fs::remove_dir_all(home.data_dir().join("index"))?;

    let exports = export_with_both(&home, None);
    for (target, output) in &exports {
        assert!(
            output.code() == 1 && !target.join("home/film").exists(),
            "{output}"
        );
    }
    // The script cannot rule out a power loss, so it stops at damage after the checkpoint.
    let (target, exported) = &exports[0];
    assert!(
        exported.code() == 1 && exported.stdout.contains("home/film: "),
        "{exported}"
    );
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
    assert!(
        rejected.code() > 0 && rejected.stderr.contains("encryption key"),
        "{rejected}"
    );
    keys.run(
        &[&export[..], &["--encryption-key", text(&key)]].concat(),
        TIMEOUT_SECS,
    )
    .ok();
    assert_eq!(fs::read(target.join("home/letter"))?, b"secret");
    Ok(())
}

/// Writes files that use every part of the format.
fn write_varied_tree(root: &Path) -> std::io::Result<()> {
    let mut random = Random::seeded();
    fs::create_dir_all(root.join("a/b/empty"))?;
    fs::write(root.join("a/film"), random.bytes(MIB))?;
    fs::write(root.join("a/text"), "compressible ".repeat(50_000))?;
    fs::write(root.join(OsStr::from_bytes(b"not \xff UTF-8\n")), b"")?;
    fs::hard_link(root.join("a/film"), root.join("again"))?;
    symlink("../nowhere", root.join("a/link"))?;
    // This file has so many chunks and holes that its manifest needs a page.
    let sparse = File::create(root.join("sparse"))?;
    for number in 0..40 {
        sparse.write_all_at(&random.bytes(100), number << 20)?;
    }
    sparse.set_len(41 << 20)?;
    sparse.sync_all()?;
    fs::set_permissions(root.join("a/b"), Permissions::from_mode(0o710))?;
    File::open(root.join("a/text"))?.set_modified(UNIX_EPOCH - Duration::from_secs(1000))
}

/// Makes the next start recover as if from a power loss, after which the log continues in a new
/// segment.
fn crash_and_end_segment(env: &TestEnv, server: Server) -> std::io::Result<()> {
    server.kill();
    fs::write(env.data_dir().join("sync-failed"), b"")
}

#[test]
fn both_exporters_match_the_mount_after_compaction_and_a_kill() -> std::io::Result<()> {
    if let Some(reason) = missing_requirement(true, &[]) {
        skip(&reason);
        return Ok(());
    }
    for is_encrypted in [false, true] {
        let (clock, mut home) = TestEnv::new()
            .with_config("history-days = 0")
            .with_mount(TIMEOUT_SECS)
            .with_clock();
        let key = is_encrypted.then(|| home.path("key"));
        if let Some(key) = &key {
            fs::write(key, KEY)?;
            fs::set_permissions(key, Permissions::from_mode(0o600))?;
            home = home.with_args(&["--encryption-key", text(key)]);
        }
        let mount = home.project_root();
        let server = home.start();
        write_varied_tree(&mount)?;
        put(
            &mut server.client(),
            "garbage",
            &Random::new(77).bytes(6 * MIB),
        );
        fs::remove_file(mount.join("garbage"))?;
        crash_and_end_segment(&home, server)?;

        let server = home.start();
        clock.outlast_shortest_history();
        home.json(&["admin", "gc", "--accept-clock"], TIMEOUT_SECS);
        assert!(
            !home.data_dir().join("segments/00000001").exists(),
            "the segment is compacted"
        );
        fs::rename(mount.join("a/b"), mount.join("moved"))?;
        fs::create_dir(mount.join("deleted"))?;
        fs::write(mount.join("deleted/file"), b"in the history")?;
        server.client().ok("DELETE", "/dav/home/deleted", &[], b"");
        put(&mut server.client(), "last", b"after the checkpoint");
        server.kill();

        let exports = export_with_both(&home, key.as_deref());
        let server = home.start();
        let expected = exported_state(&mount);
        server.stop();
        assert_eq!(expected.len(), 10);
        for (target, output) in exports {
            output.ok();
            assert_eq!(
                exported_state(&target.join("home")),
                expected,
                "{}",
                target.display()
            );
        }
    }
    Ok(())
}

#[test]
fn projects_with_the_same_name_are_all_exported_from_the_segments_alone() -> std::io::Result<()> {
    let home = TestEnv::new();
    let server = home.start();
    for name in ["deleted", "photos"] {
        home.json(&["project", "add", name, "--owner", "admin"], TIMEOUT_SECS);
        server
            .client()
            .ok("PUT", &format!("/dav/{name}/cat"), &[], b"a cat");
    }
    home.json(&["project", "remove", "deleted"], TIMEOUT_SECS);
    for user in ["ann", "bob"] {
        home.json(&["user", "add", user], TIMEOUT_SECS);
        home.json(&["project", "add", "photos", "--owner", user], TIMEOUT_SECS);
    }
    server.stop();
    let copy = TestEnv::new();
    fs::create_dir_all(copy.data_dir())?;
    fs::rename(
        home.data_dir().join("segments"),
        copy.data_dir().join("segments"),
    )?;

    for (target, output) in export_with_both(&copy, None) {
        output.ok();
        let paths: Vec<_> = exported_state(&target).into_keys().collect();
        let count = |prefix: &str| {
            paths
                .iter()
                .filter(|path| text(path).starts_with(prefix))
                .count()
        };
        assert_eq!([count("photos ("), count("deleted")], [2, 0], "{paths:?}");
        assert_eq!(fs::read(target.join("photos/cat"))?, b"a cat");
    }
    Ok(())
}

#[test]
fn files_are_rescued_when_their_folder_and_project_are_lost() -> std::io::Result<()> {
    let home = TestEnv::new();
    let server = home.start();
    home.json(
        &["project", "add", "photos", "--owner", "admin"],
        TIMEOUT_SECS,
    );
    for folder in ["2019", "2019/may"] {
        server
            .client()
            .ok("MKCOL", &format!("/dav/photos/{folder}"), &[], b"");
    }
    crash_and_end_segment(&home, server)?;
    let server = home.start();
    for name in ["cat", "deleted"] {
        server.client().ok(
            "PUT",
            &format!("/dav/photos/2019/may/{name}"),
            &[],
            b"a cat",
        );
    }
    server
        .client()
        .ok("DELETE", "/dav/photos/2019/may/deleted", &[], b"");
    put(&mut server.client(), "letter", b"in its place");
    server.stop();
    fs::remove_file(home.data_dir().join("segments/00000001"))?;

    let exports = export_with_both(&home, None);
    for (target, output) in &exports {
        assert_eq!(output.code(), 1, "{output}");
        assert_eq!(fs::read(target.join("home/letter"))?, b"in its place");
    }
    let (target, output) = &exports[0];
    assert!(output.stdout.contains("1 file into lost+found"), "{output}");
    assert_eq!(
        fs::read(target.join("project (2)/lost+found/2/may/cat"))?,
        b"a cat"
    );
    Ok(())
}

#[test]
fn content_that_is_stored_elsewhere_is_listed() -> std::io::Result<()> {
    let host = TestEnv::new();
    let [disk, folder] = ["usb", "footage"].map(|name| host.path(name));
    let mut random = Random::seeded();
    fs::create_dir(&folder)?;
    fs::write(folder.join("clip"), random.bytes(MIB))?;
    let home = backup_env(&["--backup", text(&disk), "--backup-local-size", "64MiB"])
        .with_config(&format!("show = {:?}", [text(&folder)]));
    let server = home.start();
    backup(&home, "run");
    put(&mut server.client(), "film", &random.bytes(10 * MIB));
    backup(&home, "run");
    assert!(backup(&home, "offload")["offloaded_bytes"].as_u64() > Some(4 << 20));
    host.log_in(server.address());
    let publisher = publish(&host, &folder);
    let exists = |path: &str| {
        server
            .client()
            .send("PROPFIND", path, &[("Depth", "0")], b"")
            .is_ok_and(|response| response.status == 207)
    };
    assert!(eventually(
        || exists("/dav/home/shared/clip") && exists("/dav/footage/clip")
    ));
    drop(publisher);
    put(&mut server.client(), "letter", b"on the disk");
    server.kill();

    for (target, output) in export_with_both(&home, None) {
        let listed = format!("{}{}", output.stdout, output.stderr);
        let is_listed =
            ["home/film: ", "home/shared/clip: ", "footage"].map(|path| listed.contains(path));
        assert_eq!((output.code(), is_listed), (1, [true; 3]), "{output}");
        assert!(!target.join("home/film").exists());
        assert_eq!(fs::read(target.join("home/letter"))?, b"on the disk");
    }
    // After a reboot, offloaded chunks must not be mistaken for a torn end of the log.
    let deps = LogDeps {
        boot_id: "later".into(),
        random: |bytes| bytes.fill(7),
        key: None,
        trace: None,
    };
    let store = LogStore::open_read_only(&home.data_dir(), &home.path("scratch"), &deps)
        .expect("the store opens");
    store
        .check_complete()
        .and_then(|()| store.close())
        .expect("nothing is lost");
    Ok(())
}

#[test]
fn a_backup_is_exported_without_larder() -> std::io::Result<()> {
    let Some(mut unpack) = example_script("unpack-backup.py") else {
        return Ok(());
    };
    let rescuer = TestEnv::new();
    let [disk, key] = ["usb", "key"].map(|name| rescuer.path(name));
    fs::write(&key, KEY)?;
    let home = backup_env(&["--backup", text(&disk)]);
    let mut random = Random::seeded();
    let mut files = Vec::new();
    // Each start begins an epoch. The large file needs a new manifest, and the small files go into
    // deltas.
    for epoch in 0..2 {
        let server = home.start();
        for size in [2 * MIB, 10, 20] {
            let (name, content) = (format!("{epoch}-{size}"), random.bytes(size));
            put(&mut server.client(), &name, &content);
            backup(&home, "run");
            files.push((name, content));
        }
        crash_and_end_segment(&home, server)?;
    }

    process::run(
        unpack
            .args([disk, rescuer.data_dir()])
            .arg("--key")
            .arg(key),
        TIMEOUT_SECS,
    )
    .ok();
    for (target, output) in export_with_both(&rescuer, None) {
        output.ok();
        for (name, content) in &files {
            assert!(
                fs::read(target.join("home").join(name))? == *content,
                "{name}"
            );
        }
    }
    Ok(())
}

#[test]
fn unprivileged_user_needs_only_read_access() -> std::io::Result<()> {
    if !is_root() {
        skip("changing the user requires root");
        return Ok(());
    }
    let home = TestEnv::new();
    let server = home.start();
    put(&mut server.client(), "letter", b"readable");
    server.kill();
    let [data, target] = [home.data_dir(), home.path("target")];
    let mut export = Command::new(home.copy_binary());
    fs::set_permissions(home.path(""), Permissions::from_mode(0o777))?;
    export
        .arg("export")
        .args([&data, &target])
        .env_clear()
        .env("TMPDIR", "/absent")
        .uid(65_534)
        .gid(65_534);
    let denied = process::run(&mut export, TIMEOUT_SECS);
    assert!(
        denied.code() > 0 && denied.stderr.contains("sudo"),
        "{denied}"
    );

    process::ok("chmod", &["-R", "o+rX", text(&data)], TIMEOUT_SECS);
    process::run(&mut export, TIMEOUT_SECS).ok();
    assert_eq!(fs::read(target.join("home/letter"))?, b"readable");
    Ok(())
}

#[test]
fn interrupted_split_is_exported_once_it_has_deleted_the_folder() -> larder_core::Result<()> {
    for has_marker in [false, true] {
        let home = TestEnv::new();
        let server = home.start();
        let mut client = server.client();
        client.ok("MKCOL", "/dav/home/trip", &[], b"");
        put(&mut client, "trip/plan", b"north");
        let headers = [("Content-Type", "application/json")];
        client.ok(
            "POST",
            "/api/projects/home/split",
            &headers,
            br#"{"path":"trip"}"#,
        );
        drop(client);
        server.stop();

        // Hide the project again, as it is before the last step of a split.
        let deps = LogDeps {
            boot_id: "later".into(),
            random: |bytes| bytes.fill(7),
            key: None,
            trace: None,
        };
        let store = LogStore::open(&home.data_dir(), LogSettings::default(), &deps)?;
        let catalog = KvCatalog::open(store.kv(), Timestamp(1), (0, 0))?;
        let scan = RecordScan {
            table: RecordTable::Projects,
            index: None,
            range: RecordRange::All,
        };
        let (_, record) = catalog
            .versioned_records_page(&scan, None, 9)?
            .pop()
            .expect("there are projects");
        let mut project: Value = serde_json::from_slice(&record.value).expect("the record is JSON");
        project["split_from"] = json!({ "project": 0, "folder": 2 });

        let put_op = |table, key, value: &Value| {
            Op::Put(Box::new(NewRecord {
                table,
                key,
                value: value.to_string().into_bytes(),
                indexes: Vec::new(),
                expires: None,
                manifest_root: None,
                feed_project: None,
            }))
        };
        let mut ops = vec![put_op(RecordTable::Projects, record.key, &project)];
        if has_marker {
            let key = format!("split/{}", project["number"]).into_bytes();
            ops.push(put_op(RecordTable::Guards, key, &json!({})));
        }
        catalog.commit(Commit {
            at: Timestamp(1),
            op_id: None,
            preconditions: Vec::new(),
            ops,
            durability: Durability::Power,
        })?;
        store.close()?;
        drop((catalog, store));

        for (target, output) in export_with_both(&home, None) {
            output.ok();
            assert_eq!(target.join("trip/plan").exists(), has_marker);
        }
    }
    Ok(())
}
