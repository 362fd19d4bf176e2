//! Tests a clean shutdown: uploads are not cut off, no data is lost, and nothing is left to repair.

use crate::support::http;
use crate::support::process::{on_terminal, signal};
use crate::support::server::{LineProcess, Server, TestEnv};
use crate::support::{eventually, missing_requirement, skip};
use std::io::{BufReader, Write};
use std::net::TcpStream;

/// Waits until a server has closed its listening socket. Connects one at a time: many connections
/// at once would make the server close idle ones from the same address.
#[track_caller]
fn wait_until_not_listening(server: &Server) {
    let is_closed = eventually(|| TcpStream::connect(server.address()).is_err());
    assert!(is_closed, "the server is still listening");
}

/// Reads a response, which must be successful.
#[track_caller]
fn read_success(stream: &mut BufReader<TcpStream>) {
    let response = http::read_response(stream, false).expect("the server responds");
    assert!(
        response.is_success(),
        "{} {}",
        response.status,
        response.text()
    );
}

/// Starts an upload, signals the server to stop, and sends the rest once the server no longer
/// accepts connections.
fn upload_during_shutdown(server: &Server, signal_number: i32, path: &str, body: &[u8]) {
    let mut stream = http::connect(server.address()).expect("the client connects");
    let host = server.address();
    let length = body.len();
    let authorization = server.client().authorization().to_string();
    let head = format!(
        "PUT {path} HTTP/1.1\r\nHost: {host}\r\nAuthorization: {authorization}\r\n\
         Content-Length: {length}\r\n\r\n"
    );
    let (first, rest) = body.split_at(length / 2);
    stream
        .get_mut()
        .write_all(&[head.as_bytes(), first].concat())
        .expect("the data is sent");
    signal(server.id(), signal_number);
    wait_until_not_listening(server);
    stream.get_mut().write_all(rest).expect("the rest is sent");
    read_success(&mut stream);
}

#[test]
fn open_connections_get_a_response_during_shutdown() {
    let (clock, env) = TestEnv::new().with_clock();
    let server = env.start();
    // Open two connections: the server has accepted one before the signal, and the other may still
    // be in the kernel's accept queue.
    let mut streams =
        [(); 2].map(|()| http::connect(server.address()).expect("the client connects"));

    // After a signal, the server waits only 2 s for the first request on a connection.
    clock.slow_motion(|| {
        signal(server.id(), libc::SIGTERM);
        wait_until_not_listening(&server);
        let head = format!(
            "GET /healthz HTTP/1.1\r\nHost: {}\r\n\r\n",
            server.address()
        );
        for stream in &mut streams {
            stream
                .get_mut()
                .write_all(head.as_bytes())
                .expect("the request is sent");
        }
        streams.iter_mut().for_each(read_success);
    });
    assert!(server.wait().success());
    drop(streams);
    assert!(
        !env.log().contains("requests aborted"),
        "the server waited for idle connections"
    );
}

#[test]
fn running_uploads_and_unsynced_writes_survive_shutdown() {
    if let Some(why) = missing_requirement(true, &["fusermount3"]) {
        return skip(&why);
    }
    let env = TestEnv::new()
        .with_mount(300)
        .with_args(&["--log", "larder_store=info"]);
    let (clock, env) = env.with_clock();
    let body: Vec<u8> = (0..2_000_000u32).flat_map(u32::to_le_bytes).collect();
    for (round, signal_number) in [libc::SIGTERM, libc::SIGINT].into_iter().enumerate() {
        let uploaded = format!("/dav/home/uploaded{round}");
        let written = format!("written{round}");
        let server = env.start();
        let log_offset = env.log().len();
        let mut file =
            std::fs::File::create(env.project_root().join(&written)).expect("created in the mount");
        file.write_all(&body[..300_000])
            .expect("written and not synced");
        clock.slow_motion(|| upload_during_shutdown(&server, signal_number, &uploaded, &body));
        assert!(server.wait().success());
        drop(file);

        let server = env.start();
        let log = env.log();
        let replayed: Vec<&str> = log[log_offset..]
            .lines()
            .filter(|line| line.contains("log replayed"))
            .collect();
        assert!(
            replayed.len() == 1 && replayed[0].contains("batches=0"),
            "{replayed:?}"
        );
        let mut client = server.client();
        assert!(
            client.ok("GET", &uploaded, &[], b"").body == body,
            "{uploaded}"
        );
        assert!(
            client
                .ok("GET", &format!("/dav/home/{written}"), &[], b"")
                .body
                == body[..300_000]
        );
        assert!(server.stop().success());
    }
    env.assert_no_panic();
}

#[test]
fn paused_download_does_not_delay_shutdown() {
    let env = TestEnv::new();
    let server = env.start();
    let mut client = server.client();
    client.ok("PUT", "/dav/home/video", &[], &vec![0; 32 << 20]);
    let host = server.address();
    let authorization = client.authorization();
    let mut player = TcpStream::connect(host).expect("the client connects");
    write!(
        player,
        "GET /dav/home/video HTTP/1.1\r\nHost: {host}\r\nAuthorization: {authorization}\r\n\r\n"
    )
    .expect("the request is sent");
    player.peek(&mut [0]).expect("the response begins");
    assert!(server.stop().success());
    assert!(
        !env.log().contains("requests aborted"),
        "the server waited for the player"
    );
}

#[test]
fn second_ctrl_c_aborts_running_requests() {
    if let Some(why) = missing_requirement(false, &["script"]) {
        return skip(&why);
    }
    let env = TestEnv::new();
    let up = env.command(&["up", "--no-mount", "--listen", "127.0.0.1:0", "--json"]);
    let terminal = LineProcess::start(&mut on_terminal(&up));
    let ready: serde_json::Value =
        serde_json::from_str(&terminal.line(60)).expect("the line is JSON");
    let pid = ready["pid"].as_i64().expect("there is a process id") as i32;
    let host = ready["app"]
        .as_str()
        .expect("there is a URL")
        .trim_start_matches("http://");
    let mut stalled = TcpStream::connect(host).expect("the client connects");
    write!(
        stalled,
        "PUT /dav/home/a HTTP/1.1\r\nHost: {host}\r\nContent-Length: 9\r\n\r\n"
    )
    .expect("the head is sent");
    signal(pid, libc::SIGINT);
    assert!(terminal.line(60).contains("Press Ctrl-C again"));
    signal(pid, libc::SIGINT);
    assert!(terminal.line(60).contains("requests aborted by the user"));
    assert!(terminal.exit_status().success());
}
