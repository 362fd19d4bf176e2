//! Builds a folder with a million entries, which is the largest size that is guaranteed to work.

use larder_core::{ManifestRoot, Name, NodeContent, NodeId, NodeKind};
use larder_store::catalog::NewNode;
use larder_store::{Catalog, Op};

/// The number of files.
pub const FILE_COUNT: u64 = 1_000_000;
/// The number of files per commit.
pub const BATCH_SIZE: u64 = 10_000;

/// Returns the name of file `number`.
pub fn file_name(number: u64) -> String {
    format!("{number:08}")
}

/// Returns the operations that fill `parent` with empty files named by their numbers. Each batch is
/// meant for one commit.
pub fn batches(catalog: &dyn Catalog, parent: NodeId) -> impl Iterator<Item = Vec<Op>> {
    let create = move |number| empty_file(catalog, parent, &file_name(number));
    (0..FILE_COUNT)
        .step_by(BATCH_SIZE as usize)
        .map(move |start| (start..start + BATCH_SIZE).map(create).collect())
}

/// Returns the operation that creates an empty file.
pub fn empty_file(catalog: &dyn Catalog, parent: NodeId, name: &str) -> Op {
    let node = Box::new(NewNode {
        id: catalog.new_id().expect("an id is reserved"),
        kind: NodeKind::File,
        mode: 0o644,
        uid: 0,
        gid: 0,
        content: NodeContent::File(ManifestRoot::default()),
        mtime: None,
        draft: false,
    });
    Op::Create {
        parent,
        name: Name::new(name).expect("the name is valid"),
        node,
    }
}
