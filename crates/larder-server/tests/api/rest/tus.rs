//! Tests tus uploads, which grow by appending. The received bytes are kept whenever a connection
//! breaks.

use super::uploads::read;
use super::{KEY, caller, ok, send_bytes};
use crate::support::{TIMEOUT, TestResponse, World, name, random};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::stream::poll_fn;
use http::Request;
use http_body::Frame;
use http_body_util::StreamBody;
use larder_api_common::AuthError;
use larder_core::{NodeId, Role};
use larder_services::{Caller, NewMember, NewProject};
use serde_json::{Value, json};
use sha1::{Digest, Sha1};
use std::io;
use std::sync::mpsc;
use std::task::Poll;

const VERSION: (&str, &str) = ("Tus-Resumable", "1.0.0");
const BYTES: (&str, &str) = ("Content-Type", "application/offset+octet-stream");
/// Metadata with the file name `a.bin`.
const METADATA: (&str, &str) = ("Upload-Metadata", "filename YS5iaW4=,type");

/// Sends a tus 1.0.0 request.
pub(super) fn tus(
    world: &World,
    requester: &Caller,
    line: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> TestResponse {
    let headers = [&[VERSION][..], headers].concat();
    let response = send_bytes(world, Ok(requester), line, &headers, body.to_vec());
    assert_eq!(response.header("tus-resumable"), Some("1.0.0"), "{line}");
    response
}

/// Creates an upload and returns its URL.
#[track_caller]
fn create(world: &World, requester: &Caller, length: usize, headers: &[(&str, &str)]) -> String {
    let length = length.to_string();
    let headers = [&[("Upload-Length", length.as_str())][..], headers].concat();
    let created = tus(world, requester, "POST /api/tus", &headers, b"");
    assert_eq!(created.status, 201, "{}", created.text());
    assert!(
        created
            .header("upload-expires")
            .is_some_and(|end| end.ends_with(" GMT"))
            || length == "0"
    );
    created
        .header("location")
        .expect("the response has a Location")
        .to_owned()
}

/// Appends bytes at an offset.
pub(super) fn append(
    world: &World,
    requester: &Caller,
    url: &str,
    offset: usize,
    bytes: &[u8],
) -> TestResponse {
    let offset = offset.to_string();
    let headers = [BYTES, ("Upload-Offset", offset.as_str())];
    tus(world, requester, &format!("PATCH {url}"), &headers, bytes)
}

/// Sends a HEAD request, and returns its status and the upload offset.
pub(super) fn offset(world: &World, requester: &Caller, url: &str) -> (u16, Option<usize>) {
    let response = tus(world, requester, &format!("HEAD {url}"), &[], b"");
    (
        response.status,
        response
            .header("upload-offset")
            .map(|offset| offset.parse().expect("the value is a number")),
    )
}

/// Returns a request that appends `bytes` at offset 0, and whose body then continues with the
/// frames from `next_frame`.
fn unfinished_request(
    url: String,
    bytes: Bytes,
    mut next_frame: impl FnMut() -> Poll<Option<io::Result<Frame<Bytes>>>> + Send + 'static,
) -> Request<impl http_body::Body<Data = Bytes, Error = io::Error> + Send + 'static> {
    let mut first = Some(bytes);
    let body = poll_fn(move |_| match first.take() {
        Some(bytes) => Poll::Ready(Some(Ok(Frame::data(bytes)))),
        None => next_frame(),
    });
    let mut request = Request::patch(url).header("Upload-Offset", "0");
    for (name, value) in [VERSION, BYTES] {
        request = request.header(name, value);
    }
    request
        .body(StreamBody::new(body))
        .expect("the request is valid")
}

#[test]
fn a_file_grows_until_it_is_published() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let options = send_bytes(&world, Err(AuthError::Unknown), "OPTIONS /api/tus", &[], "");
    assert_eq!(
        (options.status, options.header("tus-version")),
        (204, Some("1.0.0"))
    );
    assert!(
        options
            .header("tus-extension")
            .is_some_and(|all| all.contains("creation-with-upload"))
    );

    // Larger than one part.
    let file = random(40 << 20);
    let url = create(&world, &ann, file.len(), &[METADATA]);
    assert_eq!(offset(&world, &ann, &url), (200, Some(0)));
    let first = append(&world, &ann, &url, 0, &file[..10]);
    assert_eq!(
        (first.status, first.header("upload-offset")),
        (204, Some("10"))
    );
    append(&world, &ann, &url, 0, &file[..10]).assert_problem(409, "conflict");
    append(&world, &ann, &url, 11, &file[11..]).assert_problem(409, "conflict");
    append(&world, &ann, &url, 10, &[&file[10..], b"x"].concat()).assert_problem(413, "invalid");
    assert_eq!(
        offset(&world, &ann, &url),
        (200, Some(10)),
        "no byte of an overlong frame is kept"
    );
    assert!(
        world.drive.lookup(NodeId::ROOT, &name("a.bin")).is_err(),
        "no part of a file is visible"
    );

    // Some proxies forward only GET and POST.
    let headers = [
        BYTES,
        ("Upload-Offset", "10"),
        ("X-HTTP-Method-Override", "PATCH"),
    ];
    let last = tus(&world, &ann, &format!("POST {url}"), &headers, &file[10..]);
    assert_eq!(last.status, 204, "{}", last.text());
    assert!(read(&world, "a.bin") == file);
    let response = tus(&world, &ann, &format!("HEAD {url}"), &[], b"");
    assert_eq!(response.header("upload-metadata"), Some(METADATA.1));
    assert_eq!(
        response.header("upload-length"),
        response.header("upload-offset")
    );
    assert_eq!(
        tus(&world, &ann, &format!("DELETE {url}"), &[], b"").status,
        204
    );
    assert_eq!(offset(&world, &ann, &url), (404, None));
    assert!(read(&world, "a.bin") == file, "the file stays");
}

#[test]
fn a_creation_may_contain_the_whole_file() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let hash = format!("sha1 {}", STANDARD.encode(Sha1::digest(b"whole")));
    let with_body = |headers: &[(&str, &str)], body: &[u8]| {
        let headers = [&[METADATA, BYTES, ("Upload-Length", "5")][..], headers].concat();
        tus(&world, &ann, "POST /api/tus", &headers, body)
    };
    with_body(&[("Upload-Checksum", hash.as_str())], b"wrong").assert_problem(460, "invalid");
    with_body(&[("Upload-Checksum", "crc32 AAAA")], b"whole").assert_problem(400, "invalid");
    with_body(&[], b"too long").assert_problem(413, "invalid");
    let created = with_body(&[("Upload-Checksum", hash.as_str())], b"whole");
    assert_eq!(
        (created.status, created.header("upload-offset")),
        (201, Some("5"))
    );
    assert_eq!(read(&world, "a.bin"), b"whole");
    create(&world, &ann, 0, &[("Upload-Metadata", "filename ZW1wdHk=")]);
    assert_eq!(
        read(&world, "empty"),
        b"",
        "an empty file is complete at once"
    );

    // `if_version` 0 requires that the file does not exist.
    let taken = [
        ("Upload-Length", "0"),
        ("Upload-Metadata", "filename ZW1wdHk=,if_version MA=="),
    ];
    tus(&world, &ann, "POST /api/tus", &taken, b"").assert_problem(412, "conflict");

    let other = [("Tus-Resumable", "0.2.2"), METADATA];
    let rejected = send_bytes(&world, Ok(&ann), "POST /api/tus", &other, "");
    rejected.assert_problem(412, "unsupported");
    assert_eq!(rejected.header("tus-version"), Some("1.0.0"));
    assert_eq!(
        world
            .services
            .records()
            .guard("uploads/ann")
            .expect("the record is readable")
            .record
            .count,
        0
    );
}

#[test]
fn retried_creation_returns_the_same_upload() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let create = |length: &str, extra_headers: &[(&str, &str)], body: &[u8]| {
        let headers = [
            &[KEY, METADATA, ("Upload-Length", length)][..],
            extra_headers,
        ]
        .concat();
        tus(&world, &ann, "POST /api/tus", &headers, body)
    };
    let first = create("5", &[], b"");
    let url = first
        .header("location")
        .expect("the response has a Location");
    assert_eq!(append(&world, &ann, url, 0, b"wh").status, 204);
    for body in [&b""[..], b"whole"] {
        let again = create("5", &[BYTES], body);
        assert_eq!((again.status, again.header("location")), (201, Some(url)));
        assert_eq!(
            again.header("upload-offset"),
            Some("2"),
            "the client resumes from there"
        );
    }
    create("6", &[], b"").assert_problem(422, "invalid");
    assert_eq!(
        world
            .services
            .records()
            .guard("uploads/ann")
            .expect("the record is readable")
            .record
            .count,
        1
    );
    assert_eq!(append(&world, &ann, url, 2, b"ole").status, 204);
    assert_eq!(read(&world, "a.bin"), b"whole");
    let published = create("5", &[BYTES], b"whole");
    assert_eq!(
        (published.status, published.header("upload-offset")),
        (201, Some("5"))
    );
}

#[test]
fn parts_of_a_file_are_joined() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let new = NewProject {
        name: "photos".to_owned(),
        quota: None,
        history_days: None,
    };
    let added = world
        .services
        .projects()
        .add(&ann, new)
        .and_then(|added| added.commit());
    let project = added.expect("the project is added").id;
    let member = NewMember {
        user: "ed".to_owned(),
        role: Role::Editor,
    };
    let added = world
        .services
        .members()
        .add(&ann, &project, member)
        .and_then(|added| added.commit());
    added.expect("the member is added");
    let ed = caller(&world, "ed");
    let file = random(100_000);
    // Clients send no metadata with partial uploads, so the URL names the project.
    let line = format!("POST /api/tus?project={project}");
    let parts = [&file[..30_000], &file[30_000..]].map(|part| {
        let length = part.len().to_string();
        let headers = [
            ("Upload-Length", length.as_str()),
            ("Upload-Concat", "partial"),
            BYTES,
        ];
        let created = tus(&world, &ed, &line, &headers, part);
        assert_eq!(created.status, 201, "{}", created.text());
        created
            .header("location")
            .expect("the response has a Location")
            .to_owned()
    });
    let joined = format!("final;{}", parts.join(" "));
    let join = |metadata: &str| {
        let headers = [
            KEY,
            ("Upload-Concat", joined.as_str()),
            ("Upload-Metadata", metadata),
        ];
        tus(&world, &ed, &line, &headers, b"")
    };
    let final_upload = join(METADATA.1);
    assert_eq!(final_upload.status, 201, "{}", final_upload.text());
    let url = final_upload
        .header("location")
        .expect("the response has a Location");
    let again = join(METADATA.1);
    assert_eq!((again.status, again.header("location")), (201, Some(url)));
    join("filename Yi5iaW4=").assert_problem(422, "invalid");
    let response = tus(&world, &ed, &format!("HEAD {url}"), &[], b"");
    assert_eq!(response.header("upload-concat"), Some(joined.as_str()));
    assert_eq!(response.header("upload-length"), Some("100000"));
    append(&world, &ed, url, 0, b"x").assert_problem(403, "denied");
    let project_handle = world
        .services
        .access()
        .open_project(&ed, &project, larder_services::ProjectAction::Read)
        .expect("a member may read");
    let node = project_handle
        .drive
        .lookup(NodeId::ROOT, &name("a.bin"))
        .expect("the file exists");
    assert_eq!(node.size_bytes(), 100_000);
}

#[test]
fn received_bytes_survive_a_broken_connection() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let file = random(100);
    let url = create(&world, &ann, file.len(), &[METADATA]);
    let broken = || Poll::Ready(Some(Err(io::ErrorKind::ConnectionReset.into())));
    let request = unfinished_request(url.clone(), Bytes::copy_from_slice(&file[..60]), broken);
    let response = world
        .runtime
        .block_on(world.api.handle(request, Ok(ann.clone())));
    assert_eq!(response.status(), 400);
    assert_eq!(offset(&world, &ann, &url), (200, Some(60)));
    assert_eq!(append(&world, &ann, &url, 60, &file[60..]).status, 204);
    assert!(read(&world, "a.bin") == file);
}

#[test]
fn newer_request_aborts_a_stalled_one() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let file = random(100);
    let url = create(&world, &ann, file.len(), &[METADATA]);
    let (sender, hangs) = mpsc::channel();
    let next_frame = move || {
        let _ = sender.send(());
        Poll::Pending
    };
    let request = unfinished_request(url.clone(), Bytes::copy_from_slice(&file[..60]), next_frame);
    let api = world.api.clone();
    let requester = ann.clone();
    let older = world
        .runtime
        .spawn(async move { api.handle(request, Ok(requester)).await.status() });
    hangs
        .recv_timeout(TIMEOUT)
        .expect("the first bytes have arrived");
    assert_eq!(offset(&world, &ann, &url), (200, Some(60)));
    assert_eq!(world.runtime.block_on(older).expect("no panic"), 409);
    assert_eq!(append(&world, &ann, &url, 60, &file[60..]).status, 204);
    assert!(read(&world, "a.bin") == file);
}

#[test]
fn unpublished_upload_does_not_look_complete() {
    let world = World::new();
    let ann = caller(&world, "ann");
    // `if_version` 0 requires that the file does not exist.
    let url = create(
        &world,
        &ann,
        5,
        &[("Upload-Metadata", "filename YS5iaW4=,if_version MA==")],
    );
    world.put(NodeId::ROOT, "a.bin", b"someone was faster");
    append(&world, &ann, &url, 0, b"whole").assert_problem(412, "conflict");
    assert_eq!(offset(&world, &ann, &url), (412, None));
    let id = url.rsplit('/').next().expect("the URL is not empty");
    let resume = format!("POST /api/sync/upload/{id}/resume");
    let json = ("Content-Type", "application/json");
    let resumed = send_bytes(&world, Ok(&ann), &resume, &[json], r#"{"if_version":null}"#);
    assert_eq!(resumed.json()["completed"], true, "{}", resumed.text());
    assert_eq!(read(&world, "a.bin"), b"whole");
    let vic = caller(&world, "vic");
    assert_eq!(
        offset(&world, &vic, &url),
        (404, None),
        "other users' uploads are hidden"
    );
}

#[test]
fn files_follow_their_parent_id_and_never_recreate_the_folder() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let change = |delta: Value| {
        let line = "POST /api/projects/home/changes";
        ok(&world, &ann, line, json!({"deltas": [delta]}))["results"][0].clone()
    };
    let exists = |path: &str| {
        let line = "POST /api/projects/home/entries/lookup";
        !ok(&world, &ann, line, json!({"paths": [path]}))["items"][0].is_null()
    };
    let folder = change(json!({"op": "mkdir", "path": "old/trip", "parents": true}));
    let id = folder["id"].as_str().expect("there is an ID");
    let metadata = format!("filename YS5iaW4=,parent_id {}", STANDARD.encode(id));
    let metadata = ("Upload-Metadata", metadata.as_str());
    let [first, second] = [1, 2].map(|length| create(&world, &ann, length, &[metadata]));
    let add = |op: &str, path: &str| {
        change(json!({"op": op, "parent_id": id, "path": path, "content": ""}))
    };

    change(json!({"op": "rename", "path": "old", "to": "new"}));
    assert_eq!(append(&world, &ann, &first, 0, b"1").status, 204);
    assert!(exists("new/trip/a.bin"));
    assert_eq!(add("add", "b")["path"], "new/trip/b");
    assert_eq!(add("mkdir", "c")["path"], "new/trip/c");
    assert_eq!(add("add", "c/d")["problem"]["code"], "invalid");
    assert_eq!(add("delete", "b")["problem"]["code"], "invalid");

    change(json!({"op": "delete", "path": "new"}));
    append(&world, &ann, &second, 0, b"12").assert_problem(404, "not-found");
    let partial = [
        ("Upload-Length", "1"),
        ("Upload-Concat", "partial"),
        metadata,
    ];
    tus(&world, &ann, "POST /api/tus", &partial, b"").assert_problem(404, "not-found");
    for op in ["add", "mkdir"] {
        assert_eq!(add(op, "e")["problem"]["code"], "not-found");
    }
    assert!(!exists("old") && !exists("new"));
}

#[test]
fn numbered_uploads_are_not_reachable_through_tus() {
    let world = World::new();
    let ann = caller(&world, "ann");
    // The upload's name contains a newline, so it could not be sent in a tus header.
    let upload = world
        .services
        .uploads()
        .start_numbered(&ann, Some("home"), "a\nb", 5)
        .expect("the upload starts");
    let url = format!("/api/tus/{}", upload.id());
    assert_eq!(offset(&world, &ann, &url), (404, None));
    append(&world, &ann, &url, 0, b"whole").assert_problem(404, "not-found");
    assert_eq!(
        tus(&world, &ann, &format!("DELETE {url}"), &[], b"").status,
        404
    );
    assert_eq!(
        world
            .services
            .uploads()
            .status(&ann, &upload.id())
            .expect("it is still open")
            .received_bytes,
        0
    );
}
