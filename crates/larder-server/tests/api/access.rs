//! Checks the response of every device protocol endpoint to every kind of caller against a table,
//! and checks that the table covers all endpoints.

use crate::callers::People;
use crate::support::{World, actor, name};
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use larder_api_common::{AuthError, Body};
use larder_core::{ChunkId, NodeId};
use larder_device_proto::FileChunk;
use larder_drive::WriteTarget;
use larder_services::{Caller, NewToken, ProjectAction};

const PROTOCOL: &str = include_str!("../../../larder-device-proto/PROTOCOL.md");
const BYTES: &str = "application/octet-stream";
/// The content of the only file in the project.
const CONTENT: &[u8] = b"hello";

/// The expected status for each caller, in this order:
///
/// - a caller without credentials
/// - the devices of a viewer, an editor, the owner, an admin who is not a member, and the owner of
///   another project
/// - the owner's tokens: expired, revoked, read-only and read-write
/// - the owner with the password
type Row = [u16; 11];

const READ: Row = [401, 200, 200, 200, 404, 404, 401, 401, 200, 200, 401];
const WRITE: Row = [401, 403, 200, 200, 404, 404, 401, 401, 403, 200, 401];

/// The body of a request.
#[derive(Clone, Copy)]
enum RequestBody {
    Nothing,
    Json(&'static str),
    /// The id of the file's chunk.
    ChunkId,
    /// The id of the file's chunk, together with the file's id.
    FileChunk,
    /// The chunk, prefixed with its length.
    Chunk,
}

/// The endpoints, spelled as in `PROTOCOL.md`. The last one changes the owner's password.
const EXPECTED: [(&str, RequestBody, Row); 34] = [
    ("GET /projects/PROJECT", RequestBody::Nothing, READ),
    ("GET /projects/PROJECT/nodes/ID", RequestBody::Nothing, READ),
    (
        "GET /projects/PROJECT/nodes/ID/entries",
        RequestBody::Nothing,
        READ,
    ),
    (
        "GET /projects/PROJECT/nodes/ID/lookup?path=letter",
        RequestBody::Nothing,
        READ,
    ),
    (
        "POST /projects/PROJECT/held/only",
        RequestBody::Json(r#"{"nodes":["1"]}"#),
        READ,
    ),
    (
        "POST /projects/PROJECT/states",
        RequestBody::Json(r#"{"nodes":["1"]}"#),
        READ,
    ),
    (
        "POST /projects/PROJECT/moved",
        RequestBody::Json(r#"{"nodes":["1"]}"#),
        READ,
    ),
    (
        "POST /projects/PROJECT/linked",
        RequestBody::Json(r#"{"nodes":["1"]}"#),
        READ,
    ),
    (
        "POST /projects/PROJECT/tree",
        RequestBody::Json(r#"{"folders":["1"]}"#),
        READ,
    ),
    (
        "POST /projects/PROJECT/nodes/ID/chunks",
        RequestBody::ChunkId,
        READ,
    ),
    (
        "GET /projects/PROJECT/nodes/ID/chunks/HASH",
        RequestBody::Nothing,
        READ,
    ),
    (
        "POST /projects/PROJECT/chunks/read",
        RequestBody::FileChunk,
        READ,
    ),
    (
        "GET /projects/PROJECT/changes?after=CURSOR",
        RequestBody::Nothing,
        READ,
    ),
    (
        "POST /projects/PROJECT/nodes/1/chunks",
        RequestBody::ChunkId,
        WRITE,
    ),
    (
        "POST /projects/PROJECT/chunks/missing",
        RequestBody::ChunkId,
        READ,
    ),
    ("POST /projects/PROJECT/chunks", RequestBody::Chunk, WRITE),
    (
        "POST /projects/PROJECT/commits",
        RequestBody::Json(r#"{"entries":[]}"#),
        WRITE,
    ),
    (
        "POST /projects/PROJECT/ranges",
        RequestBody::Json("{}"),
        WRITE,
    ),
    (
        "POST /projects/PROJECT/editing",
        RequestBody::Json(r#"{"files":[]}"#),
        WRITE,
    ),
    // These requests lack the required contents or the WebSocket handshake, so even authorized
    // callers get an error.
    (
        "POST /projects/PROJECT/held",
        RequestBody::Json("{}"),
        [401, 403, 400, 400, 404, 404, 401, 401, 403, 400, 401],
    ),
    (
        "POST /projects/PROJECT/moves",
        RequestBody::Json("{}"),
        [401, 403, 400, 400, 404, 404, 401, 401, 403, 400, 401],
    ),
    (
        "POST /projects/PROJECT/copies",
        RequestBody::Json("{}"),
        [401, 403, 400, 400, 404, 404, 401, 401, 403, 400, 401],
    ),
    (
        "GET /projects/PROJECT/holder",
        RequestBody::Nothing,
        [401, 403, 426, 426, 404, 404, 401, 401, 403, 426, 401],
    ),
    (
        "GET /drive",
        RequestBody::Nothing,
        [401, 200, 200, 200, 200, 200, 401, 401, 200, 200, 401],
    ),
    (
        "GET /news",
        RequestBody::Nothing,
        [401, 200, 200, 200, 200, 200, 401, 401, 200, 200, 401],
    ),
    (
        "POST /check",
        RequestBody::Json(r#"{"projects":[]}"#),
        [401, 200, 200, 200, 200, 200, 401, 401, 200, 200, 401],
    ),
    (
        "GET /channels",
        RequestBody::Nothing,
        [401, 426, 426, 426, 426, 426, 401, 401, 426, 426, 401],
    ),
    (
        "GET /projects/PROJECT/peers",
        RequestBody::Nothing,
        [401, 426, 426, 426, 404, 404, 401, 401, 426, 426, 401],
    ),
    (
        "GET /projects/PROJECT/devices/ID/rules",
        RequestBody::Nothing,
        [401, 200, 200, 200, 404, 404, 401, 401, 200, 200, 200],
    ),
    (
        "PUT /projects/PROJECT/devices/ID/rules",
        RequestBody::Json(r#"{"text":"","version":0}"#),
        [401, 200, 200, 200, 404, 404, 401, 401, 403, 403, 200],
    ),
    (
        "GET /api/devices",
        RequestBody::Nothing,
        [401, 200, 200, 200, 200, 200, 401, 401, 200, 200, 200],
    ),
    (
        "POST /api/devices",
        RequestBody::Json(r#"{"name":"laptop"}"#),
        [401, 403, 403, 403, 403, 403, 401, 401, 403, 403, 201],
    ),
    (
        "DELETE /api/devices/ID",
        RequestBody::Nothing,
        [401, 404, 404, 404, 404, 404, 401, 401, 403, 404, 404],
    ),
    (
        "PUT /api/me/password",
        RequestBody::Json(r#"{"password":"another one"}"#),
        [401, 403, 403, 403, 403, 403, 401, 401, 403, 403, 200],
    ),
];

/// A project with a file.
struct PhotosProject {
    file: NodeId,
    /// A cursor into the project's change feed.
    cursor: String,
    /// The id of one of the owner's devices, for requests that authenticate with the password.
    device: String,
}

impl PhotosProject {
    /// Adds the file, and a device of `owner`.
    fn new(world: &World, project: &str, owner: &Caller) -> Self {
        let (device, owner) = add_device(world, owner);
        let handle = world
            .services
            .access()
            .open_project(&owner, project, ProjectAction::Write)
            .expect("the owner may write");
        let mut upload = handle.drive.upload();
        upload.write(CONTENT).expect("the file is stored");
        let target = WriteTarget {
            parent: NodeId::ROOT,
            name: name("letter"),
            expect: Vec::new(),
            mtime: None,
            mode: 0o644,
        };
        let file = upload
            .finish(&actor(), target)
            .expect("the file is published")
            .id;
        let line = format!("GET /projects/{project}");
        let project_info = world
            .response(send_unread(world, Ok(&owner), &line, "", Vec::new()))
            .json();
        Self {
            file,
            cursor: project_info["cursor"]
                .as_str()
                .expect("there is a cursor")
                .to_owned(),
            device,
        }
    }

    /// Fills in the placeholders of a request line for `caller` and `project`.
    fn line(&self, line: &str, caller: Result<&Caller, AuthError>, project: &str) -> String {
        let device = match caller {
            _ if line.starts_with("DELETE") => "none",
            Ok(caller) if caller.token().is_none() => self.device.as_str(),
            _ => "current",
        };
        let node = if line.contains("chunks") {
            self.file
        } else {
            NodeId::ROOT
        };
        let line = line
            .replace("PROJECT", project)
            .replace("devices/ID", &format!("devices/{device}"));
        let line = line
            .replace("nodes/ID", &format!("nodes/{node}"))
            .replace("CURSOR", &self.cursor);
        line.replace("HASH", &ChunkId::from_body(CONTENT).to_string())
    }

    /// Returns the media type and bytes of a request body.
    fn body(&self, body_kind: RequestBody) -> (&'static str, Vec<u8>) {
        let id = ChunkId::from_body(CONTENT);
        match body_kind {
            RequestBody::Nothing => ("", Vec::new()),
            RequestBody::Json(text) => ("application/json", text.into()),
            RequestBody::ChunkId => (BYTES, id.0.to_vec()),
            RequestBody::FileChunk => (BYTES, FileChunk::whole(self.file, id).encode().to_vec()),
            RequestBody::Chunk => (
                BYTES,
                [&(CONTENT.len() as u32).to_le_bytes()[..], CONTENT].concat(),
            ),
        }
    }
}

/// Registers a device for a user who authenticated with the password. Returns the device's id and
/// its caller.
fn add_device(world: &World, user: &Caller) -> (String, Caller) {
    let created = world
        .services
        .tokens()
        .create(user, NewToken::device("laptop"))
        .and_then(|created| created.commit());
    let (token, secret) = created.expect("the device is added");
    (
        token.id,
        world
            .services
            .callers()
            .token_caller(&secret)
            .expect("the record is readable")
            .expect("the token is known"),
    )
}

/// Sends a request as `caller` and returns the response without reading its body, because a
/// notification stream never ends.
fn send_unread(
    world: &World,
    caller: Result<&Caller, AuthError>,
    line: &str,
    media: &str,
    body: Vec<u8>,
) -> Response<Body> {
    let (method, path) = line
        .split_once(' ')
        .expect("the line has a method and a path");
    let uri = if path.starts_with("/api/") {
        path.to_owned()
    } else {
        format!("/api/v1{path}")
    };
    let request = Request::builder()
        .method(method)
        .uri(uri)
        .header("Content-Type", media);
    let request = request
        .body(Full::new(Bytes::from(body)))
        .expect("the request is valid");
    world
        .runtime
        .block_on(world.api.handle(request, caller.cloned()))
}

#[test]
fn every_endpoint_matches_the_access_table() {
    let world = World::new();
    let People {
        project,
        viewer,
        editor,
        owner,
        admin,
        other_owner,
        tokens,
    } = People::new(&world);
    let photos = PhotosProject::new(&world, &project, &owner);
    let devices =
        [&viewer, &editor, &owner, &admin, &other_owner].map(|user| add_device(&world, user).1);
    let [viewer, editor, owner_device, admin, other] = devices.each_ref().map(Ok);
    let [reader, writer, expired, removed] = tokens
        .each_ref()
        .map(|caller| caller.as_ref().map_err(|rejection| *rejection));
    let anonymous = Err(AuthError::Unknown);
    let callers = [
        anonymous,
        viewer,
        editor,
        owner_device,
        admin,
        other,
        expired,
        removed,
        reader,
        writer,
        Ok(&owner),
    ];
    for (line, body_kind, expected) in EXPECTED {
        let status_for = |caller: Result<&Caller, AuthError>| {
            let send = |project: &str| {
                let (media, body) = photos.body(body_kind);
                send_unread(
                    &world,
                    caller,
                    &photos.line(line, caller, project),
                    media,
                    body,
                )
            };
            let response = send(&project);
            let status = response.status().as_u16();
            if status == 404 {
                let parts = |response| {
                    let answer = world.response(response);
                    (answer.status, answer.headers.clone(), answer.text())
                };
                let user = caller.map_or("stranger", |caller| &caller.user);
                assert_eq!(
                    parts(response),
                    parts(send("nothing")),
                    "{user} can tell that the project exists: {line}"
                );
            }
            status
        };
        assert_eq!(callers.map(status_for), expected, "{line}");
    }

    let is_listed = |call: &str| {
        EXPECTED
            .iter()
            .any(|(line, ..)| line.split('?').next() == Some(call))
    };
    for call in PROTOCOL
        .lines()
        .filter_map(|line| line.strip_prefix("### `")?.split(['`', '?']).next())
    {
        assert!(is_listed(call), "{call} is not listed");
    }
}

#[test]
fn the_root_serves_only_the_chunks_of_its_own_project() {
    let world = World::new();
    let People { project, owner, .. } = People::new(&world);
    PhotosProject::new(&world, &project, &owner);
    world.put(NodeId::ROOT, "secret", b"in another project");
    let ids = [
        ChunkId::from_body(CONTENT),
        ChunkId::from_body(b"in another project"),
        ChunkId::HOLE,
    ];
    let line = format!("POST /projects/{project}/nodes/1/chunks");
    let device = add_device(&world, &owner).1;
    let response = send_unread(
        &world,
        Ok(&device),
        &line,
        BYTES,
        ids.map(|id| id.0).concat(),
    );
    assert_eq!(
        crate::support::frames(&world.response(response).body),
        [Some(CONTENT.to_vec()), None, None]
    );
}
