//! Tells a member who can read a file or folder.
//!
//! Every member gets the whole answer, because a shorter one would make a file look more private
//! than it is. It contains no secrets except those of the caller's own links.

use super::{invites, members};
use crate::call::ApiCall;
use crate::files::parse_path;
use crate::reply::{HandlerResult, Reply};
use larder_rest_proto::Readers;
use larder_services::ProjectAction;

/// Returns the members, invitations and share links that reach the path in the query.
pub(crate) fn get(call: &ApiCall) -> HandlerResult {
    let caller = call.require_caller()?;
    let services = &call.services;
    let project =
        services
            .access()
            .open_project(caller, call.param("project"), ProjectAction::Read)?;
    let path = call.query()?.text("path")?.unwrap_or_default();
    let node = project.drive.resolve(&parse_path("path", &path)?)?;

    let readers = services.readers().of(project.number, &[node.id])?;
    let earlier_readers = services.readers().earlier(project.number, node.id)?;
    let members_only = readers.is_members_only() && earlier_readers.is_empty();
    let link_count = readers.links.len();
    let links = services
        .readers()
        .describe_links(caller, &project, readers.links)?;

    Ok(Reply::ok(&Readers {
        members: readers
            .members
            .iter()
            .map(|member| members::describe(call, member))
            .collect(),
        invites: readers.invites.iter().map(invites::describe).collect(),
        omitted_links: (link_count - links.len()) as u64,
        links,
        earlier_readers,
        members_only,
    }))
}
