//! Measures the REST API: what a login costs, and how fast the pages of a large folder are. [`work_watchers`]
//! measures its events, and `schedules` how soon a device gets its next run.

mod schedules;

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use crate::contender::{Kind, Server};
use crate::http::{Body, Http, run_concurrently, run_on};
use crate::options::Options;
use crate::table::{Table, p99};
use crate::work_upload::field;
use crate::work_watchers::{self, members};
use crate::work_webdav::{CLIENTS, start};

/// Requests of each client. A user may send 6,000 at once.
const READS: usize = 5000;
/// The folder that is listed in pages.
const FOLDER: &str = "crowd";
/// Connections that fill it. There are more than elsewhere because filling is not measured.
const FILLERS: usize = 4 * CLIENTS;
/// Files that one request adds.
const BATCH: usize = 100;
/// The number of different sizes of these files.
const SIZES: usize = 16;
/// The most requests for the first page of an order. Each reads the folder for 10 s at most.
const FIRST_MAX: usize = 60;
/// Longer pages between two that are measured, so that these are everywhere in the folder.
const BETWEEN: usize = 9;
/// The rows of the pages, and what the folder is sorted by.
const ORDERS: [(&str, &str); 3] =
    [("page_name", "name"), ("page_size", "size"), ("page_time", "modified_at")];

/// Runs the part about the REST API.
pub fn run(options: &Options, table: &mut Table) -> io::Result<()> {
    if options.wants("auth") {
        logins(options, table)?;
    }
    if options.wants("watchers") {
        work_watchers::run(options, table)?;
    }
    if options.wants("schedules") {
        schedules::run(options, table)?;
    }
    if options.wants("pages") {
        pages(options, table)?;
    }
    Ok(())
}

/// Measures the endpoint that answers a client without a login as it does any other: an invitation is read
/// from the same records, and the answer has the same bytes.
fn logins(options: &Options, table: &mut Table) -> io::Result<()> {
    let Some(server) = start(options, Kind::Larder, &[], table)? else { return Ok(()) };
    let invite = Http::connect(&server)?.post_json("/api/projects/home/invites", "{}")?;
    let path = format!("/api/invites/{}", field(&invite, "token")?);
    for round in 0..options.rounds {
        eprintln!("rest: auth, round {} of {}", round + 1, options.rounds);
        // New ones in each round, because the requests of a user are limited.
        let members = members(&server, &format!("reader-{round}-"), CLIENTS)?;
        options.prepare_machine()?;
        let without = rate(options, &server, &path, &[None; CLIENTS])?;
        table.record("auth", "without a login", without);
        let logins: Vec<Option<&str>> = members.iter().map(|member| Some(member.as_str())).collect();
        table.record("auth", "larder", rate(options, &server, &path, &logins)?);
    }
    Ok(())
}

/// Requests `path` over one connection for each login. Returns the number of answers in a second.
fn rate(options: &Options, server: &Server, path: &str, logins: &[Option<&str>]) -> io::Result<f64> {
    let requests = options.count(READS);
    let connections = logins.iter().map(|login| Http::connect_with(server, *login));
    let seconds = run_on(connections.collect::<io::Result<_>>()?, |_, http| {
        (0..requests).try_for_each(|_| http.ask("GET", path, "", Body::Empty)?.success(path).map(drop))
    })?;
    Ok((requests * logins.len()) as f64 / seconds)
}

fn pages(options: &Options, table: &mut Table) -> io::Result<()> {
    let Some(server) = start(options, Kind::Larder, &[], table)? else { return Ok(()) };
    let names = options.names();
    let begun = Instant::now();
    fill_folder(&server, names)?;
    let seconds = begun.elapsed().as_secs_f64();
    table.note(format!("pages: the folder had {names} files, which were added in {seconds:.0} s"));
    let mut http = Http::connect(&server)?;
    options.prepare_machine()?;
    for (row, sort) in [("page_first_size", "size"), ("page_first_time", "modified_at")] {
        table.record(row, "larder", 1000.0 * first_page(&mut http, &listing(sort, "asc"))?);
    }
    for round in 0..options.rounds {
        eprintln!("rest: pages, round {} of {}", round + 1, options.rounds);
        for (row, sort) in ORDERS {
            let mut took_ms = Vec::new();
            for order in ["asc", "desc"] {
                took_ms.extend(read_pages(&mut http, &listing(sort, order))?);
            }
            table.record(row, "larder", p99(&took_ms));
        }
    }
    Ok(())
}

fn listing(sort: &str, order: &str) -> String {
    format!("/api/projects/home/files-paginated?path={FOLDER}&sort={sort}&order={order}")
}

fn fill_folder(server: &Server, names: usize) -> io::Result<()> {
    Http::connect(server)?.ask("MKCOL", &format!("/{FOLDER}/"), "", Body::Empty)?.success("MKCOL")?;
    let next = AtomicUsize::new(0);
    run_concurrently(server, FILLERS, |_, http| {
        loop {
            let first = next.fetch_add(BATCH, Ordering::Relaxed);
            let batch = first..names.min(first + BATCH);
            if batch.is_empty() {
                return Ok(());
            }
            let added = batch.len();
            let deltas: Vec<String> = batch.map(addition).collect();
            let changes = format!("{{\"deltas\":[{}]}}", deltas.join(","));
            let results = http.post_json("/api/projects/home/files/update", &changes)?;
            if results.matches("\"status\":201").count() != added {
                return Err(io::Error::other(format!("not all files were added: {results}")));
            }
        }
    })
    .map(drop)
}

/// Returns the change that adds a file.
fn addition(number: usize) -> String {
    let content = "AAAA".repeat(number % SIZES);
    format!("{{\"op\":\"add\",\"path\":\"{FOLDER}/{number:07}\",\"content\":\"{content}\"}}")
}

/// Requests the first page until it comes, and returns the seconds. The server answers with 503 while it
/// needs more time to sort the folder.
fn first_page(http: &mut Http, listing: &str) -> io::Result<f64> {
    let begun = Instant::now();
    for _ in 0..FIRST_MAX {
        let answer = http.ask("GET", listing, "", Body::Empty)?;
        if answer.status != 503 {
            answer.success(listing)?;
            return Ok(begun.elapsed().as_secs_f64());
        }
    }
    Err(io::Error::other(format!("{listing}: no page after {FIRST_MAX} requests")))
}

/// Reads a folder to its end, and returns the milliseconds that pages of 100 files took. The first one is not
/// among them.
fn read_pages(http: &mut Http, listing: &str) -> io::Result<Vec<f64>> {
    first_page(http, listing)?;
    let mut took_ms = Vec::new();
    let mut page = http.read_text(listing)?;
    loop {
        for _ in 0..BETWEEN {
            let Some(next) = after(listing, &page)? else { return Ok(took_ms) };
            page = http.read_text(&format!("{next}&limit=1000"))?;
        }
        let Some(next) = after(listing, &page)? else { return Ok(took_ms) };
        let asked = Instant::now();
        page = http.read_text(&next)?;
        took_ms.push(asked.elapsed().as_secs_f64() * 1000.0);
    }
}

/// Returns the path of the page after `page`, or `None` at the end.
fn after(listing: &str, page: &str) -> io::Result<Option<String>> {
    let cursor = field(page, "next_cursor")?;
    Ok((cursor != "null").then(|| format!("{listing}&cursor={cursor}")))
}
