//! The requests and answers of the REST API, for both ends.

#![allow(missing_docs, reason = "comments become the description of the API, where some fields need none")]

mod files;
mod history;
mod report;

pub use files::*;
pub use history::*;
pub use report::*;
