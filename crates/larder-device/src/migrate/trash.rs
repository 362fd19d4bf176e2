//! Keeps the entries of this machine's trash folders, which commit 6d78432d had in each project, in
//! the desktop's trash.
//!
//! The server turns the entries into deletions. The device only adds its records of them, and the
//! trash shows an entry as soon as the deletion has arrived.

use larder_core::{Name, Node, NodeId, Result, existing};
use larder_drive::Drive;
use larder_drive::desktop_trash::{self, Trash, TrashItem, old_folders};
use larder_store::catalog::{MAX_RECORD_OPS, PAGE_SIZE, RawTable, entries};
use larder_store::{Catalog, Commit, DirEntry, Durability};
use std::collections::HashSet;

/// Records the entries in the mirror `drive` that have no record yet. `local` is the mirror's
/// catalog as it is stored, and `device` holds the device's settings. Call this before the mirror
/// follows its server, because the entries are gone afterward.
pub(crate) fn record_entries(
    drive: &Drive,
    local: &dyn Catalog,
    device: &dyn Catalog,
) -> Result<()> {
    let Some(number) = device.record(RawTable::Settings, old_folders::MACHINE_NUMBER)? else {
        return Ok(());
    };

    let prefix = Name::new(".Trash-")?;
    for DirEntry { name, node } in local.list(NodeId::ROOT, Some(&prefix), PAGE_SIZE)? {
        if old_folders::is_numbered(&name)
            && let Some(uid) = old_folders::local_user(&name, Some(&number))
            && let Some(files) = existing(local.lookup(node.id, &Name::new("files")?))?
        {
            let recorded = desktop_trash::all_items(local).map(|item| Ok(item?.node.id));
            let recorded: HashSet<NodeId> = recorded.collect::<Result<_>>()?;
            for entry in entries(local, files.id) {
                let node = entry?.node;
                if !recorded.contains(&node.id) {
                    record_entry(drive, uid, node)?;
                }
            }
        }
    }
    Ok(())
}

fn record_entry(drive: &Drive, uid: u32, node: Node) -> Result<()> {
    let Some(location) = old_folders::original_location(drive, node.id)? else {
        return Ok(());
    };
    let items = Trash::of(drive).items(uid, node.ctime, location, node)?;

    // The entry is the first item. It goes last, so that an interrupted one is recorded again.
    for batch in items.rchunks(MAX_RECORD_OPS) {
        let ops = batch.iter().map(TrashItem::put_op).collect();
        let commit = Commit::new(drive.now(), ops, Durability::Process);
        drive.catalog().commit(commit)?;
    }
    Ok(())
}
