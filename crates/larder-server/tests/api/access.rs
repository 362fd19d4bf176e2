//! Each call of the device protocol answers each kind of caller as listed here, and no call is missing.

use crate::callers::People;
use crate::support::{World, actor, name};
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use larder_api::{AuthError, Body};
use larder_core::{ChunkId, NodeId};
use larder_drive::WriteTarget;
use larder_protocol::FileChunk;
use larder_team::{Caller, NewToken, ProjectAction};

const PROTOCOL: &str = include_str!("../../../larder-protocol/PROTOCOL.md");
const BYTES: &str = "application/octet-stream";
/// The content of the only file in the project.
const CONTENT: &[u8] = b"hello";

/// The status that callers get. They are one without credentials; devices of a viewer, an editor, the owner,
/// an admin who is not a member, and the owner of another project; tokens of the owner that have expired,
/// were removed, may only read, and may also write; and the owner with the password.
type Row = [u16; 11];

const READ: Row = [401, 200, 200, 200, 404, 404, 401, 401, 200, 200, 401];
const WRITE: Row = [401, 403, 200, 200, 404, 404, 401, 401, 403, 200, 401];

/// What a request contains.
#[derive(Clone, Copy)]
enum Sent {
    Nothing,
    Json(&'static str),
    /// The id of the chunk in the file.
    ChunkId,
    /// The same, with the file.
    FileChunk,
    /// The chunk, with its length.
    Chunk,
}

/// The calls, as the protocol names them. The last one changes the owner's password.
const EXPECTED: [(&str, Sent, Row); 22] = [
    ("GET /projects/PROJECT", Sent::Nothing, READ),
    ("GET /projects/PROJECT/nodes/ID", Sent::Nothing, READ),
    ("GET /projects/PROJECT/nodes/ID/entries", Sent::Nothing, READ),
    ("GET /projects/PROJECT/nodes/ID/lookup?path=letter", Sent::Nothing, READ),
    ("POST /projects/PROJECT/nodes/ID/chunks", Sent::ChunkId, READ),
    ("GET /projects/PROJECT/nodes/ID/chunks/HASH", Sent::Nothing, READ),
    ("POST /projects/PROJECT/chunks/read", Sent::FileChunk, READ),
    ("GET /projects/PROJECT/changes?after=CURSOR", Sent::Nothing, READ),
    ("GET /projects/PROJECT/news?after=CURSOR", Sent::Nothing, READ),
    ("POST /projects/PROJECT/chunks/missing", Sent::ChunkId, WRITE),
    ("POST /projects/PROJECT/chunks", Sent::Chunk, WRITE),
    ("POST /projects/PROJECT/commits", Sent::Json(r#"{"entries":[]}"#), WRITE),
    ("POST /projects/PROJECT/ranges", Sent::Json("{}"), WRITE),
    // Without the contents that it needs, and without the handshake of a WebSocket.
    (
        "POST /projects/PROJECT/held",
        Sent::Json("{}"),
        [401, 403, 400, 400, 404, 404, 401, 401, 403, 400, 401],
    ),
    ("GET /projects/PROJECT/holder", Sent::Nothing, [401, 403, 426, 426, 404, 404, 401, 401, 403, 426, 401]),
    ("GET /projects/PROJECT/peers", Sent::Nothing, [401, 426, 426, 426, 404, 404, 401, 401, 426, 426, 401]),
    (
        "GET /projects/PROJECT/devices/ID/rules",
        Sent::Nothing,
        [401, 200, 200, 200, 404, 404, 401, 401, 200, 200, 200],
    ),
    (
        "PUT /projects/PROJECT/devices/ID/rules",
        Sent::Json(r#"{"text":"","version":0}"#),
        [401, 200, 200, 200, 404, 404, 401, 401, 403, 403, 200],
    ),
    ("GET /api/devices", Sent::Nothing, [401, 200, 200, 200, 200, 200, 401, 401, 200, 200, 200]),
    (
        "POST /api/devices",
        Sent::Json(r#"{"name":"laptop"}"#),
        [401, 403, 403, 403, 403, 403, 401, 401, 403, 403, 201],
    ),
    ("DELETE /api/devices/ID", Sent::Nothing, [401, 404, 404, 404, 404, 404, 401, 401, 403, 404, 404]),
    (
        "PUT /api/me/password",
        Sent::Json(r#"{"password":"another one"}"#),
        [401, 403, 403, 403, 403, 403, 401, 401, 403, 403, 200],
    ),
];

/// A project with a file.
struct Photos {
    file: NodeId,
    /// A cursor of its change feed.
    cursor: String,
    /// A device of the owner, for requests with the password.
    device: String,
}

impl Photos {
    /// Adds the file, and a device of `owner`.
    fn new(world: &World, project: &str, owner: &Caller) -> Self {
        let (device, owner) = add_device(world, owner);
        let entered =
            world.team.access().enter(&owner, project, ProjectAction::Write).expect("the owner may write");
        let mut upload = entered.drive.upload();
        upload.write(CONTENT).expect("the file is stored");
        let target = WriteTarget {
            parent: NodeId::ROOT,
            name: name("letter"),
            expect: Vec::new(),
            mtime: None,
            mode: 0o644,
        };
        let file = upload.finish(&actor(), target).expect("the file is published").id;
        let line = format!("GET /projects/{project}");
        let found = world.answer(open(world, Ok(&owner), &line, "", Vec::new())).json();
        Self { file, cursor: found["cursor"].as_str().expect("there is a cursor").to_owned(), device }
    }

    /// Returns the line of a request of `caller` in `project`.
    fn line(&self, line: &str, caller: Result<&Caller, AuthError>, project: &str) -> String {
        let device = match caller {
            _ if line.starts_with("DELETE") => "none",
            Ok(caller) if caller.token().is_none() => self.device.as_str(),
            _ => "current",
        };
        let node = if line.contains("chunks") { self.file } else { NodeId::ROOT };
        let line = line.replace("PROJECT", project).replace("devices/ID", &format!("devices/{device}"));
        let line = line.replace("nodes/ID", &format!("nodes/{node}")).replace("CURSOR", &self.cursor);
        line.replace("HASH", &ChunkId::from_body(CONTENT).to_string())
    }

    /// Returns the type and the bytes of a body.
    fn body(&self, sent: Sent) -> (&'static str, Vec<u8>) {
        let id = ChunkId::from_body(CONTENT);
        match sent {
            Sent::Nothing => ("", Vec::new()),
            Sent::Json(text) => ("application/json", text.into()),
            Sent::ChunkId => (BYTES, id.0.to_vec()),
            Sent::FileChunk => (BYTES, FileChunk { node: self.file, id }.encode().to_vec()),
            Sent::Chunk => (BYTES, [&(CONTENT.len() as u32).to_le_bytes()[..], CONTENT].concat()),
        }
    }
}

/// Adds a device of a user who has sent the password. Returns its id, and the caller that it is.
fn add_device(world: &World, user: &Caller) -> (String, Caller) {
    let made = world.team.tokens().make(user, NewToken::device("laptop")).and_then(|made| made.commit());
    let (token, secret) = made.expect("the device is added");
    (
        token.id,
        world
            .team
            .callers()
            .token_caller(&secret)
            .expect("the record is readable")
            .expect("the token is known"),
    )
}

/// Sends a request as `caller`, and returns the response before its body is read: news have no end.
fn open(
    world: &World,
    caller: Result<&Caller, AuthError>,
    line: &str,
    media: &str,
    body: Vec<u8>,
) -> Response<Body> {
    let (method, path) = line.split_once(' ').expect("the line has a method and a path");
    let uri = if path.starts_with("/api/") { path.to_owned() } else { format!("/api/v1{path}") };
    let request = Request::builder().method(method).uri(uri).header("Content-Type", media);
    let request = request.body(Full::new(Bytes::from(body))).expect("the request is valid");
    world.runtime.block_on(world.api.handle(request, caller.cloned()))
}

#[test]
fn each_call_answers_each_caller_as_listed() {
    let world = World::new();
    let People { project, viewer, editor, owner, admin, other, tokens } = People::new(&world);
    let photos = Photos::new(&world, &project, &owner);
    let devices = [&viewer, &editor, &owner, &admin, &other].map(|user| add_device(&world, user).1);
    let [viewer, editor, of_owner, admin, other] = devices.each_ref().map(Ok);
    let [reader, writer, expired, removed] =
        tokens.each_ref().map(|caller| caller.as_ref().map_err(|refusal| *refusal));
    let stranger = Err(AuthError::Unknown);
    let callers =
        [stranger, viewer, editor, of_owner, admin, other, expired, removed, reader, writer, Ok(&owner)];
    for (line, sent, expected) in EXPECTED {
        let ask = |caller: Result<&Caller, AuthError>| {
            let send = |project: &str| {
                let (media, body) = photos.body(sent);
                open(&world, caller, &photos.line(line, caller, project), media, body)
            };
            let response = send(&project);
            let status = response.status().as_u16();
            if status == 404 {
                let parts = |response| {
                    let answer = world.answer(response);
                    (answer.status, answer.headers.clone(), answer.text())
                };
                let user = caller.map_or("stranger", |caller| &caller.user);
                assert_eq!(parts(response), parts(send("nothing")), "{user} learns that it exists: {line}");
            }
            status
        };
        assert_eq!(callers.map(ask), expected, "{line}");
    }

    let is_listed = |call: &str| EXPECTED.iter().any(|(line, ..)| line.split('?').next() == Some(call));
    for call in PROTOCOL.lines().filter_map(|line| line.strip_prefix("### `")?.split(['`', '?']).next()) {
        assert!(is_listed(call), "{call} is not listed");
    }
}
