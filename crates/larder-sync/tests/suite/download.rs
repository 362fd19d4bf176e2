//! Tests downloads into regular files, including interrupted downloads and downloads that replace
//! an earlier copy.

use larder_core::{ChunkId, Chunker, Error, ErrorKind, Manifest, ManifestRoot, NodeId, Result};
use larder_device_proto::Cancel;
use larder_rest_proto::{TransferCause, TransferDirection};
use larder_sync::{Download, LocalTransfers, ReceiveControl, Receiver};
use larder_testkit::{Random, Server};
use std::fs::File;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::atomic::{AtomicUsize, Ordering};

const FILE: NodeId = NodeId(7);
const MIB: usize = 1 << 20;

/// Stores `content` on the server and returns its manifest root.
fn store_content(server: &Server, content: &[u8]) -> ManifestRoot {
    let mut manifest = Manifest::default();
    let mut chunker = Chunker::new();
    chunker.push(content);
    while let Some((id, body)) = chunker.finish() {
        manifest.push(id, body.len() as u64);
        server.chunks.add(body);
    }
    store_manifest(server, &manifest)
}

fn store_manifest(server: &Server, manifest: &Manifest) -> ManifestRoot {
    let put = |_: ChunkId, page: &[u8]| {
        server.chunks.add(page.to_vec().into());
        Ok(())
    };
    manifest.to_root(put).expect("the manifest root is built")
}

#[derive(Default)]
struct Control {
    old: Option<File>,
    /// The index of a request that loses its connection.
    lost_request: Option<usize>,
    /// The index of a request that is canceled.
    canceled_request: Option<usize>,
    retries_after_progress: bool,
    requests: AtomicUsize,
}

impl ReceiveControl for Control {
    fn prepare(&self) -> Result<Option<File>> {
        Ok(self
            .old
            .as_ref()
            .map(|old| old.try_clone().expect("the file is duplicated")))
    }

    fn admit(&self) -> Result<Cancel> {
        let index = self.requests.fetch_add(1, Ordering::Relaxed);
        if self.lost_request == Some(index) {
            return Err(Error::unavailable("the connection is lost"));
        }
        let cancel = Cancel::new();
        if self.canceled_request == Some(index) {
            cancel.cancel();
        }
        Ok(cancel)
    }

    fn back_off(&self, error: Error, has_progressed: bool) -> Result<()> {
        if self.retries_after_progress && has_progressed {
            Ok(())
        } else {
            Err(error)
        }
    }
}

/// Completes and verifies a file. Returns the number of bytes received from the server.
fn download_to_completion(server: &Server, download: &Download<'_>, file: &File) -> u64 {
    Receiver::new(server, 3)
        .receive(download, file, &Control::default())
        .expect("the server responds");
    assert!(download.verify(file).expect("the file is readable"));
    download.received_bytes()
}

fn read_all(file: &File) -> Vec<u8> {
    let mut content = vec![0; file.metadata().expect("the file exists").len() as usize];
    file.read_exact_at(&mut content, 0)
        .expect("the file is read");
    content
}

#[test]
fn an_interrupted_download_receives_only_the_rest() {
    let server = Server::new();
    let content = Random::seeded().bytes(40 * MIB);
    let root = store_content(&server, &content);
    assert!(root.depth > 0, "the list of chunks has pages");
    let file = tempfile::tempfile().expect("the temporary file is created");

    let download = Download::new(&*server, FILE, &root).expect("the manifest is fetched");
    assert!(!download.verify(&file).expect("the file is readable"));
    let control = Control {
        lost_request: Some(1),
        ..Control::default()
    };
    let error = Receiver::new(&*server, 1)
        .receive(&download, &file, &control)
        .expect_err("the second request fails");
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    let first_bytes = download.received_bytes();
    assert!(first_bytes > 0 && download.done_bytes() == first_bytes);

    // A new process resumes with no state except the file, part of which was corrupted in the
    // meantime.
    file.write_all_at(b"damage", 5)
        .expect("the file is written");
    let download = Download::new(&*server, FILE, &root).expect("the manifest is fetched");
    let rest_bytes = download_to_completion(&server, &download, &file);
    assert!(read_all(&file) == content);
    let size_bytes = content.len() as u64;
    let refetched_bytes = first_bytes + rest_bytes - size_bytes;
    assert!(
        (1..=MIB as u64).contains(&refetched_bytes),
        "{refetched_bytes}: the damaged chunk"
    );
    assert_eq!(
        (download.done_bytes(), download.size_bytes()),
        (size_bytes, size_bytes)
    );
}

#[test]
fn canceled_request_is_retried() {
    let server = Server::new();
    // One chunk, so that the number of requests does not depend on their speed.
    let content = Random::seeded().bytes(1000);
    let root = store_content(&server, &content);
    let file = tempfile::tempfile().expect("the temporary file is created");
    let download = Download::new(&*server, FILE, &root).expect("the manifest is fetched");
    assert!(!download.verify(&file).expect("the file is readable"));
    let control = Control {
        canceled_request: Some(0),
        ..Control::default()
    };
    Receiver::new(&*server, 1)
        .receive(&download, &file, &control)
        .expect("the second request gets all");
    assert!(read_all(&file) == content);
    assert_eq!(control.requests.into_inner(), 2);
}

#[test]
fn one_changed_byte_downloads_only_a_few_chunks() {
    let server = Server::new();
    let mut content = Random::seeded().bytes(16 * MIB);
    let old = tempfile::tempfile().expect("the temporary file is created");
    old.write_all_at(&content, 0).expect("the file is written");
    content[8 * MIB] ^= 1;
    let root = store_content(&server, &content);
    let file = tempfile::tempfile().expect("the temporary file is created");
    let download = Download::new(&*server, FILE, &root).expect("the manifest is fetched");
    assert!(!download.verify(&file).expect("the file is readable"));
    let control = Control {
        old: Some(old),
        ..Control::default()
    };
    Receiver::new(&*server, 2)
        .receive(&download, &file, &control)
        .expect("the server responds");
    assert!(download.verify(&file).expect("the file is readable") && read_all(&file) == content);
    let received_bytes = download.received_bytes();
    assert!(
        (1..=3 * MIB as u64).contains(&received_bytes),
        "{received_bytes}"
    );
}

#[test]
fn holes_overwrite_existing_data_with_zeros() {
    let server = Server::new();
    let data = Random::seeded().bytes(100_000);
    let mut manifest = Manifest::default();
    manifest.push(ChunkId::HOLE, 3 * MIB as u64);
    manifest.push(server.chunks.add(data.clone().into()), data.len() as u64);
    manifest.push(ChunkId::HOLE, 5);
    let root = store_manifest(&server, &manifest);
    let file = tempfile::tempfile().expect("the temporary file is created");
    file.write_all_at(&vec![7; 4 * MIB], 0)
        .expect("the file is written");
    let download = Download::new(&*server, FILE, &root).expect("the manifest is fetched");
    download_to_completion(&server, &download, &file);
    assert!(read_all(&file) == [vec![0; 3 * MIB], data, vec![0; 5]].concat());
}

#[test]
fn long_runs_of_zeros_are_not_received_and_take_no_space() {
    let server = Server::new();
    let content = [vec![0; 32 * MIB], Random::seeded().bytes(100_000)].concat();
    let root = store_content(&server, &content);
    let file = tempfile::tempfile().expect("the temporary file is created");
    file.write_all_at(&vec![7; 4 * MIB], 0)
        .expect("the file is written");
    let download = Download::new(&*server, FILE, &root).expect("the manifest is fetched");
    assert_eq!(download_to_completion(&server, &download, &file), 100_000);
    assert!(read_all(&file) == content);
    let stored_bytes = file.metadata().expect("the file exists").blocks() * 512;
    assert!(stored_bytes < 5 * MIB as u64, "{stored_bytes}");
}

#[test]
fn a_version_that_is_gone_is_a_conflict() {
    let server = Server::new();
    let mut manifest = Manifest::default();
    manifest.push(ChunkId::from_body(b"gone"), 4);
    let root = store_manifest(&server, &manifest);
    let file = tempfile::tempfile().expect("the temporary file is created");
    let download = Download::new(&*server, FILE, &root).expect("the manifest is fetched");
    assert!(!download.verify(&file).expect("the file is readable"));
    let control = Control::default();
    let gone = Receiver::new(&*server, 1)
        .receive(&download, &file, &control)
        .expect_err("the chunk is gone");
    assert_eq!(gone.kind(), ErrorKind::Conflict);
}

#[test]
fn retry_after_a_lost_connection_receives_nothing_twice() {
    let server = Server::new();
    let content = Random::seeded().bytes(40 * MIB);
    let root = store_content(&server, &content);
    let file = tempfile::tempfile().expect("the temporary file is created");
    let download = Download::new(&*server, FILE, &root).expect("the manifest is fetched");

    let control = Control {
        lost_request: Some(1),
        retries_after_progress: true,
        ..Control::default()
    };
    Receiver::new(&*server, 1)
        .receive(&download, &file, &control)
        .expect("the retry succeeds");

    assert!(read_all(&file) == content);
    assert_eq!(download.received_bytes(), content.len() as u64);
}

#[test]
fn batch_fetches_shared_chunks_once_and_unchanged_chunks_never() {
    let server = Server::new();
    let roots = ["unchanged", "twin", "twin"].map(|text| store_content(&server, text.as_bytes()));
    let old = tempfile::tempfile().expect("the temporary file is created");
    old.write_all_at(b"unchanged", 0)
        .expect("the file is written");

    let mut receiver = Receiver::new(&*server, 1);
    for root in &roots {
        receiver.reuse_unchanged(root, &old);
    }
    assert!(!receiver.is_batched(&roots[1]));
    let listed = LocalTransfers::default().queue(
        TransferDirection::Down,
        TransferCause::Copy,
        "/a".into(),
        0,
    );
    receiver
        .fetch_listed_batch(&roots.each_ref().map(|root| (FILE, root, &listed)))
        .expect("the server responds");

    assert!(roots.iter().all(|root| receiver.is_batched(root)));
    assert_eq!(
        roots.map(|root| receiver.claim_fetched_bytes(&root)),
        [0, 4, 0]
    );
}
