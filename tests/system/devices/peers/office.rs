//! Tests a server and devices on one network, each in its own network namespace.

use super::{TIMEOUT_SECS, peer_bytes, server_bytes, wait_for_peers};
use crate::support::namespace::Namespace;
use crate::support::server::{Server, TestEnv};
use crate::support::world::MIB;
use crate::support::{eventually, is_scaled_up, missing_requirement, scaled, skip};
use larder_testkit::Random;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::net::SocketAddr;
use std::ops::Range;
use std::time::Instant;

/// Minimum video size for asserting on speeds, in MiB. With a smaller video, the test checks only
/// where the data came from.
const MIN_BENCHMARK_MIB: u64 = 1024;
/// How much of the video is read to measure the rate-limited server.
const SAMPLE_BYTES: u64 = 8 << 20;

struct Office {
    server: Option<Server>,
    server_env: TestEnv,
    address: SocketAddr,
    /// Namespaces that are not assigned to a device yet.
    namespaces: Vec<Namespace>,
    video_bytes: u64,
    video_hash: blake3::Hash,
}

impl Office {
    /// Starts a server that has a video. The server's address starts with `network`.
    fn new(network: &str, video_mib: u64) -> Option<Self> {
        let reason = missing_requirement(true, &["ip", "nsenter"]);
        let Some(mut namespaces) = reason
            .is_none()
            .then(|| Namespace::bridged(network, 7))
            .flatten()
        else {
            skip(&reason.unwrap_or_else(|| "this user cannot create namespaces".to_owned()));
            return None;
        };
        let server_env = TestEnv::new()
            .with_mount(550)
            .in_namespace(namespaces.remove(0));
        let server = server_env.start();
        let mut video =
            File::create(server_env.project_root().join("film")).expect("the file is created");
        let mut random = Random::seeded();
        let mut hasher = blake3::Hasher::new();
        let mut buffer = random.bytes(MIB);
        for _ in 0..video_mib {
            blake3::Hasher::new()
                .update(&random.bytes(16))
                .finalize_xof()
                .fill(&mut buffer);
            hasher.update(&buffer);
            video.write_all(&buffer).expect("the video is written");
        }
        video.sync_all().expect("the video is stored");
        let address = server.address();
        let video_hash = hasher.finalize();
        Some(Self {
            server: Some(server),
            server_env,
            address,
            namespaces,
            video_bytes: video_mib << 20,
            video_hash,
        })
    }

    /// Starts a device, and lists the folder with the video.
    fn device(&mut self, arguments: &[&str]) -> (Server, TestEnv) {
        let namespace = self.namespaces.pop().expect("there are enough namespaces");
        let env = TestEnv::new()
            .with_mount(550)
            .with_args(arguments)
            .with_args(&["--cache-size", "8GiB"])
            .in_namespace(namespace);
        env.log_in(self.address);
        let running = self.mount(&env);
        assert_eq!(
            fs::read_dir(env.mount_point())
                .expect("the folder is listed")
                .count(),
            1
        );
        (running, env)
    }

    fn mount(&self, env: &TestEnv) -> Server {
        env.mount_home(self.address)
            .unwrap_or_else(|reason| panic!("{reason}\n{}", env.log()))
    }

    /// Reads the video, and returns the speed in MiB/s.
    fn read_all(&self, device: &TestEnv) -> f64 {
        let started = Instant::now();
        read(device, 0..self.video_bytes);
        let speed = self.video_bytes as f64 / MIB as f64 / started.elapsed().as_secs_f64();
        let video = File::open(device.mount_point().join("film")).expect("the video opens");
        assert_eq!(
            blake3::Hasher::new()
                .update_reader(video)
                .expect("the chunk is readable")
                .finalize(),
            self.video_hash
        );
        speed
    }

    /// Returns the server's speed in MiB/s, including read-ahead. No other device may be running.
    fn sample_server(&mut self) -> f64 {
        let (running, lone_device) = self.device(&[]);
        let started = Instant::now();
        read(&lone_device, 0..SAMPLE_BYTES);
        let speed =
            server_bytes(&lone_device) as f64 / MIB as f64 / started.elapsed().as_secs_f64();
        running.stop();
        speed
    }
}

fn read(device: &TestEnv, part: Range<u64>) {
    let mut video = File::open(device.mount_point().join("film")).expect("the video opens");
    video
        .seek(SeekFrom::Start(part.start))
        .expect("the seek succeeds");
    let mut part = io::BufReader::with_capacity(MIB, video.take(part.end - part.start));
    io::copy(&mut part, &mut io::sink()).unwrap_or_else(|e| panic!("{e}\n{}", device.log()));
}

/// Waits until a device has Bloom filters that cover the video up to each offset in `ends`. A
/// device requests filters only while it fetches, so this reads backward from each offset until the
/// server is not needed.
#[track_caller]
fn wait_for_filters(device: &TestEnv, mut ends: [u64; 2]) {
    let is_served_by_peers = eventually(|| {
        let before = server_bytes(device);
        for end in &mut ends {
            *end = end
                .checked_sub(MIB as u64)
                .expect("the peers advertise the video");
            read(device, *end..*end + 1);
        }
        server_bytes(device) == before
    });
    assert!(is_served_by_peers, "{}", device.log());
}

#[test]
fn two_peers_with_half_a_file_each_outrun_a_slow_server() {
    let video_mib = scaled(64).min(1024);
    let Some(mut office) = Office::new("10.9.0.", video_mib) else {
        return;
    };
    let total_bytes = office.video_bytes;
    let is_measured = is_scaled_up();
    let server_speed = is_measured
        .then(|| office.device(&["--peers", "false"]))
        .map(|(running, lone_device)| {
            let speed = office.read_all(&lone_device);
            running.stop();
            speed
        });
    let halves = [0..total_bytes / 2, total_bytes / 2..total_bytes].map(|half| {
        let device = office.device(&[]);
        read(&device.1, half);
        device
    });
    office
        .server_env
        .run(&["limit", "--down", "1MiB/s"], TIMEOUT_SECS)
        .ok();
    let (running, third) = office.device(&[]);
    wait_for_peers(&third, 2);
    wait_for_filters(&third, [total_bytes / 2, total_bytes]);
    let server_bytes_before = server_bytes(&third);
    let two_peer_speed = office.read_all(&third);
    let shares = peer_bytes(&third, "received_bytes");
    let text = third.run(&["status"], TIMEOUT_SECS).ok().stdout;
    println!("{text}{two_peer_speed:.0} MiB/s from two peers with a half each");
    assert!(
        shares.iter().all(|share| *share as u64 > total_bytes / 4),
        "{shares:?}"
    );
    assert!(
        ((server_bytes(&third) - server_bytes_before) as u64) < total_bytes / 8,
        "{text}"
    );
    assert!(
        text.contains(" from peers") && text.matches(" at 10.9.0.").count() == 2,
        "{text}"
    );
    let _envs = halves.map(|(running, env)| (running.stop(), env));
    if let Some(server_speed) = server_speed {
        let (last, fourth) = office.device(&[]);
        wait_for_peers(&fourth, 1);
        let one_peer_speed = office.read_all(&fourth);
        last.stop();
        running.stop();
        let limited_speed = office.sample_server();
        println!(
            "{:.2} x one peer with all of it, at {one_peer_speed:.0} MiB/s",
            two_peer_speed / one_peer_speed
        );
        println!(
            "{:.2} x the server without a limit or TLS, at {server_speed:.0} MiB/s",
            two_peer_speed / server_speed
        );
        println!(
            "{:.0} x the server with its limit, at {limited_speed:.2} MiB/s",
            two_peer_speed / limited_speed
        );
        assert!(
            video_mib < MIN_BENCHMARK_MIB
                || (two_peer_speed >= 0.7 * one_peer_speed
                    && two_peer_speed >= 20.0 * limited_speed)
        );
    } else {
        running.stop();
    }
    office.server.take().map(Server::stop);
}

#[test]
fn peers_reconnect_over_ipv6_while_the_server_is_down() {
    let Some(mut office) = Office::new("2001:db8:9::", 40) else {
        return;
    };
    let (seeding, seeder) = office.device(&[]);
    let (reading, reader) = office.device(&[]);
    office.read_all(&seeder);
    [&seeder, &reader]
        .into_iter()
        .for_each(|device| wait_for_peers(device, 1));
    reading.stop();
    // Make the server send a peer list in which the reader is not connected.
    let (other, _env) = office.device(&[]);
    wait_for_peers(&seeder, 2);
    other.stop();
    office.server.take().map(Server::stop);
    seeding.stop();
    let running = [&seeder, &reader].map(|device| office.mount(device));
    office.read_all(&reader);
    assert_eq!(server_bytes(&reader), 0);
    assert!(peer_bytes(&reader, "received_bytes")[0] as u64 >= office.video_bytes);
    running.into_iter().for_each(|device| _ = device.stop());
}
