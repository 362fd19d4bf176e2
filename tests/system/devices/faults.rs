//! Tests faults between a device and its server: reads never return wrong bytes, every call returns
//! in time, and the error message says what to do.

#![cfg(target_os = "linux")]

use crate::support::process::{self, signal};
use crate::support::proxy::Proxy;
use crate::support::remote::{MIB, RemoteWorld, errno, names};
use crate::support::server::{PASSWORD, TestEnv};
use crate::support::{eventually, missing_requirement, skip, within};
use rustix::io::Errno;
use serde_json::Value;
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The number of scripts that continuously send requests as the same user.
const SCRIPTS: usize = 4;

/// Starts a fake server that handles every request with `respond`. Returns its address and a
/// request counter.
fn fake_server(respond: fn(&mut dyn Write) -> std::io::Result<()>) -> (SocketAddr, Arc<AtomicU64>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let address = listener.local_addr().expect("the address is bound");
    let requests = Arc::new(AtomicU64::new(0));
    let count = requests.clone();
    // The thread runs until the test program exits.
    std::thread::spawn(move || {
        for mut peer in listener.incoming().map_while(Result::ok) {
            let count = count.clone();
            std::thread::spawn(move || {
                let mut request = [0; 64 << 10];
                if peer.read(&mut request).is_ok_and(|len| len > 0) {
                    count.fetch_add(1, Ordering::Relaxed);
                    let _ = respond(&mut peer);
                }
            });
        }
    });
    (address, requests)
}

fn status(world: &RemoteWorld, name: &str) -> Value {
    world
        .device
        .json(&["status", &world.file(name).display().to_string()], 30)
}

#[test]
fn device_respects_retry_after() {
    let Some(world) = RemoteWorld::with_clock(&[]) else {
        return;
    };
    let big = world.random_bytes(8 * MIB);
    world.put("big", &big);
    let device = world.mount();
    assert_eq!(names(&world.device.mount_point()), ["big"]);
    let (busy, requests) = fake_server(|peer| {
        let body = r#"{"kind":"unavailable","detail":"too many requests"}"#;
        let head =
            "HTTP/1.1 429 Slower\r\nRetry-After: 2\r\nContent-Type: application/problem+json";
        write!(
            peer,
            "{head}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
            body.len()
        )
    });
    let busy_since = world.clock().now();
    world.proxy.redirect(Some(busy));
    world
        .device
        .run(&["fetch", &world.file("big").display().to_string()], 30)
        .ok();
    world.assert_read_times_out("big");
    // Reads, fetches and the change feed each retry after two seconds.
    let requests = requests.load(Ordering::Relaxed);
    let max_requests = (3 * (world.clock().now() - busy_since).as_secs()).max(40);
    assert!(
        (2..=max_requests).contains(&requests),
        "{requests} requests, but at most {max_requests} are allowed"
    );

    world.proxy.redirect(Some(world.server().address()));
    // Skip the backoff that the fetch has built up.
    world.clock().advance(Duration::from_secs(60));
    assert!(eventually(
        || status(&world, "big")["fetches"][0]["state"] == "done"
    ));
    assert!(world.read("big").expect("the file is read") == big);
    world.shut_down(device);
}

#[test]
fn device_works_while_its_user_is_rate_limited() {
    let Some(world) = RemoteWorld::with_server_args(&["--requests-per-user", "100"]) else {
        return;
    };
    let files: Vec<_> = (0..60)
        .map(|n| (format!("{n}"), world.random_bytes(5000)))
        .collect();
    files
        .iter()
        .for_each(|(name, content)| world.put(name, content));
    let delayed = || {
        world
            .server()
            .client()
            .metric("larder_requests_delayed_total")
    };
    // Use up the burst of 1,000 requests. Then keep exceeding the rate limit until the server
    // stops.
    for _ in 0..SCRIPTS {
        let mut script = world.server().client();
        let mut send = move || script.send("PROPFIND", "/dav/home/", &[("Depth", "0")], b"");
        (0..1000 / SCRIPTS)
            .for_each(|_| assert!(send().expect("the server responds").is_success()));
        std::thread::spawn(move || while send().is_ok() {});
    }
    assert!(
        eventually(|| delayed() > 0),
        "the user does not reach the limit"
    );
    let device = world.mount();
    let before = delayed();
    assert_eq!(names(&world.device.mount_point()).len(), files.len());
    for (name, content) in &files {
        assert!(
            world.read(name).expect("the file is read") == *content,
            "{name}"
        );
    }
    fs::write(world.file("new"), b"from the device").expect("the file is written");
    let sent = || {
        world
            .server()
            .client()
            .send("GET", "/dav/home/new", &[], b"")
    };
    assert!(
        eventually(|| sent().is_ok_and(|response| response.body == b"from the device")),
        "{}",
        world.device.log()
    );
    // If the machine stalls, the user may briefly drop below the limit.
    assert!(
        eventually(|| delayed() > before),
        "the user no longer reaches the limit"
    );
    world.shut_down(device);
}

#[test]
fn first_mount_accepts_changes_once_it_is_granted_ids() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    world.put("old", b"from the server");
    world.proxy.drop_requests_to(Some("/ranges"));
    let device = world.mount();
    assert_eq!(
        world.read("old").expect("the file is read"),
        b"from the server"
    );
    for name in ["old", "new"] {
        let rejected = errno(fs::write(world.file(name), b"too early"));
        assert_eq!(rejected, Some(Errno::TIMEDOUT.raw_os_error()), "{name}");
    }
    // The device reports the reason, and does not consider the server unreachable.
    let status = || world.device.json(&["status"], 30);
    assert!(
        eventually(|| status()["write_error"].is_string()),
        "{}",
        status()
    );
    assert_eq!(status()["limits"]["server_error"], Value::Null);
    assert!(
        !world.device.log().contains("mount request failed"),
        "{}",
        world.device.log()
    );
    world.put("later", b"from the server");
    assert!(
        eventually(|| names(&world.device.mount_point()) == ["later", "old"]),
        "{}",
        world.device.log()
    );
    world.proxy.drop_requests_to(None);
    let write = || fs::write(world.file("new"), b"from the device").is_ok();
    assert!(eventually(write), "{}", world.device.log());
    let sent = || {
        world
            .server()
            .client()
            .send("GET", "/dav/home/new", &[], b"")
    };
    assert!(
        eventually(|| sent().is_ok_and(|response| response.body == b"from the device")),
        "{}",
        world.device.log()
    );
    assert_eq!(
        world.read("old").expect("the file is read"),
        b"from the server"
    );
    world.shut_down(device);
}

#[test]
fn slow_drip_server_delays_reads_only_until_the_deadline() {
    let Some(world) = RemoteWorld::with_clock(&[]) else {
        return;
    };
    let big = world.random_bytes(8 * MIB);
    world.put("big", &big);
    let device = world.mount();
    assert_eq!(names(&world.device.mount_point()), ["big"]);
    let (dripping, _) = fake_server(|peer| {
        let head = "HTTP/1.1 200 OK\r\nContent-Type: application/octet-stream\r\nContent-Length: 8000000\r\n\r\n";
        peer.write_all(head.as_bytes())?;
        // Announce the length of a chunk, which then never arrives completely.
        peer.write_all(&65_536_u32.to_le_bytes())?;
        let (_sender, never) = std::sync::mpsc::channel::<()>();
        loop {
            peer.write_all(b"\x01")?;
            let _ = never.recv_timeout(Duration::from_millis(50));
        }
    });
    let file = fs::File::open(world.file("big")).expect("the file opens");
    world.proxy.redirect(Some(dripping));
    // A small read in the middle of a file asks for a slice of a chunk.
    let small_read = world
        .clock()
        .fast_forward(|| file.read_at(&mut [0; 1], 5 * MIB));
    assert_eq!(errno(small_read), Some(libc::ETIMEDOUT));
    drop(file);
    world.assert_read_times_out("big");
    assert!(world.device.json(&["status"], 30)["mounts"].is_array());
    world.proxy.redirect(Some(world.server().address()));
    assert!(
        eventually(|| world.read("big").is_ok_and(|bytes| bytes == big)),
        "the file cannot be read again"
    );
    world.shut_down(device);
}

#[test]
fn revoked_token_suggests_a_login_and_loses_nothing() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let big = world.random_bytes(24 * MIB);
    world.put("big", &big);
    let device = world.mount();
    assert_eq!(names(&world.device.mount_point()), ["big"]);
    let file = world.file("big").display().to_string();
    // Slow enough that the fetch is still running when the token is revoked.
    world
        .device
        .run(&["fetch", &file, "--limit", "1MiB/s"], 30)
        .ok();
    assert!(eventually(|| status(&world, "big")["local_bytes"]
        .as_u64()
        .is_some_and(|local_bytes| local_bytes > 0)));
    let id = world.server_env.json(&["access", "list"], 30)[0]["id"]
        .as_str()
        .expect("there is an id")
        .to_owned();
    world.server_env.run(&["access", "remove", &id], 30).ok();
    let fetch = || status(&world, "big")["fetches"][0].clone();
    assert!(eventually(|| fetch()["reason"].is_string()), "{}", fetch());
    assert!(
        fetch()["reason"]
            .as_str()
            .is_some_and(|reason| reason.contains("larder login")),
        "{}",
        fetch()
    );
    assert_eq!(errno(world.read("big")), Some(Errno::ACCESS.raw_os_error()));
    fs::write(world.file("written"), b"kept").expect("the file is written");
    let error = || world.device.json(&["push", &file], 30)["error"].clone();
    assert!(
        eventually(|| error()
            .as_str()
            .is_some_and(|reason| reason.contains("larder login"))),
        "{}",
        error()
    );
    device.stop();
    world.device.log_in(world.proxy.address());
    let device = world.mount();
    assert_eq!(fetch()["priority"], 1, "the fetch continues");
    assert!(world.read("big").expect("the file is read") == big);
    let held = world.device.run(&["push", &file], 30);
    assert_eq!(held.code(), 1, "{held}");
    world.device.run(&["push", &file, "--send-held"], 30).ok();
    let sent = || {
        world
            .server()
            .client()
            .send("GET", "/dav/home/written", &[], b"")
    };
    assert!(eventually(
        || sent().is_ok_and(|response| response.body == b"kept")
    ));
    world.shut_down(device);
}

#[test]
fn waiting_push_of_a_revoked_device_fails_with_the_cause() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let device = world.mount();
    assert!(names(&world.device.mount_point()).is_empty());
    let mut folders = vec![world.device.mount_point()];
    for (command, options) in [("sync", &["--keep"][..]), ("publish", &[])] {
        let folder = world.device.path(command);
        fs::create_dir(&folder).expect("the folder is created");
        fs::write(folder.join("old"), b"text").expect("the file is written");
        let (local, remote) = (folder.display().to_string(), format!("home/{command}"));
        let add = [&[command, &local, &remote], options].concat();
        world.device.run(&add, 60).ok();
        folders.push(folder);
    }
    world.device.run(&["push", "--wait"], 60).ok();

    let devices = world.server_env.json(&["access", "list"], 30);
    let id = devices[0]["id"].as_str().expect("there is an id");
    world.server_env.run(&["access", "remove", id], 30).ok();
    // Each push but the first also meets the failure of the previous one.
    for folder in folders {
        fs::write(folder.join("new"), b"text").expect("the file is written");
        let failed = world.device.run(&["push", "--wait"], 60);
        let cause = failed.stderr.lines().find(|line| {
            line.contains("not sent") && line.contains("larder login") && !line.contains("waiting")
        });
        assert!(failed.code() == 1 && cause.is_some(), "{failed}");
    }
    world.shut_down(device);
}

#[test]
fn changes_of_a_revoked_device_are_held_after_a_new_login() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    world.put("open", b"intact");
    world.put("photo", b"intact");
    let device = world.mount();
    assert_eq!(names(&world.device.mount_point()), ["open", "photo"]);
    let mount = world.device.mount_point().display().to_string();
    let folder = world.device.path("synced");
    fs::create_dir(&folder).expect("the folder is created");
    let folder_text = folder.display().to_string();
    let sync = ["sync", &folder_text, "home/synced"];
    world.device.run(&sync, 60).ok();

    let devices = world.server_env.json(&["access", "list"], 30);
    let id = devices[0]["id"].as_str().expect("there is an id");
    world.server_env.run(&["access", "remove", id], 30).ok();
    for file in [world.file("photo"), folder.join("note")] {
        fs::write(file, b"encrypted").expect("the file is written");
    }
    // A child holds the file open, because each child of this process would flush it on exec.
    let open = fs::File::options().append(true).open(world.file("open"));
    let mut writer = std::process::Command::new("cat")
        .stdin(std::process::Stdio::piped())
        .stdout(open.expect("the file opens"))
        .spawn()
        .expect("cat starts");
    let input = writer.stdin.as_mut().expect("the input is a pipe");
    std::io::Write::write_all(input, b"encrypted").expect("the pipe is written");
    assert!(eventually(
        || fs::metadata(world.file("open")).is_ok_and(|file| file.len() > 6)
    ));

    world.device.log_in(world.proxy.address());
    let too_early = world.device.run(&["push", &mount, "--discard-held"], 30);
    assert!(too_early.stderr.contains("still open"), "{too_early}");
    writer.wait().expect("cat exits");
    fs::write(world.file("later"), b"new work").expect("the file is written");

    let held = world.device.run(&["push", &mount], 30);
    assert!(
        held.code() == 1 && held.stdout.contains("2 overwritten"),
        "{held}"
    );
    world
        .device
        .run(&["push", &mount, "--discard-held", "--wait"], 60)
        .ok();
    let get = |path| world.server().client().ok("GET", path, &[], b"").text();
    assert_eq!(
        ["/dav/home/open", "/dav/home/photo", "/dav/home/later"].map(get),
        ["intact", "intact", "new work"]
    );
    assert!(eventually(|| world
        .read("photo")
        .is_ok_and(|body| body == b"intact")));

    let schedule = |arguments: &[&str]| {
        world
            .device
            .run(&[&["admin", "schedule"], arguments].concat(), 60)
    };
    schedule(&["add", &folder_text, "home/synced", "--every", "change"]).ok();
    let runs = || schedule(&["list", "--json"]);
    assert!(
        eventually(|| runs().stdout.contains("1 local change held")),
        "{}",
        runs()
    );

    let held = world.device.run(&sync, 60);
    assert!(held.stderr.contains("1 local change held"), "{held}");
    world
        .device
        .run(&[&sync[..], &["--send-held"]].concat(), 60)
        .ok();
    assert_eq!(get("/dav/home/synced/note"), "encrypted");
    world.shut_down(device);
}

#[test]
fn suspended_device_resumes_after_the_server_disconnects() {
    let Some(world) = RemoteWorld::with_server_args(&["--client-timeout", "4"]) else {
        return;
    };
    let big = world.random_bytes(24 * MIB);
    let other = world.random_bytes(24 * MIB);
    world.put("big", &big);
    world.put("other", &other);
    let device = world.mount();
    assert_eq!(names(&world.device.mount_point()), ["big", "other"]);
    world
        .device
        .run(
            &[
                "fetch",
                &world.file("other").display().to_string(),
                "--limit",
                "4MiB/s",
            ],
            30,
        )
        .ok();
    let local_bytes = || {
        status(&world, "other")["local_bytes"]
            .as_u64()
            .unwrap_or_default()
    };
    assert!(eventually(|| local_bytes() > 0));
    std::thread::scope(|scope| {
        let file = world.file("big");
        let before = world.proxy.bytes_to_devices();
        let reader = scope.spawn(move || fs::read(file));
        assert!(eventually(|| world.proxy.bytes_to_devices() > before + MIB));
        signal(device.id(), libc::SIGSTOP);
        // Wait for longer than the server tolerates a client that accepts no data.
        assert!(!within(Duration::from_secs(8), || false));
        signal(device.id(), libc::SIGCONT);
        match reader.join().expect("no panic") {
            Ok(bytes) => assert!(bytes == big),
            // The read may have reached its deadline in the meantime.
            Err(error) => assert_eq!(error.raw_os_error(), Some(Errno::TIMEDOUT.raw_os_error())),
        }
    });
    assert!(eventually(|| world
        .read("big")
        .is_ok_and(|bytes| bytes == big)));
    assert!(
        eventually(|| local_bytes() == 24 * MIB),
        "{}",
        status(&world, "other")
    );
    assert!(world.read("other").expect("the file is read") == other);
    fs::write(world.file("written"), b"after").expect("the file is written");
    let sent = || {
        world
            .server()
            .client()
            .send("GET", "/dav/home/written", &[], b"")
    };
    assert!(eventually(
        || sent().is_ok_and(|response| response.body == b"after")
    ));
    world.shut_down(device);
}

fn make_certificate(cert: &Path, key: &Path) {
    let cert = cert.display().to_string();
    let key = key.display().to_string();
    let arguments = [
        "req",
        "-x509",
        "-newkey",
        "ec",
        "-pkeyopt",
        "ec_paramgen_curve:P-256",
        "-nodes",
        "-days",
        "2",
    ];
    let more = [
        "-subj",
        "/CN=x",
        "-addext",
        "subjectAltName=IP:127.0.0.1",
        "-keyout",
        &key,
        "-out",
        &cert,
    ];
    process::ok("openssl", &[&arguments[..], &more[..]].concat(), 60);
}

#[test]
fn new_certificate_is_rejected_until_the_next_login() {
    if let Some(reason) = missing_requirement(true, &["openssl"]) {
        return skip(&reason);
    }
    let server_env = TestEnv::new();
    let cert = server_env.path("cert.pem");
    let key = server_env.path("key.pem");
    make_certificate(&cert, &key);
    let files = [&cert, &key].map(|file| file.display().to_string());
    let server_env = server_env.with_args(&["--tls-cert", &files[0], "--tls-key", &files[1]]);
    let server = server_env.start();
    let proxy = Proxy::start(server.address());
    let url = format!("https://{}", proxy.address());
    let device = TestEnv::new().with_mount(500);
    let log_in = || {
        let login = [
            "login",
            &url,
            "--user",
            "admin",
            "--password-stdin",
            "--ca",
            &files[0],
        ];
        process::start(&mut device.command(&login))
            .feed(PASSWORD.as_bytes())
            .finish(60)
            .ok();
    };
    log_in();
    let running = device.mount_project(&format!("{url}/home"));
    let running = running.unwrap_or_else(|reason| panic!("{reason}\n{}", device.log()));
    let file = device.mount_point().join("made");
    fs::write(&file, b"content").expect("the file is written");
    device
        .run(&["push", &file.display().to_string(), "--wait"], 60)
        .ok();
    // With a new certificate, this looks like a different server. The device must not send anything
    // to it.
    make_certificate(&cert, &key);
    signal(server.id(), libc::SIGHUP);
    let error = || device.json(&["push", &file.display().to_string()], 30)["error"].to_string();
    let is_rejected = || {
        proxy.redirect(None);
        proxy.redirect(Some(server.address()));
        fs::write(&file, "changed").expect("the file is written");
        error().contains("certificate is not trusted")
    };
    assert!(eventually(is_rejected), "{}", error());
    // A new login takes effect in the running mount.
    log_in();
    device
        .run(&["push", &file.display().to_string(), "--wait"], 60)
        .ok();
    running.stop();
    server.stop();
}
