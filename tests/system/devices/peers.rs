//! Tests that devices on the same network fetch from each other, and only data that they may read.

mod office;

use crate::support::http::{TestResponse, connect, connect_from, read_response};
use crate::support::process;
use crate::support::proxy::Proxy;
use crate::support::server::TestEnv;
use crate::support::world::{Device, MIB, World};
use crate::support::{eventually, within};
use larder_core::{ChunkId, hex};
use larder_device::known_projects::KnownProjects;
use larder_device_proto::{FrameHeader, listener_name};
use larder_http::client::{TrustAnchor, tls_config};
use larder_policy::peers::BloomFilter;
use larder_store::compression::decompress;
use rustls::{ClientConnection, StreamOwned};
use serde_json::Value;
use std::fs;
use std::io::{BufReader, Read, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Time limit of a command, in seconds.
const TIMEOUT_SECS: u64 = 60;

/// Returns what `larder status` says about peers.
fn status(device: &TestEnv) -> Value {
    device.json(&["status"], TIMEOUT_SECS)["peers"].take()
}

/// Returns `field` of each peer of a device, in bytes.
fn peer_bytes(device: &TestEnv, field: &str) -> Vec<usize> {
    let bytes = |peer: &Value| peer[field].as_u64().expect("the value is a number") as usize;
    status(device)["devices"]
        .as_array()
        .expect("there is a list")
        .iter()
        .map(bytes)
        .collect()
}

fn server_bytes(device: &TestEnv) -> usize {
    status(device)["server_bytes"]
        .as_u64()
        .expect("the value is a number") as usize
}

/// Waits until a device knows the addresses of `count` peers.
#[track_caller]
pub fn wait_for_peers(device: &TestEnv, count: usize) {
    let knows = || {
        status(device)["devices"]
            .to_string()
            .matches("\"address\":\"")
            .count()
            == count
    };
    assert!(eventually(knows), "{}\n{}", status(device), device.log());
}

fn put(world: &World, name: &str, bytes: usize) -> Vec<u8> {
    let content = world.random_bytes(bytes);
    world
        .server()
        .client()
        .ok("PUT", &format!("/dav/home/{name}"), &[], &content);
    content
}

fn run_command(device: &Device, args: &[&str]) {
    device.env.run(args, TIMEOUT_SECS).ok();
}

fn fetch(device: &Device, name: &str) {
    run_command(device, &["fetch", &device.path(name).display().to_string()]);
}

/// A client for a device's peer listener, using the peer token of one of that device's peers.
struct PeerClient {
    address: SocketAddr,
    fingerprint: [u8; 32],
    token: String,
}

impl PeerClient {
    /// Returns a client for the only peer that `device` knows.
    fn known_to(device: &TestEnv) -> Self {
        let read = || {
            let list: Value =
                serde_json::from_slice(&fs::read(device.path("data/peers/1/peers.json")).ok()?)
                    .ok()?;
            let peer = &list["peers"][0];
            let port = peer["listener"]["addresses"][0]
                .as_str()?
                .parse::<SocketAddr>()
                .ok()?
                .port();
            let fingerprint = hex::decode(peer["listener"]["fingerprint"].as_str()?)?
                .try_into()
                .ok()?;
            let token = peer["pass"].as_str()?.to_owned();
            Some(Self {
                address: ([127, 0, 0, 1], port).into(),
                fingerprint,
                token,
            })
        };
        assert!(eventually(|| read().is_some()), "the device stores no peer");
        read().expect("the peer stays")
    }

    fn request(&self, line: &str, body: &[u8]) -> TestResponse {
        let config =
            tls_config(vec![TrustAnchor::Fingerprint(self.fingerprint)]).expect("it is valid");
        let name = listener_name(&self.fingerprint)
            .try_into()
            .expect("it is valid");
        let tls = ClientConnection::new(Arc::new(config), name).expect("it is valid");
        let mut stream =
            StreamOwned::new(tls, connect(self.address).expect("it listens").into_inner());
        let fields = format!(
            "Authorization: Bearer {}\r\nContent-Length: {}",
            self.token,
            body.len()
        );
        let head = format!("{line} HTTP/1.1\r\nHost: peer\r\n{fields}\r\n\r\n");
        stream
            .write_all(&[head.as_bytes(), body].concat())
            .expect("the request is sent");
        read_response(&mut BufReader::new(stream), false).expect("the device responds")
    }

    /// Returns true if the device's Bloom filter contains the chunk.
    fn advertises(&self, chunk: &[u8]) -> bool {
        let filter = BloomFilter::from_bytes(&self.request("GET /home/summary/", b"").body);
        filter.is_some_and(|filter| filter.may_contain(&ChunkId::from_body(chunk)))
    }

    fn serves(&self, chunk: &[u8]) -> bool {
        self.request("POST /home/chunks/1", &ChunkId::from_body(chunk).0)
            .body
            .ends_with(chunk)
    }
}

#[test]
fn device_serves_only_uploaded_data_and_only_to_peers() {
    let Some(world) = World::new() else { return };
    let [seeder, reader] = [(); 2].map(|()| world.device());
    let peer = PeerClient::known_to(&reader.env);
    let [public, secret, deleted] = [(); 3].map(|()| world.random_bytes(8000));
    run_command(&seeder, &["limit", "--metered"]);
    seeder.write("secret", &secret);
    seeder.write("deleted", &deleted);
    fs::remove_file(seeder.path("deleted")).expect("the file is deleted");
    assert_eq!(
        peer.request("GET /home/summary/", b"").status,
        503,
        "the network is metered"
    );
    world.proxy.drop_requests_to(Some("/commits"));
    run_command(&seeder, &["limit", "--online"]);
    world
        .server()
        .client()
        .ok("PUT", "/dav/home/public", &[], &public);
    assert!(eventually(
        || fs::read(seeder.path("public")).is_ok_and(|read| read == public)
    ));
    assert!(eventually(|| peer.advertises(&public)) && peer.serves(&public));
    for unsent in [&secret, &deleted] {
        assert!(!peer.advertises(unsent) && !peer.serves(unsent));
    }
    world.proxy.drop_requests_to(None);
    seeder.push();
    assert!(eventually(|| peer.advertises(&secret)) && peer.serves(&secret));
    run_command(&seeder, &["pause"]);
    assert!(!peer.serves(&public));
    run_command(&seeder, &["resume"]);

    let connect = || connect_from([127, 0, 0, 2].into(), peer.address).expect("the device listens");
    let _silent_strangers: Vec<_> = (0..250).map(|_| connect()).collect();
    assert!(
        peer.serves(&public),
        "idle strangers used up all connection slots"
    );
    let config = Arc::new(
        tls_config(vec![TrustAnchor::Fingerprint(peer.fingerprint)]).expect("it is valid"),
    );
    let mut scanner = connect().into_inner();
    let mut hello = ClientConnection::new(config, peer.address.ip().into()).expect("it is valid");
    hello
        .write_tls(&mut scanner)
        .expect("the ClientHello is sent");
    assert_eq!(
        scanner.read(&mut [0]).expect("the device hangs up"),
        0,
        "a stranger got a response"
    );
    let stranger = PeerClient {
        token: "0".repeat(64),
        ..peer
    };
    let rejected = stranger.request("POST /home/chunks/1", &ChunkId::from_body(&public).0);
    assert_eq!((rejected.status, rejected.body.len()), (403, 0));
    world.shut_down(vec![seeder, reader]);
}

#[test]
fn peer_does_not_serve_chunks_from_another_project() {
    let Some(world) = World::new() else { return };
    world
        .server_env
        .run(
            &["project", "add", "other", "--owner", "admin"],
            TIMEOUT_SECS,
        )
        .ok();
    let [ours, theirs] = [put(&world, "ours", 8000), world.random_bytes(8000)];
    world
        .server()
        .client()
        .ok("PUT", "/dav/other/theirs", &[], &theirs);
    let seeder = TestEnv::new().with_mount(300);
    seeder.log_in(world.proxy.address());
    // One machine mounts both projects.
    let [dir, data] = ["all", "projects"].map(|name| seeder.path(name));
    let mut mount_all = std::process::Command::new(crate::support::server::binary());
    mount_all
        .args(["mount", &format!("http://{}", world.proxy.address())])
        .arg(&dir)
        .arg("--data")
        .arg(data);
    mount_all
        .env("HOME", seeder.path("home"))
        .env_remove("XDG_CONFIG_HOME")
        .env_remove("NOTIFY_SOCKET");
    let mounts = process::start(&mut mount_all);
    assert!(eventually(
        || fs::read(dir.join("other/theirs")).is_ok() && fs::read(dir.join("home/ours")).is_ok()
    ));
    let reader = world.device();
    let peer = PeerClient::known_to(&reader.env);
    let serves = [
        eventually(|| peer.advertises(&ours)) && peer.serves(&ours),
        peer.serves(&theirs),
    ];
    let listed = fs::read_to_string(reader.env.path("data/peers/1/peers.json"))
        .expect("the manifest is stored");
    mounts.signal(libc::SIGTERM);
    mounts.finish(TIMEOUT_SECS).ok();
    assert_eq!(
        (serves, listed.matches("fingerprint").count()),
        ([true, false], 1)
    );
    world.shut_down(vec![reader]);
}

#[test]
fn fetch_falls_back_from_slow_or_dead_peers() {
    let Some(world) = World::new() else { return };
    let [first, second] = ["first", "second"].map(|name| put(&world, name, 12 * MIB));
    let mut seeder = world.device();
    assert!(seeder.read("first") == first && seeder.read("second") == second);
    run_command(&seeder, &["limit", "--up", "64KiB/s"]);
    let reader = world.device();
    wait_for_peers(&reader.env, 1);
    // A device requests Bloom filters only while it fetches, and uses the server as long as a
    // filter is late or outdated. Repeat the download until the reader has a filter that covers the
    // file.
    let is_peer_tried = eventually(|| {
        run_command(
            &reader,
            &["free", &reader.path("first").display().to_string()],
        );
        assert!(reader.read("first") == first);
        peer_bytes(&seeder.env, "sent_bytes")[0] > 0
    });
    assert!(is_peer_tried, "the peer was not tried");
    assert!(
        peer_bytes(&reader.env, "received_bytes")[0] < 3 * MIB,
        "the peer's rate limit applies"
    );

    run_command(&seeder, &["limit", "--up", "2MiB/s"]);
    world
        .server_env
        .run(&["limit", "--down", "64KiB/s"], TIMEOUT_SECS)
        .ok();
    let late = world.device();
    wait_for_peers(&late.env, 2);
    fetch(&late, "second");
    assert!(eventually(|| peer_bytes(&late.env, "received_bytes")
        .iter()
        .sum::<usize>()
        > MIB));
    seeder.kill();
    world
        .server_env
        .run(&["limit", "--down", "off"], TIMEOUT_SECS)
        .ok();
    assert!(late.read("second") == second);
    world.shut_down(vec![reader, late]);
}

#[test]
fn limits_set_on_the_server_apply_between_peers() {
    let Some(world) = World::new() else { return };
    let content = world.random_bytes(8000);
    world
        .server()
        .client()
        .ok("PUT", "/dav/home/file", &[], &content);
    let [seeder, reader] = [(); 2].map(|()| world.device());
    assert!(seeder.read("file") == content);
    let peer = PeerClient::known_to(&reader.env);
    assert!(eventually(|| peer.advertises(&content)));
    let set_limit = |rate: &str, expected: Value| {
        world
            .server_env
            .run(&["limit", "--user", "admin", "--up", rate], TIMEOUT_SECS)
            .ok();
        let saved = || {
            serde_json::from_slice::<Value>(
                &fs::read(seeder.env.path("data/peers/1/peers.json")).ok()?,
            )
            .ok()
        };
        assert!(
            eventually(|| saved().is_some_and(|list| list["limits"]["up"] == expected)),
            "{:?}",
            saved()
        );
    };
    set_limit("16KiB/s", Value::from(16 << 10));
    let started = Instant::now();
    // These six responses take three seconds at that rate, less an initial burst.
    assert!((0..6).all(|_| peer.serves(&content)));
    assert!(
        started.elapsed() > Duration::from_millis(1500),
        "{:?}",
        started.elapsed()
    );
    set_limit("off", Value::Null);
    world.shut_down(vec![seeder, reader]);
}

/// Removes a user while that user's device is receiving or serving 1 MiB/s. The device is cut off
/// from the server, so it does not learn of the removal.
fn check_revocation(guest_is_seeder: bool) {
    let Some(world) = World::new() else { return };
    let video = put(&world, "film", 32 * MIB);
    world
        .server_env
        .run(
            &["project", "change", "home", "--member-peers", "true"],
            TIMEOUT_SECS,
        )
        .ok();
    let add = [
        "user",
        "add",
        "guest",
        "--role",
        "viewer",
        "--password-stdin",
    ];
    process::start(&mut world.server_env.command(&add))
        .feed(b"of the guest")
        .finish(TIMEOUT_SECS)
        .ok();
    let proxy = Proxy::start(world.server().address());
    let env = TestEnv::new().with_mount(300);
    env.log_in_as(proxy.address(), ["guest", "of the guest"]);
    let process = Some(
        env.mount_home(proxy.address())
            .expect("the guest mounts the project"),
    );
    let guest = Device { env, process };
    let member = world.device();
    let [seeder, reader] = if guest_is_seeder {
        [&guest, &member]
    } else {
        [&member, &guest]
    };
    assert!(seeder.read("film") == video && reader.path("film").exists());
    run_command(seeder, &["limit", "--up", "1MiB/s"]);
    [seeder, reader]
        .into_iter()
        .for_each(|device| wait_for_peers(&device.env, 1));
    proxy.redirect(None);
    world.proxy.drop_requests_to(Some("/chunks"));
    fetch(reader, "film");
    let transferred = || {
        peer_bytes(
            &guest.env,
            if guest_is_seeder {
                "sent_bytes"
            } else {
                "received_bytes"
            },
        )[0]
    };
    assert!(
        eventually(|| transferred() > MIB),
        "{}\n{}",
        status(&reader.env),
        reader.env.log()
    );

    world
        .server_env
        .run(&["user", "remove", "guest"], TIMEOUT_SECS)
        .ok();
    let before = transferred();
    assert!(eventually(
        || peer_bytes(&member.env, "sent_bytes").is_empty()
    ));
    let continues = within(Duration::from_secs(3), || transferred() > before + MIB);
    assert!(!continues, "the transfer continued for more than a second");
    world.shut_down(vec![member, guest]);
}

#[test]
fn revoked_peer_is_cut_off_within_a_second() {
    check_revocation(false);
}

#[test]
fn devices_stop_fetching_from_a_revoked_peer_within_a_second() {
    check_revocation(true);
}

#[test]
fn a_peer_gets_no_chunk_of_a_project_that_it_may_not_read() {
    let Some(world) = World::new() else { return };
    let mut owner = world.server().client();
    let json = [("Content-Type", "application/json")];
    owner.ok("POST", "/api/projects", &json, br#"{"name":"taxes"}"#);
    let allow_peers = ["project", "change", "home", "--member-peers", "true"];
    world.server_env.run(&allow_peers, TIMEOUT_SECS).ok();
    let [public, secret] = [(); 2].map(|()| world.random_bytes(8000));
    owner.ok("PUT", "/dav/home/public", &[], &public);
    owner.ok("PUT", "/dav/taxes/secret", &[], &secret);

    let seeder = TestEnv::new().with_mount(TIMEOUT_SECS);
    seeder.log_in(world.proxy.address());
    let mounted = seeder.mount_project(&format!("http://{}/", world.proxy.address()));
    let mounted = mounted.expect("the projects are mounted");
    for path in ["home/public", "taxes/secret"] {
        fs::read(seeder.mount_point().join(path)).expect("the file is read");
    }

    // The guest is a member of `home` only.
    let guest = world.device_with_role("editor");
    let peer = PeerClient::known_to(&guest.env);
    assert!(eventually(|| peer.advertises(&public)) && peer.serves(&public));
    assert!(!peer.advertises(&secret) && !peer.serves(&secret));
    let projects = KnownProjects::read(&seeder.data_dir()).expect("the list is read");
    let taxes = &projects.find("taxes").expect("the project is known").id;
    let request = format!("POST /{taxes}/chunks/1");
    let rejected = peer.request(&request, &ChunkId::from_body(&secret).0);
    assert_eq!((rejected.status, rejected.body.len()), (403, 0));

    mounted.stop();
    world.shut_down(vec![guest]);
}

#[test]
fn peers_send_text_compressed() {
    let Some(world) = World::new() else { return };
    let text = b"a line of text\n".repeat(1000);
    world
        .server()
        .client()
        .ok("PUT", "/dav/home/text", &[], &text);
    let [seeder, reader] = [(); 2].map(|()| world.device());
    let peer = PeerClient::known_to(&reader.env);
    fetch(&seeder, "text");
    assert!(eventually(|| peer.advertises(&text)));
    let frame = peer
        .request("POST /home/chunks/1", &ChunkId::from_body(&text).0)
        .body;
    let (header, payload) = frame.split_first_chunk().expect("the frame has a header");
    assert_eq!(
        FrameHeader::decode(*header),
        FrameHeader::Compressed(payload.len())
    );
    assert!(decompress(payload, text.len()).expect("the payload is valid") == text);
}

#[test]
fn a_mounted_device_lists_the_cached_and_published_files_that_a_peer_reads() {
    let Some(world) = World::new() else { return };
    put(&world, "film", 8 << 20);
    let [seeder, reader] = [(); 2].map(|()| world.device());
    fetch(&seeder, "film");
    let folder = seeder.env.path("footage");
    fs::create_dir(&folder).expect("the folder is created");
    fs::write(folder.join("clip"), world.random_bytes(8 << 20)).expect("it is written");
    let folder = folder.display().to_string();
    run_command(&seeder, &["publish", &folder, "home/footage"]);
    assert!(eventually(|| reader.path("footage/clip").exists()));
    wait_for_peers(&reader.env, 1);

    run_command(&reader, &["limit", "--down", "2MiB/s"]);
    run_command(&seeder, &["limit", "--up", "2MiB/s"]);
    for name in ["film", "footage/clip"] {
        let is_listed = || {
            let list = seeder.env.json(&["transfers"], TIMEOUT_SECS);
            let mut rows = list["transfers"].as_array().into_iter().flatten();
            rows.any(|row| row["cause"] == "peer" && row["path"].to_string().contains(name))
        };
        let path = reader.path(name);
        let read = std::thread::spawn(|| fs::read(path));
        assert!(eventually(is_listed), "{name}");
        read.join().expect("no panic").expect("the file is read");
    }
    run_command(&seeder, &["folders", "remove", &folder]);
    world.shut_down(vec![seeder, reader]);
}
