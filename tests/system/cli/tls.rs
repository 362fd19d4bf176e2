//! Tests TLS with certificate files, and their renewal.

mod acme;

use crate::support::process::{self, ProcessOutput, on_terminal, signal};
use crate::support::proxy::Proxy;
use crate::support::server::{PASSWORD, TestEnv};
use crate::support::{eventually, free_port, missing_requirement, skip};
use std::io::Write;
use std::net::TcpStream;

fn make_certificate(env: &TestEnv, name: &str) {
    let cert = env.path("cert.pem");
    let key = env.path("key.pem");
    let cert = cert.display().to_string();
    let key = key.display().to_string();
    let subject = format!("/CN={name}");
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
    let extra_args = [
        "-subj",
        &subject,
        "-addext",
        "subjectAltName=IP:127.0.0.1",
        "-keyout",
        &key,
        "-out",
        &cert,
    ];
    process::ok("openssl", &[&arguments[..], &extra_args[..]].concat(), 60);
}

fn curl(env: &TestEnv, address: &str) -> ProcessOutput {
    let cert = env.path("cert.pem").display().to_string();
    let user = format!("admin:{PASSWORD}");
    let url = format!("https://{address}/dav/home/");
    process::run(
        std::process::Command::new("curl").args(["-sSv", "--cacert", &cert, "-u", &user, &url]),
        60,
    )
}

#[test]
fn self_signed_server_is_trusted_by_its_fingerprint() {
    let env = TestEnv::new().with_args(&["--tls-self-signed"]);
    let mut fingerprints = Vec::new();
    for _ in 0..2 {
        let server = env.start();
        let status = env.json(&["status"], 60);
        fingerprints.push(
            status["fingerprint"]
                .as_str()
                .expect("there is a fingerprint")
                .to_owned(),
        );
        assert!(
            status["certificate_expires"].is_null(),
            "the certificate effectively never expires: {status}"
        );
        let url = format!("https://{}", server.address());
        let log_in = |fingerprint: &str| {
            let login = [
                "login",
                &url,
                "--user",
                "admin",
                "--password-stdin",
                "--fingerprint",
                fingerprint,
            ];
            process::start(&mut env.command(&login))
                .feed(PASSWORD.as_bytes())
                .finish(60)
        };
        let distrusted = log_in(&"00".repeat(32));
        assert!(
            distrusted.code() == 1 && distrusted.stderr.contains("fingerprint does not match"),
            "{distrusted}"
        );
        log_in(&fingerprints[0]).ok();
        let login_without_fingerprint = ["login", &url, "--password-stdin"];
        process::start(&mut env.command(&login_without_fingerprint))
            .feed(PASSWORD.as_bytes())
            .finish(60)
            .ok();
        env.json(&["project", "list", "--server", &url], 60);
        let file = env.path("letter.txt");
        std::fs::write(&file, "x").expect("the file is written");
        env.run(&["copy", &file.display().to_string(), "home"], 60)
            .ok();
        assert!(server.stop().success());
    }
    assert_eq!(
        fingerprints[0], fingerprints[1],
        "the certificate is generated only once"
    );
}

#[test]
fn plain_http_on_the_tls_port_is_redirected() {
    let env = TestEnv::new().with_args(&["--tls-self-signed"]);
    let server = env.start();
    let address = server.address();
    let mut stream = TcpStream::connect(address).expect("the client connects");
    write!(
        stream,
        "GET /p/home?a=b HTTP/1.1\r\nHost: {address}\r\n\r\n"
    )
    .expect("the request is sent");
    let response = std::io::read_to_string(stream).expect("the response is read");
    assert!(response.starts_with("HTTP/1.1 307"), "{response}");
    assert!(
        response.contains(&format!("location: https://{address}/p/home?a=b\r\n")),
        "{response}"
    );
    let login = env.run(&["login", &format!("http://{address}")], 60);
    assert!(login.stderr.contains("does not use plain HTTP"), "{login}");
    assert!(server.stop().success());
}

#[test]
fn login_is_not_downgraded_from_https_to_http() {
    let env = TestEnv::new()
        .on_port(free_port())
        .with_args(&["--tls-self-signed"]);
    let server = env.start();
    let address = server.address();
    let status = env.json(&["status"], 60);
    let fingerprint = status["fingerprint"]
        .as_str()
        .expect("there is a fingerprint")
        .to_owned();
    let log_in = |address: &str, extra_args: &[&str]| {
        let login = [
            &["login", address, "--user", "admin", "--password-stdin"][..],
            extra_args,
        ]
        .concat();
        process::start(&mut env.command(&login))
            .feed(PASSWORD.as_bytes())
            .finish(60)
    };
    log_in(&address.to_string(), &["--fingerprint", &fingerprint]).ok();
    assert!(server.stop().success());

    // While the server is down, any local user can take over its port.
    let other = TestEnv::new().on_port(address.port());
    let server = other.start();
    let rejected = log_in(&address.to_string(), &[]);
    assert!(
        rejected.code() == 2 && rejected.stderr.contains("https://"),
        "{rejected}"
    );
    log_in(&format!("http://{address}"), &[]).ok();
    server.stop();
}

#[test]
fn certificate_is_used_and_renewed_without_a_restart() {
    if let Some(why) = missing_requirement(false, &["openssl", "curl", "script"]) {
        return skip(&why);
    }
    let env = TestEnv::new();
    make_certificate(&env, "first");
    let cert = env.path("cert.pem").display().to_string();
    let key = env.path("key.pem").display().to_string();
    let env = env.with_args(&["--tls-cert", &cert, "--tls-key", &key]);
    let server = env.start();
    let address = server.address().to_string();
    curl(&env, &address).ok();

    let url = format!("https://{address}");
    let log_in = |extra_args: &[&str]| {
        let login = [
            &["login", &url, "--user", "admin", "--password-stdin"][..],
            extra_args,
        ]
        .concat();
        process::start(&mut env.command(&login))
            .feed(PASSWORD.as_bytes())
            .finish(60)
    };
    let distrusted = log_in(&[]);
    assert!(
        distrusted.code() == 1
            && distrusted
                .stderr
                .contains("larder login --fingerprint sha256:"),
        "{distrusted}"
    );
    log_in(&["--ca", &cert]).ok();
    assert_eq!(
        env.json(&["access", "list"], 30).as_array().map(Vec::len),
        Some(1)
    );

    make_certificate(&env, "second");
    assert_ne!(
        curl(&env, &address).code(),
        0,
        "the first certificate is still in use"
    );
    signal(server.id(), libc::SIGHUP);
    let is_reloaded = || curl(&env, &address).code() == 0;
    assert!(
        eventually(is_reloaded),
        "the certificate was not reloaded:\n{}",
        env.log()
    );
    let login = &mut on_terminal(&env.command(&["login", &url]));
    let changed = process::start(login).feed(b"y\n").finish(60);
    assert!(
        changed.stdout.contains("--fingerprint")
            && !changed.stdout.contains("Trust this certificate?"),
        "{changed}"
    );

    std::fs::write(&cert, "nonsense").expect("the file is written");
    signal(server.id(), libc::SIGHUP);
    make_certificate(&env, "third");
    assert!(
        server.is_alive(),
        "a bad certificate does not stop the server"
    );
    assert!(server.stop().success());
}

#[test]
fn a_pinned_certificate_holds_until_the_user_overrides_it() {
    if let Some(why) = missing_requirement(false, &["openssl"]) {
        return skip(&why);
    }
    let own = TestEnv::new().with_args(&["--tls-self-signed"]);
    let own_server = own.start();
    let status = own.json(&["status"], 60);
    let fingerprint = status["fingerprint"].as_str().expect("the server uses TLS");

    // The other server has a certificate that the device's system trusts.
    let other = TestEnv::new();
    let [cert, key] = ["cert.pem", "key.pem"].map(|name| other.path(name).display().to_string());
    let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=other \
                   -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:false";
    let mut arguments: Vec<&str> = request.split(' ').collect();
    arguments.extend(["-keyout", &key, "-out", &cert]);
    process::ok("openssl", &arguments, 60);
    let other = other.with_args(&["--tls-cert", &cert, "--tls-key", &key]);
    let other_server = other.start();

    let device = TestEnv::new();
    let proxy = Proxy::start(own_server.address());
    let url = format!("https://{}", proxy.address());
    let log_in = |arguments: &[&str]| {
        let mut login = device.command(&["login", "--password-stdin"]);
        process::start(login.args(arguments).env("SSL_CERT_FILE", &cert))
            .feed(PASSWORD.as_bytes())
            .finish(60)
    };
    log_in(&[&url, "--fingerprint", fingerprint]).ok();
    let token = device.token();

    proxy.redirect(Some(other_server.address()));
    for address in [&url, &format!("{url}/home")] {
        let rejected = log_in(&[address]);
        assert!(
            rejected.code() == 1 && rejected.stderr.contains("--system-ca"),
            "{rejected}"
        );
    }
    assert_eq!(device.token(), token);
    assert_eq!(other.json(&["access", "list"], 60), serde_json::json!([]));

    log_in(&[&url, "--system-ca"]).ok();
    log_in(&[&url]).ok();
    assert!(own_server.stop().success() && other_server.stop().success());
}
