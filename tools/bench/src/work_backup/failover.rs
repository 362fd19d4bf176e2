//! Benchmarks a drive whose WAL tail is in PostgreSQL with a synchronous standby. Measures write
//! performance and how long clients wait during a failover.

use std::fs;
use std::io;
use std::time::{Duration, Instant};

use larder_testkit::postgres::{Machine, Postgres};

use super::environment::Environment;
use super::{BASELINE, longest, put_small, rate, run_with_probe, small_files, upload};
use crate::contender::Server;
use crate::http::Connection;
use crate::machine::{fresh_bytes, sleep, wait_until};
use crate::table::{Table, p99};
use crate::work_webdav::verify_download;

/// Timeout for a standby to start or to take over.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Time that a new standby gets to catch up with the backup before the primary stops. This is a
/// fixed delay, because nothing signals that the standby has caught up.
const CATCH_UP_DELAY: Duration = Duration::from_secs(3);

/// Starts a database and its standby. Returns both, and the flags for a server that uses them.
fn start_databases(env: &Environment) -> io::Result<([Postgres; 2], Vec<String>)> {
    let mut primary = Postgres::start().ok_or(io::Error::other("PostgreSQL is not installed"))?;
    // The test kit overrides `fsync` and `shared_buffers`, because tests do not need durability or
    // a large cache. Restore the defaults.
    primary.sql("ALTER SYSTEM RESET fsync");
    primary.sql("ALTER SYSTEM RESET shared_buffers");
    primary.restart();
    let standby = primary.start_standby(Machine::default());
    let flags = [env.backup_flags(), vec!["--cluster".into(), primary.url()]].concat();
    Ok(([primary, standby], flags))
}

/// Measures small-file writes, then one large upload while another client writes small files.
pub fn writes(env: &Environment, table: &mut Table) -> io::Result<()> {
    let (_databases, flags) = start_databases(env)?;
    let ours = env.start("owner", &flags)?;
    let plain = env.start("plain", &[])?;
    for _ in 0..env.options.rounds {
        for (name, server) in [(BASELINE, &plain), ("larder", &ours)] {
            env.options.prepare_machine()?;
            table.record("tail_small", name, small_files(server)?);
        }
        env.run("owner", "backup run")?;
    }
    for (name, server) in [(BASELINE, &plain), ("larder", &ours)] {
        env.options.prepare_machine()?;
        let mut http = Connection::connect(server)?;
        let (rate, commits) = run_with_probe(
            || upload(server, env.options.size_bytes),
            || put_small(&mut http),
        )?;
        table.record("tail_put", name, rate);
        table.record("tail_p99", name, p99(&commits));
    }
    ours.process.kill();
    Ok(())
}

/// Compares a large upload with the time that it takes to reach the bucket without a database. In
/// both cases, the file would then survive the loss of the server.
pub fn large_upload(env: &Environment, table: &mut Table) -> io::Result<()> {
    let (_databases, flags) = start_databases(env)?;
    let mut backup_flags = env.backup_flags();
    backup_flags[1] = env.bucket.url("other");
    let mut servers = Vec::new();
    for (name, flags) in [("larder", flags), ("without PostgreSQL", backup_flags)] {
        servers.push((name, env.start(name, &flags)?));
    }
    let length = env.options.size_bytes / 2;
    for _ in 0..env.options.rounds {
        for (name, server) in &servers {
            let bytes = fresh_bytes(length);
            env.options.prepare_machine()?;
            let started = Instant::now();
            Connection::connect(server)?
                .put("/large", &bytes)?
                .success("PUT")?;
            let acknowledged = rate(length, started);
            env.run(name, "backup run")?;
            let in_bucket = rate(length, started);
            verify_download(server, "/large", &bytes)?;
            table.record(
                "tail_bulk",
                name,
                if *name == "larder" {
                    acknowledged
                } else {
                    in_bucket
                },
            );
        }
    }
    Ok(())
}

/// Measures the longest stall that a writing client sees during a failover. The primary gets
/// SIGTERM in each round, and SIGKILL in one extra round.
pub fn failovers(env: &Environment, table: &mut Table) -> io::Result<()> {
    let (_databases, flags) = start_databases(env)?;
    let mut primary = env.start("0", &flags)?;
    for round in 1..=env.options.rounds + 1 {
        let name = round.to_string();
        // A standby does not listen until it takes over, so both servers can use the same port.
        let next = env.launch(&name, primary.port, &flags)?;
        let log = env.dir(&name)?.join("log");
        if !wait_until(TIMEOUT, || {
            fs::read_to_string(&log).is_ok_and(|text| text.contains("\"standby\""))
        }) {
            return Err(io::Error::other(format!(
                "no standby: {}",
                fs::read_to_string(&log)?
            )));
        }
        small_files(&primary)?;
        sleep(CATCH_UP_DELAY);
        let is_killed = round > env.options.rounds;
        let stop_primary = move || {
            if is_killed {
                primary.process.kill();
            } else {
                drop(primary.process);
            }
            Ok(())
        };
        let ((), waits) = run_with_probe(stop_primary, || put_with_retries(&next))?;
        table.record(
            if is_killed { "take_over" } else { "hand_over" },
            "larder",
            longest(&waits) / 1000.0,
        );
        primary = next;
    }
    Ok(())
}

/// Writes a small file, retrying until a server on this port accepts it.
fn put_with_retries(server: &Server) -> io::Result<()> {
    let is_stored = wait_until(TIMEOUT, || {
        Connection::connect(server)
            .and_then(|mut http| put_small(&mut http))
            .is_ok()
    });
    if is_stored {
        Ok(())
    } else {
        Err(io::Error::other("no server has taken over"))
    }
}
