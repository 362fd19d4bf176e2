//! The trash folders of desktops.
//!
//! Moving something to a trash is an ordinary rename, so a file manager can undo it, also offline.
//! Before the rename, the frontend stores the node's [`Origin`]. The history then treats the entry
//! as a deleted file, and [`hide_in`] hides it from share links.
//!
//! See the FreeDesktop.org Trash specification, and `docs/decisions/0706-desktop-trash.md`.

use crate::names::{is_trash_name, is_uid};
use crate::{Actor, Drive, Placements};
use larder_core::{DrivePath, Location, Name, Node, NodeId, Result, existing, percent};
use larder_device_proto::{RulesRecord, encode_cursor, parse_cursor};
use larder_store::catalog::{Cursor, XattrMode};
use larder_store::{Catalog, Durability, Op};
use serde::{Deserialize, Serialize};
use std::sync::{Arc, LazyLock};

pub use crate::names::trash_layout::{ENTRY_FOLDERS, ORIGIN_XATTR, is_entry_folder};

/// The suffix of the file in which a desktop records where a trashed file came from.
pub const INFO_SUFFIX: &[u8] = b".trashinfo";
/// The number of digits with which a device's number starts the name of its trash. No uid has as
/// many.
const DEVICE_DIGITS: usize = 12;

/// Where an entry of a trash came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The path of the entry before it was trashed.
    pub path: DrivePath,
    /// The folder that held the entry. Another folder may have its path by now.
    pub folder: NodeId,
    /// The position in the server's change feed up to which the deleter knew the entry. `None` if
    /// the entry was trashed on the server itself.
    pub seen: Option<Cursor>,
}

/// The stored form of an [`Origin`].
#[derive(Serialize, Deserialize)]
struct OriginRecord {
    path: String,
    folder: NodeId,
    seen: Option<String>,
}

impl Origin {
    /// Returns the origin of a trashed node, or `None` if the node has no valid record.
    ///
    /// # Errors
    /// Catalog errors.
    pub fn read(catalog: &dyn Catalog, node: NodeId) -> Result<Option<Self>> {
        let value = existing(catalog.xattr(node, ORIGIN_XATTR))?;
        Ok(value.and_then(|value| Self::decode(&value)))
    }

    fn decode(value: &[u8]) -> Option<Self> {
        let record: OriginRecord = serde_json::from_slice(value).ok()?;
        let path = DrivePath::from_text(&record.path).ok()?;
        if path.is_root() || is_in_root_trash(&path) {
            return None;
        }

        let seen = record.seen.and_then(|text| parse_cursor(&text).ok());
        Some(Self {
            path,
            folder: record.folder,
            seen,
        })
    }

    fn encode(&self) -> Vec<u8> {
        let record = OriginRecord {
            path: self.path.to_text(),
            folder: self.folder,
            seen: self.seen.as_ref().map(encode_cursor),
        };
        serde_json::to_vec(&record).expect("plain values always serialize")
    }

    /// Returns the contents of the `.trashinfo` file for `entry`, in a mount that shows the entry's
    /// project as the folder `project`.
    pub fn trash_info(&self, project: &Name, entry: &Node) -> Vec<u8> {
        let mut text = b"[Trash Info]\nPath=".to_vec();
        percent::encode(project.as_bytes(), &mut text);
        for name in self.path.names() {
            text.push(b'/');
            percent::encode(name.as_bytes(), &mut text);
        }

        let time = jiff::Timestamp::from_second(entry.ctime.secs()).unwrap_or_default();
        let local_time = time
            .to_zoned_datetime(jiff::tz::TimeZone::system())
            .datetime();
        text.extend(format!("\nDeletionDate={local_time}\n").as_bytes());
        text
    }
}

/// Returns a view of `drive` without any trash folder, for a single request.
pub fn hide_in(drive: &Drive) -> Arc<Drive> {
    static RULES: LazyLock<Arc<Placements>> = LazyLock::new(|| {
        // The brackets make these patterns wildcards, which match at any depth.
        let text = "exclude .Tras[h]\nexclude .Trashe[s]\nexclude .Trash-[0-9]*\n".to_owned();
        Arc::new(Placements::fixed(RulesRecord {
            text,
            ..RulesRecord::default()
        }))
    });
    drive.filtered_for_request(RULES.clone())
}

/// Returns the name of the trash that the local user `uid` of a device has in each project. Most
/// users have uid 1000, so the name starts with a random number that identifies the device.
pub(crate) fn device_trash_name(device: u64, uid: u32) -> Result<Name> {
    let device = device % 10_u64.pow(DEVICE_DIGITS as u32);
    Name::new(format!(".Trash-{device:0DEVICE_DIGITS$}{uid}"))
}

/// Returns true for the name of a device's trash in a project's root. Mounts hide these folders.
pub fn is_device_trash(name: &Name) -> bool {
    let number = name.as_bytes().strip_prefix(b".Trash-");
    number.is_some_and(|number| number.len() > DEVICE_DIGITS && is_uid(number))
}

/// Stores the [`Origin`] of the node at `from`, if a move to the folder `to` puts the node into a
/// trash. Call this before every move. Never waits for the server, unless the move would.
///
/// # Errors
/// `NotFound`; `Locked`; catalog errors.
pub fn record_origin(drive: &Drive, actor: &Actor, from: &Location, to: NodeId) -> Result<()> {
    let catalog = drive.catalog();
    let (parent, name) = from;
    if *parent == to || !is_entry_folder(catalog, to)? {
        return Ok(());
    }
    let path = drive.path_of(*parent)?.join(name.clone());
    if is_in_root_trash(&path) {
        return Ok(());
    }

    let seen = match catalog.outbox() {
        Some(outbox) => Some(outbox.server_cursor()?),
        None => None,
    };
    let folder = *parent;
    let op = Op::SetXattr {
        node: catalog.lookup(*parent, name)?.id,
        name: ORIGIN_XATTR.to_vec(),
        value: Some(Origin { path, folder, seen }.encode()),
        mode: XattrMode::Any,
    };
    drive.commit(actor, Vec::new(), vec![op], Durability::Process)?;
    Ok(())
}

/// Returns true if `path` leads to or through a trash.
pub(crate) fn is_in_trash(path: &DrivePath) -> bool {
    let mut names = path.names().iter();
    names.any(|name| is_trash_name(name.as_bytes()))
}

/// Like [`is_in_trash`], but only for a trash in the project's root. A trash that has been copied
/// or recovered into another folder holds live files.
pub(crate) fn is_in_root_trash(path: &DrivePath) -> bool {
    let top = path.names().first();
    top.is_some_and(|name| is_trash_name(name.as_bytes()))
}

/// Returns where a Linux desktop keeps its record of the file `trashed`, if the trash has such
/// records.
pub(crate) fn info_location(catalog: &dyn Catalog, trashed: &Location) -> Result<Option<Location>> {
    let trash = catalog.node(trashed.0)?.parent;
    let folder = existing(catalog.lookup(trash, &Name::new("info")?))?;
    let name = Name::new([trashed.1.as_bytes(), INFO_SUFFIX].concat());
    match (folder, name) {
        (Some(folder), Ok(name)) if folder.is_folder() => Ok(Some((folder.id, name))),
        _ => Ok(None),
    }
}
