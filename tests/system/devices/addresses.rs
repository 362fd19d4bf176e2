//! Tests that a device follows its drive to a new address.

use crate::support::proxy::Proxy;
use crate::support::server::{PASSWORD, TestEnv};
use crate::support::world::World;
use crate::support::{self, eventually, missing_requirement, process, skip};
use std::fs;
use std::net::SocketAddr;

const TIMEOUT_SECS: u64 = 120;

#[test]
fn logging_in_at_a_new_address_keeps_the_cache_pins_and_unsent_changes() {
    for remounts in [false, true] {
        let Some(world) = World::new() else { return };
        let film = world.random_bytes(1 << 20);
        let mut client = world.server().client();
        client.ok("PUT", "/dav/home/film", &[], &film);
        let laptop = TestEnv::new().with_mount(TIMEOUT_SECS);
        laptop.log_in(world.proxy.address());
        let mut mounted = laptop.mount_home(world.proxy.address()).expect("it mounts");

        let dir = laptop.mount_point().display().to_string();
        laptop
            .run(&["pin", &format!("{dir}/film")], TIMEOUT_SECS)
            .ok();
        fs::read(laptop.mount_point().join("film")).expect("the file is read");
        support::remote::names(&laptop.mount_point());
        world.disconnect();
        fs::write(laptop.mount_point().join("thesis"), "a day of work").expect("it is written");

        let new_address = Proxy::start(world.server().address());
        if remounts {
            mounted.stop();
            laptop.log_in(new_address.address());
            mounted = laptop.mount_home(new_address.address()).expect("it mounts");
        } else {
            laptop.log_in(new_address.address());
        }

        let is_sent = || {
            let response = client.send("GET", "/dav/home/thesis", &[], b"");
            response.is_ok_and(|response| response.text() == "a day of work")
        };
        assert!(eventually(is_sent), "{}", laptop.log());
        let rules = laptop.run(&["rules", "list", "--in", &dir], TIMEOUT_SECS);
        assert!(rules.stdout.contains("/film"), "{rules}");
        assert!(fs::read(laptop.mount_point().join("film")).is_ok_and(|read| read == film));
        assert!(new_address.bytes_to_devices() < film.len() as u64 / 4);

        let share = ["share", "add", &format!("{dir}/film")];
        let link = process::start(&mut laptop.command(&share))
            .feed(PASSWORD.as_bytes())
            .finish(TIMEOUT_SECS);
        assert!(
            link.stdout.contains(&new_address.address().to_string()),
            "{link}"
        );

        let devices = client.ok("GET", "/api/devices", &[], b"").json();
        assert_eq!(devices["items"].as_array().map(Vec::len), Some(1));
        mounted.stop();
        laptop.assert_no_panic();
        world.shut_down(Vec::new());
    }
}

#[test]
fn a_device_switches_to_an_announced_address_that_has_the_trusted_certificate() {
    if let Some(reason) = missing_requirement(true, &["fusermount3"]) {
        return skip(&reason);
    }
    let address = SocketAddr::from(([127, 0, 0, 1], support::free_port()));
    let [at_home, on_the_road] = [(); 2].map(|()| Proxy::start(address));
    let public_url = format!("https://{}", on_the_road.address());
    let env = TestEnv::new()
        .on_port(address.port())
        .with_mount(TIMEOUT_SECS)
        .with_args(&["--tls-self-signed", "--public-url", &public_url]);
    let server = env.start();
    let status = env.json(&["status"], TIMEOUT_SECS);
    let fingerprint = status["fingerprint"].as_str().expect("the server uses TLS");

    let laptop = TestEnv::new().with_mount(TIMEOUT_SECS);
    let url = format!("https://{}/", at_home.address());
    let mut login = laptop.command(&["login", &url, "--user", "admin", "--password-stdin"]);
    process::start(login.args(["--fingerprint", fingerprint]))
        .feed(PASSWORD.as_bytes())
        .finish(TIMEOUT_SECS)
        .ok();
    let mounted = laptop.mount_project(&url).expect("it mounts");

    // On another network, somebody else's server has the first address.
    let stranger_env = TestEnv::new().with_args(&["--tls-self-signed"]);
    let stranger = stranger_env.start();
    at_home.redirect(Some(stranger.address()));
    fs::write(laptop.project_root().join("note"), "sent").expect("it is written");
    support::world::push(&laptop);

    let note = fs::read(env.project_root().join("note"));
    assert_eq!(note.expect("the file has arrived"), b"sent");
    let status = laptop.json(&["status"], TIMEOUT_SECS);
    assert_eq!(status["server"]["url"], public_url);
    for process in [mounted, stranger, server] {
        process.stop();
    }
    laptop.assert_no_panic();
}

#[test]
fn a_server_remembers_where_it_listens() {
    let port = support::free_port();
    let env = TestEnv::new().on_port(port);
    env.start().stop();

    let mut command = env.command(&["up", "--no-mount"]);
    let server = support::server::LineProcess::start(&mut command);
    let address = format!("127.0.0.1:{port}");
    while !server.line(TIMEOUT_SECS).contains(&address) {}
}
