//! Controls which frontends may introduce privileges into a drive. Privileges are rights that a
//! file grants to users who run or open it: set-id bits, file capabilities and device numbers.
//!
//! All of this policy lives here. [`Drive::commit`](crate::Drive::commit) filters every operation
//! through it, and the FUSE adapter uses the same rules for the decisions that the kernel
//! delegates.
//!
//! | operation | kernel mount, or device of an admin who owns the project | all others |
//! |---|---|---|
//! | new file or copy with set-id bits | kept | removed |
//! | new content | decided by the kernel at write(2) | set-id bits and capabilities removed |
//! | new owner or group | capabilities removed, and set-id bits unless a mode is also set | both removed |
//! | mode with set-id bits | kept | only bits that the file already has |
//! | mode that adds execute permission, or setting or removing an ACL | kept | both removed |
//! | `security.*`, `trusted.*` | kept | ignored, except for removing capabilities |
//! | hard link or move | kept, since content and owner are unchanged | kept |
//! | restoring a deleted file or folder, including out of a deleted folder | kept | both removed |
//! | device node | kept | gets device number 0:0, which opens nothing |
//!
//! Ignoring or removing a privilege is not an error. A device receives the resulting state from the
//! server and adopts it. See the kernel's `setattr_should_drop_suidgid` and `cap_inode_killpriv`,
//! and capabilities(7).

mod restored;

pub(crate) use restored::RestoredPrivileges;

use crate::acl::{self, Acl};
use crate::conflict::CONFLICT_XATTR;
use crate::reachability::is_in_tree;
use crate::{Actor, Frontend};
use larder_core::{Error, GENERATION_XATTR, Node, NodeContent, NodeId, NodeKind, Result, existing};
use larder_store::catalog::record_keys::{REMOVED_XATTR, REVIVED_XATTR};
use larder_store::catalog::{Attrs, XattrMode};
use larder_store::{Catalog, Op};
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::collections::HashMap;

/// The hidden attribute in which 6d78432d recorded where a trashed node came from.
pub(crate) const OLD_TRASH_XATTR: &[u8] = b"larder.trashed";
/// The extended attribute that holds an executable's capabilities. See capabilities(7).
pub const CAPABILITY: &[u8] = b"security.capability";
/// Prefixes of attributes that only a privileged process may set. Source: xattr(7).
const PRIVILEGED_PREFIXES: [&[u8]; 2] = [b"security.", b"trusted."];
/// Prefixes of the attributes that a device may send, in addition to ACLs and WebDAV dead
/// properties.
const ALLOWED_PREFIXES: [&[u8]; 3] = [b"user.", b"security.", b"trusted."];
/// The prefix of virtual attributes that the mount computes. They cannot be set.
const VIRTUAL_PREFIX: &[u8] = b"user.larder.";
/// The prefix of a WebDAV dead property, which is followed by `NAMESPACE}LOCAL`.
const DEAD_PROPERTY_PREFIX: &str = "dav.{";
/// The WebDAV properties that the server stores as text, and escapes when it sends them.
const TEXT_PROPERTIES: [&[u8]; 3] = [
    b"dav.{DAV:}displayname",
    b"dav.{http://owncloud.org/ns}checksums",
    b"dav.{urn:schemas-microsoft-com:}Win32FileAttributes",
];
/// A device number without a driver.
const NO_DEVICE: u32 = 0;

const SET_UID: u16 = 0o4000;
const SET_GID: u16 = 0o2000;
const GROUP_EXECUTE: u16 = 0o0010;
const EXECUTE: u16 = 0o0111;

/// Returns the set-id bits of a file's mode that have an effect when the file is run. A set-gid bit
/// without group execute permission only marks mandatory locking, so it is not included.
fn set_id_bits(mode: u16) -> u16 {
    let set_gid = if mode & GROUP_EXECUTE == 0 {
        0
    } else {
        mode & SET_GID
    };
    (mode & SET_UID) | set_gid
}

/// Returns the node's mode without the set-id bits that a change of owner or content clears in a
/// mount, or `None` if there is nothing to clear. Folders keep their bits. A set-gid bit without
/// group execute is kept if `is_member` reports that the caller belongs to the node's group.
/// Follows `setattr_should_drop_suidgid` in Linux 6.2.
pub fn mode_without_set_id(node: &Node, is_member: impl FnOnce() -> bool) -> Option<u16> {
    if node.is_folder() || node.mode & (SET_UID | SET_GID) == 0 {
        return None;
    }
    let has_set_gid = node.mode & SET_GID != 0;
    let keeps_set_gid = has_set_gid && node.mode & GROUP_EXECUTE == 0 && is_member();
    let cleared = if keeps_set_gid {
        SET_UID
    } else {
        SET_UID | SET_GID
    };
    (node.mode & cleared != 0).then_some(node.mode & !cleared)
}

/// Returns true if the file `id` has capabilities.
pub fn has_capabilities(catalog: &dyn Catalog, id: NodeId) -> Result<bool> {
    Ok(existing(catalog.xattr(id, CAPABILITY))?.is_some())
}

/// The lock that makes a decision about privileges atomic with the resulting commit.
#[derive(Default)]
pub(crate) struct Privileges {
    lock: RwLock<()>,
}

/// A lock that is held until the commit is made.
pub(crate) enum PrivilegeLock<'a> {
    /// The commit neither depends on privileges nor changes them.
    Unlocked,
    /// The commit may remove privileges.
    Shared { _guard: RwLockReadGuard<'a, ()> },
    /// The commit may grant or keep privileges, so the content must not change in the meantime.
    Exclusive { _guard: RwLockWriteGuard<'a, ()> },
}

impl Privileges {
    /// Rewrites `ops` to what `actor` is allowed to do. Commit the result while holding the
    /// returned lock.
    ///
    /// # Errors
    /// `Invalid` for an extended attribute name that the API does not accept; catalog errors.
    pub(crate) fn filter_ops(
        &self,
        actor: &Actor,
        restored: RestoredPrivileges<'_>,
        ops: Vec<Op>,
    ) -> Result<(PrivilegeLock<'_>, Vec<Op>)> {
        if actor.frontend == Frontend::Api {
            ops.iter().try_for_each(check_name)?;
        }

        let lock = if ops.iter().any(may_grant_privileges) {
            PrivilegeLock::Exclusive {
                _guard: self.lock.write(),
            }
        } else if actor.keeps_privileges {
            PrivilegeLock::Unlocked
        } else {
            PrivilegeLock::Shared {
                _guard: self.lock.read(),
            }
        };
        if actor.keeps_privileges {
            return Ok((lock, ops));
        }

        let mut allowed = AllowedOps {
            catalog: restored.catalog(),
            restored,
            ops: Vec::with_capacity(ops.len()),
            files: HashMap::new(),
        };
        for op in ops {
            allowed.add(op)?;
        }
        Ok((lock, allowed.ops))
    }
}

/// Returns true if the operation may leave an existing file with privileges.
fn may_grant_privileges(op: &Op) -> bool {
    match op {
        Op::SetAttrs { attrs, .. } => attrs.mode.is_some_and(|mode| set_id_bits(mode) != 0),
        Op::SetXattr { name, value, .. } => value.is_some() && name == CAPABILITY,
        _ => false,
    }
}

/// Rejects extended attributes that a device may not set. The server uses other names for its own
/// data.
fn check_name(op: &Op) -> Result<()> {
    let Op::SetXattr {
        name,
        value: Some(value),
        ..
    } = op
    else {
        return Ok(());
    };
    let is_plain = ALLOWED_PREFIXES
        .iter()
        .any(|namespace| name.len() > namespace.len() && name.starts_with(namespace))
        && !name.starts_with(VIRTUAL_PREFIX);
    let is_acl = (name == acl::ACCESS || name == acl::DEFAULT) && Acl::decode(value).is_ok();
    let is_hidden = [
        CONFLICT_XATTR,
        GENERATION_XATTR,
        REMOVED_XATTR,
        REVIVED_XATTR,
        OLD_TRASH_XATTR,
    ]
    .contains(&name.as_slice());
    let is_property = TEXT_PROPERTIES.contains(&name.as_slice()) || is_dead_property(name, value);
    if is_plain || is_acl || is_hidden || is_property {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "devices may not set attribute {}",
        String::from_utf8_lossy(name)
    )))
}

/// Returns true if this looks like a dead property: the name is `dav.{NAMESPACE}LOCAL` without
/// markup characters, and the value is an XML element.
fn is_dead_property(name: &[u8], value: &[u8]) -> bool {
    let parts = std::str::from_utf8(name)
        .ok()
        .and_then(|name| name.strip_prefix(DEAD_PROPERTY_PREFIX));
    let Some((namespace, local)) = parts.and_then(|rest| rest.rsplit_once('}')) else {
        return false;
    };
    let is_name = |c: char| !c.is_whitespace() && !c.is_control() && !"<>&\"'/=:".contains(c);
    let is_text = |c: char| !c.is_control() && !"<>".contains(c);
    let is_element = std::str::from_utf8(value).is_ok_and(|text| {
        let text = text.trim();
        text.starts_with('<') && text.ends_with('>') && !text.contains('\0')
    });
    !local.is_empty() && local.chars().all(is_name) && namespace.chars().all(is_text) && is_element
}

/// The security attributes that a file has after the operations that have been processed so far.
#[derive(Clone, Copy)]
struct FileSecurity {
    mode: u16,
    owner: (u32, u32),
    has_capabilities: bool,
}

/// Builds the allowed operations of a commit, one after the other.
struct AllowedOps<'a> {
    catalog: &'a dyn Catalog,
    restored: RestoredPrivileges<'a>,
    ops: Vec<Op>,
    /// The current security attributes of each node that was looked up. `None` for nodes that are
    /// not files.
    files: HashMap<NodeId, Option<FileSecurity>>,
}

impl AllowedOps<'_> {
    fn add(&mut self, op: Op) -> Result<()> {
        match op {
            Op::Create {
                parent,
                name,
                mut node,
            } => {
                if node.kind == NodeKind::File {
                    node.mode &= !set_id_bits(node.mode);
                }
                if let NodeContent::Device(number) = &mut node.content {
                    *number = NO_DEVICE;
                }
                let file = FileSecurity {
                    mode: node.mode,
                    owner: (node.uid, node.gid),
                    has_capabilities: false,
                };
                self.files
                    .insert(node.id, (node.kind == NodeKind::File).then_some(file));
                self.ops.push(Op::Create { parent, name, node });
            }
            Op::SetContent { node, .. } => {
                self.ops.push(op);
                self.strip_privileges(node)?;
            }
            Op::SetAttrs { node, attrs } => self.set_attrs(node, attrs)?,
            Op::SetXattr { node, ref name, .. } if name == CAPABILITY => {
                // Capabilities can only be removed, and only if there are some.
                let Op::SetXattr { value: None, .. } = op else {
                    return Ok(());
                };
                if self.file(node)?.is_some_and(|file| file.has_capabilities) {
                    self.strip_capabilities(node);
                }
            }
            // An ACL change may allow more users to execute the file.
            Op::SetXattr { node, ref name, .. } if name == acl::ACCESS => {
                self.ops.push(op);
                self.strip_privileges(node)?;
            }
            // Changes to other privileged attributes are ignored.
            Op::SetXattr { ref name, .. }
                if PRIVILEGED_PREFIXES.iter().any(|s| name.starts_with(s)) => {}
            Op::Undelete { node, .. } | Op::Revive { node, .. } => {
                self.ops.push(op);
                if !is_in_tree(self.catalog, node)? {
                    self.strip_subtree(node)?;
                }
            }
            Op::Link { node, .. } => {
                self.ops.push(op);
                if !self.has_live_name(node)? {
                    self.strip_privileges(node)?;
                }
            }
            // A rename within the same folder restores nothing.
            Op::Rename {
                ref from, ref to, ..
            } if from.0 != to.0 => {
                let restored_node = restored::restored_by_move(self.catalog, from)?;
                self.ops.push(op);
                if let Some(node) = restored_node {
                    self.strip_subtree(node)?;
                }
            }
            op => self.ops.push(op),
        }
        Ok(())
    }

    fn set_attrs(&mut self, node: NodeId, mut attrs: Attrs) -> Result<()> {
        let Some(file) = self.file(node)? else {
            self.ops.push(Op::SetAttrs { node, attrs });
            return Ok(());
        };

        let (uid, gid) = file.owner;
        let owner = (attrs.uid.unwrap_or(uid), attrs.gid.unwrap_or(gid));
        let adds_execute = attrs
            .mode
            .is_some_and(|mode| mode & EXECUTE & !file.mode != 0);
        let drops_privileges = adds_execute || owner != file.owner;
        if let Some(mode) = &mut attrs.mode {
            let kept_bits = if drops_privileges {
                0
            } else {
                set_id_bits(file.mode)
            };
            let forbidden_bits = set_id_bits(*mode) & !kept_bits;
            *mode &= !forbidden_bits;
        }

        let mode = attrs.mode.unwrap_or(file.mode);
        let updated = FileSecurity {
            mode,
            owner,
            ..file
        };
        self.files.insert(node, Some(updated));
        self.ops.push(Op::SetAttrs { node, attrs });
        if drops_privileges {
            self.strip_privileges(node)?;
        }
        Ok(())
    }

    /// Removes all privileges of a file.
    fn strip_privileges(&mut self, node: NodeId) -> Result<()> {
        let Some(file) = self.file(node)? else {
            return Ok(());
        };
        let bits = set_id_bits(file.mode);
        if bits != 0 {
            let mode = file.mode & !bits;
            self.files.insert(node, Some(FileSecurity { mode, ..file }));
            self.ops.push(Op::SetAttrs {
                node,
                attrs: Attrs {
                    mode: Some(mode),
                    ..Attrs::default()
                },
            });
        }
        if file.has_capabilities {
            self.strip_capabilities(node);
        }
        Ok(())
    }

    fn strip_capabilities(&mut self, node: NodeId) {
        if let Some(Some(file)) = self.files.get_mut(&node) {
            file.has_capabilities = false;
        }
        let name = CAPABILITY.to_vec();
        self.ops.push(Op::SetXattr {
            node,
            name,
            value: None,
            mode: XattrMode::Any,
        });
    }

    /// Returns true if the node's most recent name is still in the tree. If not, all its other
    /// names may be in deleted folders.
    fn has_live_name(&self, id: NodeId) -> Result<bool> {
        // The commit itself reports a missing node.
        let Some(node) = existing(self.catalog.node(id))? else {
            return Ok(true);
        };
        Ok(node.name.is_some() && is_in_tree(self.catalog, node.parent)?)
    }

    /// Removes the privileges of a restored node and of everything below it.
    fn strip_subtree(&mut self, root: NodeId) -> Result<()> {
        for file in self.restored.take(root)? {
            self.strip_privileges(file)?;
        }
        Ok(())
    }

    /// Returns the state of a file after the operations so far; `None` if the node is missing or
    /// not a file. The commit itself reports a missing node.
    fn file(&mut self, id: NodeId) -> Result<Option<FileSecurity>> {
        if let Some(file) = self.files.get(&id) {
            return Ok(*file);
        }
        let file = match existing(self.catalog.node(id))? {
            Some(node) if node.is_file() => {
                let has_capabilities = has_capabilities(self.catalog, id)?;
                Some(FileSecurity {
                    mode: node.mode,
                    owner: (node.uid, node.gid),
                    has_capabilities,
                })
            }
            _ => None,
        };
        self.files.insert(id, file);
        Ok(file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::{Name, Timestamp};
    use larder_store::catalog::NewNode;

    #[test]
    fn the_mandatory_locking_bit_is_not_a_privilege() {
        assert_eq!(set_id_bits(0o2666), 0);
        assert_eq!(set_id_bits(0o2676), 0o2000);
        assert_eq!(set_id_bits(0o6666), 0o4000);
        assert_eq!(set_id_bits(0o1777), 0);
    }

    #[test]
    fn chown_or_write_clears_set_id_bits_as_on_linux() {
        let node = |kind, mode| {
            let id = NodeId(2);
            let new = NewNode {
                id,
                kind,
                mode,
                uid: 1,
                gid: 1,
                content: NodeContent::None,
                mtime: None,
                draft: false,
            };
            new.into_node(
                NodeId::ROOT,
                Name::new("x").expect("the name is valid"),
                Timestamp(0),
            )
        };
        // Each row has the original mode, the result for a member of the file's group, and the
        // result for other users.
        let modes = [
            (0o6755, 0o755, 0o755),
            (0o2755, 0o755, 0o755),
            (0o2666, 0o2666, 0o666),
            (0o6666, 0o2666, 0o666),
            (0o1777, 0o1777, 0o1777),
        ];
        for kind in [
            NodeKind::File,
            NodeKind::Fifo,
            NodeKind::Socket,
            NodeKind::CharDevice,
        ] {
            for (before, member, other) in modes {
                let node = node(kind, before);
                let after = [true, false]
                    .map(|is_member| mode_without_set_id(&node, || is_member).unwrap_or(before));
                assert_eq!(after, [member, other], "{kind:?} {before:o}");
            }
        }
        assert_eq!(
            mode_without_set_id(&node(NodeKind::Folder, 0o6777), || false),
            None
        );
    }

    #[test]
    fn dead_properties_need_a_valid_name_and_an_xml_element() {
        assert!(is_dead_property(
            b"dav.{urn:x}color",
            b"<color xmlns='urn:x'>red</color>"
        ));
        assert!(is_dead_property(b"dav.{}plain", b"<plain/>"));
        for name in [
            "dav.color",
            "dav.{urn:x}",
            "dav.{urn:x}a b",
            "dav.{urn:x}a<b",
            "dav.{<u>}x",
            "dav.",
        ] {
            assert!(!is_dead_property(name.as_bytes(), b"<x/>"), "{name}");
        }
        for value in [&b"red"[..], b"", b"<x>\xff</x>"] {
            assert!(!is_dead_property(b"dav.{urn:x}color", value));
        }
    }
}
