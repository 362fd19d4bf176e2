//! Simulates one reader with a chosen set of peers, and up to 10,000 peers with churn, loss and
//! liars.

use super::world::{CHUNK_BYTES, CHUNKS, Flaw, Kind, MS, Peer, World};
use larder_policy::Tick;
use larder_policy::peers::{PartOutcome, SourceId, Sources, WantedChunks};
use larder_testkit::{Random, scaled};
use std::time::Duration;

const ALL: u64 = u64::MAX;
/// The time to send one chunk at 100 MiB/s.
const FAST: u64 = 5 * MS / 2;
const OFFICE_SIZE: usize = 20;

/// Simulates one reader fetching the file with the given peers nearby. The reader is peer 0.
fn read(nearby: &[(Kind, u64, u64)], server_pace: u64) -> World {
    let mut peers = vec![Peer::new(Kind::Honest, 0, FAST)];
    peers[0].start = Some(0);
    peers.extend(
        nearby
            .iter()
            .map(|(kind, has, pace)| Peer::new(*kind, *has, *pace)),
    );
    let mut world = World::new(Random::seeded(), peers, nearby.len() + 1);
    world.server_pace = server_pace;
    world.run();
    assert_eq!(world.peers[0].stored_chunks, ALL);
    world
}

#[test]
fn peers_send_in_parallel_without_waiting_for_a_slow_server() {
    let one = read(&[(Kind::Honest, ALL, FAST)], 250 * MS).peers[0].done_at;
    let both = read(&[(Kind::Honest, ALL, FAST); 2], 250 * MS).peers[0].done_at;
    assert!(both * 10 < one * 7, "{both} with two, {one} with one");
    for half in [ALL >> 32, 0x5555_5555_5555_5555] {
        let world = read(
            &[(Kind::Honest, half, FAST), (Kind::Honest, !half, FAST)],
            250 * MS,
        );
        assert_eq!(world.server_chunks, 0);
        assert!(
            world.peers[0].done_at * 7 <= one * 10,
            "{} with halves",
            world.peers[0].done_at
        );
    }
}

#[test]
fn faster_sources_send_more() {
    let world = read(
        &[(Kind::Honest, ALL, 20 * MS), (Kind::Honest, ALL, 5 * MS)],
        250 * MS,
    );
    let [slow, fast] = [1, 2].map(|at| world.peers[at].sent_chunks);
    assert!(slow > 0 && fast > 2 * slow, "{slow} and {fast}");
    let world = read(&[(Kind::Honest, ALL, 400 * MS)], FAST);
    assert!(
        world.server_chunks > 48,
        "{} from a fast server",
        world.server_chunks
    );
}

#[test]
fn discovers_a_server_that_is_faster_than_a_peer() {
    // Fetch 1 GiB with one peer that sends at 20 MiB/s.
    for (server_pace, expected) in [(FAST, 3500..4096), (250 * MS, 1..8)] {
        let mut sources = Sources::default();
        let [mut now, mut from_server] = [0; 2];
        for _ in 0..128 {
            let mut wanted = WantedChunks::new(32);
            wanted.offer(SourceId(1), &|_| true);
            while let Some(part) = sources.next_part(Tick(now), &mut wanted) {
                let is_server = part.source == SourceId::SERVER;
                for at in &part.chunks {
                    now += if is_server { server_pace } else { 5 * FAST };
                    from_server += u64::from(is_server);
                    sources.record_arrival(Tick(now), &mut wanted, &part, *at);
                }
                sources.record_outcome(Tick(now), &mut wanted, &part, PartOutcome::Complete);
            }
        }
        assert!(expected.contains(&from_server), "{from_server}");
    }
}

#[test]
fn slow_or_lying_peer_loses_its_parts() {
    for bad in [
        (Kind::Honest, ALL, 60_000 * MS),
        (Kind::Silent, 0, FAST),
        (Kind::Liar, 0, FAST),
    ] {
        let world = read(&[bad, (Kind::Honest, ALL, FAST)], 250 * MS);
        assert!(
            world.peers[0].done_at < 1500 * MS,
            "{}",
            world.peers[0].done_at
        );
        assert!(world.peers[1].sent_chunks <= 2 && world.server_chunks == 0);
    }
}

/// Requests a chunk that takes `time` to send from the only source. Returns true if it arrives
/// within an hour.
fn arrives_in(time: Duration) -> bool {
    let mut sources = Sources::default();
    let mut now = Tick(0);
    while now.since(Tick(0)) < Duration::from_secs(3600) {
        let mut wanted = WantedChunks::without_server(1);
        wanted.offer(SourceId(1), &|_| true);
        while let Some(part) = sources.next_part(now, &mut wanted) {
            let timeout = part.timeout.expect("a peer has a timeout");
            if time <= timeout {
                return true;
            }
            now = now.after(timeout);
            sources.record_outcome(now, &mut wanted, &part, PartOutcome::Abandoned);
        }
        now = now.after(Duration::from_secs(1));
    }
    false
}

#[test]
fn only_source_gets_a_timeout_of_minutes() {
    // 1 MiB at 32, 8 and 1 KiB/s.
    assert_eq!(
        [32, 128, 1024].map(Duration::from_secs).map(arrives_in),
        [true, true, false]
    );
}

/// Runs a call for 32 chunks that 60 peers offer. Only the given source responds. Returns the
/// duration of the call in seconds, and whether it received all chunks.
fn call_with_silent_peers(responder: Option<SourceId>) -> (u64, bool) {
    let mut sources = Sources::default();
    let mut wanted = WantedChunks::new(32);
    (0..60).for_each(|number| wanted.offer(SourceId(number), &|_| true));
    let mut now = Tick(0);
    while let Some(part) = sources.next_part(now, &mut wanted) {
        assert!(
            now.since(Tick(0)) < Duration::from_secs(3600),
            "the call does not terminate"
        );
        let outcome = if Some(part.source) == responder {
            part.chunks
                .iter()
                .for_each(|at| sources.record_arrival(now, &mut wanted, &part, *at));
            PartOutcome::Complete
        } else if let Some(timeout) = part.timeout {
            now = now.after(timeout);
            PartOutcome::Abandoned
        } else {
            PartOutcome::Failed
        };
        sources.record_outcome(now, &mut wanted, &part, outcome);
    }
    (
        now.since(Tick(0)).as_secs(),
        (0..32).all(|at| !wanted.is_missing(at)),
    )
}

#[test]
fn call_waits_for_at_most_two_silent_peers() {
    assert_eq!(call_with_silent_peers(Some(SourceId::SERVER)), (2, true));
}

#[test]
fn call_without_server_tries_each_peer_and_terminates() {
    for (responder, has_chunks) in [
        (Some(SourceId(5)), true),
        (Some(SourceId(59)), true),
        (None, false),
    ] {
        let ended = call_with_silent_peers(responder);
        assert!(
            ended.0 < 300 && ended.1 == has_chunks,
            "{responder:?}: {ended:?}"
        );
    }
}

/// Simulates offices in which 20% of the peers lie, 5% are silent and 5% are slow, and one chunk in
/// 50 is lost. Half of the honest peers go offline periodically. A third of them have an earlier
/// version of the file, and start with a focused sync.
///
/// Returns the guarantees that were violated.
fn simulate(count: usize, flaw: Flaw) -> Vec<&'static str> {
    let mut random = Random::seeded();
    let peers = (0..count).map(|_| {
        let mut peer = match random.below(20) {
            0..4 => return Peer::new(Kind::Liar, 0, FAST),
            4 => return Peer::new(Kind::Silent, 0, FAST),
            5 => Peer::new(Kind::Honest, 0, 2000 * MS),
            _ => Peer::new(Kind::Honest, 0, FAST + random.below(20 * MS)),
        };
        peer.start = Some(random.below(600_000 * MS));
        peer.phase = random.one_in(2).then(|| random.next() >> 1);
        peer.is_focused = random.one_in(3);
        peer.stored_chunks = if peer.is_focused { ALL >> 16 } else { 0 };
        peer
    });
    let peers: Vec<Peer> = peers.collect();
    let count_missing = |peers: &[Peer]| -> u64 {
        peers
            .iter()
            .filter(|peer| peer.start.is_some())
            .map(|peer| u64::from(peer.stored_chunks.count_zeros()))
            .sum()
    };
    let needed = count_missing(&peers);
    let mut world = World::new(random, peers, OFFICE_SIZE);
    world.flaw = flaw;
    world.loss_one_in = 50;
    world.run();
    let factor = world.moved_bytes as f64 / (needed * CHUNK_BYTES) as f64;
    let copies = world.server_chunks as f64 / (count / OFFICE_SIZE * CHUNKS) as f64;
    let left = count_missing(&world.peers);
    println!(
        "{factor:.3} × the needed bytes, {copies:.2} copies an office, {left} left, {} stuck",
        world.stuck
    );
    let guarantees = [
        ("all have the file", left == 0),
        ("at most 1.3 × the needed bytes", factor <= 1.3),
        ("the server sends an office 3 copies at most", copies <= 3.0),
        (
            "filters hide no slice for good",
            world.stuck <= count as u64 / 2000,
        ),
    ];
    guarantees
        .into_iter()
        .filter(|(_, holds)| !holds)
        .map(|(guarantee, _)| guarantee)
        .collect()
}

#[test]
fn thousands_of_peers_converge() {
    assert_eq!(
        simulate(scaled(1000).min(10_000) as usize, Flaw::None),
        [""; 0]
    );
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn simulation_detects_each_injected_bug() {
    for (flaw, guarantee) in [
        (Flaw::ConstantSalt, "filters hide no slice for good"),
        (Flaw::LiarsForgiven, "at most 1.3 × the needed bytes"),
        (Flaw::NoTimeout, "all have the file"),
        (
            Flaw::NoBloomFilters,
            "the server sends an office 3 copies at most",
        ),
    ] {
        assert!(simulate(1000, flaw).contains(&guarantee), "{guarantee}");
    }
}
