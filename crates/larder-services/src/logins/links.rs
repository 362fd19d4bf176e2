//! Login links. A recently authenticated user creates a link, which logs in another browser, for
//! example on a phone. A link works once, within ten minutes, and only while its creator is still
//! logged in.
//!
//! Each user has at most one link, and only the hash of its secret is kept, in memory. A session
//! created from a link never counts as recently authenticated. Otherwise one link could create the
//! next, and a photo of a screen would be enough to take over the account. For the same reason, it
//! has neither the rights of an admin nor those of a project's owner.

use super::Logins;
use super::sessions::SessionOrigin;
use crate::callers::{Caller, RECENT_LOGIN_WINDOW};
use crate::records::{BrowserSession, RecordChanges, RequestClient, Token};
use larder_core::{Error, ErrorCode, Result, Timestamp};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

/// A login link, without its secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoginLink {
    /// The ID: 16 hexadecimal digits.
    pub id: String,
    /// When the link expires.
    pub expires: Timestamp,
    /// True once a browser has logged in with it.
    pub is_used: bool,
    /// The browser that used the link.
    pub client: Option<Arc<RequestClient>>,
}

/// Each user's most recent link, by user name.
#[derive(Default)]
pub(super) struct LoginLinks(Mutex<HashMap<String, IssuedLink>>);

struct IssuedLink {
    link: LoginLink,
    /// The hash of the secret, or `None` once the secret has been presented.
    key: Option<Vec<u8>>,
    creator: Caller,
}

impl Logins {
    /// Creates a login link for the caller's user, replacing any previous one. Returns the link and
    /// its secret.
    ///
    /// # Errors
    /// `Denied` unless the user has authenticated recently; catalog errors.
    pub fn create_login_link(&self, caller: &Caller) -> Result<(LoginLink, String)> {
        self.callers.require_recent_login(caller)?;
        caller.check_account(&self.records.user(&caller.user)?.record)?;

        let now = self.records.latest_now();
        let expires = Timestamp(now.0.saturating_add(RECENT_LOGIN_WINDOW.as_nanos() as i64));
        let link = LoginLink {
            id: Token::new_id(self.random),
            expires,
            is_used: false,
            client: None,
        };
        let mut changes = RecordChanges::default();
        changes.audit(caller.audit_event("log-in-link-made", &link.id));
        self.records.commit(changes)?;

        let (secret, key) = Token::generate_secret(self.random);
        let mut links = self.links.0.lock();
        links.retain(|_, issued| now < issued.link.expires);
        links.insert(
            caller.user.clone(),
            IssuedLink {
                link: link.clone(),
                key: Some(key),
                creator: caller.clone(),
            },
        );
        Ok((link, secret))
    }

    /// Returns the user's login link with this ID, even if it has been used.
    ///
    /// # Errors
    /// `NotFound` if the link has expired or been replaced.
    pub fn login_link(&self, caller: &Caller, id: &str) -> Result<LoginLink> {
        let latest_link = self
            .links
            .0
            .lock()
            .get(&caller.user)
            .map(|issued| issued.link.clone());
        latest_link
            .filter(|link| link.id == id && self.records.latest_now() < link.expires)
            .ok_or_else(link_expired_error)
    }

    /// Consumes the login link of `user` and creates a session for `client`. Returns the session
    /// and its cookie secret.
    ///
    /// # Errors
    /// `NotFound` for a wrong secret or a link that is no longer valid; catalog errors.
    pub fn log_in_with_link(
        &self,
        user: &str,
        secret: &str,
        client: Option<Arc<RequestClient>>,
    ) -> Result<(BrowserSession, String)> {
        let key = Token::key_for_secret(secret).ok_or_else(link_expired_error)?;
        let now = self.records.latest_now();
        let (id, creator) = {
            let mut links = self.links.0.lock();
            let issued = links
                .get_mut(user)
                .filter(|issued| now < issued.link.expires)
                .ok_or_else(link_expired_error)?;
            if issued.key != Some(key) {
                return Err(link_expired_error());
            }
            issued.key = None;
            (issued.link.id.clone(), issued.creator.clone())
        };
        if !self.callers.revalidate(&creator)? {
            return Err(link_expired_error());
        }

        // Tie the session to the passkey or identity that the link's creator logged in with, so
        // that removing either one also revokes this session.
        let session = creator.session();
        let origin = SessionOrigin {
            identity_id: session.and_then(|session| session.identity_id.clone()),
            passkey_id: session.and_then(|session| session.passkey_id.clone()),
            link_id: Some(id.clone()),
            ..SessionOrigin::default()
        };
        let caller = Caller {
            client: client.clone(),
            ..creator
        };
        let created = self.create_session(&caller, &origin)?;

        if let Some(issued) = self.links.0.lock().get_mut(user)
            && issued.link.id == id
        {
            issued.link.is_used = true;
            issued.link.client = client;
        }
        Ok(created)
    }
}

fn link_expired_error() -> Error {
    Error::not_found("this link has expired or was already used")
        .with_code(ErrorCode::LinkExpired)
        .with_hint("create a new one under Add a phone")
}
