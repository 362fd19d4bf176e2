//! Server settings: listen address, certificate, proxies, limits, uploads and rooms.

use super::options::{GlobalOptions, ListenAddress, ServerOptions, parse_listen_address};
use super::{Config, check_range};
use crate::notify::NotifyTarget;
use larder_bandwidth::limit_table::RateLimits;
use larder_core::{Error, Result};
use larder_policy::{Direction, Rate, Timetable, parse_size};
use larder_rooms::{RoomLimits, RoomTimeouts};
use larder_server::auth::rate_limit::FILES_PER_USER;
use larder_server::openid::provider::ProviderSettings;
use larder_server::proxy::TrustedProxies;
use larder_server::tls::CertificateSource;
use larder_services::UploadSettings;
use larder_sync::folder::OwnFiles;
use larder_system::paths;
use larder_system::public_url::DEFAULT_PORT;
use larder_system::public_url::PublicUrl;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Allowed range of `--requests-per-user`. A request over the limit is delayed by at most a second,
/// and fails if it would have to wait longer. A lower limit would therefore cause errors for
/// applications that send requests in bursts.
const REQUESTS_PER_USER_RANGE: RangeInclusive<u32> = 100..=1_000_000;
/// Default of `--client-timeout`, in seconds.
const DEFAULT_CLIENT_TIMEOUT_S: u32 = 30;
/// Bounds of `--client-timeout`, in seconds.
const CLIENT_TIMEOUT_RANGE_S: RangeInclusive<u32> = 1..=3600;
/// Allowed range of `--upload-chunk-size`. With smaller parts, the per-request overhead outweighs
/// the payload.
const UPLOAD_CHUNK_RANGE_BYTES: RangeInclusive<u64> = 64 << 10..=1 << 30;
/// Allowed range of `--room-transfers` and `--room-user-transfers`. A room tracks up to 100 offers
/// and transfers.
const ROOM_TRANSFERS_RANGE: RangeInclusive<u32> = 1..=50;
/// Bounds of `--uploads-per-user`.
const UPLOADS_PER_USER_RANGE: RangeInclusive<u32> = 1..=10_000;
/// Bounds of `--upload-days`.
const UPLOAD_DAYS_RANGE: RangeInclusive<u32> = 1..=365;
/// Maximum number of folders shown in place. Each takes a dozen threads.
const MAX_SHOWN_FOLDERS: usize = 32;

/// Resolved and validated settings for running a server.
#[derive(Clone, Debug)]
pub struct ServerSettings {
    /// Address to listen on.
    pub listen: SocketAddr,
    /// True if `listen` was given as an option, and should be remembered for the next start.
    pub remembers_listen: bool,
    /// Where the TLS certificate comes from. `None` means plain HTTP.
    pub certificate: Option<CertificateSource>,
    /// Reverse proxies whose forwarded client addresses are trusted.
    pub proxies: TrustedProxies,
    /// The server's public URL, if known.
    pub public_url: Option<PublicUrl>,
    /// True if the public URL has its own certificate, from a public authority.
    pub has_tunnel: bool,
    /// The OpenID provider that users can log in with, if any.
    pub provider: Option<ProviderSettings>,
    /// Bandwidth limits. Any limit that is `None` falls back to its saved value.
    pub limits: RateLimits,
    /// Maximum number of file requests per second for each user.
    pub requests_per_user: u32,
    /// How long a client may be idle or stalled.
    pub client_timeout: Duration,
    /// Settings for resumable uploads.
    pub uploads: UploadSettings,
    /// True if only admins may manage schedules.
    pub admin_only_schedules: bool,
    /// True if every user must set up a second factor.
    pub require_second_factor: bool,
    /// Limits for rooms.
    pub rooms: RoomLimits,
    /// Where notifications go, if anywhere.
    pub notify: Option<NotifyTarget>,
    /// True if `notify` was given as an option, and should be remembered for the next start.
    pub remembers_notify: bool,
    /// The folders to show in place, as absolute paths. They need not exist.
    pub show: Vec<PathBuf>,
    /// True if shown folders include new items that only their owner may read.
    pub shows_owner_only: bool,
    /// The files that a shown folder leaves out, in addition to those of the store's settings.
    pub own_files: OwnFiles,
}

impl Config {
    /// Like [`Config::server`], but uses the `listen` and `notify` that the drive in `data`
    /// remembers, unless they are configured.
    pub fn server_for(&self, data: &Path, options: &ServerOptions) -> Result<ServerSettings> {
        let mut options = options.clone();
        if self.file.listen.is_none()
            && let Some(remembered) = super::remembered::listen(data)
        {
            let address = match options.listen {
                Some(given) => given.replacing(remembered),
                None => remembered,
            };
            options.listen = Some(ListenAddress::Socket(address));
        }

        let mut settings = self.server(&options)?;
        if options.notify.is_none() && self.file.notify.is_none() {
            settings.notify = super::remembered::notify(data);
        }
        Ok(settings)
    }

    /// Returns the server settings.
    ///
    /// # Errors
    /// `Invalid`, naming the offending flag or configuration key.
    pub fn server(&self, options: &ServerOptions) -> Result<ServerSettings> {
        let mut listen = SocketAddr::from((Ipv4Addr::LOCALHOST, DEFAULT_PORT));
        if let Some(text) = &self.file.listen {
            let configured = parse_listen_address(text).map_err(|expected| {
                let origin = self.file_origin("listen");
                Error::invalid(format!("{origin}: invalid address {text:?}: {expected}"))
            })?;
            listen = configured.replacing(listen);
        }
        if let Some(given) = options.listen {
            listen = given.replacing(listen);
        }

        let insecure = options
            .insecure_http
            .or(self.file.insecure_http)
            .unwrap_or(false);
        let certificate = match self.certificate(options)? {
            // Default to TLS, so that passwords and files never leave this machine unencrypted by
            // accident.
            None if !listen.ip().is_loopback() && !insecure => Some(CertificateSource::SelfSigned),
            given => given,
        };
        let public_url = self.public_url(options, certificate.as_ref())?;
        let has_tunnel = options.tunnel.or(self.file.tunnel).unwrap_or(false);
        if has_tunnel && !public_url.as_ref().is_some_and(PublicUrl::is_https) {
            return Err(Error::invalid("tunnel requires a public-url with https")
                .with_hint("set public-url to the address of the tunnel"));
        }

        let limits = RateLimits {
            down: self.limit(Direction::Down, options.limit_down.as_deref())?,
            up: self.limit(Direction::Up, options.limit_up.as_deref())?,
            ..RateLimits::default()
        };
        limits.check_for_server()?;

        Ok(ServerSettings {
            listen,
            remembers_listen: options.listen.is_some(),
            proxies: self.proxies(options)?,
            provider: self.provider(&options.provider, public_url.as_ref())?,
            public_url,
            has_tunnel,
            certificate,
            limits,
            requests_per_user: self.requests_per_user(options)?,
            client_timeout: self.client_timeout(options)?,
            uploads: self.uploads(options)?,
            admin_only_schedules: options
                .admin_only_schedules
                .or(self.file.admin_only_schedules)
                .unwrap_or(false),
            require_second_factor: options
                .require_second_factor
                .or(self.file.require_second_factor)
                .unwrap_or(false),
            rooms: self.rooms(options)?,
            notify: self.notify(options)?,
            remembers_notify: options.notify.is_some(),
            show: self.show(options)?,
            shows_owner_only: options
                .show_owner_only
                .or(self.file.show_owner_only)
                .unwrap_or(false),
            own_files: self.own_files(&GlobalOptions::default(), options),
        })
    }

    /// Returns the folders to show in place, as absolute paths without duplicates. Ignores empty
    /// values, so that a setting can be cleared.
    ///
    /// # Errors
    /// `Invalid` for too many folders, or a path that is not UTF-8 or does not end with a name.
    pub fn show(&self, options: &ServerOptions) -> Result<Vec<PathBuf>> {
        let origin = self.origin(options.show.is_some(), "show");
        let given = match &options.show {
            Some(dirs) => dirs.clone(),
            None => self.file.show.iter().flatten().map(PathBuf::from).collect(),
        };

        let mut dirs = Vec::new();
        for dir in given {
            if dir.as_os_str().is_empty() {
                continue;
            }
            let dir = std::path::absolute(paths::expand_tilde(dir))
                .map_err(|e| Error::io(origin.clone(), e))?;
            // Drops a trailing slash.
            let dir: PathBuf = dir.components().collect();
            if dir.file_name().is_none() || dir.to_str().is_none() {
                return Err(Error::invalid(format!(
                    "{origin}: expected a UTF-8 path that ends with a name"
                )));
            }
            if !dirs.contains(&dir) {
                dirs.push(dir);
            }
        }

        if dirs.len() > MAX_SHOWN_FOLDERS {
            return Err(Error::invalid(format!(
                "{origin}: expected at most {MAX_SHOWN_FOLDERS} folders"
            )));
        }
        Ok(dirs)
    }

    fn notify(&self, options: &ServerOptions) -> Result<Option<NotifyTarget>> {
        let text = options
            .notify
            .as_deref()
            .or(self.file.notify.as_deref())
            .unwrap_or_default();
        let origin = self.origin(options.notify.is_some(), "notify");
        NotifyTarget::parse(text).map_err(|error| Error::invalid(format!("{origin}: {error}")))
    }

    fn client_timeout(&self, options: &ServerOptions) -> Result<Duration> {
        let seconds = options
            .client_timeout
            .or(self.file.client_timeout)
            .unwrap_or(DEFAULT_CLIENT_TIMEOUT_S);
        let origin = self.origin(options.client_timeout.is_some(), "client-timeout");
        Ok(Duration::from_secs(
            check_range(seconds, &CLIENT_TIMEOUT_RANGE_S, &origin)?.into(),
        ))
    }

    fn requests_per_user(&self, options: &ServerOptions) -> Result<u32> {
        let Some(number) = options.requests_per_user.or(self.file.requests_per_user) else {
            return Ok(FILES_PER_USER);
        };
        let origin = self.origin(options.requests_per_user.is_some(), "requests-per-user");
        check_range(number, &REQUESTS_PER_USER_RANGE, &origin)
    }

    fn uploads(&self, options: &ServerOptions) -> Result<UploadSettings> {
        let mut uploads = UploadSettings::default();
        if let Some(text) = options
            .upload_chunk_size
            .as_ref()
            .or(self.file.upload_chunk_size.as_ref())
        {
            let origin = self.origin(options.upload_chunk_size.is_some(), "upload-chunk-size");
            // Also accept a plain byte count, which is what scripts put in `SYNC_CHUNK_SIZE`.
            let size = text.parse::<u64>().or_else(|_| parse_size(text));
            let size = size.map_err(|error| Error::invalid(format!("{origin}: {error}")))?;
            if !UPLOAD_CHUNK_RANGE_BYTES.contains(&size) {
                return Err(Error::invalid(format!("{origin}: expected 64KiB to 1GiB")));
            }
            uploads.part_bytes = size;
        }

        if let Some(number) = options.uploads_per_user.or(self.file.uploads_per_user) {
            let origin = self.origin(options.uploads_per_user.is_some(), "uploads-per-user");
            uploads.max_active_per_user =
                check_range(number, &UPLOADS_PER_USER_RANGE, &origin)?.into();
        }
        if let Some(days) = options.upload_days.or(self.file.upload_days) {
            let origin = self.origin(options.upload_days.is_some(), "upload-days");
            uploads.retention_days = check_range(days, &UPLOAD_DAYS_RANGE, &origin)?;
        }
        Ok(uploads)
    }

    fn rooms(&self, options: &ServerOptions) -> Result<RoomLimits> {
        let timeouts = RoomTimeouts {
            stall: self.client_timeout(options)?,
        };
        let mut rooms = RoomLimits {
            timeouts,
            ..RoomLimits::default()
        };

        if let Some(number) = options.room_transfers.or(self.file.room_transfers) {
            let origin = self.origin(options.room_transfers.is_some(), "room-transfers");
            rooms.room_transfers = check_range(number, &ROOM_TRANSFERS_RANGE, &origin)? as usize;
        }
        if let Some(number) = options
            .room_user_transfers
            .or(self.file.room_user_transfers)
        {
            let origin = self.origin(options.room_user_transfers.is_some(), "room-user-transfers");
            rooms.user_transfers = check_range(number, &ROOM_TRANSFERS_RANGE, &origin)? as usize;
        }

        let invalid = |flag: &Option<String>, name: &str, error: Error| {
            Error::invalid(format!("{}: {error}", self.origin(flag.is_some(), name)))
        };
        if let Some(text) = options
            .room_bandwidth
            .as_ref()
            .or(self.file.room_bandwidth.as_ref())
        {
            rooms.bandwidth = Rate::parse_limit(text)
                .map_err(|error| invalid(&options.room_bandwidth, "room-bandwidth", error))?;
        }

        if let Some(text) = options
            .room_file_max
            .as_ref()
            .or(self.file.room_file_max.as_ref())
        {
            let size = parse_size(text)
                .map_err(|error| invalid(&options.room_file_max, "room-file-max", error))?;
            rooms.max_file_bytes = Some(size);
        }

        if let Some(text) = options
            .room_types
            .as_ref()
            .or(self.file.room_types.as_ref())
        {
            rooms.types = text
                .parse()
                .map_err(|error| invalid(&options.room_types, "room-types", error))?;
        }
        Ok(rooms)
    }

    fn proxies(&self, options: &ServerOptions) -> Result<TrustedProxies> {
        if let Some(networks) = &options.trusted_proxy {
            return Ok(TrustedProxies::new(networks.clone()));
        }
        let networks = self.file.trusted_proxy.iter().flatten().map(|text| {
            let origin = self.file_origin("trusted-proxy");
            text.parse()
                .map_err(|error| Error::invalid(format!("{origin}: {error}")))
        });
        networks.collect::<Result<_>>().map(TrustedProxies::new)
    }

    /// Returns the public URL. It defaults to the first ACME domain, because a CA only issues
    /// certificates for names under which the server is reachable.
    fn public_url(
        &self,
        options: &ServerOptions,
        certificate: Option<&CertificateSource>,
    ) -> Result<Option<PublicUrl>> {
        if let Some(url) = &options.public_url {
            return Ok(Some(url.clone()));
        }

        let text = match (&self.file.public_url, certificate) {
            (Some(text), _) => text.clone(),
            (None, Some(CertificateSource::Acme(acme))) => format!("https://{}", acme.domains[0]),
            (None, _) => return Ok(None),
        };
        text.parse::<PublicUrl>().map(Some).map_err(|error| {
            let origin = self.file_origin("public-url");
            Error::invalid(format!("{origin}: {error}"))
        })
    }

    /// Parses the bandwidth limit for one direction from `flag`, falling back to the configuration
    /// file.
    fn limit(&self, direction: Direction, flag: Option<&str>) -> Result<Option<Timetable>> {
        let (key, in_file) = match direction {
            Direction::Down => ("limit-down", &self.file.limit_down),
            Direction::Up => ("limit-up", &self.file.limit_up),
        };
        let Some(text) = flag.or(in_file.as_deref()) else {
            return Ok(None);
        };
        Timetable::parse(text, direction)
            .map(Some)
            .map_err(|error| {
                let origin = self.origin(flag.is_some(), key);
                Error::invalid(format!("{origin}: {error}"))
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Config> {
        Config::parse(text, "/etc/larder/larder.toml".into())
    }

    #[test]
    fn bad_rate_names_its_key() {
        let config = parse("limit-down = \"fast\"").expect("the syntax is valid");
        let error = config
            .server(&ServerOptions::default())
            .expect_err("the rate is invalid")
            .to_string();
        assert!(
            error.starts_with("/etc/larder/larder.toml: key `limit-down`: invalid rate \"fast\""),
            "{error}"
        );
    }

    #[test]
    fn flag_overrides_file() {
        let config =
            parse("limit-up = \"1MiB/s\"\nlisten = \"127.0.0.1:1\"").expect("the file is valid");
        let options = ServerOptions {
            limit_up: Some("off".into()),
            ..ServerOptions::default()
        };
        let settings = config.server(&options).expect("the settings are valid");
        assert_eq!(
            (settings.limits.up, settings.listen.port()),
            (Some(Timetable::always(None)), 1)
        );
    }

    #[test]
    fn upload_settings_are_parsed_and_range_checked() {
        let config =
            parse("upload-chunk-size = \"1MiB\"\nuploads-per-user = 3").expect("the file is valid");
        let uploads = |chunk: &str, days| {
            let chunk = (!chunk.is_empty()).then(|| chunk.to_owned());
            let options = ServerOptions {
                upload_chunk_size: chunk,
                upload_days: days,
                ..Default::default()
            };
            config
                .server(&options)
                .map(|settings| settings.uploads)
                .map_err(|error| error.to_string())
        };
        let expected = UploadSettings {
            part_bytes: 1 << 20,
            max_active_per_user: 3,
            retention_days: 7,
        };
        assert_eq!(uploads("", None), Ok(expected));
        let expected = UploadSettings {
            part_bytes: 5_242_880,
            retention_days: 2,
            ..expected
        };
        assert_eq!(uploads("5242880", Some(2)), Ok(expected));
        for chunk in ["1KiB", "2GiB", "big", "-1"] {
            let error = uploads(chunk, None).expect_err("the size is out of bounds");
            assert!(error.starts_with("--upload-chunk-size: "), "{error}");
        }
        assert_eq!(
            uploads("", Some(0)),
            Err("--upload-days: expected 1 to 365".to_owned())
        );
    }

    #[test]
    fn non_loopback_addresses_default_to_tls() {
        let source = |options: &ServerOptions| {
            Config::default()
                .server(options)
                .expect("the settings are valid")
                .certificate
        };
        assert!(
            source(&ServerOptions::default()).is_none(),
            "loopback needs no TLS"
        );
        let listen = parse_listen_address("0.0.0.0").expect("the port is optional");
        let all_interfaces = ServerOptions {
            listen: Some(listen),
            ..ServerOptions::default()
        };
        assert!(matches!(
            source(&all_interfaces),
            Some(CertificateSource::SelfSigned)
        ));
        assert!(
            source(&ServerOptions {
                insecure_http: Some(true),
                ..all_interfaces
            })
            .is_none()
        );
    }

    #[test]
    fn a_notify_url_is_remembered_until_another_target_replaces_it() {
        let data = tempfile::tempdir().expect("the folder is created");
        let start = |notify: Option<&str>| {
            let options = ServerOptions {
                notify: notify.map(str::to_owned),
                ..ServerOptions::default()
            };
            let settings = Config::default().server_for(data.path(), &options);
            let settings = settings.expect("the settings are valid");
            if settings.remembers_notify {
                crate::config::remembered::save_notify(data.path(), settings.notify.as_ref())
                    .expect("it is saved");
            }
            settings.notify.map(|target| target.to_string())
        };

        for replacement in ["", "cat"] {
            start(Some("https://ntfy.example/topic"));
            assert_eq!(start(None).as_deref(), Some("ntfy.example"));
            start(Some(replacement));
            assert_eq!(start(None), None);
        }
    }

    #[test]
    fn a_port_alone_keeps_the_interfaces() {
        let data = tempfile::tempdir().expect("the folder is created");
        let listen = |text: &str| {
            let options = ServerOptions {
                listen: Some(parse_listen_address(text).expect(text)),
                ..ServerOptions::default()
            };
            let settings = Config::default().server_for(data.path(), &options);
            settings.expect("the settings are valid").listen
        };
        assert_eq!(listen("8080").to_string(), "127.0.0.1:8080");
        assert_eq!(listen("::").to_string(), "[::]:4918");

        crate::config::remembered::save_listen(data.path(), listen("0.0.0.0"))
            .expect("it is saved");
        assert_eq!(listen("8080").to_string(), "0.0.0.0:8080");
        assert_eq!(listen(":8080"), listen("8080"));

        let named = ["localhost", "localhost:80"].map(listen);
        assert!(named.iter().all(|address| address.ip().is_loopback()));
        assert_eq!(named.map(|address| address.port()), [DEFAULT_PORT, 80]);
        for text in ["no host", "80800", ""] {
            assert!(parse_listen_address(text).is_err(), "{text}");
        }
    }
}
