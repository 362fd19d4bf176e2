//! Share links for visitors without an account. Resolves a link to its file or folder, and handles
//! the requests for it. Browsers get the web app in place of the plain pages, and the app calls the
//! guest API.
//!
//! - `password` prompts for a link's password, and recognizes browsers that have already entered
//!   it.
//! - `downloads` counts downloads for links that have a download limit, `recipients` tells their
//!   clients apart, and `progress` notices when a parcel has been sent.
//! - `upload_page` accepts uploads into a folder whose contents stay hidden, and `multipart` parses
//!   them.

mod downloads;
mod multipart;
mod password;
mod progress;
mod recipients;
mod upload_page;

use super::auth::basic::Auth;
use super::auth::device_token;
use super::auth::rejection::{Rejection, rejection_response};
use super::connection_account::ConnectionAccount;
use super::guest_page::GuestPage;
use super::html;
use super::proxy::Client;
use super::request_body::RequestBody;
use super::request_guard::RequestGuard;
use axum::body::Body;
use axum::response::{AppendHeaders, IntoResponse, Response};
use downloads::{DownloadCounter, DownloadKey};
use http::{Method, Request, StatusCode, header};
use larder_api_common::{AuthError, Failure};
use larder_core::{AccountCheck, Error, ErrorKind, Name, Result};
use larder_dav::{DavSettings, ShareService, SharedNode};
use larder_drive::Actor;
use larder_rest_api::Rest;
use larder_services::{Caller, ShareLink, ShareTarget, unknown_link};
use larder_system::base_path::BasePath;
use larder_system::clock::format_day;
use password::{LinkPasswords, is_password_submission};
use recipients::Recipient;
use std::net::IpAddr;
use std::sync::Arc;
use tracing::Span;

/// The prefix of the paths of share links.
pub(crate) const PREFIX: &str = "/s";
/// The prefix of the REST endpoints for guests.
pub(crate) const API_PREFIX: &str = "/api/guest";
/// The maximum number of threads for share links. They have their own pool, so that users never
/// wait behind visitors.
const MAX_THREADS: usize = 32;

/// Handles requests for share links.
pub struct Shares {
    auth: Arc<Auth>,
    service: ShareService,
    passwords: LinkPasswords,
    downloads: Arc<DownloadCounter>,
}

impl Shares {
    /// Creates the service for the share links on the server that `auth` belongs to. It uses the
    /// WebDAV settings `dav`, except for the prefix and the number of threads.
    pub fn new(auth: Arc<Auth>, dav: DavSettings, guard: Arc<RequestGuard>) -> Self {
        let service = ShareService::new(DavSettings {
            prefix: PREFIX.to_owned(),
            max_threads: MAX_THREADS,
            ..dav
        });
        let passwords = LinkPasswords::new(auth.clone(), guard);
        Self {
            auth,
            service,
            passwords,
            downloads: Arc::default(),
        }
    }

    /// Looks up the link in a path under [`PREFIX`] or [`API_PREFIX`]. This reads a few records and
    /// never waits for a project.
    ///
    /// # Errors
    /// `NotFound` if the link is not valid; errors from the catalog.
    pub(crate) fn link(&self, path: &str) -> Result<ShareLink> {
        self.auth
            .services()
            .shares()
            .find_by_secret(secret_in_path(path))
    }

    /// Handles a request from `client` for `link`. Its traffic is charged to the link.
    pub(crate) async fn response(
        &self,
        request: Request<RequestBody>,
        link: Result<ShareLink>,
        client: Client,
        connection: &ConnectionAccount,
    ) -> Response {
        let id = link.as_ref().ok().map(|link| link.id.clone());
        let page = GuestPage::requested_by(&request);
        let result = match link {
            Ok(link) => self.open(request, Arc::new(link), client, connection).await,
            Err(error) => Err(error),
        };
        match result {
            Ok(response) => page.render(response),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                // The code tells the web app whether the link has ended, or only a file is gone.
                let mut response = invalid_link_page();
                response.extensions_mut().insert(error.code());
                page.render(response)
            }
            Err(error) => {
                tracing::warn!(link = id, %error, "share link request failed");
                rejection_response(&Rejection::Busy)
            }
        }
    }

    /// Passes a guest's request to the REST API. Its traffic is charged to the link.
    pub(crate) async fn call_api(
        &self,
        rest: &Rest,
        mut request: Request<RequestBody>,
        link: Result<ShareLink>,
        client: Client,
        connection: &ConnectionAccount,
    ) -> Response {
        let link = match link {
            Ok(link) if link.downloads_left == Some(0) => Err(unknown_link()),
            other => other,
        };
        let link = match link {
            Ok(link) => Arc::new(link),
            Err(error) => {
                let failure = Failure::from(error).for_guests();
                let (head, _body) = request.into_parts();
                return failure.into_logged_response(&head).map(Body::new);
            }
        };

        let guest = Caller::guest(link.clone());
        Span::current().record("user", guest.user.as_str());
        let is_admitted = match connection.charge_to_guest(&guest.user, client.address) {
            Ok(()) if link.password_hash.is_some() => {
                self.passwords
                    .is_admitted(&link, request.headers(), client.address)
                    .await
            }
            Ok(()) => Ok(true),
            Err(rejection) => Err(rejection),
        };
        let caller = match is_admitted {
            Ok(true) => Ok(guest),
            Ok(false) => Err(AuthError::Unknown),
            Err(rejection) => Err(device_token::rejection(&rejection)),
        };

        let account_check = self.account_check(&link);
        connection.access.depend_on(account_check.clone());
        request.extensions_mut().insert(
            self.service
                .queue(&link.id)
                .with_account_check(account_check),
        );
        rest.handle(request.map(larder_api_common::incoming), caller)
            .await
            .map(Body::new)
    }

    /// Returns a check that passes for as long as the link works.
    fn account_check(&self, link: &Arc<ShareLink>) -> AccountCheck {
        let services = self.auth.services().clone();
        let link = link.clone();
        AccountCheck::new(move || services.shares().is_still_valid(&link))
    }

    /// Handles a request for a valid link.
    ///
    /// # Errors
    /// `NotFound` for a path that the link does not grant access to; errors from the store.
    async fn open(
        &self,
        request: Request<RequestBody>,
        link: Arc<ShareLink>,
        client: Client,
        connection: &ConnectionAccount,
    ) -> Result<Response> {
        let secret = secret_in_path(request.uri().path()).to_owned();
        let account = format!("link {}", link.id);
        Span::current().record("user", account.as_str());
        if let Err(rejection) = connection.charge_to_guest(&account, client.address) {
            return Ok(rejection_response(&rejection));
        }

        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
        let is_permitted_read = is_read && link.kind.allows_read();
        // If the link accepts no uploads, `show` gets every request, and rejects all but reads.
        let is_upload = !is_permitted_read && link.kind.allows_upload();

        let queue = self.service.queue(&link.id);
        let (share_target, sender, shows_uploads) = {
            let services = self.auth.services().clone();
            let link = link.clone();
            let open = move || {
                let target = if is_upload {
                    services.shares().open_for_upload(&link)?
                } else {
                    services.shares().open(&link)?
                };
                let sender = services.accounts().display_name(&link.creator)?;
                let is_form = is_upload && is_read;
                let shows_uploads = is_form && services.shares().shows_uploads(&link)?;
                Ok::<_, Error>((target, sender, shows_uploads))
            };
            queue.call(open).await?
        };

        if link.password_hash.is_some() {
            let is_admitted = self
                .passwords
                .is_admitted(&link, request.headers(), client.address)
                .await;
            match is_admitted {
                Ok(true) if !is_password_submission(&request) => {}
                Ok(false) if link.downloads_left == Some(0) => return Err(unknown_link()),
                // The client still has to enter the password, or is submitting the form again,
                // which happens if an admitted user navigates back to it.
                Ok(_) => return Ok(self.passwords.prompt(request, &link, client).await),
                Err(rejection) => return Ok(rejection_response(&rejection)),
            }
        }

        let account_check = self.account_check(&link);
        connection.access.depend_on(account_check.clone());
        if request.method() != Method::HEAD {
            let services = self.auth.services().clone();
            let link = link.clone();
            let is_visit = is_visit(&request);
            let record_visit = move || {
                if is_visit {
                    services.shares().record_visit(&link, client.address);
                } else {
                    services.shares().record_use(&link);
                }
                Ok::<_, Error>(())
            };
            queue.call(record_visit).await?;
        }

        let ShareTarget {
            drive,
            id_offset,
            node,
            name,
            upload_bytes_left,
        } = share_target;
        let shared = SharedNode {
            id: link.id.clone(),
            secret: Name::new(&secret)?,
            drive,
            id_offset,
            node,
            name,
            base_path: BasePath::from_request(request.extensions()).to_owned(),
            account_check,
            description: describe_link(&link, &sender),
            upload_bytes_left,
            has_download_limit: link.downloads_left.is_some(),
        };

        if !is_upload {
            return self.show(request, shared, &link, client.address).await;
        }
        if upload_bytes_left == 0 {
            return Ok(upload_page::limit_reached_page());
        }

        let meter = {
            let services = self.auth.services().clone();
            let link = link.clone();
            Box::new(move |bytes| services.shares().count_received(&link, bytes))
        };
        let services = self.auth.services().clone();
        let kind = link.kind;
        let publish = move |content, actor: &Actor, target| {
            services
                .shares()
                .publish_upload(&link, content, actor, target)
        };
        upload_page::response(
            &self.service,
            request,
            shared,
            (kind, shows_uploads),
            Arc::new(publish),
            meter,
        )
        .await
    }

    /// Serves a file or folder, as long as the link has downloads left.
    async fn show(
        &self,
        request: Request<RequestBody>,
        shared: SharedNode,
        link: &Arc<ShareLink>,
        address: IpAddr,
    ) -> Result<Response> {
        let (mut parts, _) = request.into_parts();
        let Some(downloads_left) = link.downloads_left else {
            return reject_missing(self.service.show(parts, shared).await.map(Body::new));
        };

        let services = self.auth.services();
        let is_get = parts.method == Method::GET;
        let known = Recipient::from_cookie(services, link, &parts.headers);
        let by_address = Recipient::from_address(address, &parts.headers);
        let base = BasePath::from_request(&parts.extensions);
        let link_path = format!("{base}{PREFIX}/{}", secret_in_path(parts.uri.path()));
        downloads::ignore_multiple_ranges(&mut parts.headers);
        let response = self.service.show(parts, shared).await.map(Body::new);

        let is_download = downloads::is_download(response.headers());
        let recipient = match known {
            Some(recipient) => recipient,
            None if is_download => by_address,
            None => Recipient::generate(self.auth.random),
        };
        let download = downloads::download_key(link, recipient, response.headers());
        let is_counted = is_download && {
            let (services, link) = (services.clone(), link.clone());
            let queue = self.service.queue(&link.id);
            let is_counted = move || services.shares().is_counted(&link, &download.id);
            queue.call(is_counted).await?
        };

        // A link that is used up serves only the downloads that it has counted.
        if downloads_left == 0 && !is_counted {
            return Err(unknown_link());
        }
        let mut response = reject_missing(response)?;

        if is_download && is_get {
            if !is_counted {
                response = self.count_download(response, download, link);
            }
            // A parcel's download must be counted before it expires, because counting fails
            // afterward, so this wrapper goes around the counting one.
            if link.is_parcel() {
                response = self.expire_when_sent(response, download, link);
            }
        }

        // A client that gets an error keeps its ID, because it may be about to retry its download.
        if response.status().is_success()
            && let Some(cookie) = recipient.cookie(services, link, &link_path)
        {
            response = (AppendHeaders([(header::SET_COOKIE, cookie)]), response).into_response();
        }
        Ok(response)
    }

    /// Wraps a response so that a parcel (a one-time link) expires once its recipient has been sent
    /// the whole file.
    fn expire_when_sent(
        &self,
        response: Response,
        download: DownloadKey,
        link: &Arc<ShareLink>,
    ) -> Response {
        let services = self.auth.services().clone();
        let link = link.clone();
        let queue = self.service.queue(&link.id);

        let (parts, body) = response.into_parts();
        let body = self.downloads.clone().notify_when_complete(
            body,
            download,
            &parts.headers,
            move || {
                let services = services.clone();
                let link = link.clone();
                // If this fails, the parcel still expires at its regular time.
                queue.spawn_detached(move || {
                    let _ = services.shares().expire_parcel(&link);
                });
            },
        );
        Response::from_parts(parts, body)
    }

    /// Returns a response that counts as a download once more than half of the file was sent.
    fn count_download(
        &self,
        response: Response,
        download: DownloadKey,
        link: &Arc<ShareLink>,
    ) -> Response {
        let services = self.auth.services().clone();
        let link = link.clone();
        let queue = self.service.queue(&link.id);
        let count = move || async move {
            queue
                .call(move || services.shares().count_download(&link, &download.id))
                .await
        };
        let size_bytes = downloads::file_size(response.headers());
        let downloads = self.downloads.clone();
        response.map(|body| downloads.counting_body(body, download, size_bytes, count))
    }
}

/// Turns a response with the status 404 into an error, so that it gets the page of invalid links.
fn reject_missing(response: Response) -> Result<Response> {
    if response.status() == StatusCode::NOT_FOUND {
        return Err(Error::not_found("not found"));
    }
    Ok(response)
}

/// Returns a sentence that says who shared the link and when it expires.
fn describe_link(link: &ShareLink, sender: &str) -> String {
    let expiry = link
        .expires
        .map(|expiry| format!(" until {}", format_day(expiry)))
        .unwrap_or_default();
    format!("{sender} shares this with you{expiry}")
}

/// Returns true if the request is for the link's top-level page, rather than for something in it.
fn is_visit<B>(request: &Request<B>) -> bool {
    let uri = request.uri();
    request.method() == Method::GET && is_link_root(uri.path()) && uri.query().is_none()
}

/// Returns true if the path of a link has the form `/s/SECRET`, with or without a trailing slash.
fn is_link_root(path: &str) -> bool {
    path.trim_end_matches('/').matches('/').count() == 2
}

/// Returns the secret in the path of a link.
fn secret_in_path(path: &str) -> &str {
    let rest = path
        .strip_prefix(API_PREFIX)
        .or_else(|| path.strip_prefix(PREFIX));
    rest.and_then(|rest| rest.split('/').nth(1))
        .unwrap_or_default()
}

/// Returns the page for any invalid link or path. It is always the same, so it does not reveal
/// which links have existed.
fn invalid_link_page() -> Response {
    let content = "<h1>This link does not work</h1>\n<p>It may have expired or be incomplete. Ask \
         the sender for a new link.</p>\n";
    html::page(StatusCode::NOT_FOUND, content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_contain_the_secret_after_the_prefix() {
        for (path, secret) in [
            ("/s/abc", "abc"),
            ("/s/abc/x/y", "abc"),
            ("/api/guest/abc/tus", "abc"),
            ("/s/", ""),
            ("/s", ""),
        ] {
            assert_eq!(secret_in_path(path), secret, "{path}");
        }
    }
}
