//! Changes what a share link allows. Its secret, and what it opens, stay the same.

use super::{ShareLinks, about, check_kind, received};
use crate::callers::Caller;
use crate::records::{Precondition, RecordChanges, ShareLink};
use crate::{passwords, retry};
use larder_core::Result;
use larder_messages::{ShareUpdate, time};

impl ShareLinks {
    /// Changes a share link. Members change their own links, and owners all.
    ///
    /// # Errors
    /// Errors of [`permit`](crate::permit); `NotFound` for an unknown project or link; `Invalid` as for
    /// [`ShareLinks::make`]; errors of the store.
    pub fn change(&self, by: &Caller, project: &str, id: &str, change: &ShareUpdate) -> Result<()> {
        let ShareUpdate { kind, expires, password, downloads, files } = change;
        let expires = expires.as_ref().map(|end| time::parse_given("expires", end.as_deref())).transpose()?;
        let hashed = |password: &Option<String>| {
            password.as_deref().map(|password| passwords::hash(password, self.random)).transpose()
        };
        let hash = password.as_ref().map(hashed).transpose()?;
        retry(|| {
            let seen = self.own_share(by, project, id)?;
            let kind = kind.unwrap_or(seen.record.kind);
            if kind != seen.record.kind {
                let drive = self.drives.open(seen.record.project)?;
                let node = drive.node(seen.record.node)?;
                check_kind(node.kind, kind, &drive.path_of(node.id)?)?;
            }
            self.check_limits(kind, expires.flatten(), downloads.flatten(), *files)?;
            let before = seen.record;
            let files = files.or(before.files).unwrap_or(received::FILES_MAX);
            let link = ShareLink {
                kind,
                expires: expires.unwrap_or(before.expires),
                hash: hash.clone().unwrap_or(before.hash),
                downloads_left: downloads.unwrap_or(before.downloads_left).filter(|_| kind.shows()),
                files: kind.takes_files().then_some(files),
                ..before
            };
            let mut changes = RecordChanges::default();
            changes.put(&link, Precondition::Version(seen.version));
            changes.note(about(&link, by, "share-changed"));
            self.records.commit(changes)
        })
    }
}
