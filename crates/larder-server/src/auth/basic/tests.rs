//! Tests credential parsing and the login cache.

use super::*;
use crate::system::fake_random;
use futures_util::FutureExt;
use larder_core::{ErrorKind, ProjectNumber, Role, Timestamp};
use larder_drive::{Clock, Drive, DriveDeps, DriveSettings};
use larder_services::{NewToken, NewUser, ServerRole, ServicesDeps, ServicesSettings, UserChange};
use larder_store::KvCatalog;
use larder_store::memory::{MemoryChunks, MemoryKv, MemoryProjects};
use larder_testkit::faulty::{Faults, Faulty, StoreCall};
use larder_testkit::{fuzz, seeds};
use totp_rs::{Builder, Secret};

/// The address of the client.
const CLIENT: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);
/// An address from which nobody has logged in.
const UNFAMILIAR: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));

/// A server with the user `ann`, who has logged in.
struct Fixture {
    auth: Arc<Auth>,
    headers: HeaderMap,
    faults: Faults,
}

impl Fixture {
    fn new() -> Self {
        let clock = Clock::manual(Timestamp(0));
        let faults = Faults::default();
        let catalog =
            KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("catalog opens");
        let catalog = Arc::new(Faulty::new(catalog, faults.clone()));
        let random = fake_random;
        let chunks = Arc::new(MemoryChunks::default());
        let deps = DriveDeps {
            chunks,
            catalog: catalog.clone(),
            clock: clock.clone(),
            random,
        };
        let home = Drive::open(deps, DriveSettings::default()).expect("drive opens");
        let deps = ServicesDeps {
            store: Arc::new(MemoryProjects::new(catalog)),
            home,
            clock,
            random,
        };
        let services = Services::open(deps, ServicesSettings::default()).expect("services open");
        let value = format!("Basic {}", STANDARD.encode("ann:long enough"));
        let value = HeaderValue::from_str(&value).expect("the header is valid");
        let headers = HeaderMap::from_iter([(header::AUTHORIZATION, value)]);
        let fixture = Self {
            auth: Arc::new(Auth::new(services, random)),
            headers,
            faults,
        };
        fixture.add_user("ann", Role::Editor);
        fixture.authenticate().expect("the password is right");
        assert!(fixture.is_cached());
        fixture
    }

    fn add_user(&self, name: &str, home_role: Role) {
        let new_user = NewUser {
            name: name.to_owned(),
            password: Some("long enough".to_owned()),
            server_role: Some(ServerRole::User),
            role: Some(home_role),
            display_name: None,
            email: None,
            quota: None,
        };
        let added = self
            .auth
            .services()
            .accounts()
            .add(&Caller::operator(""), new_user);
        added
            .and_then(|added| added.commit())
            .expect("the user is added");
    }

    fn authenticate(&self) -> Result<Caller, Rejection> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build();
        let identify = self.auth.authenticate(&self.headers, CLIENT);
        runtime.expect("the runtime starts").block_on(identify)
    }

    fn log_in_from(&self, address: IpAddr, password: &str) -> Result<Caller, Rejection> {
        let login = Login {
            user: "ann".to_owned(),
            password: password.to_owned(),
            code: None,
        };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build();
        let log_in = self.auth.log_in(login, &self.headers, address);
        runtime.expect("the runtime starts").block_on(log_in)
    }

    fn is_cached(&self) -> bool {
        self.auth.cached_caller(&self.headers, CLIENT).is_some()
    }
}

#[test]
fn rejects_a_cached_password_if_the_account_is_unreadable() {
    let fixture = Fixture::new();
    fixture.add_user("ben", Role::Editor);
    fixture
        .faults
        .fail(StoreCall::Read, 0, u64::MAX, ErrorKind::Corrupt);
    assert_eq!(
        fixture
            .authenticate()
            .expect_err("the password may be outdated"),
        Rejection::Busy
    );
}

#[test]
fn cached_login_is_invalidated_only_by_its_own_account() {
    let fixture = Fixture::new();
    fixture.add_user("ben", Role::Editor);
    assert!(fixture.is_cached());
    let services = fixture.auth.services();
    services
        .remove_user(&Caller::operator(""), "ann")
        .expect("the user is removed");
    assert!(!fixture.is_cached());
    fixture.add_user("ann", Role::Viewer);
    assert!(!fixture.is_cached(), "this is another user");
    let ann = fixture.authenticate().expect("the password is right");
    assert_eq!(
        services
            .access()
            .role_in(ProjectNumber::HOME, &ann.user)
            .expect("the index is readable"),
        Some(Role::Viewer)
    );
}

#[test]
fn an_account_is_read_again_only_after_a_change() {
    let fixture = Fixture::new();
    fixture.add_user("ben", Role::Editor);
    assert!(fixture.is_cached());
    fixture
        .faults
        .fail(StoreCall::Read, 0, u64::MAX, ErrorKind::Corrupt);
    assert!(fixture.is_cached());
}

#[test]
fn password_may_contain_colons() {
    let header = format!("bAsIc {}", STANDARD.encode("me:a:b"));
    assert_eq!(
        parse_credentials(header.as_bytes()),
        Some(("me".into(), "a:b".into()))
    );
    for bad in ["", "Basic", "Basic !", "Bearer abc", "Basic bWU="] {
        assert_eq!(parse_credentials(bad.as_bytes()), None, "{bad}");
    }
}

#[test]
fn parsing_credentials_never_panics() {
    fuzz(&seeds("http_headers/basic"), fuzz_check);
}

#[test]
fn a_password_is_hashed_once_however_it_is_sent() {
    let mut fixture = Fixture::new();
    fixture.add_user("ben", Role::Editor);
    let pair = STANDARD.encode("ben:long enough");
    let value = |text: String| HeaderValue::from_str(&text).expect("the header is valid");
    fixture
        .headers
        .insert(header::AUTHORIZATION, value(format!("Basic {pair}")));
    // Ben has no second factor, so the code is ignored.
    fixture
        .headers
        .insert(CODE_HEADER, HeaderValue::from_static("1"));
    assert!(!fixture.is_cached());
    fixture.authenticate().expect("the password is right");
    assert!(fixture.is_cached());
    for scheme in ["bAsIc ", "Basic    "] {
        fixture
            .headers
            .insert(header::AUTHORIZATION, value(format!("{scheme}{pair}")));
        assert!(fixture.is_cached(), "{scheme:?}");
    }
}

#[test]
fn repeating_an_old_password_does_not_exhaust_attempts() {
    let mut fixture = Fixture::new();
    let old = format!("Basic {}", STANDARD.encode("ann:an old one"));
    let old = HeaderValue::from_str(&old).expect("the header is valid");
    let correct_header = fixture
        .headers
        .insert(header::AUTHORIZATION, old)
        .expect("the header was already set");
    for _ in 0..100 {
        assert_eq!(fixture.authenticate(), Err(Rejection::BadCredentials));
    }
    // After this change, the passwords of all users are checked again.
    let services = fixture.auth.services();
    let ann = services.records().user("ann").expect("she exists");
    let change = UserChange {
        password: Some("an old one".to_owned()),
        ..UserChange::default()
    };
    services
        .accounts()
        .change(&Caller::operator(""), &ann, change)
        .expect("the password is changed");
    fixture
        .authenticate()
        .expect("the old password is the right one again");
    fixture
        .headers
        .insert(header::AUTHORIZATION, correct_header);
    assert_eq!(fixture.authenticate(), Err(Rejection::BadCredentials));
}

#[test]
fn old_password_counts_once_although_access_keeps_changing() {
    let fixture = Fixture::new();
    for number in 0..15 {
        assert_eq!(
            fixture.log_in_from(UNFAMILIAR, "an old one"),
            Err(Rejection::BadCredentials)
        );
        fixture.add_user(&format!("user{number}"), Role::Viewer);
    }
    fixture
        .log_in_from(UNFAMILIAR, "long enough")
        .expect("attempts are left");
}

#[test]
fn cache_does_not_confirm_a_guess_beyond_the_limit() {
    let fixture = Fixture::new();
    for number in 0..10 {
        let guess = fixture.log_in_from(UNFAMILIAR, &format!("guess {number}"));
        assert_eq!(guess, Err(Rejection::BadCredentials));
    }

    let lucky_guess = fixture.log_in_from(UNFAMILIAR, "long enough");
    assert!(matches!(lucky_guess, Err(Rejection::TooManyAttempts(_))));
    fixture.authenticate().expect("the user is not locked out");
}

#[test]
fn password_sent_with_a_code_is_not_cached() {
    let fixture = Fixture::new();
    let services = fixture.auth.services();
    let ann = fixture.authenticate().expect("the password is right");
    let enrollment = services
        .logins()
        .begin_second_factor(&ann)
        .expect("the secret is generated");
    let secret = Secret::try_from_base32(&enrollment.secret).expect("the secret is valid");
    let app = Builder::new()
        .with_secret(secret)
        .build()
        .expect("the secret is usable");
    // The clock is at 0, and a code for that time counts as already used, so use the code for 30
    // seconds later.
    let confirmed = services
        .logins()
        .confirm_second_factor(&ann, &app.generate(30).to_string());
    let codes = confirmed
        .and_then(|confirmed| confirmed.commit())
        .expect("the code is right");
    let with_code = services
        .logins()
        .verify_code(&ann, &codes[0])
        .expect("the index lookup succeeds")
        .expect("the code is right");
    assert!(!fixture.auth.password_is_sufficient(&with_code));
    services
        .logins()
        .remove_second_factor(&with_code)
        .expect("she has sent both");
    assert!(
        !fixture.auth.password_is_sufficient(&with_code),
        "the password would bypass a new second factor"
    );
    assert!(fixture.auth.password_is_sufficient(&ann));
}

#[test]
fn disconnecting_does_not_count_as_a_failed_attempt() {
    let fixture = Fixture::new();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build();
    runtime.expect("the runtime starts").block_on(async {
        // This is more than the limit on wrong passwords.
        for _ in 0..15 {
            fixture.auth.verified.lock().clear();
            let abandoned = fixture
                .auth
                .authenticate(&fixture.headers, CLIENT)
                .now_or_never();
            assert!(abandoned.is_none(), "the password is being hashed");
            // This waits for the same check.
            fixture
                .auth
                .authenticate(&fixture.headers, CLIENT)
                .await
                .expect("the password is right");
        }
    });
}

#[test]
fn one_sender_cannot_monopolize_the_hash_pool() {
    let auth = Fixture::new().auth;
    let (release, released) = std::sync::mpsc::channel::<()>();
    let attempt = |name: &str| {
        auth.begin_attempt(name, CLIENT)
            .expect("an attempt is left")
    };
    let hash = async |name: &str| auth.hash(&attempt(name), |_| Ok(Some(()))).await;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build();
    runtime.expect("the runtime starts").block_on(async {
        let short_timeout = Duration::from_millis(10);
        let slow_attempt = attempt("eve");
        let slow_hash = auth.hash(&slow_attempt, move |_| Ok(released.recv().ok()));
        // The client disconnects, but the hash keeps running.
        assert!(
            tokio::time::timeout(short_timeout, slow_hash)
                .await
                .is_err()
        );
        assert!(
            tokio::time::timeout(short_timeout, hash("eve"))
                .await
                .is_err(),
            "the first hash still holds its slot"
        );
        assert_eq!(hash("ben").await, Ok(()));
        drop(release);
        assert_eq!(hash("eve").await, Ok(()));
    });
}

#[test]
fn known_addresses_do_not_queue_behind_attackers() {
    let auth = Fixture::new().auth;
    let attempt = |name: &str| {
        auth.begin_attempt(name, CLIENT)
            .expect("an attempt is left")
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build();
    runtime.expect("the runtime starts").block_on(async {
        let short_timeout = Duration::from_millis(10);
        let mut releases = Vec::new();
        for guesser in ["eve", "mallory"] {
            let (release, released) = std::sync::mpsc::channel::<()>();
            releases.push(release);
            let slow_attempt = attempt(guesser);
            let slow_hash = auth.hash(&slow_attempt, move |_| Ok(released.recv().ok()));
            assert!(
                tokio::time::timeout(short_timeout, slow_hash)
                    .await
                    .is_err()
            );
        }
        let [ben, ann] = ["ben", "ann"].map(attempt);
        assert!(
            tokio::time::timeout(short_timeout, auth.hash(&ben, |_| Ok(Some(()))))
                .await
                .is_err()
        );
        assert_eq!(
            auth.hash(&ann, |_| Ok(Some(()))).await,
            Ok(()),
            "she has logged in from there before"
        );
    });
}

#[test]
fn addresses_are_known_at_the_first_attempt_after_a_restart() {
    let fixture = Fixture::new();
    let services = fixture.auth.services();
    let stranger = IpAddr::from([192, 0, 2, 7]);
    let client = |address| describe_client(address, &fixture.headers);
    let ann = fixture.authenticate().expect("the password is right");
    let phone = IpAddr::from([192, 0, 2, 8]);
    let on_phone = Caller {
        client: Some(client(phone)),
        ..ann.clone()
    };
    services
        .tokens()
        .create(&on_phone, NewToken::device("phone".to_owned()))
        .and_then(|token| token.commit())
        .expect("the device is added");
    services.accounts().audit_password_use(&Caller {
        client: Some(client(CLIENT)),
        ..ann
    });
    services
        .accounts()
        .audit_failed_login("ann", &client(stranger), WRONG_PASSWORD);

    let restarted = Auth::new(services.clone(), fake_random);
    let is_known = |name, address| {
        restarted
            .begin_attempt(name, address)
            .expect("an attempt is left")
            .is_known_address
    };
    assert!(is_known("ann", CLIENT) && is_known("ann", phone));
    assert!(!is_known("ann", stranger) && !is_known("ben", CLIENT));
}
