//! Writes the response elements of a PROPFIND, one property at a time.
//!
//! A batch can end in the middle of a resource. Memory use therefore does not depend on how many
//! properties or locks a node has.

use crate::call::DavCall;
use crate::date;
use crate::dead_properties;
use crate::methods::lock_xml::{LockDiscovery, VisibleLock};
use crate::methods::mtime;
use crate::methods::multistatus::PropNames;
use crate::methods::nextcloud::{self, Deletion, ListKind, ListedResource, user_lock};
use crate::methods::props::{ALLPROP_QUOTA, LiveProp, PropContext, ResidencyWriter};
use crate::walk::{BATCH_BYTES, BATCH_CAPACITY_BYTES};
use crate::xml_names::{PropName, Tag};
use crate::xml_writer::XmlWriter;
use crate::{LinkTest, Service};
use bytes::Bytes;
use larder_core::{Name, Node, Result, Role};
use larder_drive::{Audience, Usage};
use std::sync::Arc;

/// The initial buffer for a response about one resource.
const SINGLE_RESPONSE_BYTES: usize = 4 << 10;

/// The requested properties, in the order of the response.
#[derive(Debug, Default)]
pub(crate) struct RequestedProps {
    pub items: Vec<PropItem>,
    /// True for propname: the response lists names without values.
    pub names_only: bool,
    /// True if the client named the properties explicitly, so that the response also lists the
    /// properties that a resource lacks.
    pub lists_missing: bool,
    pub names: PropNames,
}

impl RequestedProps {
    /// Adds the quota if the client requests the values of all properties.
    pub(crate) fn add_quota(&mut self) {
        let is_allprop = !self.names_only && !self.lists_missing;
        if is_allprop {
            let already_included: Vec<LiveProp> = self.live().collect();
            let missing_quota_props = ALLPROP_QUOTA
                .iter()
                .filter(|live| !already_included.contains(live));
            self.items
                .extend(missing_quota_props.copied().map(PropItem::Live));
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
pub(crate) struct ResponseWriter {
    service: Arc<Service>,
    requested: Arc<RequestedProps>,
    /// True if the user may change resources.
    may_write: bool,
    /// True for Nextcloud and ownCloud desktop clients. While any download is failing, they stop
    /// syncing folder deletions to the server, so they must not be shown names or times that make a
    /// download fail.
    is_for_desktop: bool,
    /// The usage of the drive, once a property needs it.
    usage: Option<Usage>,
    /// The links of the project, once a property needs them.
    link_test: Option<LinkTest>,
    out: XmlWriter,
    entry: Option<Entry>,
    /// The href of the current entry.
    href: Vec<u8>,
    locks: LockDiscovery,
    residency: ResidencyWriter,
}

/// A resource whose response element is being written.
struct Entry {
    name: Option<Name>,
    node: Node,
    /// True if the user may change it.
    may_write: bool,
    /// Set if the resource is a virtual collection.
    list_kind: Option<ListKind>,
    /// Set if the resource is deleted.
    deletion: Option<Deletion>,
    /// True if the resource reports the drive's quota.
    has_quota: bool,
    /// Parts of the current item that are still to be written.
    pending: PendingProperties,
    /// The index of the next item.
    next_item: usize,
    /// True once the 200 propstat was opened.
    has_ok_propstat: bool,
    /// Indices of the items that the node does not have.
    missing: Vec<usize>,
    /// The number of missing items that have been written.
    missing_written: usize,
}

impl Entry {
    fn listed(&self) -> ListedResource<'_> {
        let Self {
            node,
            may_write,
            list_kind,
            deletion,
            ..
        } = self;
        ListedResource {
            node,
            may_write: *may_write,
            list_kind: *list_kind,
            deletion: deletion.as_ref(),
        }
    }

    /// Returns true if `item` must be omitted for this entry. The properties that identify a
    /// resource are omitted for a history listing, because clients would mistake the listing for a
    /// deleted file, and might delete it.
    fn omits(&self, item: &PropItem) -> bool {
        let identifies = matches!(
            item,
            PropItem::Live(LiveProp::Etag | LiveProp::FileId | LiveProp::InstanceId)
        );
        identifies && self.list_kind == Some(ListKind::History)
    }
}

enum PendingProperties {
    Nothing,
    Dead(std::vec::IntoIter<PropName>),
    Locks(std::vec::IntoIter<Arc<VisibleLock>>),
}

impl ResponseWriter {
    /// Creates a writer for the response to `call`. `has_many_resources` is true if it may cover
    /// more than one resource.
    pub(crate) fn new(call: &DavCall, requested: RequestedProps, has_many_resources: bool) -> Self {
        let capacity = if has_many_resources {
            BATCH_CAPACITY_BYTES
        } else {
            SINGLE_RESPONSE_BYTES
        };
        let out = requested.names.begin(&call.service, capacity);

        Self {
            service: call.service.clone(),
            requested: Arc::new(requested),
            may_write: call.role() != Role::Viewer,
            is_for_desktop: call.is_from_desktop(),
            usage: None,
            link_test: None,
            out,
            entry: None,
            href: Vec::new(),
            locks: LockDiscovery::new(call.service.clone(), call.user.name.clone()),
            residency: ResidencyWriter::default(),
        }
    }

    /// Switches to another project, in which the user has `role`.
    pub(crate) fn switch_project(&mut self, service: Arc<Service>, role: Role) {
        self.locks.switch_project(service.clone());
        self.service = service;
        self.may_write = role != Role::Viewer;
        self.usage = None;
        self.link_test = None;
    }

    /// Returns true if the client is able to request a file or folder with this name. Desktop
    /// clients support only UTF-8 names.
    pub(crate) fn supports_name(&self, name: &Name) -> bool {
        !self.is_for_desktop || std::str::from_utf8(name.as_bytes()).is_ok()
    }

    /// Begins the response element of `node`. Its href is the concatenation of the slices in
    /// `href`.
    pub(crate) fn begin(&mut self, href: &[&[u8]], name: Option<Name>, node: Node) {
        self.out.open("D:response");
        self.out.open("D:href");
        self.href.clear();
        for part in href {
            self.href.extend_from_slice(part);
        }
        self.out.bytes(&self.href);
        self.out.close();

        let is_locked = user_lock::is_locked_by_other(&self.service, &node, self.locks.user());
        self.entry = Some(Entry {
            name,
            node,
            may_write: self.may_write && !is_locked,
            list_kind: None,
            deletion: None,
            has_quota: true,
            pending: PendingProperties::Nothing,
            next_item: 0,
            has_ok_propstat: false,
            missing: Vec::new(),
            missing_written: 0,
        });
    }

    /// Marks the current resource as a virtual collection. It is read-only, and reports a quota
    /// only if there is exactly one project.
    pub(crate) fn mark_as_list(&mut self, list: ListKind) {
        if let Some(entry) = &mut self.entry {
            entry.list_kind = Some(list);
            entry.may_write = false;
            entry.has_quota = self.service.settings.projects.len() == 1;
        }
    }

    /// Marks the current resource as deleted.
    pub(crate) fn mark_as_deleted(&mut self, deletion: Deletion) {
        if let Some(entry) = &mut self.entry {
            entry.deletion = Some(deletion);
        }
    }

    /// Continues the current response element. Returns false if the batch is full; the element may
    /// then be incomplete.
    pub(crate) fn continue_entry(&mut self) -> Result<bool> {
        let Some(mut entry) = self.entry.take() else {
            return Ok(self.out.len() < BATCH_BYTES);
        };
        let requested = self.requested.clone();
        while self.out.len() < BATCH_BYTES {
            let has_more = self.write(&requested, &mut entry)?;
            if !has_more {
                return Ok(true);
            }
        }
        self.entry = Some(entry);
        Ok(false)
    }

    /// Takes the bytes written so far.
    pub(crate) fn take(&mut self) -> Bytes {
        self.out.take(BATCH_CAPACITY_BYTES)
    }

    /// Closes the multistatus and takes the remaining bytes.
    pub(crate) fn finish(&mut self) -> Bytes {
        let mut out = std::mem::take(&mut self.out);
        out.close();
        out.end_line();
        out.finish()
    }

    /// Writes the next piece of `entry`: a pending part of the current item, else the next
    /// requested item, else the next missing item. Returns false at the end of the response
    /// element.
    fn write(&mut self, requested: &RequestedProps, entry: &mut Entry) -> Result<bool> {
        match &mut entry.pending {
            PendingProperties::Locks(locks) => {
                match locks.next() {
                    Some(lock) => self.locks.write(&lock, &self.href, &mut self.out),
                    None => {
                        // Close the `lockdiscovery` element that `write_item` opened.
                        self.out.close();
                        entry.pending = PendingProperties::Nothing;
                    }
                }
                return Ok(true);
            }
            PendingProperties::Dead(names) => {
                match names.next() {
                    Some(name) => {
                        self.write_dead(requested, entry, &name)?;
                    }
                    None => entry.pending = PendingProperties::Nothing,
                }
                return Ok(true);
            }
            PendingProperties::Nothing => {}
        }

        if let Some(item) = requested.items.get(entry.next_item) {
            let number = entry.next_item;
            entry.next_item += 1;
            let is_written = if entry.omits(item) {
                false
            } else {
                self.write_item(requested, entry, item)?
            };
            if !is_written && requested.lists_missing {
                entry.missing.push(number);
            }
            return Ok(true);
        }

        Ok(self.write_missing(requested, entry))
    }

    /// Writes an item, or its opening part. Returns false if the node does not have it.
    fn write_item(
        &mut self,
        requested: &RequestedProps,
        entry: &mut Entry,
        item: &PropItem,
    ) -> Result<bool> {
        match item {
            PropItem::Dead(name, _) => self.write_dead(requested, entry, name),
            PropItem::AllDead => {
                let mut names = dead_properties::names(&self.service.drive, entry.node.id)?;
                names.retain(|name| LiveProp::find(name).is_none());
                entry.pending = PendingProperties::Dead(names.into_iter());
                Ok(true)
            }
            PropItem::Live(LiveProp::LockDiscovery) if !requested.names_only => {
                let locks = self.locks.locks_on(&entry.node)?;
                self.open_ok_propstat(entry);
                self.out.open(LiveProp::LockDiscovery.tag());
                entry.pending = PendingProperties::Locks(locks.into_iter());
                Ok(true)
            }
            PropItem::Live(live @ LiveProp::LastModified)
                if self.is_for_desktop && !requested.names_only =>
            {
                self.open_ok_propstat(entry);
                self.out.open(live.tag());
                self.out
                    .text_from(|out| date::write_http(out, mtime::for_desktop(entry.node.mtime)));
                self.out.close();
                Ok(true)
            }
            PropItem::Live(live @ LiveProp::Permissions)
                if self.is_for_desktop
                    && !requested.names_only
                    && !entry.may_write
                    && entry.node.is_folder()
                    && self.service.history().is_none() =>
            {
                self.open_ok_propstat(entry);
                self.out
                    .element(live.tag(), nextcloud::READ_ONLY_FOLDER_FOR_DESKTOP);
                Ok(true)
            }
            PropItem::Live(live @ LiveProp::Favorite) if !requested.names_only => {
                let user = self.locks.user();
                // The project list borrows the node of a project's root, so it must not report that
                // node's favorite flag.
                let is_favorite = entry.list_kind.is_none()
                    && self
                        .service
                        .drive
                        .favorites()
                        .contains(user, entry.node.id)?;
                self.open_ok_propstat(entry);
                self.out
                    .element(live.tag(), if is_favorite { "1" } else { "0" });
                Ok(true)
            }
            PropItem::Live(live @ (LiveProp::Residency | LiveProp::HeldBy))
                if !requested.names_only && entry.node.is_file() =>
            {
                self.open_ok_propstat(entry);
                self.residency
                    .write(*live, &self.service.drive, &entry.node, &mut self.out)?;
                Ok(true)
            }
            PropItem::Live(live @ LiveProp::ShareTypes)
                if !requested.names_only && self.is_linked(entry)? =>
            {
                self.open_ok_propstat(entry);
                self.out.open(live.tag());
                self.out.element("O:share-type", nextcloud::LINK_SHARE_TYPE);
                self.out.close();
                Ok(true)
            }
            PropItem::Live(live) => {
                if !requested.names_only
                    && let Some(text) =
                        nextcloud::text(&self.service, self.locks.user(), *live, &entry.listed())?
                {
                    self.open_ok_propstat(entry);
                    self.out.element(live.tag(), &text);
                    return Ok(true);
                }

                let needs_usage = live.is_quota() && entry.has_quota && entry.node.is_folder();
                if needs_usage && self.usage.is_none() {
                    let project = self.service.settings.projects.get(self.service.project);
                    let seen_by = project.map_or(Audience::Member, |project| project.audience);
                    self.usage = Some(self.service.drive.quota().usage_for(seen_by)?);
                }
                let usage = if entry.has_quota { self.usage } else { None };
                let values = PropContext {
                    service: &self.service,
                    usage,
                    may_write: entry.may_write,
                };
                let Some(value) = values.get(*live, &entry.node, entry.name.as_ref()) else {
                    return Ok(false);
                };

                open_propstat_once(&mut self.out, &mut entry.has_ok_propstat);
                if requested.names_only {
                    self.out.empty(live.tag())
                } else {
                    value.write(&mut self.out)
                }
                Ok(true)
            }
        }
    }

    /// Returns true if a Nextcloud client should mark `entry` as shared.
    fn is_linked(&mut self, entry: &Entry) -> Result<bool> {
        let settings = &self.service.settings;
        let is_current_item = entry.list_kind.is_none() && self.service.history().is_none();
        if self.link_test.is_none()
            && is_current_item
            && self.service.is_nextcloud()
            && let Some(links) = &settings.links
            && let Some(project) = settings.projects.get(self.service.project)
        {
            self.link_test = Some(links.link_test(project.number)?);
        }

        match &mut self.link_test {
            Some(test) if is_current_item => test(&entry.node),
            _ => Ok(false),
        }
    }

    /// Writes a dead property. Returns false if the node does not have it.
    fn write_dead(
        &mut self,
        requested: &RequestedProps,
        entry: &mut Entry,
        name: &PropName,
    ) -> Result<bool> {
        if requested.names_only {
            self.open_ok_propstat(entry);
            self.out.empty_name(name);
            return Ok(true);
        }
        let Some(element) = dead_properties::get(&self.service.drive, entry.node.id, name)? else {
            return Ok(false);
        };
        self.open_ok_propstat(entry);
        self.out.canonical(&element);
        Ok(true)
    }

    fn open_ok_propstat(&mut self, entry: &mut Entry) {
        open_propstat_once(&mut self.out, &mut entry.has_ok_propstat);
    }

    /// Writes the next missing item into the 404 propstat. The first call closes the 200 propstat.
    /// When no item is left, closes the response element and returns false.
    fn write_missing(&mut self, requested: &RequestedProps, entry: &mut Entry) -> bool {
        let is_first_call = entry.missing_written == 0;
        if is_first_call {
            // A response needs at least one propstat, even if that is empty.
            if entry.missing.is_empty() {
                self.open_ok_propstat(entry);
            }
            if entry.has_ok_propstat {
                end_propstat(&mut self.out, "HTTP/1.1 200 OK");
            }
        }

        let Some(number) = entry.missing.get(entry.missing_written) else {
            if entry.missing_written > 0 {
                end_propstat(&mut self.out, "HTTP/1.1 404 Not Found");
            }
            self.out.close();
            self.out.end_line();
            return false;
        };

        if is_first_call {
            begin_propstat(&mut self.out);
        }
        match &requested.items[*number] {
            PropItem::Live(live) => self.out.empty(live.tag()),
            PropItem::Dead(_, tag) => self.out.empty_tag(tag),
            PropItem::AllDead => {}
        }
        entry.missing_written += 1;
        true
    }
}

fn open_propstat_once(out: &mut XmlWriter, has_ok_propstat: &mut bool) {
    if !*has_ok_propstat {
        *has_ok_propstat = true;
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
