//! Browser-based login for clients. The client opens a page on which its user logs in, and then
//! receives an app password. `larder login` obtains a device token in the same way. Source:
//! Nextcloud, "Login flow v2".
//!
//! The user grants access by submitting a form that contains either the password or the session's
//! CSRF token, so other sites cannot grant access on the user's behalf.

use super::NextcloudPages;
use super::envelope::{self, unavailable};
use crate::auth::pending_logins::{PendingLogins, new_secret};
use crate::auth::rejection::rejection_response;
use crate::auth::{form, session};
use crate::html::{SubmittedForm, page};
use crate::openid;
use crate::proxy::Client;
use crate::proxy::request_client::describe_client;
use crate::system::Random;
use axum::Extension;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use http::{HeaderValue, StatusCode, Uri, header};
use larder_api_common::Api;
use larder_core::{ErrorKind, Result};
use larder_http::pages::escape_html;
use larder_services::{Caller, NewToken, Services, TokenKind, looks_like_token, retry};
use serde_json::json;
use std::net::IpAddr;
use std::time::Instant;

/// The maximum length of an app password's name, in bytes.
const MAX_NAME_BYTES: usize = 64;

/// The clients that are waiting for their users to grant access.
#[derive(Default)]
pub struct LoginFlows(PendingLogins<PendingClient>);

struct PendingClient {
    /// The secret with which the client polls for the result.
    poll_secret: String,
    /// The secret in the URL of the login page.
    flow_secret: String,
    client: ClientInfo,
    /// The user who has granted access.
    granted_by: Option<Caller>,
    /// When the login was started.
    started_at: Instant,
}

/// The client that is requesting access, as it identified itself.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ClientInfo {
    name: String,
    address: IpAddr,
    kind: TokenKind,
    /// The current token of a device that is logging in again.
    replaces: Option<String>,
}

impl ClientInfo {
    /// Returns the token that the client asks for.
    fn requested_token(&self) -> NewToken {
        let Self {
            name,
            kind,
            replaces,
            ..
        } = self.clone();
        let token = match kind {
            TokenKind::App => NewToken::approved_app(name),
            TokenKind::Device => NewToken::device(name),
        };
        NewToken { replaces, ..token }
    }
}

impl PendingClient {
    /// Returns true if `flow_secret` is the secret in the URL of this client's login page, and
    /// access has not been granted yet.
    fn awaits_grant(&self, flow_secret: &str) -> bool {
        self.flow_secret == flow_secret && self.granted_by.is_none()
    }
}

impl LoginFlows {
    /// Registers a client. Returns the secret with which it polls, and the secret for the URL of
    /// its login page.
    fn begin(&self, client: ClientInfo, now: Instant, random: Random) -> [String; 2] {
        let secrets = [new_secret(random), new_secret(random)];
        let [poll_secret, flow_secret] = secrets.clone();
        let address = client.address;
        // Anyone can start a login and send arbitrary data here, so keep only well-formed tokens.
        let replaces = client.replaces.filter(|secret| looks_like_token(secret));
        let client = ClientInfo { replaces, ..client };
        self.0.add(
            PendingClient {
                poll_secret,
                flow_secret,
                client,
                granted_by: None,
                started_at: now,
            },
            address,
            now,
        );
        secrets
    }

    /// Returns the client whose page has this secret.
    fn client(&self, flow: &str, now: Instant) -> Option<ClientInfo> {
        self.0.find(now, |pending| {
            pending.awaits_grant(flow).then(|| pending.client.clone())
        })
    }

    /// Grants the client access as `caller`. Returns false if the client is no longer waiting.
    fn grant(&self, flow: &str, caller: &Caller, now: Instant) -> bool {
        let granted = self.0.find(now, |pending| {
            if !pending.awaits_grant(flow) {
                return None;
            }
            pending.granted_by = Some(caller.clone());
            Some(())
        });
        granted.is_some()
    }

    /// If access has been granted, removes the client and returns it with the user who granted
    /// access.
    fn take(&self, poll: &str, now: Instant) -> Option<(Caller, PendingClient)> {
        let taken = self.0.take(now, |pending| {
            pending.poll_secret == poll && pending.granted_by.is_some()
        })?;
        let caller = taken.granted_by.clone()?;
        Some((caller, taken))
    }

    /// Puts back a client whose token could not be issued, so that it can poll again. Its deadline
    /// is not extended.
    fn put_back(&self, pending: PendingClient) {
        let address = pending.client.address;
        let started_at = pending.started_at;
        self.0.add(pending, address, started_at);
    }
}

/// Starts a login. A client that sends a `device` name gets a device token. If it also sends its
/// current token in `replaces`, it remains the same device.
pub(crate) async fn begin(
    State(pages): State<NextcloudPages>,
    Extension(client): Extension<Client>,
    request: Request,
) -> Response {
    let agent = request
        .headers()
        .get(header::USER_AGENT)
        .map_or(&b""[..], HeaderValue::as_bytes);
    let agent = String::from_utf8_lossy(agent).into_owned();
    let server = pages.guard.server_url(&request, client);
    let submitted = SubmittedForm::read(request.into_body()).await;
    let device = submitted.as_ref().and_then(|form| form.field("device"));
    let replaces = submitted.as_ref().and_then(|form| form.field("replaces"));

    let kind = if device.is_some() {
        TokenKind::Device
    } else {
        TokenKind::App
    };
    let name = token_name(&device.unwrap_or(agent));
    let pending = ClientInfo {
        name,
        address: client.address,
        kind,
        replaces,
    };
    let [poll, flow] = pages
        .logins
        .begin(pending, Instant::now(), pages.auth.random);

    let endpoint = format!("{server}/index.php/login/v2/poll");
    let page = format!("{server}/index.php/login/v2/flow/{flow}");
    let response = json!({ "poll": { "token": poll, "endpoint": endpoint }, "login": page });
    envelope::json(StatusCode::OK, &response)
}

/// Issues an app password or device token to a client whose user has granted access.
pub(crate) async fn poll(
    State(pages): State<NextcloudPages>,
    Extension(client): Extension<Client>,
    request: Request,
) -> Response {
    let server = pages.guard.server_url(&request, client);
    let Some(form) = SubmittedForm::read(request.into_body()).await else {
        return StatusCode::BAD_REQUEST.into_response();
    };

    let granted = form
        .field("token")
        .and_then(|token| pages.logins.take(&token, Instant::now()));
    let Some((caller, pending)) = granted else {
        return envelope::json(StatusCode::NOT_FOUND, &json!([]));
    };

    match new_token(&pages.api, &caller, pending.client.requested_token()).await {
        Ok(secret) => {
            let response =
                json!({ "server": server, "loginName": caller.user, "appPassword": secret });
            envelope::json(StatusCode::OK, &response)
        }
        Err(error) => {
            pages.logins.put_back(pending);
            unavailable("/index.php/login/v2/poll", &error)
        }
    }
}

/// Shows the page on which the user grants access.
pub(crate) async fn show(
    State(pages): State<NextcloudPages>,
    Extension(client): Extension<Client>,
    request: Request,
) -> Response {
    let Some(pending) = pages
        .logins
        .client(flow_secret(request.uri()), Instant::now())
    else {
        return expired_page();
    };
    let services = pages.auth.services();
    let caller = session::caller(services, &pages.guard, &request, client).and_then(Result::ok);
    // Offer to use the session only if its login is recent, because issuing the token requires that
    // later.
    let caller = caller.filter(|caller| services.callers().require_recent_login(caller).is_ok());
    let mut alternatives = alternative_logins(services, request.uri(), caller.as_ref());

    // Passkeys and sessions belong to the public host name.
    let public_url = pages.guard.public_url(&request, client);
    if public_url != pages.guard.server_url(&request, client) {
        let page = escape_html(&format!("{public_url}{}", request.uri().path()));
        let public_url = escape_html(&public_url);
        alternatives += &format!(
            "<p>If you use a passkey, log in at {public_url}, and \
             <a href=\"{page}\">allow access there</a>.</p>\n"
        );
    }

    let no_problem = "";
    form_page(StatusCode::OK, &pending, no_problem, &alternatives)
}

/// Grants the client access, provided that the user is logged in or logs in with this form.
pub(crate) async fn grant(
    State(pages): State<NextcloudPages>,
    Extension(client): Extension<Client>,
    request: Request,
) -> Response {
    let (parts, body) = request.into_parts();
    let flow = flow_secret(&parts.uri);
    let Some(pending) = pages.logins.client(flow, Instant::now()) else {
        return expired_page();
    };
    let Some(submitted) = SubmittedForm::read(body).await else {
        return StatusCode::BAD_REQUEST.into_response();
    };

    let services = pages.auth.services();
    let rejected_with = |problem: &str| {
        form_page(
            StatusCode::FORBIDDEN,
            &pending,
            problem,
            &alternative_logins(services, &parts.uri, None),
        )
    };
    let caller = if let Some(token) = submitted.field("csrf_token") {
        let is_secure = pages.guard.is_secure(client, &parts.headers);
        let session_caller = session::form_caller(services, &parts.headers, is_secure, &token);
        let Some(caller) = session_caller else {
            return rejected_with("you are no longer logged in");
        };
        caller
    } else {
        let login = form::parse_login(&submitted);
        let result = pages
            .auth
            .log_in(login, &parts.headers, client.address)
            .await;
        match result {
            Ok(caller) => caller,
            Err(rejection) => {
                return match form::problem(&rejection) {
                    Some(problem) => rejected_with(problem),
                    None => rejection_response(&rejection),
                };
            }
        }
    };
    let caller = Caller {
        client: Some(describe_client(client.address, &parts.headers)),
        ..caller
    };

    // Check now that the token can be issued, because the user may have too many and clients do not
    // display errors. The token is not committed here, so nothing is stored.
    let token_request = pending.requested_token();
    let prepared = pages
        .api
        .run(&caller, move |services, by| {
            services.tokens().create(by, token_request).map(drop)
        })
        .await;
    if let Err(error) = prepared
        && error.kind() == ErrorKind::Denied
    {
        return rejected_with(&escape_html(error.message()));
    }

    if pages.logins.grant(flow, &caller, Instant::now()) {
        granted(&pending)
    } else {
        expired_page()
    }
}

/// Creates an app password or device token for a client. The token's name is derived from the name
/// that the client reports.
///
/// # Errors
/// Errors from [`larder_services::Tokens::create`].
pub(crate) async fn new_token(
    api: &Api,
    caller: &Caller,
    token_request: NewToken,
) -> Result<String> {
    let token_request = NewToken {
        name: token_name(&token_request.name),
        ..token_request
    };
    let create_token = move |services: &Services, by: &Caller| {
        retry(|| {
            services
                .tokens()
                .create(by, token_request.clone())?
                .commit()
        })
        .map(|(_, secret)| secret)
    };
    api.run(caller, create_token).await
}

/// Returns the secret in a login page's URL.
fn flow_secret(page: &Uri) -> &str {
    page.path().rsplit('/').next().unwrap_or_default()
}

/// Derives a token name from the client's self-reported name `agent`.
fn token_name(agent: &str) -> String {
    let characters = agent.chars().filter(|character| !character.is_control());
    let plain: String = characters
        .map(|character| if character == '/' { ' ' } else { character })
        .collect();
    let name = plain[..plain.floor_char_boundary(MAX_NAME_BYTES)].trim();
    if name.is_empty() {
        "Nextcloud client".to_owned()
    } else {
        name.to_owned()
    }
}

/// Returns the HTML for the alternatives to the password form: granting access as the user who is
/// logged in to this browser, and logging in through the identity provider.
fn alternative_logins(services: &Services, page: &Uri, caller: Option<&Caller>) -> String {
    let session_form = caller.and_then(|caller| {
        let user = escape_html(&caller.user);
        let token = caller.session()?.csrf_token();
        Some(format!(
            "<form method=\"post\">\n\
             <input type=\"hidden\" name=\"csrf_token\" value=\"{token}\">\n\
             <button>Allow access as {user}</button>\n</form>\n"
        ))
    });
    session_form.unwrap_or_default() + &openid::login_link(services, page.path())
}

fn form_page(
    status: StatusCode,
    client: &ClientInfo,
    problem: &str,
    alternatives: &str,
) -> Response {
    let ClientInfo { name, address, .. } = client;
    let content = format!(
        "<h1>Allow access to your files?</h1>\n{}<p>An application at {address} is requesting \
         access. It identifies itself as <code>{}</code>. Continue only if you just started it \
         yourself.</p>\n{alternatives}{}",
        form::alert(problem),
        escape_html(name),
        form::html("Log in and allow access"),
    );
    page(status, &content)
}

fn granted(client: &ClientInfo) -> Response {
    let name = escape_html(&client.name);
    let outcome = if client.kind == TokenKind::App {
        "gets an app password for"
    } else {
        "is now a device on"
    };
    let content = format!(
        "<h1>Access allowed</h1>\n<p><code>{name}</code> {outcome} your account. You can close \
         this page. <code>larder access list</code> shows all app passwords and devices.</p>\n"
    );
    page(StatusCode::OK, &content)
}

fn expired_page() -> Response {
    let content =
        "<h1>This page has expired</h1>\n<p>Start the login again in your application.</p>\n";
    page(StatusCode::NOT_FOUND, content)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::system::fake_random;
    use std::time::Duration;

    #[test]
    fn client_gets_its_token_once_and_only_after_consent() {
        let logins = LoginFlows::default();
        let now = Instant::now();
        let address = IpAddr::from([10, 0, 0, 1]);
        let client = ClientInfo {
            name: "mirall".to_owned(),
            address,
            kind: TokenKind::App,
            replaces: None,
        };
        let [poll, flow] = logins.begin(client.clone(), now, Random(fake_random));
        assert_eq!(logins.client(&flow, now), Some(client));
        assert!(logins.take(&poll, now).is_none());
        let grant = |flow: &str, user: &str| logins.grant(flow, &Caller::operator(user), now);
        assert!(
            !grant(&poll, "eve"),
            "the client cannot grant access to itself"
        );
        assert!(grant(&flow, "ann"));
        assert!(!grant(&flow, "eve"));
        let (caller, pending) = logins
            .take(&poll, now)
            .expect("the user has granted access");
        assert_eq!(
            (&*caller.user, logins.take(&poll, now).is_none()),
            ("ann", true)
        );
        // Simulate a failure to issue the app password.
        logins.put_back(pending);
        assert!(
            logins
                .take(&poll, now + Duration::from_secs(20 * 60))
                .is_none(),
            "the login has expired"
        );
        assert!(logins.take(&poll, now).is_some());
    }

    #[test]
    fn app_passwords_are_named_after_their_clients() {
        assert_eq!(
            token_name("Mozilla/5.0 (Linux) mirall/3.7"),
            "Mozilla 5.0 (Linux) mirall 3.7"
        );
        assert_eq!(token_name(" \n"), "Nextcloud client");
        assert_eq!(token_name(&"ä".repeat(40)), "ä".repeat(32));
    }

    #[test]
    fn malformed_replacement_tokens_are_dropped() {
        let logins = LoginFlows::default();
        let now = Instant::now();
        let is_kept = |secret: String| {
            let name = "laptop".to_owned();
            let address = IpAddr::from([10, 0, 0, 1]);
            let client = ClientInfo {
                name,
                address,
                kind: TokenKind::Device,
                replaces: Some(secret),
            };
            let [_, flow] = logins.begin(client, now, Random(fake_random));
            logins
                .client(&flow, now)
                .is_some_and(|client| client.replaces.is_some())
        };
        assert!(is_kept("A".repeat(43)));
        assert!(!is_kept("A".repeat(8000)));
    }
}
