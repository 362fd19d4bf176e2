//! Pages besides WebDAV: the web app, a health check and metrics.

use super::auth::basic::Auth;
use super::auth::refusal::refused;
use super::auth::sender;
use super::proxy::Client;
use super::proxy::base_path::BasePath;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use larder_core::Result;
use larder_drive::{Drive, Usage};
use larder_gate::Coding;
use larder_pages::PageKind;
use prometheus_client::encoding::prometheus_text::CONTENT_TYPE;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

/// Maximum time for the store to answer a health check.
const PROBE: Duration = Duration::from_secs(5);
/// Time for which the result of a health check is reused.
const PROBE_COUNTS: Duration = Duration::from_secs(1);
/// DAV compliance classes in the answer to OPTIONS on `/`, which Windows requests before `/dav/`.
const COMPLIANCE: &str = "1, 2, 3";
/// Methods that are possible above `/dav/`. The WebDAV service answers PROPFIND.
const ALLOWED: &str = "GET, HEAD, OPTIONS, PROPFIND";

/// Returns the text of `/metrics`. Its argument is `None` if the disk does not answer.
pub type MetricsText = Arc<dyn Fn(Option<Usage>) -> String + Send + Sync>;

/// What the pages of the server itself need: its health and its metrics.
#[derive(Clone)]
pub struct PagesState {
    auth: Arc<Auth>,
    metrics: MetricsText,
    /// Time and result of the last health check.
    probed: Arc<Mutex<Option<(Instant, bool)>>>,
}

impl PagesState {
    /// Creates the pages of the server of `auth`.
    pub fn new(auth: Arc<Auth>, metrics: MetricsText) -> Self {
        Self { auth, metrics, probed: Arc::default() }
    }

    /// Asks the drive of the first project. Returns `None` after a timeout, for example if the disk hangs.
    async fn ask<T: Send + 'static>(&self, question: fn(&Drive) -> Result<T>) -> Option<T> {
        let drive = self.auth.team().home().clone();
        let asked = tokio::task::spawn_blocking(move || question(&drive));
        tokio::time::timeout(PROBE, asked).await.ok()?.ok()?.ok()
    }

    /// Returns true if the store answers. Concurrent calls share one check.
    async fn is_alive(&self) -> bool {
        let mut probed = self.probed.lock().await;
        if let Some((at, is_alive)) = *probed
            && at.elapsed() < PROBE_COUNTS
        {
            return is_alive;
        }
        let is_alive = self.ask(|drive| drive.quota().probe()).await.is_some();
        *probed = Some((Instant::now(), is_alive));
        is_alive
    }

    /// Checks whether this client may see metrics: any program on this machine, and admins from elsewhere.
    async fn may_see(&self, client: Client, headers: &HeaderMap) -> Result<(), Response> {
        if client.is_local {
            return Ok(());
        }
        let caller = sender::caller(&self.auth, headers, client.address).await;
        match caller.map(|caller| caller.is_admin()) {
            Ok(true) => Ok(()),
            Ok(false) => Err((StatusCode::FORBIDDEN, "only admins can see this page\n").into_response()),
            Err(refusal) => Err(refused(&refusal)),
        }
    }
}

/// Returns the routes of the pages.
pub fn router(shown: PagesState) -> Router {
    Router::new()
        .route("/", get(app).options(options))
        .route("/assets/{name}", get(asset))
        .route("/icon.svg", get(asset))
        .route("/icon-192.png", get(asset))
        .route("/icon-512.png", get(asset))
        .route("/manifest.webmanifest", get(asset))
        .route("/service-worker.js", get(asset))
        .route("/healthz", get(health))
        // Browsers ask for an icon with the first page.
        .route("/favicon.ico", get(StatusCode::NO_CONTENT))
        .route("/metrics", get(metrics))
        .fallback(others)
        .with_state(shown)
}

/// Returns the page of the web app, which shows what the address names.
async fn app(request: Request) -> Response {
    (PageKind::App.headers(), larder_web::page(BasePath::from_request(request.extensions()))).into_response()
}

/// Returns a file of the web app.
async fn asset(uri: Uri, headers: HeaderMap) -> Response {
    let path = uri.path().trim_start_matches('/');
    let Some(asset) = larder_web::asset(path) else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let kept = if asset.is_immutable { "public, max-age=31536000, immutable" } else { "no-cache" };
    let about = [
        (header::CONTENT_TYPE, asset.media),
        (header::CACHE_CONTROL, kept),
        (header::VARY, "accept-encoding"),
    ];
    let policy = larder_pages::worker_headers(path);
    let offers = headers.get_all(header::ACCEPT_ENCODING).iter();
    let offers = offers.flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    let without_zstd = offers.filter(|offer| !offer.trim_ascii().starts_with(b"zstd"));
    if Coding::accepted(without_zstd) == Some(Coding::Gzip) {
        (about, policy, [(header::CONTENT_ENCODING, Coding::Gzip.name())], asset.gzip).into_response()
    } else {
        (about, policy, asset.plain()).into_response()
    }
}

async fn options() -> Response {
    let headers = [("dav", COMPLIANCE), ("ms-author-via", "DAV"), ("allow", ALLOWED)];
    (StatusCode::OK, headers).into_response()
}

/// Answers a request for any other address: with the web app, if that shows a page there.
async fn others(request: Request) -> Response {
    let method = request.method();
    let path = request.uri().path();
    let what = "Larder serves files below /dav/\n";
    let is_page = path.split('/').nth(1).is_some_and(|first| larder_web::PAGES.contains(&first));
    if is_page && matches!(*method, Method::GET | Method::HEAD) {
        app(request).await
    } else if method == Method::OPTIONS && path == "*" {
        // Asks about the server as a whole. Source: RFC 9110 § 9.3.7.
        options().await
    } else if method.is_safe() {
        (StatusCode::NOT_FOUND, what).into_response()
    } else {
        (StatusCode::METHOD_NOT_ALLOWED, [("allow", ALLOWED)], what).into_response()
    }
}

async fn health(State(shown): State<PagesState>) -> Response {
    if shown.is_alive().await {
        "ok\n".into_response()
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, "the store does not answer\n").into_response()
    }
}

async fn metrics(
    State(shown): State<PagesState>,
    Extension(client): Extension<Client>,
    headers: HeaderMap,
) -> Response {
    if let Err(refused) = shown.may_see(client, &headers).await {
        return refused;
    }
    let usage = shown.ask(|drive| drive.quota().usage()).await;
    let text = shown.metrics.clone();
    // Some of the numbers of a device are in its index.
    let Ok(text) = tokio::task::spawn_blocking(move || text(usage)).await else {
        return StatusCode::INTERNAL_SERVER_ERROR.into_response();
    };
    ([(header::CONTENT_TYPE, HeaderValue::from_static(CONTENT_TYPE))], text).into_response()
}
