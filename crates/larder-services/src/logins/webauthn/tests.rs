//! Tests each check of a registration and an assertion, using a response that fails only that
//! check.

use super::*;
use larder_testkit::{fuzz, seeds};
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::json;

const ORIGIN: &str = "https://drive.example:8443";
const CREATE: &str = "webauthn.create";
const GET: &str = "webauthn.get";

/// A passkey record in the format that existing drives store, together with the attestation that it
/// was created from and one assertion. The keys and signatures were generated with OpenSSL.
#[derive(Deserialize)]
struct Fixture {
    record: Passkey,
    attestation: String,
    client_data: String,
    authenticator_data: String,
    signature: String,
}

/// Returns one recorded passkey for each algorithm. The first has the key of [`key_pair`].
fn fixtures() -> Vec<Fixture> {
    serde_json::from_str(include_str!("recorded.json")).expect("the records are valid")
}

fn base64url(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

fn key_pair() -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[1; 32]).expect("any 32 bytes are a key")
}

/// Everything that a browser and an authenticator put into a response.
struct Response {
    client: serde_json::Value,
    rp_id: &'static str,
    flags: u8,
    counter: u32,
    credential: Vec<u8>,
    key: Vec<u8>,
    extensions: &'static [u8],
}

type Change = fn(&mut Response);

impl Response {
    fn new(ceremony: &str, change: Change) -> Self {
        let mut response = Self {
            client: json!({ "type": ceremony, "challenge": "AA", "origin": ORIGIN, "crossOrigin": false }),
            rp_id: "drive.example",
            flags: USER_PRESENT
                | USER_VERIFIED
                | if ceremony == CREATE {
                    HAS_CREDENTIAL
                } else {
                    0
                },
            counter: 0,
            credential: vec![1; 16],
            key: [
                &b"\xa4\x01\x01\x03\x27\x20\x06\x21\x58\x20"[..],
                key_pair().public_key().as_ref(),
            ]
            .concat(),
            extensions: b"",
        };
        change(&mut response);
        response
    }

    fn client_data(&self) -> ClientData {
        ClientData::parse(&base64url(self.client.to_string())).expect("the client data is valid")
    }

    fn header(&self) -> Vec<u8> {
        [
            &Sha256::digest(self.rp_id)[..],
            &[self.flags],
            &self.counter.to_be_bytes(),
        ]
        .concat()
    }

    fn attestation(&self) -> Vec<u8> {
        let length = (self.credential.len() as u16).to_be_bytes();
        let data = [
            &self.header()[..],
            &[0; 16],
            &length,
            &self.credential,
            &self.key,
            self.extensions,
        ]
        .concat();
        let start = b"\xa3\x63fmt\x64none\x67attStmt\xa0\x68authData\x59";
        [&start[..], &(data.len() as u16).to_be_bytes(), &data].concat()
    }

    fn register(&self) -> Result<Registration, Rejection> {
        self.client_data()
            .verify_registration(&base64url(&self.credential), &base64url(self.attestation()))
    }

    fn log_in(&self, stored_counter: u32) -> Result<u32, Rejection> {
        let passkey = Passkey {
            origin: ORIGIN.to_owned(),
            counter: stored_counter,
            ..fixtures().remove(0).record
        };
        let signature = key_pair()
            .sign(&[&self.header()[..], &Sha256::digest(self.client.to_string())].concat());
        self.client_data().verify_assertion(
            &passkey,
            &base64url(self.header()),
            &base64url(signature),
        )
    }
}

#[test]
fn stored_passkeys_of_every_algorithm_verify_only_their_own_signatures() {
    let all = fixtures();
    let algorithms: Vec<i32> = all.iter().map(|fixture| fixture.record.algorithm).collect();
    assert_eq!(algorithms, [-8, -7, -35, -257, -258]);
    for fixture in &all {
        let client = ClientData::parse(&fixture.client_data).expect("the client data is valid");
        for signer in &all {
            let expected = if signer.record == fixture.record {
                Ok(7)
            } else {
                Err("the signature is wrong")
            };
            assert_eq!(
                client.verify_assertion(
                    &fixture.record,
                    &fixture.authenticator_data,
                    &signer.signature
                ),
                expected
            );
        }
        let with_other_challenge =
            Response::new(GET, |r| r.client["origin"] = json!("https://drive.example"));
        let verified = with_other_challenge.client_data().verify_assertion(
            &fixture.record,
            &fixture.authenticator_data,
            &fixture.signature,
        );
        assert_eq!(verified, Err("the signature is wrong"));
    }
}

#[test]
fn registration_matches_records_of_existing_drives() {
    let client = Response::new(CREATE, |_| {}).client_data();
    for Fixture {
        record,
        attestation,
        ..
    } in fixtures()
    {
        let new = client
            .verify_registration(&record.credential, &attestation)
            .expect("the passkey is valid");
        assert_eq!(
            (new.public_key, new.algorithm, new.counter),
            (record.public_key, record.algorithm, 0)
        );
        assert_eq!(
            client.verify_registration("AA", &attestation).err(),
            Some("it is for another credential")
        );
    }
}

#[test]
fn both_ceremonies_check_type_frame_domain_and_flags() {
    let cases: [(Change, Option<Rejection>); 9] = [
        (|_| {}, None),
        (|r| r.flags |= BACKUP_ELIGIBLE | BACKED_UP, None),
        (
            |r| r.client["type"] = json!(if r.client["type"] == GET { CREATE } else { GET }),
            Some("it is for another operation"),
        ),
        (
            |r| r.client["crossOrigin"] = json!(true),
            Some("it comes from a frame in another site"),
        ),
        (
            |r| r.client["topOrigin"] = json!("https://a.example"),
            Some("it comes from a frame in another site"),
        ),
        (|r| r.rp_id = "example", Some("it is for another domain")),
        (
            |r| r.flags &= !USER_PRESENT,
            Some("the user was not present"),
        ),
        (
            |r| r.flags &= !USER_VERIFIED,
            Some("the user was not verified"),
        ),
        (
            |r| r.flags |= BACKED_UP,
            Some("its backup flags contradict each other"),
        ),
    ];
    for (change, expected) in cases {
        assert_eq!(Response::new(CREATE, change).register().err(), expected);
        assert_eq!(Response::new(GET, change).log_in(0).err(), expected);
    }
}

#[test]
fn registration_checks_the_credential_and_its_key() {
    const UNSUPPORTED: Option<Rejection> = Some("its key is not supported");
    const CRED_PROTECT: &[u8] = b"\xa1\x6bcredProtect\x02";
    let cases: [(Change, Option<Rejection>); 10] = [
        (
            |r| r.client["origin"] = json!("drive.example"),
            Some("it is not for a site"),
        ),
        (
            |r| r.flags &= !HAS_CREDENTIAL,
            Some("it contains no credential"),
        ),
        (
            |r| r.credential = vec![1; MAX_CREDENTIAL_BYTES + 1],
            Some("it is too long"),
        ),
        // An Ed25519 key that claims the algorithm ES256, a key that claims the curve Ed448, and an
        // RSA key that is too short.
        (|r| r.key[4] = 0x26, UNSUPPORTED),
        (|r| r.key[6] = 0x07, UNSUPPORTED),
        (
            |r| r.key = b"\xa4\x01\x03\x03\x39\x01\x00\x20\x41\xdd\x21\x41\x03".to_vec(),
            UNSUPPORTED,
        ),
        // An Ed25519 key of 31 bytes.
        (|r| r.key[9] = 31, UNSUPPORTED),
        (|r| r.extensions = CRED_PROTECT, Some(MALFORMED)),
        (|r| r.flags |= HAS_EXTENSIONS, Some(MALFORMED)),
        (
            |r| (r.flags, r.extensions) = (r.flags | HAS_EXTENSIONS, CRED_PROTECT),
            None,
        ),
    ];
    for (index, (change, expected)) in cases.into_iter().enumerate() {
        assert_eq!(
            Response::new(CREATE, change).register().err(),
            expected,
            "case {index}"
        );
    }
}

#[test]
fn assertion_requires_the_exact_origin() {
    for origin in [
        "https://drive.example",
        "http://drive.example:8443",
        "https://a.drive.example:8443",
    ] {
        let mut response = Response::new(GET, |_| {});
        response.client["origin"] = json!(origin);
        assert_eq!(
            response.log_in(0),
            Err("it is for another origin"),
            "{origin}"
        );
    }
}

#[test]
fn counter_must_increase_unless_unused() {
    for (stored, counter, is_valid) in [
        (0, 0, true),
        (0, 1, true),
        (5, 6, true),
        (5, 5, false),
        (5, 0, false),
    ] {
        let response = Response {
            counter,
            ..Response::new(GET, |_| {})
        };
        let expected = if is_valid {
            Ok(counter)
        } else {
            Err("the signature counter did not grow")
        };
        assert_eq!(response.log_in(stored), expected);
    }
}

#[test]
fn fuzzed_input_never_panics() {
    fuzz(&seeds("logins/passkey"), fuzz_check);
}
