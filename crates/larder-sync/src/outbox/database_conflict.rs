//! Resolves a conflict between two versions of a database, each of which may have journals.
//!
//! One commit takes the local version out of the outbox, lets the mirror adopt the server's
//! version, and writes the local version again as ordinary changes, usually to a conflict copy.

use super::databases::{self, NameState, TrackedDatabase, is_used_name, local_node};
use super::rewrite::Rewrite;
use super::{keys, local, queue};
use larder_core::{
    Error, ErrorKind, Location, ManifestRoot, Name, Node, NodeContent, NodeId, OutboxStep,
    QueuedEntry, Result,
};
use larder_drive::conflict::{Conflict, ConflictKind, copy_name};
use larder_drive::database::{self, DATA_FILE_COUNT};
use larder_policy::conflict::{ConflictPolicy, Side};
use larder_store::catalog::{NewNode, Op, PAGE_SIZE, Unlink, XattrMode, paginate};
use larder_store::kv_catalog::{OUTBOX_PREFIX, Txn};

/// Maximum number of names to try for a conflict copy.
const MAX_NAME_ATTEMPTS: u32 = 1000;

/// The files of one version that hold data, in the order of [`database::files`].
type Files = [Option<Node>; DATA_FILE_COUNT];

/// This device's version of a database, after its entries have left the outbox.
pub(crate) struct LocalVersion {
    at: Location,
    files: Files,
    /// The version that the entries started from, if it is known.
    base: Option<Files>,
}

impl LocalVersion {
    /// Removes a database's entries from the outbox, up to the first one that moves or links one of
    /// its files. Returns `None` if they leave no data to keep.
    ///
    /// # Errors
    /// `Locked` if the `rejected` entry has to wait for such a move.
    pub(crate) fn take(
        txn: &mut Txn<'_>,
        database: &TrackedDatabase,
        rejected: u64,
    ) -> Result<Option<Self>> {
        let mut names = database.expected.clone();
        let mut entries = Vec::new();
        let mut has_written_data = false;
        for entry in queued_entries(txn) {
            let entry = entry?;
            let is_touched =
                |name: &NameState| entry.steps.iter().any(|step| name.is_touched_by(step));
            let Some(index) = names.iter().position(is_touched) else {
                continue;
            };
            let step = match &entry.steps[..] {
                [step @ OutboxStep::Unlink { at, .. }] if *at == names[index].at => step,
                [step @ OutboxStep::Rename { to, .. }] if to == database.at() => {
                    has_written_data = true;
                    step
                }
                [step] if step.subject().is_some() => step,
                _ => break,
            };
            has_written_data |= index < DATA_FILE_COUNT
                && step.manifest_root().is_some_and(|root| root.size_bytes > 0);
            names[index].apply(step);
            entries.push(entry);
        }
        if !entries.iter().any(|entry| entry.number == rejected) {
            return Err(Error::new(
                ErrorKind::Locked,
                "it waits for an earlier change",
            ));
        }

        let files = read_files(txn, &names)?;
        let is_base_known = database
            .expected
            .iter()
            .all(|name| !matches!(name.file, Some((_, None))));
        let base = read_files(txn, &database.expected)
            .ok()
            .filter(|_| is_base_known);
        for entry in &entries {
            Rewrite::new(entry, Vec::new()).apply(txn)?;
        }
        let at = database.at().clone();
        Ok(has_written_data.then_some(Self { at, files, base }))
    }

    /// Turns a database that this device has moved into a conflict copy, with the journals at its
    /// new place, and cancels the move. The move would otherwise take the server's version away
    /// from its journals. Returns false if no such move is queued.
    ///
    /// # Errors
    /// `Locked` if one of the moved files is among the `writers`.
    pub(crate) fn copy_moved(
        txn: &mut Txn<'_>,
        database: &TrackedDatabase,
        writers: &[NodeId],
        ids: [NodeId; DATA_FILE_COUNT],
        label: &str,
    ) -> Result<bool> {
        let Some(theirs) = database.expected[0].id() else {
            return Ok(false);
        };
        let Some(moved) = txn.find_node(theirs)? else {
            return Ok(false);
        };
        let Some(at) = moved.name.clone().map(|name| (moved.parent, name)) else {
            return Ok(false);
        };

        let mut files = if local_node(txn, &at)?.is_some_and(|file| file.id == theirs) {
            databases::check_closed(txn, &at, writers)?;
            local_files(txn, &at)?
        } else {
            Files::default()
        };
        files[0] = Some(moved);
        if !files.iter().flatten().all(Node::is_file) {
            return Ok(false);
        }

        let mut entries = Vec::new();
        let mut is_move_queued = false;
        for entry in queued_entries(txn) {
            let entry = entry?;
            let subject = match &entry.steps[..] {
                [OutboxStep::Rename { node, .. }] => {
                    is_move_queued |= *node == theirs;
                    Some(*node)
                }
                [step] => step.subject(),
                _ => None,
            };
            if files.iter().flatten().any(|file| Some(file.id) == subject) {
                entries.push(entry);
            }
        }
        if !is_move_queued {
            return Ok(false);
        }

        for entry in &entries {
            Rewrite::new(entry, Vec::new()).apply(txn)?;
        }
        let folder = if txn.is_alive(at.0)? {
            at.0
        } else {
            NodeId::ROOT
        };
        let copy = copy_location(txn, folder, &at.1, label)?;
        let base = None;
        Self { at, files, base }.write(txn, &copy, ids)?;

        let conflict = Conflict {
            ours: ids[0],
            kind: ConflictKind::BothKept { theirs },
            at: txn.at(),
        };
        local::apply(txn, conflict.record_op())?;
        Ok(true)
    }

    /// Writes this version, once the mirror shows the server's. `ids` are for new files, and
    /// `label` is for the name of a conflict copy. Returns true if a conflict was recorded.
    pub(crate) fn keep(
        self,
        txn: &mut Txn<'_>,
        ids: [NodeId; DATA_FILE_COUNT],
        label: &str,
        policy: ConflictPolicy,
    ) -> Result<bool> {
        let Some(ours) = &self.files[0] else {
            return Ok(false);
        };
        let theirs = local_files(txn, &self.at)?;

        // If a move is still queued, the mirror does not show the server's version yet.
        let has_folder = txn.is_alive(self.at.0)?;
        let is_in_place = has_folder
            && !databases::has_unsent_changes(txn, &self.at)?
            && theirs.iter().flatten().all(Node::is_file);
        if is_in_place {
            if data(&theirs) == data(&self.files) {
                return Ok(false);
            }

            // A reader on another device may only have left an empty log behind.
            let is_uncontested = self
                .base
                .as_ref()
                .is_some_and(|base| data(base) == data(&theirs));
            // The history could not keep the losing database together with its journals.
            let has_journals = [&theirs, &self.files]
                .iter()
                .any(|files| data(files)[1..].iter().any(Option::is_some));
            let winner = match &theirs[0] {
                _ if is_uncontested => Some(Side::Local),
                Some(server) if !has_journals => policy.choose(ours.mtime, server.mtime),
                _ => None,
            };
            match (winner, &theirs[0]) {
                (Some(Side::Remote), Some(server)) => {
                    queue_as_version(txn, ours, server)?;
                    return Ok(false);
                }
                (Some(_), _) => {
                    self.write(txn, &self.at, ids)?;
                    return Ok(false);
                }
                (None, _) => {}
            }
        }

        let at = if is_in_place && theirs[0].is_none() && self.includes_journals(&theirs) {
            self.at.clone()
        } else {
            let folder = if has_folder { self.at.0 } else { NodeId::ROOT };
            copy_location(txn, folder, &self.at.1, label)?
        };
        self.write(txn, &at, ids)?;

        let kind = match &theirs[0] {
            Some(server) if has_folder => ConflictKind::BothKept { theirs: server.id },
            _ => ConflictKind::Deleted { project: None },
        };
        let conflict = Conflict {
            ours: ids[0],
            kind,
            at: txn.at(),
        };
        local::apply(txn, conflict.record_op())?;
        Ok(true)
    }

    /// Returns true if this version started from every journal of `theirs` that holds data. Such a
    /// journal must not stay behind, because SQLite would apply it to the next file with its name.
    fn includes_journals(&self, theirs: &Files) -> bool {
        let base = self.base.as_ref().map(data).unwrap_or_default();
        let mut journals = data(theirs).into_iter().zip(base).skip(1);
        journals.all(|(theirs, base)| theirs.is_none() || theirs == base)
    }

    /// Makes the database at `at` equal to this version.
    fn write(
        &self,
        txn: &mut Txn<'_>,
        at: &Location,
        ids: [NodeId; DATA_FILE_COUNT],
    ) -> Result<()> {
        let locations = database::locations(at).into_iter().flatten();
        for ((at, file), id) in locations.zip(&self.files).zip(ids) {
            let existing = local_node(txn, &at)?;
            let (parent, name) = at;
            match (file, existing) {
                (Some(file), None) => {
                    let node = Box::new(copy_of(file, id));
                    local::apply(txn, Op::Create { parent, name, node })?;
                    for name in txn.xattr_names(file.id)? {
                        let value = txn.xattr(file.id, &name)?;
                        local::apply(
                            txn,
                            Op::SetXattr {
                                node: id,
                                name,
                                value,
                                mode: XattrMode::Any,
                            },
                        )?;
                    }
                }
                (Some(file), Some(existing)) if file.content != existing.content => {
                    let op = Op::SetContent {
                        node: existing.id,
                        root: content(file),
                        mtime: file.mtime,
                        interim: None,
                        base: None,
                    };
                    local::apply(txn, op)?;
                }
                (None, Some(_)) => {
                    let mode = Unlink::File;
                    local::apply(txn, Op::Unlink { parent, name, mode })?;
                }
                _ => {}
            }
        }
        databases::track(txn, at)
    }
}

/// Returns a new node with the content and the attributes of `file`.
pub(crate) fn copy_of(file: &Node, id: NodeId) -> NewNode {
    NewNode {
        id,
        kind: file.kind,
        mode: file.mode,
        uid: file.uid,
        gid: file.gid,
        content: file.content.clone(),
        mtime: Some(file.mtime),
        draft: false,
    }
}

fn queued_entries(txn: &Txn<'_>) -> impl Iterator<Item = Result<QueuedEntry>> {
    paginate(move |last: Option<&QueuedEntry>| {
        let after = last.map_or(OUTBOX_PREFIX.to_vec(), |last| keys::entry(last.number));
        queue::parse_entries(&txn.pairs_after(OUTBOX_PREFIX, &after, PAGE_SIZE)?)
    })
}

/// Returns the files that the database at `at` has in the mirror.
fn local_files(txn: &Txn<'_>, at: &Location) -> Result<Files> {
    let mut files = Files::default();
    for (file, at) in files
        .iter_mut()
        .zip(database::locations(at).iter().flatten())
    {
        *file = local_node(txn, at)?;
    }
    Ok(files)
}

/// Returns the nodes of `names`, with the contents that they have in that state.
fn read_files(txn: &Txn<'_>, names: &[NameState]) -> Result<Files> {
    let mut files = Files::default();
    for (file, name) in files.iter_mut().zip(names) {
        if let Some((id, content)) = &name.file {
            let mut node = txn.node(*id)?;
            if let Some(content) = content {
                node.content = NodeContent::File(content.clone());
            }
            *file = Some(node);
        }
    }
    Ok(files)
}

/// Returns the contents of `files`. An empty file counts as a missing one, as it does for SQLite.
fn data(files: &Files) -> [Option<&ManifestRoot>; DATA_FILE_COUNT] {
    files.each_ref().map(|file| {
        file.as_ref()?
            .manifest_root()
            .filter(|root| root.size_bytes > 0)
    })
}

fn content(file: &Node) -> ManifestRoot {
    file.manifest_root().cloned().unwrap_or_default()
}

/// Queues an entry that adds the content of `ours` to the history of the server's file.
fn queue_as_version(txn: &mut Txn<'_>, ours: &Node, server: &Node) -> Result<()> {
    let write = |file: &Node, was| OutboxStep::Content {
        node: server.id,
        was,
        head: content(file),
        mtime: file.mtime,
    };
    queue::append(
        txn,
        vec![write(ours, Some(content(server))), write(server, None)],
    )
}

/// Returns a location for a conflict copy at which the names of all journals are unused too.
fn copy_location(txn: &Txn<'_>, folder: NodeId, name: &Name, label: &str) -> Result<Location> {
    'names: for number in 1..=MAX_NAME_ATTEMPTS {
        let mut at = (folder, copy_name(name, label, number)?);
        if database::locations(&at).is_none() {
            // The name leaves no room for the suffix of a journal.
            at.1 = copy_name(&Name::new("database")?, label, number)?;
        }
        let Some(locations) = database::locations(&at) else {
            break;
        };

        for location in &locations {
            if is_used_name(txn, location)? {
                continue 'names;
            }
        }
        return Ok(at);
    }
    Err(Error::exists(format!(
        "no name for a copy of {name} is free"
    )))
}
