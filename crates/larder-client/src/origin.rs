//! Implements [`Origin`] over HTTP. Source: crates/larder-protocol/PROTOCOL.md.

use crate::chunk_connection::{ChunkConnections, ChunkFetch};
use crate::connection::ApiClient;
use crate::known_holders::KnownHolders;
use crate::news_stream::NewsStream;
use crate::peers::{FocusedSync, PeerFetch, Peers};
use bytes::Bytes;
use http::Method;
use larder_core::{
    ChunkId, Cursor, DrivePath, Error, KeepHeld, Name, NodeId, NodeWithXattrs, OutboxEntry, Result, percent,
};
use larder_drive::Clock;
use larder_messages::{DeviceOrders, DeviceReport};
use larder_policy::NetworkMode;
use larder_protocol::{
    Cancel, ChunkCallback, FeedPage, FileChunk, FolderPage, HeldFile, Origin, Pushed, RemoteChange,
    RemoteProject, RulesRecord, SendingPause, WaitOutcome, WantedSlices, WireChange, WireChanges, WireEntry,
    WireFound, WirePage, WireProject, WireRulesUpdate, WireSpace, cursor_of, cursor_text, name_of, number,
    text_of,
};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// The first project of each server.
pub(crate) const HOME: &str = "home";

/// A project at a server, accessed as one device.
pub struct HttpOrigin {
    connection: ApiClient,
    chunk_connections: ChunkConnections,
    /// The devices that send chunks in place of the server.
    peers: Peers,
    known_holders: KnownHolders,
    /// The name of the project, percent-encoded.
    project: String,
    /// The notification stream of the last wait, if it is still open.
    news_stream: Mutex<Option<NewsStream>>,
    /// Notifications come as server-sent events, because nothing arrived over a WebSocket.
    plain: AtomicBool,
    /// The number with which the server has last asked for a report.
    report_requests: watch::Sender<Option<u64>>,
}

impl HttpOrigin {
    /// Accesses `project` over `connection`.
    pub fn new(connection: ApiClient, project: &str) -> Self {
        Self {
            connection,
            chunk_connections: ChunkConnections::default(),
            peers: Peers::new(),
            known_holders: KnownHolders::default(),
            project: percent::encoded(project),
            news_stream: Mutex::new(None),
            plain: AtomicBool::new(false),
            report_requests: watch::Sender::default(),
        }
    }

    /// Returns a receiver of the numbers with which the server asks for the state of this device. They arrive
    /// during [`Origin::wait`]. Servers of earlier releases never ask.
    pub fn report_requests(&self) -> watch::Receiver<Option<u64>> {
        self.report_requests.subscribe()
    }

    /// Sends a report, and returns the orders of the user.
    ///
    /// # Errors
    /// Errors as for every call of [`Origin`]; `NotFound` if the stream of the request has ended.
    pub fn report(&self, report: &DeviceReport) -> Result<DeviceOrders> {
        self.connection.call(Method::PUT, "/api/devices/current/report", report)
    }

    /// Sets how the network may be used from now on, and ends calls in progress if it may not be used at all.
    pub fn set_network_mode(&self, mode: NetworkMode) {
        self.connection.set_network_mode(mode);
    }

    /// Returns the other devices of the project in this network. It has none without a
    /// [`PeerSocket`](crate::PeerSocket).
    pub fn peers(&self) -> &Peers {
        &self.peers
    }

    /// Stores the list of peers in the directory `data` from now on, and uses the one that is there.
    pub fn keep_peers_in(&self, data: &Path, clock: Clock) {
        self.peers.keep_in(&self.connection, data, clock);
    }

    /// Returns the id of the project, which stays the same when its name changes.
    ///
    /// # Errors
    /// Errors as for every call of [`Origin`].
    pub fn project_id(&self) -> Result<String> {
        let path = format!("/api/projects/{}", self.project);
        let found: Value = self.connection.json(Method::GET, &path, Vec::new())?;
        let id = found["id"].as_str().filter(|id| !id.is_empty());
        id.map(str::to_owned).ok_or_else(|| self.invalid_response("a project without an id"))
    }

    pub(crate) fn connection(&self) -> &ApiClient {
        &self.connection
    }

    /// Returns the API path of a call for the project.
    pub(crate) fn path(&self, path: &str) -> String {
        format!("projects/{}{path}", self.project)
    }

    /// Returns the API path of the rules of `device`, or of this device.
    fn rules_path(&self, device: Option<&str>) -> String {
        self.path(&format!("/devices/{}/rules", device.unwrap_or("current")))
    }

    pub(crate) fn json<T: DeserializeOwned>(&self, method: Method, path: &str, body: Vec<u8>) -> Result<T> {
        self.connection.json(method, &self.path(path), body)
    }

    pub(crate) fn invalid_response(&self, what: &str) -> Error {
        self.connection.peer.invalid_response(what)
    }

    fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        self.json(Method::GET, path, Vec::new())
    }
}

impl Origin for HttpOrigin {
    fn project(&self) -> Result<RemoteProject> {
        let project: WireProject = self.get("")?;
        Ok(RemoteProject { root: project.root.read()?, cursor: cursor_of(&project.cursor)? })
    }

    fn entries(&self, folder: NodeId, after: Option<&Name>, limit: usize) -> Result<FolderPage> {
        let behind = after.map_or_else(String::new, |name| format!("&after={}", quoted(&[name])));
        let page: WirePage = self.get(&format!("/nodes/{folder}/entries?limit={limit}{behind}"))?;
        let entry = |entry: &WireEntry| Ok((name_of(&entry.name)?, entry.node.read()?));
        let entries = page.entries.iter().map(entry).collect::<Result<Vec<_>>>()?;
        let is_sorted = entries.is_sorted_by(|a: &(Name, _), b: &(Name, _)| a.0 < b.0);
        let is_behind = after.is_none_or(|after| entries.first().is_none_or(|(first, _)| first > after));
        if !is_sorted || !is_behind || (page.more && entries.is_empty()) {
            return Err(self.connection.peer.invalid_response("a listing in the wrong order"));
        }
        let next = entries.last().filter(|_| page.more).map(|(name, _)| name.clone());
        Ok(FolderPage { entries, next })
    }

    fn find(&self, folder: NodeId, name: &Name) -> Result<Option<NodeWithXattrs>> {
        let found: WireFound = self.get(&format!("/nodes/{folder}/lookup?path={}", quoted(&[name])))?;
        found.entries.first().map(|entry| entry.node.read()).transpose()
    }

    fn chunks(&self, of: NodeId, ids: &[ChunkId], cancel: &Cancel, arrived: ChunkCallback<'_>) -> Result<()> {
        let path = self.path(&format!("/nodes/{of}/chunks"));
        let wanted = ChunkFetch { of, ids, cancel, slices: None, peer_limit: None };
        let Self { peers, connection: server, chunk_connections: connections, .. } = self;
        PeerFetch { peers, server, connections, path: &path, wanted }.run(arrived)
    }

    fn has_neighbours(&self) -> bool {
        self.peers.is_any_giving()
    }

    fn slices(&self, slices: &WantedSlices<'_>, arrived: ChunkCallback<'_>) -> Result<()> {
        let WantedSlices { of, missing: ids, cancel, .. } = *slices;
        let wanted = ChunkFetch { of, ids, cancel, slices: None, peer_limit: None };
        let Self { peers, connection: server, chunk_connections: connections, .. } = self;
        FocusedSync::new(PeerFetch { peers, server, connections, path: "", wanted }, slices).run(arrived)
    }

    fn file_chunks(&self, wanted: &[FileChunk], arrived: ChunkCallback<'_>) -> Result<()> {
        self.chunks_of_files(wanted, arrived)
    }

    fn held_by(&self, path: &DrivePath) -> Vec<String> {
        self.known_holders.get(&self.connection, &self.project, path)
    }

    fn prepare(&self) {
        self.chunk_connections.prepare(&self.connection);
    }

    fn received(&self) -> u64 {
        self.connection.received()
    }

    fn changes(&self, after: &Cursor, limit: usize) -> Result<FeedPage> {
        let from = cursor_text(after);
        let changes: WireChanges = self.get(&format!("/changes?after={from}&limit={limit}"))?;
        let news = changes.changes.iter().map(remote_change).collect::<Result<_>>()?;
        let cursor = cursor_of(&changes.cursor)?;
        if changes.more && cursor == *after {
            return Err(self.connection.peer.invalid_response("changes without a new cursor"));
        }
        let space = changes.space.as_ref().map(WireSpace::read).transpose()?;
        Ok(FeedPage { news, cursor, more: changes.more, space })
    }

    fn missing(&self, ids: &[ChunkId]) -> Result<Vec<ChunkId>> {
        self.missing_of(ids)
    }

    fn check_room(&self, growth_bytes: u64) -> Result<()> {
        self.ask_for_room(growth_bytes)
    }

    fn send(&self, bodies: &[Bytes]) -> Result<()> {
        self.send_bodies(bodies)
    }

    fn hold(&self, files: &[HeldFile], keep: KeepHeld) -> Result<()> {
        self.hold_files(files, keep)
    }

    fn serve(
        &self,
        find: &mut dyn FnMut(NodeId, &ChunkId, &mut Vec<u8>),
        pause: &dyn Fn() -> Option<SendingPause>,
    ) -> Result<()> {
        self.serve_chunks(find, pause)
    }

    fn push(&self, entries: &[OutboxEntry]) -> Result<Pushed> {
        self.push_entries(entries, None)
    }

    fn push_held(&self, entries: &[OutboxEntry], sources: &[NodeId]) -> Result<Pushed> {
        self.push_entries(entries, Some(sources))
    }

    fn range(&self) -> Result<u32> {
        self.new_range()
    }

    fn end(&self) {
        self.connection.end();
    }

    fn wait(&self, after: &Cursor, rules: u64, limit: Duration) -> Result<WaitOutcome> {
        let kept = self.news_stream.lock().take().filter(|news_stream| news_stream.serves(rules));
        let next_outcome = async |mut news_stream: NewsStream| match tokio::time::timeout(
            limit,
            news_stream.receive(&self.connection, &self.report_requests),
        )
        .await
        {
            Err(_) => Ok(WaitOutcome::default()),
            Ok(Ok(outcome)) => {
                *self.news_stream.lock() = Some(news_stream);
                Ok(outcome)
            }
            Ok(Err(error)) => {
                // Something on the way may block this kind of stream, so the next one is of the other kind.
                self.plain.fetch_xor(news_stream.is_silent(), Ordering::Relaxed);
                Err(error)
            }
        };
        let listen = async {
            // The server closes a stream that was idle for long. It can still be reached, so open another
            // one.
            if let Some(news_stream) = kept
                && let Ok(outcome) = next_outcome(news_stream).await
            {
                return Ok(outcome);
            }
            let after = cursor_text(after);
            let path = self.path(&format!("/news?after={after}&rules={rules}"));
            let plain = self.plain.load(Ordering::Relaxed);
            next_outcome(NewsStream::open(&self.connection, &path, rules, plain).await?).await
        };
        self.connection.block_on(listen)
    }

    fn rules(&self, device: Option<&str>) -> Result<RulesRecord> {
        self.connection.json(Method::GET, &self.rules_path(device), Vec::new())
    }

    fn set_rules(&self, device: Option<&str>, was: u64, text: &str) -> Result<RulesRecord> {
        let update = WireRulesUpdate { text: text.to_owned(), version: was };
        let body = serde_json::to_vec(&update).expect("plain values always serialize");
        self.connection.json(Method::PUT, &self.rules_path(device), body)
    }
}

pub(crate) fn remote_change(change: &WireChange) -> Result<RemoteChange> {
    Ok(match change {
        WireChange::Name { parent, name, node } => RemoteChange::Name {
            parent: NodeId(number(parent)?),
            name: name_of(name)?,
            node: node.as_ref().map(|node| node.read().map(Box::new)).transpose()?,
        },
        WireChange::Node(node) => RemoteChange::Node(Box::new(node.read()?)),
        WireChange::Gone(id) => RemoteChange::Gone(NodeId(number(id)?)),
    })
}

/// Joins names to a path and encodes it for a query.
fn quoted(names: &[&Name]) -> String {
    let names: Vec<String> = names.iter().map(|name| percent::encoded(&text_of(name.as_bytes()))).collect();
    names.join("/")
}
