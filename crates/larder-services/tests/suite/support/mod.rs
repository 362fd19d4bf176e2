//! A team over projects in memory, with faults in the catalog of `home`.

use larder_core::{ErrorKind, Name, NodeId, Result, Role, Timestamp};
use larder_drive::{Actor, Clock, Door, Drive, DriveParts, DriveSettings, WriteTarget};
use larder_store::faulty::{Faults, Faulty};
use larder_store::memory::{MemoryChunks, MemoryKv, MemoryProjects};
use larder_store::{Catalog, Commit, Durability, KvCatalog, Op, ProjectStore};
use larder_team::{
    Caller, Member, NewMember, NewProject, NewUser, Project, RequestClient, ServerRole, Team, TeamParts,
    TeamSettings, retry,
};
use std::cell::Cell;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The password of every user.
pub const PASSWORD: &str = "long enough";
pub const SECOND: i64 = 1_000_000_000;
pub const DAY: i64 = 24 * 3600 * SECOND;

/// Fills `bytes` with bytes that differ from those of every other call in the same test.
///
/// Ids decide the order of records from the same instant. So the thread of a test has a sequence of its own,
/// which does not depend on the tests that run in parallel. Spawned threads share another sequence.
pub fn random(bytes: &mut [u8]) {
    thread_local!(static OWN: Cell<u64> = const { Cell::new(1) });
    static SHARED: AtomicU64 = AtomicU64::new(1 << 32);
    let is_test_thread = std::thread::current().name().is_some_and(|name| name.contains("::"));
    let number =
        if is_test_thread { OWN.replace(OWN.get() + 1) } else { SHARED.fetch_add(1, Ordering::Relaxed) };
    blake3::Hasher::new().update(&number.to_le_bytes()).finalize_xof().fill(bytes);
}

/// The operator, who acts on behalf of no user.
pub fn operator() -> Caller {
    Caller::operator("")
}

/// Returns the kind of the error of `outcome`.
#[track_caller]
pub fn refusal<T>(outcome: Result<T>) -> ErrorKind {
    outcome.err().expect("the call is refused").kind()
}

/// A store whose team can be opened again and again, as after a crash.
pub struct Store {
    pub catalog: Arc<dyn Catalog>,
    pub projects: Arc<MemoryProjects>,
    pub clock: Clock,
    pub faults: Faults,
}

impl Store {
    pub fn new() -> Self {
        let clock = Clock::manual(Timestamp::new(1_767_225_600, 0));
        let faults = Faults::default();
        let catalog = KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("the catalog opens");
        let catalog: Arc<dyn Catalog> = Arc::new(Faulty::new(catalog, faults.clone()));
        let projects = Arc::new(MemoryProjects::new(catalog.clone()));
        Self { catalog, projects, clock, faults }
    }

    pub fn open(&self) -> Result<Arc<Team>> {
        self.open_over(self.projects.clone())
    }

    /// Opens the team over another view of the projects.
    pub fn open_over(&self, store: Arc<dyn ProjectStore>) -> Result<Arc<Team>> {
        let Self { catalog, clock, .. } = self;
        let chunks = Arc::new(MemoryChunks::default());
        let parts = DriveParts { chunks, catalog: catalog.clone(), clock: clock.clone(), random };
        let home = Drive::open(parts, DriveSettings::default())?;
        let parts = TeamParts { store, home, clock: clock.clone(), random };
        Team::open(parts, TeamSettings::default())
    }

    pub fn commit(&self, ops: Vec<Op>) {
        let at = self.clock.now();
        let commit = Commit { at, op_id: None, expect: Vec::new(), ops, durability: Durability::Power };
        self.catalog.commit(commit).expect("the change is committed");
    }
}

/// Returns a new team and its store.
pub fn team() -> (Arc<Team>, Store) {
    let store = Store::new();
    (store.open().expect("the team opens"), store)
}

/// Returns a user to add.
pub fn user(name: &str, server_role: ServerRole, home: Option<Role>) -> NewUser {
    let name = name.to_owned();
    NewUser {
        name,
        password: Some(PASSWORD.to_owned()),
        server_role: Some(server_role),
        role: home,
        email: None,
        quota: None,
    }
}

/// Adds a user who is a member of `home`; an owner is an admin, too.
pub fn add(team: &Team, name: &str, role: Role) {
    let server_role = if role == Role::Owner { ServerRole::Admin } else { ServerRole::User };
    let added = team.accounts().add(&operator(), user(name, server_role, Some(role)));
    added.and_then(|added| added.commit()).expect("the user is added");
}

/// Logs in with the password.
pub fn log_in(team: &Team, name: &str) -> Option<Caller> {
    team.accounts().verify(name, PASSWORD).expect("the account is readable")
}

/// Returns the same caller in a request of a client at 10.0.0.1 that calls itself `name`.
pub fn sent_by(caller: Caller, name: &str) -> Caller {
    let client = RequestClient::new(IpAddr::from([10, 0, 0, 1]), name.as_bytes(), "0123456789abcdef");
    Caller { client: Some(Arc::new(client)), ..caller }
}

/// Adds users who are members of no project, and logs them in.
pub fn users<const N: usize>(team: &Team, names: [&str; N]) -> [Caller; N] {
    names.map(|name| {
        let added = team.accounts().add(&operator(), user(name, ServerRole::User, None));
        added.and_then(|added| added.commit()).expect("the user is added");
        log_in(team, name).expect("the password is right")
    })
}

/// Returns a project to add.
pub fn new_project(name: &str) -> NewProject {
    NewProject { name: name.to_owned(), quota: None, history_days: None }
}

/// Adds a project that belongs to `by`.
pub fn add_project(team: &Team, by: &Caller, name: &str) -> Project {
    let added = retry(|| team.projects().add(by, new_project(name))?.commit());
    added.expect("the project is added")
}

/// Gives a user a role in a project. An admin adds those who are not members yet: others have to ask.
pub fn set_role(team: &Team, by: &Caller, project: &str, user: &str, role: Role) -> Result<Member> {
    let new = NewMember { user: user.to_owned(), role };
    let members = team.members().list(by, project, None, 1000)?.items;
    let is_member = members.iter().any(|member| member.user == user);
    let by = if is_member { by.clone() } else { Caller::operator(&by.user) };
    retry(|| team.members().set(&by, project, new.clone())?.commit())
}

/// Stores a file of `len` bytes.
pub fn write(drive: &Arc<Drive>, name: &str, len: usize) -> Result<()> {
    let mut upload = drive.upload();
    upload.write(&vec![b'x'; len])?;
    let name = Name::new(name)?;
    let target = WriteTarget { parent: NodeId::ROOT, name, expect: Vec::new(), mtime: None, mode: 0o644 };
    upload.finish(&Actor::new(Door::Dav, 0, 0, "ann"), target).map(drop)
}
