//! Tests that a device's gate stops content, also in the middle of a request.

use crate::chunks::{IDS, fetch, read_chunk_request, response};
use bytes::Bytes;
use larder_client::{ApiClient, Credentials, HttpOrigin};
use larder_core::NodeId;
use larder_device_proto::{Cancel, Origin};
use larder_policy::{Gate, NetworkMode};
use std::io::{Read, Write};
use std::net::TcpListener;
use tokio::sync::watch;

fn gated_client(mode: NetworkMode) -> (ApiClient, watch::Sender<Gate>, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let address = listener.local_addr().expect("the address is bound");
    let gate = watch::Sender::new(Gate {
        mode,
        ..Gate::default()
    });
    let client = ApiClient::new(
        &format!("http://{address}"),
        &Credentials::Guest,
        Vec::new(),
    );
    let client = client
        .expect("the client starts")
        .with_gate(gate.subscribe());
    (client.sibling(&Credentials::Token("t")), gate, listener)
}

#[test]
fn background_content_is_held_on_a_metered_network() {
    let (client, _gate, _listener) = gated_client(NetworkMode::Metered);
    let origin = HttpOrigin::new(client, "home");

    assert!(fetch(&origin).is_err_and(|error| error.is_held()));
    assert!(
        origin
            .upload(&["note".into()])
            .is_err_and(|error| error.is_held())
    );
}

#[test]
fn a_pause_cuts_an_upload_short() {
    let (client, gate, listener) = gated_client(NetworkMode::Online);
    let origin = HttpOrigin::new(client, "home");
    let mut noise = vec![0; 1 << 20];
    blake3::Hasher::new().finalize_xof().fill(&mut noise);
    let upload = std::thread::spawn(move || (origin.upload(&vec![Bytes::from(noise); 8]), origin));

    let (mut socket, _) = listener.accept().expect("the client connects");
    socket
        .read_exact(&mut [0; 4096])
        .expect("the upload starts");
    gate.send_modify(|gate| gate.mode = NetworkMode::Paused);

    let (result, _origin) = upload.join().expect("the upload ends");
    assert!(result.is_err_and(|error| error.is_held()));
    let rest = std::io::copy(&mut socket.take(4 << 20), &mut std::io::sink());
    assert!(rest.expect("the client closes the connection") < 2 << 20);
}

#[test]
fn a_command_waits_through_a_pause_and_asks_only_for_the_rest() {
    let (client, gate, listener) = gated_client(NetworkMode::Metered);
    let origin = HttpOrigin::new(client.explicit().waiting_while_held(), "home");
    let server_gate = gate.clone();
    let server = std::thread::spawn(move || {
        let (mut socket, _) = listener.accept().expect("the client connects");
        read_chunk_request(&mut socket);
        let whole = response(b"hello", false);
        socket
            .write_all(&whole[..whole.len() - 4])
            .expect("the first chunk is sent");
        assert_eq!(socket.read(&mut [0]).ok(), Some(0));
        server_gate.send_modify(|gate| gate.mode = NetworkMode::Metered);

        let (mut socket, _) = listener.accept().expect("the client returns");
        socket
            .write_all(&response(b"world", false))
            .expect("the second chunk is sent");
        let mut request = Vec::new();
        socket
            .read_to_end(&mut request)
            .expect("the request is read");
        request
    });

    let mut chunks = Vec::new();
    let result = origin.chunks(NodeId(7), &IDS, &Cancel::new(), &mut |at, body| {
        gate.send_modify(|gate| gate.mode = NetworkMode::Paused);
        chunks.push((at, body));
        Ok(())
    });

    result.expect("the download finishes");
    assert_eq!(
        chunks,
        [(0, Some("hello".into())), (1, Some("world".into()))]
    );
    let request = server.join().expect("the server gets two requests");
    assert!(request.ends_with(&[&b"\r\n"[..], &IDS[1].0].concat()));
}
