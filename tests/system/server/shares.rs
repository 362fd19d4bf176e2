//! Tests share links on a running server the way anonymous visitors use them, with curl and unzip.

use crate::support::http::{Client, JSON};
use crate::support::process::{self, ProcessOutput};
use crate::support::server::{Server, TestEnv};
use crate::support::{eventually, missing_requirement, skip, within};
use serde_json::{Value, json};
use std::fs::{self, File, OpenOptions};
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::time::Duration;

const PROGRAMS: [&str; 2] = ["curl", "unzip"];

/// Creates a share link. Returns the command's JSON output and the link's URL path.
#[track_caller]
pub fn share(env: &TestEnv, arguments: &[&str]) -> (Value, String) {
    let created = env.json(&[&["share", "add"], arguments].concat(), 60);
    let link = created["link"].as_str().expect("there is a link");
    let (_, secret) = link
        .split_once("/s/")
        .unwrap_or_else(|| panic!("no secret in {link}"));
    let path = format!("/s/{secret}");
    (created, path)
}

/// Runs curl against a path on the server. The output ends with the status code.
pub fn curl(server: &Server, path: &str, arguments: &[&str]) -> ProcessOutput {
    let url = format!("http://{}{path}", server.address());
    process::ok(
        "curl",
        &[&["-sS", "-w", "%{http_code}"], arguments, &[url.as_str()]].concat(),
        300,
    )
}

/// Returns the status that curl gets.
fn status(server: &Server, path: &str, arguments: &[&str]) -> String {
    curl(server, path, &[arguments, &["-o", "/dev/null"]].concat()).stdout
}

fn text(path: &Path) -> &str {
    path.to_str().expect("the temporary path is UTF-8")
}

fn put(client: &mut Client, path: &str, content: &[u8]) {
    client.ok("PUT", path, &[], content);
}

#[test]
fn shared_folder_download_resumes_after_a_crash() {
    if let Some(reason) = missing_requirement(false, &PROGRAMS) {
        return skip(&reason);
    }
    let env = TestEnv::new();
    let server = env.start();
    let mut owner = server.client();
    for folder in ["photos", "photos/2026", "photos/empty"] {
        owner.ok("MKCOL", &format!("/dav/home/{folder}/"), &[], b"");
    }
    let large: Vec<u8> = (0..2_000_000_u32).flat_map(u32::to_le_bytes).collect();
    put(&mut owner, "/dav/home/photos/2026/large", &large);
    put(&mut owner, "/dav/home/photos/%C3%BC.txt", "grün".as_bytes());
    put(&mut owner, "/dav/home/outside", b"hidden");
    let (created, link) = share(&env, &["home/photos", "--password", "--expires", "7d"]);
    let login = format!(
        ":{}",
        created["generated_password"]
            .as_str()
            .expect("there is a password")
    );
    let archive = format!("{link}/?zip");

    // Without the password, neither a browser nor a script gets anything.
    assert_eq!(status(&server, &link, &[]), "403");
    assert_eq!(status(&server, &archive, &["-u", ":wrong password"]), "401");
    let jar = env.path("cookies");
    let form = format!("password={}", &login[1..]);
    let browser = [
        "-L",
        "-b",
        text(&jar),
        "-c",
        text(&jar),
        "--data-urlencode",
        &form,
    ];
    let page = curl(&server, &link, &browser).stdout;
    assert!(
        page.contains("2026/") && !page.contains("outside") && page.ends_with("200"),
        "{page}"
    );
    assert_eq!(
        status(&server, &archive, &["-b", text(&jar)]),
        "200",
        "the cookie is enough"
    );
    let listing = format!("/api/guest/{}/entries", &link[3..]);
    let credentials: [&[&str]; 4] = [
        &[],
        &["-u", ":wrong password"],
        &["-u", &login],
        &["-b", text(&jar)],
    ];
    assert_eq!(
        credentials.map(|sent| status(&server, &listing, sent)),
        ["401", "401", "200", "200"]
    );
    assert!(
        curl(&server, &link, &browser).stdout.ends_with("200"),
        "the form can be sent again"
    );

    let full_archive = env.path("whole.zip");
    curl(
        &server,
        &archive,
        &["-f", "-u", &login, "-o", text(&full_archive)],
    );
    process::ok("unzip", &["-t", text(&full_archive)], 60);
    let folder = env.path("unpacked");
    process::ok(
        "unzip",
        &["-q", text(&full_archive), "-d", text(&folder)],
        60,
    );
    assert!(fs::read(folder.join("2026/large")).expect("the file is read") == large);
    assert!(folder.join("empty").is_dir() && !folder.join("outside").exists());

    // After a restart, the server has no cached checksums for the part that the client already has.
    let part = env.path("part.zip");
    let bytes = fs::read(&full_archive).expect("the archive is read");
    fs::write(&part, &bytes[..bytes.len() / 2]).expect("a part is written");
    server.kill();
    let server = env.start();
    curl(
        &server,
        &archive,
        &["-f", "-u", &login, "-C", "-", "-o", text(&part)],
    );
    assert!(
        fs::read(&part).expect("the archive is read") == bytes,
        "the resumed archive differs"
    );

    let id = created["id"].as_str().expect("there is an id");
    env.json(&["share", "remove", "home", id], 60);
    let revoked_page = curl(&server, &link, &["-u", &login]).stdout;
    assert!(revoked_page.ends_with("404"), "{revoked_page}");
    assert_eq!(status(&server, &listing, &["-u", &login]), "404");
    let unknown = format!("/s/{}", "A".repeat(43));
    for other in [unknown.as_str(), "/s/short", "/s/"] {
        assert_eq!(
            curl(&server, other, &[]).stdout,
            revoked_page,
            "{other} reveals that there was a link"
        );
    }
    assert!(
        !env.log().contains(&link[3..]),
        "the log contains the secret of a link"
    );
    server.stop();
    env.assert_no_panic();
}

#[test]
fn correct_link_password_is_hashed_only_once() {
    if let Some(reason) = missing_requirement(false, &PROGRAMS[..1]) {
        return skip(&reason);
    }
    let env = TestEnv::new();
    let server = env.start();
    server.client().ok("MKCOL", "/dav/home/photos/", &[], b"");
    let (created, link) = share(&env, &["home/photos", "--password"]);
    let correct_password = created["generated_password"]
        .as_str()
        .expect("there is a password");
    let send = |password: &str| {
        status(
            &server,
            &link,
            &["--data-urlencode", &format!("password={password}")],
        )
    };
    assert_eq!(send(correct_password), "303");
    assert!(
        (0..30).all(|_| send("an old one") == "403"),
        "a repeated password counts once"
    );
    assert!(
        (0..30).any(|n| send(&format!("guess {n}")) == "429"),
        "guesses are not limited"
    );
    assert_eq!(
        send(correct_password),
        "303",
        "a known password needs no further attempt"
    );

    let guess = |password: &str| {
        let field = format!("password={password}");
        status(
            &server,
            &link,
            &["--interface", "127.0.0.7", "--data-urlencode", &field],
        )
    };
    assert!((0..12).any(|n| guess(&format!("guess {n}")) == "429"));
    assert_eq!(
        guess(correct_password),
        "429",
        "the cache must not confirm a stranger's guess"
    );
    server.stop();
    env.assert_no_panic();
}

#[test]
fn upload_link_accepts_files_without_listing_them() {
    if let Some(reason) = missing_requirement(false, &PROGRAMS[..1]) {
        return skip(&reason);
    }
    let env = TestEnv::new();
    let server = env.start();
    let mut owner = server.client();
    owner.ok("MKCOL", "/dav/home/inbox/", &[], b"");
    put(&mut owner, "/dav/home/inbox/a.txt", b"first");
    let (_, link) = share(&env, &["home/inbox", "--upload"]);
    let file = env.path("a.txt");
    fs::write(&file, "second").expect("a file is written");
    let sent = curl(&server, &format!("{link}/"), &["-T", text(&file)]).stdout;
    assert_eq!(sent, "201", "the response reveals that the name was taken");

    let large = env.path("b.bin");
    fs::write(&large, vec![7; 5_000_000]).expect("a file is written");
    let [small, large] = [&file, &large].map(|file| format!("file=@{}", text(file)));
    let page = curl(&server, &link, &["-L", "-F", &small, "-F", &large]).stdout;
    assert!(
        page.contains("Files added: 2") && page.ends_with("200"),
        "{page}"
    );
    let mut read = |name: &str| owner.ok("GET", &format!("/dav/home/inbox/{name}"), &[], b"");
    assert_eq!(read("a.txt").text(), "first");
    assert_eq!(read("a%20(2).txt").text(), "second");
    assert_eq!(read("a%20(3).txt").text(), "second");
    assert!(
        read("b.bin").body == vec![7; 5_000_000],
        "the large file differs"
    );

    for path in [format!("{link}/a.txt"), format!("{link}/none")] {
        assert_eq!(status(&server, &path, &[]), "404", "{path}");
    }
    let page = curl(&server, &link, &[]).stdout;
    assert!(
        page.contains("Add files to inbox") && !page.contains("a.txt"),
        "{page}"
    );
    for (method, expected) in [("DELETE", "405"), ("PROPFIND", "401")] {
        assert_eq!(
            status(&server, &format!("{link}/a.txt"), &["-X", method]),
            expected,
            "{method}"
        );
    }
    let (_, link) = share(&env, &["home/inbox", "--both", "--reveal-uploads"]);
    let sent = curl(&server, &format!("{link}/"), &["-T", text(&file)]).stdout;
    assert_eq!(
        sent, "a (4).txt\n201",
        "these visitors see the names anyway"
    );

    let (_, link) = share(&env, &["home/inbox", "--upload", "--files", "1"]);
    let add = || status(&server, &format!("{link}/"), &["-T", text(&file)]);
    assert_eq!([add(), add()], ["201", "403"]);
    let page = curl(&server, &link, &[]).stdout;
    assert!(
        page.contains("accepts no more files") && page.ends_with("403"),
        "{page}"
    );

    env.json(&["project", "change", "home", "--quota", "1KiB"], 60);
    let (_, link) = share(&env, &["home/inbox", "--upload"]);
    let rejected = curl(&server, &format!("{link}/"), &["-T", text(&file)]).stdout;
    assert_eq!(
        rejected, "there is not enough space for this file\n507",
        "visitors must not learn any sizes"
    );
    let page = curl(&server, &link, &["-F", &small]).stdout;
    assert!(
        page.contains("a.txt and any files after it were not added") && page.ends_with("507"),
        "{page}"
    );
    server.stop();
    env.assert_no_panic();
}

#[test]
fn limited_link_counts_each_download_once() {
    if let Some(reason) = missing_requirement(false, &PROGRAMS[..1]) {
        return skip(&reason);
    }
    let env = TestEnv::new();
    let server = env.start();
    let mut owner = server.client();
    owner.ok("MKCOL", "/dav/home/d/", &[], b"");
    put(&mut owner, "/dav/home/d/one", b"content of one");
    put(&mut owner, "/dav/home/d/two", b"content of two");
    let (_, link) = share(&env, &["home/d", "--downloads", "1"]);
    let one = format!("{link}/one");
    assert_eq!(status(&server, &link, &[]), "200", "pages do not count");
    assert_eq!(
        status(&server, &one, &["-I"]),
        "200",
        "HEAD requests do not count"
    );
    assert_eq!(
        status(&server, &one, &["-r", "0-5", "--interface", "127.0.0.3"]),
        "206",
        "a preview"
    );
    assert_eq!(status(&server, &one, &["-r", "0-5"]), "206");
    assert_eq!(
        curl(&server, &one, &["-r", "6-"]).stdout,
        "t of one206",
        "the download resumes"
    );
    assert_eq!(
        status(&server, &one, &["--interface", "127.0.0.2"]),
        "404",
        "another client"
    );
    assert_eq!(
        status(&server, &format!("{link}/two"), &[]),
        "404",
        "another file"
    );
    assert_eq!(status(&server, &link, &[]), "404");
    assert_eq!(
        status(&server, &format!("/api/guest/{}/entries", &link[3..]), &[]),
        "404"
    );
    server.stop();
    env.assert_no_panic();
}

#[test]
fn browser_resumes_the_last_download_from_another_address() {
    if let Some(reason) = missing_requirement(false, &PROGRAMS[..1]) {
        return skip(&reason);
    }
    let env = TestEnv::new();
    let server = env.start();
    put(&mut server.client(), "/dav/home/film", b"a long film");
    let (_, link) = share(&env, &["home/film", "--downloads", "1"]);
    let link = format!("{link}/film");
    let jar = env.path("cookies");
    let jar = jar.to_str().expect("the path is UTF-8");
    let browse = |range, address| {
        let arguments = ["-b", jar, "-c", jar, "-r", range, "--interface", address];
        curl(&server, &link, &arguments).stdout
    };

    assert_eq!(browse("0-7", "127.0.0.2"), "a long f206");
    assert_eq!(browse("8-8", "127.0.0.3"), "i206");
    assert_eq!(browse("9-", "127.0.0.4"), "lm206");

    let forged = [
        "-b",
        "larder-download=127.0.0.2",
        "--interface",
        "127.0.0.3",
    ];
    assert_eq!(status(&server, &link, &forged), "404");
    server.stop();
}

#[test]
fn ranges_of_files_and_archives_add_up_to_a_download() {
    let env = TestEnv::new();
    let server = env.start();
    let mut owner = server.client();
    owner.ok("MKCOL", "/dav/home/d/", &[], b"");
    put(&mut owner, "/dav/home/d/one", &[1; 10_000]);
    let (_, link) = share(&env, &["home/d", "--downloads", "1"]);

    // Neither range is more than half of its own response, but together they contain the file.
    let mut guest = Client::anonymous(server.address());
    let [file, archive] = ["one", "?zip"].map(|path| format!("{link}/{path}"));
    guest.ok("GET", &file, &[("Range", "bytes=0-4999")], b"");
    guest.ok("GET", &archive, &[("Range", "bytes=5010-10049")], b"");

    let page = guest.send("GET", &link, &[], b"");
    assert_eq!(page.expect("the server responds").status, 404);
    server.stop();
}

#[test]
fn download_of_another_file_does_not_reset_a_partial_download() {
    let env = TestEnv::new();
    let server = env.start();
    let mut owner = server.client();
    owner.ok("MKCOL", "/dav/home/d/", &[], b"");
    put(&mut owner, "/dav/home/d/large", &[1; 10_000]);
    put(&mut owner, "/dav/home/d/small", b"small");
    let (_, link) = share(&env, &["home/d", "--downloads", "2"]);

    let mut guest = Client::anonymous(server.address());
    let [large, small] = ["large", "small"].map(|name| format!("{link}/{name}"));
    guest.ok("GET", &large, &[("Range", "bytes=0-4999")], b"");
    guest.ok("GET", &small, &[], b"");
    guest.ok("GET", &large, &[("Range", "bytes=5000-9999")], b"");

    let page = guest.send("GET", &link, &[], b"");
    assert_eq!(page.expect("the server responds").status, 404);
    server.stop();
}

#[test]
fn guests_of_several_links_count_against_their_address() {
    let env = TestEnv::new();
    let server = env.start();
    let links = [(); 4].map(|()| share(&env, &["home", "--yes"]).1);

    let mut guests = Vec::new();
    for link in links.iter().cycle().take(100) {
        let mut guest = Client::anonymous(server.address());
        guest.ok("GET", &format!("{link}/"), &[], b"");
        guests.push(guest);
    }

    // The deadline is shorter than the timeout for idle connections.
    let mut member = server.client();
    let is_limited = || member.metric("larder_connections") <= 64 + 1;
    assert!(within(Duration::from_secs(15), is_limited));
    server.stop();
}

#[test]
fn unzip_accepts_an_archive_beyond_four_gibibytes() {
    if let Some(reason) = missing_requirement(true, &["curl", "unzip", "python3"]) {
        return skip(&reason);
    }
    let env = TestEnv::new().with_mount(600);
    let server = env.start();
    fs::create_dir(env.project_root().join("d")).expect("a folder is created");
    let hole = File::create(env.project_root().join("d/hole")).expect("a file is made");
    hole.set_len((1 << 32) + 5)
        .expect("the file has one long hole");
    drop(hole);
    fs::write(env.project_root().join("d/last"), "last").expect("a file is written");
    let (_, link) = share(&env, &["home/d"]);
    let path = format!("{link}/?zip");
    let head = server.client().ok("HEAD", &path, &[], b"");
    let len: u64 = head
        .header("content-length")
        .expect("there is a length")
        .parse()
        .expect("the text is a number");

    // Between the first and last records are only zeros and block headers, so a sparse file saves
    // disk space.
    let archive = env.path("large.zip");
    let mut file = OpenOptions::new()
        .create_new(true)
        .write(true)
        .open(&archive)
        .expect("a file is made");
    file.set_len(len).expect("the file has one long hole");
    for start in [0, len - 400] {
        let range = format!("{start}-{}", (start + 399).min(len - 1));
        let part = env.path("part");
        curl(&server, &path, &["-f", "-r", &range, "-o", text(&part)]);
        file.seek(SeekFrom::Start(start))
            .expect("the position is valid");
        file.write_all(&fs::read(&part).expect("the part is read"))
            .expect("the part is written");
    }
    let head = server
        .client()
        .ok("GET", &path, &[("Range", "bytes=0-399")], b"")
        .body;
    let full_block = [0, 0xff, 0xff, 0, 0];
    let first = head
        .windows(5)
        .position(|bytes| bytes == full_block)
        .expect("there is a block");
    for start in (first as u64..len - 400).step_by(65_540) {
        file.seek(SeekFrom::Start(start))
            .expect("the position is valid");
        file.write_all(&full_block).expect("the header is written");
    }
    drop(file);
    // `last` is stored beyond the 4 GiB offset. Test only this file, because unzip reads byte by
    // byte and would take minutes for the large one.
    process::ok("unzip", &["-t", text(&archive), "last"], 60);
    // Python reads both files and verifies their checksums.
    let tested = process::ok("python3", &["-m", "zipfile", "-t", text(&archive)], 300).stdout;
    assert_eq!(tested, "Done testing\n");
    server.stop();
    env.assert_no_panic();
}

#[test]
fn parcel_is_deleted_after_its_download() {
    let env = TestEnv::new();
    let server = env.start();
    let mut owner = server.client();
    let content: Vec<u8> = (0..2_000_000_u32).flat_map(u32::to_le_bytes).collect();
    let mut parcel = |name: &str, expires: Option<String>| {
        put(&mut owner, &format!("/dav/home/{name}"), &content);
        let new = json!({ "path": name, "parcel": true, "expires": expires }).to_string();
        let created = owner
            .ok("POST", "/api/projects/home/shares", &[JSON], new.as_bytes())
            .json();
        format!(
            "/s/{}/{name}",
            created["token"].as_str().expect("there is a secret")
        )
    };
    let mut guest = Client::anonymous(server.address());
    let mut observer = server.client();
    let mut is_gone = |name: &str| {
        let file = observer
            .send("HEAD", &format!("/dav/home/{name}"), &[], b"")
            .expect("the server responds");
        let deleted = observer
            .ok("GET", "/api/projects/home/trash", &[], b"")
            .json();
        file.status == 404 && deleted["items"] == json!([])
    };
    let link = parcel("film", None);
    // An interrupted download can be resumed, with the ranges in any order.
    let end = guest
        .ok("GET", &link, &[("Range", "bytes=1000000-")], b"")
        .body;
    let beginning = guest
        .ok("GET", &link, &[("Range", "bytes=0-999999")], b"")
        .body;
    assert!(eventually(|| is_gone("film")), "the file was not deleted");
    assert!([beginning, end].concat() == content);
    assert_eq!(
        guest
            .send("GET", &link, &[], b"")
            .expect("the server responds")
            .status,
        404
    );

    // A PDF reader may ask for a few short ranges, which must not be all that it ever gets.
    let link = parcel("book", None);
    let response = guest.ok("GET", &link, &[("Range", "bytes=0-0,5000-5000")], b"");
    assert!(eventually(|| is_gone("book")), "the file was not deleted");
    assert!(response.body == content, "the file was not delivered");

    parcel(
        "forgotten",
        Some((jiff::Timestamp::now() + Duration::from_secs(3)).to_string()),
    );
    assert!(
        eventually(|| is_gone("forgotten")),
        "the file of an expired parcel was not deleted"
    );
    server.stop();
    env.assert_no_panic();
}

#[test]
fn share_list_shows_the_links_that_reach_a_path() {
    let env = TestEnv::new();
    let server = env.start();
    let mut owner = server.client();
    owner.ok("MKCOL", "/dav/home/trip/", &[], b"");
    put(&mut owner, "/dav/home/trip/a%20b", b"public");
    put(&mut owner, "/dav/home/diary", b"private");
    let (created, _) = share(&env, &["home/trip"]);

    let list = |path| env.json(&["share", "list", path], 60);
    assert_eq!(list("home/trip/a b")[0]["id"], created["id"]);
    assert_eq!(list("home")[0]["id"], created["id"]);
    assert_eq!(list("home/diary"), json!([]));
    server.stop();
}

#[test]
fn upload_link_stops_at_its_byte_limit() {
    if let Some(reason) = missing_requirement(false, &PROGRAMS) {
        return skip(&reason);
    }
    let env = TestEnv::new();
    let server = env.start();
    let (created, link) = share(&env, &["home", "--upload", "--size", "10B"]);
    assert_eq!(created["upload_bytes"], 10);
    let path = format!("{link}/a");
    let announced = "Content-Length: 1000000000000\r\nExpect: 100-continue\r\n";
    let (_, head) = Client::anonymous(server.address()).open(&format!("PUT {path}"), announced);
    assert!(
        head.contains(" 413 "),
        "the body must not be requested: {head}"
    );
    let upload = |body| {
        status(
            &server,
            &path,
            &["-XPUT", "-H", "Transfer-Encoding: chunked", "-d", body],
        )
    };
    assert_eq!(
        ["123456", "12345", "1234", "1"].map(upload),
        ["201", "413", "201", "403"]
    );
}

#[test]
fn aborted_uploads_use_up_an_upload_link() {
    let env = TestEnv::new();
    let server = env.start();
    let (_, link) = share(&env, &["home", "--upload", "--size", "10B"]);
    let abort = || {
        let mut socket =
            std::net::TcpStream::connect(server.address()).expect("the server listens");
        let head = format!(
            "PUT {link}/a HTTP/1.1\r\nHost: {}\r\nContent-Length: 10",
            server.address()
        );
        socket
            .write_all(format!("{head}\r\n\r\n123456789").as_bytes())
            .expect("the request is sent");
        socket
            .shutdown(std::net::Shutdown::Write)
            .expect("the socket is open");
        let _ = socket.read_to_end(&mut Vec::new());
    };
    let is_rejected = || {
        abort();
        let announced = "Content-Length: 10\r\nExpect: 100-continue\r\n";
        Client::anonymous(server.address())
            .open(&format!("PUT {link}/a"), announced)
            .1
            .contains(" 413 ")
    };
    assert!(eventually(is_rejected));
}
