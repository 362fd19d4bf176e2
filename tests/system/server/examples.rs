//! Runs every example in `examples/` and checks that it does what its doc comment says.

use crate::support;
use crate::support::process::{ok, run};
use crate::support::server::{LineProcess, TestEnv, binary};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Maximum time for an example to exit, or to print the URL that it serves.
const TIMEOUT_SECS: u64 = 60;

/// Returns the path of an example from the same build.
fn example_path(name: &str) -> PathBuf {
    let built = Path::new(env!("CARGO_BIN_EXE_larder"))
        .with_file_name("examples")
        .join(name);
    assert!(
        built.exists(),
        "{} is not built: cargo build --examples",
        built.display()
    );
    built
}

fn script(name: &str) -> Command {
    Command::new(
        Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("examples")
            .join(name),
    )
}

#[test]
fn the_tour_prints_the_transcript_of_the_readme() {
    if let Some(reason) = support::missing_requirement(true, &["fusermount3"]) {
        return support::skip(&reason);
    }
    let bin_dir = Path::new(binary()).parent().expect("the path has a parent");
    let path = format!(
        "{}:{}",
        bin_dir.display(),
        support::setting("PATH").unwrap_or_default()
    );
    let mut tour = script("tour.sh");
    tour.arg(support::free_port().to_string()).env("PATH", path);
    let output = run(&mut tour, 2 * TIMEOUT_SECS).ok().stdout;

    let readme = include_str!("../../../README.md");
    let transcript = readme
        .split("```")
        .nth(1)
        .expect("the README has a transcript");
    for line in transcript.lines().skip(1) {
        // Dates vary, and the README leaves out whatever it marks with an ellipsis.
        let (line, _) = line.split_once("  #").unwrap_or((line, ""));
        let (start, _) = line
            .split_once(" Jan ")
            .or(line.split_once('…'))
            .unwrap_or((line, ""));
        assert!(
            output.contains(start.trim_end()),
            "{line:?} is not in:\n{output}"
        );
    }
}

#[test]
fn scripts_say_how_to_trust_the_default_certificate_and_then_work() {
    if let Some(reason) = support::missing_requirement(false, &["python3", "curl", "openssl"]) {
        return support::skip(&reason);
    }
    let env = TestEnv::new();
    let port = support::free_port();
    let listen = format!("127.0.0.1:{port}");
    let up = [
        "--json",
        "up",
        "--no-mount",
        "--tls-self-signed",
        "--listen",
        &listen,
    ];
    let server = LineProcess::start(&mut env.command(&up));
    server.line(TIMEOUT_SECS);
    let created = env.json(&["access", "add", "--scope", "write"], TIMEOUT_SECS);
    let token = created["token"].as_str().expect("there is a token");
    let url = format!("https://{listen}");
    let certificate = env.data_dir().join("tls-cert.pem");

    for language in ["py", "sh"] {
        let [file, cursor] = ["file", "cursor"].map(|name| env.path(&format!("{name}.{language}")));
        std::fs::write(&file, language).expect("the file is written");
        let mut upload = script(&format!("upload.{language}"));
        upload.arg(&url).arg(&file).arg("home");
        let mut events = script(&format!("events.{language}"));
        events.args([&url, "home"]).arg(&cursor);

        for command in [&mut upload, &mut events] {
            let untrusted = run(command.env("LARDER_TOKEN", token), TIMEOUT_SECS);
            assert!(untrusted.stderr.contains("SSL_CERT_FILE"), "{untrusted}");
            command.env("SSL_CERT_FILE", &certificate);
        }
        let following = LineProcess::start(&mut events);
        assert!(support::eventually(|| cursor.exists()));
        run(&mut upload, TIMEOUT_SECS).ok();
        while !following
            .line(TIMEOUT_SECS)
            .contains(&format!("file.{language}"))
        {}
    }
}

#[test]
fn every_example_has_a_test() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples");
    let mut names: Vec<String> = std::fs::read_dir(folder)
        .expect("the folder is listed")
        .map(|entry| entry.expect("the entry is readable").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "rs"))
        .map(|path| {
            path.file_stem()
                .expect("the path has a name")
                .to_string_lossy()
                .into_owned()
        })
        .collect();
    names.sort();
    assert_eq!(
        names,
        [
            "chunk_a_file",
            "mount_drive",
            "serve_webdav",
            "store_and_read",
            "throttle",
            "versions"
        ]
    );
}

#[test]
fn store_and_read_deduplicates_the_second_file() {
    let output = run(
        &mut Command::new(example_path("store_and_read")),
        TIMEOUT_SECS,
    )
    .ok();
    let new_bytes = |line: &str| -> u64 {
        let text = line.split_once(": ").expect("the line has a colon").1;
        text.split(' ')
            .next()
            .expect("the field is present")
            .parse()
            .expect("the text is a number")
    };
    let lines: Vec<u64> = output.stdout.lines().map(new_bytes).collect();
    assert!(lines.len() == 2 && lines[1] * 4 < lines[0], "{output}");
}

#[test]
fn chunk_a_file_shows_that_few_chunks_change() {
    let output = run(
        &mut Command::new(example_path("chunk_a_file")),
        TIMEOUT_SECS,
    )
    .ok();
    let last = output.stdout.lines().last().expect("there is a last line");
    let mut numbers = last
        .split(' ')
        .filter_map(|word| word.parse::<usize>().ok());
    let changed = numbers.next().expect("the field is present");
    let total = numbers.next().expect("the field is present");
    assert!((1..=3).contains(&changed) && total > 8, "{output}");
}

#[test]
fn versions_restores_the_first_version() {
    let output = run(&mut Command::new(example_path("versions")), TIMEOUT_SECS).ok();
    assert_eq!(
        output.stdout,
        "version 1: 5 bytes\nversion 2: 6 bytes\nrestored: first\n"
    );
}

#[test]
fn throttle_succeeds() {
    run(&mut Command::new(example_path("throttle")), TIMEOUT_SECS).ok();
}

#[test]
fn serve_webdav_serves() {
    if let Some(reason) = support::missing_requirement(false, &["curl"]) {
        return support::skip(&reason);
    }
    let server =
        support::server::LineProcess::start(&mut Command::new(example_path("serve_webdav")));
    let url = server.line(TIMEOUT_SECS);
    let file = format!("{url}hello");
    let limit = TIMEOUT_SECS.to_string();
    ok(
        "curl",
        &["-fsS", "-m", &limit, "-T", "Cargo.toml", &file],
        TIMEOUT_SECS,
    );
    let got = ok("curl", &["-fsS", "-m", &limit, &file], TIMEOUT_SECS);
    assert_eq!(
        got.stdout,
        std::fs::read_to_string("Cargo.toml").expect("the manifest is read")
    );
}

#[test]
fn mount_drive_mounts() {
    if let Some(reason) = support::missing_requirement(true, &[]) {
        return support::skip(&reason);
    }
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let _watchdog = support::watchdog::Watchdog::start(folder.path(), TIMEOUT_SECS);
    let mut command = Command::new(example_path("mount_drive"));
    let output = run(command.env("TMPDIR", folder.path()), TIMEOUT_SECS).ok();
    assert!(output.stdout.contains("hello from a mount"), "{output}");
}
