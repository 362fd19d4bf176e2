//! Log-in links: a user who is there makes one, and another browser, such as that of a phone, logs in with
//! it. A link works once, for ten minutes, and while its maker is logged in.
//!
//! Each user has one link at most. It is in memory only, as the hash of its secret. Its session never counts
//! as a present user: one link would otherwise lead to the next, and a photo of a screen to the account.

use super::LogIns;
use super::sessions::SessionStart;
use crate::callers::{Caller, PRESENCE};
use crate::records::{BrowserSession, RecordChanges, RequestClient, Token};
use larder_core::{Error, Result, Timestamp};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

/// A log-in link, without its secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogInLink {
    /// The id: 16 hexadecimal digits.
    pub id: String,
    /// When it ends.
    pub until: Timestamp,
    /// True once a browser has logged in with it.
    pub is_used: bool,
    /// That browser.
    pub client: Option<Arc<RequestClient>>,
}

/// The last link of each user, by the name of the user.
#[derive(Default)]
pub(super) struct LogInLinks(Mutex<HashMap<String, MadeLink>>);

struct MadeLink {
    link: LogInLink,
    /// The hash of the secret; `None` after the first attempt with it.
    key: Option<Vec<u8>>,
    maker: Caller,
}

impl LogIns {
    /// Makes a log-in link for the caller's user, in place of the last one. Returns it with its secret.
    ///
    /// # Errors
    /// `Denied` unless the user is there; errors of the catalog.
    pub fn make_log_in_link(&self, by: &Caller) -> Result<(LogInLink, String)> {
        self.callers.check_presence(by)?;
        by.check_account(&self.records.user(&by.user)?.record)?;
        let now = self.records.latest_now();
        let until = Timestamp(now.0.saturating_add(PRESENCE.as_nanos() as i64));
        let link = LogInLink { id: Token::new_id(self.random), until, is_used: false, client: None };
        let mut changes = RecordChanges::default();
        changes.note(by.event("log-in-link-made", &link.id));
        self.records.commit(changes)?;
        let (secret, key) = Token::secret(self.random);
        let mut links = self.links.0.lock();
        links.retain(|_, made| now < made.link.until);
        links.insert(by.user.clone(), MadeLink { link: link.clone(), key: Some(key), maker: by.clone() });
        Ok((link, secret))
    }

    /// Returns a link of the caller's user, also one that was used.
    ///
    /// # Errors
    /// `NotFound` if it has ended or was replaced.
    pub fn log_in_link(&self, by: &Caller, id: &str) -> Result<LogInLink> {
        let own = self.links.0.lock().get(&by.user).map(|made| made.link.clone());
        own.filter(|link| link.id == id && self.records.latest_now() < link.until).ok_or_else(has_ended)
    }

    /// Uses up the link of `user`, and begins a session for `client`. Returns it with the secret of its
    /// cookie.
    ///
    /// # Errors
    /// `NotFound` for a wrong secret, and for a link that has ended; errors of the catalog.
    pub fn begin_session_by_link(
        &self,
        user: &str,
        secret: &str,
        client: Option<Arc<RequestClient>>,
    ) -> Result<(BrowserSession, String)> {
        let key = Token::key_of(secret).ok_or_else(has_ended)?;
        let now = self.records.latest_now();
        let (id, maker) = {
            let mut links = self.links.0.lock();
            let made = links.get_mut(user).filter(|made| now < made.link.until).ok_or_else(has_ended)?;
            made.key.take_if(|own| *own == key).ok_or_else(has_ended)?;
            (made.link.id.clone(), made.maker.clone())
        };
        if !self.callers.confirm(&maker)? {
            return Err(has_ended());
        }
        // It ends with the passkey or the identity with which its maker has logged in.
        let start = SessionStart {
            identity: maker.session().and_then(|session| session.identity.clone()),
            passkey: maker.session().and_then(|session| session.passkey.clone()),
            link: Some(id.clone()),
            is_brief: false,
        };
        let begun = self.open_session(&Caller { client: client.clone(), ..maker }, &start)?;
        if let Some(made) = self.links.0.lock().get_mut(user).filter(|made| made.link.id == id) {
            made.link.is_used = true;
            made.link.client = client;
        }
        Ok(begun)
    }
}

fn has_ended() -> Error {
    Error::not_found("this link was used or has ended").advise("make a new one under Add a phone")
}
