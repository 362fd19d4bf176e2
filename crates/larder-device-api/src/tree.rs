//! Serves the tree: the project, single nodes, listings of folders and subtrees, and path lookups.

use crate::Service;
use crate::describe::{RESPONSE_BUDGET_BYTES, describe, json_bytes, linked_node, readable_node};
use http::{Response, StatusCode, request};
use larder_api_common::{Body, Failure, Incoming, Query, response};
use larder_core::{Error, ErrorKind, Name, NodeId, Result, Role, existing, stop};
use larder_device_proto::{
    MAX_QUERY_NODES, MAX_TREE_FOLDERS, WireEntry, WireHostedOnly, WireNodeIds, WirePage,
    WireProject, WireResolvedPath, WireTreeFolder, WireTreePage, WireTreeRequest, escape_bytes,
    parse_number,
};
use larder_drive::Drive;
use larder_services::HostInfo;
use larder_store::DirEntry;
use std::collections::{HashSet, VecDeque};
use std::sync::Arc;

/// Default number of entries per page.
const DEFAULT_PAGE_ENTRIES: usize = 1024;
/// Maximum number of entries per page.
const MAX_PAGE_ENTRIES: usize = 4096;
/// Maximum size of a request per node ID that it may hold, in bytes. An ID has up to 20 digits.
const REQUEST_BYTES_PER_ID: usize = 32;

/// What the pages of one response contain so far.
#[derive(Default)]
struct Listed {
    /// The approximate size of their JSON.
    bytes: usize,
    /// The folders among their entries.
    subfolders: VecDeque<NodeId>,
}

/// Returns the project's root node, the caller's role, and a change feed cursor.
pub(crate) async fn project(service: Arc<Service>) -> Result<Response<Body>, Failure> {
    let drive = service.drive.clone();
    let shared = service.clone();
    let read = move || -> Result<WireProject> {
        // Read the cursor first, so that the feed replays any change made while the root is being
        // read.
        let cursor = shared.encode_cursor(&drive.catalog().latest_cursor()?)?;
        let root = describe(&drive, &linked_node(&drive, NodeId::ROOT)?)?;
        Ok(WireProject {
            root,
            role: shared.role.name().to_owned(),
            cursor,
        })
    };
    Ok(response::json(
        StatusCode::OK,
        &service.queue.call(read).await?,
    ))
}

pub(crate) async fn node(service: Arc<Service>, id: NodeId) -> Result<Response<Body>, Failure> {
    let drive = service.drive.clone();
    let node = service
        .queue
        .call(move || describe(&drive, &readable_node(&drive, id)?))
        .await?;
    Ok(response::json(StatusCode::OK, &node))
}

/// Returns the requested files whose content depends on a host device.
pub(crate) async fn hosted_only(
    service: Arc<Service>,
    head: &request::Parts,
    body: Incoming,
) -> Result<Response<Body>, Failure> {
    let mut files = read_nodes(head, body).await?;
    // The caller uploads the listed files, which a viewer cannot do.
    if service.role == Role::Viewer {
        files.clear();
    }

    let drive = service.drive.clone();
    let (hosts, project) = (service.services().hosts().clone(), service.number);
    let find = move || -> Result<WireHostedOnly> {
        let mut found = WireHostedOnly::default();
        for id in files {
            stop::check()?;
            let Some(file) = existing(drive.catalog().node(id))? else {
                continue;
            };
            if !drive.hosted().is_hosted_only(&file)? {
                continue;
            }

            // A folder that is shown in place has no host device.
            let devices = hosts.hosts_for_file(project, &drive, &file)?;
            let is_connected = |host: &HostInfo| host.is_online || host.pause.is_some();
            if drive.hosted().is_in_place() || devices.iter().any(is_connected) {
                found.connected.push(id.to_string());
            } else {
                found.disconnected.push(id.to_string());
            }
        }
        Ok(found)
    };
    let found = service.queue.call(find).await?;
    Ok(response::json(StatusCode::OK, &found))
}

/// Returns the requested nodes that have a share link of their own.
pub(crate) async fn linked(
    service: Arc<Service>,
    head: &request::Parts,
    body: Incoming,
) -> Result<Response<Body>, Failure> {
    let mut nodes = read_nodes(head, body).await?;

    let (services, project) = (service.services().clone(), service.number);
    let find = move || -> Result<WireNodeIds> {
        let linked = services.readers().linked(project, &nodes)?;
        nodes.retain(|node| linked.contains(node));
        let nodes = nodes.iter().map(NodeId::to_string).collect();
        Ok(WireNodeIds { nodes })
    };
    let found = service.queue.call(find).await?;
    Ok(response::json(StatusCode::OK, &found))
}

pub(crate) async fn read_nodes(
    head: &request::Parts,
    body: Incoming,
) -> Result<Vec<NodeId>, Failure> {
    let request: WireNodeIds =
        response::read_json(&head.headers, body, MAX_QUERY_NODES * REQUEST_BYTES_PER_ID).await?;
    parse_ids("nodes", &request.nodes, MAX_QUERY_NODES)
}

/// Parses the request field `field`, which must hold 1 to `max` node IDs.
fn parse_ids(field: &'static str, ids: &[String], max: usize) -> Result<Vec<NodeId>, Failure> {
    let invalid = || Failure::invalid(field, format_args!("expected 1 to {max} node IDs"));
    if !(1..=max).contains(&ids.len()) {
        return Err(invalid());
    }
    ids.iter()
        .map(|id| parse_number(id).map(NodeId).map_err(|_| invalid()))
        .collect()
}

/// Returns a page of a folder's entries.
pub(crate) async fn entries(
    service: Arc<Service>,
    id: NodeId,
    query: &Query<'_>,
) -> Result<Response<Body>, Failure> {
    let after = query.after_name()?;
    let limit = query.limit(DEFAULT_PAGE_ENTRIES, MAX_PAGE_ENTRIES)?;
    let drive = service.drive.clone();
    let accepts_zstd = service.accepts_zstd;
    let list = move || {
        ensure_folder(&drive, id)?;
        response::large_json(
            &list_page(&drive, id, after, limit, &mut Listed::default())?,
            accepts_zstd,
        )
    };
    Ok(service.queue.call(list).await?)
}

/// Lists the requested folders and their descendants, until the response is full.
pub(crate) async fn subtrees(
    service: Arc<Service>,
    head: &request::Parts,
    body: Incoming,
    query: &Query<'_>,
) -> Result<Response<Body>, Failure> {
    let limit = query.limit(MAX_PAGE_ENTRIES, MAX_PAGE_ENTRIES)?;
    let request: WireTreeRequest =
        response::read_json(&head.headers, body, MAX_TREE_FOLDERS * REQUEST_BYTES_PER_ID).await?;
    let roots = parse_ids("folders", &request.folders, MAX_TREE_FOLDERS)?;

    let drive = service.drive.clone();
    let accepts_zstd = service.accepts_zstd;
    let list = move || response::large_json(&list_subtrees(&drive, &roots, limit)?, accepts_zstd);
    Ok(service.queue.call(list).await?)
}

/// Lists up to `limit` entries breadth first, so that a large subtree which the device excludes
/// cannot crowd out the folders that it has requested.
fn list_subtrees(drive: &Drive, roots: &[NodeId], mut limit: usize) -> Result<WireTreePage> {
    let mut tree = WireTreePage {
        done: 0,
        folders: Vec::new(),
        damaged: Vec::new(),
    };
    let mut listed = Listed::default();
    // A folder comes up twice if it is below another requested folder, or is moved during the
    // request.
    let mut seen = HashSet::new();

    while limit > 0 && listed.bytes <= RESPONSE_BUDGET_BYTES {
        stop::check()?;
        // The requested folders come first, and then the subfolders that `list_page` has queued.
        let is_requested = tree.done < roots.len();
        let id = if is_requested {
            let root = roots[tree.done];
            tree.done += 1;
            root
        } else if let Some(subfolder) = listed.subfolders.pop_front() {
            subfolder
        } else {
            break;
        };
        let is_new = seen.insert(id);
        if !is_new {
            continue;
        }

        // Only an ID from the request can refer to something that the device may not see.
        let checked = if is_requested {
            ensure_folder(drive, id)
        } else {
            Ok(())
        };
        match checked.and_then(|()| list_page(drive, id, None, limit, &mut listed)) {
            Ok(page) => {
                limit -= page.entries.len();
                tree.folders.push(WireTreeFolder {
                    id: id.to_string(),
                    page,
                });
            }
            Err(error) => match error.kind() {
                // One folder must not fail the others. The device gets the error when it lists that
                // folder.
                ErrorKind::NotFound | ErrorKind::NotADirectory => {}
                ErrorKind::Corrupt => tree.damaged.push(id.to_string()),
                _ => return Err(error),
            },
        }
    }
    Ok(tree)
}

fn ensure_folder(drive: &Drive, id: NodeId) -> Result<()> {
    if readable_node(drive, id)?.is_folder() {
        Ok(())
    } else {
        Err(Error::new(
            ErrorKind::NotADirectory,
            format!("node {id} is not a folder"),
        ))
    }
}

/// Lists up to `limit` entries of a folder, and adds their size and their subfolders to `total`.
fn list_page(
    drive: &Drive,
    id: NodeId,
    mut after: Option<Name>,
    limit: usize,
    total: &mut Listed,
) -> Result<WirePage> {
    let mut entries = Vec::new();
    loop {
        // Request one extra entry to find out whether there is another page.
        let mut listed: Vec<DirEntry> = drive.catalog().list(id, after.as_ref(), limit + 1)?;
        let more = listed.len() > limit;
        listed.truncate(limit);
        after = listed.last().map(|last| last.name.clone());

        for entry in listed.into_iter().filter(|entry| !entry.node.draft) {
            stop::check()?;
            if total.bytes > RESPONSE_BUDGET_BYTES {
                return Ok(WirePage {
                    entries,
                    more: true,
                });
            }
            let node = describe(drive, &entry.node)?;
            total.bytes += json_bytes(&node);
            if entry.node.is_folder() {
                total.subfolders.push_back(entry.node.id);
            }
            entries.push(WireEntry {
                name: escape_bytes(entry.name.as_bytes()),
                node,
            });
        }

        // Skip a page that only contains drafts, because the client would have no name to continue
        // from.
        let should_skip = more && entries.is_empty();
        if !should_skip {
            return Ok(WirePage { entries, more });
        }
    }
}

/// Resolves a path, returning the node for each component up to the first one that does not exist.
pub(crate) async fn lookup(
    service: Arc<Service>,
    id: NodeId,
    query: &Query<'_>,
) -> Result<Response<Body>, Failure> {
    let names = query.path()?;
    let drive = service.drive.clone();
    let read = move || {
        ensure_folder(&drive, id)?;
        Ok::<_, Error>(response::json(
            StatusCode::OK,
            &resolve_path(&drive, id, &names)?,
        ))
    };
    Ok(service.queue.call(read).await?)
}

fn resolve_path(drive: &Drive, mut parent: NodeId, names: &[Name]) -> Result<WireResolvedPath> {
    let mut entries = Vec::with_capacity(names.len());
    let mut bytes = 0;
    for name in names {
        // Fail rather than truncate, because a shorter response would mean that the remaining names
        // do not exist.
        if bytes > RESPONSE_BUDGET_BYTES {
            return Err(Error::invalid(
                "path: the response would be too long: look up fewer names at once",
            ));
        }

        let node = match drive.lookup(parent, name) {
            Ok(node) => node,
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                break;
            }
            Err(error) => return Err(error),
        };

        parent = node.id;
        let node = describe(drive, &node)?;
        bytes += json_bytes(&node);
        entries.push(WireEntry {
            name: escape_bytes(name.as_bytes()),
            node,
        });
    }

    let complete = entries.len() == names.len();
    Ok(WireResolvedPath { entries, complete })
}
