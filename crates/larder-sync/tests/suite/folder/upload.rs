//! Tests one-time uploads and moves of files and folders.

use super::{Device, REMOTE, counter, devices, name, node, remote_root, server};
use larder_core::{Attrs, ChunkId, DrivePath, Error, ErrorKind, NodeKind};
use larder_store::Op;
use larder_sync::SharedIds;
use larder_sync::folder::{Upload, UploadDeps, UploadEvent};
use larder_testkit::{Random, Request};
use parking_lot::Mutex;
use rustix::fs::{CWD, Mode, XattrFlags, mkfifoat, setxattr};
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::Path;
use std::sync::atomic::Ordering;

/// What an upload has reported.
#[derive(Default)]
struct Outcome {
    versions: Vec<Option<u64>>,
    skipped: Vec<String>,
    ignored_count: usize,
    warnings: Vec<String>,
    /// The errors of the runs before the last one.
    errors: Vec<ErrorKind>,
    sent_bytes: u64,
}

/// Uploads `sources` into the synced folder, and resumes once after an error.
fn upload(device: &Device, sources: &[&str]) -> Outcome {
    transfer(device, sources, false)
}

/// Like [`upload`], but moves everything except for items named `guarded`.
fn move_in(device: &Device, sources: &[&str]) -> Outcome {
    transfer(device, sources, true)
}

fn transfer(device: &Device, sources: &[&str], is_move: bool) -> Outcome {
    let outcome = Mutex::new(Outcome::default());
    let on_event = &|event: UploadEvent<'_>| match event {
        UploadEvent::Uploaded { version, .. } => outcome.lock().versions.push(version),
        UploadEvent::Ignored(_) => outcome.lock().ignored_count += 1,
        UploadEvent::Warning(warning) => outcome.lock().warnings.push(warning),
        UploadEvent::Skipped(path, _) => {
            let path = path
                .strip_prefix(device.local.path())
                .expect("the path is in the folder");
            outcome.lock().skipped.push(path.display().to_string());
        }
    };
    let ids = &SharedIds::new(device.data_dir.path().join("ids"));
    let deps = UploadDeps {
        transfers: &device.transfers,
        origin: &*device.server,
        ids,
        clock: device.clock.clone(),
        random: counter,
        own_files: &larder_sync::folder::OwnFiles::new([]),
        obeys_ignore_files: true,
        state_dir: &device.data_dir.path().join("copies"),
        on_event,
    };
    let sources: Vec<_> = sources.iter().map(|source| device.path(source)).collect();
    let to = DrivePath::parse(REMOTE).expect("the path is valid");
    let check = |path: &Path| {
        if path.ends_with("guarded") {
            Err(Error::invalid("guarded"))
        } else {
            Ok(())
        }
    };
    let upload = if is_move {
        Upload::new_move(deps, &sources, &to, &check)
    } else {
        Upload::new(deps, &sources, &to)
    };
    let upload = upload.expect("the sources exist");
    let errors = (0..2)
        .map_while(|_| upload.run(&|_| {}).err())
        .map(|error| error.kind())
        .collect();
    let sent_bytes = upload.sent_bytes();
    outcome.lock().skipped.sort();
    Outcome {
        errors,
        sent_bytes,
        ..outcome.into_inner()
    }
}

/// Returns a new device with the server's files.
fn download(device: &Device) -> Device {
    let other = Device::new(&device.server);
    other.sync();
    other
}

#[test]
fn tree_is_committed_in_batches_and_sent_only_once() {
    let device = Device::new(&server());
    for number in 0..300 {
        device.write(
            &format!("tree/{}/{number}", number % 30),
            number.to_string(),
        );
    }
    fs::create_dir(device.path("tree/empty")).expect("the folder is created");
    fs::set_permissions(device.path("tree/7/7"), Permissions::from_mode(0o777))
        .expect("the mode is set");
    assert_eq!(upload(&device, &["tree"]).versions.len(), 300);
    assert_eq!(
        device.server.request_count(),
        5,
        "the project, a lookup, and three commits"
    );
    let other = download(&device);
    assert!(other.path("tree/empty").is_dir());
    assert_eq!(other.read("tree/29/299"), "299");
    assert_eq!(
        other
            .path("tree/7/7")
            .metadata()
            .expect("the file exists")
            .mode()
            & 0o777,
        0o755
    );

    let again = upload(&device, &["tree"]);
    assert_eq!((again.versions.len(), again.sent_bytes), (300, 0));
    assert!(other.sync().is_empty());
}

#[test]
fn existing_file_gets_a_new_version() {
    let (server, [device, _]) = devices(["letter"]);
    let before = node(&server, "letter");
    device.write("letter", "new");
    fs::set_permissions(device.path("letter"), Permissions::from_mode(0o500))
        .expect("the mode is set");
    let outcome = upload(&device, &["letter"]);
    let after = node(&server, "letter");
    assert_eq!((after.id, after.mode), (before.id, before.mode | 0o100));
    assert_eq!(outcome.versions, [Some(after.version)]);
    assert_eq!(download(&device).read("letter"), "new");
}

#[test]
fn skipped_items_are_named_and_do_not_stop_the_others() {
    let (server, _) = devices(["file", "folder/kept", "locked"]);
    server.locked.lock().push(node(&server, "locked").id);
    let device = Device::new(&server);
    for path in [
        "file/in/deep",
        "folder",
        "locked",
        "a/same",
        "b/same",
        "tree/good",
    ] {
        device.write(path, format!("new {path}"));
    }
    symlink("good", device.path("tree/link")).expect("the link is created");
    let outcome = upload(
        &device,
        &["file", "folder", "locked", "a/same", "b/same", "tree"],
    );
    assert_eq!(
        outcome.skipped,
        ["b/same", "file", "folder", "locked", "tree/link"]
    );
    assert_eq!((outcome.versions.len(), outcome.errors.len()), (2, 0));
    let other = download(&device);
    let found = ["file", "folder/kept", "same", "tree/good"].map(|path| other.read(path));
    assert_eq!(
        found,
        ["file", "folder/kept", "new a/same", "new tree/good"]
    );
}

#[test]
fn name_that_is_taken_meanwhile_is_replaced() {
    let device = Device::new(&server());
    device.write("letter", "mine");
    // The first push creates the destination.
    *device.server.after_push.lock() = Some(Box::new(|server| {
        server.create(remote_root(server), "letter", NodeKind::File);
    }));
    assert_eq!(upload(&device, &["letter"]).versions.len(), 1);
    assert_eq!(download(&device).read("letter"), "mine");
}

#[test]
fn unchanged_file_is_reported_only_after_a_commit() {
    let (server, [device, _]) = devices(["folder/letter"]);
    let folder = node(&server, "folder").id;
    *server.after_listing.lock() = Some(Box::new(move |server| server.remove(folder, "letter")));
    let outcome = upload(&device, &["folder"]);
    assert_eq!((outcome.versions.len(), outcome.skipped.len()), (1, 0));
    assert_eq!(download(&device).read("folder/letter"), "folder/letter");
}

#[test]
fn lost_response_is_reported_once() {
    let (server, [device, _]) = devices([]);
    device.write("letter", "dear");
    server.loses_response.store(true, Ordering::Relaxed);
    let outcome = upload(&device, &["letter"]);
    assert_eq!(outcome.errors, [ErrorKind::Unavailable]);
    assert_eq!((outcome.versions.len(), outcome.sent_bytes), (1, 4));
}

#[test]
fn failed_part_of_a_large_file_is_sent_again_without_the_others() {
    let device = Device::new(&server());
    let content = Random::seeded().bytes(20 << 20);
    device.write("film", &content);
    let mut error = Some(Error::unavailable("the connection was lost"));
    *device.server.fault.lock() = Some(Box::new(move |request| match request {
        Request::Chunks => error.take().map_or(Ok(()), Err),
        _ => Ok(()),
    }));
    let outcome = upload(&device, &["film"]);
    assert_eq!(outcome.errors, [ErrorKind::Unavailable]);
    assert_eq!(outcome.sent_bytes >> 20, 20);
    assert!(fs::read(download(&device).path("film")).expect("the file is read") == content);
}

#[test]
fn viewer_gets_one_error_instead_of_skipped_files() {
    let device = Device::new(&server());
    device.write("letter", "dear");
    device.server.is_read_only.store(true, Ordering::Relaxed);
    let outcome = upload(&device, &["letter"]);
    assert_eq!(
        (outcome.errors[0], outcome.skipped.len()),
        (ErrorKind::Denied, 0)
    );
}

#[test]
fn move_takes_links_and_xattrs_along_in_batches() {
    let device = Device::new(&server());
    for number in 0..300 {
        device.write(
            &format!("tree/{}/{number}", number % 30),
            number.to_string(),
        );
    }
    for number in 0..5 {
        let link = device.path(&format!("tree/hard{number}"));
        fs::hard_link(device.path("tree/7/7"), link).expect("the link is created");
    }
    device.write("outside/kept", "kept");
    device.write("empty", "");
    symlink("../outside", device.path("tree/link")).expect("the link is created");
    for path in ["tree", "empty"] {
        setxattr(device.path(path), "user.tag", b"red", XattrFlags::empty())
            .expect("the attribute is set");
    }
    let outcome = move_in(&device, &["tree", "empty"]);
    assert_eq!((outcome.versions.len(), outcome.skipped.len()), (307, 0));
    assert_eq!(
        (
            device.server.request_count(),
            device.server.chunks.calls().len()
        ),
        (5, 2)
    );
    assert_eq!(
        Vec::from_iter(device.snapshot().into_keys()),
        ["outside", "outside/kept"].map(Path::new)
    );
    let other = download(&device);
    assert_eq!(
        [other.read("tree/hard4"), other.read("tree/29/299")],
        ["7", "299"]
    );
    assert_eq!(
        fs::read_link(other.path("tree/link")).expect("it is a link"),
        Path::new("../outside")
    );
    for path in ["tree", "empty"] {
        let found = device
            .server
            .lookup(remote_root(&device.server), &name(path))
            .expect("it is looked up");
        assert_eq!(
            found.expect("it exists").xattrs,
            [(b"user.tag".to_vec(), b"red".to_vec())]
        );
    }
}

#[test]
fn move_keeps_and_names_what_it_cannot_take() {
    let (_, [device, _]) = devices(["tree/same", "tree/other"]);
    // Only the content differs, and not the size or the time.
    let file = fs::File::open(device.path("tree/other")).expect("the file opens");
    let mtime = file
        .metadata()
        .and_then(|found| found.modified())
        .expect("the time is read");
    device.write("tree/other", "TREE/OTHER");
    file.set_modified(mtime).expect("the time is set");
    device.write("tree/guarded/file", "");
    device.write("guarded/file", "");
    device.write("target", "");
    symlink("target", device.path("link")).expect("the link is created");
    mkfifoat(CWD, device.path("tree/fifo"), Mode::RWXU).expect("the pipe is created");
    let _writer = fs::File::create(device.path("tree/open")).expect("the file is created");
    let outcome = move_in(&device, &["gone", "guarded/file", "link", "tree"]);
    let kept = [
        "guarded/file",
        "link",
        "tree",
        "tree/fifo",
        "tree/guarded",
        "tree/open",
        "tree/other",
    ];
    assert_eq!(outcome.skipped, [&["gone"], &kept[..]].concat());
    assert!(
        kept.iter().all(|path| device.path(path).exists()) && !device.path("tree/same").exists()
    );
    assert_eq!((outcome.versions.len(), outcome.sent_bytes), (1, 0));
    assert_eq!(download(&device).read("tree/other"), "tree/other");
}

#[test]
fn move_keeps_a_file_that_the_server_does_not_store_itself() {
    let (server, [device, _]) = devices(["hosted", "stored"]);
    server
        .chunk_files
        .lock()
        .insert(ChunkId::from_body(b"hosted"), node(&server, "hosted").id);
    assert_eq!(move_in(&device, &["hosted", "stored"]).skipped, ["hosted"]);
    assert!(device.path("hosted").exists() && !device.path("stored").exists());
}

#[test]
fn move_sends_a_file_again_if_either_side_changes_after_the_commit() {
    let (server, [device, _]) = devices([]);
    let names = ["lost", "removed", "appended", "edited"];
    for name in names {
        device.write(name, name);
    }
    let folder = device.path("");
    *server.after_push.lock() = Some(Box::new(move |server| {
        server.chunks.lose(&ChunkId::from_body(b"lost"));
        server.remove(remote_root(server), "removed");
        fs::write(folder.join("appended"), "appended!").expect("the file is written");
        fs::write(folder.join("edited"), "EDITED").expect("the file is written");
    }));
    assert_eq!(move_in(&device, &names).versions.len(), 4);
    assert!(device.snapshot().is_empty());
    let other = download(&device);
    assert_eq!(
        names.map(|name| other.read(name)),
        ["lost", "removed", "appended!", "EDITED"]
    );
}

#[test]
fn move_resumes_after_a_lost_response() {
    let (server, [device, _]) = devices(["tree/old"]);
    device.write("tree/new", "new");
    symlink("new", device.path("tree/link")).expect("the link is created");
    server.loses_response.store(true, Ordering::Relaxed);
    let outcome = move_in(&device, &["tree"]);
    assert_eq!(outcome.errors, [ErrorKind::Unavailable]);
    assert_eq!((outcome.versions.len(), outcome.skipped.len()), (3, 0));
    assert_eq!(download(&device).read("tree/link"), "new");
}

#[test]
fn file_without_write_bits_is_not_replaced() {
    let (server, [device, _]) = devices(["letter"]);
    let before = node(&server, "letter");
    let attrs = Attrs {
        mode: Some(0o444),
        ..Attrs::default()
    };
    server
        .run(Op::SetAttrs {
            node: before.id,
            attrs,
        })
        .expect("the mode is set");

    device.write("letter", "new");
    assert_eq!(upload(&device, &["letter"]).skipped, ["letter"]);
    assert_eq!(node(&server, "letter").content, before.content);
}

#[test]
fn canceled_move_keeps_the_original() {
    let device = Device::new(&server());
    device.write_film();
    device.write("note", "text");
    let (transfers, film) = (device.transfers.clone(), device.path("film.mp4"));
    device.during_upload(move || assert_eq!(transfers.cancel(&film), 1));

    assert_eq!(
        move_in(&device, &["film.mp4", "note"]).skipped,
        ["film.mp4"]
    );
    assert!(device.path("film.mp4").exists() && !device.path("note").exists());
}

#[test]
fn paused_file_is_uploaded_after_the_others() {
    let device = Device::new(&server());
    device.write("a", "paused");
    device.write("b", "other");
    device.pause(["a"]);
    let transfers = device.transfers.clone();
    device.during_upload(move || transfers.set_paused([].into()));

    let outcome = upload(&device, &["a", "b"]);
    assert_eq!((outcome.versions.len(), outcome.skipped.len()), (2, 0));
}

#[test]
fn ignored_items_are_neither_copied_nor_moved() {
    for is_move in [false, true] {
        let device = Device::new(&server());
        device.write(".larderignore", "*.key\ntaxes/\n");
        device.write("app/in/.larderignore", "/.env\n");
        device.write("broken/.larderignore", "./secret\n");
        let private = [
            "a.key",
            "taxes/2026",
            "app/b.key",
            "app/in/.env",
            "broken/secret",
        ];
        for path in private.iter().chain(&["app/in/main.c"]) {
            device.write(path, path);
        }

        let sources = [".larderignore", "a.key", "app", "broken", "taxes/2026"];
        let mut outcome = transfer(&device, &sources, is_move);
        // A move also says that it has not emptied this folder.
        assert_eq!(outcome.skipped.contains(&"app".to_owned()), is_move);
        outcome.skipped.retain(|path| !path.starts_with("app"));
        assert_eq!(
            outcome.skipped,
            [".larderignore", "a.key", "broken", "taxes/2026"]
        );
        assert_eq!(outcome.ignored_count, 2);
        assert_eq!(super::ignore_files::on_server(&device), ["app/in/main.c"]);
        assert_eq!(private.map(|path| device.read(path)), private);
    }
}

#[test]
fn move_names_the_ignore_files_that_stay_behind() {
    let device = Device::new(&server());
    for path in ["app/.larderignore", "app/in/.larderignore", "app/main.c"] {
        device.write(path, "*.key");
    }
    assert!(upload(&device, &["app"]).skipped.is_empty());
    assert_eq!(
        move_in(&device, &["app"]).skipped,
        ["app", "app/.larderignore", "app/in/.larderignore"]
    );
}

#[test]
fn patterns_of_an_earlier_copy_outlive_their_file() {
    for (file, is_move) in [(".larderignore", false), ("app/.larderignore", true)] {
        let device = Device::new(&server());
        device.write(file, ".env");
        device.write("app/.env", "secret");
        device.write("app/main.c", "code");
        assert!(upload(&device, &["app"]).warnings.is_empty());

        device.remove(file);
        assert_eq!(upload(&device, &["app/.env"]).skipped, ["app/.env"]);
        let warnings = transfer(&device, &["app"], is_move).warnings;
        assert!(matches!(&warnings[..], [only] if only.contains("is missing")));
        assert_eq!(super::ignore_files::on_server(&device), ["app/main.c"]);

        device.write(file, "");
        assert_eq!(upload(&device, &["app"]).ignored_count, 0);
        device.remove(file);
        let outcome = upload(&device, &["app"]);
        assert!(outcome.ignored_count == 0 && outcome.warnings.is_empty());
    }
}

#[test]
fn patterns_of_an_earlier_copy_follow_a_renamed_folder() {
    // The renamed folder is inside the source, the source itself, or above the source.
    for source in ["app", "app/{}", "app/{}/api"] {
        let device = Device::new(&server());
        device.write("app/.larderignore", "work/api/*.key");
        for path in ["app/work/api/a.key", "app/work/api/main.c", "app/notes"] {
            device.write(path, path);
        }
        let copy = |folder| upload(&device, &[&source.replace("{}", folder)]);
        assert_eq!(copy("work").ignored_count, 1);

        for (from, to) in [("work", "job"), ("job", "last")] {
            device.rename(&format!("app/{from}"), &format!("app/{to}"));
            let outcome = copy(to);
            assert_eq!(outcome.ignored_count, 1);
            let renamed = format!("renamed to {to}");
            assert!(matches!(&outcome.warnings[..], [only] if only.contains(&renamed)));
        }
        assert_eq!(upload(&device, &["app/last/api/a.key"]).skipped.len(), 1);
        assert!(upload(&device, &["app/notes"]).warnings.is_empty());
        let copied = super::ignore_files::on_server(&device);
        assert!(!copied.iter().any(|path| path.contains(".key")));

        // Both remedies of the warning work.
        for (patterns, ignored_count) in [("last/api/*.key", 1), ("", 0)] {
            device.write("app/.larderignore", patterns);
            let outcome = copy("last");
            assert_eq!(outcome.ignored_count, ignored_count);
            assert!(outcome.warnings.is_empty());
        }
    }
}

#[test]
fn remembered_patterns_follow_the_folder_of_their_file_between_copies() {
    let device = Device::new(&server());
    device.write("app/.larderignore", "work/*.key");
    device.write("app/work/a.key", "secret");
    upload(&device, &["app"]);

    device.rename("app/work", "app/job");
    device.rename("app", "second");
    assert_eq!(upload(&device, &["second"]).ignored_count, 1);
    device.remove("second/.larderignore");
    device.rename("second", "third");
    assert_eq!(upload(&device, &["third"]).ignored_count, 1);
    assert!(super::ignore_files::on_server(&device).is_empty());

    device.write("app/work/b.key", "public");
    let outcome = upload(&device, &["app"]);
    assert!(outcome.ignored_count == 0 && outcome.warnings.is_empty());
}

#[test]
fn only_a_repeated_copy_adds_to_a_folder_with_a_link() {
    for is_move in [false, true] {
        let (server, _) = devices(["public/in/flyer"]);
        let device = Device::new(&server);
        device.write("trip/day/beach", "photo");
        upload(&device, &["trip"]);
        let [public, trip] = ["public", "trip"].map(|name| node(&server, name).id);
        let day = server.lookup(trip, &name("day")).expect("it is looked up");
        *server.linked.lock() = vec![public, trip, day.expect("it exists").node.id];

        for path in ["public/in/passport", "trip/day/hill", "other/trip/passport"] {
            device.write(path, path);
        }
        for _ in 0..2 {
            let refused = ["other/trip", "public"];
            assert_eq!(transfer(&device, &refused, is_move).skipped, refused);
        }
        assert!(transfer(&device, &["trip"], is_move).skipped.is_empty());

        // A link to the destination itself is no obstacle.
        server.linked.lock().push(remote_root(&server));
        assert!(upload(&device, &["other"]).skipped.is_empty());
        assert_eq!(
            super::ignore_files::on_server(&device),
            [
                "other/trip/passport",
                "public/in/flyer",
                "trip/day/beach",
                "trip/day/hill"
            ]
        );
    }
}
