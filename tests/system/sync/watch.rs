//! `larder sync --watch` on devices of one server.

use super::{DAV, Device, LIMIT_S};
use crate::support::proxy::Proxy;
use crate::support::server::{LineProcess, Place, Server};
use crate::support::soon;
use larder_testkit::load::assert_fastest_within;
use std::cell::Cell;
use std::fs::{self, File};
use std::io::Write;
use std::time::{Duration, Instant};

/// Within these times, a change is at the server, and on another device.
const SENT_WITHIN: Duration = Duration::from_secs(2);
const RECEIVED_WITHIN: Duration = Duration::from_secs(4);

/// Starts to watch the folder of a device, and waits until the first run has ended.
fn watch(device: &Device) -> LineProcess {
    let running = LineProcess::start(&mut device.command(&["--watch"]));
    // It says what the run did.
    running.line(LIMIT_S);
    running
}

#[test]
fn watched_folders_get_each_others_changes() {
    let place = Place::new();
    let server = place.start();
    let proxy = Proxy::start(server.address());
    let [one, other] = [(); 2].map(|()| Device::new(proxy.address()));
    let _running = [&one, &other].map(watch);

    let files = Cell::new(0);
    let time_until = |is_there: &dyn Fn(&str) -> bool| {
        files.set(files.get() + 1);
        let name = format!("new-{}", files.get());
        let begun = Instant::now();
        one.write(&name, "1");
        assert!(soon(|| is_there(&name)), "a new file does not arrive");
        begun.elapsed()
    };
    let is_sent = |name: &str| {
        let answer = server.client().send("HEAD", &format!("{DAV}/{name}"), &[], b"");
        answer.is_ok_and(|answer| answer.is_success())
    };
    assert_fastest_within(SENT_WITHIN, "sending a change", || time_until(&is_sent));
    let is_received = |name: &str| other.path(name).exists();
    assert_fastest_within(RECEIVED_WITHIN, "a change on its way to another device", || {
        time_until(&is_received)
    });
    one.write("a", "1");
    assert!(soon(|| other.path("a").exists()), "a new file does not arrive");
    fs::rename(other.path("a"), other.path("b")).expect("the file is renamed");
    assert!(soon(|| one.path("b").exists() && !one.path("a").exists()), "a rename does not arrive");

    proxy.redirect(None);
    one.write("b", "changed");
    proxy.redirect(Some(server.address()));
    let has_change = || fs::read_to_string(other.path("b")).is_ok_and(|text| text == "changed");
    assert!(soon(has_change), "a change does not arrive after the server was away");
}

#[test]
fn a_file_that_is_being_written_does_not_arrive_half() {
    let place = Place::new();
    let server = place.start();
    let [one, other] = [(); 2].map(|()| Device::new(server.address()));
    let _running = [&one, &other].map(watch);

    let mut growing = File::create(one.path("growing")).expect("the file is created");
    growing.write_all(b"half").expect("the data is written");
    // The writer pauses until later files have arrived.
    for name in ["complete", "later"] {
        one.write(name, "1");
        assert!(soon(|| other.path(name).exists()), "a file that is being written delays others");
    }
    assert!(!other.path("growing").exists(), "half of it has arrived");
    growing.write_all(b" and half").expect("the data is written");
    drop(growing);
    let is_whole = || fs::read(other.path("growing")).is_ok_and(|found| found == b"half and half");
    assert!(soon(is_whole), "it never arrives");
}

/// Writes a file, and waits until the server has it.
fn assert_sent(device: &Device, server: &Server, name: &str) {
    device.write(name, name);
    let found = || server.client().send("GET", &format!("{DAV}/{name}"), &[], b"");
    assert!(soon(|| found().is_ok_and(|answer| answer.status == 200)), "{name} does not arrive");
}

#[test]
fn a_watch_outlasts_a_folder_that_is_built_again() {
    let place = Place::new();
    let server = place.start();
    let device = Device::new(server.address());
    let built = || {
        fs::create_dir(device.path("built")).expect("the folder is created");
        (0..60).for_each(|number| device.write(&format!("built/{number}"), "1"));
    };
    built();
    let running = watch(&device);
    assert_sent(&device, &server, "source");
    // All files go at once. A run that saw only the first few deletions would pass them on.
    fs::rename(device.path("built"), device.place.path("cleaned")).expect("the folder is moved out");
    while !running.line(LIMIT_S).contains("files would be deleted") {}
    server.client().ok("GET", &format!("{DAV}/built/7"), &[], b"");
    assert_sent(&device, &server, "meanwhile");
    built();
    assert_sent(&device, &server, "afterwards");
}

#[test]
fn a_watch_outlasts_a_disk_that_is_away() {
    let place = Place::new();
    let server = place.start();
    let device = Device::new(server.address());
    let errors = device.place.path("errors");
    let log = File::create(&errors).expect("the file is created");
    let running = LineProcess::start(device.command(&["--watch"]).stderr(log));
    running.line(LIMIT_S);
    assert_sent(&device, &server, "a");
    let mark = device.path(".larder-sync");
    let text = fs::read(&mark).expect("the file is read");
    fs::remove_file(&mark).expect("the file is removed");
    fs::remove_file(device.path("a")).expect("the file is removed");
    let is_noticed = || fs::read_to_string(&errors).is_ok_and(|text| text.contains("has lost its mark"));
    assert!(soon(is_noticed), "the run does not say why it refuses");
    server.client().ok("GET", &format!("{DAV}/a"), &[], b"");
    fs::write(&mark, text).expect("the file is written");
    assert_sent(&device, &server, "b");
}
