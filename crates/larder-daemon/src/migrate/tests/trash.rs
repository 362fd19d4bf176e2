//! Tests the conversion of trash folders.

use super::{open, paths, problem, released_drive, scratch};
use crate::drive::open_drive::OpenDrive;
use larder_core::{DrivePath, Location, Name, NodeId, Result, Timestamp};
use larder_drive::desktop_trash::Trash;
use larder_drive::{Actor, Drive, Frontend, WriteTarget};
use larder_store::catalog::{RawTable, Replace, Unlink, XattrMode, records};
use larder_store::{Durability, Op};
use std::collections::BTreeMap;
use tempfile::TempDir;

/// The trash of the user 1000 on the server's machine, and on a laptop.
const OWN: &str = ".Trash-0000000000071000";
const LAPTOP: &str = ".Trash-4210804791731000";

/// A drive that is used as 6d78432d used it, until its services are opened.
struct OldDrive {
    opened: OpenDrive,
    _data: TempDir,
}

impl OldDrive {
    /// Creates both trashes, and the files and folders at `paths`.
    fn with(paths: &[&str]) -> Result<Self> {
        let data = scratch();
        let old = Self {
            opened: open(data.path())?,
            _data: data,
        };
        old.commit(vec![Op::SetRecord {
            table: RawTable::Settings,
            key: b"trash-number".to_vec(),
            value: Some(7_u64.to_be_bytes().to_vec()),
        }])?;
        old.create_trash(OWN)?;
        old.create_trash(LAPTOP)?;
        paths.iter().try_for_each(|path| old.create(path))?;
        Ok(old)
    }

    fn drive(&self) -> &Drive {
        &self.opened.drive
    }

    fn commit(&self, ops: Vec<Op>) -> Result<()> {
        self.drive()
            .commit(&user("ann"), Vec::new(), ops, Durability::Process)
            .map(drop)
    }

    fn id(&self, path: &str) -> Result<NodeId> {
        Ok(self.drive().resolve(&DrivePath::from_text(path)?)?.id)
    }

    fn location(&self, path: &str) -> Result<Location> {
        let (folder, name) = path.rsplit_once('/').unwrap_or(("", path));
        Ok((self.id(folder)?, Name::new(name)?))
    }

    fn create_trash(&self, trash: &str) -> Result<()> {
        ["/", "/files/", "/info/"]
            .iter()
            .try_for_each(|folder| self.create(&format!("{trash}{folder}")))
    }

    /// Creates a file, or a folder if `path` ends with a slash.
    fn create(&self, path: &str) -> Result<()> {
        let (parent, name) = self.location(path.trim_end_matches('/'))?;
        if path.ends_with('/') {
            self.drive()
                .make_folder(&user("ann"), parent, name, 0o755)?;
            return Ok(());
        }

        let target = WriteTarget {
            parent,
            name,
            expect: Vec::new(),
            mtime: None,
            mode: 0o644,
        };
        let mut upload = self.opened.drive.upload();
        upload.write(path.as_bytes())?;
        upload.finish(&user("ann"), target).map(drop)
    }

    /// Lets Ben move `path` to `trash`, and returns the time.
    fn trash(&self, path: &str, trash: &str) -> Result<Timestamp> {
        self.trash_as("ben", path, trash)
    }

    fn trash_as(&self, author: &str, path: &str, trash: &str) -> Result<Timestamp> {
        let (node, from) = (self.id(path)?, self.location(path)?);
        let origin = serde_json::json!({ "path": path, "folder": from.0, "seen": null });
        self.commit(vec![Op::SetXattr {
            node,
            name: b"larder.trashed".to_vec(),
            value: Some(origin.to_string().into_bytes()),
            mode: XattrMode::Any,
        }])?;
        self.create(&format!("{trash}/info/{}.trashinfo", from.1))?;

        let to = (self.id(&format!("{trash}/files"))?, from.1.clone());
        self.drive().rename(&user(author), from, to)?;
        Ok(self.drive().catalog().node(node)?.ctime)
    }

    fn upgrade(&self) -> Result<()> {
        // That release recorded no saves.
        for record in records(self.drive().catalog(), RawTable::Saves) {
            self.commit(vec![Op::SetRecord {
                table: RawTable::Saves,
                key: record?.0,
                value: None,
            }])?;
        }
        self.opened.services().map(drop)
    }

    /// Returns the deleted files, each with its time and its author.
    fn deleted(&self) -> Result<BTreeMap<String, (Timestamp, String)>> {
        let mut deleted = BTreeMap::new();
        for entry in self.drive().history().all_deleted(None, 100)?.entries {
            let deletion = entry.deletion;
            let path = self.drive().path_of(deletion.parent)?.join(deletion.name);
            let author = self.drive().catalog().author_at(deletion.at)?.user;
            deleted.insert(path.to_string(), (deletion.at, author.unwrap_or_default()));
        }
        Ok(deleted)
    }
}

fn user(name: &str) -> Actor {
    Actor::new(Frontend::Api, 1000, 1000, name)
}

#[test]
fn entries_become_deleted_files_with_their_time_and_author() -> Result<()> {
    let old = OldDrive::with(&["docs/", "docs/album/", "docs/album/a", "taken", "emptied"])?;
    let (photo, taken) = (old.id("docs/album/a")?, old.id("taken")?);
    let album_at = old.trash("docs/album", LAPTOP)?;
    let taken_at = old.trash("taken", LAPTOP)?;
    old.trash("emptied", LAPTOP)?;
    let (parent, name) = old.location(&format!("{LAPTOP}/files/emptied"))?;
    let mode = Unlink::File;
    old.commit(vec![Op::Unlink { parent, name, mode }])?;
    let emptied_at = old.drive().catalog().deleted(parent, None)?[0].at;
    old.create("taken")?;
    old.create("docs/later")?;
    let docs_mtime =
        || -> Result<Timestamp> { Ok(old.drive().catalog().node(old.id("docs")?)?.mtime) };
    let mtime = docs_mtime()?;

    old.upgrade()?;

    assert_eq!(paths(old.drive())?, ["docs", "docs/later", "taken"]);
    assert_eq!(docs_mtime()?, mtime);
    let expected = BTreeMap::from([
        ("/docs/album".to_owned(), (album_at, "ben".to_owned())),
        ("/emptied".to_owned(), (emptied_at, "ann".to_owned())),
        (
            format!("/taken (trashed {taken})"),
            (taken_at, "ben".to_owned()),
        ),
    ]);
    assert_eq!(old.deleted()?, expected);
    assert!(Trash::of(old.drive()).is_empty() && problem(&old.opened).is_none());

    old.opened.collect_garbage(false, &|_| {})?;
    let history = old.drive().history();
    let deleted = history.all_deleted(None, 100)?.entries.into_iter();
    history.undelete_many(&user("ann"), deleted.map(|it| it.deletion).collect())?;
    assert_eq!(old.id("docs/album/a")?, photo);
    assert_eq!(old.id(&format!("taken (trashed {taken})"))?, taken);
    old.id("emptied").map(drop)
}

#[test]
fn the_server_s_own_entries_stay_in_its_desktop_s_trash() -> Result<()> {
    let tree = ["album/", "album/a", "album/sub/", "album/sub/b"];
    let old = OldDrive::with(&tree)?;
    let photo = old.id("album/sub/b")?;
    let at = old.trash("album", OWN)?;

    old.upgrade()?;

    assert_eq!(old.deleted()?.into_keys().collect::<Vec<_>>(), ["/album"]);
    let trash = Trash::of(old.drive());
    trash.prune()?;
    let [entry] = &trash.entries(1000)?[..] else {
        panic!("the trash has one entry");
    };
    assert_eq!(entry.id.trashed_at, at);

    let (mount, to) = (old.opened.drive.mount(), old.location("album")?);
    mount.restore_trashed(&user("ann"), entry, to, false, &mut Vec::new())?;
    assert_eq!(paths(old.drive())?, tree.map(|it| it.trim_end_matches('/')));
    assert_eq!(old.id("album/sub/b")?, photo);
    Ok(())
}

#[test]
fn a_later_save_does_not_turn_into_a_deleted_file() -> Result<()> {
    let old = OldDrive::with(&["letter", "other"])?;
    old.trash("other", LAPTOP)?;
    old.create("new")?;
    old.commit(vec![Op::Rename {
        from: old.location("new")?,
        to: old.location("letter")?,
        replace: Replace::Posix,
    }])?;

    old.upgrade()?;

    assert_eq!(old.deleted()?.into_keys().collect::<Vec<_>>(), ["/other"]);
    Ok(())
}

#[test]
fn a_trashed_file_is_listed_although_its_author_has_reused_the_name_at_once() -> Result<()> {
    let old = OldDrive::with(&["report"])?;
    let report = old.id("report")?;
    old.trash_as("ann", "report", LAPTOP)?;
    old.create("report")?;

    old.upgrade()?;

    let deleted: Vec<_> = old.deleted()?.into_keys().collect();
    assert_eq!(deleted, [format!("/report (trashed {report})")]);
    Ok(())
}

#[test]
fn a_file_that_an_editor_moved_aside_without_a_record_is_still_listed() -> Result<()> {
    let data = released_drive("42fa8bcf");
    let opened = open(data.path())?;
    opened.services()?;

    let deleted = opened.drive.history().all_deleted(None, 100)?.entries;

    let names: Vec<_> = deleted
        .iter()
        .map(|it| it.deletion.name.to_string())
        .collect();
    assert_eq!(names, ["Gone", "save_with_backup.txt~"]);
    Ok(())
}

#[test]
fn an_entry_without_an_origin_is_kept_and_listed() -> Result<()> {
    let kept = [".Trash-1000", ".Trash-1000/files", ".Trash-1000/files/a"];
    let old = OldDrive::with(&[".Trash-1000/", ".Trash-1000/files/", kept[2]])?;

    old.upgrade()?;

    assert_eq!(paths(old.drive())?, kept);
    let detail = problem(&old.opened).and_then(|problem| problem.detail);
    assert_eq!(detail.as_deref(), Some("the files in home/.Trash-1000"));
    Ok(())
}

#[test]
fn entries_that_a_device_sends_after_the_upgrade_are_converted_too() -> Result<()> {
    let old = OldDrive::with(&["a"])?;
    old.upgrade()?;
    old.create_trash(LAPTOP)?;
    let at = old.trash("a", LAPTOP)?;
    // The copy of a disk has just begun.
    old.create(".Trash-1000/")?;

    old.opened.continue_migrations();

    assert_eq!(paths(old.drive())?, [".Trash-1000"]);
    let deleted = old.deleted()?;
    assert_eq!(deleted.keys().collect::<Vec<_>>(), ["/a"]);
    // Any editor can make up such an entry, so its deletion must not be dated back.
    let (deleted_at, author) = &deleted["/a"];
    assert!(*deleted_at > at);
    assert_eq!(author, "ben");
    Ok(())
}
