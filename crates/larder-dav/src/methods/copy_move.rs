//! COPY and MOVE. The result appears in a single commit, which also replaces any existing
//! destination. See RFC 4918 § 9.8 and § 9.9.
//!
//! Both methods work across projects. The server performs such a move, through [`DavMover`].

use crate::body::Body;
use crate::call::{DavCall, Depth, read_only_error};
use crate::failure::Failure;
use crate::methods::get::header_value;
use crate::methods::mkcol::reject_trash;
use crate::path::{self, FinalSymlink, FoundNode, ParsedUrl, Resolved};
use crate::{DavMover, Service};
use http::header;
use http::{HeaderValue, Response, StatusCode, Uri};
use larder_core::{Error, ErrorKind, Location, Result, Role};
use larder_drive::{
    Actor, Copier, CopyDepth, Destination, MoveRequest, check_overwrite, is_within,
    retry_on_conflict,
};
use larder_store::Expect;
use larder_store::catalog::Replace;
use std::sync::Arc;

/// Lists the users outside the destination who can still read earlier versions after a move.
const EARLIER_READERS_HEADER: &str = "larder-earlier-readers";

/// Handles COPY and MOVE.
pub(crate) async fn copy_move(call: Arc<DavCall>) -> Result<Response<Body>, Failure> {
    let is_move = call.method().as_str() == "MOVE";
    // An invalid destination is reported only after the permission checks.
    let parsed = destination(&call);
    let to_service = match &parsed {
        Ok(url) => call.service.clone().for_url(url),
        Err(_) => call.service.clone(),
    };
    let is_cross_project = !Arc::ptr_eq(&to_service.drive, &call.service.drive);

    // A copy modifies only the destination project.
    if is_move || !is_cross_project {
        call.check_writable()?;
    }
    if is_cross_project && to_service.role(&call.user) == Role::Viewer {
        return Err(read_only_error(&to_service.drive));
    }

    let url = parsed?;
    let replace = match call.header_text("overwrite")? {
        None | Some("T" | "t") => Replace::Tree,
        Some("F" | "f") => Replace::Nothing,
        Some(_) => {
            return Err(Failure::bad_request(
                "invalid Overwrite header: expected T or F",
            ));
        }
    };
    let depth = if matches!(call.depth()?, Some(Depth::Zero)) {
        CopyDepth::Zero
    } else {
        CopyDepth::Infinity
    };

    let queue = call.queue.clone();
    let to = Target {
        url,
        replace,
        service: to_service,
        is_cross_project,
    };

    // On a concurrent change, resolve both URLs and check the preconditions again, because clients
    // cannot handle such a conflict themselves.
    let work = move || {
        let actor = Actor {
            is_owner: to.service.role(&call.user) == Role::Owner,
            ..call.actor()
        };
        // A large copy can take minutes, during which the user may lose access.
        let permission = || call.queue.check_account();
        if is_move && to.is_cross_project {
            let mover = call
                .service
                .settings
                .mover
                .as_deref()
                .ok_or_else(other_server)?;
            return retry_on_conflict(Failure::is_concurrent_change, || {
                move_across_projects(&call, &to, mover)
            });
        }

        let copier = if to.is_cross_project {
            to.service.drive.copier_from(&call.service.drive, &actor)
        } else {
            call.service.drive.copier(&actor)
        };
        let mut copier = copier.with_permission_check(&permission);

        retry_on_conflict(Failure::is_concurrent_change, || {
            if is_move {
                rename(&call, &to)
            } else {
                copy(&call, &to, depth, &mut copier)
            }
        })
    };
    queue.call_checked(work).await
}

/// The destination of a request, and the kind of node that it may replace.
struct Target {
    url: ParsedUrl,
    replace: Replace,
    /// The service for the destination's project.
    service: Arc<Service>,
    /// True if the destination is in a different project from the source.
    is_cross_project: bool,
}

fn other_server() -> Failure {
    Failure::new(StatusCode::BAD_GATEWAY, "Destination is not on this server")
}

/// Parses the Destination header.
fn destination(call: &DavCall) -> Result<ParsedUrl, Failure> {
    let text = call
        .header_text("destination")?
        .ok_or_else(|| Failure::bad_request("missing Destination header"))?;
    // The parser would drop a fragment or query, and the remaining path would name a different
    // resource.
    if text.contains(['#', '?']) {
        return Err(Failure::bad_request(
            "invalid Destination header: write `#` as %23 and `?` as %3F",
        ));
    }
    let uri: Uri = text
        .parse()
        .map_err(|_| Failure::bad_request("invalid Destination header: expected a URL"))?;

    if uri
        .authority()
        .is_some_and(|authority| !call.is_own_authority(authority))
    {
        return Err(other_server());
    }

    let settings = &call.service.settings;
    let url = match path::parse(&uri, &settings.prefix, &settings.projects) {
        Err(failure) if failure.status() == StatusCode::NOT_FOUND => return Err(other_server()),
        url => url?,
    };
    if matches!(url, ParsedUrl::ServerRoot | ParsedUrl::ProjectList) {
        return Err(Failure::new(
            StatusCode::FORBIDDEN,
            "projects cannot be created over WebDAV",
        ));
    }
    Ok(url)
}

/// The resolved source and destination of a permitted change.
struct Endpoints {
    source: FoundNode,
    to: Location,
    /// True if the destination already exists.
    replaces: bool,
    /// The expectations about the source, so that the preconditions still hold at commit time.
    expect: Vec<Expect>,
}

fn resolve_endpoints(
    call: &DavCall,
    to: &Target,
    final_symlink: FinalSymlink,
) -> Result<Endpoints, Failure> {
    call.lookup_budget.reset();
    let resolved = call.resolve(final_symlink)?;
    call.conditions.check(call, &resolved)?;
    let expect = call.conditions.expectations(&resolved);
    let Resolved::Found(source) = resolved else {
        return Err(Error::not_found(call.head.uri.path()).into());
    };

    // Depth is ignored for files. Source: RFC 4918 § 9.8.3, § 9.9.2 and § 10.2.
    let is_unsupported_depth = matches!(
        (call.depth()?, call.method().as_str()),
        (Some(Depth::One), _) | (Some(Depth::Zero), "MOVE")
    );
    if is_unsupported_depth && source.node.is_folder() {
        return Err(Failure::bad_request(
            "invalid Depth header: expected infinity, or 0 for COPY",
        ));
    }

    let overlap_error = || {
        Failure::new(
            StatusCode::FORBIDDEN,
            "source and destination are the same, or one contains the other",
        )
    };
    // The URL selects the project, so the source's service can also resolve the destination.
    let destination = to
        .url
        .resolve(&call.service, &call.lookup_budget, FinalSymlink::Keep)?;
    let (location, replaces) = match destination {
        Resolved::Vacant { parent, name } => ((parent, name), false),
        Resolved::Found(FoundNode {
            entry: Some(entry),
            node,
        }) => {
            // Another hard link to the source has the same node, so compare the entries too.
            let is_source = !to.is_cross_project
                && node.id == source.node.id
                && source.entry.as_ref() == Some(&entry);
            if is_source {
                return Err(overlap_error());
            }
            if to.replace != Replace::Nothing {
                check_overwrite(&node, &entry.1)?;
            }
            (entry, true)
        }
        // A node without an entry is the root folder of a project.
        Resolved::Found(_) | Resolved::ProjectList if to.is_cross_project => {
            return Err(Failure::new(
                StatusCode::FORBIDDEN,
                "a project cannot be replaced",
            ));
        }
        Resolved::Found(_) | Resolved::ProjectList => return Err(overlap_error()),
        Resolved::MissingParent => {
            return Err(Failure::new(
                StatusCode::CONFLICT,
                "the parent folder of Destination does not exist",
            ));
        }
    };

    reject_trash(location.0, &location.1)?;
    if replaces && to.replace == Replace::Nothing {
        return Err(Failure::new(
            StatusCode::PRECONDITION_FAILED,
            "Destination exists and Overwrite is F",
        ));
    }
    Ok(Endpoints {
        source,
        to: location,
        replaces,
        expect,
    })
}

/// Translates a drive error. `Invalid` means that the source contains the destination, or vice
/// versa.
fn map_error(error: Error, replace: Replace) -> Failure {
    match error.kind() {
        ErrorKind::Invalid => Failure::new(StatusCode::FORBIDDEN, error.to_string()),
        ErrorKind::Exists if replace == Replace::Nothing => {
            Failure::new(StatusCode::PRECONDITION_FAILED, error.to_string())
        }
        ErrorKind::NotFound => {
            Failure::new(StatusCode::CONFLICT, error.to_string()).concurrent_change()
        }
        _ => error.into(),
    }
}

fn copy(
    call: &DavCall,
    to: &Target,
    depth: CopyDepth,
    copier: &mut Copier<'_>,
) -> Result<Response<Body>, Failure> {
    let endpoints = resolve_endpoints(call, to, FinalSymlink::Follow)?;
    let destination = Destination {
        to: endpoints.to,
        replace: to.replace,
        // A commit in another project cannot have expectations about the source.
        expect: if to.is_cross_project {
            Vec::new()
        } else {
            endpoints.expect
        },
    };
    let source = endpoints.source.node;
    let copied = copier.copy(source.id, depth, destination);
    copied.map_err(|error| map_error(error, to.replace))?;
    response(call, &to.url, endpoints.replaces, source.is_folder())
}

fn move_across_projects(
    call: &DavCall,
    to: &Target,
    mover: &dyn DavMover,
) -> Result<Response<Body>, Failure> {
    let endpoints = resolve_endpoints(call, to, FinalSymlink::Keep)?;
    let FoundNode { node, entry } = endpoints.source;
    let request = MoveRequest {
        node: node.id,
        from: entry
            .ok_or_else(|| Failure::new(StatusCode::FORBIDDEN, "projects cannot be moved"))?,
        expect: endpoints.expect,
        to: Destination {
            to: endpoints.to,
            replace: to.replace,
            expect: Vec::new(),
        },
    };

    let earlier_readers = match mover.move_entry(&call.actor(), &request) {
        // The folder contains something that the rules of this client hide.
        Err(error) if error.kind() == ErrorKind::Unsupported => {
            return Err(Failure::new(StatusCode::CONFLICT, error.to_string()));
        }
        moved => moved.map_err(|error| map_error(error, to.replace))?,
    };
    let mut response = response(call, &to.url, endpoints.replaces, node.is_folder())?;
    if !earlier_readers.is_empty() {
        name_earlier_readers(&mut response, &earlier_readers);
    }
    Ok(response)
}

/// Says that `users` can still read earlier versions: in a header, and in a sentence if the status
/// allows a body.
fn name_earlier_readers(response: &mut Response<Body>, users: &[String]) {
    let names = users.join(", ");
    if let Ok(value) = HeaderValue::from_str(&names) {
        response.headers_mut().insert(EARLIER_READERS_HEADER, value);
    }
    if response.status() == StatusCode::CREATED {
        let text = format!(
            "Moved, but {names} can still read earlier versions in the old project's history.\n"
        );
        *response.body_mut() = Body::whole(text.into());
        let media = HeaderValue::from_static("text/plain; charset=utf-8");
        response.headers_mut().insert(header::CONTENT_TYPE, media);
    }
}

fn rename(call: &DavCall, to: &Target) -> Result<Response<Body>, Failure> {
    let endpoints = resolve_endpoints(call, to, FinalSymlink::Keep)?;
    let from = endpoints
        .source
        .entry
        .ok_or_else(|| Failure::new(StatusCode::FORBIDDEN, "projects cannot be moved"))?;

    let drive = &call.service.drive;
    let replaced = if endpoints.replaces {
        let (parent, name) = &endpoints.to;
        Some(drive.lookup(*parent, name)?.id)
    } else {
        None
    };
    // Replacing a folder that contains the source would delete the source too.
    let (source_parent, _) = from;
    if let Some(replaced) = replaced
        && is_within(drive.catalog(), source_parent, replaced)?
    {
        return Err(Failure::new(
            StatusCode::FORBIDDEN,
            "Destination contains the source",
        ));
    }

    let source = endpoints.source.node.id;
    let destination = Destination {
        to: endpoints.to,
        replace: to.replace,
        expect: endpoints.expect,
    };
    let renamed = if replaced == Some(source) {
        drive.rename_onto_hard_link(&call.actor(), source, from, destination)
    } else {
        drive.rename_node(&call.actor(), source, from, destination)
    };
    renamed.map_err(|error| map_error(error, to.replace))?;

    response(
        call,
        &to.url,
        endpoints.replaces,
        endpoints.source.node.is_folder(),
    )
}

fn response(
    call: &DavCall,
    to: &ParsedUrl,
    replaced: bool,
    is_folder: bool,
) -> Result<Response<Body>, Failure> {
    if replaced {
        return Ok(Body::empty_response(StatusCode::NO_CONTENT));
    }
    let mut response = Body::empty_response(StatusCode::CREATED);
    let href = to.href(&call.service.settings, is_folder);
    response
        .headers_mut()
        .insert(header::LOCATION, header_value(href)?);
    Ok(response)
}
