//! The data directories of published folders. Each data directory holds a mirror of the project in
//! which the folder is published.
//!
//! | file in the data directory | content |
//! |---|---|
//! | `publication.json` | the path of the local folder |

use super::server;
use larder_client::save_json;
use larder_core::{ChunkId, Result, hex};
use larder_device::credentials::directory_name;
use larder_store::log::Disk;
use larder_system::json_path;
use larder_system::paths;
use serde::{Deserialize, Serialize};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Name of the file that records the local folder's path.
const PUBLICATION_FILE: &str = "publication.json";

/// The contents of `PUBLICATION_FILE`.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
struct PublishedFolder(#[serde(with = "json_path")] PathBuf);

/// Returns the default data directory for the local folder `dir` when it is published at the path
/// `remote_path` by the login with the ID `login`.
pub fn data_directory(login: &str, remote_path: &str, dir: &Path) -> Option<PathBuf> {
    // Treat `team/footage/` and `team/footage` as the same path.
    let remote_path = remote_path.trim_end_matches('/');
    let parts = [
        login.as_bytes(),
        remote_path.as_bytes(),
        dir.as_os_str().as_bytes(),
    ];
    let ChunkId(hash) = ChunkId::from_body(&parts.join(&b'\0'));
    Some(paths::published_data()?.join(format!(
        "{}-{}",
        directory_name(login),
        hex::encode(&hash[..8])
    )))
}

/// Records in the data directory which local folder it belongs to.
pub fn record_folder(data: &Path, dir: &Path) -> Result<()> {
    save_json(
        &Disk::new(data.to_owned(), None),
        PUBLICATION_FILE,
        &PublishedFolder(dir.to_owned()),
    )
}

/// Returns the data directory and local folder of every running publication.
pub fn running() -> Vec<(PathBuf, PathBuf)> {
    recorded()
        .into_iter()
        .filter(|(data, _)| server::connect(data).is_ok())
        .collect()
}

/// Like [`running`], but includes the publications that have stopped.
pub fn recorded() -> Vec<(PathBuf, PathBuf)> {
    let Some(Ok(entries)) = paths::published_data().map(std::fs::read_dir) else {
        return Vec::new();
    };
    let read = |data: PathBuf| recorded_folder(&data).map(|dir| (data, dir));
    entries
        .flatten()
        .filter_map(|entry| read(entry.path()))
        .collect()
}

/// Returns the local folder that is currently being published from the data directory `data`, if
/// any.
pub fn published_folder(data: &Path) -> Option<PathBuf> {
    let folder = recorded_folder(data)?;
    let is_running = server::connect(data).is_ok();
    is_running.then_some(folder)
}

/// Like [`published_folder`], but also for a publication that has stopped.
pub fn recorded_folder(data: &Path) -> Option<PathBuf> {
    let PublishedFolder(dir) =
        serde_json::from_slice(&std::fs::read(data.join(PUBLICATION_FILE)).ok()?).ok()?;
    Some(dir)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ffi::OsStr;
    use std::os::unix::net::UnixListener;

    #[test]
    fn trailing_slash_maps_to_the_same_data_directory() {
        let data = |remote_path| data_directory("https://host", remote_path, Path::new("/film"));
        let [plain, with_slash] = ["team/film", "team/film/"].map(data);
        assert!(plain.is_some() && plain == with_slash);
        assert_ne!(plain, data("team"));
    }

    #[test]
    fn a_published_folder_need_not_be_utf8() {
        let data = tempfile::tempdir().expect("the temporary folder is created");
        let dir = Path::new(OsStr::from_bytes(b"/caf\xe9"));
        record_folder(data.path(), dir).expect("the folder is recorded");
        let _socket =
            UnixListener::bind(server::socket_path(data.path())).expect("the socket is created");
        assert_eq!(published_folder(data.path()).as_deref(), Some(dir));
    }
}
