//! Resolves the arguments of commands: the drive that holds a path and the path in that drive, or the server
//! at which this machine is logged in.

use crate::actor::name_of;
use crate::control::fetches::not_remote;
use crate::control::publication;
use crate::drive::mount_table::{self, MountEntry};
use crate::drive::projects_folder::ProjectsFolder;
use crate::remote::address::RemoteAddress;
use crate::remote::credentials::{RegisteredServer, server_of};
use larder_core::{DrivePath, Error, Result};
use larder_http::tls::FINGERPRINT;
use larder_team::HOME;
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
    /// Resolves `argument`: a path in a mount, where the file need not exist any more, or else a path in the
    /// drive.
    ///
    /// # Errors
    /// `Invalid` if it is not a valid path, and for a folder with all projects of a server; `Denied` in a
    /// mount by another user; errors from reading the mount table.
    pub fn resolve(argument: &Path) -> Result<Self> {
        check_single(argument)?;
        Self::in_mounts(&mount_table::all()?, argument, &lexical(&absolute(argument)?))
    }

    /// Does the same as [`DriveTarget::resolve`]. In addition, `argument` may begin with the name of a
    /// project that is mounted on this machine, such as `photos/2026`.
    ///
    /// # Errors
    /// Same as [`DriveTarget::resolve`].
    pub fn find(argument: &Path) -> Result<Self> {
        let target = Self::resolve(argument)?;
        let mut names = argument.components();
        let Some(Component::Normal(project)) = names.next().filter(|_| target.source.is_none()) else {
            return Ok(target);
        };
        let mounted = mount_table::list()?.into_iter().find(|mount| has_project(mount, project));
        let Some(mount) = mounted else { return Ok(target) };
        let path = DrivePath::parse(names.as_path().as_os_str().as_bytes())?;
        Ok(Self { source: Some(mount.source), path })
    }

    fn in_mounts(mounts: &[MountEntry], argument: &Path, absolute: &Path) -> Result<Self> {
        let inside = |mount: &&MountEntry| absolute.starts_with(&mount.dir);
        let nearest = mounts.iter().filter(inside).max_by_key(|mount| mount.dir.as_os_str().len());
        let (source, inner) = match nearest {
            Some(mount) if !mount.is_trusted() => {
                let dir = mount.dir.display();
                let user = mount.user().map_or("?".into(), name_of);
                let what = format!("{dir} is a mount of user {user}: run this command as that user");
                return Err(Error::denied(what));
            }
            Some(mount) => {
                let inner = absolute
                    .strip_prefix(&mount.dir)
                    .map_err(|_| Error::invalid("the path is not below its mount"))?;
                (Some(mount.source.clone()), inner)
            }
            None if argument
                .components()
                .any(|part| matches!(part, Component::CurDir | Component::ParentDir)) =>
            {
                let what = format!("{} is not in a Larder mount", absolute.display());
                let advice = "name a path in a mount, or one from the top of the drive, such as /photos";
                return Err(Error::invalid(what).advise(advice));
            }
            None => (None, argument),
        };
        Ok(Self { source, path: DrivePath::parse(inner.as_os_str().as_bytes())? })
    }

    /// Returns the path in the drive, as requests contain it.
    pub fn bytes(&self) -> Vec<u8> {
        let names: Vec<&[u8]> = self.path.names().iter().map(|name| name.as_bytes()).collect();
        names.join(&b'/')
    }
}

/// Returns true if `mount` shows the project at `address`.
pub fn shows(mount: &MountEntry, address: &RemoteAddress) -> bool {
    mirrors(&mount.source, &address.server) && has_project(mount, address.project.as_ref())
}

/// Returns true if the data directory `data` mirrors a project of the server at `url`.
pub fn mirrors(data: &Path, url: &str) -> bool {
    RemoteAddress::read(data).ok().flatten().is_some_and(|address| address.server == url)
}

/// Returns true if `mount` shows the project that the user knows as `name`.
fn has_project(mount: &MountEntry, name: &OsStr) -> bool {
    match RemoteAddress::read(&mount.source) {
        Ok(Some(address)) if name == &*address.project || name == address.lasting_project() => true,
        // A mount among all projects of a server knows only the id, but its folder has the name.
        Ok(Some(_)) => {
            let parent = mount.dir.parent().and_then(ProjectsFolder::find);
            parent.is_some() && mount.dir.file_name() == Some(name)
        }
        Ok(None) => name == HOME,
        Err(_) => false,
    }
}

/// Returns the mounts in a folder with all projects of a server. Returns none for any other folder, and for a
/// path in a mount.
///
/// # Errors
/// `Invalid` for an empty path; errors from reading the mount table.
pub fn projects_in(folder: &Path) -> Result<Vec<MountEntry>> {
    let path = lexical(&absolute(folder)?);
    // Looking into a mount would wait for its process.
    if mount_table::all()?.iter().any(|mount| path.starts_with(&mount.dir)) {
        return Ok(Vec::new());
    }
    ProjectsFolder::find(folder).map_or(Ok(Vec::new()), |folder| folder.mounts())
}

/// Rejects a folder in which all projects of a server are mounted, and names their folders.
fn check_single(path: &Path) -> Result<()> {
    let mounts = projects_in(path)?;
    if mounts.is_empty() {
        return Ok(());
    }
    let dirs: Vec<String> = mounts.iter().map(|mount| mount.dir.display().to_string()).collect();
    let what = format!("{} has a folder for each project", path.display());
    Err(Error::invalid(what).advise(format!("choose one of {}", dirs.join(", "))))
}

/// Returns `path` from the root of the file system. The file need not exist.
///
/// # Errors
/// `Invalid` for an empty path; errors from finding the current directory.
pub fn absolute(path: &Path) -> Result<PathBuf> {
    std::path::absolute(path).map_err(|e| Error::io(path.display().to_string(), e))
}

/// Checks that a folder can be synchronised: that it is in no mount.
///
/// # Errors
/// `Invalid` for a folder in a mount; errors from [`DriveTarget::resolve`].
pub fn check_outside(dir: &Path) -> Result<()> {
    if DriveTarget::resolve(dir)?.source.is_some() {
        let what = format!("{} is in a Larder mount, which is synchronised already", dir.display());
        return Err(Error::invalid(what));
    }
    Ok(())
}

/// Returns the drive path of `other`, which must be in the same drive as `argument`.
///
/// # Errors
/// `Invalid` if it is in another drive; errors from [`DriveTarget::resolve`].
pub fn path_beside(argument: &Path, other: &Path) -> Result<DrivePath> {
    let here = DriveTarget::find(argument)?;
    let there = DriveTarget::find(other)?;
    if here.source != there.source {
        let what = format!("{} and {} are not in the same drive", argument.display(), other.display());
        let example = argument.with_file_name(other.file_name().unwrap_or_default());
        return Err(Error::invalid(what).advise(format!("name a path such as {}", example.display())));
    }
    Ok(there.path)
}

/// Returns the data directory of the mount that holds `path`, and the path in its drive.
///
/// # Errors
/// `Invalid` for a path outside of all mounts of servers' projects; errors from reading the mount table.
pub fn remote(path: &Path) -> Result<(PathBuf, DriveTarget)> {
    let target = DriveTarget::find(path)?;
    let Some(source) = target.source.clone() else {
        return Err(Error::invalid(format!("{} is not in a mount of a server's project", path.display())));
    };
    match RemoteAddress::read(&source)? {
        Some(_) => Ok((source, target)),
        None => Err(not_remote(&path.display().to_string())),
    }
}

/// Returns the data directory and the mount point of each mount of a server's project, and the data directory
/// and the folder of each local folder that is published in one.
///
/// # Errors
/// `NotFound` if there is none; errors from reading the mount table.
pub fn remotes() -> Result<Vec<(PathBuf, PathBuf)>> {
    let published = publication::running();
    match mounted() {
        Err(error) if published.is_empty() => Err(error),
        mounted => Ok(mounted.unwrap_or_default().into_iter().chain(published).collect()),
    }
}

/// Returns the data directory and the mount point of each mount of a server's project.
///
/// # Errors
/// `NotFound` if there is none; errors from reading the mount table.
pub fn mounted() -> Result<Vec<(PathBuf, PathBuf)>> {
    let mut all = all_mounts()?;
    all.retain(|(data, _)| RemoteAddress::read(data).is_ok_and(|address| address.is_some()));
    if all.is_empty() {
        return Err(Error::not_found("no server's project is mounted"));
    }
    Ok(all)
}

/// Does the same for all mounts that this user can ask, also for those of local drives.
pub fn all_mounts() -> Result<Vec<(PathBuf, PathBuf)>> {
    let mut all: Vec<_> = mount_table::list()?.into_iter().map(|mount| (mount.source, mount.dir)).collect();
    all.sort_unstable();
    all.dedup_by(|one, other| one.0 == other.0);
    all.retain(|(data, _)| RemoteAddress::read(data).is_ok());
    Ok(all)
}

/// Calls `act` for each drive, also after one has failed.
pub fn for_each_drive<T>(drives: Vec<T>, act: impl FnMut(T) -> Result<()>) -> Result<()> {
    let errors: Vec<Error> = drives.into_iter().map(act).filter_map(Result::err).collect();
    let Some(first) = errors.first() else { return Ok(()) };
    let all: Vec<String> = errors.iter().map(ToString::to_string).collect();
    let error = Error::new(first.kind(), all.join("\n"));
    Err(match first.hint() {
        Some(hint) => error.advise(hint.to_owned()),
        None => error,
    })
}

/// Returns the data directory of the only mount of a server's project.
///
/// # Errors
/// `Invalid` if there are several, `NotFound` if there is none; errors from reading the mount table.
pub fn only_remote() -> Result<PathBuf> {
    match &mounted()?[..] {
        [(data, _)] => Ok(data.clone()),
        several => {
            let dirs: Vec<String> = several.iter().map(|(_, dir)| dir.display().to_string()).collect();
            Err(Error::invalid(format!("several projects are mounted: choose one of {}", dirs.join(", "))))
        }
    }
}

/// Returns the server at `url`, or else the only one at which this machine is logged in. This is for commands
/// about folders of this machine: a later log-in must not send their files to another server.
///
/// # Errors
/// `Denied` if this machine is not logged in; `Invalid` for a bad URL, and if none is given but there are
/// several servers.
pub fn server(url: Option<&str>) -> Result<RegisteredServer> {
    if let Some(url) = url {
        return RegisteredServer::load(&server_of(url)?);
    }
    match &RegisteredServer::known()[..] {
        [] => {
            let what = "this machine is not logged in at a server";
            Err(Error::denied(what).advise("log in with `larder login ADDRESS`"))
        }
        [url] => RegisteredServer::load(url),
        [.., first] if are_one_server(&RegisteredServer::known()) => RegisteredServer::load(first),
        several => {
            let what = format!("this machine is logged in at several servers: {}", several.join(", "));
            Err(Error::invalid(what)
                .advise("choose one with --server, or end one with `larder admin logout URL`"))
        }
    }
}

/// Returns true if all URLs lead to one server: only it has the certificate that all of them have.
fn are_one_server(urls: &[String]) -> bool {
    let certificate = |url: &String| {
        let ca = RegisteredServer::load(url).ok()?.ca;
        ca.filter(|ca| ca.starts_with(FINGERPRINT))
    };
    let certificates: Vec<_> = urls.iter().map(certificate).collect();
    certificates.iter().all(|certificate| certificate.is_some() && *certificate == certificates[0])
}

/// Returns the server at `url`, or else that of the last log-in. If there are several log-ins, standard error
/// names the server, but not with `as_json`.
///
/// # Errors
/// `Denied` if this machine is not logged in; `Invalid` for a bad URL.
pub fn last_server(url: Option<&str>, as_json: bool) -> Result<RegisteredServer> {
    match &RegisteredServer::known()[..] {
        [last, _, ..] if url.is_none() => {
            if !as_json {
                eprintln!("larder: using {last}, where you logged in last; --server chooses another one");
            }
            RegisteredServer::load(last)
        }
        _ => server(url),
    }
}

/// Removes `.` and `..` from a path. It does not access the file system, because the file may be gone.
fn lexical(path: &Path) -> PathBuf {
    let mut out = PathBuf::new();
    for component in path.components() {
        match component {
            Component::ParentDir => drop(out.pop()),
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
    fn paths_in_mounts_of_other_users_are_refused() {
        let path = Path::new("/home/eve/x/file");
        let refused = DriveTarget::in_mounts(&mount_table::parse(TABLE), path, path)
            .expect_err("mounts of other users are refused");
        assert!(refused.to_string().contains("4294967294"), "{refused}");
    }

    #[test]
    fn nearest_mount_decides_and_the_rest_are_drive_paths() {
        let find = |path: &str| {
            let path = Path::new(path);
            DriveTarget::in_mounts(&mount_table::parse(TABLE), path, &lexical(path))
                .expect("the path is found")
        };
        assert_eq!(find("/mnt/a\\b/x/../y").path.to_string(), "/y");
        assert_eq!(find("/mnt/a\\b/deep/x").source, Some("/other".into()));
        assert_eq!(find("/docs/a").source, None);
        assert_eq!(find("/docs/a").path.to_string(), "/docs/a");
    }

    #[test]
    fn a_path_from_the_current_folder_must_be_in_a_mount() {
        for relative in [".", "..", "./a", "a/../b"] {
            let absolute = Path::new("/home/anna");
            let refused = DriveTarget::in_mounts(&mount_table::parse(TABLE), Path::new(relative), absolute);
            let refused = refused.expect_err(relative).to_string();
            assert_eq!(refused, "/home/anna is not in a Larder mount");
        }
    }

    #[test]
    fn a_drive_that_fails_keeps_no_other_from_changing() {
        let mut asked = Vec::new();
        let drives = ["a", "b", "c"].map(PathBuf::from).to_vec();
        let changed = for_each_drive(drives.clone(), |drive| {
            asked.push(drive.clone());
            let error = Error::unavailable("it does not respond").advise("start it");
            if drive.ends_with("b") { Ok(()) } else { Err(error.about(drive.display())) }
        });
        assert_eq!(asked, drives);
        let error = changed.expect_err("two of them failed");
        assert_eq!((error.kind(), error.hint()), (ErrorKind::Unavailable, Some("start it")));
        assert_eq!(error.what(), "a: it does not respond\nc: it does not respond");
    }
}
