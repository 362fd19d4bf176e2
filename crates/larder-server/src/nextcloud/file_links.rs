//! *Open in browser* in Nextcloud clients, which opens `/index.php/f/ID`.
//!
//! Source: nextcloud/desktop, `Account::deprecatedPrivateLinkUrl`.

use super::NextcloudPages;
use super::envelope::unavailable;
use crate::auth::session;
use crate::dav_projects::id_offset;
use crate::html::page;
use crate::proxy::Client;
use axum::Extension;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Redirect, Response};
use http::StatusCode;
use larder_core::{DrivePath, Name, Node, Result, existing, percent};
use larder_dav::node_from_file_id;
use larder_services::{Caller, ProjectAction, Services};
use larder_system::base_path::BasePath;

/// Redirects to a file or folder in the web app.
pub(crate) async fn open(
    State(pages): State<NextcloudPages>,
    Extension(client): Extension<Client>,
    request: Request,
) -> Response {
    let Some(file_id) = parse_id(request.uri().path()) else {
        return not_found();
    };
    let base = BasePath::from_request(request.extensions()).to_string();
    let redirect = |path: String| Redirect::to(&format!("{base}{path}")).into_response();

    let caller = session::caller(pages.auth.services(), &pages.guard, &request, client);
    let Some(Ok(caller)) = caller else {
        // The web app shows its login page, and then returns here.
        return redirect(format!("/f/{file_id}"));
    };
    let find = move |services: &Services, caller: &Caller| find_page(services, caller, file_id);
    match pages.api.run(&caller, find).await {
        Ok(Some(path)) => redirect(path),
        Ok(None) => not_found(),
        Err(error) => unavailable("/index.php/f", &error),
    }
}

/// Returns the URL path at which the web app shows a node.
pub(super) fn app_path(project: &Name, path: &DrivePath, node: &Node) -> String {
    let names = std::iter::once(project).chain(path.names());
    let mut segments: Vec<String> = names
        .map(|name| percent::encoded(&name.to_string_lossy()))
        .collect();

    let file = if node.is_folder() {
        None
    } else {
        segments.pop()
    };
    let query = file.map(|name| format!("?open={name}"));
    format!("/p/{}{}", segments.join("/"), query.unwrap_or_default())
}

/// Parses the last segment of `path`. Some clients append the instance name to the number.
fn parse_id(path: &str) -> Option<u64> {
    let segment = path.rsplit('/').next()?;
    let digits = segment.split(|c: char| !c.is_ascii_digit()).next()?;
    digits.parse().ok()
}

fn find_page(services: &Services, caller: &Caller, file_id: u64) -> Result<Option<String>> {
    let access = services.access();
    for project in access.visible_projects(caller)?.iter() {
        let project = access.open_project(caller, &project.id, ProjectAction::Read)?;
        let id = node_from_file_id(file_id, id_offset(&project));
        if let Some(node) = existing(project.drive.node(id))?
            && let Some(path) = existing(project.drive.path_of(id))?
        {
            return Ok(Some(app_path(&project.name, &path, &node)));
        }
    }
    Ok(None)
}

fn not_found() -> Response {
    let content = "<h1>File not found</h1>\n<p>The file has been deleted, or is in a project that \
                   this account cannot see.</p>\n";
    page(StatusCode::NOT_FOUND, content)
}
