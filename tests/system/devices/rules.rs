//! Tests selective sync rules. Excluded files are hidden from every client that authenticates as
//! the device, immediately and no matter where the rules were changed.

#![cfg(target_os = "linux")]

use crate::support;
use crate::support::http::Client;
use crate::support::remote::{MIB, RemoteWorld, errno, names};
use rustix::io::Errno;
use serde_json::{Value, json};
use std::fs;
use std::path::Path;

/// Runs `larder rules ARGUMENTS` for the mount, which must succeed. Returns its JSON output.
#[track_caller]
fn rules(world: &RemoteWorld, arguments: &[&str]) -> Value {
    let mount = world.device.mount_point().display().to_string();
    world
        .device
        .json(&[&["rules", "--in", &mount], arguments].concat(), 30)
}

/// Returns a WebDAV client with the token of the device.
fn webdav(world: &RemoteWorld) -> Client {
    Client::bearer(world.server().address(), &world.device.token())
}

fn status(client: &mut Client, method: &str, path: &str, body: &[u8]) -> u16 {
    let response = client.send(method, path, &[], body);
    // The server closes the connection after rejecting a request body, so retry once.
    response
        .or_else(|_| client.send(method, path, &[], body))
        .expect("the server responds")
        .status
}

/// Returns the names in a folder, as `client` sees them.
fn list_names(client: &mut Client, folder: &str) -> Vec<String> {
    let path = format!("/dav/home/{folder}");
    let response = client.ok("PROPFIND", &path, &[("Depth", "1")], b"");
    let text = response.text();
    let hrefs = text
        .split("<D:href>")
        .skip(1)
        .filter_map(|rest| rest.split("</D:href>").next());
    let mut names: Vec<String> = hrefs
        .filter_map(|href| href.trim_end_matches('/').strip_prefix(&path))
        .map(|name| name.trim_start_matches('/').to_owned())
        .filter(|name| !name.is_empty())
        .collect();
    names.sort_unstable();
    names
}

#[track_caller]
fn wait_until(world: &RemoteWorld, condition: impl Fn() -> bool) {
    assert!(support::eventually(condition), "{}", world.device.log());
}

fn is_missing(path: &Path) -> bool {
    errno(fs::metadata(path)) == Some(Errno::NOENT.raw_os_error())
}

#[test]
fn excluded_folder_disappears_from_every_frontend() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    for folder in ["Videos", "Photos"] {
        world.send("MKCOL", folder, &[]);
        world.put(&format!("{folder}/one.bin"), &world.random_bytes(MIB));
    }
    let device = world.mount();
    let mut client = webdav(&world);
    let film = world.file("Videos/one.bin");
    assert_eq!(names(&world.device.mount_point()), ["Photos", "Videos"]);
    assert!(fs::metadata(&film).is_ok(), "the film is not visible");
    assert_eq!(list_names(&mut client, ""), ["Photos", "Videos"]);

    // A change by the device itself has taken effect when the command returns.
    let response = rules(&world, &["add", "exclude", "Videos"]);
    assert_eq!(
        (&response["version"], &response["rules"][0]),
        (&1.into(), &"exclude Videos".into()),
        "{response}"
    );
    assert_eq!(
        (response["by"].as_str(), response["on"].is_string()),
        (Some("admin"), true),
        "{response}"
    );
    wait_until(&world, || {
        names(&world.device.mount_point()) == ["Photos"] && is_missing(&film)
    });
    assert_eq!(list_names(&mut client, ""), ["Photos"]);
    // Many clients have a field for a password but none for a token.
    let mut basic = Client::new(world.server().address(), "any-name", &world.device.token());
    assert_eq!(list_names(&mut basic, ""), ["Photos"]);
    assert_eq!(
        status(&mut client, "GET", "/dav/home/Videos/one.bin", b""),
        404
    );
    assert_eq!(
        status(&mut client, "PUT", "/dav/home/Videos/one.bin", b"x"),
        409,
        "a file below an excluded folder was created"
    );
    assert_eq!(
        status(&mut client, "MKCOL", "/dav/home/Videos", b""),
        403,
        "a folder with an excluded name was created"
    );
    assert_eq!(
        errno(fs::create_dir(world.file("Videos"))),
        Some(Errno::ACCESS.raw_os_error())
    );
    assert_eq!(
        errno(fs::rename(world.file("Photos"), world.file("Videos"))),
        Some(Errno::ACCESS.raw_os_error())
    );
    let mut admin = world.server().client();
    assert_eq!(
        list_names(&mut admin, ""),
        ["Photos", "Videos"],
        "the rules apply to other clients"
    );

    // A change by the operator of the server reaches the device through the change feed.
    let id = world.server_env.json(&["access", "list"], 30)[0]["id"]
        .as_str()
        .expect("there is an id")
        .to_owned();
    let rules_on_server = |arguments: &[&str]| {
        let data = world.server_env.data_dir().display().to_string();
        world.server_env.json(
            &[&["rules", "--data", &data, "--device", &id], arguments].concat(),
            30,
        )
    };
    assert_eq!(rules_on_server(&["list"])["rules"][0], "exclude Videos");
    rules_on_server(&["add", "exclude", "*.bin"]);
    let photo = world.file("Photos/one.bin");
    wait_until(&world, || {
        is_missing(&photo) && names(&world.file("Photos")).is_empty()
    });
    assert_eq!(list_names(&mut client, "Photos"), Vec::<String>::new());
    fs::remove_dir(world.file("Photos")).expect("the folder disappears from the mount");
    assert_eq!(
        status(&mut client, "DELETE", "/dav/home/Photos", b""),
        409,
        "a folder with excluded files was deleted"
    );
    assert_eq!(
        errno(fs::write(world.file("a.bin"), b"x")),
        Some(Errno::ACCESS.raw_os_error())
    );

    // Once the rules are cleared, the folder comes back unchanged.
    rules_on_server(&["set", "/dev/null"]);
    wait_until(&world, || {
        names(&world.device.mount_point()) == ["Photos", "Videos"] && fs::metadata(&film).is_ok()
    });
    world.shut_down(device);
}

#[test]
fn a_removed_folder_keeps_its_excluded_files_and_returns_with_a_visible_one() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    for folder in ["trip", "trip/day"] {
        world.send("MKCOL", folder, &[]);
        world.put(&format!("{folder}/one.raw"), b"excluded");
        world.put(&format!("{folder}/one.jpg"), b"visible");
    }
    let device = world.mount();
    rules(&world, &["add", "exclude *.raw"]);
    let trip = world.file("trip");
    assert_eq!(names(&trip), ["day", "one.jpg"]);
    assert_eq!(names(&trip.join("day")), ["one.jpg"]);

    // The name can be used again, even while a process still has the old folder open.
    world.proxy.redirect(None);
    let old_folder = fs::File::open(&trip).expect("the folder opens");
    fs::remove_dir_all(&trip).expect("the folder is removed");
    fs::create_dir(&trip).expect("the name is free");
    fs::write(trip.join("new"), b"x").expect("the file is written");
    assert_eq!(names(&trip), ["new"]);
    drop(old_folder);
    fs::remove_dir_all(&trip).expect("the folder is removed");

    device.kill();
    world.proxy.redirect(Some(world.server().address()));
    let device = world.mount();
    world.device.run(&["push", "--wait"], 60).ok();
    assert!(is_missing(&trip) && names(&world.device.mount_point()).is_empty());
    let mut admin = world.server().client();
    assert_eq!(list_names(&mut admin, "trip"), ["day", "one.raw"]);
    assert_eq!(list_names(&mut admin, "trip/day"), ["one.raw"]);
    let mount = world.device.mount_point().display().to_string();
    let problems = || {
        let status = world.device.json(&["status", &mount], 30);
        let listed = status["device_problems"].as_array().into_iter().flatten();
        Value::from_iter(listed.map(|it| json!([it["code"], it["subject"], it["count"]])))
    };
    assert_eq!(problems(), json!([["deletion_incomplete", "/trip", 1]]));

    world.put("trip/day/two.jpg", b"visible");
    wait_until(&world, || trip.join("day/two.jpg").exists());
    fs::remove_file(trip.join("day/two.jpg")).expect("the file is removed");
    assert_eq!(names(&trip), ["day"]);
    assert_eq!(problems(), json!([]));

    // Both next steps of the problem end it.
    fs::remove_dir_all(&trip).expect("the folder is removed");
    fs::create_dir_all(trip.join("day")).expect("the names are free");
    assert_eq!(problems(), json!([]));
    fs::remove_dir_all(&trip).expect("the folder is removed");
    world.device.run(&["push", "--wait"], 60).ok();
    assert_eq!(problems(), json!([["deletion_incomplete", "/trip", 1]]));
    admin.ok("DELETE", "/dav/home/trip", &[], b"");
    wait_until(&world, || problems() == json!([]));
    world.shut_down(device);
}

#[test]
fn rules_apply_offline_and_after_a_restart() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    world.send("MKCOL", "Videos", &[]);
    world.put("note", b"x");
    let device = world.mount();
    assert_eq!(names(&world.device.mount_point()), ["Videos", "note"]);
    rules(&world, &["add", "exclude Videos"]);
    world.proxy.redirect(None);
    assert_eq!(names(&world.device.mount_point()), ["note"]);
    assert_eq!(rules(&world, &[])["rules"][0], "exclude Videos");
    let mount = world.device.mount_point().display().to_string();
    let rejected = world
        .device
        .run(&["rules", "--in", &mount, "remove", "1"], 60);
    assert_eq!(rejected.code(), 75, "{}", rejected.stderr);
    assert!(
        rejected
            .stderr
            .contains("the server, which stores the rules"),
        "{}",
        rejected.stderr
    );
    device.kill();
    let device = world.mount();
    assert_eq!(names(&world.device.mount_point()), ["note"]);
    world.proxy.redirect(Some(world.server().address()));
    rules(&world, &["remove", "1"]);
    assert_eq!(names(&world.device.mount_point()), ["Videos", "note"]);
    world.shut_down(device);
}

#[test]
fn invalid_rules_are_rejected_with_the_mistake_marked() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let device = world.mount();
    let mount = world.device.mount_point().display().to_string();
    let rejected = world
        .device
        .run(&["rules", "--in", &mount, "add", "exclude", "a/[b"], 30);
    assert_eq!(rejected.code(), 2, "{}", rejected.stderr);
    assert!(
        rejected
            .stderr
            .contains("\n  exclude a/[b\n            ^^\n"),
        "{}",
        rejected.stderr
    );
    assert!(
        rejected
            .stderr
            .contains("at character 11 is not a valid pattern"),
        "{}",
        rejected.stderr
    );
    let file = world.device.path("rules.txt");
    fs::write(&file, "pin Photos\nexlude Videos\n").expect("the file is written");
    let rejected = world.device.run(
        &["rules", "--in", &mount, "set", &file.display().to_string()],
        30,
    );
    assert_eq!(rejected.code(), 2, "{}", rejected.stderr);
    assert!(rejected.stderr.contains("line 2:"), "{}", rejected.stderr);
    assert!(
        rejected.stderr.contains("\n  exlude Videos\n  ^^^^^^\n"),
        "{}",
        rejected.stderr
    );
    assert_eq!(
        rules(&world, &["list"])["version"],
        0,
        "rejected rules were stored"
    );
    world.shut_down(device);
}

#[test]
fn one_device_can_edit_the_rules_of_another() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    world.send("MKCOL", "Videos", &[]);
    let device = world.mount();
    assert_eq!(names(&world.device.mount_point()), ["Videos"]);
    // The device passes its own id to `--device`, as if it were editing another device, so the
    // change arrives through the change feed.
    let id = world.server_env.json(&["access", "list"], 30)[0]["id"]
        .as_str()
        .expect("there is an id")
        .to_owned();
    let response = rules(&world, &["--device", &id, "add", "exclude", "Videos"]);
    assert_eq!(response["rules"][0], "exclude Videos", "{response}");
    wait_until(&world, || names(&world.device.mount_point()).is_empty());
    let mount = world.device.mount_point().display().to_string();
    let rejected = world.device.run(
        &["rules", "--in", &mount, "--device", "0123456789abcdef"],
        30,
    );
    assert!(
        rejected.code() == 1 && rejected.stderr.contains("there is no device"),
        "{rejected}"
    );
    world.shut_down(device);
}

#[test]
fn excluding_a_file_cancels_its_fetch() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    world.send("MKCOL", "Videos", &[]);
    world.put("Videos/film", &world.random_bytes(64 * MIB));
    let device = world.mount();
    let film = world.file("Videos/film").display().to_string();
    assert!(fs::metadata(&film).is_ok());
    world
        .proxy
        .pause_at(Some(world.proxy.bytes_to_devices() + 8 * MIB));
    world.device.json(&["fetch", &film], 30);
    assert!(
        support::eventually(|| world.proxy.is_paused()),
        "{}",
        world.device.log()
    );
    world.device.json(&["pause", &film], 30);
    world.proxy.pause_at(None);
    rules(&world, &["add", "exclude", "Videos"]);
    let mount = world.device.mount_point().display().to_string();
    let fetches = || world.device.json(&["status", &mount], 30)["fetches"].clone();
    assert!(
        support::eventually(|| fetches()[0]["state"] == "cancelled"),
        "{}",
        fetches()
    );
    world.shut_down(device);
}

#[test]
fn exclude_and_include_take_paths_on_this_machine() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    for folder in ["Work", "Work/Old", "Work/New"] {
        world.send("MKCOL", folder, &[]);
    }
    let device = world.mount();
    let run = |command: &str, name: &str| {
        let path = world.file(name).display().to_string();
        world.device.json(&[command, &path], 30)["rules"].clone()
    };

    assert_eq!(run("exclude", "Work/Old"), json!(["exclude /Work/Old"]));
    wait_until(&world, || names(&world.file("Work")) == ["New"]);
    assert_eq!(run("include", "Work/Old"), json!([]));
    wait_until(&world, || names(&world.file("Work")) == ["New", "Old"]);

    // A path can be included although its parent stays excluded.
    run("exclude", "Work");
    assert_eq!(
        run("include", "Work/Old"),
        json!(["exclude /Work", "on-demand /Work/Old"])
    );
    wait_until(&world, || {
        world.file("Work").exists() && names(&world.file("Work")) == ["Old"]
    });

    let missing = world.file("Typo").display().to_string();
    assert_eq!(world.device.run(&["exclude", &missing], 30).code(), 1);
    world.shut_down(device);
}

#[test]
fn exclude_frees_the_cached_content() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    world.send("MKCOL", "Old", &[]);
    world.put("Old/film", &world.random_bytes(MIB));
    let device = world.mount();
    let path = world.file("Old").display().to_string();
    let local_bytes = || world.device.json(&["admin", "why", &path], 30)["local_bytes"].clone();
    world.read("Old/film").expect("the file is read");
    wait_until(&world, || local_bytes() == MIB);

    world.device.run(&["exclude", &path], 30).ok();
    assert_eq!(local_bytes(), 0);
    world.device.run(&["free", &path], 30).ok();
    world.shut_down(device);
}

#[test]
fn rule_that_matches_nothing_is_pointed_out() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    world.send("MKCOL", "Videos", &[]);
    let device = world.mount();
    let add = |path: &str| world.device.run(&["rules", "add", "exclude", path], 30);

    let local_path = add(&world.file("Videos").display().to_string());
    assert!(
        local_path.code() == 2 && local_path.stderr.contains("run `larder exclude "),
        "{local_path}"
    );
    assert_eq!(add("Videos").ok().stderr, "");
    let typo = add("Vidoes").ok();
    assert!(
        typo.stderr.contains("`exclude Vidoes` matches nothing"),
        "{typo}"
    );
    world.shut_down(device);
}
