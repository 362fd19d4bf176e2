//! `larder publish`: shows a local folder in a project, and sends its content only to those who read it.

use super::serve::plan;
use crate::cli::context::CliContext;
use crate::cli::target;
use crate::config::{StoreSettings, paths};
use crate::control::publication;
use crate::daemon;
use crate::daemon::run::DaemonPlan;
use crate::drive::mount_table;
use crate::remote::address::RemoteAddress;
use crate::remote::credentials::RegisteredServer;
use clap::{Args, ValueEnum};
use larder_core::percent::encoded;
use larder_core::{ChunkId, DrivePath, Error, ErrorKind, KeepHeld, Result};
use larder_policy::folder_sync::MaxDelete;
use larder_sync::PublishSettings;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Show a folder of this machine in a project, without uploading it
///
/// Members of the project see all files at once. When one of them opens a file, its content comes from this
/// machine, as long as this command runs.
#[derive(Args, Debug)]
pub struct PublishArgs {
    /// Folder on this machine
    dir: PathBuf,
    /// Name or id of the project, and a folder in it, such as team/footage
    #[arg(value_name = "PROJECT[/FOLDER]")]
    to: String,
    /// Server at which this machine is logged in [default: the only one]
    #[arg(long, value_name = "URL")]
    server: Option<String>,
    /// What the server keeps of the content that others have read
    #[arg(long, value_name = "WHAT", value_enum, default_value = "cache")]
    keep_at_server: KeepAtServer,
    /// Change nothing if the folder is empty or another one than before, and lacks more than this percentage
    /// of the published files: its disk may not be mounted [default: 50, and at most 1000 files]
    #[arg(long, value_name = "PCT", value_parser = clap::value_parser!(u8).range(0..=100))]
    max_delete: Option<u8>,
    /// Run in the background
    #[arg(long)]
    daemon: bool,
}

/// What a server keeps of the content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum KeepAtServer {
    /// Nothing
    Never,
    /// What fits into its cache
    Cache,
    /// All of it
    Always,
}

impl From<KeepAtServer> for KeepHeld {
    fn from(keep: KeepAtServer) -> Self {
        match keep {
            KeepAtServer::Never => KeepHeld::Never,
            KeepAtServer::Cache => KeepHeld::Cache,
            KeepAtServer::Always => KeepHeld::Always,
        }
    }
}

impl PublishArgs {
    /// Publishes the folder until this process ends.
    ///
    /// # Errors
    /// `Invalid` for a folder in a mount of Larder, and if it is not clear which server is meant; `Denied` if
    /// this machine is not logged in there, or its user may only read; `Conflict` if the folder is published
    /// already; errors from opening the drive and from the server.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let dir = local_folder(&self.dir)?;
        let RegisteredServer { url: server, token, .. } = target::server(self.server.as_deref())?;
        let (project, folder) = self.to.split_once('/').unwrap_or((&self.to, ""));
        let folder = DrivePath::parse(folder)?;
        let address = RemoteAddress::parse(Path::new(&format!("{server}/{}", encoded(project))))?;
        let address = address.ok_or_else(|| Error::invalid(format!("invalid project {project:?}")))?;
        let usual = || publication::data_directory(&server, &self.to, &dir);
        let data = context.common.data.clone().or_else(usual).ok_or_else(paths::no_home)?;
        let data = address.prepare(Some(data))?;
        if publication::running_in(&data).as_ref() == Some(&dir) {
            let what = format!("{} is published already", dir.display());
            return Err(Error::conflict(what).advise("end that `larder publish` to change its options"));
        }
        publication::note(&data, &dir)?;
        let login = ChunkId::from_body(token.as_bytes());
        let max_delete = MaxDelete { percent: self.max_delete };
        let keep = self.keep_at_server.into();
        // With its own data directory, each change would be followed by another one.
        let left_out = paths::private_folders(&dir, data.canonicalize().ok());
        let settings = PublishSettings { dir, left_out, folder, keep, login, max_delete };
        // Otherwise it would fetch its own files through the server, if a rule of this device pins them.
        let store = StoreSettings { keeps_pinned: false, ..context.store_in(Some(data))? };
        let plan = DaemonPlan { publish: Some(settings), ..plan(context, store, None, None) };
        daemon::start(plan, self.daemon)
    }
}

/// Returns the path of a folder without symlinks.
fn local_folder(dir: &Path) -> Result<PathBuf> {
    let dir = dir.canonicalize().map_err(|e| Error::io(dir.display().to_string(), e))?;
    if !dir.is_dir() {
        return Err(Error::new(ErrorKind::NotADirectory, format!("{} is not a folder", dir.display())));
    }
    if mount_table::all()?.iter().any(|mount| dir.starts_with(&mount.dir)) {
        let what = format!("{} is in a mount of Larder: its files are at a server already", dir.display());
        return Err(Error::invalid(what));
    }
    Ok(dir)
}
