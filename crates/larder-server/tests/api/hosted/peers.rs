//! Tests which devices the server reports to each other as peers.

use super::{HOME, with_address};
use crate::support::World;
use larder_core::{ChunkId, ProjectNumber};
use larder_device_proto::{
    ChunkReply, MAX_PEERS, WireHostState, WireListener, WirePeer, WirePeerAnnouncement,
};
use larder_services::{Caller, HostConnection, ProjectChange};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Connects a device from the address `source_address`. The device listens on the address
/// `listen_address`, and reports the peers in `remembered_peers` as remembered from earlier
/// connections.
fn connect(
    world: &World,
    device: &Caller,
    [source_address, listen_address]: [&str; 2],
    remembered_peers: &[WirePeer],
) -> HostConnection {
    let (connection, _) = world
        .services
        .hosts()
        .connect_cache(&with_address(device, source_address), HOME)
        .expect("it connects");
    let addresses = vec![listen_address.parse().expect("the address is valid")];
    let listener = Some(WireListener {
        addresses,
        fingerprint: fingerprint(listen_address),
        publishes: false,
    });
    let neighborhood = Some(WirePeerAnnouncement {
        listener,
        known: remembered_peers.to_vec(),
    });
    connection.set_state(WireHostState {
        neighborhood,
        ..WireHostState::default()
    });
    connection
}

fn fingerprint(text: &str) -> String {
    ChunkId::from_body(text.as_bytes()).to_string()
}

fn peers(world: &World, connection: &HostConnection) -> Vec<WirePeer> {
    let reader = |id: &str| world.services.access().device_with_read_access(id, HOME);
    let list = world
        .services
        .hosts()
        .caches()
        .introduce(connection.cache().expect("it shares its cache"), &reader);
    list.expect("the device has access")
        .expect("the device has described itself")
}

#[test]
fn only_devices_on_the_same_network_are_introduced() {
    let world = World::new();
    let [one, two, far, liar] = [(); 4].map(|()| super::register_device(&world).1);
    let one = connect(&world, &one, ["2001:db8:1::1", "[2001:db8:1::1]:1"], &[]);
    let two = connect(&world, &two, ["2001:db8:1::2", "10.0.0.2:1"], &[]);
    let far = connect(&world, &far, ["2001:db8:2::1", "10.0.0.3:1"], &[]);
    let [ones_peer, twos_peer] = [&one, &two].map(|own| peers(&world, own).remove(0));
    assert_eq!(
        [&ones_peer.device, &twos_peer.device],
        [two.device(), one.device()]
    );
    assert!(ones_peer.listener.is_some() && twos_peer.listener.is_some());
    assert_eq!(
        [&ones_peer.pass, &ones_peer.shows],
        [&twos_peer.shows, &twos_peer.pass]
    );
    assert_ne!(ones_peer.pass, ones_peer.shows);
    assert!(peers(&world, &far).is_empty());

    let _liar = connect(&world, &liar, ["2001:db8:1::3", "[2001:db8:9::1]:1"], &[]);
    let liar_peer = peers(&world, &one).remove(0);
    assert_eq!(
        liar_peer.listener, None,
        "it advertises an address on another network"
    );
    assert_ne!(
        liar_peer.pass, ones_peer.pass,
        "it could reuse that peer token with the other peer"
    );
}

#[test]
fn other_members_are_peers_only_while_the_project_allows_it() {
    let world = World::new();
    let token = world.device("vic");
    let viewer = world
        .services
        .callers()
        .token_caller(token.trim_start_matches("Bearer "));
    let viewer = with_address(
        &viewer.expect("it is readable").expect("the token is known"),
        "10.0.0.2",
    );
    let laptop = connect(
        &world,
        &super::register_device(&world).1,
        ["10.0.0.1", "10.0.0.1:1"],
        &[],
    );
    let spy = connect(&world, &viewer, ["10.0.0.2", "10.0.0.2:1"], &[]);
    let allow = |caller: &Caller, is_allowed| {
        let home = world
            .services
            .projects()
            .info(caller, "home")
            .expect("the project exists")
            .project;
        let change = ProjectChange {
            member_peers: Some(is_allowed),
            ..ProjectChange::default()
        };
        world
            .services
            .projects()
            .change(caller, &home, change)
            .is_ok()
    };
    let are_peers = || {
        let is_reachable =
            world
                .services
                .hosts()
                .caches()
                .is_reachable(HOME, laptop.device(), &viewer);
        [
            !peers(&world, &laptop).is_empty(),
            !peers(&world, &spy).is_empty(),
            is_reachable,
        ]
    };
    assert!(!allow(&viewer, true));
    assert_eq!(are_peers(), [false; 3]);
    for is_allowed in [true, false] {
        assert!(allow(&Caller::operator("ann"), is_allowed));
        assert_eq!(are_peers(), [is_allowed; 3]);
    }
}

#[test]
fn a_remembered_peer_stays_only_if_it_has_access() {
    let world = World::new();
    let [one, two] = [(); 2].map(|()| super::register_device(&world).1);
    let addresses = ["10.0.0.1", "10.0.0.1:1"];
    let first = connect(&world, &one, addresses, &[]);
    let other = connect(&world, &two, ["10.0.0.2", "10.0.0.2:1"], &[]);
    let remembered_peers = peers(&world, &first);
    drop((first, other));
    let removed = WirePeer {
        device: "0".repeat(16),
        ..remembered_peers[0].clone()
    };
    let second = connect(
        &world,
        &one,
        addresses,
        &[removed, remembered_peers[0].clone()],
    );
    assert!(peers(&world, &second) == remembered_peers);
    let id = second.device();
    let private = world
        .services
        .projects()
        .private_project("vic")
        .expect("the records are read");
    let elsewhere = private.expect("every user has one").number;
    assert_eq!(
        world
            .services
            .access()
            .device_with_read_access(id, elsewhere)
            .expect("the records are read"),
        None
    );
}

#[test]
fn rotating_certificates_does_not_evict_other_peers() {
    let world = World::new();
    let [own, honest, hostile] = [(); 3].map(|()| super::register_device(&world).1);
    let own = connect(&world, &own, ["10.0.0.1", "10.0.0.1:1"], &[]);
    let honest = connect(&world, &honest, ["10.0.0.2", "10.0.0.2:1"], &[]);
    let mut list = peers(&world, &own);
    let remembered = list[0].clone();
    drop(honest);
    for port in 1..=MAX_PEERS {
        let listen_address = format!("10.0.0.3:{port}");
        let _hostile = connect(&world, &hostile, ["10.0.0.3", &listen_address], &[]);
        list = peers(&world, &own);
        assert_eq!(
            list[0].listener.as_ref().map(|at| &at.fingerprint),
            Some(&fingerprint(&listen_address))
        );
    }
    assert!(list.contains(&remembered));
    assert_eq!(list.len(), 5);
}

/// Returns the state of a cache whose Bloom filter matches every chunk.
fn state_claiming_all_chunks() -> WireHostState {
    let mut state = WireHostState::default();
    state.set_bloom_filter(&[255; 16 + 64]);
    state
}

/// Shares a cache that claims to have every chunk and responds to each request with `body`. Returns
/// a counter of the requests.
fn share_cache(
    world: &World,
    device: &Caller,
    project: ProjectNumber,
    body: &'static [u8],
) -> Arc<AtomicUsize> {
    let (connection, mut calls) = world
        .services
        .hosts()
        .connect_cache(device, project)
        .expect("it connects");
    connection.set_state(state_claiming_all_chunks());
    let count = Arc::<AtomicUsize>::default();
    let counted = count.clone();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .expect("the runtime starts");
        while let Some(call) = calls.blocking_recv() {
            counted.fetch_add(usize::from(!call.ids.is_empty()), Ordering::Relaxed);
            let reply = ChunkReply {
                number: call.number,
                index: 0,
                is_compressed: false,
                body: body.into(),
            };
            connection
                .receive(reply, runtime.block_on(connection.acquire_slot()))
                .expect("it was requested");
        }
    });
    count
}

fn is_healed(world: &World) -> bool {
    let id = ChunkId::from_body(b"lost");
    world.services.drives().heal(HOME, &id);
    world
        .services
        .home()
        .chunks()
        .get(&id)
        .is_ok_and(|body| body == b"lost"[..])
}

#[test]
fn heals_only_with_correct_bytes_from_the_same_project() {
    let world = World::new();
    let [foreign, liar, honest] = [(); 3].map(|()| super::register_device(&world).1);
    let foreign = share_cache(&world, &foreign, ProjectNumber(HOME.0 + 1), b"lost");
    let [older, newer] = [(); 2].map(|()| share_cache(&world, &liar, HOME, b"lies"));
    assert!(!is_healed(&world) && !is_healed(&world));
    let calls = [foreign, older, newer].map(|calls| calls.load(Ordering::Relaxed));
    assert_eq!(
        calls,
        [0, 0, 1],
        "a lying device is asked only once across all of its connections"
    );
    // The newer cache of this device lacks the chunk.
    share_cache(&world, &honest, HOME, b"lost");
    share_cache(&world, &honest, HOME, b"");
    assert!(is_healed(&world));
}

#[test]
fn unresponsive_device_does_not_block_healing() {
    let world = World::new();
    let [honest, hostile] = [(); 2].map(|()| super::register_device(&world).1);
    share_cache(&world, &honest, HOME, b"lost");
    let waits = Arc::<AtomicUsize>::default();
    for _ in 0..16 {
        let (connection, mut calls) = world
            .services
            .hosts()
            .connect_cache(&hostile, HOME)
            .expect("it connects");
        connection.set_state(state_claiming_all_chunks());
        let clock = world.clock.clone();
        let waits = waits.clone();
        std::thread::spawn(move || {
            let _open = connection;
            while calls
                .blocking_recv()
                .is_some_and(|call| !call.ids.is_empty())
            {
                waits.fetch_add(1, Ordering::Relaxed);
                clock.advance(2_000_000_000);
            }
        });
    }
    assert!(is_healed(&world));
    assert_eq!(waits.load(Ordering::Relaxed), 1);
}
