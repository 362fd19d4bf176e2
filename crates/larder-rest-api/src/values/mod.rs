//! Value types and conversions shared by REST responses and events.

pub(crate) mod author;
pub(crate) mod entry;
pub(crate) mod health;
pub(crate) mod pins;
pub(crate) mod problems;
pub(crate) mod user_limits;
