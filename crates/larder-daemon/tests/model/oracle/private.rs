//! The promise *Private*: nobody can read a content or a name unless a user has chosen that.
//!
//! [`super::Links`] knows what users have chosen for the guests of each link, and
//! [`super::Members`] knows what they have chosen for the members of each project. Both learn this
//! from the users' operations, and never ask the server who may read what.

use super::{Checked, Invariant};
use crate::operation::User;
use crate::tree::Facts;
use std::fmt;

/// Someone who tries to read everything.
#[derive(Clone, Copy)]
pub enum Reader<'a> {
    /// Has the link that was created for this path.
    Guest(&'a str),
    /// Reads the files, the deleted files and the versions of every project that opens.
    Member(User),
    /// Reads the server's disk.
    Admin,
}

impl Reader<'_> {
    /// Checks that everything that this reader can read was chosen for this reader.
    pub fn check(self, readable: &Facts, chosen: &Facts) -> Checked {
        let leaked: Vec<_> = readable.difference(chosen).collect();
        Invariant::Private.check(leaked.is_empty(), || format!("{self} can read {leaked:?}"))
    }
}

impl fmt::Display for Reader<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Guest(path) => write!(f, "a guest with the link to {path}"),
            Self::Member(user) => write!(f, "{user:?}"),
            Self::Admin => write!(f, "the server's admin"),
        }
    }
}
