//! Compares what a receiver has with the file that was requested. It changes nothing: its caller passes the
//! result to `Transfers::change`.

use super::Transfers;
use crate::access::ProjectHandle;
use crate::callers::Caller;
use crate::records::Transfer;
use crate::uploads::FileHasher;
use larder_core::{ErrorKind, Head, Node, Result};
use larder_drive::Drive;
use larder_policy::transfer::TransferInput;
use larder_store::catalog::versions;

/// The most earlier versions of a file among which the requested content is searched.
const VERSIONS_MAX: usize = 1000;

/// What a receiver reports about a transfer.
#[derive(Clone, Copy, Debug)]
pub struct TransferReport<'a> {
    /// How much of the file it has, in bytes.
    pub done_bytes: u64,
    /// The BLAKE3 or SHA-256 hash of what it has, in lower-case hexadecimal digits. It counts only for the
    /// whole file.
    pub hash: Option<&'a str>,
}

impl Transfers {
    /// Returns why a receiver does not have what was requested, or `None` if nothing is known against it. The
    /// hash of a whole file is compared with that of the content at the server. If the server does not know
    /// that yet, this computes it for some seconds.
    ///
    /// # Errors
    /// `Unavailable` if that takes longer: the same report can be sent again. Errors of
    /// [`Transfers::status`].
    pub fn fault_of(
        &self,
        by: &Caller,
        entered: &ProjectHandle,
        id: &str,
        report: TransferReport<'_>,
    ) -> Result<Option<String>> {
        let transfer = self.seen_transfer(by, entered, id)?.record;
        let TransferReport { done_bytes, hash } = report;
        let may_report = transfer.parties(by, entered.role).may(&TransferInput::Arrived(done_bytes));
        let is_whole = done_bytes >= transfer.file.total_bytes();
        // The end of a transfer also shows whether the requested hash was right.
        let is_compared = is_whole && (hash.is_some() || transfer.hash.is_some());
        if !may_report || !is_compared || transfer.file.state().has_ended() {
            return Ok(None);
        }
        let requested = transfer.hash.as_deref();
        let claimed = hash.or(requested);
        let content = requested_content(&entered.drive, &transfer)?;
        let known = match &content {
            Some(content) => hash_at_server(&entered.drive, content, claimed)?,
            None => None,
        };
        let expected = known.as_deref().or(requested);
        let is_expected = |hash: &str| match (&content, expected) {
            (_, None) => Ok(true),
            (Some(content), Some(expected)) if hash != expected => {
                Ok(blake3_for(&entered.drive, content, hash)? == expected)
            }
            (_, Some(expected)) => Ok(hash == expected),
        };
        Ok(if !hash.map_or(Ok(true), is_expected)? {
            Some("what arrived has another hash".to_owned())
        } else if !requested.map_or(Ok(true), is_expected)? {
            Some("the file has another hash than was requested".to_owned())
        } else {
            None
        })
    }
}

/// Returns the hash of a content; `None` if it is not known and cannot be computed. Reads the content only if
/// no hash is known, or if that is not the `claimed` one: a device may have reported a wrong one. Otherwise,
/// the end of each transfer would read a published file.
fn hash_at_server(drive: &Drive, content: &Head, claimed: Option<&str>) -> Result<Option<String>> {
    let known = drive.hashes().get(content)?.map(|hash| hash.to_string());
    if known.is_some() && known.as_deref() == claimed {
        return Ok(known);
    }
    Ok(drive.hashes().compute(content)?.map(|hash| hash.to_string()))
}

/// Returns the BLAKE3 hash of a content if `hash` is its SHA-256 hash. Any other hash stays as it is, also
/// for a content that cannot be read within some seconds.
pub(super) fn blake3_for(drive: &Drive, content: &Head, hash: &str) -> Result<String> {
    let mut hasher = FileHasher::default();
    let is_read = drive.hashes().visit_content(content, |bytes| hasher.update(bytes))?;
    let found = if is_read { hasher.blake3_if(hash) } else { None };
    Ok(found.map_or_else(|| hash.to_owned(), |found| found.to_string()))
}

/// Returns the content that was requested; `None` if it is gone. The file may have another one by now.
pub(super) fn requested_content(drive: &Drive, transfer: &Transfer) -> Result<Option<Head>> {
    let requested = |node: &Node| node.head().filter(|head| head.etag() == transfer.etag).cloned();
    let file = match drive.catalog().node(transfer.node) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    if let Some(content) = requested(&file) {
        return Ok(Some(content));
    }
    for old in versions(drive.catalog(), transfer.node).take(VERSIONS_MAX) {
        if let Some(content) = requested(&old?.node) {
            return Ok(Some(content));
        }
    }
    Ok(None)
}
