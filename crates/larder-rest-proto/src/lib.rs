//! Request and response types of the REST API.
//!
//! The server, devices and the CLI all share these types, and the OpenAPI document is generated
//! from them and their doc comments. Types that only the server needs live next to their handlers
//! in `larder-rest-api`.
//!
//! Start with [`FileEntry`] and [`Project`], the main resources. List endpoints wrap their results
//! in a [`ListPage`]. Timestamps are RFC 3339 strings, which the [`time`] module formats and
//! parses.
//!
//! # Compatibility
//! Servers and devices are upgraded independently. A newly added field therefore needs a default
//! for deserialization, and must be omitted from requests that do not use it. Devices must also
//! accept responses that contain enum values from newer releases; see [`words`].
//!
//! # Example
//! ```
//! use larder_rest_proto::{ListPage, Member};
//!
//! let body = r#"{
//!     "items": [{ "user": "anna", "role": "owner", "joined": "2027-03-20T14:00:00Z" }],
//!     "next_cursor": null
//! }"#;
//! let page: ListPage<Member> = serde_json::from_str(body).unwrap();
//!
//! assert_eq!(page.items[0].user, "anna");
//! assert!(page.next_cursor.is_none());
//! ```

#![allow(
    missing_docs,
    reason = "doc comments become the API description, where some fields need none"
)]

mod files;
mod history;
mod progress;
mod projects;
mod report;
mod rooms;
mod schedules;
mod shares;
mod space;
pub mod time;
mod tokens;
mod transfers;
mod uploads;
mod users;
pub mod words;

pub use {
    files::*, history::*, progress::*, projects::*, report::*, rooms::*, schedules::*, shares::*,
    space::*, tokens::*, transfers::*, uploads::*, users::*,
};

use serde::{Deserialize, Serialize};

/// One page of a paginated list.
#[derive(Serialize, Deserialize)]
pub struct ListPage<T> {
    /// The items on this page.
    pub items: Vec<T>,
    /// The cursor for the next page, or null on the last page.
    pub next_cursor: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::Role;
    use serde_json::json;

    #[test]
    fn parses_responses_from_a_newer_release() {
        let project = json!({ "id": "p1", "name": "a", "role": "guest", "used": 0, "members": 1, "tags": [] });
        let project: Project = serde_json::from_value(project).expect("the project is valid");
        assert_eq!(project.role, Some(Role::Viewer));
        let schedule = json!({
            "schedule_id": "1", "schedule_type": "hourly", "task": "tidy", "short_month": "first_day",
            "time_zone": "UTC", "sync_deletions": false, "resolve_conflicts": "keep_all", "enabled": true,
            "running": false, "next_runs": [],
        });
        let schedule: ScheduleEntry =
            serde_json::from_value(schedule).expect("the schedule is valid");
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
        let transfer: RoomTransfer =
            serde_json::from_value(transfer).expect("the transfer is valid");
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
                file: None
            }]
        );
    }
}
