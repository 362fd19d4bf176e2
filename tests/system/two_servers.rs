//! Two servers take turns with a drive, with a real PostgreSQL and a bucket. `cluster` does the same under
//! load, and with a network between them.

use crate::support::http::{Client, JSON};
use crate::support::process::{self, signal};
use crate::support::server::{LineProcess, PASSWORD, Place};
use crate::support::websocket::HANDSHAKE;
use crate::support::{free_port, skip, soon};
use larder_testkit::Random;
use larder_testkit::bucket::Bucket;
use larder_testkit::objects::MemoryObjects;
use larder_testkit::postgres::Postgres;
use serde_json::{Value, json};
use std::fs::{self, OpenOptions};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::time::{Duration, Instant};

/// Time limit of a command, and of a change of the owner, in seconds.
const LIMIT_S: u64 = 120;
const LOCK: &[u8] =
    b"<lockinfo xmlns='DAV:'><lockscope><exclusive/></lockscope><locktype><write/></locktype>\
                      </lockinfo>";
const FINGERPRINT: &[u8] =
    b"<propfind xmlns='DAV:'><prop><data-fingerprint xmlns='http://owncloud.org/ns'/></prop></propfind>";

struct Engines {
    database: Postgres,
    bucket: Bucket,
}

/// A data directory and a port.
struct Machine {
    place: Place,
    address: SocketAddr,
    arguments: Vec<String>,
}

impl Engines {
    fn start() -> Option<Self> {
        let Some(database) = Postgres::start() else {
            skip("there is no PostgreSQL server");
            return None;
        };
        Some(Self { database, bucket: Bucket::in_memory(Ipv4Addr::LOCALHOST.into(), MemoryObjects::new()) })
    }

    fn machine(&self) -> Machine {
        self.machine_with("drive", "ab")
    }

    fn machine_with(&self, prefix: &str, key_digits: &str) -> Machine {
        let place = Bucket::ENV.iter().fold(Place::new(), |place, set| place.with_variable(set.0, set.1));
        let key = OpenOptions::new().create_new(true).write(true).mode(0o600).open(place.path("key"));
        key.and_then(|mut key| key.write_all(key_digits.repeat(32).as_bytes())).expect("the key is written");
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        let url = self.database.url().replace('@', ":hidden@");
        let copy = self.bucket.url(prefix);
        let key = place.path("key").display().to_string();
        let line = format!("--json up --listen {address} --copy {copy} --copy-key {key} --drive {url}");
        Machine { place, address, arguments: line.split(' ').map(str::to_owned).collect() }
    }
}

impl Machine {
    fn command(&self) -> Command {
        self.place.command(&self.arguments.iter().map(String::as_str).collect::<Vec<_>>())
    }

    /// Starts a server, which begins as a standby. Its log goes to the output of the test.
    fn stand_by(&self, more: &[&str]) -> LineProcess {
        let server = LineProcess::start(self.command().args(more));
        next(&server, "standby");
        server
    }

    fn own(&self) -> LineProcess {
        let server = self.stand_by(&[]);
        next(&server, "ready");
        server
    }

    /// Waits until `larder status` says `state`.
    #[track_caller]
    fn await_state(&self, state: &str) {
        let status = || self.place.run(&["status"], LIMIT_S);
        assert!(soon(|| status().stderr.contains(state)), "{}", status());
    }

    fn client(&self) -> Client {
        Client::new(self.address, "admin", PASSWORD)
    }

    #[track_caller]
    fn put(&self, name: &str, content: &[u8]) {
        self.client().ok("PUT", &format!("/dav/home/{name}"), &[], content);
    }

    #[track_caller]
    fn get(&self, name: &str) -> Vec<u8> {
        self.client().ok("GET", &format!("/dav/home/{name}"), &[], b"").body
    }

    fn health(&self) -> Option<u16> {
        Client::anonymous(self.address).send("GET", "/healthz", &[], b"").ok().map(|answer| answer.status)
    }
}

/// Reads the next line of a server, which must say that it is in this state.
#[track_caller]
fn next(server: &LineProcess, state: &str) -> Value {
    let line: Value = serde_json::from_str(&server.line(LIMIT_S)).expect("the line is JSON");
    assert_eq!(line[state], true, "{line}");
    line
}

/// Ends or stops `owner` with a signal, and waits until `standby` serves.
fn replace(owner: &LineProcess, number: i32, standby: &LineProcess) -> Value {
    let started = Instant::now();
    signal(owner.id(), number);
    let ready = next(standby, "ready");
    println!("served again {:?} after signal {number}", started.elapsed());
    ready
}

fn stop(server: LineProcess) {
    signal(server.id(), libc::SIGTERM);
    assert!(server.ended().success());
}

#[test]
fn locks_uploads_sessions_and_cursors_outlive_a_killed_owner() {
    let Some(engines) = Engines::start() else { return };
    let [first, second] = [0; 2].map(|_| engines.machine());
    let owner = first.own();
    let standby = second.stand_by(&[]);
    second.await_state("standby; the owner is");
    assert!(TcpStream::connect(second.address).is_err(), "a standby has no open port");
    let mut client = first.client();
    let content = Random::seeded().bytes(2 << 20);
    first.put("large", &content);
    let locked = client.ok("LOCK", "/dav/home/large", &[("Timeout", "Second-3600")], LOCK);
    let lock = format!("({})", locked.header("lock-token").expect("there is a token"));
    let new = json!({ "project": "home", "file_name": "up", "total_size": 2 << 20, "chunk_size": 1 << 20 });
    let upload = client.ok("POST", "/api/sync/upload/start", &[JSON], new.to_string().as_bytes()).json();
    let send_chunk = |client: &mut Client, number: usize| {
        let call = format!("/api/sync/upload/{}/chunk/{number}", upload["upload_id"].as_str().unwrap_or(""));
        client.ok(
            "POST",
            &call,
            &[("Content-Type", "application/octet-stream")],
            &content[number << 20..][..1 << 20],
        )
    };
    send_chunk(&mut client, 0);
    let log_in = json!({ "user": "admin", "password": PASSWORD }).to_string();
    let session = Client::anonymous(first.address).ok("POST", "/api/auth/login", &[JSON], log_in.as_bytes());
    let cookie =
        session.header("set-cookie").and_then(|set| set.split(';').next()).expect("there is a cookie");
    let fingerprint = |client: &mut Client| {
        client.ok("PROPFIND", "/remote.php/dav/files/admin/home/", &[("Depth", "0")], FINGERPRINT).text()
    };
    let before = fingerprint(&mut client);
    first.place.run(&["project", "add", "photos"], LIMIT_S).ok();
    let device = client.ok("POST", "/api/devices", &[JSON], br#"{"name":"laptop"}"#).json();
    let mut device = Client::bearer(first.address, device["token"].as_str().expect("there is a token"));
    let cursor = device.ok("GET", "/api/v1/projects/home", &[], b"").json()["cursor"].take();
    first.put("last", b"acknowledged");

    replace(&owner, libc::SIGKILL, &standby);
    let mut client = second.client();
    assert!(second.get("large") == content && second.get("last") == b"acknowledged");
    assert_eq!(client.send("PUT", "/dav/home/large", &[], b"").expect("it answers").status, 423);
    client.ok("PUT", "/dav/home/large", &[("If", &lock)], b"by the holder of the lock");
    send_chunk(&mut client, 1);
    assert!(second.get("up") == content);
    Client::anonymous(second.address).ok("GET", "/api/me", &[("Cookie", cookie)], b"");
    assert_eq!(fingerprint(&mut client), before, "clients of Nextcloud would assume a restore");
    client.ok("PUT", "/dav/photos/first", &[], b"");
    let changes = format!("/api/v1/projects/home/changes?after={}", cursor.as_str().unwrap_or(""));
    assert!(device.moved(second.address).ok("GET", &changes, &[], b"").text().contains("\"last\""));
    assert!(client.metric("larder_tail_rows_total") > 0 && client.metric("larder_owner_generation") > 1);
    stop(standby);
}

#[test]
fn a_stopped_server_hands_over_despite_open_connections() {
    let Some(engines) = Engines::start() else { return };
    let machines = [0; 2].map(|_| engines.machine());
    let mut owner = machines[0].own();
    for round in 0..3 {
        let [from, to] = [round % 2, (round + 1) % 2].map(|index| &machines[index]);
        let standby = to.stand_by(&[]);
        to.await_state("standby; the owner is");
        from.put(&format!("{round}"), b"kept");
        let _socket = from.client().open("GET /api/projects/home/ws", HANDSHAKE);
        let _upload =
            from.client().open("PUT /dav/home/slow", "Expect: 100-continue\r\nContent-Length: 9\r\n");
        replace(&owner, libc::SIGTERM, &standby);
        assert!(owner.ended().success());
        (0..=round).for_each(|earlier| assert_eq!(to.get(&format!("{earlier}")), b"kept"));
        owner = standby;
    }
    stop(owner);
}

#[test]
fn the_next_owner_has_the_certificate_of_the_first() {
    let Some(engines) = Engines::start() else { return };
    let [first, second] = [0; 2].map(|_| engines.machine());
    let owner = first.stand_by(&["--tls-self-signed"]);
    let fingerprint = next(&owner, "ready")["fingerprint"].take();
    drop(owner);
    // Nothing was handed over, but the test does not wait for the lease.
    engines.database.sql("UPDATE larder_drives SET token = ''");
    let owner = second.stand_by(&["--tls-self-signed"]);
    assert!(fingerprint.is_string() && next(&owner, "ready")["fingerprint"] == fingerprint);
}

#[test]
fn a_paused_owner_shows_nothing_old_and_stands_by_again() {
    let Some(engines) = Engines::start() else { return };
    let [first, second] = [0; 2].map(|_| engines.machine());
    let owner = first.own();
    let standby = second.stand_by(&[]);
    let mut clients = [0; 2].map(|_| first.client());
    clients.iter_mut().for_each(|client| drop(client.ok("PUT", "/dav/home/file", &[], b"old")));
    replace(&owner, libc::SIGSTOP, &standby);
    second.put("file", b"new");
    let waiting = [("GET", ""), ("PUT", "late")].map(|(method, body)| {
        let mut stream = TcpStream::connect(first.address).expect("the kernel accepts it");
        let fields =
            format!("Authorization: {}\r\nContent-Length: {}", clients[0].authorization(), body.len());
        let request =
            format!("{method} /dav/home/file HTTP/1.1\r\nHost: localhost\r\n{fields}\r\n\r\n{body}");
        stream.write_all(request.as_bytes()).expect("the request is sent");
        stream
    });
    signal(owner.id(), libc::SIGCONT);
    next(&owner, "standby");
    for mut stream in waiting {
        let mut answer = String::new();
        // The connection may be reset.
        let _ = stream.read_to_string(&mut answer);
        assert!(answer.is_empty() || answer.starts_with("HTTP/1.1 503 "), "{answer}");
    }
    assert_eq!(first.health(), None);
    replace(&standby, libc::SIGTERM, &owner);
    assert_eq!(first.get("file"), b"new");
    stop(owner);
}

#[test]
fn an_owner_is_silent_without_its_database_and_then_goes_on() {
    let Some(mut engines) = Engines::start() else { return };
    let machine = engines.machine();
    let owner = machine.own();
    machine.put("file", b"stored");
    let (mut socket, _) = machine.client().open("GET /api/projects/home/ws", HANDSHAKE);
    engines.database.kill();
    std::thread::scope(|scope| {
        let writing = scope.spawn(|| machine.client().send("PUT", "/dav/home/file", &[], b"unstored"));
        assert!(soon(|| {
            let answer = machine.client().send("GET", "/dav/home/file", &[], b"").expect("it answers");
            assert!(answer.text() == "stored" || answer.status == 503, "{}", answer.text());
            answer.status == 503 && answer.header("retry-after").is_some()
        }));
        assert_eq!(machine.health(), Some(503));
        assert_ne!(machine.place.run(&["user", "list"], LIMIT_S).code(), 0);
        let mut events = Vec::new();
        socket.read_to_end(&mut events).expect("the socket ends with the lease");
        assert!(!String::from_utf8_lossy(&events).contains("\"file\""));
        assert_eq!(writing.join().expect("no panic").expect("it answers").status, 503);
    });
    engines.database.restart();
    assert!(soon(|| machine.health() == Some(200)));
    machine.put("file", b"later");
    assert_eq!(machine.client().metric("larder_owner_generation"), 1);
    // The same machine does not wait for its own lease.
    drop(owner);
    let owner = machine.own();
    assert_eq!(machine.get("file"), b"later");
    stop(owner);
}

#[test]
fn an_owner_whose_database_was_set_back_begins_again() {
    let Some(engines) = Engines::start() else { return };
    let machine = engines.machine();
    let owner = machine.own();
    let stop_before = engines.database.sql("SELECT stop FROM larder_drives");
    machine.put("file", b"only on this disk");
    engines.database.sql(&format!(
        "UPDATE larder_drives SET stop = {stop_before}; DELETE FROM larder_tail WHERE stop > {stop_before}"
    ));
    next(&owner, "standby");
    next(&owner, "ready");
    assert_eq!(machine.get("file"), b"only on this disk");
    stop(owner);
}

#[test]
fn a_standby_waits_for_its_database_and_its_bucket() {
    let Some(mut engines) = Engines::start() else { return };
    let machine = engines.machine();
    engines.database.kill();
    let systemd = UnixDatagram::bind(machine.place.path("notify")).expect("the socket is created");
    systemd.set_read_timeout(Some(Duration::from_secs(LIMIT_S))).expect("the limit is set");
    let mut command = machine.command();
    command.env("NOTIFY_SOCKET", machine.place.path("notify")).env("WATCHDOG_USEC", "200000");
    let waiting = LineProcess::start(&mut command);
    let mut expected = vec!["READY=1", "STATUS=standby, blocked", "WATCHDOG=1"];
    while !expected.is_empty() {
        let mut message = [0; 1024];
        systemd.recv(&mut message).expect("a message arrives");
        expected.retain(|start| !message.starts_with(start.as_bytes()));
    }
    drop(systemd);
    machine.await_state("standby, blocked: postgres://");
    let found = machine.place.run(&["doctor"], LIMIT_S).stdout;
    assert!(found.contains("standby, blocked") && !found.contains("hidden"), "{found}");
    stop(waiting);
    engines.bucket.kill();
    engines.database.restart();
    let server = machine.stand_by(&[]);
    machine.await_state("standby, blocked: s3://");
    engines.bucket.restart();
    next(&server, "ready");
    stop(server);
}

#[test]
fn what_would_bypass_the_owner_is_refused() {
    let Some(engines) = Engines::start() else { return };
    let machine = engines.machine();
    let owner = machine.own();
    machine.put("file", b"kept");
    for stranger in [engines.machine_with("other", "ab"), engines.machine_with("drive", "cd")] {
        let refused = process::run(&mut stranger.command(), LIMIT_S);
        assert!(refused.code() > 0 && !refused.stderr.contains("hidden"), "{refused}");
    }
    assert_eq!(engines.database.sql("SELECT generation FROM larder_drives"), "1");
    stop(owner);
    let point = machine.place.path("home").display().to_string();
    assert!(process::run(machine.command().arg(&point), LIMIT_S).stderr.contains("`larder mount ADDRESS`"));
    for arguments in [&["user", "list"][..], &["up", "--no-mount"]] {
        let refused = machine.place.run(arguments, LIMIT_S);
        assert!(refused.stderr.contains("one of several servers"), "{refused}");
    }
    // The way back, as the guide describes it.
    fs::remove_file(machine.place.data().join("seat")).expect("the file is removed");
    let alone = LineProcess::start(&mut machine.place.command(&[
        "--json",
        "up",
        "--no-mount",
        "--listen",
        &machine.address.to_string(),
    ]));
    next(&alone, "ready");
    assert_eq!(machine.get("file"), b"kept");
    stop(alone);
}

#[test]
fn a_drive_gets_a_second_server_and_outlives_its_database() {
    let Some(engines) = Engines::start() else { return };
    let [first, second] = [0; 2].map(|_| engines.machine());
    let alone = first.place.start();
    alone.client().ok("PUT", "/dav/home/early", &[], b"before the copy");
    alone.stop();
    let owner = first.own();
    first.put("later", b"with the database");
    first.place.run(&["copy", "send"], LIMIT_S).ok();
    drop(owner);
    engines.database.sql("DROP TABLE larder_tail, larder_drives, larder_schema");
    let owner = second.own();
    assert!(second.get("early") == b"before the copy" && second.get("later") == b"with the database");
    stop(owner);
}
