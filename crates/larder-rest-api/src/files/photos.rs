//! Lists the photos and videos in all of a caller's projects, by merging the projects' timelines.

use super::cross_project::PlacedEntry;
use super::folder::ENTRY_BYTES;
use super::open_named_project;
use crate::call::ApiCall;
use crate::page::{MAX_PAGE_TEXT_BYTES, PageRequest, invalid_cursor};
use crate::reply::HandlerResult;
use crate::values::entry::FileDescriber;
use larder_core::{DrivePath, NodeId, Result, Timestamp, existing, stop};
use larder_drive::is_media_name;
use larder_services::{ProjectAction, ProjectHandle, RecordPage};
use larder_store::catalog::RecordCursor;

/// The sort key of a photo, which is also the cursor: its date, node id and project ID.
type Position = (Timestamp, NodeId, String);

/// Returns one page of photos and videos, newest first.
pub(crate) fn list(call: &ApiCall) -> HandlerResult {
    let caller = call.require_caller()?;
    let mut handles = Vec::new();
    for project in call.services.access().visible_projects(caller)?.iter() {
        let handle = open_named_project(&call.services, caller, &project.id, ProjectAction::Read)?;
        handles.push(handle);
    }
    let describers: Vec<_> = handles
        .iter()
        .map(|handle| FileDescriber::new(&call.services, handle, caller))
        .collect();

    let read = |after: Option<&RecordCursor>, limit: usize| -> Result<RecordPage<PlacedEntry>> {
        let after: Option<Position> = match after {
            Some(cursor) => Some(serde_json::from_slice(&cursor.0).map_err(|_| invalid_cursor())?),
            None => None,
        };
        let newest = merge_timelines(&handles, after.as_ref(), limit)?;

        let mut items = Vec::new();
        let mut text_bytes = 0;
        for (index, (position, project_index)) in newest.iter().enumerate() {
            stop::check()?;
            let (_, id, project) = position;
            let drive = &handles[*project_index].drive;
            // A file without a path is deleted or hidden from this caller.
            if let Some(path) = existing(drive.path_of(*id))?.filter(is_listed)
                && let Some(node) = existing(drive.node(*id))?
            {
                let entry = describers[*project_index].entry(&path, &node)?;
                text_bytes += entry.path.len() + ENTRY_BYTES;
                items.push(PlacedEntry {
                    project: project.clone(),
                    arrived_at: None,
                    entry,
                });
            }

            if index + 1 == limit || text_bytes >= MAX_PAGE_TEXT_BYTES {
                let cursor = serde_json::to_vec(position).expect("plain values always encode");
                return Ok(RecordPage {
                    items,
                    next: Some(RecordCursor(cursor)),
                });
            }
        }
        Ok(RecordPage { items, next: None })
    };

    PageRequest::unfiltered(call)?.single_read().fill(read, Ok)
}

/// Returns up to `limit` positions that follow `after`, each with the index of its project in
/// `handles`.
fn merge_timelines(
    handles: &[ProjectHandle],
    after: Option<&Position>,
    limit: usize,
) -> Result<Vec<(Position, usize)>> {
    let mut newest = Vec::new();
    for (index, handle) in handles.iter().enumerate() {
        let end = match after {
            None => (Timestamp(i64::MAX), NodeId(u64::MAX)),
            // A file in another project can have the same date and node id. If that project sorts
            // lower, its file has not been listed yet, so move the exclusive bound past the file.
            Some((date, id, project)) if handle.id < *project => {
                (*date, NodeId(id.0.saturating_add(1)))
            }
            Some((date, id, _)) => (*date, *id),
        };
        for (date, id) in handle.drive.timeline().before(end, limit)? {
            newest.push(((date, id, handle.id.clone()), index));
        }
        newest.sort_by(|a, b| b.cmp(a));
        newest.truncate(limit);
    }
    Ok(newest)
}

/// Returns true for a photo or video that is neither hidden nor in a hidden folder. This excludes
/// Finder's `._a.jpg` and applications' caches.
fn is_listed(path: &DrivePath) -> bool {
    let names = path.names();
    names.last().is_some_and(is_media_name)
        && !names.iter().any(|name| name.as_bytes().starts_with(b"."))
}
