//! Code that the tests of several crates share. Other crates depend on it for their tests only. It uses no
//! crate above `larder-store`: the tests of that crate would have to compile it too.

pub mod bucket;
mod fuzz;
pub mod load;
pub mod log;
pub mod million;
pub mod objects;
pub mod postgres;
mod random;
mod served_chunks;
mod server;
mod settings;
pub mod tree_model;

pub use fuzz::{changed, fuzz, fuzz_text};
pub use random::Random;
pub use served_chunks::{ChunkFault, ServedChunks};
pub use server::{Fault, Meanwhile, Request, Server};
pub use settings::{is_scaled_up, property_config, scaled, seed, setting, skip};
