//! User-owned locks, as taken by Nextcloud clients. Other users cannot modify the locked file,
//! while the owner's clients can do so without a lock token (`Lock::exempts_holder`). Responses
//! contain the lock's properties, even when the request is rejected.
//!
//! Sources: nextcloud/files_lock, README; nextcloud/desktop, `lockfilejobs.cpp`.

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

/// The header that requests a user-owned lock.
const HEADER: &str = "x-user-lock";
/// The header with the type of the requested lock.
const TYPE_HEADER: &str = "x-user-lock-type";
/// The lock types for a lock that the user has asked for, and for one that a client takes while a
/// document is open. Both work alike here, but a Mac lets only the holder of the second type write.
const MANUAL_TYPE: &str = "0";
const AUTOMATIC_TYPE: &str = "2";
/// The description of the owner of an automatic lock.
const AUTOMATIC_OWNER: &str = r#"<owner xmlns="DAV:">Nextcloud client</owner>"#;
/// The lifetime of a lock, in seconds: a day. Clients do not refresh it, and may forget to unlock
/// the file.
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

/// Returns true if a LOCK or UNLOCK request is for a user-owned lock.
pub(crate) fn is_requested(call: &DavCall) -> bool {
    call.service.is_nextcloud() && call.headers().contains_key(HEADER)
}

/// Handles LOCK and UNLOCK.
pub(crate) async fn response(call: Arc<DavCall>) -> Result<Response<Body>, Failure> {
    call.check_writable()?;
    let queue = call.queue.clone();
    // Run under a new `Stop`, which nothing triggers, so that a disconnect cannot interrupt the
    // request after the lock has been taken.
    queue
        .call_checked(move || Stop::new().scope(|| lock_or_unlock(&call)))
        .await
}

fn lock_or_unlock(call: &DavCall) -> Result<Response<Body>, Failure> {
    call.lookup_budget.reset();
    let resolved = call.resolve(FinalSymlink::Follow)?;
    call.conditions.check(call, &resolved)?;
    let Resolved::Found(FoundNode { node, .. }) = resolved else {
        return Err(Error::not_found(call.head.uri.path()).into());
    };
    if !node.is_file() {
        return Err(Failure::new(
            StatusCode::FORBIDDEN,
            "only files can be locked for a user",
        ));
    }
    if call.method().as_str() == "LOCK" {
        lock(call, &node)
    } else {
        unlock(call, &node)
    }
}

/// Locks a file for the user, or extends the lock that the user has.
fn lock(call: &DavCall, file: &Node) -> Result<Response<Body>, Failure> {
    let drive = &call.service.drive;
    let actor = call.actor();
    let result = match current_lock(&call.service, file) {
        Some(own) if own.exempts_holder && own.user == actor.user => {
            drive.locks().refresh(&actor, &own.token, LIFETIME_S)
        }
        _ => {
            let is_automatic = call.header_text(TYPE_HEADER)? == Some(AUTOMATIC_TYPE);
            let owner_xml = if is_automatic { AUTOMATIC_OWNER } else { "" };
            drive
                .locks()
                .acquire_for_user(&actor, file.id, owner_xml, LIFETIME_S)
        }
    };
    let lock = match result {
        Ok(lock) => lock,
        Err(error) if error.kind() == ErrorKind::Locked => {
            return match current_lock(&call.service, file) {
                Some(other) => Ok(properties_response(StatusCode::LOCKED, Some(&other))),
                // An ancestor folder is locked, or a mount is using the file.
                None => Err(error.into()),
            };
        }
        Err(error) => return Err(error.into()),
    };

    if !is_in_tree(drive.catalog(), file.id)? {
        // Another client deleted the file just before the lock was taken.
        drive.locks().release(&actor, &lock.token)?;
        return Err(Error::not_found(call.head.uri.path()).into());
    }
    Ok(properties_response(StatusCode::OK, Some(&lock)))
}

/// Releases the user's lock.
fn unlock(call: &DavCall, file: &Node) -> Result<Response<Body>, Failure> {
    let Some(lock) = current_lock(&call.service, file) else {
        return Ok(properties_response(StatusCode::PRECONDITION_FAILED, None));
    };
    // Ordinary WebDAV locks can be released only with their token.
    let is_user_owned = lock.exempts_holder;
    if !is_user_owned {
        return Ok(properties_response(StatusCode::LOCKED, Some(&lock)));
    }
    let drive = &call.service.drive;
    match drive.locks().release(&call.actor(), &lock.token) {
        Ok(()) => Ok(properties_response(StatusCode::OK, None)),
        Err(error) => match error.kind() {
            ErrorKind::Denied => Ok(properties_response(StatusCode::LOCKED, Some(&lock))),
            // The lock has expired since it was looked up above.
            ErrorKind::NotFound => Ok(properties_response(StatusCode::PRECONDITION_FAILED, None)),
            _ => Err(error.into()),
        },
    }
}

/// Returns the lock on a file. If there are several shared locks, returns the first.
fn current_lock(service: &Service, file: &Node) -> Option<Lock> {
    let no_preferred_user = "";
    let limit = 1;
    let locks = service.drive.locks();
    locks.on_node(file.id, no_preferred_user, limit).pop()
}

/// Returns true if the client is a Nextcloud client and another user has locked the file. The
/// client is then shown read-only permissions, because it looks at a file's lock only when the
/// permissions or the entity tag change, and a new tag would make it download the file again.
/// Source: nextcloud/desktop, `discovery.cpp`.
pub(crate) fn is_locked_by_other(service: &Service, file: &Node, user: &str) -> bool {
    service.is_nextcloud()
        && file.is_file()
        && current_lock(service, file).is_some_and(|lock| lock.user != user)
}

/// Returns the value of a lock property of `file`. Returns `None` for other properties. On an
/// unlocked file, only `lock` has a value, which is empty.
pub(super) fn text(service: &Service, live: LiveProp, file: &Node) -> Option<String> {
    let is_lock_property = file.is_file() && PROPERTIES.contains(&live);
    if is_lock_property {
        property_text(live, current_lock(service, file).as_ref())
    } else {
        None
    }
}

fn property_text(live: LiveProp, lock: Option<&Lock>) -> Option<String> {
    let Some(lock) = lock else {
        return match live {
            LiveProp::Lock => Some(String::new()),
            _ => None,
        };
    };
    Some(match live {
        LiveProp::Lock => "1".to_owned(),
        LiveProp::LockOwner | LiveProp::LockOwnerName => lock.user.clone(),
        LiveProp::LockOwnerType if lock.exempts_holder && lock.owner_xml == AUTOMATIC_OWNER => {
            AUTOMATIC_TYPE.to_owned()
        }
        // Ordinary WebDAV locks are reported as manual locks.
        LiveProp::LockOwnerType => MANUAL_TYPE.to_owned(),
        LiveProp::LockTime => (lock.expires.secs() - lock.timeout_s as i64).to_string(),
        LiveProp::LockTimeout => lock.timeout_s.to_string(),
        LiveProp::LockToken => lock.token.clone(),
        _ => return None,
    })
}

/// Returns a response with all the lock properties, which are empty if there is no lock.
fn properties_response(status: StatusCode, lock: Option<&Lock>) -> Response<Body> {
    let mut out = XmlWriter::document(1024).for_nextcloud(true);
    out.open_with(
        "D:prop",
        [("D".into(), DAV), ("N".into(), NEXTCLOUD)].into_iter(),
    );
    for live in PROPERTIES {
        out.element(live.tag(), &property_text(live, lock).unwrap_or_default());
    }
    Body::whole(out.finish()).xml_response(status)
}
