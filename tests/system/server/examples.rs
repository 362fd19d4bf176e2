//! Runs every example in `examples/` and checks that it does what its doc comment says.

use crate::support;
use crate::support::process::{ok, run};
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
