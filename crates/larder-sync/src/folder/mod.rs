//! Folder sync: keeps an ordinary folder of this device and a folder of a server's project equal.
//!
//! - `run` compares both with the last common state, lets [`larder_policy::folder_sync`] decide, and repeats
//!   that until nothing is left. `preview` only shows it. `pair` makes sure that they are still the same two
//!   folders.
//! - `scan` compares the local folder, `remote` that of the server, and `filter` says what is left out.
//! - `round` is one comparison. `steps`, `send` and `receive` carry out what was decided, and `summary`
//!   counts it. `writer` changes the server's folder, `root` and `entry` the local one, and `content` reads
//!   files. `times` keeps the times of folders equal, and `trash` removes old copies.
//! - `journal` has the last common state, and `conflicts` what both sides had changed. `names` is for disks
//!   that take two names for the same one.
//! - `tree` lists published folders.
//!
//! See `docs/design/folder-sync.md` and `docs/decisions/0290-folder-sync-repeats-a-comparison.md`.

mod conflicts;
mod content;
mod entry;
mod filter;
mod journal;
mod names;
mod pair;
mod preview;
mod receive;
mod remote;
mod root;
mod round;
mod run;
mod scan;
mod send;
mod steps;
mod summary;
mod times;
mod trash;
pub(crate) mod tree;
mod writer;

pub use conflicts::{FolderConflict, folder_conflicts};
pub use journal::is_synchronising;
pub use pair::{FolderParts, FolderSettings};
pub use root::TRASH;
pub use run::FolderSync;
pub use summary::Summary;
pub use times::TIMES_DELAY;
