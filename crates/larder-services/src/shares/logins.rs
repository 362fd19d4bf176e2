//! Ends share links with the login that made them: a browser session, a device or an app password.
//!
//! Someone who removes a login from elsewhere may have lost it, so its links end unless they choose
//! to keep them. Logging out, letting a login expire and changing the password end no links, because
//! people do those things every day and expect their links to last. The exception is the links of an
//! [app](crate::Token::may_share), which can be created without the password.

use super::{ShareLinks, share_event};
use crate::callers::Caller;
use crate::records::{MemberRecord, Precondition, RecordChanges, ShareLink, Token, Versioned};
use crate::retry;
use larder_core::Result;
use larder_store::catalog::RecordRange;
use std::collections::HashMap;

/// What happens to the links that were made with a login that is being removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkFate {
    /// They stop working, and their creator's list shows them as inactive.
    End,
    /// They keep working.
    Keep,
}

impl ShareLinks {
    /// Returns how many links of `user` would end if `caller` removed a login, by the ID of that
    /// login. Logins without such links are left out.
    ///
    /// # Errors
    /// Catalog errors.
    pub fn count_by_login(&self, caller: &Caller, user: &str) -> Result<HashMap<String, u64>> {
        let mut counts = HashMap::new();
        for Versioned { record: link, .. } in self.unended_links(user)? {
            if let Some(login) = link.login()
                && Some(login) != login_of(caller)
            {
                *counts.entry(login.to_owned()).or_default() += 1;
            }
        }
        Ok(counts)
    }

    /// Settles the links of a device or an app password that `caller` is about to revoke. Call this
    /// first, so that the user can try again after a crash.
    ///
    /// # Errors
    /// Errors from [`crate::Callers::require_recent_login`] and the catalog.
    pub fn settle_for_token(&self, caller: &Caller, token: &Token, fate: LinkFate) -> Result<()> {
        if caller.uses_token(token) {
            return Ok(());
        }
        self.callers.require_recent_login(caller)?;
        self.settle(caller, &token.user, &[&token.id], fate)
    }

    /// Like [`ShareLinks::settle_for_token`], for sessions of the caller's user.
    ///
    /// # Errors
    /// `Denied` if the caller uses a token; catalog errors.
    pub fn settle_for_sessions(&self, caller: &Caller, ids: &[&str], fate: LinkFate) -> Result<()> {
        caller.require_password_login()?;
        self.settle(caller, &caller.user, ids, fate)
    }

    fn settle(&self, caller: &Caller, user: &str, logins: &[&str], fate: LinkFate) -> Result<()> {
        let is_removed = |login: &str| logins.contains(&login) && Some(login) != login_of(caller);
        retry(|| {
            for Versioned { version, record } in self.unended_links(user)? {
                if !record.login().is_some_and(is_removed) {
                    continue;
                }
                if fate == LinkFate::End && record.is_parcel() {
                    self.revoke_parcel(&record)?;
                    continue;
                }

                let link = match fate {
                    LinkFate::End => ShareLink {
                        is_ended: true,
                        ..record
                    },
                    LinkFate::Keep => ShareLink {
                        app: None,
                        made_with: None,
                        ..record
                    },
                };
                let mut changes = RecordChanges::default();
                changes.put(&link, Precondition::Version(version));
                changes.audit(share_event(&link, caller, "share-changed"));
                self.records.commit(changes)?;
            }
            Ok(())
        })
    }

    /// Returns the links of `user` that have neither ended nor expired. That includes links to
    /// deleted files and in deleted projects, which a restore would bring back.
    fn unended_links(&self, user: &str) -> Result<Vec<Versioned<ShareLink>>> {
        let mut links = Vec::new();
        for member in self.records.memberships(user)? {
            let range = RecordRange::Exact(MemberRecord::key_for(member.record.project, user));
            links.extend(
                self.records
                    .all::<ShareLink>(Some(ShareLink::BY_CREATOR), &range)?,
            );
        }
        links
            .retain(|link| !link.record.is_ended && !self.records.has_expired(link.record.expires));
        Ok(links)
    }
}

/// Returns the ID of the login that a caller uses. The session of a command belongs to its device.
pub(super) fn login_of(caller: &Caller) -> Option<&str> {
    match caller.session() {
        Some(session) => Some(session.device_id.as_deref().unwrap_or(&session.id)),
        None => caller.token().map(|token| token.id.as_str()),
    }
}
