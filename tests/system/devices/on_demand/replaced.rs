//! Tests files that are replaced on the server while they are open on a device.

use crate::support::eventually;
use crate::support::mapping::Mapping;
use crate::support::remote::{MIB, RemoteWorld, names};
use std::fs::{self, File, OpenOptions};
use std::io::Read;
use std::os::unix::fs::FileExt;

#[test]
fn an_open_file_keeps_its_version_if_the_server_replaces_it() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let cases = [("smaller", 12, 2), ("larger", 4, 12), ("same", 6, 6)];
    let contents: Vec<_> = cases
        .iter()
        .map(|(_, old, new)| {
            (
                world.random_bytes(old * MIB),
                world.random_bytes(new * MIB + 1),
            )
        })
        .collect();
    cases
        .iter()
        .zip(&contents)
        .for_each(|((name, ..), (old, _))| world.put(name, old));
    let device = world.mount();
    for ((name, ..), (old, new)) in cases.iter().zip(&contents) {
        let mut file = File::open(world.file(name)).expect("the file opens");
        let mut bytes = vec![0; MIB as usize];
        file.read_exact(&mut bytes).expect("the data is read");
        world.put(name, new);
        let size = || {
            fs::metadata(world.file(name))
                .expect("the file exists")
                .len()
        };
        assert!(
            eventually(|| size() == new.len() as u64),
            "{name}: {}",
            size()
        );
        assert!(
            world.read(name).expect("the file is read") == *new,
            "{name}: a new handle"
        );
        assert_eq!(
            file.metadata().expect("the file exists").len(),
            old.len() as u64,
            "{name}: fstat"
        );
        // Data that was not fetched before is only in the server's history now.
        file.read_to_end(&mut bytes).expect("the data is read");
        assert!(
            bytes == *old,
            "{name}: {} of {} bytes",
            bytes.len(),
            old.len()
        );
        let mut tail = vec![0; 1000];
        file.read_exact_at(&mut tail, old.len() as u64 - 1000)
            .expect("the data is read");
        assert!(
            tail == old[old.len() - 1000..] && Mapping::new(&file).bytes() == &old[..],
            "{name}: pread(2), mmap(2)"
        );
        drop(file);
        assert!(
            world.read(name).expect("the file is read") == *new,
            "{name}: afterwards"
        );
    }
    world.shut_down(device);
}

#[test]
fn an_open_file_deleted_on_the_server_is_read_to_its_end() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let content = world.random_bytes(6 * MIB);
    world.put("f", &content);
    let device = world.mount();
    let mut file = File::open(world.file("f")).expect("the file opens");
    let mut bytes = vec![0; MIB as usize];
    file.read_exact(&mut bytes).expect("the data is read");
    world.send("DELETE", "f", &[]);
    assert!(eventually(|| !world.file("f").exists()));
    file.read_to_end(&mut bytes).expect("the data is read");
    assert!(bytes == content);
    world.shut_down(device);
}

#[test]
fn writer_keeps_its_version_if_the_server_replaces_it() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let old = world.random_bytes(6 * MIB);
    let new = world.random_bytes(4 * MIB + 1);
    world.put("f", &old);
    let device = world.mount();
    let mut reader = File::open(world.file("f")).expect("the file opens");
    let writer = OpenOptions::new()
        .read(true)
        .write(true)
        .open(world.file("f"))
        .expect("the file opens");
    let mut bytes = vec![0; MIB as usize];
    reader.read_exact(&mut bytes).expect("the data is read");
    world.put("f", &new);
    assert!(eventually(|| fs::metadata(world.file("f"))
        .expect("the file exists")
        .len()
        == new.len() as u64));
    assert!(
        world.read("f").expect("the file is read") == new,
        "a new handle reads the wrong bytes"
    );
    reader.read_to_end(&mut bytes).expect("the data is read");
    assert!(
        bytes == old,
        "the old handle reads the wrong bytes: {} of {}",
        bytes.len(),
        old.len()
    );

    let mut expected = old;
    expected.truncate(5 * MIB as usize);
    expected[..4].copy_from_slice(b"late");
    writer
        .write_all_at(b"late", 0)
        .expect("the data is written");
    writer.set_len(5 * MIB).expect("the file is truncated");
    assert_eq!(
        reader.metadata().expect("the file exists").len(),
        5 * MIB,
        "fstat(2)"
    );
    assert!(
        Mapping::new(&reader).bytes() == &expected[..],
        "the old mapping does not show the late write"
    );
    writer.sync_all().expect("the file is synced");
    assert!(
        world.read("f").expect("the file is read") == new
            && world
                .read(&copy_name(&world.device.mount_point()))
                .expect("the file is read")
                == expected
    );
    writer
        .write_all_at(b"LATE", 0)
        .expect("the data is written");
    expected[..4].copy_from_slice(b"LATE");
    drop((reader, writer));
    assert!(eventually(|| world
        .read(&copy_name(&world.device.mount_point()))
        .expect("the file is read")
        == expected));
    assert_eq!(
        names(&world.device.mount_point()),
        ["f", &copy_name(&world.device.mount_point())]
    );
    assert!(world.read("f").expect("the file is read") == new);
    world.shut_down(device);
}

#[test]
fn a_late_write_fetches_the_rest_of_the_replaced_version() {
    let Some(world) = RemoteWorld::new() else {
        return;
    };
    let mut expected = world.random_bytes(6 * MIB);
    world.put("f", &expected);
    let device = world.mount();
    let writer = OpenOptions::new()
        .read(true)
        .write(true)
        .open(world.file("f"))
        .expect("the file opens");
    world.put("f", b"new");
    assert!(eventually(|| fs::metadata(world.file("f"))
        .expect("the file exists")
        .len()
        == 3));
    for text in [b"late", b"LATE"] {
        writer.write_all_at(text, MIB).expect("the data is written");
        writer.sync_all().expect("the file is synced");
        expected[MIB as usize..][..4].copy_from_slice(text);
        // The server also gets the late write once the change is sent.
        let copy = copy_name(&world.device.mount_point()).replace(' ', "%20");
        let read = || {
            world
                .server()
                .client()
                .send("GET", &format!("/dav/home/{copy}"), &[], b"")
        };
        assert!(
            eventually(|| read().is_ok_and(|response| response.body == expected)),
            "the copy"
        );
    }
    let mut bytes = vec![0; expected.len()];
    writer
        .read_exact_at(&mut bytes, 0)
        .expect("the data is read");
    assert!(bytes == expected, "the old descriptor");
    assert!(
        world
            .read(&copy_name(&world.device.mount_point()))
            .expect("the file is read")
            == expected
            && world.read("f").expect("the file is read") == b"new"
    );
    drop(writer);
    world.shut_down(device);
}

/// Returns the name of the conflict copy of `f`.
fn copy_name(mount: &std::path::Path) -> String {
    names(mount)
        .into_iter()
        .find(|name| name.starts_with("f (conflict from admin on "))
        .expect("there is a conflict copy")
}
