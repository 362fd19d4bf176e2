//! Literal responses to the HTTP client: it accepts only what a Larder server would send.

use larder_core::{ChunkId, Cursor, ErrorKind, Name, NodeId, Result};
use larder_protocol::{Cancel, Origin, WaitOutcome};
use larder_remote::{ApiClient, Credentials, Flow, HttpOrigin, RateLimiter, StreamLimiter, Unlimited};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

pub(crate) const JSON: &str = "application/json";
pub(crate) const PROBLEM: &str = "application/problem+json";

/// Answers one call with `status`, `media` and `pieces`, each of which arrives on its own.
pub(crate) fn answered<T>(
    status: &str,
    media: &str,
    pieces: &[&str],
    call: impl FnOnce(&HttpOrigin) -> Result<T>,
) -> Result<T> {
    answered_at((status, media, pieces), Arc::new(Unlimited), call)
}

/// Does the same at the rate that `pace` allows.
fn answered_at<T>(
    (status, media, pieces): (&str, &str, &[&str]),
    pace: Arc<dyn RateLimiter>,
    call: impl FnOnce(&HttpOrigin) -> Result<T>,
) -> Result<T> {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let server = format!("http://{}", listener.local_addr().expect("the address is bound"));
    let head = format!("HTTP/1.1 {status}\r\nContent-Type: {media}\r\nTransfer-Encoding: chunked\r\n\r\n");
    let chunks: String = pieces.iter().map(|piece| format!("{:x}\r\n{piece}\r\n", piece.len())).collect();
    let connection =
        ApiClient::new(&server, &Credentials::Token("t"), Vec::new()).expect("a client starts").paced(pace);
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let (mut peer, _) = listener.accept().expect("client connects");
            request(&mut peer);
            peer.write_all(format!("{head}{chunks}0\r\n\r\n").as_bytes()).expect("response is sent");
        });
        call(&HttpOrigin::new(connection, "home"))
    })
}

/// Returns the error of a call to a server at `scheme` that answers everything with `bytes`.
fn misunderstood(scheme: &str, bytes: &'static [u8]) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let server = format!("{scheme}://{}", listener.local_addr().expect("the address is bound"));
    let connection = ApiClient::new(&server, &Credentials::Token("t"), Vec::new()).expect("a client starts");
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let (mut peer, _) = listener.accept().expect("client connects");
            assert_ne!(peer.read(&mut [0; 4096]).expect("the request is read"), 0);
            peer.write_all(bytes).expect("response is sent");
        });
        look(&HttpOrigin::new(connection, "home")).expect_err("the protocols differ").to_string()
    })
}

#[test]
fn a_wrong_scheme_in_the_address_is_named() {
    let plain = misunderstood("https", b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n");
    assert!(plain.ends_with("does not use TLS"), "{plain}");
    // An alert: unexpected_message. Source: RFC 8446 § 6.
    let tls = misunderstood("http", b"\x15\x03\x03\x00\x02\x02\x0a");
    assert!(tls.ends_with("does not use plain HTTP"), "{tls}");
}

/// Returns the header of a request, in lower case.
pub(crate) fn request(peer: &mut TcpStream) -> String {
    head(peer).to_lowercase()
}

/// Returns the header of a request.
pub(crate) fn head(peer: &mut TcpStream) -> String {
    let mut request = Vec::new();
    let mut more = [0; 4096];
    while !request.windows(4).any(|bytes| bytes == b"\r\n\r\n") {
        let read = peer.read(&mut more).expect("the request is read");
        assert!(read > 0, "the client has closed the connection");
        request.extend_from_slice(&more[..read]);
    }
    String::from_utf8_lossy(&request).into_owned()
}

pub(crate) fn look(origin: &HttpOrigin) -> Result<bool> {
    let name = Name::new("a").expect("the name is valid");
    origin.find(NodeId::ROOT, &name).map(|found| found.is_some())
}

#[test]
fn refusals_count_only_from_a_larder_server() {
    let said = r#"{"kind":"not-found","what":"there is no node 7"}"#;
    let kind =
        |status, media, body: &str| answered(status, media, &[body], look).expect_err("a refusal").kind();
    assert_eq!(kind("404 Not Found", PROBLEM, said), ErrorKind::NotFound);
    assert_eq!(kind("401 Unauthorized", PROBLEM, said), ErrorKind::Denied);
    let bug = r#"{"kind":"internal","what":"x"}"#;
    let later = r#"{"kind":"of-a-later-release","what":"x"}"#;
    assert_eq!(kind("500 Internal Server Error", PROBLEM, bug), ErrorKind::Internal);
    assert_eq!(kind("500 Internal Server Error", PROBLEM, later), ErrorKind::Unavailable);
    for status in ["401 Unauthorized", "403 Forbidden", "404 Not Found", "409 Conflict", "302 Found"] {
        assert_eq!(kind(status, "text/html", "<h1>Log in</h1>"), ErrorKind::Unavailable, "{status}");
        assert_eq!(kind(status, "text/html", said), ErrorKind::Unavailable, "{status}");
        assert_eq!(
            kind(status, PROBLEM, r#"{"title":"another program's"}"#),
            ErrorKind::Unavailable,
            "{status}"
        );
    }
}

#[test]
fn responses_of_another_media_type_are_rejected() {
    let nothing = r#"{"entries":[],"complete":false}"#;
    assert!(!answered("200 OK", JSON, &[nothing], look).expect("response is valid"));
    assert!(
        !answered("200 OK", "Application/JSON; charset=utf-8", &[nothing], look).expect("response is valid")
    );
    let error = answered("200 OK", "text/html", &[nothing], look).expect_err("a page is not an answer");
    assert!(
        error.kind() == ErrorKind::Unavailable && error.to_string().contains("not from a Larder server"),
        "{error}"
    );
    let wait = |origin: &HttpOrigin| origin.wait(&Cursor(Vec::new()), 0, Duration::from_secs(60));
    let error = answered("200 OK", "text/html", &["data: x"], wait).expect_err("a page is not an answer");
    assert_eq!(error.kind(), ErrorKind::Unavailable);
}

#[test]
fn listings_in_the_wrong_order_are_rejected() {
    let node = |id: u32| {
        let times = r#""version":"1","atime":"0","mtime":"0","ctime":"0","btime":"0""#;
        let numbers = r#""kind":"folder","mode":493,"uid":0,"gid":0,"nlink":2"#;
        format!(r#"{{"id":"{id}",{numbers},{times},"parent":"1"}}"#)
    };
    let page = format!(r#"{{"entries":[{{"name":"b","node":{}}}],"more":true}}"#, node(2));
    let list = |after: &str| {
        let after = Name::new(after).expect("the name is valid");
        answered("200 OK", JSON, &[&page], |origin| origin.entries(NodeId::ROOT, Some(&after), 9))
    };
    assert_eq!(list("a").expect("the names follow").next, Some(Name::new("b").expect("the name is valid")));
    for after in ["b", "c"] {
        assert_eq!(list(after).expect_err("the names do not follow").kind(), ErrorKind::Corrupt, "{after}");
    }
}

#[test]
fn names_that_would_leave_the_folder_are_refused() {
    let times = r#""version":"1","atime":"0","mtime":"0","ctime":"0","btime":"0""#;
    let numbers = r#""kind":"folder","mode":493,"uid":0,"gid":0,"nlink":2"#;
    let node = format!(r#"{{"id":"7",{numbers},{times},"parent":"1"}}"#);
    let long = "x".repeat(300);
    for hostile in
        ["", ".", "..", "a/b", "/etc/passwd", "../../etc/passwd", "a%00b", "%2E%2E", "a%2Fb", &long]
    {
        let page = format!(r#"{{"entries":[{{"name":"{hostile}","node":{node}}}],"more":false}}"#);
        let error = answered("200 OK", JSON, &[&page], |origin| origin.entries(NodeId::ROOT, None, 9));
        assert_eq!(error.expect_err("the name is invalid").kind(), ErrorKind::Corrupt, "{hostile}");
        let name = format!(r#"{{"parent":"1","name":"{hostile}","node":{node}}}"#);
        let feed = format!(r#"{{"changes":[{{"name":{name}}}],"cursor":"AQ","more":false}}"#);
        let error = answered("200 OK", JSON, &[&feed], |origin| origin.changes(&Cursor(vec![0]), 9));
        assert_eq!(error.expect_err("the name is invalid").kind(), ErrorKind::Corrupt, "{hostile}");
    }
    let feed = format!(
        r#"{{"changes":[{{"name":{{"parent":"1","name":"a","node":{node}}}}}],"cursor":"AQ","more":false}}"#
    );
    let changes = answered("200 OK", JSON, &[&feed], |origin| origin.changes(&Cursor(vec![0]), 9));
    assert_eq!(changes.expect("the changes are valid").news.len(), 1);
}

#[test]
fn change_pages_without_progress_are_rejected() {
    let feed = |cursor: &str, more: bool| {
        let body = format!(r#"{{"changes":[],"cursor":"{cursor}","more":{more}}}"#);
        answered("200 OK", JSON, &[&body], |origin| origin.changes(&Cursor(vec![0]), 9))
    };
    assert!(!feed("AA", false).expect("the feed ends").more);
    assert!(feed("AQ", true).expect("the cursor advances").more);
    assert_eq!(feed("AA", true).expect_err("the cursor does not advance").kind(), ErrorKind::Corrupt);
}

#[test]
fn events_split_across_pieces_are_complete() {
    let wait = |origin: &HttpOrigin| origin.wait(&Cursor(Vec::new()), 0, Duration::from_secs(60));
    let changes = WaitOutcome { changes: true, rules: false };
    let rules = WaitOutcome { changes: false, rules: true };
    for (pieces, expected) in [
        (&["data: x\n\n"][..], changes),
        (&[": beat\n\n", "event: news\nda", "ta: x\n", "\n"], changes),
        (&["d", "a", "t", "a", ":", "\r", "\n", "\r\n"], changes),
        (&["event: rules\ndata: 7\n\n"], rules),
        (&[": beat\n\nevent: rul", "es\nd", "ata: 7\n\n"], rules),
    ] {
        let outcome = answered("200 OK", "text/event-stream", pieces, wait);
        assert_eq!(outcome.expect("events arrive"), expected, "{pieces:?}");
    }
    for pieces in [&[": da", "t", "a"][..], &["data: x\n"]] {
        let error =
            answered("200 OK", "text/event-stream", pieces, wait).expect_err("the event is incomplete");
        assert_eq!(error.kind(), ErrorKind::Unavailable);
    }
    let endless = "data: x".repeat(2000);
    let error =
        answered("200 OK", "text/event-stream", &[&endless], wait).expect_err("the event is too long");
    assert_eq!(error.kind(), ErrorKind::Corrupt);
}

#[test]
fn one_stream_delivers_all_events() {
    let wait = |origin: &HttpOrigin| {
        let wait = |rules| origin.wait(&Cursor(Vec::new()), rules, Duration::from_secs(60));
        Ok([wait(3)?, wait(3)?, wait(3)?, wait(7)?])
    };
    let events = ["data: a\n\ndata: b\n\nevent: ru", "les\ndata: 7\n\ndata: c\n\n"];
    let outcomes = answered("200 OK", "text/event-stream", &events, wait)
        .expect("all events arrive over one connection");
    assert_eq!(outcomes.map(|outcome| outcome.rules), [false, false, true, false]);
}

#[test]
fn refused_websockets_are_replaced_by_an_event_stream() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let server = format!("http://{}", listener.local_addr().expect("the address is bound"));
    let connection = ApiClient::new(&server, &Credentials::Token("t"), Vec::new()).expect("a client starts");
    let events = "Content-Type: text/event-stream\r\nContent-Length: 9\r\n\r\ndata: x\n\n";
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let accept = "Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: x\r\n\r\n";
            for (asks, answer) in [
                (true, "400 Bad Request\r\nConnection: close\r\nContent-Length: 0\r\n\r\n".to_owned()),
                (false, format!("200 OK\r\nConnection: close\r\n{events}")),
                (true, format!("101 Switching Protocols\r\n{accept}")),
            ] {
                let (mut peer, _) = listener.accept().expect("client connects");
                let asked = request(&mut peer);
                assert_eq!(asked.contains("upgrade: websocket"), asks, "{asked}");
                peer.write_all(format!("HTTP/1.1 {answer}").as_bytes()).expect("response is sent");
            }
        });
        let origin = HttpOrigin::new(connection, "home");
        let wait = || origin.wait(&Cursor(Vec::new()), 0, Duration::from_secs(60));
        assert!(wait().expect("events arrive").changes);
        let error = wait().expect_err("the next response has a wrong key");
        assert_eq!(error.kind(), ErrorKind::Corrupt);
    });
}

#[test]
fn retry_after_of_a_busy_server_is_returned() {
    let said = r#"{"kind":"unavailable","what":"not now"}"#;
    for (head, media, wait_s) in [
        ("503 Busy\r\nRetry-After: 7", "text/html", Some(7)),
        ("429 Slower\r\nRetry-After: 3", PROBLEM, Some(3)),
        ("503 Busy\r\nRetry-After: Fri, 31 Dec 1999 23:59:59 GMT", PROBLEM, None),
        ("503 Busy", PROBLEM, None),
    ] {
        let error = answered(head, media, &[said], look).expect_err("the response is refused");
        assert_eq!(error.kind(), ErrorKind::Unavailable);
        assert_eq!(error.retry_after(), wait_s.map(Duration::from_secs), "{head}");
    }
}

#[test]
fn a_file_that_is_elsewhere_does_not_make_a_server_busy() {
    for elsewhere in [true, false] {
        let said = format!(r#"{{"kind":"unavailable","what":"not now","elsewhere":{elsewhere}}}"#);
        let error = answered("503 Busy", PROBLEM, &[said.as_str()], look).expect_err("a refusal");
        assert_eq!(error.is_elsewhere(), elsewhere);
    }
}

#[test]
fn cancelled_requests_wait_for_no_response() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let server = format!("http://{}", listener.local_addr().expect("the address is bound"));
    let connection = ApiClient::new(&server, &Credentials::Token("t"), Vec::new()).expect("a client starts");
    let origin = HttpOrigin::new(connection, "home");
    let cancel = Cancel::new();
    let ask = || origin.chunks(NodeId(7), &[ChunkId([7; 32])], &cancel, &mut |_, _| Ok(()));
    std::thread::scope(|scope| {
        let call = scope.spawn(ask);
        let _silent = listener.accept().expect("client connects");
        cancel.cancel();
        let error = call.join().expect("no panic").expect_err("no answer came");
        assert_eq!(error.kind(), ErrorKind::Unavailable);
        assert!(error.what().contains("cancelled"), "it has waited for the server: {error}");
    });
    assert!(ask().is_err(), "later requests fail, too");
}

#[test]
fn slow_responses_are_abandoned() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let server = format!("http://{}", listener.local_addr().expect("the address is bound"));
    let connection = ApiClient::new(&server, &Credentials::Token("t"), Vec::new()).expect("a client starts");
    let origin = HttpOrigin::new(connection.with_body_timeout(Duration::from_millis(500)), "home");
    let error = std::thread::scope(|scope| {
        scope.spawn(move || {
            let (mut peer, _) = listener.accept().expect("client connects");
            peer.set_read_timeout(Some(Duration::from_millis(100))).expect("the timeout is set");
            let head = "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 100000\r\n\r\n";
            let mut request = [0; 4096];
            while !peer.read(&mut request).is_ok_and(|len| len > 0) {}
            peer.write_all(head.as_bytes()).expect("the head is sent");
            // Send a byte whenever no request arrives for a tenth of a second.
            loop {
                match peer.read(&mut request) {
                    Ok(0) => break,
                    Ok(_) => {}
                    Err(_) if peer.write_all(b" ").is_ok() => {}
                    Err(_) => break,
                }
            }
        });
        look(&origin).expect_err("the response never ends")
    });
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(error.what().contains("does not respond"), "{error}");
}

/// Records the most bytes that moved before the rate limit was asked again.
#[derive(Clone, Default)]
struct Longest(Arc<AtomicUsize>);

impl RateLimiter for Longest {
    fn stream(&self, _: Flow) -> Box<dyn StreamLimiter> {
        Box::new(self.clone())
    }
}

impl StreamLimiter for Longest {
    fn poll_allowed(&mut self, _: &mut Context<'_>, _: bool, wanted: usize) -> Poll<usize> {
        Poll::Ready(wanted)
    }

    fn moved(&mut self, bytes: usize) {
        self.0.fetch_max(bytes, Ordering::Relaxed);
    }
}

#[test]
fn long_responses_are_read_in_pieces_at_the_allowed_rate() {
    let nothing = format!(r#"{{"entries":[],"complete":false,"padding":"{}"}}"#, "x".repeat(8 << 20));
    let longest = Longest::default();
    answered_at(("200 OK", JSON, &[&nothing]), Arc::new(longest.clone()), look).expect("response is valid");
    let bytes = longest.0.load(Ordering::Relaxed);
    assert!((1..=64 << 10).contains(&bytes), "{bytes} bytes at once");
}

#[test]
fn renewed_tokens_are_used_for_later_requests() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let server = format!("http://{}", listener.local_addr().expect("the address is bound"));
    let connection =
        ApiClient::new(&server, &Credentials::Token("old"), Vec::new()).expect("a client starts");
    let tokens = Arc::new(AtomicUsize::new(0));
    let known = tokens.clone();
    let again = move || Some(if known.load(Ordering::Relaxed) == 0 { "old" } else { "new" }.to_owned());
    let origin = HttpOrigin::new(connection.renewed(Box::new(again), Box::new(|| None)), "home");
    std::thread::scope(|scope| {
        scope.spawn(move || {
            for _ in 0..3 {
                let (mut peer, _) = listener.accept().expect("client connects");
                let is_known = request(&mut peer).contains("bearer new");
                let (status, media, body) = if is_known {
                    ("200 OK", JSON, r#"{"entries":[],"complete":false}"#)
                } else {
                    ("401 Unauthorized", PROBLEM, r#"{"kind":"denied","what":"no such device"}"#)
                };
                let head = format!("HTTP/1.1 {status}\r\nContent-Type: {media}\r\nConnection: close\r\n");
                let answer = format!("{head}Content-Length: {}\r\n\r\n{body}", body.len());
                peer.write_all(answer.as_bytes()).expect("response is sent");
            }
        });
        assert_eq!(look(&origin).expect_err("the token is unknown").kind(), ErrorKind::Denied);
        tokens.store(1, Ordering::Relaxed);
        assert_eq!(
            look(&origin).expect_err("the renewed token counts for the next request").kind(),
            ErrorKind::Unavailable
        );
        assert!(!look(&origin).expect("response is valid"));
    });
}
