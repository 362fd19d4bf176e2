//! Parses and resolves URLs, which involves percent-decoding, selecting the project, and walking
//! through folders and symlinks.
//!
//! A path is parsed exactly once, in this module. The parser rejects `..`, `%2f` and NUL. Symlinks
//! are followed within the project, up to [`MAX_SYMLINKS`] links with [`MAX_SYMLINK_COMPONENTS`]
//! path components in total. Absolute targets start at the project's root, and `..` stops there.
//! For a share link, the shared folder acts as the root. A dangling link yields 404 and is omitted
//! from listings.
//!
//! If a name does not exist exactly as given, a canonically equivalent one is used, because macOS
//! writes `ü` as two code points and most other systems as one.

mod normalization;
mod requested;
mod view;

pub use normalization::other_normalizations;
pub(crate) use requested::encode_url;
pub use requested::{RequestScope, RequestedProjects};
pub use view::ProjectView;

use crate::failure::Failure;
use crate::lookup_budget::LookupBudget;
use crate::{DavSettings, Service};
use http::Uri;
use larder_core::name::MAX_PATH_DEPTH;
use larder_core::{
    DrivePath, Error, ErrorKind, Name, Node, NodeContent, NodeId, NodeKind, ProjectNumber, Result,
    Role, percent, stop,
};
use larder_drive::{Audience, Drive, is_within};

/// The maximum number of symlinks followed while resolving one path. See MAXSYMLINKS in
/// path_resolution(7).
pub(crate) const MAX_SYMLINKS: usize = 40;
/// The maximum total number of components in the symlink targets followed while resolving one path.
/// A single target may be as long as any path.
pub(crate) const MAX_SYMLINK_COMPONENTS: usize = MAX_PATH_DEPTH;

/// A project, served as a folder at the top level.
#[derive(Clone, Debug)]
pub struct DavProject {
    /// The name in URLs.
    pub name: Name,
    /// The project's number on the server.
    pub number: ProjectNumber,
    /// The highest role that a user can have in this project.
    pub role: Role,
    /// The offset added to this project's node IDs to make them unique across projects.
    pub id_offset: u64,
    /// The user's relationship to the project, which determines the usage figures that the user
    /// sees.
    pub audience: Audience,
}

/// A parsed URL, not resolved yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ParsedUrl {
    /// The root of the server, above the list of projects. Some clients walk down from there.
    ServerRoot,
    /// The list of projects.
    ProjectList,
    /// A path in the project with this index.
    InProject {
        project: usize,
        path: DrivePath,
        has_trailing_slash: bool,
    },
}

/// A resolved URL.
#[derive(Clone, Debug)]
pub(crate) enum Resolved {
    /// The list of projects.
    ProjectList,
    /// A node.
    Found(FoundNode),
    /// An unused name in an existing folder.
    Vacant { parent: NodeId, name: Name },
    /// A name in a folder that does not exist.
    MissingParent,
}

/// A node and the name under which it was found.
#[derive(Clone, Debug)]
pub(crate) struct FoundNode {
    pub node: Node,
    /// The parent folder and the name in it. `None` for the root of a project.
    pub entry: Option<(NodeId, Name)>,
}

impl FoundNode {
    pub(crate) fn is_root(&self) -> bool {
        self.entry.is_none()
    }
}

/// Whether a symlink at the end of a path is followed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FinalSymlink {
    /// Follows the link, for reading and writing.
    Follow,
    /// Keeps the link, for DELETE and MOVE.
    Keep,
}

/// Returns true if clients may see nodes of this kind.
pub(crate) fn is_visible(kind: NodeKind) -> bool {
    matches!(kind, NodeKind::File | NodeKind::Folder)
}

/// Returns the part of the path of `uri` below `prefix`.
fn strip_prefix<'a>(uri: &'a Uri, prefix: &str) -> Option<&'a str> {
    let mut path = uri.path();
    // A client that requests `//dav/` uses the same spelling in Destination.
    while path.starts_with("//") {
        path = &path[1..];
    }
    path.strip_prefix(prefix)
        .filter(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Parses the path of `uri` below `prefix`.
///
/// # Errors
/// 400 for an invalid path; 404 outside `prefix` and for unknown projects.
pub(crate) fn parse(
    uri: &Uri,
    prefix: &str,
    projects: &[DavProject],
) -> Result<ParsedUrl, Failure> {
    if uri.path() == "/" && !prefix.is_empty() {
        return Ok(ParsedUrl::ServerRoot);
    }

    let rest =
        strip_prefix(uri, prefix).ok_or_else(|| Failure::from(Error::not_found(uri.path())))?;
    let mut names = Vec::new();
    for segment in rest.split('/').filter(|segment| !segment.is_empty()) {
        names.push(Name::new(percent::decoded(segment.as_bytes())?)?);
    }
    if names.is_empty() {
        return Ok(ParsedUrl::ProjectList);
    }

    let first = names.remove(0);
    let project = projects.iter().position(|project| project.name == first);
    let project = project.ok_or_else(|| {
        Failure::from(Error::not_found(format!("project {first} does not exist")))
    })?;
    if names.len() > MAX_PATH_DEPTH {
        return Err(Failure::bad_request(format!(
            "path has more than {MAX_PATH_DEPTH} components"
        )));
    }

    Ok(ParsedUrl::InProject {
        project,
        path: names.into(),
        has_trailing_slash: rest.ends_with('/'),
    })
}

impl ParsedUrl {
    /// Returns the URL of the root of the project with this index.
    pub(crate) fn root(project: usize) -> Self {
        Self::InProject {
            project,
            path: DrivePath::default(),
            has_trailing_slash: true,
        }
    }

    /// Returns the canonical URL path as clients see it. It ends with a slash if `is_folder` is
    /// true.
    pub(crate) fn href(&self, settings: &DavSettings, is_folder: bool) -> Vec<u8> {
        if is_folder {
            self.folder_href(settings)
        } else {
            self.file_href(settings)
        }
    }

    /// Returns the canonical URL path without a trailing slash.
    pub(crate) fn file_href(&self, settings: &DavSettings) -> Vec<u8> {
        let DavSettings {
            base_path,
            prefix,
            projects,
            ..
        } = settings;
        let mut out = base_path.as_bytes().to_vec();
        if *self != ParsedUrl::ServerRoot {
            out.extend_from_slice(prefix.as_bytes());
        }
        if let ParsedUrl::InProject { project, path, .. } = self {
            for name in [&projects[*project].name].into_iter().chain(path.names()) {
                out.push(b'/');
                percent::encode(name.as_bytes(), &mut out);
            }
        }
        out
    }

    /// Returns the canonical URL path with a trailing slash.
    pub(crate) fn folder_href(&self, settings: &DavSettings) -> Vec<u8> {
        let mut out = self.file_href(settings);
        out.push(b'/');
        out
    }

    /// Returns the last segment of the URL.
    pub(crate) fn name(&self, projects: &[DavProject]) -> Option<Name> {
        match self {
            ParsedUrl::ServerRoot | ParsedUrl::ProjectList => None,
            ParsedUrl::InProject { project, path, .. } => Some(
                path.names()
                    .last()
                    .unwrap_or(&projects[*project].name)
                    .clone(),
            ),
        }
    }

    /// Resolves the URL. A missing resource is not an error.
    ///
    /// # Errors
    /// Returns errors of [`Tree::walk`].
    pub(crate) fn resolve(
        &self,
        service: &Service,
        budget: &LookupBudget,
        final_symlink: FinalSymlink,
    ) -> Result<Resolved> {
        match self {
            ParsedUrl::ServerRoot | ParsedUrl::ProjectList => Ok(Resolved::ProjectList),
            ParsedUrl::InProject { project, path, .. } => {
                let tree = Tree {
                    drive: &service.drives[*project],
                    root: service.root,
                    budget,
                };
                tree.walk(service.root, path.names(), final_symlink)
            }
        }
    }
}

enum Step {
    Up,
    Root,
    /// A name in a URL.
    UrlName(Name),
    /// A name in the target of a symlink.
    SymlinkName(Name),
}

/// A project's tree, and the lookup budget for resolving paths in it.
pub(crate) struct Tree<'a> {
    pub drive: &'a Drive,
    /// The folder that symlinks cannot escape from.
    pub root: NodeId,
    pub budget: &'a LookupBudget,
}

impl Tree<'_> {
    /// Resolves the path `names` relative to the folder `from`.
    ///
    /// # Errors
    /// `NotFound` for a symlink loop or very long targets; `Invalid` if the budget is exhausted;
    /// `Unavailable` if the request was canceled; errors from the catalog.
    pub(crate) fn walk(
        &self,
        from: NodeId,
        names: &[Name],
        final_symlink: FinalSymlink,
    ) -> Result<Resolved> {
        let found = self.find(from, names, final_symlink)?;
        // Check that the result is still inside the shared folder. Otherwise, if a folder is moved
        // out of the shared folder during the walk, a symlink in it could lead outside.
        if self.root != NodeId::ROOT
            && let Resolved::Found(FoundNode {
                entry: Some((folder, _)),
                ..
            }) = &found
            && !is_within(self.drive.catalog(), *folder, self.root)?
        {
            return Ok(Resolved::MissingParent);
        }
        Ok(found)
    }

    fn find(&self, from: NodeId, names: &[Name], final_symlink: FinalSymlink) -> Result<Resolved> {
        let catalog = self.drive.catalog();
        // A stack of steps, with the next step last.
        let mut pending: Vec<Step> = names.iter().rev().cloned().map(Step::UrlName).collect();
        let mut current = from;
        // The parent and the name of `current`, if the walk reached that folder by name.
        let mut entry = None;
        let mut links = 0;
        let mut link_names = 0;

        while let Some(step) = pending.pop() {
            self.budget.spend()?;
            stop::check()?;

            let (name, is_from_symlink) = match step {
                Step::Root => {
                    current = self.root;
                    entry = None;
                    continue;
                }
                Step::Up => {
                    // No link leads above the root.
                    if current != self.root {
                        current = catalog.node(current)?.parent;
                    }
                    entry = None;
                    continue;
                }
                Step::UrlName(name) => (name, false),
                Step::SymlinkName(name) => (name, true),
            };

            let (name, node) = match catalog.lookup(current, &name) {
                Ok(node) if node.draft => return Ok(not_found(current, name, &pending)),
                Ok(node) => (name, node),
                Err(error) if error.kind() == ErrorKind::NotFound && !is_from_symlink => {
                    match self.find_equivalent(current, &name)? {
                        Some(found) => found,
                        None => return Ok(not_found(current, name, &pending)),
                    }
                }
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    return Ok(not_found(current, name, &pending));
                }
                Err(error) if error.kind() == ErrorKind::NotADirectory => {
                    return Ok(Resolved::MissingParent);
                }
                Err(error) => return Err(error),
            };

            let is_last = pending.is_empty();
            match &node.content {
                NodeContent::Target(target)
                    if !is_last || final_symlink == FinalSymlink::Follow =>
                {
                    let before = pending.len();
                    push_symlink_target(target, &mut pending)?;
                    links += 1;
                    link_names += pending.len() - before;
                    if links > MAX_SYMLINKS || link_names > MAX_SYMLINK_COMPONENTS {
                        let limits = format!(
                            "{MAX_SYMLINKS} symbolic links, or {MAX_SYMLINK_COMPONENTS} path \
                             components in their targets"
                        );
                        return Err(Error::not_found(format!("{name}: more than {limits}")));
                    }
                }
                _ if is_last => {
                    return Ok(Resolved::Found(FoundNode {
                        node,
                        entry: Some((current, name)),
                    }));
                }
                _ if node.kind == NodeKind::Folder => {
                    entry = Some((current, name));
                    current = node.id;
                }
                _ => return Ok(Resolved::MissingParent),
            }
        }

        // A path that ends with a name has returned above. This path is empty, or ends with a
        // symlink to a target such as `/`, `.` or `..`.
        let node = catalog.node(current)?;
        if current == self.root {
            return Ok(Resolved::Found(FoundNode { node, entry: None }));
        }
        // If the path ended with a `..` in a symlink's target, there is no entry yet, so use the
        // folder's own parent and name.
        let entry = entry.or_else(|| Some((node.parent, node.name.clone()?)));
        Ok(Resolved::Found(FoundNode { node, entry }))
    }

    /// Returns the folder's entry whose name is a different Unicode normalization of `name`.
    fn find_equivalent(&self, folder: NodeId, name: &Name) -> Result<Option<(Name, Node)>> {
        for other in other_normalizations(name) {
            self.budget.spend()?;
            match self.drive.lookup(folder, &other) {
                Ok(node) => return Ok(Some((other, node))),
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }
}

fn not_found(parent: NodeId, name: Name, pending: &[Step]) -> Resolved {
    if pending.is_empty() {
        Resolved::Vacant { parent, name }
    } else {
        Resolved::MissingParent
    }
}

/// Pushes the steps of `target` in reverse order, because `pending` is a stack.
fn push_symlink_target(target: &[u8], pending: &mut Vec<Step>) -> Result<()> {
    for part in target.rsplit(|byte| *byte == b'/') {
        match part {
            b"" | b"." => {}
            b".." => pending.push(Step::Up),
            _ => pending.push(Step::SymlinkName(Name::new(part)?)),
        }
    }
    if target.starts_with(b"/") {
        pending.push(Step::Root);
    }
    Ok(())
}

/// Checks that the canonical form of an accepted URL round-trips.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(url: &[u8]) {
    let settings = DavSettings::home(0, 0, |_| {});
    let Ok(url) = Uri::try_from(url) else { return };
    let Ok(parsed) = parse(&url, "/dav", &settings.projects) else {
        return;
    };
    let canonical = parsed.folder_href(&settings);
    let url = Uri::try_from(&canonical[..]).expect("the URL is valid");
    let again = parse(&url, "/dav", &settings.projects).expect("its own output is valid");
    assert_eq!(again.folder_href(&settings), canonical);
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};

    fn projects() -> Vec<DavProject> {
        let name = Name::new("home").expect("the name is valid");
        vec![DavProject {
            name,
            number: ProjectNumber::HOME,
            role: Role::Owner,
            id_offset: 0,
            audience: Audience::Member,
        }]
    }

    fn parse_path(path: &str) -> Result<ParsedUrl, Failure> {
        parse(
            &path.parse().expect("the URI is valid"),
            "/dav",
            &projects(),
        )
    }

    #[test]
    fn hostile_paths_are_rejected() {
        for bad in [
            "/dav/home/../x",
            "/dav/home/%2e%2e/x",
            "/dav/home/a%2fb",
            "/dav/home/a%00b",
            "/dav/home/%zz",
            "/dav/home/%4",
        ] {
            assert_eq!(parse_path(bad).expect_err(bad).status(), 400, "{bad}");
        }
        for outside in ["//", "/x", "/davx/home", "/dav/other/x"] {
            assert_eq!(
                parse_path(outside).expect_err(outside).status(),
                404,
                "{outside}"
            );
        }
    }

    #[test]
    fn arbitrary_names_round_trip_through_urls() {
        let name: Vec<u8> = (1..=254).filter(|byte| *byte != b'/').collect();
        let mut encoded = Vec::new();
        percent::encode(&name, &mut encoded);
        let url = format!(
            "/dav/home/{}/",
            String::from_utf8(encoded).expect("the URL is ASCII")
        );
        let parsed = parse_path(&url).expect("the path is valid");
        assert_eq!(
            parsed
                .name(&projects())
                .expect("the path has a name")
                .as_bytes(),
            name
        );
        let mut settings = DavSettings {
            projects: projects(),
            ..DavSettings::home(0, 0, |_| {})
        };
        assert_eq!(parsed.folder_href(&settings), url.as_bytes());
        settings.base_path = "/drive".to_owned();
        assert_eq!(
            parsed.folder_href(&settings),
            format!("/drive{url}").as_bytes()
        );
        assert_eq!(ParsedUrl::ServerRoot.folder_href(&settings), b"/drive/");
    }

    #[test]
    fn parsing_never_panics_and_round_trips() {
        fuzz(&seeds("webdav/path"), fuzz_check);
    }
}
