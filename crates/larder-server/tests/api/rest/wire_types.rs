//! Tests the types of `larder-rest-proto`: their JSON forms, and the schemas that describe them.

use larder_core::{ErrorCode, NodeKind, Role, Timestamp};
use larder_policy::schedule::ShortMonth;
use larder_rest_proto::time::{parse, rfc3339, rfc9110};
use larder_rest_proto::words::*;
use larder_rest_proto::*;
use larder_testkit::fuzz_text;
use serde::Serialize;
use serde_json::{Value, json};
use utoipa::PartialSchema;
use utoipa::openapi::schema::ObjectBuilder;

#[test]
fn parses_responses_from_a_newer_release() {
    let project =
        json!({ "id": "p1", "name": "a", "role": "guest", "used": 0, "members": 1, "tags": [] });
    let project: Project = serde_json::from_value(project).expect("the project is valid");
    assert_eq!(project.role, Some(Role::Viewer));
    let schedule = json!({
        "schedule_id": "1", "schedule_type": "hourly", "task": "tidy", "short_month": "first_day",
        "time_zone": "UTC", "sync_deletions": false, "resolve_conflicts": "keep_all", "enabled": true,
        "running": false, "next_runs": [],
    });
    let schedule: ScheduleEntry = serde_json::from_value(schedule).expect("the schedule is valid");
    assert_eq!(
        (schedule.schedule_type, schedule.resolve_conflicts),
        (ScheduleType::Daily, None)
    );
    let token = json!({
        "id": "1", "name": "a", "user": "ann", "kind": "watch", "scopes": "list", "project": null,
        "created_at": "2027-01-01T00:00:00Z", "expires": null, "last_used": null,
    });
    let token: TokenEntry = serde_json::from_value(token).expect("the app password is valid");
    assert_eq!(token.kind, TokenKind::App);
    let download = json!({
        "success": true, "download_id": "7",
        "file": { "path": "a", "size": 1, "mime_type": "text/plain" },
        "transfer_info": { "protocol": "tunnel", "expires_at": "2027-01-01T00:00:00Z", "url": "/" },
    });
    let download: RequestedDownload =
        serde_json::from_value(download).expect("the download is valid");
    assert_eq!(download.download_id, "7");
    let transfer = json!({ "status": "failed", "error_code": "eaten" });
    let transfer: RoomTransfer = serde_json::from_value(transfer).expect("the transfer is valid");
    assert_eq!(
        (transfer.status, transfer.error_code),
        (RoomStatus::Failed, None)
    );
    let commands = json!({ "commands": [{ "action": "restart" }, { "action": "pause" }] });
    let DeviceCommands { commands, .. } =
        serde_json::from_value(commands).expect("the commands are valid");
    assert_eq!(
        commands,
        [DeviceCommand {
            action: DeviceAction::Pause,
            target: None,
            levels_up: None
        }]
    );
}

#[test]
fn only_a_whole_file_is_complete() {
    let almost = FileProgress::new("a/film", (4 << 20) - 1, 4 << 20, 1 << 20);
    assert_eq!(
        (almost.filename.as_str(), almost.percentage_complete),
        ("film", 99)
    );
    assert_eq!(
        (
            almost.slices_received,
            almost.total_slices,
            almost.is_complete
        ),
        (3, 4, false)
    );
    assert_eq!(
        (almost.size_human.as_str(), almost.speed_human.as_str()),
        ("4.0 MiB", "1.0 MiB/s")
    );
    assert_eq!(almost.eta_seconds, Some(0));
    let empty = FileProgress::new("empty", 0, 0, 0);
    assert_eq!(
        (
            empty.percentage_complete,
            empty.is_complete,
            empty.eta_seconds
        ),
        (100, true, None)
    );
}

#[test]
fn times_round_trip_and_other_text_is_rejected() {
    let at = parse("since", "2026-11-20T19:00:00+01:00").expect("the time is valid");
    assert_eq!(
        (at.secs(), rfc3339(at)),
        (1_795_197_600, "2026-11-20T18:00:00Z".into())
    );
    assert_eq!(rfc9110(at), "Fri, 20 Nov 2026 18:00:00 GMT");
    assert_eq!(
        parse("since", "2026-11-20T19:00:00 01:00").expect("the time is valid"),
        at
    );
    let exact = Timestamp(at.0 + 5);
    assert_eq!(
        parse("since", &rfc3339(exact)).expect("the time is valid"),
        exact
    );
    for bad in [
        "",
        "now",
        "2026-11-20",
        "2026-13-01T00:00:00Z",
        "9999-01-01T00:00:00Z",
    ] {
        assert!(parse("since", bad).is_err(), "{bad}");
    }
}

#[test]
fn fuzzed_times_never_panic_and_round_trip() {
    fuzz_text(
        &["2026-11-20T19:00:00.5+01:00", "2262-04-11T23:47:16Z"],
        |text| {
            let Ok(at) = parse("since", text) else { return };
            assert_eq!(
                parse("since", &rfc3339(at)).expect("its own output is valid"),
                at
            );
        },
    );
}

#[test]
fn change_serializes_only_the_fields_that_are_set() {
    let report = TransferChange {
        bytes_transferred: Some(7),
        ..TransferChange::new(TransferAction::Progress)
    };
    assert_eq!(
        json!(report),
        json!({ "action": "progress", "bytes_transferred": 7 })
    );
    assert_eq!(
        json!(TransferChange::new(TransferAction::Pause)),
        json!({ "action": "pause" })
    );
}

#[test]
fn failed_transfer_without_a_code_gets_the_generic_code() {
    let stored = json!({ "state": "failed", "total_bytes": 9, "done_bytes": 0, "sources": [], "reason": "x" });
    let file: larder_policy::FileTransfer =
        serde_json::from_value(stored).expect("the record is valid");
    assert_eq!(file.error_code(), Some(ErrorCode::TransferFailed));
}

/// Checks that `schema` lists exactly the JSON forms of `values`.
fn check(schema: ObjectBuilder, values: &[impl Serialize]) {
    let schema = serde_json::to_value(schema.build()).expect("the schema serializes to JSON");
    assert_eq!(schema["enum"], json!(values));
}

#[test]
fn schemas_match_the_serialized_values() {
    let roles = [Role::Owner, Role::Editor, Role::Viewer];
    check(role(), &roles);
    let [owner, editor, viewer] = roles.map(Some);
    check(role_or_null(), &[owner, editor, viewer, None]);
    check(server_role(), &[ServerRole::Admin, ServerRole::User]);
    check(
        server_role_or_null(),
        &[Some(ServerRole::Admin), Some(ServerRole::User), None],
    );
    check(
        state(),
        &[
            AccountState::Active,
            AccountState::Disabled,
            AccountState::BeingRemoved,
        ],
    );
    check(scopes(), &[Scopes::Read, Scopes::Write, Scopes::Admin]);
    check(kind(), &[TokenKind::Device, TokenKind::App]);
    let shares = [ShareKind::Read, ShareKind::Upload, ShareKind::Both];
    check(share_kind(), &shares);
    check(
        share_kind_or_null(),
        &[&shares.map(Some)[..], &[None]].concat(),
    );
    let types = [
        ScheduleType::Daily,
        ScheduleType::Weekly,
        ScheduleType::Monthly,
        ScheduleType::OnChange,
    ];
    check(schedule_type(), &types);
    check(
        short_month_or_null(),
        &[Some(ShortMonth::LastDay), Some(ShortMonth::Skip), None],
    );
    let tasks = [
        ServerTask::Scrub,
        ServerTask::GarbageCollection,
        ServerTask::AuditReport,
        ServerTask::RestoreDrill,
    ]
    .map(Some);
    check(server_task_or_null(), &[&tasks[..], &[None]].concat());
    let resolutions = [
        Resolution::KeepBoth,
        Resolution::KeepNewest,
        Resolution::KeepLocal,
        Resolution::KeepServer,
    ];
    check(
        resolution_or_null(),
        &[&resolutions.map(Some)[..], &[None]].concat(),
    );
}

/// Returns the values that the schema of `T` lists for `field`.
fn listed_values<T: PartialSchema>(field: &str) -> Value {
    json!(T::schema())["properties"][field]["enum"].take()
}

#[test]
fn type_names_match_their_json_values() {
    let kinds = [
        NodeKind::File,
        NodeKind::Folder,
        NodeKind::Symlink,
        NodeKind::Fifo,
    ];
    assert_eq!(
        json!(kinds.map(FileType::from_kind)),
        listed_values::<FileEntry>("type")
    );
    assert_eq!(
        json!(kinds.map(|kind| FileType::from_kind(kind).as_str())),
        listed_values::<FileEntry>("type")
    );
}

#[test]
fn action_names_match_their_json_values() {
    let actions = [
        TransferAction::Pause,
        TransferAction::Resume,
        TransferAction::Cancel,
        TransferAction::Progress,
        TransferAction::Fail,
    ]
    .map(Some);
    assert_eq!(
        json!([&actions[..], &[None]].concat()),
        listed_values::<TransferChange>("action")
    );
}

#[test]
fn mode_names_match_their_json_values() {
    assert_eq!(
        json!([RequestMode::Full, RequestMode::Delta, null]),
        listed_values::<NewDownload>("request_mode")
    );
    assert_eq!(
        json!([TransferProtocol::Http, TransferProtocol::Relay]),
        listed_values::<TransferInfo>("protocol")
    );
}
