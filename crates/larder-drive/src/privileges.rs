//! Decides which privileges may enter a drive through which door. A privilege is a right that a file gives to
//! users who run or open it: set-id bits, file capabilities and device numbers.
//!
//! This is the only place that decides. [`Drive::commit`](crate::Drive::commit) passes every operation
//! through it, and the FUSE adapter uses the same rules for the decisions that the kernel leaves to it.
//!
//! | operation | kernel mount; device of an admin who owns the project | all others |
//! |---|---|---|
//! | new file or copy with set-id bits | kept | removed |
//! | new content | the kernel has decided at write(2) | set-id bits and capabilities removed |
//! | new owner or group | capabilities removed, set-id bits unless a mode is set too | both removed |
//! | mode with set-id bits | kept | only bits that the file already has |
//! | mode that lets more users run it, a new or removed access control list | kept | both removed |
//! | `security.*`, `trusted.*` | kept | ignored, except the removal of capabilities |
//! | another name, a move | kept: content and owner stay | kept |
//! | restoring a deleted file or folder, also from within a deleted folder | kept | both removed |
//! | device node | kept | gets the number 0:0, which opens nothing |
//!
//! Ignoring or removing a privilege is not an error. A device receives the resulting state from the server
//! and adopts it. Source: setattr_should_drop_suidgid and cap_inode_killpriv of the kernel, capabilities(7).

mod restored;

pub(crate) use restored::RestoredPrivileges;

use crate::acl::{self, Acl};
use crate::reach::is_in_tree;
use crate::{Actor, Door};
use larder_core::{Error, Node, NodeContent, NodeId, NodeKind, Result, existing};
use larder_store::catalog::{Attrs, XattrMode};
use larder_store::{Catalog, Op};
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::collections::HashMap;

/// The extended attribute that holds the capabilities of a program. Source: capabilities(7).
pub const CAPABILITY: &[u8] = b"security.capability";
/// Prefixes of attributes that only a privileged process may set. Source: xattr(7).
const PRIVILEGED_SPACES: [&[u8]; 2] = [b"security.", b"trusted."];
/// Prefixes of attributes that a device may send, besides dead properties.
const SPACES: [&[u8]; 3] = [b"user.", b"security.", b"trusted."];
/// The prefix of attributes that the mount computes. They cannot be set.
const MADE_UP: &[u8] = b"user.larder.";
/// The prefix of a dead property. `NAMESPACE}LOCAL` follows.
const DEAD_PROPERTY: &str = "dav.{";
/// A device number without a driver.
const NO_DEVICE: u32 = 0;

const SET_UID: u16 = 0o4000;
const SET_GID: u16 = 0o2000;
const GROUP_EXECUTE: u16 = 0o0010;
const EXECUTE: u16 = 0o0111;

/// Returns the set-id bits of a file's mode that have an effect when it is run. A set-gid bit without group
/// execute marks mandatory locking and has none.
fn set_id_bits(mode: u16) -> u16 {
    let set_gid = if mode & GROUP_EXECUTE == 0 { 0 } else { mode & SET_GID };
    mode & SET_UID | set_gid
}

/// Returns the mode of a node without the set-id bits that a new owner or content removes in a mount; `None`
/// if it has none of them. Folders keep theirs. A set-gid bit without group execute stays if the caller
/// belongs to the group of the node, which `is_member` says. Source: setattr_should_drop_suidgid, Linux 6.2.
pub fn ended_mode(node: &Node, is_member: impl FnOnce() -> bool) -> Option<u16> {
    if node.is_folder() || node.mode & (SET_UID | SET_GID) == 0 {
        return None;
    }
    let has_set_gid = node.mode & SET_GID != 0;
    let keeps_set_gid = has_set_gid && node.mode & GROUP_EXECUTE == 0 && is_member();
    let ended = if keeps_set_gid { SET_UID } else { SET_UID | SET_GID };
    (node.mode & ended != 0).then_some(node.mode & !ended)
}

/// Returns true if the file `id` has capabilities.
pub fn has_capabilities(catalog: &dyn Catalog, id: NodeId) -> Result<bool> {
    Ok(existing(catalog.xattr(id, CAPABILITY))?.is_some())
}

/// Makes a decision about privileges and the resulting commit atomic.
#[derive(Default)]
pub(crate) struct Privileges {
    turn: RwLock<()>,
}

/// A lock that is held until the commit is made.
pub(crate) enum PrivilegeLock<'a> {
    /// The commit neither depends on privileges nor changes them.
    Free,
    /// The commit may remove privileges.
    Shared { _turn: RwLockReadGuard<'a, ()> },
    /// The commit may grant or keep privileges, so the content must not change in the meantime.
    Alone { _turn: RwLockWriteGuard<'a, ()> },
}

impl Privileges {
    /// Returns the operations as `actor` may carry them out. Commit them while holding the returned lock.
    ///
    /// # Errors
    /// `Invalid` if the API does not accept the name of an extended attribute; errors of the catalog.
    pub(crate) fn allow(
        &self,
        actor: &Actor,
        restored: RestoredPrivileges<'_>,
        ops: Vec<Op>,
    ) -> Result<(PrivilegeLock<'_>, Vec<Op>)> {
        if actor.door == Door::Api {
            ops.iter().try_for_each(check_name)?;
        }
        let turn = if ops.iter().any(raises) {
            PrivilegeLock::Alone { _turn: self.turn.write() }
        } else if actor.keeps_privileges {
            PrivilegeLock::Free
        } else {
            PrivilegeLock::Shared { _turn: self.turn.read() }
        };
        if actor.keeps_privileges {
            return Ok((turn, ops));
        }
        let catalog = restored.catalog();
        let kept = Vec::with_capacity(ops.len());
        let files = HashMap::new();
        let mut allowed = AllowedOps { catalog, restored, ops: kept, files };
        ops.into_iter().try_for_each(|op| allowed.add(op))?;
        Ok((turn, allowed.ops))
    }
}

/// Returns true if the operation may leave an existing file with privileges.
fn raises(op: &Op) -> bool {
    match op {
        Op::SetAttrs { attrs, .. } => attrs.mode.is_some_and(|mode| set_id_bits(mode) != 0),
        Op::SetXattr { name, value, .. } => value.is_some() && name == CAPABILITY,
        _ => false,
    }
}

/// Refuses extended attributes that a device may not set. The server stores data of its own under other
/// names.
fn check_name(op: &Op) -> Result<()> {
    let Op::SetXattr { name, value: Some(value), .. } = op else { return Ok(()) };
    let is_plain = SPACES.iter().any(|space| name.len() > space.len() && name.starts_with(space))
        && !name.starts_with(MADE_UP);
    let is_acl = [acl::ACCESS, acl::DEFAULT].contains(&&name[..]) && Acl::decode(value).is_ok();
    if is_plain || is_acl || is_dead_property(name, value) {
        return Ok(());
    }
    Err(Error::invalid(format!("devices may not set attribute {}", String::from_utf8_lossy(name))))
}

/// Returns true if this may be a dead property: the name is `dav.{NAMESPACE}LOCAL`, without characters of
/// markup, and the value is an XML element.
fn is_dead_property(name: &[u8], value: &[u8]) -> bool {
    let parts = std::str::from_utf8(name).ok().and_then(|name| name.strip_prefix(DEAD_PROPERTY));
    let Some((space, local)) = parts.and_then(|rest| rest.rsplit_once('}')) else { return false };
    let is_name = |c: char| !c.is_whitespace() && !c.is_control() && !"<>&\"'/=:".contains(c);
    let is_text = |c: char| !c.is_control() && !"<>".contains(c);
    let is_element = std::str::from_utf8(value).is_ok_and(|text| {
        let text = text.trim();
        text.starts_with('<') && text.ends_with('>') && !text.contains('\0')
    });
    !local.is_empty() && local.chars().all(is_name) && space.chars().all(is_text) && is_element
}

/// The security attributes of a file after the operations so far.
#[derive(Clone, Copy)]
struct FileSecurity {
    mode: u16,
    owner: (u32, u32),
    capable: bool,
}

/// Builds the allowed operations of a commit, one after the other.
struct AllowedOps<'a> {
    catalog: &'a dyn Catalog,
    restored: RestoredPrivileges<'a>,
    ops: Vec<Op>,
    /// `None` for nodes that are not files.
    files: HashMap<NodeId, Option<FileSecurity>>,
}

impl AllowedOps<'_> {
    fn add(&mut self, op: Op) -> Result<()> {
        match op {
            Op::Create { parent, name, mut node } => {
                if node.kind == NodeKind::File {
                    node.mode &= !set_id_bits(node.mode);
                }
                if let NodeContent::Device(number) = &mut node.content {
                    *number = NO_DEVICE;
                }
                let file = FileSecurity { mode: node.mode, owner: (node.uid, node.gid), capable: false };
                self.files.insert(node.id, (node.kind == NodeKind::File).then_some(file));
                self.ops.push(Op::Create { parent, name, node });
            }
            Op::SetContent { node, .. } => {
                self.ops.push(op);
                self.end(node)?;
            }
            Op::SetAttrs { node, attrs } => self.set_attrs(node, attrs)?,
            Op::SetXattr { node, ref name, .. } if name == CAPABILITY => {
                // Capabilities can only be removed, and only if there are some.
                let Op::SetXattr { value: None, .. } = op else { return Ok(()) };
                if self.file(node)?.is_some_and(|file| file.capable) {
                    self.end_capabilities(node);
                }
            }
            // It may let more users run the file.
            Op::SetXattr { node, ref name, .. } if name == acl::ACCESS => {
                self.ops.push(op);
                self.end(node)?;
            }
            Op::SetXattr { ref name, .. } if PRIVILEGED_SPACES.iter().any(|s| name.starts_with(s)) => {}
            Op::Undelete { node, .. } | Op::Revive { node, .. } => {
                self.ops.push(op);
                if !is_in_tree(self.catalog, node)? {
                    self.end_below(node)?;
                }
            }
            Op::Link { node, .. } => {
                self.ops.push(op);
                if !self.has_live_name(node)? {
                    self.end(node)?;
                }
            }
            // A rename within the same folder restores nothing.
            Op::Rename { ref from, ref to, .. } if from.0 != to.0 => {
                let back = restored::back_from(self.catalog, from)?;
                self.ops.push(op);
                back.map_or(Ok(()), |node| self.end_below(node))?;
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
        let owner = (attrs.uid.unwrap_or(file.owner.0), attrs.gid.unwrap_or(file.owner.1));
        let widens = attrs.mode.is_some_and(|mode| mode & EXECUTE & !file.mode != 0);
        let ends = widens || owner != file.owner;
        if let Some(mode) = &mut attrs.mode {
            let kept = if ends { 0 } else { set_id_bits(file.mode) };
            *mode &= !(set_id_bits(*mode) & !kept);
        }
        let mode = attrs.mode.unwrap_or(file.mode);
        self.files.insert(node, Some(FileSecurity { mode, owner, ..file }));
        self.ops.push(Op::SetAttrs { node, attrs });
        if ends { self.end(node) } else { Ok(()) }
    }

    /// Removes all privileges of a file.
    fn end(&mut self, node: NodeId) -> Result<()> {
        let Some(file) = self.file(node)? else { return Ok(()) };
        let bits = set_id_bits(file.mode);
        if bits != 0 {
            let mode = file.mode & !bits;
            self.files.insert(node, Some(FileSecurity { mode, ..file }));
            self.ops.push(Op::SetAttrs { node, attrs: Attrs { mode: Some(mode), ..Attrs::default() } });
        }
        if file.capable {
            self.end_capabilities(node);
        }
        Ok(())
    }

    fn end_capabilities(&mut self, node: NodeId) {
        if let Some(Some(file)) = self.files.get_mut(&node) {
            file.capable = false;
        }
        let name = CAPABILITY.to_vec();
        self.ops.push(Op::SetXattr { node, name, value: None, mode: XattrMode::Any });
    }

    /// Returns true if the name that the node got last still exists. If it does not, all other names may be
    /// in deleted folders.
    fn has_live_name(&self, id: NodeId) -> Result<bool> {
        // The commit itself reports a missing node.
        let Some(node) = existing(self.catalog.node(id))? else { return Ok(true) };
        Ok(node.name.is_some() && is_in_tree(self.catalog, node.parent)?)
    }

    /// Removes the privileges of a restored node and of everything below it.
    fn end_below(&mut self, top: NodeId) -> Result<()> {
        self.restored.take(top)?.into_iter().try_for_each(|file| self.end(file))
    }

    /// Returns the state of a file after the operations so far; `None` if the node is missing or not a file.
    /// The commit itself reports a missing node.
    fn file(&mut self, id: NodeId) -> Result<Option<FileSecurity>> {
        if let Some(file) = self.files.get(&id) {
            return Ok(*file);
        }
        let file = match existing(self.catalog.node(id))? {
            Some(node) if node.is_file() => {
                let capable = has_capabilities(self.catalog, id)?;
                Some(FileSecurity { mode: node.mode, owner: (node.uid, node.gid), capable })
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
    fn a_new_owner_or_content_ends_set_id_bits_as_on_linux() {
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
            new.named(NodeId::ROOT, Name::new("x").expect("the name is valid"), Timestamp(0))
        };
        // Mode before, then after for a member of the group and for others.
        let modes = [
            (0o6755, 0o755, 0o755),
            (0o2755, 0o755, 0o755),
            (0o2666, 0o2666, 0o666),
            (0o6666, 0o2666, 0o666),
            (0o1777, 0o1777, 0o1777),
        ];
        for kind in [NodeKind::File, NodeKind::Fifo, NodeKind::Socket, NodeKind::CharDevice] {
            for (before, member, other) in modes {
                let node = node(kind, before);
                let after = [true, false].map(|is_member| ended_mode(&node, || is_member).unwrap_or(before));
                assert_eq!(after, [member, other], "{kind:?} {before:o}");
            }
        }
        assert_eq!(ended_mode(&node(NodeKind::Folder, 0o6777), || false), None);
    }

    #[test]
    fn dead_properties_have_a_name_and_an_element() {
        assert!(is_dead_property(b"dav.{urn:x}color", b"<color xmlns='urn:x'>red</color>"));
        assert!(is_dead_property(b"dav.{}plain", b"<plain/>"));
        for name in ["dav.color", "dav.{urn:x}", "dav.{urn:x}a b", "dav.{urn:x}a<b", "dav.{<u>}x", "dav."] {
            assert!(!is_dead_property(name.as_bytes(), b"<x/>"), "{name}");
        }
        for value in [&b"red"[..], b"", b"<x>\xff</x>"] {
            assert!(!is_dead_property(b"dav.{urn:x}color", value));
        }
    }
}
