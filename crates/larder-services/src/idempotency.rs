//! Idempotency keys. Stores the responses to requests that create something, so that a client whose
//! connection broke can retry and get the same response rather than, say, a second token.
//!
//! A request that takes several commits first stores a random seed, from which its commit IDs are
//! derived. If the request is interrupted and retried, these IDs prevent any commit from being
//! applied twice. An in-memory lock prevents the same request from running concurrently.
//!
//! Requests and responses may contain passwords. Responses are therefore encrypted and requests are
//! hashed, using keys derived from the client's `Idempotency-Key`, which is not stored.

use crate::records::{BY_KEY, Precondition, RecordChanges, Records, Stored, Versioned};
use crate::{SharedDeps, retry};
use larder_core::{DAY_NS, DeterministicCipher, Error, OpId, Result, Timestamp};
use larder_drive::{Drive, KeyedLock, KeyedLocks};
use larder_store::Durability;
use larder_store::catalog::RecordTable;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The encryption context for a request's seed, which is stored until the response replaces it.
const SEED_CONTEXT: &str = "begun";
/// The encryption context for a response.
const RESPONSE_CONTEXT: &str = "";

/// The identity of a request.
#[derive(Clone, Copy, Debug)]
pub struct RequestIdentity<'a> {
    /// The user who sent the request.
    pub user: &'a str,
    /// The HTTP method.
    pub method: &'a str,
    /// The URL path.
    pub path: &'a str,
    /// The `Idempotency-Key` chosen by the client.
    pub key: &'a str,
}

/// A request with an idempotency key, which the client may retry.
pub struct IdempotentRequest {
    /// The key of the record that stores the response.
    record_key: Vec<u8>,
    /// The keyed hash of the body, in hexadecimal. With an unkeyed hash, anyone who can read the
    /// disk could brute-force a password in the body much faster than through the account's
    /// password hash.
    body_hash: String,
    cipher: DeterministicCipher,
}

/// The result of a lookup by idempotency key.
#[derive(Debug, PartialEq, Eq)]
pub enum PriorResponse {
    /// No earlier request had this identity.
    New,
    /// An earlier request had the same body, and got this response.
    Replay(Vec<u8>),
    /// An earlier request used the same key with a different body.
    BodyMismatch,
}

/// A request that takes several commits.
pub enum MultiStepRequest {
    /// The request has not completed yet. Its commits use these IDs.
    InProgress(StepIds),
    /// The request has already completed, or the original request had a different body.
    Completed(PriorResponse),
}

/// The source of deterministic IDs for a request's commits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StepIds([u8; 16]);

impl StepIds {
    /// Returns the ID of the commit at the given position in the request.
    pub fn id(self, step: u64) -> OpId {
        let mut hasher =
            blake3::Hasher::new_derive_key("larder 2026 commits of repeatable requests");
        hasher.update(&self.0);
        hasher.update(&step.to_le_bytes());
        let hash = hasher.finalize();
        OpId(u128::from_le_bytes(
            *hash
                .as_bytes()
                .first_chunk()
                .expect("a hash is longer than an id"),
        ))
    }
}

/// A stored response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct StoredResponse {
    #[serde(skip)]
    key: Vec<u8>,
    /// The keyed hash of the original request's body.
    #[serde(rename = "body")]
    body_hash: String,
    /// The encrypted response, or the encrypted seed while a multi-commit request is in progress.
    #[serde(rename = "answer")]
    response: String,
    /// When the record expires.
    #[serde(rename = "until")]
    expires_at: Timestamp,
}

impl Stored for StoredResponse {
    const TABLE: RecordTable = RecordTable::SavedResponses;

    fn key(&self) -> Vec<u8> {
        self.key.clone()
    }

    fn with_key(self, key: Vec<u8>) -> Self {
        Self { key, ..self }
    }

    fn expires(&self) -> Option<Timestamp> {
        Some(self.expires_at)
    }
}

impl IdempotentRequest {
    /// Derives the keys for a request with this identity and body.
    pub fn new(identity: RequestIdentity<'_>, body: &[u8]) -> Self {
        let RequestIdentity {
            user,
            method,
            path,
            key,
        } = identity;
        // Each key depends on the full request identity, and no key reveals another.
        let derive = |context: &str| {
            let mut hasher = blake3::Hasher::new_derive_key(context);
            for part in [user, method, path, key] {
                hasher.update(&(part.len() as u64).to_le_bytes());
                hasher.update(part.as_bytes());
            }
            *hasher.finalize().as_bytes()
        };

        let body_key = derive("larder 2026 bodies of repeatable requests");
        Self {
            record_key: derive("larder 2026 names of repeatable requests").to_vec(),
            body_hash: blake3::keyed_hash(&body_key, body).to_string(),
            cipher: DeterministicCipher::new(&derive("larder 2026 answers to repeatable requests")),
        }
    }
}

/// Stores the responses to requests that clients may retry.
pub struct IdempotencyStore {
    records: Records,
    home: Arc<Drive>,
    random: fn(&mut [u8]),
    /// Locks for the multi-commit requests that are in progress.
    in_progress: KeyedLocks,
}

impl IdempotencyStore {
    pub(crate) fn new(deps: &SharedDeps) -> Arc<Self> {
        Arc::new(Self {
            records: deps.records.clone(),
            home: deps.home.clone(),
            random: deps.random,
            in_progress: KeyedLocks::default(),
        })
    }

    /// Returns the response to the original request with this identity, after waiting for its
    /// changes to be durable.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog and disk errors.
    pub fn prior_response(&self, request: &IdempotentRequest) -> Result<PriorResponse> {
        let now = self.home.retention().accepted_now();
        let Some(Versioned { record, .. }) = self
            .find_record(request)?
            .filter(|stored| now < stored.record.expires_at)
        else {
            return Ok(PriorResponse::New);
        };
        if record.body_hash != request.body_hash {
            return Ok(PriorResponse::BodyMismatch);
        }
        let response = request.cipher.decrypt(RESPONSE_CONTEXT, &record.response);
        self.records.wait_durable()?;
        response
            .map(PriorResponse::Replay)
            .ok_or_else(|| Error::corrupt("the stored response to an earlier request is damaged"))
    }

    /// Adds the response to `changes`, so that it is stored by the same commit and kept for a day.
    /// `response` must be at most 32 KiB.
    ///
    /// # Errors
    /// `Conflict` if a concurrent request has already stored a response; `Corrupt` for a damaged
    /// record; catalog errors.
    pub fn remember_response(
        &self,
        changes: &mut RecordChanges,
        request: &IdempotentRequest,
        response: &[u8],
    ) -> Result<()> {
        let precondition = match self.find_record(request)? {
            None => Precondition::Absent,
            Some(stored) if self.home.retention().accepted_now() < stored.record.expires_at => {
                return Err(Error::conflict(
                    "a concurrent request with the same key has already completed",
                ));
            }
            // The record has expired but has not been swept yet.
            Some(stored) => Precondition::Version(stored.version),
        };
        changes.put(
            &self.new_record(request, request.cipher.encrypt(RESPONSE_CONTEXT, response)),
            precondition,
        );
        Ok(())
    }

    /// Locks a multi-commit request. Hold the lock until the response is stored. Returns `None` if
    /// the same request is already in progress.
    pub fn lock_request(&self, request: &IdempotentRequest) -> Option<KeyedLock<'_>> {
        // The body hash is keyed by the request's identity, so it identifies the request.
        self.in_progress.try_lock(&request.body_hash)
    }

    /// Begins a multi-commit request, or resumes an interrupted one. The caller must hold the
    /// request's lock.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn begin_steps(&self, request: &IdempotentRequest) -> Result<MultiStepRequest> {
        retry(|| {
            let stored = self.find_record(request)?;
            let precondition = match &stored {
                Some(stored) => Precondition::Version(stored.version),
                None => Precondition::Absent,
            };

            let now = self.home.retention().accepted_now();
            if let Some(Versioned { record, .. }) = stored
                && now < record.expires_at
            {
                // The record holds either a seed or a response. Only a seed decrypts here.
                if let Some(seed) = request.cipher.decrypt(SEED_CONTEXT, &record.response)
                    && record.body_hash == request.body_hash
                    && let Ok(seed) = seed.try_into()
                {
                    return Ok(MultiStepRequest::InProgress(StepIds(seed)));
                }
                return Ok(MultiStepRequest::Completed(self.prior_response(request)?));
            }

            let mut seed = [0; 16];
            (self.random)(&mut seed);
            // The request's first commit also makes the seed durable.
            self.store_record(
                request,
                request.cipher.encrypt(SEED_CONTEXT, &seed),
                precondition,
            )?;
            Ok(MultiStepRequest::InProgress(StepIds(seed)))
        })
    }

    /// Stores, for a day, the response to a request started with `begin_steps`. `response` must be
    /// at most 32 KiB.
    ///
    /// # Errors
    /// `NoSpace` for a full disk; catalog errors. A retry then still recognizes the completed
    /// commits, but the response is lost.
    pub fn finish_steps(&self, request: &IdempotentRequest, response: &[u8]) -> Result<()> {
        self.store_record(
            request,
            request.cipher.encrypt(RESPONSE_CONTEXT, response),
            Precondition::Any,
        )
    }

    fn store_record(
        &self,
        request: &IdempotentRequest,
        response: String,
        precondition: Precondition,
    ) -> Result<()> {
        let mut changes = RecordChanges::default();
        changes.put(&self.new_record(request, response), precondition);
        self.records.commit_with(changes, Durability::Process)
    }

    fn new_record(&self, request: &IdempotentRequest, response: String) -> StoredResponse {
        let expires_at = self.records.expiry_after(DAY_NS);
        StoredResponse {
            key: request.record_key.clone(),
            body_hash: request.body_hash.clone(),
            response,
            expires_at,
        }
    }

    /// Returns the record for a request, even if it has expired.
    fn find_record(
        &self,
        request: &IdempotentRequest,
    ) -> Result<Option<Versioned<StoredResponse>>> {
        self.records.find_in(BY_KEY, &request.record_key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn body_hash_depends_on_the_idempotency_key() {
        let request = |key, body: &[u8]| {
            IdempotentRequest::new(
                RequestIdentity {
                    user: "ann",
                    method: "POST",
                    path: "/api/users",
                    key,
                },
                body,
            )
        };
        let body = br#"{"name":"ben","password":"long enough"}"#;
        let first = request("one", body);
        assert_eq!(request("one", body).body_hash, first.body_hash);
        assert_ne!(request("one", b"{}").body_hash, first.body_hash);
        assert_ne!(request("two", body).body_hash, first.body_hash);
        assert_ne!(first.body_hash, blake3::hash(body).to_string());
    }
}
