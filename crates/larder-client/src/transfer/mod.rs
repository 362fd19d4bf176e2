//! Sends files to a server and receives them, without a mirror. Both go on after a lost connection, and after
//! the end of the program. `target` is the place of a file that arrives.

mod download;
mod parts;
mod target;
mod upload;

pub use download::{DownloadOptions, DownloadedFile, RemoteFile, download};
pub use parts::TransferParts;
pub(crate) use parts::pause;
pub(crate) use upload::{CONTENT_DIGEST, content_digest};
pub use upload::{RemoteFolder, upload};
