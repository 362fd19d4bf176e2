//! Focused sync between two real devices, with the examples of the plan that older clients follow. The names
//! of its functions are in the comments.

#![cfg(target_os = "linux")]

use crate::support::remote::{MIB, World};
use crate::support::server::{Place, Server};
use crate::support::soon;
use larder_core::hex;
use larder_testkit::scaled;
use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::FileExt;
use std::time::Instant;

const LIMIT_S: u64 = 300;

/// The device of a world, which takes, and a peer that gives. The way of the giver has no proxy.
struct Pair {
    world: World,
    giver: Place,
    mounts: [Server; 2],
}

impl Pair {
    fn new() -> Option<Self> {
        let world = World::new()?;
        let giver = Place::new().mounted(LIMIT_S * 3);
        giver.log_in(world.server().address());
        let mounts = [world.mount(), giver.mount_home(world.server().address()).expect("the giver mounts")];
        let pair = Self { world, giver, mounts };
        assert!(soon(|| pair.peer(&pair.world.device)["address"].is_string()), "{}", pair.world.device.log());
        Some(pair)
    }

    /// Puts files on the server and into the cache of the giver. Returns once the taker has a summary with
    /// them, and leaves its way to the server cut.
    fn give(&self, files: &[(&str, &[u8])]) {
        // An older summary may claim one of them, but hardly all.
        let markers = [(); 3].map(|()| hex::digits(&self.world.random_bytes(16)));
        let marked = markers.iter().map(|marker| (marker.as_str(), marker.as_bytes()));
        for (name, body) in files.iter().copied().chain(marked) {
            self.world.put(name, body);
            self.await_file(&self.giver, name, body.len());
            assert!(fs::read(self.giver.mount().join(name)).is_ok_and(|read| read == body));
            self.await_file(&self.world.device, name, body.len());
        }
        self.world.proxy.redirect(None);
        let are_read = || markers.iter().all(|marker| self.world.read(marker).is_ok());
        assert!(soon(are_read), "{}", self.world.device.log());
    }

    fn reconnect(&self) {
        self.world.proxy.redirect(Some(self.world.server().address()));
    }

    fn await_file(&self, place: &Place, name: &str, bytes: usize) {
        assert!(soon(|| fs::metadata(place.mount().join(name)).is_ok_and(|file| file.len() == bytes as u64)));
    }

    /// Returns what a device says about the other one.
    fn peer(&self, of: &Place) -> Value {
        of.json(&["status", &of.mount().display().to_string()], LIMIT_S)["peers"]["devices"][0].clone()
    }

    /// Returns a figure of the taker about the giver.
    fn counted(&self, figure: &str) -> u64 {
        self.peer(&self.world.device)[figure].as_u64().expect("there is a number")
    }

    /// Runs `larder COMMAND… FILE` at the taker.
    fn run(&self, command: &[&str], name: &str) -> Value {
        self.world.device.json(&[command, &[&self.world.file(name).display().to_string()]].concat(), LIMIT_S)
    }

    /// `get_file_download_progress()`
    fn progress(&self, name: &str) -> Value {
        self.run(&["status"], name)["fetches"][0].clone()
    }

    #[track_caller]
    fn await_progress(&self, name: &str, is_reached: impl Fn(&Value) -> bool) -> Value {
        let mut progress = Value::Null;
        let is_reached = soon(|| {
            progress = self.progress(name);
            is_reached(&progress)
        });
        assert!(is_reached, "{progress}\n{}", self.world.device.log());
        progress
    }

    /// Waits for the end of a fetch, and compares the file.
    #[track_caller]
    fn await_complete(&self, name: &str, body: &[u8]) -> Value {
        let progress = self.await_progress(name, |progress| progress["state"] == "done");
        assert!(self.world.read(name).expect("the file is read") == body, "{name} has other bytes");
        progress
    }

    fn end(self) {
        let [taker, giver] = self.mounts;
        giver.stop();
        self.giver.assert_no_panic();
        self.world.end(taker);
    }
}

/// "Example 1: Request and Track File Download", "5 MB file sync in <10s on localhost", "50 MB file sync in
/// <60s on localhost". From the two tables "Comparison with Ideal Protocol":
///
/// ```text
/// | Dedicated `sync-file` event | ✅ Specified | ✅ Implemented | Complete |
/// | Progress tracking | ✅ Implied | ✅ `get_file_download_progress()` | Complete |
/// | Large file support | ✅ Up to 4096 windows | ✅ Tested with 50 MB | Complete |
///
/// | sync-file event | ✅ | ✅ | ✅ |
/// | Progress tracking | Implied | ✅ | ✅ |
/// | Large files (up to 4096 windows) | ✅ | ✅ | ✅ Tested |
/// ```
#[test]
fn a_requested_file_comes_in_rounds_from_a_peer() {
    let Some(pair) = Pair::new() else { return };
    let [small, large] = [5, 50].map(|mib| pair.world.random_bytes(mib * MIB));
    pair.give(&[("5MB", &small), ("50MB", &large)]);
    pair.reconnect();
    for (name, mib, limit_s, body) in [("5MB", 5, 10, small), ("50MB", 50, 60, large)] {
        let before = [pair.counted("rounds"), pair.counted("received_bytes"), pair.world.proxy.moved()];
        let began = Instant::now();
        // request_file_sync(priority=10, ttl_ms=0): "0 = retry forever"
        pair.run(&["fetch", "--priority", "10", "--ttl", "0"], name);
        pair.await_progress(name, |progress| progress["is_complete"] == true);
        println!("{name}: {:.3} s, with two commands", began.elapsed().as_secs_f64());
        assert!(began.elapsed().as_secs() < limit_s);
        let progress = pair.await_complete(name, &body);
        let expected = json!({
            "filename": name, "slices_received": mib, "total_slices": mib, "percentage_complete": 100,
            "is_complete": true, "size_bytes": mib * MIB, "priority": 10, "ttl_s": null,
        });
        expected
            .as_object()
            .into_iter()
            .flatten()
            .for_each(|(field, value)| assert_eq!(&progress[field], value));
        assert!(progress["size_human"].as_str().is_some_and(|size| size.starts_with(&mib.to_string())));
        assert!(pair.counted("rounds") > before[0], "no filter was sent");
        let from_peer = pair.counted("received_bytes") - before[1];
        let from_server = pair.world.proxy.moved() - before[2];
        assert!(from_peer >= mib * MIB * 9 / 10, "{from_peer} from the peer, {from_server} from the server");
    }
    pair.end();
}

/// Requests a file of the giver slowly, and returns it once `percent` have arrived. The server is away.
fn under_way(pair: &Pair, percent: u64) -> Vec<u8> {
    let body = pair.world.random_bytes(32 * MIB);
    pair.give(&[("film", &body)]);
    let began = Instant::now();
    pair.run(&["fetch", "--priority", "10", "--limit", "5MiB/s"], "film");
    let progress = pair.await_progress("film", |now| now["percentage_complete"].as_u64() >= Some(percent));
    let received = pair.counted("received_bytes");
    // A limit lets less than a MiB through in advance. A busy machine only makes the time longer.
    let least_s = received.saturating_sub(MIB) as f64 / (5 * MIB) as f64;
    assert!(began.elapsed().as_secs_f64() >= least_s, "{received} bytes in {:?}", began.elapsed());
    let speed = progress["speed_bytes_per_sec"].as_u64().expect("there is a number");
    assert!(speed > 0 && progress["eta_seconds"].is_u64() && progress["is_complete"] == false, "{progress}");
    assert!(progress["speed_human"].as_str().is_some_and(|speed| speed.ends_with("B/s")), "{progress}");
    assert!(pair.counted("rounds") > 0, "no filter was sent");
    body
}

/// Waits until nothing arrives any more, and returns the bytes that have.
fn at_rest(pair: &Pair) -> u64 {
    pair.world.settled();
    let received = pair.counted("received_bytes");
    pair.world.settled();
    assert_eq!(pair.counted("received_bytes"), received, "slices still arrive");
    assert!(received < 32 * MIB, "all has arrived");
    received
}

/// "Example 2: Pause and Resume", "Pause download at 50% progress", "Verify no slices arrive while paused"
///
/// ```text
/// | Control (pause/resume) | ❌ Not specified | ✅ Added | Enhancement |
/// | Pause/resume | ❌ | ❌ | ✅ Added |
/// ```
#[test]
fn no_slices_arrive_while_a_focused_sync_is_paused() {
    let Some(pair) = Pair::new() else { return };
    let body = under_way(&pair, 50);
    // pause_file_sync()
    assert_eq!(pair.run(&["pause"], "film")["files"], 1);
    at_rest(&pair);
    assert_eq!(pair.progress("film")["state"], "paused");
    // resume_file_sync()
    assert_eq!(pair.run(&["resume"], "film")["files"], 1);
    pair.await_complete("film", &body);
    assert!(pair.counted("received_bytes") < 34 * MIB, "slices came twice");
    pair.end();
}

/// "Example 3: Cancel Download": "Download cancelled, partial data retained for resume"
///
/// ```text
/// | Cancel functionality | ❌ Not specified | ✅ Added | Enhancement |
/// | Cancel | ❌ | ❌ | ✅ Added |
/// ```
#[test]
fn a_cancelled_focused_sync_keeps_what_has_arrived() {
    let Some(pair) = Pair::new() else { return };
    let body = under_way(&pair, 20);
    // cancel_file_sync()
    assert_eq!(pair.run(&["admin", "cancel"], "film")["files"], 1);
    let kept = at_rest(&pair);
    assert_eq!(pair.progress("film")["state"], "cancelled");
    // A time to live ends a fetch that gets nothing.
    pair.giver.run(&["pause", "--up"], LIMIT_S).ok();
    let again = pair.run(&["fetch", "--ttl", "1s"], "film");
    assert!(again["missing_bytes"].as_u64() <= Some(33 * MIB - kept), "{again} after {kept}");
    assert_eq!(pair.await_progress("film", |now| now["state"] == "failed")["why"], "no progress for 1 s");
    pair.giver.run(&["resume", "--up"], LIMIT_S).ok();
    pair.run(&["fetch", "--priority", "10"], "film");
    pair.await_complete("film", &body);
    assert!(pair.counted("received_bytes") < 34 * MIB, "slices came twice");
    pair.end();
}

#[test]
fn a_read_does_not_wait_for_a_focused_sync() {
    let Some(pair) = Pair::new() else { return };
    let body = pair.world.random_bytes(32 * MIB);
    pair.give(&[("film", &body)]);
    pair.run(&["fetch", "--limit", "256KiB/s"], "film");
    assert!(soon(|| pair.counted("rounds") > 0 && pair.counted("received_bytes") > 4096));
    let mut end = [0; 4096];
    let film = fs::File::open(pair.world.file("film")).expect("the file opens");
    film.read_exact_at(&mut end, 32 * MIB - 4096).expect("the peer sends the end");
    assert!(body.ends_with(&end));
    assert!(pair.counted("received_bytes") < 24 * MIB, "the read has waited for the slices before it");
    drop(film);
    assert!(pair.world.read("film").is_ok_and(|read| read == body));
    pair.await_complete("film", &body);
    assert!(pair.counted("received_bytes") < 34 * MIB, "slices came twice");
    pair.end();
}

#[test]
fn the_last_percent_takes_three_round_trips() {
    let Some(pair) = Pair::new() else { return };
    let mut body = pair.world.random_bytes(scaled(96).min(1024) * MIB);
    // From the peer: a server on this machine that was just measured would be the faster source later.
    pair.give(&[("disk", &body)]);
    assert!(soon(|| pair.world.read("disk").is_ok_and(|read| read == body)));
    pair.reconnect();
    // One chunk in a hundred changes, and the length, so that devices show which version they have.
    (0..body.len()).step_by(32 << 20).skip(1).for_each(|at| body[at] ^= 1);
    body.push(0);
    pair.give(&[("disk", &body)]);
    pair.reconnect();
    let moved = || {
        let [to_taker, to_giver] =
            [&pair.giver, &pair.world.device].map(|of| pair.peer(of)["sent_bytes"].as_u64());
        to_taker.zip(to_giver).map(|(one, other)| one + other + pair.world.proxy.moved()).expect("both count")
    };
    let before = [moved(), pair.counted("requests"), pair.counted("received_bytes")];
    pair.run(&["fetch"], "disk");
    // "priority INTEGER NOT NULL DEFAULT 1"
    assert_eq!(pair.await_complete("disk", &body)["priority"], 1);
    let [wire, requests] = [moved() - before[0], pair.counted("requests") - before[1]];
    let missing = missing_bytes(&body);
    println!("{wire} bytes and {requests} requests for {missing} missing of {}", body.len());
    assert!(pair.counted("received_bytes") - before[2] >= missing && pair.counted("rounds") > 0);
    assert!(wire * 10 <= missing * 12 && requests <= 3);
    pair.end();
}

/// Returns the bytes of the chunks of `body` that the version before the changes above does not have.
fn missing_bytes(body: &[u8]) -> u64 {
    let mut end = 0;
    let mut missing = 0;
    while end < body.len() {
        let start = end;
        end += larder_core::chunker::cut(&body[start..]);
        let is_changed = end == body.len() || start.max(1).next_multiple_of(32 << 20) < end;
        missing += if is_changed { (end - start) as u64 } else { 0 };
    }
    missing
}
