//! Tests for the backup of the log in an object store, and for the WAL tail in a database.

mod bad_blocks;
mod copies;
mod costs;
mod damage;
mod fixture;
mod formats;
mod full_store;
mod histories;
mod loss;
mod power_cut;
mod primaries;
mod protocol;
mod restore;
mod tail;
