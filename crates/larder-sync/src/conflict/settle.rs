//! Start → open, after a conflict: resolves a conflict as the user decides. `larder conflicts` calls this.
//! The result is an ordinary local change, which the outbox sends to the server.

use super::records::recorded;
use larder_core::{DrivePath, Error, ErrorKind, NodeContent, NodeId, Result};
use larder_drive::conflict::Conflict;
use larder_drive::{Actor, Drive};
use larder_store::catalog::{Expect, Unlink};
use larder_store::{Durability, Op};
use serde::{Deserialize, Serialize};

/// The files that stay when a conflict is resolved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Keep {
    /// One file with the server's content.
    Server,
    /// One file with this device's content.
    Local,
    /// Both files.
    Both,
}

/// A conflict, with the present paths of both sides.
#[derive(Clone, Debug)]
pub struct ConflictPaths {
    /// The conflict.
    pub conflict: Conflict,
    /// Path of the server's node.
    pub theirs: DrivePath,
    /// Path of the node that was created here beside it.
    pub ours: DrivePath,
}

impl ConflictPaths {
    /// Returns `None` if one side has been deleted since.
    fn find(drive: &Drive, conflict: Conflict) -> Option<Self> {
        let path = |id: NodeId| drive.path_of(id).ok();
        let theirs = path(conflict.theirs)?;
        let ours = path(conflict.ours)?;
        Some(Self { conflict, theirs, ours })
    }
}

/// Returns the conflicts of which a side is at or below `path`.
pub fn conflicts_below(drive: &Drive, path: &DrivePath) -> Result<Vec<ConflictPaths>> {
    let is_below = |inner: &DrivePath| inner.names().starts_with(path.names());
    let all =
        recorded(drive.catalog())?.into_iter().filter_map(|conflict| ConflictPaths::find(drive, conflict));
    Ok(all.filter(|paths| is_below(&paths.theirs) || is_below(&paths.ours)).collect())
}

/// Resolves the conflict that has `path` as one of its sides, on behalf of `actor`.
///
/// # Errors
/// `NotFound` if there is none; `Unsupported` if a side is not a file, unless both are kept; errors of
/// the commit.
pub fn resolve_conflict(drive: &Drive, actor: &Actor, path: &DrivePath, keep: Keep) -> Result<ConflictPaths> {
    let node = drive.resolve(path)?.id;
    let mut all = recorded(drive.catalog())?.into_iter();
    let is_theirs = |conflict: &Conflict| conflict.old.is_none() && conflict.theirs == node;
    let mut own = all.by_ref().filter(|conflict| conflict.ours == node || is_theirs(conflict));
    let conflict =
        own.next().ok_or_else(|| Error::not_found(format!("no conflict is recorded for {path}")))?;
    if own.next().is_some() {
        return Err(Error::invalid(format!("{path} has several conflict copies: name one of them")));
    }
    let gone = || Error::not_found(format!("the other file in the conflict of {path} no longer exists"));
    let paths = ConflictPaths::find(drive, conflict).ok_or_else(gone)?;
    let (expect, ops) = settled(drive, &paths, keep)?;
    drive.commit(actor, expect, ops, Durability::Power)?;
    Ok(paths)
}

/// Returns the commit that resolves a conflict. The side that is dropped stays in the history, as a version
/// or as a deleted file, and `larder restore` brings it back.
fn settled(drive: &Drive, paths: &ConflictPaths, keep: Keep) -> Result<(Vec<Expect>, Vec<Op>)> {
    let conflict = &paths.conflict;
    let forgotten = conflict.forgotten();
    if keep == Keep::Both {
        return Ok((Vec::new(), vec![forgotten]));
    }
    let catalog = drive.catalog();
    let ours = catalog.node(conflict.ours)?;
    let theirs = catalog.node(conflict.theirs)?;
    let (NodeContent::File(head), Some(was)) = (&ours.content, theirs.head().cloned()) else {
        let what = format!("{} and {} are not both files", paths.theirs, paths.ours);
        return Err(Error::new(ErrorKind::Unsupported, format!("{what}: move or remove one, or keep both")));
    };
    let (Some(name), [above @ .., _]) = (paths.ours.names().last().cloned(), paths.ours.names()) else {
        return Err(Error::invalid("the top folder cannot be in conflict"));
    };
    let parent = drive.resolve(&DrivePath::from(above.to_vec()))?.id;
    let expect = vec![
        Expect::Name(parent, name.clone(), Some(ours.id)),
        Expect::Content(ours.id, head.clone()),
        Expect::Content(theirs.id, was.clone()),
    ];
    let mut ops = vec![forgotten];
    if keep == Keep::Local {
        let head = head.clone();
        let mtime = ours.mtime;
        ops.push(Op::SetContent { node: theirs.id, head, mtime, interim: None, base: Some(was) });
    }
    ops.push(Op::Unlink { parent, name, what: Unlink::File });
    Ok((expect, ops))
}
