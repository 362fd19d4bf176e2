//! Whom the server introduces to whom.

use super::{HOME, at};
use crate::support::World;
use larder_protocol::{WireHolderState, WireListener, WireNeighbourhood, WirePeer};
use larder_team::{Caller, HolderConnection};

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
    larder_core::ChunkId::from_body(text.as_bytes()).to_string()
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
    let elsewhere = larder_core::ProjectNumber(HOME.0 + 1);
    assert_eq!(world.team.access().reading_device(id, elsewhere).expect("the records are read"), None);
}
