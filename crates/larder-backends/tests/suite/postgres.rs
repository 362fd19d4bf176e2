//! Tests owners and their tails against a real PostgreSQL, which is killed, paused, replaced and set back.

use larder_core::{ErrorKind, Result};
use larder_engines::postgres::{Applicant, Candidate, LeaseTimes, Ownership};
use larder_store::log::copy::{TailRow, TailStore};
use larder_testkit::Random;
use larder_testkit::postgres::{Machine, Postgres};
use std::os::unix::fs::MetadataExt;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// Leases are short, but no test depends on a quick machine.
const TIMES: LeaseTimes = LeaseTimes {
    renew: Duration::from_millis(200),
    valid: Duration::from_millis(800),
    take_over: Duration::from_secs(1),
    give_up: Duration::from_secs(120),
};
/// True if a commit waits for the standby.
const COMMIT_WAITS: &str = "SELECT count(*) > 0 FROM pg_stat_activity WHERE wait_event = 'SyncRep'";

fn postgres() -> Option<Postgres> {
    let server = Postgres::start();
    if server.is_none() {
        larder_testkit::skip("PostgreSQL is not installed");
    }
    server
}

fn applicant(seat: &str) -> Applicant {
    Applicant { host: seat.into(), mark: "mark".into(), seat: seat.into(), times: TIMES }
}

fn candidate(url: &str, applicant: Applicant) -> Candidate {
    Candidate::new(&url.parse().expect("the URL is valid"), applicant).expect("the candidate is made")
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
        assert!(started.elapsed() < Duration::from_secs(120), "it has not happened");
        let _ = never.recv_timeout(Duration::from_millis(10));
    }
}

fn take_over(candidate: &mut Candidate) -> Ownership {
    eventually(|| candidate.watch().and_then(|_| candidate.take_over(0, token())).ok()?)
}

/// Returns an owner whose rows start at 100. The next one takes over at once, because it has the same seat.
fn first_owner(url: &str) -> Ownership {
    let owner = take_over(&mut candidate(url, applicant("a")));
    owner.reset(100).expect("the tail is reset");
    owner
}

fn row(start: u64, bytes: usize) -> TailRow {
    TailRow { start, stop: start + bytes as u64, body: vec![start as u8; bytes] }
}

fn rows(owner: &Ownership, position: u64) -> Vec<TailRow> {
    let mut rows = Vec::new();
    let read = owner.each_row(position, &mut |row| {
        rows.push(row);
        Ok(())
    });
    read.expect("the rows are read");
    rows
}

fn kind<T>(outcome: Result<T>) -> Option<ErrorKind> {
    outcome.err().map(|error| error.kind())
}

#[test]
#[ignore = "needs PostgreSQL; tests/run runs it"]
fn the_next_owner_gets_the_rows_and_fences_the_former() {
    let Some(server) = postgres() else { return };
    let former = first_owner(&server.url());
    let other_drive = first_owner(&format!("{}?name=other", server.url()));
    // More than one statement reads or deletes.
    let stored: Vec<TailRow> = (0..8).map(|n| row(100 + n * (3 << 20), 3 << 20)).collect();
    stored.iter().for_each(|row| former.append(row.clone())().expect("the row is stored"));
    former.trim(stored[1].stop - 1).expect("rows are deleted");
    let mut next = candidate(&server.url(), applicant("a"));
    assert!(next.watch().expect("the row is read").is_vacant, "an owner with the same seat is dead");
    let next = next.take_over(41, token()).expect("the database answers").expect("the drive is vacant");
    assert_eq!((former.generation(), next.generation(), next.stop()), (1, 42, stored[7].stop));
    let late = [former.trim(u64::MAX), former.append(row(next.stop(), 1))(), former.reset(7)];
    assert_eq!(late.map(kind), [Some(ErrorKind::Unavailable); 3]);
    assert!(former.end_reason().is_some() && former.lease_left().is_zero());
    assert!(rows(&next, 0) == stored[1..] && rows(&next, stored[2].stop) == stored[3..]);
    next.reset(1 << 40).expect("the tail is reset");
    next.append(row(1 << 40, 5))().expect("the row is stored");
    assert_eq!(rows(&next, 0), [row(1 << 40, 5)]);
    other_drive.append(row(100, 1))().expect("another drive is not affected");
}

#[test]
#[ignore = "needs PostgreSQL; tests/run runs it"]
fn take_overs_under_load_leave_no_late_row() {
    let Some(server) = postgres() else { return };
    let mut random = Random::seeded();
    let mut owner = first_owner(&server.url());
    let mut rivals = [0; 2].map(|_| candidate(&server.url(), applicant("a")));
    let mut start = 100;
    for _ in 0..30 {
        let (sender, stops) = mpsc::channel();
        let wanted = 1 + random.below(8) as usize;
        let next = std::thread::scope(|scope| {
            scope.spawn(|| {
                let sender = sender;
                let mut stop = start;
                while owner.append(row(stop, 4096))().is_ok() {
                    stop += 4096;
                    sender.send(stop).expect("the test receives");
                }
            });
            assert_eq!(stops.iter().take(wanted).count(), wanted);
            // Unlike a real candidate, it does not wait until the owner is silent.
            server.sql("UPDATE larder_drives SET token = ''");
            rivals.iter_mut().for_each(|rival| drop(rival.watch().expect("the row is read")));
            let taking = rivals.each_mut().map(|rival| scope.spawn(|| rival.take_over(0, token())));
            let taken = taking.map(|taking| taking.join().expect("no panic").expect("the database answers"));
            taken.into_iter().flatten().collect::<Vec<_>>()
        });
        let [next] = <[Ownership; 1]>::try_from(next).ok().expect("exactly one rival takes over");
        let acknowledged = stops.iter().last().unwrap_or(start + 4096 * wanted as u64);
        assert_eq!((next.stop(), next.generation()), (acknowledged, owner.generation() + 1));
        let expected: Vec<TailRow> = (start..acknowledged).step_by(4096).map(|at| row(at, 4096)).collect();
        assert!(rows(&next, 0) == expected, "the rows are those that were acknowledged");
        start = acknowledged + 1;
        next.reset(start).expect("the tail is reset");
        owner = next;
    }
}

#[test]
#[ignore = "needs PostgreSQL; tests/run runs it"]
fn servers_that_start_at_once_make_the_tables_once() {
    let Some(server) = postgres() else { return };
    let url = server.url();
    std::thread::scope(|scope| {
        for _ in 0..6 {
            scope.spawn(|| eventually(|| candidate(&url, applicant("a")).watch().ok()));
        }
    });
    assert_eq!(server.sql("SELECT count(*) FROM larder_schema, larder_drives"), "1");
}

#[test]
#[ignore = "needs PostgreSQL; tests/run runs it"]
fn a_lease_ends_before_another_server_takes_over() {
    let Some(mut server) = postgres() else { return };
    let owner = first_owner(&server.url());
    server.kill();
    eventually(|| owner.lease_left().is_zero().then_some(()));
    server.restart();
    eventually(|| (!owner.lease_left().is_zero()).then_some(()));
    owner.append(row(100, 1))().expect("the owner goes on");
    let mut next = candidate(&server.url(), applicant("b"));
    assert!(!next.watch().expect("the row is read").is_vacant);
    assert!(next.take_over(0, token()).expect("nothing is sent").is_none());
    // Only the owner is cut off: the candidate keeps its connection.
    std::fs::write(server.data().join("pg_hba.conf"), "local all all trust\n").expect("the file is written");
    server.sql("SELECT pg_reload_conf()");
    let end_others = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
                      WHERE application_name = 'larder' AND query NOT LIKE 'SELECT mark%'";
    eventually(|| {
        server.sql(end_others);
        next.watch().expect("the row is read").is_vacant.then_some(())
    });
    assert!(owner.lease_left().is_zero());
}

#[test]
#[ignore = "needs PostgreSQL; tests/run runs it"]
fn a_released_drive_is_taken_over_at_once() {
    let Some(server) = postgres() else { return };
    let owner = first_owner(&server.url());
    owner.release().expect("the drive is released");
    assert!(owner.lease_left().is_zero() && owner.append(row(100, 1))().is_err());
    let seen = candidate(&server.url(), applicant("b")).watch().expect("the row is read");
    assert!(seen.is_vacant && seen.has_copy && seen.host == "a", "{seen:?}");
}

#[test]
#[ignore = "needs PostgreSQL; tests/run runs it"]
fn a_cancelled_commit_counts_only_once_the_standby_has_it() {
    let Some(mut primary) = postgres() else { return };
    let mut standby = primary.start_standby(Machine::default());
    primary.set("synchronous_commit", "off");
    // No renewal waits in place of the row.
    let times = LeaseTimes { renew: Duration::from_secs(600), ..TIMES };
    let url = primary.url_with(&standby);
    let owner = take_over(&mut candidate(&url, Applicant { times, ..applicant("a") }));
    owner.reset(100).expect("the tail is reset");
    standby.kill();
    let stored = owner.append(row(100, 9));
    for how in ["cancel", "terminate"] {
        primary.wait_for(COMMIT_WAITS);
        let failures = owner.status().failures;
        primary
            .sql(&format!("SELECT pg_{how}_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"));
        primary.wait_for("SELECT count(*) = 1 FROM larder_tail");
        eventually(|| (owner.status().failures > failures).then_some(()));
    }
    primary.wait_for(COMMIT_WAITS);
    assert_eq!(owner.status().rows, 0, "the row is visible, but only on the primary");
    standby.restart();
    stored().expect("the row is stored");
    primary.kill();
    standby.promote();
    assert_eq!(rows(&owner, 0), [row(100, 9)]);
}

#[test]
#[ignore = "needs PostgreSQL; tests/run runs it"]
fn an_owner_goes_on_when_a_silent_primary_is_replaced() {
    let Some(primary) = postgres() else { return };
    let standby = primary.start_standby(Machine::default());
    let owner = first_owner(&primary.url_with(&standby));
    owner.append(row(100, 1))().expect("the row is stored");
    primary.pause();
    let stored = owner.append(row(101, 1));
    standby.promote();
    stored().expect("the row is stored");
    // It still accepts connections, but has no standby.
    primary.resume();
    owner.append(row(102, 1))().expect("the row is stored");
    assert_eq!(standby.sql("SELECT count(*) FROM larder_tail"), "3");
}

#[test]
#[ignore = "needs PostgreSQL; tests/run runs it"]
fn a_database_that_was_set_back_or_stays_away_ends_the_owner() {
    let Some(mut server) = postgres() else { return };
    let owner = first_owner(&server.url());
    owner.append(row(100, 1))().expect("the row is stored");
    server.sql("UPDATE larder_drives SET stop = 100; DELETE FROM larder_tail");
    assert!(eventually(|| owner.end_reason()).contains("set back"));
    let times = LeaseTimes { give_up: Duration::from_secs(1), ..TIMES };
    let owner = take_over(&mut candidate(&server.url(), Applicant { times, ..applicant("a") }));
    server.kill();
    assert_eq!(kind(owner.append(row(100, 1))()), Some(ErrorKind::Unavailable));
    assert!(owner.end_reason().is_some());
}

#[test]
#[ignore = "needs PostgreSQL; tests/run runs it"]
fn other_keys_and_later_tables_are_refused() {
    let Some(server) = postgres() else { return };
    let other = || candidate(&server.url(), Applicant { mark: "other".into(), ..applicant("a") });
    // A server that could not open the copy leaves no mark.
    drop(take_over(&mut other()));
    let _owner = first_owner(&server.url());
    assert_eq!(kind(other().watch()), Some(ErrorKind::Invalid));
    server.sql("UPDATE larder_schema SET version = 2; ALTER TABLE larder_drives ADD later int");
    let mut earlier = candidate(&server.url(), applicant("a"));
    earlier.watch().expect("tables may grow");
    server.sql("UPDATE larder_schema SET oldest = 2");
    assert_eq!(kind(earlier.take_over(0, token())), Some(ErrorKind::Unsupported));
}

#[test]
#[ignore = "needs PostgreSQL; tests/run runs it"]
fn passwords_and_certificates_of_databases_are_checked() {
    let Some(server) = postgres() else { return };
    server.sql("CREATE ROLE guarded LOGIN SUPERUSER PASSWORD 'secret'");
    let watch = |query: &str, password: &[u8]| {
        let url = format!("postgres://guarded@{}/postgres?{query}", server.address());
        let url: larder_engines::postgres::PostgresUrl = url.parse()?;
        Candidate::new(&url.or_password(password), applicant("a"))?.watch()
    };
    eventually(|| watch("", b"secret").ok());
    assert_eq!(kind(watch("", b"wrong")), Some(ErrorKind::Denied));
    assert!(watch("sslmode=require", b"secret").is_err(), "the server has no TLS yet");
    let [certificate, key] = ["server.crt", "server.key"].map(|name| server.data().join(name));
    let options = "req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=db \
                   -addext basicConstraints=critical,CA:FALSE -addext";
    let mut openssl = Command::new("openssl");
    openssl.args(options.split(' ')).arg(format!("subjectAltName=IP:{}", server.address().ip()));
    let made = openssl.arg("-out").arg(&certificate).arg("-keyout").arg(&key).output().expect("openssl runs");
    assert!(made.status.success(), "{made:?}");
    let user = server.data().metadata().expect("the folder exists").uid();
    for file in [&certificate, &key] {
        std::os::unix::fs::chown(file, Some(user), None).expect("the owner is changed");
    }
    server.set("ssl", "on");
    eventually(|| watch("sslmode=require", b"secret").ok());
    let trusting = format!("sslmode=verify-full&sslrootcert={}", certificate.display());
    eventually(|| watch(&trusting, b"secret").ok());
    assert!(watch("sslmode=verify-full", b"secret").is_err(), "the system does not trust it");
}
