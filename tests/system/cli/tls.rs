//! Tests TLS with certificate files, and their renewal.

mod acme;

use crate::support::process::{self, Finished, on_terminal, signal};
use crate::support::server::{PASSWORD, Place};
use crate::support::{lacking, skip, soon};

fn make_certificate(place: &Place, name: &str) {
    let cert = place.path("cert.pem");
    let key = place.path("key.pem");
    let cert = cert.display().to_string();
    let key = key.display().to_string();
    let subject = format!("/CN={name}");
    let arguments =
        ["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "2"];
    let more = ["-subj", &subject, "-addext", "subjectAltName=IP:127.0.0.1", "-keyout", &key, "-out", &cert];
    process::ok("openssl", &[&arguments[..], &more[..]].concat(), 60);
}

fn curl(place: &Place, address: &str) -> Finished {
    let cert = place.path("cert.pem").display().to_string();
    let user = format!("admin:{PASSWORD}");
    let url = format!("https://{address}/dav/home/");
    process::run(std::process::Command::new("curl").args(["-sSv", "--cacert", &cert, "-u", &user, &url]), 60)
}

#[test]
fn a_self_signed_server_is_trusted_by_its_fingerprint() {
    let place = Place::new().with(&["--tls-self-signed"]);
    let mut fingerprints = Vec::new();
    for _ in 0..2 {
        let server = place.start();
        let status = place.json(&["status"], 60);
        fingerprints.push(status["fingerprint"].as_str().expect("there is a fingerprint").to_owned());
        assert!(status["certificate_end"].is_null(), "it has no end that matters: {status}");
        let url = format!("https://{}", server.address());
        let log_in = |fingerprint: &str| {
            let login = ["login", &url, "--user", "admin", "--password-stdin", "--fingerprint", fingerprint];
            process::start(&mut place.command(&login)).feed(PASSWORD.as_bytes()).finish(60)
        };
        let distrusted = log_in(&"00".repeat(32));
        assert!(distrusted.code() == 1 && distrusted.stderr.contains("another fingerprint"), "{distrusted}");
        log_in(&fingerprints[0]).ok();
        let again = ["login", &url, "--password-stdin"];
        process::start(&mut place.command(&again)).feed(PASSWORD.as_bytes()).finish(60).ok();
        place.json(&["project", "list", "--server", &url], 60);
        let file = place.path("letter.txt");
        std::fs::write(&file, "x").expect("the file is written");
        place.run(&["copy", &file.display().to_string(), "home"], 60).ok();
        assert!(server.stop().success());
    }
    assert_eq!(fingerprints[0], fingerprints[1], "the certificate is made once");
}

#[test]
fn a_server_with_a_certificate_is_not_taken_for_one_without() {
    let place = Place::new().with(&["--tls-self-signed"]);
    let server = place.start();
    let address = server.address();
    let status = place.json(&["status"], 60);
    let fingerprint = status["fingerprint"].as_str().expect("there is a fingerprint").to_owned();
    let log_in = |address: &str, more: &[&str]| {
        let login = [&["login", address, "--user", "admin", "--password-stdin"][..], more].concat();
        process::start(&mut place.command(&login)).feed(PASSWORD.as_bytes()).finish(60)
    };
    log_in(&address.to_string(), &["--fingerprint", &fingerprint]).ok();
    assert!(server.stop().success());

    // While it does not run, anyone on this machine can use its port.
    let other = Place::new().on_port(address.port());
    let server = other.start();
    let refused = log_in(&address.to_string(), &[]);
    assert!(refused.code() == 2 && refused.stderr.contains("https://"), "{refused}");
    log_in(&format!("http://{address}"), &[]).ok();
    server.stop();
}

#[test]
fn certificate_is_used_and_renewed_without_a_restart() {
    if let Some(why) = lacking(false, &["openssl", "curl", "script"]) {
        return skip(&why);
    }
    let place = Place::new();
    make_certificate(&place, "first");
    let cert = place.path("cert.pem").display().to_string();
    let key = place.path("key.pem").display().to_string();
    let place = place.with(&["--tls-cert", &cert, "--tls-key", &key]);
    let server = place.start();
    let address = server.address().to_string();
    curl(&place, &address).ok();

    let url = format!("https://{address}");
    let log_in = |more: &[&str]| {
        let login = [&["login", &url, "--user", "admin", "--password-stdin"][..], more].concat();
        process::start(&mut place.command(&login)).feed(PASSWORD.as_bytes()).finish(60)
    };
    let distrusted = log_in(&[]);
    assert!(
        distrusted.code() == 1 && distrusted.stderr.contains("larder login --fingerprint sha256:"),
        "{distrusted}"
    );
    log_in(&["--ca", &cert]).ok();
    assert_eq!(place.json(&["access", "list"], 30).as_array().map(Vec::len), Some(1));

    make_certificate(&place, "second");
    assert_ne!(curl(&place, &address).code(), 0, "the first certificate is still in use");
    signal(server.id(), libc::SIGHUP);
    let is_read = || curl(&place, &address).code() == 0;
    assert!(soon(is_read), "the certificate is not read again:\n{}", place.log());
    let login = &mut on_terminal(&place.command(&["login", &url]));
    let changed = process::start(login).feed(b"y\n").finish(60);
    assert!(changed.stdout.contains("--fingerprint") && !changed.stdout.contains("Trust it?"), "{changed}");

    std::fs::write(&cert, "nonsense").expect("the file is written");
    signal(server.id(), libc::SIGHUP);
    make_certificate(&place, "third");
    assert!(server.lives(), "a bad certificate does not end the server");
    assert!(server.stop().success());
}
