//! Tests compressed responses, including a decompression bomb that would exhaust the device's
//! memory.

use crate::origin::{JSON, lookup, request};
use larder_client::{ApiClient, Credentials, HttpOrigin};
use larder_core::Result;
use std::io::Write;
use std::net::TcpListener;

/// Maximum response size that a device accepts, in bytes.
const MAX_BYTES: usize = 64 << 20;

/// Makes a call to a server that responds with zstd-compressed `text`, and returns the result.
fn lookup_with_compressed(text: &[u8]) -> Result<bool> {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let server = format!(
        "http://{}",
        listener.local_addr().expect("the address is bound")
    );
    let connection =
        ApiClient::new(&server, &Credentials::Token("t"), Vec::new()).expect("a client starts");
    let body = zstd::encode_all(text, 1).expect("the text is compressed");
    let head = format!(
        "HTTP/1.1 200 OK\r\nContent-Type: {JSON}\r\nContent-Encoding: zstd\r\n\
         Content-Length: {}\r\n\r\n",
        body.len()
    );
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let (mut peer, _) = listener.accept().expect("client connects");
            assert!(request(&mut peer).contains("accept-encoding: zstd"));
            peer.write_all(&[head.as_bytes(), &body].concat())
                .expect("response is sent");
        });
        lookup(&HttpOrigin::new(connection, "home"))
    })
}

#[test]
fn compressed_responses_are_read_up_to_their_limit() {
    assert!(
        !lookup_with_compressed(br#"{"entries":[],"complete":false}"#).expect("response is valid")
    );
    let error = lookup_with_compressed(&vec![b' '; MAX_BYTES + 1])
        .expect_err("the decompressed response is too long");
    assert!(error.to_string().contains("too long"), "{error}");
}
