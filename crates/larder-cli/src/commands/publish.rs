//! `larder publish`: makes a local folder visible in a project, and uploads content only when
//! someone reads it.

use super::serve::base_plan;
use crate::context::CliContext;
use crate::sync_state::own_files;
use crate::target;
use clap::{Args, ValueEnum};
use larder_core::percent::encoded;
use larder_core::{ChunkId, DrivePath, Error, ErrorKind, KeepHosted, Result};
use larder_daemon::config::StoreSettings;
use larder_daemon::control::publication;
use larder_daemon::drive::mount_table;
use larder_daemon::run::DaemonPlan;
use larder_device::credentials::RegisteredServer;
use larder_device::origin_file::OriginFile;
use larder_device::project_url::ProjectUrl;
use larder_policy::folder_sync::MaxDelete;
use larder_sync::PublishSettings;
use larder_system::paths;
use larder_system::source::MountSource;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Make a local folder available in a project without uploading it
///
/// Members of the project see all files immediately. When someone opens a file, its content is
/// streamed from this machine, so this command has to keep running.
#[derive(Args, Debug)]
pub struct PublishArgs {
    /// Local folder to publish
    dir: PathBuf,
    /// Project and optional folder in which the files appear, such as team/footage
    #[arg(value_name = "PROJECT[/FOLDER]")]
    to: String,
    /// Server to use, which this machine must be logged in to [default: the only such server]
    #[arg(long, value_name = "URL")]
    server: Option<String>,
    /// Whether the server stores the content that others have read
    #[arg(long, value_name = "WHAT", value_enum, default_value = "cache")]
    keep_at_server: KeepAtServer,
    /// Change nothing if the folder is empty or was replaced, and more than this percentage of the
    /// published files is missing. This guards against an unmounted disk [default: 50, and at most
    /// 1000 files]
    #[arg(long, value_name = "PCT", value_parser = clap::value_parser!(u8).range(0..=100))]
    max_delete: Option<u8>,
    /// Run in the background
    #[arg(long)]
    daemon: bool,
}

/// How much of the content the server stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum KeepAtServer {
    /// Store nothing on the server
    Never,
    /// Store as much as fits in the server's cache
    Cache,
    /// Store everything that was read
    Always,
}

impl From<KeepAtServer> for KeepHosted {
    fn from(keep: KeepAtServer) -> Self {
        match keep {
            KeepAtServer::Never => KeepHosted::Never,
            KeepAtServer::Cache => KeepHosted::Cache,
            KeepAtServer::Always => KeepHosted::Always,
        }
    }
}

impl PublishArgs {
    /// Publishes the folder until this process exits.
    ///
    /// # Errors
    /// `Invalid` if the folder is inside a Larder mount or the server is ambiguous; `Denied` if
    /// this machine is not logged in or the user has read-only access; `Conflict` if the folder is
    /// already published; errors from opening the drive and from the server.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let dir = local_folder(&self.dir)?;
        let own_files = own_files(context);
        own_files.check_outside(&dir)?;

        let login = target::server(self.server.as_deref())?;
        let RegisteredServer {
            url: server, token, ..
        } = &login;
        let (project, folder) = self.to.split_once('/').unwrap_or((&self.to, ""));
        let folder = DrivePath::parse(folder)?;
        let project_url = ProjectUrl::parse(Path::new(&format!("{server}/{}", encoded(project))))?
            .ok_or_else(|| Error::invalid(format!("invalid project {project:?}")))?;

        let data = match &context.options.data {
            Some(data) => data.clone(),
            None => default_data(&login, &project_url, &self.to, &dir)?,
        };
        let source = project_url.prepare(Some(data))?;
        let data = MountSource::parse(&source).data;
        if publication::published_folder(&data).as_ref() == Some(&dir) {
            let message = format!("{} is already published", dir.display());
            return Err(Error::conflict(message)
                .with_hint("to change its options, stop the running `larder publish` first"));
        }
        publication::record_folder(&data, &dir)?;

        let login_hash = ChunkId::from_body(token.as_bytes());
        let max_delete = MaxDelete {
            percent: self.max_delete,
        };
        let keep = self.keep_at_server.into();
        let settings = PublishSettings {
            dir,
            own_files,
            folder,
            keep,
            login_hash,
            max_delete,
        };

        // Do not fetch pinned files, or a pin rule would make this device fetch its own files
        // through the server.
        let store = StoreSettings {
            fetch_pinned: false,
            ..context.store_in(Some(source))?
        };
        let plan = DaemonPlan {
            publish: Some(settings),
            ..base_plan(context, store)
        };
        larder_daemon::start(plan, self.daemon)
    }
}

/// Returns the default data directory for publishing `dir` at the path `to`. If the project has been
/// renamed, this is the directory that was used under its former name.
///
/// # Errors
/// `Conflict` if another account at the same address has published `dir`. Otherwise, a service that
/// Anna set up would publish her folder in Ben's projects once he logs in. Errors from the server.
fn default_data(
    login: &RegisteredServer,
    project: &ProjectUrl,
    to: &str,
    dir: &Path,
) -> Result<PathBuf> {
    let (name, folder) = to.split_once('/').unwrap_or((to, ""));
    let directory_for = |name: &str| {
        publication::data_directory(login.id(), &format!("{name}/{folder}"), dir)
            .ok_or_else(paths::no_home_error)
    };
    let preferred = directory_for(name)?;
    if preferred.exists() {
        return Ok(preferred);
    }

    let mut earlier = publication::recorded();
    earlier.retain(|(_, published)| published == dir);
    for (data, _) in earlier {
        let origin = OriginFile::read(&data)?.unwrap_or_default();
        if origin.server == login.url && !origin.belongs_to(login) {
            let message = format!("{} was published by another account", dir.display());
            return Err(Error::conflict(message)
                .with_hint("to publish it with this account, name a new directory with --data"));
        }

        for (former_name, id) in &origin.names {
            if directory_for(former_name)? == data
                && (origin.id_of(name) == Some(id) || project.find_id(login)? == *id)
            {
                return Ok(data);
            }
        }
    }
    Ok(preferred)
}

/// Canonicalizes `dir`, and checks that it is a folder outside any Larder mount.
fn local_folder(dir: &Path) -> Result<PathBuf> {
    let dir = dir
        .canonicalize()
        .map_err(|e| Error::io(dir.display().to_string(), e))?;
    if !dir.is_dir() {
        return Err(Error::new(
            ErrorKind::NotADirectory,
            format!("{} is not a folder", dir.display()),
        ));
    }
    if mount_table::all()?
        .iter()
        .any(|mount| dir.starts_with(&mount.dir))
    {
        let message = format!(
            "{} is inside a Larder mount, so its files are already on a server",
            dir.display()
        );
        return Err(Error::invalid(message));
    }
    Ok(dir)
}
