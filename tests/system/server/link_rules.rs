//! Tests the rules that the server applies to the links of every client: when they expire, what
//! widens them, and what ends them.

use super::shares::share;
use crate::support::http::{Client, JSON, TestResponse};
use crate::support::process;
use crate::support::server::{PASSWORD, Server, TestEnv};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

const TIMEOUT_SECS: u64 = 60;
const SHARES: &str = "/api/projects/home/shares";
const OCS_SHARES: &str = "/ocs/v2.php/apps/files_sharing/api/v1/shares";
const PROBLEM: (&str, &str) = ("Accept", "application/problem+json");

/// Starts a server whose project `home` has the file `d/inbox/tax`.
fn start(env: &TestEnv) -> Server {
    let server = env.start();
    let mut owner = server.client();
    owner.ok("MKCOL", "/dav/home/d/", &[], b"");
    owner.ok("MKCOL", "/dav/home/d/inbox/", &[], b"");
    owner.ok("PUT", "/dav/home/d/inbox/tax", &[], b"tax return");
    server
}

fn send(client: &mut Client, line: &str, headers: &[(&str, &str)], body: &Value) -> TestResponse {
    let (method, path) = line.split_once(' ').expect("the line has a method");
    let body = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    let response = client.send(
        method,
        path,
        &[&[JSON][..], headers].concat(),
        body.as_bytes(),
    );
    response.expect("the server responds")
}

fn get(server: &Server, path: &str, headers: &[(&str, &str)]) -> TestResponse {
    let response = Client::anonymous(server.address()).send("GET", path, headers, b"");
    response.expect("the server responds")
}

fn text<'a>(value: &'a Value, field: &str) -> &'a str {
    let text = value[field].as_str();
    text.unwrap_or_else(|| panic!("no {field} in {value}"))
}

fn create(server: &Server, request: &Value) -> Value {
    let line = format!("POST {SHARES}");
    send(&mut server.client(), &line, &[], request).json()
}

/// Sends a request to Nextcloud's share API. `id` is empty for a new link.
fn ocs(server: &Server, id: &str, request: &Value) -> TestResponse {
    let method = if id.is_empty() { "POST" } else { "PUT" };
    let line = format!("{method} {OCS_SHARES}/{id}?format=json");
    let headers = [("OCS-APIRequest", "true")];
    send(&mut server.client(), &line, &headers, request)
}

fn own_links(server: &Server) -> Vec<Value> {
    let page = server.client().ok("GET", "/api/shares", &[], b"").json();
    page["items"].as_array().expect("there are items").clone()
}

/// Returns true if the link to `d/inbox` serves its file.
fn serves(server: &Server, link: &Value) -> bool {
    let secret = link["token"].as_str().expect("there is a secret");
    get(server, &format!("/s/{secret}/tax"), &[]).body == b"tax return"
}

#[test]
fn links_of_every_client_last_30_days_unless_they_choose_otherwise() {
    let env = TestEnv::new();
    let server = start(&env);
    create(&server, &json!({ "path": "d" }));
    share(&env, &["home/d"]);
    ocs(&server, "", &json!({ "path": "/home/d", "shareType": 3 }));

    let links = own_links(&server);
    assert_eq!(links.len(), 3);
    for link in &links {
        let [created_at, expires] = ["created_at", "expires"].map(|field| {
            text(link, field)
                .parse::<Timestamp>()
                .expect("it is a time")
        });
        let excess = expires.duration_since(created_at) - SignedDuration::from_hours(30 * 24);
        assert!(excess.abs() < SignedDuration::from_mins(1), "{link}");
    }

    create(&server, &json!({ "path": "d", "expires": null }));
    share(&env, &["home/d", "--expires", "never"]);
    let lasting = json!({ "path": "/home/d", "shareType": 3, "expireDate": "" });
    ocs(&server, "", &lasting);
    let links = own_links(&server);
    let lasting = links.iter().filter(|link| link["expires"].is_null());
    assert_eq!(lasting.count(), 3);

    let capabilities = get(&server, "/ocs/v1.php/cloud/capabilities?format=json", &[]).json();
    assert_eq!(
        capabilities["ocs"]["data"]["capabilities"]["files_sharing"]["public"]["expire_date"],
        json!({ "enabled": true, "days": 30, "enforced": false })
    );
    server.stop();
}

#[test]
fn nextcloud_apps_widen_no_link_as_a_side_effect() {
    let env = TestEnv::new();
    let server = start(&env);
    let request = json!({
        "path": "/home/d/inbox", "shareType": 3, "permissions": 4, "password": "long enough",
    });
    let link = ocs(&server, "", &request).json()["ocs"]["data"].clone();
    let before = own_links(&server);

    let repeated = json!({ "expireDate": link["expiration"], "password": link["password"] });
    for (update, status) in [
        (json!({ "publicUpload": true }), 200),
        (json!({ "publicUpload": false }), 400),
        (json!({ "permissions": 16 }), 200),
        (repeated, 200),
    ] {
        assert_eq!(ocs(&server, text(&link, "id"), &update).status, status);
        assert_eq!(own_links(&server), before, "{update}");
    }

    let page = format!("/api/guest/{}", text(&link, "token"));
    let statuses = ["redacted", "long enough"].map(|password| {
        let response = Client::new(server.address(), "", password).send("GET", &page, &[], b"");
        response.expect("the server responds").status
    });
    assert_eq!(statuses, [401, 200]);
    server.stop();
}

#[test]
fn guests_uploads_become_readable_only_after_a_confirmation() {
    let env = TestEnv::new();
    let server = start(&env);
    let inbox = create(&server, &json!({ "path": "d/inbox", "kind": "upload" }));
    let change = |request: Value| {
        let line = format!("PATCH {SHARES}/{}", text(&inbox, "id"));
        send(&mut server.client(), &line, &[], &request)
    };
    for kind in ["both", "upload"] {
        assert_eq!(change(json!({ "kind": kind })).status, 200, "no uploads");
    }

    let upload = format!("/s/{}/scan", text(&inbox, "token"));
    Client::anonymous(server.address()).ok("PUT", &upload, &[], b"scan");
    for refused in [
        change(json!({ "kind": "both" })).json(),
        change(json!({ "kind": "read", "reveal_uploads": false })).json(),
        create(&server, &json!({ "path": "d/inbox" })),
        create(&server, &json!({ "path": "d" })),
    ] {
        assert_eq!(refused["code"], "uploads-would-be-readable", "{refused}");
        assert_eq!(refused["status"], 409);
        assert_eq!(refused["params"]["name"], "d/inbox");
    }
    let from_app = ocs(&server, "", &json!({ "path": "/home/d", "shareType": 3 }));
    assert_eq!(from_app.status, 403);
    let refused = env.run(&["share", "add", "home/d"], TIMEOUT_SECS);
    assert!(
        refused.code() != 0 && refused.stderr.contains("--reveal-uploads"),
        "{refused}"
    );
    assert_eq!(own_links(&server).len(), 1);
    assert_eq!(get(&server, &upload, &[]).status, 404);

    // Other changes, and links that show no upload, need no confirmation.
    assert_eq!(change(json!({ "files": 5 })).status, 200);
    share(&env, &["home/d/inbox/tax"]);
    share(&env, &["home/d", "--upload"]);

    share(&env, &["home/d", "--reveal-uploads"]);
    change(json!({ "kind": "both", "reveal_uploads": true }));
    assert_eq!(get(&server, &upload, &[]).body, b"scan");
    server.stop();
}

/// Lets a guest upload `name` to `d/inbox`, through a link that is then revoked.
fn receive(server: &Server, kind: &str, name: &str) {
    let link = create(server, &json!({ "path": "d/inbox", "kind": kind }));
    let upload = format!("/s/{}/{name}", text(&link, "token"));
    Client::anonymous(server.address()).ok("PUT", &upload, &[], b"scan");
    let path = format!("{SHARES}/{}", text(&link, "id"));
    server.client().ok("DELETE", &path, &[], b"");
}

/// Returns true if a link to a folder, given as `PROJECT/PATH`, needs a confirmation.
fn asks(server: &Server, folder: &str) -> bool {
    let (project, path) = folder.split_once('/').expect("there is a project");
    let line = format!("POST /api/projects/{project}/shares");
    let response = send(&mut server.client(), &line, &[], &json!({ "path": path }));
    let asks = response.json()["code"] == "uploads-would-be-readable";
    assert!(asks || response.status == 201, "{}", response.text());
    asks
}

fn rename(server: &Server, from: &str, to: &str) {
    let destination = format!("/dav/{to}");
    let headers = [("Destination", destination.as_str())];
    server
        .client()
        .ok("MOVE", &format!("/dav/{from}"), &headers, b"");
}

#[test]
fn guests_uploads_stay_hidden_without_their_link_wherever_they_go() {
    let env = TestEnv::new();
    let server = start(&env);
    let mut owner = server.client();
    receive(&server, "upload", "scan");
    assert!(asks(&server, "home/d/inbox"));

    // An editor saves the file by replacing it.
    owner.ok("PUT", "/dav/home/d/inbox/scan.tmp", &[], b"rotated");
    rename(&server, "home/d/inbox/scan.tmp", "home/d/inbox/scan");
    assert!(asks(&server, "home/d/inbox"));

    owner.ok("MKCOL", "/dav/home/done/", &[], b"");
    rename(&server, "home/d/inbox/scan", "home/done/scan");
    assert!(asks(&server, "home/done"));
    assert!(!asks(&server, "home/d/inbox"));

    for (from, to) in [("home", "private"), ("private", "home")] {
        let delta = json!({ "op": "rename", "path": "done", "to": "done", "to_project": to });
        let line = format!("POST /api/projects/{from}/changes");
        send(&mut owner, &line, &[], &json!({ "deltas": [delta] }));
        assert!(asks(&server, &format!("{to}/done")), "{to}");
    }
    server.stop();
}

#[test]
fn guests_uploads_need_no_confirmation_once_they_are_deleted_or_revealed() {
    let env = TestEnv::new();
    let server = start(&env);
    receive(&server, "both", "public");
    assert!(!asks(&server, "home/d/inbox"));

    receive(&server, "upload", "deleted");
    let mut owner = server.client();
    owner.ok("DELETE", "/dav/home/d/inbox/deleted", &[], b"");
    assert!(!asks(&server, "home/d/inbox"));

    // A request that fails reveals nothing.
    receive(&server, "upload", "revealed");
    let invalid = json!({ "path": "d", "reveal_uploads": true, "downloads": 0 });
    assert_eq!(create(&server, &invalid)["status"], 400);
    assert!(asks(&server, "home/d/inbox"));
    create(&server, &json!({ "path": "d", "reveal_uploads": true }));
    assert!(!asks(&server, "home/d/inbox"));

    receive(&server, "upload", "later");
    assert!(asks(&server, "home/d/inbox"));
    server.stop();
}

/// Crosses what a member does after a guest has uploaded `d/inbox/scan` with whether a link then
/// shows the file. `share` never confirms anything, and `=> PATH` is the file's last place.
#[test]
fn only_a_members_choice_puts_a_guests_upload_behind_a_link() {
    const ROWS: [(&str, bool); 11] = [
        (
            "mv home/d/inbox home/inbox; share home/d; rollback d => home/d/inbox",
            false,
        ),
        (
            "rm home/d/inbox/scan; share home/d; restore d/inbox/scan => home/d/inbox",
            false,
        ),
        (
            "rm home/d/inbox; share home/d; restore d/inbox => home/d/inbox",
            false,
        ),
        (
            "mv home/d/inbox/scan home/scan; share home/d; rollback d => home/d/inbox",
            false,
        ),
        (
            "share home/e; mv home/d/inbox home/e/inbox => home/e/inbox",
            false,
        ),
        (
            "share private/e; mv home/d/inbox private/e/inbox => private/e/inbox",
            false,
        ),
        (
            "share home/e; mv home/d/inbox/scan home/e/scan => home/e",
            true,
        ),
        (
            "share private/e; mv home/d/inbox/scan private/e/scan => private/e",
            true,
        ),
        (
            "share home/e; cp home/d/inbox/scan home/e/scan => home/e",
            true,
        ),
        (
            "share home/e; mv home/d/inbox home/e/in; mv home/e/in/scan home/e/scan => home/e",
            true,
        ),
        (
            "share home/e; mv home/d/inbox home/e/inbox; reveal e => home/e/inbox",
            true,
        ),
    ];

    for (row, is_shown) in ROWS {
        let env = TestEnv::new();
        let server = start(&env);
        let mut owner = server.client();
        for project in ["home", "private"] {
            owner.ok("MKCOL", &format!("/dav/{project}/e/"), &[], b"");
        }
        receive(&server, "upload", "scan");
        let received_at = Timestamp::now().to_string();

        let (script, place) = row.split_once(" => ").expect("the row has a place");
        let mut link = String::new();
        for step in script.split("; ") {
            match step.split(' ').collect::<Vec<_>>()[..] {
                ["share", folder] => (_, link) = share(&env, &[folder]),
                ["reveal", path] => {
                    create(&server, &json!({ "path": path, "reveal_uploads": true }));
                }
                ["rm", path] => {
                    owner.ok("DELETE", &format!("/dav/{path}"), &[], b"");
                }
                ["cp", from, to] => {
                    let headers = [("Destination", &*format!("/dav/{to}"))];
                    owner.ok("COPY", &format!("/dav/{from}"), &headers, b"");
                }
                ["mv", from, to] => {
                    if to.ends_with("/e/scan") {
                        assert_eq!(exposing_links(&server, from, to), 1, "{row}");
                    }
                    rename(&server, from, to);
                }
                ["restore", path] => {
                    env.run(&["restore", &format!("home/{path}")], TIMEOUT_SECS)
                        .ok();
                }
                ["rollback", path] => {
                    let path = format!("home/{path}");
                    env.run(&["restore", &path, "--at", &received_at], TIMEOUT_SECS)
                        .ok();
                }
                _ => panic!("unknown step {step}"),
            }
        }

        owner.ok("GET", &format!("/dav/{place}/scan"), &[], b"");
        let (project, folder) = place.split_once('/').expect("there is a project");
        let below = folder.split_once('/').map_or("", |(_, below)| below);
        let url = format!("{link}/{below}/scan").replace("//", "/");
        assert_eq!(get(&server, &url, &[]).status == 200, is_shown, "{row}");
        let entries = format!("/api/guest/{}/entries?path={below}", &link[3..]);
        for url in [entries, format!("{link}/?zip")] {
            let body = get(&server, &url, &[]).body;
            assert_eq!(
                String::from_utf8_lossy(&body).contains("scan"),
                is_shown,
                "{row}"
            );
        }
        let url = format!("/api/projects/{project}/readers?path={folder}/scan");
        let readers = owner.ok("GET", &url, &[], b"").json();
        assert_eq!(readers["members_only"], !is_shown, "{row}");
        server.stop();
    }
}

/// Returns the number of links that the warning before a move names.
fn exposing_links(server: &Server, from: &str, to: &str) -> Value {
    let (project, path) = from.split_once('/').expect("there is a project");
    let (to_project, to) = to.split_once('/').expect("there is a project");
    let (to_folder, _) = to.rsplit_once('/').expect("there is a folder");
    let request = json!({ "paths": [path], "to_project": to_project, "to_folder": to_folder });
    let line = format!("POST /api/projects/{project}/move-preview");
    send(&mut server.client(), &line, &[], &request).json()["exposing_links"].clone()
}

#[test]
fn a_link_shows_the_uploads_that_arrive_behind_it() {
    let env = TestEnv::new();
    let server = start(&env);
    let (_, link) = share(&env, &["home/d"]);
    receive(&server, "upload", "scan");
    assert_eq!(
        get(&server, &format!("{link}/inbox/scan"), &[]).body,
        b"scan"
    );
    server.stop();
}

#[test]
fn only_the_recipient_of_a_used_up_link_can_finish_a_download() {
    let env = TestEnv::new();
    let server = start(&env);
    let (_, link) = share(&env, &["home/d/inbox", "--downloads", "1"]);
    let file = format!("{link}/tax");
    let curl = ("User-Agent", "curl");

    // The server sends every byte, but any number of them may get lost, several times over.
    assert_eq!(get(&server, &file, &[curl]).body, b"tax return");
    assert_eq!(own_links(&server)[0]["inactive"], true);
    for start in [0, 1, 1, 7] {
        let range = format!("bytes={start}-");
        let rest = get(&server, &file, &[curl, ("Range", &range)]);
        assert_eq!(rest.body, &b"tax return"[start..], "{range}");
    }

    server.stop();
    let server = env.start();
    let rest = get(&server, &file, &[curl, ("Range", "bytes=4-")]);
    assert_eq!(rest.body, b"return", "after a restart");

    for range in ["bytes=0-", "bytes=1-", "bytes=9-"] {
        let headers = [("User-Agent", "a phone"), ("Range", range)];
        assert_eq!(get(&server, &file, &headers).status, 404, "{range}");
    }
    for name in ["tax", "missing"] {
        let problem = get(&server, &format!("{link}/{name}"), &[PROBLEM]).json();
        assert_eq!(problem["code"], "link-expired", "{name}");
    }
    server.stop();
}

#[test]
fn each_browser_at_one_address_is_a_recipient_of_its_own() {
    let env = TestEnv::new();
    let server = start(&env);
    let (_, link) = share(&env, &["home/d/inbox/tax", "--downloads", "2"]);
    let [first, second, third] = [(); 3].map(|()| {
        let page = get(&server, &link, &[("Accept", "text/html")]);
        let cookie = page.header("set-cookie").expect("there is a cookie");
        let (cookie, _) = cookie.split_once(';').expect("the cookie has attributes");
        cookie.to_owned()
    });
    let file = format!("{link}/tax");
    let status = |cookie: &str| get(&server, &file, &[("Cookie", cookie)]).status;

    assert_eq!([status(&first), status(&first)], [200, 200]);
    assert_eq!(own_links(&server)[0]["downloads"], 1);
    assert_eq!([status(&second), status(&third)], [200, 404]);
    assert_eq!(get(&server, &file, &[]).status, 404, "without a cookie");
    assert_eq!([status(&first), status(&second)], [200, 200]);
    server.stop();
}

#[test]
fn a_guests_page_can_tell_why_a_request_failed() {
    let env = TestEnv::new();
    let server = start(&env);
    let link = create(&server, &json!({ "path": "d/inbox" }));
    let secret = text(&link, "token");
    let codes = || {
        [format!("/s/{secret}/gone"), format!("/api/guest/{secret}")]
            .map(|path| get(&server, &path, &[PROBLEM]).json()["code"].clone())
    };
    assert_eq!(codes(), [json!("not-found"), Value::Null]);

    let path = format!("{SHARES}/{}", text(&link, "id"));
    let mut owner = server.client();
    owner.ok("PATCH", &path, &[JSON], br#"{"password":"long enough"}"#);
    assert_eq!(codes(), ["invalid-credentials"; 2]);

    owner.ok("DELETE", &path, &[], b"");
    assert_eq!(codes(), ["link-expired"; 2]);
    server.stop();
}

/// A browser in which the admin has logged in and created a link.
struct Browser {
    client: Client,
    cookie: String,
    login: Value,
    link: Value,
}

impl Browser {
    fn new(server: &Server) -> Self {
        let mut client = Client::anonymous(server.address());
        let credentials = json!({ "user": "admin", "password": PASSWORD });
        let response = send(&mut client, "POST /api/auth/login", &[], &credentials);
        let cookie = response.header("set-cookie").expect("there is a cookie");
        let (cookie, _) = cookie.split_once(';').expect("the cookie has attributes");

        let mut browser = Self {
            client,
            cookie: cookie.to_owned(),
            login: response.json(),
            link: Value::Null,
        };
        let request = json!({ "path": "d/inbox" });
        browser.link = browser.ok(&format!("POST {SHARES}"), &request).json();
        browser
    }

    fn ok(&mut self, line: &str, body: &Value) -> TestResponse {
        let headers = [
            ("Cookie", self.cookie.as_str()),
            ("X-CSRF-Token", text(&self.login, "csrf_token")),
        ];
        let response = send(&mut self.client, line, &headers, body);
        assert!(response.is_success(), "{line}: {}", response.text());
        response
    }

    fn removal(&self) -> String {
        format!("DELETE /api/auth/sessions/{}", text(&self.login, "session"))
    }
}

#[test]
fn links_end_with_a_browser_that_is_removed_from_elsewhere() {
    let env = TestEnv::new();
    let server = start(&env);
    let [mut own, mut logged_out, lost, retired, other] = [(); 5].map(|()| Browser::new(&server));

    let sessions = own.ok("GET /api/auth/sessions", &Value::Null).json();
    for session in sessions["items"].as_array().expect("there are items") {
        assert_eq!(session["links"], u64::from(session["current"] == false));
    }

    logged_out.ok("POST /api/auth/logout", &Value::Null);
    own.ok(&lost.removal(), &Value::Null);
    own.ok(&(retired.removal() + "?keep_links=true"), &Value::Null);
    let working = |browsers: [&Browser; 5]| browsers.map(|browser| serves(&server, &browser.link));
    assert_eq!(
        working([&own, &logged_out, &lost, &retired, &other]),
        [true, true, false, true, true]
    );

    let mut inactive = own_links(&server);
    inactive.retain(|link| link["inactive"] == true);
    assert_eq!(inactive.len(), 1);
    assert_eq!(inactive[0]["id"], lost.link["id"]);

    own.ok("DELETE /api/auth/sessions", &Value::Null);
    assert_eq!(
        working([&own, &logged_out, &lost, &retired, &other]),
        [true, true, false, true, false]
    );
    server.stop();
}

#[test]
fn links_end_with_a_device_that_is_removed_from_elsewhere() {
    let env = TestEnv::new();
    let server = start(&env);
    let [lost, retired, logged_out] = [(); 3].map(|()| {
        let laptop = TestEnv::new();
        laptop.log_in(server.address());
        let url = format!("http://{}", server.address());
        let arguments = ["share", "add", "home/d/inbox", "--json", "--server", &url];
        let created = process::start(&mut laptop.command(&arguments))
            .feed(PASSWORD.as_bytes())
            .finish(TIMEOUT_SECS)
            .ok();

        let link: Value = serde_json::from_str(&created.stdout).expect("the output is JSON");
        let mut client = Client::bearer(server.address(), &laptop.token());
        let device = client.ok("GET", "/api/devices/current", &[], b"").json();
        (client, text(&device, "id").to_owned(), link)
    });

    let removed = env.run(&["access", "remove", &lost.1], TIMEOUT_SECS).ok();
    assert!(removed.stdout.contains("Ended 1 share link"), "{removed}");
    let keeping = ["access", "remove", &retired.1, "--keep-links"];
    env.run(&keeping, TIMEOUT_SECS).ok();
    let (mut client, _, link) = logged_out;
    client.ok("DELETE", "/api/devices/current", &[], b"");

    assert_eq!(
        [&lost.2, &retired.2, &link].map(|link| serves(&server, link)),
        [false, true, true]
    );
    server.stop();
}

#[test]
fn an_upload_page_says_if_another_link_shows_its_folder() {
    let env = TestEnv::new();
    let server = start(&env);
    let link = create(&server, &json!({ "path": "d/inbox", "kind": "upload" }));
    let token = text(&link, "token");
    let claims = || {
        let page = get(&server, &format!("/s/{token}/"), &[]).text();
        let described = get(&server, &format!("/api/guest/{token}"), &[]).json();
        (
            page.contains("other people can see what you add"),
            described["shows_uploads"].as_bool(),
        )
    };

    assert_eq!(claims(), (false, Some(false)));
    share(&env, &["home/d"]);
    assert_eq!(claims(), (true, Some(true)));
    server.stop();
}

#[test]
fn a_download_without_the_page_counts_as_opening_the_link() {
    let env = TestEnv::new();
    let server = start(&env);
    let link = create(&server, &json!({ "path": "d/inbox" }));
    assert_eq!(own_links(&server)[0]["opened"], 0);

    assert!(serves(&server, &link) && serves(&server, &link));
    let listed = &own_links(&server)[0];
    assert_eq!(listed["opened"], 1);
    assert!(listed["last_opened_at"].is_string());
    server.stop();
}
