//! Transfers: who sees and changes them, what their log has, and when they end.

use crate::support::{DAY, SECOND, Store, add_project, operator, refusal, set_role, team, users, write};
use larder_core::{ErrorKind, Name, NodeId, Result, Role};
use larder_policy::TransferSource;
use larder_policy::transfer::{TransferEvent, TransferInput, TransferState};
use larder_store::catalog::RecordRange;
use larder_team::{
    Caller, LoggedTransferEvent, NewTransfer, ProjectAction, ProjectHandle, Team, Transfer, TransferFilter,
    TransferStatus, retry,
};
use std::sync::Arc;

const FILM_BYTES: u64 = 1000;

/// Returns a team with its store, and the owner of the project `work`, in which is the file `film`.
fn team_with_film() -> (Arc<Team>, Store, Caller) {
    let (team, store) = team();
    let [ann] = users(&team, ["ann"]);
    add_project(&team, &ann, "work");
    write(&enter(&team, &ann).drive, "film", FILM_BYTES as usize).expect("there is space");
    (team, store, ann)
}

fn enter(team: &Team, by: &Caller) -> ProjectHandle {
    team.access().enter(by, "work", ProjectAction::Read).expect("a member may")
}

/// Requests the file `film` in the project `work`.
fn request(team: &Team, by: &Caller, device: Option<&str>) -> Result<TransferStatus> {
    let entered = enter(team, by);
    let name = Name::new("film").expect("the name is valid");
    let node = entered.drive.lookup(NodeId::ROOT, &name).expect("the file exists");
    let device = device.map(str::to_owned);
    let new = NewTransfer { node, path: "film".to_owned(), hash: None, device, priority: None, ends: None };
    let new = team.transfers().new_transfer(by, &entered, &new)?;
    let requested = retry(|| team.transfers().request(&new)?.commit())?;
    team.transfers().report_request(&requested);
    Ok(requested)
}

fn change(team: &Team, by: &Caller, id: &str, input: TransferInput) -> Result<TransferStatus> {
    team.transfers().change(by, &enter(team, by), id, &input)
}

/// Returns the states of the transfers that a member sees.
fn states(team: &Team, by: &Caller, only: Option<TransferState>) -> Vec<TransferState> {
    let filter = TransferFilter { project: &enter(team, by), state: only };
    let listed = team.transfers().list(by, &filter, None, 1000).expect("the list is readable");
    listed.items.iter().map(|status| status.transfer.file.state()).collect()
}

#[test]
fn the_log_has_what_happened_in_order() {
    let (team, store, ann) = team_with_film();
    let project = enter(&team, &ann).number;
    let [mut news, mut own, mut other] =
        [None, Some("ann"), Some("ben")].map(|user| team.transfers().follow(project, user));
    let id = request(&team, &ann, None).expect("she may").transfer.id();
    for (seconds, input) in [
        (0, TransferInput::Arrived(0)),
        (6, TransferInput::Arrived(500)),
        (0, TransferInput::Pause),
        // It was on its way.
        (0, TransferInput::Arrived(600)),
        (0, TransferInput::Resume),
        (0, TransferInput::Arrived(700)),
        (0, TransferInput::Arrived(FILM_BYTES)),
    ] {
        store.clock.advance(seconds * SECOND);
        change(&team, &ann, &id, input).expect("she may");
    }
    let seen = team.transfers().status(&ann, &enter(&team, &ann), &id).expect("she may").transfer;
    let logged = team.transfers().events(&seen, None, 100).expect("the log is readable").items;
    let logged: Vec<_> = logged.iter().map(|logged| (logged.event, logged.done_bytes)).collect();
    let expected = [
        (TransferEvent::Started, 0),
        (TransferEvent::Progress, 500),
        (TransferEvent::Paused, 500),
        (TransferEvent::Started, 700),
        (TransferEvent::Progress, 700),
        (TransferEvent::Completed, FILM_BYTES),
    ];
    assert_eq!(logged, expected);
    let mut reported: Vec<_> = std::iter::from_fn(|| news.try_recv().ok()).map(|news| news.event).collect();
    assert_eq!(reported.remove(0), None, "it was requested");
    assert_eq!(reported.remove(3), Some(TransferEvent::Progress), "it was resumed");
    let mut expected = expected.map(|(event, _)| Some(event)).to_vec();
    assert_eq!(expected.remove(4), Some(TransferEvent::Progress), "it came with the second start");
    assert_eq!(reported, expected);
    assert!(own.try_recv().is_ok() && other.try_recv().is_err(), "each user follows only own transfers");
    assert_eq!(refusal(change(&team, &ann, &id, TransferInput::Pause)), ErrorKind::Conflict);
}

#[test]
fn progress_is_reported_four_times_a_second() {
    let (team, store, ann) = team_with_film();
    let mut news = team.transfers().follow(enter(&team, &ann).number, None);
    let id = request(&team, &ann, None).expect("she may").transfer.id();
    for arrived_bytes in 1..=20 {
        change(&team, &ann, &id, TransferInput::Arrived(arrived_bytes)).expect("she may");
        store.clock.advance(SECOND / 20);
    }
    let events: Vec<_> = std::iter::from_fn(|| news.try_recv().ok()).map(|news| news.event).collect();
    assert_eq!(events.len(), 5, "the request, and four reports: {events:?}");
}

#[test]
fn only_the_requester_and_owners_know_of_a_transfer() {
    let (team, _, ann) = team_with_film();
    let [ben, eve] = users(&team, ["ben", "eve"]);
    for name in ["ben", "eve"] {
        set_role(&team, &ann, "work", name, Role::Editor).expect("an owner may");
    }
    let id = request(&team, &ben, None).expect("a member may").transfer.id();
    assert_eq!([&ann, &ben, &eve].map(|by| states(&team, by, None).len()), [1, 1, 0]);
    for input in [TransferInput::Cancel, TransferInput::Arrived(1)] {
        assert_eq!(refusal(change(&team, &eve, &id, input)), ErrorKind::NotFound);
    }
    change(&team, &ann, &id, TransferInput::Arrived(1)).expect("her program may send the file");
    let cancelled = change(&team, &ann, &id, TransferInput::Cancel).expect("an owner may");
    assert_eq!(cancelled.transfer.file.state(), TransferState::Cancelled);
    assert_eq!(refusal(change(&team, &ben, &id, TransferInput::Resume)), ErrorKind::Conflict);

    team.remove_user(&operator(), "ben").expect("he owns nothing");
    assert!(states(&team, &ann, None).is_empty());
}

#[test]
fn a_crash_costs_the_progress_of_seconds() {
    let (team, store, ann) = team_with_film();
    let transfer = request(&team, &ann, None).expect("she may").transfer;
    let id = transfer.id();
    change(&team, &ann, &id, TransferInput::Arrived(0)).expect("she may");
    let stored_bytes = || {
        let range = RecordRange::Is(transfer.key.clone());
        let found = team.records().page::<Transfer>(None, range, None, 1).expect("the record is readable");
        found.0[0].record.file.done_bytes()
    };
    for (arrived_bytes, known_bytes) in [(100, 0), (200, 0), (300, 300), (400, 300)] {
        store.clock.advance(2 * SECOND);
        let status = change(&team, &ann, &id, TransferInput::Arrived(arrived_bytes)).expect("she may");
        assert_eq!((status.transfer.file.done_bytes(), status.speed_bytes_per_s > 0), (arrived_bytes, true));
        assert_eq!(stored_bytes(), known_bytes);
    }
}

#[test]
fn a_transfer_without_a_source_waits_until_it_expires() {
    let (team, store, ann) = team_with_film();
    let transfer = request(&team, &ann, None).expect("she may").transfer;
    let id = transfer.id();
    change(&team, &ann, &id, TransferInput::Arrived(10)).expect("she may");
    let offline = TransferInput::Offline(TransferSource::Server);
    team.transfers().note(&transfer.key, &offline).expect("the transfer is known");
    assert_eq!(states(&team, &ann, Some(TransferState::Pending)), [TransferState::Pending]);

    store.clock.advance(8 * DAY);
    let seen = team.transfers().status(&ann, &enter(&team, &ann), &id).expect("she may").transfer;
    assert_eq!(seen.file.state(), TransferState::Failed);
    team.sweep().expect("nothing fails");
    assert_eq!(states(&team, &ann, Some(TransferState::Failed)), [TransferState::Failed]);
    store.clock.advance(8 * DAY);
    assert!(states(&team, &ann, None).is_empty());
    team.sweep().expect("nothing fails");
    let left = team.records().page::<Transfer>(None, RecordRange::All, None, 9);
    assert!(left.expect("the records are readable").0.is_empty());
    team.transfers().note(&transfer.key, &offline).expect("unknown transfers are ignored");
}

#[test]
fn a_device_that_asks_again_goes_on() {
    let (team, _, ann) = team_with_film();
    let request = |device| request(&team, &ann, Some(device)).expect("she may").transfer.id();
    let [first, again, other] = ["phone", "phone", "laptop"].map(request);
    assert_eq!(first, again);
    assert_ne!(first, other);
    change(&team, &ann, &first, TransferInput::Pause).expect("she may");
    assert_eq!(request("phone"), first);
    assert_eq!(states(&team, &ann, None), [TransferState::Pending; 2], "it is no longer paused");
    change(&team, &ann, &first, TransferInput::Arrived(FILM_BYTES)).expect("she may");
    assert_ne!(request("phone"), first);
}

#[test]
fn only_transfers_that_move_are_kept_beyond_the_limit() {
    let (team, store, ann) = team_with_film();
    let request = || {
        store.clock.advance(1);
        request(&team, &ann, None).map(|status| status.transfer.id())
    };
    let ids: Vec<String> = (0..1000).map(|_| request().expect("there is room")).collect();
    request().expect("the oldest one makes room");
    assert_eq!(refusal(change(&team, &ann, &ids[0], TransferInput::Cancel)), ErrorKind::NotFound);
    for id in &ids[1..=100] {
        change(&team, &ann, id, TransferInput::Arrived(1)).expect("she may");
    }
    assert_eq!(refusal(request()), ErrorKind::RateLimited);
    change(&team, &ann, &ids[50], TransferInput::Cancel).expect("she may");
    request().expect("the one that has ended makes room");
    let events = team.records().page::<LoggedTransferEvent>(None, RecordRange::All, None, 1000);
    assert_eq!(events.expect("the log is readable").0.len(), 99 * 2, "its log went with it");
}
