//! A server is restored from a copy of its data. Clients notice that its files are others, and delete nothing
//! that the copy lacks.

use super::{HOME, LIMIT_S, sync_command};
use crate::support::disk::text;
use crate::support::proxy::Proxy;
use crate::support::server::{PASSWORD, Place, Server};
use crate::support::{lacking, process, skip};
use std::fs;

const TAG: &[u8] = b"<propfind xmlns='DAV:'><prop><getetag/></prop></propfind>";

/// Copies the data of a server, which is stopped meanwhile.
fn copy(place: &Place, server: Server) -> Server {
    server.stop();
    process::ok("cp", &["-a", text(&place.data()), text(&place.path("copy"))], LIMIT_S);
    place.start()
}

/// Starts a server again with the data that was copied before.
fn restore(place: &Place, server: Server) -> Server {
    server.stop();
    fs::remove_dir_all(place.data()).expect("the folder is removed");
    fs::rename(place.path("copy"), place.data()).expect("the copy is restored");
    place.start()
}

#[test]
fn a_restored_server_repeats_no_tag_for_other_content() {
    let place = Place::new();
    let tag_after = |server: &Server, content: &[u8]| {
        let mut client = server.client();
        client.ok("PUT", "/dav/home/file", &[], content);
        let listed = client.ok("PROPFIND", HOME, &[("Depth", "0")], TAG).text();
        listed.split("getetag>").nth(1).map(str::to_owned)
    };
    let server = copy(&place, place.start());
    let lost = tag_after(&server, b"lost");
    let server = restore(&place, server);
    assert_ne!(tag_after(&server, b"other"), lost);
    server.stop();
}

#[test]
fn clients_keep_what_is_newer_than_a_restored_server() {
    if let Some(why) = lacking(false, &["nextcloudcmd"]) {
        return skip(&why);
    }
    let place = Place::new();
    let server = place.start();
    // Clients know a server by its address.
    let proxy = Proxy::start(server.address());
    let login = ["admin", PASSWORD];
    let sync = || process::run(&mut sync_command("nextcloudcmd", &place, proxy.address(), login), LIMIT_S);
    let home = place.path("synced/home");
    fs::create_dir(place.path("synced")).expect("the folder is created");
    server.client().ok("PUT", "/dav/home/changed", &[], b"old");
    sync().ok();

    let server = copy(&place, server);
    proxy.redirect(Some(server.address()));
    let newer = ["changed", "added"].map(|name| (name, format!("{name} since the copy")));
    for (name, content) in &newer {
        fs::write(home.join(name), content).expect("the file is written");
    }
    sync().ok();
    for (name, content) in &newer {
        assert_eq!(server.client().ok("GET", &format!("/dav/home/{name}"), &[], b"").text(), *content);
    }

    let server = restore(&place, server);
    proxy.redirect(Some(server.address()));
    // A client that reports a conflict does not exit with 0.
    sync();
    let files = fs::read_dir(&home).expect("it is listed").map(|entry| entry.expect("it is readable").path());
    let contents: Vec<Vec<u8>> = files.map(|file| fs::read(file).expect("the file is read")).collect();
    for (name, content) in &newer {
        assert!(contents.iter().any(|found| found == content.as_bytes()), "{name} is lost");
    }
    server.stop();
}
