//! Zip archives of selected files.
//!
//! Thousands of paths do not fit in a URL, so the client posts them first and gets back a short
//! download URL. The WebDAV frontend generates the archive while streaming it. See
//! `larder-server/src/archives.rs`.

use crate::call::ApiCall;
use crate::reply::{HandlerResult, Reply};
use larder_api_common::Failure;
use larder_core::{DrivePath, Error, hex, percent};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::sync::Arc;
use utoipa::ToSchema;

/// Maximum request body size in bytes, enough for about 20,000 paths.
pub(crate) const BODY_BYTES: usize = 1 << 20;
/// Memory needed per request, for the body and the strings and names parsed from it.
pub(crate) const MEMORY_BYTES: usize = 4 * BODY_BYTES;
/// Maximum number of archives whose file lists are kept. Adding another evicts the oldest.
const MAX_ARCHIVES: usize = 64;
/// Number of random bytes in an archive ID.
const ID_BYTES: usize = 16;

/// Files and folders to download together.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewArchive {
    /// The paths in the project. A folder includes everything in it.
    paths: Vec<String>,
}

/// An archive that can be downloaded.
#[derive(Serialize, ToSchema)]
pub(crate) struct ArchiveLink {
    /// The path of the download URL on this server. It stays valid until the server restarts, or
    /// until 64 more archives have been requested.
    address: String,
}

/// The files and folders selected for an archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchiveSelection {
    /// The folder that contains the whole selection.
    pub folder: DrivePath,
    /// The selected paths, relative to `folder`.
    pub paths: Arc<[DrivePath]>,
}

/// The archives available for download, with their IDs, oldest first.
#[derive(Default)]
pub(crate) struct Archives(Mutex<VecDeque<(String, ArchiveSelection)>>);

impl Archives {
    /// Returns the files of an archive.
    pub(crate) fn find(&self, id: &str) -> Option<ArchiveSelection> {
        self.0
            .lock()
            .iter()
            .find(|(archive_id, _)| archive_id == id)
            .map(|(_, selection)| selection.clone())
    }

    fn add(&self, id: String, selection: ArchiveSelection) {
        let mut archives = self.0.lock();
        if archives.len() >= MAX_ARCHIVES {
            archives.pop_front();
        }
        archives.push_back((id, selection));
    }
}

/// Registers a selection of files, and returns its download URL.
pub(crate) fn add(call: &ApiCall) -> HandlerResult {
    let NewArchive { paths } = call.json()?;
    let paths = paths
        .iter()
        .map(|path| super::parse_path("paths", path))
        .collect::<Result<_, _>>()?;
    let selection = normalize_selection(paths)
        .ok_or_else(|| Failure::invalid("paths", "expected files and folders"))?;
    let rest = call.api.as_ref();
    let rest = rest.ok_or_else(|| Error::unsupported("archives are available over HTTP only"))?;
    let mut id = [0; ID_BYTES];
    (rest.state.api.settings().random)(&mut id);
    let id = hex::encode(&id);
    let address = format!(
        "/api/projects/{}/archives/{id}",
        percent::encoded(call.param("project"))
    );
    rest.state.archives.add(id, selection);
    Ok(Reply::ok(&ArchiveLink { address }))
}

/// Responds to a request for an unknown archive. The server routes requests for known archives to
/// WebDAV.
pub(crate) fn not_found(_: &ApiCall) -> HandlerResult {
    Err(Error::not_found("this archive")
        .with_hint("request a new one")
        .into())
}

/// Sorts the paths and drops those inside a folder that is also selected. Returns `None` if there
/// are no paths, or if the project root is selected.
fn normalize_selection(mut paths: Vec<DrivePath>) -> Option<ArchiveSelection> {
    paths.sort();
    paths.dedup_by(|path, previous| previous.contains(path));

    // Find the deepest folder that contains all paths.
    let (mut folder, _) = paths.first()?.split()?;
    while !paths.iter().all(|path| folder.contains(path)) {
        (folder, _) = folder.split()?;
    }
    let depth = folder.names().len();
    let paths = paths
        .iter()
        .map(|path| path.names()[depth..].to_vec().into())
        .collect();
    Some(ArchiveSelection { folder, paths })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn normalized(paths: &[&str]) -> Option<(String, Vec<String>)> {
        let paths = paths
            .iter()
            .map(|path| DrivePath::parse(path).expect("the path is valid"));
        let ArchiveSelection { folder, paths } = normalize_selection(paths.collect())?;
        Some((
            folder.to_string(),
            paths.iter().map(ToString::to_string).collect(),
        ))
    }

    #[test]
    fn archive_is_rooted_at_the_common_ancestor() {
        let expected = |folder: &str, paths: &[&str]| {
            Some((
                folder.to_owned(),
                paths
                    .iter()
                    .map(|path| (*path).to_owned())
                    .collect::<Vec<_>>(),
            ))
        };
        assert_eq!(
            normalized(&["a/b/2", "a/b/1"]),
            expected("/a/b", &["/1", "/2"])
        );
        assert_eq!(
            normalized(&["a/b/1", "a/c", "a/b/1"]),
            expected("/a", &["/b/1", "/c"])
        );
        assert_eq!(
            normalized(&["a b", "a", "a/b/1"]),
            expected("/", &["/a", "/a b"])
        );
        assert_eq!(normalized(&["a/b"]), expected("/a", &["/b"]));
        assert_eq!(
            (normalized(&[]), normalized(&[""]), normalized(&["a", "/"])),
            (None, None, None)
        );
    }

    #[test]
    fn only_the_latest_archives_are_kept() {
        let archives = Archives::default();
        let files = || ArchiveSelection {
            folder: DrivePath::default(),
            paths: Arc::default(),
        };
        (0..=MAX_ARCHIVES).for_each(|id| archives.add(id.to_string(), files()));
        assert_eq!(
            (archives.find("0"), archives.find("1")),
            (None, Some(files()))
        );
    }
}
