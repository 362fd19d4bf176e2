//! The external storage that a drive can use: S3-compatible object stores, directories and
//! PostgreSQL.
//!
//! `larder-store` does not use the network. It defines a trait for each service, and this crate
//! implements them:
//!
//! - [`s3::S3`] implements `ObjectStore`, the object store that holds a drive's backup and
//!   offloaded data.
//! - [`directory::Directory`] implements `ObjectStore` on a second disk or a mounted network share.
//! - [`postgres::PrimaryLease`] implements `TailStore`, which holds the WAL tail for high
//!   availability. A server gets a `PrimaryLease` when its [`postgres::Candidate`] becomes the
//!   primary.
//!
//! All APIs block, and the two network clients run their own Tokio runtimes. Start with [`s3`] for
//! backups, or [`postgres`] for leases and failover.
//!
//! # Example
//! ```no_run
//! use bytes::Bytes;
//! use larder_backends::s3::{S3, S3Credentials, S3Url};
//! use larder_store::log::backup::ObjectStore;
//!
//! let url: S3Url = "s3://my-bucket/larder?region=eu-central-1".parse()?;
//! let credentials = S3Credentials {
//!     id: "KEY_ID".into(),
//!     secret: "SECRET".into(),
//!     session_token: None,
//! };
//! let bucket = S3::new(&url, credentials)?;
//!
//! bucket.put("greeting", Bytes::from_static(b"hello"))?;
//! assert_eq!(bucket.get("greeting", None)?, Some(Bytes::from_static(b"hello")));
//! # Ok::<(), larder_core::Error>(())
//! ```

pub mod directory;
pub mod postgres;
pub mod s3;
