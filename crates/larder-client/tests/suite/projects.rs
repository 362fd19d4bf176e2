//! Tests how project names appear in request paths.

use crate::origin::{JSON, request};
use larder_client::{ApiClient, Credentials, HttpOrigin};
use larder_device_proto::Origin;
use std::io::Write;
use std::net::TcpListener;

/// Returns the lowercased request path that the client uses to read the rules of `device` in
/// `project`.
fn rules_path(project: &str, device: Option<&str>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let server = format!(
        "http://{}",
        listener.local_addr().expect("the address is bound")
    );
    let connection =
        ApiClient::new(&server, &Credentials::Token("t"), Vec::new()).expect("a client starts");
    let rules = r#"{"version":0,"text":"","by":"","on":"","changed":""}"#;
    let head = format!(
        "HTTP/1.1 200 OK\r\nContent-Type: {JSON}\r\nContent-Length: {}\r\n\r\n",
        rules.len()
    );
    std::thread::scope(|scope| {
        let server = scope.spawn(move || {
            let (mut peer, _) = listener.accept().expect("client connects");
            let request_head = request(&mut peer);
            peer.write_all(format!("{head}{rules}").as_bytes())
                .expect("response is sent");
            request_head
                .split(' ')
                .nth(1)
                .expect("the line has a path")
                .to_owned()
        });
        let read = HttpOrigin::new(connection, project)
            .rules(device)
            .expect("the response is valid");
        assert_eq!(read.version, 0);
        server.join().expect("no panic")
    })
}

#[test]
fn rules_path_includes_project_and_device() {
    assert_eq!(
        rules_path("home", None),
        "/api/v1/projects/home/devices/current/rules"
    );
    assert_eq!(
        rules_path("work", Some("ab12")),
        "/api/v1/projects/work/devices/ab12/rules"
    );
    let path = "/api/v1/projects/%c3%bcber%20uns/devices/current/rules";
    assert_eq!(rules_path("über uns", None), path);
}
