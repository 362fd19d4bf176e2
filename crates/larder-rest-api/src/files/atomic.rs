//! Applies several deletions and renames atomically, in one commit.

use super::change::{AppliedChange, Change};
use super::planned_change::{PlannedChange, commit_all};
use larder_core::{Error, Result, stop};
use larder_drive::{Actor, Drive};

/// Applies `changes` in one commit, and returns the result of each.
///
/// # Errors
/// The error of the first change that is rejected. `Invalid` if one change's path is inside
/// another's, and `Conflict` if the same files are changed concurrently.
pub(super) fn apply(
    drive: &Drive,
    actor: &Actor,
    changes: &[Change<'_>],
) -> Result<Vec<AppliedChange>> {
    let mut planned = Vec::with_capacity(changes.len());
    for change in changes {
        stop::step()?;
        planned.push(change.plan()?);
    }
    check_disjoint(&planned)?;

    commit_all(drive, actor, &planned)?;
    changes
        .iter()
        .zip(&planned)
        .map(|(change, planned)| change.outcome(planned))
        .collect()
}

/// Checks that the changes are independent, because they were all planned against the tree as it
/// was before any of them.
fn check_disjoint(planned: &[PlannedChange]) -> Result<()> {
    let mut paths = Vec::new();
    for PlannedChange { path, to, .. } in planned {
        paths.push(path);
        if let Some(to) = to
            && to != path
        {
            paths.push(to);
        }
    }

    // A folder sorts directly before its contents, so comparing neighbors is enough.
    paths.sort_unstable();
    match paths.windows(2).find(|pair| pair[0].contains(pair[1])) {
        Some(pair) => Err(
            Error::invalid(format!("atomic: two changes affect {}", pair[0]))
                .with_hint("send them one after the other"),
        ),
        None => Ok(()),
    }
}
