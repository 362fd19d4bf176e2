//! Summaries of caches, and the choice of sources.

mod simulation;
mod summary;
mod world;
