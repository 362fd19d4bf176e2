//! Lists a folder page by page in the order that the client requests, and looks up paths. `larder-drive` does
//! the sorting.
//!
//! Everything that affects the order must be part of the filter string that is passed to `PageRequest`, so
//! that a cursor is only valid for one order.

use super::{open_project, parse_path, past};
use crate::call::ApiCall;
use crate::page::{self, MAX_PAGE_TEXT_BYTES, PageRequest, invalid_cursor};
use crate::parameters::Parameter;
use crate::parameters::ParameterFormat::{Index, OneOf, Text, Time};
use crate::reply::{HandlerResult, Reply};
use crate::values::entry::FileDescriber;
use larder_api_common::Failure;
use larder_core::{DrivePath, Error, ErrorKind, Name, Result, Timestamp, name_text, stop};
use larder_drive::{ListStart, SortBy, SortOrder};
use larder_rest_proto::FileEntry;
use larder_services::ProjectAction;
use larder_store::DirEntry;
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::ToSchema;

/// Typical size of an entry in bytes, excluding the path of its folder.
pub(super) const ENTRY_BYTES: usize = 512;

pub(crate) const PARAMETERS: [Parameter; 9] = [
    ("path", Text, "The folder. Defaults to the project root."),
    ("sort", OneOf(&["name", "size", "modified_at"]), "The sort key."),
    ("order", OneOf(&["asc", "desc"]), "Ascending or descending."),
    ("offset", Index, "Start at the entry with this zero-based index."),
    ("from", Text, "Start at the entry with this name, or the next one. Only when sorting by name."),
    ("type", OneOf(&["folder"]), "Only list folders."),
    ("at", Time, "The folder as it was at this time."),
    page::PARAMETERS[0],
    page::PARAMETERS[1],
];

/// One page of a folder listing.
#[derive(Serialize, ToSchema)]
pub(crate) struct FolderPage {
    /// The entries. Any page may have fewer than requested, or none at all, even if it is not the last.
    items: Vec<FileEntry>,
    /// The cursor for the next page. Null on the last page.
    next_cursor: Option<String>,
    /// The total number of entries in the folder.
    total: usize,
    /// The zero-based index of the page's first entry.
    offset: usize,
}

/// Maximum number of entries in a folder that has to be read in full for each page. That is the case for
/// point-in-time and folders-only listings.
const MAX_FULL_SCAN_ENTRIES: usize = 100_000;

/// Maximum body size for a path lookup, in bytes.
pub(crate) const LOOKUP_BODY_BYTES: usize = 1 << 20;
/// Memory needed for the paths, and for the entries both as values and as text.
pub(crate) const LOOKUP_MEMORY_BYTES: usize = 6 * LOOKUP_BODY_BYTES;
/// Maximum number of paths per request.
const MAX_PATHS: usize = 1000;

/// Paths to look up.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct PathsToFind {
    /// Up to 1,000 paths in the project.
    paths: Vec<String>,
}

/// The result of a path lookup.
#[derive(Serialize, ToSchema)]
pub(crate) struct EntriesFound {
    /// A file, a folder or null for each path, in the same order.
    items: Vec<Option<FileEntry>>,
}

/// Looks up the paths in the request body.
pub(crate) fn find(call: &ApiCall) -> HandlerResult {
    let PathsToFind { paths } = call.json()?;
    if paths.len() > MAX_PATHS {
        return Err(Failure::invalid("paths", format_args!("expected at most {MAX_PATHS}")));
    }
    let handle = open_project(call, ProjectAction::Read)?;
    let describer = FileDescriber::new(&call.services, &handle, call.require_caller()?);
    let find = |text: &String| -> Result<Option<FileEntry>> {
        stop::check()?;
        // An invalid path cannot exist.
        let Ok(path) = DrivePath::from_text(text) else { return Ok(None) };
        match handle.drive.resolve(&path) {
            Ok(node) => describer.entry(&path, &node).map(Some),
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
            Err(error) => Err(error),
        }
    };
    Ok(Reply::ok(&EntriesFound { items: paths.iter().map(find).collect::<Result<_>>()? }))
}

/// Returns one page of the folder named in the query, which defaults to the project root.
pub(crate) fn list(call: &ApiCall) -> HandlerResult {
    let query = call.query()?;
    let path_text = query.text("path")?.unwrap_or_default();
    let max_entries = MAX_PAGE_TEXT_BYTES / (path_text.len() + ENTRY_BYTES);
    let path = parse_path("path", &path_text)?;
    let sort_by = match query.text("sort")?.as_deref() {
        None | Some("name") => SortBy::Name,
        Some("size") => SortBy::Size,
        Some("modified_at") => SortBy::ModifiedAt,
        Some(_) => return Err(Failure::invalid("sort", "expected name, size or modified_at")),
    };
    let is_descending = match query.text("order")?.as_deref() {
        None | Some("asc") => false,
        Some("desc") => true,
        Some(_) => return Err(Failure::invalid("order", "expected asc or desc")),
    };
    let offset = query.number("offset")?;
    let from = query.non_empty("from")?.map(|from| Name::new(name_text::decode(&from))).transpose();
    let from = from.map_err(|error| Failure::invalid("from", error))?;
    if from.is_some() && sort_by != SortBy::Name {
        return Err(Failure::invalid("from", "requires sorting by name"));
    }
    let order = SortOrder { by: sort_by, is_descending };
    let at = past::parse_time(&query, "at")?;
    let only_folders = match query.text("type")?.as_deref() {
        None => false,
        Some("folder") => true,
        Some(_) => return Err(Failure::invalid("type", "expected folder")),
    };
    if at.is_some() || only_folders {
        return FullScanListing { at, only_folders, order, offset, from }.page(call, &path, max_entries);
    }
    let handle = open_project(call, ProjectAction::Read)?;
    let folder = handle.drive.resolve(&path)?;
    if !folder.is_folder() {
        return Err(Error::new(ErrorKind::NotADirectory, format!("{path} is not a folder")).into());
    }
    let page_request = PageRequest::from_call(call, &format!("{} {sort_by:?} {is_descending}", folder.id))?;
    let page_request = page_request.at_most(max_entries);
    let start = match (page_request.after(), offset, &from) {
        (None, None, None) => ListStart::First,
        (Some(after), None, None) => ListStart::After(after),
        (None, Some(index), None) => ListStart::Offset(index),
        (None, None, Some(name)) => ListStart::Name(name),
        _ => return Err(conflicting_start_error()),
    };
    let page = handle.drive.listing().page(folder.id, order, start, page_request.limit())?;
    let describer = FileDescriber::new(&call.services, &handle, call.require_caller()?);
    let folder_lock = describer.folder_lock(folder.id)?;
    let entries = page.items.into_iter();
    let entries =
        entries.map(|entry| describer.child_entry(&path.join(entry.name), &entry.node, folder_lock.as_ref()));
    // Convert to a JSON value first, so that the entries' fields are serialized in sorted order.
    Ok(Reply::ok(&json!(FolderPage {
        items: entries.collect::<Result<_>>()?,
        next_cursor: page_request.encode_cursor(page.next.as_deref())?,
        total: page.total,
        offset: page.offset,
    })))
}

/// The options for a listing that requires reading the whole folder.
struct FullScanListing {
    /// The point in time to list. `None` means now.
    at: Option<Timestamp>,
    only_folders: bool,
    order: SortOrder,
    offset: Option<usize>,
    from: Option<Name>,
}

impl FullScanListing {
    /// Returns a page of up to `max_entries` entries from the folder that is, or was, at `path`.
    fn page(&self, call: &ApiCall, path: &DrivePath, max_entries: usize) -> HandlerResult {
        let Self { at, only_folders, order, offset, from } = self;
        let handle = open_project(call, ProjectAction::Read)?;
        let drive = &handle.drive;
        let time = at.unwrap_or_else(|| drive.now());
        let folder =
            if at.is_some() { drive.history().folder_at(path, time)? } else { drive.resolve(path)?.id };
        let mut all_entries = if at.is_some() {
            drive
                .history()
                .entries_at(folder, time)
                .take(MAX_FULL_SCAN_ENTRIES + 1)
                .collect::<Result<Vec<_>>>()?
        } else {
            drive.tree().list(folder, None, MAX_FULL_SCAN_ENTRIES + 1)?
        };
        if all_entries.len() > MAX_FULL_SCAN_ENTRIES {
            let message = format!(
                "{path} has more than {MAX_FULL_SCAN_ENTRIES} entries, so it can only be listed in \
                     its current state and without filters"
            );
            return Err(Error::unsupported(message).into());
        }
        all_entries.retain(|entry| !only_folders || entry.node.is_folder());
        match order.by {
            SortBy::Name => {}
            SortBy::Size => all_entries.sort_by_key(|entry| entry.node.size_bytes()),
            SortBy::ModifiedAt => all_entries.sort_by_key(|entry| entry.node.mtime),
        }
        if order.is_descending {
            all_entries.reverse();
        }
        let page_request =
            PageRequest::from_call(call, &format!("{folder} {at:?} {only_folders} {order:?}"))?
                .at_most(max_entries);
        let is_before = |entry: &DirEntry, name: &Name| (entry.name < *name) != order.is_descending;
        let index = match (page_request.after(), offset, from) {
            (None, index, None) => index.unwrap_or_default(),
            (Some(after), None, None) => {
                after.try_into().map(usize::from_be_bytes).map_err(|_| invalid_cursor())?
            }
            (None, None, Some(from)) => {
                all_entries.partition_point(|entry| entry.name != *from && is_before(entry, from))
            }
            _ => return Err(conflicting_start_error()),
        };
        let total = all_entries.len();
        let offset = index.min(total);
        let end = offset.saturating_add(page_request.limit()).min(total);
        let describer = FileDescriber::new(&call.services, &handle, call.require_caller()?);
        let entries = all_entries.drain(offset..end);
        let entries = entries.map(|entry| describer.child_entry(&path.join(entry.name), &entry.node, None));
        let items = entries.collect::<Result<_>>()?;
        let next_cursor = page_request
            .encode_cursor((end < total).then(|| end.to_be_bytes()).as_ref().map(|end| &end[..]))?;
        Ok(Reply::ok(&json!(FolderPage { items, next_cursor, total, offset })))
    }
}

fn conflicting_start_error() -> Failure {
    Failure::invalid("offset", "expected only one of offset, from and cursor")
}
