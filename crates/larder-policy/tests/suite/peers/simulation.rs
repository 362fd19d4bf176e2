//! One reader among chosen neighbours, and 10,000 peers with churn, loss and liars.

use super::world::{CHUNK_BYTES, CHUNKS, Flaw, Kind, MS, Peer, World};
use larder_policy::Tick;
use larder_policy::peers::{PartEnd, SourceId, Sources, WantedChunks};
use larder_testkit::{Random, scaled};
use std::time::Duration;

const ALL: u64 = u64::MAX;
/// The time for a chunk at 100 MiB/s.
const FAST: u64 = 5 * MS / 2;
const OFFICE: usize = 20;

/// Lets one reader fetch the file beside these neighbours. It is the first peer.
fn read(neighbours: &[(Kind, u64, u64)], server_pace: u64) -> World {
    let mut peers = vec![Peer::new(Kind::Honest, 0, FAST)];
    peers[0].start = Some(0);
    peers.extend(neighbours.iter().map(|(kind, has, pace)| Peer::new(*kind, *has, *pace)));
    let mut world = World::new(Random::seeded(), peers, neighbours.len() + 1);
    world.server_pace = server_pace;
    world.run();
    assert_eq!(world.peers[0].has, ALL);
    world
}

#[test]
fn neighbours_send_at_once_and_no_slow_server_is_awaited() {
    let one = read(&[(Kind::Honest, ALL, FAST)], 250 * MS).peers[0].done_at;
    let both = read(&[(Kind::Honest, ALL, FAST); 2], 250 * MS).peers[0].done_at;
    assert!(both * 10 < one * 7, "{both} with two, {one} with one");
    for half in [ALL >> 32, 0x5555_5555_5555_5555] {
        let world = read(&[(Kind::Honest, half, FAST), (Kind::Honest, !half, FAST)], 250 * MS);
        assert_eq!(world.server_chunks, 0);
        assert!(world.peers[0].done_at * 7 <= one * 10, "{} with halves", world.peers[0].done_at);
    }
}

#[test]
fn sources_send_as_much_as_their_speed_allows() {
    let world = read(&[(Kind::Honest, ALL, 20 * MS), (Kind::Honest, ALL, 5 * MS)], 250 * MS);
    let [slow, fast] = [1, 2].map(|at| world.peers[at].sent_chunks);
    assert!(slow > 0 && fast > 2 * slow, "{slow} and {fast}");
    let world = read(&[(Kind::Honest, ALL, 400 * MS)], FAST);
    assert!(world.server_chunks > 48, "{} from a fast server", world.server_chunks);
}

#[test]
fn a_server_that_is_faster_than_a_neighbour_is_found() {
    // A GiB beside a neighbour with 20 MiB/s.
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
                    sources.arrived(Tick(now), &mut wanted, &part, *at);
                }
                sources.ended(Tick(now), &mut wanted, &part, PartEnd::Answered);
            }
        }
        assert!(expected.contains(&from_server), "{from_server}");
    }
}

#[test]
fn a_slow_or_lying_neighbour_loses_its_parts() {
    for bad in [(Kind::Honest, ALL, 60_000 * MS), (Kind::Silent, 0, FAST), (Kind::Liar, 0, FAST)] {
        let world = read(&[bad, (Kind::Honest, ALL, FAST)], 250 * MS);
        assert!(world.peers[0].done_at < 1500 * MS, "{}", world.peers[0].done_at);
        assert!(world.peers[1].sent_chunks <= 2 && world.server_chunks == 0);
    }
}

/// Asks the only source for a chunk that takes this long. Returns true if it arrives within an hour.
fn arrives_in(time: Duration) -> bool {
    let mut sources = Sources::default();
    let mut now = Tick(0);
    while now.since(Tick(0)) < Duration::from_secs(3600) {
        let mut wanted = WantedChunks::without_server(1);
        wanted.offer(SourceId(1), &|_| true);
        while let Some(part) = sources.next_part(now, &mut wanted) {
            let limit = part.limit.expect("a neighbour has a time limit");
            if time <= limit {
                return true;
            }
            now = now.after(limit);
            sources.ended(now, &mut wanted, &part, PartEnd::Abandoned);
        }
        now = now.after(Duration::from_secs(1));
    }
    false
}

#[test]
fn the_only_source_gets_minutes_for_a_chunk() {
    // A MiB at 32, 8 and 1 KiB/s.
    assert_eq!([32, 128, 1024].map(Duration::from_secs).map(arrives_in), [true, true, false]);
}

/// Runs a call for 32 chunks that 60 neighbours offer. Only the source `sends` answers. Returns the seconds
/// until the call ends, and true if it has its chunks.
fn call_among_silent(sends: Option<SourceId>) -> (u64, bool) {
    let mut sources = Sources::default();
    let mut wanted = WantedChunks::new(32);
    (0..60).for_each(|number| wanted.offer(SourceId(number), &|_| true));
    let mut now = Tick(0);
    while let Some(part) = sources.next_part(now, &mut wanted) {
        assert!(now.since(Tick(0)) < Duration::from_secs(3600), "the call does not end");
        let end = if Some(part.source) == sends {
            part.chunks.iter().for_each(|at| sources.arrived(now, &mut wanted, &part, *at));
            PartEnd::Answered
        } else if let Some(limit) = part.limit {
            now = now.after(limit);
            PartEnd::Abandoned
        } else {
            PartEnd::Failed
        };
        sources.ended(now, &mut wanted, &part, end);
    }
    (now.since(Tick(0)).as_secs(), (0..32).all(|at| !wanted.is_missing(at)))
}

#[test]
fn a_call_waits_for_two_silent_neighbours_at_most() {
    assert_eq!(call_among_silent(Some(SourceId::SERVER)), (2, true));
}

#[test]
fn without_the_server_a_call_tries_each_neighbour_and_ends() {
    for (sends, has_chunks) in [(Some(SourceId(5)), true), (Some(SourceId(59)), true), (None, false)] {
        let ended = call_among_silent(sends);
        assert!(ended.0 < 300 && ended.1 == has_chunks, "{sends:?}: {ended:?}");
    }
}

/// Runs offices in which a fifth of the peers lie, a twentieth each is silent or slow, half come and go, and
/// one chunk in 50 is lost. A third have an earlier version, and order the file.
/// Returns the promises that are broken.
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
        peer.phase = random.once_in(2).then(|| random.next() >> 1);
        peer.is_focused = random.once_in(3);
        peer.has = if peer.is_focused { ALL >> 16 } else { 0 };
        peer
    });
    let peers: Vec<Peer> = peers.collect();
    let lacking = |peers: &[Peer]| -> u64 {
        peers.iter().filter(|peer| peer.start.is_some()).map(|peer| u64::from(peer.has.count_zeros())).sum()
    };
    let needed = lacking(&peers);
    let mut world = World::new(random, peers, OFFICE);
    world.flaw = flaw;
    world.loss = 50;
    world.run();
    let factor = world.moved_bytes as f64 / (needed * CHUNK_BYTES) as f64;
    let copies = world.server_chunks as f64 / (count / OFFICE * CHUNKS) as f64;
    let left = lacking(&world.peers);
    println!(
        "{factor:.3} × the needed bytes, {copies:.2} copies an office, {left} left, {} stuck",
        world.stuck
    );
    let promises = [
        ("all have the file", left == 0),
        ("at most 1.3 × the needed bytes", factor <= 1.3),
        ("the server sends an office 3 copies at most", copies <= 3.0),
        ("filters hide no slice for good", world.stuck <= count as u64 / 2000),
    ];
    promises.into_iter().filter(|(_, holds)| !holds).map(|(promise, _)| promise).collect()
}

#[test]
fn thousands_of_peers_converge() {
    assert_eq!(simulate(scaled(1000).min(10_000) as usize, Flaw::None), [""; 0]);
}

#[test]
fn the_simulation_notices_each_flaw() {
    for (flaw, promise) in [
        (Flaw::ConstantSalt, "filters hide no slice for good"),
        (Flaw::LiarsForgiven, "at most 1.3 × the needed bytes"),
        (Flaw::NoTimeLimit, "all have the file"),
        (Flaw::NoSummaries, "the server sends an office 3 copies at most"),
    ] {
        assert!(simulate(1000, flaw).contains(&promise), "{promise}");
    }
}
