//! The WebDAV method handlers, one per module, and the code they share for locks, properties and
//! checksums.
//!
//! Handlers leave URL resolution to [`path`](crate::path), and file system semantics to the drive.

pub(crate) mod checksum;
pub(crate) mod copy_move;
pub(crate) mod delete;
pub(crate) mod display_name;
pub(crate) mod folder_page;
pub(crate) mod get;
pub(crate) mod lock_xml;
pub(crate) mod locking;
pub(crate) mod mkcol;
pub(crate) mod mtime;
pub(crate) mod multistatus;
pub(crate) mod nextcloud;
pub(crate) mod options;
pub(crate) mod propfind;
pub(crate) mod proppatch;
pub(crate) mod props;
pub(crate) mod put;
pub(crate) mod report;
pub(crate) mod responses;
pub(crate) mod update_range;
