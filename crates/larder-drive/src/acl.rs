//! POSIX access control lists: permissions for further users and groups besides the owner, one group and all
//! others. Source: acl(5).
//!
//! The kernel enforces them in a mount. They are stored as extended attributes, in the form that it sends. An
//! ACL and the mode share three entries: the owner, the others, and the mask, which limits all entries
//! between them. The mode decides these three, and every reader of an ACL takes them from it
//! ([`Acl::shown`]). So a new mode takes effect at once, also from a door without ACLs.

use larder_core::{Error, Location, NodeId, NodeKind, Result, existing};
use larder_store::catalog::{NewNode, XattrMode};
use larder_store::{Catalog, Op};

/// The extended attribute with the ACL of a file or folder.
pub const ACCESS: &[u8] = b"system.posix_acl_access";
/// The extended attribute of a folder with the ACL that new files and folders in it get.
pub const DEFAULT: &[u8] = b"system.posix_acl_default";

/// The version in the first four bytes. Source: include/uapi/linux/posix_acl_xattr.h.
const VERSION: [u8; 4] = 2_u32.to_le_bytes();
/// The size of an entry: tag, rights and id.
const ENTRY_BYTES: usize = 8;
/// The most entries. The kernel reads an ACL into one page of 4 KiB.
const ENTRIES_MAX: usize = 511;
/// The permission bits of a mode.
const PERMISSIONS: u16 = 0o777;

const OWNER: u16 = 0x01;
const USER: u16 = 0x02;
const OWN_GROUP: u16 = 0x04;
const GROUP: u16 = 0x08;
const MASK: u16 = 0x10;
const OTHERS: u16 = 0x20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Entry {
    tag: u16,
    /// Read, write and execute, as in one digit of a mode.
    rights: u16,
    /// The user or group of an entry for one.
    id: u32,
}

/// An access control list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acl(Vec<Entry>);

impl Acl {
    /// Decodes the value of an extended attribute.
    ///
    /// # Errors
    /// `Invalid` if the kernel would not accept it.
    pub fn decode(value: &[u8]) -> Result<Self> {
        let wrong = || Error::invalid("invalid access control list");
        let entries = value.strip_prefix(&VERSION).ok_or_else(wrong)?;
        let (entries, rest) = entries.as_chunks::<ENTRY_BYTES>();
        let entry = |[a, b, c, d, id @ ..]: &[u8; ENTRY_BYTES]| Entry {
            tag: u16::from_le_bytes([*a, *b]),
            rights: u16::from_le_bytes([*c, *d]),
            id: u32::from_le_bytes(*id),
        };
        let acl = Self(entries.iter().map(entry).collect());
        if rest.is_empty() && entries.len() <= ENTRIES_MAX && acl.is_valid() { Ok(acl) } else { Err(wrong()) }
    }

    /// Encodes the value of an extended attribute.
    pub fn encode(&self) -> Vec<u8> {
        let mut value = VERSION.to_vec();
        for Entry { tag, rights, id } in &self.0 {
            value.extend([tag.to_le_bytes(), rights.to_le_bytes()].concat());
            value.extend(id.to_le_bytes());
        }
        value
    }

    /// Returns true if each entry is in its place. Source: posix_acl_valid of the kernel.
    fn is_valid(&self) -> bool {
        let count = |tag| self.0.iter().filter(|entry| entry.tag == tag).count();
        let has_named = count(USER) + count(GROUP) > 0;
        self.0.is_sorted_by_key(|entry| entry.tag)
            && self
                .0
                .iter()
                .all(|entry| entry.rights <= 7 && entry.tag.is_power_of_two() && entry.tag <= OTHERS)
            && [OWNER, OWN_GROUP, OTHERS].into_iter().all(|tag| count(tag) == 1)
            && (usize::from(has_named)..=1).contains(&count(MASK))
    }

    /// Returns the permission bits of the mode that goes with the ACL.
    pub fn permissions(&self) -> u16 {
        let rights = |tag| self.0.iter().find(|entry| entry.tag == tag).map(|entry| entry.rights);
        let [owner, group, others] = [rights(OWNER), rights(MASK).or(rights(OWN_GROUP)), rights(OTHERS)]
            .map(Option::unwrap_or_default);
        owner << 6 | group << 3 | others
    }

    /// Returns true if the mode says all that the ACL says.
    pub fn is_mode(&self) -> bool {
        self.0.len() == 3
    }

    /// Returns the mode of a copy that gets no ACL. Its group has no more rights than the entry of the group.
    pub fn mode_of_copy(&self, mode: u16) -> u16 {
        let group = self.0.iter().find(|entry| entry.tag == OWN_GROUP).map_or(0, |entry| entry.rights);
        mode & !0o070 | mode & group << 3
    }

    /// Returns the ACL with the entries that a `mode` decides.
    pub fn shown(mut self, mode: u16) -> Self {
        let group = if self.is_mode() { OWN_GROUP } else { MASK };
        for entry in &mut self.0 {
            entry.rights = match entry.tag {
                OWNER => mode >> 6 & 7,
                OTHERS => mode & 7,
                tag if tag == group => mode >> 3 & 7,
                _ => entry.rights,
            };
        }
        self
    }
}

/// Returns the operations that create `node`, and sets its permissions: the default ACL of the folder applies
/// to the requested mode, or `umask` if there is none.
pub(crate) fn creation(
    catalog: &dyn Catalog,
    to: Location,
    node: &mut NewNode,
    umask: u16,
) -> Result<Vec<Op>> {
    let default = default_of(catalog, to.0)?;
    let acls = inherit(default.as_deref(), node, umask)?;
    Ok(create(to, node.clone(), acls))
}

/// Does the same for a door whose clients set no modes. `node` has the mode that it gets without a default
/// ACL.
pub(crate) fn creation_without_mode(
    catalog: &dyn Catalog,
    to: Location,
    mut node: NewNode,
) -> Result<Vec<Op>> {
    let umask = !node.mode;
    node.mode |= if node.kind == NodeKind::Folder { 0o777 } else { 0o666 };
    let default = default_of(catalog, to.0)?;
    let acls = inherit(default.as_deref(), &mut node, umask)?;
    Ok(create(to, node, acls))
}

/// Returns the operations that create a copy in a folder with this default ACL. `node` has the mode of the
/// source, and `xattrs` its attributes. Removes the ACLs from `xattrs`, as cp(1) does without `-p`.
///
/// # Errors
/// `Invalid` for an invalid ACL.
pub(crate) fn creation_of_copy(
    default: Option<&[u8]>,
    to: Location,
    mut node: NewNode,
    xattrs: &mut Vec<(Vec<u8>, Vec<u8>)>,
) -> Result<Vec<Op>> {
    if default.is_none()
        && let Some((_, value)) = xattrs.iter().find(|(name, _)| name == ACCESS)
    {
        node.mode = Acl::decode(value)?.mode_of_copy(node.mode);
    }
    xattrs.retain(|(name, _)| name != ACCESS && name != DEFAULT);
    let acls = inherit(default, &mut node, 0)?;
    Ok(create(to, node, acls))
}

/// Returns the default ACL of a folder; `None` if it has none.
pub(crate) fn default_of(catalog: &dyn Catalog, folder: NodeId) -> Result<Option<Vec<u8>>> {
    existing(catalog.xattr(folder, DEFAULT))
}

/// Returns the operation that gives the file `to` the ACL of `from`; `None` if that has none.
pub(crate) fn copied(catalog: &dyn Catalog, from: NodeId, to: NodeId) -> Result<Option<Op>> {
    Ok(existing(catalog.xattr(from, ACCESS))?.map(|value| set(to, ACCESS, value)))
}

/// Returns the operations that create `node` with these ACLs.
fn create((parent, name): Location, node: NewNode, acls: Vec<(&'static [u8], Vec<u8>)>) -> Vec<Op> {
    let id = node.id;
    let mut ops = vec![Op::Create { parent, name, node: Box::new(node) }];
    ops.extend(acls.into_iter().map(|(name, value)| set(id, name, value)));
    ops
}

fn set(node: NodeId, name: &[u8], value: Vec<u8>) -> Op {
    Op::SetXattr { node, name: name.to_vec(), value: Some(value), mode: XattrMode::Any }
}

/// Sets the permissions of `node` in a folder with this default ACL, and returns the ACLs that it gets.
/// Source: posix_acl_create of the kernel.
fn inherit(default: Option<&[u8]>, node: &mut NewNode, umask: u16) -> Result<Vec<(&'static [u8], Vec<u8>)>> {
    if node.kind == NodeKind::Symlink {
        return Ok(Vec::new());
    }
    let Some(value) = default else {
        node.mode &= !(umask & PERMISSIONS);
        return Ok(Vec::new());
    };
    let default = Acl::decode(value)?;
    let permissions = default.permissions() & node.mode;
    node.mode = node.mode & !PERMISSIONS | permissions;
    let mut acls = Vec::new();
    if !default.is_mode() {
        acls.push((ACCESS, default.shown(permissions).encode()));
    }
    if node.kind == NodeKind::Folder {
        acls.push((DEFAULT, value.to_vec()));
    }
    Ok(acls)
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::fuzz;

    const NO_ID: u32 = u32::MAX;

    fn acl(entries: &[(u16, u16, u32)]) -> Vec<u8> {
        Acl(entries.iter().map(|&(tag, rights, id)| Entry { tag, rights, id }).collect()).encode()
    }

    /// Returns the ACL `user::rwx,user:5:rw-,group::r-x,mask::rwx,other::---`.
    fn team() -> Vec<u8> {
        acl(&[(OWNER, 7, NO_ID), (USER, 6, 5), (OWN_GROUP, 5, NO_ID), (MASK, 7, NO_ID), (OTHERS, 0, NO_ID)])
    }

    #[test]
    fn the_form_is_that_of_the_kernel() {
        let value = acl(&[(OWNER, 6, NO_ID), (OWN_GROUP, 4, NO_ID), (OTHERS, 4, NO_ID)]);
        let entry = |tag, rights| [tag, 0, rights, 0, 255, 255, 255, 255];
        assert_eq!(value, [&[2, 0, 0, 0][..], &entry(1, 6), &entry(4, 4), &entry(32, 4)].concat());
        let decoded = Acl::decode(&value).expect("the ACL is valid");
        assert!(decoded.is_mode());
        assert_eq!((decoded.permissions(), decoded.encode()), (0o644, value));
    }

    #[test]
    fn the_mode_decides_owner_mask_and_others() {
        let team = Acl::decode(&team()).expect("the ACL is valid");
        assert!(!team.is_mode());
        assert_eq!(team.permissions(), 0o770);
        let narrow = team.shown(0o2641);
        assert_eq!(narrow.permissions(), 0o641);
        let rights: Vec<u16> = narrow.0.iter().map(|entry| entry.rights).collect();
        assert_eq!(rights, [6, 6, 5, 4, 1], "named users and the group keep their entries");
        assert_eq!(narrow.mode_of_copy(0o2661), 0o2641, "the group has r-x, of which the mask leaves r");
    }

    #[test]
    fn what_the_kernel_refuses_is_invalid() {
        let base = [(OWNER, 7, NO_ID), (OWN_GROUP, 5, NO_ID), (OTHERS, 0, NO_ID)];
        let with = |more: &[(u16, u16, u32)]| {
            let mut entries = [&base[..], more].concat();
            entries.sort_by_key(|entry| entry.0);
            acl(&entries)
        };
        assert!(Acl::decode(&with(&[(MASK, 7, NO_ID)])).is_ok());
        let wrong = [
            Vec::new(),
            b"\x01\0\0\0".to_vec(),
            VERSION.to_vec(),
            team()[..20].to_vec(),
            [team(), vec![0]].concat(),
            acl(&base[..2]),
            acl(&[base[1], base[0], base[2]]),
            with(&[(USER, 7, 5)]),
            with(&[(OWNER, 7, NO_ID)]),
            with(&[(MASK, 8, NO_ID)]),
            with(&[(64, 7, NO_ID)]),
            with(&[&[(MASK, 7, NO_ID)][..], &[(USER, 7, 5); ENTRIES_MAX]].concat()),
        ];
        for value in wrong {
            assert!(Acl::decode(&value).is_err(), "{value:?}");
        }
    }

    #[test]
    fn no_list_panics_and_valid_ones_come_back() {
        fuzz(&[team()], |value| {
            let Ok(acl) = Acl::decode(value) else { return };
            assert_eq!(acl.encode(), value);
        });
    }
}
