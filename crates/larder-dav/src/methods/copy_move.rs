//! COPY and MOVE: the result appears in one commit, which also replaces an existing target. Source: RFC 4918
//! § 9.8 and § 9.9.
//!
//! COPY also works between projects. MOVE does not, because the file would lose its history. Clients of
//! Nextcloud do not know projects, so for them it is a copy, after which the source is deleted.

use crate::Service;
use crate::body::Body;
use crate::call::{DavCall, Depth, only_reads};
use crate::failure::Failure;
use crate::methods::get::value;
use crate::path::{self, FinalSymlink, FoundNode, ParsedUrl, Resolved};
use http::header;
use http::{Response, StatusCode, Uri};
use larder_core::{Error, ErrorKind, Location, Node, Result, Role};
use larder_drive::{Actor, Copier, CopyDepth, Destination, SeenNode, is_within, retry_on_conflict};
use larder_store::Expect;
use larder_store::catalog::Replace;
use std::cell::Cell;
use std::sync::Arc;

/// The most attempts at a move to another project if its source changes all the time. Each copy that was made
/// for nothing stays among the deleted files.
const MOVES_MAX: u32 = 10;

/// Answers COPY and MOVE.
pub(crate) async fn copy_move(call: Arc<DavCall>) -> Result<Response<Body>, Failure> {
    let moves = call.method().as_str() == "MOVE";
    let place = destination(&call);
    let service = place.as_ref().map_or_else(|_| call.service.clone(), |to| call.service.clone().about(to));
    let is_elsewhere = !Arc::ptr_eq(&service.drive, &call.service.drive);
    // A copy changes only the project to which it goes.
    if moves || !is_elsewhere {
        call.may_write()?;
    }
    if moves && is_elsewhere && !call.service.is_nextcloud() {
        let what = "files cannot be moved to another project: copy them there, and then delete them here";
        return Err(Failure::new(StatusCode::BAD_GATEWAY, what));
    }
    if is_elsewhere && service.role(&call.user) == Role::Viewer {
        return Err(only_reads());
    }
    let url = place?;
    let replace = match call.text("overwrite")? {
        None | Some("T" | "t") => Replace::Tree,
        Some("F" | "f") => Replace::Nothing,
        Some(_) => return Err(Failure::bad_request("invalid Overwrite header: expected T or F")),
    };
    let depth = match (call.depth()?, moves) {
        (None | Some(Depth::Infinity), _) => CopyDepth::Infinity,
        (Some(Depth::Zero), false) => CopyDepth::Zero,
        // Source: RFC 4918 § 9.9.2 for MOVE, § 9.8.3 for COPY.
        (Some(_), _) => {
            return Err(Failure::bad_request("invalid Depth header: expected infinity, or 0 for COPY"));
        }
    };
    let lane = call.lane.clone();
    let to = Target { url, replace, service, is_elsewhere };
    // If another writer interferes, both ends and the preconditions are checked again: a client
    // could not handle that conflict.
    let work = move || {
        let actor = Actor { is_owner: to.service.role(&call.user) == Role::Owner, ..call.actor() };
        // A large copy takes minutes, in which the user may lose access.
        let permission = || call.lane.check_account();
        let copier = if to.is_elsewhere {
            to.service.drive.copier_from(&call.service.drive, &actor)
        } else {
            call.service.drive.copier(&actor)
        };
        let mut copier = copier.permitted_by(&permission);
        let moves_left = Cell::new(MOVES_MAX);
        let may_retry = |failure: &Failure| failure.is_concurrent_change() && moves_left.get() > 0;
        retry_on_conflict(may_retry, || {
            if moves && to.is_elsewhere {
                moves_left.set(moves_left.get() - 1);
                move_elsewhere(&call, &to, &actor, &mut copier)
            } else if moves {
                rename(&call, &to)
            } else {
                copy(&call, &to, depth, &mut copier)
            }
        })
    };
    lane.change(work).await
}

/// The target of a request, and the kind of node that it may replace.
struct Target {
    url: ParsedUrl,
    replace: Replace,
    /// The service for the project of the URL.
    service: Arc<Service>,
    /// True if that is another project than that of the source.
    is_elsewhere: bool,
}

/// Parses the Destination header.
fn destination(call: &DavCall) -> Result<ParsedUrl, Failure> {
    let text = call.text("destination")?.ok_or_else(|| Failure::bad_request("missing Destination header"))?;
    // The parser drops a fragment, and a path has no query: the rest would name another resource.
    if text.contains(['#', '?']) {
        return Err(Failure::bad_request("invalid Destination header: write `#` as %23 and `?` as %3F"));
    }
    let uri: Uri =
        text.parse().map_err(|_| Failure::bad_request("invalid Destination header: expected a URL"))?;
    let elsewhere = || Failure::new(StatusCode::BAD_GATEWAY, "Destination is not on this server");
    if uri.authority().is_some_and(|authority| !call.is_own(authority)) {
        return Err(elsewhere());
    }
    let place = path::parse(&uri, &call.service.settings.prefix, &call.service.settings.projects);
    let place = place
        .map_err(|failure| if failure.status() == StatusCode::NOT_FOUND { elsewhere() } else { failure })?;
    if matches!(place, ParsedUrl::Site | ParsedUrl::Top) {
        return Err(Failure::new(StatusCode::FORBIDDEN, "projects cannot be created over WebDAV"));
    }
    Ok(place)
}

/// The resolved source and destination of a permitted change.
struct Ends {
    source: FoundNode,
    to: Location,
    /// The folder and name of the destination are taken.
    replaces: bool,
    /// Expectations of the commit, so that the preconditions still hold at that moment. A commit in another
    /// project cannot expect anything of the source.
    expect: Vec<Expect>,
}

fn ends(call: &DavCall, to: &Target, last: FinalSymlink) -> Result<Ends, Failure> {
    call.steps.begin(false);
    let resolved = call.resolve(last)?;
    call.conditions.check(call, &resolved)?;
    let expect = if to.is_elsewhere { Vec::new() } else { call.conditions.expectations(&resolved) };
    let Resolved::Known(source) = resolved else {
        return Err(Error::not_found(call.head.uri.path()).into());
    };
    let service = &call.service;
    let same = || {
        Failure::new(StatusCode::FORBIDDEN, "source and destination are the same, or one contains the other")
    };
    let (place, replaces) = match to.url.resolve(service, &call.steps, FinalSymlink::Keep)? {
        Resolved::Free { parent, name } => ((parent, name), false),
        Resolved::Known(FoundNode { entry: Some(entry), node }) => {
            if !to.is_elsewhere && node.id == source.node.id && source.entry.as_ref() == Some(&entry) {
                return Err(same());
            }
            (entry, true)
        }
        Resolved::Known(_) | Resolved::Top if to.is_elsewhere => {
            return Err(Failure::new(StatusCode::FORBIDDEN, "a project cannot be replaced"));
        }
        Resolved::Known(_) | Resolved::Top => return Err(same()),
        Resolved::Nowhere => {
            return Err(Failure::new(StatusCode::CONFLICT, "the folder of Destination does not exist"));
        }
    };
    if replaces && to.replace == Replace::Nothing {
        return Err(Failure::new(StatusCode::PRECONDITION_FAILED, "Destination exists and Overwrite is F"));
    }
    Ok(Ends { source, to: place, replaces, expect })
}

/// Translates an error of the drive. `Invalid` means that one end contains the other.
fn refused(error: Error, replace: Replace) -> Failure {
    match error.kind() {
        ErrorKind::Invalid => Failure::new(StatusCode::FORBIDDEN, error.to_string()),
        ErrorKind::Exists if replace == Replace::Nothing => {
            Failure::new(StatusCode::PRECONDITION_FAILED, error.to_string())
        }
        ErrorKind::NotFound => Failure::new(StatusCode::CONFLICT, error.to_string()).disturbed(),
        _ => error.into(),
    }
}

fn copy(
    call: &DavCall,
    to: &Target,
    depth: CopyDepth,
    copier: &mut Copier<'_>,
) -> Result<Response<Body>, Failure> {
    let (ends, _) = make_copy(call, to, depth, copier)?;
    answer(call, &to.url, ends.replaces, ends.source.node.is_folder())
}

/// Copies a resource. Returns both ends, and the copy.
fn make_copy(
    call: &DavCall,
    to: &Target,
    depth: CopyDepth,
    copier: &mut Copier<'_>,
) -> Result<(Ends, Node), Failure> {
    let mut ends = ends(call, to, FinalSymlink::Follow)?;
    let expect = std::mem::take(&mut ends.expect);
    let destination = Destination { to: ends.to.clone(), replace: to.replace, expect };
    let copied = copier.copy(ends.source.node.id, depth, destination);
    Ok((ends, copied.map_err(|error| refused(error, to.replace))?))
}

/// Copies a resource to another project, and then deletes it here. If it has changed meanwhile, it stays, and
/// the copy goes. `actor` is the user in the other project.
fn move_elsewhere(
    call: &DavCall,
    to: &Target,
    actor: &Actor,
    copier: &mut Copier<'_>,
) -> Result<Response<Body>, Failure> {
    call.steps.begin(false);
    let drive = &call.service.drive;
    let Resolved::Known(FoundNode { node, entry }) = call.resolve(FinalSymlink::Keep)? else {
        return Err(Error::not_found(call.head.uri.path()).into());
    };
    let entry = entry.ok_or_else(|| Failure::new(StatusCode::FORBIDDEN, "projects cannot be moved"))?;
    // Otherwise a lock on the source would be noticed only after the copy.
    drive.locks().check(&call.actor(), entry.0, false)?;
    drive.locks().check(&call.actor(), node.id, true)?;
    let source = SeenNode::new(drive, node, entry)?;
    let (ends, copy) = make_copy(call, to, CopyDepth::Infinity, copier)?;
    let copy = SeenNode::new(&to.service.drive, copy, ends.to);
    if let Err(error) = source.remove(&call.actor()) {
        // With `Overwrite: F`, the next attempt needs a free name. After some errors, the source may be gone.
        if !ends.replaces
            && source.is_there()
            && let Ok(copy) = copy
        {
            // If another user has changed the copy by now, it stays.
            let _ = copy.remove(actor);
        }
        return Err(error.into());
    }
    answer(call, &to.url, ends.replaces, ends.source.node.is_folder())
}

fn rename(call: &DavCall, to: &Target) -> Result<Response<Body>, Failure> {
    let ends = ends(call, to, FinalSymlink::Keep)?;
    let from =
        ends.source.entry.ok_or_else(|| Failure::new(StatusCode::FORBIDDEN, "projects cannot be moved"))?;
    let drive = &call.service.drive;
    let target = if ends.replaces { Some(drive.lookup(ends.to.0, &ends.to.1)?.id) } else { None };
    // Replacing a folder that contains the source would delete the source too.
    if target.map_or(Ok(false), |target| is_within(drive.catalog(), from.0, target))? {
        return Err(Failure::new(StatusCode::FORBIDDEN, "Destination contains the source"));
    }
    let source = ends.source.node.id;
    let destination = Destination { to: ends.to, replace: to.replace, expect: ends.expect };
    let renamed = if target == Some(source) {
        drive.join(&call.actor(), source, from, destination)
    } else {
        drive.rename_node(&call.actor(), source, from, destination)
    };
    renamed.map_err(|error| refused(error, to.replace))?;
    answer(call, &to.url, ends.replaces, ends.source.node.is_folder())
}

fn answer(call: &DavCall, to: &ParsedUrl, replaced: bool, folder: bool) -> Result<Response<Body>, Failure> {
    if replaced {
        return Ok(Body::empty_response(StatusCode::NO_CONTENT));
    }
    let mut response = Body::empty_response(StatusCode::CREATED);
    let href = to.href(&call.service.settings, folder);
    response.headers_mut().insert(header::LOCATION, value(href)?);
    Ok(response)
}
