//! Test helpers: services on top of in-memory projects, with fault injection in the catalog of
//! `home`.

use larder_core::{ErrorKind, Name, NodeId, Result, Role, Timestamp};
use larder_drive::{Actor, Clock, Drive, DriveDeps, DriveSettings, Frontend, WriteTarget};
use larder_services::{
    Caller, MemberRecord, NewMember, NewProject, NewUser, ProjectChange, ProjectRecord,
    RequestClient, ServerRole, Services, ServicesDeps, ServicesSettings, retry,
};
use larder_store::memory::{MemoryChunks, MemoryKv, MemoryProjects};
use larder_store::{Catalog, Commit, Durability, KvCatalog, Op, ProjectStore};
use larder_testkit::faulty::{Faults, Faulty};
use std::cell::Cell;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The password of every user.
pub const PASSWORD: &str = "long enough";
/// A hash of [`PASSWORD`] whose memory cost is so low that verifying it takes no time.
const CHEAP_HASH: &str =
    "$argon2id$v=19$m=8,t=1,p=1$YSBzYWx0IG9mIHRlc3RzIQ$67t/jZPQ/81Bm48O7fghQ/OQBu5v3qO3MbYY93JZHME";
pub const SECOND: i64 = 1_000_000_000;
pub const DAY: i64 = 24 * 3600 * SECOND;

/// Fills `bytes` with a value that no other call in the same test returns.
///
/// Ids determine the order of records with the same timestamp, so each test thread has its own
/// sequence, which does not depend on the tests that run in parallel. Spawned threads share a
/// separate sequence.
pub fn random(bytes: &mut [u8]) {
    thread_local!(static OWN: Cell<u64> = const { Cell::new(1) });
    static SHARED: AtomicU64 = AtomicU64::new(1 << 32);
    let is_test_thread = std::thread::current()
        .name()
        .is_some_and(|name| name.contains("::"));
    let number = if is_test_thread {
        OWN.replace(OWN.get() + 1)
    } else {
        SHARED.fetch_add(1, Ordering::Relaxed)
    };
    blake3::Hasher::new()
        .update(&number.to_le_bytes())
        .finalize_xof()
        .fill(bytes);
}

/// The operator, who acts on behalf of no user.
pub fn operator() -> Caller {
    Caller::operator("")
}

/// Returns the error kind of `outcome`, and panics if it succeeded.
#[track_caller]
pub fn error_kind<T>(outcome: Result<T>) -> ErrorKind {
    outcome.err().expect("the call is rejected").kind()
}

/// A store on which the services can be reopened repeatedly, as after a crash.
pub struct Store {
    pub catalog: Arc<dyn Catalog>,
    pub projects: Arc<MemoryProjects>,
    pub clock: Clock,
    pub faults: Faults,
    /// The faults of the chunks in `home`.
    pub chunk_faults: Faults,
    /// The settings with which the services are opened.
    pub settings: ServicesSettings,
}

impl Store {
    pub fn new() -> Self {
        let clock = Clock::manual(Timestamp::new(1_767_225_600, 0));
        let faults = Faults::default();
        let catalog =
            KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("the catalog opens");
        let catalog: Arc<dyn Catalog> = Arc::new(Faulty::new(catalog, faults.clone()));
        let projects = Arc::new(MemoryProjects::new(catalog.clone()));
        Self {
            catalog,
            projects,
            clock,
            faults,
            chunk_faults: Faults::default(),
            settings: ServicesSettings::default(),
        }
    }

    pub fn open(&self) -> Result<Arc<Services>> {
        self.open_with(self.projects.clone())
    }

    /// Opens the services with `store` in place of the usual project store, for example a wrapper
    /// that simulates damage.
    pub fn open_with(&self, store: Arc<dyn ProjectStore>) -> Result<Arc<Services>> {
        let Self { catalog, clock, .. } = self;
        let chunks = Arc::new(Faulty::new(
            MemoryChunks::default(),
            self.chunk_faults.clone(),
        ));
        let deps = DriveDeps {
            chunks,
            catalog: catalog.clone(),
            clock: clock.clone(),
            random,
        };
        let home = Drive::open(deps, DriveSettings::default())?;
        let deps = ServicesDeps {
            store,
            home,
            clock: clock.clone(),
            random,
        };
        Services::open(deps, self.settings.clone())
    }

    pub fn commit(&self, ops: Vec<Op>) {
        let at = self.clock.now();
        let commit = Commit {
            at,
            op_id: None,
            preconditions: Vec::new(),
            ops,
            durability: Durability::Power,
        };
        self.catalog
            .commit(commit)
            .expect("the change is committed");
    }
}

/// Returns new services and their store.
pub fn services() -> (Arc<Services>, Store) {
    let store = Store::new();
    (store.open().expect("the services open"), store)
}

/// Returns a request to add a user.
pub fn user(name: &str, server_role: ServerRole, home_role: Option<Role>) -> NewUser {
    let name = name.to_owned();
    NewUser {
        name,
        password: Some(PASSWORD.to_owned()),
        server_role: Some(server_role),
        role: home_role,
        display_name: None,
        email: None,
        quota: None,
    }
}

/// Adds a user who is a member of `home`. An owner also becomes an admin.
pub fn add_home_member(services: &Services, name: &str, role: Role) {
    services
        .accounts()
        .add_with_hash(name, role, CHEAP_HASH)
        .expect("the user is added");
}

/// Like [`add_home_member`], but with an audit event and a real password hash, which is slow.
pub fn add_as_operator(services: &Services, name: &str, role: Role) {
    let server_role = if role == Role::Owner {
        ServerRole::Admin
    } else {
        ServerRole::User
    };
    let added = services
        .accounts()
        .add(&operator(), user(name, server_role, Some(role)));
    added
        .and_then(|added| added.commit())
        .expect("the user is added");
}

/// Logs in with the password.
pub fn log_in(services: &Services, name: &str) -> Option<Caller> {
    services
        .accounts()
        .verify(name, PASSWORD)
        .expect("the account is readable")
}

/// Returns `caller` as if its request came from a client at 10.0.0.1 that identifies itself as
/// `name`.
pub fn sent_by(caller: Caller, name: &str) -> Caller {
    let client = RequestClient::new(
        IpAddr::from([10, 0, 0, 1]),
        name.as_bytes(),
        "0123456789abcdef",
    );
    Caller {
        client: Some(Arc::new(client)),
        ..caller
    }
}

/// Adds users who are members only of their private project, and logs them in.
pub fn users<const N: usize>(services: &Services, names: [&str; N]) -> [Caller; N] {
    names.map(|name| {
        services
            .accounts()
            .add_with_hash(name, None, CHEAP_HASH)
            .expect("the user is added");
        log_in(services, name).expect("the password is right")
    })
}

/// Returns a request to add a project.
pub fn new_project(name: &str) -> NewProject {
    NewProject {
        name: name.to_owned(),
        quota: None,
        history_days: None,
    }
}

/// Adds a project that belongs to `caller`.
pub fn add_project(services: &Services, caller: &Caller, name: &str) -> ProjectRecord {
    let added = retry(|| services.projects().add(caller, new_project(name))?.commit());
    added.expect("the project is added")
}

/// Gives a user a role in a project. A user who is not yet a member is added by an admin, because
/// other callers would need the user's consent.
pub fn set_role(
    services: &Services,
    caller: &Caller,
    project: &str,
    user: &str,
    role: Role,
) -> Result<MemberRecord> {
    let new = NewMember {
        user: user.to_owned(),
        role,
    };
    let members = services.members().list(caller, project, None, 1000)?.items;
    let is_member = members.iter().any(|member| member.user == user);
    let caller = if is_member {
        caller.clone()
    } else {
        Caller::operator(&caller.user)
    };
    retry(|| {
        services
            .members()
            .set(&caller, project, new.clone())?
            .commit()
    })
}

/// Changes the name under which `caller` sees a project.
pub fn rename(services: &Services, caller: &Caller, project: &str, name: &str) -> Result<()> {
    let current = services.projects().info(caller, project)?.project;
    let change = ProjectChange {
        name: Some(name.to_owned()),
        ..ProjectChange::default()
    };
    services
        .projects()
        .change(caller, &current, change)
        .map(drop)
}

/// Stores a file of `len` bytes.
pub fn write(drive: &Arc<Drive>, name: &str, len: usize) -> Result<()> {
    let mut upload = drive.upload();
    upload.write(&vec![b'x'; len])?;
    let name = Name::new(name)?;
    let target = WriteTarget {
        parent: NodeId::ROOT,
        name,
        expect: Vec::new(),
        mtime: None,
        mode: 0o644,
    };
    upload
        .finish(&Actor::new(Frontend::Dav, 0, 0, "ann"), target)
        .map(drop)
}
