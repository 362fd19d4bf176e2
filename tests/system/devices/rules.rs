//! Tests the rules of a device: no client that authenticates as the device sees excluded files, immediately
//! and wherever the rules were changed.

#![cfg(target_os = "linux")]

use crate::support;
use crate::support::http::Client;
use crate::support::remote::{MIB, World, errno, names};
use larder_testkit::load::assert_within;
use rustix::io::Errno;
use serde_json::Value;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

/// Maximum time until a change of rules has an effect.
const SEEN: Duration = Duration::from_secs(1);

/// Runs `larder admin rules ARGUMENTS` for the mount, which must succeed. Returns its JSON output.
#[track_caller]
fn rules(world: &World, arguments: &[&str]) -> Value {
    let mount = world.device.mount().display().to_string();
    world.device.json(&[&["admin", "rules", "--in", &mount], arguments].concat(), 30)
}

/// Returns a WebDAV client with the token of the device.
fn webdav(world: &World) -> Client {
    Client::bearer(world.server().address(), &token(world))
}

fn token(world: &World) -> String {
    let servers =
        fs::read_dir(world.device.path("home/.config/larder/servers")).expect("the device is logged in");
    let file =
        servers.map(|entry| entry.expect("the entry is readable").path()).next().expect("there is a server");
    let server: Value =
        serde_json::from_slice(&fs::read(file).expect("the file is read")).expect("the JSON is valid");
    server["token"].as_str().expect("there is a token").to_owned()
}

fn status(client: &mut Client, method: &str, path: &str, body: &[u8]) -> u16 {
    let answer = client.send(method, path, &[], body);
    // The server closes a connection on which it refused a body.
    answer.or_else(|_| client.send(method, path, &[], body)).expect("the server answers").status
}

/// Returns the names in a folder, as `client` sees them.
fn listed(client: &mut Client, folder: &str) -> Vec<String> {
    let path = format!("/dav/home/{folder}");
    let answer = client.ok("PROPFIND", &path, &[("Depth", "1")], b"");
    let text = answer.text();
    let hrefs = text.split("<D:href>").skip(1).filter_map(|rest| rest.split("</D:href>").next());
    let mut names: Vec<String> = hrefs
        .filter_map(|href| href.trim_end_matches('/').strip_prefix(&path))
        .map(|name| name.trim_start_matches('/').to_owned())
        .filter(|name| !name.is_empty())
        .collect();
    names.sort_unstable();
    names
}

/// Waits until `seen` returns true, and returns how long that took.
#[track_caller]
fn until(world: &World, seen: impl Fn() -> bool) -> Duration {
    let begun = Instant::now();
    assert!(support::soon(seen), "{}", world.device.log());
    begun.elapsed()
}

fn is_missing(path: &Path) -> bool {
    errno(fs::metadata(path)) == Some(Errno::NOENT.raw_os_error())
}

#[test]
fn an_excluded_folder_disappears_within_a_second() {
    let Some(world) = World::new() else { return };
    for folder in ["Videos", "Photos"] {
        world.send("MKCOL", folder, &[]);
        world.put(&format!("{folder}/one.bin"), &world.random_bytes(MIB));
    }
    let device = world.mount();
    let mut client = webdav(&world);
    let film = world.file("Videos/one.bin");
    assert_eq!(names(&world.device.mount()), ["Photos", "Videos"]);
    assert!(fs::metadata(&film).is_ok(), "the film is not visible");
    assert_eq!(listed(&mut client, ""), ["Photos", "Videos"]);

    // A change by the device itself has taken effect when the command returns.
    let answer = rules(&world, &["add", "exclude", "Videos"]);
    assert_eq!((&answer["version"], &answer["rules"][0]), (&1.into(), &"exclude Videos".into()), "{answer}");
    assert_eq!((answer["by"].as_str(), answer["on"].is_string()), (Some("admin"), true), "{answer}");
    let took = until(&world, || names(&world.device.mount()) == ["Photos"] && is_missing(&film));
    assert_within(took, SEEN, "the change of rules");
    assert_eq!(listed(&mut client, ""), ["Photos"]);
    // Many clients have a field for a password but none for a token.
    let mut basic = Client::new(world.server().address(), "any-name", &token(&world));
    assert_eq!(listed(&mut basic, ""), ["Photos"]);
    assert_eq!(status(&mut client, "GET", "/dav/home/Videos/one.bin", b""), 404);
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
    assert_eq!(errno(fs::create_dir(world.file("Videos"))), Some(Errno::ACCESS.raw_os_error()));
    assert_eq!(
        errno(fs::rename(world.file("Photos"), world.file("Videos"))),
        Some(Errno::ACCESS.raw_os_error())
    );
    let mut all = world.server().client();
    assert_eq!(listed(&mut all, ""), ["Photos", "Videos"], "the rules apply to other clients");

    // A change by the operator of the server reaches the device through the change feed.
    let id = world.home.json(&["access", "list"], 30)[0]["id"].as_str().expect("there is an id").to_owned();
    let at_home = |arguments: &[&str]| {
        let data = world.home.data().display().to_string();
        world.home.json(&[&["admin", "rules", "--data", &data, "--device", &id], arguments].concat(), 30)
    };
    assert_eq!(at_home(&["list"])["rules"][0], "exclude Videos");
    at_home(&["add", "exclude", "*.bin"]);
    let begun = Instant::now();
    let photo = world.file("Photos/one.bin");
    until(&world, || is_missing(&photo) && names(&world.file("Photos")).is_empty());
    println!("{took:?} after the device's own command, {:?} after the operator's", begun.elapsed());
    assert_within(begun.elapsed(), SEEN, "the operator's change of rules");
    assert_eq!(listed(&mut client, "Photos"), Vec::<String>::new());
    assert_eq!(errno(fs::remove_dir(world.file("Photos"))), Some(Errno::NOTEMPTY.raw_os_error()));
    assert_eq!(
        status(&mut client, "DELETE", "/dav/home/Photos", b""),
        409,
        "a folder with excluded files was deleted"
    );
    assert_eq!(errno(fs::write(world.file("a.bin"), b"x")), Some(Errno::ACCESS.raw_os_error()));

    // The folder comes back unchanged.
    at_home(&["set", "/dev/null"]);
    until(&world, || names(&world.device.mount()) == ["Photos", "Videos"] && fs::metadata(&film).is_ok());
    world.end(device);
}

#[test]
fn rules_hold_without_the_server_and_after_a_restart() {
    let Some(world) = World::new() else { return };
    world.send("MKCOL", "Videos", &[]);
    world.put("note", b"x");
    let device = world.mount();
    assert_eq!(names(&world.device.mount()), ["Videos", "note"]);
    rules(&world, &["add", "exclude Videos"]);
    world.proxy.redirect(None);
    assert_eq!(names(&world.device.mount()), ["note"]);
    assert_eq!(rules(&world, &[])["rules"][0], "exclude Videos");
    let mount = world.device.mount().display().to_string();
    let refused = world.device.run(&["admin", "rules", "--in", &mount, "remove", "1"], 60);
    assert_eq!(refused.code(), 75, "{}", refused.stderr);
    assert!(refused.stderr.contains("the server keeps the rules"), "{}", refused.stderr);
    device.kill();
    let device = world.mount();
    assert_eq!(names(&world.device.mount()), ["note"]);
    world.proxy.redirect(Some(world.server().address()));
    rules(&world, &["remove", "1"]);
    assert_eq!(names(&world.device.mount()), ["Videos", "note"]);
    world.end(device);
}

#[test]
fn invalid_rules_are_refused_with_the_mistake_marked() {
    let Some(world) = World::new() else { return };
    let device = world.mount();
    let mount = world.device.mount().display().to_string();
    let refused = world.device.run(&["admin", "rules", "--in", &mount, "add", "exclude", "a/[b"], 30);
    assert_eq!(refused.code(), 2, "{}", refused.stderr);
    assert!(refused.stderr.contains("\n  exclude a/[b\n            ^^\n"), "{}", refused.stderr);
    assert!(refused.stderr.contains("at character 11 is not a valid pattern"), "{}", refused.stderr);
    let file = world.device.path("rules.txt");
    fs::write(&file, "pin Photos\nexlude Videos\n").expect("the file is written");
    let refused =
        world.device.run(&["admin", "rules", "--in", &mount, "set", &file.display().to_string()], 30);
    assert_eq!(refused.code(), 2, "{}", refused.stderr);
    assert!(refused.stderr.contains("line 2:"), "{}", refused.stderr);
    assert!(refused.stderr.contains("\n  exlude Videos\n  ^^^^^^\n"), "{}", refused.stderr);
    assert_eq!(rules(&world, &["list"])["version"], 0, "refused rules were stored");
    world.end(device);
}

#[test]
fn one_device_can_edit_the_rules_of_another() {
    let Some(world) = World::new() else { return };
    world.send("MKCOL", "Videos", &[]);
    let device = world.mount();
    assert_eq!(names(&world.device.mount()), ["Videos"]);
    // The device uses its own id, as if it were another device, so the change arrives through the change
    // feed.
    let id = world.home.json(&["access", "list"], 30)[0]["id"].as_str().expect("there is an id").to_owned();
    let answer = rules(&world, &["--device", &id, "add", "exclude", "Videos"]);
    assert_eq!(answer["rules"][0], "exclude Videos", "{answer}");
    let took = until(&world, || names(&world.device.mount()).is_empty());
    assert_within(took, SEEN, "the change of rules");
    let mount = world.device.mount().display().to_string();
    let refused = world.device.run(&["admin", "rules", "--in", &mount, "--device", "0123456789abcdef"], 30);
    assert!(refused.code() == 1 && refused.stderr.contains("there is no device"), "{refused}");
    world.end(device);
}

#[test]
fn excluding_a_file_ends_its_fetch() {
    let Some(world) = World::new() else { return };
    world.send("MKCOL", "Videos", &[]);
    world.put("Videos/film", &world.random_bytes(64 * MIB));
    let device = world.mount();
    let film = world.file("Videos/film").display().to_string();
    assert!(fs::metadata(&film).is_ok());
    world.proxy.pause_at(Some(world.proxy.moved() + 8 * MIB));
    world.device.json(&["fetch", &film], 30);
    assert!(support::soon(|| world.proxy.is_paused()), "{}", world.device.log());
    world.device.json(&["pause", &film], 30);
    world.proxy.pause_at(None);
    rules(&world, &["add", "exclude", "Videos"]);
    let mount = world.device.mount().display().to_string();
    let fetches = || world.device.json(&["status", &mount], 30)["fetches"].clone();
    assert!(support::soon(|| fetches()[0]["state"] == "cancelled"), "{}", fetches());
    world.end(device);
}
