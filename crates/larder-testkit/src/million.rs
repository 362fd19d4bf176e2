//! A folder of a million names, the largest that is guaranteed to work.

use larder_core::{Head, Name, NodeContent, NodeId, NodeKind};
use larder_store::catalog::NewNode;
use larder_store::{Catalog, Op};

/// The number of names.
pub const NAMES: u64 = 1_000_000;
/// Names per commit.
pub const BATCH: u64 = 10_000;

/// Returns the name of file `number`.
pub fn text(number: u64) -> String {
    format!("{number:08}")
}

/// Returns the operations that fill `parent` with empty files named by their numbers, in batches for one
/// commit each.
pub fn batches(catalog: &dyn Catalog, parent: NodeId) -> impl Iterator<Item = Vec<Op>> {
    let create = move |number| empty_file(catalog, parent, &text(number));
    (0..NAMES).step_by(BATCH as usize).map(move |start| (start..start + BATCH).map(create).collect())
}

/// Returns the operation that creates an empty file.
pub fn empty_file(catalog: &dyn Catalog, parent: NodeId, name: &str) -> Op {
    let node = Box::new(NewNode {
        id: catalog.new_id().expect("an id is reserved"),
        kind: NodeKind::File,
        mode: 0o644,
        uid: 0,
        gid: 0,
        content: NodeContent::File(Head::default()),
        mtime: None,
        draft: false,
    });
    Op::Create { parent, name: Name::new(name).expect("the name is valid"), node }
}
