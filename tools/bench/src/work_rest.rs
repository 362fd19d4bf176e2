//! Benchmarks the REST API: the cost of authentication, and pagination of a large folder.
//! [`work_watchers`] measures event delivery, and `schedules` measures how quickly a device can
//! claim its next scheduled sync run.

pub mod schedules;

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use crate::contender::{Server, ServerKind};
use crate::http::{Body, Connection, run_concurrently, run_on};
use crate::options::Options;
use crate::table::{Table, p99};
use crate::work_upload::field;
use crate::work_watchers::{self, members};
use crate::work_webdav::{CLIENTS, start};

/// Requests per client. This stays below the rate limit, which allows each user a burst of 6,000
/// requests.
const READS: usize = 5000;
/// The folder used for the pagination workload.
const FOLDER: &str = "crowd";
/// Number of connections that populate the folder. Higher than elsewhere, because setup is not
/// measured.
const SETUP_CONNECTIONS: usize = 4 * CLIENTS;
/// Files added per request.
const BATCH: usize = 100;
/// Number of distinct file sizes.
const SIZES: usize = 16;
/// Maximum number of attempts to get the first page in a sort order. During each attempt, the
/// server scans the folder for up to 10 s.
const MAX_FIRST_PAGE_ATTEMPTS: usize = 60;
/// Number of large, untimed pages between two timed ones, so that the samples span the whole
/// folder.
const UNTIMED_PAGES: usize = 9;
/// The row id and sort key of each pagination benchmark.
const ORDERS: [(&str, &str); 3] = [
    ("page_name", "name"),
    ("page_size", "size"),
    ("page_time", "modified_at"),
];

/// Runs the `rest` benchmarks.
pub fn run(options: &Options, table: &mut Table) -> io::Result<()> {
    if options.includes_workload("auth") {
        logins(options, table)?;
    }
    if options.includes_workload("watchers") {
        work_watchers::run(options, table)?;
    }
    if options.includes_workload("schedules") {
        schedules::run(options, table)?;
    }
    if options.includes_workload("pages") {
        pages(options, table)?;
    }
    Ok(())
}

/// Measures the cost of authentication using the invitation endpoint, which reads the same records
/// and returns the same bytes for anonymous and authenticated clients.
fn logins(options: &Options, table: &mut Table) -> io::Result<()> {
    let Some(server) = start(options, ServerKind::Larder, &[], table)? else {
        return Ok(());
    };
    let invite = Connection::connect(&server)?.post_json("/api/projects/home/invites", "{}")?;
    let path = format!("/api/invites/{}", field(&invite, "token")?);
    for round in 0..options.rounds {
        eprintln!("rest: auth, round {} of {}", round + 1, options.rounds);
        // Use new members in each round, because requests are rate limited per user.
        let members = members(&server, &format!("reader-{round}-"), CLIENTS)?;
        options.prepare_machine()?;
        let anonymous_rate = request_rate(options, &server, &path, &[None; CLIENTS])?;
        table.record("auth", "without a login", anonymous_rate);
        let logins: Vec<Option<&str>> =
            members.iter().map(|member| Some(member.as_str())).collect();
        table.record(
            "auth",
            "larder",
            request_rate(options, &server, &path, &logins)?,
        );
    }
    Ok(())
}

/// Requests `path` over one connection per login. Returns the rate in responses per second.
fn request_rate(
    options: &Options,
    server: &Server,
    path: &str,
    logins: &[Option<&str>],
) -> io::Result<f64> {
    let requests = options.count(READS);
    let connections = logins
        .iter()
        .map(|login| Connection::connect_with(server, *login));
    let seconds = run_on(connections.collect::<io::Result<_>>()?, |_, http| {
        (0..requests).try_for_each(|_| {
            http.request("GET", path, "", Body::Empty)?
                .success(path)
                .map(drop)
        })
    })?;
    Ok((requests * logins.len()) as f64 / seconds)
}

fn pages(options: &Options, table: &mut Table) -> io::Result<()> {
    let Some(server) = start(options, ServerKind::Larder, &[], table)? else {
        return Ok(());
    };
    let names = options.names();
    let started = Instant::now();
    fill_folder(&server, names)?;
    let seconds = started.elapsed().as_secs_f64();
    table.note(format!(
        "pages: the folder had {names} files, which were added in {seconds:.0} s"
    ));
    let mut http = Connection::connect(&server)?;
    options.prepare_machine()?;
    for (row, sort) in [
        ("page_first_size", "size"),
        ("page_first_time", "modified_at"),
    ] {
        table.record(
            row,
            "larder",
            1000.0 * time_first_page(&mut http, &listing(sort, "asc"))?,
        );
    }
    for round in 0..options.rounds {
        eprintln!("rest: pages, round {} of {}", round + 1, options.rounds);
        let started = Instant::now();
        for (row, sort) in ORDERS {
            let mut latencies_ms = Vec::new();
            for order in ["asc", "desc"] {
                latencies_ms.extend(read_pages(&mut http, &listing(sort, order))?);
            }
            if latencies_ms.is_empty() {
                table.note(format!("{row} skipped: too few files to sample a page"));
            } else {
                table.record(row, "larder", p99(&latencies_ms));
            }
        }

        let rate = (2 * ORDERS.len() * names) as f64 / started.elapsed().as_secs_f64();
        table.record("page_all", "larder", rate);
    }
    Ok(())
}

fn listing(sort: &str, order: &str) -> String {
    format!("/api/projects/home/files-paginated?path={FOLDER}&sort={sort}&order={order}")
}

fn fill_folder(server: &Server, names: usize) -> io::Result<()> {
    Connection::connect(server)?
        .request("MKCOL", &format!("/{FOLDER}/"), "", Body::Empty)?
        .success("MKCOL")?;
    let next = AtomicUsize::new(0);
    run_concurrently(server, SETUP_CONNECTIONS, |_, http| {
        loop {
            let first = next.fetch_add(BATCH, Ordering::Relaxed);
            let batch = first..names.min(first + BATCH);
            if batch.is_empty() {
                return Ok(());
            }
            let added = batch.len();
            let deltas: Vec<String> = batch.map(add_file_delta).collect();
            let changes = format!("{{\"deltas\":[{}]}}", deltas.join(","));
            let results = http.post_json("/api/projects/home/files/update", &changes)?;
            if results.matches("\"status\":201").count() != added {
                return Err(io::Error::other(format!(
                    "not all files were added: {results}"
                )));
            }
        }
    })
    .map(drop)
}

/// Returns the JSON for a change that adds a file.
fn add_file_delta(number: usize) -> String {
    let content = "AAAA".repeat(number % SIZES);
    format!("{{\"op\":\"add\",\"path\":\"{FOLDER}/{number:07}\",\"content\":\"{content}\"}}")
}

/// Requests the first page until it succeeds, and returns the elapsed seconds. The server responds
/// with 503 while it is still sorting the folder.
fn time_first_page(http: &mut Connection, listing: &str) -> io::Result<f64> {
    let started = Instant::now();
    for _ in 0..MAX_FIRST_PAGE_ATTEMPTS {
        let response = http.request("GET", listing, "", Body::Empty)?;
        if response.status != 503 {
            response.success(listing)?;
            return Ok(started.elapsed().as_secs_f64());
        }
    }
    Err(io::Error::other(format!(
        "{listing}: no page after {MAX_FIRST_PAGE_ATTEMPTS} requests"
    )))
}

/// Pages through a whole folder and returns the latency of the 100-file pages in milliseconds,
/// excluding the first page.
fn read_pages(http: &mut Connection, listing: &str) -> io::Result<Vec<f64>> {
    time_first_page(http, listing)?;
    let mut latencies_ms = Vec::new();
    let mut page = http.read_text(listing)?;
    loop {
        for _ in 0..UNTIMED_PAGES {
            let Some(next) = next_page_path(listing, &page)? else {
                return Ok(latencies_ms);
            };
            page = http.read_text(&format!("{next}&limit=1000"))?;
        }
        let Some(next) = next_page_path(listing, &page)? else {
            return Ok(latencies_ms);
        };
        let requested_at = Instant::now();
        page = http.read_text(&next)?;
        latencies_ms.push(requested_at.elapsed().as_secs_f64() * 1000.0);
    }
}

/// Returns the path of the page after `page`, or `None` at the end.
fn next_page_path(listing: &str, page: &str) -> io::Result<Option<String>> {
    let cursor = field(page, "next_cursor")?;
    Ok((cursor != "null").then(|| format!("{listing}&cursor={cursor}")))
}
