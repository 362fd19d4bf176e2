//! Archives of chosen files. An address has no room for thousands of paths, so a client sends them first, and
//! gets a short address for the download. WebDAV makes the archive while it is sent: see
//! `larder-http/src/archives.rs`.

use crate::call::ApiCall;
use crate::reply::{Outcome, Reply};
use larder_api::Failure;
use larder_core::{DrivePath, Error, hex, percent};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::sync::Arc;
use utoipa::ToSchema;

/// The longest body of a request, in bytes: about 20,000 paths.
pub(crate) const BODY_BYTES: usize = 1 << 20;
/// The memory that a request needs: the body, the texts and the names in it.
pub(crate) const MEMORY_BYTES: usize = 4 * BODY_BYTES;
/// The most archives whose files are remembered. One more, and the oldest is forgotten.
const KEPT_MAX: usize = 64;
/// Random bytes of an id.
const ID_BYTES: usize = 16;

/// Files and folders to download together.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewArchive {
    /// Their paths in the project. Folders come with everything in them.
    paths: Vec<String>,
}

/// An archive that can be downloaded.
#[derive(Serialize, ToSchema)]
pub(crate) struct ArchiveLink {
    /// The path of its address on this server. It is valid until the server starts again, or until 64 others
    /// were requested.
    address: String,
}

/// The files and folders of an archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChosenFiles {
    /// The folder that contains all of them.
    pub folder: DrivePath,
    /// Their paths below that folder.
    pub paths: Arc<[DrivePath]>,
}

/// The archives that can be downloaded, by their ids, oldest first.
#[derive(Default)]
pub(crate) struct Archives(Mutex<VecDeque<(String, ChosenFiles)>>);

impl Archives {
    /// Returns the files of an archive.
    pub(crate) fn find(&self, id: &str) -> Option<ChosenFiles> {
        self.0.lock().iter().find(|(own, _)| own == id).map(|(_, chosen)| chosen.clone())
    }

    fn add(&self, id: String, chosen: ChosenFiles) {
        let mut kept = self.0.lock();
        if kept.len() >= KEPT_MAX {
            kept.pop_front();
        }
        kept.push_back((id, chosen));
    }
}

/// Returns an address at which the files can be downloaded.
pub(crate) fn add(call: &ApiCall) -> Outcome {
    let NewArchive { paths } = call.json()?;
    let paths = paths.iter().map(|path| super::path_in_text("paths", path)).collect::<Result<_, _>>()?;
    let chosen = chosen(paths).ok_or_else(|| Failure::invalid("paths", "expected files and folders"))?;
    let api = call.api.as_ref();
    let api = api.ok_or_else(|| Error::unsupported("archives are available over HTTP only"))?;
    let mut id = [0; ID_BYTES];
    (api.0.api.settings().random)(&mut id);
    let id = hex::digits(&id);
    let address = format!("/api/projects/{}/archives/{id}", percent::encoded(call.param("project")));
    api.0.archives.add(id, chosen);
    Ok(Reply::ok(&ArchiveLink { address }))
}

/// Answers a request for an archive that is not known: the server passes all others to WebDAV.
pub(crate) fn one(_: &ApiCall) -> Outcome {
    Err(Error::not_found("this archive").advise("request a new one").into())
}

/// Sorts paths, and leaves out what is in a folder that is chosen as well. Returns `None` for no paths, and
/// for that of the project.
fn chosen(mut paths: Vec<DrivePath>) -> Option<ChosenFiles> {
    paths.sort();
    paths.dedup_by(|path, kept| kept.contains(path));
    let (mut folder, _) = paths.first()?.split()?;
    while !paths.iter().all(|path| folder.contains(path)) {
        (folder, _) = folder.split()?;
    }
    let depth = folder.names().len();
    let paths = paths.iter().map(|path| path.names()[depth..].to_vec().into()).collect();
    Some(ChosenFiles { folder, paths })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(paths: &[&str]) -> Option<(String, Vec<String>)> {
        let paths = paths.iter().map(|path| DrivePath::parse(path).expect("the path is valid"));
        let ChosenFiles { folder, paths } = chosen(paths.collect())?;
        Some((folder.to_string(), paths.iter().map(ToString::to_string).collect()))
    }

    #[test]
    fn archives_begin_where_the_chosen_files_part() {
        let expected = |folder: &str, paths: &[&str]| {
            Some((folder.to_owned(), paths.iter().map(|path| (*path).to_owned()).collect::<Vec<_>>()))
        };
        assert_eq!(text(&["a/b/2", "a/b/1"]), expected("/a/b", &["/1", "/2"]));
        assert_eq!(text(&["a/b/1", "a/c", "a/b/1"]), expected("/a", &["/b/1", "/c"]));
        assert_eq!(text(&["a b", "a", "a/b/1"]), expected("/", &["/a", "/a b"]));
        assert_eq!(text(&["a/b"]), expected("/a", &["/b"]));
        assert_eq!((text(&[]), text(&[""]), text(&["a", "/"])), (None, None, None));
    }

    #[test]
    fn only_the_latest_archives_are_remembered() {
        let archives = Archives::default();
        let files = || ChosenFiles { folder: DrivePath::default(), paths: Arc::default() };
        (0..=KEPT_MAX).for_each(|id| archives.add(id.to_string(), files()));
        assert_eq!((archives.find("0"), archives.find("1")), (None, Some(files())));
    }
}
