//! Tests downloads from a room: folders as zip archives, and waiting for an offline sender.

use super::participant::{Participant, text};
use super::{ROOM, room_with_two, start_download, test_bytes};
use crate::support::http::Client;
use crate::support::server::TestEnv;
use crate::support::{eventually, is_scaled_up, missing_requirement, process, skip, within};
use serde_json::json;
use std::io::Read;
use std::time::Duration;

#[test]
fn folder_downloads_as_a_zip_archive() {
    if let Some(reason) = missing_requirement(false, &["unzip"]) {
        return skip(&reason);
    }
    let env = TestEnv::new();
    let server = env.start();
    let (mut anna, mut ben) = room_with_two(&server);
    let film = test_bytes(3_000_001);
    let content = [b"first", &film[..], b"last"].concat();
    let files = [
        ("a", 5),
        ("b", 0),
        ("days/film", film.len()),
        ("days/z", 4),
        ("empty/", 0),
    ]
    .map(|(path, size)| json!({ "path": path, "size": size }));
    let offer = anna.post(
        "offer",
        json!({ "filename": "trip", "file_size": content.len(), "files": files }),
    );
    let id = text(
        &ben.post(
            &format!("{}/accept", text(&offer, "transfer_id")),
            json!({}),
        ),
        "transfer_id",
    );

    let full_archive = std::thread::scope(|scope| {
        scope.spawn(|| anna.serve_until_canceled(&content));
        // Request the end first, as after a server restart. Its checksums depend on the preceding
        // bytes.
        let line = format!("GET {id}/content?as=zip");
        let ranges = ["2000000-", "0-40", "41-1999999"].map(|range| format!("bytes={range}"));
        let [end, first, middle] =
            ranges.map(|range| ben.send(&line, &[("Range", &range)], b"").body);
        let full_archive = ben.send(&line, &[], b"").body;
        assert!([first, middle, end].concat() == full_archive);
        // These ranges start and end in every kind of zip record.
        for start in (0..200)
            .chain(full_archive.len() - 600..full_archive.len() - 40)
            .step_by(23)
            .chain((65_650..65_720).step_by(3))
        {
            let part = ben
                .send(
                    &line,
                    &[("Range", &format!("bytes={start}-{}", start + 39))],
                    b"",
                )
                .body;
            assert_eq!(part, full_archive[start..start + 40], "from {start}");
        }
        let cancel = format!("{ROOM}/file-transfer/{}", text(&offer, "transfer_id"));
        server.client().ok("DELETE", &cancel, &[], b"");
        full_archive
    });
    std::fs::write(env.path("trip.zip"), full_archive).expect("the archive is written");
    let [archive, out] =
        ["trip.zip", "out"].map(|name| env.path(name).to_string_lossy().into_owned());
    process::ok("unzip", &["-q", &archive, "-d", &out], 60);
    let read = |path: &str| std::fs::read(env.path("out").join(path)).expect("the file is there");
    assert!(["a", "b", "days/film", "days/z"].map(read) == [&b"first"[..], b"", &film, b"last"]);
    assert!(env.path("out/empty").is_dir());
    server.stop();
    env.assert_no_panic();
}

#[test]
fn download_waits_for_an_offline_sender() {
    let env = TestEnv::new();
    let server = env.start();
    let (mut anna, mut ben) = room_with_two(&server);
    let fetched = ben.offer_to(&mut anna, 5);
    let mut download = start_download(&anna, &fetched);

    // Simulate a sleeping machine, which goes silent without closing its connections. The server
    // notices after 24 s and gives up after 144 s, so this is only done in a scaled-up run.
    let is_long = is_scaled_up();
    let _silent = is_long.then_some(ben.socket);
    let mut progress = || {
        anna.send(&format!("GET {fetched}/progress"), &[], b"")
            .json()
    };
    assert!(
        eventually(|| progress()["waiting_for"] == ben.id),
        "{}",
        progress()
    );
    if is_long {
        assert!(
            !within(Duration::from_secs(100), || progress()["status"]
                != "pending"),
            "{}",
            progress()
        );
    }
    let mut ben = Participant::join(Client::anonymous(server.address()), &ben.token);
    assert_eq!(
        ben.send(&format!("PUT {fetched}/chunks/0"), &[], b"hello")
            .status,
        204
    );
    let mut received = [0; 5];
    download
        .read_exact(&mut received)
        .expect("the download is still open");
    assert_eq!(&received, b"hello");
}
