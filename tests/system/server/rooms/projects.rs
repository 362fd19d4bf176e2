//! Where rooms meet the drive: offers of a project's files, files that arrive in a project, and archives.

use super::person::{Person, open_room, text};
use super::{begin_download, file_of, two};
use crate::people::team::add_user;
use crate::support::http::{Client, JSON};
use crate::support::server::Place;
use crate::support::{lacking, process, setting, skip, soon, within};
use serde_json::{Value, json};
use std::io::Read;
use std::time::Duration;

/// Accepts an offer, and returns the id of the transfer.
fn accept(receiver: &mut Person, offer: &Value, body: Value) -> String {
    text(&receiver.post(&format!("{}/accept", text(offer, "transfer_id")), body), "transfer_id")
}

/// Waits until a transfer has a value in `field`, and returns it.
#[track_caller]
fn once_set(person: &mut Person, id: &str, field: &str) -> Value {
    let mut value = Value::Null;
    let is_set = soon(&mut || {
        value = person.send(&format!("GET {id}/progress"), &[], b"").json()[field].clone();
        !value.is_null() && value != false
    });
    assert!(is_set, "the transfer gets no {field}");
    value
}

fn status(person: &mut Person, path: &str, body: Value) -> u16 {
    person.send(&format!("POST {path}"), &[JSON], body.to_string().as_bytes()).status
}

#[test]
fn a_folder_of_a_project_arrives_as_an_archive() {
    if let Some(why) = lacking(false, &["unzip"]) {
        return skip(&why);
    }
    let place = Place::new();
    let server = place.start();
    let (mut anna, mut ben) = two(&server);
    let film = file_of(3_000_001);
    for folder in ["trip", "trip/days", "trip/empty"] {
        anna.client.ok("MKCOL", &format!("/dav/home/{folder}/"), &[], b"");
    }
    for (path, content) in [("a", &b"first"[..]), ("b", b""), ("days/film", &film), ("days/z", b"last")] {
        anna.client.ok("PUT", &format!("/dav/home/trip/{path}"), &[], content);
    }
    let offer = anna.post("offer", json!({ "project": "home", "path": "trip", "stays": true }));
    assert_eq!((&offer["filename"], &offer["file_count"]), (&json!("trip"), &json!(5)));
    drop(anna);
    let id = accept(&mut ben, &offer, json!({}));
    let hash = blake3::hash(&[b"first", &film[..], b"last"].concat());
    assert_eq!(once_set(&mut ben, &id, "file_hash"), hash.to_hex().as_str());

    // The end comes first, as after a restart of the server: its checksums need the bytes before it.
    let line = format!("GET {id}/content?as=zip");
    let ranges = ["2000000-", "0-40", "41-1999999"].map(|range| format!("bytes={range}"));
    let [end, first, middle] = ranges.map(|range| ben.send(&line, &[("Range", &range)], b"").body);
    let whole = ben.send(&line, &[], b"").body;
    assert!([first, middle, end].concat() == whole);
    // These begin and end in all kinds of records.
    for start in (0..200).chain(whole.len() - 600..whole.len() - 40).step_by(23) {
        let part = ben.send(&line, &[("Range", &format!("bytes={start}-{}", start + 39))], b"").body;
        assert_eq!(part, whole[start..start + 40], "from {start}");
    }
    std::fs::write(place.path("trip.zip"), whole).expect("the archive is written");
    let [archive, out] = ["trip.zip", "out"].map(|name| place.path(name).to_string_lossy().into_owned());
    process::ok("unzip", &["-q", &archive, "-d", &out], 60);
    let read = |path: &str| std::fs::read(place.path("out").join(path)).expect("the file is there");
    assert!(["a", "b", "days/film", "days/z"].map(read) == [&b"first"[..], b"", &film, b"last"]);
    assert!(place.path("out/empty").is_dir());

    server.client().ok("DELETE", "/dav/home/trip/days", &[], b"");
    let headers = [("Larder-Room", ben.token.as_str())];
    let url = format!("{}/file-transfer/{id}/content", super::ROOM);
    assert!(!ben.client.send("GET", &url, &headers, b"").is_ok_and(|answer| answer.is_success()), "deleted");
    server.stop();
    place.assert_no_panic();
}

#[test]
fn files_arrive_in_a_project_and_replace_nothing() {
    let place = Place::new();
    let server = place.start();
    let (mut anna, mut ben) = two(&server);
    let content = file_of(1_500_005);
    let files = [("a", 5), ("b/film", 1_500_000), ("c/", 0)]
        .map(|(path, size)| json!({ "path": path, "size": size }));
    let several = json!({ "filename": "trip", "file_size": content.len(), "files": files });
    let single = json!({ "filename": "film", "file_size": content.len() });
    let into = json!({ "project": "home", "path": "new/inbox" });
    for offer in [&several, &several, &single, &single] {
        let offer = ben.post("offer", offer.clone());
        let id = accept(&mut anna, &offer, into.clone());
        assert_eq!(accept(&mut anna, &offer, into.clone()), id, "a repetition writes nothing twice");
        ben.serve(&content);
        once_set(&mut anna, &id, "verified");
    }
    let mut owner = server.client();
    let mut get = |path: &str| {
        owner.send("GET", &format!("/dav/home/new/inbox/{path}"), &[], b"").expect("the server answers")
    };
    for top in ["trip", "trip%20(2)"] {
        assert!([get(&format!("{top}/a")).body, get(&format!("{top}/b/film")).body].concat() == content);
        assert_eq!(get(&format!("{top}/c/")).status, 200);
    }
    assert!(get("film").body == content && get("film%20(2)").body == content);

    let wrong = json!({ "filename": "film", "file_size": content.len(), "file_hash": "00".repeat(32) });
    let offer = ben.post("offer", wrong);
    let id = accept(&mut anna, &offer, into);
    ben.serve(&content);
    assert!(once_set(&mut ben, &id, "error").as_str().is_some_and(|error| error.contains("hash")));
    assert_eq!([get("film%20(3)").status, get("trip%20(3)").status], [404, 404]);
    server.stop();
    place.assert_no_panic();
}

#[test]
fn a_download_and_a_saved_folder_wait_for_their_sender() {
    let place = Place::new();
    let server = place.start();
    let (mut anna, mut ben) = two(&server);
    let content = file_of(3_000_005);
    let files = json!([{ "path": "a", "size": 5 }, { "path": "film", "size": 3_000_000 }]);
    let trip = json!({
        "transfer_id": "ab".repeat(16), "filename": "trip", "file_size": content.len(), "files": files,
    });
    let saved = accept(&mut anna, &ben.post("offer", trip.clone()), json!({ "project": "home" }));
    for (first, piece) in [0, 15].into_iter().zip(content.chunks(15 << 16)) {
        assert_eq!(ben.send(&format!("PUT {saved}/chunks/{first}"), &[], piece).status, 204);
    }
    let get = |path: &str| {
        server.client().send("GET", &format!("/dav/home/{path}"), &[], b"").expect("the server answers")
    };
    assert!(soon(|| get("trip/a").status == 200));
    let fetched = ben.offer_to(&mut anna, 5);
    let mut download = begin_download(&anna, &fetched);

    // A machine that sleeps closes nothing. The server needs 24 s to notice that, and gives up after 144 s.
    let is_long = setting("LONG").is_some();
    let _silent = is_long.then_some(ben.socket);
    assert_eq!(once_set(&mut anna, &fetched, "waiting_for"), ben.id);
    if is_long {
        let mut shown = || anna.send(&format!("GET {fetched}/progress"), &[], b"").json();
        assert!(!within(Duration::from_secs(100), || shown()["status"] != "pending"), "{}", shown());
    }
    let mut ben = Person::join(Client::anonymous(server.address()), &ben.token);
    assert_eq!(ben.send(&format!("PUT {fetched}/chunks/0"), &[], b"hello").status, 204);
    let mut got = [0; 5];
    download.read_exact(&mut got).expect("the download is still open");
    assert_eq!(&got, b"hello");

    if is_long {
        drop(ben.socket);
        let mut shown = || anna.send(&format!("GET {saved}/progress"), &[], b"").json();
        assert!(within(Duration::from_secs(240), || shown()["error"] == "the sender has left"));
    }
    let mut ben = Person::join(Client::anonymous(server.address()), &ben.token);
    ben.post("offer", trip);
    ben.serve(&content);
    once_set(&mut anna, &saved, "verified");
    assert!([get("trip/a").body, get("trip/film").body].concat() == content);
    assert_eq!(get("trip%20(2)").status, 404);
}

/// File system full → Fail gracefully, notify user
#[test]
fn a_full_quota_is_said_at_both_ends() {
    let place = Place::new();
    let server = place.start();
    let (mut anna, mut ben) = two(&server);
    let set_quota = |bytes: u64| {
        let change = json!({ "quota": bytes }).to_string();
        server.client().ok("PATCH", "/api/projects/home", &[JSON], change.as_bytes());
    };
    let offer = ben.post("offer", json!({ "filename": "a", "file_size": 5 }));
    let into = json!({ "project": "home" });
    set_quota(4);
    assert_eq!(status(&mut anna, &format!("{}/accept", text(&offer, "transfer_id")), into.clone()), 507);

    // It becomes full while the file is on its way.
    set_quota(5);
    let id = accept(&mut anna, &offer, into);
    server.client().ok("PUT", "/dav/home/other", &[], b"1");
    ben.serve(b"hello");
    for person in [&mut anna, &mut ben] {
        let mut news = std::iter::repeat_with(|| person.next("FILE_SHARE_PROGRESS")["transfer"].clone());
        let failed = news.find(|transfer| transfer["status"] == "failed").expect("the messages never end");
        assert!(text(&failed, "transfer_id") == id && text(&failed, "error").contains("quota"), "{failed}");
    }
    assert_eq!(server.client().send("GET", "/dav/home/a", &[], b"").expect("the server answers").status, 404);
}

#[test]
fn files_that_are_being_saved_share_the_quota() {
    let place = Place::new();
    let server = place.start();
    let (mut anna, mut ben) = two(&server);
    server.client().ok("PATCH", "/api/projects/home", &[JSON], br#"{"quota":2000000}"#);
    let ids = ["a", "b"].map(|name| {
        let offer = ben.post("offer", json!({ "filename": name, "file_size": 2_000_000 }));
        let id = accept(&mut anna, &offer, json!({ "project": "home" }));
        for first in [0, 15] {
            assert_eq!(ben.send(&format!("PUT {id}/chunks/{first}"), &[], &file_of(15 << 16)).status, 204);
        }
        id
    });
    let mut error = |id| anna.send(&format!("GET {id}/progress"), &[], b"").json()["error"].to_string();
    assert!(soon(|| ids.iter().any(|id| error(id).contains("quota"))));
}

#[test]
fn saving_can_be_cancelled_after_the_last_byte() {
    let place = Place::new();
    let server = place.start();
    let (mut anna, mut ben) = two(&server);
    let mut owner = server.client();
    // They have no bytes, so their transfer is completed at once.
    let files: Vec<Value> =
        (0..50_000).map(|number| json!({ "path": format!("{number}"), "size": 0 })).collect();
    let offer = ben.post("offer", json!({ "filename": "a", "files": files }));
    let cancelled = accept(&mut anna, &offer, json!({ "project": "home" }));
    assert_eq!(anna.send(&format!("DELETE {cancelled}"), &[], b"").status, 204);
    assert!(soon(|| owner.ok("GET", "/metrics", &[], b"").text().contains("larder_room_transfers 0\n")));
    assert_eq!(once_set(&mut ben, &cancelled, "error"), "the receiver has cancelled it");
    assert_eq!(owner.send("GET", "/dav/home/a/49999", &[], b"").expect("the server answers").status, 404);
}

#[test]
fn a_saved_file_waits_for_the_hash_of_a_sender_who_signs() {
    let place = Place::new();
    let server = place.start();
    let (mut anna, mut ben) = two(&server);
    let right = blake3::hash(b"hello").to_hex().to_string();
    for (name, hash, end, status) in [
        ("a", "00".repeat(32), "error", 404),
        ("b", "no hash".into(), "error", 404),
        ("c", right, "verified", 200),
    ] {
        let offer = ben.post("offer", json!({ "filename": name, "file_size": 5, "signature": "of ben" }));
        let id = accept(&mut anna, &offer, json!({ "project": "home" }));
        ben.serve(b"hello");
        assert_eq!(once_set(&mut ben, &id, "verifies"), true, "a browser would compute no hash");
        once_set(&mut ben, &id, "completed_at");
        ben.post("offer", json!({ "transfer_id": offer["transfer_id"], "file_hash": hash }));
        once_set(&mut ben, &id, end);
        let saved = server.client().send("GET", &format!("/dav/home/{name}"), &[], b"");
        assert_eq!(saved.expect("the server answers").status, status, "{name}");
    }
    server.stop();
    place.assert_no_panic();
}

#[test]
fn only_editors_bring_a_project_into_a_room() {
    let place = Place::new();
    let server = place.start();
    let password = add_user(&place, "cleo");
    let mut owner = server.client();
    owner.ok("PUT", "/dav/home/secret", &[], b"1");
    open_room(&mut owner);
    let mut cleo = Person::join(Client::new(server.address(), "cleo", &password), "");
    let mut guest = Person::join(Client::anonymous(server.address()), "");
    let secret = json!({ "project": "home", "path": "secret", "stays": true });
    let offered = cleo.post("offer", secret.clone());
    let id = accept(&mut guest, &offered, json!({}));
    once_set(&mut guest, &id, "file_hash");

    place.run(&["project", "member", "change", "home", "cleo", "--role", "viewer"], 60).ok();
    assert_eq!([status(&mut guest, "offer", secret.clone()), status(&mut cleo, "offer", secret)], [401, 403]);
    let offer = guest.post("offer", json!({ "filename": "a", "file_size": 1 }));
    let line = format!("{}/accept", text(&offer, "transfer_id"));
    assert_eq!(status(&mut cleo, &line, json!({ "project": "home" })), 403);
    let url = format!("{}/file-transfer/{id}/content", super::ROOM);
    let read = guest.client.send("GET", &url, &[("Larder-Room", &guest.token)], b"");
    assert!(!read.is_ok_and(|answer| answer.is_success()), "a viewer still gives the file away");
    server.stop();
    place.assert_no_panic();
}
