//! Tests `larder sync --watch` on devices of one server.

use super::{DAV, Device, TIMEOUT_SECS};
use crate::support::eventually;
use crate::support::proxy::Proxy;
use crate::support::server::{LineProcess, Server, TestEnv};
use std::fs::{self, File};
use std::io::Write;

/// Starts watching the folder of a device, and waits until the first run has finished.
fn watch(device: &Device) -> LineProcess {
    let running = LineProcess::start(&mut device.command(&["--watch"]));
    // Wait for the summary of the first run.
    running.line(TIMEOUT_SECS);
    running
}

#[test]
fn watched_folders_get_each_others_changes() {
    let env = TestEnv::new();
    let server = env.start();
    let proxy = Proxy::start(server.address());
    let [one, other] = [(); 2].map(|()| Device::new(proxy.address()));
    let _running = [&one, &other].map(watch);

    one.write("a", "1");
    assert!(
        eventually(|| other.path("a").exists()),
        "a new file does not arrive"
    );
    fs::rename(other.path("a"), other.path("b")).expect("the file is renamed");
    assert!(
        eventually(|| one.path("b").exists() && !one.path("a").exists()),
        "a rename does not arrive"
    );

    proxy.redirect(None);
    one.write("b", "changed");
    proxy.redirect(Some(server.address()));
    let has_change = || fs::read_to_string(other.path("b")).is_ok_and(|text| text == "changed");
    assert!(
        eventually(has_change),
        "a change did not arrive after the server came back"
    );
}

#[test]
fn partially_written_file_is_not_synced() {
    let env = TestEnv::new();
    let server = env.start();
    let [one, other] = [(); 2].map(|()| Device::new(server.address()));
    let _running = [&one, &other].map(watch);

    let mut growing = File::create(one.path("growing")).expect("the file is created");
    growing.write_all(b"half").expect("the data is written");
    // The writer pauses until later files have arrived.
    for name in ["complete", "later"] {
        one.write(name, "1");
        assert!(
            eventually(|| other.path(name).exists()),
            "a file that is being written delays others"
        );
    }
    assert!(!other.path("growing").exists(), "a partial file arrived");
    growing
        .write_all(b" and half")
        .expect("the data is written");
    drop(growing);
    let is_complete =
        || fs::read(other.path("growing")).is_ok_and(|found| found == b"half and half");
    assert!(eventually(is_complete), "it never arrives");
}

/// Writes a file, and waits until the server has it.
fn assert_sent(device: &Device, server: &Server, name: &str) {
    device.write(name, name);
    let get = || {
        server
            .client()
            .send("GET", &format!("{DAV}/{name}"), &[], b"")
    };
    assert!(
        eventually(|| get().is_ok_and(|response| response.status == 200)),
        "{name} does not arrive"
    );
}

#[test]
fn watch_survives_a_folder_being_rebuilt() {
    let env = TestEnv::new();
    let server = env.start();
    let device = Device::new(server.address());
    let build = || {
        fs::create_dir(device.path("built")).expect("the folder is created");
        (0..60).for_each(|number| device.write(&format!("built/{number}"), "1"));
    };
    build();
    let running = watch(&device);
    assert_sent(&device, &server, "source");
    // Remove all files atomically. A run that saw only the first few deletions would propagate
    // them.
    fs::rename(device.path("built"), device.env.path("cleaned")).expect("the folder is moved out");
    while !running
        .line(TIMEOUT_SECS)
        .contains("files would be deleted")
    {}
    server
        .client()
        .ok("GET", &format!("{DAV}/built/7"), &[], b"");
    assert_sent(&device, &server, "meanwhile");
    build();
    assert_sent(&device, &server, "afterwards");
}

#[test]
fn watch_survives_a_disconnected_disk() {
    let env = TestEnv::new();
    let server = env.start();
    let device = Device::new(server.address());
    let errors = device.env.path("errors");
    let log = File::create(&errors).expect("the file is created");
    device.write("a", "a");
    device.sync(&[]);
    let running = LineProcess::start(device.command(&["--watch"]).stderr(log));
    running.line(TIMEOUT_SECS);
    let marker = device.path(".larder-sync");
    let elsewhere = device.env.path("marker");
    fs::rename(&marker, &elsewhere).expect("the marker is removed");
    fs::remove_file(device.path("a")).expect("the file is removed");
    let is_noticed =
        || fs::read_to_string(&errors).is_ok_and(|text| text.contains("has lost its marker file"));
    assert!(
        eventually(is_noticed),
        "the run does not say why it stopped"
    );
    server.client().ok("GET", &format!("{DAV}/a"), &[], b"");
    fs::rename(&elsewhere, &marker).expect("the marker is back");
    assert_sent(&device, &server, "b");
}
