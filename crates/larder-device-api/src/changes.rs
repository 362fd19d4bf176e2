//! Serves the change feed. A response contains the current state of each changed name and node, so applying
//! it twice or late is idempotent.

use crate::Service;
use crate::describe::{ANSWER_BYTES, describe, json_bytes, named};
use http::{Response, StatusCode};
use larder_api::{Body, Failure, Query, answer};
use larder_core::{Error, ErrorKind, Name, NodeId, Result, stop};
use larder_drive::{Drive, Usage};
use larder_protocol::{QuotaSpace, WireChange, WireChanges, WireNode, WireSpace, text_of};
use larder_store::CatalogChange;
use larder_store::catalog::Cursor;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// Feed entries in a response if the request has no limit.
const LIMIT_DEFAULT: usize = 1024;
/// The most feed entries in a response.
const LIMIT_MAX: usize = 4096;

/// Returns the changes after a cursor.
pub(crate) async fn changes(service: Arc<Service>, query: &Query<'_>) -> Result<Response<Body>, Failure> {
    let after = query.after_cursor()?;
    let limit = query.limit(LIMIT_DEFAULT, LIMIT_MAX)?;
    let asked = service.clone();
    let look = move || {
        let changes = changes_after(&asked, &after, limit)?;
        Ok::<_, Failure>(answer::long_json(&changes, asked.takes_zstd)?)
    };
    service.lane.call(look).await
}

/// Returns the changes of up to `limit` feed entries, or of fewer if the response would grow too long.
fn changes_after(service: &Service, after: &Cursor, mut limit: usize) -> Result<WireChanges, Failure> {
    let drive = &service.drive;
    let after = service.position_of(after).map_err(feed_failure)?;
    loop {
        let (changes, cursor) = drive.catalog().changes(&after, limit).map_err(feed_failure)?;
        let more = changes.len() >= limit;
        // A single entry is returned whatever its size, so that the client makes progress.
        let room = if limit == 1 { usize::MAX } else { ANSWER_BYTES };
        limit = changes.len().min(limit).div_ceil(2).max(1);
        if let Some(changes) = now(drive, merged(changes), room)? {
            let cursor = service.cursor_at(&cursor)?;
            return Ok(WireChanges { changes, cursor, more, space: space(service)? });
        }
    }
}

/// Returns the space of a project with a quota. WebDAV shows the same numbers to the device's user.
fn space(service: &Service) -> Result<Option<WireSpace>> {
    let drive = &service.drive;
    if drive.quota().space(service.seen_by)?.is_none() {
        return Ok(None);
    }
    let Usage { used_bytes, available_bytes, .. } = drive.quota().usage_seen_by(service.seen_by)?;
    Ok(Some(QuotaSpace { used_bytes, available_bytes }.into()))
}

/// Maps an error of the feed. Damage, and a forged cursor that points into a record, count as a gap in the
/// feed: the device starts again in either case.
fn feed_failure(error: Error) -> Failure {
    match error.kind() {
        ErrorKind::Conflict | ErrorKind::Corrupt => {
            let what = "the change feed no longer reaches back to this cursor";
            Failure::new(StatusCode::CONFLICT, ErrorKind::Conflict, what)
                .hint("start again from the project's cursor, and list the folders again")
        }
        ErrorKind::Invalid => Failure::invalid_cursor("after"),
        _ => error.into(),
    }
}

/// The subject of a change.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Subject {
    Name(NodeId, Name),
    Node(NodeId),
}

/// Returns the subjects of `changes`, each once, ordered by their last change. The flag is true for a name
/// that was removed in between.
fn merged(changes: Vec<CatalogChange>) -> Vec<(Subject, bool)> {
    let mut gone = HashSet::new();
    let mut all = Vec::with_capacity(3 * changes.len());
    for change in changes {
        match change {
            // A new name also changes the parent's times and number of subfolders.
            CatalogChange::Named { parent, name, node } => {
                all.extend([Subject::Name(parent, name), Subject::Node(node), Subject::Node(parent)]);
            }
            CatalogChange::Unnamed { parent, name, node } => {
                gone.insert((parent, name.clone()));
                all.extend([Subject::Name(parent, name), Subject::Node(node), Subject::Node(parent)]);
            }
            CatalogChange::Content(node) | CatalogChange::Attrs(node) => all.push(Subject::Node(node)),
            // Devices have neither records of people nor locks.
            CatalogChange::Record { .. } | CatalogChange::Lock(_) => {}
        }
    }
    let last: HashMap<&Subject, usize> = all.iter().enumerate().map(|(at, about)| (about, at)).collect();
    let mut places: Vec<usize> = last.into_values().collect();
    places.sort_unstable();
    let known = |about: &Subject| match about {
        Subject::Name(parent, name) => gone.contains(&(*parent, name.clone())),
        Subject::Node(_) => false,
    };
    places.into_iter().map(|at| (all[at].clone(), known(&all[at]))).collect()
}

/// Returns the current state of all subjects, or `None` if it takes more than `room` bytes. A node that is
/// part of a name's change is not repeated.
fn now(drive: &Drive, subjects: Vec<(Subject, bool)>, mut room: usize) -> Result<Option<Vec<WireChange>>> {
    let mut names = HashMap::new();
    let mut brought = HashSet::new();
    let mut fits = |node: &WireNode| match room.checked_sub(json_bytes(node)) {
        Some(left) => {
            room = left;
            true
        }
        None => false,
    };
    for (about, was_taken) in &subjects {
        stop::check()?;
        let Subject::Name(parent, name) = about else { continue };
        let change = name_now(drive, *parent, name, *was_taken)?;
        if let Some(WireChange::Name { node: Some(node), .. }) = &change {
            if !fits(node) {
                return Ok(None);
            }
            brought.insert(node.id.clone());
        }
        names.insert(about.clone(), change);
    }
    let mut changes = Vec::with_capacity(subjects.len());
    for (about, _) in &subjects {
        stop::check()?;
        match about {
            Subject::Name(..) => changes.extend(names.remove(about).flatten()),
            Subject::Node(id) if brought.contains(&id.to_string()) => {}
            Subject::Node(id) => {
                let change = node_now(drive, *id)?;
                if let Some(WireChange::Node(node)) = &change
                    && !fits(node)
                {
                    return Ok(None);
                }
                changes.extend(change);
            }
        }
    }
    Ok(Some(changes))
}

/// Returns the current state of a name. The result is `None` for a draft, unless `was_taken` says that
/// another node had the name before; the name is then reported as free.
pub(crate) fn name_now(
    drive: &Drive,
    parent: NodeId,
    name: &Name,
    was_taken: bool,
) -> Result<Option<WireChange>> {
    let node: Option<Box<WireNode>> = match drive.catalog().lookup(parent, name) {
        Ok(node) if node.draft && !was_taken => return Ok(None),
        Ok(node) if node.draft => None,
        Ok(node) => Some(Box::new(describe(drive, &node)?)),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => None,
        Err(error) => return Err(error),
    };
    Ok(Some(WireChange::Name { parent: parent.to_string(), name: text_of(name.as_bytes()), node }))
}

/// Returns the current state of a node, or `None` for a draft.
pub(crate) fn node_now(drive: &Drive, id: NodeId) -> Result<Option<WireChange>> {
    match drive.catalog().node(id) {
        Ok(node) if node.draft => return Ok(None),
        Ok(_) => {}
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    match named(drive, id) {
        Ok(node) => Ok(Some(WireChange::Node(Box::new(describe(drive, &node)?)))),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Some(WireChange::Gone(id.to_string()))),
        Err(error) => Err(error),
    }
}
