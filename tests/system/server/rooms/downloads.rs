//! Downloads from a room: folders as zip archives, and waiting for a sender that is offline.

use super::person::{Person, text};
use super::{ROOM, begin_download, file_of, two};
use crate::support::http::Client;
use crate::support::server::Place;
use crate::support::{is_scaled_up, lacking, process, skip, soon, within};
use serde_json::json;
use std::io::Read;
use std::time::Duration;

#[test]
fn a_folder_arrives_as_an_archive() {
    if let Some(why) = lacking(false, &["unzip"]) {
        return skip(&why);
    }
    let place = Place::new();
    let server = place.start();
    let (mut anna, mut ben) = two(&server);
    let film = file_of(3_000_001);
    let content = [b"first", &film[..], b"last"].concat();
    let files = [("a", 5), ("b", 0), ("days/film", film.len()), ("days/z", 4), ("empty/", 0)]
        .map(|(path, size)| json!({ "path": path, "size": size }));
    let offer = anna.post("offer", json!({ "filename": "trip", "file_size": content.len(), "files": files }));
    let id = text(&ben.post(&format!("{}/accept", text(&offer, "transfer_id")), json!({})), "transfer_id");

    let whole = std::thread::scope(|scope| {
        scope.spawn(|| anna.serve_until_canceled(&content));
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
        let cancel = format!("{ROOM}/file-transfer/{}", text(&offer, "transfer_id"));
        server.client().ok("DELETE", &cancel, &[], b"");
        whole
    });
    std::fs::write(place.path("trip.zip"), whole).expect("the archive is written");
    let [archive, out] = ["trip.zip", "out"].map(|name| place.path(name).to_string_lossy().into_owned());
    process::ok("unzip", &["-q", &archive, "-d", &out], 60);
    let read = |path: &str| std::fs::read(place.path("out").join(path)).expect("the file is there");
    assert!(["a", "b", "days/film", "days/z"].map(read) == [&b"first"[..], b"", &film, b"last"]);
    assert!(place.path("out/empty").is_dir());
    server.stop();
    place.assert_no_panic();
}

#[test]
fn a_download_waits_for_its_sender() {
    let place = Place::new();
    let server = place.start();
    let (mut anna, mut ben) = two(&server);
    let fetched = ben.offer_to(&mut anna, 5);
    let mut download = begin_download(&anna, &fetched);

    // A machine that sleeps closes nothing. The server needs 24 s to notice that, and gives up after 144 s.
    let is_long = is_scaled_up();
    let _silent = is_long.then_some(ben.socket);
    let mut shown = || anna.send(&format!("GET {fetched}/progress"), &[], b"").json();
    assert!(soon(|| shown()["waiting_for"] == ben.id), "{}", shown());
    if is_long {
        assert!(!within(Duration::from_secs(100), || shown()["status"] != "pending"), "{}", shown());
    }
    let mut ben = Person::join(Client::anonymous(server.address()), &ben.token);
    assert_eq!(ben.send(&format!("PUT {fetched}/chunks/0"), &[], b"hello").status, 204);
    let mut got = [0; 5];
    download.read_exact(&mut got).expect("the download is still open");
    assert_eq!(&got, b"hello");
}
