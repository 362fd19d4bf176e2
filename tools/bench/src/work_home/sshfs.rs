//! Runs sshfs against OpenSSH's SFTP server over plain TCP. The other contenders do not encrypt
//! either.

use std::fs;
use std::io;
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::Command;

use crate::contender::{Process, find_executable};
use crate::mounting::Mounted;
use crate::options::Options;

const SFTP_SERVER: &str = "/usr/lib/openssh/sftp-server";

/// Serves `folder` read-only to the first client, until it disconnects. Returns the port.
pub fn serve(options: &Options, folder: &Path) -> io::Result<u16> {
    if find_executable("sshfs", &options.tools).is_none() || !Path::new(SFTP_SERVER).exists() {
        return Err(io::Error::other("not installed"));
    }
    let listener = TcpListener::bind(("127.0.0.1", 0))?;
    let port = listener.local_addr()?.port();
    let mut command = Command::new(SFTP_SERVER);
    command.arg("-R").current_dir(folder);
    std::thread::spawn(move || {
        let (stream, _) = listener.accept()?;
        stream.set_nodelay(true)?;
        command
            .stdin(OwnedFd::from(stream.try_clone()?))
            .stdout(OwnedFd::from(stream))
            .status()
    });
    Ok(port)
}

/// Mounts the folder that is served on `port` at `dir/mount`. Returns `None` if sshfs is not
/// installed.
pub fn mount(options: &Options, dir: &Path, port: u16) -> io::Result<Option<Mounted>> {
    let Some(sshfs) = find_executable("sshfs", &options.tools) else {
        return Ok(None);
    };
    let folder = dir.join("mount");
    fs::create_dir_all(&folder)?;
    let mut command = Command::new(sshfs);
    command
        .args(["-f", "-o", &format!("directport={port}"), "127.0.0.1:"])
        .arg(folder);
    Mounted::wait_for(
        options,
        "sshfs",
        Process::start(command, &dir.join("log"))?,
        dir,
    )
    .map(Some)
}
