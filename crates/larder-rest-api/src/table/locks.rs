//! Endpoint table entries for locks.

use crate::access::AccessRule::Project;
use crate::endpoint::Endpoint;
use crate::files::locks;
use crate::parameters::ParameterFormat::Text;
use larder_rest_proto::{FileEntry, ReleasedLocks};
use larder_services::ProjectAction::{Manage, Write};

const PATH: &str = "/api/projects/{project}/locks/{path}";

pub(super) const ACQUIRE: Endpoint = Endpoint::new("PUT", PATH, Project(Write), locks::acquire)
    .summary(
        "Locks a file against other users for two minutes, or renews that lock, and returns the \
         file's metadata.",
    )
    .returns::<FileEntry>(200);
pub(super) const RELEASE: Endpoint = Endpoint::new("DELETE", PATH, Project(Write), locks::release)
    .summary("Releases that lock. Locks held by other users or applications are not affected.");
pub(super) const BREAK_ALL: Endpoint = Endpoint::new(
    "DELETE",
    "/api/projects/{project}/locks",
    Project(Manage),
    locks::break_all,
)
.summary(
    "Breaks all locks that prevent changes to a path, whoever holds them. An admin must be a \
             member.",
)
.query(&[(
    "path",
    Text,
    "The file or folder. Defaults to the whole project.",
)])
.returns::<ReleasedLocks>(200)
.large_response()
.on_drive(locks::break_all_on_drive);
