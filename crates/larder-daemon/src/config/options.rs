//! Command-line options shared by several commands: drive, server and mount options.
//!
//! Most options can also be set through an environment variable or the configuration file. The doc
//! comments double as the text of `larder --help`.
//!
//! Boolean settings are `Option<bool>`, so that a flag or variable can turn off something that the
//! file enables.

use clap::builder::BoolishValueParser;
use clap::{Args, ValueEnum};
use larder_server::proxy::Network;
use larder_sync::ConflictPolicy;
use larder_system::public_url::DEFAULT_PORT;
use larder_system::public_url::PublicUrl;
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::path::PathBuf;

/// Options that every command accepts.
#[derive(Args, Debug, Clone, Default)]
pub struct GlobalOptions {
    /// Data directory of the drive [default: $XDG_DATA_HOME/larder]
    #[arg(long, global = true, env = "LARDER_DATA", value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// Configuration file (TOML) [default: ~/.config/larder/larder.toml, or else
    /// /etc/larder/larder.toml]
    #[arg(long, global = true, env = "LARDER_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Log level (error, warn, info, debug or trace), or a filter such as larder=debug
    #[arg(long, global = true, env = "LARDER_LOG", value_name = "FILTER")]
    pub log: Option<String>,
    /// Key file (64 hex digits) of an encrypted drive. A new drive is encrypted with this key
    #[arg(
        long,
        global = true,
        env = "LARDER_ENCRYPTION_KEY",
        value_name = "FILE"
    )]
    pub encryption_key: Option<PathBuf>,
    /// Number of days to keep earlier versions and deleted files [default: 30]
    #[arg(long, global = true, env = "LARDER_HISTORY_DAYS", value_name = "DAYS")]
    pub history_days: Option<u32>,
    /// Number of days to keep audit log events [default: 365]
    #[arg(long, global = true, env = "LARDER_AUDIT_DAYS", value_name = "DAYS")]
    pub audit_days: Option<u32>,
    /// Size of the in-memory chunk cache, in MiB [default: 8 to 64]
    #[arg(long, global = true, env = "LARDER_CACHE_MIB", value_name = "MIB")]
    pub cache_mib: Option<u32>,
    /// How long a read waits for data from the server, in seconds [default: 30]
    #[arg(
        long,
        global = true,
        env = "LARDER_READER_DEADLINE",
        value_name = "SECONDS"
    )]
    pub reader_deadline: Option<u32>,
    /// Maximum size of a device's disk cache, such as 10GiB [default: a tenth of the disk, at least
    /// 1GiB]
    #[arg(long, global = true, env = "LARDER_CACHE_SIZE", value_name = "SIZE")]
    pub cache_size: Option<String>,
    /// Exchange file content directly with other devices on the local network [default: true]
    #[arg(long, global = true, env = "LARDER_PEERS", value_name = "BOOL")]
    #[arg(value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    pub peers: Option<bool>,
    /// First port on which a mount or published folder listens for peers [default: any]
    #[arg(long, global = true, env = "LARDER_DIRECT_PORT", value_name = "PORT")]
    pub direct_port: Option<u16>,
    /// Print results and errors as JSON, one per line
    #[arg(long, global = true)]
    pub json: bool,
    /// Also show internal details, such as chunks and segments
    #[arg(long, short, global = true)]
    pub verbose: bool,
}

/// Options of a server.
#[derive(Args, Debug, Clone, Default)]
pub struct ServerOptions {
    /// Address or port to listen on. Use 0.0.0.0 to accept connections from other machines.
    /// Remembered for the next start [default: 127.0.0.1:4918]
    #[arg(long, env = "LARDER_LISTEN", value_name = "ADDR", value_parser = parse_listen_address)]
    #[arg(help_heading = "Network")]
    pub listen: Option<ListenAddress>,
    /// Certificate chain (PEM), reloaded on SIGHUP
    #[arg(
        long,
        env = "LARDER_TLS_CERT",
        value_name = "FILE",
        help_heading = "TLS"
    )]
    pub tls_cert: Option<PathBuf>,
    /// Private key of the certificate (PEM)
    #[arg(
        long,
        env = "LARDER_TLS_KEY",
        value_name = "FILE",
        help_heading = "TLS"
    )]
    pub tls_key: Option<PathBuf>,
    /// Generate a self-signed certificate, which clients verify by its fingerprint. This is the
    /// default when the server accepts connections from other machines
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
    #[arg(help_heading = "TLS")]
    pub tls_self_signed: Option<bool>,
    /// Obtain and renew a certificate for these domains from Let's Encrypt or another ACME CA, and
    /// accept the CA's terms of service. Port 443 of each domain must reach this server
    #[arg(
        long,
        env = "LARDER_TLS_ACME",
        value_name = "NAMES",
        value_delimiter = ','
    )]
    #[arg(help_heading = "TLS")]
    pub tls_acme: Option<Vec<String>>,
    /// Email address for notices from the CA
    #[arg(long, env = "LARDER_TLS_ACME_EMAIL", value_name = "ADDRESS")]
    #[arg(help_heading = "TLS")]
    pub tls_acme_email: Option<String>,
    /// ACME directory URL, to use a CA other than Let's Encrypt
    #[arg(long, env = "LARDER_TLS_ACME_DIRECTORY", value_name = "URL")]
    #[arg(help_heading = "TLS")]
    pub tls_acme_directory: Option<String>,
    /// Certificates (PEM) to trust for the ACME directory, instead of the system's
    #[arg(
        long,
        env = "LARDER_TLS_ACME_CA",
        value_name = "FILE",
        help_heading = "TLS"
    )]
    pub tls_acme_ca: Option<PathBuf>,
    /// Allow plain HTTP from other machines. Anyone on the network can then read passwords and
    /// files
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
    #[arg(help_heading = "TLS")]
    pub insecure_http: Option<bool>,
    /// Reverse proxies whose forwarded client addresses are trusted, such as 127.0.0.1 or
    /// 10.0.0.0/8
    #[arg(
        long,
        env = "LARDER_TRUSTED_PROXY",
        value_name = "NETWORKS",
        value_delimiter = ','
    )]
    #[arg(help_heading = "Network")]
    pub trusted_proxy: Option<Vec<Network>>,
    /// URL at which users reach the server, such as https://host, or https://host/drive behind a
    /// reverse proxy
    #[arg(
        long,
        env = "LARDER_PUBLIC_URL",
        value_name = "URL",
        help_heading = "Network"
    )]
    pub public_url: Option<PublicUrl>,
    /// The public URL is a tunnel or proxy with a publicly trusted certificate. Devices then use it
    /// when they cannot reach the server directly
    #[arg(
        long,
        env = "LARDER_TUNNEL",
        value_name = "true|false",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true",
        hide_possible_values = true,
        value_parser = BoolishValueParser::new()
    )]
    #[arg(help_heading = "Network")]
    pub tunnel: Option<bool>,
    /// Rate limit for downloads from the server and for its backup, such as 2MiB/s, auto or off
    #[arg(
        long,
        env = "LARDER_LIMIT_DOWN",
        value_name = "RATE",
        help_heading = "Limits"
    )]
    pub limit_down: Option<String>,
    /// Rate limit for uploads to the server, such as 500KiB/s, or off
    #[arg(
        long,
        env = "LARDER_LIMIT_UP",
        value_name = "RATE",
        help_heading = "Limits"
    )]
    pub limit_up: Option<String>,
    /// Maximum file requests per second for each user, counting WebDAV, devices and upload chunks.
    /// Further requests are delayed [default: 10000]
    #[arg(long, env = "LARDER_REQUESTS_PER_USER", value_name = "NUMBER")]
    #[arg(help_heading = "Limits")]
    pub requests_per_user: Option<u32>,
    /// Disconnect idle or stalled clients after this many seconds [default: 30]
    #[arg(long, env = "LARDER_CLIENT_TIMEOUT", value_name = "SECONDS")]
    #[arg(help_heading = "Limits")]
    pub client_timeout: Option<u32>,
    /// Chunk size of resumable uploads, unless the client chooses one [default: 5MiB]
    #[arg(
        long,
        env = "SYNC_CHUNK_SIZE",
        value_name = "SIZE",
        help_heading = "Limits"
    )]
    pub upload_chunk_size: Option<String>,
    /// Maximum concurrent uploads for each user [default: 10]
    #[arg(long, env = "SYNC_MAX_CONCURRENT_UPLOADS", value_name = "NUMBER")]
    #[arg(help_heading = "Limits")]
    pub uploads_per_user: Option<u32>,
    /// Number of days to keep an inactive, unfinished upload [default: 7]
    #[arg(long, env = "SYNC_CHUNK_CLEANUP_DAYS", value_name = "DAYS")]
    #[arg(help_heading = "Limits")]
    pub upload_days: Option<u32>,
    /// Let only admins manage schedules, for the devices of all users
    #[arg(
        long,
        env = "LARDER_ADMIN_ONLY_SCHEDULES",
        value_name = "true|false",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true",
        hide_possible_values = true,
        value_parser = BoolishValueParser::new()
    )]
    #[arg(help_heading = "Limits")]
    pub admin_only_schedules: Option<bool>,
    /// Make users set up two-factor authentication before their password gives access
    #[arg(
        long,
        env = "LARDER_REQUIRE_SECOND_FACTOR",
        value_name = "true|false",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true",
        hide_possible_values = true,
        value_parser = BoolishValueParser::new()
    )]
    #[arg(help_heading = "Limits")]
    pub require_second_factor: Option<bool>,
    /// Maximum concurrent transfers in a room [default: 10]
    #[arg(long, env = "LARDER_ROOM_TRANSFERS", value_name = "NUMBER")]
    #[arg(help_heading = "Rooms")]
    pub room_transfers: Option<u32>,
    /// Maximum concurrent room transfers that each user or guest can send [default: 5]
    #[arg(long, env = "LARDER_ROOM_USER_TRANSFERS", value_name = "NUMBER")]
    #[arg(help_heading = "Rooms")]
    pub room_user_transfers: Option<u32>,
    /// Rate limit for relaying the files of each room, such as 10MiB/s [default: off]
    #[arg(long, env = "LARDER_ROOM_BANDWIDTH", value_name = "RATE")]
    #[arg(help_heading = "Rooms")]
    pub room_bandwidth: Option<String>,
    /// Maximum size of a file in a room, such as 500MB [default: no limit]
    #[arg(long, env = "LARDER_ROOM_FILE_MAX", value_name = "SIZE")]
    #[arg(help_heading = "Rooms")]
    pub room_file_max: Option<String>,
    /// Media types allowed in rooms, such as "image/*,!image/gif" [default: all]
    #[arg(
        long,
        env = "LARDER_ROOM_TYPES",
        value_name = "LIST",
        help_heading = "Rooms"
    )]
    pub room_types: Option<String>,
    /// OpenID login options.
    #[command(flatten)]
    pub provider: ProviderOptions,
    /// Backup options.
    #[command(flatten)]
    pub backup: BackupOptions,
    /// Join a failover cluster that is coordinated through postgres://USER@HOST/DATABASE. Requires
    /// --backup and --backup-key. The database password can be set in PGPASSWORD
    #[arg(
        long,
        env = "LARDER_CLUSTER",
        value_name = "URL",
        hide_env_values = true
    )]
    #[arg(help_heading = "High availability")]
    pub cluster: Option<String>,
    /// URL or shell command that receives a message when a problem begins or ends, and when
    /// someone replaces or deletes many old files. A URL is remembered for the next start
    #[arg(
        long,
        env = "LARDER_NOTIFY",
        value_name = "URL|COMMAND",
        hide_env_values = true
    )]
    #[arg(help_heading = "Monitoring")]
    pub notify: Option<String>,
    /// Show an existing folder as a read-only project, without copying it. Can be repeated. The
    /// files are not part of the backup or the history
    #[arg(
        long,
        env = "LARDER_SHOW",
        value_name = "DIR",
        help_heading = "Existing folders"
    )]
    pub show: Option<Vec<PathBuf>>,
    /// Also show new files and folders that only their owner may read
    #[arg(
        long,
        env = "LARDER_SHOW_OWNER_ONLY",
        value_name = "true|false",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true",
        hide_possible_values = true,
        value_parser = BoolishValueParser::new()
    )]
    #[arg(help_heading = "Existing folders")]
    pub show_owner_only: Option<bool>,
    /// Run in the background once ready
    #[arg(long, help_heading = None::<&str>)]
    pub daemon: bool,
}

/// Options for backing up a drive to a directory or an S3 bucket.
#[derive(Args, Debug, Clone, Default)]
#[command(next_help_heading = "Backup")]
pub struct BackupOptions {
    /// Keep an encrypted backup in a directory on another disk, or at s3://BUCKET/PREFIX. A bucket
    /// also lets the drive grow beyond its disk. It requires AWS_ACCESS_KEY_ID and
    /// AWS_SECRET_ACCESS_KEY, and AWS_ENDPOINT_URL for providers other than Amazon
    #[arg(long, env = "LARDER_BACKUP", value_name = "DIR|URL")]
    pub backup: Option<String>,
    /// Key file (64 hex digits) of the backup. The environment variable may contain the key itself
    /// [default: generate a key]
    #[arg(long, env = "LARDER_BACKUP_KEY", value_name = "FILE")]
    pub backup_key: Option<PathBuf>,
    /// How soon changes are uploaded to the backup [default: 60s]
    #[arg(long, env = "LARDER_BACKUP_INTERVAL", value_name = "TIME")]
    pub backup_interval: Option<String>,
    /// How long the backup keeps restore points [default: 30d]
    #[arg(long, env = "LARDER_BACKUP_RETENTION", value_name = "TIME")]
    pub backup_retention: Option<String>,
    /// Offload data to the backup when the drive uses more disk space than this, or off to use the
    /// whole disk. A backup in a directory is used for offloading only if this is set [default:
    /// off]
    #[arg(long, env = "LARDER_BACKUP_LOCAL_SIZE", value_name = "SIZE")]
    pub backup_local_size: Option<String>,
    /// Maximum size of a drive that offloads to its backup [default: four times the size of the
    /// disk]
    #[arg(long, env = "LARDER_DRIVE_SIZE", value_name = "SIZE")]
    pub drive_size: Option<String>,
    /// Restore the drive from the backup in a directory or at s3://BUCKET/PREFIX if the data
    /// directory is empty, and continue backing up there. Stop the old server first
    #[arg(long, env = "LARDER_RESTORE_FROM", value_name = "DIR|URL")]
    pub restore_from: Option<String>,
    /// With --restore-from, do not ask before taking the backup away from the server that made it.
    /// Required without a terminal
    #[arg(
        long,
        env = "LARDER_TAKE_OVER",
        value_name = "true|false",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true",
        hide_possible_values = true,
        value_parser = BoolishValueParser::new()
    )]
    pub take_over: Option<bool>,
    /// With --restore-from, serve a temporary view of the drive at this time, such as "2026-11-20
    /// 18:00", or 2h for two hours ago. This does not affect the backup or the running server
    #[arg(long, value_name = "TIME")]
    pub at: Option<String>,
    /// With --restore-from, restore what is left even if the backup has lost objects, and list what
    /// is missing
    #[arg(long)]
    pub salvage: bool,
}

/// Options for single sign-on with an OpenID provider.
#[derive(Args, Debug, Clone, Default)]
#[command(next_help_heading = "Single sign-on")]
pub struct ProviderOptions {
    /// Issuer URL of an OpenID Connect provider for single sign-on. Requires --public-url
    #[arg(long, env = "LARDER_OIDC_ISSUER", value_name = "URL")]
    pub oidc_issuer: Option<String>,
    /// Client ID that the provider assigned to this server
    #[arg(long, env = "LARDER_OIDC_CLIENT_ID", value_name = "ID")]
    pub oidc_client_id: Option<String>,
    /// File that contains the client secret
    #[arg(long, env = "LARDER_OIDC_CLIENT_SECRET", value_name = "FILE")]
    pub oidc_client_secret: Option<PathBuf>,
    /// Name of the provider on the login page [default: its host name]
    #[arg(long, env = "LARDER_OIDC_LABEL", value_name = "NAME")]
    pub oidc_label: Option<String>,
    /// Match provider accounts to existing users by verified email address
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
    /// Let the provider's users sign up without an invitation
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
    /// Options as in mount(8): ro, allow_other, noexec, suid, dev, sync, nonempty,
    /// default_permissions and allow_idmap. Add remount to change the options of an existing mount
    #[arg(
        short = 'o',
        long = "options",
        value_name = "OPTIONS",
        value_delimiter = ','
    )]
    #[arg(help_heading = "Mount options")]
    pub options: Vec<String>,
}

/// Policies for a mount of a server's project. Policies that are not given keep their current
/// values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Args, Serialize, Deserialize)]
pub struct MountPolicy {
    /// How to resolve files that changed both here and on the server: keep-both (save the local
    /// version as a conflict copy), keep-newest, keep-local or keep-server. The losing version
    /// stays in the file's history [default: keep-both]
    #[arg(
        long,
        value_enum,
        value_name = "POLICY",
        hide_possible_values = true,
        env = "LARDER_CONFLICTS"
    )]
    #[arg(help_heading = "Mount options")]
    pub conflicts: Option<ConflictMode>,
}

/// How to resolve a file that changed on both sides.
// The aliases are the REST API's spellings, which a folder's problem passes to `larder sync`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ConflictMode {
    /// Keep the server's version, and save the local version as a conflict copy
    #[default]
    #[value(name = "keep-both", alias = "keep_both")]
    Both,
    /// Keep the version that was modified last
    #[value(name = "keep-newest", alias = "keep_newest")]
    Newest,
    /// Keep the local version
    #[value(name = "keep-local", alias = "keep_local")]
    Local,
    /// Keep the server's version
    #[value(name = "keep-server", alias = "keep_server")]
    Server,
}

/// Where a server should listen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenAddress {
    /// An IP address and a port.
    Socket(SocketAddr),
    /// Only a port, which neither lets other machines in nor locks them out.
    Port(u16),
}

impl ListenAddress {
    /// Returns the address of a server that would otherwise listen on `current`.
    pub fn replacing(self, current: SocketAddr) -> SocketAddr {
        match self {
            Self::Socket(address) => address,
            Self::Port(port) => SocketAddr::new(current.ip(), port),
        }
    }
}

/// Parses a port, or an IP address or host name with an optional port.
///
/// # Errors
/// A message that describes the expected format.
pub fn parse_listen_address(text: &str) -> Result<ListenAddress, &'static str> {
    // The resolver would read a number as an IPv4 address. See inet_aton(3).
    let port = text.strip_prefix(':').unwrap_or(text);
    if port.bytes().all(|byte| byte.is_ascii_digit()) {
        let port = port.parse().map_err(|_| "expected a port up to 65535")?;
        return Ok(ListenAddress::Port(port));
    }
    if let Ok(ip) = text.parse::<IpAddr>() {
        return Ok(ListenAddress::Socket((ip, DEFAULT_PORT).into()));
    }

    let lookup = text
        .to_socket_addrs()
        .or_else(|_| (text, DEFAULT_PORT).to_socket_addrs());
    let resolved = lookup.ok().and_then(|mut addresses| addresses.next());
    resolved
        .map(ListenAddress::Socket)
        .ok_or("expected a port or a local address, such as 8080, 0.0.0.0 or 127.0.0.1:4918")
}

impl From<ConflictMode> for ConflictPolicy {
    fn from(conflicts: ConflictMode) -> Self {
        match conflicts {
            ConflictMode::Both => ConflictPolicy::KeepBoth,
            ConflictMode::Newest => ConflictPolicy::KeepNewest,
            ConflictMode::Local => ConflictPolicy::KeepLocal,
            ConflictMode::Server => ConflictPolicy::KeepServer,
        }
    }
}
