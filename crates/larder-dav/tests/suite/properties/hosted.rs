//! Files whose content only devices have.

use super::{ask, server};
use crate::shared::share;
use crate::support::{Server, noise};
use larder_core::{
    ChunkId, Error, Extent, Head, KeepHeld, Manifest, Name, NodeContent, NodeId, NodeKind, Result, Role,
};
use larder_dav::{DavService, DavSettings};
use larder_drive::ChunkSource;
use larder_protocol::{Cancel, ChunkCallback};
use larder_store::catalog::{HeldContent, Holder, NewNode};
use larder_store::faulty::Faults;
use larder_store::{Durability, Op};
use larder_thumbnails::{ThumbnailCipher, Thumbnails};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Devices that hold contents. They are paused as soon as one of them is asked for a chunk.
#[derive(Default)]
struct Paused(AtomicBool);

impl ChunkSource for Paused {
    fn chunks(&self, _: NodeId, _: &[ChunkId], _: &Cancel, _: ChunkCallback<'_>) -> Result<()> {
        self.0.store(true, Ordering::Relaxed);
        Err(Error::unavailable("the device sends nothing"))
    }

    fn refusal(&self, _: NodeId) -> Option<Error> {
        self.0.load(Ordering::Relaxed).then(|| Error::unavailable("its owner has paused").elsewhere())
    }

    fn device_name(&self, id: &str) -> Result<String> {
        Ok(format!("the {id}"))
    }

    fn end(&self) {}
}

/// Creates `d/film`, whose content only these devices have.
fn create_held(server: &Server, devices: &[&str]) -> Arc<Paused> {
    let extents = vec![Extent { id: ChunkId::from_body(b"film"), len_bytes: 4 }];
    let head = Head { size_bytes: 4, allocated_bytes: 4, depth: 0, extents };
    publish(server, devices, &head, &["film".to_owned()])
}

/// Creates files in `d` with a content that only these devices have.
fn publish(server: &Server, devices: &[&str], head: &Head, files: &[String]) -> Arc<Paused> {
    let drive = &server.drive;
    let source = Arc::new(Paused::default());
    drive.held().fetch_from(source.clone(), &Arc::default()).expect("the drive can fetch");
    let parent = server.node("d").id;
    let first = drive.catalog().new_id().expect("an id is reserved");
    let holders = devices.iter().map(|device| Holder { device: (*device).to_owned(), node: first });
    let held = HeldContent::new(server.clock.now(), KeepHeld::Never, holders.collect());
    let create = |(index, file): (usize, &String)| {
        let id = if index == 0 { first } else { drive.catalog().new_id().expect("an id is reserved") };
        let content = NodeContent::File(head.clone());
        let kind = NodeKind::File;
        let node = NewNode { id, kind, mode: 0o644, uid: 0, gid: 0, content, mtime: None, draft: false };
        Op::Create { parent, name: Name::new(file).expect("the name is valid"), node: Box::new(node) }
    };
    for ops in [vec![held.store(head)], files.iter().enumerate().map(create).collect()] {
        let committed = drive.commit(&server.actor(), Vec::new(), ops, Durability::Process);
        committed.expect("the change is committed");
    }
    source
}

#[test]
fn files_say_which_devices_hold_them() {
    let server = server();
    create_held(&server, &["desk", "attic", "desk"]);
    let place = |path: &str| {
        let props = "<residency xmlns='urn:larder:dav'/><held-by xmlns='urn:larder:dav'/>";
        let answer = ask(&server, path, props);
        ["L:residency", "L:held-by"].map(|name| answer.element(name).unwrap_or_else(|| "none".to_owned()))
    };
    let devices = "<L:device>the attic</L:device><L:device>the desk</L:device>";
    assert_eq!(place("/dav/home/d/film"), ["online-only", devices]);
    assert_eq!(place("/dav/home/d/f.txt"), ["available", ""]);
    assert_eq!(place("/dav/home/d"), ["none", "none"]);
    let all = server.propfind("/dav/home/d", "1", "").text();
    assert!(!all.contains("<L:"), "only clients that ask for it need it: {all}");
}

/// Stores thumbnails as they are.
struct Plain;

impl ThumbnailCipher for Plain {
    fn seal(&self, _: &str, plain: &[u8]) -> Result<Vec<u8>> {
        Ok(plain.to_vec())
    }

    fn open(&self, _: &str, sealed: Vec<u8>) -> Result<Option<Vec<u8>>> {
        Ok(Some(sealed))
    }
}

#[test]
fn only_a_large_thumbnail_makes_a_device_send_a_file() {
    let server = server();
    let device = create_held(&server, &["desk"]);
    let thumbnails = Some(Arc::new(Thumbnails::new("/nonexistent".into(), Box::new(Plain))));
    let settings = DavSettings { thumbnails, ..DavSettings::home(0, 0, noise) };
    let service = DavService::new(server.drive.clone(), settings);
    let server = Server::answering(service, server.drive.clone(), Role::Owner);
    let status = |edge| server.get(&format!("/dav/home/d/film?thumb={edge}")).status;
    assert_eq!([64, 256].map(status), [204, 204]);
    assert!(!device.0.load(Ordering::Relaxed), "a small thumbnail requested the file");
    // A paused device makes the attempt to read the file fail at once.
    device.0.store(true, Ordering::Relaxed);
    assert_eq!(status(1024), 503);
}

#[test]
fn pages_say_where_published_files_are() {
    let server = server();
    create_held(&server, &["desk", "attic"]);
    let row = |server: &Server, path: &str| {
        let page = server.get(path).text();
        let row = page.lines().find(|line| line.contains(">film</a>")).map(str::to_owned);
        assert_eq!(page.matches("</a><br><small>").count(), 1, "other files are at the server: {page}");
        row.expect("the file is listed")
    };
    let of_members = row(&server, "/dav/home/d/");
    let place = "film</a><br><small>Online-only, held by the attic, the desk</small></td>";
    assert!(of_members.contains(place), "{of_members}");
    // People without an account do not learn the names of devices.
    for shared in ["d", "d/film"] {
        let of_strangers = row(&share(&server, &server.node(shared)), "/s/secret");
        let is_online_only = of_strangers.contains("film</a><br><small>Online-only");
        assert!(is_online_only && !of_strangers.contains("attic"), "{of_strangers}");
    }

    let chunks = server.drive.chunks();
    chunks.put(&chunks.lease(), &ChunkId::from_body(b"film"), b"film").expect("the chunk is stored");
    let of_members = row(&server, "/dav/home/d/");
    assert!(of_members.contains("<small>At the server, held by the attic, the desk</small>"), "{of_members}");
    let page = share(&server, &server.node("d")).get("/s/secret").text();
    assert!(page.contains(">film</a></td>"), "{page}");
}

#[test]
fn a_reader_that_waits_learns_that_the_owner_has_paused() {
    let server = server();
    create_held(&server, &["desk"]);
    let refused = server.get("/dav/home/d/film");
    assert!(refused.status == 503 && refused.text().contains("its owner has paused"), "{refused:?}");
}

#[test]
fn lists_of_many_long_files_cost_little_for_each() {
    const FILES: usize = 100;
    /// More than any list looks at.
    const CHUNKS: u32 = 5000;
    let faults = Faults::default();
    let server = Server::failing(&faults);
    server.status("MKCOL", "/dav/home/d", &[]);
    let chunks = server.drive.chunks();
    let mut manifest = Manifest::default();
    (0..CHUNKS).for_each(|number| manifest.push(ChunkId::from_body(&number.to_le_bytes()), 4));
    let keep = |id: ChunkId, page: &[u8]| chunks.put(&chunks.lease(), &id, page).map(drop);
    let head = manifest.to_head(keep).expect("the pages are stored");
    let names: Vec<String> = (0..FILES).map(|number| format!("film {number}")).collect();
    publish(&server, &["desk"], &head, &names);

    let shared = share(&server, &server.node("d"));
    let of_members = || server.get("/dav/home/d/").text();
    let of_strangers = || shared.get("/s/secret").text();
    let residency = "<propfind xmlns='DAV:'><prop><residency xmlns='urn:larder:dav'/></prop></propfind>";
    let of_clients = || server.propfind("/dav/home/d", "1", residency).text();
    let check = |list: &dyn Fn() -> String, place: &str| {
        let before = faults.items_read();
        let text = list();
        let items = faults.items_read() - before;
        assert_eq!(text.matches(place).count(), FILES, "{text}");
        assert!(items < 1000 * FILES as u64, "{items} items for {FILES} files");
    };
    check(&of_members, "<small>Online-only, held by the desk<");
    check(&of_strangers, "<small>Online-only<");
    check(&of_clients, ">online-only<");
    // A reader has begun to watch the film.
    for number in 0..100_u32 {
        let body = number.to_le_bytes();
        chunks.put(&chunks.lease(), &ChunkId::from_body(&body), &body).expect("the chunk is stored");
    }
    check(&of_strangers, "<small>Partly at the server<");
}
