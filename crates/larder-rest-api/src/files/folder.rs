//! Lists a folder page by page in the order that the client requests, and looks up paths.
//! `larder-drive` does the sorting.
//!
//! Everything that affects the order must be part of the filter string that is passed to
//! `PageRequest`, so that a cursor is only valid for one order.

use super::{open_project, parse_path, past};
use crate::call::ApiCall;
use crate::page::{self, MAX_PAGE_TEXT_BYTES, PageRequest};
use crate::parameters::Parameter;
use crate::parameters::ParameterFormat::{Index, OneOf, Text, Time};
use crate::reply::{HandlerResult, Reply};
use crate::values::entry::{FileDescriber, change_token};
use larder_api_common::Failure;
use larder_core::{
    DrivePath, Error, ErrorCode, ErrorKind, ErrorParams, Name, NodeId, Result, Timestamp, existing,
    name_text, stop,
};
use larder_drive::{Drive, ListStart, MonthCounts, SortBy, SortOrder};
use larder_rest_proto::FileEntry;
use larder_services::ProjectAction;
use larder_store::DirEntry;
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::ToSchema;

/// Typical size of an entry in bytes, excluding the path of its folder.
pub(super) const ENTRY_BYTES: usize = 512;

pub(super) const OFFSET_PARAMETER: Parameter = (
    "offset",
    Index,
    "Start at the entry with this zero-based index.",
);
pub(crate) const PARAMETERS: [Parameter; 9] = [
    ("path", Text, "The folder. Defaults to the project root."),
    (
        "sort",
        OneOf(&["name", "size", "modified_at", "taken_at"]),
        "The sort key. Folders always come first.",
    ),
    ("order", OneOf(&["asc", "desc"]), "Ascending or descending."),
    OFFSET_PARAMETER,
    (
        "from",
        Text,
        "Start at this name or name prefix, or at the next file. Only when sorting by name.",
    ),
    ("type", OneOf(&["folder"]), "Only list folders."),
    ("at", Time, "The folder as it was at this time."),
    page::PARAMETERS[0],
    page::PARAMETERS[1],
];

/// One page of a folder listing.
#[derive(Serialize, ToSchema)]
pub(crate) struct FolderPage {
    /// The entries. Any page may have fewer than requested, or none at all, even if it is not the
    /// last.
    items: Vec<FileEntry>,
    /// The cursor for the next page. Null on the last page.
    next_cursor: Option<String>,
    /// The total number of entries in the folder.
    total: usize,
    /// The zero-based index of the page's first entry.
    offset: usize,
    /// The number of files in the folder by month, newest first. Only when sorting by `taken_at`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    months: Option<Vec<MonthCount>>,
}

/// The number of files from one month.
#[derive(Serialize, ToSchema)]
pub(crate) struct MonthCount {
    /// The month in UTC, such as `2019-07`.
    month: String,
    /// The number of files, at least 1.
    count: usize,
}

impl MonthCount {
    pub(super) fn list(counts: &MonthCounts) -> Vec<Self> {
        counts
            .newest_first()
            .map(|(month, count)| Self {
                month: month.to_string(),
                count,
            })
            .collect()
    }
}

/// Maximum number of entries in a folder that has to be read in full for each page. That is the
/// case for point-in-time and folders-only listings.
const MAX_FULL_SCAN_ENTRIES: usize = 100_000;

/// Maximum body size for a path lookup, in bytes.
pub(crate) const LOOKUP_BODY_BYTES: usize = 1 << 20;
/// Memory needed for the paths, and for the entries both as values and as text.
pub(crate) const LOOKUP_MEMORY_BYTES: usize = 6 * LOOKUP_BODY_BYTES;
/// Maximum number of paths and IDs per request.
const MAX_PATHS: usize = 1000;

/// Files and folders to look up, at most 1,000 in all.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct PathsToFind {
    /// Paths in the project.
    #[serde(default)]
    paths: Vec<String>,
    /// The IDs of files and folders, which are found wherever they have moved within the project.
    #[serde(default)]
    ids: Vec<String>,
}

/// The result of a path lookup.
#[derive(Serialize, ToSchema)]
pub(crate) struct EntriesFound {
    /// A file, a folder or null for each path and then for each ID, in the same order.
    items: Vec<Option<FileEntry>>,
}

/// Looks up the paths and IDs in the request body.
pub(crate) fn find(call: &ApiCall) -> HandlerResult {
    let PathsToFind { paths, ids } = call.json()?;
    if paths.len() + ids.len() > MAX_PATHS {
        return Err(Failure::invalid(
            "paths",
            format_args!("expected at most {MAX_PATHS}"),
        ));
    }

    let handle = open_project(call, ProjectAction::Read)?;
    let describer = FileDescriber::new(&call.services, &handle, call.require_caller()?);
    let mut items = Vec::new();
    for text in &paths {
        stop::check()?;
        // An invalid path cannot exist.
        let Ok(path) = DrivePath::from_text(text) else {
            items.push(None);
            continue;
        };
        match handle.drive.resolve(&path) {
            Ok(node) => items.push(Some(describer.entry(&path, &node)?)),
            Err(error) => match error.kind() {
                ErrorKind::NotFound | ErrorKind::NotADirectory => items.push(None),
                _ => return Err(error.into()),
            },
        }
    }

    // Unlike the paths, these are not limited by the size of the request.
    let mut path_bytes = 0;
    for text in &ids {
        stop::check()?;
        let entry = if let Ok(id) = text.parse().map(NodeId)
            && let Some(node) = existing(handle.drive.node(id))?
            && let Some(path) = existing(handle.drive.path_of(id))?
        {
            Some(describer.entry(&path, &node)?)
        } else {
            None
        };

        path_bytes += entry.as_ref().map_or(0, |entry| entry.path.len());
        if path_bytes > LOOKUP_BODY_BYTES {
            return Err(Failure::invalid(
                "ids",
                "their paths are too long: ask for fewer",
            ));
        }
        items.push(entry);
    }
    Ok(Reply::ok(&EntriesFound { items }))
}

/// Returns one page of the folder named in the query, which defaults to the project root.
pub(crate) fn list(call: &ApiCall) -> HandlerResult {
    let handle = open_project(call, ProjectAction::Read)?;
    let describer = FileDescriber::new(&call.services, &handle, call.require_caller()?);
    let listed = list_below(call, &handle.drive, NodeId::ROOT, describer);
    if listed.is_ok() {
        return listed;
    }

    let path = parse_path("path", &call.query()?.text("path")?.unwrap_or_default())?;
    let caller = call.require_caller()?;
    let Ok(Some(address)) = call
        .services
        .moves()
        .forwarding_address(caller, &handle.drive, &path)
    else {
        return listed;
    };
    let address = address.to_text();
    let error = Error::not_found(format!("{path} has moved to the project folder {address}"))
        .with_code(ErrorCode::MovedToProject)
        .with_params(ErrorParams::name(address));
    Err(error.into())
}

/// Like [`list`], but paths are relative to `root`. The `at` parameter always resolves paths from
/// the project root, so an endpoint that passes another `root` must not accept that parameter.
pub(crate) fn list_below(
    call: &ApiCall,
    drive: &Drive,
    root: NodeId,
    describer: FileDescriber<'_>,
) -> HandlerResult {
    let query = call.query()?;
    let path_text = query.text("path")?.unwrap_or_default();
    let max_entries = MAX_PAGE_TEXT_BYTES / (path_text.len() + ENTRY_BYTES);
    let path = parse_path("path", &path_text)?;

    let sort_by = match query.text("sort")?.as_deref() {
        None | Some("name") => SortBy::Name,
        Some("size") => SortBy::Size,
        Some("modified_at") => SortBy::ModifiedAt,
        Some("taken_at") => SortBy::TakenAt,
        Some(_) => {
            return Err(Failure::invalid(
                "sort",
                "expected name, size, modified_at or taken_at",
            ));
        }
    };
    let is_descending = match query.text("order")?.as_deref() {
        None | Some("asc") => false,
        Some("desc") => true,
        Some(_) => return Err(Failure::invalid("order", "expected asc or desc")),
    };

    let offset = query.number("offset")?;
    let from = match query.non_empty("from")? {
        Some(text) => {
            let name = Name::new(name_text::decode(&text));
            Some(name.map_err(|error| Failure::invalid("from", error))?)
        }
        None => None,
    };
    if from.is_some() && sort_by != SortBy::Name {
        return Err(Failure::invalid("from", "requires sorting by name"));
    }
    let order = SortOrder {
        by: sort_by,
        is_descending,
    };

    let at = past::parse_time(&query, "at")?;
    let only_folders = match query.text("type")?.as_deref() {
        None => false,
        Some("folder") => true,
        Some(_) => return Err(Failure::invalid("type", "expected folder")),
    };

    let folder = find_folder(drive, root, &path, at)?;
    let cursor_context = format!("{folder} {at:?} {only_folders} {order:?}");
    let page_request = PageRequest::from_call(call, &cursor_context)?.at_most(max_entries);
    let start = match (page_request.after(), offset, &from) {
        (None, None, None) => ListStart::First,
        (Some(after), None, None) => ListStart::After(after),
        (None, Some(index), None) => ListStart::Offset(index),
        (None, None, Some(name)) => ListStart::Name(name),
        _ => {
            return Err(Failure::invalid(
                "offset",
                "expected only one of offset, from and cursor",
            ));
        }
    };

    let page = if at.is_some() || only_folders {
        let mut entries = read_all(drive, folder, at)?;
        if only_folders {
            entries.retain(|entry| entry.node.is_folder());
        }
        drive
            .listing()
            .page_of(&entries, order, start, page_request.limit())?
    } else {
        drive
            .listing()
            .page(folder, order, start, page_request.limit())?
    };

    let describer = describer.at(at);
    let folder_lock = if at.is_some() {
        None
    } else {
        describer.folder_lock(folder)?
    };

    let subfolders = page.items.iter().filter(|entry| entry.node.is_folder());
    let subfolders: Vec<NodeId> = subfolders.map(|entry| entry.node.id).collect();
    let mut tokens = Vec::new();
    if describer.may_delete() && !subfolders.is_empty() {
        // Computing tokens may write, but a listing has to work on a full disk too.
        tokens = drive.change_tokens(&subfolders).unwrap_or_default();
    }

    let mut tokens = tokens.into_iter();
    let mut items = Vec::with_capacity(page.items.len());
    for DirEntry { name, node } in page.items {
        let mut item = describer.child_entry(&path.join(name), &node, folder_lock.as_ref())?;
        if node.is_folder() {
            item.change_token = change_token(&node, tokens.next());
        }
        items.push(item);
    }
    Ok(page_reply(
        call,
        FolderPage {
            items,
            next_cursor: page_request.encode_cursor(page.next.as_deref())?,
            total: page.total,
            offset: page.offset,
            months: page.months.as_ref().map(MonthCount::list),
        },
    ))
}

/// Responds with a page. Clients of `files-paginated` expect paths with a leading slash.
fn page_reply(call: &ApiCall, mut page: FolderPage) -> Reply {
    if call.uri.path().ends_with("/files-paginated") {
        for entry in &mut page.items {
            entry.path.insert(0, '/');
        }
    }
    // Convert to a JSON value first, so that the entries' fields are serialized in sorted order.
    Reply::ok(&json!(page))
}

/// Returns the folder that is at `path`, or that was there at the time `at`.
fn find_folder(
    drive: &Drive,
    root: NodeId,
    path: &DrivePath,
    at: Option<Timestamp>,
) -> Result<NodeId> {
    if let Some(time) = at {
        return drive.history().folder_at(path, time);
    }
    let folder = drive.tree().resolve_below(root, path)?;
    if !folder.is_folder() {
        return Err(Error::new(
            ErrorKind::NotADirectory,
            format!("{path} is not a folder"),
        ));
    }
    Ok(folder.id)
}

/// Reads all entries that a folder has, or had at the time `at`.
fn read_all(drive: &Drive, folder: NodeId, at: Option<Timestamp>) -> Result<Vec<DirEntry>> {
    let mut entries = Vec::new();
    if let Some(time) = at {
        for entry in drive
            .history()
            .entries_at(folder, time)
            .take(MAX_FULL_SCAN_ENTRIES + 1)
        {
            let mut entry = entry?;
            // A folder's time has no history, but it cannot have been later than `time`.
            if entry.node.is_folder() {
                entry.node.mtime = entry.node.mtime.min(time);
            }
            entries.push(entry);
        }
    } else {
        entries = drive.tree().list(folder, None, MAX_FULL_SCAN_ENTRIES + 1)?;
    }

    if entries.len() > MAX_FULL_SCAN_ENTRIES {
        return Err(Error::unsupported(format!(
            "the folder has more than {MAX_FULL_SCAN_ENTRIES} entries, so it can only be listed \
             in its current state and without filters"
        )));
    }
    Ok(entries)
}
