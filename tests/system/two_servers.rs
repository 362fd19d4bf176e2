//! Tests failover between two servers, with a real PostgreSQL and a bucket. `cluster` tests
//! failover under load, and with a network between the servers.

use crate::support::disk::{DISK_MIB, SmallDisk};
use crate::support::http::{Client, JSON};
use crate::support::process::{self, signal};
use crate::support::server::{LineProcess, PASSWORD, TestEnv};
use crate::support::websocket::HANDSHAKE;
use crate::support::{eventually, free_port, is_root, skip};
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

/// Time limit for a command and for a failover, in seconds.
const TIMEOUT_SECS: u64 = 120;
const LOCK: &[u8] =
    b"<lockinfo xmlns='DAV:'><lockscope><exclusive/></lockscope><locktype><write/></locktype>\
                      </lockinfo>";
const FINGERPRINT: &[u8] =
    b"<propfind xmlns='DAV:'><prop><data-fingerprint xmlns='http://owncloud.org/ns'/></prop></propfind>";

struct Backends {
    database: Postgres,
    bucket: Bucket,
}

/// A simulated machine: a data directory and a port.
struct Machine {
    env: TestEnv,
    address: SocketAddr,
    arguments: Vec<String>,
}

impl Backends {
    fn start() -> Option<Self> {
        let Some(database) = Postgres::start() else {
            skip("PostgreSQL is not installed");
            return None;
        };
        Some(Self {
            database,
            bucket: Bucket::in_memory(Ipv4Addr::LOCALHOST.into(), MemoryObjects::new()),
        })
    }

    fn machine(&self) -> Machine {
        self.machine_with("drive", "ab")
    }

    fn machine_with(&self, prefix: &str, key_digits: &str) -> Machine {
        let env = Bucket::ENV.iter().fold(TestEnv::new(), |env, variable| {
            env.with_env_var(variable.0, variable.1)
        });
        let key = OpenOptions::new()
            .create_new(true)
            .write(true)
            .mode(0o600)
            .open(env.path("key"));
        key.and_then(|mut key| key.write_all(key_digits.repeat(32).as_bytes()))
            .expect("the key is written");
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        let (env, url) = (
            env.with_env_var("PGPASSWORD", "hidden"),
            self.database.url(),
        );
        let backup_url = self.bucket.url(prefix);
        let key = env.path("key").display().to_string();
        let line = format!(
            "--json up --listen {address} --backup {backup_url} --backup-key {key} --cluster {url}"
        );
        Machine {
            env,
            address,
            arguments: line.split(' ').map(str::to_owned).collect(),
        }
    }
}

impl Machine {
    fn command(&self) -> Command {
        self.env.command(
            &self
                .arguments
                .iter()
                .map(String::as_str)
                .collect::<Vec<_>>(),
        )
    }

    /// Starts a server, which begins as a standby. Its log goes to the output of the test.
    fn start_standby(&self, extra_args: &[&str]) -> LineProcess {
        let server = LineProcess::start(self.command().args(extra_args));
        expect_state(&server, "standby");
        server
    }

    fn start_primary(&self) -> LineProcess {
        let server = self.start_standby(&[]);
        expect_state(&server, "ready");
        server
    }

    /// Waits until `larder status` reports `state`.
    #[track_caller]
    fn await_state(&self, state: &str) {
        let status = || self.env.run(&["status"], TIMEOUT_SECS);
        assert!(
            eventually(|| status().stderr.contains(state)),
            "{}",
            status()
        );
    }

    fn client(&self) -> Client {
        Client::new(self.address, "admin", PASSWORD)
    }

    #[track_caller]
    fn put(&self, name: &str, content: &[u8]) {
        self.client()
            .ok("PUT", &format!("/dav/home/{name}"), &[], content);
    }

    #[track_caller]
    fn get(&self, name: &str) -> Vec<u8> {
        self.client()
            .ok("GET", &format!("/dav/home/{name}"), &[], b"")
            .body
    }

    fn lacks_standby(&self) -> bool {
        let status = self.client().ok("GET", "/api/server/status", &[], b"");
        status.text().contains("no_standby")
    }

    fn health(&self) -> Option<u16> {
        Client::anonymous(self.address)
            .send("GET", "/healthz", &[], b"")
            .ok()
            .map(|response| response.status)
    }
}

/// Reads the next output line of a server, which must report `state`.
#[track_caller]
fn expect_state(server: &LineProcess, state: &str) -> Value {
    let line: Value = serde_json::from_str(&server.line(TIMEOUT_SECS)).expect("the line is JSON");
    assert_eq!(line[state], true, "{line}");
    line
}

/// Terminates or pauses the primary with a signal, and waits until `standby` is serving.
fn fail_over(primary: &LineProcess, signal_number: i32, standby: &LineProcess) -> Value {
    let started = Instant::now();
    signal(primary.id(), signal_number);
    let ready = expect_state(standby, "ready");
    println!(
        "served again {:?} after signal {signal_number}",
        started.elapsed()
    );
    ready
}

fn stop(server: LineProcess) {
    signal(server.id(), libc::SIGTERM);
    assert!(server.exit_status().success());
}

#[test]
fn operator_hears_of_a_failover_and_of_a_missing_standby() {
    let Some(backends) = Backends::start() else {
        return;
    };
    let [first, second] = [0; 2].map(|_| backends.machine());
    let primary = first.start_primary();
    assert!(first.lacks_standby());

    let messages = second.env.path("messages");
    let standby = second.start_standby(&["--notify", &format!("cat >> {}", messages.display())]);
    assert!(eventually(|| !first.lacks_standby()));

    fail_over(&primary, libc::SIGTERM, &standby);
    assert!(second.lacks_standby());
    let received = || fs::read_to_string(&messages).unwrap_or_default();
    assert!(eventually(
        || received().contains("has handed the drive over")
    ));
}

#[test]
fn a_standby_with_a_full_disk_is_not_ready() {
    if !is_root() {
        return skip("mounting a small disk requires root");
    }
    let Some(backends) = Backends::start() else {
        return;
    };
    let [first, second] = [0; 2].map(|_| backends.machine());
    let _disk = SmallDisk::mount(second.env.data_dir());
    let _primary = first.start_primary();
    let _standby = second.start_standby(&[]);
    assert!(eventually(|| !first.lacks_standby()));

    let filler = second.env.data_dir().join("filler");
    assert!(fs::write(&filler, vec![1; (DISK_MIB << 20) as usize + 1]).is_err());
    assert!(eventually(|| first.lacks_standby()));
    fs::remove_file(filler).expect("the file is deleted");
    assert!(eventually(|| !first.lacks_standby()));
}

#[test]
fn copy_of_a_clusters_backup_on_a_disk_is_restored_like_any_other() {
    let Some(backends) = Backends::start() else {
        return;
    };
    let machine = backends.machine();
    let primary = machine.start_primary();
    machine.put("letter", b"January");
    let disk = machine.env.path("offsite").display().to_string();
    machine
        .env
        .run(&["backup", "copy", &disk], TIMEOUT_SECS)
        .ok();
    stop(primary);

    let replacement = TestEnv::new()
        .with_env_var("LARDER_BACKUP_KEY", "ab".repeat(32).leak())
        .with_args(&["--restore-from", &disk, "--take-over"]);
    let server = replacement.start_restored();
    let letter = server.client().ok("GET", "/dav/home/letter", &[], b"");
    assert_eq!(letter.body, b"January");
    server
        .client()
        .ok("PUT", "/dav/home/reply", &[], b"February");
    replacement.run(&["backup", "run"], TIMEOUT_SECS).ok();
}

#[test]
fn failover_keeps_locks_uploads_sessions_and_cursors() {
    let Some(backends) = Backends::start() else {
        return;
    };
    let [first, second] = [0; 2].map(|_| backends.machine());
    let primary = first.start_primary();
    let standby = second.start_standby(&[]);
    second.await_state("standby; the primary is");
    assert!(
        TcpStream::connect(second.address).is_err(),
        "a standby has no open port"
    );
    let mut client = first.client();
    let content = Random::seeded().bytes(2 << 20);
    first.put("large", &content);
    let locked = client.ok(
        "LOCK",
        "/dav/home/large",
        &[("Timeout", "Second-3600")],
        LOCK,
    );
    let lock = format!(
        "({})",
        locked.header("lock-token").expect("there is a token")
    );
    let request = json!({ "project": "home", "file_name": "up", "total_size": 2 << 20, "chunk_size": 1 << 20 });
    let upload = client
        .ok(
            "POST",
            "/api/sync/upload/start",
            &[JSON],
            request.to_string().as_bytes(),
        )
        .json();
    let send_chunk = |client: &mut Client, number: usize| {
        let call = format!(
            "/api/sync/upload/{}/chunk/{number}",
            upload["upload_id"].as_str().unwrap_or("")
        );
        client.ok(
            "POST",
            &call,
            &[("Content-Type", "application/octet-stream")],
            &content[number << 20..][..1 << 20],
        )
    };
    send_chunk(&mut client, 0);
    let login = json!({ "user": "admin", "password": PASSWORD }).to_string();
    let session =
        Client::anonymous(first.address).ok("POST", "/api/auth/login", &[JSON], login.as_bytes());
    let cookie = session
        .header("set-cookie")
        .and_then(|set| set.split(';').next())
        .expect("there is a cookie");
    let fingerprint = |client: &mut Client| {
        client
            .ok(
                "PROPFIND",
                "/remote.php/dav/files/admin/home/",
                &[("Depth", "0")],
                FINGERPRINT,
            )
            .text()
    };
    let before = fingerprint(&mut client);
    first
        .env
        .run(&["project", "add", "photos"], TIMEOUT_SECS)
        .ok();
    let device = client
        .ok("POST", "/api/devices", &[JSON], br#"{"name":"laptop"}"#)
        .json();
    let mut device = Client::bearer(
        first.address,
        device["token"].as_str().expect("there is a token"),
    );
    let cursor = device.ok("GET", "/api/v1/projects/home", &[], b"").json()["cursor"].take();
    first.put("last", b"acknowledged");

    fail_over(&primary, libc::SIGKILL, &standby);
    let mut client = second.client();
    assert!(second.get("large") == content && second.get("last") == b"acknowledged");
    assert_eq!(
        client
            .send("PUT", "/dav/home/large", &[], b"")
            .expect("the server responds")
            .status,
        423
    );
    client.ok(
        "PUT",
        "/dav/home/large",
        &[("If", &lock)],
        b"by the holder of the lock",
    );
    send_chunk(&mut client, 1);
    assert!(second.get("up") == content);
    Client::anonymous(second.address).ok("GET", "/api/me", &[("Cookie", cookie)], b"");
    assert_eq!(
        fingerprint(&mut client),
        before,
        "Nextcloud clients would assume a restore"
    );
    client.ok("PUT", "/dav/photos/first", &[], b"");
    let changes = format!(
        "/api/v1/projects/home/changes?after={}",
        cursor.as_str().unwrap_or("")
    );
    assert!(
        device
            .with_address(second.address)
            .ok("GET", &changes, &[], b"")
            .text()
            .contains("\"last\"")
    );
    assert!(
        client.metric("larder_tail_rows_total") > 0 && client.metric("larder_primary_epoch") > 1
    );
    stop(standby);
}

#[test]
fn failover_keeps_an_upload_that_is_large_enough_to_bypass_the_database() {
    let Some(backends) = Backends::start() else {
        return;
    };
    let [first, second] = [0; 2].map(|_| backends.machine());
    let primary = first.start_primary();
    let standby = second.start_standby(&[]);
    first
        .env
        .run(&["project", "add", "films"], TIMEOUT_SECS)
        .ok();
    let content = Random::seeded().bytes(100 << 20);
    first.client().ok("PUT", "/dav/films/long", &[], &content);
    // The share depends on the speeds of the bucket and the database, so only the store's tests
    // assert it.
    println!(
        "{} bytes went through the database",
        first.client().metric("larder_tail_bytes_total")
    );
    fail_over(&primary, libc::SIGKILL, &standby);
    assert!(second.client().ok("GET", "/dav/films/long", &[], b"").body == content);
    stop(standby);
}

#[test]
fn a_bandwidth_limit_does_not_hold_up_writes() {
    let Some(backends) = Backends::start() else {
        return;
    };
    let machine = backends.machine();
    let primary = machine.start_primary();
    // At this rate, backing up a MiB would take 17 minutes.
    machine
        .env
        .run(&["limit", "--down", "1KiB/s"], TIMEOUT_SECS)
        .ok();

    machine.put("film", &Random::seeded().bytes(320 << 20));
    machine.put("letter", b"small");

    // Writes stop when the database holds 1 GiB that the backup lacks, so the backup ignores the
    // limit from a quarter of that.
    let unsent_bytes = || {
        let status = machine.env.run(&["status", "--json"], TIMEOUT_SECS);
        let status: Value = serde_json::from_str(&status.stdout).expect("the status is JSON");
        status["backup"]["unsent_bytes"]
            .as_u64()
            .expect("there is a backup")
    };
    assert!(
        eventually(|| unsent_bytes() <= 256 << 20),
        "{}",
        unsent_bytes()
    );
    drop(primary);
}

#[test]
fn a_stopped_server_hands_over_despite_open_connections() {
    let Some(backends) = Backends::start() else {
        return;
    };
    let machines = [0; 2].map(|_| backends.machine());
    let mut primary = machines[0].start_primary();
    for round in 0..3 {
        let [from, to] = [round % 2, (round + 1) % 2].map(|index| &machines[index]);
        let standby = to.start_standby(&[]);
        to.await_state("standby; the primary is");
        from.put(&format!("{round}"), b"kept");
        let _socket = from.client().open("GET /api/projects/home/ws", HANDSHAKE);
        let _upload = from.client().open(
            "PUT /dav/home/slow",
            "Expect: 100-continue\r\nContent-Length: 9\r\n",
        );
        fail_over(&primary, libc::SIGTERM, &standby);
        assert!(primary.exit_status().success());
        (0..=round).for_each(|earlier| assert_eq!(to.get(&format!("{earlier}")), b"kept"));
        primary = standby;
    }
    stop(primary);
}

#[test]
fn new_primary_keeps_the_certificate() {
    let Some(backends) = Backends::start() else {
        return;
    };
    let [first, second] = [0; 2].map(|_| backends.machine());
    let primary = first.start_standby(&["--tls-self-signed"]);
    let fingerprint = expect_state(&primary, "ready")["fingerprint"].take();
    drop(primary);
    // The primary was killed without a handover. Clear its token, so that the test need not wait
    // for the lease to expire.
    backends.database.sql("UPDATE larder_drives SET token = ''");
    let primary = second.start_standby(&["--tls-self-signed"]);
    assert!(
        fingerprint.is_string() && expect_state(&primary, "ready")["fingerprint"] == fingerprint
    );
}

#[test]
fn paused_primary_serves_nothing_stale_and_becomes_a_standby() {
    let Some(backends) = Backends::start() else {
        return;
    };
    let [first, second] = [0; 2].map(|_| backends.machine());
    let primary = first.start_primary();
    let standby = second.start_standby(&[]);
    let mut clients = [0; 2].map(|_| first.client());
    clients
        .iter_mut()
        .for_each(|client| drop(client.ok("PUT", "/dav/home/file", &[], b"old")));
    fail_over(&primary, libc::SIGSTOP, &standby);
    second.put("file", b"new");
    let waiting = [("GET", ""), ("PUT", "late")].map(|(method, body)| {
        let mut stream = TcpStream::connect(first.address).expect("the kernel accepts it");
        let fields = format!(
            "Authorization: {}\r\nContent-Length: {}",
            clients[0].authorization(),
            body.len()
        );
        let request = format!(
            "{method} /dav/home/file HTTP/1.1\r\nHost: localhost\r\n{fields}\r\n\r\n{body}"
        );
        stream
            .write_all(request.as_bytes())
            .expect("the request is sent");
        stream
    });
    signal(primary.id(), libc::SIGCONT);
    expect_state(&primary, "standby");
    for mut stream in waiting {
        let mut response = String::new();
        // The connection may be reset.
        let _ = stream.read_to_string(&mut response);
        assert!(
            response.is_empty() || response.starts_with("HTTP/1.1 503 "),
            "{response}"
        );
    }
    assert_eq!(first.health(), None);
    fail_over(&standby, libc::SIGTERM, &primary);
    assert_eq!(first.get("file"), b"new");
    stop(primary);
}

#[test]
fn primary_is_unavailable_without_its_database_and_recovers() {
    let Some(mut backends) = Backends::start() else {
        return;
    };
    let machine = backends.machine();
    let primary = machine.start_primary();
    machine.put("file", b"stored");
    let (mut socket, _) = machine
        .client()
        .open("GET /api/projects/home/ws", HANDSHAKE);
    backends.database.kill();
    std::thread::scope(|scope| {
        let writing = scope.spawn(|| {
            machine
                .client()
                .send("PUT", "/dav/home/file", &[], b"unstored")
        });
        assert!(eventually(|| {
            let response = machine
                .client()
                .send("GET", "/dav/home/file", &[], b"")
                .expect("the server responds");
            assert!(
                response.text() == "stored" || response.status == 503,
                "{}",
                response.text()
            );
            response.status == 503 && response.header("retry-after").is_some()
        }));
        assert_eq!(machine.health(), Some(503));
        assert_ne!(machine.env.run(&["user", "list"], TIMEOUT_SECS).code(), 0);
        let mut events = Vec::new();
        socket
            .read_to_end(&mut events)
            .expect("the socket closes when the lease expires");
        assert!(!String::from_utf8_lossy(&events).contains("\"file\""));
        assert_eq!(
            writing
                .join()
                .expect("no panic")
                .expect("the server responds")
                .status,
            503
        );
    });
    backends.database.restart();
    assert!(eventually(|| machine.health() == Some(200)));
    machine.put("file", b"later");
    assert_eq!(machine.client().metric("larder_primary_epoch"), 1);
    // A primary that restarts on the same machine does not wait for its own lease to expire.
    drop(primary);
    let primary = machine.start_primary();
    assert_eq!(machine.get("file"), b"later");
    stop(primary);
}

#[test]
fn primary_restarts_after_a_database_rollback() {
    let Some(backends) = Backends::start() else {
        return;
    };
    let machine = backends.machine();
    let primary = machine.start_primary();
    let stop_before = backends.database.sql("SELECT stop FROM larder_drives");
    machine.put("file", b"only on this disk");
    backends.database.sql(&format!(
        "UPDATE larder_drives SET stop = {stop_before}; DELETE FROM larder_tail WHERE stop > {stop_before}"
    ));
    expect_state(&primary, "standby");
    expect_state(&primary, "ready");
    assert_eq!(machine.get("file"), b"only on this disk");
    stop(primary);
}

#[test]
fn acknowledged_writes_survive_the_sudden_loss_of_the_database() {
    let Some(backends) = Backends::start() else {
        return;
    };
    let [first, second] = [0; 2].map(|_| backends.machine());
    let primary = first.start_primary();
    let standby = second.start_standby(&[]);
    second.await_state("standby; the primary is");
    first.put("file", b"acknowledged");
    backends.database.sql("DELETE FROM larder_drives");
    expect_state(&primary, "standby");
    drop(primary);
    expect_state(&standby, "ready");
    assert_eq!(second.get("file"), b"acknowledged");
    stop(standby);
}

#[test]
fn a_standby_waits_for_its_database_and_its_bucket() {
    let Some(mut backends) = Backends::start() else {
        return;
    };
    let machine = backends.machine();
    backends.database.kill();
    let systemd = UnixDatagram::bind(machine.env.path("notify")).expect("the socket is created");
    systemd
        .set_read_timeout(Some(Duration::from_secs(TIMEOUT_SECS)))
        .expect("the limit is set");
    let mut command = machine.command();
    command
        .env("NOTIFY_SOCKET", machine.env.path("notify"))
        .env("WATCHDOG_USEC", "200000");
    let waiting = LineProcess::start(&mut command);
    let mut expected = vec!["READY=1", "STATUS=standby, blocked", "WATCHDOG=1"];
    while !expected.is_empty() {
        let mut message = [0; 1024];
        systemd.recv(&mut message).expect("a message arrives");
        expected.retain(|start| !message.starts_with(start.as_bytes()));
    }
    drop(systemd);
    machine.await_state("standby, blocked: postgres://");
    let output = machine.env.run(&["doctor"], TIMEOUT_SECS).stdout;
    assert!(
        output.contains("standby, blocked") && !output.contains("hidden"),
        "{output}"
    );
    stop(waiting);
    backends.bucket.kill();
    backends.database.restart();
    let server = machine.start_standby(&[]);
    machine.await_state("standby, blocked: s3://");
    backends.bucket.restart();
    expect_state(&server, "ready");
    stop(server);
}

#[test]
fn commands_that_would_bypass_the_primary_are_rejected() {
    let Some(backends) = Backends::start() else {
        return;
    };
    let machine = backends.machine();
    let primary = machine.start_primary();
    machine.put("file", b"kept");
    for mismatched in [
        backends.machine_with("other", "ab"),
        backends.machine_with("drive", "cd"),
    ] {
        let rejected = process::run(&mut mismatched.command(), TIMEOUT_SECS);
        assert!(
            rejected.code() > 0 && !rejected.stderr.contains("hidden"),
            "{rejected}"
        );
    }
    let restore = [
        "up",
        "--no-mount",
        "--listen",
        "127.0.0.1:0",
        "--take-over",
        "--restore-from",
    ];
    let outsider = backends.machine().env;
    let mut restore = outsider.command(&[&restore[..], &[&backends.bucket.url("drive")]].concat());
    let rejected = process::run(
        restore.arg("--backup-key").arg(outsider.path("key")),
        TIMEOUT_SECS,
    );
    assert!(
        rejected.code() == 2 && rejected.stderr.contains("belongs to a cluster"),
        "{rejected}"
    );
    assert_eq!(
        backends
            .database
            .sql("SELECT generation FROM larder_drives"),
        "1"
    );
    stop(primary);
    let point = machine.env.path("home").display().to_string();
    assert!(
        process::run(machine.command().arg(&point), TIMEOUT_SECS)
            .stderr
            .contains("`larder mount ADDRESS`")
    );
    for arguments in [&["user", "list"][..], &["up", "--no-mount"]] {
        let rejected = machine.env.run(arguments, TIMEOUT_SECS);
        assert!(
            rejected.stderr.contains("belongs to a server in a cluster"),
            "{rejected}"
        );
    }
    // Go back to a single server, as the guide describes.
    fs::remove_file(machine.env.data_dir().join("seat")).expect("the file is removed");
    let single_server = LineProcess::start(&mut machine.env.command(&[
        "--json",
        "up",
        "--no-mount",
        "--listen",
        &machine.address.to_string(),
    ]));
    expect_state(&single_server, "ready");
    assert_eq!(machine.get("file"), b"kept");
    stop(single_server);
}

#[test]
fn drive_gains_a_second_server_and_survives_losing_its_database() {
    let Some(backends) = Backends::start() else {
        return;
    };
    let [first, second] = [0; 2].map(|_| backends.machine());
    let single_server = first.env.start();
    single_server
        .client()
        .ok("PUT", "/dav/home/early", &[], b"before the copy");
    single_server.stop();
    let primary = first.start_primary();
    first.put("later", b"with the database");
    first.env.run(&["backup", "run"], TIMEOUT_SECS).ok();
    drop(primary);
    backends
        .database
        .sql("DROP TABLE larder_standbys, larder_tail, larder_drives, larder_schema");
    let primary = second.start_primary();
    assert!(
        second.get("early") == b"before the copy" && second.get("later") == b"with the database"
    );
    stop(primary);
}
