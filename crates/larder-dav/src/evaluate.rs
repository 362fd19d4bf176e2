//! Evaluates the preconditions of a request: first the If header of RFC 4918, then those of RFC
//! 9110 § 13.2.2 in its order.

use crate::Service;
use crate::call::DavCall;
use crate::conditions::{Conditions, Tags};
use crate::failure::Failure;
use crate::if_header::Test;
use crate::path::{FinalSymlink, Resolved};
use http::{Method, StatusCode, header};
use larder_core::{ErrorKind, Result};
use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

impl Conditions {
    /// Checks all preconditions against the resource that the request's URL names.
    ///
    /// # Errors
    /// 412, or 304 for GET and HEAD; errors of the catalog.
    pub(crate) fn check(&self, call: &DavCall, resolved: &Resolved) -> Result<(), Failure> {
        if !self.if_lists.is_empty() && !self.any_list_holds(call, resolved)? {
            return Err(precondition("If"));
        }
        let node = match resolved {
            Resolved::Known(found) => Some(&found.node),
            Resolved::Top | Resolved::Free { .. } | Resolved::Nowhere => None,
        };
        let exists = matches!(resolved, Resolved::Known(_) | Resolved::Top);
        // Most requests have no condition, and the tag is a hash.
        let tag = || node.and_then(|node| call.service.etag(node));
        let reads = matches!(call.method(), &Method::GET | &Method::HEAD);
        if let Some(wanted) = &self.if_match {
            if !wanted.holds(exists, tag().as_deref()) {
                return Err(precondition("If-Match"));
            }
        } else if let (Some(since), Some(node)) = (self.if_unmodified_since, node)
            && node.mtime.secs() > since.secs()
        {
            return Err(precondition("If-Unmodified-Since"));
        }
        if let Some(unwanted) = &self.if_none_match {
            let tag = tag();
            if unwanted.holds(exists, tag.as_deref()) {
                return Err(if reads { not_modified(tag) } else { precondition("If-None-Match") });
            }
        } else if let (Some(since), Some(node), true) = (self.if_modified_since, node, reads)
            && node.mtime.secs() <= since.secs()
        {
            return Err(not_modified(tag()));
        }
        Ok(())
    }

    /// Checks the preconditions of a GET against something that is made on request, with this entity tag.
    ///
    /// # Errors
    /// 412 and 304.
    pub(crate) fn check_tag(&self, tag: &str) -> Result<(), Failure> {
        let holds = |tags: &Tags| tags.holds(true, Some(tag));
        if self.if_match.as_ref().is_some_and(|wanted| !holds(wanted)) {
            return Err(precondition("If-Match"));
        }
        if self.if_none_match.as_ref().is_some_and(holds) {
            return Err(not_modified(Some(tag.to_owned())));
        }
        Ok(())
    }

    /// Returns true if one of the If lists holds. Looks up each resource once, even if several
    /// lists name it.
    fn any_list_holds(&self, call: &DavCall, own: &Resolved) -> Result<bool, Failure> {
        let mut tokens: HashMap<Option<&str>, Vec<&str>> = HashMap::new();
        for list in &self.if_lists {
            let named = list.conditions.iter().filter_map(|condition| condition.test.token());
            tokens.entry(list.tag.as_deref()).or_default().extend(named);
        }
        let mut states = HashMap::new();
        for list in &self.if_lists {
            let tag = list.tag.as_deref();
            let state = match states.entry(tag) {
                Entry::Occupied(state) => state.into_mut(),
                Entry::Vacant(free) => {
                    let tokens = tokens.remove(&tag).unwrap_or_default();
                    free.insert(match tag {
                        None => Some(ResourceState::read(&call.service, own, &tokens)?),
                        Some(url) => {
                            let named = resource(call, url)?;
                            named
                                .map(|(service, found)| ResourceState::read(&service, &found, &tokens))
                                .transpose()?
                        }
                    })
                }
            };
            let Some(state) = state else { continue };
            if list.conditions.iter().all(|condition| state.is(&condition.test) != condition.not) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Resolves the resource tag of a list. Also returns the service for its project. Returns `None` for a
/// resource that is not on this server.
fn resource(call: &DavCall, url: &str) -> Result<Option<(Arc<Service>, Resolved)>, Failure> {
    let Some(place) = call.same_server(url) else { return Ok(None) };
    match place.resolve(&call.service, &call.steps, FinalSymlink::Follow) {
        Ok(resolved) => Ok(Some((call.service.clone().about(&place), resolved))),
        Err(error)
            if call.steps.are_spent()
                || matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::OutOfMemory) =>
        {
            Err(error.into())
        }
        Err(_) => Ok(None),
    }
}

/// The state of a resource, as far as the lists need it. Source: RFC 4918 § 10.4.4.
struct ResourceState {
    tag: Option<String>,
    /// Tokens of the locks that cover it, as far as the lists name them.
    held: HashSet<String>,
}

impl ResourceState {
    fn read(service: &Service, resolved: &Resolved, tokens: &[&str]) -> Result<Self> {
        let drive = &service.drive;
        let covering = |node, deep| drive.locks().which_cover(tokens, node, deep);
        let (tag, held) = match resolved {
            Resolved::Known(found) => (service.etag(&found.node), covering(found.node.id, false)?),
            Resolved::Free { parent, .. } => (None, covering(*parent, true)?),
            Resolved::Top | Resolved::Nowhere => (None, Vec::new()),
        };
        Ok(Self { tag, held: held.into_iter().collect() })
    }

    fn is(&self, test: &Test) -> bool {
        match test {
            Test::Tag(wanted) => self.tag.as_ref() == Some(wanted),
            Test::Token(token) => self.held.contains(token),
        }
    }
}

fn precondition(header: &str) -> Failure {
    Failure::new(StatusCode::PRECONDITION_FAILED, format!("precondition failed: {header}"))
}

fn not_modified(tag: Option<String>) -> Failure {
    let failure = Failure::new(StatusCode::NOT_MODIFIED, "not modified");
    match tag.and_then(|tag| tag.try_into().ok()) {
        Some(tag) => failure.header(header::ETAG, tag),
        None => failure,
    }
}
