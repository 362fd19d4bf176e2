//! Devices in one network fetch from one another, and only what they may.

mod office;

use crate::support::http::{Answer, connect, connect_from, read_answer};
use crate::support::process;
use crate::support::proxy::Proxy;
use crate::support::server::Place;
use crate::support::world::{Device, MIB, World};
use crate::support::{soon, within};
use larder_core::{ChunkId, hex};
use larder_gate::client::{TrustAnchor, tls_config};
use larder_policy::peers::Summary;
use rustls::{ClientConnection, StreamOwned};
use serde_json::Value;
use std::fs;
use std::io::{BufReader, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Time limit of a command, in seconds.
const LIMIT_S: u64 = 60;

/// Returns what `larder status` says about peers.
fn status(device: &Place) -> Value {
    device.json(&["status"], LIMIT_S)["peers"].take()
}

/// Returns `field` of each peer of a device, in bytes.
fn moved(device: &Place, field: &str) -> Vec<usize> {
    let bytes = |peer: &Value| peer[field].as_u64().expect("there is a number") as usize;
    status(device)["devices"].as_array().expect("there is a list").iter().map(bytes).collect()
}

fn from_server(device: &Place) -> usize {
    status(device)["server_bytes"].as_u64().expect("there is a number") as usize
}

/// Waits until a device knows where this many peers listen.
#[track_caller]
fn await_peers(device: &Place, count: usize) {
    let knows = || status(device)["devices"].to_string().matches("\"address\":\"").count() == count;
    assert!(soon(knows), "{}\n{}", status(device), device.log());
}

fn put(world: &World, name: &str, bytes: usize) -> Vec<u8> {
    let content = world.random_bytes(bytes);
    world.server().client().ok("PUT", &format!("/dav/home/{name}"), &[], &content);
    content
}

fn order(device: &Device, words: &[&str]) {
    device.place.run(words, LIMIT_S).ok();
}

fn fetch(device: &Device, name: &str) {
    order(device, &["fetch", &device.path(name).display().to_string()]);
}

/// A client of the listener of a device, with the pass of one of its peers.
struct Listener {
    address: SocketAddr,
    fingerprint: [u8; 32],
    pass: String,
}

impl Listener {
    /// Returns the only peer of a device.
    fn known_to(device: &Place) -> Self {
        let read = || {
            let list: Value = serde_json::from_slice(&fs::read(device.path("data/peers.json")).ok()?).ok()?;
            let peer = &list["peers"][0];
            let port = peer["listener"]["addresses"][0].as_str()?.parse::<SocketAddr>().ok()?.port();
            let fingerprint = hex::bytes(peer["listener"]["fingerprint"].as_str()?)?.try_into().ok()?;
            let pass = peer["pass"].as_str()?.to_owned();
            Some(Self { address: ([127, 0, 0, 1], port).into(), fingerprint, pass })
        };
        assert!(soon(|| read().is_some()), "the device stores no peer");
        read().expect("the peer stays")
    }

    fn ask(&self, line: &str, body: &[u8]) -> Answer {
        let config = tls_config(vec![TrustAnchor::Fingerprint(self.fingerprint)]).expect("it is valid");
        let tls = ClientConnection::new(Arc::new(config), self.address.ip().into()).expect("it is valid");
        let mut stream = StreamOwned::new(tls, connect(self.address).expect("it listens").into_inner());
        let fields = format!("Authorization: Bearer {}\r\nContent-Length: {}", self.pass, body.len());
        let head = format!("{line} HTTP/1.1\r\nHost: peer\r\n{fields}\r\n\r\n");
        stream.write_all(&[head.as_bytes(), body].concat()).expect("the request is sent");
        read_answer(&mut BufReader::new(stream), false).expect("the device answers")
    }

    /// Returns true if the device has a chunk in its summary.
    fn mentions(&self, chunk: &[u8]) -> bool {
        let summary = Summary::from_bytes(&self.ask("GET /summary/", b"").body);
        summary.is_some_and(|summary| summary.may_have(&ChunkId::from_body(chunk)))
    }

    fn gives(&self, chunk: &[u8]) -> bool {
        self.ask("POST /chunks/1", &ChunkId::from_body(chunk).0).body.ends_with(chunk)
    }
}

#[test]
fn a_device_gives_only_what_was_sent_and_only_to_peers() {
    let Some(world) = World::new() else { return };
    let [giver, reader] = [(); 2].map(|()| world.device());
    let peer = Listener::known_to(&reader.place);
    let [public, secret, deleted] = [(); 3].map(|()| world.random_bytes(8000));
    order(&giver, &["limit", "--metered"]);
    giver.write("secret", &secret);
    giver.write("deleted", &deleted);
    fs::remove_file(giver.path("deleted")).expect("the file is deleted");
    assert_eq!(peer.ask("GET /summary/", b"").status, 503, "the network is metered");
    world.proxy.cut_requests_to(Some("/commits"));
    order(&giver, &["limit", "--online"]);
    world.server().client().ok("PUT", "/dav/home/public", &[], &public);
    assert!(soon(|| fs::read(giver.path("public")).is_ok_and(|read| read == public)));
    assert!(soon(|| peer.mentions(&public)) && peer.gives(&public));
    for unsent in [&secret, &deleted] {
        assert!(!peer.mentions(unsent) && !peer.gives(unsent));
    }
    world.proxy.cut_requests_to(None);
    giver.push();
    assert!(soon(|| peer.mentions(&secret)) && peer.gives(&secret));
    order(&giver, &["pause", "--up"]);
    assert!(!peer.gives(&public));
    order(&giver, &["resume", "--up"]);

    let connect = || connect_from([127, 0, 0, 2].into(), peer.address).expect("the device listens");
    let _silent_strangers: Vec<_> = (0..250).map(|_| connect()).collect();
    assert!(peer.gives(&public), "strangers have taken all places");
    let stranger = Listener { pass: "0".repeat(64), ..peer };
    let refused = stranger.ask("POST /chunks/1", &ChunkId::from_body(&public).0);
    assert_eq!((refused.status, refused.body.len()), (403, 0));
    world.end(vec![giver, reader]);
}

#[test]
fn a_project_gives_no_chunks_of_another() {
    let Some(world) = World::new() else { return };
    world.home.run(&["project", "add", "other", "--owner", "admin"], LIMIT_S).ok();
    let [ours, theirs] = [put(&world, "ours", 8000), world.random_bytes(8000)];
    world.server().client().ok("PUT", "/dav/other/theirs", &[], &theirs);
    let giver = Place::new().mounted(300);
    giver.log_in(world.proxy.address());
    // One machine mounts both projects.
    let [dir, data] = ["all", "projects"].map(|name| giver.path(name));
    let mut all = std::process::Command::new(crate::support::server::binary());
    all.args(["mount", &format!("http://{}", world.proxy.address())]).arg(&dir).arg("--data").arg(data);
    all.env("HOME", giver.path("home")).env_remove("XDG_CONFIG_HOME").env_remove("NOTIFY_SOCKET");
    let mounts = process::start(&mut all);
    assert!(soon(|| fs::read(dir.join("other/theirs")).is_ok() && fs::read(dir.join("home/ours")).is_ok()));
    let reader = world.device();
    let peer = Listener::known_to(&reader.place);
    let gives = [soon(|| peer.mentions(&ours)) && peer.gives(&ours), peer.gives(&theirs)];
    let listed = fs::read_to_string(reader.place.path("data/peers.json")).expect("the list is stored");
    mounts.signal(libc::SIGTERM);
    mounts.finish(LIMIT_S).ok();
    assert_eq!((gives, listed.matches("fingerprint").count()), ([true, false], 1));
    world.end(vec![reader]);
}

#[test]
fn a_peer_that_is_slow_or_dies_loses_its_parts() {
    let Some(world) = World::new() else { return };
    let [first, second] = ["first", "second"].map(|name| put(&world, name, 12 * MIB));
    let mut giver = world.device();
    assert!(giver.read("first") == first && giver.read("second") == second);
    order(&giver, &["limit", "--up", "64KiB/s"]);
    let reader = world.device();
    await_peers(&reader.place, 1);
    assert!(reader.read("first") == first);
    assert!(moved(&giver.place, "sent_bytes")[0] > 0, "the peer was not tried");
    assert!(moved(&reader.place, "received_bytes")[0] < 3 * MIB, "the limit of the peer applies");

    order(&giver, &["limit", "--up", "2MiB/s"]);
    world.home.run(&["limit", "--down", "64KiB/s"], LIMIT_S).ok();
    let late = world.device();
    await_peers(&late.place, 2);
    fetch(&late, "second");
    assert!(soon(|| moved(&late.place, "received_bytes").iter().sum::<usize>() > MIB));
    giver.dies();
    world.home.run(&["limit", "--down", "off"], LIMIT_S).ok();
    assert!(late.read("second") == second);
    world.end(vec![reader, late]);
}

/// Removes a user while a device of that user takes or gives 1 MiB/s. That device does not learn of it.
fn revoke(is_giver: bool) {
    let Some(world) = World::new() else { return };
    let film = put(&world, "film", 32 * MIB);
    let add = ["user", "add", "guest", "--role", "viewer", "--password-stdin"];
    process::start(&mut world.home.command(&add)).feed(b"of the guest").finish(LIMIT_S).ok();
    let line = Proxy::start(world.server().address());
    let place = Place::new().mounted(300);
    place.log_in_as(line.address(), ["guest", "of the guest"]);
    let running = Some(place.mount_home(line.address()).expect("the guest mounts the project"));
    let guest = Device { place, running };
    let member = world.device();
    let [giver, reader] = if is_giver { [&guest, &member] } else { [&member, &guest] };
    assert!(giver.read("film") == film && reader.path("film").exists());
    order(giver, &["limit", "--up", "1MiB/s"]);
    [giver, reader].into_iter().for_each(|device| await_peers(&device.place, 1));
    line.redirect(None);
    world.proxy.cut_requests_to(Some("/chunks"));
    fetch(reader, "film");
    let so_far = || moved(&guest.place, if is_giver { "sent_bytes" } else { "received_bytes" })[0];
    assert!(soon(|| so_far() > MIB), "{}\n{}", status(&reader.place), reader.place.log());

    world.home.run(&["user", "remove", "guest"], LIMIT_S).ok();
    let before = so_far();
    assert!(soon(|| moved(&member.place, "sent_bytes").is_empty()));
    let goes_on = within(Duration::from_secs(3), || so_far() > before + MIB);
    assert!(!goes_on, "more has moved than in a second");
    world.end(vec![member, guest]);
}

#[test]
fn a_revoked_peer_gets_nothing_after_a_second() {
    revoke(false);
}

#[test]
fn a_revoked_peer_is_not_asked_after_a_second() {
    revoke(true);
}
