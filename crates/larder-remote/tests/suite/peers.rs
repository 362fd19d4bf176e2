//! What happens if a peer sends anything but the chunks: the reader gets them from the server.

use crate::chunks::{IDS, asked, fetch, response, with_attempts, with_server};
use bytes::Bytes;
use larder_core::hex;
use larder_drive::Clock;
use larder_policy::peers::Summary;
use larder_remote::HttpOrigin;
use rcgen::{CertificateParams, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::json;
use sha2::{Digest, Sha256};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::Duration;

/// The secret that the peer shows.
const SHOWS: [u8; 32] = [5; 32];
const DAY_S: i64 = 24 * 3600;

/// Returns the configuration of a device with a new certificate, and the hash of that.
fn tls() -> (Arc<ServerConfig>, String) {
    let key = KeyPair::generate().expect("the key is made");
    let params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).expect("the name is valid");
    let certificate = params.self_signed(&key).expect("the certificate is signed").der().clone();
    let fingerprint = hex::digits(&Sha256::digest(&certificate)[..]);
    let key = PrivateKeyDer::try_from(key.serialize_der()).expect("the key is valid");
    #[expect(deprecated, reason = "aws-lc-rs has post-quantum algorithms, but compiles C code for minutes")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config.expect("the provider has them").with_no_client_auth();
    (Arc::new(config.with_single_cert(vec![certificate], key).expect("the key fits")), fingerprint)
}

/// Gives `origin` a stored list of this age, with one peer.
fn introduce(origin: &HttpOrigin, address: SocketAddr, fingerprint: &str, age_s: i64) {
    let data = tempfile::tempdir().expect("the folder is created");
    let listener = json!({ "addresses": [address], "fingerprint": fingerprint });
    let peer = json!({ "device": "d", "listener": listener, "pass": "ab", "shows": hex::digits(&SHOWS) });
    let list = json!({ "vouched_at": Clock::system().now().secs() - age_s, "port": 0, "peers": [peer] });
    std::fs::write(data.path().join("peers.json"), list.to_string()).expect("the list is written");
    origin.keep_peers_in(data.path(), Clock::system());
}

/// Sends a summary that has both chunks, and answers the request for them with `send`.
fn give(device: &TcpListener, config: &Arc<ServerConfig>, send: fn(&mut dyn Write)) {
    let accept = || {
        let (socket, _) = device.accept().expect("the reader connects");
        StreamOwned::new(ServerConnection::new(config.clone()).expect("the settings are valid"), socket)
    };
    let mut first = accept();
    let head = BufReader::new(&mut first).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
    assert_eq!(head.filter(|line| line.ends_with("Bearer ab")).count(), 1);
    let summary = Summary::from_ids(&IDS, [0; 16]).to_bytes();
    write!(first, "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", summary.len()).expect("it is sent");
    first.write_all(&summary).and_then(|()| first.flush()).expect("the reader takes it");
    let mut second = accept();
    assert!(asked(&mut second).starts_with("POST /chunks/7 "));
    send(&mut second);
}

/// Sends a chunk with other bytes than its name says.
fn send_wrong(peer: &mut dyn Write) {
    peer.write_all(&response(b"wrong", false)).expect("the reader takes it");
    peer.flush().expect("the reader takes it");
}

/// Sends bytes until the reader leaves. They begin with the length of a chunk that no file has.
fn send_endlessly(peer: &mut dyn Write) {
    let head = b"HTTP/1.1 200 OK\r\nContent-Type: application/octet-stream\r\n\r\n";
    let mut sent = peer.write_all(head);
    while sent.is_ok() {
        sent = peer.write_all(&[0x7f; 4096]);
    }
}

/// Sends the first line of a response byte by byte, until the reader leaves.
fn send_slowly(peer: &mut dyn Write) {
    let (_sender, never) = channel::<()>();
    while peer.write_all(b"H").and_then(|()| peer.flush()).is_ok() {
        let _ = never.recv_timeout(Duration::from_millis(20));
    }
}

/// Has the first chunk and lacks the second. A server that is not measured is asked for one at a time.
fn serve_both(listener: TcpListener) {
    let mut answered = 0;
    while answered < IDS.len() {
        let mut client = BufReader::new(listener.accept().expect("the reader connects").0);
        let head = (&mut client).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
        let length = head.filter_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok()).last();
        let mut ids = vec![0; length.expect("the request has a body")];
        client.read_exact(&mut ids).expect("the request is read");
        let frames =
            ids.chunks(32).map(|id| if id == IDS[0].0 { &b"\x05\0\0\0hello"[..] } else { &[0xff; 4] });
        let frames: Vec<&[u8]> = frames.collect();
        answered += frames.len();
        let body = frames.concat();
        let head = "HTTP/1.1 200 OK\r\nContent-Type: application/octet-stream\r\nConnection: close";
        let head = format!("{head}\r\nContent-Length: {}\r\n\r\n", body.len());
        client.get_mut().write_all(&[head.as_bytes(), &body].concat()).expect("the reader takes it");
    }
}

/// Fetches chunks with a peer from which it gets none. Returns what the reader says about that peer.
fn fetch_past_peer(address: SocketAddr, fingerprint: &str) -> Option<String> {
    let mut trouble = None;
    with_server(serve_both, |origin| {
        introduce(origin, address, fingerprint, 0);
        assert_eq!(fetch(origin).expect("the server answers"), [Some(Bytes::from("hello")), None]);
        let mut status = origin.peers().status();
        assert_eq!((status.server_bytes, status.devices[0].received_bytes), (5, 0));
        trouble = status.devices.remove(0).trouble;
    });
    trouble
}

#[test]
fn the_server_replaces_a_peer_that_misbehaves() {
    let (config, fingerprint) = tls();
    let ways: [fn(&mut dyn Write); 3] = [send_wrong, send_endlessly, send_slowly];
    for (at, send) in ways.into_iter().enumerate() {
        with_attempts(|| {
            let device = TcpListener::bind("127.0.0.1:0").expect("a port is free");
            let address = device.local_addr().expect("the address is bound");
            let config = config.clone();
            let misbehaving = std::thread::spawn(move || give(&device, &config, send));
            let trouble = fetch_past_peer(address, &fingerprint);
            assert_eq!(trouble.as_deref() == Some("sent wrong bytes"), at == 0);
            misbehaving.join().expect("the reader leaves");
        });
    }
}

#[test]
fn chunks_come_from_the_server_if_no_peer_is_reached() {
    // Nothing listens at this port.
    with_attempts(|| assert!(fetch_past_peer(([127, 0, 0, 1], 1).into(), &"ab".repeat(32)).is_some()));
}

#[test]
fn a_stored_list_admits_its_peers_for_a_week() {
    for (days, is_valid) in [(6, true), (8, false)] {
        with_server(drop, |origin| {
            introduce(origin, ([127, 0, 0, 1], 1).into(), "", days * DAY_S);
            assert_eq!(origin.peers().admitted(&hex::digits(&SHOWS)).is_some(), is_valid);
            larder_testkit::fuzz_text(&[&hex::digits(&SHOWS)], |pass| {
                assert!(origin.peers().admitted(pass).is_none() || pass == hex::digits(&SHOWS));
            });
        });
    }
}
