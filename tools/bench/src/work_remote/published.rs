//! Measures files that stay on the machine of their owner, who has published them. The server, the owner and
//! the reader all run on this machine, and share its processor cores.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::{FOLDER_FILES, RTT, put, read_through};
use crate::contender::{Process, Server};
use crate::device::{Device, Prepared};
use crate::http::{Body, Http};
use crate::link::Link;
use crate::machine::{MIB, fresh_bytes, memory, pause, wait_until};
use crate::options::Options;
use crate::table::Table;

/// The longest time until files are published, or compared again.
const PUBLISH_LIMIT: Duration = Duration::from_secs(7200);
/// The interval at which a publication is looked at. A look takes some 10 ms of CPU time.
const LOOK: Duration = Duration::from_millis(250);
/// The longest time of a read.
const READ_LIMIT: Duration = Duration::from_secs(300);

/// A machine whose folder `files` is published in the project.
struct Owner {
    device: Prepared,
    /// The folder in the project.
    shown: String,
}

impl Owner {
    /// Logs in at `port`. `name` is the folder of the machine, and that in the project.
    fn new(options: &Options, name: &str, port: u16) -> io::Result<Owner> {
        let device = Prepared::start(options, name, port)?;
        fs::create_dir_all(device.place.join("files"))?;
        Ok(Owner { device, shown: name.to_owned() })
    }

    fn files(&self) -> PathBuf {
        self.device.place.join("files")
    }

    fn data(&self) -> PathBuf {
        self.device.place.join("data")
    }

    /// Starts `larder publish`.
    fn publish(&self, options: &Options) -> io::Result<Process> {
        let mut command = self.device.command(options);
        command.arg("publish").arg(self.files()).arg(format!("home/{}", self.shown));
        command.arg("--data").arg(self.data());
        Process::start(command, &self.device.place.join("log"))
    }

    /// Waits until the whole folder was compared. Returns the seconds since `start`.
    fn compared(&self, options: &Options, start: Instant) -> io::Result<f64> {
        while start.elapsed() < PUBLISH_LIMIT {
            let mut status = self.device.command(options);
            let status = status.args(["status", "--json", "--data"]).arg(self.data()).output()?;
            if String::from_utf8_lossy(&status.stdout).contains("\"complete\":true") {
                return Ok(start.elapsed().as_secs_f64());
            }
            pause(LOOK);
        }
        Err(io::Error::other("the folder was not compared in time"))
    }
}

/// Publishes a new file of `--size` from `port`, and waits until the server shows it. Returns the process and
/// the path in the project.
fn publish_film(options: &Options, server: &Server, name: &str, port: u16) -> io::Result<(Process, PathBuf)> {
    let owner = Owner::new(options, name, port)?;
    fs::write(owner.files().join("film"), fresh_bytes(options.size_bytes))?;
    let process = owner.publish(options)?;
    let path = Path::new(name).join("film");
    let mut http = Http::connect(server)?;
    let is_shown = || {
        let found = http.ask("PROPFIND", &format!("/{name}/film"), "Depth: 0\r\n", Body::Empty);
        found.is_ok_and(|answer| answer.status == 207)
    };
    if wait_until(READ_LIMIT, is_shown) {
        Ok((process, path))
    } else {
        Err(io::Error::other("the file was not published in time"))
    }
}

/// Reads a file of the server and one of an owner for the first time, and the first byte of a distant one.
pub fn read(options: &Options, server: &Server, table: &mut Table, round: usize) -> io::Result<()> {
    let stored = format!("stored-{round}");
    put(server, &format!("/{stored}"), options.size_bytes)?;
    let (near, held) = publish_film(options, server, &format!("owner-{round}"), server.port)?;
    let device = Device::start(options, &format!("device-held-{round}"), server.port)?;
    let mib = options.size_bytes as f64 / MIB as f64;
    for (contender, path) in [("from the server", Path::new(&stored)), ("larder", held.as_path())] {
        options.prepare_machine()?;
        device.mounted.allow(READ_LIMIT);
        let seconds = read_through(&device.mounted.folder.join(path), options.size_bytes)?;
        table.record("held_read", contender, mib / seconds);
    }
    drop((device, near));

    let link = || Link::start(server.port, RTT, None);
    let (_far, held) = publish_film(options, server, &format!("far-owner-{round}"), link()?.port)?;
    let device = Device::start(options, &format!("device-far-held-{round}"), link()?.port)?;
    device.mounted.allow(READ_LIMIT);
    let file = device.mounted.folder.join(held);
    fs::metadata(&file)?;
    options.prepare_machine()?;
    let start = Instant::now();
    File::open(&file)?.read_exact_at(&mut [0], 0)?;
    table.record("held_first_byte", "larder", start.elapsed().as_secs_f64() / RTT.as_secs_f64());
    Ok(())
}

/// Publishes many small files, and starts again when the server has all of them. Does so in the first round
/// only, because it takes minutes.
pub fn start(options: &Options, server: &Server, table: &mut Table, round: usize) -> io::Result<()> {
    if round > 0 {
        return Ok(());
    }
    let owner = Owner::new(options, "many", server.port)?;
    let files = options.names();
    for number in 0..files {
        let folder = owner.files().join((number / FOLDER_FILES).to_string());
        if number % FOLDER_FILES == 0 {
            fs::create_dir(&folder)?;
        }
        fs::write(folder.join(number.to_string()), number.to_string())?;
    }
    let began = Instant::now();
    let process = owner.publish(options)?;
    let compared = owner.compared(options, began)?;
    let push = ["admin", "push", "--wait", "--timeout", "7200", "--data"];
    let pushed = owner.device.command(options).args(push).arg(owner.data()).output()?;
    if !pushed.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&pushed.stderr).trim().to_owned()));
    }
    let sent = began.elapsed().as_secs_f64();
    table.note(format!("publish: {files} new files compared in {compared:.0} s, and sent after {sent:.0} s"));
    drop(process);
    options.prepare_machine()?;
    let again = Instant::now();
    let process = owner.publish(options)?;
    table.record("publish_start", "larder", owner.compared(options, again)?);
    table.record("publish_rss", "larder", memory(process.id()).peak_mib);
    Ok(())
}
