//! A power cut may end the log after any record. The projects that have a chunk are then known, too.

use super::server::{HOME, MUSIC, PHOTOS, Server};
use crate::log::fixture::{QUIET, boot, copy, noise, scratch};
use larder_store::log::LogStore;

/// The number of cuts.
const CUTS: u64 = 80;

#[test]
fn a_power_cut_separates_no_chunk_from_its_project() {
    let folder = scratch();
    let place = folder.path().join("whole");
    let server = Server::new(LogStore::open(&place, QUIET, &boot("first boot")).expect("the store opens"));
    for round in 0..6 {
        // Each project is the first to store some of the chunks.
        let order = [[HOME, PHOTOS, MUSIC], [PHOTOS, HOME, MUSIC], [MUSIC, PHOTOS, HOME]][round % 3];
        let shared = noise(round as u64, 300);
        for project in order {
            let own = noise(100 + u64::from(project.0), 100 + round);
            server.write(project, &format!("file{round}"), &[&shared, &own]);
        }
    }
    let log_bytes = std::fs::metadata(place.join("segments/00000001")).expect("the segment exists").len();
    let cut = folder.path().join("cut");
    for number in 0..CUTS {
        copy(&place, &cut);
        let file = std::fs::OpenOptions::new().write(true).open(cut.join("segments/00000001"));
        let left_bytes = 64 + (log_bytes - 64) * number / CUTS;
        file.expect("there is a segment").set_len(left_bytes).expect("the file is cut");
        let store = LogStore::open(&cut, QUIET, &boot("second boot")).expect("the store opens");
        let server = Server::new(store);
        for project in [HOME, PHOTOS, MUSIC] {
            server.check(project);
            // It can go on.
            server.write(project, "next", &[&noise(0, 300)]);
            server.check(project);
        }
        drop(server);
        std::fs::remove_dir_all(&cut).expect("the folder is removed");
    }
}
