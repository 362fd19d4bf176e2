//! Measures how soon a device gets its next run while very many schedules are due. No run is ended, so each
//! request gets that of another schedule.

use std::io;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use crate::contender::{Kind, Server};
use crate::http::{Http, run_concurrently};
use crate::options::Options;
use crate::table::{Table, p99};
use crate::work_upload::field;
use crate::work_watchers::add_member;
use crate::work_webdav::{CLIENTS, start};

/// Schedules that are due.
const SCHEDULES: usize = 100_000;
/// Those of one user, who can have as many.
const PER_USER: usize = 100;
/// Runs that are measured in a round.
const RUNS: usize = 30;
/// A schedule for each change begins at once.
const NEW: &str = "{\"device_id\":\"current\",\"schedule_type\":\"on_change\"}";

/// Runs the work about schedules.
pub fn run(options: &Options, table: &mut Table) -> io::Result<()> {
    let Some(server) = start(options, Kind::Larder, &[], table)? else { return Ok(()) };
    let users = options.count(SCHEDULES).div_ceil(PER_USER);
    let devices = Mutex::new(Vec::new());
    let next = AtomicUsize::new(0);
    let seconds = run_concurrently(&server, CLIENTS, |_, admin| {
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= users {
                return Ok(());
            }
            let device = scheduled(&server, admin, &format!("user-{number}"))?;
            devices.lock().unwrap_or_else(|e| e.into_inner()).push(device);
        }
    })?;
    table.note(format!("schedules: {} were made in {seconds:.0} s", users * PER_USER));
    let devices = devices.into_inner().unwrap_or_else(|e| e.into_inner());
    for round in 0..options.rounds {
        eprintln!("rest: schedules, round {} of {}", round + 1, options.rounds);
        options.prepare_machine()?;
        let took_ms = devices.iter().cycle().take(RUNS).map(|device| claim(&server, device));
        table.record("schedules_due", "larder", p99(&took_ms.collect::<io::Result<Vec<f64>>>()?));
    }
    Ok(())
}

/// Adds a user with a device that has schedules. Returns the Authorization header of the device.
fn scheduled(server: &Server, admin: &mut Http, name: &str) -> io::Result<String> {
    let login = add_member(admin, name)?;
    let mut user = Http::connect_with(server, Some(&login))?;
    let made = user.post_json("/api/devices", "{\"name\":\"bench\"}")?;
    let device = format!("Bearer {}", field(&made, "token")?);
    let mut http = Http::connect_with(server, Some(&device))?;
    (0..PER_USER).try_for_each(|_| http.post_json("/api/sync/schedule/create", NEW).map(drop))?;
    Ok(device)
}

/// Asks for a run of a device, and returns the milliseconds that it took.
fn claim(server: &Server, device: &str) -> io::Result<f64> {
    let mut http = Http::connect_with(server, Some(device))?;
    let asked = Instant::now();
    let claimed = http.post_json("/api/devices/current/runs", "")?;
    let took_ms = asked.elapsed().as_secs_f64() * 1000.0;
    // A device without a run gets `{"run":null,…}`.
    field(&claimed, "lease").map(|_| took_ms)
}
