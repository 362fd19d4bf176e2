//! Tests of the copy of the log in an object store, and of its tail in a database.

mod costs;
mod damage;
mod fixture;
mod histories;
mod owners;
mod power_cut;
mod protocol;
mod restore;
mod tail;
