//! What the guests of a share link can see. `larder-server` checks the link and its password.
//!
//! See `docs/decisions/0700-guests-use-the-web-app.md`.

use crate::call::ApiCall;
use crate::files::folder;
use crate::page;
use crate::parameters::Parameter;
use crate::parameters::ParameterFormat::Text;
use crate::reply::{HandlerResult, Reply};
use crate::values::entry::FileDescriber;
use larder_core::DrivePath;
use larder_rest_proto::{FileEntry, time};
use larder_services::unknown_link;
use serde::Serialize;
use utoipa::ToSchema;

/// The members' parameters for sorting and paging. Guests must not be able to list the past.
pub(crate) const LIST_PARAMETERS: [Parameter; 7] = {
    let [_, sort, order, offset, from, ..] = folder::PARAMETERS;
    let path = ("path", Text, "The folder, relative to the shared folder.");
    [
        path,
        sort,
        order,
        offset,
        from,
        page::PARAMETERS[0],
        page::PARAMETERS[1],
    ]
};

/// A share link, as its guests see it.
#[derive(Serialize, ToSchema)]
pub(crate) struct GuestLink {
    /// The name of the shared file or folder.
    name: String,
    /// The display name of the member who created the link.
    by: String,
    /// When the link expires. Null if it does not.
    #[schema(format = DateTime)]
    expires: Option<String>,
    /// The shared file or folder. Null if the link only accepts uploads.
    entry: Option<FileEntry>,
    /// How many downloads are left. Null if there is no limit. Previews count as downloads.
    downloads: Option<u64>,
    /// True if the link accepts uploads, and has not reached its limits.
    accepts_uploads: bool,
    /// True if this or another link shows the files that guests upload.
    shows_uploads: bool,
}

/// Describes the caller's link.
pub(crate) fn describe(call: &ApiCall) -> HandlerResult {
    let link = call.require_link()?;
    let target = call.services.shares().open(link)?;
    let describer = FileDescriber::for_guests(&call.services, &target.drive, link.project);
    // Paths are relative to the link. A shared file is at its name; a shared folder is the root.
    let path = DrivePath::from(if target.node.is_file() {
        vec![target.name.clone()]
    } else {
        Vec::new()
    });
    let entry = if link.kind.allows_read() {
        Some(describer.with_total_size(&path, &target.node)?)
    } else {
        None
    };
    Ok(Reply::ok(&GuestLink {
        name: target.name.to_text().into_owned(),
        by: call.services.accounts().display_name(&link.creator)?,
        expires: link.expires.map(time::rfc3339),
        entry,
        downloads: link.downloads_left,
        accepts_uploads: target.upload_bytes_left > 0,
        shows_uploads: call.services.shares().shows_uploads(link)?,
    }))
}

/// Returns one page of a folder below the caller's link.
pub(crate) fn list(call: &ApiCall) -> HandlerResult {
    let link = call.require_link()?;
    if !link.kind.allows_read() {
        return Err(unknown_link().into());
    }
    let target = call.services.shares().open(link)?;
    let describer = FileDescriber::for_guests(&call.services, &target.drive, link.project);
    folder::list_below(call, &target.drive, target.node.id, describer)
}
