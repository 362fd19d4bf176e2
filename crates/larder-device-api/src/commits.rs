//! Applies a device's entries in order until one is refused. Those that `shared_commit` chooses are applied
//! in one commit. `ranges` checks the ids of new nodes, and `contents` the chunks. A commit survives a crash
//! of the process, but not a power cut: `wait_durable` must follow before the answer.

use crate::Service;
use crate::changes::{Subject, name_now, node_now};
use crate::contents::{ContentCheck, Elsewhere};
use crate::describe::{ANSWER_BYTES, json_bytes};
use crate::holdings::Holdings;
use crate::ranges::Ranges;
use crate::shared_commit::shared_count;
use http::{Response, StatusCode, request};
use larder_api::{Body, Failure, Incoming, answer};
use larder_core::{ChunkId, Error, ErrorKind, NodeId, Result, Role, stop};
use larder_drive::{Actor, Door, Drive, is_in_tree};
use larder_protocol::{
    PUSHED_MAX, PUSHED_MAX_BYTES, SOURCES_MAX, WireChange, WireEntries, WireOutboxEntry, WirePushed,
    WireRefused, WireStep, number,
};
use larder_store::catalog::{HeldContent, Holder, Op, OutboxEntry, OutboxStep, commit_of};
use larder_team::{Caller, ServerRole};
use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

/// The size, in bytes, after which a response describes nothing more. The entries before the last one take at
/// most [`ANSWER_BYTES`], and the last one rarely more than some KiB. But it can have 256 steps, and each
/// node 1 MiB of attributes.
const CHANGES_BYTES: usize = 4 * ANSWER_BYTES;

/// Applies entries, and returns the current state of the names and nodes that they touch.
pub(crate) async fn carry_out(
    service: Arc<Service>,
    caller: Caller,
    head: &request::Parts,
    body: Incoming,
) -> Result<Response<Body>, Failure> {
    let body = answer::whole(&head.headers, body, answer::JSON, PUSHED_MAX_BYTES).await?;
    let own = service.clone();
    let actor = actor(service.role, &caller);
    let push = move || {
        let PushRequest { entries, may_be_held, sources } = read(&body)?;
        let drive = &own.drive;
        let is_held = may_be_held && drive.held().any();
        let sources = is_held.then(|| held_among(drive, sources)).transpose()?;
        let allowed = AllowedReferences { ranges: Ranges::given(drive)?, sources, holdings: &own.holdings };
        Ok::<_, Failure>(answer::json(StatusCode::OK, &apply_entries(&own, &actor, &allowed, entries)?))
    };
    service.lane.change(push).await
}

/// A parsed request.
struct PushRequest {
    entries: Vec<OutboxEntry>,
    /// The entries may refer to held contents.
    may_be_held: bool,
    /// Files with which their contents share chunks.
    sources: Vec<NodeId>,
}

/// The ids and chunks that entries may refer to.
struct AllowedReferences<'a> {
    /// The ids that were granted to devices.
    ranges: Ranges,
    /// If the server may lack chunks that devices hold: the files that have them, besides the changed ones.
    sources: Option<Vec<HeldSource>>,
    holdings: &'a Holdings,
}

/// A file with a present or former content that devices hold.
struct HeldSource {
    file: NodeId,
    holders: Vec<Holder>,
}

/// Parses all entries before the first is applied.
fn read(body: &[u8]) -> Result<PushRequest, Failure> {
    let wire: WireEntries = serde_json::from_slice(body).map_err(|error| Failure::invalid("body", error))?;
    if wire.entries.len() > PUSHED_MAX {
        return Err(Failure::invalid("entries", format_args!("expected at most {PUSHED_MAX}")));
    }
    if wire.sources.len() > SOURCES_MAX {
        return Err(Failure::invalid("sources", format_args!("expected at most {SOURCES_MAX}")));
    }
    let sources = wire.sources.iter().map(|id| number(id).map(NodeId)).collect::<Result<_>>();
    let sources = sources.map_err(|error| Failure::invalid("sources", error.what()))?;
    let entries = wire.entries.iter().enumerate();
    let entries = entries.map(|(at, entry)| entry.read().map_err(|error| wrong(at, entry, &error)));
    let entries = entries.collect::<Result<_, _>>()?;
    Ok(PushRequest { entries, may_be_held: wire.held, sources })
}

fn wrong(at: usize, entry: &WireOutboxEntry, error: &Error) -> Failure {
    let step = entry.steps.iter().position(|step: &WireStep| step.read().is_err());
    let step = step.map_or(String::new(), |step| format!(".steps[{step}]"));
    let why = error.what().trim_start_matches("the other side sent ");
    Failure::invalid(&format!("entries[{at}]{step}"), why)
}

fn actor(role: Role, caller: &Caller) -> Actor {
    let is_owner = role == Role::Owner;
    // A device of an owner who is an admin may store programs with set-id bits, as on a disk of the server.
    let keeps_privileges = is_owner && caller.server_role == ServerRole::Admin;
    let device = caller.device();
    Actor { is_owner, keeps_privileges, device, ..Actor::new(Door::Api, 0, 0, caller.user.as_str()) }
}

/// Applies entries in order until one is refused, and describes what they have touched.
///
/// All are tried together first. If one of them is refused, or the response would be too long, half as many
/// are tried next.
fn apply_entries(
    service: &Service,
    actor: &Actor,
    allowed: &AllowedReferences<'_>,
    entries: Vec<OutboxEntry>,
) -> Result<WirePushed> {
    let drive = &service.drive;
    let mut touched = TouchedSet::default();
    let mut done = 0;
    let mut refused = None;
    let mut rest = &entries[..];
    let mut count_max = PUSHED_MAX;
    while !rest.is_empty() {
        // Cancel only between commits: each is applied completely or not at all.
        stop::check()?;
        if touched.bytes > ANSWER_BYTES {
            let full = Error::unavailable("the response is full: send the remaining entries again");
            refused = Some(Refused::from(full));
            break;
        }
        let count = shared_count(rest, count_max);
        let (entries, left) = rest.split_at(count);
        if count > 1 && !touched.bytes_with(drive, entries).is_ok_and(|bytes| bytes <= ANSWER_BYTES) {
            // Fewer of them may fill the response. An unreadable folder fails only its own entries.
            count_max = count / 2;
            continue;
        }
        let outcome = commit(drive, actor, allowed, entries);
        if count > 1 && outcome.is_err() {
            // The next attempts find out which one is refused, and apply those before it.
            count_max = count / 2;
            continue;
        }
        count_max = (2 * count_max).min(PUSHED_MAX);
        let nodes: Vec<NodeId> = entries.iter().flat_map(|entry| touched.add(entry)).collect();
        touched.weigh(drive, &nodes)?;
        if let Err(why) = outcome {
            if why.error.kind() == ErrorKind::Corrupt {
                let user = &actor.user;
                let error = &why.error;
                tracing::warn!(user, ?nodes, %error, "entry failed on damaged data");
            }
            refused = Some(why);
            break;
        }
        done += count;
        rest = left;
    }
    let mut cursor = None;
    if done > 0 {
        // Read before `wait_durable`, which may not cover what others commit meanwhile.
        cursor = Some(service.cursor_at(&drive.catalog().now()?)?);
        drive.commits().wait_durable()?;
    }
    let refused = refused.map(Refused::into_wire);
    Ok(WirePushed { done, refused, changes: touched.changes(drive)?, cursor })
}

/// The refusal of an entry.
struct Refused {
    error: Error,
    lacks: Vec<ChunkId>,
}

impl From<Error> for Refused {
    fn from(error: Error) -> Self {
        Self { error, lacks: Vec::new() }
    }
}

impl Refused {
    fn into_wire(self) -> WireRefused {
        let kind = match self.error.kind() {
            // A lock expires, so the device should try again.
            ErrorKind::Locked => ErrorKind::Unavailable,
            // A file with too many names is not a full disk: trying again does not help.
            ErrorKind::TooManyLinks => ErrorKind::Conflict,
            // The entry is not at fault, so the device should try again.
            ErrorKind::Internal | ErrorKind::RateLimited | ErrorKind::OutOfMemory => ErrorKind::Unavailable,
            kind => kind,
        };
        let lacks = self.lacks.iter().map(ChunkId::to_string).collect();
        WireRefused { kind: kind.as_str().to_owned(), what: self.error.what().to_owned(), lacks }
    }
}

fn commit(
    drive: &Drive,
    actor: &Actor,
    allowed: &AllowedReferences<'_>,
    entries: &[OutboxEntry],
) -> Result<(), Refused> {
    let mut done = 0;
    for entry in entries {
        done += usize::from(drive.catalog().is_done(entry.op_id)?);
    }
    // Do not check a repeated entry again: what it required may be gone by now.
    if done == entries.len() {
        return Ok(());
    }
    let partly_done = || Refused::from(Error::conflict("some of the entries were applied before"));
    if done > 0 {
        return Err(partly_done());
    }
    let mut contents = ContentCheck::new(drive.chunks());
    for step in entries.iter().flat_map(|entry| &entry.steps) {
        if let OutboxStep::Create { node, .. } = step
            && !allowed.ranges.contain(drive, node.node.id)?
        {
            let what = format!("node {}: its id was not granted to a device", node.node.id);
            return Err(Error::invalid(what).into());
        }
        allowed.check_content(drive, step, &mut contents)?;
    }
    if !contents.lacks().is_empty() {
        let lacks: Vec<ChunkId> = contents.lacks().iter().copied().collect();
        let error = Error::conflict(format!("missing chunks: {}", lacks.len()));
        return Err(Refused { error, lacks });
    }
    let mut ops = commit_of(entries);
    ops.extend(entries[1..].iter().map(|entry| Op::MarkDone(entry.op_id)));
    let committed = drive.commits().commit_once(actor, entries[0].op_id, Vec::new(), ops)?;
    // A device that got no answer repeats its request while this one may still run. If that has applied the
    // first entry since, this commit did nothing, and the other entries may not be applied yet.
    if entries.len() > 1 && committed.changes.is_empty() { Err(partly_done()) } else { Ok(()) }
}

/// Returns those of `files` that have, or had, a content that devices hold. This may search the whole history
/// of each.
fn held_among(drive: &Drive, files: Vec<NodeId>) -> Result<Vec<HeldSource>> {
    let mut sources = Vec::new();
    for file in files {
        let held = drive.held().newest_in(file)?;
        sources.extend(held.map(|HeldContent { holders, .. }| HeldSource { file, holders }));
    }
    Ok(sources)
}

impl AllowedReferences<'_> {
    /// Checks the new content of a step, if there is one. If devices hold some of its chunks, and the server
    /// lacks them, these devices are recorded as holders of the new content.
    fn check_content(&self, drive: &Drive, step: &OutboxStep, contents: &mut ContentCheck<'_>) -> Result<()> {
        let Some(head) = step.head() else { return Ok(()) };
        let Some(sources) = &self.sources else { return contents.check_content(head) };
        if HeldContent::read(drive.catalog(), head)?.is_some() {
            return contents.check_held(head, Elsewhere::Everything);
        }
        // Looking through the history of a file takes long, and an entry may change very many.
        stop::check()?;
        let changed = if let OutboxStep::Content { node, .. } = step { vec![*node] } else { Vec::new() };
        let changed = held_among(drive, changed)?;
        let sources = || changed.iter().chain(sources);
        let _hold = drive.commits().hold();
        let find = |ids: &[ChunkId]| -> Result<HashSet<ChunkId>> {
            let mut found = HashSet::new();
            for source in sources() {
                match self.holdings.held(drive, source.file, ids) {
                    // It was deleted for good.
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    held => found.extend(held?),
                }
            }
            Ok(found)
        };
        contents.check_held(head, Elsewhere::Found(&find))?;
        if !contents.lacks().is_empty() {
            return Ok(());
        }
        drive.held().hold_made(head, || Ok(sources().flat_map(|source| &source.holders).cloned().collect()))
    }
}

/// The names and nodes that entries touch, each once, names first.
#[derive(Default)]
struct TouchedSet {
    subjects: BTreeSet<Subject>,
    /// The approximate size of a response that describes them, in bytes.
    bytes: usize,
}

impl TouchedSet {
    /// Adds what an entry touches. Returns the nodes that were added.
    fn add(&mut self, entry: &OutboxEntry) -> Vec<NodeId> {
        let mut new = Vec::new();
        for touched in entry.steps.iter().map(OutboxStep::touches) {
            self.subjects.extend(touched.names.into_iter().map(|(parent, name)| Subject::Name(parent, name)));
            new.extend(touched.nodes.into_iter().filter(|node| self.subjects.insert(Subject::Node(*node))));
        }
        new
    }

    fn weigh(&mut self, drive: &Drive, nodes: &[NodeId]) -> Result<()> {
        self.bytes += bytes_of(drive, nodes)?;
        Ok(())
    }

    /// Returns the approximate size of the response in bytes if it also describes the nodes that `entries`
    /// touch, as they are now.
    fn bytes_with(&self, drive: &Drive, entries: &[OutboxEntry]) -> Result<usize> {
        let steps = entries.iter().flat_map(|entry| &entry.steps);
        let mut nodes: Vec<NodeId> = steps.flat_map(|step| step.touches().nodes).collect();
        nodes.sort_unstable();
        nodes.dedup();
        nodes.retain(|node| !self.subjects.contains(&Subject::Node(*node)));
        Ok(self.bytes + bytes_of(drive, &nodes)?)
    }

    /// Returns the current state of everything touched. A node that is part of a name's change is not
    /// repeated. A node in a deleted folder is reported as gone.
    fn changes(self, drive: &Drive) -> Result<Vec<WireChange>> {
        let mut changes = Vec::with_capacity(self.subjects.len());
        let mut brought = HashSet::new();
        let mut bytes = 0;
        for about in self.subjects {
            if bytes > CHANGES_BYTES {
                break;
            }
            let change = match about {
                // If only a draft has the name, report it as free, so that the device drops its own node
                // there.
                Subject::Name(parent, name) => name_now(drive, parent, &name, true)?,
                Subject::Node(node) => match node_now(drive, node)? {
                    Some(WireChange::Node(_)) if !is_in_tree(drive.catalog(), node)? => {
                        Some(WireChange::Gone(node.to_string()))
                    }
                    Some(WireChange::Node(node)) if brought.contains(&node.id) => None,
                    change => change,
                },
            };
            if let Some(WireChange::Name { node: Some(node), .. } | WireChange::Node(node)) = &change {
                bytes += json_bytes(node);
                brought.insert(node.id.clone());
            }
            changes.extend(change);
        }
        Ok(changes)
    }
}

/// Returns the approximate size of the descriptions of `nodes` in bytes, without those that do not exist.
fn bytes_of(drive: &Drive, nodes: &[NodeId]) -> Result<usize> {
    let mut bytes = 0;
    for node in nodes {
        if let Some(WireChange::Node(node)) = node_now(drive, *node)? {
            bytes += json_bytes(&node);
        }
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_that_met_a_bug_is_sent_again() {
        assert_eq!(Refused::from(Error::internal("x")).into_wire().kind, "unavailable");
        assert_eq!(Refused::from(Error::corrupt("x")).into_wire().kind, "corrupt");
    }
}
