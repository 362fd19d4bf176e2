//! Tests of the log backend through its public interface.

mod collect;
mod damage;
mod evict;
mod failing_disk;
mod feed;
pub mod fixture;
pub mod full_disk;
mod group_commit;
mod holes;
pub mod image;
mod kill;
mod missing;
mod power_cut;
mod readers;
mod reopen;
mod tail;
