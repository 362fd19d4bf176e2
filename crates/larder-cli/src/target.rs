//! Resolves command arguments to a drive and a path within it, or to a server that this machine is
//! logged in to.
//!
//! In this crate, a "remote mount" is a mount of a server's project, as opposed to a mount of a
//! local drive.

use crate::location::{DriveTarget, Location, mounted_source};
use larder_core::{Error, Result};
use larder_daemon::control;
use larder_daemon::control::fetches::not_remote_error;
use larder_daemon::drive::mount_table::{self, MountEntry};
use larder_device::credentials::{RegisteredServer, parse_server_url};
use larder_device::known_projects::KnownProjects;
use larder_device::origin_file::OriginFile;
use larder_device::project_url::device_directory;
use larder_system::data_directory::is_device;
use larder_system::shell::shell_quote;
use larder_system::source::{self, MountSource};
use larder_system::tls::FINGERPRINT_PREFIX;
use std::path::{Component, Path, PathBuf};

/// Returns the error for the top folder of `mount`, if a command needs one of the projects in it.
pub fn several_projects_error(mount: &MountEntry) -> Error {
    let message = format!("{} contains several projects", mount.dir.display());
    Error::invalid(message).with_hint(choose_hint(&projects_of(mount)))
}

fn choose_hint(mounted: &[(PathBuf, PathBuf)]) -> String {
    let dirs: Vec<String> = mounted
        .iter()
        .map(|(_, dir)| shell_quote(&dir.to_string_lossy()))
        .collect();
    format!("choose one of {}", dirs.join(", "))
}

/// Returns true if `source` is on a device that mirrors the server at `url`.
pub fn mirrors(source: &Path, url: &str) -> bool {
    let origin = OriginFile::read(&MountSource::parse(source).data);
    origin.is_ok_and(|origin| {
        origin.is_some_and(|origin| origin.server == RegisteredServer::first_url(url))
    })
}

/// Returns the source and the local path of each project that `mount` shows. For a mount of all
/// projects of a local drive, this blocks if the mount does not respond.
fn projects_of(mount: &MountEntry) -> Vec<(PathBuf, PathBuf)> {
    if !mount.shows_all_projects() {
        return vec![(mount.source.clone(), mount.dir.clone())];
    }

    let data = mount.data();
    let entry =
        |project: &str, name: &str| (source::one_project(&data, project), mount.dir.join(name));
    if is_device(&data) {
        let known = KnownProjects::read(&data).unwrap_or_default().projects;
        let shown = known.iter().filter(|known| known.is_shown());
        return shown.map(|known| entry(&known.id, &known.name)).collect();
    }

    let folders = std::fs::read_dir(&mount.dir)
        .into_iter()
        .flatten()
        .flatten();
    let names = folders.filter_map(|folder| folder.file_name().into_string().ok());
    let names = names.filter(|name| !name.starts_with('.'));
    names.map(|name| entry(&name, &name)).collect()
}

/// Returns the mount of all projects whose top folder is `folder`.
///
/// # Errors
/// Errors from [`Location::parse`].
pub fn all_projects_at(folder: &Path) -> Result<Option<MountEntry>> {
    Ok(match Location::parse(folder)? {
        Location::AllProjects(mount) => Some(mount),
        _ => None,
    })
}

/// Returns the data directory of the drive whose projects are mounted at `folder`.
///
/// # Errors
/// Same as [`all_projects_at`].
pub fn drive_at(folder: &Path) -> Result<Option<PathBuf>> {
    Ok(all_projects_at(folder)?.map(|mount| mount.data()))
}

/// Returns the source and the local path of each project in the top folder of a mount of all
/// projects. The list is empty for any other folder.
///
/// # Errors
/// Same as [`all_projects_at`].
pub fn projects_in(folder: &Path) -> Result<Vec<(PathBuf, PathBuf)>> {
    Ok(all_projects_at(folder)?
        .as_ref()
        .map(projects_of)
        .unwrap_or_default())
}

/// Returns the folder of each project if `path` is the top of a mount of all projects, and
/// otherwise `path` itself.
///
/// # Errors
/// Same as [`all_projects_at`].
pub fn split_by_project(path: &Path) -> Result<Vec<PathBuf>> {
    let projects = projects_in(path)?;
    if projects.is_empty() {
        return Ok(vec![path.to_owned()]);
    }
    Ok(projects.into_iter().map(|(_, dir)| dir).collect())
}

/// Makes `path` absolute. The file does not need to exist.
///
/// # Errors
/// `Invalid` for an empty path; errors from finding the current directory.
pub fn absolute(path: &Path) -> Result<PathBuf> {
    std::path::absolute(path).map_err(|e| Error::io(path.display().to_string(), e))
}

/// Checks that a folder is outside any mount, and can therefore be synced.
///
/// # Errors
/// `Invalid` for a folder in a mount; errors from [`Location::parse`].
pub fn check_outside_mounts(dir: &Path) -> Result<()> {
    if !matches!(Location::parse(&absolute(dir)?)?, Location::Outside(_)) {
        let message = format!(
            "{} is inside a Larder mount, which is already kept in sync",
            dir.display()
        );
        return Err(Error::invalid(message));
    }
    Ok(())
}

/// Returns the source of the remote project that contains `path`, and the path within it.
///
/// # Errors
/// `Invalid` if the path is not in a remote mount; errors from [`Location::parse`].
pub fn remote(path: &Path) -> Result<(PathBuf, DriveTarget)> {
    let target = match Location::parse(path)? {
        Location::AllProjects(mount) => return Err(several_projects_error(&mount)),
        Location::Mounted { target, .. } => Some(target),
        Location::Project { project, path } => {
            mounted_source(&project)?.map(|source| DriveTarget { source, path })
        }
        Location::Outside(_) => None,
    };
    let Some(target) = target else {
        return Err(Error::invalid(format!(
            "{} is not in a mount of a server's project",
            path.display()
        )));
    };
    if !is_device(&MountSource::parse(&target.source).data) {
        return Err(not_remote_error(&path.display().to_string()));
    }
    Ok((target.source.clone(), target))
}

/// Returns the path that `argument` leads to, if it goes through a symlink inside a mount. Commands
/// that act on content use this, because a symlink has none.
///
/// # Errors
/// `NotFound` for a dangling symlink in a mount; errors from [`Location::parse`].
pub fn follow_symlinks(argument: &Path) -> Result<PathBuf> {
    match Location::parse(argument)? {
        Location::Mounted { local, .. } if local.ancestors().any(Path::is_symlink) => local
            .canonicalize()
            .map_err(|e| Error::io(argument.display().to_string(), e)),
        _ => Ok(argument.to_owned()),
    }
}

/// Returns the data directory of the device whose mount contains `path` or is at `path`.
///
/// # Errors
/// Same as [`remote`].
pub fn device_at(path: &Path) -> Result<PathBuf> {
    match drive_at(path)? {
        Some(data) if is_device(&data) => Ok(data),
        Some(_) => Err(not_remote_error(&path.display().to_string())),
        None => Ok(MountSource::parse(&remote(path)?.0).data),
    }
}

/// Returns the data directory and the server's address for each login's device, running or not.
pub fn login_devices() -> Vec<(PathBuf, PathBuf)> {
    let mut devices = Vec::new();
    for url in RegisteredServer::registered_urls() {
        if let Ok(login) = RegisteredServer::load(&url)
            && let Some(data) = device_directory(&login).filter(|data| is_device(data))
        {
            devices.push((data.canonicalize().unwrap_or(data), login.address().into()));
        }
    }
    devices
}

/// Like [`all_mounts`], but adds the devices that run without a mount. Their server's address takes
/// the place of the mount point.
pub fn open_drives() -> Result<Vec<(PathBuf, PathBuf)>> {
    let mut drives = all_mounts()?;
    for (data, address) in login_devices() {
        let is_listed = drives.iter().any(|(other, _)| *other == data);
        if !is_listed && control::server::connect(&data).is_ok() {
            drives.push((data, address));
        }
    }
    Ok(drives)
}

/// Returns the devices among the [`open_drives`].
///
/// # Errors
/// `NotFound` if there are none; errors from reading the mount table.
pub fn devices() -> Result<Vec<(PathBuf, PathBuf)>> {
    let mut mounts = open_drives()?;
    mounts.retain(|(data, _)| is_device(data));
    if mounts.is_empty() {
        return Err(nothing_mounted_error());
    }
    Ok(mounts)
}

/// Returns the source and local path of each mounted project, including those of local drives.
///
/// # Errors
/// Errors from reading the mount table.
pub fn mounted_projects() -> Result<Vec<(PathBuf, PathBuf)>> {
    Ok(mount_table::list()?.iter().flat_map(projects_of).collect())
}

/// Returns the source and local path of each project that is mounted from a server.
///
/// # Errors
/// `NotFound` if there are none; errors from reading the mount table.
pub fn mounted() -> Result<Vec<(PathBuf, PathBuf)>> {
    let mounts = mount_table::list()?;
    let remote = mounts.iter().filter(|mount| is_device(&mount.data()));
    let mut projects: Vec<_> = remote.flat_map(projects_of).collect();
    // A project with several mount points is listed once.
    projects.sort_unstable();
    projects.dedup_by(|(source, _), (other_source, _)| source == other_source);
    projects.sort_by(|(_, dir), (_, other_dir)| dir.cmp(other_dir));

    if projects.is_empty() {
        return Err(nothing_mounted_error());
    }
    Ok(projects)
}

fn nothing_mounted_error() -> Error {
    Error::not_found("no project is mounted from a server")
}

/// Returns the data directory and a mount point of every mounted drive that this user can query,
/// including local drives. A mount of all projects is preferred.
pub fn all_mounts() -> Result<Vec<(PathBuf, PathBuf)>> {
    let mut mounts = mount_table::list()?;
    mounts.sort_by_key(|mount| (mount.data(), !mount.shows_all_projects(), mount.dir.clone()));
    mounts.dedup_by_key(|mount| mount.data());
    // Skip the data directories that this user cannot read.
    mounts.retain(|mount| OriginFile::read(&mount.data()).is_ok());
    mounts.retain(|mount| !larder_device::migrate::is_left_over(&mount.dir, &mount.data()));
    Ok(mounts
        .into_iter()
        .map(|mount| (mount.data(), mount.dir))
        .collect())
}

/// Calls `action` for each drive, continuing after failures, and combines the errors.
pub fn for_each_drive<T>(drives: Vec<T>, mut action: impl FnMut(T) -> Result<()>) -> Result<()> {
    let mut errors = Vec::new();
    for drive in drives {
        if let Err(error) = action(drive) {
            errors.push(error);
        }
    }

    let [first, _, ..] = &errors[..] else {
        // A single error keeps its parameters, which programs such as file managers read.
        return errors.pop().map_or(Ok(()), Err);
    };
    let messages: Vec<String> = errors.iter().map(ToString::to_string).collect();
    let error = Error::new(first.kind(), messages.join("\n")).with_code(first.code());
    Err(match first.hint() {
        Some(hint) => error.with_hint(hint.to_owned()),
        None => error,
    })
}

/// Returns the source of the only entry in a list from [`mounted`] or [`devices`].
///
/// # Errors
/// `Invalid` if there are several.
pub fn only(mounted: &[(PathBuf, PathBuf)]) -> Result<PathBuf> {
    match mounted {
        [(source, _)] => Ok(source.clone()),
        several => Err(Error::invalid(format!(
            "several projects are mounted: {}",
            choose_hint(several)
        ))),
    }
}

/// Returns the server at `url`, or else the only server that this machine is logged in to.
///
/// Commands that handle local folders use this instead of the last login, so that a later login
/// cannot redirect their files to another server.
///
/// # Errors
/// `Denied` if this machine is not logged in; `Invalid` for a bad URL, or if there are several
/// servers and no URL is given.
pub fn server(url: Option<&str>) -> Result<RegisteredServer> {
    if let Some(url) = url {
        return RegisteredServer::load(&parse_server_url(url)?);
    }
    match &RegisteredServer::registered_urls()[..] {
        [] => {
            let message = "not logged in to a server";
            Err(Error::denied(message).with_hint("log in with `larder login ADDRESS`"))
        }
        [url] => RegisteredServer::load(url),
        [.., oldest] if are_same_server(&RegisteredServer::registered_urls()) => {
            RegisteredServer::load(oldest)
        }
        several => {
            let message = format!("logged in to several servers: {}", several.join(", "));
            Err(Error::invalid(message).with_hint(
                "choose one with --server, or log out of the others with `larder logout URL`",
            ))
        }
    }
}

/// Returns true if all URLs pin the same certificate, and therefore lead to the same server.
fn are_same_server(urls: &[String]) -> bool {
    let certificate = |url: &String| {
        let ca = RegisteredServer::load(url).ok()?.ca;
        ca.filter(|ca| ca.starts_with(FINGERPRINT_PREFIX))
    };
    let certificates: Vec<_> = urls.iter().map(certificate).collect();
    certificates
        .iter()
        .all(|certificate| certificate.is_some() && *certificate == certificates[0])
}

/// Returns the server at `url`, or else the server of the last login. If there are several logins,
/// prints the choice to standard error unless `as_json` is set.
///
/// # Errors
/// `Denied` if this machine is not logged in; `Invalid` for a bad URL.
pub fn last_server(url: Option<&str>, as_json: bool) -> Result<RegisteredServer> {
    match &RegisteredServer::registered_urls()[..] {
        [last, _, ..] if url.is_none() => {
            if !as_json {
                eprintln!(
                    "larder: using {last}, your most recent login; choose another server with \
                     --server"
                );
            }
            RegisteredServer::load(last)
        }
        _ => server(url),
    }
}

/// Removes `.` and `..` from a path. It does not access the file system, because the file may be
/// gone.
pub fn normalize(path: &Path) -> PathBuf {
    let mut out = PathBuf::new();
    for component in path.components() {
        match component {
            Component::ParentDir => {
                out.pop();
            }
            Component::CurDir => {}
            other => out.push(other),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::ErrorKind;

    #[test]
    fn one_failing_drive_does_not_stop_the_others() {
        let mut visited = Vec::new();
        let drives = ["a", "b", "c"].map(PathBuf::from).to_vec();
        let changed = for_each_drive(drives.clone(), |drive| {
            visited.push(drive.clone());
            let error = Error::unavailable("it does not respond").with_hint("start it");
            if drive.ends_with("b") {
                Ok(())
            } else {
                Err(error.context(drive.display()))
            }
        });
        assert_eq!(visited, drives);
        let error = changed.expect_err("two of them failed");
        assert_eq!(
            (error.kind(), error.hint()),
            (ErrorKind::Unavailable, Some("start it"))
        );
        assert_eq!(
            error.message(),
            "a: it does not respond\nc: it does not respond"
        );
    }

    #[test]
    fn errors_of_drives_keep_their_code() {
        let code = larder_core::ErrorCode::Unsent;
        for drives in [vec![1], vec![1, 2]] {
            let outcome = for_each_drive(drives, |_| Err(Error::conflict("no").with_code(code)));
            assert_eq!(outcome.expect_err("every drive fails").code(), code);
        }
    }
}
