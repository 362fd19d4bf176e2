//! The endpoints about locks, which `table` lists.

use crate::access::Access::Project;
use crate::endpoint::Endpoint;
use crate::files::locks;
use crate::parameters::ParameterFormat::Text;
use larder_messages::{EndedLocks, FileEntry};
use larder_team::ProjectAction::{Manage, Write};

const PATH: &str = "/api/projects/{project}/locks/{path}";

pub(super) const TAKE: Endpoint = Endpoint::new("PUT", PATH, Project(Write), locks::take)
    .about("Locks a file against other users for two minutes, or renews that lock, and describes the file.")
    .returns::<FileEntry>(200);
pub(super) const END: Endpoint = Endpoint::new("DELETE", PATH, Project(Write), locks::end)
    .about("Ends that lock. Those of other users and of other programs stay.");
pub(super) const END_ALL: Endpoint =
    Endpoint::new("DELETE", "/api/projects/{project}/locks", Project(Manage), locks::end_all)
        .about("Ends the locks of all users that prevent changes to a path. An admin must be a member.")
        .query(&[("path", Text, "The file or folder; without it, the whole project.")])
        .returns::<EndedLocks>(200)
        .at_length()
        .on_drive(locks::end_all_on);
