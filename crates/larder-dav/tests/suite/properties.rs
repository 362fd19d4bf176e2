//! Tests PROPFIND and PROPPATCH. Sources: RFC 4918 § 9.1, § 9.2, § 15; RFC 4331.

mod hosted;

use crate::support::{START_S, Server, TestResponse};

fn server() -> Server {
    let server = Server::start();
    server.status("MKCOL", "/dav/home/d", &[]);
    server.put("/dav/home/d/f.txt", "hello");
    server
}

fn find_props(server: &Server, path: &str, props: &str) -> TestResponse {
    let body =
        format!("<?xml version='1.0'?><propfind xmlns='DAV:'><prop>{props}</prop></propfind>");
    server.propfind(path, "0", &body)
}

fn patch(server: &Server, path: &str, inner: &str) -> TestResponse {
    let body = format!(
        "<D:propertyupdate xmlns:D='DAV:' xmlns:Z='urn:schemas-microsoft-com:'>{inner}</D:propertyupdate>"
    );
    server.send("PROPPATCH", path, &[], body)
}

#[test]
fn live_properties_match_the_headers() {
    let server = server();
    let file = server.get("/dav/home/d/f.txt");
    let allprop_response = server.propfind("/dav/home/d/f.txt", "0", "");
    assert_eq!(allprop_response.status, 207);
    assert_eq!(
        allprop_response.header("content-type"),
        Some("application/xml; charset=utf-8")
    );
    assert_eq!(
        allprop_response.element("D:getetag").as_deref(),
        file.header("etag")
    );
    assert!(
        allprop_response
            .element("D:getetag")
            .expect("there is an ETag")
            .starts_with('"')
    );
    assert_eq!(
        allprop_response.element("D:getlastmodified").as_deref(),
        file.header("last-modified")
    );
    assert_eq!(
        allprop_response.element("D:getcontentlength").as_deref(),
        Some("5")
    );
    assert_eq!(
        allprop_response.element("D:getcontenttype").as_deref(),
        file.header("content-type")
    );
    assert_eq!(
        allprop_response.element("D:creationdate").as_deref(),
        Some("2026-01-01T00:00:00Z")
    );
    assert_eq!(
        allprop_response.element("D:displayname").as_deref(),
        Some("f.txt")
    );
    assert_eq!(
        allprop_response.element("D:resourcetype").as_deref(),
        Some("")
    );
    assert!(
        allprop_response
            .element("D:supportedlock")
            .expect("there are supported locks")
            .contains("<D:exclusive/>")
    );
    assert_eq!(
        allprop_response.element("D:lockdiscovery").as_deref(),
        Some("")
    );
    assert!(
        !allprop_response.text().contains("quota")
            && !allprop_response.text().contains("404 Not Found"),
        "{}",
        allprop_response.text()
    );
    let folder = server.propfind("/dav/home/d", "0", "");
    assert!(folder.text().contains("<D:href>/dav/home/d/</D:href>"));
    assert_eq!(
        folder.element("D:resourcetype").as_deref(),
        Some("<D:collection/>")
    );
    assert_eq!(folder.element("D:getcontentlength"), None);
}

#[test]
fn missing_properties_are_404_in_a_separate_propstat() {
    let server = server();
    let response = find_props(
        &server,
        "/dav/home/d/f.txt",
        "<getetag/><nosuch/><x xmlns='urn:x'/><quota-used-bytes/>",
    );
    let text = response.text();
    let (found, missing) = text
        .split_once("</D:propstat>")
        .expect("there are two propstats");
    assert!(
        found.contains("<D:getetag>") && found.contains("HTTP/1.1 200 OK"),
        "{text}"
    );
    assert!(
        missing.contains("HTTP/1.1 404 Not Found") && text.contains("xmlns:n0=\"urn:x\""),
        "{text}"
    );
    assert!(
        missing.contains("<D:nosuch/><n0:x/>") && missing.contains("<D:quota-used-bytes/>"),
        "{text}"
    );
    let none = find_props(&server, "/dav/home/d/f.txt", "<nosuch/>").text();
    assert!(
        none.contains("<D:propstat>") && none.contains("404") && !none.contains("200 OK"),
        "{none}"
    );
    let empty = find_props(&server, "/dav/home/d/f.txt", "").text();
    assert!(
        empty.contains("<D:propstat>") && empty.contains("200 OK"),
        "{empty}"
    );
}

#[test]
fn depth_decides_how_far_propfind_descends() {
    let server = server();
    let count = |response: TestResponse| response.text().matches("<D:response>").count();
    assert_eq!(count(server.propfind("/dav/home/", "0", "")), 1);
    assert_eq!(count(server.propfind("/dav/home/", "1", "")), 2);
    assert_eq!(count(server.propfind("/dav/home/", "infinity", "")), 3);
    // A missing Depth header means infinity. Source: RFC 4918 § 9.1.
    assert_eq!(count(server.send("PROPFIND", "/dav/home/", &[], "")), 3);
    assert_eq!(
        count(server.send("PROPFIND", "/dav/home/d/f.txt", &[], "")),
        1
    );
    assert_eq!(server.propfind("/dav/home/", "2", "").status, 400);
    assert_eq!(server.propfind("/dav/home/none", "0", "").status, 404);
    assert_eq!(server.propfind("/dav/home/no/such", "0", "").status, 404);
}

#[test]
fn propname_returns_names_without_values() {
    let server = server();
    patch(
        &server,
        "/dav/home/d/f.txt",
        "<D:set><D:prop><x xmlns='urn:x'>secret</x></D:prop></D:set>",
    );
    let response = server.propfind(
        "/dav/home/d/f.txt",
        "0",
        "<D:propfind xmlns:D='DAV:'><D:propname/></D:propfind>",
    );
    let text = response.text();
    assert!(
        text.contains("<D:getetag/>") && text.contains("xmlns:x=\"urn:x\""),
        "{text}"
    );
    assert!(
        !text.contains("secret") && !text.contains("quota"),
        "{text}"
    );
}

#[test]
fn include_adds_to_allprop() {
    let server = server();
    let body = "<D:propfind xmlns:D='DAV:'><D:allprop/><D:include><D:quota-used-bytes/><D:getetag/>\
                </D:include></D:propfind>";
    let response = server.propfind("/dav/home/d", "0", body);
    assert!(
        response.element("D:quota-used-bytes").is_some(),
        "{}",
        response.text()
    );
    let file = server.propfind("/dav/home/d/f.txt", "0", body).text();
    assert_eq!(file.matches("<D:getetag>").count(), 1, "{file}");
}

#[test]
fn quota_is_reported() {
    let server = server();
    let response = find_props(
        &server,
        "/dav/home/",
        "<quota-available-bytes/><quota-used-bytes/>",
    );
    assert_eq!(response.element("D:quota-used-bytes").as_deref(), Some("5"));
    let available: u64 = response
        .element("D:quota-available-bytes")
        .and_then(|n| n.parse().ok())
        .expect("the value is a number");
    assert!(available > 1 << 30);
    // Some clients expect the quota in an allprop response.
    let allprop_response = server.propfind("/dav/home/", "0", "");
    assert_eq!(
        allprop_response.element("D:quota-used-bytes").as_deref(),
        Some("5")
    );
    assert!(
        !server
            .propfind("/dav/home/", "1", "")
            .text()
            .contains("quota")
    );
}

#[test]
fn permissions_say_what_the_user_may_do() {
    let server = server();
    let props = "<current-user-privilege-set/><permissions xmlns='http://owncloud.org/ns'/>";
    for (path, letters) in [
        ("/dav/home/d/f.txt", "GDNVW"),
        ("/dav/home/d", "GDNVCK"),
        ("/dav/home", "GCK"),
    ] {
        let response = find_props(&server, path, props);
        assert_eq!(
            response.element("O:permissions").as_deref(),
            Some(letters),
            "{path}"
        );
        assert!(
            response
                .text()
                .contains("<D:privilege><D:write/></D:privilege>"),
            "{}",
            response.text()
        );
    }
    let project_list = find_props(&server, "/dav/", props);
    assert_eq!(project_list.element("O:permissions").as_deref(), Some("G"));
    assert!(
        !project_list.text().contains("D:write"),
        "{}",
        project_list.text()
    );
}

#[test]
fn a_display_name_lasts_until_the_resource_is_renamed() {
    let server = server();
    let name = |path: &str| {
        find_props(&server, path, "<displayname/>")
            .element("D:displayname")
            .expect("there is a name")
    };
    let set = "<D:set><D:prop><D:displayname>A &amp; B</D:displayname></D:prop></D:set>";
    assert!(
        patch(&server, "/dav/home/d/f.txt", set)
            .text()
            .contains("200 OK")
    );
    assert_eq!(name("/dav/home/d/f.txt"), "A &amp; B");
    let listed = server.propfind("/dav/home/d", "1", "").text();
    assert_eq!(listed.matches("A &amp; B").count(), 1, "{listed}");
    assert_eq!(
        server.status(
            "MOVE",
            "/dav/home/d/f.txt",
            &[("Destination", "/dav/home/d/g")]
        ),
        201
    );
    assert_eq!(name("/dav/home/d/g"), "g");
    patch(&server, "/dav/home/d/g", set);
    let remove = "<D:remove><D:prop><D:displayname/></D:prop></D:remove>";
    assert!(
        patch(&server, "/dav/home/d/g", remove)
            .text()
            .contains("200 OK")
    );
    assert_eq!(name("/dav/home/d/g"), "g");
}

#[test]
fn dead_properties_are_returned_as_written() {
    let server = server();
    let value = "<Z:p xmlns:Z='urn:z' a='1'>x &amp; <q xmlns='urn:q'>y</q></Z:p>";
    let set = format!("<D:set><D:prop>{value}</D:prop></D:set>");
    assert_eq!(patch(&server, "/dav/home/d/f.txt", &set).status, 207);
    let requested = find_props(&server, "/dav/home/d/f.txt", "<p xmlns='urn:z'/>").text();
    assert!(
        requested.contains("a=\"1\"")
            && requested.contains("x &amp; <q xmlns=\"urn:q\">y</q></Z:p>"),
        "{requested}"
    );
    assert!(
        server
            .propfind("/dav/home/d/f.txt", "0", "")
            .text()
            .contains("x &amp; <q"),
        "allprop includes dead properties"
    );
    let not_requested = find_props(&server, "/dav/home/d/f.txt", "<getetag/>").text();
    assert!(!not_requested.contains("urn:q"), "{not_requested}");
    assert_eq!(
        patch(
            &server,
            "/dav/home/d/f.txt",
            "<D:remove><D:prop><p xmlns='urn:z'/></D:prop></D:remove>"
        )
        .status,
        207
    );
    assert!(
        find_props(&server, "/dav/home/d/f.txt", "<p xmlns='urn:z'/>")
            .text()
            .contains("404")
    );
    // Properties belong to the resource, so they survive an overwrite.
    patch(&server, "/dav/home/d/f.txt", &set);
    server.put("/dav/home/d/f.txt", "new content");
    assert!(
        find_props(&server, "/dav/home/d/f.txt", "<p xmlns='urn:z'/>")
            .text()
            .contains("200 OK")
    );
}

#[test]
fn a_patch_is_all_or_nothing() {
    let server = server();
    let mixed = "<D:set><D:prop><a xmlns='urn:x'>1</a></D:prop></D:set><D:set><D:prop>\
                 <D:getetag>x</D:getetag></D:prop></D:set>\
                 <D:remove><D:prop><b xmlns='urn:x'/></D:prop></D:remove>";
    let response = patch(&server, "/dav/home/d/f.txt", mixed);
    let text = response.text();
    assert_eq!(response.status, 207);
    assert!(
        text.contains("403 Forbidden") && text.contains("cannot-modify-protected-property"),
        "{text}"
    );
    assert_eq!(text.matches("424 Failed Dependency").count(), 2, "{text}");
    assert!(
        find_props(&server, "/dav/home/d/f.txt", "<a xmlns='urn:x'/>")
            .text()
            .contains("404")
    );
    let ordered = "<D:set><D:prop><a xmlns='urn:x'>1</a></D:prop></D:set><D:remove><D:prop><a xmlns='urn:x'/>\
                   </D:prop></D:remove><D:set><D:prop><a xmlns='urn:x'>2</a></D:prop></D:set>";
    assert!(
        !patch(&server, "/dav/home/d/f.txt", ordered)
            .text()
            .contains("424")
    );
    assert!(
        find_props(&server, "/dav/home/d/f.txt", "<a xmlns='urn:x'/>")
            .text()
            .contains(">2</")
    );
    // Removing a missing property is not an error. Source: RFC 4918 § 14.23.
    let removed = patch(
        &server,
        "/dav/home/d/f.txt",
        "<D:remove><D:prop><zz xmlns='urn:x'/></D:prop></D:remove>",
    );
    assert!(removed.text().contains("200 OK"), "{}", removed.text());
    assert_eq!(patch(&server, "/dav/home/none", ordered).status, 404);
    assert_eq!(patch(&server, "/dav/home/d/f.txt", "").status, 400);
}

#[test]
fn windows_times_can_be_set_and_read() {
    let server = server();
    let set = "<D:set><D:prop><Z:Win32CreationTime>Mon, 02 Jan 2006 15:04:05 GMT</Z:Win32CreationTime>\
               <Z:Win32LastModifiedTime>Tue, 03 Jan 2006 15:04:05 GMT</Z:Win32LastModifiedTime>\
               <Z:Win32LastAccessTime>Wed, 04 Jan 2006 15:04:05 GMT</Z:Win32LastAccessTime>\
               <Z:Win32FileAttributes>00000022</Z:Win32FileAttributes></D:prop></D:set>";
    assert!(
        !patch(&server, "/dav/home/d/f.txt", set)
            .text()
            .contains("HTTP/1.1 4")
    );
    let windows = server.send(
        "PROPFIND",
        "/dav/home/d/f.txt",
        &[
            ("Depth", "0"),
            ("User-Agent", "Microsoft-WebDAV-MiniRedir/10.0"),
        ],
        "",
    );
    for (name, want) in [
        ("Z:Win32CreationTime", "Mon, 02 Jan 2006 15:04:05 GMT"),
        ("Z:Win32LastModifiedTime", "Tue, 03 Jan 2006 15:04:05 GMT"),
        ("Z:Win32LastAccessTime", "Wed, 04 Jan 2006 15:04:05 GMT"),
        ("Z:Win32FileAttributes", "00000022"),
        ("D:creationdate", "2006-01-02T15:04:05Z"),
        ("D:getlastmodified", "Tue, 03 Jan 2006 15:04:05 GMT"),
    ] {
        assert_eq!(windows.element(name).as_deref(), Some(want), "{name}");
    }
    let node = server.node("d/f.txt");
    assert_eq!(
        (node.btime.secs(), node.mtime.secs()),
        (1_136_214_245, 1_136_300_645)
    );
    assert_eq!(node.ctime.secs(), START_S);
    let modified = |date: &str| {
        let value = format!("<Z:Win32LastModifiedTime>{date}</Z:Win32LastModifiedTime>");
        let patched = patch(
            &server,
            "/dav/home/d/f.txt",
            &format!("<D:set><D:prop>{value}</D:prop></D:set>"),
        );
        assert!(
            patched.text().contains("200 OK"),
            "{date}: {}",
            patched.text()
        );
        server
            .get("/dav/home/d/f.txt")
            .header("last-modified")
            .expect("there is a date")
            .to_owned()
    };
    for old in [
        "Tue, 06 May 1969 10:11:12 GMT",
        "Tue, 01 Jan 1901 00:00:00 GMT",
    ] {
        assert_eq!(modified(old), old);
    }
    // A zero Windows FILETIME leaves the time unchanged.
    assert_eq!(
        modified("Mon, 01 Jan 1601 00:00:00 GMT"),
        "Tue, 01 Jan 1901 00:00:00 GMT"
    );
    let bad = "<D:set><D:prop><Z:Win32CreationTime>tomorrow</Z:Win32CreationTime></D:prop></D:set>";
    assert!(
        patch(&server, "/dav/home/d/f.txt", bad)
            .text()
            .contains("409 Conflict")
    );
    let others = server.propfind("/dav/home/d/f.txt", "0", "").text();
    assert!(!others.contains("Win32"), "{others}");
}

#[test]
fn executable_sets_the_mode_and_lastmodified_the_time() {
    let server = server();
    let set = "<D:set><D:prop><executable xmlns='http://apache.org/dav/props/'>T</executable></D:prop>\
               </D:set><D:set><D:prop><D:lastmodified>1234567890</D:lastmodified></D:prop></D:set>";
    assert!(
        !patch(&server, "/dav/home/d/f.txt", set)
            .text()
            .contains("HTTP/1.1 4")
    );
    let node = server.node("d/f.txt");
    assert_eq!(
        (node.mode & 0o111, node.mtime.secs()),
        (0o111, 1_234_567_890)
    );
    let requested = find_props(
        &server,
        "/dav/home/d/f.txt",
        "<executable xmlns='http://apache.org/dav/props/'/>",
    );
    assert_eq!(requested.element("A:executable").as_deref(), Some("T"));
}

#[test]
fn hostile_bodies_are_rejected() {
    let server = server();
    let bomb = "<!DOCTYPE x [<!ENTITY a 'aaaa'><!ENTITY b '&a;&a;&a;'>]><D:propfind xmlns:D='DAV:'>\
                <D:prop>&b;</D:prop></D:propfind>";
    let external_entity = "<!DOCTYPE x SYSTEM 'file:///etc/passwd'><D:propfind xmlns:D='DAV:'><D:allprop/></D:propfind>";
    let deep = format!("<D:propfind xmlns:D='DAV:'>{}", "<a>".repeat(10_000));
    let unbound = "<D:propfind xmlns:D='DAV:'><D:prop><x:y/></D:prop></D:propfind>";
    let empty_prefix = "<D:propfind xmlns:D='DAV:'><D:prop><x:y xmlns:x=''/></D:prop></D:propfind>";
    for body in [
        bomb,
        external_entity,
        deep.as_str(),
        unbound,
        empty_prefix,
        "<x/>",
        "text",
        "<D:propfind xmlns:D='DAV:'/>",
    ] {
        for method in ["PROPFIND", "PROPPATCH"] {
            assert_eq!(
                server.send(method, "/dav/home/d", &[], body).status,
                400,
                "{method} {}",
                &body[..body.len().min(50)]
            );
        }
    }
    let huge = format!(
        "<D:propfind xmlns:D='DAV:'><D:allprop/><!--{}--></D:propfind>",
        "x".repeat(2 << 20)
    );
    assert_eq!(server.propfind("/dav/home/d", "0", &huge).status, 413);
    let many = format!("<D:prop>{}</D:prop>", "<x/>".repeat(1000));
    assert_eq!(
        server
            .propfind(
                "/dav/home/d",
                "0",
                &format!("<D:propfind xmlns:D='DAV:'>{many}</D:propfind>")
            )
            .status,
        400
    );
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn large_folders_are_listed_completely() {
    let server = Server::start();
    for number in 0..2500 {
        assert_eq!(server.put(&format!("/dav/home/{number}"), "x").status, 201);
    }
    let response = server.propfind("/dav/home/", "1", "");
    assert_eq!(response.text().matches("<D:response>").count(), 2501);
    assert!(response.text().ends_with("</D:multistatus>\n"));
}
