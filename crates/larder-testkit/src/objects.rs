//! An object store in the test process. It fails as real ones do, and counts what it is asked for.
//!
//! It never says that an object is missing if it has it: a copy may rely on that.

use crate::Random;
use bytes::Bytes;
use larder_core::{Error, Result};
use larder_store::log::copy::Objects;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// Objects in memory. Clones share them, and their faults, hook and counts.
#[derive(Clone, Default)]
pub struct MemoryObjects {
    contents: Arc<Mutex<BTreeMap<String, Bytes>>>,
    client: Arc<Mutex<Client>>,
}

/// A kind of request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    /// Stores an object.
    Put,
    /// Reads an object, or a part of it.
    Get,
    /// Deletes an object.
    Delete,
}

/// How often requests fail: each fault happens once in this many requests on average, and never with 0.
#[derive(Clone, Copy, Debug, Default)]
pub struct Faults {
    /// The store answers 503, and does nothing.
    pub busy: u64,
    /// A PUT or DELETE happens, but its answer is lost.
    pub lost_answer: u64,
    /// A GET succeeds, but the end of its body is missing.
    pub short_body: u64,
    /// A GET succeeds, but a bit of its body is wrong.
    pub wrong_body: u64,
}

/// What a store was asked for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// PUT requests, with those that failed.
    pub puts: u64,
    /// GET requests, with those that failed.
    pub gets: u64,
    /// DELETE requests, with those that failed.
    pub deletes: u64,
    /// The bodies that the store has stored.
    pub put_bytes: u64,
    /// The bodies that the store has returned.
    pub got_bytes: u64,
    /// Requests that [`Faults`] have hit.
    pub faults: u64,
}

type Hook = Arc<dyn Fn(Method, &str) -> Result<()> + Send + Sync>;

#[derive(Default)]
struct Client {
    faults: Option<(Random, Faults)>,
    is_away: bool,
    hook: Option<Hook>,
    counts: Counts,
}

impl MemoryObjects {
    /// Creates an empty store without faults.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns another way to the same objects, with faults, a hook and counts of its own.
    pub fn other_client(&self) -> Self {
        Self { contents: Arc::clone(&self.contents), client: Arc::default() }
    }

    /// Returns a new store with the objects that this one has now. Bodies are shared, so this is cheap.
    pub fn snapshot(&self) -> Self {
        Self { contents: Arc::new(Mutex::new(self.contents.lock().clone())), client: Arc::default() }
    }

    /// Makes requests fail from now on. `Faults::default()` ends that.
    pub fn set_faults(&self, seed: u64, faults: Faults) {
        self.client.lock().faults = Some((Random::new(seed), faults));
    }

    /// Makes all requests fail, or ends that.
    pub fn set_away(&self, is_away: bool) {
        self.client.lock().is_away = is_away;
    }

    /// Calls `hook` with the name of the object before each request. It may block, and use this store. If it
    /// fails, so does the request, which then does nothing.
    pub fn set_hook(&self, hook: impl Fn(Method, &str) -> Result<()> + Send + Sync + 'static) {
        self.client.lock().hook = Some(Arc::new(hook));
    }

    /// Removes the hook.
    pub fn clear_hook(&self) {
        self.client.lock().hook = None;
    }

    /// Returns the counts so far.
    pub fn counts(&self) -> Counts {
        self.client.lock().counts
    }

    /// Returns the size of all objects.
    pub fn held_bytes(&self) -> u64 {
        self.contents.lock().values().map(|body| body.len() as u64).sum()
    }

    /// Returns the names that begin with `prefix`, sorted.
    pub fn names(&self, prefix: &str) -> Vec<String> {
        self.contents.lock().keys().filter(|name| name.starts_with(prefix)).cloned().collect()
    }

    /// Returns an object, without a request.
    pub fn body(&self, name: &str) -> Option<Bytes> {
        self.contents.lock().get(name).cloned()
    }

    /// Stores an object, without a request.
    pub fn insert(&self, name: &str, body: Bytes) {
        self.contents.lock().insert(name.to_owned(), body);
    }

    /// Loses an object, and returns it.
    pub fn remove(&self, name: &str) -> Option<Bytes> {
        self.contents.lock().remove(name)
    }

    /// Changes a bit of an object, in the byte at `position` modulo its length.
    ///
    /// # Panics
    /// If the object does not exist.
    pub fn damage(&self, name: &str, position: u64) {
        self.insert(name, damaged(&self.body(name).expect("the object exists"), position));
    }

    /// Counts a request, and decides whether it is carried out.
    fn begin(&self, method: Method, name: &str) -> Result<()> {
        let hook = self.client.lock().hook.clone();
        hook.map_or(Ok(()), |hook| hook(method, name))?;
        let mut client = self.client.lock();
        match method {
            Method::Put => client.counts.puts += 1,
            Method::Get => client.counts.gets += 1,
            Method::Delete => client.counts.deletes += 1,
        }
        if client.is_away {
            return Err(Error::unavailable("the object store cannot be reached"));
        }
        match client.fault(|faults| faults.busy) {
            Some(_) => Err(Error::unavailable("the object store answers 503")),
            None => Ok(()),
        }
    }

    /// Answers a request that has changed an object.
    fn answer(&self) -> Result<()> {
        match self.client.lock().fault(|faults| faults.lost_answer) {
            Some(_) => Err(Error::unavailable("the answer of the object store was lost")),
            None => Ok(()),
        }
    }
}

impl Objects for MemoryObjects {
    fn put(&self, name: &str, body: Bytes) -> Result<()> {
        self.begin(Method::Put, name)?;
        self.client.lock().counts.put_bytes += body.len() as u64;
        self.insert(name, body);
        self.answer()
    }

    /// A range ends where the object does, as with S3.
    fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>> {
        self.begin(Method::Get, name)?;
        let Some(mut body) = self.body(name) else { return Ok(None) };
        if let Some(range) = range {
            assert!(!range.is_empty(), "an empty range of {name}");
            let length = body.len() as u64;
            body = body.slice(range.start.min(length) as usize..range.end.min(length) as usize);
        }
        let mut client = self.client.lock();
        if let Some(number) = client.fault(|faults| faults.short_body) {
            body.truncate(number as usize % body.len().max(1));
        } else if let Some(number) = client.fault(|faults| faults.wrong_body) {
            body = damaged(&body, number);
        }
        client.counts.got_bytes += body.len() as u64;
        Ok(Some(body))
    }

    fn delete(&self, name: &str) -> Result<()> {
        self.begin(Method::Delete, name)?;
        self.remove(name);
        self.answer()
    }
}

impl Client {
    /// Returns a random number if the fault that `rate` selects happens now.
    fn fault(&mut self, rate: fn(&Faults) -> u64) -> Option<u64> {
        let (random, faults) = self.faults.as_mut()?;
        if rate(faults) == 0 || !random.once_in(rate(faults)) {
            return None;
        }
        self.counts.faults += 1;
        Some(random.next())
    }
}

fn damaged(body: &[u8], position: u64) -> Bytes {
    let mut bytes = body.to_vec();
    if let Some(byte) = bytes.get_mut(position as usize % body.len().max(1)) {
        *byte ^= 1;
    }
    bytes.into()
}
