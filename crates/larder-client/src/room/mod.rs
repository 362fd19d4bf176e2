//! Sends files from one person to another through a room on a server. See `docs/design/rooms.md`.
//!
//! The server only relays and is not trusted, so any claim about the content must carry a valid
//! signature.
//!
//! - `code` implements room codes, and the keys and signatures derived from them.
//! - `participant` keeps a client in a room across connection failures.
//! - `sender` offers files, which `outgoing` reads.
//! - `receiver` accepts offers, which `incoming` stores.
//! - `layout` maps content offsets to files.

mod code;
mod incoming;
mod layout;
mod listed_files;
mod outgoing;
mod participant;
mod receiver;
mod sender;

pub use code::RoomCode;
pub use outgoing::OutgoingFiles;
pub use participant::{RoomEvent, RoomSettings};
pub use receiver::{Consent, ReceiveOptions, receive};
pub use sender::{SendOptions, send};
