//! LOCK and UNLOCK, implemented on top of the drive's locks.
//!
//! See RFC 4918 § 6, § 7, § 9.10 and § 9.11.

use crate::body::Body;
use crate::call::{DavCall, Depth};
use crate::failure::Failure;
use crate::methods::get::header_value;
use crate::methods::lock_xml;
use crate::methods::put::FILE_MODE;
use crate::path::{FinalSymlink, FoundNode, Resolved};
use crate::xml::Element;
use crate::{Incoming, read_xml_body, xml};
use http::{Response, StatusCode};
use larder_core::{Error, ErrorKind, Name, NodeId, Result, Stop};
use larder_drive::{
    Lock, LockRequest, MAX_LOCK_OWNER_BYTES, WriteTarget, is_in_tree, retry_on_conflict,
};
use larder_store::catalog::Unlink;
use larder_store::{Durability, Expect, Op};
use std::sync::Arc;

/// The lifetime of a lock without a Timeout header, in seconds.
const DEFAULT_LOCK_TIMEOUT_S: u64 = 3600;

/// The lock requested in the body of a LOCK.
struct LockInfo {
    is_shared: bool,
    is_deep: bool,
    /// The `owner` element, as other clients may see it.
    owner_xml: String,
}

/// Handles LOCK. A request without a body refreshes an existing lock.
pub(crate) async fn lock(call: Arc<DavCall>, body: Incoming) -> Result<Response<Body>, Failure> {
    call.check_writable()?;
    let body = read_xml_body(body).await?;
    let wanted = if body.is_empty() {
        None
    } else {
        Some(LockInfo::parse(call.depth()?, &body)?)
    };
    let timeout_s = timeout_s(&call)?;

    let queue = call.queue.clone();
    // If another writer interferes, the URL is resolved and the preconditions are checked again.
    let attempt = move || {
        call.lookup_budget.reset();
        let resolved = call.resolve(FinalSymlink::Follow)?;
        call.conditions.check(&call, &resolved)?;
        match &wanted {
            // Run under a new `Stop`, which nothing triggers, so that a disconnect cannot leave a
            // newly created file without its lock.
            Some(wanted) => Stop::new().scope(|| acquire(&call, resolved, wanted, timeout_s)),
            None => refresh(&call, resolved, timeout_s),
        }
    };
    queue
        .call_checked(move || retry_on_conflict(Failure::is_concurrent_change, attempt))
        .await
}

/// Handles UNLOCK.
pub(crate) async fn unlock(call: Arc<DavCall>) -> Result<Response<Body>, Failure> {
    let token = call
        .header_text("lock-token")?
        .ok_or_else(|| Failure::bad_request("missing Lock-Token header"))?;
    let token = token.trim_matches(['<', '>']).to_owned();
    let queue = call.queue.clone();
    queue.call_checked(move || release(&call, &token)).await?;
    Ok(Body::empty_response(StatusCode::NO_CONTENT))
}

impl LockInfo {
    /// Parses a `lockinfo`. Unknown elements are ignored. Source: RFC 4918 § 17.
    fn parse(depth: Option<Depth>, body: &[u8]) -> Result<Self, Failure> {
        let source = std::str::from_utf8(body)
            .map_err(|_| Failure::bad_request("invalid XML: expected UTF-8"))?;
        let root = xml::parse(source)?;
        let is_deep = match depth {
            None | Some(Depth::Infinity) => true,
            Some(Depth::Zero) => false,
            Some(Depth::One) => {
                return Err(Failure::bad_request(
                    "invalid Depth header: LOCK accepts 0 or infinity",
                ));
            }
        };

        let scope = root.dav_child("lockscope");
        let has_scope = |name| scope.is_some_and(|scope| scope.dav_child(name).is_some());
        let is_write_lock = root
            .dav_child("locktype")
            .is_some_and(|locktype| locktype.dav_child("write").is_some());
        let is_shared = has_scope("shared");
        let has_one_scope = is_shared != has_scope("exclusive");
        if !has_one_scope {
            return Err(Failure::bad_request(
                "invalid XML: expected the lockscope exclusive or shared",
            ));
        }
        if !root.is_dav("lockinfo") || !is_write_lock {
            return Err(Failure::bad_request(
                "invalid XML: expected lockinfo with the locktype write",
            ));
        }

        let owner = root.dav_child("owner").map(Element::standalone);
        let owner_xml = owner
            .map(|owner| owner.as_str().to_owned())
            .unwrap_or_default();
        if owner_xml.len() > MAX_LOCK_OWNER_BYTES {
            return Err(Failure::bad_request(format!(
                "lock owner exceeds {MAX_LOCK_OWNER_BYTES} bytes"
            )));
        }

        Ok(Self {
            is_shared,
            is_deep,
            owner_xml,
        })
    }
}

/// Returns the requested lock timeout, using the first value that can be parsed. See RFC 4918
/// § 10.7.
fn timeout_s(call: &DavCall) -> Result<u64, Failure> {
    let header = call.header_text("timeout")?.unwrap_or_default();
    let wanted = header.split(',').find_map(parse_timeout_s);
    Ok(wanted
        .unwrap_or(DEFAULT_LOCK_TIMEOUT_S)
        .clamp(1, crate::MAX_LOCK_TIMEOUT_S))
}

/// Parses one value of a Timeout header, such as `Second-3600` or `Infinite`.
fn parse_timeout_s(value: &str) -> Option<u64> {
    let value = value.trim();
    if value.eq_ignore_ascii_case("infinite") {
        return Some(u64::MAX);
    }

    let (unit, secs) = value.split_once('-')?;
    let is_number = !secs.is_empty() && secs.bytes().all(|byte| byte.is_ascii_digit());
    if !unit.eq_ignore_ascii_case("second") || !is_number {
        return None;
    }
    // Parsing fails only if the number is too large.
    Some(secs.parse().unwrap_or(u64::MAX))
}

/// Locks the resource, creating an empty file if the URL is unmapped. See RFC 4918 § 7.3.
fn acquire(
    call: &DavCall,
    resolved: Resolved,
    wanted: &LockInfo,
    timeout_s: u64,
) -> Result<Response<Body>, Failure> {
    let (found, created) = match resolved {
        Resolved::Found(found) => (found, false),
        Resolved::Vacant { parent, name } => (create(call, parent, name)?, true),
        Resolved::ProjectList | Resolved::MissingParent => {
            return Err(Failure::new(
                StatusCode::CONFLICT,
                "the folder does not exist",
            ));
        }
    };

    let drive = &call.service.drive;
    let request = LockRequest {
        root: found.node.id,
        // On a file, a lock of infinite depth covers only the file.
        deep: wanted.is_deep && found.node.is_folder(),
        shared: wanted.is_shared,
        owner_xml: wanted.owner_xml.clone(),
        timeout_s,
    };
    let lock = match drive.locks().acquire(&call.actor(), request) {
        Ok(lock) => lock,
        Err(error) => {
            if created {
                undo_creation(call, &found);
            }
            return Err(match error.kind() {
                ErrorKind::Locked => Failure::from(error).condition("D:no-conflicting-lock"),
                // Another client has removed the resource in the meantime.
                ErrorKind::NotFound => Failure::from(error).concurrent_change(),
                _ => error.into(),
            });
        }
    };

    if !is_in_tree(drive.catalog(), found.node.id)? {
        // Another client deleted the resource just before the lock was taken. Retry, now that the
        // URL is unmapped.
        drive.locks().release(&call.actor(), &lock.token)?;
        return Err(Failure::from(Error::not_found(call.head.uri.path())).concurrent_change());
    }

    let mut response = response(call, &found, &lock)?;
    response
        .headers_mut()
        .insert("lock-token", header_value(format!("<{}>", lock.token))?);
    if created {
        *response.status_mut() = StatusCode::CREATED;
    }
    Ok(response)
}

/// Extends the submitted lock that covers the resource.
fn refresh(call: &DavCall, resolved: Resolved, timeout_s: u64) -> Result<Response<Body>, Failure> {
    let Resolved::Found(found) = resolved else {
        return Err(Error::not_found(call.head.uri.path()).into());
    };
    let drive = &call.service.drive;
    let tokens: Vec<&str> = call.conditions.tokens().collect();
    let must_be_deep = false;
    let covering = drive
        .locks()
        .covering_tokens(&tokens, found.node.id, must_be_deep)?;
    let no_lock = || {
        token_mismatch(
            StatusCode::PRECONDITION_FAILED,
            "the If header does not name a lock on this resource",
        )
    };
    let token = covering.first().ok_or_else(no_lock)?;
    match drive.locks().refresh(&call.actor(), token, timeout_s) {
        Ok(lock) => response(call, &found, &lock),
        // The lock has expired since it was looked up above.
        Err(error) if error.kind() == ErrorKind::NotFound => Err(no_lock()),
        Err(error) => Err(error.into()),
    }
}

/// Releases the lock with this token. The URL may name any resource that the lock covers.
fn release(call: &DavCall, token: &str) -> Result<(), Failure> {
    call.lookup_budget.reset();
    let resolved = call.resolve(FinalSymlink::Follow)?;
    call.conditions.check(call, &resolved)?;

    let drive = &call.service.drive;
    let no_lock = || {
        token_mismatch(
            StatusCode::CONFLICT,
            "no lock with this token covers the resource",
        )
    };
    let Resolved::Found(found) = resolved else {
        return Err(no_lock());
    };
    if drive.locks().find(token, found.node.id)?.is_none() {
        return Err(no_lock());
    }

    // The user may have taken the lock with different credentials, so check that the current
    // credentials allow writing.
    call.check_writable()?;
    drive
        .locks()
        .release(&call.actor(), token)
        .map_err(|error| match error.kind() {
            ErrorKind::NotFound => no_lock(),
            _ => error.into(),
        })
}

/// Returns the error for a token that does not match any lock on the resource. See RFC 4918
/// § 9.11.1 and § 16.
fn token_mismatch(status: StatusCode, message: &str) -> Failure {
    Failure::new(status, message).condition("D:lock-token-matches-request-uri")
}

fn response(call: &DavCall, found: &FoundNode, lock: &Lock) -> Result<Response<Body>, Failure> {
    let href = call
        .url
        .href(&call.service.settings, found.node.is_folder());
    let body = lock_xml::response(&call.service, lock, &found.node, &href)?;
    Ok(Body::whole(body).xml_response(StatusCode::OK))
}

/// Creates an empty file.
fn create(call: &DavCall, parent: NodeId, name: Name) -> Result<FoundNode, Failure> {
    let drive = &call.service.drive;
    let entry = Some((parent, name.clone()));
    let expect = vec![Expect::Name(parent, name.clone(), None)];
    let target = WriteTarget {
        parent,
        name,
        expect,
        mtime: None,
        mode: FILE_MODE,
    };
    let published = drive.upload().finish(&call.actor(), target)?;
    match drive.node(published.id) {
        Ok(node) => Ok(FoundNode { node, entry }),
        // Another client has removed the file in the meantime.
        Err(error) if error.kind() == ErrorKind::NotFound => {
            Err(Failure::from(error).concurrent_change())
        }
        Err(error) => Err(error.into()),
    }
}

/// Removes the file that [`create`] created, unless another client has written to it.
fn undo_creation(call: &DavCall, found: &FoundNode) {
    let FoundNode {
        node,
        entry: Some((parent, name)),
    } = found
    else {
        return;
    };

    let expect = vec![Expect::Version(node.id, node.version)];
    let op = Op::Unlink {
        parent: *parent,
        name: name.clone(),
        mode: Unlink::File,
    };
    let drive = &call.service.drive;
    if let Err(error) = drive.commit(&call.actor(), expect, vec![op], Durability::Power)
        && !matches!(error.kind(), ErrorKind::Conflict | ErrorKind::Locked)
    {
        let path = call.head.uri.path();
        tracing::warn!(path, %error, "failed LOCK left an empty file");
    }
}

/// Checks that parsing a LOCK body never panics.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(input: &[u8]) {
    drop(LockInfo::parse(None, input));
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};

    #[test]
    fn parsing_never_panics() {
        fuzz(&seeds("webdav/lock"), fuzz_check);
    }
}
