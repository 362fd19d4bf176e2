//! Tests valid and malformed responses that carry chunks from several files.

use larder_client::{ApiClient, Credentials, HttpOrigin};
use larder_core::{ChunkId, ErrorKind, NodeId, Result};
use larder_device_proto::{Cancel, FileChunk, Origin};
use std::io::{Read, Write};
use std::net::TcpListener;

/// Requests three chunks from a server that sends each element of `frames` as a separate HTTP
/// chunk. Returns the chunks that the client received.
fn fetch_with_frames(frames: &[&[u8]]) -> Result<Vec<Option<Vec<u8>>>> {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let server = format!(
        "http://{}",
        listener.local_addr().expect("the address is bound")
    );
    let connection =
        ApiClient::new(&server, &Credentials::Token("t"), Vec::new()).expect("a client starts");
    let mut response = b"HTTP/1.1 200 OK\r\nContent-Type: application/octet-stream\r\n".to_vec();
    response.extend_from_slice(b"Transfer-Encoding: chunked\r\n\r\n");
    for frame in frames {
        response.extend_from_slice(format!("{:x}\r\n", frame.len()).as_bytes());
        response.extend_from_slice(&[*frame, &b"\r\n"[..]].concat());
    }
    response.extend_from_slice(b"0\r\n\r\n");
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let (mut peer, _) = listener.accept().expect("client connects");
            let mut request = Vec::new();
            let mut buffer = [0; 4096];
            let is_complete = |request: &[u8]| {
                let end = request.windows(4).position(|bytes| bytes == b"\r\n\r\n");
                end.is_some_and(|end| request.len() == end + 4 + 3 * FileChunk::BYTES)
            };
            while !is_complete(&request) {
                let read = peer.read(&mut buffer).expect("the request is read");
                assert!(read > 0, "the client has closed the connection");
                request.extend_from_slice(&buffer[..read]);
            }
            assert!(request.starts_with(b"POST /api/v1/projects/home/chunks/read "));
            peer.write_all(&response).expect("response is sent");
        });
        let origin = HttpOrigin::new(connection, "home");
        let wanted = [1, 2, 3].map(|node| FileChunk::whole(NodeId(node), ChunkId([7; 32])));
        let mut arrived = Vec::new();
        origin.file_chunks(&wanted, &Cancel::new(), &mut |at, body| {
            assert_eq!(at, arrived.len());
            arrived.push(body.map(|body| body.to_vec()));
            Ok(())
        })?;
        Ok(arrived)
    })
}

#[test]
fn chunks_of_several_files_are_read_from_one_response() {
    let found = fetch_with_frames(&[b"\x02\0", b"\0\0a", b"b\xff\xff\xff\xff\x01\0\0\0c"])
        .expect("the response is valid");
    assert_eq!(found, [Some(b"ab".to_vec()), None, Some(b"c".to_vec())]);
}

#[test]
fn rejects_malformed_responses() {
    let kind = |frames: &[&[u8]]| {
        fetch_with_frames(frames)
            .expect_err("the response is invalid")
            .kind()
    };
    assert_eq!(kind(&[b"\x02\0\0\0a"]), ErrorKind::Unavailable);
    assert_eq!(kind(&[b"\0\0\0\x7f"]), ErrorKind::Corrupt);
}
