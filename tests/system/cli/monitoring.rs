//! Tests the metrics, with a real mount and real sockets.

use crate::support::eventually;
use crate::support::http::Client;
use crate::support::remote::{MIB, RemoteWorld, errno, names};
use crate::support::server::TestEnv;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;

/// The page that lists all metrics.
const GUIDE: &str = include_str!("../../../docs/guide/monitoring.md");

/// Parsed Prometheus metrics.
#[derive(Default)]
struct Exposition {
    /// Name and type of each metric.
    types: BTreeSet<(String, String)>,
    /// The value of each series, keyed by its name and labels exactly as written.
    values: BTreeMap<String, f64>,
}

impl Exposition {
    /// Parses metrics, and panics on any violation of the format. Source: Prometheus text format
    /// 0.0.4.
    fn parse(text: &str) -> Self {
        let mut metrics = Self::default();
        let mut family = (String::new(), String::new());
        assert!(text.ends_with('\n'), "missing trailing newline");
        for line in text.lines() {
            if let Some(help) = line.strip_prefix("# HELP ") {
                assert!(help.contains(' '), "no help: {line}");
            } else if let Some(type_line) = line.strip_prefix("# TYPE ") {
                let (name, kind) = type_line
                    .split_once(' ')
                    .expect("the line has a name and a type");
                assert!(["counter", "gauge", "histogram"].contains(&kind), "{line}");
                assert_eq!(kind == "counter", name.ends_with("_total"), "{line}");
                family = (name.to_owned(), kind.to_owned());
                assert!(metrics.types.insert(family.clone()), "duplicate: {line}");
            } else {
                let (series, value) = line.rsplit_once(' ').expect("the line has a value");
                let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
                let suffix = name
                    .strip_prefix(&family.0)
                    .unwrap_or_else(|| panic!("not in family {family:?}: {line}"));
                let allowed: &[&str] = if family.1 == "histogram" {
                    &["_bucket", "_sum", "_count"]
                } else {
                    &[""]
                };
                assert!(allowed.contains(&suffix), "{line}");
                let labels = labels
                    .strip_suffix('}')
                    .unwrap_or_else(|| panic!("unterminated labels: {line}"));
                for label in labels.split(',').filter(|label| !label.is_empty()) {
                    let (name, value) = label.split_once('=').expect("the label has a value");
                    let is_name = name
                        .bytes()
                        .all(|byte| byte.is_ascii_lowercase() || byte == b'_');
                    let is_quoted =
                        value.len() > 2 && value.starts_with('"') && value.ends_with('"');
                    assert!(
                        is_name && is_quoted && value.matches('"').count() == 2,
                        "{line}"
                    );
                }
                let value = value
                    .parse()
                    .unwrap_or_else(|_| panic!("not a number: {line}"));
                assert!(
                    metrics.values.insert(series.to_owned(), value).is_none(),
                    "duplicate: {line}"
                );
            }
        }
        metrics.check_histograms();
        metrics
    }

    /// Checks that each histogram's `+Inf` bucket equals its total count.
    fn check_histograms(&self) {
        for (series, count) in self
            .values
            .iter()
            .filter(|(series, _)| series.contains("_count{"))
        {
            let bucket = series
                .replace("_count{", "_bucket{")
                .replace('}', ",le=\"+Inf\"}");
            assert_eq!(self.values.get(&bucket), Some(count), "{bucket}");
        }
    }

    /// Returns a value, which is 0 if its series does not exist yet.
    fn value(&self, series: &str) -> f64 {
        self.values.get(series).copied().unwrap_or_default()
    }
}

/// Returns the name and type of each metric in the guide.
fn documented() -> BTreeSet<(String, String)> {
    let rows = GUIDE
        .lines()
        .filter_map(|line| line.strip_prefix("| `larder_"));
    let cells = rows
        .map(|row| row.split(" | ").collect::<Vec<_>>())
        .filter(|cells| cells.len() == 3);
    cells
        .map(|cells| {
            (
                format!("larder_{}", cells[0].trim_end_matches('`')),
                cells[1].to_owned(),
            )
        })
        .collect()
}

#[test]
fn metrics_are_accurate_and_documented() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let device = world.mount();
    let mount = world.device.project_root();
    let mount = mount.to_str().expect("the path is UTF-8");
    let on_device = || {
        Exposition::parse(
            &world
                .device
                .run(&["admin", "stats", mount, "--metrics"], 60)
                .ok()
                .stdout,
        )
    };
    let on_server = || {
        Exposition::parse(
            &world
                .server()
                .client()
                .ok("GET", "/metrics", &[], b"")
                .text(),
        )
    };

    let device_before = on_device();
    let server_before = on_server();
    world.put("film", &world.random_bytes(3 * MIB));
    assert!(
        eventually(|| world.file("film").exists()),
        "the device shows the new file"
    );
    assert_eq!(
        world.read("film").expect("the file is read").len() as u64,
        3 * MIB
    );
    let missing = rustix::fs::getxattr(world.file("film"), "user.none", &mut [0_u8; 8]);
    assert_eq!(errno(missing.map_err(Into::into)), Some(libc::ENODATA));
    fs::write(world.file("letter"), "dear").expect("the file is written");
    world.device.run(&["push", mount, "--wait"], 60).ok();
    let device_after = on_device();
    let server_after = on_server();

    let delta = |series: &str| device_after.value(series) - device_before.value(series);
    for op in ["lookup", "read", "write", "getxattr"] {
        let series = format!("larder_mount_request_duration_seconds_count{{op=\"{op}\"}}");
        assert!(delta(&series) >= 1.0, "{series}");
    }
    for call in ["chunks", "push"] {
        let series = format!("larder_server_call_duration_seconds_count{{call=\"{call}\"}}");
        assert!(delta(&series) >= 1.0, "{series}");
    }
    assert!(delta("larder_mount_errors_total{op=\"getxattr\",kind=\"rejected\"}") >= 1.0);
    assert!(delta("larder_fetched_bytes_total") >= (3 * MIB) as f64);
    assert!(delta("larder_chunk_cache_misses_total") >= 1.0);
    assert!(delta("larder_pushed_bytes_total") >= 4.0);
    assert_eq!(device_after.value("larder_outbox_entries"), 0.0);
    let delta = |series: &str| server_after.value(series) - server_before.value(series);
    assert_eq!(
        delta("larder_requests_total{method=\"PUT\",status=\"2xx\"}"),
        1.0
    );
    assert_eq!(
        delta("larder_request_duration_seconds_count{method=\"PUT\"}"),
        1.0
    );
    assert!(
        delta("larder_store_syncs_total") >= 1.0
            && delta("larder_received_bytes_total") > (3 * MIB) as f64
    );

    // A server with TLS and a backup exports additional metrics.
    let (bucket, _) = crate::backup::bucket_in_memory();
    let env = crate::backup::backup_env(&["--tls-self-signed", "--backup", &bucket.url("home")]);
    let server = env.start();
    let tls_and_backup_metrics =
        Exposition::parse(&env.run(&["admin", "stats", "--metrics"], 60).ok().stdout);
    assert!(tls_and_backup_metrics.value("larder_certificate_expiry_timestamp_seconds") > 2e9);
    assert!(server.stop().success());

    let all = [&device_after, &server_after, &tls_and_backup_metrics]
        .into_iter()
        .flat_map(|exposition| &exposition.types);
    let types: BTreeSet<_> = all.cloned().collect();
    assert_eq!(types, documented(), "the guide differs from the metrics");
    world.shut_down(device);
}

#[test]
fn outbox_metrics_report_count_and_age() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let device = world.mount();
    let mount = world.device.project_root();
    // List the folder now, because a folder that was never listed cannot be used offline.
    assert!(names(&mount).is_empty());
    let mount = mount.to_str().expect("the path is UTF-8");
    let metrics = || {
        Exposition::parse(
            &world
                .device
                .run(&["admin", "stats", mount, "--metrics"], 60)
                .ok()
                .stdout,
        )
    };
    world.proxy.redirect(None);
    fs::write(world.file("letter"), "dear").expect("the file is written");
    assert!(metrics().value("larder_outbox_entries") >= 1.0);
    let is_old = || metrics().value("larder_outbox_oldest_seconds") >= 1.0;
    assert!(
        crate::support::eventually(is_old),
        "the age of the change does not increase"
    );
    let is_disconnected = || metrics().value("larder_server_disconnects_total") >= 1.0;
    assert!(
        crate::support::eventually(is_disconnected),
        "the lost connection was not counted"
    );
    world.proxy.redirect(Some(world.server().address()));
    world.device.run(&["push", mount, "--wait"], 60).ok();
    let sent = metrics();
    assert_eq!(
        (
            sent.value("larder_outbox_entries"),
            sent.value("larder_outbox_oldest_seconds")
        ),
        (0.0, 0.0)
    );
    world.shut_down(device);
}

#[test]
fn debug_log_lines_identify_their_request() {
    let env = TestEnv::new().with_args(&["--log", "debug"]);
    let server = env.start();
    server.client().ok("PUT", "/dav/home/letter", &[], b"dear");
    server.client().ok("GET", "/api/me", &[], b"");
    let rejected = Client::anonymous(server.address()).send("GET", "/dav/home/letter", &[], b"");
    assert_eq!(rejected.expect("the server responds").status, 401);
    assert_ne!(env.run(&["status", "/missing"], 60).code(), 0);
    assert!(server.stop().success());
    let log = env.log();
    for (request, status) in [
        ("method=PUT path=\"/dav/home/letter\" user=\"admin\"", 201),
        ("method=GET path=\"/api/me\" user=\"admin\"", 200),
        ("method=GET path=\"/dav/home/letter\"", 401),
    ] {
        // In the log line, the request id precedes these fields.
        let line = format!(" {request}}}: larder_server::router: answered status={status}\n");
        assert!(log.contains(&line), "{line} is missing:\n{log}");
    }
    let command = "command{op=\"status\" path=\"missing\" user=";
    assert!(log.contains(command), "{command} is missing:\n{log}");
}

#[test]
fn debug_log_lines_identify_the_sync_step() {
    let Some(world) = RemoteWorld::with_mount_args(&["--log", "larder_sync=debug"]) else {
        return;
    };
    let device = world.mount();
    fs::write(world.file("letter"), "dear").expect("the file is written");
    let names_a_step = || {
        world
            .device
            .log()
            .lines()
            .any(|line| line.contains("push{entry="))
    };
    assert!(
        crate::support::eventually(names_a_step),
        "the log names no step:\n{}",
        world.device.log()
    );
    world.shut_down(device);
}
