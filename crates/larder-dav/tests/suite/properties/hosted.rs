//! Tests files whose content is hosted only on devices.

use super::{find_props, server};
use crate::shared::share;
use crate::support::{Server, noise};
use larder_core::{
    ChunkId, Error, Extent, KeepHosted, Manifest, ManifestRoot, Name, NodeContent, NodeId,
    NodeKind, Result, Role,
};
use larder_dav::{DavService, DavSettings};
use larder_device_proto::{Cancel, ChunkCallback};
use larder_drive::ChunkSource;
use larder_store::catalog::{HostDevice, HostedContent, NewNode};
use larder_store::{Durability, Op};
use larder_testkit::faulty::Faults;
use larder_thumbnails::{ThumbnailCipher, Thumbnails};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Fake host devices that become paused as soon as a chunk is requested.
#[derive(Default)]
struct PausingHosts(AtomicBool);

impl ChunkSource for PausingHosts {
    fn chunks(&self, _: NodeId, _: &[ChunkId], _: &Cancel, _: ChunkCallback<'_>) -> Result<()> {
        self.0.store(true, Ordering::Relaxed);
        Err(Error::unavailable("the device sends nothing"))
    }

    fn rejection(&self, _: NodeId) -> Option<Error> {
        self.0
            .load(Ordering::Relaxed)
            .then(|| Error::unavailable("its owner has paused").hosted_elsewhere())
    }

    fn device_name(&self, id: &str) -> Result<String> {
        Ok(format!("the {id}"))
    }

    fn shut_down(&self) {}
}

/// Creates `d/film`, whose content is hosted only on `devices`.
fn create_hosted(server: &Server, devices: &[&str]) -> Arc<PausingHosts> {
    let extents = vec![Extent {
        id: ChunkId::from_body(b"film"),
        len_bytes: 4,
    }];
    let root = ManifestRoot {
        size_bytes: 4,
        allocated_bytes: 4,
        depth: 0,
        extents,
    };
    publish(server, devices, &root, &["film".to_owned()])
}

/// Creates `files` in `d`, all with the same content, which is hosted only on `devices`.
fn publish(
    server: &Server,
    devices: &[&str],
    root: &ManifestRoot,
    files: &[String],
) -> Arc<PausingHosts> {
    let drive = &server.drive;
    let source = Arc::new(PausingHosts::default());
    drive
        .hosted()
        .enable_fetching(source.clone(), &Arc::default())
        .expect("the drive can fetch");
    let parent = server.node("d").id;
    let first = drive.catalog().new_id().expect("an id is reserved");
    let hosts = devices.iter().map(|device| HostDevice {
        device: (*device).to_owned(),
        node: first,
    });
    let hosted = HostedContent::new(server.clock.now(), KeepHosted::Never, hosts.collect());
    let create = |(index, file): (usize, &String)| {
        let id = if index == 0 {
            first
        } else {
            drive.catalog().new_id().expect("an id is reserved")
        };
        let content = NodeContent::File(root.clone());
        let kind = NodeKind::File;
        let node = NewNode {
            id,
            kind,
            mode: 0o644,
            uid: 0,
            gid: 0,
            content,
            mtime: None,
            draft: false,
        };
        Op::Create {
            parent,
            name: Name::new(file).expect("the name is valid"),
            node: Box::new(node),
        }
    };
    for ops in [
        vec![hosted.to_op(root)],
        files.iter().enumerate().map(create).collect(),
    ] {
        let committed = drive.commit(&server.actor(), Vec::new(), ops, Durability::Process);
        committed.expect("the change is committed");
    }
    source
}

#[test]
fn properties_name_the_host_devices() {
    let server = server();
    create_hosted(&server, &["desk", "attic", "desk"]);
    let location = |path: &str| {
        let props = "<residency xmlns='urn:larder:dav'/><held-by xmlns='urn:larder:dav'/>";
        let response = find_props(&server, path, props);
        ["L:residency", "L:held-by"]
            .map(|name| response.element(name).unwrap_or_else(|| "none".to_owned()))
    };
    let devices = "<L:device>the attic</L:device><L:device>the desk</L:device>";
    assert_eq!(location("/dav/home/d/film"), ["online-only", devices]);
    assert_eq!(location("/dav/home/d/f.txt"), ["available", ""]);
    assert_eq!(location("/dav/home/d"), ["none", "none"]);
    let all = server.propfind("/dav/home/d", "1", "").text();
    assert!(
        !all.contains("<L:"),
        "only clients that ask for it need it: {all}"
    );
}

/// A no-op cipher that stores thumbnails unencrypted.
struct NoopCipher;

impl ThumbnailCipher for NoopCipher {
    fn encrypt(&self, _: &str, plain: &[u8]) -> Result<Vec<u8>> {
        Ok(plain.to_vec())
    }

    fn decrypt(&self, _: &str, encrypted: Vec<u8>) -> Result<Option<Vec<u8>>> {
        Ok(Some(encrypted))
    }
}

#[test]
fn only_a_large_thumbnail_makes_a_device_send_a_file() {
    let server = server();
    let device = create_hosted(&server, &["desk"]);
    let thumbnails = Some(Arc::new(Thumbnails::new(
        "/nonexistent".into(),
        Box::new(NoopCipher),
        0,
    )));
    let settings = DavSettings {
        thumbnails,
        ..DavSettings::home(0, 0, noise)
    };
    let service = DavService::new(server.drive.clone(), settings);
    let server = Server::with_service(service, server.drive.clone(), Role::Owner);
    let status = |size| server.get(&format!("/dav/home/d/film?thumb={size}")).status;
    assert_eq!([64, 256].map(status), [204, 204]);
    assert!(
        !device.0.load(Ordering::Relaxed),
        "a small thumbnail requested the file"
    );
    // With the device paused, reading the file fails immediately.
    device.0.store(true, Ordering::Relaxed);
    assert_eq!(status(1024), 503);
}

#[test]
fn folder_pages_show_where_hosted_files_are() {
    let server = server();
    create_hosted(&server, &["desk", "attic"]);
    let row = |server: &Server, path: &str| {
        let page = server.get(path).text();
        let row = page
            .lines()
            .find(|line| line.contains(">film</a>"))
            .map(str::to_owned);
        assert_eq!(
            page.matches("</a><br><small>").count(),
            1,
            "other files are on the server: {page}"
        );
        row.expect("the file is listed")
    };
    let member_view = row(&server, "/dav/home/d/");
    let expected = "film</a><br><small>Online-only, hosted by the attic, the desk</small></td>";
    assert!(member_view.contains(expected), "{member_view}");
    // Anonymous visitors must not see device names.
    for shared in ["d", "d/film"] {
        let visitor_view = row(&share(&server, &server.node(shared)), "/s/secret");
        let is_online_only = visitor_view.contains("film</a><br><small>Online-only");
        assert!(
            is_online_only && !visitor_view.contains("attic"),
            "{visitor_view}"
        );
    }

    let chunks = server.drive.chunks();
    chunks
        .put(&chunks.lease(), &ChunkId::from_body(b"film"), b"film")
        .expect("the chunk is stored");
    let member_view = row(&server, "/dav/home/d/");
    assert!(
        member_view.contains("<small>On the server, hosted by the attic, the desk</small>"),
        "{member_view}"
    );
    let page = share(&server, &server.node("d")).get("/s/secret").text();
    assert!(page.contains(">film</a></td>"), "{page}");
}

#[test]
fn waiting_reader_is_told_that_the_host_is_paused() {
    let server = server();
    create_hosted(&server, &["desk"]);
    let rejected = server.get("/dav/home/d/film");
    assert!(
        rejected.status == 503 && rejected.text().contains("its owner has paused"),
        "{rejected:?}"
    );
}

#[test]
fn listing_large_hosted_files_is_cheap() {
    const FILES: usize = 100;
    /// More chunks than any listing inspects.
    const CHUNKS: u32 = 5000;
    let faults = Faults::default();
    let server = Server::with_faults(&faults);
    server.status("MKCOL", "/dav/home/d", &[]);
    let chunks = server.drive.chunks();
    let mut manifest = Manifest::default();
    (0..CHUNKS).for_each(|number| manifest.push(ChunkId::from_body(&number.to_le_bytes()), 4));
    let keep = |id: ChunkId, page: &[u8]| chunks.put(&chunks.lease(), &id, page).map(drop);
    let root = manifest.to_root(keep).expect("the pages are stored");
    let names: Vec<String> = (0..FILES).map(|number| format!("film {number}")).collect();
    publish(&server, &["desk"], &root, &names);

    let shared = share(&server, &server.node("d"));
    let member_view = || server.get("/dav/home/d/").text();
    let visitor_view = || shared.get("/s/secret").text();
    let residency =
        "<propfind xmlns='DAV:'><prop><residency xmlns='urn:larder:dav'/></prop></propfind>";
    let client_view = || server.propfind("/dav/home/d", "1", residency).text();
    let check = |list: &dyn Fn() -> String, expected: &str| {
        let before = faults.items_read();
        let text = list();
        let items = faults.items_read() - before;
        assert_eq!(text.matches(expected).count(), FILES, "{text}");
        assert!(
            items < 1000 * FILES as u64,
            "{items} items for {FILES} files"
        );
    };
    check(&member_view, "<small>Online-only, hosted by the desk<");
    check(&visitor_view, "<small>Online-only<");
    check(&client_view, ">online-only<");
    // Simulate a user who has started watching the video.
    for number in 0..100_u32 {
        let body = number.to_le_bytes();
        chunks
            .put(&chunks.lease(), &ChunkId::from_body(&body), &body)
            .expect("the chunk is stored");
    }
    check(&visitor_view, "<small>Partly on the server<");
}
