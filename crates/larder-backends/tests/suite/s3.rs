//! Tests the S3 client against Garage, MinIO, the in-memory store, and canned responses.

use crate::objects::check_conformance;
use larder_backends::s3::{S3, S3Credentials};
use larder_core::stop::Stop;
use larder_core::{Error, ErrorKind};
use larder_store::log::backup::ObjectStore;
use larder_testkit::backup_loss::{Damage, ServerState, check_each_object};
use larder_testkit::bucket::{Bucket, S3Server};
use larder_testkit::objects::{Faults, MemoryObjects};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::Poll;
use std::time::Duration;

fn client_with(url: &str, id: &str, secret: &str) -> S3 {
    let credentials = S3Credentials {
        id: id.into(),
        secret: secret.into(),
        session_token: None,
    };
    S3::new(&url.parse().expect("the URL is valid"), credentials).expect("the client starts")
}

fn client(url: &str) -> S3 {
    client_with(url, Bucket::KEY_ID, Bucket::SECRET)
}

fn in_memory() -> Bucket {
    Bucket::in_memory(Ipv4Addr::LOCALHOST.into(), MemoryObjects::new())
}

fn message_with_hint(error: &Error) -> String {
    format!("{error}: {}", error.hint().unwrap_or_default())
}

/// Passes each connection to `serve`, one at a time.
fn listen(serve: impl Fn(TcpStream) -> io::Result<()> + Send + 'static) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let address = listener.local_addr().expect("the address is bound");
    std::thread::spawn(move || {
        listener
            .incoming()
            .for_each(|stream| drop(stream.and_then(&serve)))
    });
    address
}

/// Reads the headers of a request that has no body, and sends the given response.
fn response(stream: &mut (impl Read + Write), response: &str) -> io::Result<()> {
    let mut lines = BufReader::new(&mut *stream).lines();
    while !lines
        .next()
        .ok_or(io::ErrorKind::UnexpectedEof)??
        .is_empty()
    {}
    stream.write_all(response.as_bytes())
}

/// Returns a client for a store that always responds with `text`.
fn client_with_response(text: &'static str) -> S3 {
    client(&Bucket::url_at(
        listen(move |mut stream| response(&mut stream, text)),
        "",
    ))
}

/// Starts a TCP proxy to `store` and returns its address. `intercept` sees the bytes in both
/// directions.
fn proxy_to(store: SocketAddr, intercept: fn(&mut [u8])) -> SocketAddr {
    listen(move |downstream| {
        let upstream = TcpStream::connect(store)?;
        for (mut from, mut to) in [
            (downstream.try_clone()?, upstream.try_clone()?),
            (upstream, downstream),
        ] {
            std::thread::spawn(move || {
                let mut buffer = vec![0; 64 << 10];
                while let Ok(length @ 1..) = from.read(&mut buffer) {
                    intercept(&mut buffer[..length]);
                    let _ = to.write_all(&buffer[..length]);
                }
                to.shutdown(std::net::Shutdown::Write)
            });
        }
        Ok(())
    })
}

#[test]
fn put_get_range_and_delete() -> larder_core::Result<()> {
    check_objects(&in_memory())
}

fn check_objects(bucket: &Bucket) -> larder_core::Result<()> {
    client(&bucket.url("other")).put("log/1", "under another prefix".into())?;
    check_conformance(&client(&bucket.url("a drive/\u{e9}+")))
}

#[test]
fn wrong_settings_are_reported_and_never_look_like_missing_objects() {
    check_wrong_settings(&in_memory());
}

fn check_wrong_settings(bucket: &Bucket) {
    let url = bucket.url("p");
    let mut cases = vec![
        (
            client(&url.replace(Bucket::NAME, "other")),
            "does not exist",
        ),
        (
            client(&url.replace(Bucket::REGION, "mars")),
            "set region=garage",
        ),
        (
            client_with(&url, "GK000000000000000000000000", Bucket::SECRET),
            "AWS_ACCESS_KEY_ID",
        ),
    ];
    if bucket.objects().is_none() {
        cases.push((
            client_with(&url, Bucket::KEY_ID, "wrong"),
            "AWS_SECRET_ACCESS_KEY",
        ));
    }
    for (s3, expected) in cases {
        for result in [
            s3.get("a", None).map(drop),
            s3.put("a", "text".into()),
            s3.delete("a"),
        ] {
            let error = result.expect_err(expected);
            let text = message_with_hint(&error);
            assert!(text.contains(expected) && !text.contains("X-Amz"), "{text}");
            assert_eq!(
                error.kind() == ErrorKind::Denied,
                expected.starts_with("AWS"),
                "{text}"
            );
        }
    }
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn client_recovers_after_an_outage() -> larder_core::Result<()> {
    check_outages(&in_memory())
}

fn check_outages(bucket: &Bucket) -> larder_core::Result<()> {
    let s3 = client(&bucket.url("p")).with_retry_time(Duration::from_secs(1));
    s3.put("a", "text".into())?;
    bucket.kill();
    assert_eq!(
        s3.get("a", None).expect_err("the store is down").kind(),
        ErrorKind::Unavailable
    );
    bucket.restart();
    assert_eq!(s3.get("a", None)?, Some("text".into()));
    bucket.pause();
    let impatient = client(&bucket.url("p"))
        .with_stall_timeout(Duration::from_millis(200))
        .with_retry_time(Duration::ZERO);
    for result in [
        impatient.get("a", None).map(drop),
        impatient.put("b", vec![0; 16 << 20].into()),
    ] {
        assert!(
            message_with_hint(&result.expect_err("the store is paused"))
                .contains("is not responding")
        );
    }
    bucket.resume();
    assert_eq!(s3.get("a", None)?, Some("text".into()));
    Ok(())
}

#[test]
#[ignore = "needs Garage; tests/run runs it"]
fn garage_behaves_like_the_in_memory_store() -> larder_core::Result<()> {
    check_real_server(S3Server::Garage)
}

#[test]
#[ignore = "needs MinIO; tests/run runs it"]
fn minio_behaves_like_the_in_memory_store() -> larder_core::Result<()> {
    check_real_server(S3Server::Minio)
}

fn check_real_server(server: S3Server) -> larder_core::Result<()> {
    let Some(bucket) = Bucket::start_real(server) else {
        return Ok(());
    };
    check_objects(&bucket)?;
    check_wrong_settings(&bucket);
    check_outages(&bucket)
}

#[test]
#[ignore = "needs Garage; tests/run runs it"]
fn backup_in_garage_survives_the_loss_of_each_object() {
    check_losses(S3Server::Garage);
}

#[test]
#[ignore = "needs MinIO; tests/run runs it"]
fn backup_in_minio_survives_the_loss_of_each_object() {
    check_losses(S3Server::Minio);
}

fn check_losses(server: S3Server) {
    let Some(bucket) = Bucket::start_real(server) else {
        return;
    };
    check_each_object(
        Arc::new(client(&bucket.url("healed"))),
        Damage::Lose,
        ServerState::Running,
    );
    check_each_object(
        Arc::new(client(&bucket.url("restored"))),
        Damage::Corrupt,
        ServerState::Gone,
    );
}

/// Fails the next `count` requests with a transient error.
fn fail_next(objects: &MemoryObjects, count: u32) {
    let calls = AtomicU32::new(0);
    objects.set_hook(move |_, _| {
        if calls.fetch_add(1, Ordering::Relaxed) < count {
            Err(Error::unavailable("busy"))
        } else {
            Ok(())
        }
    });
}

#[test]
fn store_that_has_not_worked_yet_is_retried_only_a_few_times() {
    let bucket = in_memory();
    let objects = bucket.objects().expect("the store is in memory");
    fail_next(objects, 2);
    client(&bucket.url(""))
        .put("a", "text".into())
        .expect("the third request succeeds");
    objects.set_faults(
        0,
        Faults {
            busy: 1,
            ..Faults::default()
        },
    );
    let error = client(&bucket.url(""))
        .get("a", None)
        .expect_err("the store stays busy");
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert_eq!(objects.counts().gets, 4);
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn reader_rides_out_a_burst_of_errors() -> larder_core::Result<()> {
    let bucket = in_memory();
    let s3 = client(&bucket.url(""));
    s3.put("a", "text".into())?;
    fail_next(bucket.objects().expect("the store is in memory"), 4);
    assert_eq!(s3.get("a", Some(0..2))?, Some("te".into()));
    Ok(())
}

#[test]
fn stalled_get_is_repeated() -> larder_core::Result<()> {
    let connections = AtomicU32::new(0);
    let address = listen(
        move |mut stream| match connections.fetch_add(1, Ordering::Relaxed) {
            // Never respond, and wait for the client to hang up.
            1 => io::copy(&mut stream, &mut io::sink()).map(drop),
            _ => response(
                &mut stream,
                "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 2\r\n\r\nab",
            ),
        },
    );
    let s3 = client(&Bucket::url_at(address, "")).with_stall_timeout(Duration::from_secs(5));
    for _ in 0..2 {
        assert_eq!(s3.get("a", None)?, Some("ab".into()));
    }
    Ok(())
}

#[test]
fn time_spent_transferring_does_not_use_up_the_retries() -> larder_core::Result<()> {
    let connections = AtomicU32::new(0);
    let address = listen(move |mut stream| {
        response(
            &mut stream,
            "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 13\r\n\r\n",
        )?;
        if connections.fetch_add(1, Ordering::Relaxed) > 0 {
            return stream.write_all(b"the whole one");
        }
        // The first response trickles in for longer than a new client retries, and is then cut off.
        for _ in 0..12 {
            Stop::new().pause(Duration::from_millis(100));
            stream.write_all(b"x")?;
        }
        Ok(())
    });
    assert_eq!(
        client(&Bucket::url_at(address, "")).get("a", None)?,
        Some("the whole one".into())
    );
    Ok(())
}

#[test]
fn blocked_call_can_be_cancelled() {
    let stop = Stop::new();
    let flag = stop.clone();
    let address = listen(move |mut stream| {
        flag.set();
        io::copy(&mut stream, &mut io::sink()).map(drop)
    });
    let s3 = client(&Bucket::url_at(address, "")).with_stall_timeout(Duration::from_secs(3600));
    let error = stop
        .scope(|| s3.get("a", None))
        .expect_err("the store never responds");
    assert!(error.to_string().contains("canceled"), "{error}");
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn slow_connection_does_not_time_out() -> larder_core::Result<()> {
    let bucket = in_memory();
    // At most 4 MB/s, so that each transfer takes twice as long as the stall timeout.
    let proxy = proxy_to(bucket.address(), |_| {
        std::thread::park_timeout(Duration::from_millis(16))
    });
    let s3 = client(&Bucket::url_at(proxy, "")).with_stall_timeout(Duration::from_secs(2));
    s3.put("a", vec![7; 16 << 20].into())?;
    assert_eq!(s3.get("a", None)?.map(|body| body.len()), Some(16 << 20));
    Ok(())
}

#[test]
#[ignore = "needs Garage; tests/run runs it"]
fn store_rejects_an_upload_corrupted_in_transit() {
    let Some(bucket) = Bucket::start_real(S3Server::Garage) else {
        return;
    };
    let proxy = proxy_to(bucket.address(), |bytes| {
        bytes
            .iter_mut()
            .filter(|byte| **byte == 0)
            .for_each(|byte| *byte = 1)
    });
    let error = client(&Bucket::url_at(proxy, ""))
        .put("a", vec![0; 100_000].into())
        .expect_err("the checksum does not match");
    assert!(error.to_string().contains("Digest"), "{error}");
    assert_eq!(
        client(&bucket.url(""))
            .get("a", None)
            .expect("the store responds"),
        None
    );
}

#[test]
fn a_store_may_ignore_ranges() -> larder_core::Result<()> {
    let s3 = client_with_response(
        "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 6\r\n\r\nabcdef",
    );
    assert_eq!(s3.get("a", Some(2..4))?, Some("cd".into()));
    assert_eq!(s3.get("a", Some(4..9))?, Some("ef".into()));
    Ok(())
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn invalid_responses_are_errors() {
    for (text, range) in [
        ("HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n", None),
        ("HTTP/1.1 200 OK\r\ncontent-length: 6\r\n\r\nabc", None),
        (
            "HTTP/1.1 200 OK\r\ncontent-length: 99999999999999\r\n\r\nabc",
            None,
        ),
        (
            "HTTP/1.1 206 Part\r\ncontent-range: bytes 0-1/6\r\ncontent-length: 2\r\n\r\nab",
            Some(2..4),
        ),
    ] {
        assert_eq!(
            client_with_response(text)
                .get("a", range)
                .expect_err(text)
                .kind(),
            ErrorKind::Unavailable
        );
    }
}

#[test]
fn requests_share_a_connection() -> larder_core::Result<()> {
    let connections = Arc::new(AtomicU32::new(0));
    let counted = Arc::clone(&connections);
    let address = listen(move |mut stream| {
        counted.fetch_add(1, Ordering::Relaxed);
        let text = "HTTP/1.1 206 Part\r\ncontent-range: bytes 0-1/6\r\ncontent-length: 2\r\n\r\nab";
        std::thread::spawn(move || while response(&mut stream, text).is_ok() {});
        Ok(())
    });
    let s3 = client(&Bucket::url_at(address, ""));
    (0..100).try_for_each(|_| s3.get("a", Some(0..2)).map(drop))?;
    // A request may begin just before the previous connection is back in the pool.
    assert!(connections.load(Ordering::Relaxed) < 10);
    Ok(())
}

#[test]
fn client_can_be_dropped_inside_a_task() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .expect("the runtime starts");
    runtime.block_on(async { drop(client("s3://bucket?endpoint=http://localhost")) });
}

/// The test re-runs itself in a child process, because a process cannot safely change its own
/// environment.
#[test]
#[expect(
    clippy::disallowed_methods,
    reason = "the second process gets its URL in a variable"
)]
fn tls_needs_a_certificate_that_the_system_trusts() -> Result<(), Box<dyn std::error::Error>> {
    if let Ok(url) = std::env::var("LARDER_TEST_BUCKET") {
        println!(
            "{:?}",
            client(&url)
                .get("a", None)
                .map_err(|error| message_with_hint(&error))
        );
        return Ok(());
    }
    // Like `openssl req -x509`, mark the certificate as a CA.
    let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()])?;
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let signing_key = rcgen::KeyPair::generate()?;
    let own = rcgen::CertifiedKey {
        cert: params.self_signed(&signing_key)?,
        signing_key,
    };
    let other = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    let key = rustls::pki_types::PrivateKeyDer::try_from(own.signing_key.serialize_der())?;
    #[expect(
        deprecated,
        reason = "aws-lc-rs has post-quantum algorithms, but compiles C code for minutes"
    )]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let tls = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?;
    let tls = tls.with_no_client_auth();
    let tls = Arc::new(tls.with_single_cert(vec![own.cert.der().clone()], key)?);
    let address = listen(move |stream| {
        let connection =
            rustls::ServerConnection::new(Arc::clone(&tls)).map_err(io::Error::other)?;
        let text = "HTTP/1.1 200 OK\r\ncontent-length: 6\r\n\r\nsealed";
        response(&mut rustls::StreamOwned::new(connection, stream), text)
    });
    for (trusted, expected) in [(own.cert, "sealed"), (other.cert, "SSL_CERT_FILE")] {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(&file, trusted.pem())?;
        let output = std::process::Command::new(std::env::current_exe()?)
            .args([
                "--nocapture",
                "tls_needs_a_certificate_that_the_system_trusts",
            ])
            .env(
                "LARDER_TEST_BUCKET",
                format!("s3://bucket?endpoint={address}"),
            )
            .env("SSL_CERT_FILE", file.path())
            .output()?;
        assert!(
            String::from_utf8_lossy(&output.stdout).contains(expected),
            "{output:?}"
        );
    }
    Ok(())
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn waiting_for_the_upload_limit_is_not_a_stall() -> larder_core::Result<()> {
    let bucket = in_memory();
    let s3 =
        client(&Bucket::url_at(bucket.address(), "")).with_stall_timeout(Duration::from_secs(2));
    let (sender, grants) = std::sync::mpsc::channel();
    s3.limit_uploads(Box::new(move || {
        let started = std::time::Instant::now();
        let sender = sender.clone();
        Box::new(move |_, wanted, _| {
            if started.elapsed() < Duration::from_secs(3) {
                return Poll::Pending;
            }
            sender.send(wanted).expect("the test is running");
            Poll::Ready(wanted)
        })
    }));

    s3.put("a", vec![7; 100_000].into())?;

    assert_eq!(grants.try_iter().sum::<usize>(), 100_000);
    Ok(())
}
