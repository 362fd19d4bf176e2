//! Runs fsx, the file system exerciser, on the mount of `larder up`: random reads, writes, maps,
//! truncations, holes and copies of one file, with each read compared to a model.

#![cfg(target_os = "linux")]

use crate::support::server::TestEnv;
use crate::support::{find_program, missing_requirement, process, scaled, skip};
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
/// Number of operations at scale 1. The seed determines what they are.
const OPS: u64 = 4000;
/// Operations per second on a slow machine, used to derive the time limit of a long run.
const OPS_PER_S: u64 = 50;

/// Runs `ops` operations on a file of at most `max_file_bytes` bytes, each on at most
/// `max_op_bytes` bytes of it.
fn exercise(max_file_bytes: u32, max_op_bytes: u32, ops: u64) {
    let Some(program) = find_program("fsx") else {
        return skip("fsx is not installed");
    };
    let limit_s = 120 + ops / OPS_PER_S;
    if let Some(reason) = missing_requirement(true, &[]) {
        return skip(&reason);
    }
    let env = TestEnv::new().with_mount(limit_s + 60);
    let server = env.start();
    let configuration = env.path("fsx.toml");
    // Avoid empty operations: posix_fallocate(3) rejects a length of 0, which fsx reports as a
    // failure.
    let text =
        format!("flen = {max_file_bytes}\n[opsize]\nmin = 1\nmax = {max_op_bytes}\n{WEIGHTS}");
    std::fs::write(&configuration, text).expect("the file is written");
    let seed = Random::seeded().next() as u32;
    let mut command = Command::new(program);
    command
        .args(["-q", "-S", &seed.to_string(), "-N", &ops.to_string(), "-f"])
        .arg(configuration);
    command
        .arg("-P")
        .arg(env.path(""))
        .arg(env.project_root().join("exercised"));
    let output = process::run(&mut command, limit_s);
    assert_eq!(output.code(), 0, "seed {seed}: {output}");
    // Other frontends must see the same content, and a scrub must find no damage.
    let final_content =
        std::fs::read(env.project_root().join("exercised")).expect("the file is read");
    assert!(
        server
            .client()
            .ok("GET", "/dav/home/exercised", &[], b"")
            .body
            == final_content,
        "seed {seed}"
    );
    env.run(&["admin", "scrub"], limit_s).ok();
    server.stop();
    env.assert_no_panic();
}

#[test]
fn small_file_survives_random_operations() {
    exercise(262_144, 65_536, scaled(OPS) / 10 * 9);
}

#[test]
fn multi_chunk_file_survives_random_operations() {
    exercise(8 << 20, 1 << 20, scaled(OPS) / 10);
}
