//! The XML of locks: `activelock` elements. Source: RFC 4918 § 14.1 and § 15.8.
//!
//! A lock covers a whole tree, so a listing repeats the same locks at each entry. Their XML and
//! their root URLs are therefore computed once for each folder.

use crate::Service;
use crate::methods::props::DAV;
use crate::xml::stored;
use crate::xml_lexis::PropName;
use crate::xml_writer::{Canonical, XmlWriter};
use bytes::Bytes;
use larder_core::percent::encode;
use larder_core::{Node, NodeId, Result};
use larder_drive::{Lock, NodePath};
use std::collections::HashMap;
use std::sync::Arc;

/// The most locks of one resource in an answer: a resource may have many shared ones. The caller's
/// own come first.
const SHOWN_MAX: usize = 100;

/// The longest URL path of a lock's root in an answer, which may repeat it many times. Programs open paths
/// of up to 4096 bytes, and each byte takes up to three in a URL.
pub(crate) const ROOT_MAX_BYTES: usize = 16 << 10;

/// Writes the locks of one answer, for one user.
pub(crate) struct Discovery {
    service: Arc<Service>,
    user: String,
    /// The folder of the last entry.
    folder: Option<Folder>,
}

/// A lock and its `owner` element as other clients may see it.
pub(crate) struct VisibleLock {
    lock: Lock,
    owner: Option<Canonical>,
}

/// A folder with the locks that cover its entries.
struct Folder {
    id: NodeId,
    locks: Vec<Arc<VisibleLock>>,
    /// The folder's href, which ends early if it is too long to be written. `lens` has the length of the part
    /// that is the href of each folder above.
    href: Vec<u8>,
    lens: HashMap<NodeId, usize>,
}

impl Discovery {
    pub(crate) fn new(service: Arc<Service>, user: String) -> Self {
        Self { service, user, folder: None }
    }

    /// Returns the name of the user.
    pub(crate) fn user(&self) -> &str {
        &self.user
    }

    /// Continues with another project.
    pub(crate) fn turn_to(&mut self, service: Arc<Service>) {
        self.service = service;
        self.folder = None;
    }

    /// Returns the locks that cover `node`, ordered by token.
    pub(crate) fn locks_on(&mut self, node: &Node) -> Result<Vec<Arc<VisibleLock>>> {
        let drive = &self.service.drive;
        let own = drive.locks().on(node.id, &self.user, SHOWN_MAX);
        let mut locks: Vec<Arc<VisibleLock>> = own.into_iter().map(VisibleLock::new).collect();
        if node.id != NodeId::ROOT {
            if self.folder.as_ref().is_none_or(|folder| folder.id != node.parent) {
                let over = drive.locks().over(node.parent, &self.user, SHOWN_MAX)?;
                self.folder = Some(Folder::new(&self.service, node.parent, over)?);
            }
            locks.extend(self.folder.iter().flat_map(|folder| folder.locks.iter().cloned()));
        }
        if locks.len() > SHOWN_MAX {
            locks.sort_by_key(|shown| shown.lock.user != self.user);
            locks.truncate(SHOWN_MAX);
        }
        locks.sort_by(|a, b| a.lock.token.cmp(&b.lock.token));
        Ok(locks)
    }

    /// Writes a lock that [`Discovery::locks_on`] returned for the resource at `href`.
    pub(crate) fn write(&self, shown: &VisibleLock, href: &[u8], out: &mut XmlWriter) {
        let left_ns = shown.lock.expires.0.saturating_sub(self.service.drive.now().0).max(0);
        let above = self.folder.as_ref().and_then(|folder| folder.above(shown.lock.root));
        // A lock whose root is not a folder above was taken on the resource itself.
        shown.write(left_ns / NS, above.unwrap_or(href), out);
    }
}

const NS: i64 = 1_000_000_000;

impl Folder {
    fn new(service: &Service, id: NodeId, locks: Vec<Lock>) -> Result<Self> {
        let mut folder = Self { id, locks: Vec::new(), href: Vec::new(), lens: HashMap::new() };
        if !locks.is_empty() {
            folder.find_href(service)?;
            folder.locks = locks.into_iter().map(VisibleLock::new).collect();
        }
        Ok(folder)
    }

    fn find_href(&mut self, service: &Service) -> Result<()> {
        let settings = &service.settings;
        self.href.extend_from_slice(settings.base.as_bytes());
        self.href.extend_from_slice(settings.prefix.as_bytes());
        let top = settings.projects.get(service.project).map(|project| (NodeId::ROOT, project.name.clone()));
        for (id, name) in top.into_iter().chain(NodePath::folders(service.drive.catalog(), self.id)?) {
            if self.href.len() <= ROOT_MAX_BYTES {
                self.href.push(b'/');
                encode(name.as_bytes(), &mut self.href);
            }
            self.lens.insert(id, self.href.len() + 1);
        }
        self.href.push(b'/');
        Ok(())
    }

    /// Returns the href of this folder or of a folder above it.
    fn above(&self, id: NodeId) -> Option<&[u8]> {
        self.lens.get(&id).map(|len| &self.href[..*len])
    }
}

impl VisibleLock {
    fn new(lock: Lock) -> Arc<Self> {
        let owner = PropName::new(DAV, "owner").and_then(|name| stored(lock.owner_xml.as_bytes(), &name));
        Arc::new(Self { lock, owner })
    }

    /// Writes the lock, whose root has the href `root`.
    fn write(&self, left_s: i64, root: &[u8], out: &mut XmlWriter) {
        // An empty reference stands for the URL of the request. Source: RFC 3986 § 4.4.
        let root = if root.len() <= ROOT_MAX_BYTES { root } else { &[] };
        out.open("D:activelock");
        out.open("D:lockscope");
        out.empty(if self.lock.shared { "D:shared" } else { "D:exclusive" });
        out.close();
        out.open("D:locktype");
        out.empty("D:write");
        out.close();
        out.element("D:depth", if self.lock.deep { "infinity" } else { "0" });
        if let Some(owner) = &self.owner {
            out.canonical(owner);
        }
        out.element("D:timeout", &format!("Second-{left_s}"));
        out.open("D:locktoken");
        out.element("D:href", &self.lock.token);
        out.close();
        out.open("D:lockroot");
        out.open("D:href");
        out.text_from(|href| href.extend_from_slice(root));
        out.close();
        out.close();
        out.close();
    }
}

/// Returns the URL path of a locked node, or a part of it that is longer than [`ROOT_MAX_BYTES`].
pub(crate) fn root_href(service: &Service, root: NodeId) -> Result<Vec<u8>> {
    let node = service.drive.node(root)?;
    let parent = if node.is_folder() { node.id } else { node.parent };
    let mut folder = Folder::new(service, parent, Vec::new())?;
    folder.find_href(service)?;
    if let (false, Some(name)) = (node.is_folder(), &node.name) {
        encode(name.as_bytes(), &mut folder.href);
    }
    Ok(folder.href)
}

/// Returns the answer to a LOCK of the resource at `href`: the lock as the property
/// `lockdiscovery`. Source: RFC 4918 § 9.10.1.
pub(crate) fn answer(service: &Service, lock: &Lock, node: &Node, href: &[u8]) -> Result<Bytes> {
    let mut out = XmlWriter::document(1024);
    out.open_with("D:prop", [("D".into(), DAV)].into_iter());
    out.open("D:lockdiscovery");
    // A refresh may use the URL of a resource below the lock's root.
    let above =
        if lock.root == node.id { None } else { Some(Folder::new(service, lock.root, vec![lock.clone()])?) };
    let root = above.as_ref().map_or(href, |folder| &folder.href);
    // Rounded, so that a new lock does not show a second less than it was granted.
    let left_ns = lock.expires.0.saturating_sub(service.drive.now().0).max(0);
    VisibleLock::new(lock.clone()).write((left_ns + NS / 2) / NS, root, &mut out);
    Ok(out.finish())
}
