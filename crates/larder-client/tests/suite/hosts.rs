//! Tests looking up the devices that host a file's content.

use crate::chunks::with_server;
use crate::origin::{JSON, PROBLEM, request, with_response};
use larder_core::DrivePath;
use larder_device_proto::Origin;
use larder_testkit::clock::in_slow_motion;
use std::io::Write;
use std::net::TcpListener;

#[test]
fn host_devices_are_cached() {
    in_slow_motion(|_| {
        let path = DrivePath::parse("/my film").expect("the path is valid");
        let file = r#"{"name":"my film","held_by":[{"device_id":"1","name":"laptop"},{"device_id":"2","name":""}]}"#;
        // The server responds to only one request.
        let names = with_response("200 OK", JSON, &[file], |origin| {
            Ok([(); 2].map(|()| origin.host_names(&path)))
        });
        assert_eq!(names.expect("nothing fails"), [["laptop"], ["laptop"]]);
    });
}

#[test]
fn host_query_is_retried_after_a_busy_response() {
    in_slow_motion(|_| {
        let path = DrivePath::parse("/film").expect("the path is valid");
        let body = |status: &str, media_type: &str, body: &str| {
            let length = body.len();
            format!(
                "HTTP/1.1 {status}\r\nContent-Type: {media_type}\r\nConnection: close\r\n\
             Content-Length: {length}\r\n\r\n{body}"
            )
        };
        let hosted_file = r#"{"name":"film","held_by":[{"device_id":"1","name":"laptop"}]}"#;
        let responses = [
            body("503 Service Unavailable", PROBLEM, "{}"),
            body("200 OK", JSON, hosted_file),
        ];
        let serving = |listener: TcpListener| {
            for response in responses {
                let (mut peer, _) = listener.accept().expect("the client connects");
                request(&mut peer);
                peer.write_all(response.as_bytes())
                    .expect("the response is sent");
            }
        };
        with_server(serving, |origin| {
            assert!(origin.host_names(&path).is_empty());
            assert_eq!(origin.host_names(&path), ["laptop"]);
        });
    });
}
