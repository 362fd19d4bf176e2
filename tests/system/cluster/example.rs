//! Runs `examples/two-servers.sh`, and kills the primary as the script's output suggests.

use super::run::{DEADLINE, client, send_with_retry};
use crate::support::process::signal;
use crate::support::server::{LineProcess, PASSWORD, binary};
use crate::support::{find_program, free_port, missing_requirement, setting, skip};
use larder_testkit::bucket::Bucket;
use larder_testkit::postgres;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;

/// The number of consecutive ports that the script uses.
const PORTS: u16 = 5;

#[test]
fn two_server_example_survives_losing_its_primary() {
    let no_database = postgres::bin_dir()
        .is_none()
        .then(|| "PostgreSQL is not installed".to_owned());
    if let Some(reason) = missing_requirement(false, &["curl", "setsid"]).or(no_database) {
        return skip(&reason);
    }
    let bucket = find_program("garage").is_none().then(Bucket::start);
    let port = std::iter::repeat_with(|| [(); PORTS as usize].map(|()| free_port()))
        .find_map(|ports| (ports[PORTS as usize - 1] == ports[0] + PORTS - 1).then_some(ports[0]))
        .expect("the iterator is infinite");
    let bin_dir = Path::new(binary()).parent().expect("the path has a parent");
    let home = tempfile::tempdir().expect("the temporary folder is created");
    let mut command =
        Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/two-servers.sh"));
    command
        .arg(port.to_string())
        .env("LARDER_ADMIN_PASSWORD", PASSWORD)
        .env("HOME", home.path());
    command.env(
        "PATH",
        format!(
            "{}:{}",
            bin_dir.display(),
            setting("PATH").unwrap_or_default()
        ),
    );
    if let Some(bucket) = &bucket {
        command
            .env("LARDER_BACKUP", bucket.url("example"))
            .envs(Bucket::ENV);
    }
    let script = LineProcess::start(&mut command);
    let mut lines = Vec::new();
    // Catch panics, because unwinding would kill the script before it can clean up.
    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        lines.extend(
            std::iter::repeat_with(|| script.line(DEADLINE.as_secs()))
                .take_while(|l| !l.starts_with("Ready")),
        );
        let mut client = client(([127, 0, 0, 1], port).into());
        assert!(send_with_retry(&mut client, "PUT /dav/home/letter", &[], b"dear").is_success());
        signal(
            value(&lines, "Primary:")
                .parse()
                .expect("it is a process id"),
            libc::SIGKILL,
        );
        // Wait for the old primary to exit, or the response could still come from it.
        let primary = Path::new("/proc").join(value(&lines, "Primary:"));
        assert!(crate::support::eventually(|| !primary.exists()));
        assert_eq!(
            send_with_retry(&mut client, "GET /dav/home/letter", &[], b"").text(),
            "dear"
        );
    }));
    signal(script.id(), libc::SIGTERM);
    let status = script.exit_status();
    result.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    assert!(status.success(), "{status}");
    assert!(!Path::new(value(&lines, "Logs:")).exists());
    for port in port..port + PORTS {
        assert!(
            TcpStream::connect(SocketAddr::from(([127, 0, 0, 1], port))).is_err(),
            "{port} is still open"
        );
    }
}

#[track_caller]
fn value<'a>(lines: &'a [String], name: &str) -> &'a str {
    let value = lines.iter().find_map(|line| line.strip_prefix(name));
    value
        .unwrap_or_else(|| panic!("no {name} in {lines:#?}"))
        .trim()
}
