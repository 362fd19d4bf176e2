//! Hands files from person to person, through a room at a server. Source: `docs/design/rooms.md`.
//!
//! The server relays, and is not trusted: nothing that it says about content counts without a signature.
//!
//! - `code` has the codes that people pass on, and the keys and signatures that come from them.
//! - `participant` stays in a room, whatever happens to the connection.
//! - `sender` offers what `outgoing` reads. `receiver` accepts what `incoming` stores. `layout` says where
//!   each file is in the content.

mod code;
mod incoming;
mod layout;
mod outgoing;
mod participant;
mod receiver;
mod sender;

pub use code::RoomCode;
pub use outgoing::SentFiles;
pub use participant::{RoomEvent, RoomSettings};
pub use receiver::receive;
pub use sender::{SendOptions, send};
