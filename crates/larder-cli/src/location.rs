//! The parser for all PATH arguments.
//!
//! | argument | meaning |
//! |---|---|
//! | starts with `/` or `./`, or contains `..` | a path on this machine |
//! | any other path that leads into a mount | that path, unless it also starts with a project |
//! | anything else | `PROJECT/PATH` |
//!
//! Symlinks are followed only until the path enters a mount. From there on, the path is read
//! without asking the mount, because the file may be deleted and the mount may not respond.

use larder_core::{DrivePath, Error, Result};
use larder_daemon::config::Config;
use larder_daemon::config::options::GlobalOptions;
use larder_daemon::control::client;
use larder_daemon::control::protocol::ControlRequest;
use larder_daemon::drive::mount_table::{self, MountEntry};
use larder_device::credentials::RegisteredServer;
use larder_device::known_projects::KnownProjects;
use larder_device::origin_file::OriginFile;
use larder_services::HOME;
use larder_system::actor::user_name;
use larder_system::data_directory::is_device;
use larder_system::shell::shell_quote;
use larder_system::source::{self, MountSource, Scope};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

/// The maximum number of symlinks in one path. See path_resolution(7).
const MAX_SYMLINKS: usize = 40;
/// How long a command that also works offline waits for the server's list of projects.
const LIST_DEADLINE: Duration = Duration::from_secs(2);

thread_local! {
    /// Whether a drive has a project of some name. A command parses its argument several times, and
    /// must get one answer after one wait.
    static HAS_PROJECT: RefCell<BTreeMap<(PathBuf, String), bool>> = RefCell::default();
}

/// What a PATH argument refers to. The file does not need to exist.
#[derive(Debug, PartialEq, Eq)]
pub enum Location {
    /// The top folder of a mount of all projects.
    AllProjects(MountEntry),
    /// A file or folder of a project, given by its path in a mount.
    Mounted {
        target: DriveTarget,
        /// The absolute path, which starts with the mount point.
        local: PathBuf,
    },
    /// `PROJECT/PATH`. The project does not need to exist or to be mounted.
    Project { project: String, path: DrivePath },
    /// A path on this machine outside all mounts. It is absolute, and has no symlinks.
    Outside(PathBuf),
}

/// A path in a mounted project.
#[derive(Debug, PartialEq, Eq)]
pub struct DriveTarget {
    /// The [source] of the project.
    pub source: PathBuf,
    pub path: DrivePath,
}

impl DriveTarget {
    /// Returns the path within the project, in the format that requests use.
    pub fn bytes(&self) -> Vec<u8> {
        path_bytes(&self.path)
    }
}

/// Returns a path within a project in the format that requests use.
pub fn path_bytes(path: &DrivePath) -> Vec<u8> {
    let names: Vec<&[u8]> = path.names().iter().map(|name| name.as_bytes()).collect();
    names.join(&b'/')
}

impl Location {
    /// Parses `argument`. A mount of a single project does not list the other projects, so the
    /// server is asked about a relative path in it. If the server does not answer, those projects
    /// are out of reach, and the path is one in the mount.
    ///
    /// # Errors
    /// `Invalid` for a malformed path, or one with two meanings; `Denied` inside another user's
    /// mount; errors from reading the mount table.
    pub fn parse(argument: &Path) -> Result<Self> {
        Self::parse_with(argument, |mount, name| {
            let ask = || is_project(mount, name, Some(LIST_DEADLINE)).unwrap_or(false);
            let key = (mount.source.clone(), name.to_owned());
            Ok(HAS_PROJECT.with_borrow_mut(|answers| *answers.entry(key).or_insert_with(ask)))
        })
    }

    /// Like [`Location::parse`], for a command that needs the server anyway. Fails if the server
    /// does not answer.
    ///
    /// # Errors
    /// Errors from [`Location::parse`], and from listing the projects.
    pub fn parse_online(argument: &Path) -> Result<Self> {
        Self::parse_with(argument, |mount, name| is_project(mount, name, None))
    }

    /// Like [`Location::parse`], for a command that also takes files outside the mounts. The result
    /// is only `Project` if that project is mounted.
    ///
    /// # Errors
    /// Errors from [`Location::parse`]; `Invalid` if `PROJECT/PATH` is also a local file.
    pub fn parse_or_local(argument: &Path) -> Result<Self> {
        let location = Self::parse(argument)?;
        let Self::Project { project, .. } = &location else {
            return Ok(location);
        };

        if mounted_sources(project)?.is_empty() {
            let local = resolve(&mount_table::all()?, argument)?;
            return Ok(Self::Outside(local));
        }
        if argument.symlink_metadata().is_ok() {
            return Err(two_meanings_error(argument, None));
        }
        Ok(location)
    }

    /// `is_project` tells whether the drive of a mount has a project with some name.
    fn parse_with(
        argument: &Path,
        is_project: impl Fn(&MountEntry, &str) -> Result<bool>,
    ) -> Result<Self> {
        let mounts = mount_table::all()?;
        let local = resolve(&mounts, argument)?;
        let as_project = split_project_path(argument)?;

        let Some((mount, below)) = innermost(&mounts, &local) else {
            return Ok(match as_project {
                Some((project, path)) => Self::Project { project, path },
                None => Self::Outside(local),
            });
        };
        let location = Self::in_mount(mount, below)?;

        if let Some((project, path)) = as_project {
            // For example, `photos/2026` has only one meaning in the top folder of the mount.
            let is_same = if mount.shows_all_projects() {
                below == argument
            } else {
                source_in(mount, &project).is_some() && parse_below(below)? == path
            };
            if !is_same && is_project(mount, &project)? {
                let in_mount = mount.shows_all_projects().then(|| mount.dir.join(argument));
                return Err(two_meanings_error(argument, in_mount.as_deref()));
            }
        }
        Ok(location)
    }

    /// Returns the location of the path `below` in `mount`.
    fn in_mount(mount: &MountEntry, below: &Path) -> Result<Self> {
        if !mount.is_trusted() {
            let dir = mount.dir.display();
            let user = mount.user().map_or("?".into(), user_name);
            let message = format!("{dir} was mounted by {user}: run this command as that user");
            return Err(Error::denied(message));
        }

        let mut names = below.components();
        let source = if mount.shows_all_projects() {
            let Some(folder) = names.next() else {
                return Ok(Self::AllProjects(mount.clone()));
            };
            // A device's project is selected by ID, because its name could be another one's ID.
            let name = folder.as_os_str().to_string_lossy();
            let known = KnownProjects::read(&mount.data()).unwrap_or_default();
            let found = known.projects.iter().find(|known| known.name == name);
            source::one_project(&mount.data(), found.map_or(&*name, |known| &known.id))
        } else {
            mount.source.clone()
        };

        let path = parse_below(names.as_path())?;
        Ok(Self::Mounted {
            target: DriveTarget { source, path },
            local: mount.dir.components().chain(below.components()).collect(),
        })
    }
}

/// Returns the source of the mounted project that the user knows as `name`.
///
/// # Errors
/// `Invalid` if several drives have such a project; errors from reading the mount table.
pub fn mounted_source(name: &str) -> Result<Option<PathBuf>> {
    let mut sources = mounted_sources(name)?;
    if sources.len() > 1 {
        let message = format!("several mounted drives have a project called {name}");
        return Err(Error::invalid(message).with_hint("give a path inside one of the mounts"));
    }
    Ok(sources.pop())
}

/// Returns true if `argument` can only be a path on this machine.
pub fn is_local_path(argument: impl AsRef<Path>) -> bool {
    let mut names = argument.as_ref().components();
    let may_be_project = matches!(names.next(), Some(Component::Normal(name)) if name != "~");
    !may_be_project || names.any(|name| name == Component::ParentDir)
}

/// Returns the error for an argument that is both a path on this machine and `PROJECT/PATH`.
/// `in_mount` is the latter's path in a mount, if that is known.
pub fn two_meanings_error(argument: &Path, in_mount: Option<&Path>) -> Error {
    let quote = |path: &Path| shell_quote(&path.to_string_lossy());
    let local = quote(&Path::new(".").join(argument));
    let hint = match in_mount {
        Some(path) => format!(
            "write {local} for the path in this folder, or {} for the project",
            quote(path)
        ),
        None => format!(
            "write {local} for the path in this folder, or run this in another folder for the project"
        ),
    };
    let message = format!(
        "{} is both a path in this folder and a project path",
        argument.display()
    );
    Error::invalid(message).with_hint(hint)
}

/// Returns the error for a path on this machine, if a command needs a path in a project.
pub fn outside_error(local: &Path) -> Error {
    Error::invalid(format!("{} is not in a Larder mount", local.display()))
        .with_hint("give a path inside a mount, or a project path such as photos/2026")
}

/// Reads `argument` as `PROJECT/PATH`, or returns `None` if it cannot be that.
fn split_project_path(argument: &Path) -> Result<Option<(String, DrivePath)>> {
    if is_local_path(argument) {
        return Ok(None);
    }
    let text = argument.to_string_lossy();
    if text.contains("://") {
        let message =
            format!("invalid path {text:?}: expected a project and a path, such as photos/2026");
        return Err(Error::invalid(message).with_hint("for another server, add --server URL"));
    }

    let mut names = argument.iter();
    let project = names.next().unwrap_or_default().to_string_lossy();
    let path = parse_below(&names.collect::<PathBuf>())?;
    Ok(Some((project.into_owned(), path)))
}

fn parse_below(path: &Path) -> Result<DrivePath> {
    DrivePath::parse(path.as_os_str().as_bytes())
}

/// Makes `argument` absolute, and resolves `..` and the symlinks outside `mounts`.
fn resolve(mounts: &[MountEntry], argument: &Path) -> Result<PathBuf> {
    let mut rest =
        std::path::absolute(argument).map_err(|e| Error::io(argument.display().to_string(), e))?;
    let mut resolved = PathBuf::new();
    let mut symlinks = 0;
    loop {
        let mut names = rest.components();
        let Some(name) = names.next() else {
            return Ok(resolved);
        };
        let mut remaining = names.as_path().to_owned();

        match name {
            Component::CurDir => {}
            Component::ParentDir => {
                resolved.pop();
            }
            Component::RootDir | Component::Prefix(_) => resolved = PathBuf::from("/"),
            Component::Normal(name) => {
                resolved.push(name);
                if innermost(mounts, &resolved).is_none()
                    && let Ok(target) = resolved.read_link()
                {
                    resolved.pop();
                    remaining = target.join(remaining);
                    symlinks += 1;
                }
            }
        }

        if symlinks > MAX_SYMLINKS {
            let message = format!("{}: too many levels of symlinks", argument.display());
            return Err(Error::invalid(message));
        }
        rest = remaining;
    }
}

/// Returns the mount that contains `path`, and the rest of the path.
fn innermost<'a>(mounts: &'a [MountEntry], path: &'a Path) -> Option<(&'a MountEntry, &'a Path)> {
    let containing = mounts
        .iter()
        .filter_map(|mount| Some((mount, path.strip_prefix(&mount.dir).ok()?)));
    // Among mounts at the same place, this picks the last one, which covers the others.
    containing.max_by_key(|(mount, _)| mount.dir.as_os_str().len())
}

/// Returns true if the drive of `mount` has a project called `name`. `deadline` shortens the wait
/// for a device's server.
fn is_project(mount: &MountEntry, name: &str, deadline: Option<Duration>) -> Result<bool> {
    let data = mount.data();
    if !is_device(&data) {
        return Ok(if mount.shows_all_projects() {
            mount.dir.join(name).exists()
        } else {
            name == HOME || is_local_project(&data, name)
        });
    }

    let known = KnownProjects::read(&data).unwrap_or_default();
    let is_known = known.find(name).is_some_and(|known| known.is_shown());
    if is_known || mount.shows_all_projects() {
        return Ok(is_known);
    }

    let Ok(Some(origin)) = OriginFile::read(&data) else {
        return Ok(false);
    };
    let connection = RegisteredServer::load(&origin.server)?.connection()?;
    let projects = connection.own_projects(deadline)?;
    Ok(projects
        .iter()
        .any(|project| project.name == name || project.id == name))
}

/// Returns true if the process of the local drive in `data` lets this user use the project `name`.
fn is_local_project(data: &Path, name: &str) -> bool {
    let options = GlobalOptions {
        data: Some(source::one_project(data, name)),
        ..GlobalOptions::default()
    };
    // Any request fails for an unknown project, and this one costs a local drive nothing.
    let request = ControlRequest::IsSent {
        path: String::new(),
    };
    Config::default()
        .store(&options)
        .and_then(|store| client::send_to_running(&store, &request))
        .is_ok_and(|response| response.is_some())
}

/// Returns the source of the project `name` in each drive that has it mounted.
fn mounted_sources(name: &str) -> Result<Vec<PathBuf>> {
    let mounts = mount_table::list()?;
    let mut sources: Vec<PathBuf> = mounts
        .iter()
        .filter_map(|mount| source_in(mount, name))
        .collect();
    sources.sort_unstable();
    sources.dedup();
    Ok(sources)
}

/// Returns the source of the project that the user knows as `name`, if `mount` shows it. Of a local
/// drive, this only finds `home`, because other names would take a request to the mount.
fn source_in(mount: &MountEntry, name: &str) -> Option<PathBuf> {
    let MountSource { data, scope } = MountSource::parse(&mount.source);
    let Some(origin) = OriginFile::read(&data).ok()? else {
        let shows_home = matches!(scope, Scope::Default | Scope::AllProjects);
        return (shows_home && name == HOME).then_some(data);
    };

    let known = KnownProjects::read(&data).ok()?;
    let project = known
        .find(name)
        .or_else(|| known.find(origin.id_of(name)?))?;
    let is_shown = match scope {
        Scope::AllProjects => project.is_shown(),
        Scope::Project(id) => id == project.id,
        Scope::Default => true,
    };
    is_shown.then(|| source::one_project(&data, &project.id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    const TABLE: &[u8] = b"/my\\040data /mnt/a\\134b fuse.larder rw,nosuid,user_id=0 0 0\n\
                           /other /mnt/a\\134b/deep fuse.larder rw,user_id=0 0 0\n\
                           /data /home/eve/x fuse.larder rw,user_id=4294967294,group_id=0 0 0\n";

    fn locate(path: &str) -> Result<DriveTarget> {
        let mounts = mount_table::parse(TABLE);
        let local = resolve(&mounts, Path::new(path))?;
        let (mount, below) = innermost(&mounts, &local).expect("the path is in a mount");
        match Location::in_mount(mount, below)? {
            Location::Mounted { target, .. } => Ok(target),
            other => panic!("{other:?} is not in a project"),
        }
    }

    #[test]
    fn paths_in_mounts_of_other_users_are_rejected() {
        let rejected = locate("/home/eve/x/file").expect_err("other users' mounts are rejected");
        assert!(rejected.to_string().contains("4294967294"), "{rejected}");
    }

    #[test]
    fn innermost_mount_wins() -> Result<()> {
        assert_eq!(locate("/mnt/a\\b/x/../y")?.path.to_string(), "/y");
        assert_eq!(locate("/mnt/a\\b/deep/x")?.source, Path::new("/other"));
        Ok(())
    }

    #[test]
    fn path_outside_the_mounts_starts_with_a_project_unless_it_is_clearly_local() -> Result<()> {
        for (argument, path) in [
            ("photos/2026/", "2026"),
            ("photos/./a", "a"),
            ("photos", ""),
        ] {
            let expected = Location::Project {
                project: "photos".to_owned(),
                path: DrivePath::parse(path)?,
            };
            assert_eq!(Location::parse(Path::new(argument))?, expected);
        }
        for local in ["/etc/passwd", ".", "..", "./photos", "a/../b", "~"] {
            let location = Location::parse(Path::new(local))?;
            assert!(matches!(location, Location::Outside(_)), "{local}");
        }
        for invalid in ["https://host/photos", ""] {
            assert!(Location::parse(Path::new(invalid)).is_err(), "{invalid}");
        }
        Ok(())
    }

    #[test]
    fn symlinks_are_followed_only_outside_the_mounts() -> std::io::Result<()> {
        let folder = tempfile::tempdir()?;
        let top = folder.path().canonicalize()?;
        std::fs::create_dir_all(top.join("var/home/mount"))?;
        symlink("var/home", top.join("home"))?;
        symlink(top.join("home/mount/docs"), top.join("docs"))?;
        symlink("/etc", top.join("var/home/mount/link"))?;
        symlink("loop", top.join("loop"))?;
        let mounts = [MountEntry {
            source: "/data".into(),
            dir: top.join("var/home/mount"),
            options: Vec::new(),
        }];

        for (argument, expected) in [
            ("home/mount/a", Some("var/home/mount/a")),
            ("docs/deleted", Some("var/home/mount/docs/deleted")),
            ("home/mount/link/a", Some("var/home/mount/link/a")),
            ("home/../missing", Some("var/missing")),
            ("home/mount/../../../docs", Some("var/home/mount/docs")),
            ("loop/a", None),
        ] {
            let resolved = resolve(&mounts, &top.join(argument)).ok();
            assert_eq!(resolved, expected.map(|path| top.join(path)), "{argument}");
        }
        Ok(())
    }
}
