//! Parses request paths into calls of the protocol. `lib.rs` carries them out. A new call that changes
//! something must be listed in `action`: the others need only permission to read.

use crate::describe::ANSWER_BYTES;
use http::{HeaderValue, Method, StatusCode, header};
use larder_api::Failure;
use larder_core::chunker::MAX_BYTES as CHUNK_MAX_BYTES;
use larder_core::{ChunkId, ErrorKind, NodeId};
use larder_protocol::{ASKED_MAX, CHUNK_ID_BYTES, PUSHED_MAX_BYTES, SENT_MAX, bytes_of};
use larder_store::catalog::RECORD_MAX_BYTES;
use larder_team::ProjectAction;
use std::borrow::Cow;

/// The longest path, in bytes. The longest valid one has the name of a project of 255 bytes, each written as
/// `%XX`, a node id of 20 digits and a hash of 64.
const PATH_MAX_BYTES: usize = 1024;

/// Memory of a chunk upload: a batch being received, a batch being stored, and the chunk that exceeds each.
const BODIES_BYTES: usize = 4 << 20;
/// Memory for the ids of uploaded chunks.
const IDS_BYTES: usize = SENT_MAX * CHUNK_ID_BYTES;
/// Bytes of memory for each byte of JSON: its text and its parsed values.
const JSON_COST: usize = 4;

/// A call of the protocol, without its method.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Route {
    Rules(String),
    Project,
    Node(NodeId),
    Entries(NodeId),
    Lookup(NodeId),
    Chunks(NodeId),
    Chunk(NodeId, ChunkId),
    FileChunks,
    Changes,
    News,
    Missing,
    Bodies,
    Commits,
    Held,
    Holder,
    Peers,
    Ranges,
}

impl Route {
    /// Parses the path of a URL. Returns the name of the project, too.
    ///
    /// # Errors
    /// 404 for an unknown call, 400 for an invalid id.
    pub(crate) fn parse(path: &str) -> Result<(Route, Cow<'_, str>), Failure> {
        let nothing = || Failure::new(StatusCode::NOT_FOUND, ErrorKind::NotFound, "no API call has this URL");
        let rest = path.strip_prefix("/api/v1/").filter(|_| path.len() <= PATH_MAX_BYTES);
        let segments: Vec<&str> = rest.ok_or_else(nothing)?.split('/').collect();
        match segments[..] {
            ["projects", project, ref rest @ ..] if !project.is_empty() => {
                Ok((Self::in_project(rest)?.ok_or_else(nothing)?, decoded(project)?))
            }
            _ => Err(nothing()),
        }
    }

    /// Parses the path after the name of a project. Returns `None` for an unknown call.
    fn in_project(rest: &[&str]) -> Result<Option<Route>, Failure> {
        Ok(Some(match rest {
            [] => Route::Project,
            ["changes"] => Route::Changes,
            ["news"] => Route::News,
            ["chunks", "read"] => Route::FileChunks,
            ["chunks", "missing"] => Route::Missing,
            ["chunks"] => Route::Bodies,
            ["commits"] => Route::Commits,
            ["held"] => Route::Held,
            ["holder"] => Route::Holder,
            ["peers"] => Route::Peers,
            ["ranges"] => Route::Ranges,
            ["devices", id, "rules"] => Route::Rules((*id).to_owned()),
            ["nodes", id] => Route::Node(node(id)?),
            ["nodes", id, "entries"] => Route::Entries(node(id)?),
            ["nodes", id, "lookup"] => Route::Lookup(node(id)?),
            ["nodes", id, "chunks"] => Route::Chunks(node(id)?),
            ["nodes", id, "chunks", hash] => Route::Chunk(node(id)?, chunk(hash)?),
            _ => return Ok(None),
        }))
    }

    /// Returns the operation that the call needs permission for, or `None` for one about the rules of a
    /// device.
    pub(crate) fn action(&self) -> Option<ProjectAction> {
        match self {
            Route::Rules(_) => None,
            Route::Missing | Route::Bodies | Route::Commits | Route::Ranges => Some(ProjectAction::Write),
            Route::Held | Route::Holder => Some(ProjectAction::Write),
            _ => Some(ProjectAction::Read),
        }
    }

    /// Returns the memory that a body of `length` bytes and the response may take, or 0 if it is only a few
    /// KiB. The response takes its part until the client has read it.
    pub(crate) fn memory_bytes(&self, length: usize) -> usize {
        match self {
            Route::Commits => JSON_COST * length.min(PUSHED_MAX_BYTES) + ANSWER_BYTES,
            Route::Held => JSON_COST * length.min(PUSHED_MAX_BYTES),
            Route::Rules(_) => JSON_COST * length.min(2 * RECORD_MAX_BYTES),
            // A chunk can have 5 bytes in the body, and has 32 in the response.
            Route::Bodies => length.min(BODIES_BYTES).max(length.saturating_mul(8).min(IDS_BYTES)),
            Route::Missing => 2 * length.min(ASKED_MAX * CHUNK_ID_BYTES),
            // The attributes of a single node can have 1 MiB.
            Route::Project | Route::Node(_) => ANSWER_BYTES,
            Route::Entries(_) | Route::Lookup(_) | Route::Changes => ANSWER_BYTES,
            Route::Chunks(_) | Route::Chunk(..) | Route::FileChunks => CHUNK_MAX_BYTES,
            _ => 0,
        }
    }

    /// Checks that the call supports `method`.
    ///
    /// # Errors
    /// 405 with an Allow header.
    pub(crate) fn check_method(&self, method: &Method) -> Result<(), Failure> {
        let allowed = match self {
            Route::Rules(_) => "GET, HEAD, PUT",
            Route::Chunks(_) | Route::Missing | Route::Bodies | Route::Commits | Route::Ranges => "POST",
            Route::FileChunks | Route::Held => "POST",
            Route::News | Route::Holder | Route::Peers => "GET",
            Route::Project
            | Route::Node(_)
            | Route::Entries(_)
            | Route::Lookup(_)
            | Route::Chunk(..)
            | Route::Changes => "GET, HEAD",
        };
        if allowed.split(", ").any(|allowed| allowed == method.as_str()) {
            return Ok(());
        }
        let what = format!("method not allowed: expected {allowed}");
        let failure = Failure::new(StatusCode::METHOD_NOT_ALLOWED, ErrorKind::Unsupported, what);
        Err(failure.header(header::ALLOW, HeaderValue::from_static(allowed)))
    }
}

/// Decodes the name of a project.
fn decoded(name: &str) -> Result<Cow<'_, str>, Failure> {
    if !name.contains('%') {
        return Ok(Cow::Borrowed(name));
    }
    let text = bytes_of(name).ok().and_then(|bytes| String::from_utf8(bytes).ok());
    text.map(Cow::Owned).ok_or_else(|| Failure::invalid("project", "expected percent-encoded UTF-8"))
}

fn node(text: &str) -> Result<NodeId, Failure> {
    let digits = text.bytes().all(|byte| byte.is_ascii_digit());
    let number = text.parse().ok().filter(|_| digits);
    number.map(NodeId).ok_or_else(|| Failure::invalid("node", "expected a decimal number below 2^64"))
}

fn chunk(text: &str) -> Result<ChunkId, Failure> {
    let mut id = [0; 32];
    let is_hex = text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    if !is_hex {
        return Err(Failure::invalid("hash", "expected 64 hexadecimal digits"));
    }
    for (byte, at) in id.iter_mut().zip((0..64).step_by(2)) {
        *byte = u8::from_str_radix(&text[at..at + 2], 16).expect("the digits were checked above");
    }
    Ok(ChunkId(id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::fuzz_text;
    use std::collections::BTreeSet;

    const PROTOCOL: &str = include_str!("../../larder-protocol/PROTOCOL.md");
    const SOURCE: &str = include_str!("route.rs");

    #[test]
    fn the_protocol_describes_each_call() {
        let path = |line: &'static str| {
            let (_, path) = line.strip_prefix("### `")?.split(['`', '?']).next()?.split_once(' ')?;
            let path = path.replace("PROJECT", "home").replace("HASH", &"0".repeat(64));
            Some(format!("/api/v1{}", path.replace("ID", "7")))
        };
        let name = |text: &str| text.split(['(', ',']).next().unwrap_or_default().trim().to_owned();
        // The others are endpoints of the REST API.
        let call = |line| Route::parse(&path(line)?).ok().map(|(route, _)| name(&format!("{route:?}")));
        let described: BTreeSet<String> = PROTOCOL.lines().filter_map(call).collect();
        let calls = SOURCE.split("enum Route {\n").nth(1).and_then(|rest| rest.split("\n}").next());
        let calls: BTreeSet<String> = calls.expect("the calls").lines().map(name).collect();
        assert_eq!(described, calls);
    }

    #[test]
    fn only_urls_of_the_protocol_are_calls() {
        for (path, route, project) in [
            ("/api/v1/projects/home/nodes/7/chunks", Route::Chunks(NodeId(7)), "home"),
            ("/api/v1/projects/home/chunks", Route::Bodies, "home"),
            ("/api/v1/projects/home/chunks/read", Route::FileChunks, "home"),
            ("/api/v1/projects/%C3%BCber%20uns", Route::Project, "über uns"),
            ("/api/v1/projects/work/devices/x/rules", Route::Rules("x".to_owned()), "work"),
        ] {
            assert_eq!(Route::parse(path).expect(path), (route, Cow::Borrowed(project)), "{path}");
        }
        let long = format!("/api/v1/projects/home/devices/{}/rules", "x".repeat(PATH_MAX_BYTES));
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
            let answer = Route::parse(path).map_err(|failure| failure.into_response().status().as_u16());
            assert_eq!(answer, Err(404), "{path}");
        }
        let ids = ["", "+1", "-1", "1.0", "x", "18446744073709551616", "%31"];
        let ids = ids.map(|id| format!("/api/v1/projects/home/nodes/{id}"));
        for path in ids.into_iter().chain(["%", "%FF", "%zz"].map(|name| format!("/api/v1/projects/{name}")))
        {
            let answer = Route::parse(&path).map_err(|failure| failure.into_response().status().as_u16());
            assert_eq!(answer, Err(400), "{path}");
        }
    }

    #[test]
    fn no_path_of_a_call_panics() {
        let chunk = format!("/api/v1/projects/%C3%BCber%20uns/nodes/7/chunks/{}", "0f".repeat(32));
        fuzz_text(&[&chunk, "/api/v1/projects/home/devices/x/rules"], |path| drop(Route::parse(path)));
    }
}
