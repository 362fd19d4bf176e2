//! Live properties: their names, their XML values, and which of them a client may set.
//!
//! Sources: RFC 4918 § 15, RFC 4331 (quota), RFC 3744 § 5.4 (privileges), [MS-WDV] § 2.2.10 (Win32
//! times), Apache mod_dav (executable), Nextcloud's "Basic APIs" of WebDAV (permissions).

use crate::Service;
use crate::date;
use crate::methods::checksum::{self, OWNCLOUD_NAMESPACE};
use crate::methods::display_name;
use crate::xml_names::PropName;
use crate::xml_writer::{Canonical, XmlWriter};
use larder_core::{Name, Node, Result};
use larder_drive::{AvailabilityEstimator, Drive, LocalState, Usage};
use larder_http::media_type;
use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};
use std::sync::LazyLock;

/// The WebDAV namespace.
pub(crate) const DAV: &str = "DAV:";
/// The namespace of Explorer's properties.
pub(crate) const MICROSOFT: &str = "urn:schemas-microsoft-com:";
/// The namespace of `executable`.
pub(crate) const APACHE: &str = "http://apache.org/dav/props/";

/// The namespace of Nextcloud's properties for locks, deleted files and versions.
pub(crate) const NEXTCLOUD: &str = "http://nextcloud.org/ns";

/// The namespace of Larder's own properties.
pub(crate) const LARDER: &str = "urn:larder:dav";

/// The execute permission bits of owner, group and others.
pub(crate) const EXECUTE: u16 = 0o111;

macro_rules! live {
    ($($variant:ident $ns:ident $prefix:literal $local:literal;)*) => {
        /// A property that the server computes.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum LiveProp { $($variant,)* }

        impl LiveProp {
            /// All live properties.
            pub(crate) const ALL: &[LiveProp] = &[$(LiveProp::$variant,)*];

            /// Returns the live property called `name`, if there is one.
            pub(crate) fn find(name: &PropName) -> Option<LiveProp> {
                match (name.ns(), name.local()) {
                    $(($ns, $local) => Some(LiveProp::$variant),)*
                    _ => None,
                }
            }

            /// Returns the element's name, with a prefix that every multistatus declares.
            pub(crate) fn tag(self) -> &'static str {
                match self { $(LiveProp::$variant => concat!($prefix, ":", $local),)* }
            }
        }
    };
}

live! {
    CreationDate DAV "D" "creationdate";
    DisplayName DAV "D" "displayname";
    ContentLength DAV "D" "getcontentlength";
    ContentType DAV "D" "getcontenttype";
    Etag DAV "D" "getetag";
    LastModified DAV "D" "getlastmodified";
    ResourceType DAV "D" "resourcetype";
    SupportedLock DAV "D" "supportedlock";
    LockDiscovery DAV "D" "lockdiscovery";
    QuotaAvailable DAV "D" "quota-available-bytes";
    QuotaUsed DAV "D" "quota-used-bytes";
    IsCollection DAV "D" "iscollection";
    WinCreation MICROSOFT "Z" "Win32CreationTime";
    WinModified MICROSOFT "Z" "Win32LastModifiedTime";
    WinAccess MICROSOFT "Z" "Win32LastAccessTime";
    WinAttributes MICROSOFT "Z" "Win32FileAttributes";
    Executable APACHE "A" "executable";
    Checksums OWNCLOUD_NAMESPACE "O" "checksums";
    Permissions OWNCLOUD_NAMESPACE "O" "permissions";
    InstanceId OWNCLOUD_NAMESPACE "O" "id";
    FileId OWNCLOUD_NAMESPACE "O" "fileid";
    Size OWNCLOUD_NAMESPACE "O" "size";
    OwnerId OWNCLOUD_NAMESPACE "O" "owner-id";
    ShareTypes OWNCLOUD_NAMESPACE "O" "share-types";
    DataFingerprint OWNCLOUD_NAMESPACE "O" "data-fingerprint";
    Favorite OWNCLOUD_NAMESPACE "O" "favorite";
    Privileges DAV "D" "current-user-privilege-set";
    HasPreview NEXTCLOUD "N" "has-preview";
    Lock NEXTCLOUD "N" "lock";
    LockOwner NEXTCLOUD "N" "lock-owner";
    LockOwnerName NEXTCLOUD "N" "lock-owner-displayname";
    LockOwnerType NEXTCLOUD "N" "lock-owner-type";
    LockTime NEXTCLOUD "N" "lock-time";
    LockTimeout NEXTCLOUD "N" "lock-timeout";
    LockToken NEXTCLOUD "N" "lock-token";
    DeletedName NEXTCLOUD "N" "trashbin-filename";
    DeletedPlace NEXTCLOUD "N" "trashbin-original-location";
    DeletedTitle NEXTCLOUD "N" "trashbin-title";
    DeletedAt NEXTCLOUD "N" "trashbin-deletion-time";
    VersionLabel NEXTCLOUD "N" "version-label";
    Residency LARDER "L" "residency";
    HeldBy LARDER "L" "held-by";
}

/// The live properties that allprop returns. Sources: RFC 4918 § 9.1.5 and § 15.
pub(crate) const ALLPROP: &[LiveProp] = &[
    LiveProp::CreationDate,
    LiveProp::DisplayName,
    LiveProp::ContentLength,
    LiveProp::ContentType,
    LiveProp::Etag,
    LiveProp::LastModified,
    LiveProp::ResourceType,
    LiveProp::SupportedLock,
    LiveProp::LockDiscovery,
];

/// Further properties that allprop returns to Explorer, which never requests properties by name.
pub(crate) const ALLPROP_WINDOWS: &[LiveProp] = &[
    LiveProp::WinCreation,
    LiveProp::WinModified,
    LiveProp::WinAccess,
    LiveProp::WinAttributes,
];

/// Additional properties that allprop returns for a single folder. RFC 4331 § 3 advises against
/// this, but it is the only way in which some clients request the quota.
pub(crate) const ALLPROP_QUOTA: &[LiveProp] = &[LiveProp::QuotaAvailable, LiveProp::QuotaUsed];

/// The privileges of read-only users and of users who may write. Source: RFC 3744 § 3.
const READ: &[&str] = &["D:read"];
const READ_AND_WRITE: &[&str] = &[
    "D:read",
    "D:write",
    "D:write-properties",
    "D:write-content",
    "D:bind",
    "D:unbind",
    "D:unlock",
];

/// The supportedlock value: exclusive and shared write locks.
static SUPPORTED_LOCK: LazyLock<Canonical> = LazyLock::new(|| {
    let mut out = XmlWriter::default();
    for scope in ["D:exclusive", "D:shared"] {
        out.open("D:lockentry");
        out.open("D:lockscope");
        out.empty(scope);
        out.close();
        out.open("D:locktype");
        out.empty("D:write");
        out.close();
        out.close();
    }
    out.into_canonical()
});

/// Returns the name under which Win32FileAttributes is stored as a dead property; nodes have no
/// field for it.
pub(crate) fn win32_attributes_name() -> PropName {
    PropName::new(MICROSOFT, "Win32FileAttributes").expect("`Win32FileAttributes` is a valid name")
}

/// The data that all property values of one response share.
pub(crate) struct PropContext<'a> {
    pub service: &'a Service,
    pub usage: Option<Usage>,
    /// True if the user may change the resources.
    pub may_write: bool,
}

/// The value of a live property that exists on a node.
pub(crate) struct PropValue<'a> {
    live: LiveProp,
    node: &'a Node,
    /// The last segment of the node's URL.
    name: Option<&'a Name>,
    drive: &'a Drive,
    /// The entity tag of a file.
    tag: Option<String>,
    usage: Usage,
    may_write: bool,
    /// The value stored in an extended attribute, if any.
    stored: Option<String>,
}

impl LiveProp {
    /// Returns true for properties that only Nextcloud clients see. Their values come from
    /// [`crate::methods::nextcloud`].
    fn is_nextcloud_only(self) -> bool {
        let from_owncloud = [
            LiveProp::InstanceId,
            LiveProp::FileId,
            LiveProp::Size,
            LiveProp::OwnerId,
            LiveProp::ShareTypes,
            LiveProp::DataFingerprint,
        ];
        let is_in_nextcloud_namespace = self.tag().starts_with("N:");
        from_owncloud.contains(&self) || is_in_nextcloud_namespace
    }

    /// Returns true for the quota properties, which need a system call to query the free disk
    /// space.
    pub(crate) fn is_quota(self) -> bool {
        ALLPROP_QUOTA.contains(&self)
    }
}

impl<'a> PropContext<'a> {
    /// Returns the property `live` of `node`, or `None` if the node does not have it. `name` is the
    /// last segment of the node's URL. The value of `lockdiscovery` is written by
    /// [`crate::methods::lock_xml`], and the values of `residency` and `held-by` by
    /// [`ResidencyWriter`].
    pub(crate) fn get(
        &self,
        live: LiveProp,
        node: &'a Node,
        name: Option<&'a Name>,
    ) -> Option<PropValue<'a>> {
        let drive = &*self.service.drive;
        let applies_to_node = match live {
            LiveProp::QuotaUsed | LiveProp::QuotaAvailable => {
                self.usage.is_some() && node.is_folder()
            }
            LiveProp::ContentLength
            | LiveProp::ContentType
            | LiveProp::Etag
            | LiveProp::Executable
            | LiveProp::Residency
            | LiveProp::HeldBy => node.is_file(),
            _ => !live.is_nextcloud_only(),
        };
        if !applies_to_node {
            return None;
        }

        let stored = match live {
            // A node without stored checksums does not have the property.
            LiveProp::Checksums => Some(checksum::stored(drive, node)?),
            LiveProp::DisplayName => display_name::stored(drive, node, name),
            _ => None,
        };

        let usage = self.usage.unwrap_or_default();
        let tag = if live == LiveProp::Etag {
            self.service.etag(node)
        } else {
            None
        };
        Some(PropValue {
            live,
            node,
            name,
            drive,
            tag,
            usage,
            may_write: self.may_write,
            stored,
        })
    }
}

impl PropValue<'_> {
    /// Writes the property as an element.
    pub(crate) fn write(&self, out: &mut XmlWriter) {
        out.open(self.live.tag());
        self.write_content(out);
        out.close();
    }

    fn write_content(&self, out: &mut XmlWriter) {
        let node = self.node;
        match self.live {
            LiveProp::CreationDate => out.text_from(|out| date::write_rfc3339(out, node.btime)),
            LiveProp::LastModified | LiveProp::WinModified => {
                out.text_from(|out| date::write_http(out, node.mtime))
            }
            LiveProp::WinCreation => out.text_from(|out| date::write_http(out, node.btime)),
            LiveProp::WinAccess => out.text_from(|out| date::write_http(out, node.atime)),
            LiveProp::WinAttributes => out.text(&win32_attributes(self.drive, node)),
            LiveProp::DisplayName => match &self.stored {
                Some(text) => out.text(text),
                None => out.bytes(self.name.map_or(&[], Name::as_bytes)),
            },
            LiveProp::ResourceType if node.is_folder() => out.empty("D:collection"),
            LiveProp::ResourceType => {}
            // `ResponseWriter` writes these properties without a `PropValue`.
            LiveProp::LockDiscovery
            | LiveProp::Residency
            | LiveProp::HeldBy
            | LiveProp::Favorite
            | LiveProp::HasPreview
            | LiveProp::InstanceId
            | LiveProp::FileId
            | LiveProp::Size
            | LiveProp::OwnerId
            | LiveProp::ShareTypes
            | LiveProp::DataFingerprint
            | LiveProp::Lock
            | LiveProp::LockOwner
            | LiveProp::LockOwnerName
            | LiveProp::LockOwnerType
            | LiveProp::LockTime
            | LiveProp::LockTimeout
            | LiveProp::LockToken
            | LiveProp::VersionLabel
            | LiveProp::DeletedName
            | LiveProp::DeletedPlace
            | LiveProp::DeletedTitle
            | LiveProp::DeletedAt => {}
            LiveProp::IsCollection => out.text(if node.is_folder() { "1" } else { "0" }),
            LiveProp::SupportedLock if self.may_write => out.canonical(&SUPPORTED_LOCK),
            LiveProp::SupportedLock => {}
            LiveProp::QuotaUsed => out.text_from(|out| write_number(out, self.usage.used_bytes)),
            LiveProp::QuotaAvailable => {
                out.text_from(|out| write_number(out, self.usage.available_bytes))
            }
            LiveProp::ContentLength => out.text_from(|out| write_number(out, node.size_bytes())),
            LiveProp::ContentType => {
                let name = self.name.map_or(Default::default(), Name::to_string_lossy);
                out.text(media_type(&name));
            }
            LiveProp::Etag => out.text(self.tag.as_deref().unwrap_or_default()),
            LiveProp::Checksums => {
                out.element("O:checksum", self.stored.as_deref().unwrap_or_default())
            }
            LiveProp::Permissions => out.text(permissions(node, self.may_write)),
            LiveProp::Privileges => {
                for privilege in if self.may_write { READ_AND_WRITE } else { READ } {
                    out.open("D:privilege");
                    out.empty(privilege);
                    out.close();
                }
            }
            LiveProp::Executable => out.text(if node.mode & EXECUTE == 0 { "F" } else { "T" }),
        }
    }
}

/// Reports where file contents are stored. Caches device names, because a listing repeats them.
#[derive(Default)]
pub(crate) struct ResidencyWriter {
    estimator: AvailabilityEstimator,
    device_names: HashMap<String, String>,
}

impl ResidencyWriter {
    /// Writes how much of a file is on the server or, for [`LiveProp::HeldBy`], which devices host
    /// it.
    pub(crate) fn write(
        &mut self,
        live: LiveProp,
        drive: &Drive,
        file: &Node,
        out: &mut XmlWriter,
    ) -> Result<()> {
        let mut hosted = drive.hosted().record(file)?;
        // Content that is hosted "in place" is on the server's own disk, not on a device.
        if drive.hosted().is_in_place() {
            hosted = None;
        }

        if live == LiveProp::Residency {
            let state = match file.manifest_root() {
                Some(root) if hosted.is_some() => self.estimator.estimate(drive.chunks(), root)?,
                _ => LocalState::Available,
            };
            out.element(live.tag(), state.label());
            return Ok(());
        }

        let hosts = hosted.map(|hosted| hosted.hosts).unwrap_or_default();
        let devices: BTreeSet<String> = hosts.into_iter().map(|host| host.device).collect();
        out.open(live.tag());
        for device in devices {
            let name = match self.device_names.entry(device) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(slot) => {
                    let name = drive.hosted().device_name(slot.key())?;
                    slot.insert(name)
                }
            };
            out.element("L:device", name);
        }
        out.close();
        Ok(())
    }
}

/// Returns the letters of the user's permissions: read (G), delete (D), rename (N), move (V), write
/// (W), and create files (C) and folders (K).
pub(crate) fn permissions(node: &Node, may_write: bool) -> &'static str {
    // Only the root of a project is a folder without a name.
    let is_root = node.is_folder() && node.name.is_none();
    if !may_write {
        "G"
    } else if is_root {
        "GCK"
    } else if node.is_folder() {
        "GDNVCK"
    } else if node.is_write_protected() {
        "GDNV"
    } else {
        "GDNVW"
    }
}

/// Returns true if `text` is a valid Win32FileAttributes value: one to eight hexadecimal digits.
pub(crate) fn is_win32_attributes(text: &str) -> bool {
    !text.is_empty() && text.len() <= 8 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns the stored attributes, or else FILE_ATTRIBUTE_DIRECTORY for a folder and
/// FILE_ATTRIBUTE_ARCHIVE for a file. Source: [MS-FSCC] § 2.6.
fn win32_attributes(drive: &Drive, node: &Node) -> String {
    let key = crate::dead_properties::key(&win32_attributes_name());
    if let Ok(stored) = drive.catalog().xattr(node.id, &key)
        && let Ok(text) = String::from_utf8(stored)
        && is_win32_attributes(&text)
    {
        text
    } else if node.is_folder() {
        "00000010".to_owned()
    } else {
        "00000020".to_owned()
    }
}

fn write_number(out: &mut Vec<u8>, value: u64) {
    let mut digits = [0; 20];
    let mut at = digits.len();
    let mut rest = value;
    loop {
        at -= 1;
        digits[at] = b'0' + (rest % 10) as u8;
        rest /= 10;
        if rest == 0 {
            break;
        }
    }
    out.extend_from_slice(&digits[at..]);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_written_in_decimal() {
        for value in [0, 7, 10, 1_234_567, u64::MAX] {
            let mut out = Vec::new();
            write_number(&mut out, value);
            assert_eq!(out, value.to_string().as_bytes());
        }
    }

    #[test]
    fn live_properties_are_found_by_their_names() {
        for live in LiveProp::ALL {
            let (prefix, local) = live.tag().split_once(':').expect("the tag has a prefix");
            let ns = match prefix {
                "D" => DAV,
                "Z" => MICROSOFT,
                "O" => OWNCLOUD_NAMESPACE,
                "N" => NEXTCLOUD,
                "L" => LARDER,
                _ => APACHE,
            };
            assert_eq!(
                PropName::new(ns, local).and_then(|name| LiveProp::find(&name)),
                Some(*live)
            );
        }
    }
}
