//! Direct URLs, from which the mobile apps stream video and audio, because their media players
//! cannot log in. A direct URL stands in for the credentials that requested it, but only for
//! reading one file. The URLs are kept in memory.
//!
//! Sources: nextcloud/android, `StreamMediaFileOperation.kt`; nextcloud/NextcloudKit,
//! `NextcloudKit+API.swift`.

use super::params::Params;
use super::urls::BY_ID_PREFIX;
use crate::auth::pending_logins::new_secret;
use crate::dav_projects::id_offset;
use crate::system::Random;
use http::{Method, Request};
use larder_api_common::Api;
use larder_core::{Error, Result};
use larder_dav::node_from_file_id;
use larder_services::{Caller, ProjectHandle, Services};
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// The path of the OCS call that creates a direct URL.
pub(crate) const API_PATH: &str = "apps/dav/api/v1/direct";
/// The path prefix of direct URLs, which is followed by the secret.
pub(crate) const PREFIX: &str = "/remote.php/direct/";
/// How long a URL works. It has to outlast a long movie, because a player requests it again for
/// every seek.
const LIFETIME: Duration = Duration::from_secs(4 * 3600);
/// The maximum number of URLs per user. A new URL evicts the user's oldest.
const MAX_PER_USER: usize = 16;

/// The direct URLs of all users, oldest first.
#[derive(Default)]
pub struct DirectUrls(Mutex<Vec<DirectUrl>>);

#[derive(Clone)]
struct DirectUrl {
    /// Stored as a hash, because hashes are compared in constant time.
    secret: blake3::Hash,
    caller: Caller,
    file_id: u64,
    expires_at: Instant,
}

/// A request extension with the caller who created the requested direct URL.
#[derive(Clone)]
pub(crate) struct DirectCaller(pub Caller);

impl DirectUrls {
    /// Creates a URL for the file in the `fileId` parameter, and returns the response data.
    ///
    /// # Errors
    /// `Invalid` without a file ID; `NotFound` if the file is in none of the caller's projects.
    pub(crate) async fn create(
        &self,
        api: &Api,
        caller: &Caller,
        params: &Params,
        server_url: &str,
    ) -> Result<Value> {
        let file_id = params.text("fileId").and_then(|id| id.parse::<u64>().ok());
        let file_id = file_id.ok_or_else(|| Error::invalid("fileId: expected a number"))?;

        let has_file = move |project: &ProjectHandle| {
            project
                .drive
                .node(node_from_file_id(file_id, id_offset(project)))
                .is_ok_and(|node| node.is_file())
        };
        let projects = api.enter_all(caller).await?;
        let exists = api
            .run(caller, move |_, _| Ok(projects.iter().any(has_file)))
            .await?;
        if !exists {
            return Err(Error::not_found("there is no such file"));
        }

        let secret = new_secret(Random(api.settings().random));
        self.add(&secret, caller.clone(), file_id, Instant::now());
        Ok(json!({ "url": format!("{server_url}{PREFIX}{secret}") }))
    }

    /// Rewrites a request for a direct URL to its file's URL, and adds a [`DirectCaller`]. Returns
    /// false unless the request is a GET or HEAD, the URL is current, and its credentials are still
    /// valid.
    pub(crate) fn rewrite_request<B>(&self, request: &mut Request<B>, services: &Services) -> bool {
        let secret = request
            .uri()
            .path()
            .strip_prefix(PREFIX)
            .unwrap_or_default();
        let Some(DirectUrl {
            caller, file_id, ..
        }) = self.find(secret, Instant::now())
        else {
            return false;
        };
        let is_read = request.method() == Method::GET || request.method() == Method::HEAD;
        if !is_read || !services.callers().revalidate(&caller).unwrap_or(false) {
            return false;
        }

        *request.uri_mut() = format!("{BY_ID_PREFIX}{file_id}")
            .parse()
            .expect("digits are valid in a path");
        request.extensions_mut().insert(DirectCaller(caller));
        true
    }

    fn add(&self, secret: &str, caller: Caller, file_id: u64, now: Instant) {
        let mut urls = self.0.lock();
        urls.retain(|url| now < url.expires_at);
        let is_own = |url: &DirectUrl| url.caller.user == caller.user;
        if urls.iter().filter(|url| is_own(url)).count() >= MAX_PER_USER
            && let Some(oldest) = urls.iter().position(is_own)
        {
            urls.remove(oldest);
        }
        let secret = blake3::hash(secret.as_bytes());
        urls.push(DirectUrl {
            secret,
            caller,
            file_id,
            expires_at: now + LIFETIME,
        });
    }

    fn find(&self, secret: &str, now: Instant) -> Option<DirectUrl> {
        let secret = blake3::hash(secret.as_bytes());
        self.0
            .lock()
            .iter()
            .find(|url| url.secret == secret && now < url.expires_at)
            .cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_expire_and_evict_only_their_own_users_urls() {
        let urls = DirectUrls::default();
        let now = Instant::now();
        urls.add("anna's", Caller::operator("anna"), 7, now);
        for number in 0..=MAX_PER_USER {
            urls.add(&number.to_string(), Caller::operator("ben"), 8, now);
        }
        assert_eq!(
            ["anna's", "0", "1"].map(|secret| urls.find(secret, now).is_some()),
            [true, false, true]
        );
        assert!(urls.find("anna's", now + LIFETIME).is_none());
    }
}
