//! Verifies a receiver's report against the requested file. This module changes nothing; the caller
//! passes the result to `Transfers::change`.

use super::Transfers;
use crate::access::ProjectHandle;
use crate::callers::Caller;
use crate::records::Transfer;
use crate::uploads::FileHasher;
use larder_core::{ErrorKind, ManifestRoot, Node, Result};
use larder_drive::Drive;
use larder_policy::transfer::TransferInput;
use larder_store::catalog::versions;

/// The maximum number of earlier file versions to search for the requested content.
const MAX_VERSIONS_SEARCHED: usize = 1000;

/// A receiver's progress report.
#[derive(Clone, Copy, Debug)]
pub struct TransferReport<'a> {
    /// How many bytes of the file the receiver has.
    pub done_bytes: u64,
    /// The BLAKE3 or SHA-256 hash of the received content, in lowercase hexadecimal. Only checked
    /// once the whole file has been received.
    pub hash: Option<&'a str>,
}

impl Transfers {
    /// Checks a report against the requested content. Returns a description of the mismatch, or
    /// `None` if no mismatch was found. The hash of a complete file is compared with the hash of
    /// the content on the server. If that hash is not known yet, this spends up to a few seconds
    /// computing it.
    ///
    /// # Errors
    /// `Unavailable` if hashing takes longer, in which case the report can be sent again. Errors
    /// from [`Transfers::status`].
    pub fn find_mismatch(
        &self,
        caller: &Caller,
        project: &ProjectHandle,
        id: &str,
        report: TransferReport<'_>,
    ) -> Result<Option<String>> {
        let transfer = self.visible_transfer(caller, project, id)?.record;
        let TransferReport {
            done_bytes,
            hash: reported,
        } = report;
        let may_report = transfer
            .roles_of(caller, project.role)
            .may_submit(&TransferInput::Arrived(done_bytes));
        let is_complete = done_bytes >= transfer.file.total_bytes();
        // Completing a transfer also verifies the hash given in the request.
        let has_hash_to_check = is_complete && (reported.is_some() || transfer.hash.is_some());
        if !may_report || !has_hash_to_check || transfer.file.state().is_finished() {
            return Ok(None);
        }

        // Both the reported and the requested hash must match the server's hash. If the server
        // cannot determine its own, compare the reported hash with the requested one.
        let requested = transfer.hash.as_deref();
        let claimed = reported.or(requested);
        let content = requested_content(&project.drive, &transfer)?;
        let server_side_hash = match &content {
            Some(content) => server_hash(&project.drive, content, claimed)?,
            None => None,
        };
        let Some(expected) = server_side_hash.as_deref().or(requested) else {
            return Ok(None);
        };

        for (hash, mismatch) in [
            (reported, "the received content has a different hash"),
            (requested, "the file's hash differs from the requested hash"),
        ] {
            let Some(hash) = hash else { continue };
            if hash == expected {
                continue;
            }
            // The hash may be a SHA-256 hash of the same content.
            if let Some(content) = &content
                && to_blake3(&project.drive, content, hash)? == expected
            {
                continue;
            }
            return Ok(Some(mismatch.to_owned()));
        }
        Ok(None)
    }
}

/// Returns the hash of the content, or `None` if it is unknown and cannot be computed.
///
/// The content is only read if no hash is known, or if the known hash differs from `claimed`, since
/// a device may have reported a wrong one. Always reading it would mean fetching a published file
/// again at the end of every transfer.
fn server_hash(
    drive: &Drive,
    content: &ManifestRoot,
    claimed: Option<&str>,
) -> Result<Option<String>> {
    let stored_hash = drive.hashes().get(content)?.map(|hash| hash.to_string());
    if stored_hash.is_some() && stored_hash.as_deref() == claimed {
        return Ok(stored_hash);
    }
    Ok(drive
        .hashes()
        .compute(content)?
        .map(|hash| hash.to_string()))
}

/// Returns the content's BLAKE3 hash if `hash` is its SHA-256 hash. Otherwise returns `hash`
/// unchanged, including when the content cannot be read within a few seconds.
pub(super) fn to_blake3(drive: &Drive, content: &ManifestRoot, hash: &str) -> Result<String> {
    let mut hasher = FileHasher::default();
    let is_read = drive
        .hashes()
        .visit_content(content, |bytes| hasher.update(bytes))?;
    if is_read && let Some(blake3_hash) = hasher.verify(hash) {
        return Ok(blake3_hash.to_string());
    }
    Ok(hash.to_owned())
}

/// Returns the requested content, or `None` if it no longer exists. The file may have changed since
/// the request.
pub(super) fn requested_content(
    drive: &Drive,
    transfer: &Transfer,
) -> Result<Option<ManifestRoot>> {
    let requested = |node: &Node| {
        node.manifest_root()
            .filter(|root| root.etag() == transfer.etag)
            .cloned()
    };
    let file = match drive.catalog().node(transfer.node) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    if let Some(content) = requested(&file) {
        return Ok(Some(content));
    }
    for old in versions(drive.catalog(), transfer.node).take(MAX_VERSIONS_SEARCHED) {
        if let Some(content) = requested(&old?.node) {
            return Ok(Some(content));
        }
    }
    Ok(None)
}
