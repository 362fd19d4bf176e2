//! Unpublished changes: the attributes of an open file that are not committed yet, or never will be because
//! it has lost its last name. `show` replaces the attributes in the catalog with them, for stat(2).

use larder_core::{Error, ErrorKind, Head, Node, NodeContent, NodeId, Result, Timestamp};
use larder_store::Catalog;
use larder_store::catalog::{Attrs, XATTR_MAX_BYTES, XATTR_NAME_MAX_BYTES, XattrMode};
use std::collections::BTreeMap;

/// The live attributes of an open file.
pub(super) struct Live {
    /// The node as last read from the catalog. Shown once the catalog has deleted it.
    node: Node,
    /// True if the content or its times are uncommitted.
    dirty: bool,
    size_bytes: u64,
    allocated_bytes: u64,
    mtime: Timestamp,
    /// The mtime that another door has set since the last change here, or is about to set.
    mtime_elsewhere: Option<Timestamp>,
    ctime: Timestamp,
    /// The attributes that the first commit of a new file will store; `None` if attributes are committed at
    /// once.
    held: Option<Attrs>,
    /// The extended attributes once the file has lost its last name.
    pub xattrs: UnlinkedXattrs,
}

impl Live {
    pub fn new(node: Node) -> Self {
        Self {
            dirty: false,
            size_bytes: node.size_bytes(),
            allocated_bytes: node.head().map_or(0, |head| head.allocated_bytes),
            mtime: node.mtime,
            mtime_elsewhere: None,
            ctime: node.ctime,
            held: None,
            xattrs: UnlinkedXattrs::default(),
            node,
        }
    }

    /// Adopts a version that another door published.
    pub fn follow(&mut self, node: Node) {
        let xattrs = std::mem::take(&mut self.xattrs);
        *self = Live { xattrs, ..Live::new(node) };
    }

    /// Registers that this mount has just created the file. No other door sees it before its first commit.
    pub fn created(&mut self) {
        self.held = Some(Attrs::default());
    }

    /// Returns true if the file was a draft when this mount last read or published it.
    pub fn was_draft(&self) -> bool {
        self.node.draft
    }

    /// Returns true if the attributes of this file wait for its first commit.
    pub fn is_new(&self) -> bool {
        self.held.is_some()
    }

    /// Leaves attributes of a new file to its first commit. Returns false if they do not wait for it.
    pub fn hold(&mut self, attrs: &Attrs, now: Timestamp) -> bool {
        let Some(held) = &mut self.held else { return false };
        held.add(attrs);
        self.set(attrs, now);
        true
    }

    /// Returns the attributes that the next commit has to store; `None` if there are none.
    pub fn held(&self) -> Option<Attrs> {
        self.held.filter(|held| *held != Attrs::default())
    }

    /// Registers a commit of the attributes that [`Live::held`] returned.
    pub fn published(&mut self) {
        if let Some(held) = self.held.take() {
            held.set_on(&mut self.node);
        }
    }

    /// Registers a change of the content.
    pub fn wrote(&mut self, size_bytes: u64, allocated_bytes: u64, now: Timestamp) {
        (self.size_bytes, self.allocated_bytes) = (size_bytes, allocated_bytes);
        (self.mtime, self.ctime) = (now, now);
        self.mtime_elsewhere = None;
        self.dirty = true;
    }

    /// Registers attributes that were just committed, so that the commit of the content does not undo them.
    pub fn set(&mut self, attrs: &Attrs, now: Timestamp) {
        if let Some(mtime) = attrs.mtime {
            self.mtime = mtime;
            self.mtime_elsewhere = None;
        }
        self.ctime = now;
    }

    /// Changes the attributes of a node that the catalog has deleted.
    pub fn set_forgotten(&mut self, attrs: &Attrs, now: Timestamp) -> Node {
        self.set(attrs, now);
        attrs.set_on(&mut self.node);
        self.node.ctime = now;
        self.forgotten()
    }

    /// Returns the node after the catalog has deleted it.
    pub fn forgotten(&self) -> Node {
        let mut node = self.node.clone();
        self.show_held(&mut node);
        node.ctime = node.ctime.max(self.ctime);
        node.nlink = 0;
        self.show_content(&mut node);
        node
    }

    /// Changes an extended attribute of a node that the catalog has deleted.
    ///
    /// # Errors
    /// Same as [`UnlinkedXattrs::set`].
    pub fn set_xattr(&mut self, xattr: Xattr<'_>, now: Timestamp) -> Result<()> {
        self.xattrs.set(xattr)?;
        self.set_forgotten(&Attrs::default(), now);
        Ok(())
    }

    /// Stores `node`, which is about to lose a name, with its extended attributes if it is the last one.
    pub fn store_unlinked(&mut self, node: Node, xattrs: UnlinkedXattrs) {
        (self.node, self.xattrs) = (node, xattrs);
    }

    /// Returns the modification time for a commit.
    pub fn mtime(&self) -> Timestamp {
        self.mtime
    }

    /// Returns the ctime of a node with uncommitted changes. `stored` is its ctime in the catalog. If another
    /// door has changed the node since the last change here, the result is a nanosecond later than `stored`,
    /// so that the other door notices the commit.
    pub fn ctime_after(&self, stored: Timestamp) -> Timestamp {
        if stored > self.ctime { Timestamp(stored.0.saturating_add(1)) } else { self.ctime }
    }

    /// Returns the modification time that a commit must leave, if the catalog has it by then.
    pub fn mtime_elsewhere(&self) -> Option<Timestamp> {
        self.mtime_elsewhere
    }

    /// Registers a commit of content and times. `more` is true if there are newer changes.
    pub fn committed(&mut self, allocated_bytes: u64, more: bool) {
        self.allocated_bytes = allocated_bytes;
        self.dirty = more;
        self.node.draft = false;
    }

    /// Sets the attributes of `node` to those that stat(2) shows.
    pub fn show(&self, node: &mut Node) {
        if self.dirty || self.is_new() {
            node.ctime = self.ctime_after(node.ctime);
        }
        self.show_held(node);
        if self.dirty {
            self.show_content(node);
        }
    }

    fn show_held(&self, node: &mut Node) {
        if let Some(held) = &self.held {
            held.set_on(node);
        }
    }

    fn show_content(&self, node: &mut Node) {
        let size_bytes = self.size_bytes;
        let allocated_bytes = self.allocated_bytes;
        node.content = NodeContent::File(Head { size_bytes, allocated_bytes, depth: 0, extents: Vec::new() });
        if self.mtime_elsewhere != Some(node.mtime) {
            node.mtime = self.mtime;
        }
    }

    /// Registers that another door is about to set attributes. Its time replaces that of earlier writes
    /// here.
    pub fn set_elsewhere(&mut self, attrs: &Attrs) {
        self.mtime_elsewhere = attrs.mtime.or(self.mtime_elsewhere);
    }
}

/// The most bytes of names and values that a file without a name may have.
const UNLINKED_MAX_BYTES: usize = 1 << 20;

/// An extended attribute to set or to remove.
pub struct Xattr<'a> {
    /// The name, with its namespace.
    pub name: &'a [u8],
    /// The value; `None` removes the attribute.
    pub value: Option<Vec<u8>>,
    /// Whether the attribute must exist already, or must not.
    pub mode: XattrMode,
}

impl<'a> Xattr<'a> {
    /// Returns an attribute that is created or replaced.
    pub fn new(name: &'a [u8], value: &[u8]) -> Self {
        Self { name, value: Some(value.to_vec()), mode: XattrMode::Any }
    }
}

/// The extended attributes of a file without a name.
#[derive(Default)]
pub(super) struct UnlinkedXattrs(BTreeMap<Vec<u8>, Vec<u8>>);

impl UnlinkedXattrs {
    /// Reads the attributes of a file that is about to lose its last name.
    pub fn read(catalog: &dyn Catalog, id: NodeId) -> Result<Self> {
        let names = catalog.xattrs(id)?.into_iter();
        names.map(|name| catalog.xattr(id, &name).map(|value| (name, value))).collect::<Result<_>>().map(Self)
    }

    /// Returns the value of an attribute.
    ///
    /// # Errors
    /// `NotFound`.
    pub fn get(&self, name: &[u8]) -> Result<Vec<u8>> {
        self.0.get(name).cloned().ok_or_else(|| not_found(name))
    }

    /// Returns the names of all attributes.
    pub fn names(&self) -> Vec<Vec<u8>> {
        self.0.keys().cloned().collect()
    }

    /// Sets or removes an attribute.
    ///
    /// # Errors
    /// `Exists` or `NotFound` as the mode demands; `Invalid` for a name or value that is too long; `NoSpace`
    /// beyond [`UNLINKED_MAX_BYTES`].
    pub fn set(&mut self, Xattr { name, value, mode }: Xattr<'_>) -> Result<()> {
        let is_there = self.0.contains_key(name);
        let Some(value) = value else {
            return self.0.remove(name).map(drop).ok_or_else(|| not_found(name));
        };
        if is_there && mode == XattrMode::Create {
            let what = format!("attribute {} already exists", String::from_utf8_lossy(name));
            return Err(Error::exists(what));
        }
        if !is_there && mode == XattrMode::Replace {
            return Err(not_found(name));
        }
        if name.len() > XATTR_NAME_MAX_BYTES || value.len() > XATTR_MAX_BYTES {
            return Err(Error::invalid("name or value of an attribute is too long"));
        }
        let others = self.0.iter().filter(|(kept, _)| *kept != name);
        let bytes: usize = others.map(|(name, value)| name.len() + value.len()).sum();
        if bytes + name.len() + value.len() > UNLINKED_MAX_BYTES {
            let what = format!("attributes of a removed file take more than {UNLINKED_MAX_BYTES} bytes");
            return Err(Error::new(ErrorKind::NoSpace, what));
        }
        self.0.insert(name.to_vec(), value);
        Ok(())
    }
}

fn not_found(name: &[u8]) -> Error {
    Error::not_found(format!("attribute {} not found", String::from_utf8_lossy(name)))
}
