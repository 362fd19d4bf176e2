//! PROPPATCH, which applies all property changes atomically in one commit. See RFC 4918 § 9.2.

use crate::body::Body;
use crate::call::DavCall;
use crate::failure::Failure;
use crate::methods::display_name;
use crate::methods::multistatus::{self, PropNames};
use crate::methods::props::{self, LiveProp};
use crate::path::{FinalSymlink, Resolved};
use crate::xml::{self, Element};
use crate::xml_names::{PropName, Tag};
use crate::{Incoming, date, dead_properties, read_xml_body};
use bytes::Bytes;
use http::{Response, StatusCode};
use larder_core::{Error, Name, Node, Result, Timestamp};
use larder_drive::retry_on_conflict;
use larder_store::catalog::{Attrs, MAX_XATTR_BYTES, XattrMode};
use larder_store::{Durability, Expect, Op};
use std::collections::HashMap;
use std::sync::Arc;

/// Handles PROPPATCH.
pub(crate) async fn proppatch(
    call: Arc<DavCall>,
    body: Incoming,
) -> Result<Response<Body>, Failure> {
    // An invalid body is reported only after the permission check.
    let request = read_changes(&call, body).await;
    let is_favorite = |change: &Change| matches!(change.action, Action::Favorite(_));
    let changes_only_favorites = request
        .as_ref()
        .is_ok_and(|(_, changes)| changes.iter().all(is_favorite));
    let is_allowed_for_viewers = changes_only_favorites && call.may_star();
    if !is_allowed_for_viewers {
        call.check_writable()?;
    }

    let (names, changes) = request?;
    let queue = call.queue.clone();
    // `retry_on_conflict` repeats the attempt if a concurrent commit changed the node.
    let attempt = move || apply(&call, &names, &changes);
    let response = queue
        .call_checked(move || retry_on_conflict(Failure::is_concurrent_change, attempt))
        .await;
    response.map(|body| multistatus::response(Body::whole(body)))
}

/// Parses the request body, which must list at least one change.
async fn read_changes(call: &DavCall, body: Incoming) -> Result<(PropNames, Vec<Change>), Failure> {
    let body = read_xml_body(body).await?;
    let source =
        String::from_utf8(body).map_err(|_| Failure::bad_request("invalid XML: expected UTF-8"))?;
    let root = xml::parse(&source)?;
    if !root.is_dav("propertyupdate") {
        return Err(Failure::bad_request("invalid XML: expected propertyupdate"));
    }

    let mut names = PropNames::default();
    let name = call.url.name(&call.service.settings.projects);
    let changes = changes(&root, &mut names, name.as_ref())?;
    if changes.is_empty() {
        return Err(Failure::bad_request(
            "invalid XML: expected a property to set or remove",
        ));
    }
    Ok((names, changes))
}

/// A change of one property.
struct Change {
    name: PropName,
    /// The property's element name in the response.
    tag: Tag,
    action: Action,
}

#[derive(Clone)]
enum Action {
    /// Stores a dead property with this value, or removes the property for `None`.
    Dead(Option<String>),
    Attrs(Attrs),
    Executable(bool),
    /// Adds the node to the user's favorites, or removes it.
    Favorite(bool),
    /// Succeeds without a change, for example when a client removes one of the Win32 time
    /// properties.
    NoOp,
    /// The change is rejected with this status, and optionally with a precondition element of
    /// RFC 4918 § 16.
    Rejected(StatusCode, Option<&'static str>),
}

/// The epoch of Windows file times, 1601-01-01, as a Unix time. Explorer sends it for a time that
/// it does not want to change. Source: `[MS-FSCC]` § 2.4.7.
const WINDOWS_EPOCH_S: i64 = -11_644_473_600;

const PROTECTED: Action = Action::Rejected(
    StatusCode::FORBIDDEN,
    Some("D:cannot-modify-protected-property"),
);
const INVALID_VALUE: Action = Action::Rejected(StatusCode::CONFLICT, None);
const TOO_LARGE: Action = Action::Rejected(StatusCode::INSUFFICIENT_STORAGE, None);
/// The result of a change that would have succeeded had another change not failed.
const FAILED_DEPENDENCY: Action = Action::Rejected(StatusCode::FAILED_DEPENDENCY, None);

/// Returns the changes that the request body lists, in document order, for a resource called
/// `name`.
fn changes(
    root: &Element,
    names: &mut PropNames,
    name: Option<&Name>,
) -> Result<Vec<Change>, Failure> {
    let mut changes = Vec::new();
    for instruction in root.children() {
        let is_set = instruction.is_dav("set");
        if !is_set && !instruction.is_dav("remove") {
            continue;
        }

        let props = instruction.children().filter(|child| child.is_dav("prop"));
        for property in props.flat_map(Element::children) {
            let tag = names.add(&property.name)?;
            let action = if is_set {
                set_action(property, name)
            } else {
                remove_action(&property.name)
            };
            changes.push(Change {
                name: property.name.clone(),
                tag,
                action,
            });
        }
    }
    Ok(changes)
}

fn set_action(property: &Element, own_name: Option<&Name>) -> Action {
    let name = &property.name;
    let text = property.text();
    let text = text.trim();
    let time = |set: fn(Timestamp) -> Attrs| match date::parse_secs(text) {
        Some(WINDOWS_EPOCH_S) => Action::NoOp,
        Some(secs) => Action::Attrs(set(Timestamp::new(secs, 0))),
        None => INVALID_VALUE,
    };

    match LiveProp::find(name) {
        Some(LiveProp::DisplayName) => {
            let value = display_name::attribute(own_name, text);
            if value.len() > MAX_XATTR_BYTES {
                TOO_LARGE
            } else {
                Action::Dead(Some(value))
            }
        }
        Some(LiveProp::WinCreation) => time(|t| Attrs {
            btime: Some(t),
            ..Attrs::default()
        }),
        Some(LiveProp::WinModified) => time(|t| Attrs {
            mtime: Some(t),
            ..Attrs::default()
        }),
        Some(LiveProp::WinAccess) => time(|t| Attrs {
            atime: Some(t),
            ..Attrs::default()
        }),
        Some(LiveProp::WinAttributes) if props::is_win32_attributes(text) => {
            Action::Dead(Some(text.to_owned()))
        }
        Some(LiveProp::WinAttributes) => INVALID_VALUE,
        Some(LiveProp::Executable) => match text {
            "T" => Action::Executable(true),
            "F" => Action::Executable(false),
            _ => INVALID_VALUE,
        },
        Some(LiveProp::Favorite) => match text {
            "1" => Action::Favorite(true),
            "0" => Action::Favorite(false),
            _ => INVALID_VALUE,
        },
        // When rclone sets a new time, it also sends the content's checksums. The stored ones are
        // still correct.
        Some(LiveProp::Checksums) => Action::NoOp,
        Some(_) => PROTECTED,
        // rclone sets the modification time of an upload this way, in seconds of Unix time.
        None if property.is_dav("lastmodified") => match text.parse() {
            Ok(secs) => Action::Attrs(Attrs {
                mtime: Some(Timestamp::new(secs, 0)),
                ..Attrs::default()
            }),
            Err(_) => INVALID_VALUE,
        },
        None => {
            let value = property.standalone();
            if value.as_str().len() > MAX_XATTR_BYTES
                || name.len() > dead_properties::MAX_NAME_BYTES
            {
                return TOO_LARGE;
            }
            Action::Dead(Some(value.as_str().to_owned()))
        }
    }
}

fn remove_action(name: &PropName) -> Action {
    match LiveProp::find(name) {
        None | Some(LiveProp::WinAttributes | LiveProp::DisplayName) => Action::Dead(None),
        Some(LiveProp::WinCreation | LiveProp::WinModified | LiveProp::WinAccess) => Action::NoOp,
        Some(LiveProp::Favorite) => Action::Favorite(false),
        Some(_) => PROTECTED,
    }
}

fn apply(call: &DavCall, names: &PropNames, changes: &[Change]) -> Result<Bytes, Failure> {
    call.lookup_budget.reset();
    let resolved = call.resolve(FinalSymlink::Follow)?;
    call.conditions.check(call, &resolved)?;
    let Resolved::Found(found) = &resolved else {
        return Err(Error::not_found(call.head.uri.path()).into());
    };

    let drive = &call.service.drive;
    let (ops, fits) = ops(call, &found.node, changes)?;
    let mut actions: Vec<Action> = changes.iter().map(|change| change.action.clone()).collect();
    if !fits {
        for action in &mut actions {
            if matches!(action, Action::Dead(Some(_))) {
                *action = TOO_LARGE;
            }
        }
    }

    // Either all changes are applied, or none. Source: RFC 4918 § 9.2.
    let is_rejected = actions
        .iter()
        .any(|action| matches!(action, Action::Rejected(..)));
    if is_rejected {
        for action in &mut actions {
            if !matches!(action, Action::Rejected(..)) {
                *action = FAILED_DEPENDENCY;
            }
        }
    } else if !ops.is_empty() {
        let mut expect = call.conditions.expectations(&resolved);
        // The size limit was checked against this version of the node, so require it to be
        // unchanged.
        expect.push(Expect::Version(found.node.id, found.node.version));
        drive.commit(&call.actor(), expect, ops, Durability::Power)?;
    }

    Ok(multistatus_body(
        call,
        &found.node,
        names,
        changes.iter().zip(&actions),
    ))
}

/// Returns the operations that apply the changes, and whether the node's properties will stay
/// within their size limit.
fn ops(call: &DavCall, node: &Node, changes: &[Change]) -> Result<(Vec<Op>, bool)> {
    let drive = &call.service.drive;
    let mut ops = Vec::new();
    let mut favorite = None;
    // For each dead property, its stored size and its size after the changes so far, or `None`
    // where the property is absent. Changes are applied in document order, because the last change
    // of a property wins. Source: RFC 4918 § 9.2.
    let mut sizes: HashMap<Vec<u8>, (Option<usize>, Option<usize>)> = HashMap::new();
    for change in changes {
        match &change.action {
            Action::Attrs(attrs) => ops.push(Op::SetAttrs {
                node: node.id,
                attrs: *attrs,
            }),
            Action::Executable(is_enabled) => {
                let mode = if *is_enabled {
                    node.mode | props::EXECUTE
                } else {
                    node.mode & !props::EXECUTE
                };
                let attrs = Attrs {
                    mode: Some(mode),
                    ..Attrs::default()
                };
                ops.push(Op::SetAttrs {
                    node: node.id,
                    attrs,
                });
            }
            Action::Dead(value) => {
                let name = dead_properties::key(&change.name);
                let (stored_bytes, current_bytes) = match sizes.get(&name) {
                    Some(known) => *known,
                    None => {
                        let stored = dead_properties::get_raw(drive, node.id, &change.name)?;
                        let bytes = stored.map(|stored| name.len() + stored.len());
                        (bytes, bytes)
                    }
                };
                let new_bytes = value.as_ref().map(|value| name.len() + value.len());
                sizes.insert(name.clone(), (stored_bytes, new_bytes));

                let is_already_absent = current_bytes.is_none() && value.is_none();
                if !is_already_absent {
                    let value = value.clone().map(String::into_bytes);
                    ops.push(Op::SetXattr {
                        node: node.id,
                        name,
                        value,
                        mode: XattrMode::Any,
                    });
                }
            }
            Action::Favorite(is_enabled) => favorite = Some(*is_enabled),
            Action::NoOp | Action::Rejected(..) => {}
        }
    }

    if let Some(is_enabled) = favorite {
        // Call `set_ops` only once, because it compares against the stored state and may read a
        // thousand other favorites.
        ops.extend(
            drive
                .favorites()
                .set_ops(&call.user.name, node.id, is_enabled)?,
        );
    }

    let old: usize = sizes.values().filter_map(|(old, _)| *old).sum();
    let new: usize = sizes.values().filter_map(|(_, new)| *new).sum();
    // A node that is already over the limit may still shrink.
    let fits = new <= old
        || dead_properties::total_bytes(drive, node.id)?.saturating_sub(old) + new
            <= dead_properties::MAX_NODE_BYTES;
    Ok((ops, fits))
}

fn multistatus_body<'a>(
    call: &DavCall,
    node: &Node,
    names: &PropNames,
    changes: impl Iterator<Item = (&'a Change, &'a Action)>,
) -> Bytes {
    let capacity_bytes = 0;
    let mut out = names.begin(&call.service, capacity_bytes);
    out.open("D:response");
    out.open("D:href");
    out.bytes(&call.url.href(&call.service.settings, node.is_folder()));
    out.close();

    for (change, action) in changes {
        let (status, condition) = match action {
            Action::Rejected(status, condition) => (*status, *condition),
            _ => (StatusCode::OK, None),
        };
        out.open("D:propstat");
        out.open("D:prop");
        out.empty_tag(&change.tag);
        out.close();

        let reason = status.canonical_reason().unwrap_or_default();
        out.element(
            "D:status",
            &format!("HTTP/1.1 {} {reason}", status.as_u16()),
        );
        if let Some(condition) = condition {
            out.open("D:error");
            out.empty(condition);
            out.close();
        }
        out.close();
    }

    out.close();
    out.end_line();
    out.finish()
}

/// Checks that parsing a PROPPATCH body never panics.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(input: &[u8]) {
    let body = &*String::from_utf8_lossy(input);
    let Ok(root) = xml::parse(body) else { return };
    drop(changes(&root, &mut PropNames::default(), None));
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};

    #[test]
    fn parsing_never_panics() {
        fuzz(&seeds("webdav/proppatch"), fuzz_check);
    }
}
