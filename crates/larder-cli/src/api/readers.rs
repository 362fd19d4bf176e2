//! `larder share readers`: shows the server's answer to "who can read this?".

use super::api_server::{ApiObject, ApiServer};
use super::member::format_role;
use super::{format_expiry, unsent};
use crate::context::CliContext;
use crate::escape;
use crate::named_path::NamedPath;
use crate::output::{Fields, count};
use crate::project_path::ProjectPath;
use larder_core::percent::encoded;
use larder_core::{ErrorCode, Result};
use larder_rest_proto::{Invite, Member, Reach, ReachingShare, Readers};
use larder_system::time::to_local;

/// Prints the members, open invitations and share links that reach a file or folder.
///
/// # Errors
/// Errors from [`unsent::send_moves`] and from the request.
pub(super) fn show(
    context: &CliContext,
    server: &ApiServer,
    target: &ProjectPath,
    named: NamedPath<'_>,
) -> Result<()> {
    let project = &target.project;
    unsent::send_moves(context, server, project, named)?;
    let argument = named.argument.to_string_lossy();
    match unsent::send_changes(context, server, &argument, target) {
        Err(error) if error.code() == ErrorCode::Unsent => eprintln!(
            "larder: {} has unsent changes, so this answer is for what the server has there",
            escape::line(&argument)
        ),
        sent => sent?,
    }

    let project_path = server.project_api_path(project)?;
    let request = format!("{project_path}/readers?path={}", encoded(named.path));
    let response = server.request("GET", &request, None)?;
    context.show(&response, |readers: ApiObject<Readers>| {
        format_readers(&readers.entry, named)
    })
}

fn format_readers(readers: &Readers, named: NamedPath<'_>) -> String {
    let mut links: Vec<String> = readers
        .links
        .iter()
        .map(|link| format_link(link, named))
        .collect();
    if readers.omitted_links > 0 {
        links.push(format!("and {}", count(readers.omitted_links, "more link")));
    }

    let mut fields = Fields::default();
    fields.add_each("Members", readers.members.iter().map(format_member));
    fields.add_each("Invitations", readers.invites.iter().map(format_invite));
    fields.add_each("Links", links);

    let mut text = fields.to_string();
    if readers.members_only {
        text += "Only members can read this.\n";
    }
    if !readers.earlier_readers.is_empty() {
        text += &format!(
            "{} may still be able to read earlier versions: another project has kept files that \
             were moved here, or that had the same name and were deleted at about that time.\n",
            readers.earlier_readers.join(", ")
        );
    }
    text
}

fn format_member(member: &Member) -> String {
    format!("{} ({})", member.user, format_role(member))
}

fn format_invite(invite: &Invite) -> String {
    format!(
        "{}  for {}, by {}, expires {}",
        invite.id,
        count(invite.uses.into(), invite.role.name()),
        invite.by,
        to_local(&invite.expires)
    )
}

fn format_link(link: &ReachingShare, named: NamedPath<'_>) -> String {
    let share = &link.share;
    let target = named.pasteable(share.path.as_deref().unwrap_or_default());
    let effect = match (link.reach, &link.originals[..]) {
        (Reach::Copy, [original]) => format!("shows a copy of {}", named.pasteable(original)),
        (Reach::Copy, _) => "shows copies of photos from here".to_owned(),
        _ if share.kind.allows_read() => format!("shows {target}"),
        _ => format!("only accepts uploads to {target}"),
    };
    let password = if share.password {
        " with a password"
    } else {
        ""
    };

    format!(
        "{}  {effect}{password}, by {}, expires {}",
        share.id,
        share.by,
        format_expiry(share.expires.as_deref())
    )
}
