//! This machine's link to a user account. `browser_login` registers it as a device, and
//! `own_projects` tracks the user's projects.

mod browser_login;
mod own_projects;

pub use browser_login::{NewCredentials, register_in_browser};
pub use own_projects::OwnProject;
