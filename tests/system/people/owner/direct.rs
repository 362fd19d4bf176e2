//! Tests that members on the owner's network fetch published files directly from the owner's
//! machine. The server only tells them its address.

use crate::people::revoked::device_client;
use crate::people::team::add_user;
use crate::support::eventually;
use crate::support::http::{JSON, TestResponse};
use crate::support::proxy::Proxy;
use crate::support::server::TestEnv;
use crate::support::world::run_folders;
use larder_testkit::Random;
use serde_json::json;
use std::fs;

/// Size of the published file, large enough to need many chunk requests.
const VIDEO_BYTES: usize = 32 << 20;
/// Time limit of a command, in seconds.
const TIMEOUT_SECS: u64 = 120;

#[test]
fn members_on_the_same_network_read_directly_from_the_owner() {
    let home = TestEnv::new();
    let server = home.start();
    home.run(
        &["project", "change", "home", "--member-peers", "true"],
        TIMEOUT_SECS,
    )
    .ok();
    let proxy = Proxy::start(server.address());
    let owner = TestEnv::new();
    owner.log_in(proxy.address());
    let folder = owner.path("footage");
    fs::create_dir(&folder).expect("the folder is created");
    let video = Random::seeded().bytes(VIDEO_BYTES);
    fs::write(folder.join("film"), &video).expect("the file is written");
    // The server keeps nothing, so that each download needs the owner.
    owner
        .run(
            &[
                "publish",
                "--keep-at-server=never",
                &folder.display().to_string(),
                "home/shared",
            ],
            TIMEOUT_SECS,
        )
        .ok();
    let _publisher = run_folders(&mut owner.command(&["--direct-port", "0"]));
    let (member_clock, member) = TestEnv::new().with_clock();
    member.log_in_as(server.address(), ["ben", &add_user(&home, "ben")]);

    let request = json!({ "file_path": "shared/film", "request_mode": "delta" }).to_string();
    let offers_direct = || {
        let mut device = device_client(&member, server.address());
        let response = device.send(
            "POST",
            "/api/projects/home/files/download",
            &[JSON],
            request.as_bytes(),
        );
        let requested = response.ok().filter(TestResponse::is_success);
        requested.is_some_and(|response| response.json()["transfer_info"]["protocol"] == "http")
    };
    assert!(
        eventually(offers_direct),
        "the server does not know where the owner's machine is"
    );
    let download = |name: &str| {
        let target = member.path(name).display().to_string();
        let url = format!("http://{}", server.address());
        member.run(
            &["copy", "home/shared/film", &target, "--server", &url],
            TIMEOUT_SECS,
        )
    };

    let sent_before = proxy.bytes_to_server();
    // A download turns to the server if the owner's machine seems to stall for 2 s.
    member_clock.slow_motion(|| download("copy")).ok();
    assert!(
        fs::read(member.path("copy")).expect("the file is read") == video,
        "the content differs"
    );
    let relayed_bytes = proxy.bytes_to_server() - sent_before;
    assert!(
        relayed_bytes < video.len() as u64 / 20,
        "{relayed_bytes} bytes went through the server"
    );

    server.client().ok("DELETE", "/api/users/ben", &[], b"");
    let rejected = download("later");
    assert!(
        rejected.code() > 0 && !member.path("later").exists(),
        "{rejected}"
    );
    server.stop();
    home.assert_no_panic();
}

#[test]
fn a_server_that_keeps_everything_also_gets_what_peers_read() {
    let home = TestEnv::new();
    let server = home.start();
    let [owner, reader] = [(); 2].map(|()| TestEnv::new());
    for device in [&owner, &reader] {
        device.log_in(server.address());
    }
    let folder = owner.path("footage");
    fs::create_dir(&folder).expect("the folder is created");
    let video = Random::seeded().bytes(VIDEO_BYTES / 8);
    fs::write(folder.join("film"), &video).expect("the file is written");
    let folder = folder.display().to_string();
    let publish = ["publish", "--keep-at-server=always", &folder, "home/shared"];
    owner.run(&publish, TIMEOUT_SECS).ok();
    let publisher = run_folders(&mut owner.command(&["--direct-port", "0"]));

    let request = json!({ "file_path": "shared/film", "request_mode": "delta" }).to_string();
    assert!(eventually(|| {
        let path = "/api/projects/home/files/download";
        let mut device = device_client(&reader, server.address());
        let response = device.send("POST", path, &[JSON], request.as_bytes());
        let response = response.ok().filter(TestResponse::is_success);
        response.is_some_and(|response| response.json()["transfer_info"]["protocol"] == "http")
    }));
    let copy = reader.path("film").display().to_string();
    let url = format!("http://{}", server.address());
    reader
        .run(
            &["copy", "home/shared/film", &copy, "--server", &url],
            TIMEOUT_SECS,
        )
        .ok();
    drop(publisher);

    assert!(
        server
            .client()
            .ok("GET", "/dav/home/shared/film", &[], b"")
            .body
            == video
    );
}
