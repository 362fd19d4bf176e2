//! Tests which files count as documents. A file's handle is true while the file is open.

use larder_core::NodeId;
use larder_policy::Tick;
use larder_policy::documents::{DocumentDetector, PAUSE};

fn after_pauses(count: u64) -> Tick {
    Tick(0).after(PAUSE * count as u32)
}

fn take(detector: &mut DocumentDetector<bool>, now: Tick) -> Vec<u64> {
    let documents = detector.take_documents(now, |is_open| *is_open);
    documents.into_iter().map(|id| id.0).collect()
}

#[test]
fn files_with_pauses_between_them_are_documents_even_beside_a_scan() {
    let mut detector = DocumentDetector::default();
    for id in 0..10 {
        for scanned in 100..105 {
            detector.record_use(after_pauses(id), "viewer", NodeId(id), false);
            detector.record_use(after_pauses(id), "scanner", NodeId(scanned), false);
        }
        assert_eq!(take(&mut detector, after_pauses(id + 1)), [id]);
    }
    assert_eq!(detector.next_deadline(), None);
}

#[test]
fn a_scan_on_a_slow_line_yields_only_the_file_that_stays_open() {
    let mut detector = DocumentDetector::default();
    for id in 0..100 {
        detector.record_use(after_pauses(id), "scanner", NodeId(id), id == 99);
        detector.record_wait(after_pauses(id + 1), NodeId(id));
        assert!(take(&mut detector, after_pauses(id + 1)).is_empty());
    }
    assert_eq!(take(&mut detector, after_pauses(101)), [99]);
}
