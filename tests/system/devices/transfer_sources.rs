//! Checks every promise about transfers for every source of transfers.
//!
//! Each row of the table is a test, which takes one large file through all the columns. The laptop
//! has its own network namespace, so that its interface counts the bytes on the wire.

mod home;

use crate::support::world::MIB;
use home::{FILE_BYTES, Home, LIMIT, Transfer, window_in_hours};
use larder_rest_proto::TransferCause::{self, Fetch, Peer, Pin, Read};
use larder_rest_proto::TransferDirection::{self, Down, Up};
use serde_json::json;
use std::fs;

/// A way to start a transfer, with the cells in which the sources differ.
#[derive(Clone, Copy)]
struct Row {
    name: &'static str,
    cause: TransferCause,
    direction: TransferDirection,
    start: fn(&Home, &mut Transfer),
    metered: Metered,
    after_kill: AfterKill,
    failure: Failure,
}

#[derive(Clone, Copy)]
enum Metered {
    Waits,
    /// A person or a program is waiting for this transfer.
    RunsBecauseItIsExplicit,
}

#[derive(Clone, Copy, PartialEq)]
enum AfterKill {
    /// The device remembers the transfer.
    Continues,
    /// The transfer ends with its program, and continues when the program runs again.
    RunAgain,
}

#[derive(Clone, Copy)]
enum Failure {
    /// What makes the transfer fail, and the code of the resulting problem.
    Problem(fn(&Home, &Transfer), &'static str),
    NotApplicable(&'static str),
}

const QUOTA: Failure = Failure::Problem(Home::exhaust_quota, "quota_full");
const LOST: Failure = Failure::Problem(Home::lose_content, "download_failed");
const UNPLUGGED: Failure = Failure::Problem(Home::move_folder_away, "folder_failed");
const ERRNO: Failure = Failure::NotApplicable("the program gets an error from read(2)");
const EXIT: Failure = Failure::NotApplicable("the command prints the error, and exits with it");
const FALLBACK: Failure = Failure::NotApplicable("the peer asks the server instead");

/// Declares `ROWS` and a test for each row. Does not compile if a cause has no row.
macro_rules! table {
    ($($name:ident: $cause:ident $direction:ident $start:ident $metered:ident $kill:ident
        $failure:ident;)+) => {
        const ROWS: &[Row] = &[$(Row {
            name: stringify!($name),
            cause: TransferCause::$cause,
            direction: $direction,
            start: Home::$start,
            metered: Metered::$metered,
            after_kill: AfterKill::$kill,
            failure: $failure,
        }),+];

        #[allow(unreachable_patterns, reason = "a cause may have several rows")]
        const _: fn(TransferCause) = |cause| match cause { $(TransferCause::$cause => {})+ };

        $(#[test]
        fn $name() {
            let row = ROWS.iter().find(|row| row.name == stringify!($name));
            check_all_columns(row.expect("the row exists"));
        })+
    };
}

table! {
    // row              cause   way  started by  when metered            after kill failure
    saved_file:         Save    Up   save        Waits                   Continues  QUOTA;
    read_file:          Read    Down read        RunsBecauseItIsExplicit RunAgain   ERRNO;
    fetched_file:       Fetch   Down fetch       Waits                   Continues  LOST;
    pinned_file:        Pin     Down pin         Waits                   Continues  LOST;
    synced_folder_up:   Sync    Up   keep_synced Waits                   Continues  UNPLUGGED;
    synced_folder_down: Sync    Down keep_synced Waits                   Continues  UNPLUGGED;
    scheduled_folder:   Sync    Up   schedule    Waits                   Continues  UNPLUGGED;
    single_sync_up:     Sync    Up   sync_once   RunsBecauseItIsExplicit RunAgain   EXIT;
    single_sync_down:   Sync    Down sync_once   RunsBecauseItIsExplicit RunAgain   EXIT;
    published_folder:   Publish Up   publish     Waits                   RunAgain   UNPLUGGED;
    served_peer:        Peer    Up   serve_peer  Waits                   Continues  FALLBACK;
    copy_up:            Copy    Up   copy        RunsBecauseItIsExplicit RunAgain   EXIT;
    copy_down:          Copy    Down copy        RunsBecauseItIsExplicit RunAgain   EXIT;
    sent_file:          Send    Up   relay       RunsBecauseItIsExplicit RunAgain   EXIT;
    received_file:      Receive Down relay       RunsBecauseItIsExplicit RunAgain   EXIT;
}

fn check_all_columns(row: &Row) {
    let Some(mut home) = Home::start() else {
        return;
    };
    let flag = if row.direction == Up {
        "--up"
    } else {
        "--down"
    };
    home.larder(&["limit", flag, LIMIT]);
    let mut transfer = home.begin(row);

    println!("is listed with progress");
    let listed = home.wait_until_moving(&transfer);
    assert_eq!(listed["total_bytes"], FILE_BYTES);
    assert_ne!(home.status_line()["text"], json!("✓"));

    println!("obeys the limit");
    home.assert_limited(&[row.direction], 3 * MIB);

    println!("obeys the time window");
    if row.direction == Up {
        home.larder(&["limit", flag, "0", "--window", &window_in_hours(0)]);
        home.assert_stopped(&transfer, "outside_window");
    }
    home.larder(&["limit", flag, LIMIT, "--window", &window_in_hours(0)]);
    home.wait_until_moving(&transfer);
    home.assert_limited(&[row.direction], 3 * MIB);

    println!("obeys the pause");
    home.larder(&["pause"]);
    home.assert_stopped(&transfer, "paused");
    home.larder(&["resume"]);
    home.wait_until_moving(&transfer);

    println!("obeys metered mode");
    home.larder(&["limit", "--metered"]);
    match row.metered {
        Metered::Waits => home.assert_stopped(&transfer, "metered"),
        Metered::RunsBecauseItIsExplicit => home.assert_limited(&[row.direction], 3 * MIB),
    }
    home.larder(&["limit", "--online"]);
    let listed = home.wait_until_moving(&transfer);

    println!("pauses singly");
    home.larder(&["pause", &transfer.path]);
    home.assert_stopped(&transfer, "paused");
    home.assert_other_files_move();

    println!("resumes after kill -9");
    transfer.programs.clear();
    home.kill_and_restart_laptop();
    if row.after_kill == AfterKill::Continues {
        home.assert_stopped(&transfer, "paused");
    }
    let wire_bytes = home.wire_bytes(&[row.direction]);
    // The transfer would never finish if this limit applied outside its window.
    home.larder(&["limit", flag, "1KiB/s", "--window", &window_in_hours(12)]);
    home.larder(&["resume", &transfer.path]);
    if row.after_kill == AfterKill::RunAgain {
        (row.start)(&home, &mut transfer);
    }
    home.wait_until_complete(&transfer);
    assert!(fs::read(&transfer.destination).expect("the file is read") == transfer.content);
    let moved_bytes = home.wire_bytes(&[row.direction]) - wire_bytes;
    assert!(
        moved_bytes < FILE_BYTES - 2 * MIB,
        "{moved_bytes} more bytes after {listed}"
    );

    println!("reports a failure as a problem");
    match row.failure {
        Failure::Problem(cause_failure, code) => {
            home.wait_for_problems(|codes| codes.is_empty());
            cause_failure(&home, &transfer);
            home.wait_for_problems(|codes| codes.contains(&json!(code)));
        }
        Failure::NotApplicable(reason) => println!("does not apply: {reason}"),
    }

    drop(transfer);
    home.shut_down();
}

#[test]
fn all_sources_share_one_limit_and_none_starves() {
    let Some(home) = Home::start() else { return };
    let begin = |is_selected: fn(TransferCause) -> bool| {
        let rows = ROWS.iter().filter(|row| is_selected(row.cause));
        rows.map(|row| home.begin(row)).collect::<Vec<_>>()
    };
    // The laptop first has to download the file that it serves to its peer.
    home.larder(&["limit", "--up", "64KiB/s"]);
    let mut transfers = begin(|cause| cause == Peer);
    home.larder(&["limit", "--up", "off", "--total", "256KiB/s"]);
    transfers.extend(begin(|cause| !matches!(cause, Peer | Fetch | Read)));
    home.larder(&["limit", "--total", "2MiB/s"]);
    home.wait_until_all_have_moved(&transfers);

    // Beside a read, so many transfers would need minutes for one chunk each. See the next test.
    home.larder(&["limit", "--total", LIMIT]);
    transfers.extend(begin(|cause| matches!(cause, Fetch | Read)));
    home.assert_limited(&[Up, Down], 20 * MIB);

    home.larder(&["pause"]);
    home.assert_becomes_quiet(&[Up, Down]);

    drop(transfers);
    home.shut_down();
}

#[test]
fn a_fetch_and_a_pin_move_during_a_read_in_their_project() {
    let Some(home) = Home::start() else { return };
    home.larder(&["limit", "--down", "256KiB/s"]);
    let rows = ROWS
        .iter()
        .filter(|row| matches!(row.cause, Read | Fetch | Pin));
    let transfers: Vec<_> = rows.map(|row| home.begin(row)).collect();

    home.larder(&["limit", "--down", "1MiB/s"]);
    home.wait_until_all_have_grown(&transfers);
    // The read has not ended yet.
    home.wait_until_moving(&transfers[0]);

    drop(transfers);
    home.shut_down();
}
