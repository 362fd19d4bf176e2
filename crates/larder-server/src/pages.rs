//! Serves the web app, the health check and the metrics.

use super::auth::basic::Auth;
use super::auth::rejection::rejection_response;
use super::auth::sender;
use super::proxy::Client;
use crate::web_app;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use larder_core::Result;
use larder_drive::{Drive, Usage};
use larder_http::Coding;
use larder_http::pages::PageKind;
use larder_system::base_path::BasePath;
use prometheus_client::encoding::prometheus_text::CONTENT_TYPE;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

/// The timeout for the store to respond to a health check.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for which the result of a health check is reused.
const PROBE_CACHE_TTL: Duration = Duration::from_secs(1);
/// The DAV compliance classes that are reported for OPTIONS on `/`. Windows sends that request
/// before it accesses `/dav/`.
const DAV_COMPLIANCE_CLASSES: &str = "1, 2, 3";
/// The methods allowed on paths outside `/dav/`. PROPFIND is handled by the WebDAV service.
const ALLOWED_METHODS: &str = "GET, HEAD, OPTIONS, PROPFIND";

/// A callback that renders `/metrics`. Its argument is `None` if the disk does not respond.
pub type MetricsRenderer = Arc<dyn Fn(Option<Usage>) -> String + Send + Sync>;

/// The state for the health check and metrics endpoints.
#[derive(Clone)]
pub struct PagesState {
    auth: Arc<Auth>,
    render_metrics: MetricsRenderer,
    /// Time and result of the last health check.
    last_probe: Arc<Mutex<Option<(Instant, bool)>>>,
}

impl PagesState {
    /// Creates the state for the server that `auth` belongs to.
    pub fn new(auth: Arc<Auth>, render_metrics: MetricsRenderer) -> Self {
        Self {
            auth,
            render_metrics,
            last_probe: Arc::default(),
        }
    }

    /// Queries the first project's drive. Returns `None` on an error or a timeout, for example if
    /// the disk hangs.
    async fn query_drive<T: Send + 'static>(&self, query: fn(&Drive) -> Result<T>) -> Option<T> {
        let drive = self.auth.services().home().clone();
        let task = tokio::task::spawn_blocking(move || query(&drive));
        let joined = tokio::time::timeout(PROBE_TIMEOUT, task).await.ok()?;
        let query_result = joined.ok()?;
        query_result.ok()
    }

    /// Returns true if the store responds, and its disk has not failed. Concurrent calls share one
    /// check.
    async fn is_alive(&self) -> bool {
        let mut last_probe = self.last_probe.lock().await;
        if let Some((at, is_alive)) = *last_probe
            && at.elapsed() < PROBE_CACHE_TTL
        {
            return is_alive;
        }
        let is_alive = self
            .query_drive(|drive| drive.quota().probe_for_writes())
            .await
            .is_some();
        *last_probe = Some((Instant::now(), is_alive));
        is_alive
    }

    /// Checks that the client may see metrics. Any local client may, while remote clients must be
    /// admins.
    async fn authorize_metrics(&self, client: Client, headers: &HeaderMap) -> Result<(), Response> {
        if client.is_local {
            return Ok(());
        }
        let caller = sender::caller(&self.auth, headers, client.address).await;
        match caller {
            Ok(caller) if caller.is_admin() => Ok(()),
            Ok(_) => {
                Err((StatusCode::FORBIDDEN, "only admins can see this page\n").into_response())
            }
            Err(rejection) => Err(rejection_response(&rejection)),
        }
    }
}

/// Returns the routes of the pages.
pub fn router(state: PagesState) -> Router {
    Router::new()
        .route("/", get(app).options(options))
        .route("/assets/{name}", get(asset))
        .route("/icon.svg", get(asset))
        .route("/icon-192.png", get(asset))
        .route("/icon-512.png", get(asset))
        .route("/manifest.webmanifest", get(asset))
        .route("/service-worker.js", get(asset))
        .route("/healthz", get(health))
        // Browsers request this icon automatically when they load a page.
        .route("/favicon.ico", get(StatusCode::NO_CONTENT))
        .route("/metrics", get(metrics))
        .fallback(fallback)
        .with_state(state)
}

/// Returns the web app's HTML page. The app does its own routing based on the URL.
async fn app(request: Request) -> Response {
    (
        PageKind::App.headers(),
        web_app::page(BasePath::from_request(request.extensions())),
    )
        .into_response()
}

/// Returns a file of the web app.
async fn asset(uri: Uri, headers: HeaderMap) -> Response {
    let path = uri.path().trim_start_matches('/');
    let Some(asset) = web_app::asset(path) else {
        return StatusCode::NOT_FOUND.into_response();
    };

    let cache_control = if asset.is_immutable {
        "public, max-age=31536000, immutable, no-transform"
    } else {
        "no-cache, no-transform"
    };
    let asset_headers = [
        (header::CONTENT_TYPE, asset.media_type),
        (header::CACHE_CONTROL, cache_control),
        (header::VARY, "accept-encoding"),
    ];
    let policy = larder_http::pages::worker_headers(path);

    // The files are embedded only in gzip, so a preference for zstd is irrelevant.
    let offers = headers.get_all(header::ACCEPT_ENCODING).iter();
    let offers = offers.flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    let without_zstd = offers.filter(|offer| !offer.trim_ascii().starts_with(b"zstd"));
    if Coding::negotiate(without_zstd) == Some(Coding::Gzip) {
        (
            asset_headers,
            policy,
            [(header::CONTENT_ENCODING, Coding::Gzip.name())],
            asset.gzip,
        )
            .into_response()
    } else {
        (asset_headers, policy, asset.decompress()).into_response()
    }
}

async fn options() -> Response {
    let headers = [
        ("dav", DAV_COMPLIANCE_CLASSES),
        ("ms-author-via", "DAV"),
        ("allow", ALLOWED_METHODS),
    ];
    (StatusCode::OK, headers).into_response()
}

/// Handles all other paths, serving the web app if the path is one of its pages.
async fn fallback(request: Request) -> Response {
    let method = request.method();
    let path = request.uri().path();
    let message = "Larder serves files under /dav/\n";
    let is_page = path
        .split('/')
        .nth(1)
        .is_some_and(|first| web_app::PAGES.contains(&first));
    if is_page && matches!(*method, Method::GET | Method::HEAD) {
        app(request).await
    } else if method == Method::OPTIONS && path == "*" {
        // `OPTIONS *` asks about the server as a whole. Source: RFC 9110 § 9.3.7.
        options().await
    } else if method.is_safe() {
        (StatusCode::NOT_FOUND, message).into_response()
    } else {
        (
            StatusCode::METHOD_NOT_ALLOWED,
            [("allow", ALLOWED_METHODS)],
            message,
        )
            .into_response()
    }
}

async fn health(State(state): State<PagesState>) -> Response {
    if state.is_alive().await {
        "ok\n".into_response()
    } else {
        (
            StatusCode::SERVICE_UNAVAILABLE,
            "the store is not responding, or its disk has failed\n",
        )
            .into_response()
    }
}

async fn metrics(
    State(state): State<PagesState>,
    Extension(client): Extension<Client>,
    headers: HeaderMap,
) -> Response {
    if let Err(rejected) = state.authorize_metrics(client, &headers).await {
        return rejected;
    }
    let usage = state.query_drive(|drive| drive.quota().usage()).await;
    let render = state.render_metrics.clone();
    // This may block, because some of a device's metrics are read from its index.
    let Ok(text) = tokio::task::spawn_blocking(move || render(usage)).await else {
        return StatusCode::INTERNAL_SERVER_ERROR.into_response();
    };
    (
        [(header::CONTENT_TYPE, HeaderValue::from_static(CONTENT_TYPE))],
        text,
    )
        .into_response()
}
