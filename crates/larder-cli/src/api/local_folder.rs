//! Finds the server's side of a path in a folder that this device syncs or publishes.

use super::api_server::ServerOption;
use super::folders::{PathArgument, is_on};
use crate::context::CliContext;
use crate::location::{Location, path_bytes, two_meanings_error};
use crate::project_path::{ProjectPath, ProjectSource};
use crate::sync_state::synced_pairs;
use larder_core::{DrivePath, Error, Result, existing};
use larder_daemon::control::client::decode;
use larder_device::credentials::RegisteredServer;
use larder_device::folders;
use larder_device::origin_file::OriginFile;
use larder_rest_proto::Project;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Returns the `PROJECT/PATH` that `argument` stands for, if it is in such a folder.
///
/// # Errors
/// `Invalid` if `argument` has two meanings; errors from [`Location::parse`] and from the server.
pub(super) fn find(
    context: &CliContext,
    option: &ServerOption,
    argument: &Path,
) -> Result<Option<PathArgument>> {
    let written_project = match Location::parse(argument)? {
        Location::Outside(_) => None,
        Location::Project { project, .. } if argument.symlink_metadata().is_ok() => Some(project),
        _ => return Ok(None),
    };
    let Location::Outside(local) = Location::parse(&Path::new(".").join(argument))? else {
        return Ok(None);
    };
    let Some(target) = destination(context, &local)? else {
        return Ok(None);
    };

    // The folder knows its project by ID, and the name may have changed.
    let server = option.find_for(context, &target)?;
    let project = server.request("GET", &server.project_api_path(&target.project)?, None)?;
    let Project { name, .. } = decode(&project)?;
    let on_server = Path::new(&name).join(&target.path);

    if let Some(project) = written_project {
        let default = option.find(context)?;
        // For example, `photos/a` has only one meaning if `./photos` is synced with that project.
        let is_same = on_server == argument
            && (target.source.as_ref()).is_some_and(|source| is_on(&default, source));
        if !is_same && existing(default.resolve_project(&project))?.is_some() {
            return Err(two_meanings_error(argument, None));
        }
    }
    Ok(Some(PathArgument {
        argument: on_server.components().collect(),
        target,
    }))
}

/// A local folder and its server's side.
struct SentFolder {
    local: PathBuf,
    server: String,
    /// The project's ID.
    project: String,
    remote: DrivePath,
}

/// Returns where this machine sends `local`, which is absolute and has no symlinks.
fn destination(context: &CliContext, local: &Path) -> Result<Option<ProjectPath>> {
    // A subfolder may be synced on its own, to the place where its parent would send it.
    let mut found = BTreeSet::new();
    for folder in folders_above(context, local)? {
        let mut path = path_bytes(&folder.remote);
        for name in local.iter().skip(folder.local.iter().count()) {
            path.push(b'/');
            path.extend(name.as_encoded_bytes());
        }
        let path = String::from_utf8(path)
            .map_err(|_| Error::invalid(format!("{}: its name is not UTF-8", local.display())))?;
        let path = path.trim_start_matches('/').to_owned();
        found.insert((folder.server, folder.project, path));
    }

    if found.len() > 1 {
        let message = format!("{} is sent to several places", local.display());
        return Err(Error::invalid(message).with_hint("give a project path such as photos/2026"));
    }
    Ok(found
        .pop_first()
        .map(|(server, project, path)| ProjectPath {
            source: Some(ProjectSource::Server(server)),
            project,
            path,
        }))
}

/// Returns the synced and published folders that contain `local`.
fn folders_above(context: &CliContext, local: &Path) -> Result<Vec<SentFolder>> {
    let mut found = Vec::new();
    for data in context.device_directories()? {
        let Some(origin) = OriginFile::read(&data)? else {
            continue;
        };
        for folder in folders::stored(&data)? {
            if local.starts_with(&folder.local) {
                found.push(SentFolder {
                    remote: DrivePath::parse(folder.remote.as_str())?,
                    local: folder.local,
                    server: origin.server.clone(),
                    project: folder.project,
                });
            }
        }
    }

    // A device does not list the folders that only commands sync.
    for pair in synced_pairs(context) {
        if found.iter().any(|folder| folder.local == pair.local) || !pair.syncs(local) {
            continue;
        }
        for url in RegisteredServer::registered_urls() {
            if let Ok(login) = RegisteredServer::load(&url)
                && let Some((project, remote)) = pair.destination(login.id())?
            {
                found.push(SentFolder {
                    local: pair.local.clone(),
                    server: url,
                    project: project.to_owned(),
                    remote,
                });
                break;
            }
        }
    }
    Ok(found)
}
