//! Tests which log-ins are remembered, and how credentials are read.

use super::*;
use crate::system::counted;
use futures_util::FutureExt;
use larder_core::{ErrorKind, ProjectNumber, Role, Timestamp};
use larder_drive::{Clock, Drive, DriveParts, DriveSettings};
use larder_store::KvCatalog;
use larder_store::faulty::{Faults, Faulty, StoreCall};
use larder_store::memory::{MemoryChunks, MemoryKv, MemoryProjects};
use larder_team::{NewUser, ServerRole, TeamParts, TeamSettings, UserChange};
use larder_testkit::fuzz;
use totp_rs::{Builder, Secret};

/// The address of the client.
const CLIENT: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

/// A server with the user `ann`, who has logged in.
struct Login {
    auth: Arc<Auth>,
    headers: HeaderMap,
    faults: Faults,
}

impl Login {
    fn new() -> Self {
        let clock = Clock::manual(Timestamp(0));
        let faults = Faults::default();
        let catalog = KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("catalog opens");
        let catalog = Arc::new(Faulty::new(catalog, faults.clone()));
        let random = counted;
        let chunks = Arc::new(MemoryChunks::default());
        let parts = DriveParts { chunks, catalog: catalog.clone(), clock: clock.clone(), random };
        let home = Drive::open(parts, DriveSettings::default()).expect("drive opens");
        let parts = TeamParts { store: Arc::new(MemoryProjects::new(catalog)), home, clock, random };
        let team = Team::open(parts, TeamSettings::default()).expect("team opens");
        let value = format!("Basic {}", STANDARD.encode("ann:long enough"));
        let value = HeaderValue::from_str(&value).expect("the header is valid");
        let headers = HeaderMap::from_iter([(header::AUTHORIZATION, value)]);
        let login = Self { auth: Arc::new(Auth::new(team, random)), headers, faults };
        login.add("ann", Role::Editor);
        login.identify().expect("the password is right");
        assert!(login.is_remembered());
        login
    }

    fn add(&self, name: &str, home: Role) {
        let new = NewUser {
            name: name.to_owned(),
            password: Some("long enough".to_owned()),
            server_role: Some(ServerRole::User),
            role: Some(home),
            email: None,
            quota: None,
        };
        let added = self.auth.team().accounts().add(&Caller::operator(""), new);
        added.and_then(|added| added.commit()).expect("the user is added");
    }

    fn identify(&self) -> Result<Caller, Refusal> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        let identify = self.auth.identify(&self.headers, CLIENT);
        runtime.expect("the runtime starts").block_on(identify)
    }

    fn is_remembered(&self) -> bool {
        self.auth.remembered(&self.headers).is_some()
    }
}

#[test]
fn no_password_counts_while_its_account_may_have_changed() {
    let login = Login::new();
    login.add("ben", Role::Editor);
    login.faults.fail(StoreCall::Read, 0, u64::MAX, ErrorKind::Corrupt);
    assert_eq!(login.identify().expect_err("the password may be an old one"), Refusal::Busy);
}

#[test]
fn only_a_change_of_the_own_account_ends_a_login() {
    let login = Login::new();
    login.add("ben", Role::Editor);
    assert!(login.is_remembered());
    let team = login.auth.team();
    team.remove_user(&Caller::operator(""), "ann").expect("the user is removed");
    assert!(!login.is_remembered());
    login.add("ann", Role::Viewer);
    assert!(!login.is_remembered(), "this is another user");
    let ann = login.identify().expect("the password is right");
    assert_eq!(
        team.access().role_in(ProjectNumber::HOME, &ann.user).expect("the index answers"),
        Some(Role::Viewer)
    );
}

#[test]
fn an_account_is_read_again_only_after_a_change() {
    let login = Login::new();
    login.add("ben", Role::Editor);
    assert!(login.is_remembered());
    login.faults.fail(StoreCall::Read, 0, u64::MAX, ErrorKind::Corrupt);
    assert!(login.is_remembered());
}

#[test]
fn credentials_keep_colons_of_the_password() {
    let header = format!("bAsIc {}", STANDARD.encode("me:a:b"));
    assert_eq!(credentials(header.as_bytes()), Some(("me".into(), "a:b".into())));
    for bad in ["", "Basic", "Basic !", "Bearer abc", "Basic bWU="] {
        assert_eq!(credentials(bad.as_bytes()), None, "{bad}");
    }
}

#[test]
fn no_credentials_panic() {
    fuzz(&["Basic bWU6YTpi", "bAsIc OmE="], credentials);
}

#[test]
fn a_password_is_hashed_once_however_it_is_sent() {
    let mut login = Login::new();
    login.add("ben", Role::Editor);
    let pair = STANDARD.encode("ben:long enough");
    let value = |text: String| HeaderValue::from_str(&text).expect("the header is valid");
    login.headers.insert(header::AUTHORIZATION, value(format!("Basic {pair}")));
    // Ben has no second factor, so the code says nothing.
    login.headers.insert(CODE, HeaderValue::from_static("1"));
    assert!(!login.is_remembered());
    login.identify().expect("the password is right");
    assert!(login.is_remembered());
    for way in ["bAsIc ", "Basic    "] {
        login.headers.insert(header::AUTHORIZATION, value(format!("{way}{pair}")));
        assert!(login.is_remembered(), "{way:?}");
    }
}

#[test]
fn a_device_with_an_old_password_uses_up_no_attempts() {
    let mut login = Login::new();
    let old = format!("Basic {}", STANDARD.encode("ann:an old one"));
    let old = HeaderValue::from_str(&old).expect("the header is valid");
    let right = login.headers.insert(header::AUTHORIZATION, old).expect("there is a password");
    for _ in 0..100 {
        assert_eq!(login.identify(), Err(Refusal::Unknown));
    }
    // After this change, the passwords of all users are checked again.
    let team = login.auth.team();
    let ann = team.records().user("ann").expect("she exists");
    let change = UserChange { password: Some("an old one".to_owned()), ..UserChange::default() };
    team.accounts().change(&Caller::operator(""), &ann, change).expect("the password is changed");
    login.identify().expect("the old password is the right one again");
    login.headers.insert(header::AUTHORIZATION, right);
    assert_eq!(login.identify(), Err(Refusal::Unknown));
}

#[test]
fn a_password_that_came_with_a_code_is_not_remembered() {
    let login = Login::new();
    let team = login.auth.team();
    let ann = login.identify().expect("the password is right");
    let new = team.logins().begin_second_factor(&ann).expect("the secret is made");
    let secret = Secret::try_from_base32(&new.secret).expect("the secret is valid");
    let app = Builder::new().with_secret(secret).build().expect("the secret is usable");
    // The clock stands at 0, which counts as the time of the last code.
    let confirmed = team.logins().confirm_second_factor(&ann, &app.generate(30).to_string());
    let codes = confirmed.and_then(|confirmed| confirmed.commit()).expect("the code is right");
    let with_code =
        team.logins().with_code(&ann, &codes[0]).expect("the index answers").expect("the code is right");
    assert!(!login.auth.needs_no_code(&with_code));
    team.logins().end_second_factor(&with_code).expect("she has sent both");
    assert!(!login.auth.needs_no_code(&with_code), "it would count beside the next second factor");
    assert!(login.auth.needs_no_code(&ann));
}

#[test]
fn a_client_that_leaves_has_sent_no_wrong_password() {
    let login = Login::new();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.expect("the runtime starts").block_on(async {
        // Fewer wrong passwords are accepted.
        for _ in 0..15 {
            login.auth.known.lock().clear();
            let left = login.auth.identify(&login.headers, CLIENT).now_or_never();
            assert!(left.is_none(), "the password is being hashed");
            // This waits for the same check.
            login.auth.identify(&login.headers, CLIENT).await.expect("the password is right");
        }
    });
}

#[test]
fn no_sender_keeps_others_from_their_hashes() {
    let auth = Login::new().auth;
    let (end, ended) = std::sync::mpsc::channel::<()>();
    let attempt = |name: &str| auth.begin(name, CLIENT).expect("an attempt is left");
    let hash = async |name: &str| auth.hash(&attempt(name), |_| Ok(Some(()))).await;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.expect("the runtime starts").block_on(async {
        let moment = Duration::from_millis(10);
        let one = attempt("eve");
        let long = auth.hash(&one, move |_| Ok(ended.recv().ok()));
        // The client leaves, and the hash goes on.
        assert!(tokio::time::timeout(moment, long).await.is_err());
        assert!(tokio::time::timeout(moment, hash("eve")).await.is_err(), "it keeps its place");
        assert_eq!(hash("ben").await, Ok(()));
        drop(end);
        assert_eq!(hash("eve").await, Ok(()));
    });
}

#[test]
fn users_at_known_addresses_wait_for_no_guesser() {
    let auth = Login::new().auth;
    let attempt = |name: &str| auth.begin(name, CLIENT).expect("an attempt is left");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.expect("the runtime starts").block_on(async {
        let moment = Duration::from_millis(10);
        let mut ends = Vec::new();
        for guesser in ["eve", "mallory"] {
            let (end, ended) = std::sync::mpsc::channel::<()>();
            ends.push(end);
            let one = attempt(guesser);
            let long = auth.hash(&one, move |_| Ok(ended.recv().ok()));
            assert!(tokio::time::timeout(moment, long).await.is_err());
        }
        let [ben, ann] = ["ben", "ann"].map(attempt);
        assert!(tokio::time::timeout(moment, auth.hash(&ben, |_| Ok(Some(())))).await.is_err());
        assert_eq!(auth.hash(&ann, |_| Ok(Some(()))).await, Ok(()), "she has logged in from there before");
    });
}
