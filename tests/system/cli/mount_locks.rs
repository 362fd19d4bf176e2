//! Tests locking across two frontends of one server. WebDAV responds with 423 for files that are in
//! use in the mount, and the mount reports files locked over WebDAV as busy.

use crate::support::http::{Client, TestResponse};
use crate::support::server::TestEnv;
use crate::support::{eventually, missing_requirement, skip};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use std::fs::{self, File};
use std::io::Result;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

const EXCLUSIVE_LOCK_BODY: &[u8] =
    br#"<D:lockinfo xmlns:D="DAV:"><D:lockscope><D:exclusive/></D:lockscope>
<D:locktype><D:write/></D:locktype></D:lockinfo>"#;
const PROPPATCH_BODY: &[u8] =
    br#"<D:propertyupdate xmlns:D="DAV:" xmlns:c="urn:c"><D:set><D:prop><c:color>blue</c:color>
</D:prop></D:set></D:propertyupdate>"#;

/// A request: method, path, headers and body.
type Request = (
    &'static str,
    &'static str,
    &'static [(&'static str, &'static str)],
    &'static [u8],
);

/// A way to keep a file in use: a name, a function that opens the file, and the requests that must
/// be rejected while it is open.
type Usage<'a> = (&'static str, &'a dyn Fn() -> File, Vec<Request>);
/// An operation on a file in the mount, with its name.
type Step = (&'static str, fn(&Path) -> Result<()>);

/// Requests that change the content, the name or the existence of `d/f`. `/dav/home/new` does not
/// exist.
const CHANGES: [Request; 7] = [
    (
        "LOCK",
        "/dav/home/d/f",
        &[("Timeout", "Second-60")],
        EXCLUSIVE_LOCK_BODY,
    ),
    ("PUT", "/dav/home/d/f", &[], b"from WebDAV"),
    (
        "PUT",
        "/dav/home/d/f",
        &[("Content-Range", "bytes 0-0/*")],
        b"F",
    ),
    (
        "MOVE",
        "/dav/home/d/f",
        &[("Destination", "/dav/home/new")],
        b"",
    ),
    (
        "MOVE",
        "/dav/home/other",
        &[("Destination", "/dav/home/d/f"), ("Overwrite", "T")],
        b"",
    ),
    (
        "COPY",
        "/dav/home/other",
        &[("Destination", "/dav/home/d/f"), ("Overwrite", "T")],
        b"",
    ),
    ("DELETE", "/dav/home/d/f", &[], b""),
];
/// Requests that remove the folder of `d/f`.
const FOLDER_REMOVALS: [Request; 2] = [
    (
        "MOVE",
        "/dav/home/d",
        &[("Destination", "/dav/home/new")],
        b"",
    ),
    ("DELETE", "/dav/home/d", &[], b""),
];

fn send(client: &mut Client, request: Request) -> TestResponse {
    let (method, path, headers, body) = request;
    client
        .send(method, path, headers, body)
        .unwrap_or_else(|e| panic!("{method} {path}: {e}"))
}

/// Creates `d/f` and `other`, and deletes everything else.
fn prepare(client: &mut Client) {
    for path in ["/dav/home/d", "/dav/home/new", "/dav/home/other"] {
        let response = send_when_unlocked(client, ("DELETE", path, &[], b""));
        assert!(
            [204, 404].contains(&response.status),
            "DELETE {path}: {} {}",
            response.status,
            response.text()
        );
    }
    client.ok("MKCOL", "/dav/home/d", &[], b"");
    client.ok("PUT", "/dav/home/d/f", &[], b"first");
    client.ok("PUT", "/dav/home/other", &[], b"other");
}

/// Retries a request until the file is no longer in use, because the server learns of the last
/// close only after close(2) has returned.
#[track_caller]
fn send_when_unlocked(client: &mut Client, request: Request) -> TestResponse {
    let mut response = send(client, request);
    let is_free = eventually(|| {
        if response.status == 423 {
            response = send(client, request);
        }
        response.status != 423
    });
    assert!(is_free, "{request:?}: still 423");
    response
}

#[test]
fn webdav_returns_423_for_files_in_use_in_the_mount() {
    if let Some(reason) = missing_requirement(true, &["fusermount3"]) {
        return skip(&reason);
    }
    let env = TestEnv::new().with_mount(300);
    let server = env.start();
    let mut client = server.client();
    let file = env.project_root().join("d/f");
    let open_for_writing = || {
        File::options()
            .read(true)
            .write(true)
            .open(&file)
            .expect("the file opens")
    };
    let open_with_flock = || {
        let file = File::open(&file).expect("the file opens");
        flock(&file, FlockOperation::NonBlockingLockExclusive).expect("the file is not locked");
        file
    };
    let usages: [Usage<'_>; 2] = [
        (
            "open for writing",
            &open_for_writing,
            [&CHANGES[..], &FOLDER_REMOVALS].concat(),
        ),
        ("locked by flock(2)", &open_with_flock, CHANGES.to_vec()),
    ];
    for (label, open, changes) in usages {
        prepare(&mut client);
        let open_file = open();
        for request in &changes {
            let response = send(&mut client, *request);
            assert_eq!(
                response.status,
                423,
                "{label}: {request:?}: {}",
                response.text()
            );
        }
        // Other clients can still read and copy the file, and change its properties.
        assert_eq!(
            client.ok("GET", "/dav/home/d/f", &[], b"").body,
            b"first",
            "{label}"
        );
        client.ok(
            "COPY",
            "/dav/home/d/f",
            &[("Destination", "/dav/home/new")],
            b"",
        );
        let patched = client.ok("PROPPATCH", "/dav/home/d/f", &[], PROPPATCH_BODY);
        assert!(
            patched.text().contains("200 OK"),
            "{label}: {}",
            patched.text()
        );
        drop(open_file);
        for request in changes {
            prepare(&mut client);
            drop(open());
            let response = send_when_unlocked(&mut client, request);
            assert!(
                response.is_success(),
                "{label}, after closing: {request:?}: {}",
                response.text()
            );
            if let Some(token) = response.header("lock-token") {
                client.ok("UNLOCK", request.1, &[("Lock-Token", token)], b"");
            }
        }
    }
    server.stop();
    env.assert_no_panic();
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
    ("open for writing", |f| {
        File::options().write(true).open(f).map(drop)
    }),
    ("open with O_TRUNC", |f| {
        File::options().write(true).truncate(true).open(f).map(drop)
    }),
    ("truncate", truncate),
    ("rename over it", |f| {
        fs::write(f.with_file_name("fresh"), "fresh")
            .and_then(|()| fs::rename(f.with_file_name("fresh"), f))
    }),
    ("rename", |f| fs::rename(f, f.with_file_name("moved"))),
    ("unlink", |f| fs::remove_file(f)),
];

#[test]
fn files_locked_over_webdav_are_busy_in_the_mount() {
    if let Some(reason) = missing_requirement(true, &["fusermount3"]) {
        return skip(&reason);
    }
    let env = TestEnv::new().with_mount(300);
    let server = env.start();
    let mut client = server.client();
    let file = env.project_root().join("d/f");
    // Lock first the file itself, then its folder recursively.
    for root in ["/dav/home/d/f", "/dav/home/d"] {
        prepare(&mut client);
        let lock: Request = (
            "LOCK",
            root,
            &[("Timeout", "Second-300"), ("Depth", "infinity")],
            EXCLUSIVE_LOCK_BODY,
        );
        let response = send_when_unlocked(&mut client, lock);
        let token = response
            .header("lock-token")
            .expect("there is a token")
            .to_string();
        for (label, step) in STEPS {
            // In a locked folder, no new file can be created either.
            let rejected = step(&file).expect_err(label).raw_os_error();
            assert_eq!(
                rejected,
                Some(Errno::BUSY.raw_os_error()),
                "{label}, {root} locked"
            );
        }
        assert_eq!(
            fs::read(&file).expect("a locked file can be read"),
            b"first"
        );
        // Other WebDAV clients are rejected too. Only a request with the lock token succeeds.
        let property = send(
            &mut client,
            ("PROPPATCH", "/dav/home/d/f", &[], PROPPATCH_BODY),
        );
        assert_eq!(property.status, 423, "{}", property.text());
        let if_header = format!("<http://{}{root}> ({token})", server.address());
        client.ok("PUT", "/dav/home/d/f", &[("If", &if_header)], b"second");
        assert_eq!(fs::read(&file).expect("the file is read"), b"second");
        client.ok("UNLOCK", root, &[("Lock-Token", &token)], b"");
        for (label, step) in STEPS {
            fs::write(&file, "text")
                .unwrap_or_else(|e| panic!("cannot create the file before {label}: {e}"));
            step(&file).unwrap_or_else(|e| panic!("{label}, {root} unlocked: {e}"));
        }
    }
    server.stop();
    env.assert_no_panic();
}

#[test]
fn unlock_reports_a_hard_link_by_the_requested_name() {
    if let Some(reason) = missing_requirement(true, &["fusermount3"]) {
        return skip(&reason);
    }
    let env = TestEnv::new().with_mount(300);
    let server = env.start();
    let mut client = server.client();
    client.ok("PUT", "/dav/home/first", &[], b"one file");
    let [first, second] = ["first", "second"].map(|name| env.project_root().join(name));
    fs::hard_link(first, second).expect("the link is created");
    for name in ["first", "second"] {
        client.ok(
            "LOCK",
            "/dav/home/first",
            &[("Timeout", "Second-300")],
            EXCLUSIVE_LOCK_BODY,
        );
        assert_eq!(
            env.json(&["admin", "unlock", &format!("/{name}")], 60)[0]["path"],
            name
        );
    }
    server.stop();
    env.assert_no_panic();
}
