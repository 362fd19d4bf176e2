//! Recognizes the trash folders of desktops. Moving a file there deletes it, so that it appears in
//! the drive's deleted files and is no longer shared. When in doubt, the file is really moved,
//! which loses nothing. The history then lists it as deleted, and [`hide_in`] hides it from share
//! links.
//!
//! See the FreeDesktop.org Trash specification, and `docs/decisions/0706-desktop-trash-deletes.md`.

use crate::names::{is_trash_name, is_uid};
use crate::{Actor, Drive, Frontend, Placements};
use larder_core::{Location, Name, Node, Result, existing};
use larder_device_proto::RulesRecord;
use larder_store::catalog::Unlink;
use larder_store::{Catalog, Op};
use std::sync::{Arc, LazyLock};

/// Maximum number of nodes that one move examines. A larger folder is really moved.
const MAX_CHECKED_NODES: usize = 10_000;

/// The suffix of the file in which a desktop records where a trashed file came from.
pub(crate) const INFO_SUFFIX: &[u8] = b".trashinfo";

/// Returns a view of `drive` without any trash folder, for a single request.
pub fn hide_in(drive: &Drive) -> Arc<Drive> {
    static RULES: LazyLock<Arc<Placements>> = LazyLock::new(|| {
        // The brackets make these patterns wildcards, which match at any depth.
        let text = "exclude .Tras[h]\nexclude .Trashe[s]\nexclude .Trash-[0-9]*\n".to_owned();
        Arc::new(Placements::fixed(RulesRecord {
            text,
            ..RulesRecord::default()
        }))
    });
    drive.filtered_for_request(RULES.clone())
}

/// Returns true if a move puts a node into a trash, and deleting the node instead is safe.
/// `may_empty` returns whether the actor may remove the entries of a folder. On a device, this may
/// wait for the server.
pub fn should_delete(
    drive: &Drive,
    actor: &Actor,
    from: &Location,
    to: &Location,
    may_empty: impl Fn(&Node) -> bool,
) -> bool {
    is_move_to_trash(drive, actor, from, to).unwrap_or(false)
        && is_safe_to_delete(drive, actor, from, may_empty).unwrap_or(false)
}

/// Returns true for a move from outside any trash to a new name in `.Trash-UID/files`,
/// `.Trash/UID/files` or `.Trashes/UID`.
fn is_move_to_trash(drive: &Drive, actor: &Actor, from: &Location, to: &Location) -> Result<bool> {
    let catalog = drive.catalog();

    // Rule out most renames without reading a path.
    if from.0 == to.0 {
        return Ok(false);
    }
    let folder_name = catalog.node(to.0)?.name;
    if !folder_name.is_some_and(|name| name.as_bytes() == b"files" || is_uid(name.as_bytes())) {
        return Ok(false);
    }

    let path = drive.path_of(to.0)?;
    let names: Vec<&[u8]> = path.names().iter().map(Name::as_bytes).collect();
    // Linux desktops write an info file before they move a file to the trash. macOS does not.
    let (volume, uid, is_linux_trash) = match names.as_slice() {
        [volume @ .., b".Trash", uid, b"files"] => (volume, *uid, true),
        [volume @ .., trash, b"files"] => {
            let uid = trash.strip_prefix(b".Trash-").unwrap_or_default();
            (volume, uid, true)
        }
        [volume @ .., b".Trashes", uid] => (volume, *uid, false),
        _ => return Ok(false),
    };

    // In a mount, only the caller's own Linux trash in the root folder counts. Elsewhere any trash
    // counts, because a WebDAV client can mount any folder, and its uid is unknown.
    let is_own_trash = actor.frontend != Frontend::Mount
        || (is_linux_trash && volume.is_empty() && uid == actor.uid.to_string().as_bytes());
    if !is_uid(uid) || !is_own_trash {
        return Ok(false);
    }
    let is_name_taken = existing(catalog.lookup(to.0, &to.1))?.is_some();
    if is_name_taken {
        return Ok(false);
    }

    let source = drive.path_of(from.0)?;
    let is_in_trash = source
        .names()
        .iter()
        .any(|name| is_trash_name(name.as_bytes()));
    if is_in_trash {
        return Ok(false);
    }

    if !is_linux_trash {
        return Ok(true);
    }
    let info = info_location(catalog, to)?;
    Ok(info.is_some_and(|(folder, name)| catalog.lookup(folder, &name).is_ok()))
}

/// Returns true if the actor may delete everything at and below `from`, and the server could
/// restore it.
fn is_safe_to_delete(
    drive: &Drive,
    actor: &Actor,
    from: &Location,
    may_empty: impl Fn(&Node) -> bool,
) -> Result<bool> {
    // Only a device has an outbox.
    let outbox = drive.catalog().outbox();
    let keeps_history = match outbox {
        Some(outbox) => outbox.server_keeps_history()?,
        None => drive.retention().history_ns() > 0,
    };
    if !keeps_history {
        return Ok(false);
    }

    let mut pending = vec![drive.catalog().lookup(from.0, &from.1)?];
    let mut count = 1;
    while let Some(node) = pending.pop() {
        let is_unsent = match outbox {
            Some(outbox) => outbox.is_queued(node.id)?,
            None => false,
        };
        if is_unsent || node.draft || drive.unsaved().contains(node.id) {
            return Ok(false);
        }
        if node.is_folder() {
            for entry in drive.tree().entries(node.id) {
                count += 1;
                if count > MAX_CHECKED_NODES || !may_empty(&node) {
                    return Ok(false);
                }
                pending.push(entry?.node);
            }
        }
    }

    // Check as another frontend would, to find files that are still being written through this
    // mount.
    let other = Actor {
        frontend: Frontend::Api,
        ..actor.clone()
    };
    let unlink = Op::Unlink {
        parent: from.0,
        name: from.1.clone(),
        mode: Unlink::Tree,
    };
    Ok(drive.commits().check_locks(&other, &[unlink]).is_ok())
}

/// Returns where a Linux desktop keeps its record of the file `trashed`, if the trash has such
/// records.
pub(crate) fn info_location(catalog: &dyn Catalog, trashed: &Location) -> Result<Option<Location>> {
    let trash = catalog.node(trashed.0)?.parent;
    let folder = existing(catalog.lookup(trash, &Name::new("info")?))?;
    let name = Name::new([trashed.1.as_bytes(), INFO_SUFFIX].concat());
    match (folder, name) {
        (Some(folder), Ok(name)) if folder.is_folder() => Ok(Some((folder.id, name))),
        _ => Ok(None),
    }
}
