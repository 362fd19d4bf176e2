//! The in-memory attributes of an open file that are not committed yet, or never will be because
//! the file is unlinked. The `overlay` method applies them on top of the catalog's attributes for
//! stat(2).

use larder_core::{Error, ErrorKind, ManifestRoot, Node, NodeContent, NodeId, Result, Timestamp};
use larder_store::Catalog;
use larder_store::catalog::{Attrs, MAX_XATTR_BYTES, MAX_XATTR_NAME_BYTES, XattrMode};
use std::collections::BTreeMap;

/// The live attributes of an open file.
pub(super) struct LiveAttrs {
    /// The node as last read from the catalog. Shown once the catalog has deleted it.
    node: Node,
    /// True if the content or its times are uncommitted.
    dirty: bool,
    size_bytes: u64,
    allocated_bytes: u64,
    mtime: Timestamp,
    /// The mtime that another frontend has set, or is about to set, since the last local change.
    external_mtime: Option<Timestamp>,
    ctime: Timestamp,
    /// Attributes deferred to a new file's first commit. `None` if attribute changes are committed
    /// immediately.
    deferred: Option<Attrs>,
    /// The extended attributes once the file has lost its last name.
    pub xattrs: UnlinkedXattrs,
}

impl LiveAttrs {
    pub fn new(node: Node) -> Self {
        Self {
            dirty: false,
            size_bytes: node.size_bytes(),
            allocated_bytes: node.manifest_root().map_or(0, |root| root.allocated_bytes),
            mtime: node.mtime,
            external_mtime: None,
            ctime: node.ctime,
            deferred: None,
            xattrs: UnlinkedXattrs::default(),
            node,
        }
    }

    /// Switches to a version that another frontend published.
    pub fn reset_to(&mut self, node: Node) {
        let xattrs = std::mem::take(&mut self.xattrs);
        *self = LiveAttrs {
            xattrs,
            ..LiveAttrs::new(node)
        };
    }

    /// Marks the file as newly created by this mount. Other frontends cannot see it before its
    /// first commit.
    pub fn mark_created(&mut self) {
        self.deferred = Some(Attrs::default());
    }

    /// Returns true if the file was a draft when this mount last read or published it.
    pub fn was_draft(&self) -> bool {
        self.node.draft
    }

    /// Returns true if the file is new, so that its attributes are deferred to its first commit.
    pub fn is_new(&self) -> bool {
        self.deferred.is_some()
    }

    /// Defers a new file's attributes to its first commit. Returns false if the file is not new.
    pub fn defer(&mut self, attrs: &Attrs, now: Timestamp) -> bool {
        let Some(deferred) = &mut self.deferred else {
            return false;
        };
        deferred.merge(attrs);
        self.record_attrs(attrs, now);
        true
    }

    /// Returns the attributes that the next commit has to store; `None` if there are none.
    pub fn deferred(&self) -> Option<Attrs> {
        self.deferred
            .filter(|deferred| *deferred != Attrs::default())
    }

    /// Registers a commit of the attributes that [`LiveAttrs::deferred`] returned.
    pub fn mark_published(&mut self) {
        if let Some(deferred) = self.deferred.take() {
            deferred.apply_to(&mut self.node);
        }
    }

    /// Registers a change of the content.
    pub fn record_write(&mut self, size_bytes: u64, allocated_bytes: u64, now: Timestamp) {
        self.size_bytes = size_bytes;
        self.allocated_bytes = allocated_bytes;
        self.mtime = now;
        self.ctime = now;
        self.external_mtime = None;
        self.dirty = true;
    }

    /// Registers attributes that were just committed, so that the commit of the content does not
    /// undo them.
    pub fn record_attrs(&mut self, attrs: &Attrs, now: Timestamp) {
        if let Some(mtime) = attrs.mtime {
            self.mtime = mtime;
            self.external_mtime = None;
        }
        self.ctime = now;
    }

    /// Changes the attributes of a node that the catalog has deleted.
    pub fn set_unlinked_attrs(&mut self, attrs: &Attrs, now: Timestamp) -> Node {
        self.record_attrs(attrs, now);
        attrs.apply_to(&mut self.node);
        self.node.ctime = now;
        self.unlinked_node()
    }

    /// Returns the node after the catalog has deleted it.
    pub fn unlinked_node(&self) -> Node {
        let mut node = self.node.clone();
        self.overlay_deferred(&mut node);
        node.ctime = node.ctime.max(self.ctime);
        node.nlink = 0;
        self.overlay_content(&mut node);
        node
    }

    /// Changes an extended attribute of a node that the catalog has deleted.
    ///
    /// # Errors
    /// Same as [`UnlinkedXattrs::set`].
    pub fn set_xattr(&mut self, xattr: Xattr<'_>, now: Timestamp) -> Result<()> {
        self.xattrs.set(xattr)?;
        // This updates only the ctime.
        self.set_unlinked_attrs(&Attrs::default(), now);
        Ok(())
    }

    /// Keeps a copy of `node`, which is about to lose a name. If that is its last name, `xattrs`
    /// holds its extended attributes.
    pub fn store_unlinked(&mut self, node: Node, xattrs: UnlinkedXattrs) {
        self.node = node;
        self.xattrs = xattrs;
    }

    /// Returns the modification time for a commit.
    pub fn mtime(&self) -> Timestamp {
        self.mtime
    }

    /// Returns the ctime of a node with uncommitted changes, given its ctime in the catalog. If
    /// another frontend changed the node after the last local change, the result is one nanosecond
    /// later than `stored`, so that the other frontend notices the commit.
    pub fn ctime_after(&self, stored: Timestamp) -> Timestamp {
        if stored > self.ctime {
            Timestamp(stored.0.saturating_add(1))
        } else {
            self.ctime
        }
    }

    /// Returns the mtime that another frontend has set or is about to set. A commit must preserve
    /// it if the catalog contains it by the time of the commit.
    pub fn external_mtime(&self) -> Option<Timestamp> {
        self.external_mtime
    }

    /// Registers a commit of content and times. If `has_newer_changes` is true, the file was
    /// written to during the commit and stays dirty.
    pub fn record_commit(&mut self, allocated_bytes: u64, has_newer_changes: bool) {
        self.allocated_bytes = allocated_bytes;
        self.dirty = has_newer_changes;
        self.node.draft = false;
    }

    /// Sets the attributes of `node` to the values that stat(2) shows.
    pub fn overlay(&self, node: &mut Node) {
        if self.dirty || self.is_new() {
            node.ctime = self.ctime_after(node.ctime);
        }
        self.overlay_deferred(node);
        if self.dirty {
            self.overlay_content(node);
        }
    }

    fn overlay_deferred(&self, node: &mut Node) {
        if let Some(deferred) = &self.deferred {
            deferred.apply_to(node);
        }
    }

    fn overlay_content(&self, node: &mut Node) {
        let size_bytes = self.size_bytes;
        let allocated_bytes = self.allocated_bytes;
        node.content = NodeContent::File(ManifestRoot {
            size_bytes,
            allocated_bytes,
            depth: 0,
            extents: Vec::new(),
        });
        // Keep an mtime that another frontend has set since the last local write.
        if self.external_mtime != Some(node.mtime) {
            node.mtime = self.mtime;
        }
    }

    /// Records that another frontend is about to set attributes. Its mtime overrides the mtime of
    /// earlier local writes.
    pub fn expect_external_attrs(&mut self, attrs: &Attrs) {
        self.external_mtime = attrs.mtime.or(self.external_mtime);
    }
}

/// Maximum total size of the extended attribute names and values of an unlinked file.
const MAX_UNLINKED_XATTR_BYTES: usize = 1 << 20;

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
    /// Describes an attribute to set, whether or not it already exists.
    pub fn new(name: &'a [u8], value: &[u8]) -> Self {
        Self {
            name,
            value: Some(value.to_vec()),
            mode: XattrMode::Any,
        }
    }
}

/// The extended attributes of a file without a name.
#[derive(Default)]
pub(super) struct UnlinkedXattrs(BTreeMap<Vec<u8>, Vec<u8>>);

impl UnlinkedXattrs {
    /// Reads the attributes of a file that is about to lose its last name.
    pub fn read(catalog: &dyn Catalog, id: NodeId) -> Result<Self> {
        let names = catalog.xattrs(id)?.into_iter();
        names
            .map(|name| catalog.xattr(id, &name).map(|value| (name, value)))
            .collect::<Result<_>>()
            .map(Self)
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
    /// `Exists` or `NotFound` if the attribute's presence does not match the mode; `Invalid` for a
    /// name or value that is too long; `NoSpace` if the total size would exceed
    /// [`MAX_UNLINKED_XATTR_BYTES`].
    pub fn set(&mut self, Xattr { name, value, mode }: Xattr<'_>) -> Result<()> {
        let Some(value) = value else {
            return match self.0.remove(name) {
                Some(_) => Ok(()),
                None => Err(not_found(name)),
            };
        };

        let exists = self.0.contains_key(name);
        if exists && mode == XattrMode::Create {
            let message = format!("attribute {} already exists", String::from_utf8_lossy(name));
            return Err(Error::exists(message));
        }
        if !exists && mode == XattrMode::Replace {
            return Err(not_found(name));
        }
        if name.len() > MAX_XATTR_NAME_BYTES || value.len() > MAX_XATTR_BYTES {
            return Err(Error::invalid("the attribute name or value is too long"));
        }

        let others = self.0.iter().filter(|(other, _)| *other != name);
        let bytes: usize = others.map(|(name, value)| name.len() + value.len()).sum();
        if bytes + name.len() + value.len() > MAX_UNLINKED_XATTR_BYTES {
            let message = format!(
                "the attributes of a removed file are limited to {MAX_UNLINKED_XATTR_BYTES} bytes"
            );
            return Err(Error::new(ErrorKind::NoSpace, message));
        }

        self.0.insert(name.to_vec(), value);
        Ok(())
    }
}

fn not_found(name: &[u8]) -> Error {
    Error::not_found(format!(
        "attribute {} not found",
        String::from_utf8_lossy(name)
    ))
}
