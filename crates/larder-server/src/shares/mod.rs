//! Share links for people without an account: finds the file or folder of a link, and answers requests about
//! it.
//!
//! - `password` asks for the password of a link, and knows browsers that have sent it.
//! - `downloads` counts the downloads of links that allow only some.
//! - `drop_page` receives files for a folder whose content stays hidden, and `form` reads them.

mod downloads;
mod drop_page;
mod form;
mod password;

use super::auth::basic::Auth;
use super::auth::refusal::{Refusal, refused};
use super::browser::RequestGuard;
use super::connection_account::ConnectionAccount;
use super::html;
use super::proxy::Client;
use super::proxy::base_path::BasePath;
use super::request_body::RequestBody;
use crate::system::clock::day;
use axum::body::Body;
use axum::response::Response;
use downloads::{DownloadKey, Downloads};
use http::{Method, Request, StatusCode};
use larder_core::{Error, ErrorKind, Name, Result};
use larder_dav::{DavSettings, ShareService, SharedNode};
use larder_drive::Actor;
use larder_gate::AccountCheck;
use larder_team::{OpenShare, ShareLink};
use password::{Passwords, sends_password};
use std::net::IpAddr;
use std::sync::Arc;
use tracing::Span;

/// The prefix of the paths of share links.
pub(crate) const PREFIX: &str = "/s";
/// The most threads that work for share links. They have their own, so that users do not wait for strangers.
const JOBS: usize = 32;

/// Answers requests about share links.
pub struct Shares {
    auth: Arc<Auth>,
    service: ShareService,
    passwords: Passwords,
    downloads: Arc<Downloads>,
}

impl Shares {
    /// Serves the links of the team of `auth`, with the settings of WebDAV besides the prefix.
    pub fn new(auth: Arc<Auth>, dav: DavSettings, guard: Arc<RequestGuard>) -> Self {
        let service = ShareService::new(DavSettings { prefix: PREFIX.to_owned(), jobs: JOBS, ..dav });
        let passwords = Passwords::new(auth.clone(), guard);
        Self { auth, service, passwords, downloads: Arc::default() }
    }

    /// Returns the link in a path below [`PREFIX`]. Reads a few records, and never waits for a project.
    ///
    /// # Errors
    /// `NotFound` for a link that opens nothing; errors of the catalog.
    pub(crate) fn link(&self, path: &str) -> Result<ShareLink> {
        self.auth.team().shares().with_secret(secret_of(path))
    }

    /// Answers a request of `client` about `link`. Its bytes are charged to the link.
    pub(crate) async fn answer(
        &self,
        request: Request<RequestBody>,
        link: Result<ShareLink>,
        client: Client,
        connection: &ConnectionAccount,
    ) -> Response {
        let id = link.as_ref().ok().map(|link| link.id.clone());
        let answered = match link {
            Ok(link) => self.open(request, Arc::new(link), client, connection).await,
            Err(error) => Err(error),
        };
        match answered {
            Ok(response) => response,
            Err(error) if error.kind() == ErrorKind::NotFound => missing(),
            Err(error) => {
                tracing::warn!(link = id, %error, "request of a link failed");
                refused(&Refusal::Busy)
            }
        }
    }

    /// Answers a request.
    ///
    /// # Errors
    /// `NotFound` for a path that the link does not open; errors of the store.
    async fn open(
        &self,
        request: Request<RequestBody>,
        link: Arc<ShareLink>,
        client: Client,
        connection: &ConnectionAccount,
    ) -> Result<Response> {
        let team = self.auth.team().clone();
        let secret = secret_of(request.uri().path()).to_owned();
        let account = format!("link {}", link.id);
        Span::current().record("user", account.as_str());
        if let Err(refusal) = connection.charge_to(&account, None) {
            return Ok(refused(&refusal));
        }
        let lane = self.service.lane(&link.id);
        let opened = {
            let team = self.auth.team().clone();
            let link = link.clone();
            lane.call(move || team.shares().open(&link)).await?
        };
        if link.hash.is_some() {
            match self.passwords.is_known(&link, request.headers(), client.address).await {
                // A browser that goes back to the form sends it again.
                Ok(true) if !sends_password(&request) => {}
                Ok(false) if link.downloads_left == Some(0) => {
                    return Err(Error::not_found("nothing is left"));
                }
                Ok(_) => return Ok(self.passwords.ask(request, &link, client).await),
                Err(refusal) => return Ok(refused(&refusal)),
            }
        }
        let same = link.clone();
        let account_check = AccountCheck::new(move || team.shares().still_opens(&same));
        connection.access.depend_on(account_check.clone());
        if is_visit(&request) {
            let team = self.auth.team().clone();
            let link = link.clone();
            let note = move || {
                team.shares().note_visit(&link, client.address);
                Ok::<_, Error>(())
            };
            lane.call(note).await?;
        }
        let OpenShare { drive, node, name, is_full } = opened;
        let shared = SharedNode {
            id: link.id.clone(),
            secret: Name::new(&secret)?,
            drive,
            node,
            name,
            base: BasePath::from_request(request.extensions()).to_owned(),
            account_check,
            about: about(&link),
            takes_files: link.kind.takes_files() && !is_full,
            // Each thumbnail would count as a download.
            shows_pictures: link.downloads_left.is_none(),
        };
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
        if !link.kind.takes_files() || (link.kind.shows() && is_read) {
            return self.show(request, shared, &link, client.address).await;
        }
        if is_full {
            return Ok(drop_page::full());
        }
        let team = self.auth.team().clone();
        let add =
            move |content, actor: &Actor, target| team.shares().add_by_link(&link, content, actor, target);
        drop_page::answer(&self.service, request, shared, Arc::new(add)).await
    }

    /// Shows a file or folder, as long as downloads are left.
    async fn show(
        &self,
        request: Request<RequestBody>,
        shared: SharedNode,
        link: &Arc<ShareLink>,
        address: IpAddr,
    ) -> Result<Response> {
        let is_get = request.method() == Method::GET;
        let (head, _) = request.into_parts();
        let mut response = self.service.show(head, shared).await.map(Body::new);
        let part = downloads::part_of(link, address, response.headers());
        let is_open = match link.downloads_left {
            _ if response.status() == StatusCode::NOT_FOUND => false,
            None => true,
            Some(left) => match part {
                Some(download) if self.downloads.has_begun(&download) => true,
                Some(download) if is_get && left > 0 => {
                    response = self.counted(response, download, link);
                    true
                }
                _ => left > 0,
            },
        };
        match part {
            _ if !is_open => Err(Error::not_found("nothing is there")),
            // Around the count, which would fail for a parcel that has ended.
            Some(download) if is_get && link.parcel.is_some() => Ok(self.ending(response, download, link)),
            _ => Ok(response),
        }
    }

    /// Returns a response that ends a parcel once the client has had the whole file.
    fn ending(&self, response: Response, download: DownloadKey, link: &Arc<ShareLink>) -> Response {
        let team = self.auth.team().clone();
        let link = link.clone();
        let lane = self.service.lane(&link.id);
        let (head, body) = response.into_parts();
        let body = self.downloads.clone().until_whole(body, download, &head.headers, move || {
            let team = team.clone();
            let link = link.clone();
            // After an error, it ends when it expires.
            lane.spawn_detached(move || drop(team.shares().end_parcel(&link)));
        });
        Response::from_parts(head, body)
    }

    /// Returns a response that counts as a download once more than half of the file was sent.
    fn counted(&self, response: Response, download: DownloadKey, link: &Arc<ShareLink>) -> Response {
        let team = self.auth.team().clone();
        let downloads = self.downloads.clone();
        let link = link.clone();
        let lane = self.service.lane(&link.id);
        let count = move || async move {
            lane.call(move || downloads.begin(&link.id, download, || team.shares().count_download(&link)))
                .await
        };
        let size_bytes = downloads::size_of(response.headers());
        let downloads = self.downloads.clone();
        response.map(|body| downloads.counted(body, download, size_bytes, count))
    }
}

/// Says who shares something, and until when.
fn about(link: &ShareLink) -> String {
    let end = link.expires.map(|end| format!(" until {}", day(end))).unwrap_or_default();
    format!("{} shares this with you{end}", link.by)
}

/// Returns true for a request that shows the page of a link, and not for those about something in it.
fn is_visit<B>(request: &Request<B>) -> bool {
    let is_top = request.uri().path().trim_end_matches('/').split('/').count() == 3;
    request.method() == Method::GET && is_top && request.uri().query().is_none()
}

/// Returns the secret in the path of a link.
fn secret_of(path: &str) -> &str {
    path.split('/').nth(2).unwrap_or_default()
}

/// Returns the page for everything that no link opens. It is always the same, and so does not reveal which
/// links there were.
fn missing() -> Response {
    let content = "<h1>This link does not work</h1>\n\
                   <p>It may have ended, or be incomplete. Ask for a new one where you got it.</p>\n";
    html::page(StatusCode::NOT_FOUND, content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_contain_the_secret_after_the_prefix() {
        for (path, secret) in [("/s/abc", "abc"), ("/s/abc/x/y", "abc"), ("/s/", ""), ("/s", "")] {
            assert_eq!(secret_of(path), secret, "{path}");
        }
    }
}
