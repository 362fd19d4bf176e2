//! Handles Nextcloud clients' requests for information about the server and its users. Only
//! supported features are advertised.
//!
//! Sources: Nextcloud, "OCS APIs overview" and "Capabilities"; observed requests of nextcloudcmd
//! 3.7.

use super::NextcloudPages;
use super::envelope::{self, response};
use super::params::Params;
use super::shares::{self, ShareCall};
use super::{direct, file_links, login_flow, push, search};
use crate::auth::rejection::rejection_response;
use crate::auth::sender;
use crate::proxy::Client;
use crate::proxy::request_client::describe_client;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::{any, get, post};
use axum::{Extension, Router};
use http::request::Parts;
use http::{Method, StatusCode, header};
use larder_api_common::Api;
use larder_core::{Error, percent};
use larder_services::{Account, Caller, DEFAULT_LINK_DAYS, NewToken, Services};
use serde_json::{Value, json};

/// The version of Nextcloud whose interface clients may expect. Clients warn about versions that
/// are past their end of life, so keep it current, but first check what the apps do differently for
/// the new version.
const VERSION: [u32; 3] = [35, 0, 0];
/// The largest part that desktop clients should upload. Without a limit, their parts grow beyond
/// the 100 MB that Cloudflare accepts. An upload has at most 10,000 parts, so this still allows
/// files of 625 GiB.
const MAX_PART_BYTES: u64 = 64 << 20;
/// The name of the server, which clients show.
const PRODUCT: &str = "Larder";
/// The memory needed to hash a password, in bytes.
const HASH_MEMORY_BYTES: usize = 19 << 20;

/// Returns the routes of the pages.
pub fn router(pages: NextcloudPages) -> Router {
    Router::new()
        .route("/status.php", get(status))
        // Clients request this to check their connectivity.
        .route("/index.php/204", get(StatusCode::NO_CONTENT))
        .route("/index.php/f/{id}", get(file_links::open))
        .route("/ocs/{version}/{*call}", any(call))
        .route("/index.php/login/v2", post(login_flow::begin))
        .route("/index.php/login/v2/poll", post(login_flow::poll))
        .route(
            "/index.php/login/v2/flow/{token}",
            get(login_flow::show).post(login_flow::grant),
        )
        .route(push::PATH, get(push::open))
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

/// The server's URLs for one request.
struct ServerUrls {
    /// For the client's own further requests.
    own: String,
    /// For share links.
    public: String,
}

/// Handles an OCS call.
async fn call(
    State(pages): State<NextcloudPages>,
    Extension(client): Extension<Client>,
    request: Request,
) -> Response {
    let urls = ServerUrls {
        own: pages.guard.server_url(&request, client),
        public: pages.guard.public_url(&request, client),
    };
    let (mut parts, body) = request.into_parts();
    parts.uri = envelope::with_format(&parts.uri, &parts.headers);
    // The name of the call follows a prefix such as `/ocs/v2.php/`.
    let name = parts
        .uri
        .path()
        .splitn(4, '/')
        .nth(3)
        .unwrap_or_default()
        .trim_end_matches('/');

    if parts.method == Method::GET && name == "cloud/capabilities" {
        let has_credentials = parts.headers.contains_key(header::AUTHORIZATION);
        let may_share = if has_credentials {
            let caller = sender::caller(&pages.auth, &parts.headers, client.address).await;
            caller.is_ok_and(|caller| caller.may_share())
        } else {
            false
        };
        return response(
            &parts.uri,
            StatusCode::OK,
            capabilities(may_share, &urls.own),
        );
    }

    let caller = match sender::caller(&pages.auth, &parts.headers, client.address).await {
        Ok(caller) => Caller {
            client: Some(describe_client(client.address, &parts.headers)),
            ..caller
        },
        Err(rejection) => return rejection_response(&rejection),
    };

    match user_call(&pages, &caller, client, name, &parts, body, urls).await {
        Ok(Some(data)) => response(&parts.uri, StatusCode::OK, data),
        Ok(None) => response(&parts.uri, StatusCode::NOT_FOUND, json!([])),
        Err(error) => envelope::failure(&parts.uri, &error),
    }
}

/// Runs the OCS call `name` for an authenticated user. Returns `None` if there is no such call.
async fn user_call(
    pages: &NextcloudPages,
    caller: &Caller,
    client: Client,
    name: &str,
    parts: &Parts,
    body: Body,
    urls: ServerUrls,
) -> larder_core::Result<Option<Value>> {
    let api = &pages.api;
    // Clients send this header, but other sites' pages cannot. Requiring it keeps those pages from
    // exhausting the user's app passwords, for example.
    let is_from_client = parts.headers.contains_key("ocs-apirequest");

    let data = match (parts.method.as_str(), name) {
        ("GET", name) if name == "cloud/user" || is_own_user_record(name, caller) => {
            api.run(caller, describe_user).await?
        }
        ("GET", "core/getapppassword") if is_from_client => {
            let agent = parts
                .headers
                .get(header::USER_AGENT)
                .and_then(|agent| agent.to_str().ok());
            let token_request = NewToken::approved_app(agent.unwrap_or_default());
            let secret = login_flow::new_token(api, caller, token_request).await?;
            json!({ "apppassword": secret })
        }
        ("DELETE", "core/apppassword") => log_out(api, caller).await?,
        ("POST", direct::API_PATH) => {
            let params = Params::read(&parts.uri, body).await?;
            pages
                .direct_urls
                .create(api, caller, client.address, &params, &urls.own)
                .await?
        }
        ("GET", search::PROVIDERS) => search::providers(),
        ("GET", search::FILE_SEARCH) => {
            let params = Params::read(&parts.uri, body).await?;
            api.run(caller, move |services, by| {
                search::files(services, by, &params, &urls.own)
            })
            .await?
        }
        (method, name) if name.starts_with(shares::API_PATH) && is_from_client => {
            let link_id = name[shares::API_PATH.len()..].trim_start_matches('/');
            let call = ShareCall {
                method: method.to_owned(),
                link_id: link_id.to_owned(),
                params: Params::read(&parts.uri, body).await?,
                server_url: urls.public,
                is_from_phone: super::auto_upload::is_from_phone(&parts.headers),
            };
            share(api, &caller.clone().for_nextcloud(), call).await?
        }
        _ => return Ok(None),
    };
    Ok(Some(data))
}

/// Runs a share link call.
async fn share(api: &Api, caller: &Caller, call: ShareCall) -> larder_core::Result<Value> {
    // Reserve memory, because the call may hash a share link's password.
    let reservation = api.reserve(caller, HASH_MEMORY_BYTES).await?;
    api.run(caller, move |services, caller| {
        let _reservation = reservation;
        call.run(services, caller)
    })
    .await
}

/// Returns the supported features. tus works but is not advertised, because the ownCloud 2.11
/// desktop client cannot resume uploads with it. Source: owncloud/client, `propagateuploadtus.cpp`.
fn capabilities(may_share: bool, server_url: &str) -> Value {
    let [major, minor, micro] = VERSION;
    let version = json!({
        "major": major,
        "minor": minor,
        "micro": micro,
        "string": format!("{major}.{minor}.{micro}"),
        "edition": "",
        "extendedSupport": false,
    });
    // This also turns `https` into `wss`.
    let push_url = server_url.replacen("http", "ws", 1) + push::PATH;

    json!({
        "version": version,
        "capabilities": {
            "core": { "pollinterval": 60, "webdav-root": "remote.php/webdav" },
            "dav": { "chunking": "1.0" },
            "files": {
                "bigfilechunking": true,
                "chunked_upload": { "max_size": MAX_PART_BYTES },
                "undelete": true,
                "versioning": true,
                "locking": "1.0",
                "api-feature-lock-type": true,
            },
            "notify_push": { "type": ["files"], "endpoints": { "websocket": push_url } },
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
                    "expire_date": {
                        "enabled": true,
                        "days": DEFAULT_LINK_DAYS,
                        "enforced": false,
                    },
                },
            },
            // Tells clients to upload their conflict copies. Otherwise one side of a conflict would
            // exist on only one machine.
            "uploadConflictFiles": true,
        },
    })
}

/// Returns true if the call requests the caller's own user record. Other users' records are not
/// served.
fn is_own_user_record(name: &str, caller: &Caller) -> bool {
    let user = name
        .strip_prefix("cloud/users/")
        .and_then(|user| percent::decoded(user.as_bytes()).ok());
    user.is_some_and(|user| *user == *caller.user.as_bytes())
}

/// Describes the caller, with the quota for the projects that the caller pays for.
fn describe_user(services: &Services, caller: &Caller) -> larder_core::Result<Value> {
    let name = &caller.user;
    let display_name = services.accounts().display_name(name)?;
    let Account {
        email, quota_bytes, ..
    } = services.records().user(name)?.record;
    // -3 means that there is no quota, or that it is not shown.
    let quota = match quota_bytes {
        // Credentials that are limited to one project must not reveal anything about the others.
        _ if caller.only_project.is_some() => json!({ "quota": -3 }),
        Some(total_bytes) => quota(services.drives().used_by(name)?, total_bytes),
        None => json!({ "quota": -3, "used": services.drives().used_by(name)? }),
    };

    Ok(json!({
        "id": name,
        "display-name": display_name,
        "displayname": display_name,
        "email": email,
        "enabled": true,
        "quota": quota,
        "backend": "Larder",
        // In milliseconds. This request counts as the most recent login.
        "lastLogin": services.home().clock().now().secs() * 1000,
        "groups": [],
        "subadmin": [],
        "language": "en",
        "locale": "",
    }))
}

fn quota(used_bytes: u64, total_bytes: u64) -> Value {
    let hundredths_of_percent = u128::from(used_bytes) * 10_000 / u128::from(total_bytes.max(1));
    json!({
        "quota": total_bytes,
        "total": total_bytes,
        "used": used_bytes,
        "free": total_bytes.saturating_sub(used_bytes),
        // In percent.
        "relative": hundredths_of_percent as f64 / 100.0,
    })
}

/// Removes the app password with which the client has logged in.
async fn log_out(api: &Api, caller: &Caller) -> larder_core::Result<Value> {
    let token = caller.token().map(|token| token.id.clone());
    let id = token.ok_or_else(|| Error::denied("this client has no app password"))?;
    api.run(caller, move |services, caller| {
        services.tokens().remove(caller, &id)
    })
    .await?;
    Ok(json!([]))
}
