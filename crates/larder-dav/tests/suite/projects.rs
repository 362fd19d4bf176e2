//! Tests multiple projects. Each appears as a top-level folder with its own files, locks and
//! permissions.

use crate::support::{Server, noise};
use larder_core::{Name, NodeId, ProjectNumber, Role};
use larder_dav::{DavService, DavSettings, ProjectView};
use larder_drive::{
    Actor, Audience, Clock, Drive, DriveDeps, Frontend, ProjectSettings, WriteTarget,
};
use larder_store::memory::{MemoryChunks, MemoryKv};
use larder_store::{KvCatalog, ProjectStore, Projects};
use std::sync::Arc;

const PROPERTIES: &str = "<D:propfind xmlns:D='DAV:'><D:prop><D:quota-used-bytes/><D:lockdiscovery/>\
    <permissions xmlns='http://owncloud.org/ns'/><x xmlns='urn:x'/></D:prop></D:propfind>";

/// A server with two projects: `home`, which the user owns, and `work`, where the test chooses the
/// user's role.
struct World {
    server: Server,
    work: Arc<Drive>,
    service: DavService,
    chunks: Arc<MemoryChunks>,
}

impl World {
    fn new(role_in_work: Role) -> Self {
        let clock = Clock::system();
        let kv = Arc::new(MemoryKv::default());
        let catalog = KvCatalog::open(kv, clock.now(), (0, 0)).expect("an empty index opens");
        let chunks = Arc::new(MemoryChunks::default());
        let leases = chunks.leases().clone();
        let projects =
            Projects::open(Arc::new(catalog), chunks.clone(), leases).expect("the projects open");
        let deps = |number| DriveDeps {
            chunks: projects.chunks(number),
            catalog: projects
                .catalog(number, clock.now())
                .expect("the catalog opens"),
            clock: clock.clone(),
            random: noise,
        };
        let home =
            Drive::open(deps(ProjectNumber::HOME), Default::default()).expect("the drive opens");
        let settings = ProjectSettings {
            history_ns: home.retention().history_ns(),
            shared_quota: None,
        };
        let work = home
            .open_sibling(deps(ProjectNumber(1)), settings)
            .expect("the drive opens");
        let view = |name: &str, drive: &Arc<Drive>, role| {
            let name = Name::new(name).expect("the name is valid");
            ProjectView {
                name,
                number: ProjectNumber::HOME,
                drive: drive.clone(),
                role,
                id_offset: 0,
                audience: Audience::Member,
            }
        };
        let service = DavService::new(home.clone(), DavSettings::home(0, 0, noise));
        let service = service.with_projects(vec![
            view("home", &home, Role::Owner),
            view("work", &work, role_in_work),
        ]);
        Self {
            server: Server::with_service(service.clone(), home, Role::Owner),
            work,
            service,
            chunks,
        }
    }

    fn copy_or_move(
        &self,
        method: &str,
        from: &str,
        to: &str,
        extra_headers: &[(&str, &str)],
    ) -> u16 {
        let to = format!("http://{}/dav/{to}", self.server.addr);
        let headers = [&[("Destination", to.as_str())][..], extra_headers].concat();
        self.server
            .status(method, &format!("/dav/{from}"), &headers)
    }

    fn text(&self, path: &str) -> String {
        self.server.get(&format!("/dav/{path}")).text()
    }
}

#[test]
fn each_project_is_listed_with_its_own_properties() {
    let World {
        server, service, ..
    } = World::new(Role::Viewer);
    server.put("/dav/home/f", "12345");
    let set = "<D:propertyupdate xmlns:D='DAV:'><D:set><D:prop><x xmlns='urn:x'>of home</x></D:prop></D:set>\
               </D:propertyupdate>";
    assert_eq!(server.send("PROPPATCH", "/dav/home/", &[], set).status, 207);
    server.lock("/dav/home/", &[]);
    let listed = server.propfind("/dav/", "1", PROPERTIES).text();
    let responses: Vec<&str> = listed.split("<D:response>").skip(1).collect();
    let [list, home, work] = responses[..] else {
        panic!("expected three resources: {listed}")
    };
    assert!(
        home.contains("<D:href>/dav/home/</D:href>") && home.contains(">of home</"),
        "{home}"
    );
    assert!(
        home.contains("<D:quota-used-bytes>5<") && home.contains("<D:activelock>"),
        "{home}"
    );
    assert!(home.contains("<O:permissions>GCK<"), "{home}");
    assert!(
        work.contains("<D:href>/dav/work/</D:href>") && !work.contains("of home"),
        "{work}"
    );
    assert!(
        work.contains("<D:quota-used-bytes>0<") && !work.contains("<D:activelock>"),
        "{work}"
    );
    assert!(work.contains("<O:permissions>G<"), "{work}");
    // Each project has its own free space, so the project list reports no quota.
    assert!(
        list.contains("<O:permissions>G<") && !list.contains("<D:quota-used-bytes>"),
        "{list}"
    );
    // Nextcloud clients interpret a missing value as a full server.
    let nextcloud = service.for_nextcloud("/dav".to_owned(), "first");
    let nextcloud = Server::with_service(nextcloud, server.drive.clone(), Role::Owner);
    let space =
        "<D:propfind xmlns:D='DAV:'><D:prop><D:quota-available-bytes/></D:prop></D:propfind>";
    let space = nextcloud.propfind("/dav/", "0", space);
    assert_eq!(
        space.element("d:quota-available-bytes").as_deref(),
        Some("-3"),
        "{}",
        space.text()
    );
    let page = server.get("/dav/").text();
    assert!(
        page.contains("href=\"/dav/home/\"") && page.contains("href=\"/dav/work/\""),
        "{page}"
    );
}

#[test]
fn a_user_without_projects_gets_an_empty_list() {
    let World { server, .. } = World::new(Role::Owner);
    let service = DavService::new(server.drive.clone(), DavSettings::home(0, 0, noise))
        .with_projects(Vec::new());
    server.put("/dav/home/f", "12345");
    let server = Server::with_service(service, server.drive.clone(), Role::Owner);
    let listed = server.propfind("/dav/", "1", PROPERTIES);
    assert_eq!(
        (listed.status, listed.text().matches("<D:response>").count()),
        (207, 1),
        "{}",
        listed.text()
    );
    assert!(server.get("/dav/").text().contains("This folder is empty"));
    assert_eq!(
        server
            .propfind("/", "1", "")
            .text()
            .matches("<D:response>")
            .count(),
        2
    );
    for (method, path, status) in [
        ("GET", "/dav/home/f", 404),
        ("PUT", "/dav/home/f", 404),
        ("MKCOL", "/dav/new", 404),
        ("PROPPATCH", "/dav/", 403),
        ("OPTIONS", "/dav/", 200),
    ] {
        assert_eq!(server.status(method, path, &[]), status, "{method} {path}");
    }
}

#[test]
fn a_copy_to_another_project_moves_no_bytes() {
    let world = World::new(Role::Editor);
    let server = &world.server;
    server.status("MKCOL", "/dav/home/d", &[]);
    server.put("/dav/home/d/f", vec![7u8; 100_000]);
    // This file gets the same node id in both projects.
    server.put("/dav/home/g", "of home");
    server.status("MKCOL", "/dav/work/d", &[]);
    server.put("/dav/work/d/f", "old");
    server.put("/dav/work/g", "of work");
    let stored = world.chunks.size();
    assert_eq!(
        world.copy_or_move("COPY", "home/g", "work/g", &[("Overwrite", "F")]),
        412
    );
    assert_eq!(world.text("work/g"), "of work");
    assert_eq!(world.copy_or_move("COPY", "home/g", "work/g", &[]), 204);
    assert_eq!(world.copy_or_move("COPY", "home/d", "work/d", &[]), 204);
    assert_eq!(world.copy_or_move("COPY", "home/d", "work/new/", &[]), 201);
    assert_eq!(world.chunks.size(), stored);
    server.put("/dav/home/g", "changed");
    assert_eq!(world.text("work/g"), "of home");
    assert_eq!(world.text("work/d/f").len(), 100_000);
    assert_eq!(world.text("work/new/f"), world.text("home/d/f"));
    for (to, status) in [
        ("work/no/such", 409),
        ("work/", 403),
        ("work", 403),
        ("other/g", 502),
    ] {
        assert_eq!(
            world.copy_or_move("COPY", "home/g", to, &[]),
            status,
            "{to}"
        );
    }
}

#[test]
fn a_move_between_projects_needs_a_mover() {
    let world = World::new(Role::Owner);
    world.server.put("/dav/home/f", "here");
    for to in ["work/f", "work/", "other/f"] {
        assert_eq!(world.copy_or_move("MOVE", "home/f", to, &[]), 502, "{to}");
    }
    assert_eq!(world.text("home/f"), "here");
    assert_eq!(world.server.get("/dav/work/f").status, 404);
}

#[test]
fn nextcloud_file_ids_are_unique_across_projects() {
    let world = World::new(Role::Editor);
    let service = world.service.for_nextcloud("/files/ann".to_owned(), "");
    let server = Server::with_service(service, world.server.drive.clone(), Role::Owner);
    // The project list has the ID 0.
    let ids = "<D:propfind xmlns:D='DAV:'><D:prop><fileid xmlns='http://owncloud.org/ns'/></D:prop></D:propfind>";
    let id = |path: &str| {
        server
            .propfind(path, "0", ids)
            .element("oc:fileid")
            .expect("there is an id")
    };
    assert_eq!(id("/files/ann/"), "0");
    assert_eq!(id("/files/ann/home/"), "1");
}

#[test]
fn copy_needs_write_access_only_at_the_destination() {
    let world = World::new(Role::Viewer);
    world.server.put("/dav/home/f", "of home");
    for (method, from, to, status) in [
        ("COPY", "home/f", "work/f", 403),
        ("MOVE", "work/f", "work/g", 403),
        ("COPY", "work/f", "work/g", 403),
        // Permitted, but the file does not exist.
        ("COPY", "work/f", "home/g", 404),
    ] {
        assert_eq!(
            world.copy_or_move(method, from, to, &[]),
            status,
            "{method} {from} {to}"
        );
    }
    assert_eq!(world.server.put("/dav/work/f", "x").status, 403);
}

#[test]
fn cross_project_copy_respects_destination_locks() {
    let world = World::new(Role::Owner);
    let server = &world.server;
    server.put("/dav/home/f", "of home");
    server.put("/dav/work/f", "of work");
    // A lock on the source does not block the copy, even though the source has the same node ID as
    // the destination.
    server.lock("/dav/home/f", &[]);
    assert_eq!(world.copy_or_move("COPY", "home/f", "work/f", &[]), 204);
    let token = server.lock("/dav/work/f", &[]);
    let to = format!("http://{}/dav/work/f", server.addr);
    let rejected = server.send("COPY", "/dav/home/f", &[("Destination", &to)], "");
    assert_eq!(rejected.status, 423);
    assert!(
        rejected.text().contains("<D:href>/dav/work/f</D:href>"),
        "{}",
        rejected.text()
    );
    let if_header = format!("<{to}> (<{token}>)");
    assert_eq!(
        world.copy_or_move("COPY", "home/f", "work/f", &[("If", &if_header)]),
        204
    );
    assert_eq!(
        world.copy_or_move(
            "COPY",
            "home/f",
            "work/f",
            &[("If", &format!("(<{token}>)"))]
        ),
        412
    );
}

#[test]
fn copy_and_move_do_not_replace_a_file_without_write_bits() {
    let world = World::new(Role::Editor);
    let mut upload = world.work.upload();
    upload.write(b"original").expect("the content is stored");
    let target = WriteTarget {
        parent: NodeId::ROOT,
        name: Name::new("original").expect("the name is valid"),
        expect: Vec::new(),
        mtime: None,
        mode: 0o444,
    };
    upload
        .finish(&Actor::new(Frontend::Dav, 0, 0, "ben"), target)
        .expect("the file is created");

    for (method, from) in [("COPY", "home/f"), ("COPY", "work/f"), ("MOVE", "work/f")] {
        world.server.put(&format!("/dav/{from}"), "new");
        assert_eq!(world.copy_or_move(method, from, "work/original", &[]), 403);
    }
    assert_eq!(world.text("work/original"), "original");
}
