//! Feeds canned responses to the HTTP client, which must accept only responses that a Larder server
//! would send.

use larder_client::{
    ApiClient, Credentials, Flow, HttpOrigin, RateLimiter, StreamLimiter, Unlimited,
};
use larder_core::{ChunkId, Cursor, ErrorKind, Name, NodeId, Result};
use larder_device_proto::{Cancel, MAX_QUERY_NODES, Origin};
use larder_policy::StreamClass;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

pub(crate) const JSON: &str = "application/json";
pub(crate) const PROBLEM: &str = "application/problem+json";

/// Runs `call` against a server that responds once with `status` and the media type `media_type`.
/// Each of `fragments` is sent as a separate HTTP chunk.
pub(crate) fn with_response<T>(
    status: &str,
    media_type: &str,
    fragments: &[&str],
    call: impl FnOnce(&HttpOrigin) -> Result<T>,
) -> Result<T> {
    with_rate_limited_response((status, media_type, fragments), Arc::new(Unlimited), call)
}

/// Like `with_response`, but the client is rate limited by `limiter`.
fn with_rate_limited_response<T>(
    (status, media_type, fragments): (&str, &str, &[&str]),
    limiter: Arc<dyn RateLimiter>,
    call: impl FnOnce(&HttpOrigin) -> Result<T>,
) -> Result<T> {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let server = format!(
        "http://{}",
        listener.local_addr().expect("the address is bound")
    );
    let head = format!(
        "HTTP/1.1 {status}\r\nContent-Type: {media_type}\r\nTransfer-Encoding: chunked\r\n\r\n"
    );
    let chunks: String = fragments
        .iter()
        .map(|fragment| format!("{:x}\r\n{fragment}\r\n", fragment.len()))
        .collect();
    let connection = ApiClient::new(&server, &Credentials::Token("t"), Vec::new())
        .expect("a client starts")
        .with_rate_limiter(limiter);
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let (mut peer, _) = listener.accept().expect("client connects");
            request(&mut peer);
            peer.write_all(format!("{head}{chunks}0\r\n\r\n").as_bytes())
                .expect("response is sent");
        });
        call(&HttpOrigin::new(connection, "home"))
    })
}

/// Connects using `scheme` to a server that always responds with `bytes`, and returns the error
/// message.
fn protocol_mismatch_error(scheme: &str, bytes: &'static [u8]) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let server = format!(
        "{scheme}://{}",
        listener.local_addr().expect("the address is bound")
    );
    let connection =
        ApiClient::new(&server, &Credentials::Token("t"), Vec::new()).expect("a client starts");
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let (mut peer, _) = listener.accept().expect("client connects");
            assert_ne!(peer.read(&mut [0; 4096]).expect("the request is read"), 0);
            peer.write_all(bytes).expect("response is sent");
        });
        lookup(&HttpOrigin::new(connection, "home"))
            .expect_err("the protocols differ")
            .to_string()
    })
}

#[test]
fn reports_a_wrong_url_scheme() {
    let plain = protocol_mismatch_error(
        "https",
        b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n",
    );
    assert!(plain.ends_with("does not use TLS"), "{plain}");
    // A TLS `unexpected_message` alert. Source: RFC 8446 § 6.
    let tls = protocol_mismatch_error("http", b"\x15\x03\x03\x00\x02\x02\x0a");
    assert!(tls.ends_with("does not use plain HTTP"), "{tls}");
}

/// Reads a request and returns its request line and headers in lowercase.
pub(crate) fn request(peer: &mut TcpStream) -> String {
    read_head(peer).to_lowercase()
}

/// Reads a request and returns its request line and headers.
pub(crate) fn read_head(peer: &mut TcpStream) -> String {
    let mut request = Vec::new();
    let mut buffer = [0; 4096];
    while !request.windows(4).any(|bytes| bytes == b"\r\n\r\n") {
        let read = peer.read(&mut buffer).expect("the request is read");
        assert!(read > 0, "the client has closed the connection");
        request.extend_from_slice(&buffer[..read]);
    }
    String::from_utf8_lossy(&request).into_owned()
}

pub(crate) fn lookup(origin: &HttpOrigin) -> Result<bool> {
    let name = Name::new("a").expect("the name is valid");
    origin
        .lookup(NodeId::ROOT, &name)
        .map(|found| found.is_some())
}

#[test]
fn an_error_keeps_the_code_that_the_server_sent() {
    for (sent, expected) in [
        ("part-damaged", "part-damaged"),
        ("of-a-later-release", "invalid"),
    ] {
        let body =
            format!(r#"{{"kind":"invalid","code":"{sent}","params":{{"max":3}},"detail":"x"}}"#);
        let error = with_response("400 Bad Request", PROBLEM, &[&body], lookup)
            .expect_err("it is rejected");
        assert_eq!(error.code().as_str(), expected);
        assert_eq!(error.params().and_then(|params| params.max), Some(3));
    }
}

#[test]
fn only_larder_problem_responses_count_as_rejections() {
    let problem = r#"{"kind":"not-found","detail":"there is no node 7"}"#;
    let kind = |status, media_type, body: &str| {
        with_response(status, media_type, &[body], lookup)
            .expect_err("a refusal")
            .kind()
    };
    assert_eq!(kind("404 Not Found", PROBLEM, problem), ErrorKind::NotFound);
    assert_eq!(
        kind("401 Unauthorized", PROBLEM, problem),
        ErrorKind::Denied
    );
    let bug = r#"{"kind":"internal","detail":"x"}"#;
    let later = r#"{"kind":"of-a-later-release","detail":"x"}"#;
    assert_eq!(
        kind("500 Internal Server Error", PROBLEM, bug),
        ErrorKind::Internal
    );
    assert_eq!(
        kind("500 Internal Server Error", PROBLEM, later),
        ErrorKind::Unavailable
    );
    for status in [
        "401 Unauthorized",
        "403 Forbidden",
        "404 Not Found",
        "409 Conflict",
        "302 Found",
    ] {
        assert_eq!(
            kind(status, "text/html", "<h1>Log in</h1>"),
            ErrorKind::Unavailable,
            "{status}"
        );
        assert_eq!(
            kind(status, "text/html", problem),
            ErrorKind::Unavailable,
            "{status}"
        );
        assert_eq!(
            kind(status, PROBLEM, r#"{"title":"another program's"}"#),
            ErrorKind::Unavailable,
            "{status}"
        );
    }
}

#[test]
fn responses_of_another_media_type_are_rejected() {
    let empty_lookup = r#"{"entries":[],"complete":false}"#;
    assert!(!with_response("200 OK", JSON, &[empty_lookup], lookup).expect("response is valid"));
    assert!(
        !with_response(
            "200 OK",
            "Application/JSON; charset=utf-8",
            &[empty_lookup],
            lookup
        )
        .expect("response is valid")
    );
    let error = with_response("200 OK", "text/html", &[empty_lookup], lookup)
        .expect_err("an HTML page is not a valid response");
    assert!(
        error.kind() == ErrorKind::Unavailable
            && error.to_string().contains("not from a Larder server"),
        "{error}"
    );
}

#[test]
fn rejects_unsorted_listings() {
    let node = |id: u32| {
        let times = r#""version":"1","atime":"0","mtime":"0","ctime":"0","btime":"0""#;
        let numbers = r#""kind":"folder","mode":493,"uid":0,"gid":0,"nlink":2"#;
        format!(r#"{{"id":"{id}",{numbers},{times},"parent":"1"}}"#)
    };
    let page = format!(
        r#"{{"entries":[{{"name":"b","node":{}}}],"more":true}}"#,
        node(2)
    );
    let list = |after: &str| {
        let after = Name::new(after).expect("the name is valid");
        with_response("200 OK", JSON, &[&page], |origin| {
            origin.entries(NodeId::ROOT, Some(&after), 9)
        })
    };
    assert_eq!(
        list("a").expect("the names follow").next,
        Some(Name::new("b").expect("the name is valid"))
    );
    for after in ["b", "c"] {
        assert_eq!(
            list(after).expect_err("the names do not follow").kind(),
            ErrorKind::Corrupt,
            "{after}"
        );
    }
}

#[test]
fn names_that_would_leave_the_folder_are_rejected() {
    let times = r#""version":"1","atime":"0","mtime":"0","ctime":"0","btime":"0""#;
    let numbers = r#""kind":"folder","mode":493,"uid":0,"gid":0,"nlink":2"#;
    let node = format!(r#"{{"id":"7",{numbers},{times},"parent":"1"}}"#);
    let long = "x".repeat(300);
    for hostile in [
        "",
        ".",
        "..",
        "a/b",
        "/etc/passwd",
        "../../etc/passwd",
        "a%00b",
        "%2E%2E",
        "a%2Fb",
        &long,
    ] {
        let page = format!(r#"{{"entries":[{{"name":"{hostile}","node":{node}}}],"more":false}}"#);
        let error = with_response("200 OK", JSON, &[&page], |origin| {
            origin.entries(NodeId::ROOT, None, 9)
        });
        assert_eq!(
            error.expect_err("the name is invalid").kind(),
            ErrorKind::Corrupt,
            "{hostile}"
        );
        let name = format!(r#"{{"parent":"1","name":"{hostile}","node":{node}}}"#);
        let feed = format!(r#"{{"changes":[{{"name":{name}}}],"cursor":"AQ","more":false}}"#);
        let error = with_response("200 OK", JSON, &[&feed], |origin| {
            origin.changes(&Cursor(vec![0]), 9)
        });
        assert_eq!(
            error.expect_err("the name is invalid").kind(),
            ErrorKind::Corrupt,
            "{hostile}"
        );
    }
    let feed = format!(
        r#"{{"changes":[{{"name":{{"parent":"1","name":"a","node":{node}}}}}],"cursor":"AQ","more":false}}"#
    );
    let changes = with_response("200 OK", JSON, &[&feed], |origin| {
        origin.changes(&Cursor(vec![0]), 9)
    });
    assert_eq!(changes.expect("the changes are valid").changes.len(), 1);
}

#[test]
fn change_pages_without_progress_are_rejected() {
    let feed = |cursor: &str, more: bool| {
        let body = format!(r#"{{"changes":[],"cursor":"{cursor}","more":{more}}}"#);
        with_response("200 OK", JSON, &[&body], |origin| {
            origin.changes(&Cursor(vec![0]), 9)
        })
    };
    assert!(!feed("AA", false).expect("the feed ends").more);
    assert!(feed("AQ", true).expect("the cursor advances").more);
    assert_eq!(
        feed("AA", true)
            .expect_err("the cursor does not advance")
            .kind(),
        ErrorKind::Corrupt
    );
}

#[test]
fn retry_after_of_a_busy_server_is_returned() {
    let problem = r#"{"kind":"unavailable","detail":"not now"}"#;
    for (status, media_type, wait_s) in [
        ("503 Busy\r\nRetry-After: 7", "text/html", Some(7)),
        ("429 Slower\r\nRetry-After: 3", PROBLEM, Some(3)),
        (
            "503 Busy\r\nRetry-After: Fri, 31 Dec 1999 23:59:59 GMT",
            PROBLEM,
            None,
        ),
        ("503 Busy", PROBLEM, None),
    ] {
        let error = with_response(status, media_type, &[problem], lookup)
            .expect_err("the request is rejected");
        assert_eq!(error.kind(), ErrorKind::Unavailable);
        assert_eq!(
            error.retry_after(),
            wait_s.map(Duration::from_secs),
            "{status}"
        );
    }
}

#[test]
fn unreachable_host_is_distinguished_from_a_busy_server() {
    for elsewhere in [true, false] {
        let problem =
            format!(r#"{{"kind":"unavailable","detail":"not now","elsewhere":{elsewhere}}}"#);
        let error =
            with_response("503 Busy", PROBLEM, &[problem.as_str()], lookup).expect_err("a refusal");
        assert_eq!(error.is_hosted_elsewhere(), elsewhere);
    }
}

#[test]
fn canceled_requests_return_immediately() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let server = format!(
        "http://{}",
        listener.local_addr().expect("the address is bound")
    );
    let connection =
        ApiClient::new(&server, &Credentials::Token("t"), Vec::new()).expect("a client starts");
    let origin = HttpOrigin::new(connection, "home");
    let cancel = Cancel::new();
    let fetch = || origin.chunks(NodeId(7), &[ChunkId([7; 32])], &cancel, &mut |_, _| Ok(()));
    std::thread::scope(|scope| {
        let call = scope.spawn(fetch);
        let _silent = listener.accept().expect("client connects");
        cancel.cancel();
        let error = call
            .join()
            .expect("no panic")
            .expect_err("there is no response");
        assert_eq!(error.kind(), ErrorKind::Unavailable);
        assert!(
            error.message().contains("canceled"),
            "it has waited for the server: {error}"
        );
    });
    assert!(fetch().is_err(), "later requests fail, too");
}

#[test]
fn slow_responses_are_abandoned() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let server = format!(
        "http://{}",
        listener.local_addr().expect("the address is bound")
    );
    let connection =
        ApiClient::new(&server, &Credentials::Token("t"), Vec::new()).expect("a client starts");
    let origin = HttpOrigin::new(
        connection.with_body_timeout(Duration::from_millis(500)),
        "home",
    );
    let error = std::thread::scope(|scope| {
        scope.spawn(move || {
            let (mut peer, _) = listener.accept().expect("client connects");
            peer.set_read_timeout(Some(Duration::from_millis(100))).expect("the timeout is set");
            let head = "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 100000\r\n\r\n";
            let mut request = [0; 4096];
            while !peer.read(&mut request).is_ok_and(|len| len > 0) {}
            peer.write_all(head.as_bytes()).expect("the head is sent");
            // Trickle the body: send one byte each time the 100 ms read timeout expires, until the
            // client disconnects.
            loop {
                match peer.read(&mut request) {
                    Ok(0) => break,
                    Ok(_) => {}
                    Err(_) if peer.write_all(b" ").is_ok() => {}
                    Err(_) => break,
                }
            }
        });
        lookup(&origin).expect_err("the response never ends")
    });
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(error.message().contains("is not responding"), "{error}");
}

/// Records the maximum number of bytes transferred between two checks of the rate limiter.
#[derive(Clone, Default)]
struct LargestRead(Arc<AtomicUsize>);

impl RateLimiter for LargestRead {
    fn stream(&self, _: Flow) -> Box<dyn StreamLimiter> {
        Box::new(self.clone())
    }
}

impl StreamLimiter for LargestRead {
    fn poll_allowed(&mut self, _: &mut Context<'_>, _: StreamClass, wanted: usize) -> Poll<usize> {
        Poll::Ready(wanted)
    }

    fn record_transferred(&mut self, bytes: usize) {
        self.0.fetch_max(bytes, Ordering::Relaxed);
    }
}

#[test]
fn long_responses_are_rate_limited_in_small_reads() {
    let empty_lookup = format!(
        r#"{{"entries":[],"complete":false,"padding":"{}"}}"#,
        "x".repeat(8 << 20)
    );
    let largest_read = LargestRead::default();
    with_rate_limited_response(
        ("200 OK", JSON, &[&empty_lookup]),
        Arc::new(largest_read.clone()),
        lookup,
    )
    .expect("response is valid");
    let bytes = largest_read.0.load(Ordering::Relaxed);
    assert!((1..=64 << 10).contains(&bytes), "{bytes} bytes at once");
}

#[test]
fn renewed_tokens_are_used_for_later_requests() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let server = format!(
        "http://{}",
        listener.local_addr().expect("the address is bound")
    );
    let connection =
        ApiClient::new(&server, &Credentials::Token("old"), Vec::new()).expect("a client starts");
    let login_count = Arc::new(AtomicUsize::new(0));
    let shared_login_count = login_count.clone();
    let token_source = move || {
        Some(
            if shared_login_count.load(Ordering::Relaxed) == 0 {
                "old"
            } else {
                "new"
            }
            .to_owned(),
        )
    };
    let origin = HttpOrigin::new(
        connection.with_renewal(Box::new(token_source), Box::new(|| None)),
        "home",
    );
    std::thread::scope(|scope| {
        scope.spawn(move || {
            for _ in 0..3 {
                let (mut peer, _) = listener.accept().expect("client connects");
                let has_new_token = request(&mut peer).contains("bearer new");
                let (status, media_type, body) = if has_new_token {
                    ("200 OK", JSON, r#"{"entries":[],"complete":false}"#)
                } else {
                    (
                        "401 Unauthorized",
                        PROBLEM,
                        r#"{"kind":"denied","detail":"no such device"}"#,
                    )
                };
                let head = format!(
                    "HTTP/1.1 {status}\r\nContent-Type: {media_type}\r\nConnection: close\r\n"
                );
                let response = format!("{head}Content-Length: {}\r\n\r\n{body}", body.len());
                peer.write_all(response.as_bytes())
                    .expect("response is sent");
            }
        });
        assert_eq!(
            lookup(&origin).expect_err("the token is unknown").kind(),
            ErrorKind::Denied
        );
        login_count.store(1, Ordering::Relaxed);
        assert_eq!(
            lookup(&origin)
                .expect_err("the renewed token applies to the next request")
                .kind(),
            ErrorKind::Unavailable
        );
        assert!(!lookup(&origin).expect("response is valid"));
    });
}

#[test]
fn lookups_stop_waiting_once_a_connection_attempt_has_timed_out() {
    larder_testkit::clock::in_slow_motion(|clock| {
        // With a full backlog, the kernel drops further connection requests, as a dead link does.
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        rustix::net::listen(&listener, 0).expect("the backlog is set");
        let address = listener.local_addr().expect("the address is bound");
        let _queued = TcpStream::connect(address).expect("the first connection is queued");

        let server = format!("http://{address}");
        let client = ApiClient::new(&server, &Credentials::Token("t"), Vec::new());
        let origin = HttpOrigin::new(client.expect("a client starts"), "home")
            .with_deadline(Duration::from_secs(3600));
        let error = clock
            .fast_forward(|| lookup(&origin))
            .expect_err("nothing answers");
        assert!(error.is_timeout(), "{error}");

        // Another attempt would now be refused.
        drop(listener);
        assert!(lookup(&origin).is_err_and(|error| error.is_timeout()));
    });
}

#[test]
fn lookups_and_listings_wait_only_until_the_deadline() {
    // The kernel accepts connections, but nothing ever responds.
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let server = format!(
        "http://{}",
        listener.local_addr().expect("the address is bound")
    );
    let connection =
        ApiClient::new(&server, &Credentials::Token("t"), Vec::new()).expect("a client starts");
    let origin = HttpOrigin::new(connection, "home").with_deadline(Duration::from_millis(10));
    let started = std::time::Instant::now();
    for result in [
        lookup(&origin).map(drop),
        origin.entries(NodeId::ROOT, None, 1).map(drop),
    ] {
        assert_eq!(
            result.map_err(|error| error.kind()),
            Err(ErrorKind::Unavailable)
        );
    }
    assert!(
        started.elapsed() < Duration::from_secs(30),
        "a request waited for the default timeout"
    );
}

/// Responds that a split has moved the last of the requested nodes.
fn report_last_node_as_split(mut peer: TcpStream) {
    let mut reader = BufReader::new(&peer);
    let mut head = reader.by_ref().lines().map_while(std::io::Result::ok);
    head.find(String::is_empty).expect("the head ends");
    let mut values = serde_json::Deserializer::from_reader(reader).into_iter::<Value>();
    let body = values.next().expect("there is a body").expect("it is JSON");

    let last = body["nodes"]
        .as_array()
        .and_then(|ids| ids.last()?.as_str());
    let departure = json!({ "place": "hidden", "with_folder": true });
    let response = json!({ "moved": { last.expect("there is a node"): departure } });
    write!(
        peer,
        "HTTP/1.1 200 OK\r\nContent-Type: {JSON}\r\nConnection: close\r\n\r\n{response}"
    )
    .expect("response is sent");
}

#[test]
fn splits_are_collected_from_every_batch() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let address = listener.local_addr().expect("the address is bound");
    std::thread::spawn(move || {
        for peer in listener.incoming().take(2) {
            report_last_node_as_split(peer.expect("client connects"));
        }
    });

    let server = format!("http://{address}");
    let client = ApiClient::new(&server, &Credentials::Token("t"), Vec::new());
    let origin = HttpOrigin::new(client.expect("a client starts"), "home");
    let max = MAX_QUERY_NODES as u64;
    let nodes: Vec<_> = (1..=max + 1).map(NodeId).collect();

    let departures = origin.departures(&nodes).expect("the server responds");
    let split: BTreeSet<_> = departures.into_keys().collect();
    assert_eq!(split, [NodeId(max), NodeId(max + 1)].into());
}
