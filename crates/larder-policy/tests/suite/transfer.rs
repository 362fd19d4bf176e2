//! Tests of the state machine of transfers, with random histories.

use larder_core::ErrorKind;
use larder_policy::transfer::{Parties, TransferEvent, TransferInput};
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
        1 => Just(TransferInput::GivenUp("no space".to_owned())),
        2 => Just(TransferInput::Pause),
        3 => Just(TransferInput::Resume),
        1 => Just(TransferInput::Cancel),
        4 => (0..4_u8).prop_map(|number| TransferInput::Online(device(number))),
        3 => (0..4_u8).prop_map(|number| TransferInput::Offline(device(number))),
        1 => Just(TransferInput::Expired),
    ]
}

/// Returns the state that follows from the log: true while bytes move, `None` after its end.
#[track_caller]
fn follow(moves: Option<bool>, event: TransferEvent) -> Option<bool> {
    let moves = moves.expect("nothing follows the end");
    match event {
        TransferEvent::Started => Some(true),
        TransferEvent::Progress => {
            assert!(moves, "progress without a start");
            Some(true)
        }
        TransferEvent::Paused => Some(false),
        TransferEvent::Completed => {
            assert!(moves, "an end without a start");
            None
        }
        TransferEvent::Failed | TransferEvent::Cancelled => None,
    }
}

proptest! {
    #![proptest_config(property_config(256))]

    #[test]
    fn histories_of_transfers_are_consistent(
        total_bytes in prop_oneof![Just(0_u64), Just(100)],
        inputs in prop::collection::vec(input(), 0..60),
    ) {
        let mut transfer = FileTransfer::new(total_bytes, vec![device(0)]);
        let mut log = Some(false);
        let mut rejected: Vec<TransferSource> = Vec::new();
        for input in inputs {
            let before = transfer.clone();
            let is_rejection = matches!(input, TransferInput::Rejected(_));
            let outcome = transfer.handle(input);
            if before.state().has_ended() {
                prop_assert_eq!(&transfer, &before, "no state is left from a final one");
                prop_assert!(outcome.unwrap_or_default().is_empty(), "nothing follows the end");
                continue;
            }
            for event in outcome.expect("it has not ended") {
                log = follow(log, event);
            }
            if is_rejection {
                rejected.extend(before.source().cloned());
            }
            prop_assert!(transfer.done_bytes() >= before.done_bytes(), "bytes never shrink");
            prop_assert!(transfer.done_bytes() <= total_bytes);
            let state = transfer.state();
            prop_assert_eq!(state.has_ended(), log.is_none(), "the log says how it ended");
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
    assert_eq!(transfer.handle(TransferInput::Online(device(1))).expect("the input is accepted"), []);
    assert_eq!((transfer.state(), transfer.source()), (TransferState::Pending, Some(&device(1))));
    transfer.handle(TransferInput::Arrived(4)).expect("the input is accepted");
    assert_eq!(transfer.state(), TransferState::InProgress);
    transfer.handle(TransferInput::Online(device(2))).expect("the input is accepted");
    transfer.handle(TransferInput::Offline(device(1))).expect("the input is accepted");
    assert_eq!((transfer.state(), transfer.source()), (TransferState::Pending, Some(&device(2))));
    transfer.handle(TransferInput::Offline(device(2))).expect("the input is accepted");
    assert_eq!((transfer.state(), transfer.source()), (TransferState::Pending, None));
    assert_eq!(transfer.handle(TransferInput::Expired).expect("an input"), [TransferEvent::Failed]);
    assert!(transfer.reason().is_some_and(|reason| reason.contains("no device")));
}

#[test]
fn a_file_that_is_there_has_also_started() {
    let completed = [TransferEvent::Started, TransferEvent::Completed];
    // It came from an unknown source.
    let mut transfer = FileTransfer::new(10, Vec::new());
    assert_eq!(transfer.handle(TransferInput::Arrived(4)).expect("the input is accepted"), []);
    assert_eq!(transfer.handle(TransferInput::Arrived(10)).expect("the input is accepted"), completed);
    // It was on its way when the user paused it.
    let mut transfer = FileTransfer::new(10, vec![device(1)]);
    transfer.handle(TransferInput::Arrived(4)).expect("the input is accepted");
    transfer.handle(TransferInput::Pause).expect("the input is accepted");
    assert_eq!(transfer.handle(TransferInput::Arrived(10)).expect("the input is accepted"), completed);
}

#[test]
fn wrong_content_leads_to_another_source_and_then_to_failure() {
    let mut transfer = FileTransfer::new(10, vec![device(1), TransferSource::Server]);
    transfer.handle(TransferInput::Arrived(4)).expect("the input is accepted");
    let wrong = || TransferInput::Rejected("another hash".to_owned());
    assert_eq!(transfer.handle(wrong()).expect("the input is accepted"), []);
    transfer.handle(TransferInput::Online(device(1))).expect("the input is accepted");
    assert_eq!(transfer.state(), TransferState::Pending);
    assert_eq!(transfer.source(), Some(&TransferSource::Server));
    assert_eq!(transfer.handle(wrong()).expect("the input is accepted"), [TransferEvent::Failed]);
    assert_eq!((transfer.reason(), transfer.done_bytes()), (Some("another hash"), 4));
    let refused = transfer.handle(TransferInput::Resume).expect_err("it has ended");
    assert_eq!(refused.kind(), ErrorKind::Conflict);
}

#[test]
fn a_receiver_that_gives_up_blames_no_source() {
    let mut transfer = FileTransfer::new(10, vec![device(1), device(2)]);
    transfer.handle(TransferInput::Arrived(4)).expect("the input is accepted");
    let full = || TransferInput::GivenUp("the disk is full".to_owned());
    assert_eq!(transfer.handle(full()).expect("the input is accepted"), [TransferEvent::Failed]);
    assert_eq!((transfer.reason(), transfer.rejected().len()), (Some("the disk is full"), 0));
    assert_eq!(transfer.handle(full()).expect("a late report is ignored"), []);
}

#[test]
fn a_repeated_request_uses_no_rejected_source() {
    let mut earlier = FileTransfer::new(10, vec![device(1), device(2)]);
    earlier.handle(TransferInput::Rejected("another hash".to_owned())).expect("the input is accepted");
    let mut again = FileTransfer::new(10, vec![device(1), device(3)]);
    again.adopt_rejected(&earlier);
    again.handle(TransferInput::Online(device(1))).expect("the input is accepted");
    assert_eq!((again.source(), again.rejected()), (Some(&device(3)), &[device(1)][..]));
}

#[test]
fn requester_owner_and_source_have_different_rights() {
    let [pause, report] = [TransferInput::Pause, TransferInput::Arrived(1)];
    let requester = Parties { is_requester: true, ..Parties::default() };
    let owner = Parties { is_owner: true, ..Parties::default() };
    let source = Parties { is_source: true, ..Parties::default() };
    for (parties, may) in [
        (requester, [true, true, true]),
        (owner, [true, true, true]),
        (source, [true, false, true]),
        (Parties::default(), [false; 3]),
    ] {
        assert_eq!([parties.may_see(), parties.may(&pause), parties.may(&report)], may, "{parties:?}");
        assert!(!parties.may(&TransferInput::Expired));
    }
}
