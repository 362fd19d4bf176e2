//! Tests focused sync between two real devices, using the examples from the Focused File Sync plan.
//! Comments quote that plan and name its functions.

#![cfg(target_os = "linux")]

use crate::support::eventually;
use crate::support::remote::{MIB, RemoteWorld};
use crate::support::server::{Server, TestEnv};
use larder_core::hex;
use larder_testkit::scaled;
use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::FileExt;
use std::time::Instant;

const TIMEOUT_S: u64 = 300;

/// Two devices: the world's device receives chunks, and a peer serves them. The peer connects to
/// the server without a proxy.
struct Pair {
    world: RemoteWorld,
    serving: TestEnv,
    mounts: [Server; 2],
}

impl Pair {
    fn new() -> Option<Self> {
        let world = RemoteWorld::new()?;
        let serving = TestEnv::new().with_mount(TIMEOUT_S * 3);
        serving.log_in(world.server().address());
        let mounts = [
            world.mount(),
            serving
                .mount_home(world.server().address())
                .expect("the serving peer mounts"),
        ];
        let pair = Self {
            world,
            serving,
            mounts,
        };
        assert!(
            eventually(|| pair.peer(&pair.world.device)["address"].is_string()),
            "{}",
            pair.world.device.log()
        );
        Some(pair)
    }

    /// Uploads files to the server and reads them into the serving peer's cache. Returns once the
    /// receiver has a Bloom filter that covers them, and leaves the receiver disconnected from the
    /// server.
    fn seed_peer(&self, files: &[(&str, &[u8])]) {
        // Add three small marker files last. Once the receiver can read them without the server,
        // its Bloom filter is up to date. An outdated filter may give a false positive for one
        // marker, but is unlikely to for all three.
        let markers = [(); 3].map(|()| hex::encode(&self.world.random_bytes(16)));
        let marked = markers
            .iter()
            .map(|marker| (marker.as_str(), marker.as_bytes()));
        for (name, body) in files.iter().copied().chain(marked) {
            self.world.put(name, body);
            self.wait_for_file(&self.serving, name, body.len());
            assert!(fs::read(self.serving.mount_point().join(name)).is_ok_and(|read| read == body));
            self.wait_for_file(&self.world.device, name, body.len());
        }
        self.world.proxy.redirect(None);
        let are_read = || markers.iter().all(|marker| self.world.read(marker).is_ok());
        assert!(eventually(are_read), "{}", self.world.device.log());
    }

    fn reconnect(&self) {
        self.world
            .proxy
            .redirect(Some(self.world.server().address()));
    }

    fn wait_for_file(&self, env: &TestEnv, name: &str, bytes: usize) {
        assert!(eventually(|| fs::metadata(env.mount_point().join(name))
            .is_ok_and(|file| file.len() == bytes as u64)));
    }

    /// Returns the status that a device reports for its peer.
    fn peer(&self, device: &TestEnv) -> Value {
        device.json(
            &["status", &device.mount_point().display().to_string()],
            TIMEOUT_S,
        )["peers"]["devices"][0]
            .clone()
    }

    /// Returns one of the receiver's counters for the serving peer.
    fn counter(&self, name: &str) -> u64 {
        self.peer(&self.world.device)[name]
            .as_u64()
            .expect("the value is a number")
    }

    /// Runs `larder COMMAND… FILE` on the receiver.
    fn run(&self, command: &[&str], name: &str) -> Value {
        self.world.device.json(
            &[command, &[&self.world.file(name).display().to_string()]].concat(),
            TIMEOUT_S,
        )
    }

    /// Returns the progress of a file's fetch. The plan calls this `get_file_download_progress()`.
    fn progress(&self, name: &str) -> Value {
        self.run(&["status"], name)["fetches"][0].clone()
    }

    #[track_caller]
    fn wait_for_progress(&self, name: &str, is_reached: impl Fn(&Value) -> bool) -> Value {
        let mut progress = Value::Null;
        let is_reached = eventually(|| {
            progress = self.progress(name);
            is_reached(&progress)
        });
        assert!(is_reached, "{progress}\n{}", self.world.device.log());
        progress
    }

    /// Waits for a fetch to finish, and verifies the file.
    #[track_caller]
    fn wait_until_complete(&self, name: &str, body: &[u8]) -> Value {
        let progress = self.wait_for_progress(name, |progress| progress["state"] == "done");
        assert!(
            self.world.read(name).expect("the file is read") == body,
            "{name} has the wrong content"
        );
        progress
    }

    fn finish(self) {
        let [receiver, serving] = self.mounts;
        serving.stop();
        self.serving.assert_no_panic();
        self.world.shut_down(receiver);
    }
}

/// "Example 1: Request and Track File Download", with the sizes of "5 MB file sync" and "50 MB file
/// sync". From the two tables "Comparison with Ideal Protocol":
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
fn requested_file_arrives_from_a_peer_in_rounds() {
    let Some(pair) = Pair::new() else { return };
    let [small, large] = [5, 50].map(|mib| pair.world.random_bytes(mib * MIB));
    // The server stays unreachable, because a single stall of the peer would make it the faster
    // source.
    pair.seed_peer(&[("5MB", &small), ("50MB", &large)]);
    for (name, mib, body) in [("5MB", 5, small), ("50MB", 50, large)] {
        let before = [pair.counter("rounds"), pair.counter("received_bytes")];
        // request_file_sync(priority=10, ttl_ms=0): "0 = retry forever"
        pair.run(&["fetch", "--priority", "10", "--ttl", "0"], name);
        let progress = pair.wait_until_complete(name, &body);
        let expected = json!({
            "filename": name, "slices_received": mib, "total_slices": mib, "percentage_complete": 100,
            "is_complete": true, "size_bytes": mib * MIB, "priority": 10, "ttl_s": null,
        });
        expected
            .as_object()
            .into_iter()
            .flatten()
            .for_each(|(field, value)| assert_eq!(&progress[field], value));
        assert!(
            progress["size_human"]
                .as_str()
                .is_some_and(|size| size.starts_with(&mib.to_string()))
        );
        assert!(pair.counter("rounds") > before[0], "no filter was sent");
        let from_peer = pair.counter("received_bytes") - before[1];
        assert!(
            from_peer >= mib * MIB * 9 / 10,
            "{from_peer} bytes from the peer"
        );
    }
    pair.finish();
}

/// Starts a rate-limited fetch of a file from the serving peer, with the server unreachable.
/// Returns the expected content once `percent` percent has arrived.
fn start_fetch(pair: &Pair, percent: u64) -> Vec<u8> {
    let body = pair.world.random_bytes(32 * MIB);
    pair.seed_peer(&[("film", &body)]);
    let started = Instant::now();
    pair.run(&["fetch", "--priority", "10", "--limit", "5MiB/s"], "film");
    let progress = pair.wait_for_progress("film", |now| {
        now["percentage_complete"].as_u64() >= Some(percent)
    });
    let received = pair.counter("received_bytes");
    // The limiter's burst is less than 1 MiB. A busy machine can only make the transfer slower.
    let min_s = received.saturating_sub(MIB) as f64 / (5 * MIB) as f64;
    assert!(
        started.elapsed().as_secs_f64() >= min_s,
        "{received} bytes in {:?}",
        started.elapsed()
    );
    let speed = progress["speed_bytes_per_sec"]
        .as_u64()
        .expect("the value is a number");
    assert!(
        speed > 0 && progress["eta_seconds"].is_u64() && progress["is_complete"] == false,
        "{progress}"
    );
    assert!(
        progress["speed_human"]
            .as_str()
            .is_some_and(|speed| speed.ends_with("B/s")),
        "{progress}"
    );
    assert!(pair.counter("rounds") > 0, "no filter was sent");
    body
}

/// Waits until no more data arrives, and returns the number of bytes received.
fn wait_until_idle(pair: &Pair) -> u64 {
    pair.world.wait_until_idle();
    let received = pair.counter("received_bytes");
    assert!(received < 32 * MIB, "the whole file has already arrived");
    received
}

/// "Example 2: Pause and Resume", "Pause download at 50% progress", "Verify no slices arrive while
/// paused"
///
/// ```text
/// | Control (pause/resume) | ❌ Not specified | ✅ Added | Enhancement |
/// | Pause/resume | ❌ | ❌ | ✅ Added |
/// ```
#[test]
fn no_slices_arrive_while_a_focused_sync_is_paused() {
    let Some(pair) = Pair::new() else { return };
    let body = start_fetch(&pair, 50);
    // pause_file_sync()
    assert_eq!(pair.run(&["pause"], "film")["files"], 1);
    wait_until_idle(&pair);
    assert_eq!(pair.progress("film")["state"], "paused");
    // resume_file_sync()
    assert_eq!(pair.run(&["resume"], "film")["files"], 1);
    pair.wait_until_complete("film", &body);
    assert!(
        pair.counter("received_bytes") < 34 * MIB,
        "slices were sent twice"
    );
    pair.finish();
}

/// "Example 3: Cancel Download": "Download cancelled, partial data retained for resume"
///
/// ```text
/// | Cancel functionality | ❌ Not specified | ✅ Added | Enhancement |
/// | Cancel | ❌ | ❌ | ✅ Added |
/// ```
#[test]
fn canceled_focused_sync_keeps_partial_data() {
    let Some(pair) = Pair::new() else { return };
    let body = start_fetch(&pair, 20);
    // cancel_file_sync()
    assert_eq!(pair.run(&["admin", "cancel"], "film")["files"], 1);
    let kept = wait_until_idle(&pair);
    assert_eq!(pair.progress("film")["state"], "cancelled");
    // A fetch that makes no progress fails after its TTL.
    pair.serving.run(&["pause"], TIMEOUT_S).ok();
    let second_fetch = pair.run(&["fetch", "--ttl", "1s"], "film");
    assert!(
        second_fetch["missing_bytes"].as_u64() <= Some(33 * MIB - kept),
        "{second_fetch} after {kept}"
    );
    assert_eq!(
        pair.wait_for_progress("film", |progress| progress["state"] == "failed")["reason"],
        "no progress for 1 s"
    );
    pair.serving.run(&["resume"], TIMEOUT_S).ok();
    pair.run(&["fetch", "--priority", "10"], "film");
    pair.wait_until_complete("film", &body);
    assert!(
        pair.counter("received_bytes") < 34 * MIB,
        "slices were sent twice"
    );
    pair.finish();
}

#[test]
fn read_does_not_wait_for_a_focused_sync() {
    let Some(pair) = Pair::new() else { return };
    let body = pair.world.random_bytes(32 * MIB);
    pair.seed_peer(&[("film", &body)]);
    pair.run(&["fetch", "--limit", "256KiB/s"], "film");
    assert!(eventually(
        || pair.counter("rounds") > 0 && pair.counter("received_bytes") > 4096
    ));
    let mut tail = [0; 4096];
    let film = fs::File::open(pair.world.file("film")).expect("the file opens");
    film.read_exact_at(&mut tail, 32 * MIB - 4096)
        .expect("the peer sends the end");
    assert!(body.ends_with(&tail));
    assert!(
        pair.counter("received_bytes") < 24 * MIB,
        "the read waited for earlier slices"
    );
    drop(film);
    assert!(pair.world.read("film").is_ok_and(|read| read == body));
    pair.wait_until_complete("film", &body);
    assert!(
        pair.counter("received_bytes") < 34 * MIB,
        "slices were sent twice"
    );
    pair.finish();
}

#[test]
fn the_last_percent_takes_three_round_trips() {
    let Some(pair) = Pair::new() else { return };
    let mut body = pair.world.random_bytes(scaled(96).min(1024) * MIB);
    // Use the peer. If the device measured the local server now, it would later prefer the
    // server as the faster source.
    pair.seed_peer(&[("disk", &body)]);
    // Fetch the file without opening it, or the device would fetch its next version by itself.
    pair.run(&["fetch"], "disk");
    pair.wait_for_progress("disk", |progress| progress["state"] == "done");
    pair.reconnect();
    // Change one chunk in a hundred. Also change the length, which shows which version a device
    // has.
    (0..body.len())
        .step_by(32 << 20)
        .skip(1)
        .for_each(|at| body[at] ^= 1);
    body.push(0);
    pair.seed_peer(&[("disk", &body)]);
    pair.reconnect();
    let transferred_bytes = || {
        let [to_receiver, to_serving] = [&pair.serving, &pair.world.device]
            .map(|device| pair.peer(device)["sent_bytes"].as_u64());
        to_receiver
            .zip(to_serving)
            .map(|(one, other)| one + other + pair.world.proxy.bytes_to_devices())
            .expect("both count")
    };
    let before = [
        transferred_bytes(),
        pair.counter("requests"),
        pair.counter("received_bytes"),
    ];
    pair.run(&["fetch"], "disk");
    // "priority INTEGER NOT NULL DEFAULT 1"
    assert_eq!(pair.wait_until_complete("disk", &body)["priority"], 1);
    let [wire, requests] = [
        transferred_bytes() - before[0],
        pair.counter("requests") - before[1],
    ];
    let missing = missing_bytes(&body);
    println!(
        "{wire} bytes and {requests} requests for {missing} missing of {}",
        body.len()
    );
    assert!(pair.counter("received_bytes") - before[2] >= missing && pair.counter("rounds") > 0);
    assert!(wire * 10 <= missing * 12 && requests <= 3);
    pair.finish();
}

/// Returns the total size of the chunks of `body` that contain an edit: one flipped byte every
/// 32 MiB, and the byte appended at the end.
fn missing_bytes(body: &[u8]) -> u64 {
    let mut end = 0;
    let mut missing = 0;
    while end < body.len() {
        let start = end;
        end += larder_core::chunker::first_chunk_len(&body[start..]);
        let is_changed = end == body.len() || start.max(1).next_multiple_of(32 << 20) < end;
        missing += if is_changed { (end - start) as u64 } else { 0 };
    }
    missing
}
