//! Tests SQLite: concurrent processes, killed writers, and the traffic that many small commits
//! cause.

use super::{assert_converged, rounds};
use crate::support::process::{ProcessOutput, RunningProcess, run, start};
use crate::support::world::{Device, World};
use crate::support::{eventually, missing_requirement, scaled, skip};
use rustix::fs::getxattr;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::Instant;

/// Number of concurrent writers.
const WRITERS: usize = 4;
/// Number of rows that each writer inserts, with a new process for each row.
const ROWS: usize = 30;
/// Number of databases with a write-ahead log that are created one after another. Several are
/// needed: when a bug made the device send changes in the wrong order, only half of them lost rows.
const WAL_DATABASES: usize = 4;
/// Time limit of a statement, in seconds. Most of this allows for waiting on other writers.
const STATEMENT_TIMEOUT_SECS: u64 = 120;
/// Number of commits at scale 1. The device should send only a few of them.
const COMMITS: u64 = 500;
/// Time limit for all commits, in seconds. A device may hold back a busy database for 300 s.
const COMMITS_TIMEOUT_SECS: u64 = 290;

/// Starts a server, and returns `None` if this machine cannot run the test.
fn world() -> Option<World> {
    if let Some(reason) = missing_requirement(true, &["sqlite3"]) {
        skip(&reason);
        return None;
    }
    World::new()
}

fn sqlite(file: &Path, statements: &str) -> ProcessOutput {
    let mut command = Command::new("sqlite3");
    command
        .args(["-bail", "-cmd", ".timeout 100000"])
        .arg(file)
        .arg(statements);
    run(&mut command, STATEMENT_TIMEOUT_SECS)
}

#[track_caller]
fn query(device: &Device, file: &str, sql: &str) -> String {
    sqlite(&device.path(file), sql)
        .ok()
        .stdout
        .trim()
        .to_owned()
}

fn create_table(device: &Device, file: &str, mode: &str) {
    query(
        device,
        file,
        &format!("pragma journal_mode={mode}; create table t(writer, number, body);"),
    );
}

/// Returns the number of rows, after an integrity check.
#[track_caller]
fn rows(device: &Device, file: &str) -> usize {
    assert_eq!(
        query(device, file, "pragma integrity_check"),
        "ok",
        "{file}"
    );
    query(device, file, "select count(*) from t")
        .parse()
        .expect("the text is a number")
}

/// Inserts rows with processes that open and close the database for each row, so that the last
/// close removes its -wal and -shm files. Returns how many inserts were acknowledged.
fn insert_from_short_lived_processes(file: &Path) -> usize {
    let insert = |writer: usize| {
        let row =
            |number| format!("insert into t values({writer}, {number}, hex(randomblob(500)));");
        (0..ROWS)
            .filter(|number| sqlite(file, &row(*number)).code() == 0)
            .count()
    };
    thread::scope(|scope| {
        let writers: Vec<_> = (0..WRITERS)
            .map(|writer| scope.spawn(move || insert(writer)))
            .collect();
        writers
            .into_iter()
            .map(|writer| writer.join().expect("no panic"))
            .sum()
    })
}

#[test]
fn four_sqlite_writers_lose_no_row_and_cause_no_copies() {
    let Some(world) = world() else { return };
    let device = world.device();
    for _ in 0..rounds() {
        for (mode, count) in [("wal", WAL_DATABASES), ("delete", 1), ("persist", 1)] {
            let file = format!("{mode}.db");
            for number in 0..count {
                // Remove the previous database, so that the new one reuses its file names.
                for name in device.names().iter().filter(|name| name.starts_with(&file)) {
                    fs::remove_file(device.path(name)).expect("the file is removed");
                }
                create_table(&device, &file, mode);
                let inserted = insert_from_short_lived_processes(&device.path(&file));
                assert_eq!(inserted, WRITERS * ROWS, "every insert succeeds");
                assert_eq!(
                    rows(&device, &file),
                    inserted,
                    "database {number} of {mode}"
                );
            }
        }
    }
    assert_converged(&world, &device);
    world.shut_down(vec![device]);
}

/// Starts a process that inserts rows, and writes a line to `acknowledged` after each.
fn writer(device: &Device, file: &str, number: u64) -> RunningProcess {
    let mut script = String::from(".timeout 30000\n");
    for row in 0..3000 {
        script += &format!(
            "insert into t values({number}, {row}, hex(randomblob(500)));\nselect {row};\n"
        );
    }
    let acknowledged = fs::File::create(device.env.path(&format!("acknowledged{number}")))
        .expect("file was created");
    let script_file = device.env.path(&format!("script{number}"));
    fs::write(&script_file, script).expect("the file is written");
    let mut command = Command::new("sh");
    let shell = "exec stdbuf -oL sqlite3 \"$1\" < \"$2\" > \"$3\"";
    drop(acknowledged);
    let out = device.env.path(&format!("acknowledged{number}"));
    command
        .args(["-c", shell, "sh"])
        .arg(device.path(file))
        .arg(script_file)
        .arg(out);
    start(&mut command)
}

fn acknowledged(device: &Device, number: u64) -> usize {
    let output = fs::read_to_string(device.env.path(&format!("acknowledged{number}")))
        .expect("the output is readable");
    // The last line may be incomplete.
    output.matches('\n').count()
}

#[test]
fn sqlite_keeps_the_acknowledged_rows_of_a_killed_writer() {
    let Some(world) = world() else { return };
    let device = world.device();
    for mode in ["wal", "delete"] {
        let file = format!("{mode}.db");
        create_table(&device, &file, mode);
        for round in 0..3 * rounds() {
            let number = round + if mode == "wal" { 0 } else { 1000 };
            let before = rows(&device, &file);
            let running = writer(&device, &file, number);
            let wanted = 10 + 7 * (round as usize % 5);
            assert!(crate::support::within(
                std::time::Duration::from_secs(60),
                || { acknowledged(&device, number) >= wanted }
            ));
            running.kill();
            drop(running.finish(20));
            let acked = acknowledged(&device, number);
            let stored = rows(&device, &file) - before;
            assert!(
                stored >= acked,
                "{mode}: {stored} rows stored, but {acked} acknowledged"
            );
        }
    }
    assert_converged(&world, &device);
    world.shut_down(vec![device]);
}

/// Returns the `user.larder.state` attribute of a file.
fn state(device: &Device, file: &str) -> String {
    let mut buffer = [0_u8; 32];
    let len = getxattr(device.path(file), "user.larder.state", &mut buffer[..]).unwrap_or(0);
    String::from_utf8_lossy(&buffer[..len]).into_owned()
}

#[test]
fn many_small_commits_send_at_most_three_times_the_database() {
    let Some(world) = world() else { return };
    let device = world.device();
    let commits = scaled(COMMITS).min(2000);
    // Use `larder status`, because `larder push` would immediately send the changes that are held
    // back.
    let status = || device.env.json(&["status"], 30)["unsent"].clone();
    let sent = || {
        status()["sent_bytes"]
            .as_u64()
            .expect("the value is a number")
    };
    // With a write-ahead log, a commit changes that file and not the database.
    for (mode, changed) in [("delete", "delete.db"), ("wal", "wal.db-wal")] {
        let file = format!("{mode}.db");
        let mut script = format!(
            "pragma journal_mode={mode};\npragma synchronous=full;\ncreate table t(body);\n"
        );
        (0..commits).for_each(|_| script += "insert into t values(hex(randomblob(100)));\n");
        let before = sent();
        let started = Instant::now();
        let mut sqlite = start(Command::new("sqlite3").arg(device.path(&file)));
        // sqlite3 waits for more input until `finish`, and keeps its files open until then.
        sqlite.write(script.as_bytes());
        // The device must report held-back changes as pending.
        let is_reported =
            || state(&device, changed) == "pending" && status()["changes"].as_u64() > Some(0);
        assert!(
            eventually(is_reported),
            "{changed} is {}, {}",
            state(&device, changed),
            status()
        );
        sqlite.finish(COMMITS_TIMEOUT_SECS).ok();
        let elapsed = started.elapsed();
        let sent_during_commits = sent() - before;
        device.push();
        let sent_total = sent() - before;
        // SQLite has removed its journal files, so the database alone is left.
        let names: Vec<String> = device
            .names()
            .into_iter()
            .filter(|name| name.starts_with(&file))
            .collect();
        assert_eq!(names, [file.as_str()]);
        let size = fs::metadata(device.path(&file))
            .expect("the file exists")
            .len();
        let ratio = sent_total as f64 / size as f64;
        println!(
            "{mode}: {ratio:.2} times {size} bytes sent, {sent_during_commits} bytes of them in {elapsed:?}"
        );
        assert!(
            ratio <= 3.0,
            "{sent_total} bytes sent for a database of {size}, {sent_during_commits} of them in {elapsed:?}"
        );
        assert_eq!(
            query(&device, &file, "select count(*) from t"),
            commits.to_string()
        );
    }
    assert_converged(&world, &device);
    world.shut_down(vec![device]);
}
