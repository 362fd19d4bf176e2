//! Resolves command arguments to a drive and a path within it, or to a server that this machine is
//! logged in to.
//!
//! In this crate, a "remote mount" is a mount of a server's project, as opposed to a mount of a
//! local drive.

use larder_core::{DrivePath, Error, Result};
use larder_daemon::actor::user_name;
use larder_daemon::control::fetches::not_remote_error;
use larder_daemon::control::publication;
use larder_daemon::drive::mount_table::{self, MountEntry};
use larder_daemon::drive::projects_folder::ProjectsFolder;
use larder_daemon::remote::credentials::{RegisteredServer, parse_server_url};
use larder_daemon::remote::project_url::ProjectUrl;
use larder_server::tls::FINGERPRINT_PREFIX;
use larder_services::HOME;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

/// The drive and path that a PATH argument refers to.
#[derive(Debug, PartialEq, Eq)]
pub struct DriveTarget {
    /// Data directory of the mount that contains the path; `None` for a path in the drive itself.
    pub source: Option<PathBuf>,
    pub path: DrivePath,
}

impl DriveTarget {
    /// Resolves `argument` as a path in a mount, or else as a path in the drive. The file does not
    /// need to exist.
    ///
    /// # Errors
    /// `Invalid` for a malformed path or a folder with all projects of a server; `Denied` inside
    /// another user's mount; errors from reading the mount table.
    pub fn resolve(argument: &Path) -> Result<Self> {
        reject_projects_folder(argument)?;
        Self::in_mounts(
            &mount_table::all()?,
            argument,
            &normalize(&absolute(argument)?),
        )
    }

    /// Like [`DriveTarget::resolve`], but `argument` may also start with the name of a mounted
    /// project, such as `photos/2026`.
    ///
    /// # Errors
    /// Same as [`DriveTarget::resolve`].
    pub fn find(argument: &Path) -> Result<Self> {
        let target = Self::resolve(argument)?;
        if target.source.is_some() {
            return Ok(target);
        }

        let mut names = argument.components();
        let Some(Component::Normal(project)) = names.next() else {
            return Ok(target);
        };
        let mounted = mount_table::list()?
            .into_iter()
            .find(|mount| has_project(mount, project));
        let Some(mount) = mounted else {
            return Ok(target);
        };

        let path = DrivePath::parse(names.as_path().as_os_str().as_bytes())?;
        Ok(Self {
            source: Some(mount.source),
            path,
        })
    }

    fn in_mounts(mounts: &[MountEntry], argument: &Path, absolute: &Path) -> Result<Self> {
        let nearest = mounts
            .iter()
            .filter(|mount| absolute.starts_with(&mount.dir))
            .max_by_key(|mount| mount.dir.as_os_str().len());

        let (source, relative_path) = match nearest {
            Some(mount) if !mount.is_trusted() => {
                let dir = mount.dir.display();
                let user = mount.user().map_or("?".into(), user_name);
                let message = format!("{dir} was mounted by {user}: run this command as that user");
                return Err(Error::denied(message));
            }
            Some(mount) => {
                let relative_path = absolute
                    .strip_prefix(&mount.dir)
                    .map_err(|_| Error::invalid("the path is not below its mount"))?;
                (Some(mount.source.clone()), relative_path)
            }
            None if argument
                .components()
                .any(|part| matches!(part, Component::CurDir | Component::ParentDir)) =>
            {
                let message = format!("{} is not in a Larder mount", absolute.display());
                let hint = "give a path inside a mount, or a path from the root of the drive, such \
                            as /photos";
                return Err(Error::invalid(message).with_hint(hint));
            }
            None => (None, argument),
        };

        Ok(Self {
            source,
            path: DrivePath::parse(relative_path.as_os_str().as_bytes())?,
        })
    }

    /// Returns the path within the drive, in the format that requests use.
    pub fn bytes(&self) -> Vec<u8> {
        let names: Vec<&[u8]> = self
            .path
            .names()
            .iter()
            .map(|name| name.as_bytes())
            .collect();
        names.join(&b'/')
    }
}

/// Returns true if `mount` is a mount of the project at `project_url`.
pub fn is_mount_of(mount: &MountEntry, project_url: &ProjectUrl) -> bool {
    mirrors(&mount.source, &project_url.server) && has_project(mount, project_url.project.as_ref())
}

/// Returns true if the data directory `data` mirrors a project of the server at `url`.
pub fn mirrors(data: &Path, url: &str) -> bool {
    ProjectUrl::read(data)
        .ok()
        .flatten()
        .is_some_and(|project_url| project_url.server == url)
}

/// Returns true if `mount` is a mount of the project that the user knows as `name`.
fn has_project(mount: &MountEntry, name: &OsStr) -> bool {
    match ProjectUrl::read(&mount.source) {
        Ok(Some(project_url))
            if name == &*project_url.project || name == project_url.stable_id() =>
        {
            true
        }
        // When a whole server is mounted, each mount only records the project ID, but its folder
        // carries the name.
        Ok(Some(_)) => {
            let parent = mount.dir.parent().and_then(ProjectsFolder::find);
            parent.is_some() && mount.dir.file_name() == Some(name)
        }
        // A mount of a local drive shows the home project.
        Ok(None) => name == HOME,
        Err(_) => false,
    }
}

/// Returns the mounts in a folder with all projects of a server. The list is empty for any other
/// folder, including a path inside a mount.
///
/// # Errors
/// `Invalid` for an empty path; errors from reading the mount table.
pub fn projects_in(folder: &Path) -> Result<Vec<MountEntry>> {
    let path = normalize(&absolute(folder)?);
    // Do not look inside a mount, because that blocks if its process is unresponsive.
    if mount_table::all()?
        .iter()
        .any(|mount| path.starts_with(&mount.dir))
    {
        return Ok(Vec::new());
    }
    match ProjectsFolder::find(folder) {
        Some(folder) => folder.mounts(),
        None => Ok(Vec::new()),
    }
}

/// Returns the data directory and mount point of each of this user's mounts among [`projects_in`].
///
/// # Errors
/// Same as [`projects_in`].
pub fn remotes_in(folder: &Path) -> Result<Vec<(PathBuf, PathBuf)>> {
    let mounts = projects_in(folder)?
        .into_iter()
        .filter(MountEntry::is_trusted);
    Ok(mounts.map(|mount| (mount.source, mount.dir)).collect())
}

/// Rejects a folder with all projects of a server, suggesting the individual project folders
/// instead.
fn reject_projects_folder(path: &Path) -> Result<()> {
    let mounts = projects_in(path)?;
    if mounts.is_empty() {
        return Ok(());
    }
    let dirs: Vec<String> = mounts
        .iter()
        .map(|mount| mount.dir.display().to_string())
        .collect();
    let message = format!("{} contains several projects", path.display());
    Err(Error::invalid(message).with_hint(format!("choose one of {}", dirs.join(", "))))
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
/// `Invalid` for a folder in a mount; errors from [`DriveTarget::resolve`].
pub fn check_outside_mounts(dir: &Path) -> Result<()> {
    if DriveTarget::resolve(dir)?.source.is_some() {
        let message = format!(
            "{} is inside a Larder mount, which is already kept in sync",
            dir.display()
        );
        return Err(Error::invalid(message));
    }
    Ok(())
}

/// Returns the drive path of `other`, which must be in the same drive as `argument`.
///
/// # Errors
/// `Invalid` if it is in another drive; errors from [`DriveTarget::resolve`].
pub fn resolve_in_same_drive(argument: &Path, other: &Path) -> Result<DrivePath> {
    let first = DriveTarget::find(argument)?;
    let second = DriveTarget::find(other)?;
    if first.source != second.source {
        let message = format!(
            "{} and {} are not in the same drive",
            argument.display(),
            other.display()
        );
        let example = argument.with_file_name(other.file_name().unwrap_or_default());
        return Err(
            Error::invalid(message).with_hint(format!("use a path such as {}", example.display()))
        );
    }
    Ok(second.path)
}

/// Returns the data directory of the remote mount that contains `path`, and the path within its
/// drive.
///
/// # Errors
/// `Invalid` if the path is not in a remote mount; errors from reading the mount table.
pub fn remote(path: &Path) -> Result<(PathBuf, DriveTarget)> {
    let target = DriveTarget::find(path)?;
    let Some(source) = target.source.clone() else {
        return Err(Error::invalid(format!(
            "{} is not in a mount of a server's project",
            path.display()
        )));
    };
    match ProjectUrl::read(&source)? {
        Some(_) => Ok((source, target)),
        None => Err(not_remote_error(&path.display().to_string())),
    }
}

/// Returns the data directory and local path of each remote mount and each published folder.
///
/// # Errors
/// `NotFound` if there are none; errors from reading the mount table.
pub fn remotes() -> Result<Vec<(PathBuf, PathBuf)>> {
    let published = publication::running();
    match mounted() {
        Err(error) if published.is_empty() => Err(error),
        mounted => Ok(mounted
            .unwrap_or_default()
            .into_iter()
            .chain(published)
            .collect()),
    }
}

/// Returns the data directory and mount point of each remote mount.
///
/// # Errors
/// `NotFound` if there are none; errors from reading the mount table.
pub fn mounted() -> Result<Vec<(PathBuf, PathBuf)>> {
    let mut mounts = all_mounts()?;
    mounts
        .retain(|(data, _)| ProjectUrl::read(data).is_ok_and(|project_url| project_url.is_some()));
    if mounts.is_empty() {
        return Err(Error::not_found("no project is mounted from a server"));
    }
    Ok(mounts)
}

/// Returns the data directory and mount point of every mount that this user can query, including
/// mounts of local drives.
pub fn all_mounts() -> Result<Vec<(PathBuf, PathBuf)>> {
    let mut mounts: Vec<_> = mount_table::list()?
        .into_iter()
        .map(|mount| (mount.source, mount.dir))
        .collect();
    mounts.sort_unstable();
    // A drive with several mount points is listed once.
    mounts.dedup_by(|(data, _), (other_data, _)| data == other_data);
    // Skip the data directories that this user cannot read.
    mounts.retain(|(data, _)| ProjectUrl::read(data).is_ok());
    Ok(mounts)
}

/// Calls `action` for each drive, continuing after failures, and combines the errors.
pub fn for_each_drive<T>(drives: Vec<T>, mut action: impl FnMut(T) -> Result<()>) -> Result<()> {
    let mut errors = Vec::new();
    for drive in drives {
        if let Err(error) = action(drive) {
            errors.push(error);
        }
    }

    let Some(first) = errors.first() else {
        return Ok(());
    };
    let messages: Vec<String> = errors.iter().map(ToString::to_string).collect();
    let error = Error::new(first.kind(), messages.join("\n"));
    Err(match first.hint() {
        Some(hint) => error.with_hint(hint.to_owned()),
        None => error,
    })
}

/// Returns the data directory of the only remote mount.
///
/// # Errors
/// `Invalid` if there are several, `NotFound` if there is none; errors from reading the mount
/// table.
pub fn only_remote() -> Result<PathBuf> {
    match &mounted()?[..] {
        [(data, _)] => Ok(data.clone()),
        several => {
            let dirs: Vec<String> = several
                .iter()
                .map(|(_, dir)| dir.display().to_string())
                .collect();
            Err(Error::invalid(format!(
                "several projects are mounted: choose one of {}",
                dirs.join(", ")
            )))
        }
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
fn normalize(path: &Path) -> PathBuf {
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

    const TABLE: &[u8] = b"/my\\040data /mnt/a\\134b fuse.larder rw,nosuid,user_id=0 0 0\n\
                           /other /mnt/a\\134b/deep fuse.larder rw,user_id=0 0 0\n\
                           /data /home/eve/x fuse.larder rw,user_id=4294967294,group_id=0 0 0\n";

    #[test]
    fn paths_in_mounts_of_other_users_are_rejected() {
        let path = Path::new("/home/eve/x/file");
        let rejected = DriveTarget::in_mounts(&mount_table::parse(TABLE), path, path)
            .expect_err("other users' mounts are rejected");
        assert!(rejected.to_string().contains("4294967294"), "{rejected}");
    }

    #[test]
    fn innermost_mount_wins_and_other_paths_are_drive_paths() {
        let find = |path: &str| {
            let path = Path::new(path);
            DriveTarget::in_mounts(&mount_table::parse(TABLE), path, &normalize(path))
                .expect("the path is found")
        };
        assert_eq!(find("/mnt/a\\b/x/../y").path.to_string(), "/y");
        assert_eq!(find("/mnt/a\\b/deep/x").source, Some("/other".into()));
        assert_eq!(find("/docs/a").source, None);
        assert_eq!(find("/docs/a").path.to_string(), "/docs/a");
    }

    #[test]
    fn dot_relative_paths_must_be_in_a_mount() {
        for relative in [".", "..", "./a", "a/../b"] {
            let absolute = Path::new("/home/anna");
            let rejected =
                DriveTarget::in_mounts(&mount_table::parse(TABLE), Path::new(relative), absolute);
            let rejected = rejected.expect_err(relative).to_string();
            assert_eq!(rejected, "/home/anna is not in a Larder mount");
        }
    }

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
}
