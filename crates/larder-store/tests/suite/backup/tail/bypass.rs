//! Tests large uploads, which go straight to the bucket instead of through the database.

use super::*;
use larder_core::ChunkId;
use larder_store::kv::WriteBatch;
use larder_store::log::backup::ObjectStore;
use larder_testkit::objects::Method;
use larder_testkit::sample;
use std::ops::Range;

const CHUNK_BYTES: usize = 64 << 10;
/// More than a chunk and a commit take in the database, and less than two chunks.
const ROW_BYTES: usize = CHUNK_BYTES + (16 << 10);

struct Cluster {
    machine: Machine,
    database: Arc<Mutex<Database>>,
    store: Arc<LogStore>,
}

fn chunk(seed: u64) -> Vec<u8> {
    log::noise(seed, CHUNK_BYTES)
}

fn machine(segment_bytes: u32) -> Machine {
    let mut machine = Machine::new();
    machine.log.segment_bytes = segment_bytes;
    machine.settings.bypass = TINY_BYPASS;
    machine
}

impl Cluster {
    fn start(machine: Machine) -> Self {
        let database = Arc::default();
        let store = take_over(&machine, &database, i64::MAX).expect("the primary starts");
        Self {
            machine,
            database,
            store,
        }
    }

    /// Stores chunks while the uploader does not run.
    fn write(&self, seeds: Range<u64>) {
        seeds.for_each(|seed| _ = log::put(&self.store, &chunk(seed)));
    }

    /// Stores chunks, and runs the uploader after each one. Only the writer's errors are returned.
    fn upload(&self, seeds: Range<u64>) -> Result<()> {
        for body in seeds.map(chunk) {
            self.store
                .put(&self.store.lease(), &ChunkId::from_body(&body), &body)?;
            _ = backup(&self.store).tick();
        }
        Ok(())
    }

    /// Commits durably, and returns the number of bytes that the commit had to send to the
    /// database.
    fn commit(&self) -> Result<usize> {
        let before = self.database_bytes();
        self.store
            .kv()
            .wait_durable(try_write(&self.store, 0, 0)?)?;
        Ok(self.database_bytes() - before)
    }

    fn database_bytes(&self) -> usize {
        self.database.lock().appended_bytes
    }

    fn fail_over(&self) -> Arc<LogStore> {
        take_over(&self.machine.other_machine(), &self.database, i64::MAX)
            .expect("the next primary starts")
    }
}

#[track_caller]
fn assert_committed(store: &Arc<LogStore>, seeds: Range<u64>) {
    assert_intact(store, &Files::from([(0, 0)]));
    for body in seeds.map(chunk) {
        assert!(
            store
                .get(&ChunkId::from_body(&body))
                .expect("the chunk survives")
                == body
        );
    }
}

#[test]
fn only_the_ends_of_a_large_upload_reach_the_database() {
    let cluster = Cluster::start(machine(1 << 20));
    for seed in 0..60 {
        // Outside `home`, a possession record precedes each chunk. Other users get responses
        // meanwhile.
        let key = [&b"z"[..], &[seed as u8; 36]].concat();
        let batch = WriteBatch {
            edits: vec![(key, Some(Vec::new()))],
            changes: Vec::new(),
        };
        cluster
            .store
            .kv()
            .apply(batch)
            .expect("the record is stored");
        cluster.upload(seed..seed + 1).expect("the chunk is stored");
        cluster
            .store
            .wait_replicated()
            .expect("a response may be sent");
    }
    assert!(
        backup(&cluster.store)
            .offload_all()
            .expect("segments are offloaded")
            > 0
    );
    cluster.commit().expect("the upload is acknowledged");
    assert!(
        cluster.database_bytes() < 6 * CHUNK_BYTES,
        "{}",
        cluster.database_bytes()
    );
    assert_committed(&cluster.fail_over(), 0..60);
}

#[test]
fn writer_wakes_the_uploader_and_waits_for_it() {
    let timeout = Duration::from_secs(60);
    let mut machine = machine(8 << 20);
    machine.settings.bypass.timeout = timeout;
    let cluster = Cluster::start(machine);
    let backup = backup(&cluster.store);
    let done = larder_core::Stop::new();
    let mut max_unsent_bytes = 0;
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !done.is_set() {
                backup.wait_for_work(2 * timeout);
                backup.tick().expect("the log is uploaded");
            }
        });
        for seed in 0..40 {
            cluster.write(seed..seed + 1);
            max_unsent_bytes = max_unsent_bytes.max(backup.status().unsent_bytes);
        }
        done.set();
        backup.wake();
    });
    assert!(max_unsent_bytes < TINY_BYPASS.window_bytes + ROW_BYTES as u64);
    assert!(cluster.database_bytes() < ROW_BYTES);
}

#[test]
fn only_the_first_of_many_commits_waits_for_the_window() {
    let cluster = Cluster::start(machine(8 << 20));
    cluster.write(0..6);
    assert_eq!(cluster.database_bytes(), 0);
    try_write(&cluster.store, 0, 0).expect("someone else commits");
    cluster.write(6..12);
    for seed in 12..24 {
        assert!(cluster.commit().expect("the commit is durable") < ROW_BYTES);
        cluster
            .upload(seed..seed + 1)
            .expect("the upload continues");
    }
    let before = cluster.database_bytes();
    cluster.upload(24..44).expect("the upload continues");
    assert!(
        cluster.database_bytes() - before < ROW_BYTES,
        "the bypass resumes"
    );
}

#[test]
fn upload_uses_the_database_while_the_bucket_fails_or_hangs() {
    for hangs in [false, true] {
        let cluster = Cluster::start(machine(1 << 20));
        cluster.upload(0..10).expect("the upload starts");
        cluster.machine.objects.set_unreachable(true);
        if hangs {
            cluster.write(10..40);
        } else {
            cluster.upload(10..40).expect("the upload continues");
        }
        assert!(cluster.commit().expect("a commit does not need the bucket") < ROW_BYTES);
        assert_committed(&cluster.fail_over(), 0..40);
    }
}

#[test]
fn upload_survives_a_bucket_outage_that_starts_at_any_request() {
    for requests in sample(0..) {
        let cluster = Cluster::start(machine(400 << 10));
        let budget = RequestBudget(AtomicI64::new(requests));
        cluster.machine.objects.set_hook(move |_, _| budget.spend());
        cluster
            .upload(0..8)
            .and_then(|()| cluster.commit())
            .expect("the upload is acknowledged");
        assert_committed(&cluster.fail_over(), 0..8);
        if cluster.machine.objects.get("none", None).is_ok() {
            break;
        }
    }
}

#[test]
fn failover_during_any_put_prevents_the_acknowledgment() {
    for puts in sample(0..) {
        let cluster = Cluster::start(machine(400 << 10));
        cluster
            .upload(0..6)
            .and_then(|()| cluster.commit())
            .expect("the upload is acknowledged");
        cluster.write(6..10);
        let position = try_write(&cluster.store, 1, 1).expect("the commit is appended");
        let (next, database) = (cluster.machine.other_machine(), cluster.database.clone());
        let remaining = AtomicI64::new(puts);
        cluster.machine.objects.set_hook(move |method, _| {
            if method == Method::Put && remaining.fetch_sub(1, Ordering::Relaxed) == 0 {
                let store = take_over(&next, &database, i64::MAX).expect("the next primary starts");
                fill(&store, 2..3);
                store.sync().expect("the next primary acknowledges a write");
            }
            Ok(())
        });
        _ = backup(&cluster.store).flush();
        if cluster.database.lock().epoch == 1 {
            break;
        }
        assert!(
            cluster.store.kv().wait_durable(position).is_err(),
            "the bucket alone acknowledged a write"
        );
        let found = files(&cluster.fail_over());
        assert!(
            found.contains_key(&0) && found.contains_key(&2),
            "{found:?}"
        );
    }
}

#[test]
fn running_sync_skips_bytes_that_reach_the_bucket_first() {
    let cluster = Cluster::start(machine(100 << 10));
    cluster.write(0..7);
    let store = Arc::downgrade(&cluster.store);
    cluster.database.lock().before_append = Some(Arc::new(move || {
        offload(&store.upgrade().expect("the store is open"));
    }));
    assert!(cluster.commit().expect("the commit is durable") < 2 * ROW_BYTES);
    cluster.database.lock().before_append = None;
    assert_committed(&cluster.fail_over(), 0..7);
}

#[test]
fn failover_rejects_a_backup_that_lacks_the_skipped_bytes() {
    for segment_bytes in [200 << 10, 8 << 20] {
        let cluster = Cluster::start(machine(segment_bytes));
        let stale = cluster
            .machine
            .other_machine_with(cluster.machine.objects.snapshot());
        cluster
            .upload(0..10)
            .and_then(|()| cluster.commit())
            .expect("the upload is acknowledged");
        let error = take_over(&stale, &cluster.database, i64::MAX)
            .err()
            .expect("the gap is noticed");
        assert!(
            error
                .to_string()
                .contains("the database is ahead of the backup"),
            "{error}"
        );
        assert_committed(&cluster.fail_over(), 0..10);
    }
}

#[test]
fn backup_that_is_ahead_of_the_database_never_moves_back() {
    let mut machine = machine(8 << 20);
    machine.settings.files = vec!["extra".into()];
    let cluster = Cluster::start(machine);
    cluster.commit().expect("the commit is durable");
    cluster.write(0..6);
    flush(&cluster.store);
    cluster.database.lock().is_down = true;
    std::fs::write(cluster.machine.folder.join("extra"), "new").expect("a manifest becomes due");
    flush(&cluster.store);
    cluster.database.lock().is_down = false;
    assert_committed(&cluster.fail_over(), 0..6);
}
