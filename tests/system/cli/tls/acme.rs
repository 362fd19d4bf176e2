//! Tests certificates that an authority signs. Pebble plays the authority: it connects to the server as Let's
//! Encrypt does, and signs only then. Source: <https://github.com/letsencrypt/pebble>

use super::make_certificate;
use crate::support::server::{LineProcess, Place};
use crate::support::{free_port, lacking, process, skip, soon};
use serde_json::{Value, json};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

/// The name in the certificate. The authority has a DNS server on which every name leads to this machine.
const NAME: &str = "drive.example";
/// The validity of a certificate that is renewed during a test: after two thirds of that time. If the machine
/// pauses for longer while the certificate arrives, the server tries again only after 12 minutes.
const VALIDITY_S: u64 = 18;
/// What the log says if an authority gives no certificate.
const FAILURE: &str = "certificate not renewed";

/// A server, and the authority that signs its certificate.
struct Signed {
    place: Place,
    port: u16,
    /// The processes of the authority.
    authority: Vec<LineProcess>,
}

impl Signed {
    /// Starts an authority whose certificates are valid for `validity_s` seconds. Returns `None`, and records
    /// that the test is skipped, if it is not installed.
    fn new(validity_s: u64) -> Option<Signed> {
        if let Some(why) = lacking(false, &["pebble", "pebble-challtestsrv", "openssl", "curl"]) {
            skip(&why);
            return None;
        }
        let place = Place::new();
        make_certificate(&place, "authority");
        let [port, service, roots, names, other] = [(); 5].map(|()| free_port());
        let at = |port: u16| format!("127.0.0.1:{port}");
        let file = |name: &str| place.path(name).display().to_string();
        let [certificate, config] = ["cert.pem", "pebble.json"].map(file);
        let settings = json!({ "pebble": {
            "listenAddress": at(service),
            "managementListenAddress": at(roots),
            "certificate": certificate,
            "privateKey": file("key.pem"),
            "httpPort": other,
            "tlsPort": port,
            "certificateValidityPeriod": validity_s,
        }});
        std::fs::write(&config, settings.to_string()).expect("the configuration is written");
        let mut dns = Command::new("pebble-challtestsrv");
        dns.args(["-dns01", &at(names), "-management", &at(other), "-defaultIPv6", ""]);
        dns.args(["-http01", "", "-https01", "", "-tlsalpn01", ""]);
        let mut pebble = Command::new("pebble");
        pebble.args(["-config", &config, "-dnsserver", &at(names)]);
        pebble.env("PEBBLE_VA_NOSLEEP", "1").env("PEBBLE_WFE_NONCEREJECT", "0");
        let authority = [dns, pebble].map(|mut command| LineProcess::start(&mut command)).into();
        for port in [names, service, roots] {
            assert!(soon(|| TcpStream::connect(at(port)).is_ok()), "the authority does not start");
        }
        let url = format!("https://{}/roots/0", at(roots));
        process::ok("curl", &["-sSf", "--cacert", &certificate, "-o", &file("root.pem"), &url], 60);
        let directory = format!("https://{}/dir", at(service));
        let options = ["--tls-acme", NAME, "--tls-acme-directory", &directory, "--tls-acme-ca", &certificate];
        Some(Signed { place: place.on_port(port).with(&options), port, authority })
    }

    /// Returns true if a client that trusts the authority reaches the server by its name.
    fn is_trusted(&self) -> bool {
        let root = self.place.path("root.pem").display().to_string();
        let name = format!("{NAME}:{}:127.0.0.1", self.port);
        let url = format!("https://{NAME}:{}/healthz", self.port);
        let mut curl = Command::new("curl");
        process::run(curl.args(["-sSf", "--cacert", &root, "--resolve", &name, &url]), 60).code() == 0
    }

    fn fingerprint(&self) -> Value {
        self.place.json(&["status"], 60)["fingerprint"].clone()
    }
}

#[test]
fn an_authority_signs_the_certificate_of_a_server_once() {
    let Some(mut signed) = Signed::new(24 * 3600) else { return };
    let server = signed.place.start();
    assert!(soon(|| signed.is_trusted()), "there is no certificate:\n{}", signed.place.log());
    let fingerprint = signed.fingerprint();
    for name in ["tls-acme.pem", "tls-acme.json"] {
        let file = std::fs::metadata(signed.place.data().join(name)).expect("the file exists");
        assert_eq!(file.permissions().mode() & 0o777, 0o600, "{name}");
    }
    assert!(server.stop().success());

    signed.authority.clear();
    let before = signed.place.log().len();
    let server = signed.place.start();
    assert!(signed.is_trusted(), "the certificate is lost:\n{}", signed.place.log());
    assert_eq!(signed.fingerprint(), fingerprint);
    assert!(server.stop().success());
    let log = signed.place.log();
    assert!(!log[before..].contains(FAILURE), "another one was ordered:\n{log}");
}

#[test]
fn a_certificate_of_an_authority_is_renewed_in_time() {
    let Some(signed) = Signed::new(VALIDITY_S) else { return };
    let server = signed.place.start();
    assert!(soon(|| signed.is_trusted()), "there is no certificate:\n{}", signed.place.log());
    let first = signed.fingerprint();
    assert!(soon(|| signed.fingerprint() != first), "it is not renewed:\n{}", signed.place.log());
    assert!(soon(|| signed.is_trusted()), "the new one is not valid:\n{}", signed.place.log());
    assert!(server.stop().success());
    signed.place.assert_no_panic();
}

#[test]
fn a_server_runs_without_its_authority() {
    if let Some(why) = lacking(false, &["curl"]) {
        return skip(&why);
    }
    let directory = format!("https://127.0.0.1:{}/dir", free_port());
    let place = Place::new().with(&["--tls-acme", NAME, "--tls-acme-directory", &directory]);
    let server = place.start();
    assert!(soon(|| place.log().contains(FAILURE)), "the log does not say so:\n{}", place.log());
    let log = place.log();
    assert!(log.contains(&directory) && log.contains("port 443 of drive.example"), "{log}");
    process::ok("curl", &["-sSfk", &format!("https://{}/healthz", server.address())], 60);
    assert!(server.stop().success());
}
