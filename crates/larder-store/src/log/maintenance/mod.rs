//! Work on old segments: garbage collection, eviction, compaction and the verification of every byte.
//!
//! A segment is deleted only once its live records are durable in another one. A damaged segment stays, also
//! if nothing in it seems to be live. The current segment is never deleted.
//!
//! All of it reaches the store through [`access::Maintenance`].

pub(crate) mod access;
pub(crate) mod collect;
pub(crate) mod compaction;
pub(crate) mod evict;
pub(crate) mod scrub;
