//! The ids and entity tags for clients of Nextcloud and ownCloud. The ids are unique in all projects, and the
//! tags change with everything that these clients synchronise.
//!
//! The tag of a file covers its id, its content and its modification time. It does not cover the version of
//! the node, which also changes when the file is renamed: clients would then download it again. The tag
//! of a folder changes with anything below it. Source: nextcloud/desktop, `discovery.cpp`.

use crate::conditions;
use crate::{DavService, DavSettings, Service};
use http::header::{self, HeaderMap, HeaderValue};
use larder_core::{Node, NodeId, Result, Role, hex};
use larder_drive::{Drive, Published};
use sha2::{Digest, Sha256};
use std::sync::Arc;

/// The highest id: some clients store ids as signed numbers.
const FILE_ID_MAX: u64 = i64::MAX as u64;
/// The end of the ids of files. It begins with letters, which separate it from the number.
const INSTANCE: &str = "oclarder";
/// Bytes of the hash that is the entity tag of the list of projects.
const LIST_TAG_BYTES: usize = 16;

/// The extensions of WebDAV that clients expect.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Dialect {
    /// No extensions.
    #[default]
    Plain,
    /// The extensions with which clients of Nextcloud and ownCloud synchronise folders.
    Nextcloud {
        /// Text that is another one after the server was restored from a backup. Clients then keep files that
        /// the server does not have any more, instead of deleting them.
        fingerprint: String,
        /// Set if a request is about the history, and not about files.
        history: Option<HistoryPlace>,
    },
}

/// An item in the history of all projects, as a client of Nextcloud names it. It knows files by their ids:
/// [`DavProject::first_id`](crate::DavProject::first_id).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HistoryPlace {
    /// All deleted files and folders.
    Trash,
    /// The deleted file or folder with this id, or one in a deleted folder.
    Deleted(u64),
    /// The earlier versions of the file with this id.
    Versions(u64),
    /// The version of that file whose content changed in this second, in Unix time.
    Version(u64, i64),
    /// The present content of that file.
    Present(u64),
}

impl HistoryPlace {
    /// Returns the id of the file, unless all are meant.
    pub fn file_id(self) -> Option<u64> {
        match self {
            Self::Trash => None,
            Self::Deleted(id) | Self::Versions(id) | Self::Version(id, _) | Self::Present(id) => Some(id),
        }
    }
}

/// Returns the node that clients of Nextcloud know by `file_id`, if it is in the project with `first_id`.
pub fn node_of(file_id: u64, first_id: u64) -> NodeId {
    NodeId(file_id.wrapping_sub(first_id) & FILE_ID_MAX)
}

/// Returns the id by which they know a node of that project.
pub fn file_id_of(node: NodeId, first_id: u64) -> u64 {
    first_id.wrapping_add(node.0) & FILE_ID_MAX
}

impl DavService {
    /// Returns the same service for clients of Nextcloud, below another prefix.
    pub fn for_nextcloud(&self, prefix: String, fingerprint: &str) -> Self {
        let dialect = Dialect::Nextcloud { fingerprint: fingerprint.to_owned(), history: self.0.history() };
        self.with_settings(DavSettings { prefix, dialect, ..DavSettings::clone(&self.0.settings) })
    }

    /// Returns the same service for requests of such a client about `place`. They concern all of its
    /// projects, or the first one if the place names a file.
    pub fn for_history(&self, place: HistoryPlace) -> Self {
        let dialect = Dialect::Nextcloud { fingerprint: String::new(), history: Some(place) };
        self.with_settings(DavSettings { dialect, ..DavSettings::clone(&self.0.settings) })
    }

    /// Returns the same service for a client that sees `base` before the URL paths of this server.
    pub fn behind(self, base: &str) -> Self {
        if base.is_empty() {
            return self;
        }
        self.with_settings(DavSettings { base: base.to_owned(), ..DavSettings::clone(&self.0.settings) })
    }

    fn with_settings(&self, settings: DavSettings) -> Self {
        let Service { drive, project, drives, root, gate, .. } = &*self.0;
        Self(Arc::new(Service {
            drive: drive.clone(),
            project: *project,
            drives: drives.clone(),
            root: *root,
            settings: Arc::new(settings),
            gate: gate.clone(),
        }))
    }
}

impl Service {
    /// Returns the fingerprint if the service is for clients of Nextcloud.
    pub(crate) fn fingerprint(&self) -> Option<&str> {
        match &self.settings.dialect {
            Dialect::Plain => None,
            Dialect::Nextcloud { fingerprint, .. } => Some(fingerprint),
        }
    }

    /// Returns the item of the history that a request is about, if any.
    pub(crate) fn history(&self) -> Option<HistoryPlace> {
        match self.settings.dialect {
            Dialect::Plain => None,
            Dialect::Nextcloud { history, .. } => history,
        }
    }

    /// Returns true if the service is for clients of Nextcloud.
    pub(crate) fn is_nextcloud(&self) -> bool {
        self.settings.dialect != Dialect::Plain
    }

    /// Returns the entity tag of a file with its quotes, or `None` for a folder.
    pub(crate) fn etag(&self, node: &Node) -> Option<String> {
        if !self.is_nextcloud() {
            return conditions::etag(node);
        }
        let head = node.head()?;
        Some(format!("\"{:x}-{}-{:x}\"", node.id.0, head.etag(), node.mtime.0))
    }

    /// Returns the entity tag of a folder for a user who may change it, or may only read it. Clients learn of
    /// changed permissions, and of changed rules for visible files, only if the tag is new.
    pub(crate) fn folder_tag(&self, folder: NodeId, may_write: bool) -> Result<String> {
        let stamps = self.drive.stamps(&[folder])?;
        let permission = if may_write { "w" } else { "r" };
        let rules = rules_version(&self.drive);
        Ok(format!("\"{:x}{permission}{rules:x}\"", stamps.first().copied().unwrap_or_default()))
    }

    /// Returns the entity tag of the list of projects.
    pub(crate) fn list_tag(&self) -> Result<String> {
        let mut hash = Sha256::new();
        for (project, drive) in self.settings.projects.iter().zip(self.drives.iter()) {
            let name = project.name.as_bytes();
            hash.update((name.len() as u64).to_be_bytes());
            hash.update(name);
            hash.update(project.first_id.to_be_bytes());
            hash.update([u8::from(project.role != Role::Viewer)]);
            hash.update(rules_version(drive).to_be_bytes());
            let stamps = drive.stamps(&[NodeId::ROOT])?;
            stamps.iter().for_each(|stamp| hash.update(stamp.to_be_bytes()));
        }
        Ok(format!("\"{}\"", hex::digits(&hash.finalize()[..LIST_TAG_BYTES])))
    }

    /// Returns the number of a node of this project, which no node of another project has.
    pub(crate) fn file_id(&self, node: NodeId) -> u64 {
        file_id_of(node, self.first_id())
    }

    /// Returns the node of this project that has this number.
    pub(crate) fn node_of(&self, file_id: u64) -> NodeId {
        node_of(file_id, self.first_id())
    }

    fn first_id(&self) -> u64 {
        self.settings.projects.get(self.project).map_or(0, |project| project.first_id)
    }

    /// Adds the headers that identify a file or folder, for clients of Nextcloud.
    pub(crate) fn identify(&self, headers: &mut HeaderMap, node: NodeId) {
        if self.is_nextcloud() {
            headers.insert("oc-fileid", value(&instance_id(self.file_id(node))));
        }
    }

    /// Adds the headers that identify a version of a file: its `tag`, and others that clients expect.
    pub(crate) fn identify_version(&self, headers: &mut HeaderMap, file: NodeId, tag: &str) {
        self.identify(headers, file);
        if self.is_nextcloud() {
            headers.insert("oc-etag", value(tag));
        }
        headers.insert(header::ETAG, value(tag));
    }

    /// Does the same for a file that a client has just stored.
    pub(crate) fn identify_stored(&self, headers: &mut HeaderMap, stored: &Published) {
        let own = || {
            let node = self.drive.node(stored.id).ok().filter(|node| node.head() == Some(&stored.head))?;
            self.etag(&node)
        };
        // If another client has replaced the content since, no file has this tag, and the client downloads
        // the new content.
        let tag = if self.is_nextcloud() { own() } else { None };
        let tag = tag.unwrap_or_else(|| conditions::tag(&stored.head));
        self.identify_version(headers, stored.id, &tag);
    }
}

/// Returns the version of the rules that hide files of a drive; 0 if it shows all files.
fn rules_version(drive: &Drive) -> u64 {
    drive.placements().map_or(0, |placements| placements.current().ruled.version)
}

/// Returns the id that clients of Nextcloud use as text: the number with at least eight digits, and the name
/// of the installation.
pub(crate) fn instance_id(file_id: u64) -> String {
    format!("{file_id:08}{INSTANCE}")
}

fn value(text: &str) -> HeaderValue {
    HeaderValue::try_from(text).expect("ids and entity tags are visible ASCII")
}
