//! LOCK and UNLOCK, over the locks of the drive.
//!
//! Source: RFC 4918 § 6, § 7, § 9.10 and § 9.11.

use crate::body::Body;
use crate::call::{DavCall, Depth};
use crate::failure::Failure;
use crate::methods::get::value;
use crate::methods::lock_xml;
use crate::methods::put::FILE_MODE;
use crate::path::{FinalSymlink, FoundNode, Resolved};
use crate::xml::Element;
use crate::{Incoming, whole, xml};
use http::{Response, StatusCode};
use larder_core::{Error, ErrorKind, Name, NodeId, Result, Stop};
use larder_drive::{LOCK_OWNER_MAX_BYTES, Lock, LockRequest, WriteTarget, is_in_tree, retry_on_conflict};
use larder_store::catalog::Unlink;
use larder_store::{Durability, Expect, Op};
use std::sync::Arc;

/// The lifetime of a lock without a Timeout header, in seconds.
const LOCK_DEFAULT_S: u64 = 3600;

/// The lock that a LOCK with a body asks for.
struct LockInfo {
    shared: bool,
    deep: bool,
    /// The `owner` element, as other clients may see it.
    owner_xml: String,
}

/// Answers LOCK. Without a body, it refreshes a lock.
pub(crate) async fn lock(call: Arc<DavCall>, body: Incoming) -> Result<Response<Body>, Failure> {
    call.may_write()?;
    let body = whole(body).await?;
    let wanted = if body.is_empty() { None } else { Some(LockInfo::parse(call.depth()?, &body)?) };
    let timeout_s = timeout_s(&call)?;
    let lane = call.lane.clone();
    // If another writer interferes, the URL is resolved and the preconditions are checked again.
    let attempt = move || {
        call.steps.begin(false);
        let resolved = call.resolve(FinalSymlink::Follow)?;
        call.conditions.check(&call, &resolved)?;
        match &wanted {
            // A disconnect does not separate a new file from its lock.
            Some(wanted) => Stop::new().during(|| acquire(&call, resolved, wanted, timeout_s)),
            None => refresh(&call, resolved, timeout_s),
        }
    };
    lane.change(move || retry_on_conflict(Failure::is_concurrent_change, attempt)).await
}

/// Answers UNLOCK.
pub(crate) async fn unlock(call: Arc<DavCall>) -> Result<Response<Body>, Failure> {
    let token = call.text("lock-token")?.ok_or_else(|| Failure::bad_request("missing Lock-Token header"))?;
    let token = token.trim_matches(['<', '>']).to_owned();
    let lane = call.lane.clone();
    lane.change(move || release(&call, &token)).await?;
    Ok(Body::empty_response(StatusCode::NO_CONTENT))
}

impl LockInfo {
    /// Parses a `lockinfo`. Unknown elements are ignored. Source: RFC 4918 § 17.
    fn parse(depth: Option<Depth>, body: &[u8]) -> Result<Self, Failure> {
        let source =
            std::str::from_utf8(body).map_err(|_| Failure::bad_request("invalid XML: expected UTF-8"))?;
        let root = xml::parse(source)?;
        let deep = match depth {
            None | Some(Depth::Infinity) => true,
            Some(Depth::Zero) => false,
            Some(Depth::One) => {
                return Err(Failure::bad_request("invalid Depth header: LOCK accepts 0 or infinity"));
            }
        };
        let scope = root.dav_child("lockscope");
        let is = |name| scope.is_some_and(|scope| scope.dav_child(name).is_some());
        let write = root.dav_child("locktype").is_some_and(|locktype| locktype.dav_child("write").is_some());
        let shared = match (is("exclusive"), is("shared")) {
            (true, false) => false,
            (false, true) => true,
            _ => return Err(Failure::bad_request("invalid XML: expected the lockscope exclusive or shared")),
        };
        if !root.is_dav("lockinfo") || !write {
            return Err(Failure::bad_request("invalid XML: expected lockinfo with the locktype write"));
        }
        let owner = root.dav_child("owner").map(Element::standalone);
        let owner_xml = owner.map(|owner| owner.as_str().to_owned()).unwrap_or_default();
        if owner_xml.len() > LOCK_OWNER_MAX_BYTES {
            return Err(Failure::bad_request(format!("lock owner exceeds {LOCK_OWNER_MAX_BYTES} bytes")));
        }
        Ok(Self { shared, deep, owner_xml })
    }
}

/// Returns the requested lifetime: the first value that is understood counts. Source: RFC 4918
/// § 10.7.
fn timeout_s(call: &DavCall) -> Result<u64, Failure> {
    let limit = crate::LOCK_S;
    let wanted = call.text("timeout")?.unwrap_or_default().split(',').find_map(|one| {
        let one = one.trim();
        if one.eq_ignore_ascii_case("infinite") {
            return Some(limit);
        }
        let secs = one.get(..7).filter(|word| word.eq_ignore_ascii_case("second-")).map(|_| &one[7..])?;
        let is_number = !secs.is_empty() && secs.bytes().all(|byte| byte.is_ascii_digit());
        is_number.then(|| secs.parse().unwrap_or(u64::MAX))
    });
    Ok(wanted.unwrap_or(LOCK_DEFAULT_S).clamp(1, limit))
}

/// Locks the resource. Creates an empty file for a URL without one. Source: RFC 4918 § 7.3.
fn acquire(
    call: &DavCall,
    resolved: Resolved,
    wanted: &LockInfo,
    timeout_s: u64,
) -> Result<Response<Body>, Failure> {
    let (found, created) = match resolved {
        Resolved::Known(found) => (found, false),
        Resolved::Free { parent, name } => (create(call, parent, name)?, true),
        Resolved::Top | Resolved::Nowhere => {
            return Err(Failure::new(StatusCode::CONFLICT, "the folder does not exist"));
        }
    };
    let drive = &call.service.drive;
    let request = LockRequest {
        root: found.node.id,
        // On a file, a lock of infinite depth covers only the file.
        deep: wanted.deep && found.node.is_folder(),
        shared: wanted.shared,
        owner_xml: wanted.owner_xml.clone(),
        timeout_s,
    };
    let lock = drive.locks().acquire(&call.actor(), request).map_err(|error| {
        if created {
            undo_creation(call, &found);
        }
        match error.kind() {
            ErrorKind::Locked => Failure::from(error).condition("D:no-conflicting-lock"),
            // Another client has removed the resource since.
            ErrorKind::NotFound => Failure::from(error).disturbed(),
            _ => error.into(),
        }
    })?;
    if !is_in_tree(drive.catalog(), found.node.id)? {
        // Another client has deleted the resource just before the lock was taken. The URL is free now.
        drive.locks().release(&call.actor(), &lock.token)?;
        return Err(Failure::from(Error::not_found(call.head.uri.path())).disturbed());
    }
    let mut response = answer(call, &found, &lock)?;
    response.headers_mut().insert("lock-token", value(format!("<{}>", lock.token))?);
    if created {
        *response.status_mut() = StatusCode::CREATED;
    }
    Ok(response)
}

/// Extends the submitted lock that covers the resource.
fn refresh(call: &DavCall, resolved: Resolved, timeout_s: u64) -> Result<Response<Body>, Failure> {
    let Resolved::Known(found) = resolved else { return Err(Error::not_found(call.head.uri.path()).into()) };
    let drive = &call.service.drive;
    let tokens: Vec<&str> = call.conditions.tokens().collect();
    let covering = drive.locks().which_cover(&tokens, found.node.id, false)?;
    let no_lock =
        || mismatch(StatusCode::PRECONDITION_FAILED, "the If header names no lock of this resource");
    let token = covering.first().ok_or_else(no_lock)?;
    match drive.locks().refresh(&call.actor(), token, timeout_s) {
        Ok(lock) => answer(call, &found, &lock),
        // It expired just now.
        Err(error) if error.kind() == ErrorKind::NotFound => Err(no_lock()),
        Err(error) => Err(error.into()),
    }
}

/// Ends the lock with this token. The URL may be any resource that it covers.
fn release(call: &DavCall, token: &str) -> Result<(), Failure> {
    call.steps.begin(false);
    let resolved = call.resolve(FinalSymlink::Follow)?;
    call.conditions.check(call, &resolved)?;
    let drive = &call.service.drive;
    let no_lock = || mismatch(StatusCode::CONFLICT, "no lock with this token covers the resource");
    let Resolved::Known(found) = resolved else { return Err(no_lock()) };
    drive.locks().find(token, found.node.id)?.ok_or_else(no_lock)?;
    // The lock may be of the same user, who made it with other credentials.
    call.may_write()?;
    drive.locks().release(&call.actor(), token).map_err(|error| match error.kind() {
        ErrorKind::NotFound => no_lock(),
        _ => error.into(),
    })
}

/// Returns the refusal of a token that is not that of a lock on the resource. Sources: RFC 4918 § 9.11.1 and
/// § 16.
fn mismatch(status: StatusCode, what: &str) -> Failure {
    Failure::new(status, what).condition("D:lock-token-matches-request-uri")
}

fn answer(call: &DavCall, found: &FoundNode, lock: &Lock) -> Result<Response<Body>, Failure> {
    let href = call.place.href(&call.service.settings, found.node.is_folder());
    let body = lock_xml::answer(&call.service, lock, &found.node, &href)?;
    Ok(Body::whole(body).xml_response(StatusCode::OK))
}

/// Creates an empty file.
fn create(call: &DavCall, parent: NodeId, name: Name) -> Result<FoundNode, Failure> {
    let drive = &call.service.drive;
    let entry = Some((parent, name.clone()));
    let expect = vec![Expect::Name(parent, name.clone(), None)];
    let target = WriteTarget { parent, name, expect, mtime: None, mode: FILE_MODE };
    let published = drive.upload().finish(&call.actor(), target)?;
    match drive.node(published.id) {
        Ok(node) => Ok(FoundNode { node, entry }),
        // Another client has removed the file since.
        Err(error) if error.kind() == ErrorKind::NotFound => Err(Failure::from(error).disturbed()),
        Err(error) => Err(error.into()),
    }
}

/// Removes the file that [`create`] created, unless another client has written to it.
fn undo_creation(call: &DavCall, found: &FoundNode) {
    let FoundNode { node, entry: Some((parent, name)) } = found else { return };
    let expect = vec![Expect::Version(node.id, node.version)];
    let op = Op::Unlink { parent: *parent, name: name.clone(), what: Unlink::File };
    match call.service.drive.commit(&call.actor(), expect, vec![op], Durability::Power) {
        Err(error) if !matches!(error.kind(), ErrorKind::Conflict | ErrorKind::Locked) => {
            let path = call.head.uri.path();
            tracing::warn!(path, %error, "failed LOCK left an empty file");
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::fuzz;

    #[test]
    fn no_lock_body_panics() {
        let body = "<?xml version='1.0'?><D:lockinfo xmlns:D='DAV:'><D:lockscope><D:exclusive/></D:lockscope>\
                    <D:locktype><D:write/></D:locktype><D:owner><D:href>mailto:ann</D:href></D:owner>\
                    </D:lockinfo>";
        fuzz(&[body], |body| LockInfo::parse(None, body));
    }
}
