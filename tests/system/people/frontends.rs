//! The doors besides the REST API answer each kind of caller as listed here. `larder-api` has such a table
//! for the endpoints of that API.

use super::team::{add_project, add_user, visible};
use crate::support::http::{Client, JSON};
use crate::support::server::{Place, Server};
use crate::support::soon;
use serde_json::{Value, json};
use std::fs;
use std::path::Path;
use std::time::Duration;

const LOCK: &str =
    "<lockinfo xmlns='DAV:'><lockscope><exclusive/></lockscope><locktype><write/></locktype></lockinfo>";
/// How long one of the tokens can be used. It has to be made in this time.
const LIFE: Duration = Duration::from_secs(15);

/// The status that each caller gets. The callers are one without credentials, a viewer, an editor, the owner,
/// an admin who is not a member, the owner of another project, and three tokens of the owner: one that has
/// expired, one that was removed, and one that may only read.
type Row = [u16; 9];

/// Requests for files of a project, whose address has its id: that alone opens nothing. `{new}` is free. COPY
/// and MOVE go there.
const FILES: [(&str, Row); 8] = [
    ("PROPFIND {door}/{project}/{file}", [401, 207, 207, 207, 404, 404, 401, 401, 207]),
    ("GET {door}/{project}/{file}", [401, 200, 200, 200, 404, 404, 401, 401, 200]),
    ("PUT {door}/{project}/{file}", [401, 403, 204, 204, 404, 404, 401, 401, 403]),
    ("MKCOL {door}/{project}/{new}", [401, 403, 201, 201, 404, 404, 401, 401, 403]),
    ("COPY {door}/{project}/{file}", [401, 403, 201, 201, 404, 404, 401, 401, 403]),
    ("MOVE {door}/{project}/{file}", [401, 403, 201, 201, 404, 404, 401, 401, 403]),
    ("LOCK {door}/{project}/{file}", [401, 403, 200, 200, 404, 404, 401, 401, 403]),
    ("DELETE {door}/{project}/{file}", [401, 403, 204, 204, 404, 404, 401, 401, 403]),
];
/// All other requests.
const OTHERS: [(&str, Row); 28] = [
    ("PROPFIND /dav/", [401, 207, 207, 207, 207, 207, 401, 401, 207]),
    // A project that the caller cannot see is another server.
    ("COPY /dav/home/source", [401, 403, 201, 201, 502, 502, 401, 401, 403]),
    ("GET /remote.php/dav/files/olga/{project}/{file}", [401, 404, 404, 200, 404, 404, 401, 401, 200]),
    // The body is missing.
    ("REPORT /remote.php/dav/files/olga", [401, 404, 404, 400, 404, 404, 401, 401, 400]),
    ("GET /ocs/v1.php/cloud/user", [401, 200, 200, 200, 200, 200, 401, 401, 200]),
    ("GET /ocs/v2.php/cloud/user", [401, 200, 200, 200, 200, 200, 401, 401, 200]),
    ("GET /ocs/v1.php/cloud/capabilities", [200; 9]),
    ("GET /s/{link}", [200; 9]),
    ("GET /s/{link}/shared", [200; 9]),
    ("PUT /s/{link}", [405; 9]),
    ("GET /s/{ended}", [404; 9]),
    ("GET /invite/{ended}", [404; 9]),
    ("GET /status.php", [200; 9]),
    ("GET /index.php/204", [204; 9]),
    ("POST /index.php/login/v2", [200; 9]),
    ("POST /index.php/login/v2/poll", [404; 9]),
    ("GET /index.php/login/v2/flow/{ended}", [404; 9]),
    ("GET /", [200; 9]),
    // The web app asks the API for all that it shows.
    ("GET /p/home", [200; 9]),
    ("GET /assets/none", [404; 9]),
    ("GET /icon.svg", [200; 9]),
    ("GET /icon-192.png", [200; 9]),
    ("GET /icon-512.png", [200; 9]),
    ("GET /manifest.webmanifest", [200; 9]),
    ("GET /service-worker.js", [200; 9]),
    ("GET /healthz", [200; 9]),
    ("GET /favicon.ico", [204; 9]),
    // Any program on this machine may see these.
    ("GET /metrics", [200; 9]),
];
/// The code of all pages.
const PAGES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/crates/larder-http/src");
/// The addresses that only a server with an OpenID provider has: `openid.rs` tests them.
const OF_PROVIDER: [&str; 2] = ["PROVIDER_LOG_IN", "RETURN"];

/// A project with its links, and who asks for it.
struct Doors {
    project: String,
    /// The secret of a share link to a file.
    link: String,
    /// The secret of one that was removed.
    ended: String,
    owner: Client,
    /// The callers of a [`Row`], each with the name in its addresses.
    callers: [(&'static str, Client); 9],
    /// How many files were made.
    files: usize,
}

impl Doors {
    fn new(place: &Place, server: &Server) -> Self {
        let address = server.address();
        let [olga, vic, ed, otto] = ["olga", "vic", "ed", "otto"].map(|user| (user, add_user(place, user)));
        let log_in = |(user, password): &(&str, String)| Client::new(address, user, password);
        let mut owner = log_in(&olga);
        let mut send = |line: &str, body: Value| {
            let (method, path) = line.split_once(' ').expect("the line has a method and a path");
            owner.ok(method, path, &[JSON], body.to_string().as_bytes())
        };
        let mut token = |scopes: &str, expires: Option<String>| {
            let new = json!({ "name": "program", "scopes": scopes, "expires": expires });
            let made = send("POST /api/tokens", new).json();
            ["id", "token"].map(|field| made[field].as_str().expect("there is a text").to_owned())
        };
        let [id, removed] = token("admin", None);
        let [_, reader] = token("read", None);
        let [_, expired] = token("admin", Some((jiff::Timestamp::now() + LIFE).to_string()));
        send(&format!("DELETE /api/tokens/{id}"), json!({}));

        let mut owner = log_in(&olga);
        let project = add_project(&mut owner, "photos", &json!({ "user": "vic", "role": "viewer" }));
        let members = format!("/api/projects/{project}/members");
        owner.ok("POST", &members, &[JSON], br#"{"user":"ed","role":"editor"}"#);
        let mut other = log_in(&otto);
        other.ok("POST", "/api/projects", &[JSON], br#"{"name":"photos"}"#);
        owner.ok("PUT", &format!("/dav/{project}/shared"), &[], b"for all");
        let shares = format!("/api/projects/{project}/shares");
        let [link, ended] =
            [(); 2].map(|()| owner.ok("POST", &shares, &[JSON], br#"{"path":"shared"}"#).json());
        let text = |field: &Value| field.as_str().expect("there is a text").to_owned();
        owner.ok("DELETE", &format!("{shares}/{}", text(&ended["id"])), &[], b"");

        let bearer = |token: &str| Client::bearer(address, token);
        let status = |mut client: Client| client.send("GET", "/api/me", &[], b"").map(|answer| answer.status);
        assert!(soon(|| status(bearer(&expired)).is_ok_and(|status| status == 401)), "the token goes on");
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
        Self { project, link: text(&link["token"]), ended: text(&ended["token"]), owner, callers, files: 0 }
    }

    /// Returns the status that each caller gets. Each has a file of its own. Whatever a caller does not find
    /// has to look as if it had never existed.
    #[track_caller]
    fn statuses(&mut self, door: &str, line: &str) -> Row {
        let Self { project, link, ended, owner, callers, files } = self;
        let unknown = "A".repeat(ended.len());
        callers.each_mut().map(|(user, client)| {
            *files += 1;
            let file = format!("file-{files}");
            owner.ok("PUT", &format!("/dav/{project}/{file}"), &[], b"");
            let mut ask = |project: &str, ended: &str| {
                let filled = |text: &str| {
                    let text = text.replace("{door}", door).replace("{user}", user);
                    let text = text.replace("{project}", project).replace("{file}", &file);
                    text.replace("{new}", &format!("{file}-new"))
                        .replace("{link}", link)
                        .replace("{ended}", ended)
                };
                let line = filled(line);
                let (method, path) = line.split_once(' ').expect("the line has a method and a path");
                let to = filled("{door}/{project}/{new}");
                let (header, body) = match method {
                    "PROPFIND" => (("Depth", "0"), ""),
                    "LOCK" => (("Depth", "0"), LOCK),
                    _ => (("Destination", to.as_str()), ""),
                };
                visible(client.send(method, path, &[header], body.as_bytes()).expect("the server answers"))
            };
            let answer = ask(project, ended);
            if matches!(answer.0, 404 | 502) {
                assert_eq!(answer, ask("nothing", &unknown), "{user} learns that it exists: {line}");
            }
            answer.0
        })
    }
}

/// Returns the routes in the code below `folder`.
fn routes(folder: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).expect("the folder is listed").flatten() {
        let path = entry.path();
        if path.is_dir() {
            found.extend(routes(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let code = fs::read_to_string(&path).expect("the file is read");
            let of_file = code.split(".route(").skip(1).filter_map(|rest| rest.split(',').next());
            found.extend(of_file.map(|route| route.trim_matches('"').to_owned()));
        }
    }
    found
}

/// Returns true if a request about `path` takes `route`.
fn takes(path: &str, route: &str) -> bool {
    let mut segments = path.split('/');
    for part in route.split('/') {
        if part.starts_with("{*") {
            return true;
        }
        let Some(segment) = segments.next() else { return false };
        if segment != part && !part.starts_with('{') {
            return false;
        }
    }
    segments.next().is_none()
}

#[test]
fn each_page_is_listed() {
    let routes = routes(Path::new(PAGES));
    assert!(routes.len() > OF_PROVIDER.len(), "{routes:?}");
    for route in routes.iter().filter(|route| !OF_PROVIDER.contains(&route.as_str())) {
        let mut paths = OTHERS.iter().filter_map(|(line, _)| Some(line.split_once(' ')?.1));
        assert!(paths.any(|path| takes(path, route)), "{route} is not listed");
    }
}

#[test]
fn each_door_answers_each_caller_as_listed() {
    let place = Place::new();
    let server = place.start();
    server.client().ok("PUT", "/dav/home/source", &[], b"of all");
    let mut doors = Doors::new(&place, &server);
    for door in ["/dav", "/remote.php/dav/files/{user}"] {
        for (line, expected) in FILES {
            assert_eq!(doors.statuses(door, line), expected, "{door}: {line}");
        }
    }
    for (line, expected) in OTHERS {
        assert_eq!(doors.statuses("/dav", line), expected, "{line}");
    }
    server.stop();
    place.assert_no_panic();
}
