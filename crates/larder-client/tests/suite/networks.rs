//! Tests what happens between the client and its server: lost connections, captive portals and
//! proxies.

use crate::chunks::{fetch, with_server};
use crate::origin::{JSON, lookup, request};
use crate::peers::tls;
use larder_client::{
    ApiClient, Credentials, HttpOrigin, Proxies, TrustAnchor, UntrustedCertificate,
};
use larder_core::ErrorKind;
use rustls::ServerConnection;
use std::io::Write;
use std::net::{SocketAddr, TcpListener, TcpStream};

fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let address = listener.local_addr().expect("the address is bound");
    (listener, address)
}

fn accept(listener: &TcpListener) -> TcpStream {
    listener.accept().expect("the client connects").0
}

/// Answers a request with an empty listing, and returns the request.
fn respond(peer: &mut TcpStream, status: &str, media_type: &str) -> String {
    let head = request(peer);
    let body = r#"{"entries":[],"complete":false}"#;
    let response = format!(
        "HTTP/1.1 {status}\r\nContent-Type: {media_type}\r\nConnection: close\r\n\r\n{body}"
    );
    peer.write_all(response.as_bytes())
        .expect("the response is sent");
    head
}

/// Returns a client of `http://drive.example` that uses the proxy at `address`.
fn behind_proxy(address: SocketAddr) -> HttpOrigin {
    let proxies = Proxies::from_variables(&|name| {
        (name == "http_proxy").then(|| format!("http://ann:secret@{address}"))
    });
    let client = ApiClient::new("http://drive.example", &Credentials::Token("t"), Vec::new());
    HttpOrigin::new(
        client.expect("a client starts").with_proxies(proxies),
        "home",
    )
}

fn accept_tunnel(listener: &TcpListener) -> TcpStream {
    let mut peer = accept(listener);
    let head = request(&mut peer);
    assert!(head.starts_with("connect drive.example:80 "), "{head}");
    assert!(head.contains("proxy-authorization: basic"), "{head}");
    peer.write_all(b"HTTP/1.1 200 OK\r\n\r\n")
        .expect("the response is sent");
    peer
}

#[test]
fn a_lookup_that_meets_a_closing_connection_is_repeated() {
    let run_server = |listener: TcpListener| {
        request(&mut accept(&listener));
        respond(&mut accept(&listener), "200 OK", JSON);
    };
    with_server(run_server, |origin| {
        lookup(origin).expect("the second attempt succeeds");
    });
}

#[test]
fn the_lookup_that_finds_an_address_dead_is_repeated_at_another() {
    let [(first, first_address), (second, second_address)] = [listen(), listen()];
    let urls = [first_address, second_address].map(|address| format!("http://{address}"));
    let client = ApiClient::new(&urls[0], &Credentials::Token("t"), Vec::new());
    let client = client.expect("a client starts");
    client.set_addresses(&urls);
    let origin = HttpOrigin::new(client, "home");

    // The first address answers the probe and one lookup, and is then gone.
    let first_server = std::thread::spawn(move || {
        for _ in 0..2 {
            respond(&mut accept(&first), "200 OK", JSON);
        }
    });
    lookup(&origin).expect("the first address works");
    first_server.join().expect("the requests are as expected");

    // The first probe of the second address was abandoned, so a new listener takes its place.
    drop(second);
    let second = TcpListener::bind(second_address).expect("the port is free");
    std::thread::spawn(move || {
        for _ in 0..2 {
            respond(&mut accept(&second), "200 OK", JSON);
        }
    });
    lookup(&origin).expect("the second address works");
}

#[test]
fn a_strangers_certificate_is_transient_only_for_a_device() {
    for (credentials, kind) in [
        (Credentials::Token("t"), ErrorKind::Unavailable),
        (Credentials::Password("ann", "p"), ErrorKind::Denied),
    ] {
        let (listener, address) = listen();
        std::thread::spawn(move || {
            for mut peer in listener.incoming().take(2).flatten() {
                let mut portal = ServerConnection::new(tls().0).expect("TLS is set up");
                let _ = portal.complete_io(&mut peer);
            }
        });

        let trusted = vec![TrustAnchor::Fingerprint([0; 32])];
        let client = ApiClient::new(&format!("https://{address}"), &credentials, trusted);
        let origin = HttpOrigin::new(client.expect("a client starts"), "home");
        for result in [lookup(&origin).map(drop), fetch(&origin).map(drop)] {
            let error = result.expect_err("the certificate is wrong");
            assert_eq!(error.kind(), kind);
            assert!(UntrustedCertificate::from_error(&error).is_some());
            assert!(
                error
                    .hint()
                    .is_some_and(|hint| hint.contains("larder login"))
            );
        }
    }
}

#[test]
fn a_portal_without_tls_is_transient_and_gets_no_token() {
    const PORTALS: [&str; 3] = ["302 Found", "511 Sign In", "200 OK"];
    let (listener, address) = listen();
    let network = std::thread::spawn(move || {
        let gets_token = |status: &str, media_type: &str| {
            respond(&mut accept_tunnel(&listener), status, media_type).contains("bearer")
        };
        for status in PORTALS.repeat(2) {
            assert!(!gets_token(status, "text/html"), "{status}");
        }
        assert!(!gets_token("200 OK", JSON), "the probe comes first");
        assert!(gets_token("200 OK", JSON));
    });

    let origin = behind_proxy(address);
    for _ in PORTALS {
        assert!(lookup(&origin).is_err_and(|error| error.is_transient()));
        assert!(fetch(&origin).is_err_and(|error| error.is_transient()));
    }
    lookup(&origin).expect("the server is back");
    network.join().expect("the requests are as expected");
}

#[test]
fn a_failing_proxy_is_named_without_its_password() {
    let (listener, address) = listen();
    std::thread::spawn(move || respond(&mut accept(&listener), "407 Who", "text/html"));

    let error = lookup(&behind_proxy(address)).expect_err("the proxy refuses");
    let message = error.to_string();
    assert!(
        message.contains(&format!("proxy http://{address}")),
        "{message}"
    );
    assert!(
        error.is_transient() && !message.contains("secret"),
        "{message}"
    );
}
