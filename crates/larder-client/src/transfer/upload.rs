//! Uploads a local file to a server in parts, over several connections. The server keeps the parts it has
//! received, so an upload resumes where it stopped after a lost connection or a restart of either side.

use super::deps::TransferDeps;
use crate::ApiClient;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderName, header};
use larder_core::{Error, ErrorKind, Result};
use larder_drive::maintenance::TaskProgress;
use larder_policy::transfer::RetryDeadline;
use larder_rest_proto::{ChunkRange, NewUpload, PublishedFile};
use larder_sync::parallel_for_each;
use serde_json::Value;
use sha2::{Digest, Sha256};
use std::fs::{File, Metadata};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

/// The maximum number of connections per upload.
const MAX_CONNECTIONS: u64 = 4;
/// The memory budget for parts in flight. Large parts use fewer connections.
const MEMORY_BUDGET_BYTES: u64 = 64 << 20;
/// The header with the hash of a body.
pub(crate) const CONTENT_DIGEST: HeaderName = HeaderName::from_static("content-digest");

/// The destination of a file.
pub struct RemoteFolder<'a> {
    /// Name or ID of the project.
    pub project: &'a str,
    /// The folder's path in the project. Empty for the project root.
    pub folder: &'a str,
}

/// Uploads the file at `path`, and returns the published file.
///
/// # Errors
/// `IsADirectory` if `path` is a folder; `Conflict` if the file changes during the upload; `Unavailable` if
/// the server is unreachable at the start, or later stays unreachable for ten minutes; errors returned by the
/// server, and errors from reading the file.
pub fn upload(
    connection: &ApiClient,
    path: &Path,
    to: &RemoteFolder<'_>,
    deps: TransferDeps<'_>,
) -> Result<PublishedFile> {
    let source = Source::open(path)?;
    let started = connection.start_upload(&source.start_request(to)?)?;
    let upload = Upload {
        connection,
        source,
        id: started.upload_id,
        part_bytes: started.chunk_size.max(1),
        sent_bytes: AtomicU64::new(0),
        deps,
    };
    upload.run()
}

/// An upload in progress.
struct Upload<'a> {
    connection: &'a ApiClient,
    source: Source,
    id: String,
    /// The size of every part except the last.
    part_bytes: u64,
    /// The number of bytes that the server has.
    sent_bytes: AtomicU64,
    deps: TransferDeps<'a>,
}

impl Upload<'_> {
    /// Sends the missing parts until the file is published, even if the connection is lost repeatedly.
    fn run(&self) -> Result<PublishedFile> {
        let mut deadline = RetryDeadline::new(false);
        // The server has already responded to the start request.
        deadline.record_progress();
        loop {
            let before = self.sent_bytes.load(Ordering::Relaxed);
            let outcome = self.send_missing();
            if self.sent_bytes.load(Ordering::Relaxed) > before {
                deadline.record_progress();
            }
            let error = match outcome {
                Ok(Some(file)) => return Ok(file),
                Ok(None) => continue,
                Err(error) => error,
            };
            if !self.source.is_unchanged() {
                // The partial upload can never be completed now. If canceling fails, the server removes it
                // later.
                let _ = self.connection.cancel_upload(&self.id);
                return Err(self.source.changed_error());
            }
            // A conflict is retried, because it can be caused by an earlier, delayed request for the same
            // part.
            if !matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Conflict) {
                return Err(error);
            }
            let hint = "run the command again later: it resumes where it stopped";
            self.deps
                .back_off(error, &mut deadline, |why| self.show(&why))
                .map_err(|error| error.with_hint(hint))?;
        }
    }

    /// Queries the server for the missing parts and sends them. Returns the file if it has already been
    /// published.
    fn send_missing(&self) -> Result<Option<PublishedFile>> {
        let resumed = self.connection.resume_upload(&self.id)?;
        if resumed.progress.file.is_some() {
            return Ok(resumed.progress.file);
        }
        let missing = resumed.missing_ranges;
        if missing.is_empty() {
            return Err(Error::unavailable("the server has the whole file, but has not published it yet"));
        }
        let missing_bytes: u64 = missing.iter().map(|range| self.range_bytes(range)).sum();
        let sent_bytes = self.source.size_bytes().saturating_sub(missing_bytes);
        self.sent_bytes.store(sent_bytes, Ordering::Relaxed);
        self.show_progress();
        let numbers = missing.into_iter().flat_map(|range| range.first..=range.last);
        let connections = (MEMORY_BUDGET_BYTES / self.part_bytes).min(MAX_CONNECTIONS) as usize;
        parallel_for_each("larder-upload", connections, numbers, |number| self.send_part(number))?;
        Ok(None)
    }

    /// Sends a part with its hash.
    fn send_part(&self, number: u64) -> Result<()> {
        let length = self.range_bytes(&ChunkRange { first: number, last: number });
        let bytes = self.source.read(number.saturating_mul(self.part_bytes), length)?;
        let digest = content_digest(&bytes);
        let headers = [(header::CONTENT_TYPE, "application/octet-stream"), (CONTENT_DIGEST, digest.as_str())];
        let path = format!("/api/sync/upload/{}/chunk/{number}", self.id);
        let _: Value = self.connection.post(&path, &headers, bytes)?;
        self.sent_bytes.fetch_add(length, Ordering::Relaxed);
        self.show_progress();
        Ok(())
    }

    /// Returns the total size of a range of parts.
    fn range_bytes(&self, range: &ChunkRange) -> u64 {
        let start = range.first.saturating_mul(self.part_bytes);
        let end = range.last.saturating_add(1).saturating_mul(self.part_bytes);
        end.min(self.source.size_bytes()).saturating_sub(start)
    }

    fn show_progress(&self) {
        self.show(&self.source.path.display().to_string());
    }

    fn show(&self, step: &str) {
        (self.deps.report)(&TaskProgress {
            step: step.to_owned(),
            done: self.sent_bytes.load(Ordering::Relaxed),
            total: self.source.size_bytes(),
            bytes: true,
        });
    }
}

/// The local file being uploaded.
struct Source {
    path: PathBuf,
    file: File,
    /// The file's metadata when the upload started.
    metadata: Metadata,
}

impl Source {
    /// Opens a regular file. Rejects folders, and device files, which could block.
    fn open(path: &Path) -> Result<Self> {
        let io_error = |e| Error::io(path.display().to_string(), e);
        let path_metadata = std::fs::metadata(path).map_err(io_error)?;
        if path_metadata.is_dir() {
            let what = format!("{} is a folder", path.display());
            let hint = "`larder copy` can also upload folders";
            return Err(Error::new(ErrorKind::IsADirectory, what).with_hint(hint));
        }
        if !path_metadata.is_file() {
            return Err(Error::invalid(format!("{} is not a regular file", path.display())));
        }
        let file = File::open(path).map_err(io_error)?;
        let metadata = file.metadata().map_err(io_error)?;
        Ok(Self { path: path.to_owned(), file, metadata })
    }

    fn size_bytes(&self) -> u64 {
        self.metadata.len()
    }

    /// Returns true if the file's size and modification time have not changed since the upload started.
    fn is_unchanged(&self) -> bool {
        let before = &self.metadata;
        self.file.metadata().is_ok_and(|current| {
            current.len() == before.len() && current.modified().ok() == before.modified().ok()
        })
    }

    fn changed_error(&self) -> Error {
        let what = format!("{} changed while it was being uploaded", self.path.display());
        Error::conflict(what).with_hint("run the command again")
    }

    /// Builds the request that starts the upload. The server resumes an earlier upload if the request is
    /// identical, so it includes attributes that change with the file's content.
    fn start_request(&self, to: &RemoteFolder<'_>) -> Result<NewUpload> {
        let Self { path, metadata, .. } = self;
        let name = path.file_name().and_then(|name| name.to_str());
        let name = name.ok_or_else(|| {
            Error::invalid(format!("{}: its name is not UTF-8", path.display())).with_hint("rename the file")
        })?;
        let modified = metadata.modified().ok().and_then(|at| jiff::Timestamp::try_from(at).ok());
        let change_token = format!("{:x}-{:x}-{:x}", metadata.ino(), metadata.ctime(), metadata.ctime_nsec());
        Ok(NewUpload {
            device_id: Some(format!("larder-upload-{change_token}")),
            project: Some(to.project.to_owned()),
            // Without the slash, a folder with the same name as the file would be mistaken for the file's
            // path.
            file_path: if to.folder.is_empty() { String::new() } else { format!("{}/", to.folder) },
            file_name: name.to_owned(),
            total_size: self.size_bytes(),
            modified_at: modified.map(|at| at.to_string()),
            ..NewUpload::default()
        })
    }

    /// Reads a part.
    ///
    /// # Errors
    /// `Conflict` if the file has changed since the upload started; `Corrupt` if it cannot be read.
    fn read(&self, offset: u64, length: u64) -> Result<Vec<u8>> {
        let mut bytes = vec![0; length as usize];
        let read = self.file.read_exact_at(&mut bytes, offset);
        if !self.is_unchanged() {
            return Err(self.changed_error());
        }
        let read_error = |e| Error::corrupt(format!("{} cannot be read", self.path.display())).with_source(e);
        read.map(|()| bytes).map_err(read_error)
    }
}

/// Returns the value of [`CONTENT_DIGEST`] for a body. Source: RFC 9530 § 2.
pub(crate) fn content_digest(body: &[u8]) -> String {
    format!("sha-256=:{}:", STANDARD.encode(Sha256::digest(body)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_a_file_that_changes_during_upload() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let path = folder.path().join("a");
        std::fs::write(&path, "before").expect("the file is written");
        let source = Source::open(&path).expect("the file opens");
        assert_eq!(source.read(2, 3).expect("the file is unchanged"), b"for");
        let to = |folder| RemoteFolder { project: "home", folder };
        let request = source.start_request(&to("x/a")).expect("the file is readable");
        assert_eq!((request.file_path.as_str(), request.file_name.as_str()), ("x/a/", "a"));
        let same = Source::open(&path).and_then(|source| source.start_request(&to("x/a")));
        assert_eq!(same.expect("the file is readable"), request);
        assert_eq!(source.start_request(&to("")).expect("the file is readable").file_path, "");

        std::fs::write(&path, "and after").expect("the file is written");
        assert_eq!(source.read(0, 3).expect_err("it was changed").kind(), ErrorKind::Conflict);
        let other = Source::open(&path).and_then(|source| source.start_request(&to("x/a")));
        assert_ne!(other.expect("the file is readable"), request);
    }

    #[test]
    fn only_files_are_uploaded() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let kind = |path: &Path| Source::open(path).err().map(|error| error.kind());
        assert_eq!(kind(folder.path()), Some(ErrorKind::IsADirectory));
        assert_eq!(kind(Path::new("/dev/null")), Some(ErrorKind::Invalid));
        assert_eq!(kind(&folder.path().join("a")), Some(ErrorKind::NotFound));
    }
}
