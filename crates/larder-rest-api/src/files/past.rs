//! Selects a past state of a file from a query, and lists the times at which a folder changed.

use super::{open_project, parse_path};
use crate::call::ApiCall;
use crate::reply::{HandlerResult, Reply};
use crate::values::author::change_author;
use http::Uri;
use larder_api_common::{Failure, Query};
use larder_core::{Result, Timestamp};
use larder_drive::{Moment, RestorePoint};
use larder_rest_proto::{ChangeAuthor, time};
use larder_services::ProjectAction;
use serde::Serialize;
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// Maximum number of moments (bursts of changes by one person) per response.
const MAX_MOMENTS: usize = 1000;

/// The times at which anything under a folder changed.
#[derive(Serialize, ToSchema)]
pub(crate) struct FolderMoments {
    /// The days with changes, in UTC, oldest first.
    days: Vec<ChangedDay>,
    /// The 1,000 most recent moments, newest first.
    moments: Vec<FolderMoment>,
}

/// The changes made on one day.
#[derive(Serialize, ToSchema)]
pub(crate) struct ChangedDay {
    /// The day, such as `2026-12-23`.
    day: String,
    /// How many files and folders were added, replaced, renamed or deleted.
    changes: u64,
}

/// A burst of changes that one person made without a pause.
#[derive(Serialize, ToSchema)]
pub(crate) struct FolderMoment {
    /// When the last of the changes was made. The folder as of this time includes all of them.
    #[schema(format = DateTime)]
    at: String,
    /// How many files and folders were added, replaced, renamed or deleted.
    changes: u64,
    /// Who made the changes.
    by: ChangeAuthor,
}

/// Returns the past state of a file that a content request with this URL asks for, or `None` for
/// the current state.
///
/// # Errors
/// `Invalid` for an unknown parameter or an invalid value. The REST API reports the details.
pub fn requested_state(uri: &Uri) -> Result<Option<RestorePoint>> {
    let query = Query::from_uri(uri)?;
    crate::check_query("GET", uri.path(), &query)?;
    Ok(parse_restore_point(&query)?)
}

/// Returns the past state that a query selects, or `None` for the current state.
///
/// # Errors
/// 400 if the version or time is invalid, or if both are given.
pub(super) fn parse_restore_point(query: &Query<'_>) -> Result<Option<RestorePoint>, Failure> {
    let at = parse_time(query, "at")?;
    let Some(text) = query.text("version")? else {
        return Ok(at.map(RestorePoint::At));
    };

    let number = match text.parse::<u32>() {
        Ok(number) if number > 0 => u64::from(number),
        _ => {
            return Err(Failure::invalid(
                "version",
                "expected a number of at least 1",
            ));
        }
    };
    if at.is_some() {
        return Err(Failure::invalid(
            "version",
            "cannot be combined with a time",
        ));
    }
    Ok(Some(RestorePoint::Version(number)))
}

/// Parses a query parameter as a time.
pub(super) fn parse_time(query: &Query<'_>, name: &str) -> Result<Option<Timestamp>, Failure> {
    Ok(time::parse_optional(name, query.text(name)?.as_deref())?)
}

/// Returns the times at which anything changed under the folder in the query.
pub(crate) fn moments(call: &ApiCall) -> HandlerResult {
    let query = call.query()?;
    let path = parse_path("path", &query.text("path")?.unwrap_or_default())?;
    let handle = open_project(call, ProjectAction::Read)?;
    let drive = &handle.drive;

    let until = parse_time(&query, "until")?.unwrap_or(Timestamp(i64::MAX));
    let now = drive.retention().accepted_now();
    let history_start = Timestamp(now.0.saturating_sub(drive.retention().history_ns()));
    let since = parse_time(&query, "since")?.unwrap_or(history_start);
    let folder = drive.history().folder_at(&path, until.min(drive.now()))?;
    let all_moments = drive.history().moments(folder, since, until)?;

    let mut days: BTreeMap<String, u64> = BTreeMap::new();
    for Moment { at, changes, .. } in &all_moments {
        let day = time::rfc3339(*at)
            .chars()
            .take("YYYY-MM-DD".len())
            .collect();
        *days.entry(day).or_default() += changes;
    }

    Ok(Reply::ok(&FolderMoments {
        days: days
            .into_iter()
            .map(|(day, changes)| ChangedDay { day, changes })
            .collect(),
        moments: all_moments
            .into_iter()
            .take(MAX_MOMENTS)
            .map(|moment| FolderMoment {
                at: time::rfc3339(moment.at),
                changes: moment.changes,
                by: change_author(moment.author),
            })
            .collect(),
    }))
}
