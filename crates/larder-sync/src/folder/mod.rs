//! Two-way sync between an ordinary local folder and a folder in a project on the server.
//!
//! - `run` compares both folders with the last common state, lets [`larder_policy::folder_sync`]
//!   plan the actions, and repeats until none are left. `preview` is a dry run. `pair` verifies
//!   that the two folders are the same ones as last time, using the local folder's `marker`.
//!   `location` follows the server's folder when it is moved.
//! - `scan` finds local changes, `remote` finds server changes, and `filter` applies exclude
//!   patterns. `own_files` lists what never leaves the machine, and `displaced` finds reused paths.
//!   `collisions` keeps different folders with the same path apart. `selection` applies the
//!   device's rules, and `ignore_files` tracks the ignore files.
//! - `missing` and `returned` decide whether an item that reappears keeps its share links, and
//!   `unsent` finds the changes that a new link would miss, and `unsynced` the ignored items that it
//!   would show.
//! - `round` holds the state of one comparison. `steps`, `send` and `receive` execute the plan, and
//!   `summary` collects statistics. `background` transfers large files between rounds.
//!   `transfers` lists the planned copies and applies pauses, and `uplink` sends chunks.
//! - `in_use` adapts the plan to open files and databases, which `databases` transfers as units.
//! - `writer` modifies the server's folder, `root` and `entry` modify the local folder, and
//!   `content` reads files. `times` syncs folder mtimes, and `trash` removes old trashed files.
//! - `journal` stores the last common state, and `conflicts` records files changed on both sides.
//!   `shared_conflicts` exchanges those records with other devices.
//!   `names` handles name collisions on case-insensitive or normalizing file systems.
//! - `scanner` reads local folders for `scan` and `tree`, and schedules the scans.
//! - `tree` lists published folders, and `upload` copies files to the server once, for
//!   `larder copy`. `originals` verifies and deletes the local files of a move,
//!   `upload_filter` applies the ignore files to a copy, and `upload_record` recognizes a repeat.
//!
//! See `docs/design/folder-sync.md` and `docs/decisions/0290-folder-sync-runs-in-rounds.md`.

mod background;
mod collisions;
mod conflicts;
mod content;
mod databases;
mod displaced;
mod entry;
pub(crate) mod filter;
pub(crate) mod ignore_files;
mod in_use;
mod journal;
mod location;
mod marker;
mod missing;
mod moved_out;
mod names;
mod originals;
mod own_files;
mod pair;
mod preview;
mod published;
mod receive;
mod remote;
mod returned;
mod root;
mod round;
mod run;
mod scan;
pub(crate) mod scanner;
pub(crate) mod selection;
mod send;
mod shared_conflicts;
mod steps;
mod summary;
mod times;
mod transfers;
mod trash;
pub(crate) mod tree;
mod unsent;
mod unsynced;
mod uplink;
mod upload;
mod upload_filter;
mod upload_record;
mod writer;

pub use conflicts::{
    FolderConflict, FolderConflictKind, conflict_records, folder_conflict_at, folder_conflicts,
};
pub use ignore_files::IGNORE_MEMORY_DIR;
pub use journal::{JournalOwner, has_journal, is_syncing};
pub use location::{LOCATION_FILE, PairLocation};
pub use own_files::OwnFiles;
pub use pair::{FolderDeps, FolderSettings};
pub use preview::Preview;
pub use remote::list_tree;
pub use root::{MARKER_DIR, MARKER_FILE, TRASH, is_sync_state};
pub use run::FolderSync;
pub use scanner::{ScanIntervals, ScanSchedule, Wakeup};
pub use summary::SyncSummary;
pub use times::TIMES_DELAY;
pub use unsent::{MovedItems, UnsentAt, find_unsent};
pub use unsynced::find_unsynced;
pub use upload::{Upload, UploadDeps, UploadEvent};
