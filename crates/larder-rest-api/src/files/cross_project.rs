//! Finds files and folders across all of a caller's projects: by words in their name, by recency,
//! or because the caller has starred them.

use super::{actor, open_named_project, open_project, past};
use crate::call::ApiCall;
use crate::page::PageRequest;
use crate::parameters::Parameter;
use crate::parameters::ParameterFormat::{Count, OneOf, RequiredText, Text, Time};
use crate::reply::{HandlerResult, Reply};
use crate::values::entry::FileDescriber;
use larder_api_common::Failure;
use larder_core::{Error, Name, Node, NodeId, Result, Timestamp, existing};
use larder_drive::SearchHit;
use larder_http::media_type;
use larder_rest_proto::{FileEntry, time};
use larder_services::{Caller, ProjectAction, ProjectHandle, RecordPage, Services};
use larder_store::Durability;
use larder_store::catalog::RecordCursor;
use serde::Serialize;
use std::cmp::Reverse;
use utoipa::ToSchema;

/// Maximum number of matches that a search collects and ranks. This many matches take a few MiB.
const MAX_MATCHES: usize = 2000;
/// Number of matches read per batch.
const MATCH_BATCH_SIZE: usize = 500;
/// Default number of entries per response.
const DEFAULT_LIMIT: usize = 50;
/// Maximum number of entries per response.
const MAX_LIMIT: usize = 1000;
/// The kinds of files that a search can filter by. A document is a text file, spreadsheet,
/// presentation or PDF.
const KINDS: [&str; 5] = ["folder", "image", "video", "audio", "document"];

/// The parameters of a search.
pub(crate) const PARAMETERS: [Parameter; 5] = [
    (
        "q",
        RequiredText,
        "The words to search for in names, in any order.",
    ),
    ("project", Text, "Only search this project."),
    ("kind", OneOf(&KINDS), "Only return entries of this kind."),
    (
        "changed_since",
        Time,
        "Only return entries that changed since this time.",
    ),
    LIMIT_PARAMETER,
];
pub(crate) const LIMIT_PARAMETER: Parameter = (
    "limit",
    Count(MAX_LIMIT),
    "The maximum number of entries, up to 1,000. Defaults to 50.",
);

/// A file or folder, with its project.
#[derive(Serialize, ToSchema)]
pub(crate) struct PlacedEntry {
    /// The ID of the project.
    pub project: String,
    /// When the file was last uploaded, changed or moved. Only in the list of recent files.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false, format = DateTime)]
    pub arrived_at: Option<String>,
    #[serde(flatten)]
    pub entry: FileEntry,
}

/// The results of a search.
#[derive(Serialize, ToSchema)]
pub(crate) struct FoundFiles {
    /// The matches. Names that start with the search text come first, and within each group the
    /// most recently changed come first.
    items: Vec<PlacedEntry>,
    /// The total number of matches. Null if there are more than 2,000, in which case only the first
    /// 2,000 were ranked.
    total: Option<usize>,
}

/// Search criteria other than the name.
struct Filter {
    kind: Option<String>,
    since: Option<Timestamp>,
}

impl Filter {
    fn from_call(call: &ApiCall) -> Result<Self, Failure> {
        let query = call.query()?;
        let kind = query.text("kind")?;
        if kind
            .as_ref()
            .is_some_and(|kind| !KINDS.contains(&kind.as_str()))
        {
            return Err(Failure::invalid(
                "kind",
                format_args!("expected one of {}", KINDS.join(", ")),
            ));
        }
        let since = past::parse_time(&query, "changed_since")?;
        Ok(Self { kind, since })
    }

    fn accepts(&self, hit: &SearchHit) -> bool {
        let is_kind =
            |kind: &String| file_kind(&hit.node, hit.path.names().last()) == Some(kind.as_str());
        self.since.is_none_or(|since| hit.node.mtime >= since)
            && self.kind.as_ref().is_none_or(is_kind)
    }
}

/// A file is a document if its media type contains one of these words.
const DOCUMENT_WORDS: [&str; 9] = [
    "pdf",
    "document",
    "msword",
    "excel",
    "sheet",
    "powerpoint",
    "presentation",
    "rtf",
    "epub",
];

/// Returns which of the [`KINDS`] a node with this name belongs to, if any.
fn file_kind(node: &Node, name: Option<&Name>) -> Option<&'static str> {
    if node.is_folder() {
        return Some("folder");
    }

    let name = name?.to_string_lossy();
    let media = media_type(&name);
    let group = media.split('/').next()?;
    if let Some(kind) = KINDS.iter().find(|kind| **kind == group) {
        return Some(*kind);
    }
    let is_document = group == "text" || DOCUMENT_WORDS.iter().any(|word| media.contains(word));
    is_document.then_some("document")
}

/// Searches all projects for files and folders whose names contain every word of the query.
pub(crate) fn search(call: &ApiCall) -> HandlerResult {
    let caller = call.require_caller()?;
    let text = call.param_or_query("q")?;
    let filter = Filter::from_call(call)?;
    let limit = call.query()?.limit(DEFAULT_LIMIT, MAX_LIMIT)?;

    let projects: Vec<String> = match call.query()?.non_empty("project")? {
        Some(project) => vec![project],
        None => call
            .services
            .access()
            .visible_projects(caller)?
            .iter()
            .map(|project| project.id.clone())
            .collect(),
    };

    let mut handles = Vec::with_capacity(projects.len());
    let mut found = Vec::new();
    for (project_index, project) in projects.iter().enumerate() {
        let project = open_named_project(&call.services, caller, project, ProjectAction::Read)?;
        add_matches(&project, &text, &filter, project_index, &mut found)?;
        handles.push(project);
        if found.len() > MAX_MATCHES {
            break;
        }
    }

    let total = (found.len() <= MAX_MATCHES).then_some(found.len());
    let lowercase_text = text.to_lowercase();
    found.sort_by_cached_key(|(_, hit)| {
        let name = hit.path.names().last();
        let is_prefix_match = name.is_some_and(|name| {
            name.to_string_lossy()
                .to_lowercase()
                .starts_with(&lowercase_text)
        });
        Reverse((is_prefix_match, hit.node.mtime))
    });
    found.truncate(limit);

    Ok(Reply::ok(&FoundFiles {
        items: describe(call, &handles, &found)?,
        total,
    }))
}

/// Appends the matches in the project with index `project_index`, stopping once there are more than
/// [`MAX_MATCHES`].
fn add_matches(
    project: &ProjectHandle,
    text: &str,
    filter: &Filter,
    project_index: usize,
    found: &mut Vec<(usize, SearchHit)>,
) -> Result<()> {
    let mut after = None;
    while found.len() <= MAX_MATCHES {
        let page = project
            .drive
            .search()
            .by_name(text, after.as_ref(), MATCH_BATCH_SIZE)?;
        for hit in page.entries {
            if filter.accepts(&hit) {
                found.push((project_index, hit));
            }
        }

        after = page.next;
        if after.is_none() {
            break;
        }
    }
    Ok(())
}

/// Returns the most recently changed files across all projects.
pub(crate) fn recent(call: &ApiCall) -> HandlerResult {
    let caller = call.require_caller()?;
    let limit = call.query()?.limit(DEFAULT_LIMIT, MAX_LIMIT)?;

    let mut handles = Vec::new();
    let mut found = Vec::new();
    for project in call.services.access().visible_projects(caller)?.iter() {
        let project = open_named_project(&call.services, caller, &project.id, ProjectAction::Read)?;
        let project_index = handles.len();
        for hit in project.drive.search().recent(limit)? {
            found.push((project_index, hit));
        }
        handles.push(project);
        // Truncate after each project, because keeping all results for many projects would take too
        // much memory.
        found.sort_by_key(|(_, hit)| Reverse(hit.node.ctime));
        found.truncate(limit);
    }

    let mut items = describe(call, &handles, &found)?;
    for (item, (_, hit)) in items.iter_mut().zip(&found) {
        item.arrived_at = Some(time::rfc3339(hit.node.ctime));
    }
    Ok(Reply::ok(&FoundFiles {
        total: Some(items.len()),
        items,
    }))
}

/// Builds the response entries for `found`, where each match is paired with the index of its
/// project in `handles`.
fn describe(
    call: &ApiCall,
    handles: &[ProjectHandle],
    found: &[(usize, SearchHit)],
) -> Result<Vec<PlacedEntry>, Failure> {
    let caller = call.require_caller()?;
    let describers: Vec<FileDescriber<'_>> = handles
        .iter()
        .map(|project| FileDescriber::new(&call.services, project, caller))
        .collect();
    let to_entry = |(project_index, hit): &(usize, SearchHit)| -> Result<PlacedEntry> {
        let entry = describers[*project_index].entry(&hit.path, &hit.node)?;
        Ok(PlacedEntry {
            project: handles[*project_index].id.clone(),
            arrived_at: None,
            entry,
        })
    };
    Ok(found.iter().map(to_entry).collect::<Result<_>>()?)
}

/// Lists the caller's starred files and folders across all projects.
pub(crate) fn starred(call: &ApiCall) -> HandlerResult {
    let caller = call.require_caller()?;
    let read = |after: Option<&RecordCursor>, limit| {
        call.services.access().list_across_projects(
            caller,
            after,
            limit,
            |project, after, limit| starred_in(&call.services, caller, &project.id, after, limit),
        )
    };
    PageRequest::unfiltered(call)?.fill(read, |(project, entry)| {
        Ok(PlacedEntry {
            project: project.id,
            arrived_at: None,
            entry,
        })
    })
}

/// Returns a page of the caller's starred files and folders in one project.
fn starred_in(
    services: &Services,
    caller: &Caller,
    project: &str,
    after: Option<&RecordCursor>,
    limit: usize,
) -> Result<RecordPage<FileEntry>> {
    let handle = open_named_project(services, caller, project, ProjectAction::Read)?;
    let mut ids = handle.drive.favorites().list(&caller.user)?;
    if let Some(after) = after.and_then(|cursor| cursor.0.first_chunk()) {
        let after = NodeId(u64::from_be_bytes(*after));
        ids.retain(|id| *id > after);
    }

    let has_more = ids.len() > limit;
    ids.truncate(limit);
    let next = match ids.last() {
        Some(last) if has_more => Some(RecordCursor(last.0.to_be_bytes().to_vec())),
        _ => None,
    };

    let describer = FileDescriber::new(services, &handle, caller);
    let mut items = Vec::with_capacity(ids.len());
    for id in ids {
        // A node without a path has been deleted, or is hidden by the device's rules.
        if let Some(node) = existing(handle.drive.node(id))?
            && let Some(path) = existing(handle.drive.path_of(id))?
        {
            items.push(describer.entry(&path, &node)?);
        }
    }
    Ok(RecordPage { items, next })
}

/// Stars or unstars a file or folder.
fn set_starred(call: &ApiCall, is_starred: bool) -> HandlerResult {
    let caller = call.require_caller()?;
    let handle = open_project(call, ProjectAction::Star)?;
    let id = call.param("id");
    let node = id
        .parse()
        .map_err(|_| Error::not_found(format!("there is no file with the ID {id}")))?;
    let node = handle.drive.node(NodeId(node))?.id;
    let ops = handle
        .drive
        .favorites()
        .set_ops(&caller.user, node, is_starred)?;
    if !ops.is_empty() {
        handle
            .drive
            .commit(&actor(&handle, caller), Vec::new(), ops, Durability::Power)?;
    }
    Ok(Reply::empty())
}

/// Stars a file or folder.
pub(crate) fn star(call: &ApiCall) -> HandlerResult {
    set_starred(call, true)
}

/// Unstars a file or folder.
pub(crate) fn unstar(call: &ApiCall) -> HandlerResult {
    set_starred(call, false)
}
