//! PostgreSQL holds the tail of a drive's log, and decides which server owns the drive.
//!
//! - `url` reads the address of a database, and `tls` decides which certificates are trusted there.
//!   `tls_stream` encrypts the connection.
//! - `connection` runs statements, each with a time limit, at the host that accepts writes.
//! - `candidate` makes the tables, watches the owner of a drive, and takes over.
//! - `ownership` is one take-over: its lease, and its rows of the tail.
//!
//! Each change of a drive updates its one row in `larder_drives`, and only if the row has the token of the
//! take-over. So a change and the next take-over wait for one another, and a former owner changes nothing.
//! No decision compares the clocks of two machines.

mod candidate;
mod connection;
mod ownership;
mod tls;
mod tls_stream;
mod url;

pub use candidate::{Applicant, Candidate, OwnerState};
pub use ownership::{LeaseTimes, Ownership, OwnershipStatus};
pub use url::PostgresUrl;
