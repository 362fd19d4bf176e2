//! Tests when a device rebuilds the list of chunks that it serves to peers.

use crate::eviction::open_mirror;
use larder_core::ChunkId;
use larder_core::ProjectNumber;
use larder_drive::maintenance::Maintenance;
use larder_policy::peers::BloomFilter;
use larder_store::ChunkStore;
use larder_store::log::LogSettings;
use larder_store::projects::ReceivedChunks;
use larder_sync::{ServedChunks, ServedProject};
use std::sync::Arc;

fn serve(jobs: &Maintenance) -> ServedChunks {
    let project = ServedProject {
        id: "home".to_owned(),
        number: ProjectNumber::HOME,
        catalog: jobs.catalog.clone(),
        drive: jobs.drive.clone(),
        received: Arc::new(ReceivedChunks::new(
            jobs.projects.clone(),
            ProjectNumber::HOME,
        )),
    };
    ServedChunks::new(jobs, project, Default::default(), |bytes| bytes.fill(7))
}

#[test]
fn a_chunk_is_advertised_once_its_lease_has_ended() {
    // A sweep extends the protection of a lease until the sweep ends.
    for is_sweeping in [false, true] {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let jobs = open_mirror(folder.path(), LogSettings::default(), None);
        let served = serve(&jobs);
        let id = ChunkId::from_body(b"fetched");
        let is_advertised = || {
            if served.is_refresh_due(0) {
                served.refresh();
            }
            assert!(
                !served.is_refresh_due(0),
                "an idle device keeps rebuilding the list"
            );
            let filter = served.bloom_filter().expect("the list is built");
            BloomFilter::from_bytes(&filter)
                .expect("the filter is valid")
                .may_contain(&id)
        };

        let lease = jobs.store.lease();
        jobs.store
            .put(&lease, &id, b"fetched")
            .expect("the chunk is stored");
        assert!(
            !is_advertised(),
            "a leased chunk may belong to an unsent change"
        );
        assert!(!served.is_settled());
        if is_sweeping {
            jobs.store.leases().begin_sweep();
        }
        drop(lease);
        if is_sweeping {
            assert!(!is_advertised());
            jobs.store.leases().end_sweep();
        }
        assert!(is_advertised(), "is_sweeping: {is_sweeping}");
        assert!(served.is_settled(), "an idle project needs no timer");
    }
}
