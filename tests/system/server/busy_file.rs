//! Tests that a file that is saved all day does not fill the disk.

use crate::support::disk::{SmallDisk, text};
use crate::support::server::TestEnv;
use crate::support::{is_root, missing_requirement, skip};
use larder_core::Timestamp;
use larder_drive::Clock;
use larder_system::time::rfc3339;
use larder_testkit::{Random, scaled};
use std::time::Duration;

const TIMEOUT_SECS: u64 = 120;
const HOUR_S: u64 = 3600;
const DAY_S: u64 = 24 * HOUR_S;
/// This holds less than 200 versions of the database.
const DISK_MIB: u64 = 96;
const DATABASE_BYTES: usize = 512 << 10;
const OFFICE_HOURS: u64 = 20 * 8;
/// The metadata that each save may leave in the log until a failing backup has caught up. Unlike the
/// database and the disk, it cannot be scaled down.
const KEPT_KIB_PER_SAVE: u64 = 8;

#[test]
#[ignore = "slow; tests/run runs it"]
fn a_database_that_is_saved_all_month_does_not_fill_the_disk() {
    save_all_month(None);
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn a_database_that_fills_the_backups_disk_does_not_fill_the_servers() {
    save_all_month(Some(DISK_MIB / 2));
}

/// Saves a database during the office hours of four weeks. `backup_mib` is the size of the backup's
/// disk, if there is one.
fn save_all_month(backup_mib: Option<u64>) {
    let missing = missing_requirement(false, &["cc"]);
    if let Some(reason) = missing.or_else(|| (!is_root()).then(|| "a small disk needs root".into()))
    {
        return skip(&reason);
    }
    let media = TestEnv::new();
    let backup_disk = backup_mib.map(|mib| SmallDisk::with_size(media.path("usb"), mib));
    let env = match backup_disk {
        Some(_) => TestEnv::new().with_args(&["--backup", text(&media.path("usb/larder"))]),
        None => TestEnv::new(),
    };
    let (clock, env) = env.with_env_var("TZ", "UTC").with_clock();
    // The soak tier saves every minute.
    let saves_per_hour = (scaled(6) as u64).min(60);
    let kept_mib = match backup_disk {
        Some(_) => OFFICE_HOURS * saves_per_hour * KEPT_KIB_PER_SAVE / 1024,
        None => 0,
    };
    let _disk = SmallDisk::with_size(env.data_dir(), DISK_MIB + kept_mib);
    let server = env.start();

    let real_s = || Clock::system().now().secs();
    let month_start_s = (real_s() as u64).next_multiple_of(DAY_S);
    let go_to = |second_of_month: u64| {
        clock.set((month_start_s + second_of_month) as i64 - real_s());
        // This is enough for the server's next look at its disk.
        clock.advance(Duration::from_secs(5));
    };

    let put = |path: &str, content: &[u8]| {
        let response = server.client().send("PUT", path, &[], content);
        let is_stored = response.is_ok_and(|response| response.status < 300);
        assert!(is_stored, "{path} is rejected:\n{}", env.log());
    };

    // Half of the days save by renaming a temporary file.
    let mut random = Random::seeded();
    let mut evenings = Vec::new();
    for day in (0..28).filter(|day| day % 7 < 5) {
        // The machine's uptime does not advance, so the server would distrust the new date.
        go_to(day * DAY_S + 8 * HOUR_S);
        env.run(&["admin", "gc", "--accept-clock"], TIMEOUT_SECS)
            .ok();

        let mut database = Vec::new();
        for save in 0..8 * saves_per_hour {
            go_to(day * DAY_S + 9 * HOUR_S + save * HOUR_S / saves_per_hour + 20);
            database = random.bytes(DATABASE_BYTES);
            if day % 2 == 0 {
                put("/dav/home/crm.db", &database);
            } else {
                put("/dav/home/crm.tmp", &database);
                let destination = [("Destination", "/dav/home/crm.db")];
                server
                    .client()
                    .ok("MOVE", "/dav/home/crm.tmp", &destination, b"");
            }
        }
        evenings.push((day, database));
    }

    let report = random.bytes(16 << 20);
    put("/dav/home/report", &report);
    let versions = env.run(&["versions", "home/crm.db"], TIMEOUT_SECS).ok();
    assert!(versions.stdout.contains("Thinned out"), "{versions}");

    let restore = |second_of_month: u64, to: &str| {
        let at = rfc3339(Timestamp(
            (month_start_s + second_of_month) as i64 * 1_000_000_000,
        ));
        env.run(
            &["restore", "home/crm.db", "--at", &at, "--to", to],
            TIMEOUT_SECS,
        )
    };
    for (day, database) in evenings {
        restore(day * DAY_S + 17 * HOUR_S - 5, "home/evening").ok();
        let restored = server.client().ok("GET", "/dav/home/evening", &[], b"");
        assert!(restored.body == database, "day {day}");
        server.client().ok("DELETE", "/dav/home/evening", &[], b"");
    }
    let at_noon = restore(DAY_S + 12 * HOUR_S, "home/noon");
    assert!(at_noon.stderr.contains("thinned out"), "{at_noon}");

    if let Some(disk) = &backup_disk {
        disk.grow();
        env.run(&["backup", "run"], TIMEOUT_SECS).ok();
        env.run(&["backup", "verify"], TIMEOUT_SECS).ok();
    }
    server.stop();
}
