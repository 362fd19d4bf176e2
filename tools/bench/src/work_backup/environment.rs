//! The environment for one workload: a bucket, and helpers to run servers and commands against it.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::process::Command;

use larder_testkit::bucket::Bucket;

use crate::contender::{PASSWORD, Process, Server, ServerKind, find_executable, output};
use crate::machine::{detach_mounts, free_port};
use crate::mounting::Mounted;
use crate::options::Options;

/// A new bucket and a scratch folder, both removed on drop. Each server has a name and a subfolder
/// of that name.
pub struct Environment<'a> {
    /// The command-line options.
    pub options: &'a Options,
    /// The S3 bucket.
    pub bucket: Bucket,
    folder: PathBuf,
}

impl<'a> Environment<'a> {
    /// Starts Garage, an S3-compatible object store, and creates the backup key.
    pub fn new(options: &'a Options, workload: &str) -> io::Result<Self> {
        if find_executable("garage", "".as_ref()).is_none() {
            return Err(io::Error::other("garage is not on the PATH"));
        }
        let folder = options.scratch.join(workload);
        fs::create_dir_all(&folder)?;
        let mut key = fs::File::options()
            .create_new(true)
            .write(true)
            .mode(0o600)
            .open(folder.join("key"))?;
        key.write_all("5a".repeat(32).as_bytes())?;
        Ok(Self {
            options,
            bucket: Bucket::start(),
            folder,
        })
    }

    /// Creates and returns the folder for a server or a mount.
    pub fn dir(&self, name: &str) -> io::Result<PathBuf> {
        let dir = self.folder.join(name);
        fs::create_dir_all(&dir)?;
        Ok(dir)
    }

    /// Returns the flags for backing up to the bucket. The first element is `--backup`.
    pub fn backup_flags(&self) -> Vec<String> {
        let key = self.folder.join("key").display().to_string();
        vec![
            "--backup".into(),
            self.bucket.url("drive"),
            "--backup-key".into(),
            key,
        ]
    }

    fn larder(&self, name: &str) -> io::Result<Command> {
        let mut command = Command::new(&self.options.larder);
        command
            .arg("--data")
            .arg(self.dir(name)?.join("data"))
            .arg("--json");
        command
            .envs(Bucket::ENV)
            .env("LARDER_ADMIN_PASSWORD", PASSWORD);
        Ok(command)
    }

    /// Starts a server without waiting for it to be ready.
    pub fn launch(&self, name: &str, port: u16, flags: &[String]) -> io::Result<Server> {
        let mut command = self.larder(name)?;
        command
            .args(["up", "--no-mount", "--listen", &format!("127.0.0.1:{port}")])
            .args(flags);
        Server::launch(ServerKind::Larder, command, &self.dir(name)?, port)
    }

    /// Starts a server and waits until it responds.
    pub fn start(&self, name: &str, flags: &[String]) -> io::Result<Server> {
        self.launch(name, free_port()?, flags)?
            .wait_until_ready(&self.dir(name)?)
    }

    /// Runs a `larder` command on the drive of the server `name`, and returns its stdout.
    pub fn run(&self, name: &str, args: &str) -> io::Result<String> {
        output(self.larder(name)?.args(args.split(' ')))
    }

    /// Mounts a drive that is backed up to the bucket.
    pub fn mount_larder(&self, name: &str) -> io::Result<Mounted> {
        let mut command = self.larder(name)?;
        command
            .args(["up", "--listen", &format!("127.0.0.1:{}", free_port()?)])
            .args(self.backup_flags());
        self.mount("larder", name, command)
    }

    /// Builds an rclone command in which the `:s3:` remote is the Garage instance.
    pub fn rclone(&self) -> io::Result<Command> {
        let rclone = find_executable("rclone", &self.options.tools)
            .ok_or(io::Error::other("rclone is not installed"))?;
        let mut command = Command::new(rclone);
        command.args([
            "--config",
            "/dev/null",
            "--s3-provider",
            "Other",
            "--s3-env-auth",
        ]);
        command.args(["--s3-no-check-bucket", "--s3-region", Bucket::REGION]);
        command.args([
            "--s3-endpoint",
            &format!("http://{}", self.bucket.address()),
        ]);
        command.envs(Bucket::ENV).env_remove("AWS_CA_BUNDLE");
        Ok(command)
    }

    /// Mounts a prefix of the bucket with rclone, with read caching enabled to match Larder.
    pub fn mount_rclone(&self, name: &str, prefix: &str) -> io::Result<Mounted> {
        let mut command = self.rclone()?;
        command
            .args(["mount", "--vfs-cache-mode", "full", "--cache-dir"])
            .arg(self.dir(name)?.join("cache"));
        command.arg(format!(":s3:{}/{prefix}", Bucket::NAME));
        self.mount("rclone mount", name, command)
    }

    fn mount(
        &self,
        contender: &'static str,
        name: &str,
        mut command: Command,
    ) -> io::Result<Mounted> {
        let dir = self.dir(name)?;
        command.arg(self.dir(&format!("{name}/mount"))?);
        Mounted::wait_for(
            self.options,
            contender,
            Process::start(command, &dir.join("log"))?,
            &dir,
        )
    }
}

impl Drop for Environment<'_> {
    fn drop(&mut self) {
        detach_mounts(&self.folder);
        // Any leftovers are removed at the end of the run.
        let _ = fs::remove_dir_all(&self.folder);
    }
}
