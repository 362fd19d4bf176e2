//! Two devices with a mount, `larder sync` and nextcloudcmd. Each is the only writer of its folder. So in the
//! end the server must have exactly the files that it wrote there, and no copy of a conflict.

use super::archive::{self, Archive};
use super::run::{LIMIT, Run, Size, at_last, client, content, insist, number_of};
use crate::server::nextcloud::sync_command;
use crate::support::disk::text;
use crate::support::http::Client;
use crate::support::process;
use crate::support::remote::names;
use crate::support::server::{PASSWORD, Place, Server};
use crate::support::world::push;
use larder_testkit::Random;
use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// The number of names in a folder: few, so that files change again before an answer has arrived.
const NAMES: u64 = 8;

/// The numbers of the contents of files, by name.
type Files = BTreeMap<String, u64>;

/// How changes get to the server.
enum Door {
    Mount(Server),
    Sync,
    Nextcloud,
}

/// A folder of the project, and its writer.
pub struct Folder {
    pub name: &'static str,
    door: Door,
    pub place: Place,
    address: SocketAddr,
    local: PathBuf,
    files: Files,
    pub changes: u64,
}

impl Folder {
    /// Creates the four folders at the server, and starts their writers, for at most `limit_s` seconds.
    pub fn all(address: SocketAddr, limit_s: u64) -> [Folder; 4] {
        let names = ["device-a", "device-b", "sync", "nextcloud"];
        for name in names {
            insist(&mut client(address), &format!("MKCOL /dav/home/{name}"), &[], b"");
        }
        names.map(|name| {
            let is_mounted = name.starts_with("device");
            let place = if is_mounted { Place::new().mounted(limit_s) } else { Place::new() };
            let login = ["login", &format!("http://{address}"), "--user", "admin", "--password-stdin"];
            at_last("a log-in", || {
                let login = process::start(&mut place.command(&login)).feed(PASSWORD.as_bytes());
                (login.finish(LIMIT.as_secs()).code() == 0).then_some(())
            });
            let local = if is_mounted { place.mount().join(name) } else { place.path("synced") };
            let door = match name {
                "sync" => Door::Sync,
                "nextcloud" => Door::Nextcloud,
                _ => Door::Mount(at_last("a mount", || place.mount_home(address).ok())),
            };
            // From its first listing and its first change on, a device can write without its server.
            at_last("a first change", || {
                fs::create_dir_all(&local).and_then(|()| fs::read_dir(&local)).ok()?.for_each(drop);
                fs::write(local.join("0"), content(0)).ok()
            });
            Folder { name, door, place, address, local, files: [("0".to_owned(), 0)].into(), changes: 0 }
        })
    }

    /// Changes files until the run is over. Devices also read files that they have to fetch.
    pub fn work(&mut self, run: &Run, archive: &Archive, mut random: Random) {
        let is_mounted = matches!(self.door, Door::Mount(_));
        let mut is_synchronised = true;
        while run.goes_on_after(random.below(if is_mounted { 1500 } else { 10_000 })) {
            let changes = match self.door {
                // It takes a change whose answer was lost for a conflict if the file has changed again.
                Door::Nextcloud => u64::from(is_synchronised),
                _ => 1 + random.below(3),
            };
            for _ in 0..changes {
                self.change(run, &mut random).unwrap_or_else(|e| panic!("{}: {e}", self.name));
            }
            if !is_mounted {
                is_synchronised = self.synchronise();
            } else if random.once_in(10) {
                let number = archive.any(&mut random);
                let path = archive::path(number);
                if let Ok(bytes) = fs::read(self.place.mount().join(&path)) {
                    assert_eq!(number_of(&bytes, &path), number, "{}", self.name);
                }
            }
        }
    }

    fn change(&mut self, run: &Run, random: &mut Random) -> std::io::Result<()> {
        let [name, other] = [(); 2].map(|()| random.below(NAMES).to_string());
        let path = self.local.join(&name);
        self.changes += 1;
        // Programs that synchronise hold back if all files are gone, so the first one stays.
        if name != "0"
            && random.once_in(3)
            && let Some(number) = self.files.remove(&name)
        {
            if self.files.contains_key(&other) {
                return fs::remove_file(path);
            }
            fs::rename(path, self.local.join(&other))?;
            self.files.insert(other, number);
            return Ok(());
        }
        let number = run.new_content(if random.once_in(15) { Size::Medium } else { Size::Small });
        self.files.insert(name, number);
        fs::write(path, content(number))
    }

    /// Sends the changes. Returns true if none is left.
    fn synchronise(&self) -> bool {
        let remote = format!("home/{}", self.name);
        let mut command = match self.door {
            Door::Mount(_) => {
                push(&self.place);
                return true;
            }
            Door::Sync => self.place.command(&["sync", text(&self.local), &remote]),
            Door::Nextcloud => {
                let whole = sync_command("nextcloudcmd", &self.place, self.address, ["admin", PASSWORD]);
                let mut command = std::process::Command::new(whole.get_program());
                command.envs(whole.get_envs().filter_map(|(name, value)| Some((name, value?))));
                // Otherwise it leaves out a file that has failed for five times as long each time.
                command.env("OWNCLOUD_BLACKLIST_TIME_MAX", "25");
                command.args(["--path", &format!("/{remote}")]).args(whole.get_args());
                command
            }
        };
        let done = process::run(&mut command, 60);
        fs::write(self.place.path("larder.log"), format!("{}{done}\n", self.place.log()))
            .expect("the log is written");
        done.code() == 0
    }

    /// Waits until the writer has nothing left to send, and checks that it still has the files that it wrote.
    pub fn drain(&self) {
        at_last(&format!("{} sends its changes", self.name), || self.synchronise().then_some(()));
        assert_eq!(files_in(&self.local), Some(self.files.clone()), "{} at its writer", self.name);
    }

    /// Checks that a server has the same files.
    pub fn check(&self, client: &mut Client) {
        let folder = format!("/dav/home/{}/", self.name);
        let listed = insist(client, &format!("PROPFIND {folder}"), &[("Depth", "1")], b"").text();
        let start = format!("href>{folder}");
        let names = listed.split(&start).skip(1).filter_map(|rest| rest.split('<').next());
        let files = names.filter(|name| !name.is_empty()).map(|name| {
            let path = format!("{folder}{name}");
            (name.to_owned(), number_of(&insist(client, &format!("GET {path}"), &[], b"").body, &path))
        });
        assert_eq!(files.collect::<Files>(), self.files, "{} at the server", self.name);
    }

    /// If this is a device, waits until it shows the files of all `folders`.
    pub fn await_others(&self, folders: &[Folder]) {
        for folder in folders.iter().filter(|_| matches!(self.door, Door::Mount(_))) {
            let shown = || files_in(&self.place.mount().join(folder.name));
            at_last(&format!("{} shows {}", self.name, folder.name), || {
                shown().filter(|f| *f == folder.files)
            });
        }
    }

    /// Unmounts a device.
    pub fn stop(&mut self) {
        if let Door::Mount(device) = std::mem::replace(&mut self.door, Door::Sync) {
            device.stop();
        }
        self.place.assert_no_panic();
    }
}

/// Returns the files in a folder, except the state files of sync clients. Returns `None` if one
/// changes meanwhile.
fn files_in(folder: &Path) -> Option<Files> {
    let files = names(folder).into_iter().filter(|name| !name.starts_with('.')).map(|name| {
        let bytes = fs::read(folder.join(&name)).ok()?;
        let number = u64::from_le_bytes(*bytes.first_chunk()?);
        (bytes == content(number)).then_some((name, number))
    });
    files.collect()
}
