//! Uploads and downloads individual files without a mirror. Both directions resume after a lost connection or
//! a restart of the application. `target` manages the local destination of a download.

mod deps;
mod download;
mod target;
mod upload;

pub use deps::TransferDeps;
pub(crate) use deps::pause;
pub use download::{DownloadOptions, DownloadedFile, RemoteFile, download};
pub(crate) use upload::{CONTENT_DIGEST, content_digest};
pub use upload::{RemoteFolder, upload};
