//! Direct URLs, from which the mobile apps stream video and audio, because their media players
//! cannot log in. A direct URL stands in for the credentials that requested it, but only for
//! reading one file, and only at the address that requested it. Otherwise it would be a share link
//! that viewers can create and that owners cannot see. The URLs are kept in memory.
//!
//! A phone often has both an IPv4 and an IPv6 address, and its player may not choose the same one
//! as the app. The first address of the other family that uses a URL is therefore accepted too.
//!
//! Sources: nextcloud/android, `StreamMediaFileOperation.kt`; nextcloud/NextcloudKit,
//! `NextcloudKit+API.swift`.

use super::params::Params;
use super::urls::BY_ID_PREFIX;
use crate::auth::login_limiter::network;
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
use std::net::IpAddr;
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
    /// The network of the client that requested the URL.
    network: IpAddr,
    /// The first network of the other address family that has used the URL.
    other_network: Option<IpAddr>,
    file_id: u64,
    expires_at: Instant,
}

/// A request extension with the caller who created the requested direct URL.
#[derive(Clone)]
pub(crate) struct DirectCaller(pub Caller);

impl DirectUrls {
    /// Creates a URL for the file in the `fileId` parameter, which works only for `client`. Returns
    /// the response data.
    ///
    /// # Errors
    /// `Invalid` without a file ID; `NotFound` if the file is in none of the caller's projects.
    pub(crate) async fn create(
        &self,
        api: &Api,
        caller: &Caller,
        client: IpAddr,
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
        self.add(&secret, caller.clone(), client, file_id, Instant::now());
        Ok(json!({ "url": format!("{server_url}{PREFIX}{secret}") }))
    }

    /// Rewrites a request for a direct URL to its file's URL, and adds a [`DirectCaller`]. Returns
    /// false unless the request is a GET or HEAD, the URL is current and was created for `client`,
    /// and its credentials are still valid.
    pub(crate) fn rewrite_request<B>(
        &self,
        request: &mut Request<B>,
        client: IpAddr,
        services: &Services,
    ) -> bool {
        let secret = request
            .uri()
            .path()
            .strip_prefix(PREFIX)
            .unwrap_or_default();
        let Some(DirectUrl {
            caller, file_id, ..
        }) = self.find(secret, client, Instant::now())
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

    fn add(&self, secret: &str, caller: Caller, client: IpAddr, file_id: u64, now: Instant) {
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
            network: network(client),
            other_network: None,
            file_id,
            expires_at: now + LIFETIME,
        });
    }

    fn find(&self, secret: &str, client: IpAddr, now: Instant) -> Option<DirectUrl> {
        let secret = blake3::hash(secret.as_bytes());
        let mut urls = self.0.lock();
        let url = urls
            .iter_mut()
            .find(|url| url.secret == secret && now < url.expires_at)?;

        let client = network(client);
        let allowed = if client.is_ipv4() == url.network.is_ipv4() {
            url.network
        } else {
            *url.other_network.get_or_insert(client)
        };
        (client == allowed).then(|| url.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_expire_and_evict_only_their_own_users_urls() {
        let urls = DirectUrls::default();
        let now = Instant::now();
        let phone = IpAddr::from([10, 0, 0, 1]);
        urls.add("anna's", Caller::operator("anna"), phone, 7, now);
        for number in 0..=MAX_PER_USER {
            urls.add(&number.to_string(), Caller::operator("ben"), phone, 8, now);
        }
        assert_eq!(
            ["anna's", "0", "1"].map(|secret| urls.find(secret, phone, now).is_some()),
            [true, false, true]
        );
        assert!(urls.find("anna's", phone, now + LIFETIME).is_none());
    }

    #[test]
    fn urls_work_only_in_the_network_that_requested_them() {
        let urls = DirectUrls::default();
        let now = Instant::now();
        let address = |network, host| IpAddr::from([0x2001, 0xdb8, 0, network, 0, 0, 0, host]);
        urls.add("secret", Caller::operator("anna"), address(1, 1), 7, now);

        // Phones change the last 64 bits of their IPv6 address from time to time.
        assert!(urls.find("secret", address(1, 2), now).is_some());
        assert!(urls.find("secret", address(2, 1), now).is_none());

        // The player may use the phone's IPv4 address instead, and switch between the two.
        let [phone, outsider] = [1, 2].map(|host| IpAddr::from([10, 0, 0, host]));
        assert_eq!(
            [phone, outsider, address(1, 1), phone]
                .map(|client| urls.find("secret", client, now).is_some()),
            [true, false, true, true]
        );
    }
}
