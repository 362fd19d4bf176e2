//! WebDAV extensions for Nextcloud and ownCloud clients: properties that are specific to them or
//! that they need in a different form, user-owned locks, and publishing files that were uploaded in
//! parts.
//!
//! Source: the "Basic APIs", "Trashbin" and "Chunked file upload" pages of Nextcloud's WebDAV
//! documentation.

pub(crate) mod folder_sizes;
pub(crate) mod user_lock;

use crate::body::Body;
use crate::call::DavCall;
use crate::dialect::textual_file_id;
use crate::methods::props::{LiveProp, permissions};
use crate::methods::put::{self, AssembleUpload};
use crate::request_line::RequestLine;
use crate::{DavService, Service, User};
use http::{Response, request};
use larder_core::{AccountCheck, Name, Node, Result, Timestamp};
use larder_http::media_type;
use std::pin::Pin;
use std::sync::Arc;

/// The permissions that desktop clients see on a folder that the user cannot change. They claim
/// that files (C) and folders (K) can be created, because some clients permanently delete
/// whatever is new in a folder without these letters, including their own conflict copies. After a
/// rejected upload, they keep the file.
///
/// Source: nextcloud/desktop 3.16, `handleRemnantReadOnlyFolders`.
pub(crate) const READ_ONLY_FOLDER_FOR_DESKTOP: &str = "GCK";

/// The entry in `share-types` that stands for a share link.
pub(crate) const LINK_SHARE_TYPE: &str = "3";

/// A resource whose properties are listed.
pub(crate) struct ListedResource<'a> {
    pub node: &'a Node,
    /// True if the user may change the resource.
    pub may_write: bool,
    /// Set if the resource is a virtual collection rather than a node.
    pub list_kind: Option<ListKind>,
    /// Set if the resource is in the trash.
    pub deletion: Option<&'a Deletion>,
}

/// The kind of a virtual collection, which is not backed by a folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ListKind {
    Projects,
    /// The trash, or the versions of a file.
    History,
}

/// The properties of a deleted file or folder.
pub(crate) struct Deletion {
    /// The original location: the project name followed by the path, without a leading slash.
    pub original_path: String,
    pub at: Timestamp,
    /// True if the user may delete it permanently.
    pub may_purge: bool,
}

/// Returns the value of a property that Nextcloud clients need in a special form, or `None` for any
/// other property. May block.
pub(crate) fn text(
    service: &Service,
    user: &str,
    live: LiveProp,
    listed: &ListedResource<'_>,
) -> Result<Option<String>> {
    let ListedResource {
        node,
        may_write,
        list_kind,
        deletion,
    } = *listed;
    // Only a service for Nextcloud clients has a fingerprint.
    let Some(fingerprint) = service.fingerprint() else {
        return Ok(None);
    };

    if let Some(deletion) = deletion
        && let Some(text) = deleted_property_text(service, live, node, deletion)
    {
        return Ok(Some(text));
    }
    if let Some(text) = user_lock::text(service, live, node) {
        return Ok(Some(text));
    }

    // Virtual collections get the ID 0, which no node has.
    let file_id = || {
        if list_kind.is_some() {
            0
        } else {
            service.file_id(node.id)
        }
    };
    let text = match live {
        LiveProp::Etag if list_kind.is_some() => service.project_list_tag()?,
        // Each project has its own quota, so there is no single value for the project list. Report
        // -3, which means unlimited, because clients would take a missing value to mean that the
        // server is full.
        LiveProp::QuotaAvailable if lacks_single_quota(service, list_kind) => "-3".to_owned(),
        LiveProp::QuotaUsed if lacks_single_quota(service, list_kind) => {
            folder_sizes::of_all_projects(service)?.to_string()
        }
        LiveProp::Etag if node.is_folder() => service.folder_tag(node.id, may_write)?,
        // Clients offer to create share links only if the R permission is present.
        LiveProp::Permissions if may_write && list_kind.is_none() => {
            format!("R{}", permissions(node, may_write))
        }
        LiveProp::FileId => file_id().to_string(),
        LiveProp::InstanceId => textual_file_id(file_id()),
        LiveProp::HasPreview => {
            (node.is_file() && node.name.as_ref().is_some_and(has_preview)).to_string()
        }
        LiveProp::Size if node.is_file() => node.size_bytes().to_string(),
        LiveProp::Size if list_kind == Some(ListKind::Projects) => {
            folder_sizes::of_all_projects(service)?.to_string()
        }
        LiveProp::Size if node.is_folder() && service.history().is_none() => {
            folder_sizes::of_folder(service, node.id)?.to_string()
        }
        // Files have no owner, but a Mac lets a user write to a locked file only if the lock is the
        // owner's. Source: nextcloud/desktop, `Item.swift`.
        LiveProp::OwnerId => user.to_owned(),
        // The Android client expects a number here even for folders.
        LiveProp::ContentLength if node.is_folder() => "0".to_owned(),
        // Clients request this on the folder that they sync, which can be any folder.
        LiveProp::DataFingerprint if node.is_folder() => fingerprint.to_owned(),
        // No link reaches the item, or the caller would have written the property itself. Versions
        // have no labels.
        LiveProp::ShareTypes | LiveProp::VersionLabel => String::new(),
        _ => return Ok(None),
    };
    Ok(Some(text))
}

/// Returns true if a file with this name probably has a preview.
fn has_preview(name: &Name) -> bool {
    let media = media_type(&name.to_string_lossy());
    let images = [
        "image/jpeg",
        "image/png",
        "image/webp",
        "image/gif",
        "image/avif",
        "image/heic",
    ];
    images.contains(&media) || media.starts_with("video/") || media == "application/pdf"
}

/// Returns true if `list` is the project list and does not have exactly one project, so that no
/// single quota applies to it.
fn lacks_single_quota(service: &Service, list: Option<ListKind>) -> bool {
    list == Some(ListKind::Projects) && service.settings.projects.len() != 1
}

/// Returns the value of a property that has a special form for deleted files and folders.
fn deleted_property_text(
    service: &Service,
    live: LiveProp,
    node: &Node,
    deletion: &Deletion,
) -> Option<String> {
    let Deletion {
        original_path,
        at,
        may_purge,
    } = deletion;
    Some(match live {
        LiveProp::DeletedName => original_path
            .rsplit('/')
            .next()
            .unwrap_or_default()
            .to_owned(),
        LiveProp::DeletedPlace | LiveProp::DeletedTitle => original_path.clone(),
        LiveProp::DeletedAt => at.secs().to_string(),
        // The Android client expects a number here.
        LiveProp::InstanceId => service.file_id(node.id).to_string(),
        // G is the permission to read, and D the permission to delete.
        LiveProp::Permissions if *may_purge => "GD".to_owned(),
        LiveProp::Permissions => "G".to_owned(),
        _ => return None,
    })
}

impl DavService {
    /// Publishes a file that was uploaded in parts, as if it were the body of a PUT with the
    /// request head `head`. Must run on a tokio runtime.
    ///
    /// # Cancel safety
    /// Once started, publishing may continue after the future is dropped. In that case it does not
    /// overwrite a file that has been stored in the meantime.
    pub fn publish(
        &self,
        head: request::Parts,
        user: User,
        account_check: AccountCheck,
        content: AssembleUpload,
    ) -> Pin<Box<dyn Future<Output = Response<Body>> + Send + '_>> {
        Box::pin(async move {
            let request_line = RequestLine::from_request(&head);
            let result = match DavCall::new(self.0.clone(), user, head) {
                Ok(call) => {
                    put::publish(Arc::new(call.with_account_check(account_check)), content).await
                }
                Err(failure) => Err(failure),
            };
            let mut response =
                result.unwrap_or_else(|failure| failure.into_response(&request_line));
            larder_http::pages::harden_file(response.headers_mut());
            response
        })
    }
}
