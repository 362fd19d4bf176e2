//! Tests the authorization matrix of the frontends other than the REST API. `larder-server` has a
//! similar table for the REST endpoints.

use super::team::{add_project, add_user, observable};
use crate::support::eventually;
use crate::support::http::{Client, JSON};
use crate::support::server::{Server, TestEnv};
use serde_json::{Value, json};
use std::fs;
use std::path::Path;
use std::time::Duration;

const LOCK: &str = "<lockinfo xmlns='DAV:'><lockscope><exclusive/></lockscope><locktype><write/></locktype></lockinfo>";
/// Lifetime of the token that is meant to expire. It must be long enough that the token has not
/// already expired when the server creates it.
const TOKEN_LIFETIME: Duration = Duration::from_secs(15);

/// The expected status for each caller, in this order: anonymous, a viewer, an editor, the owner,
/// an admin who is not a member, the owner of another project, and three of the owner's tokens
/// (expired, revoked and read-only).
type Row = [u16; 9];

/// Requests for a project's files. The URLs contain the project id, which by itself grants no
/// access. `{door}` stands for the URL prefix of the frontend. `{new}` is an unused name, and is
/// also the destination of COPY and MOVE.
const FILE_REQUESTS: [(&str, Row); 8] = [
    (
        "PROPFIND {door}/{project}/{file}",
        [401, 207, 207, 207, 404, 404, 401, 401, 207],
    ),
    (
        "GET {door}/{project}/{file}",
        [401, 200, 200, 200, 404, 404, 401, 401, 200],
    ),
    (
        "PUT {door}/{project}/{file}",
        [401, 403, 204, 204, 404, 404, 401, 401, 403],
    ),
    (
        "MKCOL {door}/{project}/{new}",
        [401, 403, 201, 201, 404, 404, 401, 401, 403],
    ),
    (
        "COPY {door}/{project}/{file}",
        [401, 403, 201, 201, 404, 404, 401, 401, 403],
    ),
    (
        "MOVE {door}/{project}/{file}",
        [401, 403, 201, 201, 404, 404, 401, 401, 403],
    ),
    (
        "LOCK {door}/{project}/{file}",
        [401, 403, 200, 200, 404, 404, 401, 401, 403],
    ),
    (
        "DELETE {door}/{project}/{file}",
        [401, 403, 204, 204, 404, 404, 401, 401, 403],
    ),
];
/// All other requests.
const OTHER_REQUESTS: [(&str, Row); 34] = [
    (
        "PROPFIND /dav/",
        [401, 207, 207, 207, 207, 207, 401, 401, 207],
    ),
    // A destination in a project that the caller cannot see is treated as being on another server
    // (502).
    (
        "COPY /dav/home/source",
        [401, 403, 201, 201, 502, 502, 401, 401, 403],
    ),
    (
        "GET /remote.php/dav/files/olga/{project}/{file}",
        [401, 404, 404, 200, 404, 404, 401, 401, 200],
    ),
    // The owner gets a 400 because the request has no body.
    (
        "REPORT /remote.php/dav/files/olga",
        [401, 404, 404, 400, 404, 404, 401, 401, 400],
    ),
    (
        "GET /ocs/v1.php/cloud/user",
        [401, 200, 200, 200, 200, 200, 401, 401, 200],
    ),
    (
        "GET /ocs/v2.php/cloud/user",
        [401, 200, 200, 200, 200, 200, 401, 401, 200],
    ),
    ("GET /ocs/v1.php/cloud/capabilities", [200; 9]),
    ("GET /s/{link}", [200; 9]),
    ("GET /s/{link}/shared", [200; 9]),
    ("PUT /s/{link}", [405; 9]),
    ("GET /s/{ended}", [404; 9]),
    ("GET /api/guest/{link}", [200; 9]),
    ("GET /api/guest/{ended}", [404; 9]),
    ("GET /remote.php/direct/{ended}", [404; 9]),
    // Users get a 400 because the request names no file.
    (
        "POST /ocs/v2.php/apps/dav/api/v1/direct",
        [401, 400, 400, 400, 400, 400, 401, 401, 400],
    ),
    // Clients log in after the WebSocket handshake.
    ("GET /push/ws", [426; 9]),
    ("GET /invite/{ended}", [404; 9]),
    ("GET /status.php", [200; 9]),
    ("GET /index.php/204", [204; 9]),
    // Only a session finds a file. Everyone else is sent to the login page.
    ("GET /index.php/f/1", [303; 9]),
    ("POST /index.php/login/v2", [200; 9]),
    ("POST /index.php/login/v2/poll", [404; 9]),
    ("GET /index.php/login/v2/flow/{ended}", [404; 9]),
    ("GET /", [200; 9]),
    // The web app loads all its data from the API, so the page itself is public.
    ("GET /p/home", [200; 9]),
    ("GET /assets/none", [404; 9]),
    ("GET /icon.svg", [200; 9]),
    ("GET /icon-192.png", [200; 9]),
    ("GET /icon-512.png", [200; 9]),
    ("GET /manifest.webmanifest", [200; 9]),
    ("GET /service-worker.js", [200; 9]),
    ("GET /healthz", [200; 9]),
    ("GET /favicon.ico", [204; 9]),
    // Any process on this machine may read the metrics.
    ("GET /metrics", [200; 9]),
];
/// The source directory that defines all pages.
const SERVER_SOURCE_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/crates/larder-server/src");
/// Routes that exist only on a server with an OpenID provider. `openid.rs` tests them.
const OPENID_ROUTES: [&str; 2] = ["PROVIDER_LOGIN_PATH", "CALLBACK_PATH"];

/// A project with its share links, and the callers that request it.
struct Frontends {
    project: String,
    /// The secret of a share link to a file.
    link: String,
    /// The secret of a revoked share link.
    ended: String,
    owner: Client,
    /// The callers of a [`Row`], each with the user name that goes into its URLs.
    callers: [(&'static str, Client); 9],
    /// The number of files created so far.
    file_count: usize,
}

impl Frontends {
    fn new(env: &TestEnv, server: &Server) -> Self {
        let address = server.address();
        let [olga, vic, ed, otto] =
            ["olga", "vic", "ed", "otto"].map(|user| (user, add_user(env, user)));
        let log_in = |(user, password): &(&str, String)| Client::new(address, user, password);
        let mut owner = log_in(&olga);
        let mut send = |line: &str, body: Value| {
            let (method, path) = line
                .split_once(' ')
                .expect("the line has a method and a path");
            owner.ok(method, path, &[JSON], body.to_string().as_bytes())
        };
        let mut token = |scopes: &str, expires: Option<String>| {
            let new = json!({ "name": "program", "scopes": scopes, "expires": expires });
            let created = send("POST /api/tokens", new).json();
            ["id", "token"].map(|field| {
                created[field]
                    .as_str()
                    .expect("the value is a string")
                    .to_owned()
            })
        };
        let [id, removed] = token("admin", None);
        let [_, reader] = token("read", None);
        let [_, expired] = token(
            "admin",
            Some((jiff::Timestamp::now() + TOKEN_LIFETIME).to_string()),
        );
        send(&format!("DELETE /api/tokens/{id}"), json!({}));

        let mut owner = log_in(&olga);
        let project = add_project(
            &mut owner,
            "photos",
            &json!({ "user": "vic", "role": "viewer" }),
        );
        let members = format!("/api/projects/{project}/members");
        owner.ok(
            "POST",
            &members,
            &[JSON],
            br#"{"user":"ed","role":"editor"}"#,
        );
        let mut other = log_in(&otto);
        other.ok("POST", "/api/projects", &[JSON], br#"{"name":"photos"}"#);
        owner.ok("PUT", &format!("/dav/{project}/shared"), &[], b"for all");
        let shares = format!("/api/projects/{project}/shares");
        let [link, ended] = [(); 2].map(|()| {
            owner
                .ok("POST", &shares, &[JSON], br#"{"path":"shared"}"#)
                .json()
        });
        let text = |field: &Value| field.as_str().expect("the value is a string").to_owned();
        owner.ok(
            "DELETE",
            &format!("{shares}/{}", text(&ended["id"])),
            &[],
            b"",
        );

        let bearer = |token: &str| Client::bearer(address, token);
        let status = |mut client: Client| {
            client
                .send("GET", "/api/me", &[], b"")
                .map(|response| response.status)
        };
        assert!(
            eventually(|| status(bearer(&expired)).is_ok_and(|status| status == 401)),
            "the token did not expire"
        );
        let callers = [
            ("nobody", Client::anonymous(address)),
            ("vic", log_in(&vic)),
            ("ed", log_in(&ed)),
            ("olga", log_in(&olga)),
            ("admin", server.client()),
            ("otto", other),
            ("olga", bearer(&expired)),
            ("olga", bearer(&removed)),
            ("olga", bearer(&reader)),
        ];
        Self {
            project,
            link: text(&link["token"]),
            ended: text(&ended["token"]),
            owner,
            callers,
            file_count: 0,
        }
    }

    /// Returns the status that each caller gets, using a separate file per caller. A response for
    /// something hidden from the caller must be identical to the response for something that never
    /// existed.
    #[track_caller]
    fn statuses(&mut self, frontend: &str, line: &str) -> Row {
        let Self {
            project,
            link,
            ended,
            owner,
            callers,
            file_count,
        } = self;
        let unknown = "A".repeat(ended.len());
        callers.each_mut().map(|(user, client)| {
            *file_count += 1;
            let file = format!("file-{file_count}");
            owner.ok("PUT", &format!("/dav/{project}/{file}"), &[], b"");
            let mut request = |project: &str, ended: &str| {
                let expand = |text: &str| {
                    let text = text.replace("{door}", frontend).replace("{user}", user);
                    let text = text.replace("{project}", project).replace("{file}", &file);
                    text.replace("{new}", &format!("{file}-new"))
                        .replace("{link}", link)
                        .replace("{ended}", ended)
                };
                let line = expand(line);
                let (method, path) = line
                    .split_once(' ')
                    .expect("the line has a method and a path");
                let to = expand("{door}/{project}/{new}");
                let (header, body) = match method {
                    "PROPFIND" => (("Depth", "0"), ""),
                    "LOCK" => (("Depth", "0"), LOCK),
                    _ => (("Destination", to.as_str()), ""),
                };
                observable(
                    client
                        .send(method, path, &[header], body.as_bytes())
                        .expect("the server responds"),
                )
            };
            let response = request(project, ended);
            if matches!(response.0, 404 | 502) {
                assert_eq!(
                    response,
                    request("nothing", &unknown),
                    "{user} learns that it exists: {line}"
                );
            }
            response.0
        })
    }
}

/// Returns the routes in the code below `folder`.
fn routes(folder: &Path) -> Vec<String> {
    let mut all_routes = Vec::new();
    for entry in fs::read_dir(folder)
        .expect("the folder is listed")
        .flatten()
    {
        let path = entry.path();
        if path.is_dir() {
            all_routes.extend(routes(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let code = fs::read_to_string(&path)
                .expect("the file is read")
                .replace("push::PATH", "/push/ws");
            let file_routes = code
                .split(".route(")
                .skip(1)
                .filter_map(|rest| rest.split(',').next());
            all_routes.extend(file_routes.map(|route| route.trim().trim_matches('"').to_owned()));
        }
    }
    all_routes
}

/// Returns true if `path` matches `route`.
fn matches_route(path: &str, route: &str) -> bool {
    let mut segments = path.split('/');
    for part in route.split('/') {
        if part.starts_with("{*") {
            return true;
        }
        let Some(segment) = segments.next() else {
            return false;
        };
        if segment != part && !part.starts_with('{') {
            return false;
        }
    }
    segments.next().is_none()
}

#[test]
fn matrix_covers_every_route() {
    let routes = routes(Path::new(SERVER_SOURCE_DIR));
    assert!(routes.len() > OPENID_ROUTES.len(), "{routes:?}");
    for route in routes
        .iter()
        .filter(|route| !OPENID_ROUTES.contains(&route.as_str()))
    {
        let mut paths = OTHER_REQUESTS
            .iter()
            .filter_map(|(line, _)| Some(line.split_once(' ')?.1));
        assert!(
            paths.any(|path| matches_route(path, route)),
            "{route} is not listed"
        );
    }
}

#[test]
fn every_frontend_matches_the_authorization_matrix() {
    let env = TestEnv::new();
    let server = env.start();
    server
        .client()
        .ok("PUT", "/dav/home/source", &[], b"of all");
    let mut frontends = Frontends::new(&env, &server);
    for frontend in ["/dav", "/remote.php/dav/files/{user}"] {
        for (line, expected) in FILE_REQUESTS {
            assert_eq!(
                frontends.statuses(frontend, line),
                expected,
                "{frontend}: {line}"
            );
        }
    }
    for (line, expected) in OTHER_REQUESTS {
        assert_eq!(frontends.statuses("/dav", line), expected, "{line}");
    }
    server.stop();
    env.assert_no_panic();
}
