//! Log-ins of clients through a browser: a client shows a page, on which its user logs in, and then gets an
//! app password. `larder login` gets the token of a device in the same way. Source: Nextcloud, "Login flow
//! v2".
//!
//! The user agrees with a button, and sends the password or the CSRF token of a session with it. So no other
//! site can agree for a user.

use super::NextcloudPages;
use super::envelope::{self, unavailable};
use crate::auth::pending_log_ins::{PendingLogIns, new_secret};
use crate::auth::refusal::refused;
use crate::auth::{form, session};
use crate::html::{SentForm, page};
use crate::openid;
use crate::proxy::Client;
use crate::proxy::request_client::described;
use crate::system::Random;
use axum::Extension;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use http::{HeaderValue, StatusCode, Uri, header};
use larder_api::Api;
use larder_core::{ErrorKind, Result};
use larder_pages::escaped;
use larder_team::{Caller, NewToken, Team, TokenKind, is_token, retry};
use serde_json::json;
use std::net::IpAddr;
use std::time::Instant;

/// The longest name of an app password, in bytes.
const NAME_MAX_BYTES: usize = 64;

/// The clients that wait until their users agree.
#[derive(Default)]
pub struct LogIns(PendingLogIns<AskingClient>);

struct AskingClient {
    /// The secret with which the client asks for the result.
    poll: String,
    /// The secret in the address of the page.
    flow: String,
    client: ClientName,
    /// The user who has agreed.
    granted: Option<Caller>,
    /// The time at which it began to wait.
    since: Instant,
}

/// The client that asks for access, as it introduced itself.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ClientName {
    name: String,
    address: IpAddr,
    kind: TokenKind,
    /// The present token of a device that logs in again.
    replaces: Option<String>,
}

impl ClientName {
    /// Returns the token that the client asks for.
    fn token(&self) -> NewToken {
        let Self { name, kind, replaces, .. } = self.clone();
        NewToken { kind, replaces, ..NewToken::device(name) }
    }
}

impl AskingClient {
    /// Returns true if the page with this secret is about it, and its user has not agreed yet.
    fn is_asking(&self, flow: &str) -> bool {
        self.flow == flow && self.granted.is_none()
    }
}

impl LogIns {
    /// Adds a client. Returns its secrets: that for the result, and that in the address of the page.
    fn begin(&self, client: ClientName, now: Instant, random: Random) -> [String; 2] {
        let secrets = [new_secret(random), new_secret(random)];
        let [poll, flow] = secrets.clone();
        let address = client.address;
        // Strangers can begin log-ins, and may send anything in its place.
        let replaces = client.replaces.filter(|secret| is_token(secret));
        let client = ClientName { replaces, ..client };
        self.0.add(AskingClient { poll, flow, client, granted: None, since: now }, address, now);
        secrets
    }

    /// Returns the client whose page has this secret.
    fn client(&self, flow: &str, now: Instant) -> Option<ClientName> {
        self.0.find(now, |asking| asking.is_asking(flow).then(|| asking.client.clone()))
    }

    /// Lets the client act for `caller`. Returns false if it does not wait any more.
    fn grant(&self, flow: &str, caller: &Caller, now: Instant) -> bool {
        let agree = |asking: &mut AskingClient| asking.granted = Some(caller.clone());
        self.0.find(now, |asking| asking.is_asking(flow).then(|| agree(asking))).is_some()
    }

    /// Returns the user who has agreed, and the client, which then does not wait any more.
    fn take(&self, poll: &str, now: Instant) -> Option<(Caller, AskingClient)> {
        let taken = self.0.take(now, |asking| asking.poll == poll && asking.granted.is_some())?;
        Some((taken.granted.clone()?, taken))
    }

    /// Lets a client ask again that got nothing. It has no more time than before.
    fn put_back(&self, asking: AskingClient) {
        let address = asking.client.address;
        let since = asking.since;
        self.0.add(asking, address, since);
    }
}

/// Begins a log-in. A client that sends the name of a `device` gets the token of one. With the present token
/// in `replaces`, it stays the same device.
pub(crate) async fn begin(
    State(pages): State<NextcloudPages>,
    Extension(client): Extension<Client>,
    request: Request,
) -> Response {
    let agent = request.headers().get(header::USER_AGENT).map_or(&b""[..], HeaderValue::as_bytes);
    let agent = String::from_utf8_lossy(agent).into_owned();
    let server = pages.guard.url(&request, client);
    let sent = SentForm::read(request.into_body()).await;
    let [device, replaces] = ["device", "replaces"].map(|name| sent.as_ref()?.field(name));
    let kind = if device.is_some() { TokenKind::Device } else { TokenKind::App };
    let name = name_of(&device.unwrap_or(agent));
    let asking = ClientName { name, address: client.address, kind, replaces };
    let [poll, flow] = pages.log_ins.begin(asking, Instant::now(), pages.auth.random);
    let endpoint = format!("{server}/index.php/login/v2/poll");
    let page = format!("{server}/index.php/login/v2/flow/{flow}");
    let answer = json!({ "poll": { "token": poll, "endpoint": endpoint }, "login": page });
    envelope::json(StatusCode::OK, &answer)
}

/// Gives an app password, or the token of a device, to a client whose user has agreed.
pub(crate) async fn poll(
    State(pages): State<NextcloudPages>,
    Extension(client): Extension<Client>,
    request: Request,
) -> Response {
    let server = pages.guard.url(&request, client);
    let Some(form) = SentForm::read(request.into_body()).await else {
        return StatusCode::BAD_REQUEST.into_response();
    };
    let granted = form.field("token").and_then(|token| pages.log_ins.take(&token, Instant::now()));
    let Some((caller, asking)) = granted else { return envelope::json(StatusCode::NOT_FOUND, &json!([])) };
    match new_token(&pages.api, &caller, asking.client.token()).await {
        Ok(secret) => {
            let answer = json!({ "server": server, "loginName": caller.user, "appPassword": secret });
            envelope::json(StatusCode::OK, &answer)
        }
        Err(error) => {
            pages.log_ins.put_back(asking);
            unavailable("/index.php/login/v2/poll", &error)
        }
    }
}

/// Shows the page on which a user agrees.
pub(crate) async fn show(
    State(pages): State<NextcloudPages>,
    Extension(client): Extension<Client>,
    request: Request,
) -> Response {
    let Some(asking) = pages.log_ins.client(flow_of(request.uri()), Instant::now()) else { return ended() };
    let team = pages.auth.team();
    let caller = session::caller(team, &pages.guard, &request, client).and_then(Result::ok);
    // The others would be refused.
    let caller = caller.filter(|caller| team.callers().check_presence(caller).is_ok());
    let ways = other_ways(team, request.uri(), caller.as_ref());
    form_page(StatusCode::OK, &asking, "", &ways)
}

/// Allows access to the client, if the user is logged in or logs in with this form.
pub(crate) async fn grant(
    State(pages): State<NextcloudPages>,
    Extension(client): Extension<Client>,
    request: Request,
) -> Response {
    let (head, body) = request.into_parts();
    let flow = flow_of(&head.uri);
    let Some(asking) = pages.log_ins.client(flow, Instant::now()) else { return ended() };
    let Some(sent) = SentForm::read(body).await else { return StatusCode::BAD_REQUEST.into_response() };
    let team = pages.auth.team();
    let refused_with = |problem: &str| {
        form_page(StatusCode::FORBIDDEN, &asking, problem, &other_ways(team, &head.uri, None))
    };
    let caller = if let Some(token) = sent.field("csrf_token") {
        let is_secure = pages.guard.is_secure(client, &head.headers);
        let found = session::caller_of_form(team, &head.headers, is_secure, &token);
        let Some(caller) = found else { return refused_with("you are not logged in any more") };
        caller
    } else {
        match pages.auth.log_in(form::log_in(&sent), &head.headers, client.address).await {
            Ok(caller) => caller,
            Err(refusal) => return form::problem(&refusal).map_or_else(|| refused(&refusal), refused_with),
        }
    };
    let caller = Caller { client: Some(described(client.address, &head.headers)), ..caller };
    // Clients do not show why they get nothing: their user may have too many of them.
    let new = asking.token();
    let prepared = pages.api.run(&caller, move |team, by| team.tokens().make(by, new).map(drop)).await;
    if let Err(error) = prepared
        && error.kind() == ErrorKind::Denied
    {
        return refused_with(&escaped(error.what()));
    }
    if pages.log_ins.grant(flow, &caller, Instant::now()) { granted(&asking) } else { ended() }
}

/// Makes an app password, or the token of a device, for a client. Its name is the one that the client gives
/// itself.
///
/// # Errors
/// Errors of [`larder_team::Tokens::make`].
pub(crate) async fn new_token(api: &Api, caller: &Caller, new: NewToken) -> Result<String> {
    let new = NewToken { name: name_of(&new.name), ..new };
    let make = move |team: &Team, by: &Caller| {
        retry(|| team.tokens().make(by, new.clone())?.commit()).map(|(_, secret)| secret)
    };
    api.run(caller, make).await
}

/// Returns the secret in the address of a page.
fn flow_of(page: &Uri) -> &str {
    page.path().rsplit('/').next().unwrap_or_default()
}

/// Returns a name for the token of a client that introduces itself as `agent`.
fn name_of(agent: &str) -> String {
    let letters = agent.chars().filter(|letter| !letter.is_control());
    let plain: String = letters.map(|letter| if letter == '/' { ' ' } else { letter }).collect();
    let end = (0..=plain.len().min(NAME_MAX_BYTES)).rev().find(|end| plain.is_char_boundary(*end));
    let name = plain[..end.unwrap_or_default()].trim();
    if name.is_empty() { "Nextcloud client".to_owned() } else { name.to_owned() }
}

/// Returns the ways to agree besides the form: as the user who is logged in in this browser, and after a
/// log-in with a provider.
fn other_ways(team: &Team, page: &Uri, caller: Option<&Caller>) -> String {
    let own = caller.and_then(|caller| {
        let user = escaped(&caller.user);
        let token = caller.session()?.csrf_token();
        Some(format!(
            "<form method=\"post\">\n<input type=\"hidden\" name=\"csrf_token\" value=\"{token}\">\n\
             <button>Allow access as {user}</button>\n</form>\n"
        ))
    });
    own.unwrap_or_default() + &openid::link(team, page.path())
}

fn form_page(status: StatusCode, client: &ClientName, problem: &str, ways: &str) -> Response {
    let ClientName { name, address, .. } = client;
    let content = format!(
        "<h1>Allow access to your files?</h1>\n{}\
         <p>A program at the address {address} asks for access. It calls itself <code>{}</code>. Go on only \
         if you have just started it yourself.</p>\n{ways}{}",
        form::alert(problem),
        escaped(name),
        form::html("Log in and allow access"),
    );
    page(status, &content)
}

fn granted(client: &ClientName) -> Response {
    let name = escaped(&client.name);
    let what = if client.kind == TokenKind::App { "gets an app password for" } else { "is a device of" };
    let content = format!(
        "<h1>Access allowed</h1>\n<p><code>{name}</code> {what} your account. You can close this page. \
         <code>larder access list</code> shows all app passwords and devices.</p>\n"
    );
    page(StatusCode::OK, &content)
}

fn ended() -> Response {
    let content = "<h1>This page has ended</h1>\n<p>Begin the log-in again in your program.</p>\n";
    page(StatusCode::NOT_FOUND, content)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::system::counted;
    use std::time::Duration;

    #[test]
    fn a_client_gets_the_user_once_and_only_after_consent() {
        let log_ins = LogIns::default();
        let now = Instant::now();
        let address = IpAddr::from([10, 0, 0, 1]);
        let client = ClientName { name: "mirall".to_owned(), address, kind: TokenKind::App, replaces: None };
        let [poll, flow] = log_ins.begin(client.clone(), now, Random(counted));
        assert_eq!(log_ins.client(&flow, now), Some(client));
        assert!(log_ins.take(&poll, now).is_none());
        let grant = |flow: &str, user: &str| log_ins.grant(flow, &Caller::operator(user), now);
        assert!(!grant(&poll, "eve"), "the client cannot agree itself");
        assert!(grant(&flow, "ann"));
        assert!(!grant(&flow, "eve"));
        let (caller, asking) = log_ins.take(&poll, now).expect("the user has agreed");
        assert_eq!((&*caller.user, log_ins.take(&poll, now).is_none()), ("ann", true));
        // The server could not make the password.
        log_ins.put_back(asking);
        assert!(log_ins.take(&poll, now + Duration::from_secs(20 * 60)).is_none(), "its time has ended");
        assert!(log_ins.take(&poll, now).is_some());
    }

    #[test]
    fn app_passwords_are_called_like_their_clients() {
        assert_eq!(name_of("Mozilla/5.0 (Linux) mirall/3.7"), "Mozilla 5.0 (Linux) mirall 3.7");
        assert_eq!(name_of(" \n"), "Nextcloud client");
        assert_eq!(name_of(&"ä".repeat(40)), "ä".repeat(32));
    }

    #[test]
    fn nothing_but_a_token_waits_for_its_replacement() {
        let log_ins = LogIns::default();
        let now = Instant::now();
        let kept = |secret: String| {
            let name = "laptop".to_owned();
            let address = IpAddr::from([10, 0, 0, 1]);
            let client = ClientName { name, address, kind: TokenKind::Device, replaces: Some(secret) };
            let [_, flow] = log_ins.begin(client, now, Random(counted));
            log_ins.client(&flow, now).is_some_and(|client| client.replaces.is_some())
        };
        assert!(kept("A".repeat(43)));
        assert!(!kept("A".repeat(8000)));
    }
}
