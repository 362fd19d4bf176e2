//! Summaries of caches, and the choice of sources.

mod summary;
