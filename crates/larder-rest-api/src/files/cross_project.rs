//! Finds files and folders in all projects of a caller: by a part of their name, and those that the caller
//! has marked with a star.

use super::{actor, enter, enter_project};
use crate::call::ApiCall;
use crate::page::Section;
use crate::parameters::Parameter;
use crate::parameters::ParameterFormat::{Count, Needed, Text, Time, Word};
use crate::reply::{Outcome, Reply};
use crate::values::entry::{FileDescriber, media_type};
use larder_api::Failure;
use larder_core::{Error, Name, Node, NodeId, Result, Timestamp, existing};
use larder_drive::FoundEntry;
use larder_messages::{FileEntry, time};
use larder_store::Durability;
use larder_store::catalog::RecordCursor;
use larder_team::{ProjectAction, ProjectHandle, RecordPage};
use serde::Serialize;
use std::cmp::Reverse;
use utoipa::ToSchema;

/// Matches that are compared to show the best ones first. They take some MiB.
const MATCHES_MAX: usize = 2000;
/// Matches that are read at once.
const MATCHES_AT_ONCE: usize = 500;
/// Entries in an answer if the request has no limit.
const LIMIT_DEFAULT: usize = 50;
/// The most entries in an answer.
const LIMIT_MAX: usize = 1000;
/// The words for kinds of files. A document is a text, a table, a presentation or a PDF.
const KINDS: [&str; 5] = ["folder", "image", "video", "audio", "document"];

/// The parameters of a search.
pub(crate) const PARAMETERS: [Parameter; 5] = [
    ("q", Needed, "The part of the name."),
    ("project", Text, "Only those of this project."),
    ("kind", Word(&KINDS), "Only those of this kind."),
    ("changed_since", Time, "Only those that changed since this time."),
    ("limit", Count(LIMIT_MAX), "The most entries, up to 1,000; 50 without it."),
];

/// A file or folder, with its project.
#[derive(Serialize, ToSchema)]
pub(crate) struct PlacedEntry {
    /// The id of the project.
    project: String,
    #[serde(flatten)]
    entry: FileEntry,
}

/// What a search has found.
#[derive(Serialize, ToSchema)]
pub(crate) struct FoundFiles {
    /// First those whose names begin with the text, and within these the ones that changed last.
    items: Vec<PlacedEntry>,
    /// How many there are; null for more than 2,000, of which the first 2,000 were compared.
    total: Option<usize>,
}

/// What a file has to be, besides its name.
struct Filter {
    kind: Option<String>,
    since: Option<Timestamp>,
}

impl Filter {
    fn from_call(call: &ApiCall) -> Result<Self, Failure> {
        let query = call.query()?;
        let kind = query.text("kind")?;
        if kind.as_ref().is_some_and(|kind| !KINDS.contains(&kind.as_str())) {
            return Err(Failure::invalid("kind", format_args!("expected one of {}", KINDS.join(", "))));
        }
        let since = query.text("changed_since")?.map(|text| time::parse("changed_since", &text));
        Ok(Self { kind, since: since.transpose()? })
    }

    fn accepts(&self, found: &FoundEntry) -> bool {
        let is_kind = |kind: &String| kind_of(&found.node, found.path.names().last()) == Some(kind.as_str());
        self.since.is_none_or(|since| found.node.mtime >= since) && self.kind.as_ref().is_none_or(is_kind)
    }
}

/// Returns the word in [`KINDS`] for a node with this name, if there is one.
fn kind_of(node: &Node, name: Option<&Name>) -> Option<&'static str> {
    if node.is_folder() {
        return Some("folder");
    }
    let name = name?.to_string_lossy();
    let media = media_type(&name);
    let group = media.split('/').next()?;
    if let Some(word) = KINDS.iter().find(|word| **word == group) {
        return Some(*word);
    }
    let is_document = group == "text"
        || ["pdf", "document", "msword", "excel", "sheet", "powerpoint", "presentation", "rtf", "epub"]
            .iter()
            .any(|part| media.contains(part));
    is_document.then_some("document")
}

/// Returns the files and folders of all projects whose names contain the text in the query.
pub(crate) fn search(call: &ApiCall) -> Outcome {
    let by = call.by()?;
    let text = call.named("q")?;
    let filter = Filter::from_call(call)?;
    let limit = call.query()?.limit(LIMIT_DEFAULT, LIMIT_MAX)?;
    let projects: Vec<String> = match call.query()?.filled("project")? {
        Some(project) => vec![project],
        None => call.team.access().visible_projects(by)?.iter().map(|project| project.id.clone()).collect(),
    };
    let mut entered = Vec::with_capacity(projects.len());
    let mut found = Vec::new();
    for project in &projects {
        let project = enter_project(&call.team, by, project, ProjectAction::Read)?;
        add_matches(&project, &text, &filter, entered.len(), &mut found)?;
        entered.push(project);
        if found.len() > MATCHES_MAX {
            break;
        }
    }
    let total = (found.len() <= MATCHES_MAX).then_some(found.len());
    let lower = text.to_lowercase();
    found.sort_by_cached_key(|(_, found)| {
        let name = found.path.names().last().map(|name| name.to_string_lossy().to_lowercase());
        (!name.is_some_and(|name| name.starts_with(&lower)), Reverse(found.node.mtime))
    });
    found.truncate(limit);
    Ok(Reply::ok(&FoundFiles { items: describe(call, &entered, &found)?, total }))
}

/// Adds the matches of the project with the index `at`, until there are more than [`MATCHES_MAX`].
fn add_matches(
    project: &ProjectHandle,
    text: &str,
    filter: &Filter,
    at: usize,
    found: &mut Vec<(usize, FoundEntry)>,
) -> Result<()> {
    let mut after = None;
    while found.len() <= MATCHES_MAX {
        let page = project.drive.search().by_name(text, after.as_ref(), MATCHES_AT_ONCE)?;
        found.extend(page.entries.into_iter().filter(|found| filter.accepts(found)).map(|found| (at, found)));
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    Ok(())
}

/// Returns the files of all projects that changed last.
pub(crate) fn recent(call: &ApiCall) -> Outcome {
    let by = call.by()?;
    let limit = call.query()?.limit(LIMIT_DEFAULT, LIMIT_MAX)?;
    let mut entered = Vec::new();
    let mut found = Vec::new();
    for project in call.team.access().visible_projects(by)?.iter() {
        let project = enter_project(&call.team, by, &project.id, ProjectAction::Read)?;
        found.extend(project.drive.search().recent(limit)?.into_iter().map(|found| (entered.len(), found)));
        entered.push(project);
        // Those of many projects would take too much memory.
        found.sort_by_key(|(_, found)| Reverse(found.node.mtime));
        found.truncate(limit);
    }
    let items = describe(call, &entered, &found)?;
    Ok(Reply::ok(&FoundFiles { total: Some(items.len()), items }))
}

/// Describes matches, each with the index of its project.
fn describe(
    call: &ApiCall,
    entered: &[ProjectHandle],
    found: &[(usize, FoundEntry)],
) -> Result<Vec<PlacedEntry>, Failure> {
    let by = call.by()?;
    let describers: Vec<FileDescriber<'_>> =
        entered.iter().map(|project| FileDescriber::new(&call.team, project, by)).collect();
    let shown = |(at, found): &(usize, FoundEntry)| -> Result<PlacedEntry> {
        let entry = describers[*at].entry(&found.path, &found.node)?;
        Ok(PlacedEntry { project: entered[*at].id.clone(), entry })
    };
    Ok(found.iter().map(shown).collect::<Result<_>>()?)
}

/// Lists what the caller has marked with a star, in all projects.
pub(crate) fn starred(call: &ApiCall) -> Outcome {
    let by = call.by()?;
    let read = |after: Option<&RecordCursor>, limit| {
        call.team.access().in_projects(by, after, limit, |project, after, limit| {
            let entered = enter_project(&call.team, by, &project.id, ProjectAction::Read)?;
            let after = after.and_then(|cursor| cursor.0.first_chunk());
            let after = after.map(|id| NodeId(u64::from_be_bytes(*id)));
            let marked = entered.drive.favourites().list(&by.user)?;
            let mut rest = marked.into_iter().filter(|id| after.is_none_or(|after| *id > after));
            let ids: Vec<NodeId> = rest.by_ref().take(limit).collect();
            let next = ids.last().filter(|_| rest.next().is_some());
            let next = next.map(|last| RecordCursor(last.0.to_be_bytes().to_vec()));
            let describer = FileDescriber::new(&call.team, &entered, by);
            let mut items = Vec::with_capacity(ids.len());
            for id in ids {
                // Without a path, it is deleted, or the rules of the device hide it.
                if let Some(node) = existing(entered.drive.node(id))?
                    && let Some(path) = existing(entered.drive.path_of(id))?
                {
                    items.push(describer.entry(&path, &node)?);
                }
            }
            Ok(RecordPage { items, next })
        })
    };
    Section::from_call(call, "")?
        .fill(read, |(project, entry)| Ok(PlacedEntry { project: project.id, entry }))
}

/// Marks a file or folder with a star, or removes the mark.
fn mark(call: &ApiCall, is_starred: bool) -> Outcome {
    let by = call.by()?;
    let entered = enter(call, ProjectAction::Write)?;
    let id = call.param("id");
    let node = id.parse().map_err(|_| Error::not_found(format!("there is no file with the id {id}")))?;
    let node = entered.drive.node(NodeId(node))?.id;
    let ops = entered.drive.favourites().ops(&by.user, node, is_starred)?;
    if !ops.is_empty() {
        entered.drive.commit(&actor(&entered, by), Vec::new(), ops, Durability::Power)?;
    }
    Ok(Reply::empty())
}

/// Marks a file or folder with a star.
pub(crate) fn star(call: &ApiCall) -> Outcome {
    mark(call, true)
}

/// Removes the star of a file or folder.
pub(crate) fn unstar(call: &ApiCall) -> Outcome {
    mark(call, false)
}
