//! The state of a file that a query chooses, and the moments at which something changed.

use super::{enter, path_in_text};
use crate::call::ApiCall;
use crate::reply::{Outcome, Reply};
use crate::values::author::change_author;
use http::Uri;
use larder_api::{Failure, Query};
use larder_core::{Result, Timestamp};
use larder_drive::{Moment, RestorePoint};
use larder_messages::{ChangeAuthor, time};
use larder_team::ProjectAction;
use serde::Serialize;
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// The most moments in an answer.
const MOMENTS_MAX: usize = 1000;

/// When something changed below a folder.
#[derive(Serialize, ToSchema)]
pub(crate) struct FolderMoments {
    /// The days with changes, oldest first, in UTC.
    days: Vec<ChangedDay>,
    /// The newest 1,000 moments, newest first.
    moments: Vec<FolderMoment>,
}

/// The changes of a day.
#[derive(Serialize, ToSchema)]
pub(crate) struct ChangedDay {
    /// The day, such as `2026-12-23`.
    day: String,
    /// How many files and folders were added, replaced, renamed or deleted.
    changes: u64,
}

/// Changes that one person made without a pause.
#[derive(Serialize, ToSchema)]
pub(crate) struct FolderMoment {
    /// When the last of them was made. A folder has all of them at this time.
    #[schema(format = DateTime)]
    at: String,
    /// How many files and folders were added, replaced, renamed or deleted.
    changes: u64,
    /// Who made them.
    by: ChangeAuthor,
}

/// Returns the state of a file whose content a request with this URL asks for; `None` for the present one.
///
/// # Errors
/// `Invalid` for an unknown parameter, and for a wrong value. The REST API explains them.
pub fn requested_state(uri: &Uri) -> Result<Option<RestorePoint>> {
    let query =
        Query::from_uri(uri).and_then(|query| crate::check_query("GET", uri.path(), &query).map(|()| query));
    Ok(query.and_then(|query| chosen(&query))?)
}

/// Returns the state that a query chooses; `None` for the present one.
///
/// # Errors
/// 400 for a wrong number or time, and for both.
pub(super) fn chosen(query: &Query<'_>) -> Result<Option<RestorePoint>, Failure> {
    let at = moment(query, "at")?;
    let number = query.text("version")?.map(|text| {
        let number = text.parse::<u32>().ok().filter(|number| *number > 0).map(u64::from);
        number.ok_or_else(|| Failure::invalid("version", "expected a number from 1 on"))
    });
    match (at, number.transpose()?) {
        (Some(_), Some(_)) => Err(Failure::invalid("version", "expected no time besides it")),
        (at, number) => Ok(at.map(RestorePoint::At).or(number.map(RestorePoint::Version))),
    }
}

/// Returns the time in a parameter.
pub(super) fn moment(query: &Query<'_>, name: &str) -> Result<Option<Timestamp>, Failure> {
    Ok(time::parse_given(name, query.text(name)?.as_deref())?)
}

/// Returns when something changed below the folder in the query.
pub(crate) fn moments(call: &ApiCall) -> Outcome {
    let query = call.query()?;
    let path = path_in_text("path", &query.text("path")?.unwrap_or_default())?;
    let entered = enter(call, ProjectAction::Read)?;
    let drive = &entered.drive;
    let until = moment(&query, "until")?.unwrap_or(Timestamp(i64::MAX));
    let begins = Timestamp(drive.retention().accepted_now().0.saturating_sub(drive.retention().history_ns()));
    let since = moment(&query, "since")?.unwrap_or(begins);
    let folder = drive.history().folder_at(&path, until.min(drive.now()))?;
    let all = drive.history().moments(folder, since, until)?;
    let mut days: BTreeMap<String, u64> = BTreeMap::new();
    for Moment { at, changes, .. } in &all {
        *days.entry(time::rfc3339(*at).chars().take(10).collect()).or_default() += changes;
    }
    let shown =
        |Moment { at, changes, by }| FolderMoment { at: time::rfc3339(at), changes, by: change_author(by) };
    Ok(Reply::ok(&FolderMoments {
        days: days.into_iter().map(|(day, changes)| ChangedDay { day, changes }).collect(),
        moments: all.into_iter().take(MOMENTS_MAX).map(shown).collect(),
    }))
}
