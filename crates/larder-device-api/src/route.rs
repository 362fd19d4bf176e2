//! Parses request paths into protocol endpoints, which `lib.rs` then dispatches.
//!
//! A new endpoint that modifies anything must be listed in `action`, because unlisted endpoints
//! only require read permission.

use crate::describe::RESPONSE_BUDGET_BYTES;
use crate::{locks, rules, states};
use http::{HeaderValue, Method, StatusCode, header};
use larder_api_common::Failure;
use larder_core::chunker::MAX_BYTES as CHUNK_MAX_BYTES;
use larder_core::{ChunkId, ErrorKind, NodeId};
use larder_device_proto::{
    CHUNK_ID_BYTES, MAX_MISSING_QUERY_IDS, MAX_PUSH_BYTES, MAX_UPLOAD_CHUNKS, unescape_bytes,
};
use larder_services::ProjectAction;
use std::borrow::Cow;

/// Maximum path length in bytes. The longest valid path contains a 255-byte project name with every
/// byte encoded as `%XX`, a 20-digit node ID and a 64-digit hash.
const MAX_PATH_BYTES: usize = 1024;

/// Memory needed for a chunk upload: one batch being received and one being stored, each of which
/// can exceed its target size by one chunk.
const UPLOAD_MEMORY_BYTES: usize = 4 << 20;
/// Memory needed for the IDs of uploaded chunks.
const IDS_MEMORY_BYTES: usize = MAX_UPLOAD_CHUNKS * CHUNK_ID_BYTES;
/// Bytes of memory needed per byte of JSON, for the text and the parsed values.
const JSON_MEMORY_FACTOR: usize = 4;

/// A protocol endpoint, without its HTTP method.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Route {
    Rules(String),
    Project,
    Node(NodeId),
    Entries(NodeId),
    Tree,
    Lookup(NodeId),
    States,
    Departures,
    Linked,
    Move,
    Copies,
    Chunks(NodeId),
    Chunk(NodeId, ChunkId),
    FileChunks,
    Changes,
    MissingChunks,
    UploadChunks,
    Commits,
    RegisterHosted,
    HostedOnly,
    HostSocket,
    Peers,
    Ranges,
    Locks,
}

impl Route {
    /// Parses a URL path into an endpoint and a project name.
    ///
    /// # Errors
    /// 404 for an unknown endpoint, and 400 for an invalid ID.
    pub(crate) fn parse(path: &str) -> Result<(Route, Cow<'_, str>), Failure> {
        let not_found = || {
            Failure::new(
                StatusCode::NOT_FOUND,
                ErrorKind::NotFound,
                "no API call has this URL",
            )
        };
        if path.len() > MAX_PATH_BYTES {
            return Err(not_found());
        }

        let rest = path.strip_prefix("/api/v1/").ok_or_else(not_found)?;
        let segments: Vec<&str> = rest.split('/').collect();
        match segments[..] {
            ["projects", project, ref rest @ ..] if !project.is_empty() => {
                let route = Self::parse_in_project(rest)?.ok_or_else(not_found)?;
                Ok((route, decode_project_name(project)?))
            }
            _ => Err(not_found()),
        }
    }

    /// Parses the part of the path after the project name. Returns `None` for an unknown endpoint.
    fn parse_in_project(rest: &[&str]) -> Result<Option<Route>, Failure> {
        Ok(Some(match rest {
            [] => Route::Project,
            ["tree"] => Route::Tree,
            ["states"] => Route::States,
            ["moved"] => Route::Departures,
            ["linked"] => Route::Linked,
            ["moves"] => Route::Move,
            ["copies"] => Route::Copies,
            ["changes"] => Route::Changes,
            ["chunks", "read"] => Route::FileChunks,
            ["chunks", "missing"] => Route::MissingChunks,
            ["chunks"] => Route::UploadChunks,
            ["commits"] => Route::Commits,
            ["held"] => Route::RegisterHosted,
            ["held", "only"] => Route::HostedOnly,
            ["holder"] => Route::HostSocket,
            ["peers"] => Route::Peers,
            ["ranges"] => Route::Ranges,
            ["editing"] => Route::Locks,
            ["devices", id, "rules"] => Route::Rules((*id).to_owned()),
            ["nodes", id] => Route::Node(parse_node_id(id)?),
            ["nodes", id, "entries"] => Route::Entries(parse_node_id(id)?),
            ["nodes", id, "lookup"] => Route::Lookup(parse_node_id(id)?),
            ["nodes", id, "chunks"] => Route::Chunks(parse_node_id(id)?),
            ["nodes", id, "chunks", hash] => {
                Route::Chunk(parse_node_id(id)?, parse_chunk_id(hash)?)
            }
            _ => return Ok(None),
        }))
    }

    /// Returns the project permission that the endpoint requires, or `None` for the device rules
    /// endpoint.
    pub(crate) fn action(&self) -> Option<ProjectAction> {
        match self {
            Route::Rules(_) => None,
            Route::UploadChunks | Route::Commits | Route::Ranges => Some(ProjectAction::Write),
            // A request for the root node can read any chunk of the project. Writers may do that,
            // because they could also read any chunk by committing a file that refers to it.
            Route::Chunks(NodeId::ROOT) => Some(ProjectAction::Write),
            Route::RegisterHosted
            | Route::HostSocket
            | Route::Locks
            | Route::Move
            | Route::Copies => Some(ProjectAction::Write),
            _ => Some(ProjectAction::Read),
        }
    }

    /// Returns the memory needed for a request body of `length` bytes and its response, or 0 if
    /// that is only a few KiB. The response's share stays reserved until the client has read it.
    pub(crate) fn memory_bytes(&self, length: usize) -> usize {
        match self {
            Route::Commits => {
                JSON_MEMORY_FACTOR * length.min(MAX_PUSH_BYTES) + RESPONSE_BUDGET_BYTES
            }
            Route::RegisterHosted => JSON_MEMORY_FACTOR * length.min(MAX_PUSH_BYTES),
            Route::States => {
                JSON_MEMORY_FACTOR * length.min(states::MAX_BODY_BYTES) + RESPONSE_BUDGET_BYTES
            }
            Route::Locks => JSON_MEMORY_FACTOR * length.min(locks::MAX_BODY_BYTES),
            Route::Rules(_) => JSON_MEMORY_FACTOR * length.min(rules::MAX_BODY_BYTES),
            Route::UploadChunks => {
                let batch_bytes = length.min(UPLOAD_MEMORY_BYTES);
                // A chunk can take as little as 5 bytes in the request, but its ID takes 32 in the
                // response, which is less than 8 times as much.
                let id_bytes = length.saturating_mul(8).min(IDS_MEMORY_BYTES);
                // Even a short request can decompress to a whole chunk.
                CHUNK_MAX_BYTES + batch_bytes.max(id_bytes)
            }
            // The response can repeat every ID in the request.
            Route::MissingChunks => 2 * length.min(MAX_MISSING_QUERY_IDS * CHUNK_ID_BYTES),
            // A single node can have 1 MiB of attributes.
            Route::Project | Route::Node(_) => RESPONSE_BUDGET_BYTES,
            Route::Entries(_)
            | Route::Tree
            | Route::Lookup(_)
            | Route::Departures
            | Route::Linked
            | Route::HostedOnly
            | Route::Changes => RESPONSE_BUDGET_BYTES,
            Route::Chunks(_) | Route::Chunk(..) | Route::FileChunks => CHUNK_MAX_BYTES,
            _ => 0,
        }
    }

    /// Checks that the endpoint supports `method`.
    ///
    /// # Errors
    /// 405, with an `Allow` header.
    pub(crate) fn check_method(&self, method: &Method) -> Result<(), Failure> {
        let allowed = match self {
            Route::Rules(_) => "GET, HEAD, PUT",
            Route::Chunks(_)
            | Route::MissingChunks
            | Route::UploadChunks
            | Route::Commits
            | Route::Ranges
            | Route::Tree
            | Route::States
            | Route::Departures
            | Route::Linked
            | Route::Move
            | Route::Copies
            | Route::HostedOnly
            | Route::FileChunks
            | Route::Locks
            | Route::RegisterHosted => "POST",
            Route::HostSocket | Route::Peers => "GET",
            Route::Project
            | Route::Node(_)
            | Route::Entries(_)
            | Route::Lookup(_)
            | Route::Chunk(..)
            | Route::Changes => "GET, HEAD",
        };
        check_method(allowed, method)
    }
}

/// Checks that `method` is among `allowed`, which is the value of an `Allow` header.
///
/// # Errors
/// 405, with that header.
pub(crate) fn check_method(allowed: &'static str, method: &Method) -> Result<(), Failure> {
    if allowed.split(", ").any(|name| name == method.as_str()) {
        return Ok(());
    }

    let message = format!("method not allowed: expected {allowed}");
    let failure = Failure::new(
        StatusCode::METHOD_NOT_ALLOWED,
        ErrorKind::Unsupported,
        message,
    );
    Err(failure.header(header::ALLOW, HeaderValue::from_static(allowed)))
}

/// Percent-decodes a project name.
fn decode_project_name(name: &str) -> Result<Cow<'_, str>, Failure> {
    if !name.contains('%') {
        return Ok(Cow::Borrowed(name));
    }
    let text = unescape_bytes(name)
        .ok()
        .and_then(|bytes| String::from_utf8(bytes).ok());
    text.map(Cow::Owned)
        .ok_or_else(|| Failure::invalid("project", "expected percent-encoded UTF-8"))
}

fn parse_node_id(text: &str) -> Result<NodeId, Failure> {
    let is_decimal = text.bytes().all(|byte| byte.is_ascii_digit());
    match text.parse() {
        Ok(number) if is_decimal => Ok(NodeId(number)),
        _ => Err(Failure::invalid(
            "node",
            "expected a decimal number below 2^64",
        )),
    }
}

fn parse_chunk_id(text: &str) -> Result<ChunkId, Failure> {
    let mut id = [0; 32];
    let is_hex = text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    if !is_hex {
        return Err(Failure::invalid("hash", "expected 64 hexadecimal digits"));
    }
    for (byte, index) in id.iter_mut().zip((0..64).step_by(2)) {
        *byte =
            u8::from_str_radix(&text[index..index + 2], 16).expect("the digits were checked above");
    }
    Ok(ChunkId(id))
}

/// Checks that parsing a path never panics.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(input: &[u8]) {
    drop(Route::parse(&String::from_utf8_lossy(input)));
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};
    use std::collections::BTreeSet;

    const PROTOCOL: &str = include_str!("../../larder-device-proto/PROTOCOL.md");
    const SOURCE: &str = include_str!("route.rs");

    #[test]
    fn protocol_document_describes_every_route() {
        let path = |line: &'static str| {
            let (_, path) = line
                .strip_prefix("### `")?
                .split(['`', '?'])
                .next()?
                .split_once(' ')?;
            let path = path
                .replace("PROJECT", "home")
                .replace("HASH", &"0".repeat(64));
            Some(format!("/api/v1{}", path.replace("ID", "7")))
        };
        let name = |text: &str| {
            text.split(['(', ','])
                .next()
                .unwrap_or_default()
                .trim()
                .to_owned()
        };
        // The documented paths that do not parse here are endpoints of the REST API.
        let call = |line| {
            Route::parse(&path(line)?)
                .ok()
                .map(|(route, _)| name(&format!("{route:?}")))
        };
        let described: BTreeSet<String> = PROTOCOL.lines().filter_map(call).collect();
        let calls = SOURCE
            .split("enum Route {\n")
            .nth(1)
            .and_then(|rest| rest.split("\n}").next());
        let calls: BTreeSet<String> = calls
            .expect("the source defines the routes")
            .lines()
            .map(name)
            .collect();
        assert_eq!(described, calls);
    }

    #[test]
    fn only_protocol_urls_parse_as_routes() {
        for (path, route, project) in [
            (
                "/api/v1/projects/home/nodes/7/chunks",
                Route::Chunks(NodeId(7)),
                "home",
            ),
            ("/api/v1/projects/home/chunks", Route::UploadChunks, "home"),
            (
                "/api/v1/projects/home/chunks/read",
                Route::FileChunks,
                "home",
            ),
            (
                "/api/v1/projects/%C3%BCber%20uns",
                Route::Project,
                "über uns",
            ),
            (
                "/api/v1/projects/work/devices/x/rules",
                Route::Rules("x".to_owned()),
                "work",
            ),
        ] {
            assert_eq!(
                Route::parse(path).expect(path),
                (route, Cow::Borrowed(project)),
                "{path}"
            );
        }
        let long = format!(
            "/api/v1/projects/home/devices/{}/rules",
            "x".repeat(MAX_PATH_BYTES)
        );
        let unknown = [
            "/api",
            "/api/",
            "/api/v1",
            "/api/v1/",
            "/api/v2/devices",
            "/api/v1/other/x/rules",
            "/api/v1/projects",
            "/api/v1/projects/",
            "/api/v1/projects/home/",
            "/api/v1/projects/home/nodes",
            "/api/v1/projects/home/nodes/1/",
            "/api/v1/projects/home/chunks/",
            "/api/v1/projects/home/commits/1",
            "/api/v1/projects/../home",
            &long,
        ];
        for path in unknown {
            let response =
                Route::parse(path).map_err(|failure| failure.into_response().status().as_u16());
            assert_eq!(response, Err(404), "{path}");
        }
        let ids = ["", "+1", "-1", "1.0", "x", "18446744073709551616", "%31"];
        let ids = ids.map(|id| format!("/api/v1/projects/home/nodes/{id}"));
        for path in ids
            .into_iter()
            .chain(["%", "%FF", "%zz"].map(|name| format!("/api/v1/projects/{name}")))
        {
            let response =
                Route::parse(&path).map_err(|failure| failure.into_response().status().as_u16());
            assert_eq!(response, Err(400), "{path}");
        }
    }

    #[test]
    fn fuzzed_paths_never_panic() {
        fuzz(&seeds("http_headers/route"), fuzz_check);
    }
}
