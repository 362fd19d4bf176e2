//! Tests `notify_push` with the messages of the desktop client. Source: nextcloud/desktop,
//! `pushnotifications.cpp`.

use crate::support::http::{Client, JSON};
use crate::support::server::{PASSWORD, Server, TestEnv};
use crate::support::websocket::{HANDSHAKE, WebSocket};

/// Finds the WebSocket in the capabilities, opens it, and sends the credentials.
fn connect(server: &Server, password: &str) -> WebSocket {
    let response = server
        .client()
        .ok(
            "GET",
            "/ocs/v1.php/cloud/capabilities?format=json",
            &[],
            b"",
        )
        .json();
    let push = &response["ocs"]["data"]["capabilities"]["notify_push"];
    assert_eq!(push["type"][0], "files");
    let url = push["endpoints"]["websocket"]
        .as_str()
        .expect("there is a URL");
    let path = url
        .strip_prefix(&format!("ws://{}", server.address()))
        .expect("the URL points to this server");
    let mut socket = WebSocket::open(&Client::anonymous(server.address()), path);
    socket.send_text("admin");
    socket.send_text(password);
    socket
}

#[test]
fn changes_are_pushed_until_the_client_logs_out() {
    let env = TestEnv::new();
    let server = env.start();
    let mut wrong = connect(&server, "wrong password");
    assert_eq!(wrong.text().as_deref(), Some("err: Invalid credentials"));
    assert_eq!(wrong.text(), None);

    let mut client = server.client();
    let password = super::app_password(&mut client);
    let mut socket = connect(&server, &password);
    assert_eq!(socket.text().as_deref(), Some("authenticated"));
    socket.send_text("listen notify_file_id");
    for (method, path, body) in [
        ("PUT", "/dav/home/a", "text"),
        ("POST", "/api/projects", r#"{"name":"photos"}"#),
        ("PUT", "/dav/photos/b", "text"),
    ] {
        client.ok(method, path, &[JSON], body.as_bytes());
        assert_eq!(
            socket.text().as_deref(),
            Some("notify_file"),
            "{method} {path}"
        );
    }
    Client::new(server.address(), "admin", &password).ok(
        "DELETE",
        "/ocs/v2.php/core/apppassword",
        &[],
        b"",
    );
    assert_eq!(socket.text(), None);
}

#[test]
fn push_sockets_are_limited_before_and_after_login() {
    let env = TestEnv::new();
    let server = env.start();
    let mut sockets = Vec::new();
    for _ in 0..64 {
        let mut socket = connect(&server, PASSWORD);
        assert_eq!(socket.text().as_deref(), Some("authenticated"));
        sockets.push(socket);
    }
    assert_eq!(
        connect(&server, PASSWORD).text(),
        None,
        "the user has too many streams"
    );

    let anonymous = Client::anonymous(server.address());
    let silent: Vec<_> = (0..33)
        .map(|_| anonymous.open("GET /push/ws", HANDSHAKE))
        .collect();
    assert!(silent[0].1.starts_with("HTTP/1.1 101 "), "{}", silent[0].1);
    assert!(
        silent
            .iter()
            .any(|(_, response)| response.starts_with("HTTP/1.1 503 "))
    );
}
