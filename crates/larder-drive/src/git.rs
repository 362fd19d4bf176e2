//! Keeps conflict copies out of git's way.
//!
//! Git reads every file in folders such as `refs` and `objects`, and one unexpected name there
//! makes `git clone` and `git gc` fail. Git ignores unknown files at the top of its directory, so
//! conflict copies go there. In the working tree, a copy of a private file could be committed by
//! accident.

use larder_core::name::{MAX_NAME_BYTES, MAX_PATH_DEPTH};
use larder_core::{Location, Name, NodeId};
use larder_store::Catalog;

/// The names by which git recognizes its directory, bare or not. See gitrepository-layout(5).
pub const GIT_DIR_NAMES: [&str; 3] = ["HEAD", "objects", "refs"];

/// Returns the location that a copy of the file at `at` is named after. This is `at` itself, except
/// in a git directory, where `refs/heads/main` becomes `refs-heads-main`.
///
/// Never contacts a server, because git has looked up [`GIT_DIR_NAMES`] before it writes anything.
pub fn copy_location(catalog: &dyn Catalog, at: &Location) -> Location {
    let contains = |folder, name| {
        Name::new(name).is_ok_and(|name| catalog.lookup_local(folder, &name).is_ok())
    };

    let (mut folder, mut name) = at.clone();
    for _ in 0..MAX_PATH_DEPTH {
        if GIT_DIR_NAMES.iter().all(|name| contains(folder, name)) {
            return (folder, name);
        }
        let node = match catalog.node(folder) {
            Ok(node) if node.id != NodeId::ROOT && node.nlink > 0 => node,
            _ => break,
        };

        if let Some(folder_name) = &node.name {
            name = Name::new(prefixed(folder_name.as_bytes(), name.as_bytes())).unwrap_or(name);
        }
        folder = node.parent;
    }
    at.clone()
}

/// Returns the name for a copy that moves out of `folder`: `folder-name`, unless that is too long.
pub fn prefixed(folder: &[u8], name: &[u8]) -> Vec<u8> {
    if folder.len() + name.len() < MAX_NAME_BYTES {
        [folder, name].join(&b'-')
    } else {
        name.to_vec()
    }
}
