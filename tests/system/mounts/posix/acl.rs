//! Tests that access control lists grant and deny permissions as on a local disk.

use super::as_nobody;
use crate::support::mount::TestMount;
use crate::support::{is_root, skip};
use rustix::fs::{XattrFlags, getxattr, setxattr};
use rustix::io::Errno;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

const ACCESS: &str = "system.posix_acl_access";
const DEFAULT: &str = "system.posix_acl_default";
/// User id of `nobody`.
const NOBODY: u32 = 65_534;

/// Tags of entries. Source: include/uapi/linux/posix_acl.h.
const OWNER: u16 = 1;
const USER: u16 = 2;
const GROUP: u16 = 4;
const MASK: u16 = 16;
const OTHERS: u16 = 32;

/// Returns an access control list in the form that setfacl(1) sends. Source:
/// include/uapi/linux/posix_acl_xattr.h.
fn acl(entries: &[(u16, u16)]) -> Vec<u8> {
    let mut value = 2_u32.to_le_bytes().to_vec();
    for (tag, permissions) in entries {
        let id = if *tag == USER { NOBODY } else { u32::MAX };
        value.extend([tag.to_le_bytes(), permissions.to_le_bytes()].concat());
        value.extend(id.to_le_bytes());
    }
    value
}

fn set_acl(path: &Path, name: &str, entries: &[(u16, u16)]) {
    setxattr(path, name, &acl(entries), XattrFlags::empty()).expect("the ACL was set");
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).expect("the file exists").mode() & 0o7777
}

#[test]
fn named_user_access_follows_the_acl_and_mask() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    if !is_root() {
        return skip("only root can act as several users");
    }
    let path = mount.path("file");
    fs::write(&path, "content").expect("the file is written");
    let set_mode =
        |mode| fs::set_permissions(&path, Permissions::from_mode(mode)).expect("mode was changed");
    set_mode(0o600);
    assert!(!as_nobody(&mount, "cat file"));
    set_acl(
        &path,
        ACCESS,
        &[(OWNER, 6), (USER, 4), (GROUP, 0), (MASK, 4), (OTHERS, 0)],
    );
    assert_eq!(mode(&path), 0o640, "the mode shows the mask");
    assert!(as_nobody(&mount, "cat file") && !as_nobody(&mount, "echo >>file"));
    set_mode(0o600);
    assert!(!as_nobody(&mount, "cat file"), "chmod changes the mask");
    set_mode(0o660);
    assert!(as_nobody(&mount, "cat file") && !as_nobody(&mount, "echo >>file"));
    let entries = [(OWNER, 6), (USER, 4), (GROUP, 0), (MASK, 6), (OTHERS, 0)];
    let mut value = [0_u8; 99];
    let len = getxattr(&path, ACCESS, &mut value).expect("the ACL is kept");
    assert_eq!(value[..len], acl(&entries));
    // An ACL without named users is equivalent to a plain mode.
    set_acl(&path, ACCESS, &[(OWNER, 6), (GROUP, 4), (OTHERS, 0)]);
    assert_eq!(
        (mode(&path), getxattr(&path, ACCESS, &mut value)),
        (0o640, Err(Errno::NODATA))
    );
    assert!(!as_nobody(&mount, "cat file"));
}

#[test]
fn new_files_get_the_default_acl_instead_of_the_umask() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    if !is_root() {
        return skip("only root can act as several users");
    }
    let create = |folder: &str| {
        let script = "umask 077; mkdir folder; echo content >file";
        let status = std::process::Command::new("sh")
            .args(["-ec", script])
            .current_dir(mount.path(folder))
            .status();
        assert!(status.expect("sh runs").success());
        ["folder", "file"].map(|name| mode(&mount.path(folder).join(name)))
    };
    fs::create_dir(mount.path("team")).expect("folder was created");
    fs::create_dir(mount.path("plain")).expect("folder was created");
    assert_eq!(create("plain"), [0o700, 0o600]);
    let permissions = [(OWNER, 7), (USER, 7), (GROUP, 0), (MASK, 7), (OTHERS, 0)];
    set_acl(&mount.path("team"), DEFAULT, &permissions);
    assert_eq!(create("team"), [0o770, 0o660]);
    assert!(as_nobody(
        &mount,
        "cat team/file; echo more >>team/file; touch team/folder/file"
    ));
    assert_eq!(
        mode(&mount.path("team/folder/file")),
        0o660,
        "subfolders inherit the default ACL"
    );
    let rejected = setxattr(
        mount.path("team/file"),
        DEFAULT,
        &acl(&permissions),
        XattrFlags::empty(),
    );
    assert_eq!(
        rejected,
        Err(Errno::ACCESS),
        "only folders can have a default ACL"
    );
}
