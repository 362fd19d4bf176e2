//! Idempotency keys: stores the answers to requests that create something. A client whose connection broke
//! can repeat the request, and gets the same answer instead of a second token.
//!
//! A request with several commits first stores a random number, from which the ids of its commits are
//! derived. If the request is interrupted and repeated, these ids prevent that a commit is applied twice.
//! While it is carried out, a lock in memory keeps the same request from running beside it.
//!
//! Requests and answers may contain passwords. Answers are encrypted, and requests are hashed, with keys that
//! are derived from the client's Idempotency-Key, which is not stored.

use crate::records::{Precondition, RecordChanges, Records, Stored, Versioned};
use crate::{ServiceParts, retry};
use larder_core::{DAY_NS, Error, OpId, Result, Sealer, Timestamp};
use larder_drive::{Drive, KeyedLock, KeyedLocks};
use larder_store::Durability;
use larder_store::catalog::RecordTable;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The context in which the number of a request is sealed, until its answer replaces the number.
const BEGUN: &str = "begun";

/// The identity of a request.
#[derive(Clone, Copy, Debug)]
pub struct RequestName<'a> {
    /// The user who sent it.
    pub user: &'a str,
    /// Its method.
    pub method: &'a str,
    /// The path of its URL.
    pub path: &'a str,
    /// The Idempotency-Key, a text that the client chose.
    pub key: &'a str,
}

/// A request with an idempotency key, which its client may repeat.
pub struct RepeatableRequest {
    /// The key of the record with the answer.
    key: Vec<u8>,
    /// The keyed hash of the body, in hexadecimal. A plain one would let a reader of the disk try out the
    /// password in it, much faster than by the hash in the account.
    body: String,
    sealer: Sealer,
}

/// The result of a lookup by idempotency key.
#[derive(Debug, PartialEq, Eq)]
pub enum FirstAnswer {
    /// It is the first one with its name.
    New,
    /// The first one had the same body, and got this answer.
    Same(Vec<u8>),
    /// The first one had another body.
    OfAnotherBody,
}

/// A request that takes several commits.
pub enum MultiStepRequest {
    /// It has not ended. Its commits have these ids.
    Open(StepIds),
    /// It has ended, or the first one had another body.
    Ended(FirstAnswer),
}

/// The ids of the commits of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StepIds([u8; 16]);

impl StepIds {
    /// Returns the id of a commit by its place in the request.
    pub fn id(self, place: u64) -> OpId {
        let mut hasher = blake3::Hasher::new_derive_key("larder 2026 commits of repeatable requests");
        hasher.update(&self.0);
        hasher.update(&place.to_le_bytes());
        let hash = hasher.finalize();
        OpId(u128::from_le_bytes(*hash.as_bytes().first_chunk().expect("a hash is longer than an id")))
    }
}

/// The record of an answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Repeat {
    #[serde(skip)]
    key: Vec<u8>,
    /// [`RepeatableRequest::body`].
    body: String,
    /// The sealed answer.
    answer: String,
    /// When it is forgotten.
    until: Timestamp,
}

impl Stored for Repeat {
    const TABLE: RecordTable = RecordTable::Repeats;

    fn key(&self) -> Vec<u8> {
        self.key.clone()
    }

    fn with_key(self, key: Vec<u8>) -> Self {
        Self { key, ..self }
    }

    fn expires(&self) -> Option<Timestamp> {
        Some(self.until)
    }
}

impl RepeatableRequest {
    /// Derives the keys for a request with this name and body.
    pub fn new(name: RequestName<'_>, body: &[u8]) -> Self {
        let RequestName { user, method, path, key } = name;
        // All keys depend on the whole name, and none reveals another.
        let derived = |what: &str| {
            let mut hasher = blake3::Hasher::new_derive_key(what);
            for part in [user, method, path, key] {
                hasher.update(&(part.len() as u64).to_le_bytes());
                hasher.update(part.as_bytes());
            }
            *hasher.finalize().as_bytes()
        };
        Self {
            key: derived("larder 2026 names of repeatable requests").to_vec(),
            body: blake3::keyed_hash(&derived("larder 2026 bodies of repeatable requests"), body).to_string(),
            sealer: Sealer::new(&derived("larder 2026 answers to repeatable requests")),
        }
    }
}

/// The answers to requests that clients may repeat.
pub struct Repeats {
    records: Records,
    home: Arc<Drive>,
    random: fn(&mut [u8]),
    /// The requests with several commits that are being carried out.
    open_requests: KeyedLocks,
}

impl Repeats {
    pub(crate) fn new(parts: &ServiceParts) -> Arc<Self> {
        Arc::new(Self {
            records: parts.records.clone(),
            home: parts.home.clone(),
            random: parts.random,
            open_requests: KeyedLocks::default(),
        })
    }

    /// Returns the answer that the first request with this name got, once its changes are durable.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog and of the disk.
    pub fn first_answer(&self, request: &RepeatableRequest) -> Result<FirstAnswer> {
        let now = self.home.retention().accepted_now();
        let Some(Versioned { record, .. }) = self.repeat(request)?.filter(|kept| now < kept.record.until)
        else {
            return Ok(FirstAnswer::New);
        };
        if record.body != request.body {
            return Ok(FirstAnswer::OfAnotherBody);
        }
        let answer = request.sealer.open("", &record.answer);
        self.records.wait_durable()?;
        answer.map(FirstAnswer::Same).ok_or_else(|| Error::corrupt("damaged answer to an earlier request"))
    }

    /// Remembers the answer to a request for a day, from the commit of `changes` on. `answer` has at most
    /// 32 KiB.
    ///
    /// # Errors
    /// `Conflict` if the request was answered meanwhile; `Corrupt` for a damaged record; errors of the
    /// catalog.
    pub fn remember_answer(
        &self,
        changes: &mut RecordChanges,
        request: &RepeatableRequest,
        answer: &[u8],
    ) -> Result<()> {
        let over = match self.repeat(request)? {
            None => Precondition::Absent,
            Some(kept) if self.home.retention().accepted_now() < kept.record.until => {
                return Err(Error::conflict("the same request was answered meanwhile"));
            }
            // It has ended, and the next sweep removes it.
            Some(kept) => Precondition::Version(kept.version),
        };
        changes.put(&self.new_repeat(request, request.sealer.seal("", answer)), over);
        Ok(())
    }

    /// Locks a request that takes several commits, until its answer is stored. Returns `None` if the same
    /// request is being carried out.
    pub fn lock_request(&self, request: &RepeatableRequest) -> Option<KeyedLock<'_>> {
        // This hash depends on the key, too.
        self.open_requests.try_lock(&request.body)
    }

    /// Begins a request that takes several commits, or goes on with one that was interrupted. The caller has
    /// its lock.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub fn begin_steps(&self, request: &RepeatableRequest) -> Result<MultiStepRequest> {
        retry(|| {
            let kept = self.repeat(request)?;
            let over = kept.as_ref().map_or(Precondition::Absent, |kept| Precondition::Version(kept.version));
            let now = self.home.retention().accepted_now();
            if let Some(Versioned { record, .. }) = kept.filter(|kept| now < kept.record.until) {
                let begun = request.sealer.open(BEGUN, &record.answer);
                let begun = begun.filter(|_| record.body == request.body);
                return match begun.and_then(|number| number.try_into().ok()) {
                    Some(number) => Ok(MultiStepRequest::Open(StepIds(number))),
                    None => self.first_answer(request).map(MultiStepRequest::Ended),
                };
            }
            let mut number = [0; 16];
            (self.random)(&mut number);
            // The first commit of the request makes it durable, too.
            self.keep_repeat(request, request.sealer.seal(BEGUN, &number), over)?;
            Ok(MultiStepRequest::Open(StepIds(number)))
        })
    }

    /// Remembers the answer to a request that [`Repeats::begin_steps`] began, for a day. `answer` has at most
    /// 32 KiB.
    ///
    /// # Errors
    /// `NoSpace` for a full disk; errors of the catalog. A repeated request then recognises the completed
    /// commits, but the answer is lost.
    pub fn end_steps(&self, request: &RepeatableRequest, answer: &[u8]) -> Result<()> {
        self.keep_repeat(request, request.sealer.seal("", answer), Precondition::Any)
    }

    fn keep_repeat(&self, request: &RepeatableRequest, answer: String, over: Precondition) -> Result<()> {
        let mut changes = RecordChanges::default();
        changes.put(&self.new_repeat(request, answer), over);
        self.records.apply(changes, Durability::Process)
    }

    fn new_repeat(&self, request: &RepeatableRequest, answer: String) -> Repeat {
        let until = self.records.end_after(DAY_NS);
        Repeat { key: request.key.clone(), body: request.body.clone(), answer, until }
    }

    /// Returns the record about a request, also one that has ended.
    fn repeat(&self, request: &RepeatableRequest) -> Result<Option<Versioned<Repeat>>> {
        self.records.find_in(None, &request.key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_can_be_recognised_only_with_the_key() {
        let request = |key, body: &[u8]| {
            RepeatableRequest::new(RequestName { user: "ann", method: "POST", path: "/api/users", key }, body)
        };
        let body = br#"{"name":"ben","password":"long enough"}"#;
        let first = request("one", body);
        assert_eq!(request("one", body).body, first.body);
        assert_ne!(request("one", b"{}").body, first.body);
        assert_ne!(request("two", body).body, first.body);
        assert_ne!(first.body, blake3::hash(body).to_string());
    }
}
