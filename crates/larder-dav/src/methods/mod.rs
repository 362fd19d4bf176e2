//! The methods, one file for each, and what several of them share: locks, properties and checksums.
//!
//! A method does not search for its target, which [`path`](crate::path) has found, and leaves the rules of
//! files and folders to the drive.

pub(crate) mod checksum;
pub(crate) mod copy_move;
pub(crate) mod delete;
pub(crate) mod display_name;
pub(crate) mod get;
pub(crate) mod listing;
pub(crate) mod lock_xml;
pub(crate) mod locking;
pub(crate) mod mkcol;
pub(crate) mod mtime;
pub(crate) mod multistatus;
pub(crate) mod nextcloud;
pub(crate) mod options;
pub(crate) mod partial;
pub(crate) mod propfind;
pub(crate) mod proppatch;
pub(crate) mod props;
pub(crate) mod put;
pub(crate) mod report;
pub(crate) mod responses;
