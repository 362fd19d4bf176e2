//! A power failure may truncate the log after any record. The store must still know which projects
//! possess each chunk.

use super::server::{HOME, MUSIC, PHOTOS, Server};
use crate::log::fixture::{MANUAL_CHECKPOINTS, copy_dir, log_deps_for_boot, noise, scratch};
use larder_store::log::LogStore;

/// The number of truncation points to test.
const CUTS: u64 = 80;

#[test]
fn possession_survives_a_power_cut() {
    let folder = scratch();
    let dir = folder.path().join("whole");
    let server = Server::new(
        LogStore::open(&dir, MANUAL_CHECKPOINTS, &log_deps_for_boot("first boot"))
            .expect("the store opens"),
    );
    for round in 0..6 {
        // Each project is the first to store some of the chunks.
        let order = [
            [HOME, PHOTOS, MUSIC],
            [PHOTOS, HOME, MUSIC],
            [MUSIC, PHOTOS, HOME],
        ][round % 3];
        let shared = noise(round as u64, 300);
        for project in order {
            let own = noise(100 + u64::from(project.0), 100 + round);
            server.write(project, &format!("file{round}"), &[&shared, &own]);
        }
    }
    let log_bytes = std::fs::metadata(dir.join("segments/00000001"))
        .expect("the segment exists")
        .len();
    let cut = folder.path().join("cut");
    for number in 0..CUTS {
        copy_dir(&dir, &cut);
        let file = std::fs::OpenOptions::new()
            .write(true)
            .open(cut.join("segments/00000001"));
        let remaining_bytes = 64 + (log_bytes - 64) * number / CUTS;
        file.expect("there is a segment")
            .set_len(remaining_bytes)
            .expect("the file is truncated");
        let store = LogStore::open(&cut, MANUAL_CHECKPOINTS, &log_deps_for_boot("second boot"))
            .expect("the store opens");
        let server = Server::new(store);
        for project in [HOME, PHOTOS, MUSIC] {
            server.assert_possesses_chunks(project);
            // The project can still write.
            server.write(project, "next", &[&noise(0, 300)]);
            server.assert_possesses_chunks(project);
        }
        drop(server);
        std::fs::remove_dir_all(&cut).expect("the folder is removed");
    }
}
