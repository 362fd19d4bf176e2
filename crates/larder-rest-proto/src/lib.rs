//! The requests and answers of the REST API. The server, devices and commands use the same types, and the
//! description of the API is made of them and of their comments. A type that only the server needs stays
//! beside its handler in `larder-rest`.
//!
//! Servers and devices are updated at different times. So a field that is added later needs a default where
//! it is read, and is left out of a request that does not use it. A device must also read answers with
//! words that only later releases know: see [`words`].

#![allow(missing_docs, reason = "comments become the description of the API, where some fields need none")]

mod files;
mod history;
mod progress;
mod projects;
mod report;
mod rooms;
mod schedules;
mod shares;
pub mod time;
mod tokens;
mod transfers;
mod uploads;
mod users;
pub mod words;

pub use {
    files::*, history::*, progress::*, projects::*, report::*, rooms::*, schedules::*, shares::*, tokens::*,
    transfers::*, uploads::*, users::*,
};

use serde::{Deserialize, Serialize};

/// A page of a list.
#[derive(Serialize, Deserialize)]
pub struct ListPage<T> {
    /// The entries.
    pub items: Vec<T>,
    /// The cursor of the next page; null at the end.
    pub next_cursor: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::Role;
    use serde_json::json;

    #[test]
    fn answers_of_a_later_release_are_read() {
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
        assert_eq!((schedule.schedule_type, schedule.resolve_conflicts), (ScheduleType::Daily, None));
        let token = json!({
            "id": "1", "name": "a", "user": "ann", "kind": "watch", "scopes": "list", "project": null,
            "made": "2027-01-01T00:00:00Z", "expires": null, "last_used": null,
        });
        let token: TokenEntry = serde_json::from_value(token).expect("the app password is valid");
        assert_eq!(token.kind, TokenKind::App);
        let download = json!({
            "success": true, "download_id": "7",
            "file": { "path": "a", "size": 1, "mime_type": "text/plain" },
            "transfer_info": { "protocol": "tunnel", "expires_at": "2027-01-01T00:00:00Z", "url": "/" },
        });
        let download: RequestedDownload = serde_json::from_value(download).expect("the download is valid");
        assert_eq!(download.download_id, "7");
        let orders = json!({ "orders": [{ "action": "restart" }, { "action": "pause" }] });
        let DeviceOrders { orders } = serde_json::from_value(orders).expect("the orders are valid");
        assert_eq!(orders, [DeviceOrder { action: DeviceAction::Pause, file: None }]);
    }

    #[test]
    fn events_of_an_earlier_server_are_read() {
        let event = json!({
            "time": "2026-12-21T00:00:00Z", "actor": "ann", "address": "::1", "event": "member-set",
            "project": "p1", "object": "ben", "settings": [], "purged_at": null, "result": null,
        });
        let event: Event = serde_json::from_value(event).expect("the event needs no outcome");
        assert_eq!(event.project.as_deref(), Some("p1"));
    }
}
