//! Applies a device's outbox entries in order, until one is rejected.
//!
//! `shared_commit` decides which entries can share a commit. `ranges` validates the IDs of new
//! nodes, and `content_check` validates their chunks. A commit survives a process crash but not a
//! power failure, so `wait_durable` must be called before responding.

use crate::changes::{Subject, name_state, node_state};
use crate::conflict_authors::add_authors;
use crate::content_check::{ContentCheck, HostedChunks};
use crate::describe::{RESPONSE_BUDGET_BYTES, json_bytes};
use crate::ranges::GrantedRanges;
use crate::shared_commit::{shared_count, shared_ops};
use crate::{Service, device_id, ignored};
use http::{Response, StatusCode, request};
use larder_api_common::{Body, Failure, Incoming, response};
use larder_core::{
    ChunkId, Error, ErrorKind, FailedStep, NodeId, Result, Role, StepFailure, existing, stop,
};
use larder_device_proto::{
    MAX_PUSH_BYTES, MAX_PUSH_ENTRIES, MAX_REQUEST_ENTRIES, WireChange, WireLaterConflict,
    WireOutboxEntry, WirePushRequest, WirePushResponse, WireRejection, WireStep,
};
use larder_drive::desktop_trash::old_folders;
use larder_drive::{Actor, Drive, Frontend, is_in_tree};
use larder_services::{Caller, ServerRole};
use larder_store::catalog::{HostedContent, Op, OutboxEntry, OutboxStep};
use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

/// Hard limit on the size of the changes described in a response, in bytes. The changes of all
/// entries but the last take at most [`RESPONSE_BUDGET_BYTES`], and the last entry's changes rarely
/// take more than a few KiB. However, an entry can have 256 steps, and each node can have 1 MiB of
/// attributes.
const MAX_CHANGES_BYTES: usize = 4 * RESPONSE_BUDGET_BYTES;

/// Applies entries, and returns the current state of the names and nodes that they touch.
pub(crate) async fn push(
    service: Arc<Service>,
    caller: Caller,
    head: &request::Parts,
    body: Incoming,
) -> Result<Response<Body>, Failure> {
    let body = response::read_body(&head.headers, body, response::JSON, MAX_PUSH_BYTES).await?;
    let shared = service.clone();
    let actor = actor(&service, &caller);

    let apply = move || {
        let PushRequest {
            mut entries,
            may_be_hosted,
        } = parse_request(&body)?;
        let drive = &shared.drive;
        let allowed = AllowedReferences {
            ranges: GrantedRanges::load(drive)?,
            may_be_hosted: may_be_hosted && drive.hosted().is_enabled(),
        };

        add_authors(drive, &actor, &mut entries)?;
        ignored::sign_marks(&mut entries, device_id(&caller));
        let deleted = ignored::deleted_nodes(drive, &entries);
        let mut steps = entries.iter().flat_map(|entry| &entry.steps);
        let may_trash = steps.any(|step| old_folders::may_trash(drive, step));
        let outcome = apply_entries(&shared, &actor, &allowed, entries)?;
        ignored::purge(drive, &actor, device_id(&caller), &deleted)?;
        if may_trash {
            shared.services().drives().old_trash_arrivals().notify_one();
        }
        Ok::<_, Failure>(response::json(StatusCode::OK, &outcome))
    };
    service.queue.call_checked(apply).await
}

/// A parsed request.
struct PushRequest {
    entries: Vec<OutboxEntry>,
    /// True if the entries may refer to device-hosted content.
    may_be_hosted: bool,
}

/// The node IDs and chunks that entries are allowed to refer to.
struct AllowedReferences {
    /// The ID ranges that have been granted to devices.
    ranges: GrantedRanges,
    /// True if the server need not have the chunks of content that is registered as device-hosted.
    may_be_hosted: bool,
}

/// Parses all entries up front, before any is applied.
fn parse_request(body: &[u8]) -> Result<PushRequest, Failure> {
    let wire: WirePushRequest =
        serde_json::from_slice(body).map_err(|error| Failure::invalid("body", error))?;
    if wire.entries.len() > MAX_REQUEST_ENTRIES {
        return Err(Failure::invalid(
            "entries",
            format_args!("expected at most {MAX_REQUEST_ENTRIES}"),
        ));
    }

    let mut entries = Vec::with_capacity(wire.entries.len());
    for (index, entry) in wire.entries.iter().enumerate() {
        let decoded = entry
            .decode()
            .map_err(|error| invalid_entry(index, entry, &error))?;
        entries.push(decoded);
    }

    Ok(PushRequest {
        entries,
        may_be_hosted: wire.held,
    })
}

fn invalid_entry(index: usize, entry: &WireOutboxEntry, error: &Error) -> Failure {
    let step = entry
        .steps
        .iter()
        .position(|step: &WireStep| step.decode().is_err());
    let step = step.map_or(String::new(), |step| format!(".steps[{step}]"));
    // The sender reads this message, so "the other side" would be misleading.
    let reason = error.message().trim_start_matches("the other side sent ");
    Failure::invalid(&format!("entries[{index}]{step}"), reason)
}

/// Returns the actor for a device's changes, which the device's own locks do not block.
pub(crate) fn actor(service: &Service, caller: &Caller) -> Actor {
    let is_owner = service.role == Role::Owner;
    // A device whose user is both an owner and an admin may store setuid and setgid executables, as
    // it could on the server's own disk.
    let keeps_privileges = is_owner && caller.server_role == ServerRole::Admin;
    let device = caller.device();
    Actor {
        is_owner,
        keeps_privileges,
        device,
        lock_tokens: service
            .drive
            .locks()
            .device_tokens(&caller.user, device_id(caller)),
        ..Actor::new(Frontend::Api, 0, 0, caller.user.as_str())
    }
}

/// Applies entries in order until one is rejected, and describes everything that they touched.
///
/// The entries are first tried as one batch. If the batch is rejected, or the response would be too
/// large, the batch size is halved. It doubles again after each successful commit.
fn apply_entries(
    service: &Service,
    actor: &Actor,
    allowed: &AllowedReferences,
    entries: Vec<OutboxEntry>,
) -> Result<WirePushResponse> {
    let drive = &service.drive;
    let mut touched = TouchedSet::default();
    let mut applied = 0;
    let mut rejected = None;
    let mut rest = &entries[..];
    let mut max_count = MAX_REQUEST_ENTRIES;

    while !rest.is_empty() {
        // Only cancel between commits, each of which is atomic.
        stop::check()?;
        if touched.bytes > RESPONSE_BUDGET_BYTES {
            let full = Error::unavailable("the response is full: send the remaining entries again");
            rejected = Some(Rejection::from(full));
            break;
        }

        // After a lost response, halving would split the new entries that follow the replayed ones.
        let mut count = shared_count(rest, max_count);
        let replayed_count = count_replayed(drive, &rest[..count]);
        if replayed_count > 0 {
            count = replayed_count;
        }

        let (batch, remaining) = rest.split_at(count);
        if count > 1 && !touched.has_room_for(drive, batch) {
            // The response would be too large or its size is unknown, so try fewer entries.
            // Splitting the batch also ensures that an unreadable folder only fails its own
            // entries.
            max_count = count / 2;
            continue;
        }

        let outcome = commit(service, actor, allowed, batch);
        if count > 1 && outcome.is_err() {
            // Smaller batches will find the rejected entry, and apply the ones before it.
            max_count = count / 2;
            continue;
        }
        max_count = (2 * max_count).min(MAX_REQUEST_ENTRIES);

        // The response also describes the names and nodes of a rejected entry.
        let mut nodes: Vec<NodeId> = Vec::new();
        for entry in batch {
            let entry_nodes = touched.add(entry);
            nodes.extend(entry_nodes);
        }
        touched.add_size(drive, &nodes)?;
        if let Err(rejection) = outcome {
            if rejection.error.kind() == ErrorKind::Corrupt {
                let user = &actor.user;
                let error = &rejection.error;
                tracing::warn!(user, ?nodes, %error, "outbox entry failed because of damaged data");
            }
            rejected = Some(rejection);
            break;
        }

        applied += count;
        rest = remaining;
    }

    let mut step = None;
    let mut later_conflicts = Vec::new();
    if rejected.as_ref().is_some_and(Rejection::may_be_conflict) {
        step = drive
            .catalog()
            .find_failed_step(&rest[0].steps, drive.now())?;
        // These only save requests, so damage in their folders must not fail the response.
        let budget_bytes = RESPONSE_BUDGET_BYTES.saturating_sub(touched.bytes);
        later_conflicts =
            find_conflicts(drive, &entries, applied + 1, budget_bytes).unwrap_or_default();
    }

    // The cursor must cover the described state, and must itself be durable, so the order matters.
    let changes = touched.changes(drive)?;
    let cursor = Some(service.encode_cursor(&drive.catalog().latest_cursor()?)?);
    drive.commits().wait_durable()?;

    let rejected = rejected.map(|rejection| rejection.into_wire(step));
    Ok(WirePushResponse {
        done: applied,
        rejected,
        later_conflicts,
        changes,
        cursor,
    })
}

/// Counts the leading entries that are known to have been applied. [`commit`] reports any error.
fn count_replayed(drive: &Drive, entries: &[OutboxEntry]) -> usize {
    let is_applied =
        |entry: &&OutboxEntry| drive.catalog().is_applied(entry.op_id).unwrap_or(false);
    entries.iter().take_while(is_applied).count()
}

/// Returns the conflicts among the entries from index `first` on, as far as they fit in
/// `budget_bytes`. None of the entries is applied, because programs rely on their order.
fn find_conflicts(
    drive: &Drive,
    entries: &[OutboxEntry],
    first: usize,
    mut budget_bytes: usize,
) -> Result<Vec<WireLaterConflict>> {
    let catalog = drive.catalog();
    let mut conflicts = Vec::new();
    for (index, entry) in entries
        .iter()
        .enumerate()
        .skip(first)
        .take(MAX_PUSH_ENTRIES)
    {
        stop::check()?;
        if !is_cheap_to_try(drive, entry)? {
            continue;
        }
        let Some(step) = catalog.find_failed_step(&entry.steps, drive.now())? else {
            continue;
        };
        // After a lost response, an entry would conflict with its own result.
        if step.reason != StepFailure::Changed || catalog.is_applied(entry.op_id)? {
            continue;
        }

        let mut touched = TouchedSet::default();
        touched.add(entry);
        let changes = touched.changes(drive)?;
        let bytes = changes
            .iter()
            .filter_map(WireChange::node)
            .map(json_bytes)
            .sum();
        let Some(remaining_bytes) = budget_bytes.checked_sub(bytes) else {
            break;
        };
        budget_bytes = remaining_bytes;
        conflicts.push(WireLaterConflict {
            entry: index,
            step,
            changes,
        });
    }
    Ok(conflicts)
}

/// Returns true if `entry` has one step, whose cost does not depend on the size of a folder.
fn is_cheap_to_try(drive: &Drive, entry: &OutboxEntry) -> Result<bool> {
    Ok(match &entry.steps[..] {
        [OutboxStep::Create { .. } | OutboxStep::Content { .. }] => true,
        [OutboxStep::Rename { node, .. } | OutboxStep::Unlink { node, .. }] => {
            existing(drive.catalog().node(*node))?.is_some_and(|node| !node.is_folder())
        }
        _ => false,
    })
}

/// Why an entry was rejected.
struct Rejection {
    error: Error,
    missing_chunks: Box<[ChunkId]>,
}

impl From<Error> for Rejection {
    fn from(error: Error) -> Self {
        Self {
            error,
            missing_chunks: Box::default(),
        }
    }
}

impl Rejection {
    /// Returns true if the cause may lie in the tree, unlike a lock, a full disk or missing chunks.
    fn may_be_conflict(&self) -> bool {
        use ErrorKind::{
            Conflict, Exists, Invalid, IsADirectory, NotADirectory, NotEmpty, NotFound,
        };
        self.missing_chunks.is_empty()
            && matches!(
                self.error.kind(),
                Conflict | Exists | Invalid | IsADirectory | NotADirectory | NotEmpty | NotFound
            )
    }

    fn into_wire(self, step: Option<FailedStep>) -> WireRejection {
        let kind = match self.error.kind() {
            // Locks expire, so the device should retry.
            ErrorKind::Locked => ErrorKind::Unavailable,
            // Unlike a full disk, the limit on hard links is permanent, so retrying will not help.
            ErrorKind::TooManyLinks => ErrorKind::Conflict,
            // The entry is not at fault, so the device should retry.
            ErrorKind::Internal | ErrorKind::RateLimited | ErrorKind::OutOfMemory => {
                ErrorKind::Unavailable
            }
            kind => kind,
        };
        let missing_chunks = self.missing_chunks.iter().map(ChunkId::to_string).collect();
        WireRejection {
            kind: kind.as_str().to_owned(),
            message: self.error.message().to_owned(),
            step,
            missing_chunks,
        }
    }
}

/// Validates `entries` and applies them in one commit. A batch that was already applied in part is
/// rejected, which makes the caller split it.
fn commit(
    service: &Service,
    actor: &Actor,
    allowed: &AllowedReferences,
    entries: &[OutboxEntry],
) -> Result<(), Rejection> {
    let drive = &service.drive;
    let mut applied = 0;
    for entry in entries {
        if drive.catalog().is_applied(entry.op_id)? {
            applied += 1;
        }
    }
    // Do not validate a replayed entry again, because its preconditions may no longer hold.
    if applied == entries.len() {
        return Ok(());
    }
    let partly_applied_error =
        || Rejection::from(Error::conflict("some of the entries were already applied"));
    if applied > 0 {
        return Err(partly_applied_error());
    }

    let mut contents = ContentCheck::new(drive.chunks());
    for step in entries.iter().flat_map(|entry| &entry.steps) {
        if let OutboxStep::Create { node, .. } = step
            && !allowed.ranges.contains(drive, node.node.id)?
        {
            let message = format!("node {}: its id was not granted to a device", node.node.id);
            return Err(Error::invalid(message).into());
        }
        allowed.check_content(drive, step, &mut contents)?;
    }
    if !contents.missing_chunks().is_empty() {
        let missing_chunks: Box<[ChunkId]> = contents.missing_chunks().iter().copied().collect();
        let error = Error::conflict(format!("missing chunks: {}", missing_chunks.len()));
        return Err(Rejection {
            error,
            missing_chunks,
        });
    }

    // `commit_once` only marks the first entry as applied, so mark the others explicitly.
    let mut ops = shared_ops(entries);
    ops.extend(
        entries[1..]
            .iter()
            .map(|entry| Op::MarkApplied(entry.op_id)),
    );
    let committed = drive
        .commits()
        .commit_once(actor, entries[0].op_id, Vec::new(), ops)?;

    // A device that gets no response retries while its original request may still be running. If
    // the other request has applied the first entry in the meantime, this commit was a no-op, and
    // the remaining entries may not have been applied.
    if entries.len() > 1 && committed.changes.is_empty() {
        Err(partly_applied_error())
    } else {
        Ok(())
    }
}

impl AllowedReferences {
    /// Validates a step's new content, if it has any.
    fn check_content(
        &self,
        drive: &Drive,
        step: &OutboxStep,
        contents: &mut ContentCheck<'_>,
    ) -> Result<()> {
        let Some(root) = step.manifest_root() else {
            return Ok(());
        };
        if self.may_be_hosted && HostedContent::read(drive.catalog(), root)?.is_some() {
            contents.check_hosted(root, HostedChunks::Everything)
        } else {
            contents.check_content(root)
        }
    }
}

/// The set of names and nodes that entries touch, with names sorted first.
#[derive(Default)]
struct TouchedSet {
    subjects: BTreeSet<Subject>,
    /// The approximate size of a response that describes them, in bytes.
    bytes: usize,
}

impl TouchedSet {
    /// Adds everything that an entry touches, and returns the nodes that were not in the set yet.
    fn add(&mut self, entry: &OutboxEntry) -> Vec<NodeId> {
        let mut new_nodes = Vec::new();
        for touched in entry.steps.iter().map(OutboxStep::touched) {
            self.subjects.extend(
                touched
                    .names
                    .into_iter()
                    .map(|(parent, name)| Subject::Name(parent, name)),
            );
            for node in touched.nodes {
                let is_new = self.subjects.insert(Subject::Node(node));
                if is_new {
                    new_nodes.push(node);
                }
            }
        }
        new_nodes
    }

    fn add_size(&mut self, drive: &Drive, nodes: &[NodeId]) -> Result<()> {
        self.bytes += estimate_bytes(drive, nodes)?;
        Ok(())
    }

    /// Returns true if the response is known to stay within its budget when `entries` are added.
    fn has_room_for(&self, drive: &Drive, entries: &[OutboxEntry]) -> bool {
        self.estimated_bytes_with(drive, entries)
            .is_ok_and(|bytes| bytes <= RESPONSE_BUDGET_BYTES)
    }

    /// Estimates the size of the response in bytes if it also described the current state of the
    /// nodes that `entries` touch.
    fn estimated_bytes_with(&self, drive: &Drive, entries: &[OutboxEntry]) -> Result<usize> {
        let steps = entries.iter().flat_map(|entry| &entry.steps);
        let mut nodes: Vec<NodeId> = steps.flat_map(|step| step.touched().nodes).collect();
        nodes.sort_unstable();
        nodes.dedup();
        nodes.retain(|node| !self.subjects.contains(&Subject::Node(*node)));
        Ok(self.bytes + estimate_bytes(drive, &nodes)?)
    }

    /// Returns the current state of everything touched. A node that is already included in a name's
    /// change is not repeated. A node in a deleted folder is reported as gone.
    fn changes(self, drive: &Drive) -> Result<Vec<WireChange>> {
        let mut changes = Vec::with_capacity(self.subjects.len());
        let mut included = HashSet::new();
        let mut bytes = 0;
        for subject in self.subjects {
            if bytes > MAX_CHANGES_BYTES {
                break;
            }

            let change = match subject {
                // With `was_removed`, a name that refers to a draft is reported as free instead of
                // being omitted, so that the device drops its own node with that name.
                Subject::Name(parent, name) => {
                    let was_removed = true;
                    name_state(drive, parent, &name, was_removed)?
                }
                Subject::Node(node) => match node_state(drive, node)? {
                    Some(WireChange::Node(_)) if !is_in_tree(drive.catalog(), node)? => {
                        Some(WireChange::Gone(node.to_string()))
                    }
                    Some(WireChange::Node(node)) if included.contains(&node.id) => None,
                    change => change,
                },
            };

            let Some(change) = change else { continue };
            if let Some(node) = change.node() {
                bytes += json_bytes(node);
                included.insert(node.id.clone());
            }
            changes.push(change);
        }
        Ok(changes)
    }
}

/// Estimates the total size in bytes of the descriptions of `nodes`, skipping any that do not
/// exist.
fn estimate_bytes(drive: &Drive, nodes: &[NodeId]) -> Result<usize> {
    let mut bytes = 0;
    for node in nodes {
        if let Some(WireChange::Node(node)) = node_state(drive, *node)? {
            bytes += json_bytes(&node);
        }
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn internal_errors_are_reported_as_retryable() {
        assert_eq!(
            Rejection::from(Error::internal("x")).into_wire(None).kind,
            "unavailable"
        );
        assert_eq!(
            Rejection::from(Error::corrupt("x")).into_wire(None).kind,
            "corrupt"
        );
    }
}
