//! Tests transfers: who may see and change them, what their event log contains, and when they
//! expire.

use crate::support::{
    DAY, SECOND, Store, add_project, error_kind, operator, rename, services, set_role, users, write,
};
use larder_core::{ErrorKind, Name, NodeId, Result, Role};
use larder_policy::TransferSource;
use larder_policy::transfer::{TransferEvent, TransferInput, TransferState};
use larder_services::{
    Caller, LoggedTransferEvent, NewTransfer, ProjectAction, ProjectHandle, Services, Transfer,
    TransferFilter, TransferStatus, retry,
};
use larder_store::catalog::RecordRange;
use std::sync::Arc;

const FILM_BYTES: u64 = 1000;

/// Returns services, their store, and the owner of the project `work`, which contains the file
/// `film`.
fn services_with_film() -> (Arc<Services>, Store, Caller) {
    let (services, store) = services();
    let [ann] = users(&services, ["ann"]);
    add_project(&services, &ann, "work");
    write(
        &open_work(&services, &ann).drive,
        "film",
        FILM_BYTES as usize,
    )
    .expect("there is space");
    (services, store, ann)
}

fn open_work(services: &Services, caller: &Caller) -> ProjectHandle {
    services
        .access()
        .open_project(caller, "work", ProjectAction::Read)
        .expect("a member may read")
}

/// Requests the file `film` in the project `work`.
fn request(services: &Services, caller: &Caller, device: Option<&str>) -> Result<TransferStatus> {
    let project = open_work(services, caller);
    let name = Name::new("film").expect("the name is valid");
    let node = project
        .drive
        .lookup(NodeId::ROOT, &name)
        .expect("the file exists");
    let device = device.map(str::to_owned);
    let new = NewTransfer {
        node,
        path: "film".to_owned(),
        hash: None,
        device,
        priority: None,
        deadline: None,
    };
    let new = services.transfers().new_transfer(caller, &project, &new)?;
    let requested = retry(|| services.transfers().request(&new)?.commit())?;
    services.transfers().notify_requested(&requested);
    Ok(requested)
}

fn change(
    services: &Services,
    caller: &Caller,
    id: &str,
    input: TransferInput,
) -> Result<TransferStatus> {
    services
        .transfers()
        .change(caller, &open_work(services, caller), id, &input)
}

/// Returns the states of the transfers that a member sees.
fn states(services: &Services, caller: &Caller, only: Option<TransferState>) -> Vec<TransferState> {
    let filter = TransferFilter {
        project: &open_work(services, caller),
        state: only,
    };
    let listed = services
        .transfers()
        .list(caller, &filter, None, 1000)
        .expect("the list is readable");
    listed
        .items
        .iter()
        .map(|status| status.transfer.file.state())
        .collect()
}

#[test]
fn log_records_events_in_order() {
    let (services, store, ann) = services_with_film();
    let project = open_work(&services, &ann).number;
    let [mut notifications, mut own, mut other] =
        [None, Some("ann"), Some("ben")].map(|user| services.transfers().subscribe(project, user));
    let id = request(&services, &ann, None)
        .expect("she has access")
        .transfer
        .id();
    for (seconds, input) in [
        (0, TransferInput::Arrived(0)),
        (6, TransferInput::Arrived(500)),
        (0, TransferInput::Pause),
        // These bytes were already in flight.
        (0, TransferInput::Arrived(600)),
        (0, TransferInput::Resume),
        (0, TransferInput::Arrived(700)),
        (0, TransferInput::Arrived(FILM_BYTES)),
    ] {
        store.clock.advance(seconds * SECOND);
        change(&services, &ann, &id, input).expect("she has access");
    }
    let transfer = services
        .transfers()
        .status(&ann, &open_work(&services, &ann), &id)
        .expect("she has access")
        .transfer;
    let logged = services
        .transfers()
        .events(&transfer, None, 100)
        .expect("the log is readable")
        .items;
    let logged: Vec<_> = logged
        .iter()
        .map(|logged| (logged.event, logged.done_bytes))
        .collect();
    let expected = [
        (TransferEvent::Started, 0),
        (TransferEvent::Progress, 500),
        (TransferEvent::Paused, 500),
        (TransferEvent::Started, 700),
        (TransferEvent::Progress, 700),
        (TransferEvent::Completed, FILM_BYTES),
    ];
    assert_eq!(logged, expected);
    let mut reported: Vec<_> = std::iter::from_fn(|| notifications.try_recv().ok())
        .map(|notifications| notifications.event)
        .collect();
    assert_eq!(reported.remove(0), None, "it was requested");
    assert_eq!(
        reported.remove(3),
        Some(TransferEvent::Progress),
        "it was resumed"
    );
    let mut expected = expected.map(|(event, _)| Some(event)).to_vec();
    assert_eq!(
        expected.remove(4),
        Some(TransferEvent::Progress),
        "it came with the second start"
    );
    assert_eq!(reported, expected);
    assert!(
        own.try_recv().is_ok() && other.try_recv().is_err(),
        "each user only receives their own transfers"
    );
    assert_eq!(
        error_kind(change(&services, &ann, &id, TransferInput::Pause)),
        ErrorKind::Conflict
    );
}

#[test]
fn progress_is_reported_four_times_a_second() {
    let (services, store, ann) = services_with_film();
    let mut notifications = services
        .transfers()
        .subscribe(open_work(&services, &ann).number, None);
    let id = request(&services, &ann, None)
        .expect("she has access")
        .transfer
        .id();
    for arrived_bytes in 1..=20 {
        change(&services, &ann, &id, TransferInput::Arrived(arrived_bytes))
            .expect("she has access");
        store.clock.advance(SECOND / 20);
    }
    let events: Vec<_> = std::iter::from_fn(|| notifications.try_recv().ok())
        .map(|notifications| notifications.event)
        .collect();
    assert_eq!(events.len(), 5, "the request, and four reports: {events:?}");
}

#[test]
fn only_the_requester_and_owners_see_a_transfer() {
    let (services, _, ann) = services_with_film();
    let [ben, eve] = users(&services, ["ben", "eve"]);
    for member in [&ben, &eve] {
        set_role(&services, &ann, "work", &member.user, Role::Editor).expect("owners are allowed");
        rename(&services, member, "work (ann)", "work").expect("members are allowed");
    }
    let id = request(&services, &ben, None)
        .expect("a member may read")
        .transfer
        .id();
    assert_eq!(
        [&ann, &ben, &eve].map(|caller| states(&services, caller, None).len()),
        [1, 1, 0]
    );
    for input in [TransferInput::Cancel, TransferInput::Arrived(1)] {
        assert_eq!(
            error_kind(change(&services, &eve, &id, input)),
            ErrorKind::NotFound
        );
    }
    change(&services, &ann, &id, TransferInput::Arrived(1))
        .expect("her application may send the file");
    let cancelled =
        change(&services, &ann, &id, TransferInput::Cancel).expect("owners are allowed");
    assert_eq!(cancelled.transfer.file.state(), TransferState::Cancelled);
    assert_eq!(
        error_kind(change(&services, &ben, &id, TransferInput::Resume)),
        ErrorKind::Conflict
    );

    services
        .remove_user(&operator(), "ben")
        .expect("he owns nothing");
    assert!(states(&services, &ann, None).is_empty());
}

#[test]
fn crash_loses_only_seconds_of_progress() {
    let (services, store, ann) = services_with_film();
    let transfer = request(&services, &ann, None)
        .expect("she has access")
        .transfer;
    let id = transfer.id();
    change(&services, &ann, &id, TransferInput::Arrived(0)).expect("she has access");
    let stored_bytes = || {
        let range = RecordRange::Exact(transfer.key.clone());
        let found = services
            .records()
            .page::<Transfer>(None, range, None, 1)
            .expect("the record is readable");
        found.0[0].record.file.done_bytes()
    };
    for (arrived_bytes, expected_stored_bytes) in [(100, 0), (200, 0), (300, 300), (400, 300)] {
        store.clock.advance(2 * SECOND);
        let status = change(&services, &ann, &id, TransferInput::Arrived(arrived_bytes))
            .expect("she has access");
        assert_eq!(
            (
                status.transfer.file.done_bytes(),
                status.speed_bytes_per_s > 0
            ),
            (arrived_bytes, true)
        );
        assert_eq!(stored_bytes(), expected_stored_bytes);
    }
}

#[test]
fn a_transfer_without_a_source_waits_until_it_expires() {
    let (services, store, ann) = services_with_film();
    let transfer = request(&services, &ann, None)
        .expect("she has access")
        .transfer;
    let id = transfer.id();
    change(&services, &ann, &id, TransferInput::Arrived(10)).expect("she has access");
    let offline = TransferInput::Offline(TransferSource::Server);
    services
        .transfers()
        .observe(&transfer.key, &offline)
        .expect("the transfer is known");
    assert_eq!(
        states(&services, &ann, Some(TransferState::Pending)),
        [TransferState::Pending]
    );

    store.clock.advance(8 * DAY);
    let seen = services
        .transfers()
        .status(&ann, &open_work(&services, &ann), &id)
        .expect("she has access")
        .transfer;
    assert_eq!(seen.file.state(), TransferState::Failed);
    services.sweep().expect("nothing fails");
    assert_eq!(
        states(&services, &ann, Some(TransferState::Failed)),
        [TransferState::Failed]
    );
    store.clock.advance(8 * DAY);
    assert!(states(&services, &ann, None).is_empty());
    services.sweep().expect("nothing fails");
    let remaining = services
        .records()
        .page::<Transfer>(None, RecordRange::All, None, 9);
    assert!(remaining.expect("the records are readable").0.is_empty());
    services
        .transfers()
        .observe(&transfer.key, &offline)
        .expect("unknown transfers are ignored");
}

#[test]
fn repeated_request_resumes_the_transfer() {
    let (services, _, ann) = services_with_film();
    let request = |device| {
        request(&services, &ann, Some(device))
            .expect("she has access")
            .transfer
            .id()
    };
    let [first, again, other] = ["phone", "phone", "laptop"].map(request);
    assert_eq!(first, again);
    assert_ne!(first, other);
    change(&services, &ann, &first, TransferInput::Pause).expect("she has access");
    assert_eq!(request("phone"), first);
    assert_eq!(
        states(&services, &ann, None),
        [TransferState::Pending; 2],
        "it is no longer paused"
    );
    change(&services, &ann, &first, TransferInput::Arrived(FILM_BYTES)).expect("she has access");
    assert_ne!(request("phone"), first);
}

#[test]
fn limit_evicts_only_finished_or_unstarted_transfers() {
    let (services, store, ann) = services_with_film();
    let request = || {
        store.clock.advance(1);
        request(&services, &ann, None).map(|status| status.transfer.id())
    };
    let ids: Vec<String> = (0..1000)
        .map(|_| request().expect("there is room"))
        .collect();
    request().expect("the oldest one makes room");
    assert_eq!(
        error_kind(change(&services, &ann, &ids[0], TransferInput::Cancel)),
        ErrorKind::NotFound
    );
    for id in &ids[1..=100] {
        change(&services, &ann, id, TransferInput::Arrived(1)).expect("she has access");
    }
    assert_eq!(error_kind(request()), ErrorKind::RateLimited);
    change(&services, &ann, &ids[50], TransferInput::Cancel).expect("she has access");
    request().expect("the finished transfer is evicted");
    let events = services
        .records()
        .page::<LoggedTransferEvent>(None, RecordRange::All, None, 1000);
    assert_eq!(
        events.expect("the log is readable").0.len(),
        99 * 2,
        "its log was removed with it"
    );
}
