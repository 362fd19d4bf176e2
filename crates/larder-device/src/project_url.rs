//! The URL of a project on a server, and the data directory that mirrors the server's projects.

use crate::credentials::{RegisteredServer, directory_name, parse_server_url};
use crate::known_projects::KnownProjects;
use crate::origin_file::{OriginFile, check_device_format};
use larder_client::Unlimited;
use larder_core::{Error, ErrorKind, Name, Result, Timestamp};
use larder_device_proto::{Origin, unescape_bytes};
use larder_policy::point_in_time::split_project;
use larder_rest_proto::HOME;
use larder_system::data_directory::{EARLIER_FOLDER, contains_drive, create_private};
use larder_system::paths;
use larder_system::shell::shell_quote;
use larder_system::source::{self, MountSource, Scope};
use larder_system::time;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The URL of a project on a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProjectUrl {
    /// The server's URL: `http(s)://host[:port]`, plus its base path if it has one.
    pub server: String,
    /// The project's ID or name. For a view of the past, it ends with `@TIME`.
    pub project: String,
}

impl ProjectUrl {
    /// Parses `http(s)://host[:port]/PROJECT`, where a base path may precede the project. Returns
    /// `None` if `source` is not a URL.
    ///
    /// # Errors
    /// `Invalid` for any other URL.
    pub fn parse(source: &Path) -> Result<Option<Self>> {
        let Some(text) = source.to_str().filter(|text| text.contains("://")) else {
            return Ok(None);
        };
        let invalid = || {
            Error::invalid(format!(
                "invalid URL {text:?}: expected https://host:4918/home"
            ))
        };

        let (server, project) = text
            .trim_end_matches('/')
            .rsplit_once('/')
            .ok_or_else(invalid)?;
        let server = parse_server_url(server).map_err(|_| invalid())?;

        // Accept both a name typed as displayed and a percent-encoded one copied from a browser.
        let name = unescape_bytes(project)
            .and_then(Name::new)
            .map_err(|_| invalid())?;
        let name = std::str::from_utf8(name.as_bytes()).map_err(|_| invalid())?;
        if project.contains(['?', '#']) || name.starts_with('.') || name.contains(char::is_control)
        {
            return Err(invalid());
        }

        Ok(Some(Self {
            server,
            project: name.to_owned(),
        }))
    }

    /// Returns the project, by ID, that a mount's source stands for. Returns `None` if the source
    /// is not on a device, or stands for several projects.
    ///
    /// # Errors
    /// Errors from [`OriginFile::read`] and [`KnownProjects::read`].
    pub fn of_source(source: &Path) -> Result<Option<Self>> {
        let MountSource { data, scope } = MountSource::parse(source);
        let Some(OriginFile { server, .. }) = OriginFile::read(&data)? else {
            return Ok(None);
        };

        let known = KnownProjects::read(&data)?;
        let project = match &scope {
            Scope::Project(project) => known.find(project),
            Scope::Default => known.only(),
            Scope::AllProjects => None,
        };
        Ok(project.map(|project| Self {
            server,
            project: project.id.clone(),
        }))
    }

    /// Returns true if this is the URL of a project's past.
    pub fn is_past(&self) -> bool {
        self.project.contains('@')
    }

    /// Like [`ProjectUrl::prepare`], but also accepts `PROJECT@TIME`. The time is resolved once, as
    /// of `now` and in the local time zone, so that a mount of `home@yesterday` does not change at
    /// midnight.
    ///
    /// # Errors
    /// Errors from [`ProjectUrl::prepare`]; `Invalid` if the server cannot show that time.
    pub fn prepare_at(&self, data: Option<PathBuf>, now: Timestamp) -> Result<PathBuf> {
        let Some((project, time)) = split_project(&self.project) else {
            return self.prepare(data);
        };
        let server = RegisteredServer::load(&self.server)?;
        let (data, origin) = find_device(&server, data)?;

        // A project's real name can look like `PROJECT@TIME`. As on the server, that project wins.
        if origin.id_of(&self.project).is_some() || self.find_id(&server).is_ok() {
            return self.prepare(Some(data));
        }

        let time = time::rfc3339_nanos(time::parse(time, now)?);
        let present = Self {
            project: project.to_owned(),
            ..self.clone()
        };
        let id = format!("{}@{time}", present.find_id(&server)?);
        // Check that the server can show the project at that time.
        server.origin(&id, Arc::new(Unlimited))?.project()?;

        create_device(&data, &origin)?;
        Ok(source::one_project(&data, &id))
    }

    /// Returns the source for mounting this project, and creates the device's data directory if
    /// necessary. `data` overrides the default location.
    ///
    /// # Errors
    /// `Denied` if this machine is not registered with the server, and `Conflict` if the directory
    /// contains another drive. The first call can also fail with network errors.
    pub fn prepare(&self, data: Option<PathBuf>) -> Result<PathBuf> {
        let server = RegisteredServer::load(&self.server)?;
        let (data, mut origin) = find_device(&server, data)?;
        if let Some(id) = origin.id_of(&self.project) {
            return Ok(source::one_project(&data, id));
        }

        // Check that the project exists before creating anything.
        let id = match self.find_id(&server) {
            Err(error) if error.kind() == ErrorKind::Unavailable => {
                let known = KnownProjects::read(&data)?;
                known.find(&self.project).ok_or(error)?.id.clone()
            }
            id => id?,
        };
        origin.names.insert(self.project.clone(), id.clone());
        create_private(&data)?;
        origin.save(&data)?;
        Ok(source::one_project(&data, &id))
    }

    /// Checks that the project exists, and returns its ID.
    ///
    /// # Errors
    /// `NotFound` for an unknown project, or any error from the server.
    pub fn find_id(&self, server: &RegisteredServer) -> Result<String> {
        let origin = server.origin(&self.project, Arc::new(Unlimited))?;
        let found = origin.project().and_then(|_| {
            if self.project == HOME {
                Ok(HOME.to_owned())
            } else {
                origin.project_id()
            }
        });
        found.map_err(|error| match error.kind() {
            ErrorKind::Unavailable => error.with_hint(
                "the server must be reachable the first time you mount a project; later mounts \
                 also work offline",
            ),
            ErrorKind::NotFound => {
                let message = format!("project {} does not exist on {}", self.project, self.server);
                Error::not_found(message).with_hint("list your projects with `larder project list`")
            }
            _ => error,
        })
    }
}

/// Returns the source for mounting all projects of the server at `url`, and creates the device's
/// data directory if necessary. `data` overrides the default location.
///
/// # Errors
/// `Denied` if this machine is not registered with the server, and `Conflict` if the directory
/// contains another drive.
pub fn prepare_all(url: &str, data: Option<PathBuf>) -> Result<PathBuf> {
    let (data, origin) = find_device(&RegisteredServer::load(url)?, data)?;
    create_device(&data, &origin)?;
    Ok(source::all_projects(&data))
}

/// Returns the data directory for `server`, and what its origin file says or should say.
fn find_device(server: &RegisteredServer, data: Option<PathBuf>) -> Result<(PathBuf, OriginFile)> {
    let data = data
        .or_else(|| device_directory(server))
        .ok_or_else(paths::no_home_error)?;
    let data = std::path::absolute(&data).map_err(|e| Error::io(data.display().to_string(), e))?;
    check_device_format(&data)?;

    match OriginFile::read(&data)? {
        Some(origin) if origin.belongs_to(server) => Ok((data, origin)),
        Some(origin) if origin.server == server.url => {
            let message = format!("{} belongs to another account", data.display());
            Err(Error::conflict(message).with_hint("choose another directory with --data"))
        }
        None if !contains_drive(&data) => {
            let origin = OriginFile {
                server: server.url.clone(),
                account: server.account.clone(),
                ..OriginFile::default()
            };
            Ok((data, origin))
        }
        _ => {
            let message = format!("{} contains another drive", data.display());
            let mut hint = "choose another directory with --data".to_owned();
            if data.join(EARLIER_FOLDER).exists() {
                hint += &format!(
                    "; an earlier version may have left unsent changes for this server here, which \
                     `larder status --data {}` lists",
                    shell_quote(&data.to_string_lossy())
                );
            }
            Err(Error::conflict(message).with_hint(hint))
        }
    }
}

fn create_device(data: &Path, origin: &OriginFile) -> Result<()> {
    if OriginFile::read(data)?.is_some() {
        return Ok(());
    }
    create_private(data)?;
    origin.save(data)
}

/// Returns the default data directory for the projects of `login`.
pub fn device_directory(login: &RegisteredServer) -> Option<PathBuf> {
    let parent = paths::devices_data()?;
    let name = directory_name(&login.url);

    // Releases before 0.1.0 left the account out of the name. If such a directory has not been
    // migrated yet, choose it, so that it is reported instead of overlooked.
    let without_account = parent.join(&name);
    if check_device_format(&without_account).is_err() {
        return Some(without_account);
    }

    let preferred = parent.join(format!("{name}-{}", login.account));
    if preferred.exists() {
        return Some(preferred);
    }

    // The account may have left unsent changes behind when it logged out at another address. This
    // also finds a migrated directory, which keeps its name.
    let entries = std::fs::read_dir(&parent).into_iter().flatten().flatten();
    let dirs = entries.map(|entry| entry.path());
    let earlier = dirs.filter(|data| is_device_of(data, login)).min();
    Some(earlier.unwrap_or(preferred))
}

/// Returns true if `data` is a data directory that belongs to the account of `login`.
pub fn is_device_of(data: &Path, login: &RegisteredServer) -> bool {
    matches!(OriginFile::read(data), Ok(Some(origin)) if origin.belongs_to(login))
}

/// Returns the server's URL if `source` names a whole server rather than one project. A path in the
/// URL is taken as the server's base path if this machine is logged in at that URL, and as a
/// project name otherwise.
pub fn server_root_url(source: &Path) -> Option<String> {
    let url = parse_server_url(source.to_str()?).ok()?;
    // The first two slashes are those of `://`.
    let has_path = url.matches('/').count() > 2;
    (!has_path || RegisteredServer::is_registered(&url)).then_some(url)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_project_urls_and_ignores_directories() {
        let parse = |text: &str| ProjectUrl::parse(Path::new(text));
        let project_url = parse("http://host:1/home/")
            .expect("the address is valid")
            .expect("the link names a server");
        let home = ProjectUrl {
            server: "http://host:1".into(),
            project: "home".into(),
        };
        assert_eq!(project_url, home);
        for name in ["Fotos für Anna", "Fotos%20f%C3%BCr%20Anna"] {
            let project_url = parse(&format!("https://host/{name}"))
                .expect(name)
                .expect(name);
            assert_eq!(project_url.project, "Fotos für Anna");
        }
        let with_base_path = parse("https://host/drive/home")
            .expect("the address is valid")
            .expect("the link names a server");
        assert_eq!(
            (&*with_base_path.server, &*with_base_path.project),
            ("https://host/drive", "home")
        );
        assert_eq!(parse("/srv/data").expect("a path is valid"), None);
        assert!(
            parse("http://host:1/").is_err() && server_root_url(Path::new("/srv/data")).is_none()
        );
        assert_eq!(
            server_root_url(Path::new("http://host:1/")).as_deref(),
            Some("http://host:1")
        );
        assert_eq!(server_root_url(Path::new("http://unknown:1/home")), None);
        let file = ProjectUrl::of_source(Path::new("/proc/self/status"))
            .expect_err("a file")
            .to_string();
        assert_eq!(file, "/proc/self/status is not a folder");
        for bad in [
            "http://host:1",
            "ftp://host/home",
            "http://host/dav/home",
            "http://host/..",
            "http://host/a%2Fb",
            "http://host/home?x",
            "https://u@h/home",
        ] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn the_directory_of_another_server_says_where_earlier_changes_are() {
        let login = serde_json::json!({
            "url": "https://second",
            "account": "2222222222222222",
            "user": "anna",
            "device": "laptop",
            "device_id": "d1",
            "token": "secret",
        });
        let login: RegisteredServer = serde_json::from_value(login).expect("the login is valid");
        let data = tempfile::tempdir().expect("the folder is created");
        let origin = OriginFile {
            server: "https://first".to_owned(),
            account: "1111111111111111".to_owned(),
            ..OriginFile::default()
        };
        origin.save(data.path()).expect("the file is written");
        let hint = || {
            let found = find_device(&login, Some(data.path().to_owned()));
            let error = found.map(drop).expect_err("the directory is refused");
            error.hint().expect("there is a hint").to_owned()
        };
        assert_eq!(hint(), "choose another directory with --data");

        std::fs::create_dir(data.path().join(EARLIER_FOLDER)).expect("the folder is created");
        let command = format!("`larder status --data {}`", data.path().display());
        assert!(hint().contains(&command), "{}", hint());
    }
}
