//! Tests that names are bytes: names that differ only in case or Unicode normalization are
//! different files in every frontend.

use crate::support::eventually;
use crate::support::world::{Device, World};
use std::collections::BTreeMap;
use std::fs;

/// Names that other systems treat as equal under case folding or Unicode normalization.
const SIMILAR_NAMES: [&str; 10] = [
    "README",
    "Readme",
    "readme",
    "caf\u{e9}",
    "cafe\u{301}",
    "CAF\u{c9}",
    "\u{c5}",
    "A\u{30a}",
    "\u{212b}",
    "stra\u{df}e",
];

/// Contents by name.
type Files = BTreeMap<String, Vec<u8>>;

/// Encodes a name for a URL, with each byte escaped.
fn percent_encode(name: &str) -> String {
    name.bytes().map(|byte| format!("%{byte:02X}")).collect()
}

fn percent_decode(text: &str) -> String {
    let mut parts = text.split('%');
    let mut bytes = parts
        .next()
        .expect("split returns at least one part")
        .as_bytes()
        .to_vec();
    for part in parts {
        bytes.push(u8::from_str_radix(&part[..2], 16).expect("the digits are hexadecimal"));
        bytes.extend_from_slice(&part.as_bytes()[2..]);
    }
    String::from_utf8(bytes).expect("the text is UTF-8")
}

/// Returns the files that WebDAV shows in a folder.
fn files_on_server(world: &World, folder: &str) -> Files {
    let mut client = world.server().client();
    let prefix = format!("/dav/home/{folder}/");
    let listing = client
        .ok("PROPFIND", &prefix, &[("Depth", "1")], b"")
        .text();
    let hrefs = listing
        .split("href>")
        .filter_map(|part| part.split_once("</"));
    let names = hrefs
        .filter_map(|(href, _)| href.split_once(&prefix))
        .map(|(_, name)| percent_decode(name));
    let names: Vec<String> = names
        .filter(|name| !name.is_empty() && !name.ends_with('/'))
        .collect();
    let body = |name: &str| world.get(&format!("{folder}/{}", percent_encode(name)));
    names
        .into_iter()
        .map(|name| (name.clone(), body(&name)))
        .collect()
}

fn files_on_device(device: &Device, folder: &str) -> Files {
    let names = fs::read_dir(device.path(folder)).expect("the folder is listed");
    let names = names.map(|entry| {
        entry
            .expect("the entry is readable")
            .file_name()
            .into_string()
            .expect("the name is UTF-8")
    });
    // A file that was deleted since the listing is skipped; the next call sees the change.
    names
        .filter_map(|name| {
            Some((
                name.clone(),
                fs::read(device.path(folder).join(&name)).ok()?,
            ))
        })
        .collect()
}

#[track_caller]
fn assert_converges(world: &World, devices: &[&Device], folder: &str, expected: &Files) {
    devices.iter().for_each(|device| device.push());
    assert_eq!(files_on_server(world, folder), *expected, "over WebDAV");
    for (i, device) in devices.iter().enumerate() {
        assert!(
            eventually(|| files_on_device(device, folder) == *expected),
            "device {i}: got {:?}, expected {expected:?}",
            files_on_device(device, folder)
        );
    }
}

fn put(world: &World, path: &str, name: &str, body: &[u8]) {
    world.server().client().ok(
        "PUT",
        &format!("/dav/home/{path}/{}", percent_encode(name)),
        &[],
        body,
    );
}

fn rename_on_server(world: &World, folder: &str, from: &str, to: &str) {
    let from = percent_encode(from);
    let to = format!("/dav/home/{folder}/{}", percent_encode(to));
    let headers = [("Destination", to.as_str()), ("Overwrite", "T")];
    world
        .server()
        .client()
        .ok("MOVE", &format!("/dav/home/{folder}/{from}"), &headers, b"");
}

#[test]
fn names_differing_in_case_or_unicode_form_stay_separate() {
    let Some(world) = World::new() else { return };
    world
        .server()
        .client()
        .ok("MKCOL", "/dav/home/alike", &[], b"");
    let one = world.device();
    let two = world.device();
    assert!(eventually(|| one.path("alike").exists()));
    let mut files = Files::new();
    for (i, name) in SIMILAR_NAMES.iter().enumerate() {
        let body = format!("{i}: {name}").into_bytes();
        // Alternate between the device and WebDAV. Always create the decomposed Å on the device,
        // because over WebDAV a differently normalized name would resolve to the existing file.
        if i % 2 == 0 || *name == "A\u{30a}" {
            one.write(&format!("alike/{name}"), &body);
        } else {
            put(&world, "alike", name, &body);
        }
        files.insert((*name).to_owned(), body);
    }
    assert_eq!(files.len(), SIMILAR_NAMES.len());
    assert_converges(&world, &[&one, &two], "alike", &files);
    // A variant that does not exist must not resolve to any existing variant.
    assert!(!one.path("alike/CAFE\u{301}").exists());
    for name in ["ReadMe", "STRASSE", "a\u{30a}"] {
        assert!(!one.path("alike").join(name).exists(), "{name}");
        let response = world.server().client().send(
            "GET",
            &format!("/dav/home/alike/{}", percent_encode(name)),
            &[],
            b"",
        );
        assert_eq!(response.expect("the server responds").status, 404, "{name}");
    }
    // Now change, rename and delete files, from either side.
    let rename_expected = |files: &mut Files, from: &str, to: &str| {
        let body = files.remove(from).expect("the name exists");
        files.insert(to.to_owned(), body);
    };
    let folder = one.path("alike");
    fs::rename(folder.join("README"), folder.join("ReadMe")).expect("the file is renamed");
    rename_expected(&mut files, "README", "ReadMe");
    fs::rename(folder.join("caf\u{e9}"), folder.join("cafe\u{301}")).expect("the file is renamed");
    rename_expected(&mut files, "caf\u{e9}", "cafe\u{301}");
    one.write("alike/readme", b"changed");
    files.insert("readme".to_owned(), b"changed".to_vec());
    assert_converges(&world, &[&one, &two], "alike", &files);
    rename_on_server(&world, "alike", "A\u{30a}", "\u{c5}");
    rename_expected(&mut files, "A\u{30a}", "\u{c5}");
    rename_on_server(&world, "alike", "Readme", "README");
    rename_expected(&mut files, "Readme", "README");
    fs::remove_file(folder.join("\u{212b}")).expect("the file is removed");
    files.remove("\u{212b}");
    assert_converges(&world, &[&one, &two], "alike", &files);
    world.shut_down(vec![one, two]);
}

#[test]
fn similar_names_from_both_sides_are_two_files() {
    let Some(world) = World::new() else { return };
    world
        .server()
        .client()
        .ok("MKCOL", "/dav/home/both", &[], b"");
    put(&world, "both", "old", b"old");
    put(&world, "both", "Older", b"older");
    let one = world.device();
    let two = world.device();
    assert!(eventually(
        || files_on_device(&one, "both").len() == 2 && files_on_device(&two, "both").len() == 2
    ));
    world.disconnect();
    one.write("both/caf\u{e9}", b"of the device");
    one.write("both/notes", b"of the device");
    fs::create_dir(one.path("both/Folder")).expect("folder was created");
    one.write("both/Folder/file", b"of the device");
    fs::rename(one.path("both/old"), one.path("both/OLD")).expect("the file is renamed");
    fs::rename(one.path("both/Older"), one.path("both/older")).expect("the file is renamed");
    put(&world, "both", "cafe\u{301}", b"of the server");
    put(&world, "both", "Notes", b"of the server");
    put(&world, "both", "folder", b"of the server");
    world.reconnect();
    let expected = [
        ("caf\u{e9}", "of the device"),
        ("cafe\u{301}", "of the server"),
        ("notes", "of the device"),
        ("Notes", "of the server"),
        ("folder", "of the server"),
        ("OLD", "old"),
        ("older", "older"),
    ];
    let files: Files = expected
        .iter()
        .map(|(name, body)| ((*name).to_owned(), body.as_bytes().to_vec()))
        .collect();
    one.push();
    assert_eq!(world.get("both/Folder/file"), b"of the device");
    assert_eq!(files_on_server(&world, "both"), files, "over WebDAV");
    for device in [&one, &two] {
        assert!(
            eventually(|| files_on_device(device, "both") == files),
            "{:?}",
            files_on_device(device, "both")
        );
        assert!(eventually(
            || fs::read(device.path("both/Folder/file")).is_ok_and(|body| body == b"of the device")
        ));
    }
    world.shut_down(vec![one, two]);
}
