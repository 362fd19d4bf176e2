//! Adds details to a refusal that help the client: the methods that the resource allows, or the URL of the
//! lock.

use crate::Service;
use crate::call::DavCall;
use crate::failure::Failure;
use crate::methods::{lock_xml, options};
use crate::path::{FinalSymlink, FoundNode, ParsedUrl, Resolved};
use http::{StatusCode, header};
use larder_core::{NodeId, Result};
use larder_drive::Actor;
use std::sync::Arc;

/// Completes the failure of `call`.
pub(crate) async fn explain(failure: Failure, call: &Arc<DavCall>) -> Failure {
    match failure.status() {
        // Source: RFC 9110 § 15.5.6.
        StatusCode::METHOD_NOT_ALLOWED => match options::allowed(call).await {
            Ok(allowed) => failure.header(header::ALLOW, allowed),
            Err(failure) => failure,
        },
        // Source: RFC 4918 § 16, lock-token-submitted.
        StatusCode::LOCKED => {
            let places = changed_urls(call);
            let first = places.first().unwrap_or(&call.place).href(&call.service.settings, false);
            let lane = call.lane.clone();
            let call = call.clone();
            // The change was refused, even if the lock ends meanwhile.
            let locked = lane.call(move || find_lock(&call, &places)).await;
            let locked = locked.ok().flatten().filter(|href| href.len() <= lock_xml::ROOT_MAX_BYTES);
            failure.href(locked.unwrap_or(first))
        }
        _ => failure,
    }
}

/// Returns the URLs of what the request changes. A copy does not change its source.
fn changed_urls(call: &DavCall) -> Vec<ParsedUrl> {
    let to = call.text("destination").ok().flatten().and_then(|url| call.same_server(url));
    let own = (call.method().as_str() != "COPY").then(|| call.place.clone());
    own.into_iter().chain(to).collect()
}

/// A node that a refused request may change.
struct ChangedNode {
    service: Arc<Service>,
    node: NodeId,
    /// What is in the folder changes, too.
    deep: bool,
    /// The URL path in the request, for a file that also has other names.
    href: Option<Vec<u8>>,
}

/// Returns the URL path of the lock that refused a change of `places`, or else of the file that a mount uses.
/// Returns `None` if there is neither any more.
fn find_lock(call: &DavCall, places: &[ParsedUrl]) -> Result<Option<Vec<u8>>, Failure> {
    call.steps.begin(false);
    let mut changed = Vec::new();
    let mut in_use = None;
    for place in places {
        let service = call.service.clone().about(place);
        let folder = |node| ChangedNode { service: service.clone(), node, deep: false, href: None };
        match place.resolve(&service, &call.steps, FinalSymlink::Keep)? {
            Resolved::Known(FoundNode { node, entry }) => {
                let href = || place.href(&service.settings, false);
                if service.drive.files_in_use().is_busy(node.id) {
                    in_use = Some(href());
                }
                let href = (node.nlink > 1 && !node.is_folder()).then(href);
                changed.push(ChangedNode { deep: true, href, ..folder(node.id) });
                changed.extend(entry.map(|(above, _)| folder(above)));
            }
            Resolved::Free { parent, .. } => changed.push(folder(parent)),
            Resolved::Top | Resolved::Nowhere => {}
        }
    }
    // A lock whose token was submitted is hardly the reason.
    for actor in [call.actor(), Actor { lock_tokens: Vec::new(), ..call.actor() }] {
        for ChangedNode { service, node, deep, href } in &changed {
            let drive = &service.drive;
            if let Some(root) = drive.locks().blocking_root(&actor, *node, *deep)? {
                return match href {
                    Some(href) if root == *node => Ok(Some(href.clone())),
                    _ => Ok(Some(lock_xml::root_href(service, root)?)),
                };
            }
        }
    }
    Ok(in_use)
}
