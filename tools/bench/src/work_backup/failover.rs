//! Measures a drive whose tail is in PostgreSQL with a synchronous standby: its writes, and how long clients
//! wait when another server takes over.

use std::fs;
use std::io;
use std::time::Duration;

use larder_testkit::postgres::{Machine, Postgres};

use super::site::Site;
use super::{PLAIN, longest, probed, put_small, small_files, upload};
use crate::contender::Server;
use crate::http::Http;
use crate::machine::{pause, wait_until};
use crate::table::{Table, p99};

/// The longest time until a standby has started, or has taken over.
const LIMIT: Duration = Duration::from_secs(120);
/// How long a new standby may follow the copy before its owner ends. Nothing shows that it has caught up.
const FOLLOW: Duration = Duration::from_secs(3);

/// Returns a database and its standby, and the flags of a server that uses them.
fn engines(site: &Site) -> io::Result<([Postgres; 2], Vec<String>)> {
    let mut primary = Postgres::start().ok_or(io::Error::other("PostgreSQL is not installed"))?;
    // Tests need neither.
    primary.sql("ALTER SYSTEM RESET fsync");
    primary.sql("ALTER SYSTEM RESET shared_buffers");
    primary.restart();
    let standby = primary.start_standby(Machine::default());
    let flags = [site.copy_flags(), vec!["--drive".into(), primary.url()]].concat();
    Ok(([primary, standby], flags))
}

/// Measures small files, and then one upload with the small files of another client beside it.
pub fn writes(site: &Site, table: &mut Table) -> io::Result<()> {
    let (_databases, flags) = engines(site)?;
    let ours = site.start("owner", &flags)?;
    let plain = site.start("plain", &[])?;
    for _ in 0..site.options.rounds {
        for (name, server) in [(PLAIN, &plain), ("larder", &ours)] {
            site.options.prepare_machine()?;
            table.record("tail_small", name, small_files(server)?);
        }
        site.run("owner", "copy send")?;
    }
    for (name, server) in [(PLAIN, &plain), ("larder", &ours)] {
        site.options.prepare_machine()?;
        let mut http = Http::connect(server)?;
        let (rate, commits) = probed(|| upload(server, site.options.size_bytes), || put_small(&mut http))?;
        table.record("tail_put", name, rate);
        table.record("tail_p99", name, p99(&commits));
    }
    ours.process.kill();
    Ok(())
}

/// Measures the longest wait of a client that writes, in each round at SIGTERM, and then once at SIGKILL.
pub fn take_overs(site: &Site, table: &mut Table) -> io::Result<()> {
    let (_databases, flags) = engines(site)?;
    let mut owner = site.start("0", &flags)?;
    for round in 1..=site.options.rounds + 1 {
        let name = round.to_string();
        // A standby opens its port only when it takes over, so both can have the same one.
        let next = site.launch(&name, owner.port, &flags)?;
        let log = site.place(&name)?.join("log");
        if !wait_until(LIMIT, || fs::read_to_string(&log).is_ok_and(|text| text.contains("\"standby\""))) {
            return Err(io::Error::other(format!("no standby: {}", fs::read_to_string(&log)?)));
        }
        small_files(&owner)?;
        pause(FOLLOW);
        let is_killed = round > site.options.rounds;
        let end = move || {
            if is_killed {
                owner.process.kill();
            } else {
                drop(owner.process);
            }
            Ok(())
        };
        let ((), waits) = probed(end, || put_somehow(&next))?;
        table.record(if is_killed { "take_over" } else { "hand_over" }, "larder", longest(&waits) / 1000.0);
        owner = next;
    }
    Ok(())
}

/// Writes a small file as soon as a server at this port accepts it.
fn put_somehow(server: &Server) -> io::Result<()> {
    let is_stored =
        wait_until(LIMIT, || Http::connect(server).and_then(|mut http| put_small(&mut http)).is_ok());
    if is_stored { Ok(()) } else { Err(io::Error::other("no server has taken over")) }
}
