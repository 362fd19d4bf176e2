//! Uploads files of this machine to a server in pieces, over several connections. The server keeps the pieces
//! that have arrived. So an upload goes on where a lost connection, or the end of either program, stopped it.

use super::parts::TransferParts;
use crate::ApiClient;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderName, header};
use larder_core::{Error, ErrorKind, Result};
use larder_drive::maintenance::TaskProgress;
use larder_messages::{ChunkRange, NewUpload, PublishedFile};
use larder_policy::transfer::Patience;
use larder_sync::on_threads;
use serde_json::Value;
use sha2::{Digest, Sha256};
use std::fs::{File, Metadata};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

/// The most connections that send pieces of a file.
const CONNECTIONS: u64 = 4;
/// Memory for the pieces that are being sent. Large pieces have fewer connections.
const MEMORY_BYTES: u64 = 64 << 20;
/// The header with the hash of a body.
pub(crate) const CONTENT_DIGEST: HeaderName = HeaderName::from_static("content-digest");

/// The destination of a file.
pub struct RemoteFolder<'a> {
    /// Name or id of the project.
    pub project: &'a str,
    /// Path of the folder in the project; empty for its top.
    pub folder: &'a str,
}

/// Uploads the file at `path`, and returns the file at the server.
///
/// # Errors
/// `IsADirectory` for a folder; `Conflict` if the file is changed meanwhile; `Unavailable` if the server
/// cannot be reached at first, or later for ten minutes; errors that the server returns, and from reading the
/// file.
pub fn upload(
    connection: &ApiClient,
    path: &Path,
    to: &RemoteFolder<'_>,
    parts: TransferParts<'_>,
) -> Result<PublishedFile> {
    let source = Source::open(path)?;
    let started = connection.start_upload(&source.description(to)?)?;
    let upload = Upload {
        connection,
        source,
        id: started.upload_id,
        piece_bytes: started.chunk_size.max(1),
        sent_bytes: AtomicU64::new(0),
        parts,
    };
    upload.run()
}

/// An upload that has begun.
struct Upload<'a> {
    connection: &'a ApiClient,
    source: Source,
    id: String,
    /// The length of each piece but the last.
    piece_bytes: u64,
    /// The number of bytes that the server has.
    sent_bytes: AtomicU64,
    parts: TransferParts<'a>,
}

impl Upload<'_> {
    /// Sends the missing pieces until the file is published, even if the connection is lost repeatedly.
    fn run(&self) -> Result<PublishedFile> {
        let mut patience = Patience::new(false);
        // The server has answered the start.
        patience.moved();
        loop {
            let before = self.sent_bytes.load(Ordering::Relaxed);
            let outcome = self.send_missing();
            if self.sent_bytes.load(Ordering::Relaxed) > before {
                patience.moved();
            }
            let error = match outcome {
                Ok(Some(file)) => return Ok(file),
                Ok(None) => continue,
                Err(error) => error,
            };
            if !self.source.is_unchanged() {
                // Nothing can complete the received part. If this fails, the server removes it later.
                let _ = self.connection.cancel_upload(&self.id);
                return Err(self.source.changed());
            }
            // An earlier request for the same piece, which the network has delayed, is a conflict.
            if !matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Conflict) {
                return Err(error);
            }
            let advice = "run the command again later: it sends only what is missing";
            self.parts
                .pause_after(error, &mut patience, |why| self.show(&why))
                .map_err(|error| error.advise(advice))?;
        }
    }

    /// Asks the server for the missing pieces, and sends them. Returns the file if nothing is.
    fn send_missing(&self) -> Result<Option<PublishedFile>> {
        let resumed = self.connection.resume_upload(&self.id)?;
        if resumed.progress.file.is_some() {
            return Ok(resumed.progress.file);
        }
        let missing = resumed.missing_ranges;
        if missing.is_empty() {
            return Err(Error::unavailable("the server has all of the file, but has not published it yet"));
        }
        let missing_bytes: u64 = missing.iter().map(|range| self.length_of(range)).sum();
        let sent_bytes = self.source.size_bytes().saturating_sub(missing_bytes);
        self.sent_bytes.store(sent_bytes, Ordering::Relaxed);
        self.show_progress();
        let numbers = missing.into_iter().flat_map(|range| range.first..=range.last);
        let connections = (MEMORY_BYTES / self.piece_bytes).min(CONNECTIONS) as usize;
        on_threads("larder-upload", connections, numbers, |number| self.send(number))?;
        Ok(None)
    }

    /// Sends a piece with its hash.
    fn send(&self, number: u64) -> Result<()> {
        let length = self.length_of(&ChunkRange { first: number, last: number });
        let bytes = self.source.read(number.saturating_mul(self.piece_bytes), length)?;
        let digest = content_digest(&bytes);
        let fields = [(header::CONTENT_TYPE, "application/octet-stream"), (CONTENT_DIGEST, digest.as_str())];
        let path = format!("/api/sync/upload/{}/chunk/{number}", self.id);
        let _: Value = self.connection.post(&path, &fields, bytes)?;
        self.sent_bytes.fetch_add(length, Ordering::Relaxed);
        self.show_progress();
        Ok(())
    }

    /// Returns the number of bytes in some pieces.
    fn length_of(&self, range: &ChunkRange) -> u64 {
        let start = range.first.saturating_mul(self.piece_bytes);
        let end = range.last.saturating_add(1).saturating_mul(self.piece_bytes);
        end.min(self.source.size_bytes()).saturating_sub(start)
    }

    fn show_progress(&self) {
        self.show(&self.source.path.display().to_string());
    }

    fn show(&self, what: &str) {
        (self.parts.report)(&TaskProgress {
            what: what.to_owned(),
            done: self.sent_bytes.load(Ordering::Relaxed),
            total: self.source.size_bytes(),
            bytes: true,
        });
    }
}

/// A file of this machine.
struct Source {
    path: PathBuf,
    file: File,
    /// As it was when the upload began.
    metadata: Metadata,
}

impl Source {
    /// Opens a file, but no folder and no device, which could block.
    fn open(path: &Path) -> Result<Self> {
        let failed = |e| Error::io(path.display().to_string(), e);
        let found = std::fs::metadata(path).map_err(failed)?;
        if found.is_dir() {
            let what = format!("{} is a folder", path.display());
            let advice = "`larder copy` also sends folders";
            return Err(Error::new(ErrorKind::IsADirectory, what).advise(advice));
        }
        if !found.is_file() {
            return Err(Error::invalid(format!("{} is not a regular file", path.display())));
        }
        let file = File::open(path).map_err(failed)?;
        let metadata = file.metadata().map_err(failed)?;
        Ok(Self { path: path.to_owned(), file, metadata })
    }

    fn size_bytes(&self) -> u64 {
        self.metadata.len()
    }

    /// Returns true if the file has the content that it had when the upload began.
    fn is_unchanged(&self) -> bool {
        let before = &self.metadata;
        self.file
            .metadata()
            .is_ok_and(|now| now.len() == before.len() && now.modified().ok() == before.modified().ok())
    }

    fn changed(&self) -> Error {
        let what = format!("{} was changed while it was uploaded", self.path.display());
        Error::conflict(what).advise("run the command again")
    }

    /// Returns the request that starts the upload. The server continues an earlier one if this is the same.
    /// So it contains the attributes that change with the content of the file.
    fn description(&self, to: &RemoteFolder<'_>) -> Result<NewUpload> {
        let Self { path, metadata, .. } = self;
        let name = path.file_name().and_then(|name| name.to_str());
        let name = name.ok_or_else(|| {
            Error::invalid(format!("{}: its name is not UTF-8", path.display())).advise("rename the file")
        })?;
        let modified = metadata.modified().ok().and_then(|at| jiff::Timestamp::try_from(at).ok());
        let state = format!("{:x}-{:x}-{:x}", metadata.ino(), metadata.ctime(), metadata.ctime_nsec());
        Ok(NewUpload {
            device_id: Some(format!("larder-upload-{state}")),
            project: Some(to.project.to_owned()),
            // Without the slash, a folder with the name of the file would be taken for the file.
            file_path: if to.folder.is_empty() { String::new() } else { format!("{}/", to.folder) },
            file_name: name.to_owned(),
            total_size: self.size_bytes(),
            modified_at: modified.map(|at| at.to_string()),
            ..NewUpload::default()
        })
    }

    /// Reads a piece.
    ///
    /// # Errors
    /// `Conflict` if the file has changed since the upload began; `Corrupt` if the disk cannot read it.
    fn read(&self, offset: u64, length: u64) -> Result<Vec<u8>> {
        let mut bytes = vec![0; length as usize];
        let read = self.file.read_exact_at(&mut bytes, offset);
        if !self.is_unchanged() {
            return Err(self.changed());
        }
        let failed = |e| Error::corrupt(format!("{} cannot be read", self.path.display())).with_source(e);
        read.map(|()| bytes).map_err(failed)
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
    fn content_that_changes_is_never_mixed() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let path = folder.path().join("a");
        std::fs::write(&path, "before").expect("the file is written");
        let source = Source::open(&path).expect("the file opens");
        assert_eq!(source.read(2, 3).expect("the file is unchanged"), b"for");
        let to = |folder| RemoteFolder { project: "home", folder };
        let request = source.description(&to("x/a")).expect("the file is readable");
        assert_eq!((request.file_path.as_str(), request.file_name.as_str()), ("x/a/", "a"));
        let same = Source::open(&path).and_then(|source| source.description(&to("x/a")));
        assert_eq!(same.expect("the file is readable"), request);
        assert_eq!(source.description(&to("")).expect("the file is readable").file_path, "");

        std::fs::write(&path, "and after").expect("the file is written");
        assert_eq!(source.read(0, 3).expect_err("it was changed").kind(), ErrorKind::Conflict);
        let other = Source::open(&path).and_then(|source| source.description(&to("x/a")));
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
