//! Passkeys, with an authenticator that also signs what no browser would.

use super::{begin, caller};
use crate::support::{SECOND, Store, log_in, operator, refusal, team, users};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use larder_core::{ErrorKind, Result};
use larder_store::catalog::{RecordRange, RecordScan, RecordTable};
use larder_team::{Caller, NewPasskey, Passkey, Precondition, RecordChanges, Team, UserChange};
use larder_testkit::fuzz;
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::json;
use sha2::{Digest, Sha256};

/// Flags of an authenticator. Source: W3C Web Authentication Level 3, § 6.1.
const PRESENT: u8 = 0x01;
const VERIFIED: u8 = 0x04;
const HAS_KEY: u8 = 0x40;

/// An authenticator without a signature counter, like those that synchronise their passkeys.
#[derive(Clone, Copy)]
struct Authenticator {
    /// The id of its credential.
    id: u8,
    /// Each byte of its private key.
    key: u8,
    origin: &'static str,
    flags: u8,
}

const OWN: Authenticator =
    Authenticator { id: 1, key: 1, origin: "https://drive.example", flags: PRESENT | VERIFIED };
const OTHER: Authenticator = Authenticator { id: 2, key: 2, ..OWN };

fn text(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

impl Authenticator {
    fn key_pair(self) -> Ed25519KeyPair {
        Ed25519KeyPair::from_seed_unchecked(&[self.key; 32]).expect("any 32 bytes are a key")
    }

    fn data(self, flags: u8) -> Vec<u8> {
        [&Sha256::digest("drive.example")[..], &[self.flags | flags], &[0; 4]].concat()
    }

    fn client_data(self, kind: &str, challenge: &str) -> String {
        json!({ "type": kind, "challenge": challenge, "origin": self.origin }).to_string()
    }

    /// Returns the attestation of its key, as CBOR. Source: the same, § 6.5.
    fn attestation(self) -> Vec<u8> {
        let public = self.key_pair().public_key().as_ref().to_vec();
        let cose = b"\xa4\x01\x01\x03\x27\x20\x06\x21\x58\x20";
        let data = [&self.data(HAS_KEY)[..], &[0; 16], &[0, 16], &[self.id; 16], cose, &public].concat();
        [&b"\xa3\x63fmt\x64none\x67attStmt\xa0\x68authData\x58"[..], &[data.len() as u8], &data].concat()
    }

    fn make(self, team: &Team) -> NewPasskey {
        let challenge = team.logins().passkey_challenge().expect("the key is readable");
        NewPasskey {
            name: "Laptop".to_owned(),
            credential: text([self.id; 16]),
            client_data: text(self.client_data("webauthn.create", &challenge)),
            attestation: text(self.attestation()),
        }
    }

    fn add(self, team: &Team, by: &Caller) -> Result<Passkey> {
        team.logins().add_passkey(by, &self.make(team))?.commit()
    }

    fn sign_for(self, challenge: &str) -> String {
        let client_data = self.client_data("webauthn.get", challenge);
        let signed = [&self.data(0)[..], &Sha256::digest(&client_data)].concat();
        let signature = self.key_pair().sign(&signed);
        [text([self.id; 16]), text(client_data), text(self.data(0)), text(signature)].join(".")
    }

    fn sign(self, team: &Team, store: &Store) -> String {
        store.clock.advance(SECOND);
        self.sign_for(&team.logins().passkey_challenge().expect("the key is readable"))
    }
}

fn count(store: &Store, table: RecordTable) -> usize {
    let scan = RecordScan { table, index: None, range: RecordRange::All };
    store.catalog.stored_page(&scan, None, 100).expect("the catalog answers").len()
}

fn change(team: &Team, user: &str, change: UserChange) {
    let seen = team.records().user(user).expect("the user exists");
    team.accounts().change(&operator(), &seen, change).expect("the user is changed");
}

#[test]
fn only_a_new_signature_for_this_site_logs_in() {
    let (team, store) = team();
    let [ann] = users(&team, ["ann"]);
    OWN.add(&team, &ann).expect("the passkey is added");
    let late = OWN.sign(&team, &store);
    store.clock.advance(300 * SECOND);
    let wrong = [
        OTHER,
        Authenticator { key: OTHER.key, ..OWN },
        Authenticator { origin: "https://drive.example:8443", ..OWN },
        Authenticator { origin: "https://evil.drive.example", ..OWN },
        Authenticator { flags: PRESENT, ..OWN },
    ];
    let events = count(&store, RecordTable::Audit);
    let wrong = wrong.map(|one| one.sign(&team, &store)).into_iter();
    for signature in wrong.chain([late, OWN.sign_for(&text([7; 64]))]) {
        assert_eq!(refusal(team.logins().begin_session_by_passkey(&signature, None)), ErrorKind::Denied);
    }
    assert_eq!(count(&store, RecordTable::Audit), events, "strangers leave nothing");

    let signature = OWN.sign(&team, &store);
    let (session, _) =
        team.logins().begin_session_by_passkey(&signature, None).expect("the signature is right");
    assert_eq!(session.user, "ann");
    let team = store.open().expect("the team opens again");
    assert_eq!(refusal(team.logins().begin_session_by_passkey(&signature, None)), ErrorKind::Denied);
    team.logins().begin_session_by_passkey(&OWN.sign(&team, &store), None).expect("the challenge is new");
    change(&team, "ann", UserChange { disabled: Some(true), ..UserChange::default() });
    assert_eq!(
        refusal(team.logins().begin_session_by_passkey(&OWN.sign(&team, &store), None)),
        ErrorKind::Denied
    );
}

#[test]
fn a_passkey_of_an_existing_drive_logs_in() {
    let (team, store) = team();
    users(&team, ["ann"]);
    let recorded = include_str!("../../../src/logins/webauthn/recorded.json");
    let recorded: serde_json::Value = serde_json::from_str(recorded).expect("the file is JSON");
    let passkey: Passkey =
        serde_json::from_value(recorded[0]["record"].clone()).expect("the record is valid");
    let mut account = team.records().user("ann").expect("the user exists").record;
    account.passkeys.push(passkey.id.clone());
    let mut changes = RecordChanges::default();
    changes.put(&passkey, Precondition::Absent);
    changes.put(&account, Precondition::Any);
    team.records().commit(changes).expect("the records are stored");

    let logged_in = team.logins().begin_session_by_passkey(&OWN.sign(&team, &store), None);
    assert_eq!(logged_in.expect("the signature is right").0.user, "ann");
}

#[test]
fn a_new_passkey_needs_a_current_challenge_of_this_server() {
    let (team, store) = team();
    let [ann] = users(&team, ["ann"]);
    let late = OWN.make(&team);
    store.clock.advance(300 * SECOND);
    let client_data = text(OWN.client_data("webauthn.create", &text([7; 64])));
    for new in [late, NewPasskey { client_data, ..OWN.make(&team) }] {
        assert_eq!(refusal(team.logins().add_passkey(&ann, &new)), ErrorKind::Invalid);
    }
    OWN.add(&team, &ann).expect("the challenge is current");
}

#[test]
fn a_passkey_has_one_user_and_ends_with_its_sessions() {
    let (team, store) = team();
    let [ann, ben] = users(&team, ["ann", "ben"]);
    assert_eq!(refusal(Authenticator { flags: PRESENT, ..OWN }.add(&team, &ann)), ErrorKind::Invalid);
    let passkey = OWN.add(&team, &ann).expect("the passkey is added");
    assert_eq!(refusal(Authenticator { key: OTHER.key, ..OWN }.add(&team, &ben)), ErrorKind::Exists);
    assert_eq!(refusal(team.logins().rename_passkey(&ben, &passkey.id, "mine")), ErrorKind::NotFound);
    assert_eq!(refusal(team.logins().remove_passkey(&ben, &passkey.id)), ErrorKind::NotFound);

    let (_, cookie) =
        team.logins().begin_session_by_passkey(&OWN.sign(&team, &store), None).expect("it is right");
    let (_, link) =
        team.logins().make_log_in_link(&caller(&team, &cookie).expect("it lasts")).expect("she is there");
    let (_, by_link) = team.logins().begin_session_by_link("ann", &link, None).expect("the link works");
    let (_, by_password) = begin(&team, "ann");
    team.logins().remove_passkey(&ann, &passkey.id).expect("the passkey is removed");
    let last = [cookie, by_link, by_password].map(|cookie| caller(&team, &cookie).is_some());
    assert_eq!(last, [false, false, true]);

    let added = (0..30).filter(|id| Authenticator { id: *id, ..OWN }.add(&team, &ben).is_ok());
    assert_eq!(added.count(), 20);
    team.remove_user(&operator(), "ben").expect("the user is removed");
    assert_eq!(count(&store, RecordTable::Passkeys), 0);
}

#[test]
fn a_password_can_need_a_passkey_until_an_admin_helps() {
    let (team, store) = team();
    let [ann, ben] = users(&team, ["ann", "ben"]);
    assert_eq!(refusal(team.logins().set_passkey_need(&ann, true)), ErrorKind::Denied);
    let passkey = OWN.add(&team, &ann).expect("the passkey is added");
    OTHER.add(&team, &ben).expect("the passkey is added");
    team.logins().set_passkey_need(&ann, true).expect("there is a passkey");

    let half = log_in(&team, "ann").expect("the password is right");
    assert!(
        team.logins().needs_code(&half).expect("the record is readable") && !team.callers().is_current(&half)
    );
    let with = |code: &str| team.logins().with_code(&half, code).expect("the records are readable");
    assert!(with(&OTHER.sign(&team, &store)).is_none(), "it is of another user");
    let signature = OWN.sign(&team, &store);
    let whole = with(&signature).expect("the signature is right");
    assert!(team.callers().is_current(&whole) && with(&signature).is_none());
    assert_eq!(refusal(team.logins().remove_passkey(&whole, &passkey.id)), ErrorKind::Denied);

    change(&team, "ann", UserChange { end_passkeys: true, ..UserChange::default() });
    assert!(team.callers().is_current(&half));
    assert_eq!(
        refusal(team.logins().begin_session_by_passkey(&OWN.sign(&team, &store), None)),
        ErrorKind::Denied
    );
}

#[test]
fn no_passkey_and_no_signature_panics() {
    let (team, store) = team();
    let [ann] = users(&team, ["ann"]);
    let new = OWN.make(&team);
    fuzz(&[OWN.attestation()], |bytes| {
        drop(team.logins().add_passkey(&ann, &NewPasskey { attestation: text(bytes), ..new.clone() }));
    });
    OWN.add(&team, &ann).expect("the passkey is added");
    let right = OWN.sign(&team, &store);
    fuzz(&[&right], |bytes| {
        let signature = String::from_utf8_lossy(bytes);
        assert!(signature == right || team.logins().begin_session_by_passkey(&signature, None).is_err());
    });
}
