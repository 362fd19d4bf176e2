//! Finds the local changes in synced, published and shown folders.
//!
//! - `schedule` decides when to scan which folders, and notices when the disk is replaced.
//! - `walk` compares a folder with its *baseline*, the items that were recorded for it. It alone
//!   decides that an item is gone.
//! - `identity` matches items by inode, and tells a rename from a save.
//! - `absences` tells a save from a deletion that could not be sent before the name was reused.
//!
//! Folder sync turns the findings into rows, and publishing turns them into commits. Baselines are
//! passed in one folder at a time, because the records of a shown disk may not fit into memory.

mod absences;
mod identity;
mod schedule;
mod walk;

pub(crate) use absences::Absences;
pub(super) use identity::is_rename;
pub(crate) use identity::{Arrivals, FolderId, Presence, parked_name};
pub use schedule::{ScanIntervals, ScanSchedule, Wakeup};
pub(super) use walk::Finding;
pub(crate) use walk::{Descend, Scanner};
