//! Downloads into ordinary files: interrupted ones, and those that replace an earlier copy.

use larder_core::{ChunkId, Chunker, Error, ErrorKind, Head, Manifest, NodeId};
use larder_protocol::Cancel;
use larder_sync::Download;
use larder_testkit::{Random, Server};
use std::fs::File;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::atomic::{AtomicUsize, Ordering};

const FILE: NodeId = NodeId(7);
const MIB: usize = 1 << 20;

/// Stores `content` at the server, and returns the head of its manifest.
fn stored(server: &Server, content: &[u8]) -> Head {
    let mut manifest = Manifest::default();
    let mut chunker = Chunker::new();
    chunker.push(content);
    while let Some((id, body)) = chunker.finish() {
        manifest.push(id, body.len() as u64);
        server.chunks.add(body);
    }
    head_of(server, &manifest)
}

fn head_of(server: &Server, manifest: &Manifest) -> Head {
    let put = |_: ChunkId, page: &[u8]| {
        server.chunks.add(page.to_vec().into());
        Ok(())
    };
    manifest.to_head(put).expect("the head is built")
}

/// Fetches what is missing until the file is complete. Returns how many bytes came from the server.
fn complete(download: &Download<'_>, file: &File) -> u64 {
    for _ in 0..3 {
        if download.survey(file).expect("the file is readable") {
            return download.received_bytes();
        }
        download.fetch(file, 3, &|| Ok(Cancel::new())).expect("the server answers");
    }
    panic!("the file has wrong content again and again");
}

fn content_of(file: &File) -> Vec<u8> {
    let mut content = vec![0; file.metadata().expect("the file exists").len() as usize];
    file.read_exact_at(&mut content, 0).expect("the file is read");
    content
}

#[test]
fn an_interrupted_download_receives_only_the_rest() {
    let server = Server::new();
    let content = Random::seeded().bytes(40 * MIB);
    let head = stored(&server, &content);
    assert!(head.depth > 0, "the list of chunks has pages");
    let file = tempfile::tempfile().expect("the temporary file is created");

    let download = Download::new(&*server, FILE, &head).expect("the list of chunks is read");
    assert!(!download.survey(&file).expect("the file is readable"));
    let requests = AtomicUsize::new(0);
    let second = || match requests.fetch_add(1, Ordering::Relaxed) {
        0 => Ok(Cancel::new()),
        _ => Err(Error::unavailable("the connection is lost")),
    };
    let lost = download.fetch(&file, 1, &second).expect_err("the second request fails");
    assert_eq!(lost.kind(), ErrorKind::Unavailable);
    let first_bytes = download.received_bytes();
    assert!(first_bytes > 0 && download.done_bytes() == first_bytes);

    // Another process knows nothing but the file. A part of it was damaged meanwhile.
    file.write_all_at(b"damage", 5).expect("the file is written");
    let download = Download::new(&*server, FILE, &head).expect("the list of chunks is read");
    let rest_bytes = complete(&download, &file);
    assert!(content_of(&file) == content);
    let size_bytes = content.len() as u64;
    let again_bytes = first_bytes + rest_bytes - size_bytes;
    assert!((1..=MIB as u64).contains(&again_bytes), "{again_bytes}: the damaged chunk");
    assert_eq!((download.done_bytes(), download.size_bytes()), (size_bytes, size_bytes));
}

#[test]
fn a_request_that_was_stopped_is_repeated() {
    let server = Server::new();
    let content = Random::seeded().bytes(3 * MIB);
    let head = stored(&server, &content);
    let file = tempfile::tempfile().expect("the temporary file is created");
    let download = Download::new(&*server, FILE, &head).expect("the list of chunks is read");
    assert!(!download.survey(&file).expect("the file is readable"));
    let requests = AtomicUsize::new(0);
    let admit = || {
        let stop = Cancel::new();
        if requests.fetch_add(1, Ordering::Relaxed) == 0 {
            stop.cancel();
        }
        Ok(stop)
    };
    download.fetch(&file, 1, &admit).expect("the second request gets all");
    assert!(content_of(&file) == content);
    assert_eq!(requests.into_inner(), 2);
}

#[test]
fn a_changed_byte_of_an_earlier_copy_costs_few_chunks() {
    let server = Server::new();
    let mut content = Random::seeded().bytes(16 * MIB);
    let old = tempfile::tempfile().expect("the temporary file is created");
    old.write_all_at(&content, 0).expect("the file is written");
    content[8 * MIB] ^= 1;
    let head = stored(&server, &content);
    let file = tempfile::tempfile().expect("the temporary file is created");
    let download = Download::new(&*server, FILE, &head).expect("the list of chunks is read");
    assert!(!download.survey(&file).expect("the file is readable"));
    download.take_from(&old, &file).expect("the copy is readable");
    download.fetch(&file, 2, &|| Ok(Cancel::new())).expect("the server answers");
    assert!(download.survey(&file).expect("the file is readable") && content_of(&file) == content);
    let received_bytes = download.received_bytes();
    assert!((1..=3 * MIB as u64).contains(&received_bytes), "{received_bytes}");
}

#[test]
fn holes_are_zeros_whatever_was_there() {
    let server = Server::new();
    let data = Random::seeded().bytes(100_000);
    let mut manifest = Manifest::default();
    manifest.push(ChunkId::HOLE, 3 * MIB as u64);
    manifest.push(server.chunks.add(data.clone().into()), data.len() as u64);
    manifest.push(ChunkId::HOLE, 5);
    let head = head_of(&server, &manifest);
    let file = tempfile::tempfile().expect("the temporary file is created");
    file.write_all_at(&vec![7; 4 * MIB], 0).expect("the file is written");
    let download = Download::new(&*server, FILE, &head).expect("the list of chunks is read");
    complete(&download, &file);
    assert!(content_of(&file) == [vec![0; 3 * MIB], data, vec![0; 5]].concat());
}

#[test]
fn long_runs_of_zeros_are_not_received_and_take_no_space() {
    let server = Server::new();
    let content = [vec![0; 32 * MIB], Random::seeded().bytes(100_000)].concat();
    let head = stored(&server, &content);
    let file = tempfile::tempfile().expect("the temporary file is created");
    file.write_all_at(&vec![7; 4 * MIB], 0).expect("the file is written");
    let download = Download::new(&*server, FILE, &head).expect("the list of chunks is read");
    assert_eq!(complete(&download, &file), 100_000);
    assert!(content_of(&file) == content);
    let stored_bytes = file.metadata().expect("the file exists").blocks() * 512;
    assert!(stored_bytes < 5 * MIB as u64, "{stored_bytes}");
}

#[test]
fn a_version_that_is_gone_is_a_conflict() {
    let server = Server::new();
    let mut manifest = Manifest::default();
    manifest.push(ChunkId::from_body(b"gone"), 4);
    let head = head_of(&server, &manifest);
    let file = tempfile::tempfile().expect("the temporary file is created");
    let download = Download::new(&*server, FILE, &head).expect("the list of chunks is read");
    assert!(!download.survey(&file).expect("the file is readable"));
    let gone = download.fetch(&file, 1, &|| Ok(Cancel::new())).expect_err("the chunk is gone");
    assert_eq!(gone.kind(), ErrorKind::Conflict);
}
