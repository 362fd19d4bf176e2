//! Updates what a share link allows. Its secret and target do not change.

use super::{ShareLinks, check_kind, incoming, share_event};
use crate::access::ProjectAction;
use crate::callers::Caller;
use crate::records::{Precondition, RecordChanges, ShareLink};
use crate::{passwords, retry};
use larder_core::{Error, Result};
use larder_rest_proto::ShareUpdate;

impl ShareLinks {
    /// Updates a share link. Members can update their own links, and owners can update any link.
    ///
    /// # Errors
    /// Errors from `authorize`; `NotFound` for an unknown project or link; `Invalid` and `Denied`
    /// as for [`ShareLinks::create`]; store errors.
    pub fn change(
        &self,
        caller: &Caller,
        project: &str,
        id: &str,
        change: &ShareUpdate,
    ) -> Result<()> {
        let ShareUpdate {
            kind,
            expires,
            password,
            downloads,
            files,
            upload_bytes,
            reveal_uploads,
        } = change;

        // `None` keeps a setting, and `Some(None)` removes it.
        let expires = match expires {
            Some(text) => Some(self.records.parse_expiry(text.as_deref())?),
            None => None,
        };
        let hash = match password {
            Some(Some(password)) => Some(Some(passwords::hash(
                password,
                &[&caller.user],
                self.random,
            )?)),
            Some(None) => Some(None),
            None => None,
        };

        retry(|| {
            let current = self.find_editable(caller, project, id)?;
            let kind = kind.unwrap_or(current.record.kind);
            if kind.allows_upload() {
                self.access.check(caller, project, ProjectAction::Write)?;
            }
            let mut newly_readable = None;
            if kind != current.record.kind {
                let drive = self.drives.open(current.record.project)?;
                let node = drive.node(current.record.current_node(drive.catalog())?)?;
                check_kind(node.kind, kind, &drive.path_of(node.id)?)?;

                if kind.allows_read() && !current.record.kind.allows_read() {
                    newly_readable = Some(node);
                }
            }
            self.check_limits(
                kind,
                expires.flatten(),
                downloads.flatten(),
                *files,
                *upload_bytes,
            )?;

            let before = current.record;
            if before.is_parcel() {
                // A one-time link that was downloaded or revoked is stored as expired until the
                // next sweep.
                if before
                    .expires
                    .is_some_and(|expires_at| expires_at <= self.records.latest_now())
                {
                    return Err(Error::not_found(format!("there is no share link {id}")));
                }
                if downloads.is_some_and(|downloads| downloads != before.downloads_left) {
                    return Err(Error::invalid(
                        "downloads: a one-time link allows exactly one download",
                    ));
                }
            }

            if let Some(node) = newly_readable {
                self.copies
                    .check_shareable(before.project, &node, &before.creator)?;
                self.reveal_uploads(before.project, &node, *reveal_uploads == Some(true))?;
            }

            let files = files
                .or(before.max_uploads)
                .unwrap_or(incoming::DEFAULT_FILE_LIMIT);
            let link = ShareLink {
                kind,
                expires: expires.unwrap_or(before.expires),
                password_hash: hash.clone().unwrap_or(before.password_hash),
                downloads_left: if kind.allows_read() {
                    downloads.unwrap_or(before.downloads_left)
                } else {
                    None
                },
                max_uploads: kind.allows_upload().then_some(files),
                max_upload_bytes: upload_bytes.or(before.max_upload_bytes),
                ..before
            };

            let mut changes = RecordChanges::default();
            changes.put(&link, Precondition::Version(current.version));
            changes.audit(share_event(&link, caller, "share-changed"));
            self.records.commit(changes)
        })
    }
}
