//! Applies the user's decision to a conflict, on behalf of `larder conflicts`. The result is an
//! ordinary local change, which the outbox sends to the server.

use super::records::recorded_conflicts;
use crate::outbox::copy_of;
use larder_core::{
    DrivePath, Error, ErrorKind, Location, Node, NodeContent, NodeId, Result, existing,
};
use larder_drive::conflict::{Conflict, ConflictKind};
use larder_drive::{Actor, Drive, database};
use larder_store::catalog::{Expect, Unlink};
use larder_store::{Durability, Op};
use serde::{Deserialize, Serialize};

/// Which files to keep when resolving a conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Keep {
    /// One file with the content that reached the server first.
    File,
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
    /// Path of the server's node.
    pub theirs: DrivePath,
    /// Path of the local node that was created next to the server's node.
    pub ours: DrivePath,
}

impl ConflictPaths {
    /// Looks up the paths of both sides of `conflict`. Returns `None` if one side has been deleted
    /// since the conflict was recorded.
    fn find(drive: &Drive, conflict: Conflict) -> Option<Self> {
        let path = |id: NodeId| drive.path_of(id).ok();
        let theirs = path(conflict.theirs())?;
        let ours = path(conflict.ours)?;
        Some(Self {
            conflict,
            theirs,
            ours,
        })
    }
}

/// Returns the conflicts that have a side at or below `path`.
pub fn conflicts_below(drive: &Drive, path: &DrivePath) -> Result<Vec<ConflictPaths>> {
    let is_below = |side: &DrivePath| side.names().starts_with(path.names());
    let conflicts = recorded_conflicts(drive.catalog())?
        .into_iter()
        .filter_map(|conflict| ConflictPaths::find(drive, conflict));
    // A recovered file that is back at its old path needs no more attention.
    let conflicts =
        conflicts.filter(|paths| paths.conflict.old_path() != Some(&paths.ours.to_string()));
    Ok(conflicts
        .filter(|paths| is_below(&paths.theirs) || is_below(&paths.ours))
        .collect())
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
    let is_theirs = |conflict: &Conflict| match conflict.old_path() {
        Some(old_path) => old_path == path.to_string(),
        None => Some(conflict.theirs()) == node,
    };
    let mut matching = recorded_conflicts(drive.catalog())?
        .into_iter()
        .filter(|conflict| Some(conflict.ours) == node || is_theirs(conflict));
    let conflict = matching
        .next()
        .ok_or_else(|| Error::not_found(format!("no conflict is recorded for {path}")))?;
    if matching.next().is_some() {
        return Err(Error::invalid(format!(
            "{path} has several conflict copies: name one of them"
        )));
    }

    let Some(paths) = ConflictPaths::find(drive, conflict) else {
        return Err(Error::not_found(format!(
            "the other file in the conflict of {path} no longer exists"
        )));
    };
    let (expect, ops) = resolution_commit(drive, &paths, keep)?;
    drive.commit(actor, expect, ops, Durability::Power)?;
    Ok(paths)
}

/// Returns the other file that is now where a recovered file used to be.
fn file_at_old_path(drive: &Drive, old_path: &str, paths: &ConflictPaths) -> Result<Node> {
    match existing(drive.resolve(&DrivePath::parse(old_path)?))? {
        Some(node) if node.is_file() && node.id != paths.conflict.ours => Ok(node),
        _ => Err(
            Error::unsupported(format!("there is no other file at {old_path}")).with_hint(format!(
                "move {} there or delete it, or pass `--keep both`",
                paths.ours
            )),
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
    let is_deletion = matches!(conflict.kind, ConflictKind::Deleted { .. });
    if is_deletion || keep == Keep::Both {
        return Ok((Vec::new(), vec![delete_record]));
    }

    let catalog = drive.catalog();
    let ours = catalog.node(conflict.ours)?;
    let theirs = match conflict.old_path() {
        Some(old_path) => file_at_old_path(drive, old_path, paths)?,
        None => catalog.node(conflict.theirs())?,
    };
    let (NodeContent::File(root), Some(was)) = (&ours.content, theirs.manifest_root().cloned())
    else {
        let problem = format!("{} and {} are not both files", paths.theirs, paths.ours);
        return Err(Error::new(
            ErrorKind::Unsupported,
            format!("{problem}: move or remove one, or keep both"),
        ));
    };

    let Some((name, parent_names)) = paths.ours.names().split_last() else {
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
