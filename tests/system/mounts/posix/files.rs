//! Tests open flags, offsets, memory maps, and files that lose their names while they are open.

use super::{errno, raw};
use crate::support::eventually;
use crate::support::mount::{TestMount, silent_actor};
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use std::fs::{self, File, OpenOptions};
use std::io::{Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::process::Command;

const RW: Mode = Mode::from_raw_mode(0o644);

#[test]
fn open_flags_follow_the_man_page() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let path = mount.path("f");
    fs::write(&path, "content").expect("the file is written");
    let open = |flags| rustix::fs::open(&path, flags, RW);
    assert_eq!(
        open(OFlags::CREATE | OFlags::EXCL | OFlags::RDWR).err(),
        Some(Errno::EXIST)
    );
    assert_eq!(open(OFlags::DIRECTORY).err(), Some(Errno::NOTDIR));
    assert_eq!(
        rustix::fs::open(mount.path(""), OFlags::WRONLY, RW).err(),
        Some(Errno::ISDIR)
    );
    let read_only = File::from(open(OFlags::RDONLY).expect("the file opens"));
    assert_eq!(errno(read_only.write_at(b"x", 0)), raw(Errno::BADF));
    let write_only = File::from(open(OFlags::WRONLY).expect("the file opens"));
    assert_eq!(errno(write_only.read_at(&mut [0], 0)), raw(Errno::BADF));
    drop(open(OFlags::RDWR | OFlags::TRUNC).expect("the file opens"));
    assert_eq!(fs::metadata(&path).expect("the file exists").len(), 0);
    std::os::unix::fs::symlink("f", mount.path("link")).expect("symlink was created");
    let followed = rustix::fs::open(mount.path("link"), OFlags::NOFOLLOW | OFlags::RDONLY, RW);
    assert_eq!(followed.err(), Some(Errno::LOOP));
    assert_eq!(
        rustix::fs::open(mount.path("none"), OFlags::RDONLY, RW).err(),
        Some(Errno::NOENT)
    );
}

#[test]
fn running_executable_cannot_be_modified() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let path = mount.path("program");
    fs::copy("/bin/sleep", &path).expect("the file is copied");
    let before = fs::read(&path).expect("the file is read");
    let mut running = Command::new(&path)
        .arg("100")
        .spawn()
        .expect("the process starts");
    let open = |flags| rustix::fs::open(&path, flags, RW).err();
    for access in [OFlags::WRONLY, OFlags::RDWR] {
        assert_eq!(open(access), Some(Errno::TXTBSY));
        assert_eq!(open(access | OFlags::TRUNC), Some(Errno::TXTBSY));
    }
    // POSIX leaves this case unspecified. The result is the same as on ext4.
    assert_eq!(open(OFlags::RDONLY | OFlags::TRUNC), Some(Errno::TXTBSY));
    assert_eq!(open(OFlags::RDONLY), None);
    assert!(fs::read(&path).expect("the file is read") == before);
    assert!(
        running
            .try_wait()
            .expect("the child can be polled")
            .is_none()
    );
    running.kill().expect("the process is killed");
    running.wait().expect("the process exits");
    // The kernel may release the executable only a moment after the process exits.
    assert!(eventually(|| open(OFlags::WRONLY).is_none()));
    assert!(eventually(|| open(OFlags::RDONLY | OFlags::TRUNC).is_none()));
    assert_eq!(fs::metadata(&path).expect("the file exists").len(), 0);
}

#[test]
fn o_tmpfile_is_rejected_cleanly() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    for _ in 0..2 {
        let result = rustix::fs::open(mount.path(""), OFlags::TMPFILE | OFlags::RDWR, RW);
        assert_eq!(result.err(), Some(Errno::OPNOTSUPP));
    }
    // On this error, applications fall back to creating a named file.
    fs::write(mount.path("named"), "x").expect("the file is written");
}

#[test]
fn appending_handles_never_overwrite_one_another() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let path = mount.path("log");
    let open = || {
        OpenOptions::new()
            .append(true)
            .create(true)
            .open(&path)
            .expect("the file opens")
    };
    let mut a = open();
    let mut b = open();
    for i in 0..100 {
        write!(a, "a{i:03}").expect("the data is written");
        write!(b, "b{i:03}").expect("the data is written");
    }
    let expected: String = (0..100).map(|i| format!("a{i:03}b{i:03}")).collect();
    assert_eq!(
        fs::read_to_string(&path).expect("the file is read"),
        expected
    );
}

#[test]
fn an_append_at_an_outdated_offset_overwrites_nothing() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    fs::write(mount.path("log"), "one").expect("the file is written");
    mount.upload_as(&silent_actor(), "log", b"one two");
    let mut file = OpenOptions::new()
        .append(true)
        .open(mount.path("log"))
        .expect("the file opens");
    file.write_all(b" three").expect("the file is written");
    drop(file);
    let stored = mount
        .drive()
        .node(mount.node_id("log"))
        .expect("the file is committed");
    assert_eq!(stored.size_bytes(), "one two three".len() as u64);
}

#[test]
fn o_direct_appends_stay_in_order() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let path = mount.path("log");
    let flags = OFlags::CREATE | OFlags::WRONLY | OFlags::APPEND | OFlags::DIRECT;
    let bytes: Vec<u8> = (0..4_u32 << 20)
        .flat_map(|i| i.wrapping_mul(2_654_435_761).to_le_bytes())
        .collect();
    let mut file = File::from(rustix::fs::open(&path, flags, RW).expect("the file opens"));
    for _ in 0..3 {
        file.write_all(&bytes).expect("the data is written");
    }
    drop(file);
    assert!(fs::read(&path).expect("the file is read") == bytes.repeat(3));
}

#[test]
fn clearing_o_append_restores_writes_at_an_offset() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let path = mount.path("f");
    fs::write(&path, "0123456789").expect("the file is written");
    let file = OpenOptions::new()
        .append(true)
        .open(&path)
        .expect("the file opens");
    rustix::fs::fcntl_setfl(&file, OFlags::empty()).expect("flags were set");
    file.write_all_at(b"ab", 3).expect("the data is written");
    rustix::fs::fcntl_setfl(&file, OFlags::APPEND).expect("flags were set");
    file.write_all_at(b"!", 0).expect("the data is written");
    assert_eq!(fs::read(&path).expect("the file is read"), b"012ab56789!");
}

#[test]
fn writes_are_immediately_visible_to_other_handles() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let path = mount.path("shared");
    let writer = File::create(&path).expect("file was created");
    let reader = File::open(&path).expect("the file opens");
    let mut bytes = [0; 4];
    for i in 0..200_u32 {
        writer
            .write_all_at(&i.to_le_bytes(), u64::from(i % 7) * 4)
            .expect("the data is written");
        reader
            .read_exact_at(&mut bytes, u64::from(i % 7) * 4)
            .expect("the data is read");
        assert_eq!(u32::from_le_bytes(bytes), i);
    }
    assert_eq!(reader.metadata().expect("the file exists").len(), 28);
}

#[test]
fn an_unlinked_open_file_stays_usable() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let path = mount.path("doomed");
    fs::write(&path, "before").expect("the file is written");
    let mut file = OpenOptions::new()
        .read(true)
        .write(true)
        .open(&path)
        .expect("the file opens");
    fs::remove_file(&path).expect("the file is removed");
    assert_eq!(errno(fs::metadata(&path)), raw(Errno::NOENT));
    assert_eq!(file.metadata().expect("the file exists").nlink(), 0);
    file.seek(SeekFrom::End(0)).expect("the file seeks");
    file.write_all(b" and after").expect("the data is written");
    file.sync_all().expect("the file is synced");
    file.rewind().expect("the file seeks");
    let mut text = String::new();
    file.read_to_string(&mut text).expect("the text is read");
    assert_eq!(text, "before and after");
    file.set_len(3).expect("the file is truncated");
    assert_eq!(file.metadata().expect("the file exists").len(), 3);
    // The name can be used for another file in the meantime.
    fs::write(&path, "new").expect("the file is written");
    assert_ne!(
        fs::metadata(&path).expect("the file exists").ino(),
        file.metadata().expect("the file exists").ino()
    );
}

#[test]
fn a_new_file_unlinked_before_its_first_close_works() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let path = mount.path("scratch");
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .create_new(true)
        .open(&path)
        .expect("file was created");
    fs::remove_file(&path).expect("the file is removed");
    file.write_all_at(&[7; 100_000], 5)
        .expect("the data is written");
    let mut bytes = vec![0; 100_005];
    file.read_exact_at(&mut bytes, 0).expect("the data is read");
    assert!(bytes[..5].iter().all(|b| *b == 0) && bytes[5..].iter().all(|b| *b == 7));
    assert_eq!(file.metadata().expect("the file exists").nlink(), 0);
}

#[test]
fn a_replaced_open_file_stays_usable() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    fs::write(mount.path("old"), "old").expect("the file is written");
    fs::write(mount.path("new"), "new").expect("the file is written");
    let mut old = File::open(mount.path("old")).expect("the file opens");
    fs::rename(mount.path("new"), mount.path("old")).expect("the file is renamed");
    let mut text = String::new();
    old.read_to_string(&mut text).expect("the text is read");
    assert_eq!(
        (
            text.as_str(),
            old.metadata().expect("the file exists").nlink()
        ),
        ("old", 0)
    );
    assert_eq!(
        fs::read_to_string(mount.path("old")).expect("the file is read"),
        "new"
    );
}

/// The environment variable that passes the path of the mapped file to the child process that the
/// following test starts.
const MAPPED_PATH_VAR: &str = "LARDER_TEST_MAPPED";

#[test]
#[expect(
    clippy::disallowed_methods,
    reason = "a test talks to the process that it starts"
)]
fn shared_mappings_and_system_calls_see_the_same_bytes() {
    if let Some(path) = std::env::var_os(MAPPED_PATH_VAR) {
        return map_and_call(path.as_ref());
    }
    let Some(mount) = TestMount::new() else {
        return;
    };
    // Run this in a separate process. A page fault holds the process's memory lock until the FUSE
    // request is served, and a serving thread in the same process may need that lock to allocate
    // memory.
    let test_name = "mounts::posix::files::shared_mappings_and_system_calls_see_the_same_bytes";
    let executable = std::env::current_exe().expect("the test binary has a path");
    let mut command = std::process::Command::new(executable);
    let status = command
        .args(["--exact", test_name])
        .env(MAPPED_PATH_VAR, mount.path("mapped"))
        .status()
        .expect("the process starts");
    assert!(status.success(), "{status}");
    assert!(
        mount.path("mapped").exists(),
        "the other process ran no test"
    );
}

fn map_and_call(path: &std::path::Path) {
    const LEN: usize = 3 * 4096 + 100;
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(true)
        .open(path)
        .expect("file was created");
    file.set_len(LEN as u64).expect("the file is extended");
    let prot = rustix::mm::ProtFlags::READ | rustix::mm::ProtFlags::WRITE;
    let flags = rustix::mm::MapFlags::SHARED;
    // SAFETY: a new map of LEN bytes of a file with that length, used through one slice until it is
    // unmapped.
    let address = unsafe { rustix::mm::mmap(std::ptr::null_mut(), LEN, prot, flags, &file, 0) }
        .expect("the file is mapped");
    // SAFETY: as above.
    let map = unsafe { std::slice::from_raw_parts_mut(address.cast::<u8>(), LEN) };
    map[5000..5005].copy_from_slice(b"by it");
    // SAFETY: the map exists.
    unsafe { rustix::mm::msync(address, LEN, rustix::mm::MsyncFlags::SYNC) }
        .expect("the map is synced");
    let mut bytes = [0; 5];
    file.read_exact_at(&mut bytes, 5000)
        .expect("the data is read");
    assert_eq!(&bytes, b"by it");
    file.write_all_at(b"by us", 9000)
        .expect("the data is written");
    assert_eq!(&map[9000..9005], b"by us");
    map[LEN - 1] = 9;
    // SAFETY: the slice is not used from here on.
    unsafe { rustix::mm::munmap(address, LEN) }.expect("the map is removed");
    drop(file);
    let contents = fs::read(path).expect("the file is read");
    assert_eq!(
        (contents.len(), contents[LEN - 1], &contents[5000..5005]),
        (LEN, 9, &b"by it"[..])
    );
    map_and_append(&path.with_extension("log"));
}

/// Checks that a changed page is written back to its own offset, even if the handle was opened for
/// appending.
fn map_and_append(path: &std::path::Path) {
    fs::write(path, "0123456789").expect("the file is written");
    let file = OpenOptions::new()
        .read(true)
        .append(true)
        .open(path)
        .expect("the file opens");
    let prot = rustix::mm::ProtFlags::READ | rustix::mm::ProtFlags::WRITE;
    let flags = rustix::mm::MapFlags::SHARED;
    // SAFETY: a new map of the 10 bytes of the file, used through one slice until it is unmapped.
    let address = unsafe { rustix::mm::mmap(std::ptr::null_mut(), 10, prot, flags, &file, 0) }
        .expect("the file is mapped");
    // SAFETY: as above.
    let map = unsafe { std::slice::from_raw_parts_mut(address.cast::<u8>(), 10) };
    map[3] = b'x';
    // SAFETY: the map exists.
    unsafe { rustix::mm::msync(address, 10, rustix::mm::MsyncFlags::SYNC) }
        .expect("the map is synced");
    // SAFETY: the slice is not used from here on.
    unsafe { rustix::mm::munmap(address, 10) }.expect("the map is removed");
    drop(file);
    assert_eq!(fs::read(path).expect("the file is read"), b"012x456789");
}

#[test]
fn large_odd_sized_reads_and_writes_round_trip() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let path = mount.path("large");
    let bytes: Vec<u8> = (0..5_000_011_u32)
        .map(|i| (i.wrapping_mul(2_654_435_761) >> 13) as u8)
        .collect();
    let mut file = File::create(&path).expect("file was created");
    for block in bytes.chunks(77_777) {
        file.write_all(block).expect("the data is written");
    }
    drop(file);
    assert!(fs::read(&path).expect("the file is read") == bytes);
    let direct = rustix::fs::open(&path, OFlags::RDONLY | OFlags::DIRECT, RW)
        .expect("the file opens with O_DIRECT");
    let mut read = Vec::new();
    File::from(direct)
        .read_to_end(&mut read)
        .expect("the data is read");
    assert!(read == bytes);
}

#[test]
fn other_calls_behave_as_on_a_disk() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    fs::write(mount.path("f"), "x").expect("the file is written");
    let file = File::open(mount.path("f")).expect("the file opens");
    // SAFETY: TIOCGWINSZ fills a winsize, for which the buffer has room.
    let result = unsafe {
        libc::ioctl(
            std::os::fd::AsRawFd::as_raw_fd(&file),
            libc::TIOCGWINSZ,
            &mut [0_u16; 4],
        )
    };
    assert_eq!(
        (result, std::io::Error::last_os_error().raw_os_error()),
        (-1, Some(libc::ENOTTY))
    );
    let mut ready = [rustix::event::PollFd::new(
        &file,
        rustix::event::PollFlags::IN,
    )];
    assert_eq!(rustix::event::poll(&mut ready, None), Ok(1));
    let usage = rustix::fs::statvfs(mount.path("f")).expect("the usage is known");
    assert!(usage.f_bavail > 0 && usage.f_namemax == 255);
    rustix::fs::syncfs(&file).expect("the mount is synced");
    File::open(mount.path(""))
        .expect("the file opens")
        .sync_all()
        .expect("a folder can be synced");
}
