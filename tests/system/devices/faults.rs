//! Tests faults between a device and its server: reads never return wrong bytes, every call ends in time, and
//! the error message says what to do.

#![cfg(target_os = "linux")]

use crate::support::process::{self, signal};
use crate::support::proxy::Proxy;
use crate::support::remote::{MIB, World, errno, names};
use crate::support::server::{PASSWORD, Place};
use crate::support::{lacking, skip, soon, within};
use larder_testkit::load::assert_within;
use rustix::io::Errno;
use serde_json::Value;
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Programs of one user that send requests all the time.
const SCRIPTS: usize = 4;

/// Starts a fake server that answers every request with `answer`. Returns its address, and a counter of
/// requests.
fn fake_server(answer: fn(&mut dyn Write) -> std::io::Result<()>) -> (SocketAddr, Arc<AtomicU64>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let address = listener.local_addr().expect("the address is bound");
    let asked = Arc::new(AtomicU64::new(0));
    let count = asked.clone();
    // The thread runs until the test program exits.
    std::thread::spawn(move || {
        for mut peer in listener.incoming().map_while(Result::ok) {
            let count = count.clone();
            std::thread::spawn(move || {
                let mut request = [0; 64 << 10];
                if peer.read(&mut request).is_ok_and(|len| len > 0) {
                    count.fetch_add(1, Ordering::Relaxed);
                    let _ = answer(&mut peer);
                }
            });
        }
    });
    (address, asked)
}

fn status(world: &World, name: &str) -> Value {
    world.device.json(&["status", &world.file(name).display().to_string()], 30)
}

#[track_caller]
fn read_fails_in_time(world: &World, name: &str) {
    let started = Instant::now();
    assert_eq!(errno(world.read(name)), Some(Errno::TIMEDOUT.raw_os_error()));
    assert_within(started.elapsed(), Duration::from_secs(15), "a read");
}

#[test]
fn a_device_respects_retry_after() {
    let Some(world) = World::impatient() else { return };
    let big = world.random_bytes(8 * MIB);
    world.put("big", &big);
    let device = world.mount();
    assert_eq!(names(&world.device.mount()), ["big"]);
    let (busy, asked) = fake_server(|peer| {
        let said = r#"{"kind":"unavailable","what":"too many requests"}"#;
        let head = "HTTP/1.1 429 Slower\r\nRetry-After: 2\r\nContent-Type: application/problem+json";
        write!(peer, "{head}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{said}", said.len())
    });
    let busy_since = Instant::now();
    world.proxy.redirect(Some(busy));
    world.device.run(&["fetch", &world.file("big").display().to_string()], 30).ok();
    read_fails_in_time(&world, "big");
    // Reads, fetches and the change feed each retry after two seconds.
    let asked = asked.load(Ordering::Relaxed);
    let most = (3 * busy_since.elapsed().as_secs()).max(40);
    assert!((2..=most).contains(&asked), "{asked} requests, but at most {most} are allowed");
    world.proxy.redirect(Some(world.server().address()));
    assert!(soon(|| status(&world, "big")["fetches"][0]["state"] == "done"));
    assert!(world.read("big").expect("the file is read") == big);
    world.end(device);
}

#[test]
fn a_device_works_while_its_user_is_at_the_limit_of_requests() {
    let Some(world) = World::with_server(&["--requests-per-user", "100"]) else { return };
    let files: Vec<_> = (0..60).map(|n| (format!("{n}"), world.random_bytes(5000))).collect();
    files.iter().for_each(|(name, content)| world.put(name, content));
    let delayed = || world.server().client().metric("larder_requests_delayed_total");
    // 1,000 requests are free. The next ones come faster than the limit allows, until the end of the server.
    for _ in 0..SCRIPTS {
        let mut script = world.server().client();
        let mut ask = move || script.send("PROPFIND", "/dav/home/", &[("Depth", "0")], b"");
        (0..1000 / SCRIPTS).for_each(|_| assert!(ask().expect("the server answers").is_success()));
        std::thread::spawn(move || while ask().is_ok() {});
    }
    assert!(soon(|| delayed() > 0), "the user does not reach the limit");
    let device = world.mount();
    let before = delayed();
    assert_eq!(names(&world.device.mount()).len(), files.len());
    for (name, content) in &files {
        assert!(world.read(name).expect("the file is read") == *content, "{name}");
    }
    fs::write(world.file("new"), b"from the device").expect("the file is written");
    let sent = || world.server().client().send("GET", "/dav/home/new", &[], b"");
    assert!(soon(|| sent().is_ok_and(|answer| answer.body == b"from the device")), "{}", world.device.log());
    // If the machine pauses, the user may have been below the limit for a moment.
    assert!(soon(|| delayed() > before), "the user no longer reaches the limit");
    world.end(device);
}

#[test]
fn a_first_mount_without_ids_takes_changes_once_it_gets_some() {
    let Some(world) = World::new() else { return };
    world.put("old", b"from the server");
    world.proxy.cut_requests_to(Some("/ranges"));
    let device = world.mount();
    assert_eq!(world.read("old").expect("the file is read"), b"from the server");
    for name in ["old", "new"] {
        let refused = errno(fs::write(world.file(name), b"too early"));
        assert_eq!(refused, Some(Errno::TIMEDOUT.raw_os_error()), "{name}");
    }
    // The device says why, and does not take the server for lost.
    let status = || world.device.json(&["status"], 30);
    assert!(soon(|| status()["refuses_changes"].is_string()), "{}", status());
    assert_eq!(status()["limits"]["server_trouble"], Value::Null);
    assert!(!world.device.log().contains("mount request failed"), "{}", world.device.log());
    world.put("later", b"from the server");
    assert!(soon(|| names(&world.device.mount()) == ["later", "old"]), "{}", world.device.log());
    world.proxy.cut_requests_to(None);
    let write = || fs::write(world.file("new"), b"from the device").is_ok();
    assert!(soon(write), "{}", world.device.log());
    let sent = || world.server().client().send("GET", "/dav/home/new", &[], b"");
    assert!(soon(|| sent().is_ok_and(|answer| answer.body == b"from the device")), "{}", world.device.log());
    assert_eq!(world.read("old").expect("the file is read"), b"from the server");
    world.end(device);
}

#[test]
fn a_dripping_server_delays_reads_only_until_the_deadline() {
    let Some(world) = World::impatient() else { return };
    let big = world.random_bytes(8 * MIB);
    world.put("big", &big);
    let device = world.mount();
    assert_eq!(names(&world.device.mount()), ["big"]);
    let (dripping, _) = fake_server(|peer| {
        let head =
            "HTTP/1.1 200 OK\r\nContent-Type: application/octet-stream\r\nContent-Length: 8000000\r\n\r\n";
        peer.write_all(head.as_bytes())?;
        // The length of a chunk that never arrives completely.
        peer.write_all(&65_536_u32.to_le_bytes())?;
        let (_sender, never) = std::sync::mpsc::channel::<()>();
        loop {
            peer.write_all(b"\x01")?;
            let _ = never.recv_timeout(Duration::from_millis(50));
        }
    });
    world.proxy.redirect(Some(dripping));
    read_fails_in_time(&world, "big");
    let started = Instant::now();
    assert!(world.device.json(&["status"], 30)["mounts"].is_array());
    assert_within(started.elapsed(), Duration::from_secs(2), "the status");
    world.proxy.redirect(Some(world.server().address()));
    assert!(soon(|| world.read("big").is_ok_and(|bytes| bytes == big)), "the file cannot be read again");
    world.end(device);
}

#[test]
fn a_revoked_token_names_the_remedy_and_loses_nothing() {
    let Some(world) = World::new() else { return };
    let big = world.random_bytes(24 * MIB);
    world.put("big", &big);
    let device = world.mount();
    assert_eq!(names(&world.device.mount()), ["big"]);
    let file = world.file("big").display().to_string();
    // So slow that it does not end before the removal.
    world.device.run(&["fetch", &file, "--limit", "1MiB/s"], 30).ok();
    assert!(soon(|| status(&world, "big")["here_bytes"].as_u64().is_some_and(|here| here > 0)));
    let id = world.home.json(&["access", "list"], 30)[0]["id"].as_str().expect("there is an id").to_owned();
    world.home.run(&["access", "remove", &id], 30).ok();
    let fetch = || status(&world, "big")["fetches"][0].clone();
    assert!(soon(|| fetch()["state"] == "failed"), "{}", fetch());
    assert!(fetch()["why"].as_str().is_some_and(|why| why.contains("larder login")), "{}", fetch());
    assert_eq!(errno(world.read("big")), Some(Errno::ACCESS.raw_os_error()));
    fs::write(world.file("written"), b"kept").expect("the file is written");
    let trouble = || world.device.json(&["admin", "push", &file], 30)["trouble"].clone();
    assert!(soon(|| trouble().as_str().is_some_and(|why| why.contains("larder login"))), "{}", trouble());
    device.stop();
    world.device.log_in(world.proxy.address());
    let device = world.mount();
    assert!(world.read("big").expect("the file is read") == big);
    let sent = || world.server().client().send("GET", "/dav/home/written", &[], b"");
    assert!(soon(|| sent().is_ok_and(|answer| answer.body == b"kept")));
    world.end(device);
}

#[test]
fn a_device_stopped_until_the_server_disconnects_resumes() {
    let Some(world) = World::with_server(&["--client-timeout", "4"]) else { return };
    let big = world.random_bytes(24 * MIB);
    let other = world.random_bytes(24 * MIB);
    world.put("big", &big);
    world.put("other", &other);
    let device = world.mount();
    assert_eq!(names(&world.device.mount()), ["big", "other"]);
    world.device.run(&["fetch", &world.file("other").display().to_string(), "--limit", "4MiB/s"], 30).ok();
    let here = || status(&world, "other")["here_bytes"].as_u64().unwrap_or_default();
    assert!(soon(|| here() > 0));
    std::thread::scope(|scope| {
        let file = world.file("big");
        let before = world.proxy.moved();
        let reader = scope.spawn(move || fs::read(file));
        assert!(soon(|| world.proxy.moved() > before + MIB));
        signal(device.id(), libc::SIGSTOP);
        // Longer than the server waits for a client that accepts no data.
        assert!(!within(Duration::from_secs(8), || false));
        signal(device.id(), libc::SIGCONT);
        match reader.join().expect("no panic") {
            Ok(bytes) => assert!(bytes == big),
            // The read may have reached its deadline in the meantime.
            Err(error) => assert_eq!(error.raw_os_error(), Some(Errno::TIMEDOUT.raw_os_error())),
        }
    });
    assert!(soon(|| world.read("big").is_ok_and(|bytes| bytes == big)));
    assert!(soon(|| here() == 24 * MIB), "{}", status(&world, "other"));
    assert!(world.read("other").expect("the file is read") == other);
    fs::write(world.file("written"), b"after").expect("the file is written");
    let sent = || world.server().client().send("GET", "/dav/home/written", &[], b"");
    assert!(soon(|| sent().is_ok_and(|answer| answer.body == b"after")));
    world.end(device);
}

fn make_certificate(cert: &Path, key: &Path) {
    let cert = cert.display().to_string();
    let key = key.display().to_string();
    let arguments =
        ["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "2"];
    let more = ["-subj", "/CN=x", "-addext", "subjectAltName=IP:127.0.0.1", "-keyout", &key, "-out", &cert];
    process::ok("openssl", &[&arguments[..], &more[..]].concat(), 60);
}

#[test]
fn a_new_certificate_is_refused_until_the_next_log_in() {
    if let Some(why) = lacking(true, &["openssl"]) {
        return skip(&why);
    }
    let home = Place::new();
    let cert = home.path("cert.pem");
    let key = home.path("key.pem");
    make_certificate(&cert, &key);
    let files = [&cert, &key].map(|file| file.display().to_string());
    let home = home.with(&["--tls-cert", &files[0], "--tls-key", &files[1]]);
    let server = home.start();
    let way = Proxy::start(server.address());
    let url = format!("https://{}", way.address());
    let device = Place::new().mounted(500);
    let log_in = || {
        let login = ["login", &url, "--user", "admin", "--password-stdin", "--ca", &files[0]];
        process::start(&mut device.command(&login)).feed(PASSWORD.as_bytes()).finish(60).ok();
    };
    log_in();
    let running = device.mount_project(&format!("{url}/home"));
    let running = running.unwrap_or_else(|why| panic!("{why}\n{}", device.log()));
    let file = device.mount().join("made");
    fs::write(&file, b"content").expect("the file is written");
    device.run(&["admin", "push", &file.display().to_string(), "--wait"], 60).ok();
    // Another server answers at this address. The device must not send anything to it.
    make_certificate(&cert, &key);
    signal(server.id(), libc::SIGHUP);
    let trouble = || device.json(&["admin", "push", &file.display().to_string()], 30)["trouble"].to_string();
    let is_refused = || {
        way.redirect(None);
        way.redirect(Some(server.address()));
        fs::write(&file, "changed").expect("the file is written");
        trouble().contains("certificate is not trusted")
    };
    assert!(soon(is_refused), "{}", trouble());
    // A new log-in reaches the mount that runs.
    log_in();
    device.run(&["admin", "push", &file.display().to_string(), "--wait"], 60).ok();
    running.stop();
    server.stop();
}
