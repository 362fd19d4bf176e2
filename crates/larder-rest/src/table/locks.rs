//! The endpoints about locks, which `table` lists.

use crate::access::Access::Project;
use crate::endpoint::Endpoint;
use crate::files::locks;
use crate::values::entry::FileEntry;
use larder_team::ProjectAction::Write;

const PATH: &str = "/api/projects/{project}/locks/{path}";

pub(super) const TAKE: Endpoint = Endpoint::new("PUT", PATH, Project(Write), locks::take)
    .about("Locks a file against other users for two minutes, or renews that lock, and describes the file.")
    .returns::<FileEntry>(200);
pub(super) const END: Endpoint = Endpoint::new("DELETE", PATH, Project(Write), locks::end)
    .about("Ends that lock. Those of other users and of other programs stay.");
