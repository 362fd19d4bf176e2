//! Metrics of a long-running process in the text format of Prometheus.
//!
//! The parts of the program count for themselves. Their numbers are read when the text is requested, and
//! registered by name in a registry that exists only for this text. `docs/guide/monitoring.md` lists all
//! metrics, and a test compares it with the text.
//!
//! See `docs/decisions/0121-metrics-are-read-when-they-are-requested.md`.

mod labelled;

use crate::copy::status::disk_free_bytes;
use crate::drive::open_drive::OpenDrive;
use crate::remote::session::RemoteSession;
use labelled::{Durations, Labelled};
use larder_drive::Usage;
use larder_engines::postgres::Ownership;
use larder_fuse::Requests;
use larder_http::bandwidth::accounts::LimitPair;
use larder_http::counts::HttpCounts;
use larder_http::tls::Tls;
use larder_policy::Rate;
use larder_rooms::{RoomCounts, Rooms};
use larder_store::log::copy::{CopyRole, CopyStatus, TailStore};
use prometheus_client::encoding::prometheus_text::encode;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Reads the numbers of a process.
pub struct Metrics {
    /// The drive and its store.
    pub opened: Arc<OpenDrive>,
    /// The requests of the kernel.
    pub mounts: Arc<Requests>,
    /// The HTTP server, if the process has one.
    pub http: Option<HttpMetrics>,
    /// Its certificate, if it uses TLS.
    pub tls: Option<Arc<Tls>>,
}

/// What has the numbers of an HTTP server.
pub struct HttpMetrics {
    counts: Arc<HttpCounts>,
    limits: Arc<LimitPair>,
    rooms: Arc<Rooms>,
}

impl HttpMetrics {
    /// Reads the counts of its requests, the limits of its bandwidth, and its rooms.
    pub fn new(counts: &Arc<HttpCounts>, limits: &Arc<LimitPair>, rooms: &Arc<Rooms>) -> Self {
        Self { counts: counts.clone(), limits: limits.clone(), rooms: rooms.clone() }
    }
}

impl Metrics {
    /// Returns all metrics. `usage` is `None` if the disk does not answer.
    pub fn text(&self, usage: Option<Usage>) -> String {
        let mut registry = Registry::with_prefix("larder");
        let version = [("version", env!("CARGO_PKG_VERSION"))];
        let build = Labelled(vec![(version, ConstGauge::new(1_u64))]);
        registry.register("build_info", "Version of Larder; the value is always 1", build);
        register_http(&mut registry, self.http.as_ref());
        if self.http.is_some() {
            let help = "Entries of large folders that are in order by size and time";
            gauge(&mut registry, "sorted_entries", help, self.opened.drive.listing().sorted_entries() as u64);
        }
        if let Some(validity) = self.tls.as_ref().and_then(|tls| tls.validity()) {
            let help = "When the certificate of the server ends, in seconds since 1970";
            let end_s = u64::try_from(validity.end.secs()).unwrap_or(0);
            gauge(&mut registry, "certificate_end_timestamp_seconds", help, end_s);
        }
        register_mounts(&mut registry, &self.mounts);
        self.register_store(&mut registry, usage);
        if let Some((copy, _)) = self.opened.copy() {
            register_copy(&mut registry, &copy.status());
            if let Some(free_bytes) = disk_free_bytes(self.opened.data()) {
                gauge(&mut registry, "copy_disk_free_bytes", "Free space on the disk itself", free_bytes);
            }
        }
        if let Some(ownership) = self.opened.ownership() {
            register_owner(&mut registry, ownership);
        }
        if let Some(sync) = self.opened.sync() {
            self.register_sync(&mut registry, sync);
        }
        let mut text = String::with_capacity(16 << 10);
        encode(&mut text, &registry).expect("text fits into a string");
        text
    }

    fn register_store(&self, registry: &mut Registry, usage: Option<Usage>) {
        if let Some(usage) = usage {
            let help = "Total size of all files, without a quota also of deleted ones";
            gauge(registry, "used_bytes", help, usage.used_bytes);
            gauge(registry, "available_bytes", "Free space for files", usage.available_bytes);
            gauge(registry, "nodes", "Files, folders and links, with deleted ones", usage.nodes);
        }
        let cache = self.opened.drive.contents().cache_counts();
        counter(registry, "chunk_cache_hits", "Chunks that were read from memory", cache.hits);
        counter(registry, "chunk_cache_misses", "Chunks that were not in memory", cache.misses);
        let syncs = self.opened.store.sync_stats();
        counter(registry, "store_syncs", "Times that the log was synced to the disk", syncs.count);
        let help = "Writers that waited for a sync; several share one";
        counter(registry, "store_sync_waiters", help, syncs.waiters);
    }

    fn register_sync(&self, registry: &mut Registry, sync: &RemoteSession) {
        // Reading the outbox fails only with the disk.
        if let Ok(status) = sync.pusher.status() {
            gauge(registry, "outbox_entries", "Changes that the server does not have yet", status.entries);
            let oldest_s = status.oldest.unwrap_or_default().as_secs();
            gauge(registry, "outbox_oldest_seconds", "Age of the oldest of these changes", oldest_s);
            counter(registry, "pushed_bytes", "Bytes of content sent to the server", status.sent_bytes);
        }
        if let Some(fetches) = self.opened.drive.fetching().map(|fetch| fetch.counts()) {
            let help = "Chunks that are requested from the server, or will be";
            gauge(registry, "fetch_queue_chunks", help, fetches.queued_chunks as u64);
            counter(registry, "fetched_bytes", "Bytes of content received", fetches.received_bytes);
        }
        let help = "Times that the connection to the server was lost";
        counter(registry, "server_disconnects", help, sync.disconnects());
        register_calls(registry, sync);
    }
}

fn register_copy(registry: &mut Registry, status: &CopyStatus) {
    let is_replaced = matches!(status.role, CopyRole::Replaced { .. });
    let late_s = u64::try_from(status.late_ns / 1_000_000_000).unwrap_or(0);
    for (name, help, value) in [
        ("copy_complete", "1 if the drive can be restored from its copy", status.is_complete.into()),
        ("copy_failing", "1 if the last attempt to send has failed", status.error.is_some().into()),
        ("copy_replaced", "1 if another server has continued the drive", is_replaced.into()),
        ("copy_late_seconds", "Age of the oldest change that is not in the copy", late_s),
        ("copy_unsent_bytes", "Bytes that are not in the copy", status.unsent_bytes),
        ("copy_stored_bytes", "Bytes in the bucket, with the past", status.copied_bytes + status.kept_bytes),
        ("copy_local_bytes", "Bytes of the log on the disk", status.local_bytes),
    ] {
        gauge(registry, name, help, value);
    }
    let traffic = &status.traffic;
    for (name, help, value) in [
        ("copy_failures", "Requests to the bucket that failed", traffic.failures),
        ("copy_sent_bytes", "Bytes sent to the bucket", traffic.sent_bytes),
        ("copy_received_bytes", "Bytes received from the bucket", traffic.received_bytes),
        ("copy_evicted_bytes", "Bytes that were freed on the disk", status.evicted_bytes),
        ("copy_fetched_chunks", "Evicted chunks that were read", status.fetched_chunks),
        ("copy_repaired_chunks", "Damaged chunks that the copy has replaced", status.repaired_chunks),
    ] {
        counter(registry, name, help, value);
    }
    let requests = [("PUT", traffic.puts), ("GET", traffic.gets), ("DELETE", traffic.deletes)];
    let requests = requests.map(|(method, count)| ([("method", method)], ConstCounter::new(count)));
    registry.register("copy_requests", "Requests to the bucket", Labelled(requests.into()));
}

fn register_owner(registry: &mut Registry, ownership: &Ownership) {
    gauge(
        registry,
        "owner_generation",
        "Grows with each take-over of the drive",
        ownership.generation().into(),
    );
    let help = "Time for which this server may still answer";
    gauge(registry, "owner_lease_seconds", help, ownership.lease_left().as_secs());
    let status = ownership.status();
    counter(registry, "tail_rows", "Parts of the log that were stored in the database", status.rows);
    counter(registry, "tail_bytes", "Bytes of these parts", status.bytes);
    counter(
        registry,
        "tail_wait_milliseconds",
        "Time that storing them took",
        status.waited.as_millis() as u64,
    );
    counter(registry, "database_failures", "Statements of the database that failed", status.failures);
}

fn register_calls(registry: &mut Registry, sync: &RemoteSession) {
    let mut durations = Vec::new();
    let mut errors = Vec::new();
    for (call, of) in sync.calls() {
        durations.push(([("call", call)], Durations(of.durations.counts())));
        let failed = of.failed.load(Ordering::Relaxed);
        errors.extend((failed > 0).then(|| ([("call", call)], ConstCounter::new(failed))));
    }
    durations.retain(|(_, durations)| durations.0.total() > 0);
    let help = "Time until the whole response of the server";
    registry.register("server_call_duration_seconds", help, Labelled(durations));
    let help = "Calls that the server did not answer, or refused";
    registry.register("server_call_errors", help, Labelled(errors));
}

fn register_rooms(registry: &mut Registry, counts: RoomCounts) {
    gauge(registry, "rooms", "Open rooms", counts.rooms);
    gauge(registry, "room_participants", "Participants who are connected to a room", counts.participants);
    gauge(registry, "room_transfers", "Transfers in rooms that count towards the limits", counts.transfers);
    let help = "Bytes of content that the server has passed to receivers in rooms";
    counter(registry, "room_relayed_bytes", help, counts.relayed_bytes);
}

fn register_http(registry: &mut Registry, http: Option<&HttpMetrics>) {
    let Some(HttpMetrics { counts, limits, rooms }) = http else { return };
    register_rooms(registry, rooms.counts());
    let load = |count: &AtomicU64| count.load(Ordering::Relaxed);
    counter(registry, "received_bytes", "Bytes received from clients", load(&counts.received_bytes));
    counter(registry, "sent_bytes", "Bytes sent to clients", load(&counts.sent_bytes));
    counter(registry, "connections_refused", "Connections over the limit", load(&counts.refused));
    let help = "Requests with missing or wrong credentials";
    counter(registry, "unauthorized", help, load(&counts.unauthorized));
    let help = "Requests for files that waited because their sender had sent too many";
    counter(registry, "requests_delayed", help, load(&counts.delayed));
    gauge(registry, "connections", "Open connections", load(&counts.connections));
    let limit = |rate: Option<Rate>| rate.map_or(0, |rate| rate.bytes_per_s());
    let help = "Limit of bytes sent per second; 0 if there is none";
    gauge(registry, "limit_down_bytes", help, limit(limits.down.limit()));
    let help = "Limit of bytes received per second; 0 if there is none";
    gauge(registry, "limit_up_bytes", help, limit(limits.up.limit()));
    let mut requests = Vec::new();
    let mut durations = Vec::new();
    for (method, of) in counts.methods() {
        durations.push(([("method", method)], Durations(of.durations.counts())));
        let classes = of.classes().filter(|(_, count)| *count > 0);
        requests.extend(
            classes.map(|(class, count)| ([("method", method), ("status", class)], ConstCounter::new(count))),
        );
    }
    durations.retain(|(_, durations)| durations.0.total() > 0);
    registry.register("requests", "HTTP requests by method and status class", Labelled(requests));
    let help = "Time until the response headers";
    registry.register("request_duration_seconds", help, Labelled(durations));
}

fn register_mounts(registry: &mut Registry, mounts: &Requests) {
    let help = "Requests of the kernel that wait for an answer";
    gauge(registry, "mount_requests_in_flight", help, mounts.in_flight());
    let mut durations = Vec::new();
    let mut errors = Vec::new();
    for (op, of) in mounts.operations() {
        durations.push(([("op", op)], Durations(of.durations.counts())));
        for (kind, count) in [("refused", &of.refused), ("failed", &of.failed)] {
            let count = count.load(Ordering::Relaxed);
            errors.extend((count > 0).then(|| ([("op", op), ("kind", kind)], ConstCounter::new(count))));
        }
    }
    durations.retain(|(_, durations)| durations.0.total() > 0);
    let help = "Time until the answer to a request of the kernel";
    registry.register("mount_request_duration_seconds", help, Labelled(durations));
    let help = "Requests of the kernel that were refused as programs expect, or failed through a fault";
    registry.register("mount_errors", help, Labelled(errors));
}

fn counter(registry: &mut Registry, name: &str, help: &str, value: u64) {
    registry.register(name, help, ConstCounter::new(value));
}

fn gauge(registry: &mut Registry, name: &str, help: &str, value: u64) {
    // The library refuses larger values. Files that repeat chunks can add up to more.
    registry.register(name, help, ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX)));
}
