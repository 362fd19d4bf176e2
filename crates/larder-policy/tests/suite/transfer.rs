//! Tests the transfer state machine, including with random histories.

use larder_core::ErrorKind;
use larder_policy::transfer::{TransferEvent, TransferInput, TransferRoles};
use larder_policy::{FileTransfer, TransferSource, TransferState};
use larder_testkit::property_config;
use proptest::prelude::*;

fn device(number: u8) -> TransferSource {
    TransferSource::Device(number.to_string())
}

fn input() -> impl Strategy<Value = TransferInput> {
    prop_oneof![
        8 => (0..120_u64).prop_map(TransferInput::Arrived),
        2 => Just(TransferInput::Rejected("wrong content".to_owned())),
        1 => Just(TransferInput::Aborted("no space".to_owned())),
        2 => Just(TransferInput::Pause),
        3 => Just(TransferInput::Resume),
        1 => Just(TransferInput::Cancel),
        4 => (0..4_u8).prop_map(|number| TransferInput::Online(device(number))),
        3 => (0..4_u8).prop_map(|number| TransferInput::Offline(device(number))),
        1 => Just(TransferInput::Expired),
    ]
}

/// Returns the state after `event`: whether bytes are being transferred, or `None` once the
/// transfer has finished.
#[track_caller]
fn apply_event(is_running: Option<bool>, event: TransferEvent) -> Option<bool> {
    let is_running = is_running.expect("no event follows a final one");
    match event {
        TransferEvent::Started => Some(true),
        TransferEvent::Progress => {
            assert!(is_running, "progress without a start");
            Some(true)
        }
        TransferEvent::Paused => Some(false),
        TransferEvent::Completed => {
            assert!(is_running, "completed without a start");
            None
        }
        TransferEvent::Failed | TransferEvent::Cancelled => None,
    }
}

proptest! {
    #![proptest_config(property_config(256))]

    #[test]
    fn random_histories_keep_invariants(
        total_bytes in prop_oneof![Just(0_u64), Just(100)],
        inputs in prop::collection::vec(input(), 0..60),
    ) {
        let mut transfer = FileTransfer::new(total_bytes, vec![device(0)]);
        let mut is_running = Some(false);
        let mut rejected: Vec<TransferSource> = Vec::new();
        for input in inputs {
            let before = transfer.clone();
            let is_rejection = matches!(input, TransferInput::Rejected(_));
            let outcome = transfer.handle(input);
            if before.state().is_finished() {
                prop_assert_eq!(&transfer, &before, "a final state never changes");
                prop_assert!(outcome.unwrap_or_default().is_empty(), "no event follows a final one");
                continue;
            }
            for event in outcome.expect("it has not ended") {
                is_running = apply_event(is_running, event);
            }
            if is_rejection {
                rejected.extend(before.source().cloned());
            }
            prop_assert!(transfer.done_bytes() >= before.done_bytes(), "progress never decreases");
            prop_assert!(transfer.done_bytes() <= total_bytes);
            let state = transfer.state();
            prop_assert_eq!(state.is_finished(), is_running.is_none(), "the log records the outcome");
            prop_assert_eq!(state == TransferState::Failed, transfer.reason().is_some());
            if state == TransferState::InProgress {
                prop_assert!(transfer.source().is_some_and(|source| !rejected.contains(source)));
            }
            if state == TransferState::Completed {
                prop_assert_eq!(transfer.done_bytes(), total_bytes);
            }
        }
    }
}

#[test]
fn a_transfer_waits_for_a_source_until_it_expires() {
    let mut transfer = FileTransfer::new(10, Vec::new());
    assert_eq!(
        transfer
            .handle(TransferInput::Online(device(1)))
            .expect("the input is accepted"),
        []
    );
    assert_eq!(
        (transfer.state(), transfer.source()),
        (TransferState::Pending, Some(&device(1)))
    );
    transfer
        .handle(TransferInput::Arrived(4))
        .expect("the input is accepted");
    assert_eq!(transfer.state(), TransferState::InProgress);
    transfer
        .handle(TransferInput::Online(device(2)))
        .expect("the input is accepted");
    transfer
        .handle(TransferInput::Offline(device(1)))
        .expect("the input is accepted");
    assert_eq!(
        (transfer.state(), transfer.source()),
        (TransferState::Pending, Some(&device(2)))
    );
    transfer
        .handle(TransferInput::Offline(device(2)))
        .expect("the input is accepted");
    assert_eq!(
        (transfer.state(), transfer.source()),
        (TransferState::Pending, None)
    );
    assert_eq!(
        transfer.handle(TransferInput::Expired).expect("an input"),
        [TransferEvent::Failed]
    );
    assert!(
        transfer
            .reason()
            .is_some_and(|reason| reason.contains("no device"))
    );
}

#[test]
fn completed_is_always_preceded_by_started() {
    let completed = [TransferEvent::Started, TransferEvent::Completed];
    // The file arrived from an unknown source.
    let mut transfer = FileTransfer::new(10, Vec::new());
    assert_eq!(
        transfer
            .handle(TransferInput::Arrived(4))
            .expect("the input is accepted"),
        []
    );
    assert_eq!(
        transfer
            .handle(TransferInput::Arrived(10))
            .expect("the input is accepted"),
        completed
    );
    // The rest of the file was in transit when the user paused the transfer.
    let mut transfer = FileTransfer::new(10, vec![device(1)]);
    transfer
        .handle(TransferInput::Arrived(4))
        .expect("the input is accepted");
    transfer
        .handle(TransferInput::Pause)
        .expect("the input is accepted");
    assert_eq!(
        transfer
            .handle(TransferInput::Arrived(10))
            .expect("the input is accepted"),
        completed
    );
}

#[test]
fn corrupt_content_switches_source_then_fails() {
    let mut transfer = FileTransfer::new(10, vec![device(1), TransferSource::Server]);
    transfer
        .handle(TransferInput::Arrived(4))
        .expect("the input is accepted");
    let wrong = || TransferInput::Rejected("another hash".to_owned());
    assert_eq!(transfer.handle(wrong()).expect("the input is accepted"), []);
    transfer
        .handle(TransferInput::Online(device(1)))
        .expect("the input is accepted");
    assert_eq!(transfer.state(), TransferState::Pending);
    assert_eq!(transfer.source(), Some(&TransferSource::Server));
    assert_eq!(
        transfer.handle(wrong()).expect("the input is accepted"),
        [TransferEvent::Failed]
    );
    assert_eq!(
        (transfer.reason(), transfer.done_bytes()),
        (Some("another hash"), 4)
    );
    let rejected = transfer
        .handle(TransferInput::Resume)
        .expect_err("it has exited");
    assert_eq!(rejected.kind(), ErrorKind::Conflict);
}

#[test]
fn receiver_abort_rejects_no_source() {
    let mut transfer = FileTransfer::new(10, vec![device(1), device(2)]);
    transfer
        .handle(TransferInput::Arrived(4))
        .expect("the input is accepted");
    let full = || TransferInput::Aborted("the disk is full".to_owned());
    assert_eq!(
        transfer.handle(full()).expect("the input is accepted"),
        [TransferEvent::Failed]
    );
    assert_eq!(
        (transfer.reason(), transfer.rejected_sources().len()),
        (Some("the disk is full"), 0)
    );
    assert_eq!(
        transfer.handle(full()).expect("a late report is ignored"),
        []
    );
}

#[test]
fn repeated_request_skips_rejected_sources() {
    let mut earlier = FileTransfer::new(10, vec![device(1), device(2)]);
    earlier
        .handle(TransferInput::Rejected("another hash".to_owned()))
        .expect("the input is accepted");
    let mut replacement = FileTransfer::new(10, vec![device(1), device(3)]);
    replacement.inherit_rejected(&earlier);
    replacement
        .handle(TransferInput::Online(device(1)))
        .expect("the input is accepted");
    assert_eq!(
        (replacement.source(), replacement.rejected_sources()),
        (Some(&device(3)), &[device(1)][..])
    );
}

#[test]
fn requester_owner_and_source_have_different_rights() {
    let [pause, report] = [TransferInput::Pause, TransferInput::Arrived(1)];
    let requester = TransferRoles {
        is_requester: true,
        ..TransferRoles::default()
    };
    let owner = TransferRoles {
        is_owner: true,
        ..TransferRoles::default()
    };
    let source = TransferRoles {
        is_source: true,
        ..TransferRoles::default()
    };
    for (roles, expected) in [
        (requester, [true, true, true]),
        (owner, [true, true, true]),
        (source, [true, false, true]),
        (TransferRoles::default(), [false; 3]),
    ] {
        assert_eq!(
            [
                roles.may_see(),
                roles.may_submit(&pause),
                roles.may_submit(&report)
            ],
            expected,
            "{roles:?}"
        );
        assert!(!roles.may_submit(&TransferInput::Expired));
    }
}

#[test]
fn each_unsuccessful_outcome_has_an_error_code() {
    for (sources, input, code) in [
        (
            vec![device(1)],
            TransferInput::Cancel,
            Some("transfer-cancelled"),
        ),
        (
            vec![device(1)],
            TransferInput::Aborted("full".to_owned()),
            Some("transfer-failed"),
        ),
        (
            vec![device(1)],
            TransferInput::Rejected("wrong".to_owned()),
            Some("source-failed"),
        ),
        (
            vec![device(1)],
            TransferInput::Expired,
            Some("transfer-expired"),
        ),
        (
            Vec::new(),
            TransferInput::Expired,
            Some("source-unreachable"),
        ),
        (vec![device(1)], TransferInput::Arrived(10), None),
    ] {
        let mut transfer = FileTransfer::new(10, sources);
        transfer.handle(input).expect("the transfer is open");
        assert_eq!(transfer.error_code().map(|code| code.as_str()), code);
    }
}
