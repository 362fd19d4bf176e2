//! Tests that proxies are told neither to store nor to change users' files, on every route.

use super::thumbnails::GIF;
use crate::support::http::{Client, JSON};
use crate::support::server::TestEnv;

/// Returns the directives in the Cache-Control header of a successful GET.
fn directives(client: &mut Client, path: &str) -> Vec<String> {
    let response = client.ok("GET", path, &[], b"");
    let header = response.header("cache-control").unwrap_or_default();
    header.split(", ").map(str::to_owned).collect()
}

#[test]
fn proxies_may_neither_store_nor_transform_files() {
    let env = TestEnv::new();
    let server = env.start();
    let mut admin = server.client();
    let mut guest = Client::anonymous(server.address());
    admin.ok("MKCOL", "/dav/home/trip", &[], b"");
    admin.ok("PUT", "/dav/home/trip/page.html", &[], b"a@example.org");
    let stored = admin.ok("PUT", "/remote.php/webdav/home/trip/a.gif", &[], GIF);
    let id = stored.header("oc-fileid").expect("there is an ID");
    let id = id.trim_end_matches(char::is_alphabetic);
    let share = admin
        .ok(
            "POST",
            "/api/projects/home/shares",
            &[JSON],
            br#"{"path":"trip"}"#,
        )
        .json();
    let link = share["link"].as_str().expect("there is a link");
    let link = &link[link.find("/s/").expect("it is a share link")..];
    let direct = format!("/ocs/v2.php/apps/dav/api/v1/direct?format=json&fileId={id}");
    let direct = admin
        .ok("POST", &direct, &[("OCS-APIRequest", "true")], b"")
        .json();
    let direct = direct["ocs"]["data"]["url"]
        .as_str()
        .expect("there is a URL");
    let direct = &direct[direct.find("/remote.php").expect("it is a direct URL")..];

    let for_members = [
        "/dav/home/trip/page.html",
        "/dav/home/trip/",
        "/dav/home/trip/?zip",
        "/dav/home/trip/a.gif?thumb=256",
        "/api/projects/home/files/trip/page.html",
        "/api/projects/home/files/trip/page.html?version=1",
        "/api/projects/home/files/trip?zip",
        "/api/projects/home/files/trip/a.gif?thumb=256&v=1",
        "/remote.php/dav/files/admin/home/trip/page.html",
        &format!("/index.php/core/preview?fileId={id}&x=64&y=64"),
    ]
    .map(|path| (path.to_owned(), directives(&mut admin, path)));
    let for_guests = [
        format!("{link}/"),
        format!("{link}/page.html"),
        format!("{link}/?zip"),
        format!("{link}/a.gif?thumb=256"),
        direct.to_owned(),
    ]
    .map(|path| (path.clone(), directives(&mut guest, &path)));

    for (path, directives) in for_members.into_iter().chain(for_guests) {
        let has = |name: &str| directives.iter().any(|directive| directive == name);
        assert!(
            has("no-transform") && (has("private") || has("no-store")),
            "{path}: {directives:?}"
        );
    }
}

#[test]
fn proxies_may_not_transform_pages() {
    let env = TestEnv::new();
    let server = env.start();
    let mut client = server.client();
    for path in ["/", "/dav/", "/api/docs"] {
        let directives = directives(&mut client, path);
        assert!(
            directives.contains(&"no-transform".to_owned()),
            "{path}: {directives:?}"
        );
    }
}
