//! The requests and answers of the REST API, for both ends.

mod report;

pub use report::*;
