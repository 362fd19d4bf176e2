//! Tests the log backend through its public API.

mod concurrent_reads;
mod damage;
mod evict;
mod failing_disk;
mod feed;
pub mod fixture;
pub mod full_disk;
mod gc;
mod group_commit;
mod holes;
pub mod image;
mod kill;
mod missing;
mod padding;
mod power_cut;
mod read_only;
mod reopen;
