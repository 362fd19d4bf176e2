//! Writes locks as `activelock` XML elements. See RFC 4918 § 14.1 and § 15.8.
//!
//! A lock can cover a whole tree, so a listing repeats the same locks for every entry. Their XML
//! and root URLs are therefore computed once per folder.

use crate::Service;
use crate::methods::props::DAV;
use crate::xml::parse_stored;
use crate::xml_names::PropName;
use crate::xml_writer::{Canonical, XmlWriter};
use bytes::Bytes;
use larder_core::percent::encode;
use larder_core::{Node, NodeId, Result};
use larder_drive::{Lock, NodePath};
use std::collections::HashMap;
use std::sync::Arc;

/// The maximum number of locks reported for one resource, which can have many shared locks. The
/// caller's own locks take priority.
const MAX_SHOWN_LOCKS: usize = 100;

/// The maximum length of a lock root's URL path in a response, which may repeat it many times.
/// Applications open paths of up to 4096 bytes, and percent-encoding can triple that.
pub(crate) const MAX_ROOT_HREF_BYTES: usize = 16 << 10;

/// Writes the locks in one response, as seen by one user.
pub(crate) struct LockDiscovery {
    service: Arc<Service>,
    user: String,
    /// The parent folder of the most recent entry, cached together with its locks.
    folder: Option<LockedFolder>,
}

/// A lock and its `owner` element as other clients may see it.
pub(crate) struct VisibleLock {
    lock: Lock,
    owner: Option<Canonical>,
}

/// A folder with the locks that cover its entries.
struct LockedFolder {
    id: NodeId,
    locks: Vec<Arc<VisibleLock>>,
    /// The folder's href, truncated if it is too long to be written. The href of each ancestor is a
    /// prefix of it, whose length is stored in `href_lengths`.
    href: Vec<u8>,
    href_lengths: HashMap<NodeId, usize>,
}

impl LockDiscovery {
    pub(crate) fn new(service: Arc<Service>, user: String) -> Self {
        Self {
            service,
            user,
            folder: None,
        }
    }

    /// Returns the name of the user.
    pub(crate) fn user(&self) -> &str {
        &self.user
    }

    /// Switches to another project.
    pub(crate) fn switch_project(&mut self, service: Arc<Service>) {
        self.service = service;
        self.folder = None;
    }

    /// Returns the locks that cover `node`, ordered by token.
    pub(crate) fn locks_on(&mut self, node: &Node) -> Result<Vec<Arc<VisibleLock>>> {
        let drive = &self.service.drive;
        let direct = drive.locks().on_node(node.id, &self.user, MAX_SHOWN_LOCKS);
        let mut locks: Vec<Arc<VisibleLock>> = direct.into_iter().map(VisibleLock::new).collect();

        if node.id != NodeId::ROOT {
            let cached_folder = self.folder.as_ref().map(|folder| folder.id);
            if cached_folder != Some(node.parent) {
                let inherited =
                    drive
                        .locks()
                        .inherited_from(node.parent, &self.user, MAX_SHOWN_LOCKS)?;
                self.folder = Some(LockedFolder::new(&self.service, node.parent, inherited)?);
            }
            if let Some(folder) = &self.folder {
                locks.extend(folder.locks.iter().cloned());
            }
        }

        // If there are too many locks, sort the user's own to the front so that they are kept.
        if locks.len() > MAX_SHOWN_LOCKS {
            locks.sort_by_key(|visible| visible.lock.user != self.user);
            locks.truncate(MAX_SHOWN_LOCKS);
        }
        locks.sort_by(|a, b| a.lock.token.cmp(&b.lock.token));
        Ok(locks)
    }

    /// Writes a lock that [`LockDiscovery::locks_on`] returned for the resource at `href`.
    pub(crate) fn write(&self, visible: &VisibleLock, href: &[u8], out: &mut XmlWriter) {
        let remaining_ns = remaining_ns(&self.service, &visible.lock);
        let ancestor = self
            .folder
            .as_ref()
            .and_then(|folder| folder.ancestor_href(visible.lock.root));
        // A lock that is not rooted at an ancestor was taken on the resource itself.
        visible.write(remaining_ns / NS_PER_S, ancestor.unwrap_or(href), out);
    }
}

const NS_PER_S: i64 = 1_000_000_000;

/// Returns the time until `lock` expires, in nanoseconds.
fn remaining_ns(service: &Service, lock: &Lock) -> i64 {
    lock.expires.0.saturating_sub(service.drive.now().0).max(0)
}

impl LockedFolder {
    fn new(service: &Service, id: NodeId, locks: Vec<Lock>) -> Result<Self> {
        let mut folder = Self {
            id,
            locks: Vec::new(),
            href: Vec::new(),
            href_lengths: HashMap::new(),
        };
        if !locks.is_empty() {
            folder.compute_href(service)?;
            folder.locks = locks.into_iter().map(VisibleLock::new).collect();
        }
        Ok(folder)
    }

    fn compute_href(&mut self, service: &Service) -> Result<()> {
        let settings = &service.settings;
        self.href.extend_from_slice(settings.base_path.as_bytes());
        self.href.extend_from_slice(settings.prefix.as_bytes());

        let project_root = settings
            .projects
            .get(service.project)
            .map(|project| (NodeId::ROOT, project.name.clone()));
        for (id, name) in project_root
            .into_iter()
            .chain(NodePath::folders(service.drive.catalog(), self.id)?)
        {
            // An href over the limit is never written, so it need not grow any further.
            if self.href.len() <= MAX_ROOT_HREF_BYTES {
                self.href.push(b'/');
                encode(name.as_bytes(), &mut self.href);
            }
            self.href_lengths.insert(id, self.href.len() + "/".len());
        }
        self.href.push(b'/');
        Ok(())
    }

    /// Returns the href of this folder or of one of its ancestors.
    fn ancestor_href(&self, id: NodeId) -> Option<&[u8]> {
        self.href_lengths.get(&id).map(|len| &self.href[..*len])
    }
}

impl VisibleLock {
    fn new(lock: Lock) -> Arc<Self> {
        let owner = PropName::new(DAV, "owner")
            .and_then(|name| parse_stored(lock.owner_xml.as_bytes(), &name));
        Arc::new(Self { lock, owner })
    }

    /// Writes the lock, whose root has the href `root`.
    fn write(&self, remaining_s: i64, root: &[u8], out: &mut XmlWriter) {
        // If the href is too long, write an empty reference instead, which stands for the URL of
        // the request. Source: RFC 3986 § 4.4.
        let root = if root.len() <= MAX_ROOT_HREF_BYTES {
            root
        } else {
            &[]
        };

        out.open("D:activelock");
        out.open("D:lockscope");
        out.empty(if self.lock.shared {
            "D:shared"
        } else {
            "D:exclusive"
        });
        out.close();
        out.open("D:locktype");
        out.empty("D:write");
        out.close();

        out.element("D:depth", if self.lock.deep { "infinity" } else { "0" });
        if let Some(owner) = &self.owner {
            out.canonical(owner);
        }
        out.element("D:timeout", &format!("Second-{remaining_s}"));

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

/// Returns the URL path of a locked node. A very long path may be truncated, but is then still
/// longer than [`MAX_ROOT_HREF_BYTES`].
pub(crate) fn root_href(service: &Service, root: NodeId) -> Result<Vec<u8>> {
    let node = service.drive.node(root)?;
    let folder_id = if node.is_folder() {
        node.id
    } else {
        node.parent
    };

    // Only the folder's href is needed, which `new` does not compute if there are no locks.
    let mut folder = LockedFolder::new(service, folder_id, Vec::new())?;
    folder.compute_href(service)?;
    if !node.is_folder()
        && let Some(name) = &node.name
    {
        encode(name.as_bytes(), &mut folder.href);
    }
    Ok(folder.href)
}

/// Returns the response body for a LOCK on the resource at `href`, which reports the lock in a
/// `lockdiscovery` property. See RFC 4918 § 9.10.1.
pub(crate) fn response(service: &Service, lock: &Lock, node: &Node, href: &[u8]) -> Result<Bytes> {
    let mut out = XmlWriter::document(1024);
    out.open_with("D:prop", [("D".into(), DAV)].into_iter());
    out.open("D:lockdiscovery");
    // A refresh may use the URL of a resource below the lock's root.
    let ancestor = if lock.root == node.id {
        None
    } else {
        Some(LockedFolder::new(service, lock.root, vec![lock.clone()])?)
    };
    let root = ancestor.as_ref().map_or(href, |folder| &folder.href);
    // Rounded, so that a new lock does not show a second less than it was granted.
    let remaining_s = (remaining_ns(service, lock) + NS_PER_S / 2) / NS_PER_S;
    VisibleLock::new(lock.clone()).write(remaining_s, root, &mut out);
    Ok(out.finish())
}
