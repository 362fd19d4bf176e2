//! Tests that a backup to S3 shares the server's limit for outgoing data.

use super::{TIMEOUT_SECS, backup, backup_env, bucket_in_memory, put};
use crate::support::rates::{MIB, Transfer, assert_rate_limited};
use larder_testkit::Random;

#[test]
fn backup_respects_the_servers_download_limit() {
    let (bucket, _) = bucket_in_memory();
    let home = backup_env(&["--backup", &bucket.url("home")]);
    let server = home.start();
    home.run(&["limit", "--down", "1MiB/s"], TIMEOUT_SECS).ok();
    let film = Random::seeded().bytes(4 << 20);

    assert_rate_limited(MIB, || {
        vec![Transfer::measure(|| {
            put(&mut server.client(), "film", &film);
            backup(&home, "run");
            film.len()
        })]
    });
}
