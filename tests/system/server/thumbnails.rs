//! Tests thumbnails for web pages and for Nextcloud clients.

use crate::support::http::Client;
use crate::support::server::TestEnv;
use crate::support::{eventually, missing_requirement, process, skip};
use std::process::Command;

/// A 1×1 white image. Source: GIF89a.
pub const GIF: &[u8] =
    b"GIF89a\x01\0\x01\0\x80\0\0\xff\xff\xff\0\0\0,\0\0\0\0\x01\0\x01\0\0\x02\x02D\x01\0;";
/// A PDF with one blank page. Readers find its objects without a cross-reference table. Source: ISO
/// 32000-1 § 7.5.
const PDF: &str = "%PDF-1.4\n1 0 obj <</Type/Catalog/Pages 2 0 R>> endobj\n\
    2 0 obj <</Type/Pages/Kids[3 0 R]/Count 1>> endobj\n\
    3 0 obj <</Type/Page/Parent 2 0 R/MediaBox[0 0 200 300]>> endobj\ntrailer <</Root 1 0 R>>\n%%EOF\n";
/// Timeout for ffmpeg, in seconds.
const TIMEOUT_S: u64 = 60;
/// Runs a decoder under the system call filter of a unit, as this machine's systemd expands it. The
/// arguments are the text of the unit, the binary, and the decoder's task.
const UNDER_UNIT: &str = r#"
import ctypes, os, re, subprocess, sys
unit, binary, task = sys.argv[1:]
groups = {}
for line in subprocess.check_output(['systemd-analyze', 'syscall-filter'], text=True).splitlines():
    if line.startswith('@'): group = groups.setdefault(line.strip(), [])
    elif re.match(r' +[@\w]', line): group.append(line.strip())
def expand(names): return {c for n in names for c in (expand(groups[n]) if n[0] == '@' else [n])}
allowed = expand(['@default'])
for denies, names in re.findall(r'^SystemCallFilter=(~?)(.+)', unit, re.M):
    allowed = allowed - expand(names.split()) if denies else allowed | expand(names.split())
seccomp = ctypes.CDLL('libseccomp.so.2')
seccomp.seccomp_init.restype = ctypes.c_void_p
EPERM, ALLOW = 0x50001, 0x7fff0000
context = ctypes.c_void_p(seccomp.seccomp_init(EPERM))
for name in allowed:
    seccomp.seccomp_rule_add(context, ALLOW, seccomp.seccomp_syscall_resolve_name(name.encode()), 0)
assert seccomp.seccomp_load(context) == 0
os.execv(binary, ['larder-thumbnail', task])
"#;
/// Writes a transparent PNG of 72 megapixels to the path in its argument.
const WRITE_LARGE_PNG: &str = r"
import struct, sys, zlib
def chunk(data): return struct.pack('>I', len(data) - 4) + data + struct.pack('>I', zlib.crc32(data))
header = b'IHDR' + struct.pack('>IIBB3x', 36000, 2000, 8, 6)
rows = b'IDAT' + zlib.compress(bytes((1 + 36000 * 4) * 2000), 1)
open(sys.argv[1], 'wb').write(b'\x89PNG\r\n\x1a\n' + chunk(header) + chunk(rows) + chunk(b'IEND'))
";
/// The JPEG magic number.
const JPEG_MAGIC: &[u8] = b"\xff\xd8\xff";

#[test]
fn thumbnails_are_cacheable_jpegs() {
    let env = TestEnv::new();
    let server = env.start();
    let mut client = server.client();
    for (name, content) in [
        ("a%20b.gif", GIF),
        ("half.gif", &GIF[..20]),
        ("a.txt", b"text"),
    ] {
        client.ok("PUT", &format!("/dav/home/{name}"), &[], content);
    }
    let mut get = |path: &str| {
        client
            .send("GET", path, &[], b"")
            .expect("the server responds")
    };
    let file = get("/dav/home/a%20b.gif");
    let thumbnail = get("/api/projects/home/files/a%20b.gif?thumb=256&v=1");
    assert_eq!(
        (thumbnail.status, thumbnail.header("content-type")),
        (200, Some("image/jpeg"))
    );
    assert!(
        thumbnail.body.starts_with(JPEG_MAGIC),
        "{:?}",
        thumbnail.body
    );
    assert_eq!(
        thumbnail.header("etag"),
        file.header("etag"),
        "the thumbnail has the file's ETag"
    );
    assert!(
        thumbnail
            .header("cache-control")
            .is_some_and(|value| value.contains("immutable"))
    );
    let stored = get("/dav/home/a%20b.gif?thumb=256");
    assert_eq!(
        (stored.header("cache-control"), &stored.body),
        (Some("private, no-cache, no-transform"), &thumbnail.body)
    );

    for (path, status) in [
        ("/api/projects/home/files/a.txt?thumb=64", 204),
        ("/api/projects/home/files/half.gif?thumb=64", 204),
        // The second request does not start another decoder process.
        ("/api/projects/home/files/half.gif?thumb=64", 204),
        ("/api/projects/home/files/a%20b.gif?thumb=65", 400),
        ("/api/projects/home/files/missing.gif?thumb=64", 404),
    ] {
        assert_eq!(get(path).status, status, "{path}");
    }
}

#[test]
fn images_that_exceed_the_memory_limit_have_thumbnails() {
    if let Some(reason) = missing_requirement(false, &["python3"]) {
        return skip(&reason);
    }
    let env = TestEnv::new();
    let server = env.start();
    let thumbnail = |content: &[u8]| {
        server.client().ok("PUT", "/dav/home/image", &[], content);
        server
            .client()
            .ok("GET", "/dav/home/image?thumb=64", &[], b"")
            .body
    };
    let path = env.path("a.png").display().to_string();
    process::ok("python3", &["-c", WRITE_LARGE_PNG, &path], TIMEOUT_S);
    assert!(thumbnail(&std::fs::read(path).expect("the file was written")).starts_with(b"\x89PNG"));

    let small = thumbnail(GIF);
    let length = (small.len() as u16 + 8).to_be_bytes();
    // The frame and scan headers of a progressive 4:4:4 JPEG of 8192 by 8192 pixels. Source: T.81
    // § B.2.
    let frame = b"\xff\xc2\0\x11\x08\x20\0\x20\0\x03\x01\x11\0\x02\x11\0\x03\x11\0";
    let scan = b"\xff\xda\0\x08\x01\x01\0\0\0\0";
    let large = [
        JPEG_MAGIC,
        b"\xe1",
        &length,
        b"Exif\0\0",
        &small,
        frame,
        scan,
    ]
    .concat();
    assert_eq!(thumbnail(&large), small);
}

#[test]
fn a_heic_photo_of_48_megapixels_has_a_preview() {
    if let Some(reason) = missing_requirement(false, &["ffmpeg", "heif-enc", "heif-thumbnailer"]) {
        return skip(&reason);
    }
    let env = TestEnv::new();
    let script = "ffmpeg -v error -f lavfi -i color=teal:size=8064x6048 -frames:v 1 \"$0.jpg\" && \
        heif-enc -p preset=ultrafast \"$0.jpg\" -o \"$0\"";
    let path = env.path("a.heic").display().to_string();
    process::ok("sh", &["-c", script, &path], 5 * TIMEOUT_S);
    let photo = std::fs::read(path).expect("the file was written");

    let server = env.start();
    let mut client = server.client();
    client.ok("PUT", "/dav/home/a.heic", &[], &photo);
    let preview = client.ok("GET", "/dav/home/a.heic?thumb=2048", &[], b"");
    assert!(preview.body.starts_with(JPEG_MAGIC), "{}", preview.status);
}

#[test]
fn share_links_serve_thumbnails_unless_they_count_downloads() {
    let env = TestEnv::new();
    let server = env.start();
    server.client().ok("PUT", "/dav/home/a.gif", &[], GIF);
    let through_link = |share: &str| {
        let json = [("Content-Type", "application/json")];
        let created = server
            .client()
            .ok("POST", "/api/projects/home/shares", &json, share.as_bytes())
            .json();
        let (_, secret) = created["link"]
            .as_str()
            .and_then(|link| link.split_once("/s/"))
            .expect("a link");
        Client::anonymous(server.address())
            .ok("GET", &format!("/s/{secret}/a.gif?thumb=256"), &[], b"")
            .body
    };
    assert!(through_link(r#"{"path":""}"#).starts_with(JPEG_MAGIC));
    assert_eq!(
        through_link(r#"{"path":"","downloads":1}"#),
        GIF,
        "a thumbnail must not use up a download"
    );
}

#[test]
fn thumbnails_belong_to_their_file_and_are_deleted_with_it() {
    let env = TestEnv::new();
    let server = env.start();
    let mut client = server.client();
    env.run(&["project", "add", "other", "--owner", "admin"], TIMEOUT_S)
        .ok();
    let list = |folder| {
        std::fs::read_dir(folder)
            .expect("the folder is listed")
            .flatten()
    };
    let cached = || {
        list(env.data_dir().join("thumbnails"))
            .flat_map(|folder| list(folder.path()))
            .count()
    };
    for project in ["home", "other"] {
        client.ok("PUT", &format!("/dav/{project}/a.gif"), &[], GIF);
        for size in [64, 2048] {
            client.ok(
                "GET",
                &format!("/dav/{project}/a.gif?thumb={size}"),
                &[],
                b"",
            );
        }
    }
    env.run(&["admin", "gc"], TIMEOUT_S).ok();
    assert_eq!(cached(), 4, "projects do not share thumbnails");
    client.ok("DELETE", "/dav/other/a.gif", &[], b"");
    // A purge skips files that a finished request has not released yet.
    assert!(eventually(|| {
        env.run(&["deleted", "--purge"], TIMEOUT_S);
        cached() == 2
    }));
}

#[test]
fn external_tools_create_thumbnails_for_other_formats() {
    if let Some(reason) = missing_requirement(
        false,
        &["ffmpeg", "heif-enc", "heif-thumbnailer", "pdftoppm"],
    ) {
        return skip(&reason);
    }
    let env = TestEnv::new();
    let server = env.start();
    let mut client = server.client();
    let path = |name: &str| env.path(name).display().to_string();
    let picture = "-f lavfi -i testsrc2=size=320x180:rate=5:duration=1";
    let cover = format!(
        "-f lavfi -i sine=duration=1 -i {} -map 0 -map 1 -c:v copy",
        path("a.png")
    );
    let cover = format!("{cover} -disposition:v attached_pic");
    for (name, source) in [
        ("a.png", format!("{picture} -frames:v 1")),
        ("a.mp4", format!("{picture} -c:v mpeg4")),
        ("a.avif", format!("{picture} -frames:v 1 -cpu-used 8")),
        (
            "fade.mp4",
            "-f lavfi -i color=white:size=160x90:rate=5:duration=4 -vf fade=in:0:5".to_owned(),
        ),
        (
            "black.mp4",
            "-f lavfi -i color=black:size=160x90:rate=5:duration=1".to_owned(),
        ),
        ("a.m2ts", format!("{picture} -r 25")),
        ("a.wmv", picture.to_owned()),
        ("a.tiff", format!("{picture} -frames:v 1")),
        ("a.bmp", format!("{picture} -frames:v 1")),
        ("a.mp3", cover.clone()),
        ("a.flac", cover),
        ("bare.mp3", "-f lavfi -i sine=duration=1".to_owned()),
    ] {
        let line = format!("-v error {source} {}", path(name));
        process::ok("ffmpeg", &line.split(' ').collect::<Vec<_>>(), TIMEOUT_S);
    }
    process::ok(
        "heif-enc",
        &[&path("a.png"), "-o", &path("a.heic")],
        TIMEOUT_S,
    );
    std::fs::write(path("a.pdf"), PDF).expect("the file is written");
    let videos = ["a.mp4", "fade.mp4", "black.mp4", "a.m2ts", "a.wmv"];
    let others = [
        "a.avif", "a.heic", "a.tiff", "a.bmp", "a.mp3", "a.flac", "a.pdf", "bare.mp3",
    ];
    for name in videos.into_iter().chain(others) {
        let content = std::fs::read(path(name)).expect("the file was written");
        client.ok("PUT", &format!("/dav/home/{name}"), &[], &content);
        let thumbnail = client.ok("GET", &format!("/dav/home/{name}?thumb=64"), &[], b"");
        assert_eq!(
            thumbnail.body.starts_with(JPEG_MAGIC),
            name != "bare.mp3",
            "{name}"
        );
    }
    let mut thumbnail = |name: &str| {
        client
            .ok("GET", &format!("/dav/home/{name}?thumb=64"), &[], b"")
            .body
    };
    assert_ne!(
        thumbnail("fade.mp4"),
        thumbnail("black.mp4"),
        "a video that fades in is not black"
    );
    let unrotated = thumbnail("a.avif");
    // ffmpeg cannot write a rotation, so replace another property with one.
    let mut avif = std::fs::read(path("a.avif")).expect("the file was written");
    let at = avif
        .windows(4)
        .position(|name| name == b"pixi")
        .expect("the property exists");
    avif[at..at + 5].copy_from_slice(b"irot\x01");
    client.ok("PUT", "/dav/home/a.avif", &[], &avif);
    let rotated = client.ok("GET", "/dav/home/a.avif?thumb=64", &[], b"").body;
    assert!(rotated.starts_with(JPEG_MAGIC) && rotated != unrotated);
    // An ID3 tag must not open the way to ffmpeg's other formats, such as PPM.
    client.ok(
        "PUT",
        "/dav/home/ppm.mp3",
        &[],
        b"ID3\x03\0\0\0\0\0\x01\0P6\n2 2\n255\nabcdefghijkl",
    );
    assert_eq!(
        client
            .ok("GET", "/dav/home/ppm.mp3?thumb=64", &[], b"")
            .status,
        204
    );
}

#[test]
fn decoders_work_under_the_system_call_filter_of_the_service() {
    if let Some(reason) = missing_requirement(false, &["python3", "systemd-analyze", "pdftoppm"]) {
        return skip(&reason);
    }
    let exit_code = |unit: &str, task: &str, content: &[u8]| {
        let mut python = Command::new("python3");
        python
            .args(["-c", UNDER_UNIT, unit])
            .arg(crate::support::server::binary())
            .arg(task);
        // As in the server, the input is a file in memory.
        let input = rustix::fs::memfd_create("content", rustix::fs::MemfdFlags::CLOEXEC)
            .expect("it is created");
        rustix::io::pwrite(&input, content, 0).expect("the content is written");
        python
            .stdin(input)
            .output()
            .expect("python starts")
            .status
            .code()
    };
    for (task, content) in [("64", GIF), ("pdf", PDF.as_bytes())] {
        assert_eq!(
            exit_code(
                include_str!("../../../systemd/larder.service"),
                task,
                content
            ),
            Some(0),
            "{task}"
        );
    }
    let without_sandbox = "SystemCallFilter=@system-service\nSystemCallFilter=~seccomp";
    assert_eq!(
        exit_code(without_sandbox, "64", GIF),
        Some(127),
        "the content must not be blamed"
    );
}

#[test]
fn nextcloud_clients_get_previews() {
    let env = TestEnv::new();
    let server = env.start();
    let mut client = server.client();
    client.ok("PUT", "/dav/home/a%20b.gif", &[], GIF);
    client.ok("PUT", "/dav/home/a.txt", &[], b"text");
    let id = |client: &mut Client, name: &str| {
        let file = client.ok(
            "GET",
            &format!("/remote.php/dav/files/admin/home/{name}"),
            &[],
            b"",
        );
        let text = file.header("oc-fileid").expect("there is an id").to_owned();
        text.split(|character: char| !character.is_ascii_digit())
            .next()
            .unwrap_or_default()
            .to_owned()
    };
    let picture = id(&mut client, "a%20b.gif");
    let text = id(&mut client, "a.txt");
    for (path, status) in [
        (
            format!("/index.php/core/preview?fileId={picture}&x=256&y=256&a=1"),
            200,
        ),
        (
            "/index.php/core/preview.png?file=%2Fhome%2Fa%20b.gif&x=64&y=64".to_owned(),
            200,
        ),
        (
            "/index.php/apps/files/api/v1/thumbnail/64/64/home/a%20b.gif".to_owned(),
            200,
        ),
        (
            "/remote.php/dav/files/admin/home/a%20b.gif?x=64&y=64&c=1&preview=1".to_owned(),
            200,
        ),
        (
            format!("/index.php/core/preview?fileId={text}&x=256&y=256"),
            404,
        ),
        (
            "/index.php/core/preview?fileId=99999999&x=256&y=256".to_owned(),
            404,
        ),
    ] {
        let response = client
            .send("GET", &path, &[], b"")
            .expect("the server responds");
        assert_eq!(response.status, status, "{path}: {}", response.text());
        assert_eq!(
            response.body.starts_with(JPEG_MAGIC),
            status == 200,
            "{path}"
        );
    }
}
