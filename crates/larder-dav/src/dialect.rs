//! File IDs and entity tags for Nextcloud and ownCloud clients. The IDs are unique across projects,
//! and the tags change whenever anything changes that these clients sync.
//!
//! A file's tag covers its ID, content and modification time. It does not cover the node's version,
//! which also changes on a rename and would make clients download the file again. A folder's tag
//! changes when anything below it changes. Source: nextcloud/desktop, `discovery.cpp`.

use crate::conditions;
use crate::{DavLinks, DavMover};
use crate::{DavService, DavSettings, Service};
use http::header::{self, HeaderMap, HeaderValue};
use larder_core::{Node, NodeId, Result, Role, hex};
use larder_drive::{Drive, Published};
use sha2::{Digest, Sha256};
use std::sync::Arc;

/// The maximum file ID, because some clients store IDs as signed integers.
const MAX_FILE_ID: u64 = i64::MAX as u64;
/// The suffix of textual file IDs. It starts with a letter, which separates it from the number.
const INSTANCE_NAME: &str = "oclarder";
/// The number of hash bytes in the entity tag of the project list.
const LIST_TAG_BYTES: usize = 16;

/// The set of WebDAV extensions that a client expects.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Dialect {
    /// No extensions.
    #[default]
    Plain,
    /// The extensions that Nextcloud and ownCloud clients use to sync folders.
    Nextcloud {
        /// A string that changes when the server is restored from a backup. Clients then keep the
        /// files that the server no longer has, instead of deleting them.
        fingerprint: String,
        /// Set if the request targets the history rather than current files.
        history: Option<HistoryTarget>,
    },
}

/// An item in the history of any project, as addressed by a Nextcloud client. These clients
/// identify files by ID; see [`DavProject::id_offset`](crate::DavProject::id_offset).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HistoryTarget {
    /// All deleted files and folders.
    Trash,
    /// The deleted file or folder with this ID, which may be inside a deleted folder.
    Deleted(u64),
    /// The earlier versions of the file with this id.
    Versions(u64),
    /// A version of a file, identified by the file ID and the Unix time in seconds at which the
    /// content changed.
    Version(u64, i64),
    /// The current content of the file with this ID.
    Current(u64),
}

impl HistoryTarget {
    /// Returns the file ID, or `None` for the trash as a whole.
    pub fn file_id(self) -> Option<u64> {
        match self {
            Self::Trash => None,
            Self::Deleted(id) | Self::Versions(id) | Self::Version(id, _) | Self::Current(id) => {
                Some(id)
            }
        }
    }
}

/// Converts a Nextcloud file ID to a node ID, assuming that the file is in the project whose IDs
/// start at `id_offset`.
pub fn node_from_file_id(file_id: u64, id_offset: u64) -> NodeId {
    NodeId(file_id.wrapping_sub(id_offset) & MAX_FILE_ID)
}

/// Converts a node ID to a Nextcloud file ID, for the project whose IDs start at `id_offset`.
pub fn file_id_from_node(node: NodeId, id_offset: u64) -> u64 {
    id_offset.wrapping_add(node.0) & MAX_FILE_ID
}

impl DavService {
    /// Returns a copy of this service that serves Nextcloud clients under `prefix`.
    pub fn for_nextcloud(&self, prefix: String, fingerprint: &str) -> Self {
        let dialect = Dialect::Nextcloud {
            fingerprint: fingerprint.to_owned(),
            history: self.0.history(),
        };
        self.with_settings(DavSettings {
            prefix,
            dialect,
            ..DavSettings::clone(&self.0.settings)
        })
    }

    /// Returns a copy of this service that handles a Nextcloud client's requests for the history
    /// item `target`. Requests cover all of the service's projects, or only the first project if
    /// `target` names a file.
    pub fn for_history(&self, target: HistoryTarget) -> Self {
        let dialect = Dialect::Nextcloud {
            fingerprint: String::new(),
            history: Some(target),
        };
        self.with_settings(DavSettings {
            dialect,
            ..DavSettings::clone(&self.0.settings)
        })
    }

    /// Returns a copy of this service for a client that reaches the server under the path prefix
    /// `base`.
    pub fn with_base_path(self, base: &str) -> Self {
        if base.is_empty() {
            return self;
        }
        self.with_settings(DavSettings {
            base_path: base.to_owned(),
            ..DavSettings::clone(&self.0.settings)
        })
    }

    /// Returns this service with the means to move files between the projects of one request.
    pub fn with_mover(&self, mover: Arc<dyn DavMover>) -> Self {
        self.with_settings(DavSettings {
            mover: Some(mover),
            ..DavSettings::clone(&self.0.settings)
        })
    }

    /// Returns this service with the means to mark shared items for Nextcloud clients.
    pub fn with_links(&self, links: Arc<dyn DavLinks>) -> Self {
        self.with_settings(DavSettings {
            links: Some(links),
            ..DavSettings::clone(&self.0.settings)
        })
    }

    fn with_settings(&self, settings: DavSettings) -> Self {
        let Service {
            drive,
            project,
            drives,
            root,
            pool,
            ..
        } = &*self.0;
        Self(Arc::new(Service {
            drive: drive.clone(),
            project: *project,
            drives: drives.clone(),
            root: *root,
            settings: Arc::new(settings),
            pool: pool.clone(),
        }))
    }
}

impl Service {
    /// Returns the fingerprint of `Dialect::Nextcloud`, or `None` if the service is not for
    /// Nextcloud clients.
    pub(crate) fn fingerprint(&self) -> Option<&str> {
        match &self.settings.dialect {
            Dialect::Plain => None,
            Dialect::Nextcloud { fingerprint, .. } => Some(fingerprint),
        }
    }

    /// Returns the history item that the request targets, if any.
    pub(crate) fn history(&self) -> Option<HistoryTarget> {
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
        let root = node.manifest_root()?;
        Some(format!(
            "\"{:x}-{}-{:x}\"",
            node.id.0,
            root.etag(),
            node.mtime.0
        ))
    }

    /// Returns a folder's entity tag, which depends on whether the user may write. Clients notice
    /// changed permissions and changed visibility rules only if the tag changes.
    pub(crate) fn folder_tag(&self, folder: NodeId, may_write: bool) -> Result<String> {
        let change_tokens = self.drive.change_tokens(&[folder])?;
        let permission = if may_write { "w" } else { "v" };
        let rules = rules_version(&self.drive);
        Ok(format!(
            "\"{:x}{permission}{rules:x}\"",
            change_tokens.first().copied().unwrap_or_default()
        ))
    }

    /// Returns the entity tag of the list of projects.
    pub(crate) fn project_list_tag(&self) -> Result<String> {
        let mut hash = Sha256::new();
        for (project, drive) in self.settings.projects.iter().zip(self.drives.iter()) {
            let name = project.name.as_bytes();
            hash.update((name.len() as u64).to_be_bytes());
            hash.update(name);
            hash.update(project.id_offset.to_be_bytes());
            hash.update([u8::from(project.role != Role::Viewer)]);
            hash.update(rules_version(drive).to_be_bytes());
            for token in drive.change_tokens(&[NodeId::ROOT])? {
                hash.update(token.to_be_bytes());
            }
        }

        Ok(format!(
            "\"{}\"",
            hex::encode(&hash.finalize()[..LIST_TAG_BYTES])
        ))
    }

    /// Returns the file ID of a node in this project. The ID is unique across projects.
    pub(crate) fn file_id(&self, node: NodeId) -> u64 {
        file_id_from_node(node, self.id_offset())
    }

    /// Returns the node in this project that has the given file ID.
    pub(crate) fn node_from_file_id(&self, file_id: u64) -> NodeId {
        node_from_file_id(file_id, self.id_offset())
    }

    pub(crate) fn id_offset(&self) -> u64 {
        self.settings
            .projects
            .get(self.project)
            .map_or(0, |project| project.id_offset)
    }

    /// Adds the headers that identify a file or folder, for clients of Nextcloud.
    pub(crate) fn add_id_headers(&self, headers: &mut HeaderMap, node: NodeId) {
        if self.is_nextcloud() {
            headers.insert(
                "oc-fileid",
                header_value(&textual_file_id(self.file_id(node))),
            );
        }
    }

    /// Adds the headers that identify a version of a file: an ETag header with `tag`, and the
    /// additional headers that Nextcloud clients expect.
    pub(crate) fn add_version_headers(&self, headers: &mut HeaderMap, file: NodeId, tag: &str) {
        self.add_id_headers(headers, file);
        if self.is_nextcloud() {
            headers.insert("oc-etag", header_value(tag));
        }
        headers.insert(header::ETAG, header_value(tag));
    }

    /// Adds the headers that identify the version of a file that a client has just uploaded.
    pub(crate) fn add_upload_headers(&self, headers: &mut HeaderMap, stored: &Published) {
        // If another client has replaced the content in the meantime, fall back to the plain
        // content tag. It matches no file's Nextcloud tag, so the client downloads the new content.
        let nextcloud_tag = if self.is_nextcloud()
            && let Ok(node) = self.drive.node(stored.id)
            && node.manifest_root() == Some(&stored.root)
        {
            self.etag(&node)
        } else {
            None
        };
        let tag = nextcloud_tag.unwrap_or_else(|| conditions::tag(&stored.root));
        self.add_version_headers(headers, stored.id, &tag);
    }
}

/// Returns the version of the drive's rules for hiding files, or 0 if the drive has no such rules.
fn rules_version(drive: &Drive) -> u64 {
    drive
        .placements()
        .map_or(0, |placements| placements.current().record.version)
}

/// Returns the textual ID used by Nextcloud clients: the number padded to eight digits, followed by
/// the instance name.
pub(crate) fn textual_file_id(file_id: u64) -> String {
    format!("{file_id:08}{INSTANCE_NAME}")
}

fn header_value(text: &str) -> HeaderValue {
    HeaderValue::try_from(text).expect("ids and entity tags are visible ASCII")
}
