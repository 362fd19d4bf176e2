//! Uploads and downloads files and folders without a mirror. Both directions resume after a lost
//! connection or a restart of the application.
//!
//! Content moves through the sender and the receiver of folder sync, and this module adds retries.
//! `folder` finds what to download, `download` lets the server track a file, and `target` manages
//! the local destination. `upload` runs a [`larder_sync::folder::Upload`].

mod deps;
mod download;
mod folder;
mod target;
mod upload;

pub use deps::TransferDeps;
pub(crate) use deps::{listed_path, pause};
pub use download::{DownloadOptions, DownloadedFile, RemoteFile};
pub use folder::{OnDownloaded, download};
pub use upload::upload;
