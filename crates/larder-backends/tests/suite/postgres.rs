//! Tests primary leases and WAL tails against a real PostgreSQL server that gets killed, paused,
//! replaced and rolled back.

use larder_backends::postgres::{Candidate, LeaseTimes, PostgresUrl, PrimaryLease, ServerIdentity};
use larder_core::{ErrorKind, Result};
use larder_store::log::backup::{TailRow, TailStore};
use larder_testkit::Random;
use larder_testkit::postgres::{Machine, Postgres};
use std::io::{Read, Write};
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// Leases are short, but no test depends on a fast machine.
const TIMES: LeaseTimes = LeaseTimes {
    renew_interval: Duration::from_millis(200),
    valid_for: Duration::from_millis(800),
    take_over_after: Duration::from_secs(1),
    give_up_after: Duration::from_secs(120),
};
/// A lease that is not renewed in the background while a test runs.
const WITHOUT_RENEWALS: LeaseTimes = LeaseTimes {
    renew_interval: Duration::from_secs(600),
    ..TIMES
};
/// A query that returns true if a commit is waiting for the standby.
const COMMIT_WAITS: &str = "SELECT count(*) > 0 FROM pg_stat_activity WHERE wait_event = 'SyncRep'";

fn postgres() -> Option<Postgres> {
    let server = Postgres::start();
    if server.is_none() {
        larder_testkit::skip("PostgreSQL is not installed");
    }
    server
}

fn identity(instance_lock: &str) -> ServerIdentity {
    ServerIdentity {
        host: instance_lock.into(),
        fingerprint: "mark".into(),
        instance_lock: instance_lock.into(),
        times: TIMES,
    }
}

fn candidate(url: &str, identity: ServerIdentity) -> Candidate {
    Candidate::new(&url.parse().expect("the URL is valid"), identity)
        .expect("the candidate is created")
}

fn token() -> [u8; 16] {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    u128::from(NEXT.fetch_add(1, Ordering::Relaxed)).to_be_bytes()
}

#[track_caller]
fn eventually<T>(mut attempt: impl FnMut() -> Option<T>) -> T {
    let (_sender, never) = mpsc::channel::<()>();
    let started = Instant::now();
    loop {
        if let Some(done) = attempt() {
            return done;
        }
        assert!(
            started.elapsed() < Duration::from_secs(120),
            "timed out waiting for the condition"
        );
        let _ = never.recv_timeout(Duration::from_millis(10));
    }
}

fn take_over(candidate: &mut Candidate) -> PrimaryLease {
    eventually(|| {
        candidate
            .poll()
            .and_then(|_| candidate.take_over(0, token()))
            .ok()?
    })
}

/// Returns a primary whose rows start at 100. A successor with the same instance lock can take over
/// immediately.
fn first_primary(url: &str) -> PrimaryLease {
    first_primary_with(url, TIMES)
}

fn first_primary_with(url: &str, times: LeaseTimes) -> PrimaryLease {
    let identity = ServerIdentity {
        times,
        ..identity("a")
    };
    let lease = take_over(&mut candidate(url, identity));
    lease.reset(100).expect("the tail is reset");
    lease
}

fn row(start: u64, bytes: usize) -> TailRow {
    TailRow {
        start,
        end: start + bytes as u64,
        body: vec![start as u8; bytes],
    }
}

fn rows(lease: &PrimaryLease, position: u64) -> Vec<TailRow> {
    let mut rows = Vec::new();
    let read = lease.for_each_row(position, &mut |row| {
        rows.push(row);
        Ok(())
    });
    read.expect("the rows are read");
    rows
}

fn error_kind<T>(outcome: Result<T>) -> Option<ErrorKind> {
    outcome.err().map(|error| error.kind())
}

#[test]
#[ignore = "needs PostgreSQL; tests/run runs it"]
fn next_primary_gets_the_rows_and_fences_its_predecessor() {
    let Some(server) = postgres() else { return };
    // A renewal between the successor's poll and its takeover would prevent the takeover.
    let former = first_primary_with(&server.url(), WITHOUT_RENEWALS);
    let other_drive = first_primary(&format!("{}?name=other", server.url()));
    // Enough data that reading or deleting it takes more than one statement.
    let stored: Vec<TailRow> = (0..8).map(|n| row(100 + n * (3 << 20), 3 << 20)).collect();
    stored
        .iter()
        .for_each(|row| former.append(row.clone())().expect("the row is stored"));
    former.trim(stored[1].end - 1).expect("rows are deleted");
    let mut next = candidate(&server.url(), identity("a"));
    assert!(
        next.poll().expect("the row is read").is_vacant,
        "a primary with the same instance lock must be dead"
    );
    let next = next
        .take_over(41, token())
        .expect("the database responds")
        .expect("the drive is vacant");
    assert_eq!(
        (former.epoch(), next.epoch(), next.initial_end()),
        (1, 42, stored[7].end)
    );
    let late = [
        former.trim(u64::MAX),
        former.append(row(next.initial_end(), 1))(),
        former.reset(7),
    ];
    assert_eq!(late.map(error_kind), [Some(ErrorKind::Unavailable); 3]);
    assert!(former.end_reason().is_some() && former.remaining().is_zero());
    assert!(rows(&next, 0) == stored[1..] && rows(&next, stored[2].end) == stored[3..]);
    next.reset(1 << 40).expect("the tail is reset");
    next.append(row(1 << 40, 5))().expect("the row is stored");
    assert_eq!(rows(&next, 0), [row(1 << 40, 5)]);
    other_drive.append(row(100, 1))().expect("another drive is not affected");
}

#[test]
#[ignore = "needs PostgreSQL; tests/run runs it"]
fn failovers_under_load_store_exactly_the_acknowledged_rows() {
    let Some(server) = postgres() else { return };
    let mut random = Random::seeded();
    let mut lease = first_primary(&server.url());
    let mut rivals = [0; 2].map(|_| candidate(&server.url(), identity("a")));
    let mut start = 100;
    for _ in 0..30 {
        let (sender, acknowledged_ends) = mpsc::channel();
        let wanted = 1 + random.below(8) as usize;
        let next = std::thread::scope(|scope| {
            scope.spawn(|| {
                let sender = sender;
                let mut end = start;
                while lease.append(row(end, 4096))().is_ok() {
                    end += 4096;
                    sender.send(end).expect("the test receives");
                }
            });
            assert_eq!(acknowledged_ends.iter().take(wanted).count(), wanted);
            // Unlike a real candidate, the test does not wait for the primary to go silent.
            server.sql("UPDATE larder_drives SET token = ''");
            rivals
                .iter_mut()
                .for_each(|rival| drop(rival.poll().expect("the row is read")));
            let taking = rivals
                .each_mut()
                .map(|rival| scope.spawn(|| rival.take_over(0, token())));
            let taken = taking.map(|taking| {
                taking
                    .join()
                    .expect("no panic")
                    .expect("the database responds")
            });
            taken.into_iter().flatten().collect::<Vec<_>>()
        });
        let [next] = <[PrimaryLease; 1]>::try_from(next)
            .ok()
            .expect("exactly one rival takes over");
        let acknowledged = acknowledged_ends
            .iter()
            .last()
            .unwrap_or(start + 4096 * wanted as u64);
        assert_eq!(
            (next.initial_end(), next.epoch()),
            (acknowledged, lease.epoch() + 1)
        );
        let expected: Vec<TailRow> = (start..acknowledged)
            .step_by(4096)
            .map(|at| row(at, 4096))
            .collect();
        assert!(
            rows(&next, 0) == expected,
            "exactly the acknowledged rows are stored"
        );
        start = acknowledged + 1;
        next.reset(start).expect("the tail is reset");
        lease = next;
    }
}

#[test]
#[ignore = "needs PostgreSQL; tests/run runs it"]
fn concurrent_first_starts_create_the_tables_once() {
    let Some(server) = postgres() else { return };
    let url = server.url();
    std::thread::scope(|scope| {
        for _ in 0..6 {
            scope.spawn(|| eventually(|| candidate(&url, identity("a")).poll().ok()));
        }
    });
    assert_eq!(
        server.sql("SELECT count(*) FROM larder_schema, larder_drives"),
        "1"
    );
}

#[test]
#[ignore = "needs PostgreSQL; tests/run runs it"]
fn lease_expires_before_another_server_takes_over() {
    let Some(mut server) = postgres() else { return };
    let lease = first_primary(&server.url());
    server.kill();
    eventually(|| lease.remaining().is_zero().then_some(()));
    server.restart();
    eventually(|| (!lease.remaining().is_zero()).then_some(()));
    lease.append(row(100, 1))().expect("the primary continues");
    let mut next = candidate(&server.url(), identity("b"));
    assert!(!next.poll().expect("the row is read").is_vacant);
    assert!(
        next.take_over(0, token())
            .expect("nothing is sent")
            .is_none()
    );
    // Cut off only the primary. The candidate keeps its connection.
    std::fs::write(
        server.data_dir().join("pg_hba.conf"),
        "local all all trust\n",
    )
    .expect("the file is written");
    server.sql("SELECT pg_reload_conf()");
    let terminate_others = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
                      WHERE application_name = 'larder' AND query NOT LIKE 'SELECT mark%'";
    eventually(|| {
        server.sql(terminate_others);
        next.poll()
            .expect("the row is read")
            .is_vacant
            .then_some(())
    });
    assert!(lease.remaining().is_zero());
}

#[test]
#[ignore = "needs PostgreSQL; tests/run runs it"]
fn released_drive_can_be_taken_over_immediately() {
    let Some(server) = postgres() else { return };
    let lease = first_primary(&server.url());
    lease.release().expect("the drive is released");
    assert!(lease.remaining().is_zero() && lease.append(row(100, 1))().is_err());
    let seen = candidate(&server.url(), identity("b"))
        .poll()
        .expect("the row is read");
    assert!(
        seen.is_vacant && seen.has_backup && seen.host == "a",
        "{seen:?}"
    );
}

#[test]
#[ignore = "needs PostgreSQL; tests/run runs it"]
fn a_cancelled_commit_counts_only_once_the_standby_has_it() {
    let Some(mut primary) = postgres() else {
        return;
    };
    let mut standby = primary.start_standby(Machine::default());
    primary.set("synchronous_commit", "off");
    // Delay lease renewal, so that the commit that waits is the row and not a renewal.
    let lease = first_primary_with(&primary.url_with(&standby), WITHOUT_RENEWALS);
    standby.kill();
    let stored = lease.append(row(100, 9));
    for action in ["cancel", "terminate"] {
        primary.wait_for(COMMIT_WAITS);
        let failures = lease.status().failures;
        primary.sql(&format!(
            "SELECT pg_{action}_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
        ));
        primary.wait_for("SELECT count(*) = 1 FROM larder_tail");
        eventually(|| (lease.status().failures > failures).then_some(()));
    }
    primary.wait_for(COMMIT_WAITS);
    assert_eq!(
        lease.status().rows,
        0,
        "the row is visible, but only on the primary"
    );
    standby.restart();
    stored().expect("the row is stored");
    primary.kill();
    standby.promote();
    assert_eq!(rows(&lease, 0), [row(100, 9)]);
}

#[test]
#[ignore = "needs PostgreSQL; tests/run runs it"]
fn lease_survives_a_database_failover() {
    let Some(primary) = postgres() else { return };
    let standby = primary.start_standby(Machine::default());
    let lease = first_primary(&primary.url_with(&standby));
    lease.append(row(100, 1))().expect("the row is stored");
    primary.pause();
    let stored = lease.append(row(101, 1));
    standby.promote();
    stored().expect("the row is stored");
    // The old database primary still accepts connections, but has no standby.
    primary.resume();
    lease.append(row(102, 1))().expect("the row is stored");
    assert_eq!(standby.sql("SELECT count(*) FROM larder_tail"), "3");
}

#[test]
#[ignore = "needs PostgreSQL; tests/run runs it"]
fn primary_steps_down_if_the_database_is_rolled_back_or_unreachable() {
    let Some(mut server) = postgres() else { return };
    let lease = first_primary(&server.url());
    lease.append(row(100, 1))().expect("the row is stored");
    server.sql("UPDATE larder_drives SET stop = 100; DELETE FROM larder_tail");
    assert!(eventually(|| lease.end_reason()).contains("rolled back"));
    let times = LeaseTimes {
        give_up_after: Duration::from_secs(1),
        ..TIMES
    };
    let lease = take_over(&mut candidate(
        &server.url(),
        ServerIdentity {
            times,
            ..identity("a")
        },
    ));
    server.kill();
    assert_eq!(
        error_kind(lease.append(row(100, 1))()),
        Some(ErrorKind::Unavailable)
    );
    assert!(lease.end_reason().is_some());
}

#[test]
#[ignore = "needs PostgreSQL; tests/run runs it"]
fn rejects_different_keys_and_newer_schemas() {
    let Some(server) = postgres() else { return };
    let other = || {
        candidate(
            &server.url(),
            ServerIdentity {
                fingerprint: "other".into(),
                ..identity("a")
            },
        )
    };
    // The fingerprint of a server that never stored a backup is not binding, so a server with a
    // different one can still become primary.
    drop(take_over(&mut other()));
    let _primary = first_primary(&server.url());
    assert_eq!(error_kind(other().poll()), Some(ErrorKind::Invalid));
    server.sql("UPDATE larder_schema SET version = 2; ALTER TABLE larder_drives ADD later int");
    let mut earlier = candidate(&server.url(), identity("a"));
    earlier.poll().expect("the schema may be extended");
    server.sql("UPDATE larder_schema SET oldest = 2");
    assert_eq!(
        error_kind(earlier.take_over(0, token())),
        Some(ErrorKind::Unsupported)
    );
}

#[test]
#[ignore = "needs PostgreSQL; tests/run runs it"]
fn only_a_primary_extends_an_old_schema_and_nobody_touches_a_newer_one() {
    let Some(server) = postgres() else { return };
    let has_table = || server.sql("SELECT to_regclass('larder_standbys') IS NOT NULL");
    let first = first_primary(&server.url());
    server.sql("DROP TABLE larder_standbys");

    let mut standby = candidate(&server.url(), identity("b"));
    standby.poll().expect("the old schema is read");
    standby.report_ready().expect("the report is skipped");
    assert_eq!(has_table().trim(), "f");

    server.sql("UPDATE larder_schema SET oldest = 2");
    let refused = candidate(&server.url(), identity("c")).poll();
    assert_eq!(error_kind(refused), Some(ErrorKind::Unsupported));
    assert_eq!(has_table().trim(), "f");

    server.sql("UPDATE larder_schema SET oldest = 1");
    first.release().expect("the drive is released");
    let _second = take_over(&mut standby);
    assert_eq!(has_table().trim(), "t");
}

#[test]
#[ignore = "needs PostgreSQL; tests/run runs it"]
fn database_passwords_and_certificates_are_verified() {
    let Some(server) = postgres() else { return };
    server.sql("CREATE ROLE guarded LOGIN SUPERUSER PASSWORD 'secret'");
    let poll = |query: &str, password: &[u8]| {
        let url = format!("postgres://guarded@{}/postgres?{query}", server.address());
        let url: PostgresUrl = url.parse()?;
        Candidate::new(&url.or_password(password), identity("a"))?.poll()
    };
    eventually(|| poll("", b"secret").ok());
    assert_eq!(error_kind(poll("", b"wrong")), Some(ErrorKind::Denied));
    assert!(
        poll("sslmode=require", b"secret").is_err(),
        "the server has no TLS yet"
    );
    let [certificate, key] = ["server.crt", "server.key"].map(|name| server.data_dir().join(name));
    let options = "req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=db \
                   -addext basicConstraints=critical,CA:FALSE -addext";
    let mut openssl = Command::new("openssl");
    openssl
        .args(options.split(' '))
        .arg(format!("subjectAltName=IP:{}", server.address().ip()));
    let output = openssl
        .arg("-out")
        .arg(&certificate)
        .arg("-keyout")
        .arg(&key)
        .output()
        .expect("openssl runs");
    assert!(output.status.success(), "{output:?}");
    let user = server
        .data_dir()
        .metadata()
        .expect("the folder exists")
        .uid();
    for file in [&certificate, &key] {
        std::os::unix::fs::chown(file, Some(user), None).expect("the owner is changed");
    }
    server.set("ssl", "on");
    eventually(|| poll("sslmode=require", b"secret").ok());
    let trusting = format!("sslmode=verify-full&sslrootcert={}", certificate.display());
    eventually(|| poll(&trusting, b"secret").ok());
    assert!(
        poll("sslmode=verify-full", b"secret").is_err(),
        "the system does not trust it"
    );

    let rules = "local all all trust\nhost all all all password\n";
    std::fs::write(server.data_dir().join("pg_hba.conf"), rules).expect("the file is written");
    server.sql("SELECT pg_reload_conf()");
    let refused = eventually(|| poll("sslmode=require", b"secret").err());
    assert!(refused.to_string().contains("plain text"), "{refused}");
    eventually(|| poll(&trusting, b"secret").ok());
}

#[test]
fn unverified_server_does_not_get_the_password_by_asking() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let url = format!(
        "postgres://larder:secret@{}/db",
        listener.local_addr().expect("it is bound")
    );
    let impostor = std::thread::spawn(move || {
        let (mut socket, _) = listener.accept()?;
        socket.read_exact(&mut [0; 8])?;
        // Decline TLS, and send `AuthenticationCleartextPassword`.
        socket.write_all(b"NR\0\0\0\x08\0\0\0\x03")?;
        let mut received = Vec::new();
        socket
            .read_to_end(&mut received)
            .map(|_| String::from_utf8_lossy(&received).into_owned())
    });
    let url: PostgresUrl = url.parse().expect("the URL is valid");
    let polled = Candidate::new(&url, identity("a")).and_then(|mut candidate| candidate.poll());
    let received = impostor
        .join()
        .expect("no panic")
        .expect("the client closes the connection");
    assert!(
        received.contains("larder") && !received.contains("secret"),
        "{received:?}"
    );
    assert_eq!(error_kind(polled), Some(ErrorKind::Denied));
}

#[test]
fn primary_knows_its_predecessor_and_whether_a_standby_is_ready() {
    let Some(server) = postgres() else { return };
    let first = first_primary(&server.url());
    assert!(first.predecessor().is_none() && !first.has_standby());

    let mut standby = candidate(&server.url(), identity("b"));
    let mut report = || standby.poll().and_then(|_| standby.report_ready()).ok();
    eventually(|| report().filter(|()| first.has_standby()));
    eventually(|| (!first.has_standby()).then_some(()));

    first.release().expect("the drive is released");
    let second = take_over(&mut standby);
    let predecessor = second.predecessor().expect("there was another primary");
    assert!(predecessor.host == "a" && predecessor.has_released);

    drop(second);
    let restarted = take_over(&mut candidate(&server.url(), identity("b")));
    assert_eq!(restarted.predecessor(), None);
}
