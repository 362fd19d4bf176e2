//! Tests extended attributes.

use crate::support::mount::{TestMount, drive_path};
use larder_drive::{Actor, Frontend};
use rustix::fs::{
    XattrFlags, fgetxattr, flistxattr, fremovexattr, fsetxattr, getxattr, lgetxattr, listxattr,
    lsetxattr, removexattr, setxattr,
};
use rustix::io::Errno;
use std::fs;
use std::path::Path;

fn value(path: &Path, name: &str) -> Result<Vec<u8>, Errno> {
    let mut bytes = vec![0; 70_000];
    let len = getxattr(path, name, &mut bytes)?;
    bytes.truncate(len);
    Ok(bytes)
}

fn names(path: &Path) -> Vec<String> {
    let mut bytes = vec![0; 70_000];
    let len = listxattr(path, &mut bytes).expect("the attributes are listed");
    let names = bytes[..len]
        .split(|b| *b == 0)
        .filter(|name| !name.is_empty());
    names
        .map(|name| String::from_utf8_lossy(name).into_owned())
        .collect()
}

#[test]
fn attributes_round_trip() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let path = mount.path("f");
    fs::write(&path, "x").expect("the file is written");
    let values = [
        ("user.a", vec![1, 2, 0, 3]),
        ("user.empty", Vec::new()),
        ("user.large", vec![7; 65_536]),
    ];
    for (name, bytes) in &values {
        setxattr(&path, *name, bytes, XattrFlags::empty()).expect("attribute was set");
        assert_eq!(value(&path, name).as_ref(), Ok(bytes), "{name}");
    }
    assert_eq!(names(&path), ["user.a", "user.empty", "user.large"]);
    assert_eq!(
        setxattr(&path, "user.a", b"", XattrFlags::CREATE),
        Err(Errno::EXIST)
    );
    assert_eq!(
        setxattr(&path, "user.b", b"", XattrFlags::REPLACE),
        Err(Errno::NODATA)
    );
    setxattr(&path, "user.a", b"new", XattrFlags::REPLACE).expect("the attribute is replaced");
    assert_eq!(value(&path, "user.a"), Ok(b"new".to_vec()));
    removexattr(&path, "user.a").expect("the attribute is removed");
    assert_eq!(removexattr(&path, "user.a"), Err(Errno::NODATA));
    assert_eq!(value(&path, "user.a"), Err(Errno::NODATA));
    fs::rename(&path, mount.path("g")).expect("the file is renamed");
    assert_eq!(names(&mount.path("g")), ["user.empty", "user.large"]);
}

#[test]
fn an_unlinked_open_file_has_attributes() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let path = mount.path("f");
    let file = fs::File::create(&path).expect("file was created");
    fsetxattr(&file, "user.a", b"1", XattrFlags::empty()).expect("attribute was set");
    fs::remove_file(&path).expect("the file is removed");
    assert_eq!(fgetxattr(&file, "user.a", &mut [0; 9]), Ok(1));
    fsetxattr(&file, "user.b", b"22", XattrFlags::empty()).expect("attribute was set");
    assert_eq!(fgetxattr(&file, "user.b", &mut [0; 9]), Ok(2));
    assert_eq!(flistxattr(&file, &mut [0; 99]), Ok("user.a user.b ".len()));
    fremovexattr(&file, "user.a").expect("the attribute is removed");
    assert_eq!(fgetxattr(&file, "user.a", &mut [0; 9]), Err(Errno::NODATA));
}

#[test]
fn attribute_sizes_are_reported_and_enforced() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let path = mount.path("f");
    fs::create_dir(&path).expect("folder was created");
    setxattr(&path, "user.a", b"12345", XattrFlags::empty()).expect("attribute was set");
    let c_path =
        std::ffi::CString::new(path.as_os_str().as_encoded_bytes()).expect("the path has no NUL");
    let null = std::ptr::null_mut();
    // SAFETY: with a size of 0, the calls return the size and write nothing.
    let sizes = unsafe {
        (
            libc::getxattr(c_path.as_ptr(), c"user.a".as_ptr(), null, 0),
            libc::listxattr(c_path.as_ptr(), null.cast(), 0),
        )
    };
    assert_eq!(sizes, (5, 7));
    assert_eq!(getxattr(&path, "user.a", &mut [0; 4]), Err(Errno::RANGE));
    assert_eq!(listxattr(&path, &mut [0; 3]), Err(Errno::RANGE));
}

#[test]
fn unsupported_attributes_are_rejected() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let path = mount.path("f");
    fs::write(&path, "x").expect("the file is written");
    assert_eq!(value(&path, "system.other"), Err(Errno::OPNOTSUPP));
    assert_eq!(
        setxattr(&path, "system.other", b"x", XattrFlags::empty()),
        Err(Errno::OPNOTSUPP)
    );
    // The rejection applies only to that name.
    setxattr(&path, "user.ok", b"x", XattrFlags::empty()).expect("attribute was set");
    std::os::unix::fs::symlink("f", mount.path("l")).expect("symlink was created");
    assert_eq!(
        lsetxattr(mount.path("l"), "user.a", b"x", XattrFlags::empty()),
        Err(Errno::PERM)
    );
    if crate::support::is_root() {
        lsetxattr(mount.path("l"), "trusted.a", b"x", XattrFlags::empty())
            .expect("attribute was set");
        assert_eq!(lgetxattr(mount.path("l"), "trusted.a", &mut [0; 9]), Ok(1));
        setxattr(&path, "trusted.a", b"x", XattrFlags::empty()).expect("attribute was set");
        assert_eq!(names(&path), ["trusted.a", "user.ok"]);
        let script = "[ -z \"$(getfattr -n trusted.a f 2>/dev/null)\" ]";
        assert!(super::as_nobody(&mount, script));
    }
}

#[test]
fn purged_versions_are_not_counted() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let path = mount.path("f");
    ["1", "2", "3"]
        .iter()
        .for_each(|text| fs::write(&path, text).expect("the file is written"));
    let versions = || value(&path, "user.larder.versions").expect("the attribute exists");
    assert_ne!(versions(), b"0");
    let drive = mount.drive();
    let actor = Actor::new(Frontend::Api, 0, 0, "owner");
    for until in drive
        .history()
        .versions(&drive_path("f"))
        .expect("there are versions")
        .iter()
        .filter_map(|state| state.until)
    {
        drive
            .history()
            .purge_version(&actor, &drive_path("f"), until)
            .expect("the version is purged");
    }
    assert_eq!(versions(), b"0");
}

#[test]
fn attributes_describe_the_state_of_a_file() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let path = mount.path("f");
    fs::write(&path, "x").expect("the file is written");
    let text =
        |name: &str| value(&path, name).map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    let etag = mount
        .drive()
        .node(mount.node_id("f"))
        .expect("the file is committed")
        .manifest_root()
        .expect("the node is a file")
        .etag();
    assert_eq!(text("user.larder.hash"), Ok(etag));
    assert_eq!(text("user.larder.state").as_deref(), Ok("available"));
    assert!(text("user.larder.why").is_ok());
    fs::write(&path, "y").expect("the file is written");
    assert!(
        text("user.larder.versions")
            .expect("the attribute exists")
            .parse::<u32>()
            .expect("the text is a number")
            >= 1
    );
    assert_eq!(text("user.larder.none"), Err(Errno::NODATA));
    assert_eq!(
        setxattr(&path, "user.larder.hash", b"x", XattrFlags::empty()),
        Err(Errno::PERM)
    );
    assert!(
        names(&path).is_empty(),
        "virtual attributes are not listed, so they are not copied"
    );
}
