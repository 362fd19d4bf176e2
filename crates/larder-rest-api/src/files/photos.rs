//! Lists the photos and videos in all of a caller's projects, by merging the projects' timelines.

use super::cross_project::PlacedEntry;
use super::folder::{ENTRY_BYTES, MonthCount, OFFSET_PARAMETER};
use super::open_named_project;
use crate::call::ApiCall;
use crate::page::{self, MAX_PAGE_TEXT_BYTES, PageRequest, invalid_cursor};
use crate::parameters::Parameter;
use crate::reply::{HandlerResult, Reply};
use crate::values::entry::FileDescriber;
use larder_api_common::Failure;
use larder_core::{Error, NodeId, Result, Timestamp, existing, stop};
use larder_drive::{DatedFiles, MonthCounts};
use larder_services::{Caller, ProjectAction, ProjectHandle};
use serde::Serialize;
use std::collections::BinaryHeap;
use utoipa::ToSchema;

/// Maximum number of files in all of a caller's projects. A request keeps 16 bytes per file alive.
const MAX_FILES: usize = 1 << 20;

pub(crate) const PARAMETERS: [Parameter; 3] =
    [OFFSET_PARAMETER, page::PARAMETERS[0], page::PARAMETERS[1]];

/// One page of photos and videos.
#[derive(Serialize, ToSchema)]
pub(crate) struct PhotoPage {
    /// The files. Any page may have fewer than requested.
    items: Vec<PlacedEntry>,
    /// The cursor for the next page. Null on the last page.
    next_cursor: Option<String>,
    /// The number of files on all pages, including any that a device's rules hide.
    total: usize,
    /// The zero-based index of the page's first file.
    offset: usize,
    /// The number of files on all pages by month, newest first.
    months: Vec<MonthCount>,
}

/// The sort key of a file, which is also the cursor: its date, node id and project ID.
type Position<'a> = (Timestamp, NodeId, &'a str);

/// The photos and videos of one project.
struct Library {
    project: ProjectHandle,
    files: DatedFiles,
}

/// Returns one page of photos and videos, newest first.
pub(crate) fn list(call: &ApiCall) -> HandlerResult {
    let caller = call.require_caller()?;
    let request = PageRequest::unfiltered(call)?;
    let libraries = open_libraries(call, caller)?;

    let mut total = 0;
    let mut months = MonthCounts::default();
    let mut describers = Vec::new();
    for Library { project, files } in &libraries {
        total += files.len();
        months.add_sorted(files, |(date, _)| *date);
        describers.push(FileDescriber::new(&call.services, project, caller));
    }

    let offset = match (request.after(), call.query()?.number("offset")?) {
        (None, offset) => offset.unwrap_or(0).min(total),
        (Some(cursor), None) => {
            let last: Position<'_> =
                serde_json::from_slice(cursor).map_err(|_| invalid_cursor())?;
            let listed = newest_first(&libraries).take_while(|(position, _)| *position >= last);
            listed.count()
        }
        (Some(_), Some(_)) => {
            return Err(Failure::invalid(
                "offset",
                "expected only one of offset and cursor",
            ));
        }
    };

    let mut items = Vec::new();
    let mut text_bytes = 0;
    let mut next = None;
    for (index, (position, library)) in newest_first(&libraries).enumerate().skip(offset) {
        stop::check()?;
        let (_, id, project) = position;
        let drive = &libraries[library].project.drive;
        // The file may have been deleted a moment ago, or be hidden by a device's rules.
        if let Some(path) = existing(drive.path_of(id))?
            && let Some(node) = existing(drive.node(id))?
        {
            let entry = describers[library].entry(&path, &node)?;
            text_bytes += entry.path.len() + ENTRY_BYTES;
            items.push(PlacedEntry {
                project: project.to_owned(),
                arrived_at: None,
                entry,
            });
        }

        let end = index + 1;
        let is_full = end - offset == request.limit() || text_bytes >= MAX_PAGE_TEXT_BYTES;
        if is_full && end < total {
            next = Some(serde_json::to_vec(&position).expect("plain values always encode"));
            break;
        }
    }

    Ok(Reply::ok(&PhotoPage {
        items,
        next_cursor: request.encode_cursor(next.as_deref())?,
        total,
        offset,
        months: MonthCount::list(&months),
    }))
}

fn open_libraries(call: &ApiCall, caller: &Caller) -> Result<Vec<Library>> {
    let mut libraries = Vec::new();
    let mut file_count = 0;
    for visible in call.services.access().visible_projects(caller)?.iter() {
        let project = open_named_project(&call.services, caller, &visible.id, ProjectAction::Read)?;
        let files = project.drive.timeline().files()?;

        file_count += files.len();
        if file_count > MAX_FILES {
            return Err(Error::unsupported(
                "your projects have too many photos to list them all",
            ));
        }
        libraries.push(Library { project, files });
    }
    Ok(libraries)
}

/// Merges the libraries, and yields each file's position with the index of its library.
fn newest_first(libraries: &[Library]) -> impl Iterator<Item = (Position<'_>, usize)> {
    let mut remaining: Vec<_> = libraries
        .iter()
        .map(|library| library.files.iter())
        .collect();
    let mut take_newest = move |index: usize| {
        let (date, id) = remaining[index].next_back()?;
        Some(((*date, *id, libraries[index].project.id.as_str()), index))
    };

    let mut heads: BinaryHeap<_> = (0..libraries.len()).filter_map(&mut take_newest).collect();
    std::iter::from_fn(move || {
        let (position, index) = heads.pop()?;
        heads.extend(take_newest(index));
        Some((position, index))
    })
}
