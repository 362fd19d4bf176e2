//! The data directories of published folders. Each mirrors the project in which its folder is shown.
//!
//! | file in the data directory | content |
//! |---|---|
//! | `publication.json` | the path of the local folder |

use super::{json_path, server};
use crate::config::paths;
use crate::remote::credentials::file_name;
use larder_core::{ChunkId, Result, hex};
use larder_remote::save_json;
use larder_store::log::Disk;
use serde::{Deserialize, Serialize};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The file that names the local folder.
const FILE: &str = "publication.json";

/// The content of this file.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
struct PublishedFolder(#[serde(with = "json_path")] PathBuf);

/// Returns the default data directory for a local folder that is published at `place` of a server.
pub fn data_directory(server: &str, place: &str, dir: &Path) -> Option<PathBuf> {
    // `team/footage/` is the same place as `team/footage`.
    let place = place.trim_end_matches('/');
    let parts = [server.as_bytes(), place.as_bytes(), dir.as_os_str().as_bytes()];
    let id = ChunkId::from_body(&parts.join(&0));
    Some(paths::published_data()?.join(format!("{}-{}", file_name(server), hex::digits(&id.0[..8]))))
}

/// Notes in the data directory which local folder it is for.
pub fn note(data: &Path, dir: &Path) -> Result<()> {
    save_json(&Disk::new(data.to_owned(), None), FILE, &PublishedFolder(dir.to_owned()))
}

/// Returns the data directory and the local folder of each publication that runs now.
pub fn running() -> Vec<(PathBuf, PathBuf)> {
    let entries = paths::published_data().and_then(|folder| std::fs::read_dir(folder).ok());
    let running = |data: PathBuf| running_in(&data).map(|dir| (data, dir));
    entries.into_iter().flatten().flatten().filter_map(|entry| running(entry.path())).collect()
}

/// Returns the local folder that is published now with the data directory `data`.
pub fn running_in(data: &Path) -> Option<PathBuf> {
    let PublishedFolder(dir) = serde_json::from_slice(&std::fs::read(data.join(FILE)).ok()?).ok()?;
    server::connect(data).ok()?;
    Some(dir)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ffi::OsStr;
    use std::os::unix::net::UnixListener;

    #[test]
    fn a_slash_at_its_end_makes_no_other_place() {
        let data = |place| data_directory("https://host", place, Path::new("/film"));
        let [plain, with_slash] = ["team/film", "team/film/"].map(data);
        assert!(plain.is_some() && plain == with_slash);
        assert_ne!(plain, data("team"));
    }

    #[test]
    fn a_published_folder_need_not_be_utf8() {
        let data = tempfile::tempdir().expect("the temporary folder is created");
        let dir = Path::new(OsStr::from_bytes(b"/caf\xe9"));
        note(data.path(), dir).expect("the folder is noted");
        let _socket = UnixListener::bind(server::socket_path(data.path())).expect("the socket is created");
        assert_eq!(running_in(data.path()).as_deref(), Some(dir));
    }
}
