//! The HTTP server: binds its address and assembles the services that handle requests.

use super::sd_notify;
use crate::address::{ServerAddress, network_ip};
use crate::config::server::ServerSettings;
use crate::drive::open_drive::OpenDrive;
use crate::health::{self, Health};
use crate::metrics::{HttpMetrics, Metrics};
use crate::notify::Notifier;
use axum::Router;
use larder_api_common::{Api, ApiSettings};
use larder_bandwidth::limit_table::LimitTable;
use larder_bandwidth::limiter::Limiter;
use larder_core::{Error, ErrorKind, Result};
use larder_dav::DavService;
use larder_device_api::{AddressSource, DeviceApi};
use larder_device_proto::WireDrive;
use larder_drive::Drive;
use larder_http::MemoryBudget;
use larder_rest_api::{
    HealthSource, NetworkUrlSource, Rest, RestDeps, UserLimitsHandle, account_exists,
};
use larder_server::auth::basic::Auth;
use larder_server::auth::rate_limit::RateLimiter;
use larder_server::counters::HttpCounters;
use larder_server::dav_projects::DavProjects;
use larder_server::invite_page::{self, InvitePages};
use larder_server::limits::AnnouncedLimits;
use larder_server::nextcloud::{self, NextcloudPages};
use larder_server::openid;
use larder_server::openid::provider::Provider;
use larder_server::pages::{self, PagesState};
use larder_server::request_guard::{AllowedHosts, RequestGuard};
use larder_server::router::HttpService;
use larder_server::shares::Shares;
use larder_server::tls::CertificateSource;
use larder_server::tls::acme::{self, Renewal};
use larder_services::{Services, ServicesSettings};
use larder_system::actor;
use larder_system::paths::SERVICE_DATA;
use larder_system::tls::{Tls, self_signed};
use larder_thumbnails::{ThumbnailCipher, Thumbnails};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpSocket};

/// Length of the listen backlog. The kernel caps it at `net.core.somaxconn`.
const BACKLOG: u32 = 4096;

/// A listening socket that is not being served yet, and the services that will handle its requests.
pub struct HttpServer {
    /// The address that the server listens on.
    pub address: ServerAddress,
    /// The bound socket.
    pub listener: TcpListener,
    /// Certificate and key, for TLS.
    pub tls: Option<Arc<Tls>>,
    /// The task that renews the certificate, if it is issued by an ACME CA.
    pub renewal: Option<Renewal>,
    /// The services that handle requests.
    pub service: HttpService,
    /// How long a client may be idle or stalled.
    pub client_timeout: Duration,
    /// Bandwidth limits.
    pub limiter: Arc<Limiter>,
    /// Counters of requests and connections.
    pub counters: Arc<HttpCounters>,
    /// The process's metrics, including this server's metrics.
    pub metrics: Arc<Metrics>,
    /// The health monitor.
    pub health: Arc<Health>,
    /// The first user's name and password, if this start has generated that password.
    pub generated_login: Option<(String, String)>,
}

/// The admin whom a server creates on its first start.
#[derive(Default)]
pub struct FirstUser {
    /// The user's name. With `None`, it is `admin`.
    pub name: Option<String>,
    /// The user's password. With `None`, one is generated.
    pub password: Option<String>,
}

/// Binds a server's address without listening, so that it is reserved before the drive is opened or
/// created. Until [`HttpServer::open`] is called, connections are refused rather than left waiting.
///
/// # Errors
/// `Conflict` if the address is in use, and `Unavailable` if this process cannot bind it.
pub fn reserve(address: SocketAddr) -> Result<TcpSocket> {
    let bind = || {
        let socket = if address.is_ipv4() {
            TcpSocket::new_v4()?
        } else {
            TcpSocket::new_v6()?
        };
        // Lingering connections from a previous server must not block the address.
        socket.set_reuseaddr(true)?;
        socket.bind(address).map(|()| socket)
    };
    bind().map_err(|e| listen_error(address, e))
}

impl HttpServer {
    /// Starts listening on `socket`, which must come from [`reserve`], and assembles the services
    /// for the drive in `metrics`. On first start, creates `first_user`. `command_prefix` starts
    /// the commands that the server suggests.
    ///
    /// # Errors
    /// `Conflict` if another process has started listening on the address in the meantime, and
    /// store errors.
    pub fn open(
        http: &ServerSettings,
        socket: TcpSocket,
        metrics: Metrics,
        first_user: FirstUser,
        notifier: Option<Arc<Notifier>>,
        command_prefix: &str,
    ) -> Result<Self> {
        let drive = &metrics.opened.drive.clone();
        let tls = metrics.tls.clone();
        let listener = socket
            .listen(BACKLOG)
            .map_err(|e| listen_error(http.listen, e))?;
        let address = listener
            .local_addr()
            .map_err(|e| Error::io("listener address", e))?;

        let public_url = http
            .public_url
            .as_ref()
            .map(ToString::to_string)
            .unwrap_or_default();
        let oidc_provider_name = http
            .provider
            .as_ref()
            .map(|provider| provider.label.clone());
        let settings = ServicesSettings {
            uploads: http.uploads,
            admin_only_schedules: http.admin_only_schedules,
            require_second_factor: http.require_second_factor,
            public_url,
            oidc_provider_name,
            ..ServicesSettings::default()
        };
        let services = metrics.opened.services_with(settings)?;
        // Devices recognize their drive by this key, so even the first backup has to contain it.
        if let Err(error) = services.cipher() {
            tracing::warn!(%error, "cannot load the server's key");
        }
        let name = first_user
            .name
            .unwrap_or_else(|| larder_services::ADMIN.to_owned());
        let password = services
            .accounts()
            .ensure_first_user(&name, first_user.password)?;
        let generated_login = password.map(|password| (name, password));

        let limiter = limiter(http, drive, &services)?;
        metrics.opened.limit_backup(&limiter);
        let counters = Arc::<HttpCounters>::default();
        let (uid, gid) = actor::ids();
        let random = larder_system::random::fill;
        let auth = Arc::new(Auth::new(services.clone(), random));

        // WebDAV and the API share one budget, because their request bodies use the same memory.
        let budget = MemoryBudget::default();
        let dav = larder_dav::DavSettings {
            budget: budget.clone(),
            thumbnails: Some(thumbnails(&services, metrics.opened.thumbnails_folder())),
            ..larder_dav::DavSettings::home(uid, gid, random)
        };

        let user_limiter = Some(UserLimitsHandle::new(limiter.clone(), services.clone()));
        let health = Arc::new(Health::new(
            metrics.opened.clone(),
            counters.clone(),
            tls.clone(),
            notifier,
            command_prefix.to_owned(),
        ));
        let guard = Arc::new(RequestGuard {
            is_closed: metrics.opened.restore_hold.flag(),
            ..guard(http, address, tls.is_some())
        });
        let api = Api::new(
            services.clone(),
            ApiSettings {
                budget,
                ..ApiSettings::new(random)
            },
        )?;
        let address = ServerAddress::new(address, http.certificate.as_ref());
        let rest = Rest::new(
            api.clone(),
            RestDeps {
                user_limiter,
                ..rest_deps(http, health.clone(), metrics.opened.clone(), address)
            },
        );

        let http_metrics = HttpMetrics::new(&counters, limiter.root(), rest.rooms(), &health);
        let metrics = Arc::new(Metrics {
            http: Some(http_metrics),
            ..metrics
        });

        let page_metrics = metrics.clone();
        let pages_state = PagesState::new(
            auth.clone(),
            Arc::new(move |usage| page_metrics.render(usage)),
        );

        let shares = Shares::new(auth.clone(), dav.clone(), guard.clone());
        let invites = InvitePages {
            auth: auth.clone(),
            rest: rest.clone(),
            guard: guard.clone(),
        };
        let openid_router = openid_routes(http, &auth, &guard)?;
        let pages = pages::router(pages_state)
            .merge(invite_page::router(invites))
            .merge(openid_router);
        let nextcloud_pages = NextcloudPages::new(auth.clone(), api.clone(), guard.clone());

        let home = DavService::new(drive.clone(), dav);
        let service = HttpService {
            auth,
            rate_limiter: RateLimiter::new(http.requests_per_user, counters.clone()),
            dav: DavProjects::new(services, api.clone(), home, metrics.opened.restore_token()),
            devices: DeviceApi::new(api.clone())
                .with_limits(Arc::new(AnnouncedLimits(limiter.clone())))
                .with_addresses(device_addresses(http, address, tls.clone())),
            rest,
            api,
            shares,
            direct_urls: nextcloud_pages.direct_urls.clone(),
            pages: pages.merge(nextcloud::pages::router(nextcloud_pages)),
            guard,
            counters: counters.clone(),
            gate: metrics.opened.lease_gate(),
        };

        let renewal = renewal(http, tls.as_ref(), metrics.opened.data());
        Ok(Self {
            address,
            listener,
            tls,
            renewal,
            service,
            client_timeout: http.client_timeout,
            limiter,
            counters,
            metrics,
            health,
            generated_login,
        })
    }
}

/// Creates the bandwidth limiter from the saved limits, overridden by the configured ones.
fn limiter(http: &ServerSettings, drive: &Drive, services: &Services) -> Result<Arc<Limiter>> {
    let loaded = LimitTable::load(drive.catalog())?;
    // Remove the limits of deleted users and devices, in the catalog as well.
    let saved = loaded.without_deleted(|account| account_exists(services, account))?;
    saved.save(drive, &loaded, Vec::new())?;
    Ok(Limiter::new(LimitTable {
        global: http.limits.clone().or(saved.global.clone()),
        ..saved
    }))
}

/// Encrypts thumbnails with the server's key, which is itself encrypted along with the drive.
struct SecretCipher(Arc<Services>);

impl ThumbnailCipher for SecretCipher {
    fn encrypt(&self, name: &str, plain: &[u8]) -> Result<Vec<u8>> {
        Ok(self.0.cipher()?.encrypt_bytes(name, plain))
    }

    fn decrypt(&self, name: &str, ciphertext: Vec<u8>) -> Result<Option<Vec<u8>>> {
        Ok(self.0.cipher()?.decrypt_bytes(name, ciphertext))
    }
}

/// Opens the thumbnail cache in `folder`.
fn thumbnails(services: &Arc<Services>, folder: PathBuf) -> Arc<Thumbnails> {
    Arc::new(Thumbnails::new(
        folder,
        Box::new(SecretCipher(services.clone())),
        crate::memory::decoder_bytes(),
    ))
}

/// Returns what the REST API needs to know about this server.
fn rest_deps(
    http: &ServerSettings,
    monitor: Arc<Health>,
    opened: Arc<OpenDrive>,
    address: ServerAddress,
) -> RestDeps {
    let report = move || monitor.report();
    let dismiss = move |code| health::dismiss(&opened, code);
    RestDeps {
        health: Some(HealthSource::new(report, dismiss)),
        network_url: Some(NetworkUrlSource(Arc::new(move || address.network_url()))),
        rooms: http.rooms.clone(),
        ..RestDeps::default()
    }
}

/// Returns the routes for OpenID login. The router is empty if no provider is configured.
fn openid_routes(
    http: &ServerSettings,
    auth: &Arc<Auth>,
    guard: &Arc<RequestGuard>,
) -> Result<Router> {
    let Some(settings) = http.provider.clone() else {
        return Ok(Router::new());
    };
    Ok(openid::pages::router(
        Provider::new(settings)?,
        auth.clone(),
        guard.clone(),
    ))
}

/// Returns the request guard for a server that listens on `address`.
fn guard(http: &ServerSettings, address: SocketAddr, has_tls: bool) -> RequestGuard {
    let hosts = AllowedHosts {
        is_local_only: address.ip().is_loopback(),
        own_name: actor::host_name(),
        public_url: http.public_url.clone(),
    };
    RequestGuard {
        proxies: http.proxies.clone(),
        hosts,
        has_tunnel: http.has_tunnel,
        has_tls,
        sends_hsts: matches!(http.certificate, Some(CertificateSource::Acme(_))),
        ..RequestGuard::default()
    }
}

/// Loads the server's certificate, or returns `None` for plain HTTP. If the operator did not
/// provide certificate files, the first start generates a certificate in the data directory.
///
/// # Errors
/// `Invalid` if the operator's files are unusable, and I/O errors.
pub fn certificate(http: &ServerSettings, data: &Path) -> Result<Option<Tls>> {
    let loaded = match &http.certificate {
        None => return Ok(None),
        Some(CertificateSource::Files(files)) => Tls::load(files.clone()),
        Some(CertificateSource::SelfSigned) => {
            Tls::load(self_signed::load_or_generate(data, known_names(http))?)
        }
        Some(CertificateSource::Acme(settings)) => acme::load(data, settings.domains.clone()),
    };
    loaded.map(Some)
}

/// Returns the renewal task for `tls`, if the certificate is issued by an ACME CA.
fn renewal(http: &ServerSettings, tls: Option<&Arc<Tls>>, data: &Path) -> Option<Renewal> {
    let Some(CertificateSource::Acme(settings)) = &http.certificate else {
        return None;
    };
    let jitter = larder_system::random::jitter;
    Some(Renewal {
        settings: settings.clone(),
        tls: tls?.clone(),
        data_dir: data.to_owned(),
        jitter,
    })
}

/// Returns every host name and IP address that the server knows itself by.
fn known_names(http: &ServerSettings) -> Vec<String> {
    let listen = if http.listen.ip().is_unspecified() {
        network_ip(http.listen)
    } else {
        Some(http.listen.ip())
    };
    let public_host = http
        .public_url
        .as_ref()
        .map(|url| url.host().host().trim_matches(['[', ']']));
    let names = [
        Some(actor::host_name()),
        listen.map(|ip| ip.to_string()),
        public_host.map(str::to_owned),
    ];
    names.into_iter().flatten().collect()
}

/// Converts a failure to listen on `address` into an error with advice.
fn listen_error(address: SocketAddr, error: io::Error) -> Error {
    let (kind, hint) = match error.kind() {
        // This process is the system service. The port may be held by a drive that the user was
        // trying out, so the hint explains how to turn that drive into the service's drive.
        io::ErrorKind::AddrInUse if sd_notify::is_enabled() => (
            ErrorKind::Conflict,
            "another process is using this port: stop it, or choose another port with --listen. If \
             it is a drive that you were trying out, `sudo larder up --service` turns it into the \
             service's drive",
        ),
        io::ErrorKind::AddrInUse if std::path::Path::new(SERVICE_DATA).exists() => (
            ErrorKind::Conflict,
            "another process is using this port, possibly the Larder service: check with \
             `sudo larder status`, and access its files with `larder mount ADDRESS`. To run a \
             second drive, choose another port with --listen",
        ),
        io::ErrorKind::AddrInUse => (
            ErrorKind::Conflict,
            "another process is using this port: stop it, or choose another port, such as --listen \
             127.0.0.1:4919",
        ),
        io::ErrorKind::PermissionDenied => (
            ErrorKind::Unavailable,
            "ports below 1024 require privileges: choose another port with --listen",
        ),
        _ => (
            ErrorKind::Unavailable,
            "choose an address of this machine with --listen",
        ),
    };
    Error::new(kind, format!("cannot listen on {address}"))
        .with_source(error)
        .with_hint(hint)
}

/// Returns the source of the addresses that devices learn. The address on the network and the
/// certificate are looked up each time, because they can change.
fn device_addresses(
    http: &ServerSettings,
    address: ServerAddress,
    tls: Option<Arc<Tls>>,
) -> AddressSource {
    let public_url = http.public_url.as_ref().map(ToString::to_string);
    let (tunnel, tls) = if http.has_tunnel {
        (public_url.clone(), tls)
    } else {
        (None, None)
    };
    Arc::new(move || WireDrive {
        addresses: address
            .network_url()
            .into_iter()
            .chain(public_url.clone())
            .collect(),
        tunnel: tunnel.clone(),
        fingerprint: tls.as_ref().map(|tls| tls.fingerprint()),
        ..WireDrive::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_listen_error_has_a_hint() {
        for (kind, expected_hint) in [
            (
                io::ErrorKind::AddrInUse,
                "another process is using this port",
            ),
            (io::ErrorKind::PermissionDenied, "below 1024"),
            (
                io::ErrorKind::AddrNotAvailable,
                "an address of this machine",
            ),
        ] {
            let error = listen_error(([127, 0, 0, 1], 80).into(), kind.into());
            assert!(
                error
                    .hint()
                    .is_some_and(|hint| hint.contains(expected_hint)),
                "{kind}: {error}"
            );
        }
    }
}
