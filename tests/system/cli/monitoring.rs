//! Tests the metrics, with a real mount and real sockets.

use crate::support::http::Client;
use crate::support::remote::{MIB, World, errno, names};
use crate::support::server::Place;
use crate::support::soon;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;

/// The page that lists all metrics.
const GUIDE: &str = include_str!("../../../docs/guide/monitoring.md");

/// The content of a text of metrics.
#[derive(Default)]
struct Exposition {
    /// Name and type of each metric.
    types: BTreeSet<(String, String)>,
    /// The value of each series, by its name and labels as they are written.
    values: BTreeMap<String, f64>,
}

impl Exposition {
    /// Reads a text, and panics where it breaks a rule of the format. Source: Prometheus text format 0.0.4.
    fn parse(text: &str) -> Self {
        let mut read = Self::default();
        let mut family = (String::new(), String::new());
        assert!(text.ends_with('\n'), "the last line has no end");
        for line in text.lines() {
            if let Some(described) = line.strip_prefix("# HELP ") {
                assert!(described.contains(' '), "no help: {line}");
            } else if let Some(typed) = line.strip_prefix("# TYPE ") {
                let (name, kind) = typed.split_once(' ').expect("the line has a name and a type");
                assert!(["counter", "gauge", "histogram"].contains(&kind), "{line}");
                assert_eq!(kind == "counter", name.ends_with("_total"), "{line}");
                family = (name.to_owned(), kind.to_owned());
                assert!(read.types.insert(family.clone()), "twice: {line}");
            } else {
                let (series, value) = line.rsplit_once(' ').expect("the line has a value");
                let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
                let suffix =
                    name.strip_prefix(&family.0).unwrap_or_else(|| panic!("not of {family:?}: {line}"));
                let allowed: &[&str] =
                    if family.1 == "histogram" { &["_bucket", "_sum", "_count"] } else { &[""] };
                assert!(allowed.contains(&suffix), "{line}");
                let labels = labels.strip_suffix('}').unwrap_or_else(|| panic!("labels without end: {line}"));
                for label in labels.split(',').filter(|label| !label.is_empty()) {
                    let (name, value) = label.split_once('=').expect("the label has a value");
                    let is_name = name.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
                    let is_quoted = value.len() > 2 && value.starts_with('"') && value.ends_with('"');
                    assert!(is_name && is_quoted && value.matches('"').count() == 2, "{line}");
                }
                let value = value.parse().unwrap_or_else(|_| panic!("no number: {line}"));
                assert!(read.values.insert(series.to_owned(), value).is_none(), "twice: {line}");
            }
        }
        read.check_histograms();
        read
    }

    /// Checks that the last bucket of each histogram holds all that was counted.
    fn check_histograms(&self) {
        for (series, count) in self.values.iter().filter(|(series, _)| series.contains("_count{")) {
            let bucket = series.replace("_count{", "_bucket{").replace('}', ",le=\"+Inf\"}");
            assert_eq!(self.values.get(&bucket), Some(count), "{bucket}");
        }
    }

    /// Returns a value, which is 0 if its series does not exist yet.
    fn of(&self, series: &str) -> f64 {
        self.values.get(series).copied().unwrap_or_default()
    }
}

/// Returns the name and type of each metric in the guide.
fn documented() -> BTreeSet<(String, String)> {
    let rows = GUIDE.lines().filter_map(|line| line.strip_prefix("| `larder_"));
    let cells = rows.map(|row| row.split(" | ").collect::<Vec<_>>()).filter(|cells| cells.len() == 3);
    cells.map(|cells| (format!("larder_{}", cells[0].trim_end_matches('`')), cells[1].to_owned())).collect()
}

#[test]
fn metrics_count_what_happens_and_are_all_in_the_guide() {
    let Some(world) = World::new() else { return };
    let device = world.mount();
    let mount = world.device.mount();
    let mount = mount.to_str().expect("the path is UTF-8");
    let on_device =
        || Exposition::parse(&world.device.run(&["admin", "stats", mount, "--metrics"], 60).ok().stdout);
    let on_server = || Exposition::parse(&world.server().client().ok("GET", "/metrics", &[], b"").text());

    let device_before = on_device();
    let server_before = on_server();
    world.put("film", &world.random_bytes(3 * MIB));
    assert!(soon(|| world.file("film").exists()), "the device shows the new file");
    assert_eq!(world.read("film").expect("the file is read").len() as u64, 3 * MIB);
    let missing = rustix::fs::getxattr(world.file("film"), "user.none", &mut [0_u8; 8]);
    assert_eq!(errno(missing.map_err(Into::into)), Some(libc::ENODATA));
    fs::write(world.file("letter"), "dear").expect("the file is written");
    world.device.run(&["admin", "push", mount, "--wait"], 60).ok();
    let device_after = on_device();
    let server_after = on_server();

    let grown = |series: &str| device_after.of(series) - device_before.of(series);
    for op in ["lookup", "read", "write", "getxattr"] {
        let series = format!("larder_mount_request_duration_seconds_count{{op=\"{op}\"}}");
        assert!(grown(&series) >= 1.0, "{series}");
    }
    for call in ["chunks", "push"] {
        let series = format!("larder_server_call_duration_seconds_count{{call=\"{call}\"}}");
        assert!(grown(&series) >= 1.0, "{series}");
    }
    assert!(grown("larder_mount_errors_total{op=\"getxattr\",kind=\"refused\"}") >= 1.0);
    assert!(grown("larder_fetched_bytes_total") >= (3 * MIB) as f64);
    assert!(grown("larder_chunk_cache_misses_total") >= 1.0);
    assert!(grown("larder_pushed_bytes_total") >= 4.0);
    assert_eq!(device_after.of("larder_outbox_entries"), 0.0);
    let grown = |series: &str| server_after.of(series) - server_before.of(series);
    assert_eq!(grown("larder_requests_total{method=\"PUT\",status=\"2xx\"}"), 1.0);
    assert_eq!(grown("larder_request_duration_seconds_count{method=\"PUT\"}"), 1.0);
    assert!(
        grown("larder_store_syncs_total") >= 1.0 && grown("larder_received_bytes_total") > (3 * MIB) as f64
    );

    // A server with TLS and a copy has more.
    let (bucket, _) = crate::copy::bucket_in_memory();
    let place = crate::copy::place(&["--tls-self-signed", "--copy", &bucket.url("home")]);
    let server = place.start();
    let encrypted = Exposition::parse(&place.run(&["admin", "stats", "--metrics"], 60).ok().stdout);
    assert!(encrypted.of("larder_certificate_end_timestamp_seconds") > 2e9);
    assert!(server.stop().success());

    let all = [&device_after, &server_after, &encrypted].into_iter().flat_map(|read| &read.types);
    let types: BTreeSet<_> = all.cloned().collect();
    assert_eq!(types, documented(), "the guide differs from the metrics");
    world.end(device);
}

#[test]
fn unsent_changes_show_their_number_and_their_age() {
    let Some(world) = World::new() else { return };
    let device = world.mount();
    let mount = world.device.mount();
    // A folder that was never listed needs the server.
    assert!(names(&mount).is_empty());
    let mount = mount.to_str().expect("the path is UTF-8");
    let metrics =
        || Exposition::parse(&world.device.run(&["admin", "stats", mount, "--metrics"], 60).ok().stdout);
    world.proxy.redirect(None);
    fs::write(world.file("letter"), "dear").expect("the file is written");
    assert!(metrics().of("larder_outbox_entries") >= 1.0);
    let is_old = || metrics().of("larder_outbox_oldest_seconds") >= 1.0;
    assert!(crate::support::soon(is_old), "the change does not age");
    let is_lost = || metrics().of("larder_server_disconnects_total") >= 1.0;
    assert!(crate::support::soon(is_lost), "the lost connection was not counted");
    world.proxy.redirect(Some(world.server().address()));
    world.device.run(&["admin", "push", mount, "--wait"], 60).ok();
    let sent = metrics();
    assert_eq!((sent.of("larder_outbox_entries"), sent.of("larder_outbox_oldest_seconds")), (0.0, 0.0));
    world.end(device);
}

#[test]
fn a_debug_log_names_the_request_of_each_line() {
    let place = Place::new().with(&["--log", "debug"]);
    let server = place.start();
    server.client().ok("PUT", "/dav/home/letter", &[], b"dear");
    server.client().ok("GET", "/api/me", &[], b"");
    let refused = Client::anonymous(server.address()).send("GET", "/dav/home/letter", &[], b"");
    assert_eq!(refused.expect("the server answers").status, 401);
    assert_ne!(place.run(&["status", "/missing"], 60).code(), 0);
    assert!(server.stop().success());
    let log = place.log();
    for (request, status) in [
        ("method=PUT path=\"/dav/home/letter\" user=\"admin\"", 201),
        ("method=GET path=\"/api/me\" user=\"admin\"", 200),
        ("method=GET path=\"/dav/home/letter\"", 401),
    ] {
        // The id of the request comes first.
        let line = format!(" {request}}}: larder_http::router: answered status={status}\n");
        assert!(log.contains(&line), "{line} is missing:\n{log}");
    }
    let command = "command{op=\"status\" path=\"missing\" user=";
    assert!(log.contains(command), "{command} is missing:\n{log}");
}

#[test]
fn a_debug_log_names_the_step_of_a_device() {
    let Some(world) = World::with(&["--log", "larder_sync=debug"]) else { return };
    let device = world.mount();
    fs::write(world.file("letter"), "dear").expect("the file is written");
    let is_named = || world.device.log().lines().any(|line| line.contains("push{entry="));
    assert!(crate::support::soon(is_named), "the log names no step:\n{}", world.device.log());
    world.end(device);
}
