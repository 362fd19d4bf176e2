//! Tests notifications with a real HTTP listener and a real command, and runs the commands that
//! they suggest.

use crate::support::server::{TestEnv, binary};
use crate::support::world::{World, snapshot_tree};
use crate::support::{eventually, missing_requirement, process, skip};
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

const TIMEOUT_SECS: u64 = 120;
/// Enough files for a burst, even if a busy machine takes three minutes to change them.
const FILES: usize = 210;
/// A clock offset at which new files are old by the true time.
const LONG_AGO_S: i64 = -10 * 86_400;

/// Starts an HTTP server that rejects its first request. Returns a URL with secrets, and the
/// requests.
fn listen() -> (String, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let url = format!(
        "http://ann:hunter2@{}/hunter3",
        listener.local_addr().expect("there is an address")
    );
    let (sender, requests) = mpsc::channel();
    std::thread::spawn(move || {
        for (number, stream) in listener.incoming().enumerate() {
            let mut stream = BufReader::new(stream.expect("the connection is accepted"));
            let mut request = String::new();
            while stream.read_line(&mut request).expect("the header is read") > 2 {}
            let length = request
                .lines()
                .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            let mut body = stream
                .by_ref()
                .take(length.expect("the request has a length"));
            body.read_to_string(&mut request).expect("the body is read");
            let status = if number == 0 {
                "503 Service Unavailable"
            } else {
                "200 OK"
            };
            let response =
                format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
            stream
                .get_mut()
                .write_all(response.as_bytes())
                .expect("the response is sent");
            let _ = sender.send(request);
        }
    });
    (url, requests)
}

/// Returns the next request that contains `text`. The machine may cause other problems, such as low
/// space.
fn next_with(requests: &Receiver<String>, text: &str) -> String {
    loop {
        let request = requests
            .recv_timeout(Duration::from_secs(TIMEOUT_SECS))
            .expect(text);
        if request.contains(text) {
            return request;
        }
    }
}

/// Runs the commands that `message` suggests in a shell, and confirms the undo.
fn run_suggested(env: &TestEnv, message: &str) {
    let commands: Vec<&str> = message
        .lines()
        .filter(|line| line.starts_with("  larder "))
        .collect();
    let script = format!(
        "larder() {{ \"$0\" \"$@\"; }}\n{} --yes",
        commands.join(" &&")
    );
    let mut shell = std::process::Command::new("sh");
    process::run(
        shell
            .args(["-c", &script, binary()])
            .env("HOME", env.path("home")),
        TIMEOUT_SECS,
    )
    .ok();
}

fn for_each_file(folder: &Path, change: impl Fn(&Path) -> std::io::Result<()>) {
    for number in 0..FILES {
        change(&folder.join(number.to_string())).expect("the file is changed");
    }
}

#[test]
fn a_url_hears_about_bursts_from_every_frontend_and_the_named_command_undoes_them() {
    if let Some(reason) = missing_requirement(true, &["cc"]) {
        return skip(&reason);
    }
    let (url, requests) = listen();
    let (clock, env) = TestEnv::new()
        .with_mount(300)
        .with_args(&["--notify", &url])
        .with_clock();
    clock.set(LONG_AGO_S);
    let world = World::start_in(env);
    let (env, mut client) = (&world.server_env, world.server().client());

    // A failed delivery is visible until a message gets through, and no output reveals the URL.
    let failed = env.run(&["admin", "notify"], TIMEOUT_SECS);
    assert!(
        failed.code() != 0 && failed.stderr.contains("503"),
        "{failed}"
    );
    let doctor = env.run(&["doctor"], TIMEOUT_SECS);
    assert!(doctor.stdout.contains("ok    thumbnails"), "{doctor}");
    let status = env.json(&["status"], TIMEOUT_SECS);
    assert!(!format!("{failed} {doctor} {status} {}", env.log()).contains("hunter"));
    let request = next_with(&requests, "test message");
    for expected in [
        "POST /hunter3 ",
        "\ntitle: Larder on ",
        "\nauthorization: Basic YW5uOmh1bnRlcjI=\r",
    ] {
        assert!(request.contains(expected), "{request}");
    }

    let root = env.project_root();
    fs::create_dir(root.join("dav")).expect("the folder is created");
    for_each_file(&root.join("dav"), |file| fs::write(file, "good"));
    client.ok("MKCOL", "/dav/home/sync", &[], b"");
    for folder in ["mount", "device", "sync/old"] {
        client.ok(
            "COPY",
            "/dav/home/dav",
            &[("Destination", &format!("/dav/home/{folder}"))],
            b"",
        );
    }

    // Ordinary work sends no message, so the first one below is about the first attack.
    clock.set(-3600);
    let laptop = TestEnv::new();
    laptop.log_in(world.server().address());
    let folder = laptop.path("folder");
    fs::create_dir(&folder).expect("the folder is created");
    let arguments = [
        "sync",
        &folder.display().to_string(),
        "home/sync",
        "--max-delete",
        "100",
    ];
    let sync = || laptop.run(&arguments, TIMEOUT_SECS).ok();
    sync();
    fs::rename(folder.join("old"), folder.join("moved")).expect("the folder is moved");
    sync();
    client.ok("PUT", "/dav/home/earlier", &[], b"honest work");
    clock.set(0);
    let snapshot = || snapshot_tree(&root, |_| String::new());
    let before = snapshot();
    let undo = |author: &str| {
        let message = next_with(&requests, "many old files");
        assert!(message.contains(author), "{message}");
        run_suggested(env, &message);
        assert!(snapshot() == before, "{message}");
    };

    // This comes first, because the server's owner is also the author of every undo.
    for_each_file(&root.join("mount"), |file| fs::write(file, "encrypted"));
    undo(" --device=server ");

    client.ok("DELETE", "/dav/home/dav", &[], b"");
    undo(" undo home --by=admin --device='' --since ");

    let device = world.device_with_role("editor");
    for_each_file(&device.path("device"), |file| {
        fs::write(file, "encrypted").and_then(|()| fs::rename(file, file.with_extension("locked")))
    });
    device.push();
    undo(" --by=guest ");

    for_each_file(&folder.join("moved"), |file| fs::write(file, "encrypted"));
    sync();
    undo(" --by=admin ");
    world.shut_down(vec![device]);
}

#[test]
fn a_url_is_still_notified_after_a_restart_without_the_option() {
    let (url, requests) = listen();
    let env = TestEnv::new();
    let first_start = ["up", "--daemon", "--no-mount", "--listen", "127.0.0.1:0"];
    env.run(
        &[&first_start[..], &["--notify", &url]].concat(),
        TIMEOUT_SECS,
    )
    .ok();
    env.run(&["stop"], TIMEOUT_SECS).ok();

    let server = env.start();
    env.run(&["admin", "notify"], TIMEOUT_SECS);
    let request = next_with(&requests, "test message");
    assert!(
        request.contains("\nauthorization: Basic YW5uOmh1bnRlcjI=\r"),
        "{request}"
    );
    server.stop();
}

#[test]
fn a_command_hears_about_problems_and_other_projects_and_its_failure_is_visible() {
    if let Some(reason) = missing_requirement(false, &["cc", "prlimit"]) {
        return skip(&reason);
    }
    let (clock, env) = TestEnv::new().with_clock();
    let mailbox = env.path("mail/box");
    let env = env.with_config(&format!("notify = 'cat >> {}'", mailbox.display()));
    clock.set(LONG_AGO_S);
    let server = env.start();
    process::ok(
        "prlimit",
        &["--nofile=1000:", "--pid", &server.id().to_string()],
        TIMEOUT_SECS,
    );

    // The admin is not a member of this project.
    let add_user = ["user", "add", "ben", "--password-stdin"];
    process::start(&mut env.command(&add_user))
        .feed(b"password of ben")
        .finish(TIMEOUT_SECS)
        .ok();
    env.run(
        &["project", "add", "photos", "--owner", "ben"],
        TIMEOUT_SECS,
    )
    .ok();
    let mut ben = crate::support::http::Client::new(server.address(), "ben", "password of ben");
    ben.ok("MKCOL", "/dav/photos/old", &[], b"");
    for number in 0..FILES {
        ben.ok("PUT", &format!("/dav/photos/old/{number}"), &[], b"good");
    }
    clock.set(0);
    ben.ok("DELETE", "/dav/photos/old", &[], b"");

    // The command fails until its folder exists.
    let is_failing = || {
        let status = server
            .client()
            .ok("GET", "/api/server/status", &[], b"")
            .json();
        let problems = status["problems"].as_array().expect("there is a list");
        problems
            .iter()
            .any(|problem| problem["code"] == "notify_failing")
    };
    assert!(eventually(is_failing));
    let doctor = env.run(&["doctor"], TIMEOUT_SECS);
    assert!(
        doctor.stdout.contains("FAIL  notify_failing") && env.log().contains("cannot deliver"),
        "{doctor}"
    );
    fs::create_dir(env.path("mail")).expect("the folder is created");
    let mail = || fs::read_to_string(&mailbox).unwrap_or_default();
    assert!(eventually(|| mail()
        .contains("\nProblem: low_open_file_limit\n")
        && mail().contains(" undo ")));
    assert!(eventually(|| !is_failing()));
    assert!(
        mail().starts_with("Subject: Larder on ") && mail().lines().nth(1) == Some(""),
        "{}",
        mail()
    );

    run_suggested(&env, &mail());
    assert_eq!(ben.ok("GET", "/dav/photos/old/0", &[], b"").body, b"good");
    env.run(&["admin", "notify"], TIMEOUT_SECS).ok();
    assert!(mail().contains(": test message\n\n"));
    server.stop();
}
