//! An in-process object store. It can fail in the ways that real ones do, and counts its requests.
//!
//! It never reports an existing object as missing, because backups are allowed to rely on that.

use crate::Random;
use bytes::Bytes;
use larder_core::{Error, Result};
use larder_store::log::backup::{ObjectStore, StoreSpace};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// An in-memory object store. Clones share the objects, faults, hook and counters.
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

/// Fault rates. Each fault occurs once in this many requests on average, or never if its rate is 0.
#[derive(Clone, Copy, Debug, Default)]
pub struct Faults {
    /// The store responds with 503 and does nothing.
    pub busy: u64,
    /// A PUT or DELETE takes effect, but its response is lost.
    pub lost_response: u64,
    /// A GET succeeds, but its body is truncated.
    pub short_body: u64,
    /// A GET succeeds, but one bit in its body is flipped.
    pub wrong_body: u64,
}

/// The request counters of a store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestCounts {
    /// PUT requests, including failed ones.
    pub puts: u64,
    /// GET requests, including failed ones.
    pub gets: u64,
    /// DELETE requests, including failed ones.
    pub deletes: u64,
    /// The total size of the bodies stored.
    pub put_bytes: u64,
    /// The total size of the bodies returned.
    pub get_bytes: u64,
    /// The number of injected [`Faults`].
    pub faults: u64,
}

type Hook = Arc<dyn Fn(Method, &str) -> Result<()> + Send + Sync>;

#[derive(Default)]
struct Client {
    faults: Option<(Random, Faults)>,
    is_unreachable: bool,
    capacity_bytes: Option<u64>,
    hook: Option<Hook>,
    counts: RequestCounts,
}

impl MemoryObjects {
    /// Creates an empty store without faults.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns another client for the same objects, with its own faults, hook and counters.
    pub fn other_client(&self) -> Self {
        Self {
            contents: Arc::clone(&self.contents),
            client: Arc::default(),
        }
    }

    /// Returns a new store that contains the objects currently in this one. Bodies are shared, so
    /// this is cheap.
    pub fn snapshot(&self) -> Self {
        Self {
            contents: Arc::new(Mutex::new(self.contents.lock().clone())),
            client: Arc::default(),
        }
    }

    /// Starts injecting faults. Pass `Faults::default()` to stop.
    pub fn set_faults(&self, seed: u64, faults: Faults) {
        self.client.lock().faults = Some((Random::new(seed), faults));
    }

    /// Makes the store unreachable, so that all requests fail, or reachable again.
    pub fn set_unreachable(&self, is_unreachable: bool) {
        self.client.lock().is_unreachable = is_unreachable;
    }

    /// Makes the store behave like a disk of this size, which rejects the objects that do not fit.
    pub fn set_capacity(&self, bytes: u64) {
        self.client.lock().capacity_bytes = Some(bytes);
    }

    /// Calls `hook` with the method and object name before each request. The hook may block, and
    /// may use this store. If it returns an error, the request fails and has no effect.
    pub fn set_hook(&self, hook: impl Fn(Method, &str) -> Result<()> + Send + Sync + 'static) {
        self.client.lock().hook = Some(Arc::new(hook));
    }

    /// Removes the hook.
    pub fn clear_hook(&self) {
        self.client.lock().hook = None;
    }

    /// Returns the counts so far.
    pub fn counts(&self) -> RequestCounts {
        self.client.lock().counts
    }

    /// Returns the total size of all objects.
    pub fn stored_bytes(&self) -> u64 {
        self.contents
            .lock()
            .values()
            .map(|body| body.len() as u64)
            .sum()
    }

    /// Returns the names that begin with `prefix`, sorted.
    pub fn names(&self, prefix: &str) -> Vec<String> {
        self.contents
            .lock()
            .keys()
            .filter(|name| name.starts_with(prefix))
            .cloned()
            .collect()
    }

    /// Returns an object directly, bypassing faults and counters.
    pub fn body(&self, name: &str) -> Option<Bytes> {
        self.contents.lock().get(name).cloned()
    }

    /// Stores an object directly, bypassing faults and counters.
    pub fn insert(&self, name: &str, body: Bytes) {
        self.contents.lock().insert(name.to_owned(), body);
    }

    /// Removes and returns an object, to simulate data loss.
    pub fn remove(&self, name: &str) -> Option<Bytes> {
        self.contents.lock().remove(name)
    }

    /// Flips one bit of an object, in the byte at `position` modulo its length.
    ///
    /// # Panics
    /// If the object does not exist.
    pub fn flip_bit_in(&self, name: &str, position: u64) {
        self.insert(
            name,
            flip_bit(&self.body(name).expect("the object exists"), position),
        );
    }

    /// Counts a request, and decides whether it is carried out.
    fn begin_request(&self, method: Method, name: &str) -> Result<()> {
        let hook = self.client.lock().hook.clone();
        hook.map_or(Ok(()), |hook| hook(method, name))?;
        let mut client = self.client.lock();
        match method {
            Method::Put => client.counts.puts += 1,
            Method::Get => client.counts.gets += 1,
            Method::Delete => client.counts.deletes += 1,
        }
        if client.is_unreachable {
            return Err(Error::unavailable("the object store cannot be reached"));
        }
        match client.fault(|faults| faults.busy) {
            Some(_) => Err(Error::unavailable("the object store responded with 503")),
            None => Ok(()),
        }
    }

    /// Completes a request that has modified an object, possibly losing its response.
    fn finish_request(&self) -> Result<()> {
        match self.client.lock().fault(|faults| faults.lost_response) {
            Some(_) => Err(Error::unavailable("the object store's response was lost")),
            None => Ok(()),
        }
    }
}

impl ObjectStore for MemoryObjects {
    fn put(&self, name: &str, body: Bytes) -> Result<()> {
        self.begin_request(Method::Put, name)?;
        if let Some(space) = self.space()
            && space.free_bytes < body.len() as u64
        {
            return Err(Error::unavailable("the object store is full"));
        }

        self.client.lock().counts.put_bytes += body.len() as u64;
        self.insert(name, body);
        self.finish_request()
    }

    /// As in S3, a range is truncated at the end of the object.
    fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>> {
        self.begin_request(Method::Get, name)?;
        let Some(mut body) = self.body(name) else {
            return Ok(None);
        };
        if let Some(range) = range {
            assert!(!range.is_empty(), "empty range requested for {name}");
            let length = body.len() as u64;
            body = body.slice(range.start.min(length) as usize..range.end.min(length) as usize);
        }
        let mut client = self.client.lock();
        if let Some(number) = client.fault(|faults| faults.short_body) {
            body.truncate(number as usize % body.len().max(1));
        } else if let Some(number) = client.fault(|faults| faults.wrong_body) {
            body = flip_bit(&body, number);
        }
        client.counts.get_bytes += body.len() as u64;
        Ok(Some(body))
    }

    fn delete(&self, name: &str) -> Result<()> {
        self.begin_request(Method::Delete, name)?;
        self.remove(name);
        self.finish_request()
    }

    fn space(&self) -> Option<StoreSpace> {
        let size_bytes = self.client.lock().capacity_bytes?;
        Some(StoreSpace {
            free_bytes: size_bytes.saturating_sub(self.stored_bytes()),
            size_bytes,
        })
    }
}

impl Client {
    /// Decides whether the fault that `rate` selects occurs for this request. If so, returns a
    /// random number, such as for choosing the byte to damage.
    fn fault(&mut self, rate: fn(&Faults) -> u64) -> Option<u64> {
        let (random, faults) = self.faults.as_mut()?;
        if rate(faults) == 0 || !random.one_in(rate(faults)) {
            return None;
        }
        self.counts.faults += 1;
        Some(random.next())
    }
}

fn flip_bit(body: &[u8], position: u64) -> Bytes {
    let mut bytes = body.to_vec();
    if let Some(byte) = bytes.get_mut(position as usize % body.len().max(1)) {
        *byte ^= 1;
    }
    bytes.into()
}
