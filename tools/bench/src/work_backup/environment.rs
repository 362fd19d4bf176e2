//! A bucket, and the servers and commands of one work around it.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::process::Command;

use larder_testkit::bucket::Bucket;

use crate::contender::{Kind, PASSWORD, Process, Server, find};
use crate::machine::{detach_mounts, free_port};
use crate::mounting::Mounted;
use crate::options::Options;

/// A new bucket and a folder, which both go away with it. Each server has a name, and a place in the folder.
pub struct Site<'a> {
    /// The command line.
    pub options: &'a Options,
    /// The store.
    pub bucket: Bucket,
    folder: PathBuf,
}

impl<'a> Site<'a> {
    /// Starts Garage, and makes the key of the copy.
    pub fn new(options: &'a Options, work: &str) -> io::Result<Self> {
        if find("garage", "".as_ref()).is_none() {
            return Err(io::Error::other("garage is not on the PATH"));
        }
        let folder = options.scratch.join(work);
        fs::create_dir_all(&folder)?;
        let mut key =
            fs::File::options().create_new(true).write(true).mode(0o600).open(folder.join("key"))?;
        key.write_all("5a".repeat(32).as_bytes())?;
        Ok(Self { options, bucket: Bucket::start(), folder })
    }

    /// Returns the folder of a server or a mount, after it has made it.
    pub fn place(&self, name: &str) -> io::Result<PathBuf> {
        let place = self.folder.join(name);
        fs::create_dir_all(&place)?;
        Ok(place)
    }

    /// Returns the flags for a copy in the bucket. The first one is `--copy`.
    pub fn copy_flags(&self) -> Vec<String> {
        let key = self.folder.join("key").display().to_string();
        vec!["--copy".into(), self.bucket.url("drive"), "--copy-key".into(), key]
    }

    fn larder(&self, name: &str) -> io::Result<Command> {
        let mut command = Command::new(&self.options.larder);
        command.arg("--data").arg(self.place(name)?.join("data")).arg("--json");
        command.envs(Bucket::ENV).env("LARDER_ADMIN_PASSWORD", PASSWORD);
        Ok(command)
    }

    /// Starts a server, and does not wait for it.
    pub fn launch(&self, name: &str, port: u16, flags: &[String]) -> io::Result<Server> {
        let mut command = self.larder(name)?;
        command.args(["up", "--no-mount", "--listen", &format!("127.0.0.1:{port}")]).args(flags);
        Server::launch(Kind::Larder, command, &self.place(name)?, port)
    }

    /// Starts a server, and waits until it answers.
    pub fn start(&self, name: &str, flags: &[String]) -> io::Result<Server> {
        self.launch(name, free_port()?, flags)?.ready(&self.place(name)?)
    }

    /// Runs a command for the drive of a server, and returns what it prints.
    pub fn run(&self, name: &str, words: &str) -> io::Result<String> {
        output(self.larder(name)?.args(words.split(' ')))
    }

    /// Mounts a drive that has a copy.
    pub fn mount_larder(&self, name: &str) -> io::Result<Mounted> {
        let mut command = self.larder(name)?;
        command.args(["up", "--listen", &format!("127.0.0.1:{}", free_port()?)]).args(self.copy_flags());
        self.mount("larder", name, command)
    }

    /// Returns a command of rclone, for which `:s3:` is the store.
    pub fn rclone(&self) -> io::Result<Command> {
        let rclone =
            find("rclone", &self.options.tools).ok_or(io::Error::other("rclone is not installed"))?;
        let mut command = Command::new(rclone);
        command.args(["--config", "/dev/null", "--s3-provider", "Other", "--s3-env-auth"]);
        command.args(["--s3-no-check-bucket", "--s3-region", Bucket::REGION]);
        command.args(["--s3-endpoint", &format!("http://{}", self.bucket.address())]);
        command.envs(Bucket::ENV).env_remove("AWS_CA_BUNDLE");
        Ok(command)
    }

    /// Mounts a prefix of the bucket with rclone, which caches what it reads, as Larder does.
    pub fn mount_rclone(&self, name: &str, prefix: &str) -> io::Result<Mounted> {
        let mut command = self.rclone()?;
        command
            .args(["mount", "--vfs-cache-mode", "full", "--cache-dir"])
            .arg(self.place(name)?.join("cache"));
        command.arg(format!(":s3:{}/{prefix}", Bucket::NAME));
        self.mount("rclone mount", name, command)
    }

    fn mount(&self, contender: &'static str, name: &str, mut command: Command) -> io::Result<Mounted> {
        let place = self.place(name)?;
        command.arg(self.place(&format!("{name}/mount"))?);
        Mounted::wait_for(self.options, contender, Process::start(command, &place.join("log"))?, &place)
    }
}

impl Drop for Site<'_> {
    fn drop(&mut self) {
        detach_mounts(&self.folder);
        // The end of the run removes what is left.
        let _ = fs::remove_dir_all(&self.folder);
    }
}

/// Runs a command, and returns what it prints.
pub fn output(command: &mut Command) -> io::Result<String> {
    let ran = command.output()?;
    let printed = String::from_utf8_lossy(&ran.stdout).trim().to_owned();
    if ran.status.success() {
        return Ok(printed);
    }
    let words: Vec<_> = command.get_args().collect();
    Err(io::Error::other(format!("{words:?}: {printed} {}", String::from_utf8_lossy(&ran.stderr).trim())))
}
