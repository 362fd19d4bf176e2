//! What happens if a peer sends anything but the chunks: the reader gets them from the server.

use crate::chunks::{IDS, asked, fetch, response, with_attempts, with_server};
use bytes::Bytes;
use larder_core::{ChunkId, Extent, Head, NodeId, hex};
use larder_drive::Clock;
use larder_policy::peers::Summary;
use larder_protocol::{Cancel, Origin, SealedFile, SliceRequest, WantedSlices};
use larder_remote::{HttpOrigin, PeerStatus};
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

/// Sends a summary that has `ids`. Returns the next connection.
fn offer(device: &TcpListener, config: &Arc<ServerConfig>, ids: &[ChunkId]) -> impl Read + Write + use<> {
    let accept = || {
        let (socket, _) = device.accept().expect("the reader connects");
        StreamOwned::new(ServerConnection::new(config.clone()).expect("the settings are valid"), socket)
    };
    let mut first = accept();
    let head = BufReader::new(&mut first).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
    assert_eq!(head.filter(|line| line.ends_with("Bearer ab")).count(), 1);
    let summary = Summary::from_ids(ids, [0; 16]).to_bytes();
    write!(first, "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", summary.len()).expect("it is sent");
    first.write_all(&summary).and_then(|()| first.flush()).expect("the reader takes it");
    accept()
}

/// Sends a summary that has both chunks, and answers the request for them with `send`.
fn give(device: &TcpListener, config: &Arc<ServerConfig>, send: fn(&mut dyn Write)) {
    let mut second = offer(device, config, &IDS);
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

/// Reads a request, and returns its body.
fn body_of(client: &mut impl Read) -> Vec<u8> {
    let mut client = BufReader::new(client);
    let head = (&mut client).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
    let length = head.filter_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok()).last();
    let mut body = vec![0; length.expect("the request has a body")];
    client.read_exact(&mut body).expect("the request is read");
    body
}

fn respond(client: &mut impl Write, body: &[u8]) {
    let head = "HTTP/1.1 200 OK\r\nContent-Type: application/octet-stream\r\nConnection: close";
    let head = format!("{head}\r\nContent-Length: {}\r\n\r\n", body.len());
    client.write_all(&[head.as_bytes(), body].concat()).expect("the reader takes it");
    client.flush().expect("the reader takes it");
}

/// Has the first chunk and lacks the second. A server that is not measured is asked for one at a time.
fn serve_both(listener: TcpListener) {
    let mut answered = 0;
    while answered < IDS.len() {
        let (mut client, _) = listener.accept().expect("the reader connects");
        let ids = body_of(&mut client);
        let frames =
            ids.chunks(32).map(|id| if id == IDS[0].0 { &b"\x05\0\0\0hello"[..] } else { &[0xff; 4] });
        let frames: Vec<&[u8]> = frames.collect();
        answered += frames.len();
        respond(&mut client, &frames.concat());
    }
}

/// Fetches chunks with a peer from which it gets none. Returns what the reader says about that peer.
fn fetch_past_peer(address: SocketAddr, fingerprint: &str) -> PeerStatus {
    let mut peer = PeerStatus::default();
    with_server(serve_both, |origin| {
        introduce(origin, address, fingerprint, 0);
        assert_eq!(fetch(origin).expect("the server answers"), [Some(Bytes::from("hello")), None]);
        let mut status = origin.peers().status();
        assert_eq!((status.server_bytes, status.devices[0].received_bytes), (5, 0));
        peer = status.devices.remove(0);
    });
    peer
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
            let peer = fetch_past_peer(address, &fingerprint);
            assert_eq!(peer.trouble.as_deref() == Some("sent wrong bytes"), at == 0);
            assert!(peer.requests > 0, "its summary came too late, so it would wait for ever");
            misbehaving.join().expect("the reader leaves");
        });
    }
}

/// Introduces the peer with a new certificate. `serve` runs on a thread that is not joined, because the
/// reader may not come.
fn start_peer(origin: &HttpOrigin, serve: impl FnOnce(&TcpListener, &Arc<ServerConfig>) + Send + 'static) {
    let (config, fingerprint) = tls();
    let device = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    introduce(origin, device.local_addr().expect("the address is bound"), &fingerprint, 0);
    std::thread::spawn(move || serve(&device, &config));
}

#[test]
fn a_new_certificate_does_not_end_the_ban_of_a_liar() {
    let serve_twice = |listener: TcpListener| {
        serve_both(listener.try_clone().expect("the listener is cloned"));
        serve_both(listener);
    };
    let fetch_twice = |origin: &HttpOrigin| {
        for _ in 0..2 {
            start_peer(origin, |device, config| give(device, config, send_wrong));
            assert_eq!(fetch(origin).expect("the server answers"), [Some(Bytes::from("hello")), None]);
            let liar = origin.peers().status().devices.remove(0);
            assert_eq!((liar.requests, liar.trouble.as_deref()), (1, Some("sent wrong bytes")));
        }
    };
    with_attempts(|| with_server(serve_twice, fetch_twice));
}

/// Returns the content that consists of these slices.
fn head_of(slices: &[&[u8]]) -> Head {
    let extents =
        slices.iter().map(|slice| Extent { id: ChunkId::from_body(slice), len_bytes: slice.len() as u64 });
    let size_bytes = slices.concat().len() as u64;
    Head { size_bytes, allocated_bytes: size_bytes, depth: 0, extents: extents.collect() }
}

/// Runs a focused sync of `head` with a peer that answers a round with `frames`. Returns what arrives, and
/// what the reader says about that peer.
fn sync_with(head: &Head, frames: [&[u8]; 3]) -> (Vec<Bytes>, PeerStatus) {
    let all: Vec<ChunkId> = head.extents.iter().map(|extent| extent.id).collect();
    let body = frames.map(|frame| [&(frame.len() as u32).to_le_bytes(), frame].concat()).concat();
    let mut slices = Vec::new();
    let mut status = PeerStatus::default();
    with_server(drop, |origin| {
        let ids = all.clone();
        start_peer(origin, move |device, config| {
            let mut reader = offer(device, config, &ids);
            assert_eq!(SliceRequest::decode(&body_of(&mut reader)).map(|round| round.count), Some(2));
            respond(&mut reader, &body);
        });
        let cancel = &Cancel::new();
        let wanted = WantedSlices { of: NodeId(7), head, all: &all, missing: &all, random: |_| {}, cancel };
        let mut arrived = |_, slice| {
            slices.extend(slice);
            Ok(())
        };
        origin.slices(&wanted, &mut arrived).expect("a peer fails no call");
        status = origin.peers().status().devices.remove(0);
    });
    (slices, status)
}

#[test]
fn a_lie_in_a_focused_round_is_not_passed_on() {
    let head = head_of(&[b"first", b"second"]);
    let [file, other] = [&head, &head_of(&[b"other"])].map(SealedFile::new);
    let [first, second, end] = [file.seal(b"first"), file.seal(b"second"), file.end()];
    with_attempts(|| {
        let (slices, honest) = sync_with(&head, [&first, &second, &end]);
        assert_eq!((slices, honest.trouble), (vec![Bytes::from("first"), Bytes::from("second")], None));
    });
    // Not sealed, sealed for another file, not of this file, and another root hash.
    let lies = [
        [b"second".to_vec(), end.clone()],
        [other.seal(b"second"), end.clone()],
        [file.seal(b"forged"), end],
        [second, other.end()],
    ];
    for [slice, end] in &lies {
        with_attempts(|| {
            let (slices, liar) = sync_with(&head, [&first, slice, end]);
            assert_eq!(slices, [Bytes::from("first")]);
            assert_eq!((liar.rounds, liar.trouble.as_deref()), (1, Some("sent wrong bytes")));
        });
    }
}

#[test]
fn chunks_come_from_the_server_if_no_peer_is_reached() {
    // Nothing listens at this port.
    let address = ([127, 0, 0, 1], 1).into();
    with_attempts(|| assert!(fetch_past_peer(address, &"ab".repeat(32)).trouble.is_some()));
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
