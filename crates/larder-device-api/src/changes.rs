//! Serves the change feed. A response contains the current state of each changed name and node, so
//! it is safe to apply twice or late.

use crate::describe::{RESPONSE_BUDGET_BYTES, describe, json_bytes, linked_node};
use crate::{Service, device_id};
use http::{Response, StatusCode};
use larder_api_common::{Body, Failure, Query, response};
use larder_core::{Error, ErrorCode, ErrorKind, Name, NodeId, Result, stop};
use larder_device_proto::{QuotaSpace, WireChange, WireChanges, WireNode, WireSpace, escape_bytes};
use larder_drive::{Audience, Drive, Usage};
use larder_services::Caller;
use larder_store::CatalogChange;
use larder_store::catalog::Cursor;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// Default number of feed entries per response.
const DEFAULT_LIMIT: usize = 1024;
/// Maximum number of feed entries per response.
const MAX_LIMIT: usize = 4096;

/// Returns the changes after a cursor.
pub(crate) async fn changes(
    service: Arc<Service>,
    caller: Caller,
    query: &Query<'_>,
) -> Result<Response<Body>, Failure> {
    let after = query.after_cursor()?;
    let limit = query.limit(DEFAULT_LIMIT, MAX_LIMIT)?;
    let shared = service.clone();
    let read = move || {
        let mut changes = changes_after(&shared, &after, limit)?;
        if !changes.more {
            let locks = shared.drive.locks();
            let blocking = locks.blocking_device(&caller.user, device_id(&caller));
            changes.locks = blocking.into_iter().map(Into::into).collect();
        }
        Ok::<_, Failure>(response::large_json(&changes, shared.accepts_zstd)?)
    };
    service.queue.call(read).await
}

/// Returns the changes for up to `limit` feed entries, or for fewer if the response would be too
/// large.
fn changes_after(
    service: &Service,
    after: &Cursor,
    mut limit: usize,
) -> Result<WireChanges, Failure> {
    let drive = &service.drive;
    let after = service.decode_cursor(after).map_err(feed_failure)?;
    loop {
        let (changes, cursor) = drive
            .catalog()
            .changes(&after, limit)
            .map_err(feed_failure)?;
        let count = changes.len();
        let more = count >= limit;
        let purged = changes.contains(&CatalogChange::Purged);

        // A single entry is returned regardless of its size, so that the client makes progress.
        let budget = if limit == 1 {
            usize::MAX
        } else {
            RESPONSE_BUDGET_BYTES
        };
        if let Some(changes) = current_states(drive, merge_changes(changes), budget)? {
            let cursor = service.encode_cursor(&cursor)?;
            return Ok(WireChanges {
                changes,
                cursor,
                more,
                purged,
                space: space(drive, service.usage_scope)?,
                free_mib: free_mib(drive),
                locks: Vec::new(),
            });
        }

        // The response would be too large, so try again with half as many entries.
        limit = count.min(limit).div_ceil(2).max(1);
    }
}

/// Returns the free space of the server, which the device's user also sees over WebDAV.
pub(crate) fn free_mib(drive: &Drive) -> Option<u64> {
    drive.quota().free_bytes().ok().map(|bytes| bytes >> 20)
}

/// Returns the project's space usage if it has a quota. These are the same numbers that the
/// device's user sees over WebDAV.
pub(crate) fn space(drive: &Drive, audience: Audience) -> Result<Option<WireSpace>> {
    if drive.quota().space(audience)?.is_none() {
        return Ok(None);
    }
    let Usage {
        used_bytes,
        available_bytes,
        ..
    } = drive.quota().usage_for(audience)?;
    Ok(Some(
        QuotaSpace {
            used_bytes,
            available_bytes,
        }
        .into(),
    ))
}

/// Converts a feed error to a response. Corruption, and a forged cursor that points into the middle
/// of a record, are both reported as an expired cursor, because the device has to start over in
/// either case.
fn feed_failure(error: Error) -> Failure {
    match error.kind() {
        ErrorKind::Conflict if error.code() == ErrorCode::ServerRestored => {
            Failure::new(StatusCode::CONFLICT, ErrorKind::Conflict, error.message())
                .code(error.code())
                .hint("save any newer files, then list the folders again")
        }
        ErrorKind::Conflict | ErrorKind::Corrupt => {
            let message = "the change feed no longer reaches back to this cursor";
            Failure::new(StatusCode::CONFLICT, ErrorKind::Conflict, message)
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

/// All changes to one subject in a page of the feed.
struct MergedChange {
    subject: Subject,
    /// True if the subject is a name that one of the changes removed.
    was_removed: bool,
}

/// Deduplicates the subjects of `changes`, ordering them by their last change.
fn merge_changes(changes: Vec<CatalogChange>) -> Vec<MergedChange> {
    let mut removed = HashSet::new();
    let mut subjects = Vec::with_capacity(3 * changes.len());
    for change in changes {
        match change {
            // A new name also changes the parent's times and number of subfolders.
            CatalogChange::Linked { parent, name, node } => {
                subjects.extend([
                    Subject::Name(parent, name),
                    Subject::Node(node),
                    Subject::Node(parent),
                ]);
            }
            CatalogChange::Unlinked { parent, name, node } => {
                removed.insert((parent, name.clone()));
                subjects.extend([
                    Subject::Name(parent, name),
                    Subject::Node(node),
                    Subject::Node(parent),
                ]);
            }
            CatalogChange::Content(node) | CatalogChange::Attrs(node) => {
                subjects.push(Subject::Node(node))
            }
            // Devices do not mirror server records, and the last page lists all current locks.
            CatalogChange::Record { .. } | CatalogChange::Lock(_) => {}
            CatalogChange::Purged => {}
        }
    }

    let last_positions: HashMap<&Subject, usize> = subjects
        .iter()
        .enumerate()
        .map(|(index, subject)| (subject, index))
        .collect();
    let mut positions: Vec<usize> = last_positions.into_values().collect();
    positions.sort_unstable();

    let was_removed = |subject: &Subject| match subject {
        Subject::Name(parent, name) => removed.contains(&(*parent, name.clone())),
        Subject::Node(_) => false,
    };
    positions
        .into_iter()
        .map(|index| MergedChange {
            subject: subjects[index].clone(),
            was_removed: was_removed(&subjects[index]),
        })
        .collect()
}

/// Returns the current state of all subjects, or `None` if that would exceed `budget` bytes. A node
/// that is already included in a name's change is not repeated.
fn current_states(
    drive: &Drive,
    subjects: Vec<MergedChange>,
    budget: usize,
) -> Result<Option<Vec<WireChange>>> {
    let mut names = HashMap::new();
    let mut included = HashSet::new();
    let mut bytes = 0;

    // Names come first, to find out which nodes their changes include.
    for MergedChange {
        subject,
        was_removed,
    } in &subjects
    {
        stop::check()?;
        let Subject::Name(parent, name) = subject else {
            continue;
        };

        let Some(change) = name_state(drive, *parent, name, *was_removed)? else {
            continue;
        };
        if let WireChange::Name {
            node: Some(node), ..
        } = &change
        {
            bytes += json_bytes(node);
            if bytes > budget {
                return Ok(None);
            }
            included.insert(node.id.clone());
        }
        names.insert(subject.clone(), change);
    }

    let mut changes = Vec::with_capacity(subjects.len());
    for MergedChange { subject, .. } in &subjects {
        stop::check()?;
        match subject {
            Subject::Name(..) => {
                if let Some(change) = names.remove(subject) {
                    changes.push(change);
                }
            }
            Subject::Node(id) if included.contains(&id.to_string()) => {}
            Subject::Node(id) => {
                let Some(change) = node_state(drive, *id)? else {
                    continue;
                };
                if let WireChange::Node(node) = &change {
                    bytes += json_bytes(node);
                    if bytes > budget {
                        return Ok(None);
                    }
                }
                changes.push(change);
            }
        }
    }
    Ok(Some(changes))
}

/// Returns the current state of a name, or `None` if there is nothing to report.
///
/// Devices do not see drafts, so a name that refers to a draft is normally not reported. If the
/// name `was_removed` from another node before the draft took it, the name is reported as free.
pub(crate) fn name_state(
    drive: &Drive,
    parent: NodeId,
    name: &Name,
    was_removed: bool,
) -> Result<Option<WireChange>> {
    let node: Option<Box<WireNode>> = match drive.catalog().lookup(parent, name) {
        Ok(node) if node.draft && !was_removed => return Ok(None),
        Ok(node) if node.draft => None,
        Ok(node) => Some(Box::new(describe(drive, &node)?)),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            None
        }
        Err(error) => return Err(error),
    };
    Ok(Some(WireChange::Name {
        parent: parent.to_string(),
        name: escape_bytes(name.as_bytes()),
        node,
    }))
}

/// Returns the current state of a node, or `None` for a draft.
pub(crate) fn node_state(drive: &Drive, id: NodeId) -> Result<Option<WireChange>> {
    // `linked_node` reports a draft as not found, so check for drafts first.
    match drive.catalog().node(id) {
        Ok(node) if node.draft => return Ok(None),
        Ok(_) => {}
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    match linked_node(drive, id) {
        Ok(node) => Ok(Some(WireChange::Node(Box::new(describe(drive, &node)?)))),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            Ok(Some(WireChange::Gone(id.to_string())))
        }
        Err(error) => Err(error),
    }
}
