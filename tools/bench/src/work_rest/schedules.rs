//! Measures how quickly a device can claim its next scheduled sync run when a large number of
//! schedules are due. Runs are never completed, so each request claims a run from a different
//! schedule.

use std::io;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use crate::contender::{Server, ServerKind};
use crate::http::{Connection, run_concurrently};
use crate::options::Options;
use crate::table::{Table, p99};
use crate::work_upload::field;
use crate::work_watchers::add_member;
use crate::work_webdav::{CLIENTS, start};

/// Number of due schedules.
const SCHEDULES: usize = 100_000;
/// Schedules per user, which is the maximum allowed.
const PER_USER: usize = 100;
/// Runs measured per round.
const RUNS: usize = 30;
/// An `on_change` schedule is due immediately.
const NEW_SCHEDULE: &str = "{\"device_id\":\"current\",\"schedule_type\":\"on_change\"}";

/// Returns the number of due schedules.
pub fn count(options: &Options) -> usize {
    options.count(SCHEDULES).next_multiple_of(PER_USER)
}

/// Runs the `schedules` workload.
pub fn run(options: &Options, table: &mut Table) -> io::Result<()> {
    let Some(server) = start(options, ServerKind::Larder, &[], table)? else {
        return Ok(());
    };
    let users = count(options) / PER_USER;
    let devices = Mutex::new(Vec::new());
    let next = AtomicUsize::new(0);
    let seconds = run_concurrently(&server, CLIENTS, |_, admin| {
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= users {
                return Ok(());
            }
            let device = add_scheduled_device(&server, admin, &format!("user-{number}"))?;
            devices
                .lock()
                .unwrap_or_else(|e| e.into_inner())
                .push(device);
        }
    })?;
    table.note(format!(
        "schedules: {} were created in {seconds:.0} s",
        users * PER_USER
    ));
    let devices = devices.into_inner().unwrap_or_else(|e| e.into_inner());
    for round in 0..options.rounds {
        eprintln!("rest: schedules, round {} of {}", round + 1, options.rounds);
        options.prepare_machine()?;
        let took_ms = devices
            .iter()
            .cycle()
            .take(RUNS)
            .map(|device| time_claim(&server, device));
        table.record(
            "schedules_due",
            "larder",
            p99(&took_ms.collect::<io::Result<Vec<f64>>>()?),
        );
    }
    Ok(())
}

/// Adds a user with a device that has schedules. Returns the device's Authorization header.
fn add_scheduled_device(server: &Server, admin: &mut Connection, name: &str) -> io::Result<String> {
    let login = add_member(admin, name)?;
    let mut user = Connection::connect_with(server, Some(&login))?;
    let created = user.post_json("/api/devices", "{\"name\":\"bench\"}")?;
    let device = format!("Bearer {}", field(&created, "token")?);
    let mut http = Connection::connect_with(server, Some(&device))?;
    (0..PER_USER).try_for_each(|_| {
        http.post_json("/api/sync/schedule/create", NEW_SCHEDULE)
            .map(drop)
    })?;
    Ok(device)
}

/// Claims a run for a device and returns the latency in milliseconds.
fn time_claim(server: &Server, device: &str) -> io::Result<f64> {
    let mut http = Connection::connect_with(server, Some(device))?;
    let requested_at = Instant::now();
    let claimed = http.post_json("/api/devices/current/runs", "")?;
    let took_ms = requested_at.elapsed().as_secs_f64() * 1000.0;
    // If no run is available, the response is `{"run":null,…}`, which has no lease and is reported
    // as an error.
    field(&claimed, "lease").map(|_| took_ms)
}
