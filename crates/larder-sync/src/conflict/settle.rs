//! Applies the user's decision to a conflict, on behalf of `larder conflicts`. The result is an
//! ordinary local change, which the outbox sends to the server.

use super::records::recorded_conflicts;
use crate::outbox::copy_of;
use larder_core::{DrivePath, Error, Location, Node, NodeContent, Result, existing};
use larder_drive::conflict::{Conflict, ConflictAuthors, ConflictKind, SharedConflict};
use larder_drive::{Actor, Drive, database};
use larder_store::catalog::{Expect, Unlink};
use larder_store::{Durability, Op};
use serde::{Deserialize, Serialize};
use std::fmt::Display;

/// Which files to keep when resolving a conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Keep {
    /// One file with the content that reached the server first.
    Original,
    /// One file with the content of the conflict copy, whichever device wrote it.
    Copy,
    /// Both files.
    Both,
}

/// A conflict, with the current paths of both sides.
#[derive(Clone, Debug)]
pub struct ConflictPaths {
    /// The conflict.
    pub conflict: Conflict,
    /// Whose version is which.
    pub authors: ConflictAuthors,
    /// The path of the item that has kept its name, or the previous path of a recovered item.
    pub file: DrivePath,
    /// The path of the conflict copy or the recovered item. A conflict with a deletion has none.
    pub copy: Option<DrivePath>,
}

impl ConflictPaths {
    /// Looks up the paths of a conflict. Returns `None` if one side has been deleted, or if a
    /// recovered item is back in its place.
    fn find(
        drive: &Drive,
        SharedConflict {
            conflict, authors, ..
        }: SharedConflict,
    ) -> Option<Self> {
        let ours = drive.path_of(conflict.ours).ok()?;
        let (file, copy) = match &conflict.kind {
            ConflictKind::BothKept { theirs } => (drive.path_of(*theirs).ok()?, Some(ours)),
            ConflictKind::Recovered { old_path } if *old_path == ours.to_string() => return None,
            ConflictKind::Recovered { old_path } => {
                // The record has the path as text, which cannot represent every name.
                let old_path = DrivePath::parse(old_path.as_str()).unwrap_or_else(|_| ours.clone());
                (old_path, Some(ours))
            }
            ConflictKind::Deleted { .. } => (ours, None),
        };
        Some(Self {
            conflict,
            authors,
            file,
            copy,
        })
    }

    fn sides(&self) -> impl Iterator<Item = &DrivePath> {
        std::iter::once(&self.file).chain(&self.copy)
    }
}

/// Returns the conflicts that have a side at or below `path`.
pub fn conflicts_below(drive: &Drive, path: &DrivePath) -> Result<Vec<ConflictPaths>> {
    Ok(recorded_conflicts(drive.catalog())?
        .into_iter()
        .filter_map(|shared| ConflictPaths::find(drive, shared))
        .filter(|paths| {
            paths
                .sides()
                .any(|side| side.names().starts_with(path.names()))
        })
        .collect())
}

/// Returns the only one of the conflicts that `path` is a side of.
pub(crate) fn only_conflict<T>(mut matching: Vec<T>, path: impl Display) -> Result<T> {
    if matching.len() > 1 {
        return Err(Error::invalid(format!(
            "{path} has several conflict copies: name one of them"
        )));
    }
    matching
        .pop()
        .ok_or_else(|| Error::not_found(format!("no conflict is recorded for {path}")))
}

/// Returns the error for a choice between two items that are not both files.
pub(crate) fn not_two_files_error(path: impl Display) -> Error {
    Error::unsupported(format!("the versions of {path} are not both files"))
        .with_hint("move or remove one, or pass `--keep both`")
}

/// Resolves the conflict that has `path` as one of its sides, on behalf of `actor`.
///
/// # Errors
/// `NotFound` if there is no such conflict. `Invalid` if `path` has several conflict copies.
/// `Unsupported` if a side is not a file, unless both are kept. Errors from the commit are passed
/// through.
pub fn resolve_conflict(
    drive: &Drive,
    actor: &Actor,
    path: &DrivePath,
    keep: Keep,
) -> Result<ConflictPaths> {
    // Nothing needs to exist at the old path of a recovered file.
    let node = existing(drive.resolve(path))?.map(|node| node.id);
    let mut matching = conflicts_below(drive, &DrivePath::default())?;
    matching.retain(|ConflictPaths { conflict, file, .. }| {
        file == path || node.is_some_and(|id| id == conflict.ours || Some(id) == conflict.theirs())
    });

    let paths = only_conflict(matching, path)?;
    let (expect, ops) = resolution_commit(drive, &paths, keep)?;
    drive.commit(actor, expect, ops, Durability::Power)?;
    Ok(paths)
}

/// Returns the other file that is now where a recovered file used to be.
fn file_at_old_path(drive: &Drive, paths: &ConflictPaths, copy: &DrivePath) -> Result<Node> {
    match existing(drive.resolve(&paths.file))? {
        Some(node) if node.is_file() && node.id != paths.conflict.ours => Ok(node),
        _ => Err(
            Error::unsupported(format!("there is no other file at {}", paths.file)).with_hint(
                format!("move {copy} there or delete it, or pass `--keep both`"),
            ),
        ),
    }
}

/// Builds the commit that resolves a conflict. The discarded side remains in the history, as a
/// version or a deleted file, so `larder restore` can recover it.
fn resolution_commit(
    drive: &Drive,
    paths: &ConflictPaths,
    keep: Keep,
) -> Result<(Vec<Expect>, Vec<Op>)> {
    let conflict = &paths.conflict;
    let delete_record = conflict.delete_op();
    let (Some(copy), Keep::Original | Keep::Copy) = (&paths.copy, keep) else {
        return Ok((Vec::new(), vec![delete_record]));
    };

    let catalog = drive.catalog();
    let ours = catalog.node(conflict.ours)?;
    let theirs = match conflict.theirs() {
        Some(theirs) => catalog.node(theirs)?,
        None => file_at_old_path(drive, paths, copy)?,
    };
    let (NodeContent::File(root), Some(was)) = (&ours.content, theirs.manifest_root().cloned())
    else {
        return Err(not_two_files_error(&paths.file));
    };

    let Some((name, parent_names)) = copy.names().split_last() else {
        return Err(Error::invalid("the top folder cannot be in conflict"));
    };
    let parent = drive.resolve(&DrivePath::from(parent_names.to_vec()))?.id;
    let expect = vec![
        Expect::Name(parent, name.clone(), Some(ours.id)),
        Expect::Content(ours.id, root.clone()),
        Expect::Content(theirs.id, was.clone()),
    ];

    let mut ops = vec![delete_record];
    let original = match &theirs.name {
        Some(name) if keep == Keep::Copy => Some((theirs.parent, name.clone())),
        _ => None,
    };
    ops.extend(journal_ops(
        drive,
        &(parent, name.clone()),
        original.as_ref(),
    )?);
    if keep == Keep::Copy {
        ops.push(Op::SetContent {
            node: theirs.id,
            root: root.clone(),
            mtime: ours.mtime,
            interim: None,
            base: Some(was),
        });
    }
    ops.push(Op::Unlink {
        parent,
        name: name.clone(),
        mode: Unlink::File,
    });
    Ok((expect, ops))
}

/// Returns the operations that remove the journals of the conflict copy of a database. If the copy
/// replaces the database at `original`, its journals replace those of that database too.
fn journal_ops(drive: &Drive, copy: &Location, original: Option<&Location>) -> Result<Vec<Op>> {
    let catalog = drive.catalog();
    let find = |at: &Location| {
        existing(catalog.lookup(at.0, &at.1)).map(|node| node.filter(Node::is_file))
    };
    let unlink = |(parent, name): Location| Op::Unlink {
        parent,
        name,
        mode: Unlink::File,
    };

    let mut ops = Vec::new();
    let targets = original.and_then(database::locations);
    if let Some([file, log, journal, index]) = &targets {
        for target in [log, index] {
            if find(target)?.is_some() {
                ops.push(unlink(target.clone()));
            }
        }

        // A document such as `travel-journal` stays, unless the copy has its own version of it.
        if find(journal)?.is_some()
            && let Some(file) = find(file)?
        {
            let is_replaced = match database::locations(copy) {
                Some([_, _, copied_journal, _]) => find(&copied_journal)?.is_some(),
                None => false,
            };
            if is_replaced
                || database::has_header(&file, |id| drive.contents().chunk(file.id, id).ok())
            {
                ops.push(unlink(journal.clone()));
            }
        }
    }

    for (index, at) in database::locations(copy)
        .into_iter()
        .flatten()
        .enumerate()
        .skip(1)
    {
        let Some(journal) = find(&at)? else { continue };
        if let Some(targets) = &targets {
            let (parent, name) = targets[index].clone();
            let node = Box::new(copy_of(&journal, catalog.new_id()?));
            ops.push(Op::Create { parent, name, node });
        }
        ops.push(unlink(at));
    }
    Ok(ops)
}
