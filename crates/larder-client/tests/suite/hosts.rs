//! Asks which devices hold the content of a file.

use crate::chunks::{with_attempts, with_server};
use crate::origin::{JSON, PROBLEM, answered, request};
use larder_core::DrivePath;
use larder_protocol::Origin;
use std::io::Write;
use std::net::TcpListener;

#[test]
fn the_devices_of_a_published_file_are_asked_for_once() {
    let path = DrivePath::parse("/my film").expect("the path is valid");
    let file =
        r#"{"name":"my film","held_by":[{"device_id":"1","name":"laptop"},{"device_id":"2","name":""}]}"#;
    with_attempts(|| {
        // The server answers a single request.
        let names = answered("200 OK", JSON, &[file], |origin| Ok([(); 2].map(|()| origin.held_by(&path))));
        assert_eq!(names.expect("nothing fails"), [["laptop"], ["laptop"]]);
    });
}

#[test]
fn a_busy_server_is_asked_again_for_the_devices_of_a_file() {
    let path = DrivePath::parse("/film").expect("the path is valid");
    let body = |status: &str, media: &str, body: &str| {
        let length = body.len();
        format!(
            "HTTP/1.1 {status}\r\nContent-Type: {media}\r\nConnection: close\r\n\
             Content-Length: {length}\r\n\r\n{body}"
        )
    };
    let held = r#"{"name":"film","held_by":[{"device_id":"1","name":"laptop"}]}"#;
    with_attempts(|| {
        let answers = [body("503 Service Unavailable", PROBLEM, "{}"), body("200 OK", JSON, held)];
        let serving = |listener: TcpListener| {
            for answer in answers {
                let (mut peer, _) = listener.accept().expect("the client connects");
                request(&mut peer);
                peer.write_all(answer.as_bytes()).expect("the answer is sent");
            }
        };
        with_server(serving, |origin| {
            assert!(origin.held_by(&path).is_empty());
            assert_eq!(origin.held_by(&path), ["laptop"]);
        });
    });
}
