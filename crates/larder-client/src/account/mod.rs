//! This machine as a device of a user. `browser_log_in` registers it, and `own_projects` follows the list of
//! the user's projects.

mod browser_log_in;
mod own_projects;

pub use browser_log_in::{NewCredentials, register_in_browser};
pub use own_projects::{KnownProjects, OwnProject, ProjectFollower};
