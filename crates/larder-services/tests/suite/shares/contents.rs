//! Tests which guests' uploads and shared copies a link to a folder leaves out, and what it costs to
//! find that out.

use crate::support::{SECOND, Store, add_project, services};
use larder_core::{
    DrivePath, ErrorCode, Location, MINUTE_NS, Name, Node, Result, Role, Timestamp, existing,
};
use larder_drive::{Actor, Destination, Drive, Frontend, MoveRequest, RestorePoint, WriteTarget};
use larder_services::{
    Caller, HOME, MoveRecognizer, Mover, NewShare, ProjectAction, ProjectHandle, Services,
    ShareKind, ShareLink,
};
use larder_store::catalog::{Replace, Unlink};
use larder_store::{Durability, Op};
use std::collections::HashMap;
use std::sync::Arc;

/// Ann owns the projects `home` and `work`. All paths start with the name of a project.
struct Office {
    services: Arc<Services>,
    store: Store,
    recognizer: Arc<MoveRecognizer>,
    work_id: String,
    /// The time that `restore` goes back to.
    noted_at: Timestamp,
    /// The last link that `share` has made.
    link: Option<ShareLink>,
}

fn ann() -> Caller {
    Caller::operator("ann")
}

fn actor() -> Actor {
    Actor::new(Frontend::Api, 0, 0, "ann")
}

fn write_target((parent, name): Location, mtime: Option<Timestamp>) -> WriteTarget {
    WriteTarget {
        parent,
        name,
        expect: Vec::new(),
        mtime,
        mode: 0o644,
    }
}

impl Office {
    /// Returns an office with the empty folders `home/d/inbox`, `home/e` and `work/e`.
    fn new() -> Result<Self> {
        let (services, store) = services();
        services.accounts().add_with_hash("ann", Role::Owner, "")?;
        let mut office = Self {
            work_id: add_project(&services, &ann(), "work").id,
            recognizer: services.recognize_moves(),
            noted_at: store.clock.now(),
            link: None,
            services,
            store,
        };
        office.run("mkdir home/d; mkdir home/d/inbox; mkdir home/e; mkdir work/e")?;
        Ok(office)
    }

    fn open(&self, path: &str) -> Result<(ProjectHandle, DrivePath)> {
        let (project, below) = path.split_once('/').unwrap_or((path, "/"));
        let id = if project == HOME { HOME } else { &self.work_id };
        let access = self.services.access();
        let handle = access.open_project(&ann(), id, ProjectAction::Write)?;
        Ok((handle, DrivePath::parse(below)?))
    }

    fn node(&self, path: &str) -> Result<Node> {
        let (project, path) = self.open(path)?;
        project.drive.resolve(&path)
    }

    fn location(&self, path: &str) -> Result<(Arc<Drive>, Location)> {
        let (folder, name) = path.rsplit_once('/').expect("the path has a folder");
        let location = (self.node(folder)?.id, Name::new(name)?);
        Ok((self.open(path)?.0.drive, location))
    }

    fn put(&self, path: &str, len: u64, mtime: Option<Timestamp>) -> Result<()> {
        let (drive, location) = self.location(path)?;
        let mut upload = drive.upload();
        upload.write(&vec![b'x'; len as usize])?;
        upload.finish(&actor(), write_target(location, mtime))?;
        Ok(())
    }

    fn create_link(&self, path: &str, kind: ShareKind) -> Result<ShareLink> {
        let (project, path) = self.open(path)?;
        let new = NewShare {
            path: path.to_text(),
            kind: Some(kind),
            ..NewShare::default()
        };
        let prepared = self.services.shares().create(&ann(), &project.id, &new)?;
        Ok(prepared.commit()?.0)
    }

    /// Creates the file `copy` as a shared copy of `original`.
    fn tie(&self, original: &str, copy: &str) -> Result<()> {
        let model = self.node(original)?;
        self.put(copy, model.size_bytes(), Some(model.mtime))?;
        let (from, to) = (self.open(original)?.0.number, self.open(copy)?.0.number);
        let copies = self.services.shares().copies();
        copies.adopt((to, &self.node(copy)?), Some((from, &self.node(original)?)))
    }

    /// Uploads a file or folder again, as a device does that moves it to another project.
    fn upload_again(&mut self, from: &str, to: &str) -> Result<()> {
        let source = self.node(from)?;
        if source.is_file() {
            return self.put(to, source.size_bytes(), Some(source.mtime));
        }

        self.run(&format!("mkdir {to}"))?;
        let drive = self.open(from)?.0.drive;
        for entry in drive.tree().list(source.id, None, 100)? {
            let name = entry.name;
            self.upload_again(&format!("{from}/{name}"), &format!("{to}/{name}"))?;
        }
        Ok(())
    }

    /// Runs the steps of a script, a second apart.
    fn run(&mut self, script: &str) -> Result<()> {
        for step in script.split("; ") {
            self.step(step).map_err(|error| error.context(step))?;
            self.store.clock.advance(SECOND);
        }
        Ok(())
    }

    fn step(&mut self, step: &str) -> Result<()> {
        match step.split(' ').collect::<Vec<_>>()[..] {
            ["mkdir", path] => {
                let (drive, (parent, name)) = self.location(path)?;
                drive.make_folder(&actor(), parent, name, 0o755)?;
            }
            ["put", path] => self.put(path, 7, None)?,
            ["tie", original, copy] => self.tie(original, copy)?,
            ["receive", path] => {
                let (folder, _) = path.rsplit_once('/').expect("the path has a folder");
                let link = self.create_link(folder, ShareKind::Upload)?;
                let (drive, location) = self.location(path)?;
                let mut upload = drive.upload();
                upload.write(b"xxxx")?;
                let guest = Actor::new(Frontend::Dav, 0, 0, "link");
                let (shares, target) = (self.services.shares(), write_target(location, None));
                shares.publish_upload(&link, upload.finalize()?, &guest, target)?;
            }
            ["share", path] => self.link = Some(self.create_link(path, ShareKind::Read)?),
            ["mv", from, to] => {
                let (drive, from) = self.location(from)?;
                let to = Destination {
                    replace: Replace::Posix,
                    ..self.location(to)?.1.into()
                };
                drive.rename(&actor(), from, to)?;
            }
            ["ln", from, to] => {
                let node = self.node(from)?.id;
                let (drive, (parent, name)) = self.location(to)?;
                let link = Op::Link { node, parent, name };
                drive.commit(&actor(), Vec::new(), vec![link], Durability::Process)?;
            }
            // Like `ln` and `rm`, in the one commit that a mount would make.
            ["swap-links", from, to] => {
                let node = self.node(from)?.id;
                let (drive, (parent, name)) = self.location(to)?;
                let link = Op::Link { node, parent, name };
                let ((parent, name), mode) = (self.location(from)?.1, Unlink::File);
                let ops = vec![link, Op::Unlink { parent, name, mode }];
                drive.commit(&actor(), Vec::new(), ops, Durability::Process)?;
            }
            ["rm", path] => {
                let (drive, (parent, name)) = self.location(path)?;
                drive.remove(&actor(), parent, &name, Unlink::Tree)?;
            }
            ["save", path] => self.run(&format!("put {path}.new; mv {path}.new {path}"))?,
            ["save-with-backup", path] => self.run(&format!("mv {path} {path}~; put {path}"))?,
            ["note-time"] => self.noted_at = self.store.clock.now(),
            ["restore", path] => {
                let (project, path) = self.open(path)?;
                let point = RestorePoint::At(self.noted_at);
                let history = project.drive.history();
                history.restore(&actor(), &path, point, None)?;
            }
            // A mount reports its move, and the server recognizes the move of a synced folder.
            [method @ ("mount-mv" | "sync-mv"), from, to] => {
                self.upload_again(from, to)?;
                let copies = HashMap::from([(self.node(from)?.id, self.node(to)?.id)]);
                self.run(&format!("rm {from}"))?;
                if method == "mount-mv" {
                    let (from, to) = (self.open(from)?.0, self.open(to)?.0);
                    let moves = self.services.moves();
                    moves.follow_copies(&ann(), (&from, &to), &copies)?;
                }
            }
            ["move", from, to] => {
                let request = MoveRequest {
                    node: self.node(from)?.id,
                    from: self.location(from)?.1,
                    expect: Vec::new(),
                    to: self.location(to)?.1.into(),
                };
                let mover = Mover {
                    caller: &ann(),
                    actor: &actor(),
                    may_fetch: false,
                    check: &|| Ok(()),
                };
                let (from, to) = (self.open(from)?.0, self.open(to)?.0);
                self.services
                    .moves()
                    .move_entry(mover, (&from, &to), &request)?;
            }
            ["recognize"] => {
                self.store.clock.advance(MINUTE_NS);
                self.recognizer.examine_settled();
            }
            _ => panic!("unknown step {step}"),
        }
        Ok(())
    }

    /// Returns true if the last link shows the existing file at `path`.
    fn shows(&self, path: &str) -> Result<bool> {
        self.node(path)?;
        let link = self.link.as_ref().expect("there is a link");
        let shown = self.services.shares().open(link)?.drive;
        Ok(existing(shown.resolve(&self.open(path)?.1))?.is_some())
    }
}

/// Runs `setup` and then the script of each row, and checks whether the link shows the file after
/// the row's `=>`.
fn check_rows(setup: &str, rows: &[(&str, bool)]) -> Result<()> {
    for &(row, is_shown) in rows {
        let (script, path) = row.split_once(" => ").expect("the row has a file");
        let mut office = Office::new()?;
        office.run(setup)?;
        office.run(script).map_err(|error| error.context(row))?;
        assert_eq!(office.shows(path)?, is_shown, "{row}");
    }
    Ok(())
}

#[test]
fn an_upload_stays_hidden_when_a_device_moves_its_folder_by_copying_it() -> Result<()> {
    #[rustfmt::skip]
    let rows = [
        ("mount-mv home/d/inbox work/e/in => work/e/in/scan", false),
        ("mount-mv home/d work/e/d => work/e/d/inbox/scan", false),
        ("mount-mv home/d work/e/d; recognize; save work/e/d/inbox/scan => work/e/d/inbox/scan", false),
        ("save home/d/inbox/scan; mount-mv home/d work/e/d => work/e/d/inbox/scan", false),
        ("sync-mv home/d work/e/d; recognize => work/e/d/inbox/scan", false),
        ("sync-mv home/d/inbox work/e/in; recognize => work/e/in/scan", false),
        ("share home/e; sync-mv home/d/inbox home/e/inbox; recognize => home/e/inbox/scan", false),
        // A member has picked the file, or it is the member's own.
        ("share home/e; sync-mv home/d/inbox home/e/album; recognize => home/e/album/scan", true),
        ("mkdir work/album; share work/album; sync-mv home/d/inbox/scan work/album/scan; rm home/d/inbox; recognize => work/album/scan", true),
        ("share home/e; sync-mv home/d/inbox/scan home/e/scan; recognize => home/e/scan", true),
        ("mount-mv home/d/inbox/scan work/e/scan; recognize => work/e/scan", true),
        ("sync-mv home/d/inbox/scan work/e/scan; rm home/d/inbox; recognize => work/e/scan", true),
        ("mv home/d/inbox/scan home/d/scan; mount-mv home/d work/e/d; recognize => work/e/d/scan", true),
        ("rm home/d/inbox/scan; recognize; put home/d/inbox/scan; mount-mv home/d work/e/d => work/e/d/inbox/scan", true),
    ];
    check_rows("receive home/d/inbox/scan; share work/e", &rows)
}

#[test]
fn a_new_link_asks_about_an_upload_that_a_device_has_moved_by_copying_it() -> Result<()> {
    for (script, folder) in [
        ("mount-mv home/d/inbox/scan work/e/scan", "work/e"),
        ("sync-mv home/d/inbox/scan work/e/scan; recognize", "work/e"),
        ("sync-mv home/d/inbox/scan home/e/scan; recognize", "home/e"),
    ] {
        let mut office = Office::new()?;
        office.run("receive home/d/inbox/scan")?;
        office.run(script)?;

        let refusal = office.create_link(folder, ShareKind::Read);
        let code = refusal.expect_err("the link is refused").code();
        assert_eq!(code, ErrorCode::UploadsWouldBeReadable, "{script}");
    }
    Ok(())
}

#[test]
fn an_upload_that_is_restored_to_its_inbox_stays_hidden_through_saves() -> Result<()> {
    for before in [
        "note-time; mv home/d/inbox/scan home/scan",
        "note-time; mv home/d/inbox home/inbox",
        "note-time; mv home/d/inbox home/inbox; rm home/inbox/scan",
        "note-time; save home/d/inbox/scan; mv home/d/inbox/scan home/scan",
        "note-time; save home/d/inbox/scan; mv home/d/inbox home/inbox; rm home/inbox/scan",
        "save home/d/inbox/scan; note-time; save home/d/inbox/scan; mv home/d/inbox home/inbox",
        "note-time; rm home/d/inbox",
        "note-time; mv home/d/inbox home/inbox; rm home/inbox/scan; restore home/d; rm home/d/inbox/scan; \
         mv home/d/inbox home/second",
    ] {
        let setup = format!("receive home/d/inbox/scan; {before}; share home/d; restore home/d");
        let mut office = Office::new()?;
        office.run(&setup)?;
        assert!(!office.shows("home/d/inbox/scan")?, "{before}");

        office.run("save home/d/inbox/scan; save-with-backup home/d/inbox/scan")?;
        assert!(!office.shows("home/d/inbox/scan")?, "{before}");
        assert!(!office.shows("home/d/inbox/scan~")?, "{before}");

        office.run("mv home/d/inbox/scan home/d/scan")?;
        assert!(office.shows("home/d/scan")?, "{before}");
    }
    Ok(())
}

#[test]
fn a_restored_upload_is_shown_only_if_a_member_had_taken_it_out_of_its_inbox() -> Result<()> {
    #[rustfmt::skip]
    let rows = [
        ("mv home/e/sub/scan home/scan; restore home/e => home/e/sub/scan", true),
        ("mv home/e/sub/scan home/scan; restore home/e/sub/scan => home/e/sub/scan", true),
        ("mv home/e/sub/scan home/d/inbox/scan; restore home/e => home/e/sub/scan", true),
        ("mv home/e/sub home/sub; restore home/e => home/e/sub/scan", true),
        ("mv home/e/sub home/sub; mkdir home/e/sub; restore home/e/sub/scan => home/e/sub/scan", true),
        ("rm home/e/sub/scan; restore home/e => home/e/sub/scan", true),
        ("mv home/e/inbox home/inbox; restore home/e => home/e/inbox/other", false),
        ("mv home/e/inbox home/inbox; mkdir home/e/inbox; restore home/e/inbox/other => home/e/inbox/other", false),
    ];
    check_rows(
        "receive home/d/inbox/scan; mkdir home/inbox; receive home/inbox/other; share home/e; \
         mkdir home/e/sub; mv home/d/inbox/scan home/e/sub/scan; mv home/inbox home/e/inbox; \
         note-time",
        &rows,
    )
}

#[test]
fn a_shared_copy_stays_tied_through_restores_and_moves_by_copying() -> Result<()> {
    for (script, copy) in [
        (
            "share home/e; mv home/e/copy home/copy; restore home/e; save home/e/copy",
            "home/e/copy",
        ),
        ("share work/e; mount-mv home/e work/e/e", "work/e/e/copy"),
        (
            "share work/e; sync-mv home/e work/e/e; recognize",
            "work/e/e/copy",
        ),
    ] {
        let mut office = Office::new()?;
        office.run("put home/photo; tie home/photo home/e/copy; note-time")?;
        office.run(script)?;
        assert!(office.shows(copy)?, "{script}");

        office.run("rm home/photo")?;
        assert!(!office.shows(copy)?, "{script}");
    }
    Ok(())
}

#[test]
fn deleting_a_shared_copy_does_not_tie_its_original() -> Result<()> {
    for copy in ["work/e/copy", "home/d/copy"] {
        let mut office = Office::new()?;
        office.run(&format!(
            "put home/e/photo; tie home/e/photo {copy}; rm {copy}; recognize"
        ))?;
        office.put("home/e/photo", 9, None)?;
        office.run("share home/e")?;
        assert!(office.shows("home/e/photo")?, "{copy}");
    }
    Ok(())
}

#[test]
fn a_link_counts_its_withdrawn_copies_whether_its_folder_is_small_or_large() -> Result<()> {
    // The number of other files in the folder, and of other copies in the project.
    for (files, copies) in [(0, 20), (20, 0)] {
        let mut office = Office::new()?;
        office.run("put home/photo; put home/gone; tie home/photo home/d/shown")?;
        office.run("tie home/gone home/d/inbox/withdrawn; tie home/gone home/d/deleted")?;
        for index in 0..files {
            office.put(&format!("home/d/{index}"), 1, None)?;
        }
        for index in 0..copies {
            office.tie("home/gone", &format!("home/e/{index}"))?;
        }
        office.run("share home/d; share home/d/inbox; rm home/gone; rm home/d/deleted")?;

        let links = office.services.shares().list(&ann(), HOME, None, 10)?;
        let withdrawn: Vec<u64> = links.items.iter().map(|link| link.withdrawn).collect();
        assert_eq!(withdrawn, [1, 1], "{files} {copies}");
    }
    Ok(())
}

#[test]
fn a_new_link_and_a_listing_cost_the_same_however_many_copies_are_elsewhere() -> Result<()> {
    let items_read = |copies: usize| -> Result<[u64; 2]> {
        let mut office = Office::new()?;
        office.run("put home/other; put home/d/shared; put home/d/unshared; put home/d/linked")?;
        office.run("tie home/d/shared home/e/copy; tie home/d/unshared home/copy")?;
        office.run("share home/d/linked; share home/e; put home/d/inbox/file")?;
        for index in 0..copies {
            office.tie("home/other", &format!("home/e/{index}"))?;
        }
        let faults = &office.store.faults;

        let before_listing = faults.items_read();
        let home = office.open(HOME)?.0.number;
        let mut is_linked = office.services.readers().link_test(home)?;
        for (name, expected) in [("shared", true), ("unshared", false), ("linked", true)] {
            let file = office.node(&format!("home/d/{name}"))?;
            assert_eq!(is_linked(&file)?, expected, "{name}");
        }

        let before_link = faults.items_read();
        let link = office.create_link("home/d/inbox", ShareKind::Read)?;
        office.services.shares().describe(&ann(), link)?;
        Ok([
            before_link - before_listing,
            faults.items_read() - before_link,
        ])
    };
    assert_eq!(items_read(100)?, items_read(300)?);
    Ok(())
}

#[test]
fn a_link_stays_with_the_hard_link_that_was_shared() -> Result<()> {
    #[rustfmt::skip]
    let rows = [
        ("note-time", Some("d/cv")),
        ("mv home/e/secret home/e/other", Some("d/cv")),
        ("mv home/d/cv home/d/new", Some("d/new")),
        ("rm home/e/secret; mv home/d/cv home/d/new", Some("d/new")),
        ("save home/e/secret", Some("d/cv")),
        ("save home/d/cv; rm home/e/secret", Some("d/cv")),
        ("save-with-backup home/d/cv; rm home/d/cv~", Some("d/cv")),
        ("rm home/e/secret; ln home/d/cv home/d/cv~; rm home/d/cv; put home/d/cv", Some("d/cv")),
        ("rm home/d/cv", None),
        ("rm home/d/cv; ln home/e/secret home/e/other", None),
        ("rm home/d/cv; mv home/e/secret home/e/other", None),
        ("rm home/d/cv; save home/e/secret", None),
        ("rm home/d/cv; share home/e/secret", None),
        ("note-time; rm home/d/cv; restore home/d/cv", Some("d/cv")),
        ("rm home/d/cv; put home/d/cv", Some("d/cv")),
        ("note-time; rm home/e/secret; rm home/d/cv; restore home/e/secret", None),
        ("note-time; rm home/d/cv; rm home/e/secret; restore home/e/secret", None),
        ("swap-links home/d/cv home/e/other", None),
        ("rm home/e/secret; swap-links home/d/cv home/e/other", None),
        ("move home/e/secret work/e/secret", Some("d/cv")),
        ("mv home/d/cv home/d/new; move home/e/secret work/e/secret", Some("d/new")),
        ("mv home/d/cv home/d/new; move home/e work/e/e", Some("d/new")),
        ("mv home/e/secret home/d/secret; move home/d work/e/d", Some("e/d/cv")),
        ("move home/d work/e/d", None),
        ("rm home/d; move home/e work/e/e", None),
        ("move home/e work/e/e", Some("d/cv")),
        ("rm home/d", None),
        ("rm home/d; share home/e/secret", None),
    ];
    for setup in [
        "put home/d/cv; ln home/d/cv home/e/secret; share home/d/cv",
        "put home/d/cv; share home/d/cv; ln home/d/cv home/e/secret",
    ] {
        for (script, path) in rows {
            let mut office = Office::new()?;
            office.run(setup)?;
            let link = office.link.clone().expect("there is a link");
            let url = office.services.shares().describe(&ann(), link)?.link;
            let url = url.expect("the creator sees the URL");
            office.run(script)?;

            let shares = office.services.shares();
            let link = shares.find_by_secret(url.rsplit('/').next().unwrap_or_default())?;
            let name = existing(shares.open(&link))?.map(|target| target.name.to_string());
            let expected = path.and_then(|path| path.rsplit('/').next());
            assert_eq!(name.as_deref(), expected, "{setup}; {script}");
            let listed = shares.describe(&ann(), link)?;
            assert_eq!(listed.path.as_deref(), path, "{setup}; {script}");
            if ["rm home/d/cv", "rm home/d"].contains(&script) {
                assert_eq!(listed.former_path.as_deref(), Some("d/cv"), "{script}");
            }
        }
    }
    Ok(())
}

#[test]
fn only_one_hard_link_of_a_file_is_shared_at_a_time() -> Result<()> {
    let mut office = Office::new()?;
    office.run("put home/d/cv; ln home/d/cv home/e/secret; share home/d/cv; share home/d/cv")?;
    let refusal = office.create_link("home/e/secret", ShareKind::Read);
    let message = refusal.expect_err("the link is refused").to_string();
    assert!(message.contains("hard link to /d/cv"), "{message}");
    Ok(())
}
