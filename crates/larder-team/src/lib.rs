//! The people of a server: accounts, tokens, and what each of them may do in a project.
//!
//! [`Team`] authenticates callers, and [`Team::enter`] is the only way to a project's drive: it decides what
//! a caller may do there. Everything is stored as versioned records of the server's catalog, so concurrent
//! changes conflict instead of undoing each other, and each change is recorded in the audit log by the commit
//! that makes it.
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
mod cursor;
mod drives;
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
mod shares;
mod sweeps;
mod tokens;
mod transfers;
mod upgrade;
mod uploads;

pub use access::{HOME, ProjectAction, ProjectHandle, VisibleProject, permit};
pub use accounts::{ADMIN, NewPassword, NewUser, UserChange, WRONG_CODE, WRONG_PASSWORD};
pub use audit::AuditFilter;
pub use callers::{AccountStamp, Caller, OPERATOR, PRESENCE, Proof, SERVER, STRANGER};
pub use cursor::Sealer;
pub use holders::{HolderConnection, ListedHolder};
pub use idempotency::{FirstAnswer, MultiStepRequest, RepeatableRequest, RequestName, StepIds};
pub use invites::{Joined, NewInvite, SignUp};
pub use logins::{
    ConfirmedIdentity, ListedSession, LogInLink, NewPasskey, PREFERENCES_MAX_BYTES, TotpSecret,
};
pub use members::{ChangedMember, NewMember};
pub use passwords::{PASSWORD_MAX_BYTES, generated_password};
pub use projects::{ListedProject, NewProject, ProjectChange};
pub use records::{
    Account, AccountState, AuditEntry, AuditEvent, BrowserSession, FolderPair, FormerHistory, GuardRecord,
    Invite, LastRun, LastUse, LinkVisits, LinkedIdentity, LoggedTransferEvent, Member, Passkey, Precondition,
    Prepared, Project, RecordChanges, RecordPage, Records, RequestClient, Resolution, RunOutcome, Schedule,
    ScheduledRun, ScheduledTask, Scopes, SecondFactor, ServerRole, ServerTask, ShareKind, ShareLink, Stored,
    Token, TokenKind, Transfer, UnknownFields, Upload, UploadState, UploadedFile, Versioned, is_token,
};
pub use schedules::{ClaimedRun, NewSchedule, RunClaim, RunReport};
pub use shares::{ListedShare, NewShare, OpenShare, ShareChange};
pub use tokens::NewToken;
pub use transfers::{NewTransfer, TransferFilter, TransferNews, TransferReport, TransferStatus};
pub use uploads::{
    NewUpload, NumberedPiece, PieceWriter, Pieces, UploadDestination, UploadSettings, UploadStatus,
};

use access::OwnProjects;
use cache::Cache;
use callers::Identity;
use callers::TokenUses;
use drives::QuotaShare;
use holders::Holders;
use larder_core::{Error, ErrorKind, ProjectNumber, Result};
use larder_drive::{Clock, Drive, KeyedLocks, retry_on_conflict};
use larder_store::ProjectStore;
use logins::LogInLinks;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, OnceLock, Weak};
use transfers::RunningTransfers;
use uploads::Writers;

const DAY_NS: i64 = 24 * 3600 * 1_000_000_000;
/// How long events of the audit log are kept by default: a year.
const AUDIT_NS: i64 = 365 * DAY_NS;

/// The dependencies of a team.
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

/// The people of a server.
pub struct Team {
    /// This team, for the drives that ask it for quotas.
    this: Weak<Self>,
    records: Records,
    store: Arc<dyn ProjectStore>,
    home: Arc<Drive>,
    /// The open drives of the other projects.
    drives: Mutex<HashMap<ProjectNumber, Arc<Drive>>>,
    clock: Clock,
    random: fn(&mut [u8]),
    /// Accounts that can log in, by name.
    identities: Cache<String, Identity>,
    /// Tokens that were used recently, by key.
    live_tokens: Cache<Vec<u8>, Token>,
    /// Sessions that were used recently, by key.
    live_sessions: Cache<Vec<u8>, BrowserSession>,
    /// The links with which other browsers can log in.
    log_in_links: LogInLinks,
    /// The projects of users, by the name of the user.
    own_projects: Cache<String, OwnProjects>,
    shares: Cache<ProjectNumber, Arc<QuotaShare>>,
    token_uses: TokenUses,
    uploads: UploadSettings,
    /// The public URL, with which links begin.
    public_url: String,
    /// The display name of the OpenID provider.
    provider: Option<String>,
    /// The pieces of uploads that are being received.
    writers: Writers,
    /// The devices that send contents which the server lacks.
    holders: Holders,
    /// Lets one request at a time publish an upload.
    publications: KeyedLocks,
    /// The requests with several commits that are being carried out.
    open_requests: KeyedLocks,
    /// The progress of transfers.
    running: RunningTransfers,
    /// Seals cursors, once one was needed.
    sealer: OnceLock<Sealer>,
}

impl Team {
    /// Opens the team of a server. Migrates the records of earlier releases, and finishes interrupted
    /// removals of users. A server then calls [`Team::sweep`] from time to time.
    ///
    /// The first record raises the format version of the log, so that earlier releases refuse to open it.
    ///
    /// # Errors
    /// `Corrupt` for damaged data; errors of the store.
    pub fn open(parts: TeamParts, settings: TeamSettings) -> Result<Arc<Self>> {
        let TeamParts { store, home, clock, random } = parts;
        let catalog = store.catalog(ProjectNumber::HOME, clock.now())?;
        let team = Arc::new_cyclic(|this| Self {
            this: this.clone(),
            records: Records::new(catalog, home.clone(), random, settings.audit_ns),
            store,
            home,
            drives: Mutex::default(),
            clock,
            random,
            identities: Cache::default(),
            live_tokens: Cache::default(),
            live_sessions: Cache::default(),
            log_in_links: LogInLinks::default(),
            own_projects: Cache::default(),
            shares: Cache::default(),
            token_uses: TokenUses::default(),
            uploads: settings.uploads,
            public_url: settings.public_url,
            provider: settings.provider,
            writers: Writers::default(),
            holders: Holders::default(),
            publications: KeyedLocks::default(),
            open_requests: KeyedLocks::default(),
            running: RunningTransfers::default(),
            sealer: OnceLock::new(),
        });
        team.upgrade()?;
        team.renew_settings(ProjectNumber::HOME)?;
        team.find_held(ProjectNumber::HOME, &team.home)?;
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
