//! The HTTP server: binds its address, and assembles the services that answer requests.

use super::sd_notify;
use crate::actor;
use crate::config::paths::SERVICE_DATA;
use crate::config::server::ServerSettings;
use crate::health::Health;
use crate::metrics::{HttpMetrics, Metrics};
use axum::Router;
use larder_api::{Api, ApiSettings};
use larder_core::{Error, ErrorKind, Result};
use larder_dav::DavService;
use larder_device_api::DeviceApi;
use larder_drive::Drive;
use larder_gate::MemoryBudget;
use larder_http::auth::basic::Auth;
use larder_http::auth::rates::RequestRates;
use larder_http::bandwidth::limit_table::LimitTable;
use larder_http::bandwidth::limiter::Limiter;
use larder_http::bandwidth::user_limits::user_limiter;
use larder_http::browser::{Hosts, RequestGuard};
use larder_http::counts::HttpCounts;
use larder_http::dav_projects::DavProjects;
use larder_http::invite_page::{self, InvitePages};
use larder_http::nextcloud::{self, NextcloudPages};
use larder_http::openid;
use larder_http::openid::provider::Provider;
use larder_http::pages::{self, PagesState};
use larder_http::router::Web;
use larder_http::shares::Shares;
use larder_http::tls::acme::{self, Renewal};
use larder_http::tls::{CertificateSource, Tls, self_signed};
use larder_rest::{HealthSource, Rest, RestParts};
use larder_team::{Team, TeamSettings};
use larder_thumbnails::{ThumbnailCipher, Thumbnails};
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpSocket};

/// The most connections that wait to be accepted. The kernel lowers it to net.core.somaxconn.
const BACKLOG: u32 = 4096;

/// A listening socket that is bound but not served yet, and the services for it.
pub struct HttpServer {
    /// URL of the drive.
    pub url: String,
    /// The bound socket.
    pub listener: TcpListener,
    /// Certificate and key, for TLS.
    pub tls: Option<Arc<Tls>>,
    /// The task that renews the certificate, if an authority signs it.
    pub renewal: Option<Renewal>,
    /// The services that answer requests.
    pub web: Web,
    /// How long a client may be idle or stalled.
    pub client_timeout: Duration,
    /// Bandwidth limits.
    pub limiter: Arc<Limiter>,
    /// Counters of requests and connections.
    pub counts: Arc<HttpCounts>,
    /// The metrics of the process, with those of this server.
    pub metrics: Arc<Metrics>,
    /// Watches whether the server is well.
    pub health: Arc<Health>,
    /// The password that was generated for the first user.
    pub password: Option<String>,
}

/// Reserves the address of a server, before its drive is opened or made. Until [`HttpServer::open`], clients
/// are refused there, and do not wait.
///
/// # Errors
/// `Conflict` if the address is in use; `Unavailable` if this process cannot have it.
pub fn reserve(address: SocketAddr) -> Result<TcpSocket> {
    let bind = || {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        // Closed connections of an earlier server do not keep the address.
        socket.set_reuseaddr(true)?;
        socket.bind(address).map(|()| socket)
    };
    bind().map_err(|e| cannot_listen(address, e))
}

impl HttpServer {
    /// Listens on `socket`, which [`reserve`] returned for `http`, for the drive of `metrics`. The first
    /// start creates the user `admin` with `admin_password`, or with a generated one.
    ///
    /// # Errors
    /// `Conflict` if another program listens there by now; errors of the store.
    pub fn open(
        http: &ServerSettings,
        socket: TcpSocket,
        metrics: Metrics,
        admin_password: Option<String>,
    ) -> Result<Self> {
        let drive = &metrics.opened.drive.clone();
        let tls = metrics.tls.clone();
        let listener = socket.listen(BACKLOG).map_err(|e| cannot_listen(http.listen, e))?;
        let address = listener.local_addr().map_err(|e| Error::io("address of the listener", e))?;
        let scheme = if tls.is_some() { "https" } else { "http" };
        let url = format!("{scheme}://{}/dav/home/", reachable(address));
        let public_url = http.public_url.as_ref().map(ToString::to_string).unwrap_or_default();
        let provider = http.provider.as_ref().map(|provider| provider.label.clone());
        let settings =
            TeamSettings { uploads: http.uploads, public_url, provider, ..TeamSettings::default() };
        let team = metrics.opened.team_with(settings)?;
        let password = team.accounts().ensure_admin(admin_password)?;
        let limiter = limiter(http, drive, &team)?;
        let counts = Arc::<HttpCounts>::default();
        let (uid, gid) = actor::ids();
        let random = crate::random::fill;
        let auth = Arc::new(Auth::new(team.clone(), random));
        // Both services share the budget, because request bodies use the same memory.
        let budget = MemoryBudget::default();
        let dav = larder_dav::DavSettings {
            budget: budget.clone(),
            thumbnails: Some(thumbnails(&team, metrics.opened.data())),
            ..larder_dav::DavSettings::home(uid, gid, random)
        };
        let user_limiter = Some(user_limiter(limiter.clone(), team.clone()));
        let health = Arc::new(Health::new(metrics.opened.clone(), counts.clone(), tls.clone()));
        let guard = Arc::new(guard(http, address, tls.is_some()));
        let api = Api::new(team.clone(), ApiSettings { budget, ..ApiSettings::new(random) })?;
        let parts = RestParts { user_limiter, health: Some(source(&health)), rooms: http.rooms.clone() };
        let rest = Rest::new(api.clone(), parts);
        let of_http = HttpMetrics::new(&counts, limiter.top(), rest.rooms());
        let metrics = Arc::new(Metrics { http: Some(of_http), ..metrics });
        let shown = metrics.clone();
        let shown = PagesState::new(auth.clone(), Arc::new(move |usage| shown.text(usage)));
        let shares = Shares::new(auth.clone(), dav.clone(), guard.clone());
        let invites = InvitePages { auth: auth.clone(), rest: rest.clone(), guard: guard.clone() };
        let log_ins = provider_pages(http, &auth, &guard)?;
        let pages = pages::router(shown).merge(invite_page::router(invites)).merge(log_ins);
        let clients = NextcloudPages {
            auth: auth.clone(),
            api: api.clone(),
            guard: guard.clone(),
            log_ins: Arc::default(),
        };
        let home = DavService::new(drive.clone(), dav);
        let web = Web {
            auth,
            rates: RequestRates::new(http.requests_per_user, counts.clone()),
            dav: DavProjects::new(team, api.clone(), home, metrics.opened.copy_mark()),
            devices: DeviceApi::new(api.clone()),
            rest,
            api,
            shares,
            pages: pages.merge(nextcloud::pages::router(clients)),
            guard,
            counts: counts.clone(),
            gate: metrics.opened.lease_gate(),
        };
        let renewal = renewal(http, tls.as_ref(), metrics.opened.data());
        Ok(Self {
            url,
            listener,
            tls,
            renewal,
            web,
            client_timeout: http.client_timeout,
            limiter,
            counts,
            metrics,
            health,
            password,
        })
    }
}

/// Returns the bandwidth limiter, with the saved limits and the configured ones.
fn limiter(http: &ServerSettings, drive: &Drive, team: &Team) -> Result<Arc<Limiter>> {
    let all = LimitTable::saved(drive.catalog())?;
    let saved = all.without_gone(team)?;
    saved.save(drive, &all, Vec::new())?;
    Ok(Limiter::new(LimitTable { whole: http.limits.clone().or(saved.whole.clone()), ..saved }))
}

/// Seals thumbnails with the key of a server, which is encrypted with the drive.
struct TeamCipher(Arc<Team>);

impl ThumbnailCipher for TeamCipher {
    fn seal(&self, name: &str, plain: &[u8]) -> Result<Vec<u8>> {
        Ok(self.0.sealer()?.seal_bytes(name, plain))
    }

    fn open(&self, name: &str, sealed: Vec<u8>) -> Result<Option<Vec<u8>>> {
        Ok(self.0.sealer()?.open_bytes(name, sealed))
    }
}

/// Returns the thumbnails in a data directory.
fn thumbnails(team: &Arc<Team>, data: &Path) -> Arc<Thumbnails> {
    Arc::new(Thumbnails::new(data.join("thumbnails"), Box::new(TeamCipher(team.clone()))))
}

/// Returns the source from which the API gets the health of a server.
fn source(health: &Arc<Health>) -> HealthSource {
    let health = health.clone();
    HealthSource::new(move || health.report())
}

/// Returns the pages of log-ins with an OpenID provider, if there is one.
fn provider_pages(http: &ServerSettings, auth: &Arc<Auth>, guard: &Arc<RequestGuard>) -> Result<Router> {
    let Some(settings) = http.provider.clone() else { return Ok(Router::new()) };
    Ok(openid::pages::router(Provider::new(settings)?, auth.clone(), guard.clone()))
}

/// Returns the checks of a server that listens on `address`.
fn guard(http: &ServerSettings, address: SocketAddr, has_tls: bool) -> RequestGuard {
    let hosts = Hosts {
        is_local_only: address.ip().is_loopback(),
        own_name: actor::host_name(),
        public_url: http.public_url.clone(),
    };
    RequestGuard { proxies: http.proxies.clone(), hosts, has_tls, ..RequestGuard::default() }
}

/// Loads the certificate of a server. If the operator has given none, the first start makes one in the data
/// directory.
///
/// # Errors
/// `Invalid` for the files of the operator; errors of the disk.
pub fn certificate(http: &ServerSettings, data: &Path) -> Result<Option<Tls>> {
    let loaded = match &http.certificate {
        None => return Ok(None),
        Some(CertificateSource::Files(files)) => Tls::load(files.clone()),
        Some(CertificateSource::SelfSigned) => Tls::load(self_signed::files(data, known_names(http))?),
        Some(CertificateSource::Acme(settings)) => acme::load(data, settings.domains.clone()),
    };
    loaded.map(Some)
}

/// Returns what renews the certificate `tls` of a server, if an authority signs it.
fn renewal(http: &ServerSettings, tls: Option<&Arc<Tls>>, data: &Path) -> Option<Renewal> {
    let Some(CertificateSource::Acme(settings)) = &http.certificate else { return None };
    let jitter = crate::random::jitter;
    Some(Renewal { settings: settings.clone(), tls: tls?.clone(), data: data.to_owned(), jitter })
}

/// Returns all names and addresses that a server knows of itself.
fn known_names(http: &ServerSettings) -> Vec<String> {
    let listen = Some(http.listen.ip()).filter(|ip| !ip.is_unspecified());
    let public_host = http.public_url.as_ref().map(|url| url.host().host().trim_matches(['[', ']']));
    let names = [Some(actor::host_name()), listen.map(|ip| ip.to_string()), public_host.map(str::to_owned)];
    names.into_iter().flatten().collect()
}

/// Returns the error for an address on which this process cannot listen.
fn cannot_listen(address: SocketAddr, error: io::Error) -> Error {
    let (kind, advice) = match error.kind() {
        // Only the service can take over a drive that someone tries.
        io::ErrorKind::AddrInUse if sd_notify::is_listening() => (
            ErrorKind::Conflict,
            "another program uses this port: stop it, or choose another one with --listen. If it is a drive \
             that you tried, `sudo larder up --service` makes that the drive of the service",
        ),
        io::ErrorKind::AddrInUse if std::path::Path::new(SERVICE_DATA).exists() => (
            ErrorKind::Conflict,
            "another program uses this port, perhaps the service: `sudo larder status` shows that, and \
             `larder mount ADDRESS` its files. A second drive needs another port, with --listen",
        ),
        io::ErrorKind::AddrInUse => (
            ErrorKind::Conflict,
            "another program uses this port: stop it, or choose another one, such as --listen 127.0.0.1:4919",
        ),
        io::ErrorKind::PermissionDenied => {
            (ErrorKind::Unavailable, "ports below 1024 need a privilege: choose another one with --listen")
        }
        _ => (ErrorKind::Unavailable, "choose an address of this machine with --listen"),
    };
    Error::new(kind, format!("cannot listen on {address}")).with_source(error).advise(advice)
}

/// Returns host and port for URLs: the name of this machine if the server listens on all its addresses.
fn reachable(address: SocketAddr) -> String {
    if address.ip().is_unspecified() {
        format!("{}:{}", actor::host_name(), address.port())
    } else {
        address.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_name_an_address_that_clients_can_reach() {
        assert_eq!(reachable(([127, 0, 0, 1], 4918).into()), "127.0.0.1:4918");
        assert_eq!(reachable(([0, 0, 0, 0], 80).into()), format!("{}:80", actor::host_name()));
    }

    #[test]
    fn each_reason_not_to_listen_has_its_remedy() {
        for (kind, remedy) in [
            (io::ErrorKind::AddrInUse, "another program uses this port"),
            (io::ErrorKind::PermissionDenied, "below 1024"),
            (io::ErrorKind::AddrNotAvailable, "an address of this machine"),
        ] {
            let error = cannot_listen(([127, 0, 0, 1], 80).into(), kind.into());
            assert!(error.hint().is_some_and(|hint| hint.contains(remedy)), "{kind}: {error}");
        }
    }
}
