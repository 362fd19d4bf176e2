//! POSIX access control lists (ACLs), which grant permissions to named users and groups. See
//! acl(5).
//!
//! In a mount, the kernel enforces ACLs. They are stored as extended attributes in the kernel's
//! wire format. Three ACL entries overlap with the file mode: the `owner` entry, the `other` entry
//! and the mask, which limits all remaining entries. The mode is authoritative for these three, and
//! every reader overlays it on the stored ACL ([`Acl::with_mode`]). A mode change therefore takes
//! effect immediately, even if it comes from a frontend without ACL support.

use larder_core::{Error, Location, NodeId, NodeKind, Result, existing};
use larder_store::catalog::{NewNode, XattrMode};
use larder_store::{Catalog, Op};

/// Name of the extended attribute that stores the ACL of a file or folder.
pub const ACCESS: &[u8] = b"system.posix_acl_access";
/// Name of the extended attribute that stores a folder's default ACL, which new children inherit.
pub const DEFAULT: &[u8] = b"system.posix_acl_default";

/// The version in the first four bytes. Source: include/uapi/linux/posix_acl_xattr.h.
const VERSION: [u8; 4] = 2_u32.to_le_bytes();
/// The size of an entry: tag, rights and id.
const ENTRY_BYTES: usize = 8;
/// Maximum number of entries. The kernel reads an ACL into a single 4 KiB page.
const MAX_ENTRIES: usize = 511;
/// The permission bits of a mode.
const PERMISSIONS: u16 = 0o777;

const OWNER: u16 = 0x01;
const USER: u16 = 0x02;
const OWNING_GROUP: u16 = 0x04;
const GROUP: u16 = 0x08;
const MASK: u16 = 0x10;
const OTHERS: u16 = 0x20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Entry {
    tag: u16,
    /// Read, write and execute, as in one digit of a mode.
    permissions: u16,
    /// The uid or gid, for a named user or named group entry.
    id: u32,
}

/// An access control list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acl(Vec<Entry>);

impl Acl {
    /// Decodes the value of an extended attribute.
    ///
    /// # Errors
    /// `Invalid` if the kernel would reject the ACL.
    pub fn decode(value: &[u8]) -> Result<Self> {
        let invalid = || Error::invalid("invalid access control list");
        let entries = value.strip_prefix(&VERSION).ok_or_else(invalid)?;
        let (entries, rest) = entries.as_chunks::<ENTRY_BYTES>();
        let entry = |[a, b, c, d, id @ ..]: &[u8; ENTRY_BYTES]| Entry {
            tag: u16::from_le_bytes([*a, *b]),
            permissions: u16::from_le_bytes([*c, *d]),
            id: u32::from_le_bytes(*id),
        };
        let acl = Self(entries.iter().map(entry).collect());
        if rest.is_empty() && entries.len() <= MAX_ENTRIES && acl.is_valid() {
            Ok(acl)
        } else {
            Err(invalid())
        }
    }

    /// Encodes the value of an extended attribute.
    pub fn encode(&self) -> Vec<u8> {
        let mut value = VERSION.to_vec();
        for Entry {
            tag,
            permissions,
            id,
        } in &self.0
        {
            value.extend([tag.to_le_bytes(), permissions.to_le_bytes()].concat());
            value.extend(id.to_le_bytes());
        }
        value
    }

    /// Returns true if the entries are well-formed and in order. Follows the kernel's
    /// `posix_acl_valid`.
    fn is_valid(&self) -> bool {
        let count = |tag| self.0.iter().filter(|entry| entry.tag == tag).count();
        let has_named = count(USER) + count(GROUP) > 0;
        let is_mask_valid = if has_named {
            count(MASK) == 1
        } else {
            count(MASK) <= 1
        };
        let has_required = [OWNER, OWNING_GROUP, OTHERS]
            .into_iter()
            .all(|tag| count(tag) == 1);
        let is_well_formed = |entry: &Entry| {
            let is_known_tag = matches!(
                entry.tag,
                OWNER | USER | OWNING_GROUP | GROUP | MASK | OTHERS
            );
            is_known_tag && entry.permissions <= 0o7
        };

        self.0.is_sorted_by_key(|entry| entry.tag)
            && self.0.iter().all(is_well_formed)
            && has_required
            && is_mask_valid
    }

    /// Returns the mode permission bits that correspond to this ACL.
    pub fn permissions(&self) -> u16 {
        let permissions = |tag| {
            self.0
                .iter()
                .find(|entry| entry.tag == tag)
                .map(|entry| entry.permissions)
        };
        let [owner, group, others] = [
            permissions(OWNER),
            permissions(MASK).or(permissions(OWNING_GROUP)),
            permissions(OTHERS),
        ]
        .map(Option::unwrap_or_default);
        owner << 6 | group << 3 | others
    }

    /// Returns true if the ACL is minimal, meaning that the mode bits alone can express it.
    pub fn is_minimal(&self) -> bool {
        self.0.len() == 3
    }

    /// Returns the mode for a copy that does not keep the ACL. The group bits are limited to the
    /// permissions of the owning group's entry.
    pub fn mode_for_copy(&self, mode: u16) -> u16 {
        let group = self
            .0
            .iter()
            .find(|entry| entry.tag == OWNING_GROUP)
            .map_or(0, |entry| entry.permissions);
        let group_bits = mode & (group << 3);
        (mode & !0o070) | group_bits
    }

    /// Returns the ACL with its owner, mask (or group) and others entries taken from `mode`.
    pub fn with_mode(mut self, mode: u16) -> Self {
        let group = if self.is_minimal() {
            OWNING_GROUP
        } else {
            MASK
        };
        for entry in &mut self.0 {
            entry.permissions = match entry.tag {
                OWNER => mode >> 6 & 7,
                OTHERS => mode & 7,
                tag if tag == group => mode >> 3 & 7,
                _ => entry.permissions,
            };
        }
        self
    }
}

/// Sets the permissions of `node`, and returns the operations that create it. The requested mode is
/// masked by the parent folder's default ACL, or by `umask` if the folder has no default ACL.
pub(crate) fn create_ops(
    catalog: &dyn Catalog,
    to: Location,
    node: &mut NewNode,
    umask: u16,
) -> Result<Vec<Op>> {
    let default = default_acl(catalog, to.0)?;
    let acls = inherit(default.as_deref(), node, umask)?;
    Ok(create_ops_with_acls(to, node.clone(), acls))
}

/// Like `create_ops`, for frontends whose clients do not specify modes. The mode of `node` is used
/// if the folder has no default ACL.
pub(crate) fn create_ops_without_mode(
    catalog: &dyn Catalog,
    to: Location,
    mut node: NewNode,
) -> Result<Vec<Op>> {
    // Request all permissions, and use a umask that reduces them to the original mode. A default
    // ACL takes the place of that umask.
    let umask = !node.mode;
    node.mode |= if node.kind == NodeKind::Folder {
        0o777
    } else {
        0o666
    };
    let default = default_acl(catalog, to.0)?;
    let acls = inherit(default.as_deref(), &mut node, umask)?;
    Ok(create_ops_with_acls(to, node, acls))
}

/// Returns the operations that create a copy in a folder whose default ACL is `default`. `node` and
/// `xattrs` carry the mode and attributes of the source. Removes the ACLs from `xattrs`, like cp(1)
/// without `-p`.
///
/// # Errors
/// `Invalid` for an invalid ACL.
pub(crate) fn create_ops_for_copy(
    default: Option<&[u8]>,
    to: Location,
    mut node: NewNode,
    xattrs: &mut Vec<(Vec<u8>, Vec<u8>)>,
) -> Result<Vec<Op>> {
    if default.is_none()
        && let Some((_, value)) = xattrs.iter().find(|(name, _)| name == ACCESS)
    {
        node.mode = Acl::decode(value)?.mode_for_copy(node.mode);
    }
    xattrs.retain(|(name, _)| name != ACCESS && name != DEFAULT);
    let umask = 0;
    let acls = inherit(default, &mut node, umask)?;
    Ok(create_ops_with_acls(to, node, acls))
}

/// Returns the default ACL of a folder; `None` if it has none.
pub(crate) fn default_acl(catalog: &dyn Catalog, folder: NodeId) -> Result<Option<Vec<u8>>> {
    existing(catalog.xattr(folder, DEFAULT))
}

/// Returns the operation that copies the ACL of `from` to `to`, or `None` if `from` has no ACL.
pub(crate) fn copy_op(catalog: &dyn Catalog, from: NodeId, to: NodeId) -> Result<Option<Op>> {
    Ok(existing(catalog.xattr(from, ACCESS))?.map(|value| set_xattr_op(to, ACCESS, value)))
}

/// Returns the operations that create `node` with these ACLs.
fn create_ops_with_acls(
    (parent, name): Location,
    node: NewNode,
    acls: Vec<(&'static [u8], Vec<u8>)>,
) -> Vec<Op> {
    let id = node.id;
    let mut ops = vec![Op::Create {
        parent,
        name,
        node: Box::new(node),
    }];
    ops.extend(
        acls.into_iter()
            .map(|(name, value)| set_xattr_op(id, name, value)),
    );
    ops
}

fn set_xattr_op(node: NodeId, name: &[u8], value: Vec<u8>) -> Op {
    Op::SetXattr {
        node,
        name: name.to_vec(),
        value: Some(value),
        mode: XattrMode::Any,
    }
}

/// Applies the parent's default ACL to the permissions of `node`, and returns the inherited ACLs.
/// Follows the kernel's `posix_acl_create`.
fn inherit(
    default: Option<&[u8]>,
    node: &mut NewNode,
    umask: u16,
) -> Result<Vec<(&'static [u8], Vec<u8>)>> {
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
    if !default.is_minimal() {
        acls.push((ACCESS, default.with_mode(permissions).encode()));
    }
    if node.kind == NodeKind::Folder {
        acls.push((DEFAULT, value.to_vec()));
    }
    Ok(acls)
}

/// Checks that an accepted ACL round-trips.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(value: &[u8]) {
    let Ok(acl) = Acl::decode(value) else { return };
    assert_eq!(acl.encode(), value);
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};

    const NO_ID: u32 = u32::MAX;

    fn acl(entries: &[(u16, u16, u32)]) -> Vec<u8> {
        Acl(entries
            .iter()
            .map(|&(tag, permissions, id)| Entry {
                tag,
                permissions,
                id,
            })
            .collect())
        .encode()
    }

    /// Returns the ACL `user::rwx,user:5:rw-,group::r-x,mask::rwx,other::---`.
    fn sample_acl() -> Vec<u8> {
        acl(&[
            (OWNER, 7, NO_ID),
            (USER, 6, 5),
            (OWNING_GROUP, 5, NO_ID),
            (MASK, 7, NO_ID),
            (OTHERS, 0, NO_ID),
        ])
    }

    #[test]
    fn encoding_matches_the_kernel_format() {
        let value = acl(&[
            (OWNER, 6, NO_ID),
            (OWNING_GROUP, 4, NO_ID),
            (OTHERS, 4, NO_ID),
        ]);
        let entry = |tag, permissions| [tag, 0, permissions, 0, 255, 255, 255, 255];
        assert_eq!(
            value,
            [&[2, 0, 0, 0][..], &entry(1, 6), &entry(4, 4), &entry(32, 4)].concat()
        );
        let decoded = Acl::decode(&value).expect("the ACL is valid");
        assert!(decoded.is_minimal());
        assert_eq!((decoded.permissions(), decoded.encode()), (0o644, value));
    }

    #[test]
    fn mode_overrides_owner_mask_and_other_entries() {
        let sample_acl = Acl::decode(&sample_acl()).expect("the ACL is valid");
        assert!(!sample_acl.is_minimal());
        assert_eq!(sample_acl.permissions(), 0o770);
        let restricted = sample_acl.with_mode(0o2641);
        assert_eq!(restricted.permissions(), 0o641);
        let permissions: Vec<u16> = restricted.0.iter().map(|entry| entry.permissions).collect();
        assert_eq!(
            permissions,
            [6, 6, 5, 4, 1],
            "named users and the group keep their entries"
        );
        assert_eq!(
            restricted.mode_for_copy(0o2661),
            0o2641,
            "the group has r-x, of which the mask leaves r"
        );
    }

    #[test]
    fn rejects_acls_that_the_kernel_rejects() {
        let base = [
            (OWNER, 7, NO_ID),
            (OWNING_GROUP, 5, NO_ID),
            (OTHERS, 0, NO_ID),
        ];
        let base_with = |extra_entries: &[(u16, u16, u32)]| {
            let mut entries = [&base[..], extra_entries].concat();
            entries.sort_by_key(|entry| entry.0);
            acl(&entries)
        };
        assert!(Acl::decode(&base_with(&[(MASK, 7, NO_ID)])).is_ok());
        let invalid = [
            Vec::new(),
            b"\x01\0\0\0".to_vec(),
            VERSION.to_vec(),
            sample_acl()[..20].to_vec(),
            [sample_acl(), vec![0]].concat(),
            acl(&base[..2]),
            acl(&[base[1], base[0], base[2]]),
            base_with(&[(USER, 7, 5)]),
            base_with(&[(OWNER, 7, NO_ID)]),
            base_with(&[(MASK, 8, NO_ID)]),
            base_with(&[(64, 7, NO_ID)]),
            base_with(&[&[(MASK, 7, NO_ID)][..], &[(USER, 7, 5); MAX_ENTRIES]].concat()),
        ];
        for value in invalid {
            assert!(Acl::decode(&value).is_err(), "{value:?}");
        }
    }

    #[test]
    fn decoding_never_panics_and_valid_acls_round_trip() {
        fuzz(&seeds("device_protocol/acl"), fuzz_check);
    }
}
