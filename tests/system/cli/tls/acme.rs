//! Tests certificates issued over ACME. Pebble acts as the CA: like Let's Encrypt, it connects to
//! the server before it issues a certificate. Source: <https://github.com/letsencrypt/pebble>

use super::make_certificate;
use crate::support::server::{LineProcess, TestEnv};
use crate::support::{eventually, free_port, missing_requirement, process, skip};
use serde_json::{Value, json};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

/// The name in the certificate. The CA uses a DNS server that resolves every name to this machine.
const DOMAIN: &str = "drive.example";
/// Lifetime of a certificate that is renewed during a test. Renewal starts after two thirds of this
/// time. If the machine stalls for longer than that while the certificate is being fetched, the
/// server does not retry for 12 minutes.
const VALIDITY_S: u64 = 18;
/// The log message when the CA does not issue a certificate.
const FAILURE_MESSAGE: &str = "failed to renew the certificate";

/// A server, and the CA that issues its certificate.
struct AcmeFixture {
    env: TestEnv,
    port: u16,
    /// The CA's processes.
    ca_processes: Vec<LineProcess>,
}

impl AcmeFixture {
    /// Starts a CA whose certificates are valid for `validity_s` seconds. If Pebble or another
    /// required tool is missing, records the test as skipped and returns `None`.
    fn new(validity_s: u64) -> Option<AcmeFixture> {
        if let Some(why) =
            missing_requirement(false, &["pebble", "pebble-challtestsrv", "openssl", "curl"])
        {
            skip(&why);
            return None;
        }
        let env = TestEnv::new();
        make_certificate(&env, "authority");
        let [port, acme_port, management_port, dns_port, spare_port] =
            [(); 5].map(|()| free_port());
        let address = |port: u16| format!("127.0.0.1:{port}");
        let file = |name: &str| env.path(name).display().to_string();
        let [certificate, config] = ["cert.pem", "pebble.json"].map(file);
        let settings = json!({ "pebble": {
            "listenAddress": address(acme_port),
            "managementListenAddress": address(management_port),
            "certificate": certificate,
            "privateKey": file("key.pem"),
            "httpPort": spare_port,
            "tlsPort": port,
            "certificateValidityPeriod": validity_s,
        }});
        std::fs::write(&config, settings.to_string()).expect("the configuration is written");
        let mut dns = Command::new("pebble-challtestsrv");
        dns.args([
            "-dns01",
            &address(dns_port),
            "-management",
            &address(spare_port),
            "-defaultIPv6",
            "",
        ]);
        dns.args(["-http01", "", "-https01", "", "-tlsalpn01", ""]);
        let mut pebble = Command::new("pebble");
        pebble.args(["-config", &config, "-dnsserver", &address(dns_port)]);
        pebble
            .env("PEBBLE_VA_NOSLEEP", "1")
            .env("PEBBLE_WFE_NONCEREJECT", "0");
        let ca_processes = [dns, pebble]
            .map(|mut command| LineProcess::start(&mut command))
            .into();
        for port in [dns_port, acme_port, management_port] {
            assert!(
                eventually(|| TcpStream::connect(address(port)).is_ok()),
                "the CA did not start"
            );
        }
        let url = format!("https://{}/roots/0", address(management_port));
        process::ok(
            "curl",
            &[
                "-sSf",
                "--cacert",
                &certificate,
                "-o",
                &file("root.pem"),
                &url,
            ],
            60,
        );
        let directory = format!("https://{}/dir", address(acme_port));
        let options = [
            "--tls-acme",
            DOMAIN,
            "--tls-acme-directory",
            &directory,
            "--tls-acme-ca",
            &certificate,
        ];
        Some(AcmeFixture {
            env: env.on_port(port).with_args(&options),
            port,
            ca_processes,
        })
    }

    /// Returns true if a client that trusts the CA can connect to the server by name.
    fn is_trusted(&self) -> bool {
        let root = self.env.path("root.pem").display().to_string();
        let name = format!("{DOMAIN}:{}:127.0.0.1", self.port);
        let url = format!("https://{DOMAIN}:{}/healthz", self.port);
        let mut curl = Command::new("curl");
        process::run(
            curl.args(["-sSf", "--cacert", &root, "--resolve", &name, &url]),
            60,
        )
        .code()
            == 0
    }

    fn fingerprint(&self) -> Value {
        self.env.json(&["status"], 60)["fingerprint"].clone()
    }
}

#[test]
fn certificate_is_issued_once_and_reused() {
    let Some(mut acme) = AcmeFixture::new(24 * 3600) else {
        return;
    };
    let server = acme.env.start();
    assert!(
        eventually(|| acme.is_trusted()),
        "there is no certificate:\n{}",
        acme.env.log()
    );
    let fingerprint = acme.fingerprint();
    for name in ["tls-acme.pem", "tls-acme.json"] {
        let file = std::fs::metadata(acme.env.data_dir().join(name)).expect("the file exists");
        assert_eq!(file.permissions().mode() & 0o777, 0o600, "{name}");
    }
    assert!(server.stop().success());

    acme.ca_processes.clear();
    let log_offset = acme.env.log().len();
    let server = acme.env.start();
    assert!(
        acme.is_trusted(),
        "the certificate is lost:\n{}",
        acme.env.log()
    );
    assert_eq!(acme.fingerprint(), fingerprint);
    assert!(server.stop().success());
    let log = acme.env.log();
    assert!(
        !log[log_offset..].contains(FAILURE_MESSAGE),
        "another certificate was ordered:\n{log}"
    );
}

#[test]
fn only_acme_certificates_come_with_hsts() {
    let Some(acme) = AcmeFixture::new(24 * 3600) else {
        return;
    };
    let self_signed = TestEnv::new().with_args(&["--tls-self-signed"]);

    for (env, expected) in [(&acme.env, true), (&self_signed, false)] {
        let server = env.start();
        for path in ["/", "/api/me", "/dav/home/"] {
            let url = format!("https://{}{path}", server.address());
            let head = process::run(Command::new("curl").args(["-sSkI", &url]), 60).ok();
            let has_hsts = head
                .stdout
                .to_lowercase()
                .contains("strict-transport-security: max-age=15552000");
            assert_eq!(has_hsts, expected, "{head}");
        }
        assert!(server.stop().success());
    }
}

#[test]
fn certificate_is_renewed_before_it_expires() {
    let Some(acme) = AcmeFixture::new(VALIDITY_S) else {
        return;
    };
    let server = acme.env.start();
    assert!(
        eventually(|| acme.is_trusted()),
        "there is no certificate:\n{}",
        acme.env.log()
    );
    let first = acme.fingerprint();
    assert!(
        eventually(|| acme.fingerprint() != first),
        "it is not renewed:\n{}",
        acme.env.log()
    );
    assert!(
        eventually(|| acme.is_trusted()),
        "the new one is not valid:\n{}",
        acme.env.log()
    );
    assert!(server.stop().success());
    acme.env.assert_no_panic();
}

#[test]
fn server_runs_while_the_ca_is_unreachable() {
    if let Some(why) = missing_requirement(false, &["curl"]) {
        return skip(&why);
    }
    let directory = format!("https://127.0.0.1:{}/dir", free_port());
    let env = TestEnv::new().with_args(&["--tls-acme", DOMAIN, "--tls-acme-directory", &directory]);
    let server = env.start();
    assert!(
        eventually(|| env.log().contains(FAILURE_MESSAGE)),
        "the failure was not logged:\n{}",
        env.log()
    );
    let log = env.log();
    assert!(
        log.contains(&directory) && log.contains("port 443 of drive.example"),
        "{log}"
    );
    process::ok(
        "curl",
        &["-sSfk", &format!("https://{}/healthz", server.address())],
        60,
    );
    assert!(server.stop().success());
}
