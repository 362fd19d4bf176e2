//! Benchmarks large downloads over TLS, which is the default between machines. The client is curl.

use std::fs;
use std::io;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use super::{CLIENTS, executable};
use crate::contender::{ALL, START_TIMEOUT, Server, ServerKind, output};
use crate::machine::{MIB, free_port, fresh_bytes, wait_until};
use crate::options::Options;
use crate::table::Table;

/// Starts each server with a certificate and a large file, and measures all rounds.
pub fn run(options: &Options, table: &mut Table) -> io::Result<()> {
    let pem = options.scratch.join("tls.pem");
    create_certificate(&pem)?;
    let original = options.scratch.join("large.bin");
    fs::write(&original, fresh_bytes(options.size_bytes))?;

    let mut servers = Vec::new();
    for kind in ALL {
        if let Some(executable) = executable(options, kind, table) {
            let server = start(options, kind, &executable, &pem)?;
            upload_and_verify(&server, &original)?;
            servers.push(server);
        }
    }

    for _ in 0..options.rounds {
        for server in &servers {
            let name = server.kind.name();
            // The first download also warms the caches for the others.
            let emptied = options.prepare_cold();
            let rate = download(options, server, 1)?;
            match emptied {
                Ok(()) => table.record("tls_cold_1", name, rate),
                Err(error) => table.note(format!("cold rows skipped: {error}")),
            }

            table.record("tls_warm_1", name, download(options, server, 1)?);
            table.record("tls_warm_8", name, download(options, server, CLIENTS)?);
        }
    }
    Ok(())
}

/// Writes a self-signed certificate and its key to one file.
fn create_certificate(pem: &Path) -> io::Result<()> {
    let mut openssl = Command::new("openssl");
    openssl.args(["req", "-x509", "-nodes", "-subj", "/CN=localhost"]);
    output(openssl.arg("-keyout").arg(pem).arg("-out").arg(pem))?;
    Ok(())
}

fn start(options: &Options, kind: ServerKind, executable: &Path, pem: &Path) -> io::Result<Server> {
    let dir = options.scratch.join(format!("{}-tls", kind.name()));
    let port = free_port()?;
    let command = kind.command(executable, &dir, port, Some(pem))?;
    let server = Server::launch(kind, command, &dir, port)?;

    let is_responding = || output(curl(&server).arg("--no-fail")).is_ok();
    if !wait_until(START_TIMEOUT, is_responding) {
        let log = fs::read_to_string(dir.join("log"))?;
        return Err(io::Error::other(format!(
            "{} did not start: {log}",
            kind.name()
        )));
    }
    Ok(server)
}

fn upload_and_verify(server: &Server, original: &Path) -> io::Result<()> {
    let copy = original.with_extension("copy");
    output(curl(server).arg("--upload-file").arg(original))?;
    output(curl(server).arg("--output").arg(&copy))?;
    output(Command::new("cmp").arg(original).arg(&copy))?;
    fs::remove_file(copy)
}

/// Returns the total rate of `clients` concurrent downloads in MiB/s.
fn download(options: &Options, server: &Server, clients: usize) -> io::Result<f64> {
    let start = Instant::now();
    let mut downloads = Vec::new();
    for _ in 0..clients {
        downloads.push(curl(server).args(["--output", "/dev/null"]).spawn()?);
    }
    for mut download in downloads {
        if !download.wait()?.success() {
            return Err(io::Error::other("a download over TLS failed"));
        }
    }

    let mib = (clients as u64 * options.size_bytes) as f64 / MIB as f64;
    Ok(mib / start.elapsed().as_secs_f64())
}

/// Returns a request for the large file. All servers get the same protocol and cipher.
fn curl(server: &Server) -> Command {
    let mut curl = Command::new("curl");
    curl.args([
        "--silent",
        "--show-error",
        "--fail",
        "--insecure",
        "--http1.1",
    ]);
    curl.args(["--tlsv1.3", "--tls13-ciphers", "TLS_AES_256_GCM_SHA384"]);
    if let Some(credentials) = &server.authorization {
        curl.args(["--header", &format!("Authorization: {credentials}")]);
    }
    curl.arg(format!(
        "https://127.0.0.1:{}{}/large.bin",
        server.port, server.url_prefix
    ));
    curl
}
