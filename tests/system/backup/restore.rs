//! Tests `larder up --from`, with and without `--at`, and the drill.

use super::{LIMIT_S, bucket_in_memory, copy, get, place, put, state, warnings};
use crate::server::shares::share;
use crate::support::http::Client;
use crate::support::server::{LineProcess, PASSWORD, Place};
use crate::support::world::{MIB, World};
use crate::support::{free_port, lacking, process, skip, soon};
use larder_testkit::Random;
use larder_testkit::bucket::Bucket;
use serde_json::json;

#[test]
fn users_links_and_devices_outlive_their_machine() {
    if let Some(why) = lacking(true, &[]) {
        return skip(&why);
    }
    let bucket = Bucket::start();
    let url = bucket.url("home");
    let mut world = World::at(place(&["--copy", &url, "--copy-lag", "1s"]));
    let film = world.random_bytes(3 * MIB);
    put(&mut world.server().client(), "film", &film);
    let add = ["user", "add", "ben", "--password-stdin"];
    process::start(&mut world.home.command(&add)).feed(b"the words of ben").finish(LIMIT_S).ok();
    let (_, link) = share(&world.home, &["home/film"]);
    let device = world.device();
    device.write("letter", b"from the device");
    device.push();
    let is_sent = || state(&world.home)["unsent_bytes"] == 0 && state(&world.home)["is_complete"] == true;
    assert!(soon(is_sent), "changes are sent by themselves: {}", state(&world.home));

    world.cut();
    world.server.take().expect("the server runs").kill();
    device.write("meanwhile", b"without a server");
    world.home = place(&["--from", &url]);
    world.server = Some(world.home.start());
    world.mend();

    let address = world.server().address();
    let mut ben = Client::new(address, "ben", "the words of ben");
    assert_eq!(get(&mut ben, "letter"), b"from the device");
    assert!(Client::anonymous(address).ok("GET", &format!("{link}/film"), &[], b"").body == film);
    device.push();
    assert_eq!(world.get("meanwhile"), b"without a server");
    assert!(device.read("film") == film);
    assert_eq!(device.names(), ["film", "letter", "meanwhile"], "there are no conflicts");
    // The flag may stay in the file of a service.
    world.server_dies();
    assert_eq!(world.get("meanwhile"), b"without a server");
    world.end(vec![device]);
}

#[test]
fn a_restored_server_has_the_same_certificate() {
    let (bucket, _) = bucket_in_memory();
    let url = bucket.url("home");
    let port = free_port();
    let first = place(&["--copy", &url, "--tls-self-signed"]).on_port(port);
    let server = first.start();
    let fingerprint = first.json(&["status"], LIMIT_S)["fingerprint"].clone();
    let laptop = Place::new();
    let address = format!("https://{}", server.address());
    let text = fingerprint.as_str().expect("there is a fingerprint");
    let login = ["login", &address, "--user", "admin", "--password-stdin", "--fingerprint", text];
    process::start(&mut laptop.command(&login)).feed(PASSWORD.as_bytes()).finish(LIMIT_S).ok();
    // This sends the log-in, long before the lag has passed.
    server.stop();

    let second = place(&["--from", &url, "--tls-self-signed"]).on_port(port);
    let server = second.start();
    assert_eq!(second.json(&["status"], LIMIT_S)["fingerprint"], fingerprint);
    laptop.json(&["project", "list", "--server", &address], LIMIT_S);
    server.stop();
}

#[test]
fn a_view_of_the_past_changes_nothing_in_the_copy() {
    let (bucket, objects) = bucket_in_memory();
    let url = bucket.url("home");
    let home = place(&["--copy", &url, "--copy-lag", "1d"]);
    let server = home.start();
    put(&mut server.client(), "letter", b"first");
    copy(&home, "send");
    let now = larder_drive::Clock::system().now();
    let then = jiff::Timestamp::from_nanosecond(now.0.into()).expect("it is a time").to_string();
    put(&mut server.client(), "letter", b"second");
    copy(&home, "send");

    let names = objects.names("");
    let past = place(&["--from", &url, "--at", &then]);
    for _ in 0..2 {
        let view = past.start();
        assert_eq!(get(&mut view.client(), "letter"), b"first");
        put(&mut view.client(), "note", b"goes nowhere");
        assert!(warnings(&mut view.client()).contains(&json!("past_view")));
        assert!(past.run(&["copy", "status"], LIMIT_S).ok().stdout.contains("changes here go nowhere"));
        view.stop();
    }
    assert_eq!(objects.names(""), names);
    let present = past.run(&["up", "--no-mount", "--listen", "127.0.0.1:0", "--from", &url], LIMIT_S);
    assert!(present.code() == 1 && present.stderr.contains("shows the drive as it was"), "{present}");
    let early = ["up", "--no-mount", "--listen", "127.0.0.1:0", "--from", &url, "--at", "2020-01-01"];
    assert_eq!(place(&[]).run(&early, LIMIT_S).code(), 1);

    put(&mut server.client(), "letter", b"third");
    assert_eq!(copy(&home, "send")["role"], "owner");
    server.stop();

    // The past becomes a drive of its own.
    copy(&past, "stop");
    let again = bucket.url("again");
    let mut start =
        past.command(&["up", "--no-mount", "--listen", "127.0.0.1:0", "--copy", &again, "--json"]);
    let own = LineProcess::start(&mut start);
    own.line(LIMIT_S);
    assert_eq!(copy(&past, "send")["role"], "owner");
    let restored = place(&["--from", &again]);
    assert_eq!(get(&mut restored.start().client(), "letter"), b"first");
}

#[test]
fn a_former_server_stops_sending_and_says_so() {
    let (bucket, _) = bucket_in_memory();
    let url = bucket.url("home");
    let former = place(&["--copy", &url, "--copy-lag", "1s"]);
    let old = former.start();
    put(&mut old.client(), "both", b"sent");
    copy(&former, "send");
    let next = place(&["--from", &url]);
    let new = next.start();
    put(&mut new.client(), "new", b"of the next one");
    put(&mut old.client(), "old", b"only here");
    assert!(soon(|| state(&former)["role"] == "replaced"), "{}", state(&former));
    assert!(warnings(&mut old.client()).contains(&json!("replaced")));
    for command in [&["copy", "status"][..], &["doctor"]] {
        let shown = former.run(command, LIMIT_S);
        assert!(shown.code() == 1 && shown.stdout.contains("has continued this drive"), "{shown}");
    }
    assert_ne!(former.run(&["copy", "send"], LIMIT_S).code(), 0);
    new.stop();
    old.stop();

    let third = place(&["--from", &url]);
    let last = third.start();
    assert_eq!(get(&mut last.client(), "new"), b"of the next one");
    let answer = last.client().send("GET", "/dav/home/old", &[], b"").expect("the server answers");
    assert_eq!(answer.status, 404);
    last.stop();
}

#[test]
fn a_drill_reads_from_the_bucket_and_finds_its_damage() {
    let (bucket, objects) = bucket_in_memory();
    let home = place(&["--copy", &bucket.url("home"), "--copy-lag", "1d"]);
    let server = home.start();
    let film = Random::seeded().bytes(MIB / 2);
    put(&mut server.client(), "film", &film);
    home.json(&["project", "add", "photos", "--owner", "admin"], LIMIT_S);
    server.client().ok("PUT", "/dav/photos/cat", &[], b"a cat");
    copy(&home, "send");
    let drilled = copy(&home, "drill");
    assert_eq!([&drilled["projects"], &drilled["read_files"]], [2, 2], "{drilled}");
    assert_eq!(drilled["read_bytes"], film.len() + 5);
    assert!(!home.data().join("drill").exists());

    let made = home.json(&["admin", "schedule", "create", "--task", "drill"], LIMIT_S);
    let run = ["admin", "schedule", "run", made["id"].as_str().expect("it has an id"), "--of-server"];
    let last = || home.json(&["admin", "schedule", "list", "--of-server"], LIMIT_S)[0]["last_result"].clone();
    home.run(&run, LIMIT_S).ok();
    assert!(soon(|| last()["success"] == true), "{}", last());
    assert_eq!(copy(&home, "send")["role"], "owner");

    let size = |name: &String| objects.body(name).map_or(0, |body| body.len() as u64);
    let largest = objects.names("").into_iter().max_by_key(size).expect("there are objects");
    objects.damage(&largest, size(&largest) / 2);
    assert_eq!(home.run(&["copy", "drill"], LIMIT_S).code(), 1);
    assert_eq!(copy(&home, "verify")["repaired"], 1);
    copy(&home, "drill");
    server.stop();
}
