//! Runs `examples/two-servers.sh`, and does what it suggests.

use super::run::{LIMIT, client, insist};
use crate::support::process::signal;
use crate::support::server::{LineProcess, PASSWORD, binary};
use crate::support::{found, free_port, lacking, setting, skip};
use larder_testkit::bucket::Bucket;
use larder_testkit::postgres;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;

/// The ports that the script uses, one after the other.
const PORTS: u16 = 5;

#[test]
fn the_example_with_two_servers_outlives_its_owner() {
    let no_database = postgres::programs().is_none().then(|| "PostgreSQL is not installed".to_owned());
    if let Some(why) = lacking(false, &["curl", "setsid"]).or(no_database) {
        return skip(&why);
    }
    let bucket = found("garage").is_none().then(Bucket::start);
    let port = std::iter::repeat_with(|| [(); PORTS as usize].map(|()| free_port()))
        .find_map(|ports| (ports[PORTS as usize - 1] == ports[0] + PORTS - 1).then_some(ports[0]))
        .expect("the search does not end");
    let programs = Path::new(binary()).parent().expect("the path has a parent");
    let home = tempfile::tempdir().expect("the temporary folder is created");
    let mut command = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/two-servers.sh"));
    command.arg(port.to_string()).env("LARDER_ADMIN_PASSWORD", PASSWORD).env("HOME", home.path());
    command.env("PATH", format!("{}:{}", programs.display(), setting("PATH").unwrap_or_default()));
    if let Some(bucket) = &bucket {
        command.env("LARDER_COPY", bucket.url("example")).envs(Bucket::ENV);
    }
    let script = LineProcess::start(&mut command);
    let mut lines = Vec::new();
    // If the script were killed after a panic, it could not clean up.
    let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        lines.extend(
            std::iter::repeat_with(|| script.line(LIMIT.as_secs())).take_while(|l| !l.starts_with("Ready")),
        );
        let mut client = client(([127, 0, 0, 1], port).into());
        assert!(insist(&mut client, "PUT /dav/home/letter", &[], b"dear").is_success());
        signal(value(&lines, "Owner:").parse().expect("it is a process id"), libc::SIGKILL);
        // Otherwise the answer could still be one of the former owner.
        let owner = Path::new("/proc").join(value(&lines, "Owner:"));
        assert!(crate::support::soon(|| !owner.exists()));
        assert_eq!(insist(&mut client, "GET /dav/home/letter", &[], b"").text(), "dear");
    }));
    signal(script.id(), libc::SIGTERM);
    let status = script.ended();
    outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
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
    value.unwrap_or_else(|| panic!("no {name} in {lines:#?}")).trim()
}
