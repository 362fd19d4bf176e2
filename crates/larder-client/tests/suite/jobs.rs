//! Tests requests that the server continues as jobs.

use crate::origin::{JSON, request};
use http::Method;
use larder_client::{ApiClient, Credentials};
use larder_core::{ErrorKind, Result};
use serde_json::{Value, json};
use std::io::Write;
use std::net::TcpListener;

/// Runs a job against a server that expects each lowercased request line of `script` in turn, and
/// responds with its JSON. Returns the result and the reported progress.
fn run(script: Vec<(&'static str, Value)>, may_continue: bool) -> (Result<Value>, Vec<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let url = format!(
        "http://{}",
        listener.local_addr().expect("the address is bound")
    );
    let client =
        ApiClient::new(&url, &Credentials::Token("t"), Vec::new()).expect("a client starts");
    let server = std::thread::spawn(move || {
        for (index, (line, body)) in script.into_iter().enumerate() {
            let (mut peer, _) = listener.accept().expect("client connects");
            let head = request(&mut peer);
            assert!(head.starts_with(&format!("{line} ")), "{head}");
            assert_eq!(head.contains("prefer: respond-async"), index == 0, "{head}");
            let body = body.to_string();
            let fields = format!(
                "Connection: close\r\nContent-Type: {JSON}\r\nContent-Length: {}",
                body.len()
            );
            write!(peer, "HTTP/1.1 200 OK\r\n{fields}\r\n\r\n{body}").expect("response is sent");
        }
    });
    let mut reports = Vec::new();
    let result = client.json_as_job(Method::POST, "/undo", Vec::new(), &mut |progress| {
        reports.push(format!(
            "{} {}/{}",
            progress.step, progress.done, progress.total
        ));
        may_continue
    });
    server.join().expect("the requests match the script");
    (result, reports)
}

#[test]
fn a_quick_request_needs_no_job() {
    let (result, reports) = run(vec![("post /undo", json!({ "moved": 1 }))], true);
    assert_eq!(
        (result.expect("the request succeeds"), reports),
        (json!({ "moved": 1 }), Vec::new())
    );
}

#[test]
fn a_job_reports_its_progress_and_result() {
    let script = vec![
        (
            "post /undo",
            json!({ "id": "7", "phase": "reading", "done": 0, "total": null }),
        ),
        (
            "get /api/jobs/7",
            json!({ "id": "7", "phase": "applying", "done": 1, "total": 2 }),
        ),
        (
            "get /api/jobs/7",
            json!({ "id": "7", "done": 2, "status": 200, "response": { "moved": 2 } }),
        ),
        ("delete /api/jobs/7", Value::Null),
    ];
    let (result, reports) = run(script, true);
    assert_eq!(result.expect("the job succeeds"), json!({ "moved": 2 }));
    assert_eq!(reports, ["reading 0/0", "applying 1/2"]);
}

#[test]
fn a_canceled_job_returns_the_servers_error() {
    let problem = json!({ "kind": "unavailable", "detail": "the operation was canceled" });
    let script = vec![
        ("post /undo", json!({ "id": "7", "done": 0 })),
        ("post /api/jobs/7/cancel", Value::Null),
        (
            "get /api/jobs/7",
            json!({ "id": "7", "done": 1, "status": 503, "response": problem }),
        ),
        ("delete /api/jobs/7", Value::Null),
    ];
    let error = run(script, false).0.expect_err("the job is canceled");
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(
        error.to_string().contains("the operation was canceled"),
        "{error}"
    );
}
