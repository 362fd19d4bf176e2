//! Lists a folder in pages, in the order that the client asks for, and looks up paths. `larder-drive` sorts.
//! Everything that changes the order must be part of `filter`, so that a cursor is valid for one order only.

use super::{enter, past, path_in_text};
use crate::call::ApiCall;
use crate::page::{self, PAGE_TEXT_BYTES, Section, wrong_cursor};
use crate::parameters::Parameter;
use crate::parameters::ParameterFormat::{Place, Text, Time, Word};
use crate::reply::{Outcome, Reply};
use crate::values::entry::FileDescriber;
use larder_api::Failure;
use larder_core::{DrivePath, Error, ErrorKind, Name, Result, Timestamp, name_text, stop};
use larder_drive::{ListStart, SortBy, SortOrder};
use larder_messages::FileEntry;
use larder_store::DirEntry;
use larder_team::ProjectAction;
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::ToSchema;

/// The usual length of an entry without the path of its folder, in bytes.
pub(super) const ENTRY_BYTES: usize = 512;

pub(crate) const PARAMETERS: [Parameter; 9] = [
    ("path", Text, "The folder; without it, that of the whole project."),
    ("sort", Word(&["name", "size", "modified_at"]), "What the entries are sorted by."),
    ("order", Word(&["asc", "desc"]), "Ascending or descending."),
    ("offset", Place, "Begin with the entry at this place, from 0 on."),
    ("from", Text, "Begin with the entry of this name, or the next one. Only for an order by name."),
    ("type", Word(&["folder"]), "Only the folders in it."),
    ("at", Time, "The folder as it was at this time."),
    page::PARAMETERS[0],
    page::PARAMETERS[1],
];

/// A page of a folder.
#[derive(Serialize, ToSchema)]
pub(crate) struct FolderPage {
    /// The entries. There may be fewer than requested, also none, before the last page.
    items: Vec<FileEntry>,
    /// The cursor of the next page; null at the end.
    next_cursor: Option<String>,
    /// The number of entries of the folder.
    total: usize,
    /// The place of the first entry of the page, from 0 on.
    offset: usize,
}

/// The most entries of a folder that is read as a whole for a page: as of a time, or only its folders.
const WHOLE_MAX: usize = 100_000;

/// The longest body with paths to look up, in bytes.
pub(crate) const PATHS_BYTES: usize = 1 << 20;
/// Memory for the paths, and for the entries as values and as text.
pub(crate) const LOOKUP_BYTES: usize = 6 * PATHS_BYTES;
/// The most paths in a request.
const PATHS_MAX: usize = 1000;

/// Paths to look up.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct PathsToFind {
    /// Up to 1,000 paths in the project.
    paths: Vec<String>,
}

/// What has the paths of a request.
#[derive(Serialize, ToSchema)]
pub(crate) struct EntriesFound {
    /// A file, a folder or null for each path, in the same order.
    items: Vec<Option<FileEntry>>,
}

/// Returns what has the paths in the body.
pub(crate) fn find(call: &ApiCall) -> Outcome {
    let PathsToFind { paths } = call.json()?;
    if paths.len() > PATHS_MAX {
        return Err(Failure::invalid("paths", format_args!("expected at most {PATHS_MAX}")));
    }
    let entered = enter(call, ProjectAction::Read)?;
    let describer = FileDescriber::new(&call.team, &entered, call.by()?);
    let find = |text: &String| -> Result<Option<FileEntry>> {
        stop::check()?;
        // Nothing can have an invalid path.
        let Ok(path) = DrivePath::from_text(text) else { return Ok(None) };
        match entered.drive.resolve(&path) {
            Ok(node) => describer.entry(&path, &node).map(Some),
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
            Err(error) => Err(error),
        }
    };
    Ok(Reply::ok(&EntriesFound { items: paths.iter().map(find).collect::<Result<_>>()? }))
}

/// Returns a page of the folder in the query, or of the whole project.
pub(crate) fn list(call: &ApiCall) -> Outcome {
    let query = call.query()?;
    let text = query.text("path")?.unwrap_or_default();
    let most = PAGE_TEXT_BYTES / (text.len() + ENTRY_BYTES);
    let path = path_in_text("path", &text)?;
    let by = match query.text("sort")?.as_deref() {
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
    let from = query.filled("from")?.map(|from| Name::new(name_text::decoded(&from))).transpose();
    let from = from.map_err(|error| Failure::invalid("from", error))?;
    if from.is_some() && by != SortBy::Name {
        return Err(Failure::invalid("from", "expected an order by name"));
    }
    let order = SortOrder { by, is_descending };
    let at = past::moment(&query, "at")?;
    let only_folders = match query.text("type")?.as_deref() {
        None => false,
        Some("folder") => true,
        Some(_) => return Err(Failure::invalid("type", "expected folder")),
    };
    if at.is_some() || only_folders {
        return WholeList { at, only_folders, order, offset, from }.page(call, &path, most);
    }
    let entered = enter(call, ProjectAction::Read)?;
    let folder = entered.drive.resolve(&path)?;
    if !folder.is_folder() {
        return Err(Error::new(ErrorKind::NotADirectory, format!("{path} is not a folder")).into());
    }
    let section = Section::from_call(call, &format!("{} {by:?} {is_descending}", folder.id))?;
    let section = section.at_most(most);
    let start = match (section.after(), offset, &from) {
        (None, None, None) => ListStart::First,
        (Some(after), None, None) => ListStart::After(after),
        (None, Some(place), None) => ListStart::Place(place),
        (None, None, Some(name)) => ListStart::Name(name),
        _ => return Err(only_one_start()),
    };
    let page = entered.drive.listing().page(folder.id, order, start, section.limit())?;
    let describer = FileDescriber::new(&call.team, &entered, call.by()?);
    let over = describer.lock_over(folder.id)?;
    let shown = page.items.into_iter();
    let shown = shown.map(|entry| describer.member(&path.join(entry.name), &entry.node, over.as_ref()));
    // As a value, so that the fields of the entries stay sorted.
    Ok(Reply::ok(&json!(FolderPage {
        items: shown.collect::<Result<_>>()?,
        next_cursor: section.sealed(page.next.as_deref())?,
        total: page.total,
        offset: page.offset,
    })))
}

/// What a client wants of a folder that has to be read as a whole.
struct WholeList {
    /// The time at which it had the entries; `None` for now.
    at: Option<Timestamp>,
    only_folders: bool,
    order: SortOrder,
    offset: Option<usize>,
    from: Option<Name>,
}

impl WholeList {
    /// Returns a page with at most `most` entries of the folder that has or had `path`.
    fn page(&self, call: &ApiCall, path: &DrivePath, most: usize) -> Outcome {
        let Self { at, only_folders, order, offset, from } = self;
        let entered = enter(call, ProjectAction::Read)?;
        let drive = &entered.drive;
        let time = at.unwrap_or_else(|| drive.now());
        let folder =
            if at.is_some() { drive.history().folder_at(path, time)? } else { drive.resolve(path)?.id };
        let mut all = if at.is_some() {
            drive.history().entries_at(folder, time).take(WHOLE_MAX + 1).collect::<Result<Vec<_>>>()?
        } else {
            drive.tree().list(folder, None, WHOLE_MAX + 1)?
        };
        if all.len() > WHOLE_MAX {
            let what =
                format!("{path} has more than {WHOLE_MAX} entries, which can only be listed as they are now");
            return Err(Error::unsupported(what).into());
        }
        all.retain(|entry| !only_folders || entry.node.is_folder());
        match order.by {
            SortBy::Name => {}
            SortBy::Size => all.sort_by_key(|entry| entry.node.size_bytes()),
            SortBy::ModifiedAt => all.sort_by_key(|entry| entry.node.mtime),
        }
        if order.is_descending {
            all.reverse();
        }
        let section =
            Section::from_call(call, &format!("{folder} {at:?} {only_folders} {order:?}"))?.at_most(most);
        let is_before = |entry: &DirEntry, name: &Name| (entry.name < *name) != order.is_descending;
        let place = match (section.after(), offset, from) {
            (None, place, None) => place.unwrap_or_default(),
            (Some(after), None, None) => {
                after.try_into().map(usize::from_be_bytes).map_err(|_| wrong_cursor())?
            }
            (None, None, Some(from)) => {
                all.partition_point(|entry| entry.name != *from && is_before(entry, from))
            }
            _ => return Err(only_one_start()),
        };
        let total = all.len();
        let offset = place.min(total);
        let end = offset.saturating_add(section.limit()).min(total);
        let describer = FileDescriber::new(&call.team, &entered, call.by()?);
        let shown = all.drain(offset..end);
        let shown = shown.map(|entry| describer.member(&path.join(entry.name), &entry.node, None));
        let items = shown.collect::<Result<_>>()?;
        let next_cursor =
            section.sealed((end < total).then(|| end.to_be_bytes()).as_ref().map(|end| &end[..]))?;
        Ok(Reply::ok(&json!(FolderPage { items, next_cursor, total, offset })))
    }
}

fn only_one_start() -> Failure {
    Failure::invalid("offset", "expected only one of offset, from and cursor")
}
