//! Tests of the client against a scripted server.

use super::*;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Starts a server that sends `response` for every request. Returns its URL and its number of
/// connections.
async fn serve(response: String) -> (String, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0")
        .await
        .expect("a port is free");
    let url = format!(
        "http://{}",
        listener.local_addr().expect("the address is bound")
    );
    let connections = Arc::new(AtomicUsize::new(0));
    let counter = connections.clone();
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            counter.fetch_add(1, Ordering::Relaxed);
            let response = response.clone();
            tokio::spawn(async move {
                let mut lines = BufReader::new(socket).lines();
                while let Ok(Some(line)) = lines.next_line().await {
                    if line.is_empty() {
                        // The client may have given up on this response.
                        let _ = lines.get_mut().write_all(response.as_bytes()).await;
                    }
                }
            });
        }
    });
    (url, connections)
}

fn response_of_length(length: u64) -> String {
    format!(
        "HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n{}",
        "x".repeat(length as usize)
    )
}

fn client(url: &str) -> HttpClient {
    HttpClient::confined(url, vec![TrustAnchor::Fingerprint([0; 32])]).expect("the URL is valid")
}

fn get(url: &str) -> Request<Bytes> {
    Request::get(url)
        .body(Bytes::new())
        .expect("the URL is valid")
}

#[tokio::test]
async fn connections_are_reused_until_they_are_dropped() {
    let (url, connections) = serve(response_of_length(2)).await;
    let client = client(&url);
    for _ in 0..3 {
        assert_eq!(
            client
                .fetch(get(&url), TIMEOUT)
                .await
                .expect("the server responds")
                .body(),
            "xx"
        );
    }
    assert_eq!(connections.load(Ordering::Relaxed), 1);
    client.close_idle();
    client
        .fetch(get(&url), TIMEOUT)
        .await
        .expect("the server responds");
    assert_eq!(connections.load(Ordering::Relaxed), 2);
}

#[tokio::test]
async fn fetch_rejects_a_response_over_the_limit() {
    let (url, _) = serve(response_of_length(MAX_FETCH_BYTES)).await;
    client(&url)
        .fetch(get(&url), TIMEOUT)
        .await
        .expect("the response fits");
    let (url, _) = serve(response_of_length(MAX_FETCH_BYTES + 1)).await;
    let error = client(&url)
        .fetch(get(&url), TIMEOUT)
        .await
        .expect_err("the response is too long");
    assert!(error.to_string().contains("too long"), "{error}");
}

#[tokio::test]
async fn fetch_times_out_on_an_unfinished_body() {
    let (url, _) = serve("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nx".to_owned()).await;
    let error = client(&url)
        .fetch(get(&url), Duration::from_millis(20))
        .await
        .expect_err("a byte is missing");
    assert!(error.to_string().contains("timed out"), "{error}");
}

#[tokio::test]
async fn redirects_are_not_followed() {
    let (url, _) =
        serve("HTTP/1.1 302 Found\r\nlocation: /b\r\ncontent-length: 0\r\n\r\n".to_owned()).await;
    assert_eq!(
        client(&url)
            .fetch(get(&url), TIMEOUT)
            .await
            .expect("the server responds")
            .status(),
        302
    );
}

#[tokio::test]
async fn a_confined_client_does_not_connect_to_forbidden_urls() {
    let (url, connections) = serve(response_of_length(0)).await;
    for (service, reason) in [
        ("http://198.51.100.7", "another network"),
        ("https://127.0.0.1", "without TLS"),
    ] {
        let error = client(service)
            .fetch(get(&url), TIMEOUT)
            .await
            .expect_err(service);
        assert!(error.to_string().contains(reason), "{error}");
    }
    assert_eq!(connections.load(Ordering::Relaxed), 0);
}
