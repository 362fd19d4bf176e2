//! Policies for fetching chunks from peers: which peers probably have a chunk ([`BloomFilter`]),
//! which one to request it from ([`Sources`]), and which Bloom filters to send in a focused sync
//! ([`FocusRound`]).

mod bloom_filter;
mod round;
mod sources;

#[cfg(fuzzing)]
pub(crate) use bloom_filter::fuzz_check as fuzz_filter;

pub use bloom_filter::BloomFilter;
pub use round::FocusRound;
pub use sources::{PartOutcome, SourceId, SourcePart, Sources, WantedChunks};
