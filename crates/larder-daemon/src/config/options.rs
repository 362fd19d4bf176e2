//! Options that several commands accept: those of the drive, of a server and of a mount.
//!
//! Most are also environment variables and keys of the configuration file. The doc comments are the text of
//! `larder --help`.
//!
//! A setting that is on or off is an `Option<bool>`, so that a flag or a variable can end what the file says.

use clap::builder::BoolishValueParser;
use clap::{Args, ValueEnum};
use larder_http::proxy::Network;
use larder_http::proxy::public_url::PublicUrl;
use larder_sync::ConflictPolicy;
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::path::PathBuf;

/// Default port, after the number of the WebDAV RFC, 4918.
pub const PORT: u16 = 4918;

/// Options that every command accepts.
#[derive(Args, Debug, Clone, Default)]
pub struct Common {
    /// Data directory of the drive [default: $XDG_DATA_HOME/larder]
    #[arg(long, global = true, env = "LARDER_DATA", value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// Configuration file (TOML), in place of ~/.config/larder/larder.toml or /etc/larder/larder.toml
    #[arg(long, global = true, env = "LARDER_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Log level on standard error (error, warn, info, debug, trace), or a filter such as larder=debug
    #[arg(long, global = true, env = "LARDER_LOG", value_name = "FILTER")]
    pub log: Option<String>,
    /// Key file (64 hex digits) of an encrypted drive; a new drive is encrypted with it
    #[arg(long, global = true, env = "LARDER_ENCRYPTION_KEY", value_name = "FILE")]
    pub encryption_key: Option<PathBuf>,
    /// Days to keep old versions and deleted files [default: 30]
    #[arg(long, global = true, env = "LARDER_HISTORY_DAYS", value_name = "DAYS")]
    pub history_days: Option<u32>,
    /// Days to keep events of the audit log [default: 365]
    #[arg(long, global = true, env = "LARDER_AUDIT_DAYS", value_name = "DAYS")]
    pub audit_days: Option<u32>,
    /// Size of the chunk cache in memory, in MiB [default: 64]
    #[arg(long, global = true, env = "LARDER_CACHE_MIB", value_name = "MIB")]
    pub cache_mib: Option<u32>,
    /// Seconds that a read waits for data from a server [default: 30]
    #[arg(long, global = true, env = "LARDER_READER_DEADLINE", value_name = "SECONDS")]
    pub reader_deadline: Option<u32>,
    /// Maximum size of a mount's local copy of a server's files, such as 10GiB [default: a tenth of
    /// the disk, at least 1GiB]
    #[arg(long, global = true, env = "LARDER_CACHE_SIZE", value_name = "SIZE")]
    pub cache_size: Option<String>,
    /// Names of programs that scan many files: they read only what is on this device, and cause no
    /// fetches [default: updatedb, the indexers of GNOME and KDE, and thumbnailers]
    #[arg(long, global = true, env = "LARDER_INDEXERS", value_name = "NAMES", value_delimiter = ',')]
    pub indexers: Option<Vec<String>>,
    /// Exchange the content of files with other devices of a project in the same network [default: true]
    #[arg(long, global = true, env = "LARDER_PEERS", value_name = "BOOL")]
    #[arg(value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    pub peers: Option<bool>,
    /// First port at which a mount or a published folder listens for these devices [default: any]
    #[arg(long, global = true, env = "LARDER_DIRECT_PORT", value_name = "PORT")]
    pub direct_port: Option<u16>,
    /// Print answers and errors as JSON, each in one line; a server prints one when it is ready
    #[arg(long, global = true)]
    pub json: bool,
    /// Show internals too, such as chunks and segments
    #[arg(long, short, global = true)]
    pub verbose: bool,
}

/// Options of a server.
#[derive(Args, Debug, Clone, Default)]
pub struct ServerOptions {
    /// Address to listen on [default: 127.0.0.1:4918]; 0.0.0.0 lets other machines in
    #[arg(long, env = "LARDER_LISTEN", value_name = "ADDR", value_parser = address)]
    pub listen: Option<SocketAddr>,
    /// Certificate chain (PEM), read again on SIGHUP
    #[arg(long, env = "LARDER_TLS_CERT", value_name = "FILE")]
    pub tls_cert: Option<PathBuf>,
    /// Private key of the certificate (PEM)
    #[arg(long, env = "LARDER_TLS_KEY", value_name = "FILE")]
    pub tls_key: Option<PathBuf>,
    /// Make a certificate, which clients trust by the fingerprint that the server prints. This is the
    /// default if other machines are let in
    #[arg(
        long,
        env = "LARDER_TLS_SELF_SIGNED",
        value_name = "true|false",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true",
        hide_possible_values = true,
        value_parser = BoolishValueParser::new()
    )]
    pub tls_self_signed: Option<bool>,
    /// Get a certificate for these names from Let's Encrypt, or another authority, whose terms you then
    /// accept, and renew it. Port 443 of the names has to lead to this server
    #[arg(long, env = "LARDER_TLS_ACME", value_name = "NAMES", value_delimiter = ',')]
    pub tls_acme: Option<Vec<String>>,
    /// E-mail address for messages of the authority
    #[arg(long, env = "LARDER_TLS_ACME_EMAIL", value_name = "ADDRESS")]
    pub tls_acme_email: Option<String>,
    /// ACME directory of another authority than Let's Encrypt
    #[arg(long, env = "LARDER_TLS_ACME_DIRECTORY", value_name = "URL")]
    pub tls_acme_directory: Option<String>,
    /// Certificates (PEM) to trust at that directory, in place of the system's
    #[arg(long, env = "LARDER_TLS_ACME_CA", value_name = "FILE")]
    pub tls_acme_ca: Option<PathBuf>,
    /// Allow plain HTTP from other machines: passwords and files can be read on the network
    #[arg(
        long,
        env = "LARDER_INSECURE_HTTP",
        value_name = "true|false",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true",
        hide_possible_values = true,
        value_parser = BoolishValueParser::new()
    )]
    pub insecure_http: Option<bool>,
    /// Reverse proxies whose forwarded client addresses are trusted, such as 127.0.0.1 or 10.0.0.0/8
    #[arg(long, env = "LARDER_TRUSTED_PROXY", value_name = "NETWORKS", value_delimiter = ',')]
    pub trusted_proxy: Option<Vec<Network>>,
    /// URL under which people reach the server, such as https://host or, below a path of a
    /// reverse proxy, https://host/drive
    #[arg(long, env = "LARDER_PUBLIC_URL", value_name = "URL")]
    pub public_url: Option<PublicUrl>,
    /// Maximum rate at which the server sends, such as 2MiB/s, or off
    #[arg(long, env = "LARDER_LIMIT_DOWN", value_name = "RATE")]
    pub limit_down: Option<String>,
    /// Maximum rate at which the server receives, such as 500KiB/s, or off
    #[arg(long, env = "LARDER_LIMIT_UP", value_name = "RATE")]
    pub limit_up: Option<String>,
    /// Maximum number of requests for files in a second, of each user: over WebDAV, of devices, and with
    /// chunks of uploads. Further ones are slowed down [default: 10000]
    #[arg(long, env = "LARDER_REQUESTS_PER_USER", value_name = "NUMBER")]
    pub requests_per_user: Option<u32>,
    /// Seconds after which an idle or stalled client is disconnected [default: 30]
    #[arg(long, env = "LARDER_CLIENT_TIMEOUT", value_name = "SECONDS")]
    pub client_timeout: Option<u32>,
    /// Size of the chunks of an upload that can be resumed, if its client chooses none [default: 5MiB]
    #[arg(long, env = "SYNC_CHUNK_SIZE", value_name = "SIZE")]
    pub upload_chunk_size: Option<String>,
    /// Maximum number of uploads of a user at the same time [default: 10]
    #[arg(long, env = "SYNC_MAX_CONCURRENT_UPLOADS", value_name = "NUMBER")]
    pub uploads_per_user: Option<u32>,
    /// Days to keep an unfinished upload after its last use [default: 7]
    #[arg(long, env = "SYNC_CHUNK_CLEANUP_DAYS", value_name = "DAYS")]
    pub upload_days: Option<u32>,
    /// Maximum number of transfers at the same time in a room [default: 10]
    #[arg(long, env = "LARDER_ROOM_TRANSFERS", value_name = "NUMBER")]
    pub room_transfers: Option<u32>,
    /// Maximum number of transfers that a user or a guest sends at the same time in rooms [default: 5]
    #[arg(long, env = "LARDER_ROOM_USER_TRANSFERS", value_name = "NUMBER")]
    pub room_user_transfers: Option<u32>,
    /// Maximum rate at which the server passes on the files of one room, such as 10MiB/s [default: off]
    #[arg(long, env = "LARDER_ROOM_BANDWIDTH", value_name = "RATE")]
    pub room_bandwidth: Option<String>,
    /// Maximum size of a file in a room, such as 500MB [default: none]
    #[arg(long, env = "LARDER_ROOM_FILE_MAX", value_name = "SIZE")]
    pub room_file_max: Option<String>,
    /// Media types that may be sent in rooms, and with ! those that may not, such as image/*,!image/gif
    /// [default: all]
    #[arg(long, env = "LARDER_ROOM_TYPES", value_name = "LIST")]
    pub room_types: Option<String>,
    #[command(flatten)]
    pub provider: ProviderOptions,
    #[command(flatten)]
    pub copy: CopyOptions,
    /// Take turns with other servers of the drive, through postgres://USER@HOST/DATABASE. Needs --copy and
    /// --copy-key; PGPASSWORD may hold the password
    #[arg(long, env = "LARDER_DRIVE", value_name = "URL", hide_env_values = true)]
    pub drive: Option<String>,
    /// Run in the background once ready
    #[arg(long)]
    pub daemon: bool,
}

/// Options of the copy of a drive in an S3 bucket.
#[derive(Args, Debug, Clone, Default)]
pub struct CopyOptions {
    /// Keep an encrypted copy of the drive at s3://BUCKET/PREFIX, which also lets it grow beyond its disk.
    /// Needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and AWS_ENDPOINT_URL for other stores than Amazon's
    #[arg(long, env = "LARDER_COPY", value_name = "URL")]
    pub copy: Option<String>,
    /// Key file (64 hex digits) of the copy; the variable may also hold the digits [default: a new key]
    #[arg(long, env = "LARDER_COPY_KEY", value_name = "FILE")]
    pub copy_key: Option<PathBuf>,
    /// Time after which changes are sent to the copy [default: 60s]
    #[arg(long, env = "LARDER_COPY_LAG", value_name = "TIME")]
    pub copy_lag: Option<String>,
    /// Time for which the copy keeps the past of the drive [default: 30d]
    #[arg(long, env = "LARDER_COPY_KEEP", value_name = "TIME")]
    pub copy_keep: Option<String>,
    /// Size on the disk above which files are only in the copy, or off to use the whole disk [default: off]
    #[arg(long, env = "LARDER_COPY_LOCAL_SIZE", value_name = "SIZE")]
    pub copy_local_size: Option<String>,
    /// Size of a drive with a copy, as `df` and devices see it [default: 100TiB]
    #[arg(long, env = "LARDER_DRIVE_SIZE", value_name = "SIZE")]
    pub drive_size: Option<String>,
    /// Get the drive from its copy at s3://BUCKET/PREFIX if the data directory has none, and go on with that
    /// copy. Stop the former server first
    #[arg(long, env = "LARDER_FROM", value_name = "URL")]
    pub from: Option<String>,
    /// With --from, only show the drive as it was then, such as "2026-11-20 18:00" or 2h (ago). Changes go
    /// nowhere, and the real server goes on
    #[arg(long, value_name = "TIME")]
    pub at: Option<String>,
}

/// Options of log-ins with an OpenID provider.
#[derive(Args, Debug, Clone, Default)]
pub struct ProviderOptions {
    /// URL of an OpenID provider with which people can log in; needs --public-url
    #[arg(long, env = "LARDER_OIDC_ISSUER", value_name = "URL")]
    pub oidc_issuer: Option<String>,
    /// Id that the provider has given to this server
    #[arg(long, env = "LARDER_OIDC_CLIENT_ID", value_name = "ID")]
    pub oidc_client_id: Option<String>,
    /// File with the secret that belongs to this id
    #[arg(long, env = "LARDER_OIDC_CLIENT_SECRET", value_name = "FILE")]
    pub oidc_client_secret: Option<PathBuf>,
    /// What people call the provider [default: its host]
    #[arg(long, env = "LARDER_OIDC_LABEL", value_name = "NAME")]
    pub oidc_label: Option<String>,
    /// Log people in as the user with the e-mail address that the provider has verified
    #[arg(
        long,
        env = "LARDER_OIDC_LINK_BY_EMAIL",
        value_name = "true|false",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true",
        hide_possible_values = true,
        value_parser = BoolishValueParser::new()
    )]
    pub oidc_link_by_email: Option<bool>,
    /// Let people from the provider sign up without an invitation
    #[arg(
        long,
        env = "LARDER_OIDC_SIGN_UP",
        value_name = "true|false",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true",
        hide_possible_values = true,
        value_parser = BoolishValueParser::new()
    )]
    pub oidc_sign_up: Option<bool>,
}

/// Options of a mount.
#[derive(Args, Debug, Clone, Default)]
pub struct MountOptions {
    /// Mount options as in mount(8): ro, allow_other, noexec, suid, dev, sync, nonempty,
    /// default_permissions, allow_idmap; remount changes those of an existing mount
    #[arg(short = 'o', long = "options", value_name = "OPTIONS", value_delimiter = ',')]
    pub options: Vec<String>,
}

/// Policies of a mount of a server's project. Those that are not given keep their present value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Args, Serialize, Deserialize)]
pub struct MountPolicy {
    /// What happens to programs that read a file whose fetch is paused: go gets the data at once, wait
    /// waits until the fetch is resumed, at most --reader-deadline seconds [default: go]
    #[arg(
        long,
        value_enum,
        value_name = "go|wait",
        hide_possible_values = true,
        env = "LARDER_PAUSED_READS"
    )]
    pub paused_reads: Option<PausedReads>,
    /// What a file contains that was changed both here and at the server: keep-both (the server's content,
    /// and a second file with this device's), keep-newest, keep-local or keep-server; the other content stays
    /// in its history [default: keep-both]
    #[arg(long, value_enum, value_name = "POLICY", hide_possible_values = true, env = "LARDER_CONFLICTS")]
    pub conflicts: Option<Conflicts>,
}

/// What happens to reads while a fetch is paused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PausedReads {
    /// Fetch the data at once
    Go,
    /// Wait until the fetch is resumed, at most --reader-deadline seconds
    Wait,
}

/// Which content a file gets that was changed on both sides.
// The aliases are the REST API's spellings, which a schedule passes to `larder sync`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Conflicts {
    /// The server's; this device's content becomes a second file beside it
    #[default]
    #[value(name = "keep-both", alias = "keep_both")]
    Both,
    /// The one that was modified last
    #[value(name = "keep-newest", alias = "keep_newest")]
    Newest,
    /// This device's
    #[value(name = "keep-local", alias = "keep_local")]
    Local,
    /// The server's
    #[value(name = "keep-server", alias = "keep_server")]
    Server,
}

/// Parses an address to listen on, or finds that of a host name. The port may be missing.
///
/// # Errors
/// What was expected.
pub fn address(text: &str) -> Result<SocketAddr, &'static str> {
    let alone = || text.parse::<IpAddr>().map(|ip| (ip, PORT).into());
    let named = || {
        let found = text.to_socket_addrs().or_else(|_| (text, PORT).to_socket_addrs());
        found.ok()?.next()
    };
    let found = text.parse().or_else(|_| alone()).ok().or_else(named);
    found.ok_or("expected an address of this machine, such as 0.0.0.0 or 127.0.0.1:4918")
}

impl From<Conflicts> for ConflictPolicy {
    fn from(conflicts: Conflicts) -> Self {
        match conflicts {
            Conflicts::Both => ConflictPolicy::KeepBoth,
            Conflicts::Newest => ConflictPolicy::KeepNewest,
            Conflicts::Local => ConflictPolicy::KeepLocal,
            Conflicts::Server => ConflictPolicy::KeepServer,
        }
    }
}
