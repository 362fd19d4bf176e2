//! Tests files that rules pin to a device: they are fetched, follow changes by others, are not
//! evicted, and are released once they are unpinned.

#![cfg(target_os = "linux")]

use crate::support::disk::SmallDisk;
use crate::support::remote::{MIB, RemoteWorld, errno};
use crate::support::server::Server;
use crate::support::{eventually, is_root, skip, within};
use rustix::io::Errno;
use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::FileExt;
use std::time::Duration;

/// Maximum time until a pinned file is fetched.
const FETCH_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs `larder COMMAND PATH`, which must succeed. Returns its JSON output.
#[track_caller]
fn run_json(world: &RemoteWorld, command: &str, name: &str) -> Value {
    let path = world.file(name).display().to_string();
    let mut arguments: Vec<&str> = command.split(' ').collect();
    arguments.push(&path);
    world.device.json(&arguments, 60)
}

/// Returns how many bytes of `name` are missing on the device.
fn missing_bytes(world: &RemoteWorld, name: &str) -> u64 {
    run_json(world, "admin why", name)["pin_would_fetch_bytes"]
        .as_u64()
        .expect("the value is a number")
}

#[track_caller]
fn wait_until_cached(world: &RemoteWorld, name: &str) {
    assert!(
        within(FETCH_TIMEOUT, || missing_bytes(world, name) == 0),
        "{}",
        run_json(world, "status", name)
    );
}

/// Starts a device for a server with a pinned folder `kept` that contains files of several sizes.
/// Returns the files, and the device.
fn start_with_pinned_folder(world: &RemoteWorld) -> (Vec<(String, Vec<u8>)>, Server) {
    world.send("MKCOL", "kept", &[]);
    world.send("MKCOL", "kept/below", &[]);
    let sizes = [
        ("kept/small", 10),
        ("kept/empty", 0),
        ("kept/big", 20 * MIB),
        ("kept/below/one", MIB),
    ];
    let files: Vec<(String, Vec<u8>)> = sizes
        .into_iter()
        .map(|(name, size)| (name.to_owned(), world.random_bytes(size)))
        .collect();
    files
        .iter()
        .for_each(|(name, bytes)| world.put(name, bytes));
    world.put("other", &world.random_bytes(MIB));
    let device = world.mount();
    let response = run_json(world, "pin", "kept");
    assert_eq!(response["rules"][0], "pin /kept", "{response}");
    wait_until_cached(world, "kept");
    (files, device)
}

#[test]
fn a_pinned_folder_works_without_the_server() {
    let Some(mut world) = RemoteWorld::new() else {
        return;
    };
    let (files, device) = start_with_pinned_folder(&world);
    assert_eq!(
        missing_bytes(&world, "other"),
        MIB,
        "a file that is not pinned was fetched"
    );
    world.proxy.redirect(None);
    for (name, bytes) in &files {
        assert!(
            world.read(name).expect("the pinned file is cached") == *bytes,
            "{name}"
        );
    }
    fs::write(world.file("kept/note"), b"written without a server").expect("the file is written");
    world.crash_and_restart_server();
    let has_arrived = || {
        let response = world
            .server()
            .client()
            .send("GET", "/dav/home/kept/note", &[], b"");
        response.is_ok_and(|response| response.body == b"written without a server")
    };
    assert!(within(FETCH_TIMEOUT, has_arrived), "{}", world.device.log());
    world.shut_down(device);
}

#[test]
fn a_pinned_folder_follows_changes_and_survives_a_restart() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let (_, device) = start_with_pinned_folder(&world);
    let new = world.random_bytes(2 * MIB);
    let changed = world.random_bytes(3 * MIB);
    world.put("kept/new", &new);
    world.put("kept/big", &changed);
    world.send("MOVE", "other", &[("Destination", "/dav/home/kept/other")]);
    wait_until_cached(&world, "kept");
    let read_without_server = |name: &str, bytes: &[u8]| {
        assert!(
            world.read(name).expect("the pinned file is cached") == bytes,
            "{name}"
        );
    };
    let is_caught_up =
        || fs::metadata(world.file("kept/other")).is_ok() && missing_bytes(&world, "kept") == 0;
    assert!(
        within(FETCH_TIMEOUT, is_caught_up),
        "{}",
        run_json(&world, "status", "kept")
    );
    device.kill();
    let later = world.random_bytes(MIB);
    world.put("kept/later", &later);
    let device = world.mount();
    assert!(within(FETCH_TIMEOUT, || fs::metadata(
        world.file("kept/later")
    )
    .is_ok()));
    wait_until_cached(&world, "kept");
    world.proxy.redirect(None);
    read_without_server("kept/new", &new);
    read_without_server("kept/big", &changed);
    read_without_server("kept/later", &later);
    world.proxy.redirect(Some(world.server().address()));
    world.shut_down(device);
}

#[test]
fn a_pin_follows_its_folder_online_and_offline() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let (_, device) = start_with_pinned_folder(&world);
    run_json(&world, "exclude", "kept/below");
    let assert_rules_are_at = |folder: &str| {
        let expected = [format!("pin /{folder}"), format!("exclude /{folder}/below")];
        assert_eq!(
            run_json(&world, "rules --in", "")["rules"],
            serde_json::json!(expected)
        );
        assert!(!world.file(&format!("{folder}/below")).exists());
    };

    let new = world.random_bytes(MIB);
    world.send("MOVE", "kept", &[("Destination", "/dav/home/theirs")]);
    world.put("theirs/new", &new);
    assert!(within(FETCH_TIMEOUT, || world.file("theirs/new").exists()));
    wait_until_cached(&world, "theirs/new");
    assert_rules_are_at("theirs");

    world.proxy.redirect(None);
    fs::rename(world.file("theirs"), world.file("mine")).expect("the folder is renamed");
    assert_rules_are_at("mine");
    device.kill();
    let device = world.mount();
    assert_rules_are_at("mine");
    assert!(world.read("mine/new").expect("the pinned file is cached") == new);

    world.proxy.redirect(Some(world.server().address()));
    let response = run_json(&world, "unpin", "mine");
    assert_eq!(
        response["rules"],
        serde_json::json!(["exclude /mine/below"])
    );
    world.shut_down(device);
}

#[test]
fn pinned_files_stay_while_others_are_evicted() {
    let Some(world) = RemoteWorld::with_mount_args(&["--cache-size", "64MiB"]) else {
        return;
    };
    let (files, device) = start_with_pinned_folder(&world);
    for round in 0..4 {
        let name = format!("passing-{round}");
        world.put(&name, &world.random_bytes(48 * MIB));
        assert!(within(FETCH_TIMEOUT, || fs::metadata(world.file(&name)).is_ok()));
        assert_eq!(
            world.read(&name).expect("the file is read").len() as u64,
            48 * MIB
        );
    }
    let evicted_bytes = || {
        (0..4)
            .map(|round| missing_bytes(&world, &format!("passing-{round}")))
            .sum::<u64>()
    };
    assert!(
        eventually(|| evicted_bytes() > 48 * MIB),
        "too little was evicted: {}",
        evicted_bytes()
    );
    assert_eq!(missing_bytes(&world, "kept"), 0);
    world.proxy.redirect(None);
    for (name, bytes) in &files {
        assert!(
            world.read(name).expect("the pinned file is cached") == *bytes,
            "{name}"
        );
    }
    world.proxy.redirect(Some(world.server().address()));
    world.shut_down(device);
}

#[test]
fn freeing_space_keeps_pinned_and_unsent_files() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let (_, device) = start_with_pinned_folder(&world);
    let free = |name: &str| {
        world
            .device
            .run(&["free", &world.file(name).display().to_string()], 60)
    };
    for name in ["kept", "kept/big"] {
        let rejected = free(name);
        assert!(
            rejected.code() == 1 && rejected.stderr.contains("rule `pin /kept`"),
            "{rejected}"
        );
    }
    assert_eq!(missing_bytes(&world, "kept"), 0);
    world.read("other").expect("the file is read");
    let explanation = run_json(&world, "admin why", "other");
    assert_eq!(
        (&explanation["rule"], &explanation["freeable_bytes"]),
        (&Value::Null, &MIB.into()),
        "{explanation}"
    );
    // Block commits, so that the next change stays unsent.
    world.proxy.drop_requests_to(Some("/commits"));
    fs::write(world.file("mine"), world.random_bytes(MIB)).expect("the file is written");
    let freed = run_json(&world, "free", "");
    assert_eq!(
        (&freed["freed_bytes"], &freed["unsent_files"]),
        (&MIB.into(), &1.into()),
        "{freed}"
    );
    assert_eq!(freed["pinned_files"], 4, "{freed}");
    assert_eq!(
        (
            missing_bytes(&world, "other"),
            missing_bytes(&world, "mine"),
            missing_bytes(&world, "kept")
        ),
        (MIB, 0, 0)
    );
    world.proxy.drop_requests_to(None);
    let open_file = fs::OpenOptions::new()
        .append(true)
        .open(world.file("other"))
        .expect("the file opens for writing");
    let kept = free("other").ok().stdout;
    assert!(
        kept.contains("Kept 1 file: open in an application\n"),
        "{kept}"
    );
    drop(open_file);

    let explanation = run_json(&world, "admin why", "kept/below/one");
    assert_eq!(
        (&explanation["rule"], &explanation["rule_number"]),
        (&"pin /kept".into(), &1.into()),
        "{explanation}"
    );
    assert_eq!(
        (&explanation["by"], &explanation["pin_would_fetch_bytes"]),
        (&"admin".into(), &0.into()),
        "{explanation}"
    );
    let unpinned = run_json(&world, "unpin", "kept");
    assert_eq!(unpinned["rules"], serde_json::json!([]), "{unpinned}");
    assert_eq!(
        run_json(&world, "free", "kept")["freed_bytes"],
        21 * MIB + 10
    );
    assert_eq!(missing_bytes(&world, "kept"), 21 * MIB + 10);
    world.shut_down(device);
}

#[test]
fn admin_why_names_the_excluding_rule() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    world.send("MKCOL", "Videos", &[]);
    world.put("Videos/film", &world.random_bytes(MIB));
    let device = world.mount();
    assert!(fs::metadata(world.file("Videos/film")).is_ok());
    let mount = world.device.mount_point().display().to_string();
    world
        .device
        .json(&["rules", "--in", &mount, "add", "exclude", "Videos"], 30);
    let explanation = run_json(&world, "admin why", "Videos/film");
    assert_eq!(
        (&explanation["rule"], &explanation["pin_would_fetch_bytes"]),
        (&"exclude Videos".into(), &MIB.into()),
        "{explanation}"
    );
    assert_eq!(explanation["placement"], "Excluded on this device");
    // Poll, because the command does not wait until the kernel has dropped the name from its cache,
    // which can take a while on a busy machine.
    let is_missing =
        || errno(fs::metadata(world.file("Videos/film"))) == Some(Errno::NOENT.raw_os_error());
    assert!(eventually(is_missing), "the film is still visible");
    world.shut_down(device);
}

#[test]
fn pausing_a_pinned_folder_covers_the_files_that_are_queued_later() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    world.send("MKCOL", "kept", &[]);
    for name in ["kept/one", "kept/two"] {
        world.put(name, &world.random_bytes(4 * MIB));
    }
    let device = world.mount();
    let folder = world.file("kept").display().to_string();
    let run = |arguments: &[&str]| world.device.run(arguments, 30).ok().stdout;
    let paused_files = || {
        let list = world.device.json(&["transfers", &folder], 30);
        let rows = list["transfers"].as_array().into_iter().flatten();
        rows.filter(|row| row["state"] == "paused").count()
    };

    run(&["limit", "--down", "8KiB/s"]);
    run(&["pin", &folder]);
    assert!(eventually(|| run(&["status", &folder]).contains("two")));
    run(&["pause", &folder]);
    run(&["limit", "--down", "off"]);
    world.put("kept/three", b"text");
    assert!(eventually(|| paused_files() == 3));

    assert_eq!(run(&["resume", &folder]), "Resumed 3 files\n");
    world.shut_down(device);
}

/// Runs `larder pin --check`, and returns the state. The exit status and the ✓ must agree with it.
#[track_caller]
fn pin_state(world: &RemoteWorld) -> String {
    let line = world.device.run(&["status", "--line"], 30).ok().stdout;
    let output = world.device.run(&["pin", "--check", "--json"], 30);
    let response: Value = serde_json::from_str(&output.stdout).expect("the output is JSON");
    let state = response["state"].as_str().expect("there is a state");

    let is_settled = matches!(state, "none" | "complete");
    assert_eq!(output.code() == 0, is_settled, "{output}");
    assert!(is_settled || line != "✓\n", "{output}");
    state.to_owned()
}

#[test]
fn a_pin_is_a_problem_on_a_full_disk_and_completes_by_itself() {
    if !is_root() {
        return skip("only root can mount a small disk");
    }
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let _disk = SmallDisk::mount(world.device.data_dir());
    let film = world.random_bytes(24 * MIB);
    world.put("film", &film);
    let device = world.mount();
    assert_eq!(pin_state(&world), "none");

    world.device.run(&["limit", "--metered"], 30).ok();
    run_json(&world, "pin", "film");
    assert_eq!(pin_state(&world), "fetching");
    let waited = world.device.run(&["pin", "--wait", "--timeout", "0"], 30);
    assert!(
        waited.code() == 1 && waited.stdout.contains("metered"),
        "{waited}"
    );

    let filler = world.device.data_dir().join("filler");
    let disk = rustix::fs::statvfs(world.device.data_dir()).expect("the disk has a size");
    let filler_bytes = disk.f_bavail * disk.f_frsize - 16 * MIB;
    fs::write(&filler, vec![1; filler_bytes as usize]).expect("the disk is filled");
    world.device.run(&["limit", "--online"], 30).ok();
    assert!(eventually(|| pin_state(&world) == "blocked"));
    let status = world.device.run(&["status"], 30).stdout;
    assert!(
        status.contains("/film could not be downloaded: the disk"),
        "{status}"
    );

    fs::remove_file(filler).expect("the disk has room again");
    let line = || world.device.run(&["status", "--line"], 30).stdout;
    assert!(within(FETCH_TIMEOUT, || line() == "✓\n"), "{}", line());
    world.device.run(&["pause"], 30).ok();
    assert!(world.read("film").expect("the file is cached") == film);
    world.shut_down(device);
}

#[test]
fn waiting_for_pins_covers_the_latest_changes_even_without_a_mount() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let (_, device) = start_with_pinned_folder(&world);
    world.put("kept/new", &world.random_bytes(MIB));
    assert_eq!(
        world.device.json(&["pin", "--wait"], 60)["state"],
        "complete"
    );
    assert_eq!(missing_bytes(&world, "kept/new"), 0);

    device.stop();
    world.put("kept/later", &world.random_bytes(MIB));
    world.device.run(&["pin", "--wait"], 60).ok();
    world.proxy.redirect(None);
    let device = world.mount();
    assert_eq!(missing_bytes(&world, "kept/later"), 0);
    world.shut_down(device);
}

#[test]
fn a_damaged_chunk_of_a_pinned_file_is_fetched_again() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let content = world.random_bytes(MIB);
    world.put("file", &content);
    let mut device = world.mount();
    run_json(&world, "pin --wait", "file");

    for is_found_by_scrub in [false, true] {
        world.device.run(&["pause"], 30).ok();
        device.stop();
        for entry in fs::read_dir(world.device.data_dir().join("segments")).expect("it is listed") {
            let path = entry.expect("it is listed").path();
            let bytes = fs::read(&path).expect("the segment is read");
            if let Some(offset) = memchr::memmem::find(&bytes, &content[..64]) {
                let file = fs::File::options()
                    .write(true)
                    .open(path)
                    .expect("it opens");
                file.write_all_at(&[0; 64], offset as u64)
                    .expect("it is damaged");
            }
        }

        device = world.mount();
        if is_found_by_scrub {
            world.device.run(&["admin", "scrub"], 60);
        } else {
            world.read("file").expect_err("the device is paused");
        }
        assert_eq!(pin_state(&world), "fetching");

        world.device.run(&["resume"], 30).ok();
        world.device.run(&["pin", "--wait"], 60).ok();
        assert_eq!(missing_bytes(&world, "file"), 0);
    }
    world.shut_down(device);
}

#[test]
fn pin_and_fetch_reject_what_cannot_stay() {
    if !is_root() {
        return skip("only root can mount a small disk");
    }
    let Some(world) = RemoteWorld::with_mount_args(&["--cache-size", "64MiB"]) else {
        return;
    };
    let _disk = SmallDisk::mount(world.device.data_dir());
    for name in ["one", "two"] {
        world.put(name, &world.random_bytes(80 * MIB));
    }
    let device = world.mount();
    let assert_rejected = |command, name, place| {
        let path = world.file(name).display().to_string();
        let output = world.device.run(&[command, &path], 30);
        let reason = format!("/{name} needs 80.0 MiB, but the {place}");
        assert!(
            output.code() != 0 && output.stderr.contains(&reason),
            "{output}"
        );
    };

    assert_rejected("fetch", "one", "cache");

    // The first pin counts although none of it has arrived.
    world.device.run(&["limit", "--metered"], 30).ok();
    run_json(&world, "pin", "one");
    assert_rejected("pin", "two", "disk");
    assert_rejected("fetch", "two", "disk");
    assert_eq!(run_json(&world, "pin", "one")["text"], "pin /one\n");

    // Cached content makes way for a pin.
    world.device.run(&["limit", "--online"], 30).ok();
    world.device.run(&["pin", "--wait"], 60).ok();
    run_json(&world, "unpin", "one");
    assert_eq!(run_json(&world, "pin --wait", "two")["state"], "complete");
    world.shut_down(device);
}

#[test]
fn only_the_server_can_end_a_wait_for_pins() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    world.put("ticket", b"seat 7");
    let device = world.mount();
    run_json(&world, "pin --wait", "ticket");

    world.proxy.redirect(None);
    let waited = world.device.run(&["pin", "--wait", "--timeout", "2"], 60);
    assert_eq!(waited.code(), 1, "{waited}");
    assert_eq!(pin_state(&world), "complete");
    world.shut_down(device);
}

#[test]
fn commands_act_on_the_target_of_a_symlink() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    world.send("MKCOL", "trip", &[]);
    world.put("trip/ticket", &world.random_bytes(MIB));
    let device = world.mount();
    std::os::unix::fs::symlink("trip", world.file("current")).expect("the symlink is created");

    for name in ["current", "current/"] {
        assert_eq!(run_json(&world, "pin", name)["rules"], json!(["pin /trip"]));
        wait_until_cached(&world, "trip");
        assert_eq!(run_json(&world, "unpin", name)["rules"], json!([]));
        run_json(&world, "free", name);
        assert_eq!(missing_bytes(&world, "trip"), MIB);
    }
    run_json(&world, "fetch", "current/ticket");
    wait_until_cached(&world, "trip");

    std::os::unix::fs::symlink("gone", world.file("dangling")).expect("the symlink is created");
    let pinned = world
        .device
        .run(&["pin", &world.file("dangling").to_string_lossy()], 60);
    assert_ne!(pinned.code(), 0, "{pinned}");

    let paused = world
        .device
        .run(&["pause", &world.file("current").to_string_lossy()], 60);
    assert!(
        paused.code() != 0 && paused.stderr.contains("symlink"),
        "{paused}"
    );
    world.shut_down(device);
}

#[test]
fn an_offline_copy_of_an_uncached_file_leaves_its_destination_alone() {
    let Some(world) = RemoteWorld::with_clock(&[]) else {
        return;
    };
    world.put("thesis", &world.random_bytes(MIB));
    // The manifest of this file has pages.
    world.put("film", &world.random_bytes(32 * MIB));
    let device = world.mount();
    assert!(world.file("thesis").exists() && world.file("film").exists());
    world.proxy.redirect(None);
    world.assert_read_times_out("thesis");

    let destination = world.device.path("draft");
    fs::write(&destination, "mine").expect("the file is written");
    for name in ["thesis", "film"] {
        let copied = world
            .clock()
            .fast_forward(|| fs::copy(world.file(name), &destination));
        assert_eq!(errno(copied), Some(libc::ETIMEDOUT), "{name}");
        assert_eq!(fs::read(&destination).expect("the file is read"), b"mine");
    }

    world.proxy.redirect(Some(world.server().address()));
    assert!(eventually(|| world.read("thesis").is_ok()));
    world.shut_down(device);
}
