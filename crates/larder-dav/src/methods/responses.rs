//! Writes the response elements of a PROPFIND, one property at a time.
//!
//! A batch can end in the middle of a resource. Memory use therefore does not depend on how many properties
//! or locks a node has.

use crate::Service;
use crate::call::DavCall;
use crate::date;
use crate::dead;
use crate::methods::lock_xml::{Discovery, VisibleLock};
use crate::methods::mtime;
use crate::methods::multistatus::Names;
use crate::methods::nextcloud::{self, Deletion, ListKind, ListedResource, user_lock};
use crate::methods::props::{ALLPROP_QUOTA, ContentPlaces, LiveProp, Values};
use crate::walk::{BATCH_BYTES, BATCH_ROOM_BYTES};
use crate::xml_lexis::{PropName, Tag};
use crate::xml_writer::XmlWriter;
use bytes::Bytes;
use larder_core::{Name, Node, Result, Role};
use larder_drive::{SeenBy, Usage};
use std::sync::Arc;

/// The initial buffer for a response about one resource.
const ONE_BYTES: usize = 4 << 10;

/// The requested properties, in the order of the response.
#[derive(Debug, Default)]
pub(crate) struct RequestedProps {
    pub items: Vec<PropItem>,
    /// True for propname: the response lists names without values.
    pub is_names: bool,
    /// True if the client named each property, and so learns which ones a resource does not have.
    pub lists_missing: bool,
    pub names: Names,
}

impl RequestedProps {
    /// Adds the quota if the client requests the values of all properties.
    pub(crate) fn add_quota(&mut self) {
        if !self.is_names && !self.lists_missing {
            let known: Vec<LiveProp> = self.live().collect();
            let new = ALLPROP_QUOTA.iter().filter(|live| !known.contains(live));
            self.items.extend(new.copied().map(PropItem::Live));
        }
    }

    /// Returns the requested live properties.
    pub(crate) fn live(&self) -> impl Iterator<Item = LiveProp> {
        self.items.iter().filter_map(|item| match item {
            PropItem::Live(live) => Some(*live),
            PropItem::Dead(..) | PropItem::AllDead => None,
        })
    }
}

#[derive(Debug)]
pub(crate) enum PropItem {
    Live(LiveProp),
    /// A dead property, and its element name for the 404 propstat.
    Dead(PropName, Tag),
    /// All dead properties of the node.
    AllDead,
}

/// Writes response elements one after another.
pub(crate) struct Responses {
    service: Arc<Service>,
    asked: Arc<RequestedProps>,
    /// True if the user may change resources.
    may_write: bool,
    /// True for desktop clients of Nextcloud and ownCloud. While they fail to download a file, they delete no
    /// folders on the server.
    is_for_desktop: bool,
    /// The usage of the drive, once a property needs it.
    usage: Option<Usage>,
    out: XmlWriter,
    entry: Option<Entry>,
    /// The href of the current entry.
    href: Vec<u8>,
    locks: Discovery,
    places: ContentPlaces,
}

/// A resource whose response element is being written.
struct Entry {
    name: Option<Name>,
    node: Node,
    /// True if the user may change it.
    may_write: bool,
    /// Set for a list above the files.
    list: Option<ListKind>,
    /// Set if the resource is deleted.
    deletion: Option<Deletion>,
    /// True if the space for files is that of the drive.
    has_quota: bool,
    /// Parts of the current item that are still to be written.
    pending: PendingProperties,
    /// The index of the next item.
    next: usize,
    /// True once the 200 propstat was opened.
    has_found: bool,
    /// Indices of the items that the node does not have.
    missing: Vec<usize>,
    /// The number of missing items already written; `None` until the first one is due.
    missing_written: Option<usize>,
}

impl Entry {
    fn listed(&self) -> ListedResource<'_> {
        let Self { node, may_write, list, deletion, .. } = self;
        ListedResource { node, may_write: *may_write, list: *list, deletion: deletion.as_ref() }
    }

    /// Returns true for what would make a list of deleted files look like one of them: clients may delete it.
    fn lacks(&self, item: &PropItem) -> bool {
        let identifies =
            matches!(item, PropItem::Live(LiveProp::Etag | LiveProp::FileId | LiveProp::InstanceId));
        identifies && self.list == Some(ListKind::History)
    }
}

enum PendingProperties {
    Nothing,
    Dead(std::vec::IntoIter<PropName>),
    Locks(std::vec::IntoIter<Arc<VisibleLock>>),
}

impl Responses {
    /// Creates a writer for the response to `call`. `many` is true if it may cover more than one resource.
    pub(crate) fn new(call: &DavCall, asked: RequestedProps, many: bool) -> Self {
        let out = asked.names.begin(&call.service, if many { BATCH_ROOM_BYTES } else { ONE_BYTES });
        let asked = Arc::new(asked);
        let service = call.service.clone();
        let locks = Discovery::new(service.clone(), call.user.name.clone());
        let may_write = call.role() != Role::Viewer;
        let places = ContentPlaces::default();
        let is_for_desktop = call.is_from_desktop();
        let href = Vec::new();
        Self { service, asked, may_write, is_for_desktop, usage: None, out, entry: None, href, locks, places }
    }

    /// Continues with another project, in which the user has `role`.
    pub(crate) fn turn_to(&mut self, service: Arc<Service>, role: Role) {
        self.locks.turn_to(service.clone());
        self.service = service;
        self.may_write = role != Role::Viewer;
        self.usage = None;
    }

    /// Returns true if the client can ask for a file or folder with this name. Desktop clients can only if it
    /// is UTF-8.
    pub(crate) fn can_name(&self, name: &Name) -> bool {
        !self.is_for_desktop || std::str::from_utf8(name.as_bytes()).is_ok()
    }

    /// Begins the response element of `node`. Its href is the concatenation of `href`.
    pub(crate) fn begin(&mut self, href: &[&[u8]], name: Option<Name>, node: Node) {
        self.out.open("D:response");
        self.out.open("D:href");
        self.href.clear();
        href.iter().for_each(|part| self.href.extend_from_slice(part));
        self.out.bytes(&self.href);
        self.out.close();
        let is_locked = user_lock::binds(&self.service, &node, self.locks.user());
        self.entry = Some(Entry {
            name,
            node,
            may_write: self.may_write && !is_locked,
            list: None,
            deletion: None,
            has_quota: true,
            pending: PendingProperties::Nothing,
            next: 0,
            has_found: false,
            missing: Vec::new(),
            missing_written: None,
        });
    }

    /// Describes the current resource as one above the projects. No user may change it, and it has the quota
    /// of a project only if there is no other one.
    pub(crate) fn describe_list(&mut self, list: ListKind) {
        if let Some(entry) = &mut self.entry {
            entry.list = Some(list);
            entry.may_write = false;
            entry.has_quota = self.service.settings.projects.len() == 1;
        }
    }

    /// Describes the current resource as a deleted one.
    pub(crate) fn describe_deleted(&mut self, deletion: Deletion) {
        if let Some(entry) = &mut self.entry {
            entry.deletion = Some(deletion);
        }
    }

    /// Continues the current response element. Returns false if the batch is full; the element may then be
    /// incomplete.
    pub(crate) fn resume(&mut self) -> Result<bool> {
        let Some(mut entry) = self.entry.take() else { return Ok(self.out.len() < BATCH_BYTES) };
        let asked = self.asked.clone();
        while self.out.len() < BATCH_BYTES {
            if !self.write(&asked, &mut entry)? {
                return Ok(true);
            }
        }
        self.entry = Some(entry);
        Ok(false)
    }

    /// Takes the bytes written so far.
    pub(crate) fn take(&mut self) -> Bytes {
        self.out.take(BATCH_ROOM_BYTES)
    }

    /// Closes the multistatus and takes the remaining bytes.
    pub(crate) fn finish(&mut self) -> Bytes {
        let mut out = std::mem::take(&mut self.out);
        out.close();
        out.end_line();
        out.finish()
    }

    /// Writes the next property of `entry`. Returns false at the end of the response element.
    fn write(&mut self, asked: &RequestedProps, entry: &mut Entry) -> Result<bool> {
        match &mut entry.pending {
            PendingProperties::Locks(locks) => {
                match locks.next() {
                    Some(lock) => self.locks.write(&lock, &self.href, &mut self.out),
                    None => {
                        self.out.close();
                        entry.pending = PendingProperties::Nothing;
                    }
                }
                return Ok(true);
            }
            PendingProperties::Dead(names) => {
                match names.next() {
                    Some(name) => drop(self.dead(asked, entry, &name)?),
                    None => entry.pending = PendingProperties::Nothing,
                }
                return Ok(true);
            }
            PendingProperties::Nothing => {}
        }
        if let Some(item) = asked.items.get(entry.next) {
            let number = entry.next;
            entry.next += 1;
            if (entry.lacks(item) || !self.item(asked, entry, item)?) && asked.lists_missing {
                entry.missing.push(number);
            }
            return Ok(true);
        }
        Ok(self.missing(asked, entry))
    }

    /// Writes an item, or its opening part. Returns false if the node does not have it.
    fn item(&mut self, asked: &RequestedProps, entry: &mut Entry, item: &PropItem) -> Result<bool> {
        match item {
            PropItem::Dead(name, _) => self.dead(asked, entry, name),
            PropItem::AllDead => {
                let mut names = dead::names(&self.service.drive, entry.node.id)?;
                names.retain(|name| LiveProp::find(name).is_none());
                entry.pending = PendingProperties::Dead(names.into_iter());
                Ok(true)
            }
            PropItem::Live(LiveProp::LockDiscovery) if !asked.is_names => {
                let locks = self.locks.locks_on(&entry.node)?;
                self.found(entry);
                self.out.open(LiveProp::LockDiscovery.tag());
                entry.pending = PendingProperties::Locks(locks.into_iter());
                Ok(true)
            }
            PropItem::Live(live @ LiveProp::LastModified) if self.is_for_desktop && !asked.is_names => {
                self.found(entry);
                self.out.open(live.tag());
                self.out.text_from(|out| date::http(out, mtime::for_desktop(entry.node.mtime)));
                self.out.close();
                Ok(true)
            }
            PropItem::Live(live @ LiveProp::Favourite) if !asked.is_names => {
                let user = self.locks.user();
                // The list of projects shows the properties of the root of one of them.
                let is_marked =
                    entry.list.is_none() && self.service.drive.favourites().has(user, entry.node.id)?;
                self.found(entry);
                self.out.element(live.tag(), if is_marked { "1" } else { "0" });
                Ok(true)
            }
            PropItem::Live(live @ (LiveProp::Residency | LiveProp::HeldBy))
                if !asked.is_names && entry.node.is_file() =>
            {
                self.found(entry);
                self.places.write(*live, &self.service.drive, &entry.node, &mut self.out)?;
                Ok(true)
            }
            PropItem::Live(live) => {
                let text = if asked.is_names {
                    None
                } else {
                    nextcloud::text(&self.service, *live, &entry.listed())?
                };
                if let Some(text) = text {
                    self.found(entry);
                    self.out.element(live.tag(), &text);
                    return Ok(true);
                }
                if live.is_quota() && entry.has_quota && entry.node.is_folder() && self.usage.is_none() {
                    let project = self.service.settings.projects.get(self.service.project);
                    let seen_by = project.map_or(SeenBy::Member, |project| project.seen_by);
                    self.usage = Some(self.service.drive.quota().usage_seen_by(seen_by)?);
                }
                let usage = self.usage.filter(|_| entry.has_quota);
                let values = Values { service: &self.service, usage, may_write: entry.may_write };
                let Some(value) = values.get(*live, &entry.node, entry.name.as_ref()) else {
                    return Ok(false);
                };
                begin_found(&mut self.out, &mut entry.has_found);
                if asked.is_names {
                    self.out.empty(live.tag())
                } else {
                    value.write(&mut self.out)
                }
                Ok(true)
            }
        }
    }

    /// Writes a dead property. Returns false if the node does not have it.
    fn dead(&mut self, asked: &RequestedProps, entry: &mut Entry, name: &PropName) -> Result<bool> {
        if asked.is_names {
            self.found(entry);
            self.out.empty_name(name);
            return Ok(true);
        }
        let Some(element) = dead::get(&self.service.drive, entry.node.id, name)? else { return Ok(false) };
        self.found(entry);
        self.out.canonical(&element);
        Ok(true)
    }

    fn found(&mut self, entry: &mut Entry) {
        begin_found(&mut self.out, &mut entry.has_found);
    }

    /// Writes the next missing item. At the end, closes the response element and returns false.
    fn missing(&mut self, asked: &RequestedProps, entry: &mut Entry) -> bool {
        if entry.missing_written.is_none() {
            if entry.missing.is_empty() {
                self.found(entry);
            }
            if entry.has_found {
                end_propstat(&mut self.out, "HTTP/1.1 200 OK");
            }
        }
        let missing_written = entry.missing_written.unwrap_or_default();
        let Some(number) = entry.missing.get(missing_written) else {
            if missing_written > 0 {
                end_propstat(&mut self.out, "HTTP/1.1 404 Not Found");
            }
            self.out.close();
            self.out.end_line();
            return false;
        };
        if missing_written == 0 {
            begin_propstat(&mut self.out);
        }
        match &asked.items[*number] {
            PropItem::Live(live) => self.out.empty(live.tag()),
            PropItem::Dead(_, tag) => self.out.empty_tag(tag),
            PropItem::AllDead => {}
        }
        entry.missing_written = Some(missing_written + 1);
        true
    }
}

fn begin_found(out: &mut XmlWriter, has_found: &mut bool) {
    if !std::mem::replace(has_found, true) {
        begin_propstat(out);
    }
}

fn begin_propstat(out: &mut XmlWriter) {
    out.open("D:propstat");
    out.open("D:prop");
}

fn end_propstat(out: &mut XmlWriter, status: &str) {
    out.close();
    out.element("D:status", status);
    out.close();
}
