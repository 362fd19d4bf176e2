//! Tests files that stay open on a device, such as recordings.

use crate::support::server::TestEnv;
use crate::support::world::{Device, MIB, World};
use crate::support::{eventually, missing_requirement, skip};
use std::io::Write;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// Appends to a file in a process that keeps the file open until it is waited for. A descriptor in
/// this process would not do, because every child process would close it and so publish the file.
fn record(device: &Device, name: &str, bytes: &[u8]) -> Child {
    let path = device.path(name);
    let size = || path.metadata().map_or(0, |metadata| metadata.len());
    let expected_size = size() + bytes.len() as u64;
    let mut recorder = Command::new("tee")
        .arg("-a")
        .arg(&path)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .expect("tee starts");

    let input = recorder.stdin.as_mut().expect("the input is a pipe");
    input.write_all(bytes).expect("tee reads its input");
    assert!(eventually(|| size() == expected_size));
    recorder
}

#[test]
fn a_recording_survives_a_crash() {
    if let Some(reason) = missing_requirement(true, &["cc"]) {
        return skip(&reason);
    }
    let Some(world) = World::new() else { return };
    let (clock, env) = TestEnv::new()
        .with_mount(300)
        .with_env_var("LARDER_LOG", "larder_drive::mount=debug,info")
        .with_clock();
    env.log_in(world.proxy.address());
    let mut device = Device { env, process: None };
    device.mount(&world);

    let film = world.random_bytes(5 * MIB);
    let mut recorder = record(&device, "film", &film);
    clock.advance(Duration::from_secs(30));
    assert!(eventually(|| device.env.log().contains("autosaved")));
    let response = world
        .server()
        .client()
        .send("GET", "/dav/home/film", &[], b"");
    assert_eq!(response.expect("the server responds").status, 404);

    let data = device.env.json(&["status"], 60)["data"].clone();
    device.kill();
    recorder.wait().expect("tee exits");
    let target = device.env.path("export");
    let mut export = device.env.command(&["export"]);
    let output = export
        .arg(data.as_str().expect("it is a path"))
        .arg(&target)
        .output();
    let exported = std::fs::read(target.join("home/lost+found/film (interrupted)"));
    assert!(exported.is_ok_and(|bytes| bytes == film), "{output:?}");

    device.mount(&world);
    device.push();
    assert!(world.get("film") == film);
    let interrupted = device.env.json(&["status"], 60)["interrupted"].clone();
    assert_eq!(
        interrupted,
        serde_json::json!([device.env.mount_point().join("film")])
    );
    world.shut_down(vec![device]);
}

#[test]
fn status_and_push_name_a_file_with_unsent_writes() {
    let Some(world) = World::new() else { return };
    let device = world.device();
    device.write("log", b"old");
    device.push();
    let mut recorder = record(&device, "log", b"new");

    let mount = device.env.mount_point().display().to_string();
    for (command, code) in [(&["status"][..], 0), (&["push", &mount, "--wait"], 1)] {
        let output = device.env.run(command, 60);
        let text = &output.stdout;
        assert!(output.code() == code && text.contains("/log: "), "{output}");
        assert!(
            !text.contains("all sent") && !text.contains("All changes"),
            "{output}"
        );
    }

    let hash = || rustix::fs::getxattr(device.path("log"), "user.larder.hash", &mut [0; 256]);
    assert_eq!(hash(), Err(rustix::io::Errno::NODATA));

    // This is the next step that the commands suggest.
    let synced = Command::new("sync").arg(device.path("log")).status();
    assert!(synced.expect("sync runs").success());
    device.push();
    assert_eq!(world.get("log"), b"oldnew");
    assert!(hash().is_ok());
    recorder.wait().expect("tee exits");
    world.shut_down(vec![device]);
}
