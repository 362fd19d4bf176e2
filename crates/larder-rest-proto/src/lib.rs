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
//! A server is upgraded before its devices, so a new field in a request needs a default. Devices
//! must accept responses that contain enum values from newer releases; see [`words`].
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

mod device_folders;
mod device_transfers;
mod files;
mod history;
mod limits;
mod progress;
mod projects;
mod readers;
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
    device_folders::*, device_transfers::*, files::*, history::*, limits::*, progress::*,
    projects::*, readers::*, report::*, rooms::*, schedules::*, shares::*, space::*, tokens::*,
    transfers::*, uploads::*, users::*,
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
