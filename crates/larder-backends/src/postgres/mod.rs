//! The PostgreSQL backend, which stores a drive's WAL tail and decides which server is its primary.
//!
//! - `url` parses the database URL, `tls` decides which certificates to trust, and `tls_stream`
//!   encrypts the connection and keeps the password from unverified servers.
//! - `connection` runs statements, each with a timeout, on the host that accepts writes.
//! - `candidate` creates the tables, watches the current primary, and takes over from it.
//! - `primary_lease` represents one term as primary, with its lease and its WAL tail rows.
//!
//! Every write to a drive updates the drive's row in `larder_drives`, and only if that row still
//! has the writer's fencing token. Writes and failovers are therefore serialized, and a former
//! primary cannot change anything. No decision depends on comparing the clocks of two machines.

mod candidate;
mod connection;
mod primary_lease;
mod tls;
mod tls_stream;
mod url;

pub use candidate::{Candidate, PrimaryState, ServerIdentity};
pub use primary_lease::{LeaseTimes, Predecessor, PrimaryLease, PrimaryStatus};
pub use url::PostgresUrl;
