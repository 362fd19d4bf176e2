//! A server and devices, each in a namespace of its own, in one network.

use super::{LIMIT_S, await_peers, from_server, moved};
use crate::support::namespace::Namespace;
use crate::support::server::{Place, Server};
use crate::support::world::MIB;
use crate::support::{is_scaled_up, lacking, scaled, skip};
use larder_testkit::Random;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::net::SocketAddr;
use std::ops::Range;
use std::time::Instant;

/// The size of the film from which speeds are judged, in MiB. A shorter one shows only who sends what.
const JUDGED_MIB: u64 = 1024;
/// The part of the film with which the slow server is measured.
const SAMPLE_BYTES: u64 = 8 << 20;

struct Office {
    server: Option<Server>,
    home: Place,
    address: SocketAddr,
    /// The namespaces that no device has yet.
    desks: Vec<Namespace>,
    film_bytes: u64,
    film_hash: blake3::Hash,
}

impl Office {
    /// Starts a server with a film. Its address begins with `network`.
    fn new(network: &str, film_mib: u64) -> Option<Self> {
        let why = lacking(true, &["ip", "nsenter"]);
        let Some(mut desks) = why.is_none().then(|| Namespace::on_one_link(network, 7)).flatten() else {
            skip(&why.unwrap_or_else(|| "this user cannot create namespaces".to_owned()));
            return None;
        };
        let home = Place::new().mounted(550).in_namespace(desks.remove(0));
        let server = home.start();
        let mut film = File::create(home.mount().join("film")).expect("the file is created");
        let mut random = Random::seeded();
        let mut hasher = blake3::Hasher::new();
        let mut part = random.bytes(MIB);
        for _ in 0..film_mib {
            blake3::Hasher::new().update(&random.bytes(16)).finalize_xof().fill(&mut part);
            hasher.update(&part);
            film.write_all(&part).expect("the film is written");
        }
        film.sync_all().expect("the film is stored");
        let address = server.address();
        let film_hash = hasher.finalize();
        Some(Self { server: Some(server), home, address, desks, film_bytes: film_mib << 20, film_hash })
    }

    /// Starts a device that knows the name of the film.
    fn device(&mut self, arguments: &[&str]) -> (Server, Place) {
        let desk = self.desks.pop().expect("there are enough namespaces");
        let place =
            Place::new().mounted(550).with(arguments).with(&["--cache-size", "8GiB"]).in_namespace(desk);
        place.log_in(self.address);
        let running = self.mount(&place);
        assert_eq!(fs::read_dir(place.mount()).expect("the folder is listed").count(), 1);
        (running, place)
    }

    fn mount(&self, place: &Place) -> Server {
        place.mount_home(self.address).unwrap_or_else(|why| panic!("{why}\n{}", place.log()))
    }

    /// Reads the film, and returns the speed in MiB/s.
    fn read_all(&self, device: &Place) -> f64 {
        let began = Instant::now();
        read(device, 0..self.film_bytes);
        let speed = self.film_bytes as f64 / MIB as f64 / began.elapsed().as_secs_f64();
        let film = File::open(device.mount().join("film")).expect("the film opens");
        assert_eq!(blake3::Hasher::new().update_reader(film).expect("it is read").finalize(), self.film_hash);
        speed
    }

    /// Returns the speed of the server in MiB/s, with what is read ahead. No other device may be running.
    fn sample_server(&mut self) -> f64 {
        let (running, alone) = self.device(&[]);
        let began = Instant::now();
        read(&alone, 0..SAMPLE_BYTES);
        let speed = from_server(&alone) as f64 / MIB as f64 / began.elapsed().as_secs_f64();
        running.stop();
        speed
    }
}

fn read(device: &Place, part: Range<u64>) {
    let mut film = File::open(device.mount().join("film")).expect("the film opens");
    film.seek(SeekFrom::Start(part.start)).expect("the film has this part");
    let mut part = io::BufReader::with_capacity(MIB, film.take(part.end - part.start));
    io::copy(&mut part, &mut io::sink()).unwrap_or_else(|e| panic!("{e}\n{}", device.log()));
}

#[test]
fn two_peers_with_a_half_each_replace_a_slow_server() {
    let film_mib = scaled(64).min(1024);
    let Some(mut office) = Office::new("10.9.0.", film_mib) else { return };
    let whole = office.film_bytes;
    let is_measured = is_scaled_up();
    let of_server = is_measured.then(|| office.device(&["--peers", "false"])).map(|(running, alone)| {
        let speed = office.read_all(&alone);
        running.stop();
        speed
    });
    let halves = [0..whole / 2, whole / 2..whole].map(|half| {
        let device = office.device(&[]);
        read(&device.1, half);
        device
    });
    office.home.run(&["limit", "--down", "1MiB/s"], LIMIT_S).ok();
    let (running, third) = office.device(&[]);
    await_peers(&third, 2);
    let of_halves = office.read_all(&third);
    let shares = moved(&third, "received_bytes");
    let text = third.run(&["status"], LIMIT_S).ok().stdout;
    println!("{text}{of_halves:.0} MiB/s from two peers with a half each");
    assert!(shares.iter().all(|share| *share as u64 > whole / 4), "{shares:?}");
    assert!((from_server(&third) as u64) < whole / 8, "{text}");
    assert!(text.contains(" from peers") && text.matches(" at 10.9.0.").count() == 2, "{text}");
    let _places = halves.map(|(running, place)| (running.stop(), place));
    if let Some(of_server) = of_server {
        let (last, fourth) = office.device(&[]);
        await_peers(&fourth, 1);
        let of_peer = office.read_all(&fourth);
        last.stop();
        running.stop();
        let of_line = office.sample_server();
        println!("{:.2} x one peer with all of it, at {of_peer:.0} MiB/s", of_halves / of_peer);
        println!("{:.2} x the server without a limit or TLS, at {of_server:.0} MiB/s", of_halves / of_server);
        println!("{:.0} x the server with its limit, at {of_line:.2} MiB/s", of_halves / of_line);
        assert!(film_mib < JUDGED_MIB || (of_halves >= 0.7 * of_peer && of_halves >= 20.0 * of_line));
    } else {
        running.stop();
    }
    office.server.take().map(Server::stop);
}

#[test]
fn peers_meet_again_over_ipv6_while_the_server_is_off() {
    let Some(mut office) = Office::new("2001:db8:9::", 40) else { return };
    let (giving, giver) = office.device(&[]);
    let (reading, reader) = office.device(&[]);
    office.read_all(&giver);
    [&giver, &reader].into_iter().for_each(|device| await_peers(device, 1));
    reading.stop();
    // The server sends a list without the reader among those that are connected.
    let (other, _place) = office.device(&[]);
    await_peers(&giver, 2);
    other.stop();
    office.server.take().map(Server::stop);
    giving.stop();
    let running = [&giver, &reader].map(|device| office.mount(device));
    office.read_all(&reader);
    assert_eq!(from_server(&reader), 0);
    assert!(moved(&reader, "received_bytes")[0] as u64 >= office.film_bytes);
    running.into_iter().for_each(|device| _ = device.stop());
}
