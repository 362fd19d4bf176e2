//! The address of a server's project, and the data directory that mirrors the project. A directory is a
//! mirror if it has `origin.json`, which must exist before the drive in it is created.

use super::credentials::{RegisteredServer, file_name, server_of};
use crate::config::data_directory::{ORIGIN as FILE, holds_drive, make_private};
use crate::config::paths;
use larder_core::{Error, ErrorKind, Name, Result};
use larder_protocol::{Origin, bytes_of};
use larder_remote::Unlimited;
use larder_remote::save_json;
use larder_store::log::Disk;
use larder_team::HOME;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The address of a project on a server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RemoteAddress {
    /// `http(s)://host[:port]` of the server, with its base path if it has one.
    pub server: String,
    /// Id of the project, or the name under which the user saw it at the first mount.
    pub project: String,
    /// Id of the project behind a name. The user may see another project under this name later: changes that
    /// were not sent yet must not go there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    id: Option<String>,
}

impl RemoteAddress {
    /// Parses `http(s)://host[:port]/PROJECT`, where a base path may precede the project. Returns `None` if
    /// `source` is not a URL.
    ///
    /// # Errors
    /// `Invalid` for any other URL.
    pub fn parse(source: &Path) -> Result<Option<Self>> {
        let Some(text) = source.to_str().filter(|text| text.contains("://")) else { return Ok(None) };
        let wrong = || Error::invalid(format!("invalid address {text:?}: expected https://host:4918/home"));
        let (server, project) = text.trim_end_matches('/').rsplit_once('/').ok_or_else(wrong)?;
        let server = server_of(server).map_err(|_| wrong())?;
        // Users type a name as they see it, and copy it from a browser percent-encoded.
        let name = bytes_of(project).and_then(Name::new).map_err(|_| wrong())?;
        let name = std::str::from_utf8(name.as_bytes()).map_err(|_| wrong())?;
        if project.contains(['?', '#']) || name.starts_with('.') || name.contains(char::is_control) {
            return Err(wrong());
        }
        Ok(Some(Self { server, project: name.to_owned(), id: None }))
    }

    /// Returns the permanent id of the project at the server, or its name if it has no id.
    pub fn lasting_project(&self) -> &str {
        self.id.as_deref().unwrap_or(&self.project)
    }

    /// Returns the project that `data` mirrors, if any.
    ///
    /// # Errors
    /// `NotADirectory` if `data` is a file; `Corrupt` if the file that names the project cannot be parsed.
    pub fn read(data: &Path) -> Result<Option<Self>> {
        let path = data.join(FILE);
        match std::fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes)
                .map(Some)
                .map_err(|e| Error::corrupt(path.display().to_string()).with_source(e)),
            Err(e) => match e.kind() {
                std::io::ErrorKind::NotFound => Ok(None),
                std::io::ErrorKind::NotADirectory => {
                    Err(Error::new(ErrorKind::NotADirectory, format!("{} is not a folder", data.display())))
                }
                _ => Err(Error::io(path.display().to_string(), e)),
            },
        }
    }

    /// Returns the data directory in `folder` that mirrors the project `id` of `server`. Creates it if there
    /// is none.
    ///
    /// # Errors
    /// Errors from [`RemoteAddress::prepare`].
    pub fn prepare_in(folder: &Path, server: &str, id: &str) -> Result<PathBuf> {
        let is_mirror = |data: &PathBuf| {
            let address = Self::read(data).ok().flatten();
            address.is_some_and(|address| address.server == server && address.lasting_project() == id)
        };
        // It has another name if the user mounted the project alone before.
        let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
        match entries.map(|entry| entry.path()).find(is_mirror) {
            Some(data) => Ok(data),
            None => {
                let address = Self { server: server.to_owned(), project: id.to_owned(), id: None };
                address.prepare(Some(folder.join(id)))
            }
        }
    }

    /// Creates the data directory that mirrors the project, `data` or the default one, and returns its path.
    ///
    /// # Errors
    /// `Denied` if this machine is not a device of the server; `Conflict` if the directory holds another
    /// drive; the first time also errors from reaching the server.
    pub fn prepare(&self, data: Option<PathBuf>) -> Result<PathBuf> {
        let server = RegisteredServer::load(&self.server)?;
        let data = data
            .or_else(|| devices_folder(&self.server).map(|folder| folder.join(&self.project)))
            .ok_or_else(paths::no_home)?;
        let data = std::path::absolute(&data).map_err(|e| Error::io(data.display().to_string(), e))?;
        let id = match Self::read(&data)? {
            Some(there) if there.server == self.server && there.project == self.project => return Ok(data),
            // Check that the project exists before creating anything.
            None if !holds_drive(&data) => self.find_id(&server)?,
            _ => {
                let what = format!("{} holds another drive", data.display());
                return Err(Error::conflict(what).advise("choose another directory with --data"));
            }
        };
        make_private(&data)?;
        Self { id, ..self.clone() }.save(&Disk::new(data.clone(), None))?;
        Ok(data)
    }

    /// Checks that the project exists, and returns its id. The id of `home` is its name.
    fn find_id(&self, server: &RegisteredServer) -> Result<Option<String>> {
        let origin = server.origin(&self.project, Arc::new(Unlimited))?;
        let found = origin
            .project()
            .and_then(|_| if self.project == HOME { Ok(None) } else { origin.project_id().map(Some) });
        found.map_err(|error| match error.kind() {
            ErrorKind::Unavailable => {
                error.advise("the first mount of a project needs its server; later ones also work without it")
            }
            ErrorKind::NotFound => {
                let what = format!("the project {} does not exist at {}", self.project, self.server);
                Error::not_found(what).advise("`larder project list` lists yours")
            }
            _ => error,
        })
    }

    fn save(&self, data: &Disk) -> Result<()> {
        save_json(data, FILE, self)
    }
}

/// Returns the default folder for the data directories of a server's projects.
pub fn devices_folder(server: &str) -> Option<PathBuf> {
    Some(paths::devices_data()?.join(file_name(server)))
}

/// Returns the URL of the server if `source` names one without a project. The path of a URL is that of the
/// server if this machine is logged in there, and otherwise the name of a project.
pub fn whole_server(source: &Path) -> Option<String> {
    let url = server_of(source.to_str()?).ok()?;
    let has_path = url.matches('/').count() > 2;
    (!has_path || RegisteredServer::is_known(&url)).then_some(url)
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_store::log::{IoEvent, IoTrace};

    #[test]
    fn an_address_is_on_the_disk_before_it_has_its_name() {
        let dir = tempfile::tempdir().expect("the temporary folder is created");
        let trace = Arc::new(IoTrace::recording());
        let id = Some("p23456789abcdefg".to_owned());
        let address = RemoteAddress { server: "http://host:1".into(), project: "photos".into(), id };
        address.save(&Disk::new(dir.path().into(), Some(trace.clone()))).expect("the address is saved");
        assert_eq!(address.lasting_project(), "p23456789abcdefg");
        assert_eq!(RemoteAddress::read(dir.path()).expect("the address is read"), Some(address));
        let next = format!("{FILE}.new");
        let events = [
            IoEvent::Sync(next.clone()),
            IoEvent::Rename(next, FILE.into()),
            IoEvent::SyncFolder(String::new()),
        ];
        assert!(trace.events().ends_with(&events), "{:?}", trace.events());
    }

    #[test]
    fn a_source_is_an_address_with_a_project_or_a_directory() {
        let parse = |text: &str| RemoteAddress::parse(Path::new(text));
        let address = parse("http://host:1/home/").expect("the address is valid").expect("it names a server");
        let home = RemoteAddress { server: "http://host:1".into(), project: "home".into(), id: None };
        assert_eq!((address.lasting_project(), &address), ("home", &home));
        for name in ["Fotos für Anna", "Fotos%20f%C3%BCr%20Anna"] {
            let address = parse(&format!("https://host/{name}")).expect(name).expect(name);
            assert_eq!(address.project, "Fotos für Anna");
        }
        let below =
            parse("https://host/drive/home").expect("the address is valid").expect("it names a server");
        assert_eq!((&*below.server, &*below.project), ("https://host/drive", "home"));
        assert_eq!(parse("/srv/data").expect("a path is valid"), None);
        assert!(parse("http://host:1/").is_err() && whole_server(Path::new("/srv/data")).is_none());
        assert_eq!(whole_server(Path::new("http://host:1/")).as_deref(), Some("http://host:1"));
        assert_eq!(whole_server(Path::new("http://unknown:1/home")), None);
        let file = RemoteAddress::read(Path::new("/proc/self/status")).expect_err("a file").to_string();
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
