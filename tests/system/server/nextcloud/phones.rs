//! Tests search, streaming, automatic upload and share links with the requests that the Android and
//! iOS apps send, as transcribed from their source code.

use crate::support::http::{self, Client, JSON, TestResponse};
use crate::support::server::{Server, TestEnv};
use serde_json::{Value, json};
use std::io::Write;

/// Timeout for a command, in seconds.
const TIMEOUT_SECS: u64 = 60;
const OCS: (&str, &str) = ("OCS-APIRequest", "true");
const FORM: (&str, &str) = ("Content-Type", "application/x-www-form-urlencoded");
/// The header that iOS apps use to request JSON.
const AS_JSON: (&str, &str) = ("Accept", "application/json");
const ANDROID: (&str, &str) = (
    "User-Agent",
    "Mozilla/5.0 (Android) Nextcloud-android/35.0.0",
);
const IOS: (&str, &str) = ("User-Agent", "Mozilla/5.0 (iOS) Nextcloud-iOS/35.0.0");
const EVE_FILES: &str = "/remote.php/dav/files/eve";
const SHARES: &str = "/ocs/v2.php/apps/files_sharing/api/v1/shares";

/// Starts a server with files in two projects, each a second newer than the one before.
fn start(env: &TestEnv) -> Server {
    let server = env.start();
    let mut client = server.client();
    client.ok("POST", "/api/projects", &[JSON], br#"{"name":"photos"}"#);
    client.ok("MKCOL", "/dav/photos/Trip", &[], b"");
    let files = [
        "home/%C3%9Cber.txt",
        "photos/Trip/a.jpg",
        "home/b.png",
        "photos/Trip/uber.mp4",
    ];
    for (index, file) in files.iter().enumerate() {
        let time = (1_700_000_000 + index).to_string();
        client.ok(
            "PUT",
            &format!("/dav/{file}"),
            &[("X-OC-MTime", &time)],
            b"content",
        );
    }
    server
}

fn send(client: &mut Client, line: &str, headers: &[(&str, &str)], body: &str) -> TestResponse {
    let (method, path) = line
        .split_once(' ')
        .expect("the line has a method and a path");
    client
        .send(method, path, headers, body.as_bytes())
        .expect("the server responds")
}

fn compare(operator: &str, property: &str, value: &str) -> String {
    format!(
        "<d:{operator}><d:prop><{property}/></d:prop><d:literal>{value}</d:literal></d:{operator}>"
    )
}

fn search(client: &mut Client, scope: &str, condition: &str, limit: usize) -> TestResponse {
    let body = format!(
        "<d:searchrequest xmlns:d='DAV:' xmlns:oc='http://owncloud.org/ns' \
         xmlns:nc='http://nextcloud.org/ns'><d:basicsearch><d:select><d:prop>\
         <d:getetag/><oc:fileid/></d:prop></d:select><d:from><d:scope><d:href>/files/{scope}</d:href>\
         <d:depth>infinity</d:depth></d:scope></d:from><d:where>{condition}</d:where><d:orderby/><d:limit>\
         <d:nresults>{limit}</d:nresults></d:limit></d:basicsearch></d:searchrequest>"
    );
    send(
        client,
        "SEARCH /remote.php/dav",
        &[("Content-Type", "text/xml")],
        &body,
    )
}

/// Returns the text that follows each occurrence of `start` in a response, up to the next tag.
fn texts_after(response: &TestResponse, start: &str) -> Vec<String> {
    let text = response.text();
    text.split(start)
        .skip(1)
        .filter_map(|rest| rest.split('<').next())
        .map(str::to_owned)
        .collect()
}

#[test]
fn phones_list_media_favorites_and_recent_files() {
    let env = TestEnv::new();
    let server = start(&env);
    let mut client = server.client();
    let mark_favorite = "<d:propertyupdate xmlns:d='DAV:' xmlns:oc='http://owncloud.org/ns'><d:set><d:prop>\
                <oc:favorite>1</oc:favorite></d:prop></d:set></d:propertyupdate>";
    client.ok(
        "PROPPATCH",
        "/remote.php/dav/files/admin/home/b.png",
        &[],
        mark_favorite.as_bytes(),
    );
    // Finder leaves such files next to photos. None of the searches may return it.
    client.ok(
        "PUT",
        "/remote.php/dav/files/admin/home/._b.png",
        &[],
        b"metadata",
    );
    let [image, video] =
        ["image/%", "video/%"].map(|kind| compare("like", "d:getcontenttype", kind));
    let media = format!("<d:or>{image}{video}</d:or>");
    let older = format!(
        "<d:and>{}{media}</d:and>",
        compare("lt", "d:getlastmodified", "1700000002")
    );
    let recent = compare("gt", "d:getlastmodified", "2023-11-14T23:13:21+01:00");
    let media_between = |property, after, before| {
        let [before, after] = [
            compare("lt", property, before),
            compare("gt", property, after),
        ];
        format!("<d:and>{media}<!-- iOS --><d:and>{before}{after}</d:and></d:and>")
    };
    let ever = media_between(
        "d:getlastmodified",
        "0001-01-01T00:53:28+00:53:28",
        "4001-01-01T01:00:00+01:00",
    );
    let taken = media_between(
        "nc:metadata-photos-original_date_time",
        "-62135769600.0",
        "1700000002.0",
    );
    let favorite = compare("eq", "oc:favorite", "yes");
    let id = texts_after(&search(&mut client, "admin", &video, 1), "<oc:fileid>").remove(0);
    let [text, first_image, second_image, film] = [
        "home/%C3%9Cber.txt",
        "photos/Trip/a.jpg",
        "home/b.png",
        "photos/Trip/uber.mp4",
    ];
    for (scope, condition, limit, expected) in [
        ("admin", &media, 9, &[film, second_image, first_image][..]),
        ("admin", &media, 2, &[film, second_image]),
        ("admin/photos/Trip", &media, 9, &[film, first_image]),
        ("admin", &older, 9, &[first_image]),
        ("admin", &ever, 9, &[film, second_image, first_image]),
        ("admin", &taken, 9, &[first_image]),
        ("admin", &recent, 9, &[film, second_image]),
        ("admin", &favorite, 9, &[second_image]),
        (
            "admin",
            &compare("like", "d:displayname", "%UBER%"),
            9,
            &[film, text],
        ),
        ("admin", &compare("eq", "oc:fileid", &id), 9, &[film]),
    ] {
        let response = search(&mut client, scope, condition, limit);
        assert_eq!(response.status, 207, "{condition}: {}", response.text());
        assert_eq!(
            texts_after(&response, "<d:href>/remote.php/dav/files/admin/"),
            expected,
            "{condition}"
        );
    }
    assert_eq!(
        search(&mut client, "admin", &compare("eq", "oc:size", "1"), 9).status,
        400
    );

    let mut eve = add_eve(&env, &server);
    assert_eq!(search(&mut eve, "admin", &media, 9).status, 404);
    for condition in [&media, &compare("eq", "oc:fileid", &id)] {
        let response = search(&mut eve, "eve/photos", condition, 9);
        assert_eq!(
            (response.status, texts_after(&response, "<d:href>").len()),
            (207, 0),
            "she is not a member"
        );
    }
}

#[test]
fn phones_get_paginated_search_results() {
    let env = TestEnv::new();
    let server = start(&env);
    let mut client = server.client();
    let mut get = |call: &str| {
        let response = client.ok(
            "GET",
            &format!("/ocs/v2.php/search/providers{call}"),
            &[OCS, AS_JSON],
            b"",
        );
        response.json()["ocs"]["data"].clone()
    };
    assert_eq!(get("")[0]["id"], "files");
    let first = get("/files/search?term=uber&limit=1");
    let second = get(&format!(
        "/files/search?term=uber&limit=5&cursor={}",
        first["cursor"]
    ));
    let paths = [&first, &second].map(|page| page["entries"][0]["attributes"]["path"].clone());
    assert_eq!(paths, ["/home/\u{dc}ber.txt", "/photos/Trip/uber.mp4"]);
    assert_eq!(
        (&second["cursor"], &second["entries"][1]),
        (&Value::Null, &Value::Null)
    );
    let film = &second["entries"][0];
    assert_eq!(
        film["resourceUrl"],
        format!("http://{}/p/photos/Trip?open=uber.mp4", server.address())
    );
    let id = film["attributes"]["fileId"]
        .as_str()
        .expect("there is an id");
    let found = search(&mut client, "admin", &compare("eq", "oc:fileid", id), 1);
    assert!(
        found.text().contains("/uber.mp4<"),
        "both searches have the same ids"
    );
}

#[test]
fn phones_create_update_and_delete_share_links() {
    let env = TestEnv::new();
    let server = start(&env);
    let mut client = server.client();
    let mut anonymous = Client::anonymous(server.address());
    let add = format!("POST {SHARES}");
    let created = send(
        &mut client,
        &add,
        &[OCS, FORM],
        "path=%2Fphotos%2FTrip%2F&shareType=3&publicUpload=false",
    );
    let id: i32 = texts_after(&created, "<id>")[0]
        .parse()
        .expect("Android apps can parse the id");
    let link = format!("/s/{}/a.jpg", texts_after(&created, "<token>")[0]);
    assert!(
        link.contains(
            texts_after(&created, "<url>")[0]
                .rsplit('/')
                .next()
                .expect("it has a secret")
        )
    );
    assert_eq!(anonymous.ok("GET", &link, &[], b"").body, b"content");

    let change =
        json!({ "password": "long enough", "expireDate": "2099-03-20", "permissions": "15" });
    let changed = send(
        &mut client,
        &format!("PUT {SHARES}/{id}"),
        &[OCS, JSON],
        &change.to_string(),
    );
    assert_eq!(
        texts_after(&changed, "<expiration>"),
        ["2099-03-20 00:00:00"]
    );
    assert_ne!(
        send(&mut anonymous, &format!("GET {link}"), &[], "").body,
        b"content"
    );
    let api_share = client.ok("GET", "/api/shares", &[], b"").json()["items"][0].clone();
    assert_eq!(
        [&api_share["kind"], &api_share["password"]],
        [&json!("both"), &json!(true)]
    );
    for (query, count) in [
        ("", 1),
        ("path=/photos/Trip", 1),
        ("path=/photos&subfiles=true", 1),
        ("path=/home", 0),
    ] {
        let listed = send(
            &mut client,
            &format!("GET {SHARES}?{query}"),
            &[OCS, AS_JSON],
            "",
        )
        .json();
        assert_eq!(
            listed["ocs"]["data"].as_array().map(Vec::len),
            Some(count),
            "{query}"
        );
    }
    for (body, status) in [
        ("path=/photos/Trip&shareType=0&shareWith=eve", 400),
        ("path=/photos/Trip&shareType=3&hideDownload=true", 400),
        (
            r#"path=/photos/Trip&shareType=3&attributes=[{"key":"download","value":false}]"#,
            400,
        ),
        ("path=/photos/Trip&shareType=3&expireDate=soon", 400),
        ("path=/photos/none&shareType=3", 404),
    ] {
        assert_eq!(
            send(&mut client, &add, &[OCS, FORM], body).status,
            status,
            "{body}"
        );
    }

    // The links of an app that has logged in end with its app password.
    let token = client.ok("GET", "/ocs/v2.php/core/getapppassword", &[OCS], b"");
    let mut app_client = Client::new(
        server.address(),
        "admin",
        &texts_after(&token, "<apppassword>")[0],
    );
    let created = send(
        &mut app_client,
        &add,
        &[OCS, FORM],
        "path=/home&shareType=3",
    );
    let app_link = format!("GET /s/{}/b.png", texts_after(&created, "<token>")[0]);
    assert_eq!(send(&mut anonymous, &app_link, &[], "").body, b"content");
    let script = env.json(&["access", "add", "--scope", "write"], TIMEOUT_SECS);
    let script_password = script["token"].as_str().expect("there is a token");
    let mut script_client = Client::new(server.address(), "admin", script_password);
    let denied = send(
        &mut script_client,
        &add,
        &[OCS, FORM],
        "path=/home&shareType=3",
    );
    assert_eq!(denied.status, 403);
    let is_offered = |client: &mut Client| {
        let response = client
            .ok(
                "GET",
                "/ocs/v1.php/cloud/capabilities?format=json",
                &[OCS],
                b"",
            )
            .json();
        response["ocs"]["data"]["capabilities"]["files_sharing"]["api_enabled"] == true
    };
    assert_eq!(
        [&mut client, &mut app_client, &mut script_client].map(is_offered),
        [true, true, false]
    );
    app_client.ok("DELETE", "/ocs/v2.php/core/apppassword", &[OCS], b"");
    assert_eq!(send(&mut anonymous, &app_link, &[], "").status, 404);

    assert_eq!(
        send(&mut client, &format!("DELETE {SHARES}/{id}"), &[OCS], "").status,
        200
    );
    assert_eq!(
        send(&mut anonymous, &format!("GET {link}"), &[], "").status,
        404
    );
}

/// Adds the user `eve`, and returns a client with her password.
fn add_eve(env: &TestEnv, server: &Server) -> Client {
    let added = env.json(&["user", "add", "eve"], TIMEOUT_SECS);
    Client::new(
        server.address(),
        "eve",
        added["password"].as_str().expect("there is a password"),
    )
}

#[test]
fn android_discovers_how_to_log_in_and_search() {
    let env = TestEnv::new();
    let server = env.start();
    let probe = send(
        &mut Client::anonymous(server.address()),
        "HEAD /remote.php/dav",
        &[ANDROID],
        "",
    );
    assert!(
        probe
            .header("www-authenticate")
            .is_some_and(|challenge| challenge.starts_with("Basic"))
    );
    let options = server
        .client()
        .ok("OPTIONS", "/remote.php/dav", &[ANDROID], b"");
    assert!(
        options
            .header("allow")
            .is_some_and(|methods| methods.contains("SEARCH"))
    );
}

#[test]
fn direct_urls_stream_one_file_while_the_login_and_the_membership_last() {
    let env = TestEnv::new();
    let server = start(&env);
    let mut admin = server.client();
    let mut eve = add_eve(&env, &server);
    let found = search(
        &mut admin,
        "admin",
        &compare("like", "d:getcontenttype", "video/%"),
        1,
    );
    let form = format!("fileId={}", texts_after(&found, "<oc:fileid>")[0]);
    let create = |client: &mut Client| {
        let response = send(
            client,
            "POST /ocs/v2.php/apps/dav/api/v1/direct?format=json",
            &[OCS, FORM],
            &form,
        );
        let origin = format!("http://{}", server.address());
        response.json()["ocs"]["data"]["url"]
            .as_str()
            .map(|url| url.replace(&origin, ""))
    };
    let play = |method: &str, url: &str| {
        let mut player = Client::anonymous(server.address());
        send(
            &mut player,
            &format!("{method} {url}"),
            &[("Range", "bytes=3-")],
            "",
        )
    };
    assert_eq!(create(&mut eve), None, "she is not a member");

    admin.ok(
        "POST",
        "/api/projects/photos/members",
        &[JSON],
        br#"{"user":"eve","role":"editor"}"#,
    );
    let mut phone = Client::new(server.address(), "eve", &super::app_password(&mut eve));
    let [phone_url, other_url] =
        [&mut phone, &mut eve].map(|client| create(client).expect("there is a URL"));
    let played = play("GET", &phone_url);
    assert_eq!(
        (played.status, played.header("content-type")),
        (206, Some("video/mp4"))
    );
    assert_eq!(played.text(), "tent");

    let mut outsider =
        http::connect_from([127, 0, 0, 2].into(), server.address()).expect("the outsider connects");
    let host = server.address();
    let head = format!("GET {phone_url} HTTP/1.1\r\nHost: {host}\r\n\r\n");
    outsider
        .get_mut()
        .write_all(head.as_bytes())
        .expect("the request is sent");
    let response = http::read_response(&mut outsider, false).expect("the server responds");
    assert_eq!(response.status, 404, "the URL works at another address");

    for method in ["PUT", "DELETE", "PROPFIND"] {
        assert_eq!(play(method, &phone_url).status, 404, "{method}");
    }
    phone.ok("DELETE", "/ocs/v2.php/core/apppassword", &[OCS], b"");
    assert_eq!(
        [
            play("GET", &phone_url).status,
            play("GET", &other_url).status
        ],
        [404, 206]
    );
    admin.ok("DELETE", "/api/projects/photos/members/eve", &[], b"");
    assert_eq!(play("GET", &other_url).status, 404);
}

/// Source: nextcloud/android, `UploadFileOperation.java` and `CreateFolderOperation.java`.
#[test]
fn android_uploads_photos_to_the_private_project() {
    let env = TestEnv::new();
    let server = env.start();
    let mut eve = add_eve(&env, &server);
    let mut phone = Client::new(server.address(), "eve", &super::app_password(&mut eve));
    for folder in ["InstantUpload", "T%C3%A9l%C3%A9versement%20instantan%C3%A9"] {
        for (method, path, status) in [
            ("HEAD", "Camera/", 404),
            ("MKCOL", "Camera/", 409),
            ("MKCOL", "", 201),
            ("MKCOL", "Camera/", 201),
            ("PROPFIND", "Camera/", 207),
            ("HEAD", "Camera/a.jpg", 404),
            ("PUT", "Camera/a.jpg", 201),
            ("PROPFIND", "Camera/a.jpg", 207),
            ("HEAD", "Camera/", 200),
        ] {
            let line = format!("{method} {EVE_FILES}/{folder}/{path}");
            let body = if method == "PUT" { "photo" } else { "" };
            assert_eq!(
                send(&mut phone, &line, &[ANDROID, ("Depth", "0")], body).status,
                status,
                "{line}"
            );
        }
        assert_eq!(
            eve.ok(
                "GET",
                &format!("/dav/private/{folder}/Camera/a.jpg"),
                &[],
                b""
            )
            .body,
            b"photo"
        );
    }
    assert_eq!(
        send(
            &mut phone,
            &format!("DELETE {EVE_FILES}/T%C3%A9l%C3%A9versement%20instantan%C3%A9"),
            &[ANDROID],
            ""
        )
        .status,
        404
    );
    assert_eq!(
        send(&mut phone, &format!("MKCOL {EVE_FILES}/New"), &[], "").status,
        403,
        "not a phone"
    );
}

#[test]
fn photo_upload_without_storage_says_to_ask_an_admin() {
    let env = TestEnv::new();
    let server = env.start();
    let added = env.json(&["user", "add", "eve", "--quota", "0B"], TIMEOUT_SECS);
    let password = added["password"].as_str().expect("there is a password");
    let mut eve = Client::new(server.address(), "eve", password);
    let mut phone = Client::new(server.address(), "eve", &super::app_password(&mut eve));
    for (method, path, body) in [
        ("MKCOL", "InstantUpload/", ""),
        ("PUT", "private/a.jpg", "photo"),
    ] {
        let response = send(
            &mut phone,
            &format!("{method} {EVE_FILES}/{path}"),
            &[ANDROID],
            body,
        );
        let text = String::from_utf8_lossy(&response.body);
        assert_eq!(response.status, 507, "{method}: {text}");
        assert!(
            text.contains("ask an admin for storage"),
            "{method}: {text}"
        );
    }
}

/// Source: nextcloud/ios, `NCAutoUpload.swift`; nextcloud/NextcloudKit,
/// `NextcloudKit+Upload.swift`.
#[test]
fn ios_uploads_stay_private_after_joining_a_project_with_the_same_name() {
    let env = TestEnv::new();
    let server = env.start();
    let mut eve = add_eve(&env, &server);
    let photo = format!("{EVE_FILES}/Photos/2026/12/a.heic");
    assert_eq!(
        send(
            &mut eve,
            &format!("PROPFIND {photo}"),
            &[IOS, ("Depth", "0")],
            ""
        )
        .status,
        404
    );
    let stored = eve.ok(
        "PUT",
        &photo,
        &[IOS, ("X-NC-WebDAV-Auto-Mkcol", "1")],
        b"photo",
    );
    assert!(stored.header("oc-fileid").is_some() && stored.header("oc-etag").is_some());
    assert_eq!(
        eve.ok("GET", "/dav/private/Photos/2026/12/a.heic", &[], b"")
            .body,
        b"photo"
    );

    let mut admin = server.client();
    admin.ok("POST", "/api/projects", &[JSON], br#"{"name":"Photos"}"#);
    admin.ok(
        "POST",
        "/api/projects/Photos/members",
        &[JSON],
        br#"{"user":"eve","role":"editor"}"#,
    );
    let video = format!(
        "http://{}{EVE_FILES}/Photos/2027/01/b.mov",
        server.address()
    );
    let headers = [IOS, ("Destination", &video), ("OC-Total-Length", "5")];
    for (method, part, body) in [
        ("MKCOL", "", ""),
        ("PUT", "/1", "video"),
        ("MOVE", "/.file", ""),
    ] {
        eve.ok(
            method,
            &format!("/remote.php/dav/uploads/eve/17{part}"),
            &headers,
            body.as_bytes(),
        );
    }
    assert_eq!(
        eve.ok("GET", "/dav/private/Photos/2027/01/b.mov", &[], b"")
            .body,
        b"video"
    );

    eve.ok(
        "PUT",
        &format!("{EVE_FILES}/Photos%20%28admin%29/c.jpg"),
        &[IOS],
        b"shared",
    );
    assert_eq!(
        admin.ok("GET", "/dav/Photos/c.jpg", &[], b"").body,
        b"shared"
    );
}
