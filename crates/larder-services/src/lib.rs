//! The server's application services: accounts, authentication, projects, access control, share
//! links, uploads, transfers and schedules.
//!
//! Start with [`Services`], which builds the services, such as [`Accounts`] and [`Uploads`], and
//! provides access to them. Each service owns its state and receives its dependencies at
//! construction, so there are no dependency cycles. A request is first authenticated into a
//! [`Caller`]. [`Access::open_project`] then checks the caller's permissions, and is the only way
//! for a request to reach a project's drive.
//!
//! All state is stored as versioned records in the server's catalog, so concurrent changes conflict
//! rather than overwrite each other; see [`retry`]. The commit that makes a change also writes its
//! audit log event.
//!
//! In `# Errors` sections, catalog errors and store errors mean the errors of
//! [`larder_store::Catalog`]: `Corrupt` for damaged data, `NoSpace` or `QuotaExceeded` for a full
//! disk, and `OutOfMemory` or `Unavailable` if the system runs out of other resources.
//!
//! This crate is independent of HTTP. All calls block, so async callers must run them on a blocking
//! thread, except for those documented as cheap enough for every request.
//!
//! # Example
//! Authenticate a token and open a project for reading:
//!
//! ```
//! use larder_core::{Error, Result};
//! use larder_services::{HOME, ProjectAction, ProjectHandle, Services};
//!
//! fn open_home(services: &Services, token: &str) -> Result<ProjectHandle> {
//!     let Some(caller) = services.callers().token_caller(token)? else {
//!         return Err(Error::denied("unknown or expired token"));
//!     };
//!     services.access().open_project(&caller, HOME, ProjectAction::Read)
//! }
//! ```

#![warn(unreachable_pub)]

mod access;
mod accounts;
mod audit;
mod cache;
mod callers;
mod drives;
mod format;
#[cfg(fuzzing)]
pub mod fuzzing;
mod hosts;
mod idempotency;
mod invites;
mod logins;
mod members;
mod moves;
mod outdated_devices;
mod passwords;
mod projects;
mod readers;
mod records;
mod schedules;
mod secrets_key;
mod shares;
mod shown_folders;
mod split;
mod sweeps;
mod tokens;
mod transfers;
mod uploads;
mod user_removal;

pub use access::{
    Access, HOME, ProjectAction, ProjectHandle, VisibleProject, authorize, is_phone_folder,
};
pub use accounts::{ADMIN, Accounts, NewPassword, WRONG_CODE, WRONG_PASSWORD, check_user_name};
pub use audit::{AuditFilter, AuditLog};
pub use callers::{
    ANONYMOUS, AccountFingerprint, Caller, Callers, Credentials, ENROLLMENT_MESSAGE, OPERATOR,
    ProjectNaming, RECENT_LOGIN_WINDOW, SERVER,
};
pub use drives::{Drives, id_offset};
pub use format::{check_record_format, record_format};
pub use hosts::{CacheLink, Caches, HostConnection, HostDevices, HostInfo};
pub use idempotency::{
    IdempotencyStore, IdempotentRequest, MultiStepRequest, PriorResponse, RequestIdentity, StepIds,
};
pub use invites::{AcceptedInvite, Invites, SignUp};
pub use larder_rest_proto::{
    AccountState, NewInvite, NewMember, NewProject, NewShare, NewUser, ProjectChange, ProjectSplit,
    Resolution, RunOutcome, Scopes, ServerRole, ServerTask, ShareKind, ShareUpdate, TokenKind,
    UserChange,
};
pub use logins::{
    LoginLink, Logins, MAX_PREFERENCES_BYTES, NewPasskey, SessionInfo, TotpSecret, VerifiedIdentity,
};
pub use members::{ChangedMember, Members};
pub use moves::{CompletedMove, MoveRecognizer, Mover, Moves};
pub use outdated_devices::OutdatedDevices;
pub use passwords::{MAX_PASSWORD_BYTES, generate_password};
pub use projects::{ProjectInfo, Projects};
pub use readers::{NodeReaders, ReachingLink, Readers};
pub use records::{
    Account, AuditEntry, AuditEvent, BrowserSession, FolderPair, FormerRetention, GuardRecord,
    InviteRecord, LastRun, LastUse, LinkVisits, LinkedIdentity, LoggedTransferEvent, MemberRecord,
    Passkey, Precondition, Prepared, ProjectRecord, RecordChanges, RecordPage, Records,
    RequestClient, Schedule, ScheduledRun, ScheduledTask, SecondFactor, ShareLink, Stored, Token,
    Transfer, UnknownFields, Upload, UploadLayout, UploadState, UploadedFile, Versioned,
    looks_like_token,
};
pub use schedules::{ClaimedRun, RunClaim, RunReport, ScheduleSpec, Schedules};
pub use shares::{
    DEFAULT_LINK_DAYS, LinkFate, ProjectFile, SELECTIONS_FOLDER, ShareLinks, ShareTarget,
    SharedCopies, unknown_link,
};
pub use shown_folders::ShownProject;
pub use split::is_split_committed;
pub use tokens::{NewToken, Tokens};
pub use transfers::{
    NewTransfer, TransferFilter, TransferNotification, TransferReport, TransferStatus, Transfers,
};
pub use uploads::{
    NumberedPart, PartLayout, PartWriter, UploadDestination, UploadSettings, UploadSpec,
    UploadStatus, Uploads,
};

use jiff::tz::TimeZone;
use larder_core::{DAY_NS, Error, ErrorKind, ProjectNumber, Result};
use larder_drive::{Clock, Drive, KeyedLocks, retry_on_conflict};
use larder_store::ProjectStore;
use secrets_key::SecretsKey;
use std::sync::Arc;

/// The default audit log retention: one year.
const DEFAULT_AUDIT_RETENTION_NS: i64 = 365 * DAY_NS;

/// The dependencies of [`Services`].
#[derive(Clone)]
pub struct ServicesDeps {
    /// The catalogs and chunks of all projects. The catalog of `home` also holds the server-wide
    /// records.
    pub store: Arc<dyn ProjectStore>,
    /// The drive of `home`, the first project. It must be built on the catalog in `store`.
    pub home: Arc<Drive>,
    /// The clock that all services use.
    pub clock: Clock,
    /// Fills a slice with unpredictable bytes.
    pub random: fn(&mut [u8]),
}

/// The settings of [`Services`].
#[derive(Clone, Debug)]
pub struct ServicesSettings {
    /// How long audit log events are kept, in nanoseconds.
    pub audit_retention_ns: i64,
    /// Sizes and limits for resumable uploads.
    pub uploads: UploadSettings,
    /// True if admins manage the schedules of all users, and other users cannot change theirs.
    pub admin_only_schedules: bool,
    /// True if users must set up a second factor before their password gives access.
    pub require_second_factor: bool,
    /// The server's public URL without a trailing slash, or empty if unknown.
    pub public_url: String,
    /// The display name of the OpenID provider, if one is configured.
    pub oidc_provider_name: Option<String>,
    /// The time zone of local times in names such as `home@yesterday`.
    pub time_zone: TimeZone,
}

impl Default for ServicesSettings {
    fn default() -> Self {
        let uploads = UploadSettings::default();
        Self {
            audit_retention_ns: DEFAULT_AUDIT_RETENTION_NS,
            uploads,
            admin_only_schedules: false,
            require_second_factor: false,
            public_url: String::new(),
            oidc_provider_name: None,
            time_zone: TimeZone::UTC,
        }
    }
}

/// The shared dependencies of the services. Each service takes only those it needs.
struct SharedDeps {
    records: Records,
    home: Arc<Drive>,
    clock: Clock,
    random: fn(&mut [u8]),
    secrets_key: Arc<SecretsKey>,
    callers: Arc<Callers>,
    hosts: Arc<HostDevices>,
    drives: Arc<Drives>,
    access: Arc<Access>,
}

impl SharedDeps {
    fn new(deps: ServicesDeps, settings: &ServicesSettings) -> Result<Self> {
        let catalog = deps.store.catalog(ProjectNumber::HOME, deps.clock.now())?;
        let records = Records::new(catalog, &deps, settings.audit_retention_ns);
        format::initialize(&records)?;

        let secrets_key = SecretsKey::new(&deps, &records);
        let callers = Callers::new(&deps, &records, settings);
        let hosts = HostDevices::new(&deps, &records);
        let drives = Drives::new(&deps, &records, &hosts);
        let recent_views = access::RecentViews::new(deps.clock.clone(), settings.time_zone.clone());
        let access = Access::new(&records, &callers, &drives, recent_views);

        Ok(Self {
            records,
            home: deps.home,
            clock: deps.clock,
            random: deps.random,
            secrets_key,
            callers,
            hosts,
            drives,
            access,
        })
    }
}

/// The container for all services of a server. It also implements the operations that span several
/// services: sweeps (periodic cleanup), user removal and project splits.
pub struct Services {
    records: Records,
    store: Arc<dyn ProjectStore>,
    home: Arc<Drive>,
    /// The public URL, used as the prefix of links.
    public_url: String,
    /// The display name of the OpenID provider.
    oidc_provider_name: Option<String>,
    secrets_key: Arc<SecretsKey>,
    callers: Arc<Callers>,
    hosts: Arc<HostDevices>,
    drives: Arc<Drives>,
    access: Arc<Access>,
    audit: Arc<AuditLog>,
    idempotency: Arc<IdempotencyStore>,
    tokens: Arc<Tokens>,
    outdated_devices: OutdatedDevices,
    shares: Arc<ShareLinks>,
    readers: Arc<Readers>,
    moves: Arc<Moves>,
    uploads: Arc<Uploads>,
    transfers: Arc<Transfers>,
    schedules: Arc<Schedules>,
    members: Arc<Members>,
    projects: Arc<Projects>,
    accounts: Arc<Accounts>,
    invites: Arc<Invites>,
    logins: Arc<Logins>,
    /// Held for a project while one of its folders is being turned into a project.
    split_locks: KeyedLocks,
}

impl Services {
    /// Builds the services, and completes any interrupted user removals, moves and splits. The
    /// server should then call [`Services::sweep`] periodically.
    ///
    /// # Errors
    /// `Unsupported` for records in an unsupported format; `Corrupt` for damaged data; store
    /// errors.
    pub fn open(deps: ServicesDeps, settings: ServicesSettings) -> Result<Arc<Self>> {
        let store = deps.store.clone();
        let deps = SharedDeps::new(deps, &settings)?;
        let audit = AuditLog::new(&deps);
        let idempotency = IdempotencyStore::new(&deps);
        let tokens = Tokens::new(&deps);
        let shares = ShareLinks::new(&deps, &settings.public_url);
        let readers = Readers::new(&deps, &shares);
        let moves = Moves::new(&deps, &shares, &readers);
        let uploads = Uploads::new(&deps, &shares, settings.uploads);
        let transfers = Transfers::new(&deps);
        let schedules = Schedules::new(&deps, &tokens, settings.admin_only_schedules);
        let members = Members::new(&deps, &tokens, &shares, &uploads);
        let projects = Projects::new(&deps, &members);
        let accounts = Accounts::new(&deps, &tokens, &members, &projects);
        let invites = Invites::new(&deps, &members, &accounts);
        let logins = Logins::new(&deps, &accounts);

        let services = Arc::new(Self {
            records: deps.records,
            store,
            home: deps.home,
            public_url: settings.public_url,
            oidc_provider_name: settings.oidc_provider_name,
            secrets_key: deps.secrets_key,
            callers: deps.callers,
            hosts: deps.hosts,
            drives: deps.drives,
            access: deps.access,
            audit,
            idempotency,
            tokens,
            outdated_devices: OutdatedDevices::default(),
            shares,
            readers,
            moves,
            uploads,
            transfers,
            schedules,
            members,
            projects,
            accounts,
            invites,
            logins,
            split_locks: KeyedLocks::default(),
        });

        services.drives.reload_settings(ProjectNumber::HOME)?;
        services
            .hosts
            .attach_drive(ProjectNumber::HOME, &services.home)?;

        if let Err(error) = services.finish_user_removals() {
            // The next sweep will retry. A damaged project must not prevent the server from
            // starting.
            tracing::warn!(%error, "cannot finish removing a user");
        }
        if let Err(error) = services.moves.settle_all() {
            tracing::warn!(%error, "cannot finish a move between projects");
        }
        if let Err(error) = services.settle_splits() {
            tracing::warn!(%error, "cannot finish turning a folder into a project");
        }
        Ok(services)
    }

    /// Returns the drive of `home`, the first project.
    pub fn home(&self) -> &Arc<Drive> {
        &self.home
    }

    /// Returns the server's record store.
    pub fn records(&self) -> &Records {
        &self.records
    }

    /// Returns the service that authenticates callers.
    pub fn callers(&self) -> &Callers {
        &self.callers
    }

    /// Returns the registry of host devices.
    pub fn hosts(&self) -> &Arc<HostDevices> {
        &self.hosts
    }

    /// Returns the drives of all projects, for maintenance.
    pub fn drives(&self) -> &Drives {
        &self.drives
    }

    /// Returns the access control service, through which callers open projects.
    pub fn access(&self) -> &Access {
        &self.access
    }

    /// Returns the audit log.
    pub fn audit(&self) -> &AuditLog {
        &self.audit
    }

    /// Returns the store of responses to idempotent requests.
    pub fn idempotency(&self) -> &IdempotencyStore {
        &self.idempotency
    }

    /// Returns the devices that need an upgrade.
    pub fn outdated_devices(&self) -> &OutdatedDevices {
        &self.outdated_devices
    }

    /// Returns the service for device tokens and app passwords.
    pub fn tokens(&self) -> &Tokens {
        &self.tokens
    }

    /// Returns the share link service.
    pub fn shares(&self) -> &ShareLinks {
        &self.shares
    }

    /// Returns the service that tells who can read a file or folder.
    pub fn readers(&self) -> &Readers {
        &self.readers
    }

    /// Returns the service that moves files between projects.
    pub fn moves(&self) -> &Moves {
        &self.moves
    }

    /// Begins to look for the moves between projects that arrive as an upload and a deletion. A
    /// server calls this once, and keeps the result for as long as it runs.
    pub fn recognize_moves(&self) -> Arc<MoveRecognizer> {
        MoveRecognizer::new(&self.moves)
    }

    /// Returns the resumable upload service.
    pub fn uploads(&self) -> &Arc<Uploads> {
        &self.uploads
    }

    /// Returns the transfer service.
    pub fn transfers(&self) -> &Transfers {
        &self.transfers
    }

    /// Returns the schedule service.
    pub fn schedules(&self) -> &Schedules {
        &self.schedules
    }

    /// Returns the project membership service.
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// Returns the project service.
    pub fn projects(&self) -> &Projects {
        &self.projects
    }

    /// Returns the user account service.
    pub fn accounts(&self) -> &Accounts {
        &self.accounts
    }

    /// Returns the invitation service.
    pub fn invites(&self) -> &Invites {
        &self.invites
    }

    /// Returns the service for logins and browser sessions.
    pub fn logins(&self) -> &Logins {
        &self.logins
    }

    /// Returns the server's cipher, whose key persists across restarts. The key is generated on
    /// first use.
    ///
    /// # Errors
    /// `Corrupt` for a damaged key; catalog errors. A full disk is not an error, but the key is
    /// then not persisted and changes at the next start.
    pub fn cipher(&self) -> Result<&larder_core::DeterministicCipher> {
        self.secrets_key.cipher()
    }

    /// Returns the display name of the OpenID provider, if one is configured.
    pub fn oidc_provider_name(&self) -> Option<&str> {
        self.oidc_provider_name.as_deref()
    }

    /// Returns the URL of `path` on this server, or the path itself if the public URL is not known.
    pub fn url_for(&self, path: &str) -> String {
        format!("{}{path}", self.public_url)
    }
}

/// Runs `attempt`, a transaction with optimistic locking, and retries it after a `Conflict`.
///
/// # Errors
/// The error of the last attempt; `Conflict` after 100 of them.
pub fn retry<T>(attempt: impl FnMut() -> Result<T>) -> Result<T> {
    retry_on_conflict(|error: &Error| error.kind() == ErrorKind::Conflict, attempt)
}
