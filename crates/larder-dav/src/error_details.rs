//! Adds helpful details to error responses: the reason for a 403, the allowed methods for a 405,
//! and the URL of the lock for a 423.

use crate::Service;
use crate::call::DavCall;
use crate::failure::Failure;
use crate::methods::{lock_xml, options};
use crate::path::{FinalSymlink, FoundNode, ParsedUrl, Resolved};
use http::{StatusCode, header};
use larder_core::{NodeId, Result};
use larder_drive::Actor;
use std::sync::Arc;

/// Adds these details to a failure of `call`.
pub(crate) async fn add_details(failure: Failure, call: &Arc<DavCall>) -> Failure {
    match failure.status() {
        StatusCode::FORBIDDEN if call.is_from_desktop() => failure.with_error_string(),
        // Source: RFC 9110 § 15.5.6.
        StatusCode::METHOD_NOT_ALLOWED => match options::allow_header(call).await {
            Ok(allowed) => failure.header(header::ALLOW, allowed),
            Err(failure) => failure,
        },
        // Source: RFC 4918 § 16, lock-token-submitted.
        StatusCode::LOCKED => {
            let urls = changed_urls(call);
            let fallback_href = urls
                .first()
                .unwrap_or(&call.url)
                .file_href(&call.service.settings);

            let queue = call.queue.clone();
            let call = call.clone();
            // The request stays rejected even if the lock has been released in the meantime.
            match queue.call(move || find_lock(&call, &urls)).await {
                Ok(Some(href)) if href.len() <= lock_xml::MAX_ROOT_HREF_BYTES => failure.href(href),
                _ => failure.href(fallback_href),
            }
        }
        _ => failure,
    }
}

/// Returns the URLs of the resources that the request modifies. COPY does not modify its source.
fn changed_urls(call: &DavCall) -> Vec<ParsedUrl> {
    let mut urls = Vec::new();
    if call.method().as_str() != "COPY" {
        urls.push(call.url.clone());
    }
    if let Ok(Some(text)) = call.header_text("destination")
        && let Some(destination) = call.parse_own_url(text)
    {
        urls.push(destination);
    }
    urls
}

/// A node that a rejected request would have modified.
struct ChangedNode {
    service: Arc<Service>,
    node: NodeId,
    /// True if the folder's contents would be modified too.
    is_recursive: bool,
    /// The URL path used in the request, if the file has other hard links. A path that is derived
    /// from the node could name a different link.
    href: Option<Vec<u8>>,
}

/// Returns the URL path of the lock that blocked a change to `urls`, or else of the file that a
/// mount is using. Returns `None` if neither applies any longer.
fn find_lock(call: &DavCall, urls: &[ParsedUrl]) -> Result<Option<Vec<u8>>, Failure> {
    call.lookup_budget.reset();

    let mut changed = Vec::new();
    let mut in_use = None;
    for url in urls {
        let service = call.service.clone().for_url(url);
        let folder = |node| ChangedNode {
            service: service.clone(),
            node,
            is_recursive: false,
            href: None,
        };
        match url.resolve(&service, &call.lookup_budget, FinalSymlink::Keep)? {
            Resolved::Found(FoundNode { node, entry }) => {
                let href = || url.file_href(&service.settings);
                if service.drive.files_in_use().is_busy(node.id) {
                    in_use = Some(href());
                }

                let is_hard_linked = node.nlink > 1 && !node.is_folder();
                changed.push(ChangedNode {
                    service: service.clone(),
                    node: node.id,
                    is_recursive: true,
                    href: is_hard_linked.then(href),
                });
                if let Some((parent, _)) = entry {
                    changed.push(folder(parent));
                }
            }
            Resolved::Vacant { parent, .. } => changed.push(folder(parent)),
            Resolved::ProjectList | Resolved::MissingParent => {}
        }
    }

    // The first pass skips the locks whose tokens the request submitted, because those locks are
    // unlikely to be the cause. The second pass has no tokens, so it considers all locks.
    let without_tokens = Actor {
        lock_tokens: Vec::new(),
        ..call.actor()
    };
    for actor in [call.actor(), without_tokens] {
        for change in &changed {
            let locks = change.service.drive.locks();
            if let Some(root) = locks.blocking_root(&actor, change.node, change.is_recursive)? {
                return match &change.href {
                    Some(href) if root == change.node => Ok(Some(href.clone())),
                    _ => Ok(Some(lock_xml::root_href(&change.service, root)?)),
                };
            }
        }
    }

    Ok(in_use)
}
