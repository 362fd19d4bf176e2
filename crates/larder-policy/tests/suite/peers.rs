//! Tests Bloom filters of cached chunks, and source selection.

mod bloom_filter;
mod simulation;
mod world;
