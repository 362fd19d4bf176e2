//! Keeps a save from moving another client's edit to a backup name.
//!
//! Many editors save by renaming `file` to `file~` and writing a new `file`. A rename succeeds
//! whatever the content, so a concurrent edit would end up under a name that the next save
//! overwrites. In a save, the rename therefore expects the content that the editor has seen.
//!
//! For example, the phone edits `notes` while Emacs saves it on the laptop. The server rejects the
//! rename, the phone's edit keeps the name, and the laptop's new file becomes a conflict copy.

use super::MirrorStore;
use larder_core::{Location, ManifestRoot, NodeId, OutboxEntry, OutboxStep, Result, existing};
use larder_store::catalog::is_backup_name;

/// Lets each rename in `request` that moves a file aside for a save expect that file's content.
pub(crate) fn expect_saved_contents(
    store: &MirrorStore,
    request: &mut [OutboxEntry],
) -> Result<()> {
    for index in 0..request.len() {
        let Some(OutboxStep::Rename { node, from, to, .. }) = request[index].steps.first() else {
            continue;
        };
        let is_plain = request[index].steps[1..].iter().all(is_expectation);
        if !is_plain || from.0 != to.0 || !is_backup_name(&to.1, &from.1) {
            continue;
        }

        let later = &request[index + 1..];
        let content = match steps_on(*node, later).find(|step| !sets_attributes(step)) {
            Some(step) => removed_content(step, *node),
            None => kept_content(store, *node, from, steps_on(*node, request).count())?,
        };
        if content.is_some() {
            let at = from.clone();
            let file = Some((*node, content));
            request[index].steps.push(OutboxStep::Expect { at, file });
        }
    }
    Ok(())
}

/// Returns the content that `step` expects of `backup`, if the step deletes or replaces it.
fn removed_content(step: &OutboxStep, backup: NodeId) -> Option<ManifestRoot> {
    match step {
        OutboxStep::Unlink { was, .. } => was.clone(),
        OutboxStep::Rename {
            over: Some((node, was)),
            ..
        } if *node == backup => was.clone(),
        _ => None,
    }
}

/// Returns the content of a backup that the editor keeps, provided that a new file has taken its
/// `original` name. `sent_steps` counts the backup's steps in this request.
fn kept_content(
    store: &MirrorStore,
    backup: NodeId,
    (folder, original): &Location,
    sent_steps: usize,
) -> Result<Option<ManifestRoot>> {
    let catalog = store.catalog();
    let Some(file) = existing(catalog.node(backup))? else {
        return Ok(None);
    };
    let successor = existing(catalog.lookup_local(*folder, original))?;
    let is_saved = successor.is_some_and(|successor| successor.id != backup);

    // This is counted after the node was read, because a later step may have changed the content.
    let has_later_steps = store.pending_step_count(backup)? as usize > sent_steps;
    if !is_saved || has_later_steps {
        return Ok(None);
    }
    Ok(file.manifest_root().cloned())
}

fn steps_on(node: NodeId, entries: &[OutboxEntry]) -> impl Iterator<Item = &OutboxStep> {
    let steps = entries.iter().flat_map(|entry| &entry.steps);
    steps.filter(move |step| !is_expectation(step) && step.touched().nodes.contains(&node))
}

fn is_expectation(step: &OutboxStep) -> bool {
    matches!(step, OutboxStep::Expect { .. })
}

fn sets_attributes(step: &OutboxStep) -> bool {
    matches!(step, OutboxStep::Attrs { .. } | OutboxStep::Xattr { .. })
}
