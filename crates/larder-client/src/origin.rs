//! Implements [`Origin`] over HTTP. Source: crates/larder-device-proto/PROTOCOL.md.

use crate::channels::Channels;
use crate::chunk_connection::{BINARY, ChunkConnections, ChunkFetch};
use crate::connection::{ApiClient, ApiRequest, CallOptions};
use crate::known_hosts::KnownHosts;
use crate::peer_thread::PeerGroup;
use crate::peers::{FocusedSync, PeerFetch, Peers};
use crate::server::has_media_type;
use crate::upload_turns::UploadTurns;
use bytes::Bytes;
use http::{Method, header};
use larder_core::{
    ChunkId, Cursor, DrivePath, Error, KeepHosted, Location, Name, NodeId, NodeWithXattrs,
    OutboxEntry, Result, percent,
};
use larder_device_proto::{
    Cancel, ChunkCallback, Departure, FeedPage, FileChunk, FolderPage, HostedFile, HostedOnlyFile,
    MAX_QUERY_NODES, Origin, PushOutcome, ReadHostedChunk, RemoteChange, RemoteProject,
    RulesRecord, SendingPause, StatePage, TreePage, WantedSlices, WireChange, WireChanges,
    WireCopies, WireDepartures, WireEntry, WireHostedOnly, WireLocation, WireLock, WireLockedFiles,
    WireMove, WireMoved, WireNodeIds, WirePage, WireProject, WireReportedCopies, WireResolvedPath,
    WireRulesUpdate, WireSpace, WireStatePage, WireStateRequest, WireTreePage, WireTreeRequest,
    encode_cursor, escape_bytes, parse_cursor, parse_name, parse_number,
};
use larder_drive::Clock;
use larder_rest_proto::{TransferChange, TransferEntry};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The first project of each server.
pub(crate) const HOME_PROJECT: &str = "home";

/// The connections that all projects of a device share, besides the pool of their
/// [sibling clients](ApiClient::sibling).
#[derive(Default)]
pub struct SharedConnections {
    chunks: Arc<ChunkConnections>,
    pub(crate) channels: Arc<Channels>,
    peer_group: Arc<PeerGroup>,
    uploads: UploadTurns,
    pub(crate) report_requests: watch::Sender<Option<u64>>,
}

impl SharedConnections {
    /// Closes the connections that are kept for later downloads.
    pub fn drop_idle(&self) {
        self.chunks.drop_idle();
    }

    /// Returns a receiver for the server's status report requests, each of which carries the id of
    /// the [`DeviceNews`](crate::DeviceNews) stream that it arrived on.
    pub fn report_requests(&self) -> watch::Receiver<Option<u64>> {
        self.report_requests.subscribe()
    }
}

/// A project on a server, accessed as one device.
pub struct HttpOrigin {
    connection: ApiClient,
    chunk_connections: Arc<ChunkConnections>,
    /// Carries this project's WebSockets. `None` if each has its own connection.
    channels: Option<Arc<Channels>>,
    /// `None` if no other project uploads through the same client.
    pub(crate) uploads: Option<UploadTurns>,
    /// The peers that can serve chunks instead of the server.
    peers: Peers,
    pub(crate) peer_group: Arc<PeerGroup>,
    known_hosts: KnownHosts,
    /// The name of the project, percent-encoded.
    project: String,
    /// See [`HttpOrigin::with_deadline`].
    deadline: Option<Duration>,
}

impl HttpOrigin {
    /// Creates an origin for `project` that uses `connection`.
    pub fn new(connection: ApiClient, project: &str) -> Self {
        Self {
            connection,
            chunk_connections: Arc::default(),
            channels: None,
            uploads: None,
            peers: Peers::new(percent::encoded(project)),
            peer_group: Arc::default(),
            known_hosts: KnownHosts::default(),
            project: percent::encoded(project),
            deadline: None,
        }
    }

    /// Uses `shared` instead of connections of its own.
    pub fn sharing(self, shared: &SharedConnections) -> Self {
        Self {
            chunk_connections: shared.chunks.clone(),
            channels: Some(shared.channels.clone()),
            peer_group: shared.peer_group.clone(),
            uploads: Some(shared.uploads.sibling()),
            ..self
        }
    }

    /// Shortens how long a lookup or listing waits for an unresponsive server. The default is 30 s.
    pub fn with_deadline(self, deadline: Duration) -> Self {
        Self {
            deadline: Some(deadline),
            ..self
        }
    }

    /// Reports the progress or the outcome of a transfer to this device.
    ///
    /// # Errors
    /// The errors common to all [`Origin`] calls.
    pub fn report_transfer(&self, id: &str, change: &TransferChange) -> Result<TransferEntry> {
        let path = format!(
            "/api/projects/{}/transfers/{}",
            self.project,
            percent::encoded(id)
        );
        self.connection.call(Method::PATCH, &path, change)
    }

    /// Returns the client, which selects the server's address.
    pub fn client(&self) -> &ApiClient {
        &self.connection
    }

    /// Returns the project's other devices on this network. There are none without a
    /// [`PeerSocket`](crate::PeerSocket).
    pub fn peers(&self) -> &Peers {
        &self.peers
    }

    /// Persists the peer list in the given data directory, and loads any list already stored there.
    pub fn persist_peers_in(&self, data_dir: &Path, clock: Clock) {
        self.peers.persist_in(&self.connection, data_dir, clock);
    }

    /// Returns the project ID, which does not change when the project is renamed.
    ///
    /// # Errors
    /// The errors common to all [`Origin`] calls.
    pub fn project_id(&self) -> Result<String> {
        let path = format!("/api/projects/{}", self.project);
        let project: Value = self.connection.json(Method::GET, &path, Vec::new())?;
        let id = project["id"].as_str().filter(|id| !id.is_empty());
        id.map(str::to_owned)
            .ok_or_else(|| self.invalid_response("a project without an id"))
    }

    /// Returns the server's 256-pixel thumbnail of the file at `path`, as a JPEG or PNG.
    ///
    /// # Errors
    /// The errors common to all [`Origin`] calls. Also fails if there is no thumbnail, or if the
    /// file on the server does not have the entity tag `etag`.
    pub fn thumbnail(&self, path: &DrivePath, etag: &str) -> Result<Bytes> {
        let mut encoded = Vec::new();
        for name in path.names() {
            encoded.push(b'/');
            percent::encode(name.as_bytes(), &mut encoded);
        }
        let url = format!(
            "/api/projects/{}/files{}?thumb=256",
            self.project,
            String::from_utf8_lossy(&encoded)
        );

        let etag = format!("\"{etag}\"");
        let headers = [(header::IF_MATCH, etag.as_str())];
        let options = CallOptions {
            is_background: true,
            deadline: self.deadline,
            ..CallOptions::default()
        };

        let client = &self.connection;
        client.block_on(async {
            let request = ApiRequest {
                path: &url,
                headers: &headers,
                options,
                ..ApiRequest::default()
            };
            let head = client.send_raw(request).await?;
            let is_png = has_media_type(head.response.headers(), "image/png");
            let media_type = if is_png { "image/png" } else { "image/jpeg" };
            let response = client.expect_type(head, media_type, options).await?;
            client.collect(response).await
        })
    }

    /// Checks that the server can read a chunk. Unlike a batch, this request fails with the
    /// server's reason.
    pub(crate) fn check_chunk(&self, file: NodeId, id: &ChunkId) -> Result<()> {
        let path = self.path(&format!("/nodes/{file}/chunks/{id}"));
        let client = &self.connection;
        client.block_on(async {
            let head = client
                .send_raw(ApiRequest {
                    path: &path,
                    ..ApiRequest::default()
                })
                .await?;
            client
                .expect_type(head, BINARY, CallOptions::default())
                .await
                .map(drop)
        })
    }

    pub(crate) fn connection(&self) -> &ApiClient {
        &self.connection
    }

    /// Returns the shared connection for WebSockets, if there is one.
    pub(crate) fn channels(&self) -> Option<&Channels> {
        self.channels.as_deref()
    }

    /// Returns the API path for `path`, which is relative to the project.
    pub(crate) fn path(&self, path: &str) -> String {
        format!("projects/{}{path}", self.project)
    }

    /// Returns the API path of the rules of `device`, or of this device if it is `None`.
    fn rules_path(&self, device: Option<&str>) -> String {
        self.path(&format!("/devices/{}/rules", device.unwrap_or("current")))
    }

    pub(crate) fn json<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
    ) -> Result<T> {
        self.connection.json(method, &self.path(path), body)
    }

    pub(crate) fn invalid_response(&self, description: &str) -> Error {
        self.connection.server.invalid_response(description)
    }

    /// Decodes and validates the page of a listing that follows the name `after`.
    fn decode_page(&self, page: &WirePage, after: Option<&Name>) -> Result<FolderPage> {
        let mut entries = Vec::with_capacity(page.entries.len());
        for WireEntry { name, node, .. } in &page.entries {
            entries.push((parse_name(name)?, node.decode()?));
        }

        let is_sorted = entries.is_sorted_by(|(a, _), (b, _)| a < b);

        let starts_after_cursor = match (entries.first(), after) {
            (Some((first, _)), Some(after)) => first > after,
            _ => true,
        };
        let would_never_end = page.more && entries.is_empty();
        if !is_sorted || !starts_after_cursor || would_never_end {
            return Err(self
                .connection
                .server
                .invalid_response("an unsorted listing"));
        }

        let next = match entries.last() {
            Some((name, _)) if page.more => Some(name.clone()),
            _ => None,
        };
        Ok(FolderPage { entries, next })
    }

    fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        self.json(Method::GET, path, Vec::new())
    }

    fn get_with_deadline<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        let options = CallOptions {
            deadline: self.deadline,
            ..CallOptions::default()
        };
        self.connection
            .json_with_options(Method::GET, &self.path(path), Vec::new(), options)
    }
}

fn encode_nodes(nodes: &[NodeId]) -> Vec<u8> {
    let nodes = nodes.iter().map(NodeId::to_string).collect();
    serde_json::to_vec(&WireNodeIds { nodes }).expect("plain values always serialize")
}

impl Origin for HttpOrigin {
    fn project(&self) -> Result<RemoteProject> {
        let project: WireProject = self.get_with_deadline("")?;
        Ok(RemoteProject {
            root: project.root.decode()?,
            cursor: parse_cursor(&project.cursor)?,
        })
    }

    fn entries(&self, folder: NodeId, after: Option<&Name>, limit: usize) -> Result<FolderPage> {
        let after_param = match after {
            Some(name) => format!("&after={}", encode_path(&[name])),
            None => String::new(),
        };
        let page: WirePage = self.get_with_deadline(&format!(
            "/nodes/{folder}/entries?limit={limit}{after_param}"
        ))?;
        self.decode_page(&page, after)
    }

    fn tree(&self, folders: &[NodeId]) -> Result<TreePage> {
        let request = WireTreeRequest {
            folders: folders.iter().map(NodeId::to_string).collect(),
        };
        let body = serde_json::to_vec(&request).expect("plain values always serialize");
        let response: WireTreePage = self.json(Method::POST, "/tree", body)?;
        if !(1..=folders.len()).contains(&response.done) {
            return Err(self.invalid_response("a wrong number of folders"));
        }
        let mut tree = TreePage {
            done: response.done,
            ..TreePage::default()
        };
        for id in &response.damaged {
            tree.damaged.push(NodeId(parse_number(id)?));
        }
        for folder in response.folders {
            tree.folders.push((
                NodeId(parse_number(&folder.id)?),
                self.decode_page(&folder.page, None)?,
            ));
        }
        Ok(tree)
    }

    fn states(&self, names: &[Location], nodes: &[NodeId]) -> Result<StatePage> {
        let request = WireStateRequest {
            names: names.iter().map(WireLocation::new).collect(),
            nodes: nodes.iter().map(NodeId::to_string).collect(),
        };
        let body = serde_json::to_vec(&request).expect("plain values always serialize");
        let page: WireStatePage = self.json(Method::POST, "/states", body)?;
        if !(1..=names.len() + nodes.len()).contains(&page.done) {
            return Err(self.invalid_response("a wrong number of names and nodes"));
        }

        let purged = page.purged.iter().map(|id| parse_number(id).map(NodeId));
        Ok(StatePage {
            done: page.done,
            purged: purged.collect::<Result<_>>()?,
            changes: page
                .changes
                .iter()
                .map(decode_change)
                .collect::<Result<_>>()?,
            cursor: parse_cursor(&page.cursor)?,
        })
    }

    fn hosted_only(&self, files: &[NodeId]) -> Result<Vec<HostedOnlyFile>> {
        let mut hosted = Vec::new();
        for batch in files.chunks(MAX_QUERY_NODES) {
            let response: WireHostedOnly =
                self.json(Method::POST, "/held/only", encode_nodes(batch))?;
            let lists = [(response.connected, true), (response.disconnected, false)];
            for (ids, is_host_connected) in lists {
                for id in ids {
                    hosted.push(HostedOnlyFile {
                        node: NodeId(parse_number(&id)?),
                        is_host_connected,
                    });
                }
            }
        }
        Ok(hosted)
    }

    fn departures(&self, nodes: &[NodeId]) -> Result<HashMap<NodeId, Departure>> {
        let mut departures = HashMap::new();
        for batch in nodes.chunks(MAX_QUERY_NODES) {
            let response: WireDepartures =
                self.json(Method::POST, "/moved", encode_nodes(batch))?;

            for (id, departure) in response.moved {
                departures.insert(NodeId(parse_number(&id)?), departure);
            }
        }
        Ok(departures)
    }

    fn linked(&self, nodes: &[NodeId]) -> Result<HashSet<NodeId>> {
        let mut linked = HashSet::new();
        for batch in nodes.chunks(MAX_QUERY_NODES) {
            let response: WireNodeIds = self.json(Method::POST, "/linked", encode_nodes(batch))?;
            for id in response.nodes {
                linked.insert(NodeId(parse_number(&id)?));
            }
        }
        Ok(linked)
    }

    fn move_out(&self, request: &WireMove) -> Result<WireMoved> {
        let body = serde_json::to_vec(request).expect("plain values always serialize");
        self.json(Method::POST, "/moves", body)
    }

    fn report_copies(&self, copies: &WireCopies) -> Result<WireReportedCopies> {
        let body = serde_json::to_vec(copies).expect("plain values always serialize");
        self.json(Method::POST, "/copies", body)
    }

    fn lookup(&self, folder: NodeId, name: &Name) -> Result<Option<NodeWithXattrs>> {
        let resolved: WireResolvedPath = self.get_with_deadline(&format!(
            "/nodes/{folder}/lookup?path={}",
            encode_path(&[name])
        ))?;
        resolved
            .entries
            .first()
            .map(|entry| entry.node.decode())
            .transpose()
    }

    fn chunks(
        &self,
        file: NodeId,
        ids: &[ChunkId],
        cancel: &Cancel,
        on_chunk: ChunkCallback<'_>,
    ) -> Result<()> {
        let path = self.path(&format!("/nodes/{file}/chunks"));
        let wanted = ChunkFetch::new(file, ids, cancel);
        let Self {
            peers,
            connection: server,
            chunk_connections: connections,
            ..
        } = self;
        PeerFetch {
            peers,
            server,
            connections,
            path: &path,
            wanted,
        }
        .run(on_chunk)
    }

    fn has_peers(&self) -> bool {
        self.peers.any_serves_chunks()
    }

    fn slices(&self, slices: &WantedSlices<'_>, on_chunk: ChunkCallback<'_>) -> Result<()> {
        let call = PeerFetch {
            peers: &self.peers,
            server: &self.connection,
            connections: &self.chunk_connections,
            // A focused sync sends no request to the server.
            path: "",
            wanted: ChunkFetch::new(slices.node, slices.missing, slices.cancel),
        };
        FocusedSync::new(call, slices).run(on_chunk)
    }

    fn file_chunks(
        &self,
        chunks: &[FileChunk],
        cancel: &Cancel,
        on_chunk: ChunkCallback<'_>,
    ) -> Result<()> {
        let path = self.path("/chunks/read");
        let ids: Vec<ChunkId> = chunks.iter().map(|chunk| chunk.id).collect();
        // If the chunks belong to several files, the root serves as a placeholder.
        let file = match chunks {
            [first, others @ ..] if others.iter().all(|other| other.node == first.node) => {
                first.node
            }
            _ => NodeId::ROOT,
        };
        let wanted = ChunkFetch::new(file, &ids, cancel);
        let Self {
            peers,
            connection: server,
            chunk_connections: connections,
            ..
        } = self;
        PeerFetch {
            peers,
            server,
            connections,
            path: &path,
            wanted,
        }
        .run_for_files(chunks, on_chunk)
    }

    fn host_names(&self, path: &DrivePath) -> Vec<String> {
        self.known_hosts.get(&self.connection, &self.project, path)
    }

    fn warm_up(&self) {
        self.chunk_connections.prepare(&self.connection);
    }

    fn min_round_trip(&self) -> Duration {
        self.connection.http.monitor().min_round_trip()
    }

    fn received_counter(&self) -> u64 {
        self.connection.received()
    }

    fn changes(&self, after: &Cursor, limit: usize) -> Result<FeedPage> {
        let from = encode_cursor(after);
        let changes: WireChanges = self.get(&format!("/changes?after={from}&limit={limit}"))?;
        let decoded = changes
            .changes
            .iter()
            .map(decode_change)
            .collect::<Result<_>>()?;
        let cursor = parse_cursor(&changes.cursor)?;
        if changes.more && cursor == *after {
            return Err(self
                .connection
                .server
                .invalid_response("changes without a new cursor"));
        }
        let space = changes.space.as_ref().map(WireSpace::decode).transpose()?;
        Ok(FeedPage {
            changes: decoded,
            cursor,
            more: changes.more,
            has_purged: changes.purged,
            space,
            free_mib: changes.free_mib,
            locks: changes
                .locks
                .iter()
                .map(WireLock::decode)
                .collect::<Result<_>>()?,
        })
    }

    fn missing(&self, ids: &[ChunkId]) -> Result<Vec<ChunkId>> {
        self.query_missing(ids)
    }

    fn check_quota(&self, growth_bytes: u64) -> Result<()> {
        self.check_server_space(growth_bytes)
    }

    fn upload(&self, bodies: &[Bytes]) -> Result<()> {
        self.upload_chunks(bodies, &Cancel::new())
    }

    fn upload_cancelable(&self, bodies: &[Bytes], cancel: &Cancel) -> Result<()> {
        self.upload_chunks(bodies, cancel)
    }

    fn register_hosted(&self, files: &[HostedFile], keep: KeepHosted) -> Result<()> {
        self.register_hosted_files(files, keep)
    }

    fn serve_hosted(
        &self,
        read_chunk: ReadHostedChunk<'_>,
        pause: &dyn Fn() -> Option<SendingPause>,
    ) -> Result<()> {
        self.serve_chunks(read_chunk, pause)
    }

    fn push(&self, entries: &[OutboxEntry]) -> Result<PushOutcome> {
        self.push_entries(entries, false)
    }

    fn push_hosted(&self, entries: &[OutboxEntry]) -> Result<PushOutcome> {
        self.push_entries(entries, true)
    }

    fn reserve_id_range(&self) -> Result<u32> {
        self.request_id_range()
    }

    fn set_locks(&self, files: &[Location]) -> Result<()> {
        let files = files.iter().map(WireLocation::new).collect();
        let body =
            serde_json::to_vec(&WireLockedFiles { files }).expect("plain values always serialize");
        self.json::<WireLockedFiles>(Method::POST, "/editing", body)
            .map(drop)
    }

    fn shut_down(&self) {
        self.connection.shut_down();
    }

    fn rules(&self, device: Option<&str>) -> Result<RulesRecord> {
        self.connection
            .json(Method::GET, &self.rules_path(device), Vec::new())
    }

    fn set_rules(
        &self,
        device: Option<&str>,
        expected_version: u64,
        text: &str,
    ) -> Result<RulesRecord> {
        let update = WireRulesUpdate {
            text: text.to_owned(),
            version: expected_version,
        };
        let body = serde_json::to_vec(&update).expect("plain values always serialize");
        self.connection
            .json(Method::PUT, &self.rules_path(device), body)
    }
}

pub(crate) fn decode_change(change: &WireChange) -> Result<RemoteChange> {
    Ok(match change {
        WireChange::Name { parent, name, node } => RemoteChange::Name {
            parent: NodeId(parse_number(parent)?),
            name: parse_name(name)?,
            node: node
                .as_ref()
                .map(|node| node.decode().map(Box::new))
                .transpose()?,
        },
        WireChange::Node(node) => RemoteChange::Node(Box::new(node.decode()?)),
        WireChange::Gone(id) => RemoteChange::Gone(NodeId(parse_number(id)?)),
    })
}

/// Joins names into a path, and encodes it for use in a query string.
fn encode_path(names: &[&Name]) -> String {
    let names: Vec<String> = names
        .iter()
        .map(|name| percent::encoded(&escape_bytes(name.as_bytes())))
        .collect();
    names.join("/")
}
