//! Tests locks across two doors of one server: WebDAV answers 423 for files that are in use in the mount, and
//! the mount reports files as busy that are locked over WebDAV.

use crate::support::http::{Answer, Client};
use crate::support::server::Place;
use crate::support::{lacking, skip, soon};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use std::fs::{self, File};
use std::io::Result;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

const EXCLUSIVE: &[u8] = br#"<D:lockinfo xmlns:D="DAV:"><D:lockscope><D:exclusive/></D:lockscope>
<D:locktype><D:write/></D:locktype></D:lockinfo>"#;
const PROPERTY: &[u8] =
    br#"<D:propertyupdate xmlns:D="DAV:" xmlns:c="urn:c"><D:set><D:prop><c:color>blue</c:color>
</D:prop></D:set></D:propertyupdate>"#;

/// A request: method, path, headers and body.
type Request = (&'static str, &'static str, &'static [(&'static str, &'static str)], &'static [u8]);

/// A way to keep a file in use: its name, a function that opens the file, and the requests that must be
/// refused meanwhile.
type Hold<'a> = (&'static str, &'a dyn Fn() -> File, Vec<Request>);
/// An operation on a file in the mount, with its name.
type Step = (&'static str, fn(&Path) -> Result<()>);

/// Requests that change the content, the name or the existence of `d/f`. `/dav/home/new` does not exist.
const CHANGES: [Request; 7] = [
    ("LOCK", "/dav/home/d/f", &[("Timeout", "Second-60")], EXCLUSIVE),
    ("PUT", "/dav/home/d/f", &[], b"from WebDAV"),
    ("PUT", "/dav/home/d/f", &[("Content-Range", "bytes 0-0/*")], b"F"),
    ("MOVE", "/dav/home/d/f", &[("Destination", "/dav/home/new")], b""),
    ("MOVE", "/dav/home/other", &[("Destination", "/dav/home/d/f"), ("Overwrite", "T")], b""),
    ("COPY", "/dav/home/other", &[("Destination", "/dav/home/d/f"), ("Overwrite", "T")], b""),
    ("DELETE", "/dav/home/d/f", &[], b""),
];
/// Requests that remove the folder of `d/f`.
const FOLDER: [Request; 2] =
    [("MOVE", "/dav/home/d", &[("Destination", "/dav/home/new")], b""), ("DELETE", "/dav/home/d", &[], b"")];

fn send(client: &mut Client, request: Request) -> Answer {
    let (method, path, headers, body) = request;
    client.send(method, path, headers, body).unwrap_or_else(|e| panic!("{method} {path}: {e}"))
}

/// Creates `d/f` and `other`, and deletes everything else.
fn prepare(client: &mut Client) {
    for gone in ["/dav/home/d", "/dav/home/new", "/dav/home/other"] {
        let answer = once_free(client, ("DELETE", gone, &[], b""));
        assert!([204, 404].contains(&answer.status), "DELETE {gone}: {} {}", answer.status, answer.text());
    }
    client.ok("MKCOL", "/dav/home/d", &[], b"");
    client.ok("PUT", "/dav/home/d/f", &[], b"first");
    client.ok("PUT", "/dav/home/other", &[], b"other");
}

/// Repeats a request until the file is no longer in use: the server learns of the last close only after
/// close(2) has returned.
#[track_caller]
fn once_free(client: &mut Client, request: Request) -> Answer {
    let mut answer = send(client, request);
    let is_free = soon(|| {
        if answer.status == 423 {
            answer = send(client, request);
        }
        answer.status != 423
    });
    assert!(is_free, "{request:?}: still 423");
    answer
}

#[test]
fn files_in_use_in_the_mount_answer_423() {
    if let Some(why) = lacking(true, &["fusermount3"]) {
        return skip(&why);
    }
    let place = Place::new().mounted(300);
    let server = place.start();
    let mut client = server.client();
    let file = place.mount().join("d/f");
    let written = || File::options().read(true).write(true).open(&file).expect("the file opens");
    let locked = || {
        let file = File::open(&file).expect("the file opens");
        flock(&file, FlockOperation::NonBlockingLockExclusive).expect("the file is not locked");
        file
    };
    let holds: [Hold<'_>; 2] = [
        ("open for writing", &written, [&CHANGES[..], &FOLDER].concat()),
        ("locked by flock(2)", &locked, CHANGES.to_vec()),
    ];
    for (what, hold, changes) in holds {
        prepare(&mut client);
        let held = hold();
        for request in &changes {
            let answer = send(&mut client, *request);
            assert_eq!(answer.status, 423, "{what}: {request:?}: {}", answer.text());
        }
        // Other clients can still read and copy the file, and change its properties.
        assert_eq!(client.ok("GET", "/dav/home/d/f", &[], b"").body, b"first", "{what}");
        client.ok("COPY", "/dav/home/d/f", &[("Destination", "/dav/home/new")], b"");
        let noted = client.ok("PROPPATCH", "/dav/home/d/f", &[], PROPERTY);
        assert!(noted.text().contains("200 OK"), "{what}: {}", noted.text());
        drop(held);
        for request in changes {
            prepare(&mut client);
            drop(hold());
            let answer = once_free(&mut client, request);
            assert!(answer.is_success(), "{what}, once: {request:?}: {}", answer.text());
            if let Some(token) = answer.header("lock-token") {
                client.ok("UNLOCK", request.1, &[("Lock-Token", token)], b"");
            }
        }
    }
    server.stop();
    place.assert_no_panic();
}

/// Calls truncate(2), which works by path, without an open file.
fn truncate(path: &Path) -> Result<()> {
    let path = std::ffi::CString::new(path.as_os_str().as_bytes()).expect("the path has no NUL");
    // SAFETY: the path is a C string that lives until the call returns.
    match unsafe { libc::truncate(path.as_ptr(), 1) } {
        0 => Ok(()),
        _ => Err(std::io::Error::last_os_error()),
    }
}

/// Operations that change `f` or replace it.
const STEPS: [Step; 6] = [
    ("open for writing", |f| File::options().write(true).open(f).map(drop)),
    ("open with O_TRUNC", |f| File::options().write(true).truncate(true).open(f).map(drop)),
    ("truncate", truncate),
    ("rename over it", |f| {
        fs::write(f.with_file_name("fresh"), "fresh").and_then(|()| fs::rename(f.with_file_name("fresh"), f))
    }),
    ("rename", |f| fs::rename(f, f.with_file_name("moved"))),
    ("unlink", |f| fs::remove_file(f)),
];

#[test]
fn files_locked_over_webdav_are_busy_in_the_mount() {
    if let Some(why) = lacking(true, &["fusermount3"]) {
        return skip(&why);
    }
    let place = Place::new().mounted(300);
    let server = place.start();
    let mut client = server.client();
    let file = place.mount().join("d/f");
    // A lock of the file itself, and one of its folder with all contents.
    for root in ["/dav/home/d/f", "/dav/home/d"] {
        prepare(&mut client);
        let lock: Request = ("LOCK", root, &[("Timeout", "Second-300"), ("Depth", "infinity")], EXCLUSIVE);
        let answer = once_free(&mut client, lock);
        let token = answer.header("lock-token").expect("there is a token").to_string();
        for (what, step) in STEPS {
            // In a locked folder, no new file can be created either.
            let refused = step(&file).expect_err(what).raw_os_error();
            assert_eq!(refused, Some(Errno::BUSY.raw_os_error()), "{what}, {root} locked");
        }
        assert_eq!(fs::read(&file).expect("a locked file can be read"), b"first");
        // Other WebDAV clients are refused, too. Only a request with the lock token succeeds.
        let property = send(&mut client, ("PROPPATCH", "/dav/home/d/f", &[], PROPERTY));
        assert_eq!(property.status, 423, "{}", property.text());
        let carried = format!("<http://{}{root}> ({token})", server.address());
        client.ok("PUT", "/dav/home/d/f", &[("If", &carried)], b"second");
        assert_eq!(fs::read(&file).expect("the file is read"), b"second");
        client.ok("UNLOCK", root, &[("Lock-Token", &token)], b"");
        for (what, step) in STEPS {
            fs::write(&file, "text").unwrap_or_else(|e| panic!("cannot create the file before {what}: {e}"));
            step(&file).unwrap_or_else(|e| panic!("{what}, {root} unlocked: {e}"));
        }
    }
    server.stop();
    place.assert_no_panic();
}

#[test]
fn unlock_names_a_file_with_several_names_as_it_was_asked() {
    if let Some(why) = lacking(true, &["fusermount3"]) {
        return skip(&why);
    }
    let place = Place::new().mounted(300);
    let server = place.start();
    let mut client = server.client();
    client.ok("PUT", "/dav/home/first", &[], b"one file");
    let [first, second] = ["first", "second"].map(|name| place.mount().join(name));
    fs::hard_link(first, second).expect("the link is made");
    for name in ["first", "second"] {
        client.ok("LOCK", "/dav/home/first", &[("Timeout", "Second-300")], EXCLUSIVE);
        assert_eq!(place.json(&["admin", "unlock", &format!("/{name}")], 60)[0]["path"], name);
    }
    server.stop();
    place.assert_no_panic();
}
