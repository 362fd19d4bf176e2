//! Tests that the client falls back to the server if a peer sends anything other than the requested
//! chunks.

use crate::chunks::{IDS, fetch, read_chunk_request, response, with_server};
use bytes::Bytes;
use larder_client::{HttpOrigin, PeerStatus};
use larder_core::{ChunkId, Extent, ManifestRoot, NodeId, hex};
use larder_device_proto::{Cancel, Origin, SliceCipher, SliceRequest, WantedSlices};
use larder_drive::Clock;
use larder_policy::peers::BloomFilter;
use larder_testkit::clock::{MachineClock, in_slow_motion};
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

/// The token that the peer presents.
const PEER_TOKEN: [u8; 32] = [5; 32];
const DAY_S: i64 = 24 * 3600;

/// Returns a device's TLS configuration with a new certificate, and the certificate's fingerprint.
pub(crate) fn tls() -> (Arc<ServerConfig>, String) {
    let key = KeyPair::generate().expect("the key is made");
    let params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).expect("the name is valid");
    let certificate = params
        .self_signed(&key)
        .expect("the certificate is signed")
        .der()
        .clone();
    let fingerprint = hex::encode(&Sha256::digest(&certificate)[..]);
    let key = PrivateKeyDer::try_from(key.serialize_der()).expect("the key is valid");
    #[expect(
        deprecated,
        reason = "aws-lc-rs has post-quantum algorithms, but compiles C code for minutes"
    )]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config =
        ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config.expect("the provider has them").with_no_client_auth();
    (
        Arc::new(
            config
                .with_single_cert(vec![certificate], key)
                .expect("the key fits"),
        ),
        fingerprint,
    )
}

/// Gives `origin` a stored peer list that is `age_s` seconds old and contains one peer.
fn store_peer_list(origin: &HttpOrigin, address: SocketAddr, fingerprint: &str, age_s: i64) {
    let data = tempfile::tempdir().expect("the folder is created");
    let listener = json!({ "addresses": [address], "fingerprint": fingerprint });
    let peer = json!({ "device": "d", "listener": listener, "pass": "ab", "shows": hex::encode(&PEER_TOKEN) });
    let list =
        json!({ "vouched_at": Clock::system().now().secs() - age_s, "port": 0, "peers": [peer] });
    std::fs::write(data.path().join("peers.json"), list.to_string()).expect("the list is written");
    origin.persist_peers_in(data.path(), Clock::system());
}

/// Serves a Bloom filter that contains `ids`, then accepts and returns the next connection.
fn serve_filter(
    device: &TcpListener,
    config: &Arc<ServerConfig>,
    ids: &[ChunkId],
) -> impl Read + Write + use<> {
    let accept = || {
        let (socket, _) = device.accept().expect("the reader connects");
        StreamOwned::new(
            ServerConnection::new(config.clone()).expect("the settings are valid"),
            socket,
        )
    };
    let mut first = accept();
    let head = BufReader::new(&mut first)
        .lines()
        .map_while(Result::ok)
        .take_while(|line| !line.is_empty());
    assert_eq!(head.filter(|line| line.ends_with("Bearer ab")).count(), 1);
    let filter = BloomFilter::from_ids(ids, [0; 16]).to_bytes();
    write!(
        first,
        "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n",
        filter.len()
    )
    .expect("it is sent");
    first
        .write_all(&filter)
        .and_then(|()| first.flush())
        .expect("the reader takes it");
    accept()
}

/// Serves a Bloom filter that contains both chunks, then responds to the chunk request using
/// `send`.
fn serve_chunks(device: &TcpListener, config: &Arc<ServerConfig>, send: impl Fn(&mut dyn Write)) {
    let mut second = serve_filter(device, config, &IDS);
    assert!(read_chunk_request(&mut second).starts_with("POST /home/chunks/7 "));
    send(&mut second);
}

/// Sends a chunk whose content does not match its id.
fn send_wrong(peer: &mut dyn Write) {
    peer.write_all(&response(b"wrong", false))
        .expect("the reader takes it");
    peer.flush().expect("the reader takes it");
}

/// Sends bytes until the client disconnects. The first bytes encode an impossibly large chunk
/// length.
fn send_endlessly(peer: &mut dyn Write) {
    let head = b"HTTP/1.1 200 OK\r\nContent-Type: application/octet-stream\r\n\r\n";
    let mut sent = peer.write_all(head);
    while sent.is_ok() {
        sent = peer.write_all(&[0x7f; 4096]);
    }
}

/// Trickles a never-ending status line, one byte at a time, until the client disconnects.
fn send_slowly(peer: &mut dyn Write, clock: &MachineClock) {
    let (_sender, never) = channel::<()>();
    while peer.write_all(b"H").and_then(|()| peer.flush()).is_ok() {
        clock.advance(Duration::from_millis(20));
        let _ = never.recv_timeout(Duration::from_micros(100));
    }
}

/// Reads a request, and returns its body.
fn read_body(client: &mut impl Read) -> Vec<u8> {
    let mut client = BufReader::new(client);
    let head = (&mut client)
        .lines()
        .map_while(Result::ok)
        .take_while(|line| !line.is_empty());
    let length = head
        .filter_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok())
        .last();
    let mut body = vec![0; length.expect("the request has a body")];
    client.read_exact(&mut body).expect("the request is read");
    body
}

fn respond(client: &mut impl Write, body: &[u8]) {
    let head = "HTTP/1.1 200 OK\r\nContent-Type: application/octet-stream\r\nConnection: close";
    let head = format!("{head}\r\nContent-Length: {}\r\n\r\n", body.len());
    client
        .write_all(&[head.as_bytes(), body].concat())
        .expect("the reader takes it");
    client.flush().expect("the reader takes it");
}

/// Acts as a server that has the first chunk but not the second. Until the client has measured a
/// server, it requests one chunk at a time.
fn serve_both_chunk_requests(listener: TcpListener) {
    let mut answered = 0;
    while answered < IDS.len() {
        let (mut client, _) = listener.accept().expect("the reader connects");
        let ids = read_body(&mut client);
        let frames = ids.chunks(32).map(|id| {
            if id == IDS[0].0 {
                &b"\x05\0\0\0hello"[..]
            } else {
                &[0xff; 4]
            }
        });
        let frames: Vec<&[u8]> = frames.collect();
        answered += frames.len();
        respond(&mut client, &frames.concat());
    }
}

/// Fetches chunks while the only peer delivers none. Returns the status that the client reports for
/// that peer.
fn fetch_despite_peer(address: SocketAddr, fingerprint: &str) -> PeerStatus {
    let mut peer = PeerStatus::default();
    with_server(serve_both_chunk_requests, |origin| {
        store_peer_list(origin, address, fingerprint, 0);
        assert_eq!(
            fetch(origin).expect("the server responds"),
            [Some(Bytes::from("hello")), None]
        );
        let mut status = origin.peers().status();
        assert_eq!(
            (status.server_bytes, status.devices[0].received_bytes),
            (5, 0)
        );
        peer = status.devices.remove(0);
    });
    peer
}

/// Fetches chunks while the only peer responds with `send`. Returns whether that peer is banned.
fn is_banned_for(send: impl Fn(&mut dyn Write) + Send + 'static) -> bool {
    let (config, fingerprint) = tls();
    let device = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let address = device.local_addr().expect("the address is bound");
    let misbehaving = std::thread::spawn(move || serve_chunks(&device, &config, send));

    let peer = fetch_despite_peer(address, &fingerprint);
    assert!(peer.requests > 0, "the peer was not asked");
    misbehaving.join().expect("the reader leaves");
    peer.error.as_deref() == Some("sent wrong bytes")
}

#[test]
fn falls_back_to_the_server_when_a_peer_misbehaves() {
    in_slow_motion(|clock| {
        assert!(is_banned_for(send_wrong));
        assert!(!is_banned_for(send_endlessly));
        assert!(!is_banned_for(move |peer| send_slowly(peer, &clock)));
    });
}

/// Starts a peer with a new certificate and registers it with `origin`. The thread that runs
/// `serve` is not joined, because the client may never connect.
fn start_peer(
    origin: &HttpOrigin,
    serve: impl FnOnce(&TcpListener, &Arc<ServerConfig>) + Send + 'static,
) {
    let (config, fingerprint) = tls();
    let device = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    store_peer_list(
        origin,
        device.local_addr().expect("the address is bound"),
        &fingerprint,
        0,
    );
    std::thread::spawn(move || serve(&device, &config));
}

#[test]
fn new_certificate_does_not_lift_a_ban() {
    in_slow_motion(|_| {
        let serve_twice = |listener: TcpListener| {
            serve_both_chunk_requests(listener.try_clone().expect("the listener is cloned"));
            serve_both_chunk_requests(listener);
        };
        let fetch_twice = |origin: &HttpOrigin| {
            for _ in 0..2 {
                start_peer(origin, |device, config| {
                    serve_chunks(device, config, send_wrong)
                });
                assert_eq!(
                    fetch(origin).expect("the server responds"),
                    [Some(Bytes::from("hello")), None]
                );
                let liar = origin.peers().status().devices.remove(0);
                assert_eq!(
                    (liar.requests, liar.error.as_deref()),
                    (1, Some("sent wrong bytes"))
                );
            }
        };
        with_server(serve_twice, fetch_twice);
    });
}

/// Returns the manifest root of a file that consists of `slices`.
fn manifest_root(slices: &[&[u8]]) -> ManifestRoot {
    let extents = slices.iter().map(|slice| Extent {
        id: ChunkId::from_body(slice),
        len_bytes: slice.len() as u64,
    });
    let size_bytes = slices.concat().len() as u64;
    ManifestRoot {
        size_bytes,
        allocated_bytes: size_bytes,
        depth: 0,
        extents: extents.collect(),
    }
}

/// Runs a focused sync of `root` against a peer that responds to one round with `frames`. Returns
/// the received slices and the status that the client reports for that peer.
fn sync_with(root: &ManifestRoot, frames: [&[u8]; 3]) -> (Vec<Bytes>, PeerStatus) {
    let all: Vec<ChunkId> = root.extents.iter().map(|extent| extent.id).collect();
    let body = frames
        .map(|frame| [&(frame.len() as u32).to_le_bytes(), frame].concat())
        .concat();
    let mut slices = Vec::new();
    let mut status = PeerStatus::default();
    with_server(drop, |origin| {
        let ids = all.clone();
        start_peer(origin, move |device, config| {
            let mut reader = serve_filter(device, config, &ids);
            assert_eq!(
                SliceRequest::decode(&read_body(&mut reader)).map(|round| round.count),
                Some(2)
            );
            respond(&mut reader, &body);
        });
        let cancel = &Cancel::new();
        let wanted = WantedSlices {
            node: NodeId(7),
            manifest_root: root,
            all_slices: &all,
            missing: &all,
            random: |_| {},
            cancel,
        };
        let mut arrived = |_, slice| {
            slices.extend(slice);
            Ok(())
        };
        origin
            .slices(&wanted, &mut arrived)
            .expect("a peer never fails the call");
        status = origin.peers().status().devices.remove(0);
    });
    (slices, status)
}

#[test]
fn focused_sync_rejects_forged_slices() {
    in_slow_motion(|_| {
        let root = manifest_root(&[b"first", b"second"]);
        let [file, other] = [&root, &manifest_root(&[b"other"])].map(SliceCipher::new);
        let [first, second, end] = [
            file.encrypt(b"first"),
            file.encrypt(b"second"),
            file.final_frame(),
        ];
        let (slices, honest) = sync_with(&root, [&first, &second, &end]);
        assert_eq!(
            (slices, honest.error),
            (vec![Bytes::from("first"), Bytes::from("second")], None)
        );
        // In order, the slice is unencrypted, encrypted for another file, and not part of this
        // file. In the last case, the final frame has the wrong root hash.
        let lies = [
            [b"second".to_vec(), end.clone()],
            [other.encrypt(b"second"), end.clone()],
            [file.encrypt(b"forged"), end],
            [second, other.final_frame()],
        ];
        for [slice, end] in &lies {
            let (slices, liar) = sync_with(&root, [&first, slice, end]);
            assert_eq!(slices, [Bytes::from("first")]);
            assert_eq!(
                (liar.rounds, liar.error.as_deref()),
                (1, Some("sent wrong bytes"))
            );
        }
    });
}

#[test]
fn chunks_come_from_the_server_if_no_peer_is_reached() {
    in_slow_motion(|_| {
        // Nothing listens on this port.
        let address = ([127, 0, 0, 1], 1).into();
        assert!(
            fetch_despite_peer(address, &"ab".repeat(32))
                .error
                .is_some()
        );
    });
}

#[test]
fn stored_peer_list_is_valid_for_a_week() {
    for (days, is_valid) in [(6, true), (8, false)] {
        with_server(drop, |origin| {
            store_peer_list(origin, ([127, 0, 0, 1], 1).into(), "", days * DAY_S);
            assert_eq!(
                origin
                    .peers()
                    .authenticate(&hex::encode(&PEER_TOKEN))
                    .is_some(),
                is_valid
            );
            larder_testkit::fuzz_text(&[&hex::encode(&PEER_TOKEN)], |token| {
                assert!(
                    origin.peers().authenticate(token).is_none()
                        || token == hex::encode(&PEER_TOKEN)
                );
            });
        });
    }
}

#[test]
fn a_client_that_cannot_enforce_the_servers_limit_does_not_use_peers() {
    for (limits, expected) in [(json!({ "up": 2048 }), 1), (json!({ "down": 2048 }), 0)] {
        let data = tempfile::tempdir().expect("the folder is created");
        let now_s = Clock::system().now().secs();
        let list = json!({ "vouched_at": now_s, "port": 0, "peers": [{ "device": "d" }], "limits": limits });
        std::fs::write(data.path().join("peers.json"), list.to_string())
            .expect("the list is written");
        with_server(drop, |origin| {
            origin.persist_peers_in(data.path(), Clock::system());
            assert_eq!(origin.peers().status().devices.len(), expected, "{limits}");
        });
    }
}
