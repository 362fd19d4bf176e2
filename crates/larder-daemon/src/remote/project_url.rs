//! The URL of a project on a server, and the data directory that mirrors the project.
//!
//! A data directory is a mirror if it contains `origin.json`. That file must be written before the
//! drive is created.

use super::credentials::{RegisteredServer, directory_name, parse_server_url};
use crate::config::data_directory::{ORIGIN_FILE, contains_drive, create_private};
use crate::config::paths;
use crate::time;
use larder_client::Unlimited;
use larder_client::save_json;
use larder_core::{Error, ErrorKind, Name, Result, Timestamp};
use larder_device_proto::{Origin, unescape_bytes};
use larder_policy::point_in_time::split_project;
use larder_services::HOME;
use larder_store::log::Disk;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

/// Minimum age of a mirror of the past (`PROJECT@TIME`) before it is deleted. A younger mirror may
/// belong to a mount that is still starting.
const MIN_UNUSED_AGE: Duration = Duration::from_secs(600);

/// The URL of a project on a server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ProjectUrl {
    /// The server's URL: `http(s)://host[:port]`, plus its base path if it has one.
    pub server: String,
    /// The project's ID, or its name as the user saw it at the first mount.
    pub project: String,
    /// The project's ID, if `project` is a name. The name may later refer to a different project,
    /// which must not receive this mirror's unsent changes. For a view of the past, both fields end
    /// with `@TIME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    id: Option<String>,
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
            id: None,
        }))
    }

    /// Returns the project's permanent ID on the server, or its name if it has no separate ID.
    pub fn stable_id(&self) -> &str {
        self.id.as_deref().unwrap_or(&self.project)
    }

    /// Returns true if this is the URL of a mirror that shows the past of a project.
    pub fn is_past(&self) -> bool {
        self.id.as_ref().is_some_and(|id| id.contains('@'))
    }

    /// Like [`ProjectUrl::prepare`], but also accepts `PROJECT@TIME`. The time is resolved once, as
    /// of `now` and in the local time zone, so that a mount of `home@yesterday` does not change at
    /// midnight.
    ///
    /// Each time gets its own data directory, which is only a cache. The directories of earlier
    /// mounts of the past are therefore deleted from the default location.
    ///
    /// # Errors
    /// Errors from [`ProjectUrl::prepare`]; `Invalid` if the server cannot show that time.
    pub fn prepare_at(&self, data: Option<PathBuf>, now: Timestamp) -> Result<PathBuf> {
        let Some((project, time)) = split_project(&self.project) else {
            return self.prepare(data);
        };
        let server = RegisteredServer::load(&self.server)?;
        let folder = devices_folder(&self.server);

        // A project's real name can look like `PROJECT@TIME`. As on the server, that project wins.
        let mirror_dir = data
            .clone()
            .or_else(|| Some(folder.as_ref()?.join(&self.project)));
        let mirrored = mirror_dir.and_then(|dir| Self::read(&dir).ok().flatten());
        let is_real_name = mirrored.is_some_and(|mirrored| mirrored.project == self.project)
            || server
                .origin(&self.project, Arc::new(Unlimited))?
                .project_id()
                .is_ok();
        if is_real_name {
            return self.prepare(data);
        }

        let time = time::rfc3339_nanos(time::parse(time, now)?);
        let past = Self {
            server: self.server.clone(),
            project: format!("{project}@{time}"),
            id: None,
        };
        let data = past.prepare_with(data, |server| {
            let present = Self {
                project: project.to_owned(),
                ..past.clone()
            };
            let present_id = present.find_id(server)?;
            let id = format!("{}@{time}", present_id.as_deref().unwrap_or(HOME));
            // Check that the server can show the project at that time.
            server.origin(&id, Arc::new(Unlimited))?.project()?;
            Ok(Some(id))
        })?;

        if let Some(folder) = folder {
            remove_unused_past_mirrors(&folder, &data, now);
        }
        Ok(data)
    }

    /// Returns the project that `data` mirrors, if any.
    ///
    /// # Errors
    /// `NotADirectory` if `data` is a file, and `Corrupt` if `origin.json` cannot be parsed.
    pub fn read(data: &Path) -> Result<Option<Self>> {
        let path = data.join(ORIGIN_FILE);
        match std::fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes)
                .map(Some)
                .map_err(|e| Error::corrupt(path.display().to_string()).with_source(e)),
            Err(e) => match e.kind() {
                std::io::ErrorKind::NotFound => Ok(None),
                std::io::ErrorKind::NotADirectory => Err(Error::new(
                    ErrorKind::NotADirectory,
                    format!("{} is not a folder", data.display()),
                )),
                _ => Err(Error::io(path.display().to_string(), e)),
            },
        }
    }

    /// Returns the data directory inside `folder` that mirrors project `id` of `server`, if any.
    pub fn find_in(folder: &Path, server: &str, id: &str) -> Option<PathBuf> {
        let is_mirror = |data: &PathBuf| {
            let project_url = Self::read(data).ok().flatten();
            project_url.is_some_and(|project_url| {
                project_url.server == server && project_url.stable_id() == id
            })
        };
        // Search all entries rather than only `id`, because the directory has a different name if
        // the user previously mounted this project on its own.
        let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
        entries.map(|entry| entry.path()).find(is_mirror)
    }

    /// Like [`ProjectUrl::find_in`], but creates the data directory if necessary.
    ///
    /// # Errors
    /// Errors from [`ProjectUrl::prepare`].
    pub fn prepare_in(folder: &Path, server: &str, id: &str) -> Result<PathBuf> {
        match Self::find_in(folder, server, id) {
            Some(data) => Ok(data),
            None => {
                let project_url = Self {
                    server: server.to_owned(),
                    project: id.to_owned(),
                    id: None,
                };
                project_url.prepare(Some(folder.join(id)))
            }
        }
    }

    /// Creates the data directory for mirroring this project, unless it exists, and returns its
    /// path. `data` overrides the default location.
    ///
    /// # Errors
    /// `Denied` if this machine is not registered with the server, and `Conflict` if the directory
    /// contains another drive. The first call can also fail with network errors.
    pub fn prepare(&self, data: Option<PathBuf>) -> Result<PathBuf> {
        self.prepare_with(data, |server| self.find_id(server))
    }

    /// Like [`ProjectUrl::prepare`], but calls `find_id` for the ID of a project that is not
    /// mirrored yet.
    fn prepare_with(
        &self,
        data: Option<PathBuf>,
        find_id: impl FnOnce(&RegisteredServer) -> Result<Option<String>>,
    ) -> Result<PathBuf> {
        let server = RegisteredServer::load(&self.server)?;
        let data = data
            .or_else(|| devices_folder(&self.server).map(|folder| folder.join(&self.project)))
            .ok_or_else(paths::no_home_error)?;
        let data =
            std::path::absolute(&data).map_err(|e| Error::io(data.display().to_string(), e))?;

        let id = match Self::read(&data)? {
            Some(existing)
                if existing.server == self.server && existing.project == self.project =>
            {
                return Ok(data);
            }
            // Check that the project exists before creating anything.
            None if !contains_drive(&data) => find_id(&server)?,
            _ => {
                let message = format!("{} contains another drive", data.display());
                return Err(
                    Error::conflict(message).with_hint("choose another directory with --data")
                );
            }
        };

        create_private(&data)?;
        Self { id, ..self.clone() }.save(&Disk::new(data.clone(), None))?;
        Ok(data)
    }

    /// Checks that the project exists, and returns its ID. Returns `None` for `home`, whose ID is
    /// its name.
    fn find_id(&self, server: &RegisteredServer) -> Result<Option<String>> {
        let origin = server.origin(&self.project, Arc::new(Unlimited))?;
        let found = origin.project().and_then(|_| {
            if self.project == HOME {
                Ok(None)
            } else {
                origin.project_id().map(Some)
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

    fn save(&self, data: &Disk) -> Result<()> {
        save_json(data, ORIGIN_FILE, self)
    }
}

/// Deletes the mirrors of the past in `folder` that no process has open, except for `keep`. They
/// are read-only, so they contain nothing that the server has not sent.
fn remove_unused_past_mirrors(folder: &Path, keep: &Path, now: Timestamp) {
    let since_epoch = Duration::from_secs(now.secs().unsigned_abs());
    let cutoff = UNIX_EPOCH + since_epoch.saturating_sub(MIN_UNUSED_AGE);
    for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        let data = entry.path();
        let is_past = matches!(ProjectUrl::read(&data), Ok(Some(url)) if url.is_past());
        let is_old = std::fs::metadata(data.join(ORIGIN_FILE))
            .and_then(|origin| origin.modified())
            .is_ok_and(|created| created < cutoff);
        if !is_past || !is_old || data == keep {
            continue;
        }

        // The process that has a data directory open holds this lock.
        let lock = File::options()
            .create(true)
            .append(true)
            .open(data.join("lock"));
        let Ok(lock) = lock else { continue };
        if lock.try_lock().is_err() {
            continue;
        }

        if let Err(error) = std::fs::remove_dir_all(&data) {
            tracing::warn!(
                %error,
                data = %data.display(),
                "failed to delete an unused mirror of the past"
            );
        }
    }
}

/// Returns the default folder for the data directories of a server's projects.
pub fn devices_folder(server: &str) -> Option<PathBuf> {
    Some(paths::devices_data()?.join(directory_name(server)))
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
    use larder_store::log::{IoEvent, IoTrace};

    #[test]
    fn origin_file_is_synced_before_it_is_renamed() {
        let dir = tempfile::tempdir().expect("the temporary folder is created");
        let trace = Arc::new(IoTrace::recording());
        let id = Some("p23456789abcdefg".to_owned());
        let project_url = ProjectUrl {
            server: "http://host:1".into(),
            project: "photos".into(),
            id,
        };
        project_url
            .save(&Disk::new(dir.path().into(), Some(trace.clone())))
            .expect("the address is saved");
        assert_eq!(project_url.stable_id(), "p23456789abcdefg");
        assert_eq!(
            ProjectUrl::read(dir.path()).expect("the address is read"),
            Some(project_url)
        );
        let temp_file = format!("{ORIGIN_FILE}.new");
        let events = [
            IoEvent::Sync(temp_file.clone()),
            IoEvent::Rename(temp_file, ORIGIN_FILE.into()),
            IoEvent::SyncFolder(String::new()),
        ];
        assert!(trace.events().ends_with(&events), "{:?}", trace.events());
    }

    #[test]
    fn only_unused_mirrors_of_the_past_are_deleted() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let [present, unused, mounted, wanted] = [
            ("a@14:00", "p1"),
            ("b", "p1@b"),
            ("c", "p1@c"),
            ("d", "p1@d"),
        ]
        .map(|(name, id)| {
            let data = folder.path().join(name);
            create_private(&data).expect("the folder is created");
            let url = ProjectUrl {
                server: "http://h".into(),
                project: name.into(),
                id: Some(id.into()),
            };
            url.save(&Disk::new(data.clone(), None))
                .expect("the address is saved");
            data
        });
        let lock = File::create(mounted.join("lock")).expect("the file is created");
        lock.lock().expect("the file is locked");
        let now = larder_drive::Clock::system().now();
        remove_unused_past_mirrors(folder.path(), &wanted, now);
        assert!(unused.exists(), "its mount may be starting");
        remove_unused_past_mirrors(
            folder.path(),
            &wanted,
            Timestamp(now.0 + larder_core::HOUR_NS),
        );
        assert_eq!(
            [present, unused, mounted, wanted].map(|data| data.exists()),
            [true, false, true, true]
        );
    }

    #[test]
    fn parses_project_urls_and_ignores_directories() {
        let parse = |text: &str| ProjectUrl::parse(Path::new(text));
        let project_url = parse("http://host:1/home/")
            .expect("the address is valid")
            .expect("the link names a server");
        let home = ProjectUrl {
            server: "http://host:1".into(),
            project: "home".into(),
            id: None,
        };
        assert_eq!((project_url.stable_id(), &project_url), ("home", &home));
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
        let file = ProjectUrl::read(Path::new("/proc/self/status"))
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
}
