//! Settings of a server: its address, certificate, proxies, limits, uploads and rooms.

use super::options::{PORT, ServerOptions, address};
use super::{Config, within};
use larder_core::{Error, Result};
use larder_http::auth::rates::FILES_PER_USER;
use larder_http::bandwidth::limit_table::RateLimits;
use larder_http::openid::provider::ProviderSettings;
use larder_http::proxy::Proxies;
use larder_http::proxy::public_url::PublicUrl;
use larder_http::tls::CertificateSource;
use larder_policy::{Direction, Rate, Timetable, parse_size};
use larder_rooms::RoomLimits;
use larder_team::UploadSettings;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::time::Duration;

/// Bounds of `--requests-per-user`. With fewer, programs that send many requests at once would get errors,
/// because no request is delayed by more than a second.
const REQUESTS_PER_USER: RangeInclusive<u32> = 100..=1_000_000;
/// Default of `--client-timeout`, in seconds.
const CLIENT_TIMEOUT_DEFAULT_S: u32 = 30;
/// Bounds of `--client-timeout`, in seconds.
const CLIENT_TIMEOUT_S: RangeInclusive<u32> = 1..=3600;
/// Bounds of `--upload-chunk-size`. With smaller chunks, requests cost more than their content.
const UPLOAD_CHUNK_BYTES: RangeInclusive<u64> = 64 << 10..=1 << 30;
/// Bounds of `--room-transfers` and `--room-user-transfers`. A room knows 100 offers and transfers.
const ROOM_TRANSFERS: RangeInclusive<u32> = 1..=50;
/// Bounds of `--uploads-per-user`.
const UPLOADS_PER_USER: RangeInclusive<u32> = 1..=10_000;
/// Bounds of `--upload-days`.
const UPLOAD_DAYS: RangeInclusive<u32> = 1..=365;

#[derive(Clone, Debug)]
pub struct ServerSettings {
    /// Address to listen on.
    pub listen: SocketAddr,
    /// The source of the certificate, for TLS.
    pub certificate: Option<CertificateSource>,
    /// Reverse proxies whose forwarded client addresses are trusted.
    pub proxies: Proxies,
    /// The URL under which people reach the server, if it is known.
    pub public_url: Option<PublicUrl>,
    /// The OpenID provider with which people can log in.
    pub provider: Option<ProviderSettings>,
    /// Limits. In place of those that are `None`, the saved ones apply.
    pub limits: RateLimits,
    /// Number of requests for files that each user may send in a second.
    pub requests_per_user: u32,
    /// How long a client may be idle or stalled.
    pub client_timeout: Duration,
    /// Uploads that can be resumed.
    pub uploads: UploadSettings,
    /// The limits of rooms.
    pub rooms: RoomLimits,
}

impl Config {
    /// Returns the settings of a server.
    ///
    /// # Errors
    /// `Invalid`, naming the flag, or the file and the key.
    pub fn server(&self, options: &ServerOptions) -> Result<ServerSettings> {
        let listen = match (&options.listen, &self.file.listen) {
            (Some(address), _) => *address,
            (None, None) => (Ipv4Addr::LOCALHOST, PORT).into(),
            (None, Some(text)) => address(text).map_err(|expected| {
                let origin = self.origin(false, "listen");
                Error::invalid(format!("{origin}: invalid address {text:?}: {expected}"))
            })?,
        };
        let insecure = options.insecure_http.or(self.file.insecure_http).unwrap_or(false);
        let certificate = match self.certificate(options)? {
            // Passwords and files never leave this machine in plain text by mistake.
            None if !listen.ip().is_loopback() && !insecure => Some(CertificateSource::SelfSigned),
            given => given,
        };
        let public_url = self.public_url(options, certificate.as_ref())?;
        let limits = RateLimits {
            down: self.limit(Direction::Down, options.limit_down.as_deref())?,
            up: self.limit(Direction::Up, options.limit_up.as_deref())?,
            ..RateLimits::default()
        };
        limits.check_for_server()?;
        Ok(ServerSettings {
            listen,
            proxies: self.proxies(options)?,
            provider: self.provider(&options.provider, public_url.as_ref())?,
            public_url,
            certificate,
            limits,
            requests_per_user: self.requests_per_user(options)?,
            client_timeout: self.client_timeout(options)?,
            uploads: self.uploads(options)?,
            rooms: self.rooms(options)?,
        })
    }

    fn client_timeout(&self, options: &ServerOptions) -> Result<Duration> {
        let seconds = options.client_timeout.or(self.file.client_timeout).unwrap_or(CLIENT_TIMEOUT_DEFAULT_S);
        let origin = self.origin(options.client_timeout.is_some(), "client-timeout");
        Ok(Duration::from_secs(within(seconds, &CLIENT_TIMEOUT_S, &origin)?.into()))
    }

    fn requests_per_user(&self, options: &ServerOptions) -> Result<u32> {
        let Some(number) = options.requests_per_user.or(self.file.requests_per_user) else {
            return Ok(FILES_PER_USER);
        };
        let origin = self.origin(options.requests_per_user.is_some(), "requests-per-user");
        within(number, &REQUESTS_PER_USER, &origin)
    }

    fn uploads(&self, options: &ServerOptions) -> Result<UploadSettings> {
        let mut uploads = UploadSettings::default();
        if let Some(text) = options.upload_chunk_size.as_ref().or(self.file.upload_chunk_size.as_ref()) {
            let origin = self.origin(options.upload_chunk_size.is_some(), "upload-chunk-size");
            // Scripts set the variable to a number of bytes.
            let size = text.parse::<u64>().or_else(|_| parse_size(text));
            let size = size.map_err(|error| Error::invalid(format!("{origin}: {error}")))?;
            if !UPLOAD_CHUNK_BYTES.contains(&size) {
                return Err(Error::invalid(format!("{origin}: expected 64KiB to 1GiB")));
            }
            uploads.piece_bytes = size;
        }
        if let Some(number) = options.uploads_per_user.or(self.file.uploads_per_user) {
            let origin = self.origin(options.uploads_per_user.is_some(), "uploads-per-user");
            uploads.per_user = within(number, &UPLOADS_PER_USER, &origin)?.into();
        }
        if let Some(days) = options.upload_days.or(self.file.upload_days) {
            let origin = self.origin(options.upload_days.is_some(), "upload-days");
            uploads.kept_days = within(days, &UPLOAD_DAYS, &origin)?;
        }
        Ok(uploads)
    }

    fn rooms(&self, options: &ServerOptions) -> Result<RoomLimits> {
        let mut rooms = RoomLimits::default();
        if let Some(number) = options.room_transfers.or(self.file.room_transfers) {
            let origin = self.origin(options.room_transfers.is_some(), "room-transfers");
            rooms.room_transfers = within(number, &ROOM_TRANSFERS, &origin)? as usize;
        }
        if let Some(number) = options.room_user_transfers.or(self.file.room_user_transfers) {
            let origin = self.origin(options.room_user_transfers.is_some(), "room-user-transfers");
            rooms.user_transfers = within(number, &ROOM_TRANSFERS, &origin)? as usize;
        }
        let wrong = |flag: &Option<String>, name: &str, error: Error| {
            Error::invalid(format!("{}: {error}", self.origin(flag.is_some(), name)))
        };
        if let Some(text) = options.room_bandwidth.as_ref().or(self.file.room_bandwidth.as_ref()) {
            let rate = Rate::parse_limit(text);
            rooms.bandwidth =
                rate.map_err(|error| wrong(&options.room_bandwidth, "room-bandwidth", error))?;
        }
        if let Some(text) = options.room_file_max.as_ref().or(self.file.room_file_max.as_ref()) {
            let size =
                parse_size(text).map_err(|error| wrong(&options.room_file_max, "room-file-max", error));
            rooms.file_max_bytes = Some(size?);
        }
        if let Some(text) = options.room_types.as_ref().or(self.file.room_types.as_ref()) {
            rooms.types = text.parse().map_err(|error| wrong(&options.room_types, "room-types", error))?;
        }
        Ok(rooms)
    }

    fn proxies(&self, options: &ServerOptions) -> Result<Proxies> {
        if let Some(networks) = &options.trusted_proxy {
            return Ok(Proxies::new(networks.clone()));
        }
        let networks = self.file.trusted_proxy.iter().flatten().map(|text| {
            let origin = self.origin(false, "trusted-proxy");
            text.parse().map_err(|error| Error::invalid(format!("{origin}: {error}")))
        });
        networks.collect::<Result<_>>().map(Proxies::new)
    }

    /// Returns the public URL. An authority signs certificates for names only where people reach the server.
    fn public_url(
        &self,
        options: &ServerOptions,
        certificate: Option<&CertificateSource>,
    ) -> Result<Option<PublicUrl>> {
        let in_file = || self.file.public_url.as_ref().map(|text| text.parse::<PublicUrl>());
        let of_certificate = || {
            let Some(CertificateSource::Acme(acme)) = certificate else { return None };
            Some(format!("https://{}", acme.domains[0]).parse())
        };
        let url = options.public_url.clone().map(Ok).or_else(in_file).or_else(of_certificate);
        url.transpose().map_err(|error| {
            let origin = self.origin(false, "public-url");
            Error::invalid(format!("{origin}: {error}"))
        })
    }

    /// Parses the limit of a direction: `flag`, or else that of the file.
    fn limit(&self, direction: Direction, flag: Option<&str>) -> Result<Option<Timetable>> {
        let (key, in_file) = match direction {
            Direction::Down => ("limit-down", &self.file.limit_down),
            Direction::Up => ("limit-up", &self.file.limit_up),
        };
        let Some(text) = flag.or(in_file.as_deref()) else { return Ok(None) };
        Timetable::parse(text, direction).map(Some).map_err(|error| {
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
        let error = config.server(&ServerOptions::default()).expect_err("the rate is invalid").to_string();
        assert!(
            error.starts_with("/etc/larder/larder.toml: key `limit-down`: invalid rate \"fast\""),
            "{error}"
        );
    }

    #[test]
    fn flag_wins_over_file() {
        let config = parse("limit-up = \"1MiB/s\"\nlisten = \"127.0.0.1:1\"").expect("the file is valid");
        let options = ServerOptions { limit_up: Some("off".into()), ..ServerOptions::default() };
        let settings = config.server(&options).expect("the settings are valid");
        assert_eq!((settings.limits.up, settings.listen.port()), (Some(Timetable::always(None)), 1));
    }

    #[test]
    fn uploads_have_sizes_numbers_and_days() {
        let config = parse("upload-chunk-size = \"1MiB\"\nuploads-per-user = 3").expect("the file is valid");
        let uploads = |chunk: &str, days| {
            let chunk = (!chunk.is_empty()).then(|| chunk.to_owned());
            let options = ServerOptions { upload_chunk_size: chunk, upload_days: days, ..Default::default() };
            config.server(&options).map(|settings| settings.uploads).map_err(|error| error.to_string())
        };
        let expected = UploadSettings { piece_bytes: 1 << 20, per_user: 3, kept_days: 7 };
        assert_eq!(uploads("", None), Ok(expected));
        let expected = UploadSettings { piece_bytes: 5_242_880, kept_days: 2, ..expected };
        assert_eq!(uploads("5242880", Some(2)), Ok(expected));
        for chunk in ["1KiB", "2GiB", "big", "-1"] {
            let error = uploads(chunk, None).expect_err("the size is out of bounds");
            assert!(error.starts_with("--upload-chunk-size: "), "{error}");
        }
        assert_eq!(uploads("", Some(0)), Err("--upload-days: expected 1 to 365".to_owned()));
    }

    #[test]
    fn other_machines_are_served_with_a_certificate() {
        let source = |options: &ServerOptions| {
            Config::default().server(options).expect("the settings are valid").certificate
        };
        assert!(source(&ServerOptions::default()).is_none(), "nothing leaves this machine");
        let listen = address("0.0.0.0").expect("the port may be missing");
        assert_eq!(listen.port(), PORT);
        let named = ["localhost", "localhost:80"].map(|name| address(name).expect("it is this machine"));
        assert!(named.iter().all(|address| address.ip().is_loopback()));
        assert_eq!(named.map(|address| address.port()), [PORT, 80]);
        assert!(address("no host").is_err());
        let open = ServerOptions { listen: Some(listen), ..ServerOptions::default() };
        assert!(matches!(source(&open), Some(CertificateSource::SelfSigned)));
        assert!(source(&ServerOptions { insecure_http: Some(true), ..open }).is_none());
    }
}
