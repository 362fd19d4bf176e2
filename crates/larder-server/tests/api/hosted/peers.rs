//! Whom the server introduces to whom.

use super::{HOME, at};
use crate::support::World;
use larder_core::{ChunkId, ProjectNumber};
use larder_protocol::{ChunkReply, PEERS_MAX, WireHolderState, WireListener, WireNeighbourhood, WirePeer};
use larder_team::{Caller, HolderConnection};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Connects a device from an address. It listens at `listens`, and remembers the `known` peers.
fn connect(
    world: &World,
    device: &Caller,
    [from, listens]: [&str; 2],
    known: &[WirePeer],
) -> HolderConnection {
    let (connection, _) = world.team.holders().connect_cache(&at(device, from), HOME).expect("it connects");
    let addresses = vec![listens.parse().expect("the address is valid")];
    let listener = Some(WireListener { addresses, fingerprint: fingerprint(listens), publishes: false });
    let neighbourhood = Some(WireNeighbourhood { listener, known: known.to_vec() });
    connection.set_state(WireHolderState { neighbourhood, ..WireHolderState::default() });
    connection
}

fn fingerprint(text: &str) -> String {
    ChunkId::from_body(text.as_bytes()).to_string()
}

fn peers(world: &World, of: &HolderConnection) -> Vec<WirePeer> {
    let reader = |id: &str| world.team.access().reading_device(id, HOME);
    let list = world.team.holders().caches().introduce(of.cache().expect("it shares its cache"), &reader);
    list.expect("the device has access").expect("the device has described itself")
}

#[test]
fn only_devices_in_one_network_are_introduced() {
    let world = World::new();
    let [one, two, far, liar] = [(); 4].map(|()| super::registered(&world).1);
    let one = connect(&world, &one, ["2001:db8:1::1", "[2001:db8:1::1]:1"], &[]);
    let two = connect(&world, &two, ["2001:db8:1::2", "10.0.0.2:1"], &[]);
    let far = connect(&world, &far, ["2001:db8:2::1", "10.0.0.3:1"], &[]);
    let [of_one, of_two] = [&one, &two].map(|own| peers(&world, own).remove(0));
    assert_eq!([&of_one.device, &of_two.device], [two.device(), one.device()]);
    assert!(of_one.listener.is_some() && of_two.listener.is_some());
    assert_eq!([&of_one.pass, &of_one.shows], [&of_two.shows, &of_two.pass]);
    assert_ne!(of_one.pass, of_one.shows);
    assert!(peers(&world, &far).is_empty());

    let _liar = connect(&world, &liar, ["2001:db8:1::3", "[2001:db8:9::1]:1"], &[]);
    let of_liar = peers(&world, &one).remove(0);
    assert_eq!(of_liar.listener, None, "it names a machine elsewhere");
    assert_ne!(of_liar.pass, of_one.pass, "it could use that pass at the other peer");
}

#[test]
fn a_remembered_peer_stays_only_if_it_has_access() {
    let world = World::new();
    let [one, two] = [(); 2].map(|()| super::registered(&world).1);
    let place = ["10.0.0.1", "10.0.0.1:1"];
    let first = connect(&world, &one, place, &[]);
    let other = connect(&world, &two, ["10.0.0.2", "10.0.0.2:1"], &[]);
    let known = peers(&world, &first);
    drop((first, other));
    let removed = WirePeer { device: "0".repeat(16), ..known[0].clone() };
    let second = connect(&world, &one, place, &[removed, known[0].clone()]);
    assert!(peers(&world, &second) == known);
    let id = second.device();
    let elsewhere = ProjectNumber(HOME.0 + 1);
    assert_eq!(world.team.access().reading_device(id, elsewhere).expect("the records are read"), None);
}

#[test]
fn new_certificates_of_one_device_push_out_no_other() {
    let world = World::new();
    let [own, honest, hostile] = [(); 3].map(|()| super::registered(&world).1);
    let own = connect(&world, &own, ["10.0.0.1", "10.0.0.1:1"], &[]);
    let honest = connect(&world, &honest, ["10.0.0.2", "10.0.0.2:1"], &[]);
    let mut list = peers(&world, &own);
    let remembered = list[0].clone();
    drop(honest);
    for port in 1..=PEERS_MAX {
        let listens = format!("10.0.0.3:{port}");
        let _hostile = connect(&world, &hostile, ["10.0.0.3", &listens], &[]);
        list = peers(&world, &own);
        assert_eq!(list[0].listener.as_ref().map(|at| &at.fingerprint), Some(&fingerprint(&listens)));
    }
    assert!(list.contains(&remembered));
    assert_eq!(list.len(), 5);
}

/// Returns the state of a cache that claims all chunks.
fn claim_of_all() -> WireHolderState {
    let mut state = WireHolderState::default();
    state.set_summary(&[255; 16 + 64]);
    state
}

/// Shares a cache that claims all chunks, and answers each call with `body`. Returns the number of calls.
fn share(world: &World, device: &Caller, project: ProjectNumber, body: &'static [u8]) -> Arc<AtomicUsize> {
    let (connection, mut calls) = world.team.holders().connect_cache(device, project).expect("it connects");
    connection.set_state(claim_of_all());
    let count = Arc::<AtomicUsize>::default();
    let counted = count.clone();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("the runtime starts");
        while let Some(call) = calls.blocking_recv() {
            counted.fetch_add(usize::from(!call.ids.is_empty()), Ordering::Relaxed);
            let reply = ChunkReply { number: call.number, index: 0, body: body.into() };
            connection.receive(reply, runtime.block_on(connection.slot())).expect("it was requested");
        }
    });
    count
}

fn is_healed(world: &World) -> bool {
    let id = ChunkId::from_body(b"lost");
    world.team.drives().heal(HOME, &id);
    world.team.home().chunks().get(&id).is_ok_and(|body| body == b"lost"[..])
}

#[test]
fn only_right_bytes_from_the_same_project_heal() {
    let world = World::new();
    let [foreign, liar, honest] = [(); 3].map(|()| super::registered(&world).1);
    let foreign = share(&world, &foreign, ProjectNumber(HOME.0 + 1), b"lost");
    let [older, newer] = [(); 2].map(|()| share(&world, &liar, HOME, b"lies"));
    assert!(!is_healed(&world) && !is_healed(&world));
    let calls = [foreign, older, newer].map(|calls| calls.load(Ordering::Relaxed));
    assert_eq!(calls, [0, 0, 1], "a liar is asked once, over all of its connections");
    // The newer cache of this device lacks the chunk.
    share(&world, &honest, HOME, b"lost");
    share(&world, &honest, HOME, b"");
    assert!(is_healed(&world));
}

#[test]
fn silent_connections_of_one_device_do_not_stop_healing() {
    let world = World::new();
    let [honest, hostile] = [(); 2].map(|()| super::registered(&world).1);
    share(&world, &honest, HOME, b"lost");
    let waits = Arc::<AtomicUsize>::default();
    for _ in 0..16 {
        let (connection, mut calls) =
            world.team.holders().connect_cache(&hostile, HOME).expect("it connects");
        connection.set_state(claim_of_all());
        let clock = world.clock.clone();
        let waits = waits.clone();
        std::thread::spawn(move || {
            let _open = connection;
            while calls.blocking_recv().is_some_and(|call| !call.ids.is_empty()) {
                waits.fetch_add(1, Ordering::Relaxed);
                clock.advance(2_000_000_000);
            }
        });
    }
    assert!(is_healed(&world));
    assert_eq!(waits.load(Ordering::Relaxed), 1);
}
