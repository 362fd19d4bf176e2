//! Uploads by tus grow at their end. What has arrived is kept whenever a connection breaks.

use super::uploads::read;
use super::{KEY, caller, send_bytes};
use crate::support::{Answer, PATIENCE, World, name, random};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::stream::poll_fn;
use http::Request;
use http_body::Frame;
use http_body_util::StreamBody;
use larder_api::AuthError;
use larder_core::{NodeId, Role};
use larder_team::{Caller, NewMember, NewProject};
use sha1::{Digest, Sha1};
use std::io;
use std::sync::mpsc;
use std::task::Poll;

const VERSION: (&str, &str) = ("Tus-Resumable", "1.0.0");
const BYTES: (&str, &str) = ("Content-Type", "application/offset+octet-stream");
/// The name `a.bin`.
const METADATA: (&str, &str) = ("Upload-Metadata", "filename YS5iaW4=,type");

/// Sends a request in version 1.0.0 of the protocol.
fn tus(world: &World, by: &Caller, line: &str, headers: &[(&str, &str)], body: &[u8]) -> Answer {
    let headers = [&[VERSION][..], headers].concat();
    let answer = send_bytes(world, Ok(by), line, &headers, body.to_vec());
    assert_eq!(answer.header("tus-resumable"), Some("1.0.0"), "{line}");
    answer
}

/// Creates an upload, and returns its address.
#[track_caller]
fn create(world: &World, by: &Caller, length: usize, headers: &[(&str, &str)]) -> String {
    let length = length.to_string();
    let headers = [&[("Upload-Length", length.as_str())][..], headers].concat();
    let created = tus(world, by, "POST /api/tus", &headers, b"");
    assert_eq!(created.status, 201, "{}", created.text());
    assert!(created.header("upload-expires").is_some_and(|end| end.ends_with(" GMT")) || length == "0");
    created.header("location").expect("there is an address").to_owned()
}

/// Appends bytes at an offset.
fn append(world: &World, by: &Caller, address: &str, offset: usize, bytes: &[u8]) -> Answer {
    let offset = offset.to_string();
    let headers = [BYTES, ("Upload-Offset", offset.as_str())];
    tus(world, by, &format!("PATCH {address}"), &headers, bytes)
}

/// Returns the status of HEAD, and how much has arrived.
fn offset(world: &World, by: &Caller, address: &str) -> (u16, Option<usize>) {
    let answer = tus(world, by, &format!("HEAD {address}"), &[], b"");
    (answer.status, answer.header("upload-offset").map(|offset| offset.parse().expect("there is a number")))
}

/// Returns a request that appends `bytes` at the start, and whose body then goes on as `more` says.
fn unfinished(
    address: String,
    bytes: Bytes,
    mut more: impl FnMut() -> Poll<Option<io::Result<Frame<Bytes>>>> + Send + 'static,
) -> Request<impl http_body::Body<Data = Bytes, Error = io::Error> + Send + 'static> {
    let mut first = Some(bytes);
    let body = poll_fn(move |_| match first.take() {
        Some(bytes) => Poll::Ready(Some(Ok(Frame::data(bytes)))),
        None => more(),
    });
    let mut request = Request::patch(address).header("Upload-Offset", "0");
    for (name, value) in [VERSION, BYTES] {
        request = request.header(name, value);
    }
    request.body(StreamBody::new(body)).expect("the request is valid")
}

#[test]
fn a_file_grows_until_it_is_published() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let options = send_bytes(&world, Err(AuthError::Unknown), "OPTIONS /api/tus", &[], "");
    assert_eq!((options.status, options.header("tus-version")), (204, Some("1.0.0")));
    assert!(options.header("tus-extension").is_some_and(|all| all.contains("creation-with-upload")));

    // More than one piece.
    let file = random(40 << 20);
    let address = create(&world, &ann, file.len(), &[METADATA]);
    assert_eq!(offset(&world, &ann, &address), (200, Some(0)));
    let first = append(&world, &ann, &address, 0, &file[..10]);
    assert_eq!((first.status, first.header("upload-offset")), (204, Some("10")));
    append(&world, &ann, &address, 0, &file[..10]).is_problem(409, "conflict");
    append(&world, &ann, &address, 11, &file[11..]).is_problem(409, "conflict");
    append(&world, &ann, &address, 10, &[&file[10..], b"x"].concat()).is_problem(413, "invalid");
    assert_eq!(offset(&world, &ann, &address), (200, Some(10)), "no part of a frame that is too long");
    assert!(world.drive.lookup(NodeId::ROOT, &name("a.bin")).is_err(), "no part of a file is visible");

    // Some proxies pass only GET and POST.
    let headers = [BYTES, ("Upload-Offset", "10"), ("X-HTTP-Method-Override", "PATCH")];
    let last = tus(&world, &ann, &format!("POST {address}"), &headers, &file[10..]);
    assert_eq!(last.status, 204, "{}", last.text());
    assert!(read(&world, "a.bin") == file);
    let answer = tus(&world, &ann, &format!("HEAD {address}"), &[], b"");
    assert_eq!(answer.header("upload-metadata"), Some(METADATA.1));
    assert_eq!(answer.header("upload-length"), answer.header("upload-offset"));
    assert_eq!(tus(&world, &ann, &format!("DELETE {address}"), &[], b"").status, 204);
    assert_eq!(offset(&world, &ann, &address), (404, None));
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
    with_body(&[("Upload-Checksum", hash.as_str())], b"wrong").is_problem(460, "invalid");
    with_body(&[("Upload-Checksum", "crc32 AAAA")], b"whole").is_problem(400, "invalid");
    with_body(&[], b"too long").is_problem(413, "invalid");
    let created = with_body(&[("Upload-Checksum", hash.as_str())], b"whole");
    assert_eq!((created.status, created.header("upload-offset")), (201, Some("5")));
    assert_eq!(read(&world, "a.bin"), b"whole");
    create(&world, &ann, 0, &[("Upload-Metadata", "filename ZW1wdHk=")]);
    assert_eq!(read(&world, "empty"), b"", "an empty file is complete at once");

    // If there is no such file.
    let taken = [("Upload-Length", "0"), ("Upload-Metadata", "filename ZW1wdHk=,if_version MA==")];
    tus(&world, &ann, "POST /api/tus", &taken, b"").is_problem(412, "conflict");

    let other = [("Tus-Resumable", "0.2.2"), METADATA];
    let refused = send_bytes(&world, Ok(&ann), "POST /api/tus", &other, "");
    refused.is_problem(412, "unsupported");
    assert_eq!(refused.header("tus-version"), Some("1.0.0"));
    assert_eq!(world.team.records().guard("uploads/ann").expect("the record is readable").record.count, 0);
}

#[test]
fn a_creation_that_is_sent_again_finds_its_upload() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let create = |length: &str, more: &[(&str, &str)], body: &[u8]| {
        let headers = [&[KEY, METADATA, ("Upload-Length", length)][..], more].concat();
        tus(&world, &ann, "POST /api/tus", &headers, body)
    };
    let first = create("5", &[], b"");
    let address = first.header("location").expect("there is an address");
    assert_eq!(append(&world, &ann, address, 0, b"wh").status, 204);
    for body in [&b""[..], b"whole"] {
        let again = create("5", &[BYTES], body);
        assert_eq!((again.status, again.header("location")), (201, Some(address)));
        assert_eq!(again.header("upload-offset"), Some("2"), "the client goes on from there");
    }
    create("6", &[], b"").is_problem(422, "invalid");
    assert_eq!(world.team.records().guard("uploads/ann").expect("the record is readable").record.count, 1);
    assert_eq!(append(&world, &ann, address, 2, b"ole").status, 204);
    assert_eq!(read(&world, "a.bin"), b"whole");
    let published = create("5", &[BYTES], b"whole");
    assert_eq!((published.status, published.header("upload-offset")), (201, Some("5")));
}

#[test]
fn parts_of_a_file_are_joined() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let new = NewProject { name: "photos".to_owned(), quota: None, history_days: None };
    let added = world.team.projects().add(&ann, new).and_then(|added| added.commit());
    let project = added.expect("the project is added").id;
    let member = NewMember { user: "ed".to_owned(), role: Role::Editor };
    let added = world.team.members().add(&ann, &project, member).and_then(|added| added.commit());
    added.expect("the member is added");
    let ed = caller(&world, "ed");
    let file = random(100_000);
    // Clients send no metadata with parts, so the address names the project.
    let line = format!("POST /api/tus?project={project}");
    let parts = [&file[..30_000], &file[30_000..]].map(|part| {
        let length = part.len().to_string();
        let headers = [("Upload-Length", length.as_str()), ("Upload-Concat", "partial"), BYTES];
        let created = tus(&world, &ed, &line, &headers, part);
        assert_eq!(created.status, 201, "{}", created.text());
        created.header("location").expect("there is an address").to_owned()
    });
    let joined = format!("final;{}", parts.join(" "));
    let join = |metadata: &str| {
        let headers = [KEY, ("Upload-Concat", joined.as_str()), ("Upload-Metadata", metadata)];
        tus(&world, &ed, &line, &headers, b"")
    };
    let whole = join(METADATA.1);
    assert_eq!(whole.status, 201, "{}", whole.text());
    let address = whole.header("location").expect("there is an address");
    let again = join(METADATA.1);
    assert_eq!((again.status, again.header("location")), (201, Some(address)));
    join("filename Yi5iaW4=").is_problem(422, "invalid");
    let answer = tus(&world, &ed, &format!("HEAD {address}"), &[], b"");
    assert_eq!(answer.header("upload-concat"), Some(joined.as_str()));
    assert_eq!(answer.header("upload-length"), Some("100000"));
    append(&world, &ed, address, 0, b"x").is_problem(403, "denied");
    let entered =
        world.team.access().enter(&ed, &project, larder_team::ProjectAction::Read).expect("a member may");
    let node = entered.drive.lookup(NodeId::ROOT, &name("a.bin")).expect("the file exists");
    assert_eq!(node.size_bytes(), 100_000);
}

#[test]
fn what_arrived_before_a_broken_connection_is_kept() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let file = random(100);
    let address = create(&world, &ann, file.len(), &[METADATA]);
    let broken = || Poll::Ready(Some(Err(io::ErrorKind::ConnectionReset.into())));
    let request = unfinished(address.clone(), Bytes::copy_from_slice(&file[..60]), broken);
    let answer = world.runtime.block_on(world.api.handle(request, Ok(ann.clone())));
    assert_eq!(answer.status(), 400);
    assert_eq!(offset(&world, &ann, &address), (200, Some(60)));
    assert_eq!(append(&world, &ann, &address, 60, &file[60..]).status, 204);
    assert!(read(&world, "a.bin") == file);
}

#[test]
fn a_newer_request_ends_the_one_that_hangs() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let file = random(100);
    let address = create(&world, &ann, file.len(), &[METADATA]);
    let (sender, hangs) = mpsc::channel();
    let more = move || {
        let _ = sender.send(());
        Poll::Pending
    };
    let request = unfinished(address.clone(), Bytes::copy_from_slice(&file[..60]), more);
    let api = world.api.clone();
    let by = ann.clone();
    let older = world.runtime.spawn(async move { api.handle(request, Ok(by)).await.status() });
    hangs.recv_timeout(PATIENCE).expect("the first bytes have arrived");
    assert_eq!(offset(&world, &ann, &address), (200, Some(60)));
    assert_eq!(world.runtime.block_on(older).expect("no panic"), 409);
    assert_eq!(append(&world, &ann, &address, 60, &file[60..]).status, 204);
    assert!(read(&world, "a.bin") == file);
}

#[test]
fn an_upload_without_its_file_does_not_look_complete() {
    let world = World::new();
    let ann = caller(&world, "ann");
    // If there is no such file.
    let address = create(&world, &ann, 5, &[("Upload-Metadata", "filename YS5iaW4=,if_version MA==")]);
    world.put(NodeId::ROOT, "a.bin", b"someone was faster");
    append(&world, &ann, &address, 0, b"whole").is_problem(412, "conflict");
    assert_eq!(offset(&world, &ann, &address), (412, None));
    let id = address.rsplit('/').next().expect("the address is not empty");
    let resume = format!("POST /api/sync/upload/{id}/resume");
    let json = ("Content-Type", "application/json");
    let resumed = send_bytes(&world, Ok(&ann), &resume, &[json], r#"{"if_version":null}"#);
    assert_eq!(resumed.json()["completed"], true, "{}", resumed.text());
    assert_eq!(read(&world, "a.bin"), b"whole");
    let vic = caller(&world, "vic");
    assert_eq!(offset(&world, &vic, &address), (404, None), "uploads of others are unknown");
}

#[test]
fn numbered_pieces_have_no_address_in_tus() {
    let world = World::new();
    let ann = caller(&world, "ann");
    // No header can contain this name.
    let upload =
        world.team.uploads().start_numbered(&ann, Some("home"), "a\nb", 5).expect("the upload starts");
    let address = format!("/api/tus/{}", upload.id());
    assert_eq!(offset(&world, &ann, &address), (404, None));
    append(&world, &ann, &address, 0, b"whole").is_problem(404, "not-found");
    assert_eq!(tus(&world, &ann, &format!("DELETE {address}"), &[], b"").status, 404);
    assert_eq!(world.team.uploads().status(&ann, &upload.id()).expect("it is still open").received_bytes, 0);
}
