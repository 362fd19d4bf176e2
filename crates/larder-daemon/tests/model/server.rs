//! A server with its log in a temporary directory, which serves HTTP on the loopback interface.
//! It has none of the daemon's background tasks, so it only acts when it gets a request.

use crate::clock::{self, random};
use crate::disk::{SEGMENT_BYTES, copy_directory, open_store};
use crate::operation::{Client, User};
use crate::tree::{Content, Fact, Facts, Tree, file_name, in_project, parent, project};
use larder_api_common::{Api, ApiSettings};
use larder_bandwidth::limit_table::LimitTable;
use larder_bandwidth::limiter::Limiter;
use larder_client::{ApiClient, Credentials, HttpOrigin, TrustAnchor};
use larder_core::{ChunkId, ErrorKind, Name, Node, NodeId, Result, Role, Timestamp};
use larder_daemon::config::Config;
use larder_daemon::config::options::GlobalOptions;
use larder_dav::{DavService, DavSettings};
use larder_device_api::DeviceApi;
use larder_device_proto::NewPlace;
use larder_drive::maintenance::Maintenance;
use larder_drive::{
    Actor, CommitEvent, Drive, Frontend, Subscription, Thinning, WriteTarget, is_purged,
};
use larder_rest_api::{Rest, RestDeps};
use larder_server::auth::basic::Auth;
use larder_server::auth::rate_limit::{FILES_PER_USER, RateLimiter};
use larder_server::dav_projects::DavProjects;
use larder_server::listener::HttpListener;
use larder_server::router::HttpService;
use larder_server::shares::Shares;
use larder_services::{
    Caller, NewProject, NewShare, NewToken, ProjectAction, ProjectChange, ProjectHandle,
    ProjectSplit, ServerRole, Services, ServicesDeps, ServicesSettings, ShareKind,
};
use larder_store::ChunkStore;
use larder_store::log::LogSettings;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::sync::watch;

pub struct Server {
    pub address: SocketAddr,
    /// The projects by name.
    pub projects: BTreeMap<String, ProjectHandle>,
    /// Lets time pass after each commit in a project, as it does between real commits.
    tickers: BTreeMap<String, Subscription>,
    pub services: Arc<Services>,
    maintenance: Maintenance,
    data: PathBuf,
    runtime: Option<Runtime>,
    stop: watch::Sender<bool>,
}

pub fn caller(user: User) -> Caller {
    Caller::operator(user.name())
}

pub fn actor(user: User) -> Actor {
    Actor::new(Frontend::Api, 0, 0, user.name())
}

/// Opens a port. Each process has its own loopback address, so that no other test can answer at a
/// port that the server has left.
pub fn listen() -> TcpListener {
    let host = Ipv4Addr::from_bits((127 << 24) | std::process::id());
    TcpListener::bind((host, 0)).expect("a port is free")
}

pub fn client(url: &str, token: &str) -> Result<ApiClient> {
    // Without a trust anchor, every client would load the system's certificates.
    let trusted = vec![TrustAnchor::Fingerprint([0; 32])];
    ApiClient::new(url, &Credentials::Token(token), trusted)
}

impl Server {
    /// Opens or creates the data directory `data`, and serves it on `socket`.
    pub fn start(data: PathBuf, socket: &TcpListener) -> Result<Self> {
        let maintenance = open_store(&data, LogSettings::default(), clock::of_server(), None)?;
        let deps = ServicesDeps {
            store: maintenance.projects.clone(),
            home: maintenance.drive.clone(),
            clock: clock::of_server(),
            random,
        };
        let services = Services::open(deps, ServicesSettings::default())?;
        let accounts = services.accounts();
        if accounts.list(None, 1)?.items.is_empty() {
            accounts.add_with_hash(User::Anna.name(), Role::Owner, "unused")?;
            accounts.add_with_hash(User::Ben.name(), Role::Editor, "unused")?;
        }

        let (stop, stopped) = watch::channel(false);
        let mut server = Self {
            address: socket.local_addr().expect("the socket is bound"),
            projects: BTreeMap::new(),
            tickers: BTreeMap::new(),
            runtime: Some(serve(&services, socket, stopped)?),
            services,
            maintenance,
            data,
            stop,
        };
        server.open_projects()?;
        Ok(server)
    }

    fn open_projects(&mut self) -> Result<()> {
        let anna = caller(User::Anna);
        for info in self
            .services
            .projects()
            .list(&anna, false, None, 100)?
            .items
        {
            if info.project.record.is_private() {
                continue;
            }
            let access = self.services.access();
            let handle = access.open_project(&anna, &info.name, ProjectAction::Write)?;
            let tick = Box::new(|_: &CommitEvent<'_>| clock::advance(Duration::from_micros(10)));
            let ticker = handle.drive.subscribers().subscribe(tick, None);
            self.tickers.insert(info.name.clone(), ticker);
            self.projects.insert(info.name, handle);
        }
        Ok(())
    }

    /// Returns the projects that the server lets `user` open.
    pub fn projects_of(&self, user: User) -> impl Iterator<Item = (&String, &ProjectHandle)> {
        self.projects.iter().filter(move |(_, handle)| {
            let access = self.services.access();
            let opened = access.open_project(&caller(user), &handle.id, ProjectAction::Read);
            opened.is_ok()
        })
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Drops all connections, and serves on `socket` from now on.
    pub fn move_to(&mut self, socket: &TcpListener) -> Result<()> {
        self.runtime = Some(serve(&self.services, socket, self.stop.subscribe())?);
        self.address = socket.local_addr().expect("the socket is bound");
        Ok(())
    }

    pub fn stop(&mut self) -> Result<()> {
        self.runtime = None;
        self.services.drives().stop_fetching();
        self.maintenance.store.close()
    }

    /// Returns the drive of the project that `path` is in.
    pub fn drive(&self, path: &str) -> &Arc<Drive> {
        &self.projects[project(path)].drive
    }

    /// Creates a file, and its folder if necessary, without the cost of a request.
    pub fn add_file(&self, user: User, path: &str, content: Content) -> Result<()> {
        let drive = self.drive(path);
        let folder_path = parent(path);
        let folder = match drive.resolve(&in_project(folder_path)) {
            Ok(folder) => folder,
            Err(_) => {
                let above = drive.resolve(&in_project(parent(folder_path)))?;
                let name = Name::new(file_name(folder_path))?;
                drive.make_folder(&actor(user), above.id, name, 0o755)?
            }
        };

        let mut upload = drive.upload();
        upload.write(&content.bytes())?;
        let target = WriteTarget {
            parent: folder.id,
            name: Name::new(file_name(path))?,
            expect: Vec::new(),
            mtime: None,
            mode: 0o644,
        };
        upload.finish(&actor(user), target).map(drop)
    }

    /// Registers a device, and returns its token.
    pub fn log_in(&self, client: Client) -> Result<String> {
        let device = NewToken::device(client.kind());
        let created = self
            .services
            .tokens()
            .create(&caller(client.user()), device)?;
        Ok(created.commit()?.1)
    }

    /// Returns the id of the device with this token, unless the server rejects the token.
    pub fn device_id(&self, token: &str) -> Result<Option<String>> {
        let caller = self.services.callers().token_caller(token)?;
        Ok(caller.and_then(|caller| Some(caller.token()?.id.clone())))
    }

    pub fn revoke(&self, token: &str) -> Result<()> {
        let id = self.device_id(token)?.expect("the device is logged in");
        self.services.tokens().remove(&caller(User::Anna), &id)
    }

    /// Returns a device's connection to the project with this id.
    pub fn connect(&self, token: &str, project_id: &str) -> Result<Arc<HttpOrigin>> {
        let client = client(&self.url(), token)?;
        Ok(Arc::new(HttpOrigin::new(client, project_id)))
    }

    pub fn tree(&self) -> Result<Tree> {
        let mut tree = Tree::default();
        for (name, handle) in &self.projects {
            tree.add_project(handle.drive.catalog(), name)?;
        }
        Ok(tree)
    }

    /// Returns the contents of all files, deleted files and earlier versions.
    pub fn history(&self) -> Result<BTreeSet<Content>> {
        let mut contents = BTreeSet::new();
        for project in self.projects.keys() {
            contents.extend(self.versions(project)?.into_values());
        }
        Ok(contents)
    }

    /// Returns each content that a project has in its files or its history, with that project.
    pub fn retained(&self) -> Result<BTreeSet<(String, Content)>> {
        let mut contents = BTreeSet::new();
        for project in self.projects.keys() {
            let catalog = self.drive(project).catalog();
            for node in self.nodes(project)? {
                if node.is_file() && !is_purged(catalog, &catalog.node(node.id)?)? {
                    contents.insert((project.clone(), Content::of_node(&node)));
                }
            }
        }
        Ok(contents)
    }

    /// Returns each version of each node in a project.
    fn nodes(&self, project: &str) -> Result<Vec<Node>> {
        let catalog = self.drive(project).catalog();
        let mut ids = BTreeSet::new();
        catalog.for_each_past_change(Timestamp(0), &mut |change| {
            ids.insert(change.node);
            Ok(())
        })?;

        let mut nodes = Vec::new();
        for id in ids {
            nodes.extend(catalog.versions(id)?.into_iter().map(|old| old.node));
            nodes.extend(catalog.node(id));
        }
        Ok(nodes)
    }

    /// Returns the content of each version of each node in a project.
    fn versions(&self, project: &str) -> Result<BTreeMap<(NodeId, u64), Content>> {
        let mut versions = BTreeMap::new();
        for node in self.nodes(project)? {
            versions.insert((node.id, node.version), Content::of_node(&node));
        }
        Ok(versions)
    }

    /// Returns everything that the projects of `user` still hold, and what the server tells the
    /// user about the places that their files have moved to.
    pub fn readable_by(&self, user: User) -> Result<Facts> {
        let member = Caller {
            server_role: ServerRole::User,
            ..caller(user)
        };
        let mut facts = Facts::new();
        for (project, handle) in self.projects_of(user) {
            let catalog = handle.drive.catalog();
            let mut deleted = BTreeSet::new();
            for node in self.nodes(project)? {
                // A purged node waits for the next collection. The table checks that no request
                // returns its content meanwhile.
                if let Ok(newest) = catalog.node(node.id)
                    && is_purged(catalog, &newest)?
                {
                    continue;
                }

                facts.extend(Fact::content(Content::of_node(&node)));
                if let Some(name) = &node.name {
                    facts.extend(Fact::names(&name.to_text()));
                }
                if node.nlink == 0 {
                    deleted.insert(node.id);
                }
            }

            for id in deleted {
                let departure = self
                    .services
                    .moves()
                    .departure(&member, &handle.drive, id)?;
                if let Some(NewPlace::Named(address)) = departure.map(|own| own.place) {
                    facts.extend(Fact::names(&address));
                }
            }
        }
        Ok(facts)
    }

    /// Returns true if the bytes are in the log, even if no file refers to them.
    pub fn has_received(&self, content: Content) -> bool {
        self.maintenance.store.get(&content.chunk()).is_ok()
    }

    /// Creates a link, and returns its secret.
    pub fn share(&self, path: &str, kind: ShareKind) -> Result<String> {
        let share = NewShare {
            path: in_project(path).to_text(),
            kind: Some(kind),
            ..NewShare::default()
        };
        let created = self
            .services
            .shares()
            .create(&caller(User::Anna), project(path), &share)?;
        let (_, url) = created.commit()?;
        Ok(file_name(url.trim_end_matches('/')).to_owned())
    }

    /// Returns what a link serves, which is nothing if the link is dead.
    pub fn visit(&self, secret: &str) -> Result<Tree> {
        let shares = self.services.shares();
        let mut tree = Tree::default();
        let link = shares.find_by_secret(secret)?;
        let target = match shares.open(&link) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(tree),
            target => target?,
        };

        let handle = self
            .projects
            .values()
            .find(|handle| handle.number == link.project);
        let name = &handle.expect("the project exists").name;
        let path = format!("{name}{}", target.drive.path_of(target.node.id)?);
        tree.add_node(
            target.drive.catalog(),
            path.trim_end_matches('/'),
            &target.node,
        )?;
        Ok(tree)
    }

    /// Creates a project whose only member is Anna.
    pub fn create_project(&mut self, name: &str) -> Result<()> {
        let project = NewProject {
            name: name.to_owned(),
            ..NewProject::default()
        };
        let projects = self.services.projects();
        projects.add(&caller(User::Anna), project)?.commit()?;
        self.open_projects()
    }

    /// Turns a folder into a project. `has_ben` says whether Ben is a member of the folder's project.
    pub fn split(&mut self, path: &str, name: &str, has_ben: bool) -> Result<()> {
        let split = ProjectSplit {
            path: in_project(path).to_text(),
            name: Some(name.to_owned()),
        };
        let id = self
            .services
            .split_project(&caller(User::Anna), project(path), &split)?;

        if !has_ben {
            return self.open_projects();
        }

        // Histories use the same paths for both users.
        let ben = caller(User::Ben);
        let current = self.services.projects().info(&ben, &id)?.project;
        let change = ProjectChange {
            name: split.name,
            ..ProjectChange::default()
        };
        self.services.projects().change(&ben, &current, change)?;
        self.open_projects()
    }

    /// Sets or removes a quota. Returns true if that changed anything.
    pub fn set_quota(&self, project: &str, bytes: Option<u64>) -> Result<bool> {
        let anna = caller(User::Anna);
        let current = self.services.projects().info(&anna, project)?.project;
        if current.record.quota_bytes == bytes {
            return Ok(false);
        }

        let change = ProjectChange {
            quota: Some(bytes),
            ..ProjectChange::default()
        };
        self.services.projects().change(&anna, &current, change)?;
        Ok(true)
    }

    /// Counts the files under each quota. The server would do that in the background, at a moment
    /// that the history does not control.
    pub fn count_files(&self) -> Result<()> {
        for handle in self.projects.values() {
            if handle.drive.quota().may_limit() {
                handle.drive.catalog().used_bytes()?;
            }
        }
        Ok(())
    }

    /// Purges the deleted files of a project. Returns true if there were any.
    pub fn purge(&self, project: &str) -> Result<bool> {
        let history = self.drive(project).history();
        let deleted = history.all_deleted(None, 1)?;
        history.purge_all_deleted(&actor(User::Anna), None)?;
        self.maintenance.collect_garbage(false, &|_| {})?;
        Ok(!deleted.entries.is_empty())
    }

    /// Thins the histories of a project, and returns the contents of the versions that are gone.
    pub fn thin(&self, project: &str) -> Result<BTreeSet<Content>> {
        // Purged content must not count as thinned, and stays readable until a collection.
        self.maintenance.collect_garbage(false, &|_| {})?;
        let mut thinned = self.versions(project)?;
        let thinning = Thinning {
            min_freed_bytes: 0,
            utc_offset_ns: 0,
        };
        self.drive(project)
            .thin_histories(&actor(User::Anna), thinning)?;
        self.maintenance.collect_garbage(false, &|_| {})?;

        let kept = self.versions(project)?;
        thinned.retain(|id, content| kept.get(id) != Some(content));
        Ok(thinned.into_values().collect())
    }

    /// Leaves the garbage of an abandoned upload, and collects it. That compacts the whole log, and
    /// so discards the change feed.
    pub fn compact(&self) -> Result<()> {
        let store = &self.maintenance.store;
        // The second chunk starts a new segment, which is never compacted.
        let mut garbage = vec![0; SEGMENT_BYTES as usize / 2];
        for _ in 0..2 {
            random(&mut garbage);
            store.put(&store.lease(), &ChunkId::from_body(&garbage), &garbage)?;
        }

        self.maintenance.collect_garbage(false, &|_| {}).map(drop)
    }

    /// Copies the data directory, as a snapshot of the file system would.
    pub fn back_up(&self, target: &Path) -> Result<()> {
        self.maintenance.store.sync()?;
        copy_directory(&self.data, target)
    }

    /// Stops the server, and exports its data directory.
    pub fn export(mut self, target: &Path) -> Result<Tree> {
        self.stop()?;
        let options = GlobalOptions {
            data: Some(self.data.clone()),
            ..GlobalOptions::default()
        };
        drop(self);

        larder_daemon::export::export(&Config::default().store(&options)?, target, &|_| {})?;
        // No history uses the private projects, so their folders must be empty.
        for user in [User::Anna, User::Ben] {
            let private = target.join(format!("{} (private)", user.name()));
            std::fs::remove_dir(private).expect("the folder is empty");
        }
        Ok(Tree::read(target))
    }
}

fn serve(
    services: &Arc<Services>,
    socket: &TcpListener,
    stop: watch::Receiver<bool>,
) -> Result<Runtime> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build();
    let runtime = runtime.expect("the runtime starts");
    let _context = runtime.enter();

    let auth = Arc::new(Auth::new(services.clone(), random));
    let api = Api::new(services.clone(), ApiSettings::new(random))?;
    let dav = DavSettings::home(0, 0, random);
    let home = DavService::new(services.home().clone(), dav.clone());
    // Devices probe this page to choose an address.
    let status = axum::routing::get(async || ([("content-type", "application/json")], "{}"));
    let http_service = HttpService {
        rate_limiter: RateLimiter::new(FILES_PER_USER, Arc::default()),
        dav: DavProjects::new(services.clone(), api.clone(), home, String::new()),
        devices: DeviceApi::new(api.clone()),
        rest: Rest::new(api.clone(), RestDeps::default()),
        shares: Shares::new(auth.clone(), dav, Arc::default()),
        auth,
        api,
        direct_urls: Arc::default(),
        pages: axum::Router::new().route("/status.php", status),
        guard: Arc::default(),
        counters: Arc::default(),
        gate: None,
    };

    let socket = socket.try_clone().expect("the socket is duplicated");
    socket.set_nonblocking(true).expect("the mode is set");
    let listener = HttpListener {
        listener: tokio::net::TcpListener::from_std(socket).expect("the socket is registered"),
        tls: None,
        http_service,
        client_timeout: Duration::from_secs(600),
        limiter: Limiter::new(LimitTable::default()),
        counters: Arc::default(),
    };
    listener.spawn(stop);
    Ok(runtime)
}
