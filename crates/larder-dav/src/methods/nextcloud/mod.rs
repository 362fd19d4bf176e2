//! Extensions of WebDAV for clients of Nextcloud and ownCloud: properties that only they know, or need in
//! another form, locks for a user, and the publication of files that have arrived in pieces.
//!
//! Source: Nextcloud, "Basic APIs", "Trashbin" and "Chunked file upload" of WebDAV.

pub(crate) mod user_lock;

use crate::body::Body;
use crate::call::DavCall;
use crate::dialect::instance_id;
use crate::methods::get::media_type;
use crate::methods::props::{LiveProp, permissions};
use crate::methods::put::{self, JoinedContent};
use crate::request_line::RequestLine;
use crate::{DavService, Service, User};
use http::{Response, request};
use larder_core::{Name, Node, Result, Timestamp};
use larder_gate::AccountCheck;
use std::pin::Pin;
use std::sync::Arc;

/// A resource whose properties are listed.
pub(crate) struct ListedResource<'a> {
    pub node: &'a Node,
    /// True if the user may change it.
    pub may_write: bool,
    /// Set for a list, which is not a node.
    pub list: Option<ListKind>,
    /// Set if it is deleted.
    pub deletion: Option<&'a Deletion>,
}

/// What is in a list that is not a folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ListKind {
    Projects,
    /// Deleted files, or the versions of one.
    History,
}

/// The properties of a deleted file or folder.
pub(crate) struct Deletion {
    /// Its former place: the name of the project and the path in it, without a slash at the beginning.
    pub place: String,
    pub at: Timestamp,
    /// True if the user may delete it for good.
    pub may_purge: bool,
}

/// Returns the text of a property that these clients need in a form of their own, or `None` for any other
/// property. Blocks.
pub(crate) fn text(service: &Service, live: LiveProp, listed: &ListedResource<'_>) -> Result<Option<String>> {
    let ListedResource { node, may_write, list, deletion } = *listed;
    let Some(fingerprint) = service.fingerprint() else { return Ok(None) };
    let special = deletion.and_then(|deletion| text_of_deleted(service, live, node, deletion));
    if let Some(text) = special.or_else(|| user_lock::text(service, live, node)) {
        return Ok(Some(text));
    }
    // No node has the id 0.
    let file_id = || if list.is_some() { 0 } else { service.file_id(node.id) };
    let text = match live {
        LiveProp::Etag if list.is_some() => service.list_tag()?,
        // Each project has its own space. Clients take no answer for a full server, and this for no limit.
        LiveProp::QuotaAvailable if shows_projects(service, list) => "-3".to_owned(),
        LiveProp::QuotaUsed if shows_projects(service, list) => "0".to_owned(),
        LiveProp::Etag if node.is_folder() => service.folder_tag(node.id, may_write)?,
        // Clients offer links only with the letter R.
        LiveProp::Permissions if may_write && list.is_none() => format!("R{}", permissions(node, may_write)),
        LiveProp::FileId => file_id().to_string(),
        LiveProp::InstanceId => instance_id(file_id()),
        LiveProp::HasPreview => (node.is_file() && node.name.as_ref().is_some_and(is_picture)).to_string(),
        LiveProp::Size if node.is_file() => node.size_bytes().to_string(),
        // Clients for Android read a number here for folders, too.
        LiveProp::ContentLength if node.is_folder() => "0".to_owned(),
        // Clients ask for it at the folder that they synchronise, which may be any.
        LiveProp::DataFingerprint if node.is_folder() => fingerprint.to_owned(),
        // Shares with other users are projects, and versions have no names.
        LiveProp::ShareTypes | LiveProp::VersionLabel => String::new(),
        _ => return Ok(None),
    };
    Ok(Some(text))
}

/// Returns true if a file with this name probably has a preview.
fn is_picture(name: &Name) -> bool {
    let media = media_type(&name.to_string_lossy());
    let pictures = ["image/jpeg", "image/png", "image/webp", "image/gif", "image/avif", "image/heic"];
    pictures.contains(&media) || media.starts_with("video/") || media == "application/pdf"
}

/// Returns true for the list of several projects.
fn shows_projects(service: &Service, list: Option<ListKind>) -> bool {
    list == Some(ListKind::Projects) && service.settings.projects.len() != 1
}

/// Returns the text of a property that a deleted file or folder has in a form of its own.
fn text_of_deleted(service: &Service, live: LiveProp, node: &Node, deletion: &Deletion) -> Option<String> {
    let Deletion { place, at, may_purge } = deletion;
    Some(match live {
        LiveProp::DeletedName => place.rsplit('/').next().unwrap_or_default().to_owned(),
        LiveProp::DeletedPlace | LiveProp::DeletedTitle => place.clone(),
        LiveProp::DeletedAt => at.secs().to_string(),
        // Clients for Android read a number here.
        LiveProp::InstanceId => service.file_id(node.id).to_string(),
        LiveProp::Permissions => if *may_purge { "GD" } else { "G" }.to_owned(),
        _ => return None,
    })
}

impl DavService {
    /// Publishes a file that has arrived in pieces, as if a PUT with this head contained it. Must run on a
    /// tokio runtime.
    ///
    /// # Cancel safety
    /// A publication that has begun may go on after the future was dropped. It then replaces no file that was
    /// stored since.
    pub fn publish(
        &self,
        head: request::Parts,
        user: User,
        account_check: AccountCheck,
        content: JoinedContent,
    ) -> Pin<Box<dyn Future<Output = Response<Body>> + Send + '_>> {
        Box::pin(async move {
            let line = RequestLine::from_request(&head);
            let answer = match DavCall::new(self.0.clone(), user, head) {
                Ok(call) => put::publish(Arc::new(call.with_account_check(account_check)), content).await,
                Err(failure) => Err(failure),
            };
            let mut response = answer.unwrap_or_else(|failure| failure.into_response(&line));
            larder_pages::guard(response.headers_mut());
            response
        })
    }
}
