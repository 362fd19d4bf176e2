//! Writers for the cluster test: two mounted devices, `larder sync` and nextcloudcmd. Each is the
//! only writer of its folder. In the end the server must have exactly the files that each writer
//! wrote, and no conflict copies.

use super::archive::{self, Archive};
use super::run::{
    DEADLINE, Run, Size, client, content, content_number, eventually, send_with_retry,
};
use crate::server::nextcloud::sync_command;
use crate::support::disk::text;
use crate::support::http::Client;
use crate::support::process;
use crate::support::remote::names;
use crate::support::server::{PASSWORD, Server, TestEnv};
use crate::support::world::push;
use larder_testkit::Random;
use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// The number of distinct file names in a folder. It is small so that a file often changes again
/// before the response to its previous change has arrived.
const NAMES_PER_FOLDER: u64 = 8;

/// Maps each file name to the number from which its content is generated.
type Files = BTreeMap<String, u64>;

/// How changes get to the server.
enum Frontend {
    Mount(Server),
    Sync,
    Nextcloud,
}

/// A folder of the project, and its writer.
pub struct Folder {
    pub name: &'static str,
    frontend: Frontend,
    pub env: TestEnv,
    address: SocketAddr,
    local: PathBuf,
    files: Files,
    pub change_count: u64,
}

impl Folder {
    /// Creates the four folders on the server and starts their writers. Mounts are aborted after
    /// `timeout_secs` seconds.
    pub fn start_all(address: SocketAddr, timeout_secs: u64) -> [Folder; 4] {
        let names = ["device-a", "device-b", "sync", "nextcloud"];
        for name in names {
            send_with_retry(
                &mut client(address),
                &format!("MKCOL /dav/home/{name}"),
                &[],
                b"",
            );
        }
        names.map(|name| {
            let is_mounted = name.starts_with("device");
            let env = if is_mounted {
                TestEnv::new().with_mount(timeout_secs)
            } else {
                TestEnv::new()
            };
            let login = [
                "login",
                &format!("http://{address}"),
                "--user",
                "admin",
                "--password-stdin",
            ];
            eventually("a login", || {
                let login = process::start(&mut env.command(&login)).feed(PASSWORD.as_bytes());
                (login.finish(DEADLINE.as_secs()).code() == 0).then_some(())
            });
            let local = if is_mounted {
                env.project_root().join(name)
            } else {
                env.path("synced")
            };
            let frontend = match name {
                "sync" => Frontend::Sync,
                "nextcloud" => Frontend::Nextcloud,
                _ => Frontend::Mount(eventually("a mount", || {
                    env.mount_project(&format!("http://{address}/")).ok()
                })),
            };
            // After its first listing and its first change, a device can write while offline.
            eventually("the first change", || {
                fs::create_dir_all(&local)
                    .and_then(|()| fs::read_dir(&local))
                    .ok()?
                    .for_each(drop);
                fs::write(local.join("0"), content(0)).ok()
            });
            Folder {
                name,
                frontend,
                env,
                address,
                local,
                files: [("0".to_owned(), 0)].into(),
                change_count: 0,
            }
        })
    }

    /// Changes files until the run is over. Devices also read files that they have to fetch.
    pub fn work(&mut self, run: &Run, archive: &Archive, mut random: Random) {
        let is_mounted = matches!(self.frontend, Frontend::Mount(_));
        let mut is_synced = true;
        while run.sleep_while_running(random.below(if is_mounted { 1500 } else { 10_000 })) {
            let change_count = match self.frontend {
                // Only change a file once the previous change is synced, because nextcloudcmd
                // reports a conflict if a response was lost and the file has since changed again.
                Frontend::Nextcloud => u64::from(is_synced),
                _ => 1 + random.below(3),
            };
            for _ in 0..change_count {
                self.change(run, &mut random)
                    .unwrap_or_else(|e| panic!("{}: {e}", self.name));
            }
            if !is_mounted {
                is_synced = self.sync();
            } else if random.one_in(10) {
                let number = archive.random_file(&mut random);
                let path = archive::path(number);
                if let Ok(bytes) = fs::read(self.env.project_root().join(&path)) {
                    assert_eq!(content_number(&bytes, &path), number, "{}", self.name);
                }
            }
        }
    }

    fn change(&mut self, run: &Run, random: &mut Random) -> std::io::Result<()> {
        let [name, other] = [(); 2].map(|()| random.below(NAMES_PER_FOLDER).to_string());
        let path = self.local.join(&name);
        self.change_count += 1;
        // Sync clients refuse to continue if all files are gone, so never delete the first file.
        if name != "0"
            && random.one_in(3)
            && let Some(number) = self.files.remove(&name)
        {
            if self.files.contains_key(&other) {
                return fs::remove_file(path);
            }
            fs::rename(path, self.local.join(&other))?;
            self.files.insert(other, number);
            return Ok(());
        }
        let number = run.new_content(if random.one_in(15) {
            Size::Medium
        } else {
            Size::Small
        });
        self.files.insert(name, number);
        fs::write(path, content(number))
    }

    /// Sends the changes to the server. Returns true if all of them were sent.
    fn sync(&self) -> bool {
        let remote = format!("home/{}", self.name);
        let mut command = match self.frontend {
            Frontend::Mount(_) => {
                push(&self.env);
                return true;
            }
            Frontend::Sync => self.env.command(&["sync", text(&self.local), &remote]),
            Frontend::Nextcloud => {
                let base =
                    sync_command("nextcloudcmd", &self.env, self.address, ["admin", PASSWORD]);
                let mut command = std::process::Command::new(base.get_program());
                command.envs(
                    base.get_envs()
                        .filter_map(|(name, value)| Some((name, value?))),
                );
                // Cap nextcloudcmd's retry delay for a failed file, which otherwise grows fivefold
                // with each failure.
                command.env("OWNCLOUD_BLACKLIST_TIME_MAX", "25");
                command
                    .args(["--path", &format!("/{remote}")])
                    .args(base.get_args());
                command
            }
        };
        let output = process::run(&mut command, 60);
        fs::write(
            self.env.path("larder.log"),
            format!("{}{output}\n", self.env.log()),
        )
        .expect("the log is written");
        output.code() == 0
    }

    /// Waits until the writer has nothing left to send, and checks that it still has the files that
    /// it wrote.
    pub fn drain(&self) {
        eventually(&format!("{} sends its changes", self.name), || {
            self.sync().then_some(())
        });
        assert_eq!(
            files_in(&self.local),
            Some(self.files.clone()),
            "local files of {}",
            self.name
        );
    }

    /// Checks that a server has the same files.
    pub fn check(&self, client: &mut Client) {
        let folder = format!("/dav/home/{}/", self.name);
        let listed = send_with_retry(
            client,
            &format!("PROPFIND {folder}"),
            &[("Depth", "1")],
            b"",
        )
        .text();
        let start = format!("href>{folder}");
        let names = listed
            .split(&start)
            .skip(1)
            .filter_map(|rest| rest.split('<').next());
        let files = names.filter(|name| !name.is_empty()).map(|name| {
            let path = format!("{folder}{name}");
            (
                name.to_owned(),
                content_number(
                    &send_with_retry(client, &format!("GET {path}"), &[], b"").body,
                    &path,
                ),
            )
        });
        assert_eq!(
            files.collect::<Files>(),
            self.files,
            "{} on the server",
            self.name
        );
    }

    /// If this is a device, waits until it shows the files of all `folders`.
    pub fn wait_for_all_folders(&self, folders: &[Folder]) {
        for folder in folders
            .iter()
            .filter(|_| matches!(self.frontend, Frontend::Mount(_)))
        {
            let visible = || files_in(&self.env.project_root().join(folder.name));
            eventually(&format!("{} shows {}", self.name, folder.name), || {
                visible().filter(|f| *f == folder.files)
            });
        }
    }

    /// Unmounts a device.
    pub fn stop(&mut self) {
        if let Frontend::Mount(device) = std::mem::replace(&mut self.frontend, Frontend::Sync) {
            device.stop();
        }
        self.env.assert_no_panic();
    }
}

/// Returns the files in a folder, except the state files of sync clients. Returns `None` if a file
/// changes concurrently.
fn files_in(folder: &Path) -> Option<Files> {
    let files = names(folder)
        .into_iter()
        .filter(|name| !name.starts_with('.'))
        .map(|name| {
            let bytes = fs::read(folder.join(&name)).ok()?;
            let number = u64::from_le_bytes(*bytes.first_chunk()?);
            (bytes == content(number)).then_some((name, number))
        });
    files.collect()
}
