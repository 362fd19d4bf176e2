//! Locks that clients of Nextcloud take for their user: other users cannot change the file, and no client of
//! this user needs a token. The answers are properties of the lock, also those of refusals.
//!
//! Source: nextcloud/files_lock, README; nextcloud/desktop, `lockfilejobs.cpp`.

use crate::Service;
use crate::body::Body;
use crate::call::DavCall;
use crate::failure::Failure;
use crate::methods::props::{DAV, LiveProp, NEXTCLOUD};
use crate::path::{FinalSymlink, FoundNode, Resolved};
use crate::xml_writer::XmlWriter;
use http::{Response, StatusCode};
use larder_core::{Error, ErrorKind, Node, Stop};
use larder_drive::{Lock, is_in_tree};
use std::sync::Arc;

/// The header that asks for such a lock.
const HEADER: &str = "x-user-lock";
/// The lifetime of a lock, in seconds: a day. Clients do not refresh it, and may forget to unlock the file.
const LIFETIME_S: u64 = 24 * 3600;
/// The properties of a lock.
const PROPERTIES: [LiveProp; 7] = [
    LiveProp::Lock,
    LiveProp::LockOwner,
    LiveProp::LockOwnerName,
    LiveProp::LockOwnerType,
    LiveProp::LockTime,
    LiveProp::LockTimeout,
    LiveProp::LockToken,
];

/// Returns true if a LOCK or UNLOCK is about such a lock.
pub(crate) fn is_asked(call: &DavCall) -> bool {
    call.service.is_nextcloud() && call.headers().contains_key(HEADER)
}

/// Answers LOCK and UNLOCK.
pub(crate) async fn answer(call: Arc<DavCall>) -> Result<Response<Body>, Failure> {
    call.may_write()?;
    let lane = call.lane.clone();
    // A disconnect does not separate the lock from its confirmation.
    lane.change(move || Stop::new().during(|| change(&call))).await
}

fn change(call: &DavCall) -> Result<Response<Body>, Failure> {
    call.steps.begin(false);
    let resolved = call.resolve(FinalSymlink::Follow)?;
    call.conditions.check(call, &resolved)?;
    let Resolved::Known(FoundNode { node, .. }) = resolved else {
        return Err(Error::not_found(call.head.uri.path()).into());
    };
    if !node.is_file() {
        return Err(Failure::new(StatusCode::FORBIDDEN, "only files can be locked for a user"));
    }
    if call.method().as_str() == "LOCK" { lock(call, &node) } else { unlock(call, &node) }
}

/// Locks a file for the user, or extends the lock that the user has.
fn lock(call: &DavCall, file: &Node) -> Result<Response<Body>, Failure> {
    let drive = &call.service.drive;
    let actor = call.actor();
    let taken = match held(&call.service, file) {
        Some(own) if own.spares_user && own.user == actor.user => {
            drive.locks().refresh(&actor, &own.token, LIFETIME_S)
        }
        _ => drive.locks().acquire_for_user(&actor, file.id, LIFETIME_S),
    };
    let lock = match taken {
        Ok(lock) => lock,
        Err(error) => {
            let other = held(&call.service, file).filter(|_| error.kind() == ErrorKind::Locked);
            // Without one, a folder above is locked, or a mount has the file in use.
            return other.map_or(Err(error.into()), |other| Ok(properties(StatusCode::LOCKED, Some(&other))));
        }
    };
    if !is_in_tree(drive.catalog(), file.id)? {
        // Another client has deleted the file just before the lock was taken.
        drive.locks().release(&actor, &lock.token)?;
        return Err(Error::not_found(call.head.uri.path()).into());
    }
    Ok(properties(StatusCode::OK, Some(&lock)))
}

/// Ends the lock of the user.
fn unlock(call: &DavCall, file: &Node) -> Result<Response<Body>, Failure> {
    let Some(lock) = held(&call.service, file) else {
        return Ok(properties(StatusCode::PRECONDITION_FAILED, None));
    };
    // Any other lock ends with its token.
    if !lock.spares_user {
        return Ok(properties(StatusCode::LOCKED, Some(&lock)));
    }
    let drive = &call.service.drive;
    match drive.locks().release(&call.actor(), &lock.token) {
        Ok(()) => Ok(properties(StatusCode::OK, None)),
        Err(error) => match error.kind() {
            ErrorKind::Denied => Ok(properties(StatusCode::LOCKED, Some(&lock))),
            // It expired just now.
            ErrorKind::NotFound => Ok(properties(StatusCode::PRECONDITION_FAILED, None)),
            _ => Err(error.into()),
        },
    }
}

/// Returns the lock on a file; of several shared ones, the first.
fn held(service: &Service, file: &Node) -> Option<Lock> {
    service.drive.locks().on(file.id, "", 1).pop()
}

/// Returns true if another user has locked a file, for clients of Nextcloud. They then get the permissions of
/// a reader: they look at the lock of a file only if its permissions or its entity tag are new, and would
/// download the file again for a new tag. Source: nextcloud/desktop, `discovery.cpp`.
pub(crate) fn binds(service: &Service, file: &Node, user: &str) -> bool {
    service.is_nextcloud() && file.is_file() && held(service, file).is_some_and(|lock| lock.user != user)
}

/// Returns the text of a property of the lock on `file`, or `None` if it has no lock, or for any other
/// property.
pub(super) fn text(service: &Service, live: LiveProp, file: &Node) -> Option<String> {
    let is_asked = file.is_file() && PROPERTIES.contains(&live);
    if is_asked { text_of(live, held(service, file).as_ref()) } else { None }
}

fn text_of(live: LiveProp, lock: Option<&Lock>) -> Option<String> {
    let Some(lock) = lock else { return (live == LiveProp::Lock).then(String::new) };
    Some(match live {
        LiveProp::Lock => "1".to_owned(),
        LiveProp::LockOwner | LiveProp::LockOwnerName => lock.user.clone(),
        // Clients show other locks, too, as those of users.
        LiveProp::LockOwnerType => "0".to_owned(),
        LiveProp::LockTime => (lock.expires.secs() - lock.timeout_s as i64).to_string(),
        LiveProp::LockTimeout => lock.timeout_s.to_string(),
        LiveProp::LockToken => lock.token.clone(),
        _ => return None,
    })
}

/// Returns an answer with all properties of a lock, which are empty without one.
fn properties(status: StatusCode, lock: Option<&Lock>) -> Response<Body> {
    let mut out = XmlWriter::document(1024).for_nextcloud(true);
    out.open_with("D:prop", [("D".into(), DAV), ("N".into(), NEXTCLOUD)].into_iter());
    for live in PROPERTIES {
        out.element(live.tag(), &text_of(live, lock).unwrap_or_default());
    }
    Body::whole(out.finish()).xml_response(status)
}
