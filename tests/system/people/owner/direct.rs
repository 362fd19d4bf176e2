//! Members in the network of an owner get published files from the owner's machine. The server only says
//! where that is.

use crate::people::revoked::same_device;
use crate::people::team::add_user;
use crate::support::http::{Answer, JSON};
use crate::support::proxy::Proxy;
use crate::support::server::{LineProcess, Place};
use crate::support::soon;
use larder_testkit::Random;
use serde_json::json;
use std::fs;

/// Size of the published file: many requests for chunks.
const LENGTH: usize = 32 << 20;
/// Time limit of a command, in seconds.
const LIMIT_S: u64 = 120;
/// Number of downloads of which one has to be direct. If the owner's machine pauses for 2 s, the rest of a
/// download comes through the server.
const ATTEMPTS: usize = 4;

#[test]
fn members_nearby_read_from_the_machine_of_the_owner() {
    let home = Place::new();
    let server = home.start();
    let proxy = Proxy::start(server.address());
    let owner = Place::new();
    owner.log_in(proxy.address());
    let folder = owner.path("footage");
    fs::create_dir(&folder).expect("the folder is created");
    let film = Random::seeded().bytes(LENGTH);
    fs::write(folder.join("film"), &film).expect("the file is written");
    // The server keeps nothing, so that each download needs the owner.
    let mut command = owner.command(&["publish", "--direct-port", "0", "--keep-at-server", "never"]);
    let _publisher = LineProcess::start(command.arg(&folder).arg("home/shared"));
    let member = Place::new();
    member.log_in_as(server.address(), ["ben", &add_user(&home, "ben")]);

    let request = json!({ "file_path": "shared/film", "request_mode": "delta" }).to_string();
    let is_near = || {
        let mut device = same_device(&member, server.address());
        let answer = device.send("POST", "/api/projects/home/files/download", &[JSON], request.as_bytes());
        let requested = answer.ok().filter(Answer::is_success);
        requested.is_some_and(|answer| answer.json()["transfer_info"]["protocol"] == "http")
    };
    assert!(soon(is_near), "the server does not know where the owner's machine is");
    let download = |name: &str| {
        let target = member.path(name).display().to_string();
        let url = format!("http://{}", server.address());
        member.run(&["copy", "home/shared/film", &target, "--server", &url], LIMIT_S)
    };
    let is_direct = |attempt: usize| {
        let sent_before = proxy.sent();
        let name = format!("copy {attempt}");
        download(&name).ok();
        assert!(fs::read(member.path(&name)).expect("the file is read") == film, "other content");
        let relayed_bytes = proxy.sent() - sent_before;
        println!("{relayed_bytes} bytes went through the server");
        relayed_bytes < film.len() as u64 / 20
    };
    assert!((0..ATTEMPTS).any(is_direct), "the film went through the server");

    server.client().ok("DELETE", "/api/users/ben", &[], b"");
    let refused = download("later");
    assert!(refused.code() > 0 && !member.path("later").exists(), "{refused}");
    server.stop();
    home.assert_no_panic();
}
