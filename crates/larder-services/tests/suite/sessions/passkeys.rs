//! Tests passkeys, using a fake authenticator that can also sign data that a real browser would
//! never send.

use super::{begin, caller};
use crate::support::{SECOND, Store, error_kind, log_in, operator, services, users};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use larder_core::{ErrorKind, Result};
use larder_services::{
    Caller, NewPasskey, Passkey, Precondition, RecordChanges, Services, UserChange,
};
use larder_store::catalog::{RecordRange, RecordScan, RecordTable};
use larder_testkit::fuzz;
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::json;
use sha2::{Digest, Sha256};

/// Authenticator data flags. Source: W3C Web Authentication Level 3, § 6.1.
const PRESENT: u8 = 0x01;
const VERIFIED: u8 = 0x04;
const HAS_KEY: u8 = 0x40;

/// An authenticator without a signature counter, like authenticators that sync their passkeys.
#[derive(Clone, Copy)]
struct Authenticator {
    /// The byte that is repeated to form the credential id.
    id: u8,
    /// The byte that is repeated to form the private key.
    key: u8,
    origin: &'static str,
    flags: u8,
}

const OWN: Authenticator = Authenticator {
    id: 1,
    key: 1,
    origin: "https://drive.example",
    flags: PRESENT | VERIFIED,
};
const OTHER: Authenticator = Authenticator {
    id: 2,
    key: 2,
    ..OWN
};

fn base64url(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

impl Authenticator {
    fn key_pair(self) -> Ed25519KeyPair {
        Ed25519KeyPair::from_seed_unchecked(&[self.key; 32]).expect("any 32 bytes are a key")
    }

    fn data(self, flags: u8) -> Vec<u8> {
        [
            &Sha256::digest("drive.example")[..],
            &[self.flags | flags],
            &[0; 4],
        ]
        .concat()
    }

    fn client_data(self, kind: &str, challenge: &str) -> String {
        json!({ "type": kind, "challenge": challenge, "origin": self.origin }).to_string()
    }

    /// Returns the CBOR attestation object for the key. Source: W3C Web Authentication Level 3,
    /// § 6.5.
    fn attestation(self) -> Vec<u8> {
        let public = self.key_pair().public_key().as_ref().to_vec();
        let cose = b"\xa4\x01\x01\x03\x27\x20\x06\x21\x58\x20";
        let data = [
            &self.data(HAS_KEY)[..],
            &[0; 16],
            &[0, 16],
            &[self.id; 16],
            cose,
            &public,
        ]
        .concat();
        [
            &b"\xa3\x63fmt\x64none\x67attStmt\xa0\x68authData\x58"[..],
            &[data.len() as u8],
            &data,
        ]
        .concat()
    }

    fn new_passkey(self, services: &Services) -> NewPasskey {
        let challenge = services
            .logins()
            .passkey_challenge()
            .expect("the key is readable");
        NewPasskey {
            name: "Laptop".to_owned(),
            credential: base64url([self.id; 16]),
            client_data: base64url(self.client_data("webauthn.create", &challenge)),
            attestation: base64url(self.attestation()),
        }
    }

    fn add(self, services: &Services, owner: &Caller) -> Result<Passkey> {
        services
            .logins()
            .add_passkey(owner, &self.new_passkey(services))?
            .commit()
    }

    fn sign_for(self, challenge: &str) -> String {
        let client_data = self.client_data("webauthn.get", challenge);
        let signed = [&self.data(0)[..], &Sha256::digest(&client_data)].concat();
        let signature = self.key_pair().sign(&signed);
        [
            base64url([self.id; 16]),
            base64url(client_data),
            base64url(self.data(0)),
            base64url(signature),
        ]
        .join(".")
    }

    fn sign(self, services: &Services, store: &Store) -> String {
        store.clock.advance(SECOND);
        self.sign_for(
            &services
                .logins()
                .passkey_challenge()
                .expect("the key is readable"),
        )
    }
}

fn count(store: &Store, table: RecordTable) -> usize {
    let scan = RecordScan {
        table,
        index: None,
        range: RecordRange::All,
    };
    store
        .catalog
        .versioned_records_page(&scan, None, 100)
        .expect("the catalog is readable")
        .len()
}

fn change(services: &Services, user: &str, change: UserChange) {
    let current = services.records().user(user).expect("the user exists");
    services
        .accounts()
        .change(&operator(), &current, change)
        .expect("the user is changed");
}

#[test]
fn only_a_fresh_signature_for_this_origin_logs_in() {
    let (services, store) = services();
    let [ann] = users(&services, ["ann"]);
    OWN.add(&services, &ann).expect("the passkey is added");
    let expired = OWN.sign(&services, &store);
    store.clock.advance(300 * SECOND);
    let wrong = [
        OTHER,
        Authenticator {
            key: OTHER.key,
            ..OWN
        },
        Authenticator {
            origin: "https://drive.example:8443",
            ..OWN
        },
        Authenticator {
            origin: "https://evil.drive.example",
            ..OWN
        },
        Authenticator {
            flags: PRESENT,
            ..OWN
        },
    ];
    let events = count(&store, RecordTable::Audit);
    let wrong = wrong.map(|one| one.sign(&services, &store)).into_iter();
    for signature in wrong.chain([expired, OWN.sign_for(&base64url([7; 64]))]) {
        assert_eq!(
            error_kind(services.logins().log_in_with_passkey(&signature, None)),
            ErrorKind::Denied
        );
    }
    assert_eq!(
        count(&store, RecordTable::Audit),
        events,
        "failed attempts are not recorded"
    );

    let signature = OWN.sign(&services, &store);
    let (session, _) = services
        .logins()
        .log_in_with_passkey(&signature, None)
        .expect("the signature is right");
    assert_eq!(session.user, "ann");
    let services = store.open().expect("the services open again");
    assert_eq!(
        error_kind(services.logins().log_in_with_passkey(&signature, None)),
        ErrorKind::Denied
    );
    services
        .logins()
        .log_in_with_passkey(&OWN.sign(&services, &store), None)
        .expect("the challenge is new");
    change(
        &services,
        "ann",
        UserChange {
            disabled: Some(true),
            ..UserChange::default()
        },
    );
    assert_eq!(
        error_kind(
            services
                .logins()
                .log_in_with_passkey(&OWN.sign(&services, &store), None)
        ),
        ErrorKind::Denied
    );
}

#[test]
fn passkey_in_the_stored_format_logs_in() {
    let (services, store) = services();
    users(&services, ["ann"]);
    let recorded = include_str!("../../../src/logins/webauthn/recorded.json");
    let recorded: serde_json::Value = serde_json::from_str(recorded).expect("the file is JSON");
    let passkey: Passkey =
        serde_json::from_value(recorded[0]["record"].clone()).expect("the record is valid");
    let mut account = services
        .records()
        .user("ann")
        .expect("the user exists")
        .record;
    account.passkeys.push(passkey.id.clone());
    let mut changes = RecordChanges::default();
    changes.put(&passkey, Precondition::Absent);
    changes.put(&account, Precondition::Any);
    services
        .records()
        .commit(changes)
        .expect("the records are stored");

    let logged_in = services
        .logins()
        .log_in_with_passkey(&OWN.sign(&services, &store), None);
    assert_eq!(logged_in.expect("the signature is right").0.user, "ann");
}

#[test]
fn a_new_passkey_needs_a_current_challenge_of_this_server() {
    let (services, store) = services();
    let [ann] = users(&services, ["ann"]);
    let expired = OWN.new_passkey(&services);
    store.clock.advance(300 * SECOND);
    let client_data = base64url(OWN.client_data("webauthn.create", &base64url([7; 64])));
    for new in [
        expired,
        NewPasskey {
            client_data,
            ..OWN.new_passkey(&services)
        },
    ] {
        assert_eq!(
            error_kind(services.logins().add_passkey(&ann, &new)),
            ErrorKind::Invalid
        );
    }
    OWN.add(&services, &ann).expect("the challenge is current");
}

#[test]
fn passkey_has_one_user_and_removal_revokes_its_sessions() {
    let (services, store) = services();
    let [ann, ben] = users(&services, ["ann", "ben"]);
    assert_eq!(
        error_kind(
            Authenticator {
                flags: PRESENT,
                ..OWN
            }
            .add(&services, &ann)
        ),
        ErrorKind::Invalid
    );
    let passkey = OWN.add(&services, &ann).expect("the passkey is added");
    assert_eq!(
        error_kind(
            Authenticator {
                key: OTHER.key,
                ..OWN
            }
            .add(&services, &ben)
        ),
        ErrorKind::Exists
    );
    assert_eq!(
        error_kind(services.logins().rename_passkey(&ben, &passkey.id, "mine")),
        ErrorKind::NotFound
    );
    assert_eq!(
        error_kind(services.logins().remove_passkey(&ben, &passkey.id)),
        ErrorKind::NotFound
    );

    let (_, cookie) = services
        .logins()
        .log_in_with_passkey(&OWN.sign(&services, &store), None)
        .expect("it is right");
    let (_, link) = services
        .logins()
        .create_login_link(&caller(&services, &cookie).expect("it is valid"))
        .expect("she logged in recently");
    let (_, by_link) = services
        .logins()
        .log_in_with_link("ann", &link, None)
        .expect("the link works");
    let (_, by_password) = begin(&services, "ann");
    services
        .logins()
        .remove_passkey(&ann, &passkey.id)
        .expect("the passkey is removed");
    let are_valid =
        [cookie, by_link, by_password].map(|cookie| caller(&services, &cookie).is_some());
    assert_eq!(are_valid, [false, false, true]);

    let added = (0..30).filter(|id| {
        Authenticator { id: *id, ..OWN }
            .add(&services, &ben)
            .is_ok()
    });
    assert_eq!(added.count(), 20);
    services
        .remove_user(&operator(), "ben")
        .expect("the user is removed");
    assert_eq!(count(&store, RecordTable::Passkeys), 0);
}

#[test]
fn a_passkey_is_listed_among_the_credentials_of_its_user() {
    let (services, _) = services();
    let [ann, _] = users(&services, ["ann", "ben"]);
    let passkey = OWN.add(&services, &ann).expect("the passkey is added");
    let listed = |user| {
        services
            .accounts()
            .credentials(user)
            .expect("the records are readable")
    };
    assert_eq!(
        Vec::from_iter(listed("ann").into_iter().map(|credential| credential.id)),
        [passkey.id]
    );
    assert!(listed("ben").is_empty());
}

#[test]
fn password_login_can_require_a_passkey_until_an_admin_resets_it() {
    let (services, store) = services();
    let [ann, ben] = users(&services, ["ann", "ben"]);
    assert_eq!(
        error_kind(services.logins().set_passkey_required(&ann, true)),
        ErrorKind::Denied
    );
    let passkey = OWN.add(&services, &ann).expect("the passkey is added");
    OTHER.add(&services, &ben).expect("the passkey is added");
    services
        .logins()
        .set_passkey_required(&ann, true)
        .expect("there is a passkey");

    let password_only = log_in(&services, "ann").expect("the password is right");
    assert!(
        services
            .logins()
            .needs_code(&password_only)
            .expect("the record is readable")
            && !services.callers().is_still_valid(&password_only)
    );
    let verify_code = |code: &str| {
        services
            .logins()
            .verify_code(&password_only, code)
            .expect("the records are readable")
    };
    assert!(
        verify_code(&OTHER.sign(&services, &store)).is_none(),
        "it belongs to another user"
    );
    let signature = OWN.sign(&services, &store);
    let authenticated = verify_code(&signature).expect("the signature is right");
    assert!(services.callers().is_still_valid(&authenticated) && verify_code(&signature).is_none());
    assert_eq!(
        error_kind(
            services
                .logins()
                .remove_passkey(&authenticated, &passkey.id)
        ),
        ErrorKind::Denied
    );

    change(
        &services,
        "ann",
        UserChange {
            remove_passkeys: true,
            ..UserChange::default()
        },
    );
    assert!(services.callers().is_still_valid(&password_only));
    assert_eq!(
        error_kind(
            services
                .logins()
                .log_in_with_passkey(&OWN.sign(&services, &store), None)
        ),
        ErrorKind::Denied
    );
}

#[test]
fn fuzzed_passkeys_and_signatures_never_panic() {
    let (services, store) = services();
    let [ann] = users(&services, ["ann"]);
    let new = OWN.new_passkey(&services);
    fuzz(&[OWN.attestation()], |bytes| {
        drop(services.logins().add_passkey(
            &ann,
            &NewPasskey {
                attestation: base64url(bytes),
                ..new.clone()
            },
        ));
    });
    OWN.add(&services, &ann).expect("the passkey is added");
    let right = OWN.sign(&services, &store);
    fuzz(&[&right], |bytes| {
        let signature = String::from_utf8_lossy(bytes);
        assert!(
            signature == right
                || services
                    .logins()
                    .log_in_with_passkey(&signature, None)
                    .is_err()
        );
    });
}
