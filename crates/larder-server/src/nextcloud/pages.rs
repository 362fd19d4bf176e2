//! Answers requests of Nextcloud clients about the server and its users. Only supported features are
//! announced.
//!
//! Sources: Nextcloud, "OCS APIs overview" and "Capabilities"; observed requests of nextcloudcmd 3.7.

use super::NextcloudPages;
use super::envelope::{self, answer};
use super::fields::Fields;
use super::shares::{self, ShareCall};
use super::{log_in, search};
use crate::auth::refusal::refused;
use crate::auth::sender;
use crate::proxy::Client;
use crate::proxy::request_client::described;
use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::{any, get, post};
use axum::{Extension, Router};
use http::{Method, StatusCode, header};
use larder_api::Api;
use larder_core::{Error, percent};
use larder_team::{Account, Caller, NewToken, Scopes, Team, TokenKind};
use serde_json::{Value, json};

/// The version of Nextcloud whose interface clients may expect.
const VERSION: [u32; 3] = [30, 0, 0];
/// The name of the server, which clients show.
const PRODUCT: &str = "Larder";
/// The memory that the hash of a password takes, in bytes.
const HASH_BYTES: usize = 19 << 20;

/// Returns the routes of the pages.
pub fn router(pages: NextcloudPages) -> Router {
    Router::new()
        .route("/status.php", get(status))
        // Clients ask for it to find out if they are online.
        .route("/index.php/204", get(StatusCode::NO_CONTENT))
        .route("/ocs/{version}/{*call}", any(call))
        .route("/index.php/login/v2", post(log_in::begin))
        .route("/index.php/login/v2/poll", post(log_in::poll))
        .route("/index.php/login/v2/flow/{token}", get(log_in::show).post(log_in::grant))
        .with_state(pages)
}

async fn status() -> Response {
    let [major, minor, micro] = VERSION;
    let description = json!({
        "installed": true,
        "maintenance": false,
        "needsDbUpgrade": false,
        "version": format!("{major}.{minor}.{micro}.0"),
        "versionstring": format!("{major}.{minor}.{micro}"),
        "edition": "",
        "productname": PRODUCT,
        "extendedSupport": false,
    });
    envelope::json(StatusCode::OK, &description)
}

/// Answers a call with an envelope.
async fn call(
    State(pages): State<NextcloudPages>,
    Extension(client): Extension<Client>,
    request: Request,
) -> Response {
    let server = pages.guard.url(&request, client);
    let (mut head, body) = request.into_parts();
    head.uri = envelope::with_format(&head.uri, &head.headers);
    let name = head.uri.path().splitn(4, '/').nth(3).unwrap_or_default().trim_end_matches('/');
    if head.method == Method::GET && name == "cloud/capabilities" {
        let has_credentials = head.headers.contains_key(header::AUTHORIZATION);
        let may_share = has_credentials
            && sender::caller(&pages.auth, &head.headers, client.address)
                .await
                .is_ok_and(|caller| caller.scopes == Scopes::Admin);
        return answer(&head.uri, StatusCode::OK, capabilities(may_share));
    }
    let caller = match sender::caller(&pages.auth, &head.headers, client.address).await {
        Ok(caller) => Caller { client: Some(described(client.address, &head.headers)), ..caller },
        Err(refusal) => return refused(&refusal),
    };
    let answered = match (head.method.as_str(), name) {
        ("GET", name) if name == "cloud/user" || is_own_page(name, &caller) => {
            pages.api.run(&caller, user).await
        }
        // Clients send this header. Pages of other sites cannot, and must not use up the user's passwords.
        ("GET", "core/getapppassword") if head.headers.contains_key("ocs-apirequest") => {
            let agent = head.headers.get(header::USER_AGENT).and_then(|agent| agent.to_str().ok());
            let new = NewToken { kind: TokenKind::App, ..NewToken::device(agent.unwrap_or_default()) };
            let secret = log_in::new_token(&pages.api, &caller, new).await;
            secret.map(|secret| json!({ "apppassword": secret }))
        }
        ("DELETE", "core/apppassword") => log_out(&pages.api, &caller).await,
        ("GET", search::PROVIDERS) => Ok(search::providers()),
        ("GET", search::OF_FILES) => match Fields::read(&head.uri, body).await {
            Ok(fields) => {
                pages.api.run(&caller, move |team, by| search::files(team, by, &fields, &server)).await
            }
            Err(error) => Err(error),
        },
        (method, name) if name.starts_with(shares::CALL) && head.headers.contains_key("ocs-apirequest") => {
            let number = name[shares::CALL.len()..].trim_start_matches('/').to_owned();
            match Fields::read(&head.uri, body).await {
                Ok(fields) => {
                    share(
                        &pages.api,
                        &caller,
                        ShareCall { method: method.to_owned(), number, fields, server },
                    )
                    .await
                }
                Err(error) => Err(error),
            }
        }
        _ => return answer(&head.uri, StatusCode::NOT_FOUND, json!([])),
    };
    match answered {
        Ok(data) => answer(&head.uri, StatusCode::OK, data),
        Err(error) => envelope::failure(&head.uri, &error),
    }
}

/// Carries out a call about share links.
async fn share(api: &Api, caller: &Caller, call: ShareCall) -> larder_core::Result<Value> {
    // It may hash a password.
    let room = api.room(caller, HASH_BYTES).await?;
    api.run(caller, move |team, by| {
        let _room = room;
        call.run(team, by)
    })
    .await
}

/// Returns the supported features. tus works, but is not among them, because desktop clients of ownCloud 2.11
/// cannot resume uploads with it. Source: owncloud/client, `propagateuploadtus.cpp`.
fn capabilities(may_share: bool) -> Value {
    let [major, minor, micro] = VERSION;
    let version = json!({
        "major": major,
        "minor": minor,
        "micro": micro,
        "string": format!("{major}.{minor}.{micro}"),
        "edition": "",
        "extendedSupport": false,
    });
    json!({
        "version": version,
        "capabilities": {
            "core": { "pollinterval": 60, "webdav-root": "remote.php/webdav" },
            "dav": { "chunking": "1.0" },
            "files": {
                "bigfilechunking": true,
                "undelete": true,
                "versioning": true,
                "locking": "1.0",
            },
            "checksums": { "preferredUploadType": "SHA1", "supportedTypes": ["SHA1", "MD5"] },
            "files_sharing": {
                "api_enabled": may_share,
                "resharing": may_share,
                "public": {
                    "enabled": may_share,
                    "multiple": true,
                    "upload": true,
                    "supports_upload_only": true,
                    "password": { "enforced": false },
                    "expire_date": { "enabled": false },
                },
            },
            // Otherwise, one of two versions would stay on a single machine.
            "uploadConflictFiles": true,
        },
    })
}

/// Returns true for the call that describes one user, if that is the caller. Others are none of its business.
fn is_own_page(name: &str, caller: &Caller) -> bool {
    let user = name.strip_prefix("cloud/users/").and_then(|user| percent::decoded(user.as_bytes()).ok());
    user.is_some_and(|user| *user == *caller.user.as_bytes())
}

/// Describes the caller, with the quota for the projects that the caller pays for.
fn user(team: &Team, caller: &Caller) -> larder_core::Result<Value> {
    let name = &caller.user;
    let Account { email, quota_bytes, .. } = team.records().user(name)?.record;
    let quota = match quota_bytes {
        // Credentials for one project say nothing about the others.
        Some(total_bytes) if caller.only.is_none() => quota(team.drives().used_by(name)?, total_bytes),
        // -3 means that there is no quota, or that it is not shown.
        _ => json!({ "quota": -3 }),
    };
    Ok(json!({
        "id": name,
        "display-name": name,
        "displayname": name,
        "email": email,
        "enabled": true,
        "quota": quota,
        "backend": "Larder",
        // In milliseconds. This request is its last one.
        "lastLogin": team.home().clock().now().secs() * 1000,
        "groups": [],
        "subadmin": [],
        "language": "en",
        "locale": "",
    }))
}

fn quota(used_bytes: u64, total_bytes: u64) -> Value {
    let hundredths = u128::from(used_bytes) * 10_000 / u128::from(total_bytes.max(1));
    json!({
        "quota": total_bytes,
        "total": total_bytes,
        "used": used_bytes,
        "free": total_bytes.saturating_sub(used_bytes),
        // In per cent.
        "relative": hundredths as f64 / 100.0,
    })
}

/// Removes the app password with which the client has logged in.
async fn log_out(api: &Api, caller: &Caller) -> larder_core::Result<Value> {
    let token = caller.token().map(|token| token.id.clone());
    let id = token.ok_or_else(|| Error::denied("this client has no app password"))?;
    api.run(caller, move |team, by| team.tokens().remove(by, &id)).await?;
    Ok(json!([]))
}
