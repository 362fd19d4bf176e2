//! Makes several deletions and renames in one commit: all of them, or none.

use super::change::{Change, MadeChange};
use super::planned_change::PlannedChange;
use larder_core::{Error, Result, stop};
use larder_drive::{Actor, Drive};
use larder_store::Durability;

/// Makes `changes` in one commit, and returns what each has done.
///
/// # Errors
/// The first reason to refuse one of them; `Invalid` if a path is in another one; `Conflict` if others change
/// the same files meanwhile.
pub(super) fn make(drive: &Drive, actor: &Actor, changes: &[Change<'_>]) -> Result<Vec<MadeChange>> {
    let planned =
        changes.iter().map(|change| stop::step().and_then(|()| change.plan())).collect::<Result<Vec<_>>>()?;
    check_apart(&planned)?;
    let expect = planned.iter().flat_map(|one| one.expect.clone()).collect();
    let ops = planned.iter().flat_map(|one| one.ops.clone()).collect();
    drive.commit(actor, expect, ops, Durability::Process)?;
    changes.iter().zip(&planned).map(|(change, planned)| change.outcome(planned)).collect()
}

/// Checks that no change depends on another one: all were planned with the paths before the first.
fn check_apart(planned: &[PlannedChange]) -> Result<()> {
    let mut paths = Vec::new();
    for PlannedChange { path, to, .. } in planned {
        paths.push(path);
        paths.extend(to.iter().filter(|to| *to != path));
    }
    paths.sort_unstable();
    match paths.windows(2).find(|pair| pair[0].contains(pair[1])) {
        Some(pair) => Err(Error::invalid(format!("atomic: two changes are about {}", pair[0]))
            .advise("send them one after the other")),
        None => Ok(()),
    }
}
