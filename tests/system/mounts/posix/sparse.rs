//! Tests holes, allocation, copies within the drive, and file lengths.

use super::{errno, raw};
use crate::support::mount::TestMount;
use rustix::fs::{FallocateFlags, Mode, OFlags, SeekFrom};
use rustix::io::Errno;
use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

const MIB: u64 = 1 << 20;
/// The maximum file size.
const MAX_FILE_BYTES: u64 = (1 << 44) - 4096;

fn create_file(path: &Path) -> File {
    OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(true)
        .open(path)
        .expect("file was created")
}

fn bytes_at(file: &File, offset: u64, len: usize) -> Vec<u8> {
    let mut bytes = vec![1; len];
    file.read_exact_at(&mut bytes, offset)
        .expect("the data is read");
    bytes
}

#[test]
fn holes_read_as_zeros_and_take_no_space() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let path = mount.path("sparse");
    let file = create_file(&path);
    file.write_all_at(b"start", 0).expect("the data is written");
    file.write_all_at(b"end", 1 << 40)
        .expect("the data is written");
    assert_eq!(bytes_at(&file, 3 * MIB, 100), [0; 100]);
    drop(file);
    let stat = fs::metadata(&path).expect("the file exists");
    assert_eq!(stat.len(), (1 << 40) + 3);
    assert!(stat.blocks() < 10_000, "{} blocks", stat.blocks());
    let file = File::open(&path).expect("the file opens");
    assert_eq!(
        (bytes_at(&file, 0, 5), bytes_at(&file, 1 << 40, 3)),
        (b"start".to_vec(), b"end".to_vec())
    );
}

#[test]
fn data_and_holes_are_found_by_lseek() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let path = mount.path("seek");
    let file = create_file(&path);
    file.write_all_at(&[1; 1000], 8 * MIB)
        .expect("the data is written");
    file.set_len(16 * MIB).expect("the file is extended");
    for state in ["open", "committed"] {
        let data = rustix::fs::seek(&file, SeekFrom::Data(0)).expect("there is data");
        assert!(data > 0 && data <= 8 * MIB, "{state}: data at {data}");
        assert_eq!(rustix::fs::seek(&file, SeekFrom::Hole(0)), Ok(0), "{state}");
        let hole = rustix::fs::seek(&file, SeekFrom::Hole(8 * MIB)).expect("the end is a hole");
        assert!(
            (8 * MIB + 1000..16 * MIB).contains(&hole),
            "{state}: hole at {hole}"
        );
        assert_eq!(
            rustix::fs::seek(&file, SeekFrom::Data(hole)),
            Err(Errno::NXIO),
            "{state}"
        );
        assert_eq!(
            rustix::fs::seek(&file, SeekFrom::Data(16 * MIB)),
            Err(Errno::NXIO),
            "{state}"
        );
        file.sync_all().expect("the file is synced");
    }
}

#[test]
fn fallocate_extends_punches_and_zeroes() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let path = mount.path("allocated");
    let file = create_file(&path);
    let allocate = |mode, offset, len| rustix::fs::fallocate(&file, mode, offset, len);
    let len = || file.metadata().expect("the file exists").len();
    allocate(FallocateFlags::empty(), 0, MIB).expect("the range is extended");
    assert_eq!((len(), bytes_at(&file, MIB - 10, 10)), (MIB, vec![0; 10]));
    allocate(FallocateFlags::KEEP_SIZE, MIB, MIB).expect("the range is kept");
    assert_eq!(len(), MIB);
    assert_eq!(
        file.metadata().expect("the file exists").blocks(),
        MIB / 512,
        "allocated bytes count"
    );
    file.write_all_at(&[7; 300_000], 0)
        .expect("the data is written");
    file.sync_all().expect("the file is synced");
    allocate(
        FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
        100_000,
        50_000,
    )
    .expect("the range is punched");
    assert_eq!(
        bytes_at(&file, 99_999, 50_002),
        [vec![7], vec![0; 50_000], vec![7]].concat()
    );
    allocate(FallocateFlags::ZERO_RANGE, MIB - 5, 10).expect("the range is zeroed");
    assert_eq!(len(), MIB + 5);
    allocate(
        FallocateFlags::ZERO_RANGE | FallocateFlags::KEEP_SIZE,
        10,
        2 * MIB,
    )
    .expect("the range is zeroed");
    assert_eq!((len(), bytes_at(&file, 9, 3)), (MIB + 5, vec![7, 0, 0]));
    for _ in 0..2 {
        assert_eq!(
            allocate(FallocateFlags::COLLAPSE_RANGE, 0, 4096),
            Err(Errno::OPNOTSUPP)
        );
    }
    drop(file);
    assert_eq!(fs::metadata(&path).expect("the file exists").len(), MIB + 5);
}

/// The read must be complete even though it spans more fragments than the 1024 iovecs that the
/// kernel accepts at once. Source: UIO_MAXIOV in include/uapi/linux/uio.h.
#[test]
fn read_spanning_thousands_of_fragments_is_complete() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let path = mount.path("pieces");
    let mut expected = vec![1_u8; MIB as usize];
    fs::write(&path, &expected).expect("the file is written");
    let file = OpenOptions::new()
        .write(true)
        .open(&path)
        .expect("the file opens");
    for at in (0..expected.len()).step_by(512) {
        expected[at] = 2;
        file.write_all_at(&[2], at as u64)
            .expect("the data is written");
    }
    let direct = rustix::fs::open(&path, OFlags::RDONLY | OFlags::DIRECT, Mode::empty());
    let direct = File::from(direct.expect("the file opens with O_DIRECT"));
    assert!(bytes_at(&direct, 0, expected.len()) == expected);
}

#[test]
fn truncated_bytes_do_not_come_back() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let file = create_file(&mount.path("cut"));
    file.write_all_at(&[9; 10_000], 0)
        .expect("the data is written");
    file.set_len(100).expect("file was truncated");
    file.set_len(10_000).expect("the file is extended");
    assert_eq!(bytes_at(&file, 99, 3), [9, 0, 0]);
    assert_eq!(bytes_at(&file, 5000, 5000), [0; 5000]);
    let path = mount.path("cut");
    rustix::fs::ftruncate(&file, 50).expect("file was truncated");
    file.sync_all().expect("the file is synced");
    assert_eq!(fs::read(&path).expect("the file is read"), [9; 50]);
    let before = fs::metadata(&path).expect("the file exists");
    File::create(&path).expect("the file is emptied");
    let after = fs::metadata(&path).expect("the file exists");
    assert_eq!((after.len(), after.ino()), (0, before.ino()));
}

#[test]
fn copy_file_range_shares_chunks() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let bytes: Vec<u8> = (0..4 * MIB).map(|i| (i * 7 + i / 4096) as u8).collect();
    fs::write(mount.path("from"), &bytes).expect("the file is written");
    let from = File::open(mount.path("from")).expect("the file opens");
    let to = create_file(&mount.path("to"));
    let mut read = 0;
    let mut written = 10;
    while read < bytes.len() as u64 {
        let remaining = bytes.len() - read as usize;
        let copied =
            rustix::fs::copy_file_range(&from, Some(&mut read), &to, Some(&mut written), remaining);
        assert!(copied.expect("the range is copied") > 0);
    }
    drop(to);
    let copy = fs::read(mount.path("to")).expect("the file is read");
    assert!(copy[..10] == [0; 10] && copy[10..] == bytes[..]);
    let end = rustix::fs::copy_file_range(&from, Some(&mut read), &from, Some(&mut 0), 10);
    assert!(matches!(end, Ok(0) | Err(Errno::BADF)), "{end:?}");
    let copied = fs::copy(mount.path("from"), mount.path("again")).expect("the file is copied");
    assert_eq!(copied, bytes.len() as u64);
    assert!(fs::read(mount.path("again")).expect("the file is read") == bytes);
}

#[test]
fn rejects_offsets_beyond_the_maximum_file_size() {
    let Some(mount) = TestMount::new() else {
        return;
    };
    let file = create_file(&mount.path("huge"));
    let error_number = errno(file.write_at(b"x", i64::MAX as u64));
    assert!(
        error_number == raw(Errno::FBIG) || error_number == raw(Errno::INVAL),
        "{error_number}"
    );
    assert_eq!(errno(file.write_at(b"x", MAX_FILE_BYTES)), raw(Errno::FBIG));
    assert_eq!(errno(file.set_len(MAX_FILE_BYTES + 1)), raw(Errno::FBIG));
    assert_eq!(file.metadata().expect("the file exists").len(), 0);
    file.write_all_at(b"x", MAX_FILE_BYTES - 1)
        .expect("the file is written");
    assert_eq!(
        file.metadata().expect("the file exists").len(),
        MAX_FILE_BYTES
    );
}
