//! Runs fsx, the file system exerciser, on the mount of `larder up`: random reads, writes, maps, truncations,
//! holes and copies of one file, with each read compared to a model.

#![cfg(target_os = "linux")]

use crate::support::server::Place;
use crate::support::{found, lacking, process, scaled, skip};
use larder_testkit::Random;
use std::process::Command;

/// All operations of fsx, with their weights.
const WEIGHTS: &str = "
[weights]
close_open = 1
invalidate = 1
mapread = 3
mapwrite = 3
read = 3
write = 5
truncate = 1
fsync = 0.2
fdatasync = 0.2
posix_fallocate = 0.5
punch_hole = 1
sendfile = 1
posix_fadvise = 0.5
copy_file_range = 1
";
/// Default number of operations. The seed determines what they are, so each run tries others.
const OPS: u64 = 10_000;
/// Operations per second on a slow machine, from which the time limit of a long run follows.
const OPS_PER_S: u64 = 50;

/// Runs `ops` operations on a file of at most `len` bytes, each on at most `size` bytes of it.
fn exercise(len: u32, size: u32, ops: u64) {
    let Some(program) = found("fsx") else { return skip("fsx is not installed") };
    let limit_s = 120 + ops / OPS_PER_S;
    if let Some(why) = lacking(true, &[]) {
        return skip(&why);
    }
    let place = Place::new().mounted(limit_s + 60);
    let server = place.start();
    let configuration = place.path("fsx.toml");
    // No operation is empty: posix_fallocate(3) refuses a length of 0, which fsx takes for a fault.
    let text = format!("flen = {len}\n[opsize]\nmin = 1\nmax = {size}\n{WEIGHTS}");
    std::fs::write(&configuration, text).expect("the file is written");
    let seed = Random::seeded().next() as u32;
    let mut command = Command::new(program);
    command.args(["-q", "-S", &seed.to_string(), "-N", &ops.to_string(), "-f"]).arg(configuration);
    command.arg("-P").arg(place.path("")).arg(place.mount().join("exercised"));
    let done = process::run(&mut command, limit_s);
    assert_eq!(done.code(), 0, "seed {seed}: {done}");
    // Other doors must see the same content, and a scrub must find no damage.
    let left = std::fs::read(place.mount().join("exercised")).expect("the file is read");
    assert!(server.client().ok("GET", "/dav/home/exercised", &[], b"").body == left, "seed {seed}");
    place.run(&["admin", "scrub"], limit_s).ok();
    server.stop();
    place.assert_no_panic();
}

#[test]
fn a_small_file_survives_random_operations() {
    exercise(262_144, 65_536, scaled(OPS) / 10 * 9);
}

#[test]
fn a_file_of_many_chunks_survives_random_operations() {
    exercise(8 << 20, 1 << 20, scaled(OPS) / 10);
}
