//! A guest or a member who tries to read as much as possible, with the requests of real clients.

use crate::http::{HttpClient, Response};
use crate::server::Server;
use crate::tree::{Content, file_name, in_project, parent, project};
use larder_core::{NodeId, Result, existing};
use larder_device_proto::{Cancel, Origin};
use serde_json::json;
use std::collections::BTreeSet;

/// What a visitor has got.
#[derive(Default)]
pub struct Findings {
    /// The contents of current files.
    pub current: BTreeSet<Content>,
    /// The contents that requests for versions and deleted files have returned.
    pub earlier: BTreeSet<Content>,
    /// The bodies of all successful responses.
    pub text: String,
}

struct Visitor {
    http: HttpClient,
    findings: Findings,
}

impl Visitor {
    fn new(server: &Server, token: Option<&str>) -> Self {
        let http = HttpClient {
            server: server.address,
            token: token.map(str::to_owned),
        };
        let findings = Findings::default();
        Self { http, findings }
    }

    /// Returns `None` if the server refuses the request.
    fn get(&mut self, url: &str) -> Result<Option<Response>> {
        let response = self.http.request("GET", url, "", b"")?;
        assert!(
            matches!(response.status, 200 | 400 | 403 | 404 | 405 | 409),
            "GET {url}: {response:?}"
        );
        if response.status != 200 {
            return Ok(None);
        }
        self.findings.text += &response.body;
        Ok(Some(response))
    }

    fn download(&mut self, url: &str) -> Result<Option<Content>> {
        let response = self.get(url)?;
        Ok(response.map(|response| Content::of_bytes(response.body.as_bytes())))
    }

    /// Returns one field of each item of a list.
    fn list(&mut self, url: &str, field: &str) -> Result<Vec<String>> {
        let Some(response) = self.get(url)? else {
            return Ok(Vec::new());
        };
        let page = response.json();
        let items = page["items"].as_array().expect("the response is a list");
        let values = items.iter().map(|item| item[field].to_string());
        Ok(values.map(|own| own.trim_matches('"').to_owned()).collect())
    }
}

/// Opens a link. The guest also tries the names in `paths`, whether or not the link lists them.
pub fn visit_as_guest(server: &Server, secret: &str, paths: &BTreeSet<String>) -> Result<Findings> {
    let mut guest = Visitor::new(server, None);
    guest.get(&format!("/api/guest/{secret}"))?;

    let mut names: BTreeSet<String> = paths.iter().map(|own| file_name(own).to_owned()).collect();
    names.extend(guest.list(&format!("/api/guest/{secret}/entries"), "name")?);
    for name in names {
        let url = format!("/s/{secret}/{name}");
        let current = guest.download(&url)?;
        guest.findings.current.extend(current);
        let first_version = guest.download(&format!("{url}?version=1"))?;
        guest.findings.earlier.extend(first_version);
    }
    Ok(guest.findings)
}

/// Accepts an invitation, unless it has ended.
pub fn try_invitation(server: &Server, token: &str, secret: &str) -> Result<()> {
    let user = Visitor::new(server, Some(token));
    let url = format!("/api/invites/{secret}/accept");
    let response = user.http.post(&url, &json!({}))?;
    assert!(matches!(response.status, 201 | 404), "{response:?}");
    Ok(())
}

/// Reads `paths` with all their versions. The user's device also requests the `files` of `home`
/// by their ids, as a mount does that has not heard of any change since it listed them.
pub fn visit_as_user(
    server: &Server,
    token: &str,
    paths: &BTreeSet<String>,
    files: &BTreeSet<(NodeId, Content)>,
) -> Result<Findings> {
    let mut user = Visitor::new(server, Some(token));
    let api = |path: &str, call: &str| {
        let in_project = in_project(path).to_text();
        let in_project = in_project.trim_start_matches('/');
        format!("/api/projects/{}/{call}{in_project}", project(path))
    };

    for path in paths {
        let current = user.download(&api(path, "files/"))?;
        user.findings.current.extend(current);
        for number in user.list(&api(path, "versions?path="), "number")? {
            let version = user.download(&format!("{}?version={number}", api(path, "files/")))?;
            user.findings.earlier.extend(version);
        }
    }

    let folders = paths.iter().flat_map(|path| [parent(path), project(path)]);
    for folder in folders.collect::<BTreeSet<_>>() {
        user.get(&api(folder, "entries?path="))?;
        user.get(&api(folder, "trash?path="))?;
    }

    let device = server.connect(token, "home")?;
    for (node, content) in files {
        let mut receive = |_, body: Option<_>| {
            if body.is_some() {
                user.findings.earlier.insert(*content);
            }
            Ok(())
        };
        existing(device.chunks(*node, &[content.chunk()], &Cancel::default(), &mut receive))?;
    }
    Ok(user.findings)
}
