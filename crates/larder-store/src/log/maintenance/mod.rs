//! Maintenance of old segments: garbage collection, eviction, compaction and scrubbing.
//!
//! A segment is deleted only after its live records are durable in another segment. A damaged
//! segment is kept even if nothing in it appears to be live, and the current segment is never
//! deleted.
//!
//! All maintenance accesses the store through [`access::Maintenance`].

pub(crate) mod access;
pub(crate) mod compaction;
pub(crate) mod evict;
pub(crate) mod gc;
pub(crate) mod scrub;
