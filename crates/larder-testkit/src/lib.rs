//! Test utilities shared by several crates, which use it only as a dev-dependency. It must not
//! depend on any crate above `larder-store`, because the tests of `larder-store` would then have to
//! compile that crate too.
//!
//! - Randomized tests: [`Random`], [`fuzz()`] and [`property_config`] all follow the [`seed`] of
//!   the test run, and [`rounds`], [`scaled`], [`reduced`] and [`sample`] size a test for its tier.
//!   [`tree_model`] is a reference model of a file tree.
//! - Fakes: [`Server`] is an in-process server for device tests, [`objects`] is an in-memory object
//!   store, and [`faulty`] injects errors into a store or catalog.
//! - Real services: [`bucket`] runs an S3 store, and [`postgres`] runs PostgreSQL. Call [`skip`] if
//!   a prerequisite is missing.
//! - Conformance: [`backup_loss`] checks that a backup in any object store survives the loss of
//!   each object.
//! - Helpers: [`clock`] controls timeouts, [`cpu`] measures CPU time, [`log`] captures log output,
//!   [`free_port`] reserves a port, and [`million`] fills a very large folder.
//!
//! # Example
//!
//! ```
//! use larder_testkit::{Random, fuzz_text};
//!
//! // Random data that is reproducible from `LARDER_TEST_SEED`.
//! let mut random = Random::seeded();
//! assert_eq!(random.bytes(1024).len(), 1024);
//!
//! // Check that no mutation of these inputs makes the parser panic.
//! fuzz_text(&["127.0.0.1:80", "[::1]:443"], |text| text.parse::<std::net::SocketAddr>());
//! ```

pub mod backup_loss;
pub mod bucket;
pub mod clock;
pub mod cpu;
pub mod faulty;
mod fuzz;
pub mod log;
pub mod million;
pub mod objects;
pub mod photos;
mod ports;
pub mod postgres;
mod random;
mod served_chunks;
mod server;
mod settings;
pub mod tree_model;

pub use fuzz::{fuzz, fuzz_text, mutate, seeds};
pub use ports::free_port;
pub use random::Random;
pub use served_chunks::{ChunkFault, ServedChunks};
pub use server::{Fault, Request, Server, ServerHook};
pub use settings::{
    is_scaled_up, property_config, reduced, rounds, sample, scaled, seed, setting, skip,
};
