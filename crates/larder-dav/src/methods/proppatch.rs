//! PROPPATCH: applies all property changes in one commit, or none. Source: RFC 4918 § 9.2.

use crate::body::Body;
use crate::call::DavCall;
use crate::failure::Failure;
use crate::methods::display_name;
use crate::methods::multistatus::{self, Names};
use crate::methods::props::{self, LiveProp};
use crate::path::{FinalSymlink, Resolved};
use crate::xml::{self, Element};
use crate::xml_lexis::{PropName, Tag};
use crate::{Incoming, date, dead, whole};
use bytes::Bytes;
use http::{Response, StatusCode};
use larder_core::{Error, Name, Node, Result, Timestamp};
use larder_drive::retry_on_conflict;
use larder_store::catalog::{Attrs, XATTR_MAX_BYTES, XattrMode};
use larder_store::{Durability, Expect, Op};
use std::collections::HashMap;
use std::sync::Arc;

/// Answers PROPPATCH.
pub(crate) async fn proppatch(call: Arc<DavCall>, body: Incoming) -> Result<Response<Body>, Failure> {
    call.may_write()?;
    let body = whole(body).await?;
    let source = String::from_utf8(body).map_err(|_| Failure::bad_request("invalid XML: expected UTF-8"))?;
    let root = xml::parse(&source)?;
    if !root.is_dav("propertyupdate") {
        return Err(Failure::bad_request("invalid XML: expected propertyupdate"));
    }
    let mut names = Names::default();
    let name = call.place.name(&call.service.settings.projects);
    let changes = changes(&root, &mut names, name.as_ref())?;
    if changes.is_empty() {
        return Err(Failure::bad_request("invalid XML: expected a property to set or remove"));
    }
    let lane = call.lane.clone();
    // `retry_on_conflict` repeats the attempt if a concurrent commit changed the node.
    let attempt = move || apply(&call, &names, &changes);
    let answer = lane.change(move || retry_on_conflict(Failure::is_concurrent_change, attempt)).await;
    answer.map(|body| multistatus::answer(Body::whole(body)))
}

/// A change of one property.
struct Change {
    name: PropName,
    /// The property's element name in the response.
    tag: Tag,
    step: Step,
}

#[derive(Clone)]
enum Step {
    Dead(Option<String>),
    Attrs(Attrs),
    Executable(bool),
    /// Marks the node as a favourite of the user, or removes the mark.
    Favourite(bool),
    /// Succeeds without a change, as when a client removes a live value.
    Nothing,
    /// The status, and the precondition element of RFC 4918 § 16.
    Refused(StatusCode, Option<&'static str>),
}

/// The zero of Windows' file times, 1601-01-01, in Unix time. Explorer sends it for a time that it does not
/// want to change. Source: [MS-FSCC] § 2.4.7.
const UNSET_S: i64 = -11_644_473_600;

const PROTECTED: Step = Step::Refused(StatusCode::FORBIDDEN, Some("D:cannot-modify-protected-property"));
const UNREADABLE: Step = Step::Refused(StatusCode::CONFLICT, None);
const TOO_LARGE: Step = Step::Refused(StatusCode::INSUFFICIENT_STORAGE, None);
/// Replaces a change that would succeed if no other one failed.
const DEPENDENT: Step = Step::Refused(StatusCode::FAILED_DEPENDENCY, None);

/// Returns the changes that the request body lists, in document order, for a resource called `name`.
fn changes(root: &Element, names: &mut Names, name: Option<&Name>) -> Result<Vec<Change>, Failure> {
    let mut changes = Vec::new();
    for instruction in root.children() {
        let set = instruction.is_dav("set");
        if !set && !instruction.is_dav("remove") {
            continue;
        }
        let props = instruction.children().filter(|child| child.is_dav("prop"));
        for property in props.flat_map(Element::children) {
            let tag = names.add(&property.name)?;
            let step = if set { setting(property, name) } else { removing(&property.name) };
            changes.push(Change { name: property.name.clone(), tag, step });
        }
    }
    Ok(changes)
}

fn setting(property: &Element, own_name: Option<&Name>) -> Step {
    let name = &property.name;
    let text = property.text();
    let text = text.trim();
    let time = |set: fn(Timestamp) -> Attrs| match date::parse_secs(text) {
        Some(UNSET_S) => Step::Nothing,
        Some(secs) => Step::Attrs(set(Timestamp::new(secs, 0))),
        None => UNREADABLE,
    };
    match LiveProp::find(name) {
        Some(LiveProp::DisplayName) => {
            let value = display_name::attribute(own_name, text);
            if value.len() > XATTR_MAX_BYTES { TOO_LARGE } else { Step::Dead(Some(value)) }
        }
        Some(LiveProp::WinCreation) => time(|t| Attrs { btime: Some(t), ..Attrs::default() }),
        Some(LiveProp::WinModified) => time(|t| Attrs { mtime: Some(t), ..Attrs::default() }),
        Some(LiveProp::WinAccess) => time(|t| Attrs { atime: Some(t), ..Attrs::default() }),
        Some(LiveProp::WinAttributes) if props::is_attributes(text) => Step::Dead(Some(text.to_owned())),
        Some(LiveProp::WinAttributes) => UNREADABLE,
        Some(LiveProp::Executable) => match text {
            "T" => Step::Executable(true),
            "F" => Step::Executable(false),
            _ => UNREADABLE,
        },
        Some(LiveProp::Favourite) => match text {
            "1" => Step::Favourite(true),
            "0" => Step::Favourite(false),
            _ => UNREADABLE,
        },
        // With a new time, rclone also sends the checksums of the content. The stored ones are still right.
        Some(LiveProp::Checksums) => Step::Nothing,
        Some(_) => PROTECTED,
        // rclone sets the modification time of an upload this way, in seconds of Unix time.
        None if property.is_dav("lastmodified") => match text.parse() {
            Ok(secs) => Step::Attrs(Attrs { mtime: Some(Timestamp::new(secs, 0)), ..Attrs::default() }),
            Err(_) => UNREADABLE,
        },
        None => {
            let value = property.standalone();
            if value.as_str().len() > XATTR_MAX_BYTES || name.len() > dead::NAME_MAX_BYTES {
                return TOO_LARGE;
            }
            Step::Dead(Some(value.as_str().to_owned()))
        }
    }
}

fn removing(name: &PropName) -> Step {
    match LiveProp::find(name) {
        None | Some(LiveProp::WinAttributes | LiveProp::DisplayName) => Step::Dead(None),
        Some(LiveProp::WinCreation | LiveProp::WinModified | LiveProp::WinAccess) => Step::Nothing,
        Some(LiveProp::Favourite) => Step::Favourite(false),
        Some(_) => PROTECTED,
    }
}

fn apply(call: &DavCall, names: &Names, changes: &[Change]) -> Result<Bytes, Failure> {
    call.steps.begin(false);
    let resolved = call.resolve(FinalSymlink::Follow)?;
    call.conditions.check(call, &resolved)?;
    let Resolved::Known(found) = &resolved else {
        return Err(Error::not_found(call.head.uri.path()).into());
    };
    let drive = &call.service.drive;
    let (ops, fits) = ops(call, &found.node, changes)?;
    let mut steps: Vec<Step> = changes.iter().map(|change| change.step.clone()).collect();
    if !fits {
        steps
            .iter_mut()
            .filter(|step| matches!(step, Step::Dead(Some(_))))
            .for_each(|step| *step = TOO_LARGE);
    }
    let is_refused = steps.iter().any(|step| matches!(step, Step::Refused(..)));
    if is_refused {
        let others = steps.iter_mut().filter(|step| !matches!(step, Step::Refused(..)));
        others.for_each(|step| *step = DEPENDENT);
    } else if !ops.is_empty() {
        let mut expect = call.conditions.expectations(&resolved);
        // The sizes were summed for this version of the node.
        expect.push(Expect::Version(found.node.id, found.node.version));
        drive.commit(&call.actor(), expect, ops, Durability::Power)?;
    }
    Ok(report(call, &found.node, names, changes.iter().zip(&steps)))
}

/// Returns the operations that make the changes, and true if the node's properties then stay within their
/// size limit.
fn ops(call: &DavCall, node: &Node, changes: &[Change]) -> Result<(Vec<Op>, bool)> {
    let drive = &call.service.drive;
    let mut ops = Vec::new();
    let mut favourite = None;
    // In document order, because the last change of a property wins. Source: RFC 4918 § 9.2.
    let mut there: HashMap<Vec<u8>, (Option<usize>, Option<usize>)> = HashMap::new();
    for change in changes {
        match &change.step {
            Step::Attrs(attrs) => ops.push(Op::SetAttrs { node: node.id, attrs: *attrs }),
            Step::Executable(on) => {
                let mode = if *on { node.mode | props::EXECUTE } else { node.mode & !props::EXECUTE };
                let attrs = Attrs { mode: Some(mode), ..Attrs::default() };
                ops.push(Op::SetAttrs { node: node.id, attrs });
            }
            Step::Dead(value) => {
                let name = dead::key(&change.name);
                let lens = match there.get(&name) {
                    Some(lens) => *lens,
                    None => {
                        let old = dead::raw(drive, node.id, &change.name)?;
                        let old = old.map(|old| name.len() + old.len());
                        (old, old)
                    }
                };
                let new = value.as_ref().map(|value| name.len() + value.len());
                there.insert(name.clone(), (lens.0, new));
                if lens.1.is_some() || value.is_some() {
                    let value = value.clone().map(String::into_bytes);
                    ops.push(Op::SetXattr { node: node.id, name, value, mode: XattrMode::Any });
                }
            }
            Step::Favourite(on) => favourite = Some(*on),
            Step::Nothing | Step::Refused(..) => {}
        }
    }
    if let Some(on) = favourite {
        // Called once: it compares the mark with the stored one, and may read a thousand others.
        ops.extend(drive.favourites().ops(&call.user.name, node.id, on)?);
    }
    let old: usize = there.values().filter_map(|lens| lens.0).sum();
    let new: usize = there.values().filter_map(|lens| lens.1).sum();
    // A node that is over the limit already may still shrink.
    let fits = new <= old || dead::bytes(drive, node.id)?.saturating_sub(old) + new <= dead::NODE_MAX_BYTES;
    Ok((ops, fits))
}

fn report<'a>(
    call: &DavCall,
    node: &Node,
    names: &Names,
    changes: impl Iterator<Item = (&'a Change, &'a Step)>,
) -> Bytes {
    let mut out = names.begin(&call.service, 0);
    out.open("D:response");
    out.open("D:href");
    out.bytes(&call.place.href(&call.service.settings, node.is_folder()));
    out.close();
    for (change, step) in changes {
        let (status, condition) = match step {
            Step::Refused(status, condition) => (*status, *condition),
            _ => (StatusCode::OK, None),
        };
        out.open("D:propstat");
        out.open("D:prop");
        out.empty_tag(&change.tag);
        out.close();
        let reason = status.canonical_reason().unwrap_or_default();
        out.element("D:status", &format!("HTTP/1.1 {} {reason}", status.as_u16()));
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

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::fuzz_text;

    #[test]
    fn no_proppatch_body_panics() {
        let body = "<D:propertyupdate xmlns:D='DAV:' xmlns:M='urn:schemas-microsoft-com:'><D:set><D:prop>\
                    <M:Win32LastModifiedTime>Sun, 06 Nov 1994 08:49:37 GMT</M:Win32LastModifiedTime>\
                    <D:lastmodified>1700000000</D:lastmodified><x xmlns='urn:x'>a<b/></x></D:prop></D:set>\
                    <D:remove><D:prop><D:displayname/></D:prop></D:remove></D:propertyupdate>";
        fuzz_text(&[body], |body| {
            let Ok(root) = xml::parse(body) else { return };
            drop(changes(&root, &mut Names::default(), None));
        });
    }
}
