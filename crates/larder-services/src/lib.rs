//! The people of a server: accounts, tokens, and what each of them may do in a project.
//!
//! [`Team`] hands out services, such as [`Accounts`] and [`Uploads`]. Each owns its state, and gets the
//! services that it uses when it is made, so none depends on a later one. [`Access::enter`] is the only way
//! to a project's drive: it decides what a caller may do there.
//!
//! Everything is stored as versioned records of the server's catalog, so concurrent changes conflict instead
//! of undoing each other, and each change is recorded in the audit log by the commit that makes it.
//!
//! In `# Errors` sections, errors of the catalog or the store are those of [`larder_store::Catalog`]:
//! `Corrupt` for damaged data, `NoSpace` or `QuotaExceeded` for a full disk, and `OutOfMemory` or
//! `Unavailable` if the system lacks other resources.
//!
//! This crate knows no HTTP. All calls block: asynchronous callers run them on a blocking thread, except
//! those that say that they are cheap enough for each request.

#![warn(unreachable_pub)]

mod access;
mod accounts;
mod audit;
mod cache;
mod callers;
mod drives;
mod format;
mod holders;
mod idempotency;
mod invites;
mod logins;
mod members;
mod passwords;
mod projects;
mod records;
mod removal;
mod schedules;
mod seal_key;
mod shares;
mod sweeps;
mod tokens;
mod transfers;
mod uploads;

pub use access::{Access, HOME, ProjectAction, ProjectHandle, VisibleProject, permit};
pub use accounts::{ADMIN, Accounts, NewPassword, WRONG_CODE, WRONG_PASSWORD};
pub use audit::{AuditFilter, AuditLog};
pub use callers::{AccountStamp, Caller, Callers, OPERATOR, PRESENCE, Proof, SERVER, STRANGER};
pub use drives::Drives;
pub use holders::{CacheLink, Caches, HolderConnection, Holders, ListedHolder};
pub use idempotency::{FirstAnswer, MultiStepRequest, RepeatableRequest, Repeats, RequestName, StepIds};
pub use invites::{Invites, Joined, SignUp};
pub use larder_messages::{
    AccountState, NewInvite, NewMember, NewProject, NewShare, NewUser, ProjectChange, Resolution, RunOutcome,
    Scopes, ServerRole, ServerTask, ShareKind, ShareUpdate, TokenKind, UserChange,
};
pub use logins::{
    ConfirmedIdentity, ListedSession, LogInLink, LogIns, NewPasskey, PREFERENCES_MAX_BYTES, TotpSecret,
};
pub use members::{ChangedMember, Members};
pub use passwords::{PASSWORD_MAX_BYTES, generated_password};
pub use projects::{ListedProject, Projects};
pub use records::{
    Account, AuditEntry, AuditEvent, BrowserSession, FolderPair, FormerHistory, GuardRecord, Invite, LastRun,
    LastUse, LinkVisits, LinkedIdentity, LoggedTransferEvent, Member, Passkey, Precondition, Prepared,
    Project, RecordChanges, RecordPage, Records, RequestClient, Schedule, ScheduledRun, ScheduledTask,
    SecondFactor, ShareLink, Stored, Token, Transfer, UnknownFields, Upload, UploadState, UploadedFile,
    Versioned, is_token,
};
pub use schedules::{ClaimedRun, NewSchedule, RunClaim, RunReport, Schedules};
pub use shares::{OpenShare, ShareLinks};
pub use tokens::{NewToken, Tokens};
pub use transfers::{NewTransfer, TransferFilter, TransferNews, TransferReport, TransferStatus, Transfers};
pub use uploads::{
    NewUpload, NumberedPiece, PieceWriter, Pieces, UploadDestination, UploadSettings, UploadStatus, Uploads,
};

use larder_core::{DAY_NS, Error, ErrorKind, ProjectNumber, Result};
use larder_drive::{Clock, Drive, retry_on_conflict};
use larder_store::ProjectStore;
use seal_key::SealKey;
use std::sync::Arc;

/// How long events of the audit log are kept by default: a year.
const AUDIT_NS: i64 = 365 * DAY_NS;

/// The dependencies of a team.
#[derive(Clone)]
pub struct TeamParts {
    /// The catalogs and chunks of all projects. The catalog of the first one has the records of the whole
    /// server.
    pub store: Arc<dyn ProjectStore>,
    /// The drive of the first project. It is built on the catalog in `store`.
    pub home: Arc<Drive>,
    /// The only source of the time.
    pub clock: Clock,
    /// Fills a slice with unpredictable bytes.
    pub random: fn(&mut [u8]),
}

/// Settings of a team.
#[derive(Clone, Debug)]
pub struct TeamSettings {
    /// How long events of the audit log are kept, in nanoseconds.
    pub audit_ns: i64,
    /// Sizes and limits of uploads that can be resumed.
    pub uploads: UploadSettings,
    /// The public URL of the server, without a slash at its end; empty if it is not known.
    pub public_url: String,
    /// The display name of the OpenID provider with which people can log in, if there is one.
    pub provider: Option<String>,
}

impl Default for TeamSettings {
    fn default() -> Self {
        let uploads = UploadSettings::default();
        Self { audit_ns: AUDIT_NS, uploads, public_url: String::new(), provider: None }
    }
}

/// What services are made of. Each takes only the parts that it needs.
struct ServiceParts {
    records: Records,
    home: Arc<Drive>,
    clock: Clock,
    random: fn(&mut [u8]),
    seal_key: Arc<SealKey>,
    callers: Arc<Callers>,
    holders: Arc<Holders>,
    drives: Arc<Drives>,
    access: Arc<Access>,
}

impl ServiceParts {
    fn new(parts: TeamParts, audit_ns: i64) -> Result<Self> {
        let catalog = parts.store.catalog(ProjectNumber::HOME, parts.clock.now())?;
        let records = Records::new(catalog, &parts, audit_ns);
        format::initialize(&records)?;
        let seal_key = SealKey::new(&parts, &records);
        let callers = Callers::new(&parts, &records);
        let holders = Holders::new(&parts, &records);
        let drives = Drives::new(&parts, &records, &holders);
        let access = Access::new(&records, &callers, &drives);
        let TeamParts { home, clock, random, .. } = parts;
        Ok(Self { records, home, clock, random, seal_key, callers, holders, drives, access })
    }
}

/// The people of a server. It hands out the services, and does what concerns all of them: sweeps and the
/// removal of users.
pub struct Team {
    records: Records,
    store: Arc<dyn ProjectStore>,
    home: Arc<Drive>,
    /// The public URL, with which links begin.
    public_url: String,
    /// The display name of the OpenID provider.
    provider: Option<String>,
    seal_key: Arc<SealKey>,
    callers: Arc<Callers>,
    holders: Arc<Holders>,
    drives: Arc<Drives>,
    access: Arc<Access>,
    audit: Arc<AuditLog>,
    repeats: Arc<Repeats>,
    tokens: Arc<Tokens>,
    shares: Arc<ShareLinks>,
    uploads: Arc<Uploads>,
    transfers: Arc<Transfers>,
    schedules: Arc<Schedules>,
    members: Arc<Members>,
    projects: Arc<Projects>,
    accounts: Arc<Accounts>,
    invites: Arc<Invites>,
    logins: Arc<LogIns>,
}

impl Team {
    /// Opens the team of a server, and finishes interrupted removals of users. A server then calls
    /// [`Team::sweep`] from time to time.
    ///
    /// # Errors
    /// `Unsupported` for records in an old format; `Corrupt` for damaged data; errors of the store.
    pub fn open(parts: TeamParts, settings: TeamSettings) -> Result<Arc<Self>> {
        let store = parts.store.clone();
        let parts = ServiceParts::new(parts, settings.audit_ns)?;
        let audit = AuditLog::new(&parts);
        let repeats = Repeats::new(&parts);
        let tokens = Tokens::new(&parts);
        let shares = ShareLinks::new(&parts, &settings.public_url);
        let uploads = Uploads::new(&parts, settings.uploads);
        let transfers = Transfers::new(&parts);
        let schedules = Schedules::new(&parts, &tokens);
        let members = Members::new(&parts, &tokens, &shares, &uploads);
        let projects = Projects::new(&parts, &members);
        let accounts = Accounts::new(&parts, &tokens, &members);
        let invites = Invites::new(&parts, &members, &accounts);
        let logins = LogIns::new(&parts, &accounts);
        let ServiceParts { records, home, seal_key, callers, holders, drives, access, .. } = parts;
        let TeamSettings { public_url, provider, .. } = settings;
        let team = Arc::new(Self {
            records,
            store,
            home,
            public_url,
            provider,
            seal_key,
            callers,
            holders,
            drives,
            access,
            audit,
            repeats,
            tokens,
            shares,
            uploads,
            transfers,
            schedules,
            members,
            projects,
            accounts,
            invites,
            logins,
        });
        team.drives.renew_settings(ProjectNumber::HOME)?;
        team.holders.find_held(ProjectNumber::HOME, &team.home)?;
        if let Err(error) = team.end_leaving_accounts() {
            // The next sweep goes on. A damaged project must not keep a server from starting.
            tracing::warn!(%error, "removal of a user not finished");
        }
        Ok(team)
    }

    /// Returns the drive of the first project.
    pub fn home(&self) -> &Arc<Drive> {
        &self.home
    }

    /// Returns the records of the server.
    pub fn records(&self) -> &Records {
        &self.records
    }

    /// Returns the credentials of callers.
    pub fn callers(&self) -> &Callers {
        &self.callers
    }

    /// Returns the devices that hold contents.
    pub fn holders(&self) -> &Arc<Holders> {
        &self.holders
    }

    /// Returns the drives of all projects, to maintain them.
    pub fn drives(&self) -> &Drives {
        &self.drives
    }

    /// Returns the way into projects.
    pub fn access(&self) -> &Access {
        &self.access
    }

    /// Returns the audit log.
    pub fn audit(&self) -> &AuditLog {
        &self.audit
    }

    /// Returns the answers to repeated requests.
    pub fn repeats(&self) -> &Repeats {
        &self.repeats
    }

    /// Returns the tokens of devices, and app passwords.
    pub fn tokens(&self) -> &Tokens {
        &self.tokens
    }

    /// Returns the share links.
    pub fn shares(&self) -> &ShareLinks {
        &self.shares
    }

    /// Returns the uploads that can be resumed.
    pub fn uploads(&self) -> &Arc<Uploads> {
        &self.uploads
    }

    /// Returns the transfers.
    pub fn transfers(&self) -> &Transfers {
        &self.transfers
    }

    /// Returns the schedules.
    pub fn schedules(&self) -> &Schedules {
        &self.schedules
    }

    /// Returns the members of projects.
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// Returns the projects.
    pub fn projects(&self) -> &Projects {
        &self.projects
    }

    /// Returns the accounts of users.
    pub fn accounts(&self) -> &Accounts {
        &self.accounts
    }

    /// Returns the invitations.
    pub fn invites(&self) -> &Invites {
        &self.invites
    }

    /// Returns the sessions of browsers, and the ways to begin one.
    pub fn logins(&self) -> &LogIns {
        &self.logins
    }

    /// Returns the sealer of this server, whose key stays the same after a restart. The first call generates
    /// the key.
    ///
    /// # Errors
    /// `Corrupt` for a damaged key; errors of the catalog, except for a full disk: then the key is new after
    /// the next start.
    pub fn sealer(&self) -> Result<&larder_core::Sealer> {
        self.seal_key.sealer()
    }

    /// Returns the display name of the OpenID provider with which people can log in, if there is one.
    pub fn provider(&self) -> Option<&str> {
        self.provider.as_deref()
    }

    /// Returns the URL of `path` on this server, or the path itself if the public URL is not known.
    pub fn link(&self, path: &str) -> String {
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
