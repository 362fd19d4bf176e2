//! Tests what the guests of a share link can list and upload.

use super::tus::{append, offset, tus};
use super::uploads::read;
use super::{caller, ok, send};
use crate::support::{TestResponse, World};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use larder_core::NodeId;
use larder_services::Caller;
use serde_json::{Value, json};

const SHARES: &str = "/api/projects/home/shares";

/// Creates a link and returns its guest. The token in URLs is not checked at this layer.
pub(super) fn guest(world: &World, request: Value) -> Caller {
    let created = ok(
        world,
        &caller(world, "ann"),
        &format!("POST {SHARES}"),
        request,
    );
    let link = world
        .services
        .shares()
        .find_by_secret(created["token"].as_str().expect("there is a token"));
    Caller::guest(link.expect("the link works").into())
}

fn status(world: &World, guest: &Caller, line: &str) -> u16 {
    send(world, Ok(guest), line, &[], &Value::Null).status
}

fn start(world: &World, guest: &Caller, name: &str, size_bytes: usize) -> TestResponse {
    let metadata = format!("filename {}", STANDARD.encode(name));
    let length = size_bytes.to_string();
    let headers = [
        ("Upload-Length", length.as_str()),
        ("Upload-Metadata", metadata.as_str()),
    ];
    tus(world, guest, "POST /api/guest/t/tus", &headers, b"")
}

fn upload_url(world: &World, guest: &Caller, name: &str, size_bytes: usize) -> String {
    start(world, guest, name, size_bytes)
        .header("location")
        .expect("the upload starts")
        .to_owned()
}

fn paths(page: &Value) -> Vec<&str> {
    let items = page["items"].as_array().expect("there are items");
    items
        .iter()
        .filter_map(|item| item["path"].as_str())
        .collect()
}

#[test]
fn guests_list_the_shared_folder_and_nothing_else() {
    let world = World::new();
    let trip = world.folder(NodeId::ROOT, "trip").id;
    world.put(world.folder(trip, "zoo").id, "ape", b"1");
    for name in ["b10", "b9", ".DS_Store"] {
        world.put(trip, name, b"1");
    }
    ok(
        &world,
        &caller(&world, "ann"),
        "PUT /api/projects/home/locks/trip/b9",
        Value::Null,
    );
    let guest = guest(&world, json!({ "path": "trip" }));
    let page = ok(&world, &guest, "GET /api/guest/t/entries", Value::Null);
    assert_eq!(paths(&page), ["zoo", "b9", "b10"]);
    assert!(page["items"][1]["locked_by"].is_null());
    assert_eq!(
        paths(&ok(
            &world,
            &guest,
            "GET /api/guest/t/entries?path=zoo",
            Value::Null
        )),
        ["zoo/ape"]
    );
    for (query, expected) in [
        ("path=..", 400),
        ("path=trip", 404),
        ("at=2026-01-01T00:00:00Z", 400),
    ] {
        assert_eq!(
            status(&world, &guest, &format!("GET /api/guest/t/entries?{query}")),
            expected,
            "{query}"
        );
    }
    assert_eq!(
        status(&world, &guest, "GET /api/projects/home/entries"),
        403
    );
    assert_eq!(start(&world, &guest, "new", 1).status, 404);
}

#[test]
fn guest_uploads_resume_and_never_overwrite() {
    let world = World::new();
    world.put(NodeId::ROOT, "a.txt", b"first");
    let [guest, other] = [(); 2].map(|()| guest(&world, json!({ "path": "", "kind": "upload" })));
    assert!(ok(&world, &guest, "GET /api/guest/t", Value::Null)["entry"].is_null());
    assert_eq!(status(&world, &guest, "GET /api/guest/t/entries"), 404);

    let url = upload_url(&world, &guest, "../a.txt", 6);
    assert_eq!(append(&world, &guest, &url, 0, b"sec").status, 204);
    assert_eq!(
        (offset(&world, &guest, &url), offset(&world, &other, &url).0),
        ((200, Some(3)), 404)
    );
    assert_eq!(append(&world, &guest, &url, 3, b"ond").status, 204);
    assert_eq!(offset(&world, &guest, &url), (200, Some(6)));
    upload_url(&world, &guest, ".larderignore", 0);

    let page = ok(
        &world,
        &caller(&world, "ann"),
        "GET /api/projects/home/entries",
        Value::Null,
    );
    assert_eq!(paths(&page), ["_larderignore", "a (2).txt", "a.txt"]);
    assert_eq!(read(&world, "a.txt"), b"first");
    assert_eq!(read(&world, "a (2).txt"), b"second");
}

#[test]
fn guest_uploads_stay_within_the_limits_of_their_link() {
    let world = World::new();
    let guest = guest(
        &world,
        json!({ "path": "", "kind": "upload", "upload_bytes": 10 }),
    );
    assert_eq!(start(&world, &guest, "a", 11).json()["code"], "too-large");
    // Unfinished uploads may add up to three times the limit, but published files may not exceed
    // it.
    let urls = [(); 4].map(|()| upload_url(&world, &guest, "a", 10));
    assert_eq!(
        urls.each_ref()
            .map(|url| append(&world, &guest, url, 0, &[7; 9]).status),
        [204, 204, 204, 507]
    );
    assert_eq!(
        [0, 1].map(|index| append(&world, &guest, &urls[index], 9, &[7]).status),
        [204, 507]
    );
    assert_eq!(start(&world, &guest, "a", 0).json()["code"], "link-full");
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn guests_cannot_fill_the_log_with_tiny_parts() {
    let world = World::new();
    let guest = guest(
        &world,
        json!({ "path": "", "kind": "upload", "upload_bytes": 2000, "files": 1 }),
    );
    let url = upload_url(&world, &guest, "a", 2000);
    assert!((0..2000).any(|offset| append(&world, &guest, &url, offset, b"x").status == 507));
}

#[test]
fn guests_neither_see_nor_reserve_the_quota() {
    let world = World::new();
    ok(
        &world,
        &Caller::operator(""),
        "PATCH /api/projects/home",
        json!({ "quota": 4321 }),
    );
    let guest = guest(&world, json!({ "path": "", "kind": "upload" }));
    let rejected = start(&world, &guest, "a", 5000);
    assert_eq!(rejected.json()["code"], "quota-exceeded");
    assert!(!rejected.text().contains("4321"), "{}", rejected.text());
    upload_url(&world, &guest, "a", 4000);
    let headers = [
        ("Upload-Length", "4000"),
        ("Upload-Metadata", "filename Yg=="),
    ];
    assert_eq!(
        tus(
            &world,
            &caller(&world, "ann"),
            "POST /api/tus",
            &headers,
            b""
        )
        .status,
        201
    );
}

#[test]
fn making_a_link_read_only_stops_its_uploads() {
    let world = World::new();
    let guest = guest(&world, json!({ "path": "", "kind": "both" }));
    let url = upload_url(&world, &guest, "a", 1);
    let line = format!("PATCH {SHARES}/{}", guest.link().expect("it is a guest").id);
    ok(
        &world,
        &caller(&world, "ann"),
        &line,
        json!({ "kind": "read" }),
    );
    assert_eq!(append(&world, &guest, &url, 0, b"x").status, 404);
}

#[test]
fn many_guests_upload_at_once() {
    let world = World::new();
    let guest = guest(&world, json!({ "path": "", "kind": "upload" }));
    let urls = [(); 200].map(|()| upload_url(&world, &guest, "a", 1));
    assert_eq!(start(&world, &guest, "a", 1).status, 429);
    assert_eq!(append(&world, &guest, &urls[0], 0, b"x").status, 204);
    assert_eq!(start(&world, &guest, "a", 1).status, 201);
}

#[test]
fn links_share_the_remaining_quota_until_they_are_revoked() {
    let world = World::new();
    ok(
        &world,
        &Caller::operator(""),
        "PATCH /api/projects/home",
        json!({ "quota": 4321 }),
    );
    let [revoked, other] = [(); 2].map(|()| guest(&world, json!({ "path": "", "kind": "upload" })));
    upload_url(&world, &revoked, "a", 4000);
    let kept = upload_url(&world, &other, "b", 1);
    let line = format!(
        "DELETE {SHARES}/{}",
        revoked.link().expect("it is a guest").id
    );
    assert_eq!(
        start(&world, &other, "c", 4000).json()["code"],
        "quota-exceeded"
    );

    assert_eq!(status(&world, &caller(&world, "ann"), &line), 204);
    world.services.sweep().expect("the sweep succeeds");
    let counter = world
        .services
        .records()
        .guard(&format!("uploads/{}", revoked.user));
    assert_eq!(counter.expect("it is readable").record.count, 0);
    assert_eq!(offset(&world, &other, &kept), (200, Some(0)));
    assert_eq!(start(&world, &other, "c", 4000).status, 201);
}
