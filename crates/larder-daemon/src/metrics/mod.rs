//! Metrics of a long-running process, in the Prometheus text format.
//!
//! Each component keeps its own counters. On every scrape, they are read and registered in a
//! temporary registry that exists only for that response. `docs/guide/monitoring.md` lists all
//! metrics, and a test checks that list against the output.
//!
//! With plain counters, lower crates need no metrics library, and recording a duration takes no
//! lock.

mod labeled;

use crate::backup::status::{BackupResponse, disk_free_bytes};
use crate::drive::open_drive::OpenDrive;
use crate::health::Health;
use labeled::{Durations, Labeled};
use larder_backends::postgres::PrimaryLease;
use larder_bandwidth::accounts::LimitPair;
use larder_client::CallMetrics;
use larder_device::session::RemoteSession;
use larder_drive::Usage;
use larder_fuse::RequestMetrics;
use larder_policy::Rate;
use larder_rest_api::ProblemCode;
use larder_rooms::{RoomCounts, Rooms};
use larder_server::counters::HttpCounters;
use larder_store::log::backup::{BackupRole, BackupStatus, TailStore};
use larder_system::tls::Tls;
use prometheus_client::encoding::prometheus_text::encode;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The sources of a process's metrics.
pub struct Metrics {
    /// The drive and its store.
    pub opened: Arc<OpenDrive>,
    /// Counters of FUSE requests.
    pub mounts: Arc<RequestMetrics>,
    /// The HTTP server, if the process has one.
    pub http: Option<HttpMetrics>,
    /// The server's certificate, if it uses TLS.
    pub tls: Option<Arc<Tls>>,
}

/// The sources of an HTTP server's metrics.
pub struct HttpMetrics {
    counts: Arc<HttpCounters>,
    limits: Arc<LimitPair>,
    rooms: Arc<Rooms>,
    health: Arc<Health>,
}

impl HttpMetrics {
    /// Creates the sources from the server's request counters, bandwidth limits, rooms and health
    /// monitor.
    pub fn new(
        counts: &Arc<HttpCounters>,
        limits: &Arc<LimitPair>,
        rooms: &Arc<Rooms>,
        health: &Arc<Health>,
    ) -> Self {
        Self {
            counts: counts.clone(),
            limits: limits.clone(),
            rooms: rooms.clone(),
            health: health.clone(),
        }
    }
}

impl Metrics {
    /// Renders all metrics. `usage` is `None` if it could not be read from the disk.
    pub fn render(&self, usage: Option<Usage>) -> String {
        let mut registry = Registry::with_prefix("larder");
        let version = [("version", env!("CARGO_PKG_VERSION"))];
        let build = Labeled(vec![(version, ConstGauge::new(1_u64))]);
        registry.register(
            "build_info",
            "Version of Larder; the value is always 1",
            build,
        );

        if let Some(http) = &self.http {
            register_http(&mut registry, http);
            let help = "Entries of large folders that are kept sorted by size and time";
            gauge(
                &mut registry,
                "sorted_entries",
                help,
                self.opened.drive.listing().indexed_entries() as u64,
            );
        }
        if let Some(validity) = self.tls.as_ref().and_then(|tls| tls.validity()) {
            let help = "Expiry time of the server's certificate, as a Unix timestamp";
            let end_s = u64::try_from(validity.end.secs()).unwrap_or(0);
            gauge(
                &mut registry,
                "certificate_expiry_timestamp_seconds",
                help,
                end_s,
            );
        }

        register_mounts(&mut registry, &self.mounts);
        self.register_store(&mut registry, usage);
        if let Some((backup, _)) = self.opened.backup() {
            let is_damaged =
                BackupResponse::read(&self.opened).is_some_and(|backup| backup.is_damaged());
            register_backup(&mut registry, &backup.status(), is_damaged);
            if let Some(free_bytes) = disk_free_bytes(self.opened.data()) {
                gauge(
                    &mut registry,
                    "backup_disk_free_bytes",
                    "Free space on the local disk",
                    free_bytes,
                );
            }
        }

        if let Some(primary_lease) = self.opened.primary_lease() {
            register_primary(&mut registry, primary_lease);
        }
        if let Some(device) = self.opened.device() {
            register_sync(&mut registry, &device.sessions());
            register_calls(&mut registry, device.call_metrics());
        }

        let mut text = String::with_capacity(16 << 10);
        encode(&mut text, &registry).expect("writing to a String succeeds");
        text
    }

    fn register_store(&self, registry: &mut Registry, usage: Option<Usage>) {
        if let Some(usage) = usage {
            let help = "Total size of all files, including deleted ones if there is no quota";
            gauge(registry, "used_bytes", help, usage.used_bytes);
            gauge(
                registry,
                "available_bytes",
                "Free space for files",
                usage.available_bytes,
            );
            gauge(
                registry,
                "nodes",
                "Files, folders and links, including deleted ones",
                usage.nodes,
            );
        }

        let cache = self.opened.drive.contents().cache_counts();
        counter(
            registry,
            "chunk_cache_hits",
            "Chunks that were read from memory",
            cache.hits,
        );
        counter(
            registry,
            "chunk_cache_misses",
            "Chunks that were not in memory",
            cache.misses,
        );

        let syncs = self.opened.store.sync_stats();
        counter(
            registry,
            "store_syncs",
            "Syncs of the log to disk",
            syncs.count,
        );
        let help = "Writers that waited for a sync, which several can share";
        counter(registry, "store_sync_waiters", help, syncs.waiters);
    }
}

/// Registers the metrics of a device, summed over its projects.
fn register_sync(registry: &mut Registry, sessions: &[Arc<RemoteSession>]) {
    // Reading the outbox only fails on a disk error.
    let pushes: Vec<_> = sessions
        .iter()
        .filter_map(|session| session.pusher.status().ok())
        .collect();
    let entries = pushes.iter().map(|push| push.entries).sum();
    gauge(
        registry,
        "outbox_entries",
        "Changes not yet sent to the server",
        entries,
    );
    let oldest = pushes.iter().filter_map(|push| push.oldest_age).max();
    let help = "Age of the oldest unsent change";
    gauge(
        registry,
        "outbox_oldest_seconds",
        help,
        oldest.unwrap_or_default().as_secs(),
    );
    let sent_bytes = pushes.iter().map(|push| push.sent_bytes).sum();
    counter(
        registry,
        "pushed_bytes",
        "Bytes of content sent to the server",
        sent_bytes,
    );

    let fetches: Vec<_> = sessions
        .iter()
        .filter_map(|session| Some(session.drive.fetcher()?.counts()))
        .collect();
    let queued = fetches.iter().map(|fetch| fetch.queued_chunks as u64).sum();
    let help = "Chunks that are queued or being fetched from the server";
    gauge(registry, "fetch_queue_chunks", help, queued);
    let received_bytes = fetches.iter().map(|fetch| fetch.received_bytes).sum();
    counter(
        registry,
        "fetched_bytes",
        "Bytes of content received",
        received_bytes,
    );

    let prefetches = || fetches.iter().map(|fetch| &fetch.prefetch);
    let received_bytes = prefetches().map(|prefetch| prefetch.received_bytes).sum();
    counter(
        registry,
        "prefetch_bytes",
        "Bytes of files prefetched",
        received_bytes,
    );
    let used_bytes = prefetches().map(|prefetch| prefetch.used_bytes).sum();
    counter(
        registry,
        "prefetch_used_bytes",
        "Prefetched bytes that were read",
        used_bytes,
    );
    let wasted_bytes = prefetches().map(|prefetch| prefetch.wasted_bytes).sum();
    let help = "Prefetched bytes that were dropped unread";
    counter(registry, "prefetch_wasted_bytes", help, wasted_bytes);

    // All projects lose the connection together.
    let disconnects = sessions.iter().map(|session| session.disconnects()).max();
    let help = "Lost connections to the server";
    counter(
        registry,
        "server_disconnects",
        help,
        disconnects.unwrap_or(0),
    );
}

fn register_backup(registry: &mut Registry, status: &BackupStatus, is_damaged: bool) {
    let is_replaced = matches!(status.role, BackupRole::Replaced { .. });
    let lag_s = u64::try_from(status.lag_ns / 1_000_000_000).unwrap_or(0);
    for (name, help, value) in [
        (
            "backup_complete",
            "1 if the drive can be restored from its backup",
            status.is_complete.into(),
        ),
        (
            "backup_failing",
            "1 if the last backup attempt failed",
            status.error.is_some().into(),
        ),
        (
            "backup_damaged",
            "1 if the backup has lost data",
            is_damaged.into(),
        ),
        (
            "backup_replaced",
            "1 if another server has taken over the drive",
            is_replaced.into(),
        ),
        (
            "backup_lag_seconds",
            "Age of the oldest change that is not backed up yet",
            lag_s,
        ),
        (
            "backup_unsent_bytes",
            "Bytes that are not backed up yet",
            status.unsent_bytes,
        ),
        (
            "backup_stored_bytes",
            "Bytes in the bucket, including older restore points",
            status.current_bytes + status.retained_bytes,
        ),
        (
            "backup_local_bytes",
            "Size of the log on the local disk",
            status.local_bytes,
        ),
    ] {
        gauge(registry, name, help, value);
    }

    let traffic = &status.traffic;
    for (name, help, value) in [
        (
            "backup_failures",
            "Failed requests to the bucket",
            traffic.failures,
        ),
        (
            "backup_sent_bytes",
            "Bytes sent to the bucket",
            traffic.sent_bytes,
        ),
        (
            "backup_received_bytes",
            "Bytes received from the bucket",
            traffic.received_bytes,
        ),
        (
            "backup_offloaded_bytes",
            "Bytes freed on the local disk by offloading",
            status.offloaded_bytes,
        ),
        (
            "backup_fetched_chunks",
            "Offloaded chunks that were read",
            status.fetched_chunks,
        ),
        (
            "backup_repaired_chunks",
            "Damaged chunks that were repaired from the backup",
            status.repaired_chunks,
        ),
    ] {
        counter(registry, name, help, value);
    }

    let requests = [
        ("PUT", traffic.puts),
        ("GET", traffic.gets),
        ("DELETE", traffic.deletes),
    ];
    let requests = requests.map(|(method, count)| ([("method", method)], ConstCounter::new(count)));
    registry.register(
        "backup_requests",
        "Requests to the bucket",
        Labeled(requests.into()),
    );
}

fn register_primary(registry: &mut Registry, primary_lease: &PrimaryLease) {
    gauge(
        registry,
        "primary_epoch",
        "Epoch of the primary, which increases with each failover",
        primary_lease.epoch().into(),
    );
    let help = "Time remaining on the primary's lease";
    gauge(
        registry,
        "primary_lease_seconds",
        help,
        primary_lease.remaining().as_secs(),
    );

    let status = primary_lease.status();
    counter(
        registry,
        "tail_rows",
        "WAL tail rows written to the database",
        status.rows,
    );
    counter(
        registry,
        "tail_bytes",
        "WAL tail bytes written to the database",
        status.bytes,
    );
    counter(
        registry,
        "tail_wait_milliseconds",
        "Time spent writing the WAL tail to the database",
        status.wait_time.as_millis() as u64,
    );
    counter(
        registry,
        "database_failures",
        "Failed database statements",
        status.failures,
    );
}

fn register_calls(registry: &mut Registry, metrics: &CallMetrics) {
    let mut durations = Vec::new();
    let mut errors = Vec::new();
    for (call, stats) in metrics.calls() {
        durations.push(([("call", call)], Durations(stats.durations.counts())));
        let failed = stats.failed.load(Ordering::Relaxed);
        if failed > 0 {
            errors.push(([("call", call)], ConstCounter::new(failed)));
        }
    }
    durations.retain(|(_, Durations(histogram))| histogram.total() > 0);

    let help = "Time until the server's complete response";
    registry.register("server_call_duration_seconds", help, Labeled(durations));
    let help = "Calls that got no response or were rejected by the server";
    registry.register("server_call_errors", help, Labeled(errors));
}

fn register_rooms(registry: &mut Registry, counts: RoomCounts) {
    gauge(registry, "rooms", "Open rooms", counts.rooms);
    gauge(
        registry,
        "room_participants",
        "Participants connected to a room",
        counts.participants,
    );
    gauge(
        registry,
        "room_transfers",
        "Room transfers that count toward the limits",
        counts.transfers,
    );
    let help = "Bytes relayed to receivers in rooms";
    counter(registry, "room_relayed_bytes", help, counts.relayed_bytes);
}

fn register_problems(registry: &mut Registry, health: &Health) {
    // Before the first check there are no values, because zeros would mean that all is well.
    let mut values = Vec::new();
    if let Some(current) = health.latest_codes() {
        for code in ProblemCode::ALL {
            let value = u64::from(current.contains(&code));
            values.push(([("code", code.name())], ConstGauge::new(value)));
        }
    }

    let help = "1 if the problem is on the server's list of problems";
    registry.register("problem", help, Labeled(values));
}

fn register_http(registry: &mut Registry, http: &HttpMetrics) {
    let HttpMetrics {
        counts,
        limits,
        rooms,
        health,
    } = http;
    register_problems(registry, health);
    register_rooms(registry, rooms.counts());

    let load = |count: &AtomicU64| count.load(Ordering::Relaxed);
    counter(
        registry,
        "received_bytes",
        "Bytes received from clients",
        load(&counts.received_bytes),
    );
    counter(
        registry,
        "sent_bytes",
        "Bytes sent to clients",
        load(&counts.sent_bytes),
    );
    counter(
        registry,
        "connections_refused",
        "Connections rejected because of the connection limit",
        load(&counts.rejected_connections),
    );
    let help = "Requests with missing or invalid credentials";
    counter(
        registry,
        "unauthorized",
        help,
        load(&counts.unauthorized_requests),
    );
    let help = "File requests delayed by the per-user rate limit";
    counter(
        registry,
        "requests_delayed",
        help,
        load(&counts.delayed_requests),
    );
    gauge(
        registry,
        "connections",
        "Open connections",
        load(&counts.connections),
    );

    let limit = |rate: Option<Rate>| rate.map_or(0, |rate| rate.bytes_per_s());
    let help = "Download limit in bytes per second, or 0 if there is none";
    gauge(
        registry,
        "limit_down_bytes",
        help,
        limit(limits.down.limit()),
    );
    let help = "Upload limit in bytes per second, or 0 if there is none";
    gauge(registry, "limit_up_bytes", help, limit(limits.up.limit()));

    let mut requests = Vec::new();
    let mut durations = Vec::new();
    for (method, stats) in counts.methods() {
        durations.push(([("method", method)], Durations(stats.durations.counts())));
        for (class, count) in stats.classes() {
            if count > 0 {
                let labels = [("method", method), ("status", class)];
                requests.push((labels, ConstCounter::new(count)));
            }
        }
    }
    durations.retain(|(_, Durations(histogram))| histogram.total() > 0);

    registry.register(
        "requests",
        "HTTP requests by method and status class",
        Labeled(requests),
    );
    let help = "Time until the response headers";
    registry.register("request_duration_seconds", help, Labeled(durations));
}

fn register_mounts(registry: &mut Registry, mounts: &RequestMetrics) {
    let help = "Kernel requests waiting for a response";
    gauge(
        registry,
        "mount_requests_in_flight",
        help,
        mounts.in_flight(),
    );

    let mut durations = Vec::new();
    let mut errors = Vec::new();
    for (op, stats) in mounts.operations() {
        durations.push(([("op", op)], Durations(stats.durations.counts())));
        for (kind, count) in [("rejected", &stats.rejected), ("failed", &stats.failed)] {
            let count = count.load(Ordering::Relaxed);
            if count > 0 {
                errors.push(([("op", op), ("kind", kind)], ConstCounter::new(count)));
            }
        }
    }
    durations.retain(|(_, Durations(histogram))| histogram.total() > 0);

    let help = "Time taken to respond to a kernel request";
    registry.register("mount_request_duration_seconds", help, Labeled(durations));
    let help =
        "Kernel requests that were rejected with an ordinary error, or failed because of a fault";
    registry.register("mount_errors", help, Labeled(errors));
}

fn counter(registry: &mut Registry, name: &str, help: &str, value: u64) {
    registry.register(name, help, ConstCounter::new(value));
}

fn gauge(registry: &mut Registry, name: &str, help: &str, value: u64) {
    // The library rejects values above `i64::MAX`. The total size of all files can exceed that,
    // because files can reference the same chunks any number of times.
    registry.register(
        name,
        help,
        ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX)),
    );
}
