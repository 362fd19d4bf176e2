//! Uploads and downloads files and folders without a mirror. Both directions resume after a lost
//! connection or a restart of the application.
//!
//! `folder` finds what to download and fetches small files in batches, `download` transfers a
//! single file, and `target` manages the local destination. `upload` retries the uploads of
//! [`larder_sync::folder::Upload`].

mod deps;
mod download;
mod folder;
mod target;
mod upload;

pub use deps::TransferDeps;
pub(crate) use deps::pause;
pub use download::{DownloadOptions, DownloadedFile, RemoteFile};
pub use folder::{OnDownloaded, download};
pub use upload::upload;
