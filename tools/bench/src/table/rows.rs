//! Defines the rows of the report and their targets. A value recorded under an id that has no row
//! here is left out of the Markdown report.

use crate::no_op_fuse;

/// A performance target for a row. Factors are relative to the result of a peer, meaning another
/// contender.
#[derive(Debug, Clone, Copy)]
pub enum Goal {
    /// At least this multiple of the fastest peer.
    Fastest(f64),
    /// At least this multiple of the named peer.
    Peer(&'static str, f64),
    /// At least this multiple of every peer except the named one.
    Except(&'static str, f64),
    /// At most this multiple of the named peer's time or other cost.
    Time(&'static str, f64),
    /// At most this absolute value.
    AtMost(f64),
    /// At least this absolute value.
    AtLeast(f64),
}

/// A row of the table.
pub struct Row {
    /// The identifier used in the code and in JSON output.
    pub id: &'static str,
    /// A description of the workload. A size or count that depends on the options is a placeholder
    /// such as `{size}`, which the `labels` module defines.
    pub workload: &'static str,
    /// The unit of the values. Higher is better unless [`Row::lower_is_better`] returns true.
    pub unit: &'static str,
    /// The targets for Larder.
    pub goals: &'static [Goal],
}

impl Row {
    /// Returns true if lower values are better.
    pub fn lower_is_better(&self) -> bool {
        matches!(
            self.unit,
            "ms" | "s" | "MiB" | "%" | "RTT" | "s/GiB" | "ms/s" | "flushes" | "connections"
        )
    }
}

const fn row(
    id: &'static str,
    workload: &'static str,
    unit: &'static str,
    goals: &'static [Goal],
) -> Row {
    Row {
        id,
        workload,
        unit,
        goals,
    }
}

/// A read in a mount may add as much time as the kernel's requests take.
const SMALL_READS: [Goal; 1] = [Goal::Peer(no_op_fuse::NAME, 0.5)];
/// A change also writes the log, the index and the history.
const SMALL_CHANGES: [Goal; 1] = [Goal::Peer(no_op_fuse::NAME, 0.25)];
const ONE_CORE: [Goal; 1] = [Goal::Peer("one core", 0.6)];

/// All rows, in the order of the report.
pub const ROWS: &[Row] = &[
    row(
        "tls_warm_1",
        "GET {size} over TLS, warm",
        "MiB/s",
        &[Goal::Fastest(1.0)],
    ),
    row(
        "tls_warm_8",
        "GET {size} over TLS, warm, 8 clients",
        "MiB/s",
        &[Goal::Fastest(1.0)],
    ),
    row(
        "tls_cold_1",
        "GET {size} over TLS, cold",
        "MiB/s",
        &[Goal::Fastest(1.0)],
    ),
    row("get", "GET {size} without TLS, warm", "MiB/s", &[]),
    row(
        "put_synced",
        "PUT {size} new data; peers with a final sync",
        "MiB/s",
        &[Goal::Fastest(1.0)],
    ),
    row(
        "put",
        "PUT {size} new data; peers without a sync",
        "MiB/s",
        &[],
    ),
    row(
        "small_put_synced",
        "PUT 4 KiB files, 8 connections; peers with a final sync",
        "files/s",
        &[Goal::Fastest(1.2)],
    ),
    row(
        "small_put",
        "PUT 4 KiB files, 8 connections; peers without a sync",
        "files/s",
        &[],
    ),
    row(
        "small_get",
        "GET 4 KiB files, 8 connections",
        "files/s",
        &[Goal::Peer("nginx", 1.0), Goal::Except("nginx", 1.5)],
    ),
    row(
        "list_10k",
        "PROPFIND of {short_listing} entries",
        "entries/s",
        &[Goal::Peer("nginx", 1.0), Goal::Except("nginx", 3.0)],
    ),
    row(
        "list_100k",
        "PROPFIND of {long_listing} entries",
        "entries/s",
        &[Goal::Peer("nginx", 1.0), Goal::Except("nginx", 3.0)],
    ),
    row(
        "list_growth",
        "growth of peak RSS by the PROPFIND of {long_listing}",
        "MiB",
        &[Goal::AtMost(32.0)],
    ),
    row(
        "locked_put",
        "LOCK, PUT of 4 KiB and UNLOCK, 8 connections",
        "files/s",
        &[],
    ),
    row(
        "copy",
        "COPY of a {size} folder",
        "ms",
        &[Goal::AtMost(50.0)],
    ),
    row(
        "move",
        "MOVE of a {size} folder",
        "ms",
        &[Goal::AtMost(50.0)],
    ),
    row(
        "upload_chunks",
        "upload of {size} in chunks over 4 connections",
        "MiB/s",
        &[Goal::Peer("plain PUT", 0.9)],
    ),
    row(
        "upload_tus",
        "the same with tus, in one request",
        "MiB/s",
        &[Goal::Peer("plain PUT", 0.8)],
    ),
    row(
        "auth",
        "GET of an invitation over REST",
        "requests/s",
        &[Goal::Peer("without a login", 0.8)],
    ),
    row(
        "event",
        "project event delivered to 1,000 watching members, p99",
        "ms",
        &[Goal::AtMost(200.0)],
    ),
    row(
        "event_rss",
        "peak RSS with those watchers",
        "MiB",
        &[Goal::AtMost(150.0)],
    ),
    row(
        "page_first_size",
        "first page by size of {names} files",
        "ms",
        &[Goal::AtMost(10_000.0)],
    ),
    row(
        "page_first_time",
        "first page by time",
        "ms",
        &[Goal::AtMost(20.0)],
    ),
    row(
        "page_name",
        "any page by name, p99",
        "ms",
        &[Goal::AtMost(20.0)],
    ),
    row(
        "page_size",
        "any later page by size, p99",
        "ms",
        &[Goal::AtMost(20.0)],
    ),
    row(
        "page_time",
        "any later page by time, p99",
        "ms",
        &[Goal::AtMost(20.0)],
    ),
    row("page_all", "all pages, in every order", "entries/s", &[]),
    row(
        "schedules_due",
        "a device's next run, with {schedules} due, p99",
        "ms",
        &[Goal::AtMost(100.0)],
    ),
    row(
        "sync_first",
        "first `larder sync` of {synced_files} files of 4 KiB and one of {size}",
        "s",
        &[
            Goal::Peer("rclone bisync", 2.0),
            Goal::Peer("nextcloudcmd", 5.0),
        ],
    ),
    row(
        "sync_edits",
        "next sync after {edits} edits and {renames} renames on each side",
        "s",
        &[Goal::AtMost(2.0)],
    ),
    row(
        "sync_byte",
        "sync after changing one byte of the {size} file",
        "s",
        &[Goal::Peer("rclone bisync", 10.0)],
    ),
    row(
        "sync_byte_sent",
        "data sent for that change",
        "MiB",
        &[Goal::AtMost(3.0)],
    ),
    row(
        "sync_again",
        "`larder sync` of {unchanged_files} files that have not changed",
        "s",
        &[Goal::AtMost(1.5), Goal::Peer("rclone bisync", 3.0)],
    ),
    row(
        "sync_rss",
        "peak RSS of that sync",
        "MiB",
        &[Goal::AtMost(200.0)],
    ),
    row(
        "sync_there",
        "`larder sync --watch`: a change reaches the server, p99",
        "s",
        &[Goal::AtMost(2.0)],
    ),
    row(
        "sync_back",
        "the same change reaches another device, p99",
        "s",
        &[Goal::AtMost(4.0)],
    ),
    row(
        "devices_first",
        "two devices: first sync of {synced_files} files of 4 KiB and one of {size}",
        "s",
        &[],
    ),
    row(
        "devices_change",
        "two devices: a new file arrives, median; default delays (Syncthing: 10 s)",
        "s",
        &[],
    ),
    row(
        "copy_flushes",
        "`larder copy` of 1,000 files of 4 KiB, on the server",
        "flushes",
        &[Goal::AtMost(30.0)],
    ),
    row(
        "seq_write",
        "local mount: sequential write of {size} with fsync",
        "MiB/s",
        &[Goal::Peer("ext4", 0.7)],
    ),
    row("seq_read_warm", "read back warm", "MiB/s", &[]),
    row(
        "seq_read_cold",
        "read back cold",
        "MiB/s",
        &[Goal::Peer("ext4", 0.7)],
    ),
    row(
        "create",
        "create {mount_files} files of 4 KiB",
        "files/s",
        &SMALL_CHANGES,
    ),
    row("stat", "stat them", "files/s", &SMALL_READS),
    row("stat_again", "stat them again, unchanged", "files/s", &[]),
    row(
        "small_read",
        "open, read and close them after a write",
        "files/s",
        &SMALL_READS,
    ),
    row("list", "list their names (`ls`)", "files/s", &SMALL_READS),
    row(
        "list_long",
        "list them with attributes (`ls -l`)",
        "files/s",
        &SMALL_READS,
    ),
    row("rename", "rename them", "files/s", &SMALL_CHANGES),
    row("delete", "delete them", "files/s", &SMALL_CHANGES),
    row(
        "random_read",
        "random 4 KiB reads in {size}, buffered",
        "ops/s",
        &[],
    ),
    row(
        "random_read_cold",
        "random 4 KiB reads in {size}, cold",
        "ops/s",
        &[],
    ),
    row(
        "random_write",
        "random 4 KiB writes in {size}, buffered",
        "ops/s",
        &SMALL_CHANGES,
    ),
    row(
        "random_write_fsync",
        "the same, with the fsync at the end",
        "ops/s",
        &[Goal::Peer("ext4", 0.15)],
    ),
    row(
        "quiet_create",
        "quiet machine: create {cores_files} files of 4 KiB",
        "files/s",
        &ONE_CORE,
    ),
    row("quiet_stat", "stat them", "files/s", &ONE_CORE),
    row(
        "quiet_read",
        "open, read and close them",
        "files/s",
        &ONE_CORE,
    ),
    row(
        "busy_create",
        "all cores busy: create {cores_files} files of 4 KiB",
        "files/s",
        &[],
    ),
    row("busy_stat", "stat them", "files/s", &[]),
    row("busy_read", "open, read and close them", "files/s", &[]),
    row("idle_cpu", "CPU time of an idle mount", "ms/s", &[]),
    row(
        "tree_copy",
        "`cp -a` of {tree_files} small files into a local mount",
        "s",
        &SMALL_CHANGES,
    ),
    row("tree_search", "`grep -r` in them", "s", &SMALL_READS),
    row("tree_remove", "`rm -rf` of them", "s", &SMALL_CHANGES),
    row(
        "remote_tree_copy",
        "`cp -a` of {tree_files} small files into a remote mount",
        "s",
        &SMALL_CHANGES,
    ),
    row("remote_tree_search", "`grep -r` in them", "s", &SMALL_READS),
    row(
        "remote_tree_remove",
        "`rm -rf` of them",
        "s",
        &SMALL_CHANGES,
    ),
    row(
        "crowd_listed",
        "remote mount of {crowd_files} files, to the first listing",
        "s",
        &[Goal::AtMost(1.0)],
    ),
    row(
        "crowd_rss",
        "peak RSS at that time",
        "MiB",
        &[Goal::AtMost(150.0)],
    ),
    row(
        "crowd_known",
        "peak RSS once all names are listed",
        "MiB",
        &[Goal::AtMost(150.0)],
    ),
    row(
        "first_byte",
        "first byte of a cold {size} file, 40 ms away",
        "RTT",
        &[Goal::AtMost(2.5)],
    ),
    row(
        "remote_cold",
        "remote mount: read {size} for the first time",
        "MiB/s",
        &[Goal::Peer("rclone mount", 1.5)],
    ),
    row("device_cpu", "device CPU time for that read", "s/GiB", &[]),
    row("server_cpu", "server CPU time for that read", "s/GiB", &[]),
    row(
        "line_read",
        "read 64 MiB over 100 Mbit/s, 40 ms away, 0.1 % loss: share of the bandwidth",
        "ratio",
        &[Goal::AtLeast(0.9)],
    ),
    row(
        "remote_again",
        "remote mount: read it again",
        "MiB/s",
        &[Goal::Peer("local mount", 0.95)],
    ),
    row(
        "git_status",
        "`git status` of {status_files} cached files",
        "ms",
        &[Goal::Peer("ext4", 0.5)],
    ),
    row(
        "git_clone",
        "`git clone` of {clone_files} files into a remote mount that sends them",
        "s",
        &[Goal::Time("server stopped", 1.3)],
    ),
    row(
        "push_5",
        "copy 5 MB into a remote mount, until the server has it",
        "s",
        &[Goal::AtMost(0.2)],
    ),
    row("push_50", "the same with 50 MB", "s", &[Goal::AtMost(1.0)]),
    row(
        "held_read",
        "remote mount: first read of {size} that only a host device has",
        "MiB/s",
        &[Goal::Peer("from the server", 0.5)],
    ),
    row(
        "held_first_byte",
        "its first byte, with both devices 40 ms from the server",
        "RTT",
        &[Goal::AtMost(4.0)],
    ),
    row(
        "publish_start",
        "`larder publish` of {names} known files, until all are compared",
        "s",
        &[Goal::AtMost(60.0)],
    ),
    row(
        "publish_rss",
        "peak RSS of that publish",
        "MiB",
        &[Goal::AtMost(300.0)],
    ),
    row(
        "fetch_rss",
        "peak RSS of 100 files of 16 MiB fetched at once",
        "MiB",
        &[Goal::AtMost(400.0)],
    ),
    row(
        "send",
        "send {size} from shell to shell through a relay",
        "MiB/s",
        &[
            Goal::Peer("croc", 2.5),
            Goal::Peer("wormhole", 2.5),
            Goal::Peer("larder --plain", 0.75),
        ],
    ),
    row("send_5", "the same with 5 MB", "s", &[Goal::AtMost(0.2)]),
    row("send_50", "the same with 50 MB", "s", &[Goal::AtMost(1.0)]),
    row(
        "send_rss",
        "growth of the server's peak RSS during the {size} transfer",
        "MiB",
        &[Goal::AtMost(9.5)],
    ),
    row(
        "send_end",
        "from the receiver's exit until the sender and the room are gone",
        "s",
        &[Goal::AtMost(1.0)],
    ),
    row(
        "rss_in",
        "peak RSS, upload of {streamed_size} over 8 streams",
        "MiB",
        &[Goal::AtMost(400.0)],
    ),
    row(
        "rss_out",
        "peak RSS, download of {streamed_size} over 8 streams",
        "MiB",
        &[Goal::AtMost(400.0)],
    ),
    row(
        "rss_million",
        "peak RSS, upload of {stored_files} files and {stored_size}",
        "MiB",
        &[Goal::AtMost(1024.0)],
    ),
    row(
        "rss_restarted",
        "RSS after a restart with them and one listing",
        "MiB",
        &[Goal::AtMost(1024.0)],
    ),
    row(
        "start_warm",
        "start after kill -9 with them, to the first response",
        "s",
        &[Goal::AtMost(3.0)],
    ),
    row(
        "start_cold",
        "the same, with empty kernel caches",
        "s",
        &[Goal::AtMost(3.0)],
    ),
    row(
        "rebuild_large",
        "index rebuild ÷ sequential read, large files",
        "ratio",
        &[Goal::AtLeast(0.7)],
    ),
    row(
        "rebuild_million",
        "index rebuild with the {stored_files} files too",
        "MiB/s",
        &[Goal::AtLeast(100.0)],
    ),
    row(
        "throttle_error",
        "throttle: worst deviation of rate",
        "%",
        &[Goal::AtMost(3.0)],
    ),
    row(
        "throttle_share",
        "throttle: worst share, slowest ÷ fastest stream",
        "ratio",
        &[Goal::AtLeast(0.9)],
    ),
    row(
        "copy_put",
        "with a backup: PUT {half_size}",
        "MiB/s",
        &[Goal::Peer("without a backup", 0.95)],
    ),
    row(
        "copy_sent",
        "the same, until the bucket has it",
        "MiB/s",
        &[],
    ),
    row("copy_cpu", "server CPU time until then", "s/GiB", &[]),
    row(
        "copy_small",
        "PUT 4 KiB files, 8 connections",
        "files/s",
        &[],
    ),
    row("tail_small", "with `--cluster`: the same", "files/s", &[]),
    row("tail_put", "with `--cluster`: PUT {size}", "MiB/s", &[]),
    row("tail_p99", "p99 of a PUT of 4 KiB meanwhile", "ms", &[]),
    row(
        "tail_bulk",
        "with `--cluster`: PUT {half_size} alone",
        "MiB/s",
        &[Goal::Peer("without PostgreSQL", 0.7)],
    ),
    row(
        "hand_over",
        "longest writer stall when the primary is stopped",
        "s",
        &[Goal::AtMost(3.0)],
    ),
    row(
        "take_over",
        "the same after kill -9",
        "s",
        &[Goal::AtMost(15.0)],
    ),
    row("cold_byte", "first byte of an offloaded file", "ms", &[]),
    row(
        "cold_chunk",
        "read an offloaded chunk of 128 KiB",
        "ms",
        &[],
    ),
    row(
        "cold_extra",
        "the same, minus the S3 client's time",
        "ms",
        &[],
    ),
    row(
        "cold_read",
        "read an offloaded file of {half_size}",
        "MiB/s",
        &[],
    ),
    row("evict", "offload it", "MB/s", &[Goal::AtLeast(150.0)]),
    row(
        "evict_pause",
        "longest GET of a small file meanwhile",
        "ms",
        &[Goal::AtMost(10.0)],
    ),
    row(
        "restore",
        "`--restore-from` with {restored_files} files, until the first is read",
        "s",
        &[Goal::AtMost(3.0)],
    ),
    row(
        "copy_mounted",
        "mount with a backup: create 4 KiB files, each with fsync",
        "files/s",
        &[],
    ),
    row(
        "large_write",
        "drive larger than its disk: fill it",
        "MiB/s",
        &[],
    ),
    row(
        "large_refusals",
        "uploads that had to be retried",
        "uploads",
        &[Goal::AtMost(0.0)],
    ),
    row(
        "large_browse",
        "slowest listing of up to 100 files",
        "ms",
        &[],
    ),
    row("large_search", "search for a name", "ms", &[]),
    row(
        "large_stream",
        "read a sample of files from across the drive",
        "MiB/s",
        &[],
    ),
    row("large_scrub", "scrub", "s", &[]),
    row(
        "large_compact",
        "purge four fifths of the files, and compact",
        "s",
        &[],
    ),
    row("large_kept", "read all others", "MiB/s", &[]),
    row(
        "latency_placement",
        "1,000 rules decide about a path",
        "ms",
        &[Goal::AtMost(1.0)],
    ),
    row(
        "latency_rule",
        "a rule change on the server reaches a mount",
        "ms",
        &[Goal::AtMost(1000.0)],
    ),
    row(
        "latency_changes",
        "100 changes on the server show in a mount",
        "ms",
        &[Goal::AtMost(1000.0)],
    ),
    row(
        "latency_revoke",
        "a revoked device loses access",
        "ms",
        &[Goal::AtMost(1000.0)],
    ),
    row(
        "latency_limit",
        "lifting a bandwidth limit takes effect",
        "ms",
        &[Goal::AtMost(100.0)],
    ),
    row(
        "latency_offline",
        "an offline read of an uncached file fails",
        "ms",
        &[Goal::AtMost(500.0)],
    ),
    row(
        "latency_exit",
        "a device with blocked reads exits on SIGTERM",
        "ms",
        &[Goal::AtMost(5000.0)],
    ),
    row(
        "latency_parcel",
        "a parcel is deleted after its download",
        "ms",
        &[Goal::AtMost(1000.0)],
    ),
    row(
        "latency_flood",
        "the owner's slowest small PUT while a member floods the server",
        "ms",
        &[Goal::AtMost(1000.0)],
    ),
    row(
        "projects_first_mount",
        "20 projects: first mount",
        "ms",
        &[Goal::Time("one project", 1.5)],
    ),
    row(
        "projects_mount",
        "20 projects: later mounts",
        "ms",
        &[Goal::Time("one project", 1.5)],
    ),
    row(
        "projects_memory",
        "20 projects: idle memory",
        "MiB",
        &[Goal::Time("one project", 1.5)],
    ),
    row(
        "projects_connections",
        "20 projects: idle connections",
        "connections",
        &[Goal::Time("one project", 1.5)],
    ),
    row(
        "projects_up_error",
        "20 projects: writes under one limit, deviation of rate",
        "%",
        &[Goal::AtMost(5.0)],
    ),
    row(
        "projects_up_share",
        "20 projects: writes under one limit, slowest ÷ fastest",
        "ratio",
        &[Goal::AtLeast(0.9)],
    ),
    row(
        "projects_down_error",
        "20 projects: reads under one limit, deviation of rate",
        "%",
        &[Goal::AtMost(5.0)],
    ),
    row(
        "projects_down_share",
        "20 projects: reads under one limit, slowest ÷ fastest",
        "ratio",
        &[Goal::AtLeast(0.9)],
    ),
    row(
        "projects_mv",
        "mv of {moved_files} files to another project",
        "s",
        &[Goal::AtMost(10.0)],
    ),
    row(
        "projects_mv_traffic",
        "mv of {moved_files} files to another project, traffic",
        "MiB",
        &[Goal::AtMost(8.0)],
    ),
    row(
        "projects_move",
        "WebDAV MOVE of {moved_files} files to another project",
        "s",
        &[Goal::AtMost(10.0)],
    ),
    row(
        "projects_move_traffic",
        "WebDAV MOVE of {moved_files} files to another project, traffic",
        "MiB",
        &[Goal::AtMost(8.0)],
    ),
];
