//! Forms of values in JSON, as the REST API and events have them.

pub(crate) mod author;
pub(crate) mod entry;
pub(crate) mod health;
pub(crate) mod pins;
pub(crate) mod user_limits;
