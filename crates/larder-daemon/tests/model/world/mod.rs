//! Runs steps against the product, and tells the oracle what the users saw and did.

mod backups;
mod cache;
mod commands;
mod desktop;
mod documents;
mod errors;
mod laptops;
mod moves;
mod privacy;
mod uncontested;

use crate::clock;
use crate::files::Files;
use crate::folder::{Folder, IGNORE_FILE, IGNORE_PATTERN, is_secret};
use crate::http::HttpClient;
use crate::laptop::Laptop;
use crate::operation::{Client, Edit, LaptopEvent, Operation, SaveStyle, Step, User};
use crate::oracle::{
    Checked, Comeback, Excuse, Invariant, Links, Members, Quotas, Work, check_agreement,
    check_files,
};
use crate::phone::{DavApp, Protocol, WebApp};
use crate::server::{Server, listen};
use crate::tree::{Content, FolderId, Tree, file_name, is_within, moved, parent, project};
use backups::Backup;
use documents::Document;
use errors::Attempt;
use larder_core::{Error, ErrorKind, Result, Timestamp};
use moves::MovedFolder;
use parking_lot::MutexGuard;
use privacy::Secret;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpListener;
use std::time::Duration;
use tempfile::TempDir;

/// The files with which every history starts, as steps 1 to 4.
pub const FIRST_FILES: [(User, &str); 4] = [
    (User::Anna, "home/x.txt"),
    (User::Anna, "home/a/x.txt"),
    (User::Ben, "home/a/y.txt"),
    (User::Ben, "home/a/b/z.txt"),
];

/// The number of rounds in which all clients must come to rest at the end of a history.
const MAX_FINAL_ROUNDS: usize = 30;

/// The client that stands for Anna's commands on the server.
const ADMIN: Client = Client::Phone(User::Anna);

/// The changes that a laptop had not sent when it logged in again.
pub struct Held {
    projects: Vec<String>,
    since: Duration,
    /// True if the laptop has other things to send, which a discard does not drop.
    has_later_changes: bool,
}

pub struct World {
    laptops: BTreeMap<User, Laptop>,
    folders: BTreeMap<User, Folder>,
    pub server: Server,
    pub protocol: Protocol,
    socket: TcpListener,
    tokens: BTreeMap<Client, String>,
    backup: Option<Backup>,
    pub documents: BTreeMap<Client, Document>,

    /// The server's current files.
    pub tree: Tree,
    /// The time and the server's files before each step.
    pub past: BTreeMap<u32, (Timestamp, Tree)>,
    /// What the laptops and the synced folders show.
    views: BTreeMap<Client, Tree>,

    work: Work,
    pub links: Links,
    members: Members,
    quotas: Quotas,
    secrets: BTreeMap<Content, Secret>,
    /// The contents that went into a laptop's trash before the laptop had sent them.
    unsent_trash: BTreeSet<(User, Content)>,
    /// The laptops that had unsent changes when they were revoked.
    pub held: BTreeMap<User, Held>,
    /// The folders that have left their projects, unless a late change has brought back their path.
    split_folders: BTreeMap<Option<FolderId>, MovedFolder>,
    /// The split folders that a single sync may have brought back and deleted again.
    revived_folders: BTreeSet<Option<FolderId>>,
    /// The devices that have not finished a sync since they or the server came from a backup.
    restored: BTreeSet<Client>,
    /// The devices whose changes since their last sync cannot conflict with anything.
    uncontested: BTreeSet<Client>,
    previous_step: Option<Step>,
    /// The project that each step has purged.
    purges: BTreeMap<u32, String>,
    /// The old and the new path of what the server has moved to another project in each step.
    pub moves: BTreeMap<u32, (String, String)>,

    directory: TempDir,
    _turn: MutexGuard<'static, ()>,
}

impl World {
    pub fn new() -> Result<Self> {
        let turn = clock::reset();
        // No history cuts the power, so waiting for a disk would only cost time.
        let directory = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
        let directory = directory.expect("the directory is created");
        let socket = listen();
        let server = Server::start(directory.path().join("server"), &socket)?;

        let mut work = Work::default();
        let mut members = Members::default();
        for ((user, path), number) in FIRST_FILES.into_iter().zip(1..) {
            clock::tick();
            server.add_file(user, path, Content::Written(number))?;
            work.wrote(Client::Phone(user), path, Content::Written(number));
            members.wrote(user, path, Content::Written(number));
        }
        let tree = server.tree()?;
        work.observe_server(&tree);
        let mut links = Links::default();
        links.observe(&tree);
        clock::advance(Duration::from_secs(3600));

        Ok(Self {
            laptops: BTreeMap::new(),
            folders: BTreeMap::new(),
            server,
            protocol: Protocol::WebDav,
            socket,
            tokens: BTreeMap::new(),
            backup: None,
            documents: BTreeMap::new(),
            tree,
            past: BTreeMap::new(),
            views: BTreeMap::new(),
            work,
            links,
            members,
            quotas: Quotas::default(),
            secrets: BTreeMap::new(),
            unsent_trash: BTreeSet::new(),
            held: BTreeMap::new(),
            split_folders: BTreeMap::new(),
            revived_folders: BTreeSet::new(),
            restored: BTreeSet::new(),
            uncontested: BTreeSet::new(),
            previous_step: None,
            purges: BTreeMap::new(),
            moves: BTreeMap::new(),
            directory,
            _turn: turn,
        })
    }

    /// Returns what a client shows, or `None` before its first sync.
    pub fn view(&self, client: Client) -> Option<&Tree> {
        match client {
            Client::Phone(_) => Some(&self.tree),
            _ => self.views.get(&client),
        }
    }

    pub fn laptop(&self, user: User) -> Option<&Laptop> {
        self.laptops.get(&user)
    }

    pub fn folder(&self, user: User) -> Option<&Folder> {
        self.folders.get(&user)
    }

    pub fn has_quota(&self, project: &str) -> bool {
        self.quotas.limits.contains_key(project)
    }

    pub fn has_backup(&self) -> bool {
        self.backup.is_some()
    }

    /// Runs a step, and returns true if it had an effect. An impossible step is skipped, so that
    /// any part of a history is a history too.
    pub fn run(&mut self, step: &Step) -> Checked<bool> {
        clock::advance(Duration::from_millis(500));
        self.past
            .insert(step.number, (clock::now(), self.tree.clone()));
        clock::advance(Duration::from_millis(500));

        self.server.count_files()?;
        self.note_interference(&step.operation);
        let histories = self.histories_before(&step.operation)?;
        let had_effect = self.perform(step)?;
        self.check_immediate_reversal(step)?;
        self.previous_step = Some(step.clone());

        for user in User::ALL {
            self.run_background_work(user)?;
        }
        if let Some(before) = histories {
            self.work
                .check_taken_along(&before, &self.server.retained()?)?;
        }
        Ok(had_effect)
    }

    fn perform(&mut self, step: &Step) -> Checked<bool> {
        match &step.operation {
            Operation::Edit(client, edit) => self.edit(*client, edit, step.content()),
            Operation::Sync(client) => {
                let before = (self.tree.clone(), self.view(*client).cloned());
                self.sync(*client)?;
                Ok(before.0 != self.tree || before.1.as_ref() != self.view(*client))
            }
            Operation::ScanOffline(user) => self.scan_offline(*user),
            Operation::Ignore(client, is_listed) => self.write_ignore_file(*client, *is_listed),
            Operation::Secret(user, path) => self.write_secret(*user, path, step.content()),
            Operation::Open(client, path) => self.open_document(*client, path),
            Operation::SaveOpen(client) => self.save_document(*client, step.content()),
            Operation::BackUpFolder(user) => self.back_up_folder(*user),
            Operation::RestoreFolder(user) => self.restore_folder(*user),
            Operation::SetClock(user, ahead_minutes) => {
                clock::set_device(*user, *ahead_minutes);
                Ok(true)
            }
            Operation::Laptop(user, event) => self.laptop_event(*user, event, step.content()),
            Operation::Desktop(user, action) => self.desktop_action(*user, action),
            Operation::Server(command) => self.command(command, step.number),
            Operation::Wait => {
                for _ in 0..4 {
                    clock::advance(Duration::from_secs(30));
                    for laptop in self.laptops.values() {
                        laptop.run_timers()?;
                    }
                }
                Ok(true)
            }
        }
    }

    /// Returns the token of a client, which logs in if necessary.
    fn token(&mut self, client: Client) -> Result<String> {
        if !self.tokens.contains_key(&client) {
            self.tokens.insert(client, self.server.log_in(client)?);
        }
        Ok(self.tokens[&client].clone())
    }

    /// Changes files in one project. Returns false if the change is rejected for a good reason.
    fn change_files(
        &mut self,
        client: Client,
        attempt: &Attempt<'_>,
        change: impl FnOnce(&mut dyn Files) -> Result<()>,
    ) -> Checked<bool> {
        let outcome = match client {
            Client::Phone(_) => {
                let http = HttpClient {
                    server: self.server.address,
                    token: Some(self.token(client)?),
                };
                match self.protocol {
                    Protocol::WebDav => change(&mut DavApp(http)),
                    Protocol::Rest => change(&mut WebApp(http)),
                }
            }
            Client::Laptop(user) => change(self.laptop_mut(user).replica(attempt.target)),
            Client::Folder(user) => change(self.folders.get_mut(&user).expect("the folder exists")),
        };
        self.check_change(client, attempt, outcome)
    }

    /// Reads what a client shows now.
    fn look_at(&mut self, client: Client) -> Result<()> {
        let mut view = match client {
            Client::Phone(_) => self.server.tree()?,
            Client::Laptop(user) => {
                // The first listing of a folder can reveal that a file has moved there from a
                // folder that the walk has already passed.
                self.laptops[&user].tree()?;
                self.laptops[&user].tree()?
            }
            Client::Folder(user) => self.folders[&user].tree(),
        };
        let secrets = view.files.extract_if(.., |path, _| is_secret(path));
        view.secrets = secrets.collect();
        for id in &view.unavailable {
            if !self.may_be_unavailable(client, id) {
                let message = format!("{client} cannot list the folder {id:?}");
                return Err(Error::new(ErrorKind::Unavailable, message));
            }
            Invariant::NoUnexpectedErrors.excuse(Excuse::Hidden, &id.0, None);
        }

        if let Client::Phone(_) = client {
            self.work.observe_server(&view);
            self.tree = view;
        } else {
            self.views.insert(client, view);
        }
        Ok(())
    }

    /// Returns true if a rule has hidden `folder` from a laptop until the laptop was offline.
    fn may_be_unavailable(&self, client: Client, folder: &FolderId) -> bool {
        let (Client::Laptop(user), Some(view)) = (client, self.view(client)) else {
            return false;
        };
        let laptop = &self.laptops[&user];
        let was_listed = view.has_folder(folder) && !view.unavailable.contains(folder);
        laptop.hides_part_of(&folder.0) && !laptop.is_online() && !was_listed
    }

    /// Returns true if a laptop deletes a folder that the server has deleted already.
    fn is_second_deletion(&self, client: Client, edit: &Edit) -> bool {
        let (Client::Laptop(_), Edit::Delete(path)) = (client, edit) else {
            return false;
        };
        let Some(Some(id)) = self.views[&client].folders.get(path) else {
            return false;
        };
        !self.tree.has_folder(id) && self.past.values().any(|(_, past)| past.has_folder(id))
    }

    fn edit(&mut self, client: Client, edit: &Edit, content: Content) -> Checked<bool> {
        let Some(before) = self.view(client).cloned() else {
            return Ok(false);
        };
        let path = edit.source();
        let is_open = self
            .open_content(client)
            .is_some_and(|open| before.files.get(path) == Some(&open));
        if !edit.is_possible(&before)
            || !self.members.has(project(path), client.user())
            || (is_open && matches!(edit, Edit::Save(..) | Edit::Copy(..)))
        {
            return Ok(false);
        }

        if let Client::Folder(user) = client {
            // The owner may delete excluded files, or move them to where no pattern applies.
            let folder = &self.folders[&user];
            for (file, content) in folder.tree().files_in(path) {
                if !matches!(edit, Edit::Move(from, to) if folder.excludes(&moved(file, from, to)))
                {
                    self.secrets.remove(&content);
                }
            }
        }
        self.prepare_document(client, edit)?;

        let attempt = Attempt {
            source: path,
            target: edit.target(),
            contents: match edit {
                Edit::Save(..) => vec![content],
                Edit::Copy(..) => vec![before.files[path]],
                Edit::Move(..) | Edit::Delete(_) => Vec::new(),
            },
        };
        let may_be_gone = self.is_second_deletion(client, edit);
        let is_done = self.change_files(client, &attempt, |files| {
            match edit.apply(files, &before, content) {
                Err(error) if may_be_gone && error.kind() == ErrorKind::NotFound => Ok(()),
                outcome => outcome,
            }
        })?;
        match client {
            Client::Phone(_) if is_done => {
                check_files(&self.tree, &edit.expected_files(&before, content))?
            }
            Client::Phone(_) => check_files(&self.tree, &before.files)?,
            _ => {}
        }

        self.inform_phones();
        // A deletion that fails may have removed a part of the folder.
        if is_done || matches!(edit, Edit::Delete(_)) {
            self.work.edited(client, &before, edit, content);
        }
        if !is_done && let Edit::Save(_, SaveStyle::Backup) = edit {
            // The editor has moved the file aside and back, and a move wins over a deletion.
            self.work.may_send(client, before.files[path]);
        }
        self.inform_phones();

        self.note_audience(client, &before, edit, content);
        if !is_done {
            self.members.scatter(before.files.get(path).copied());
        }

        let after = self.view(client).expect("the client exists").clone();
        self.links.edited(client, edit, &before, &after);
        self.observe_shared_folders();
        if let Client::Phone(_) = client {
            self.check_privacy(Comeback::Nothing)?;
        }
        Ok(is_done)
    }

    /// Records that the phones, which have no state of their own, know what the server knows.
    fn inform_phones(&mut self) {
        for user in [User::Anna, User::Ben, User::Anna] {
            self.work.contacted_server(Client::Phone(user));
        }
    }

    fn write_ignore_file(&mut self, client: Client, is_listed: bool) -> Checked<bool> {
        if self.view(client).is_none() {
            return Ok(false);
        }
        if let Client::Folder(user) = client
            && !is_listed
        {
            for (path, content) in self.folders[&user].tree().files {
                if path.ends_with(".env") {
                    self.secrets.remove(&content);
                }
            }
        }

        let text = if is_listed { IGNORE_PATTERN } else { "\n" };
        self.change_files(
            client,
            &Attempt::at(IGNORE_FILE, &[Content::Garbage]),
            |files| files.write(IGNORE_FILE, text.as_bytes()),
        )
    }

    fn write_secret(&mut self, user: User, path: &str, content: Content) -> Checked<bool> {
        let Some(folder) = self.folders.get_mut(&user) else {
            return Ok(false);
        };
        if !folder.excludes(path) || !self.views[&Client::Folder(user)].has_path(parent(path)) {
            return Ok(false);
        }

        folder.write(path, &content.bytes())?;
        self.members.wrote(user, path, content);
        let name = file_name(path).to_owned();
        self.secrets.insert(content, Secret { owner: user, name });
        Ok(true)
    }

    fn scan_offline(&mut self, user: User) -> Checked<bool> {
        let client = Client::Folder(user);
        match self.folders.get_mut(&user) {
            // A folder that has to start over stops before it looks at any file.
            Some(folder) if !self.restored.contains(&client) => folder.scan_offline()?,
            _ => return Ok(false),
        }
        self.links.scanned(client);
        Ok(true)
    }

    /// Syncs a client. Returns why it has not sent everything, if it has not.
    fn sync(&mut self, client: Client) -> Checked<Option<String>> {
        let token = self.token(client)?;
        let shown = self.view(client).cloned().unwrap_or_default();
        let stall = match client {
            Client::Phone(_) => None,
            Client::Laptop(user) => {
                let data = self.directory.path().join(client.to_string());
                let laptop = match self.laptops.entry(user) {
                    Entry::Occupied(entry) => entry.into_mut(),
                    Entry::Vacant(entry) => {
                        entry.insert(Laptop::new(user, data, &self.server, &token)?)
                    }
                };
                laptop.push();
                if !laptop.is_online() {
                    // Without its server, a laptop cannot know what a restore has lost.
                    if laptop.is_stranded
                        && !self.restored.contains(&client)
                        && laptop.unsent_projects()?.is_empty()
                    {
                        self.check_all_sent(client)?;
                    }
                    return Ok(Some("offline".to_owned()));
                }
                laptop.pull(&self.server, &token)?;
                for (name, replica) in &laptop.replicas {
                    if replica.is_gone() && !self.tree.has_path(name) {
                        self.work
                            .kept_on_device(client, name, &replica.cached_contents()?);
                    }
                }
                laptop.put_back_blocked_moves()?;
                if laptop.unsent_projects()?.is_empty() {
                    None
                } else {
                    Some(laptop.stall.clone())
                }
            }
            Client::Folder(user) => {
                if !self.folders.contains_key(&user) {
                    let directory = self.directory.path().join(user.name());
                    self.folders
                        .insert(user, Folder::new(user, directory, &self.server, &token)?);
                }
                let folder = self.folders.get_mut(&user).expect("the folder exists");
                let summary = folder.sync(&self.server, self.restored.contains(&client))?;
                let is_complete = summary.failed.is_empty() && summary.waiting.is_empty();
                if is_complete {
                    None
                } else {
                    Some(format!("{:?} {:?}", summary.failed, summary.waiting))
                }
            }
        };
        self.check_exchange(client)?;

        if stall.is_none() {
            self.check_all_sent(client)?;
            self.check_uncontested_sync(client, &shown)?;
            self.restored.remove(&client);
            if self.open_content(client).is_none() {
                self.quotas.all_sent(client, &self.tree);
            }
            if let Client::Laptop(user) = client {
                // Looking at the laptop may have listed folders, which gives the pinner work.
                self.laptop_mut(user).fetch_pinned()?;
                self.check_pins(user)?;
            }
        }
        Ok(stall)
    }

    fn check_all_sent(&mut self, client: Client) -> Checked {
        let open = self.open_content(client);
        self.drop_dangling_claims();
        self.work.check_all_sent(client, &self.tree, open)?;
        self.links.all_sent(client, open);
        self.check_versions(Some(client))
    }

    fn check_versions(&mut self, finished: Option<Client>) -> Checked {
        if !self.work.expects_versions() {
            return Ok(());
        }
        self.work.check_versions(&self.server.history()?, finished)
    }

    /// Checks the server after `client` has talked to it.
    fn check_exchange(&mut self, client: Client) -> Checked {
        let before = self.tree.clone();
        self.look_at(ADMIN)?;
        self.look_at(client)?;
        if before != self.tree {
            self.uncontested.retain(|own| *own == client);
        }
        self.work.merge_copies(client, &before);
        self.work.contacted_server(client);
        self.links.synced(client, &before, &self.tree);
        if matches!(client, Client::Folder(_)) && self.restored.contains(&client) {
            self.links.uploaded_backup(&before, &self.tree);
        }
        for id in self.tree.folders.values() {
            self.split_folders.remove(id);
        }
        for id in self.split_folders.keys().flatten() {
            if self.links.has_unsent_file(client, id) {
                self.revived_folders.insert(Some(id.clone()));
            }
        }

        self.check_versions(None)?;
        for project in self.quotas.limits.keys() {
            if self.quotas.may_reject(client, project, 0, &before) {
                self.work.met_quota(client, project);
            }
        }
        self.quotas.contacted_server(client, &self.tree);
        if let Client::Laptop(_) = client {
            self.quotas.shows(client, &self.views[&client], &self.tree);
        }

        if let Client::Laptop(user) = client
            && let Some(held) = self.held.get(&user)
        {
            for project in &held.projects {
                let is_unchanged = before.files_in(project).eq(self.tree.files_in(project));
                Invariant::RevokedChangesAreHeld.check(is_unchanged, || {
                    format!("{client} sent its old changes unasked")
                })?;
            }
        }
        self.work
            .check_push(client, &before, &self.tree, &self.links)?;
        self.check_privacy(Comeback::Nothing)?;

        // This comes after the check, so that a sync cannot make its own result look shared.
        self.observe_shared_folders();
        Ok(())
    }

    fn observe_shared_folders(&mut self) {
        // One client may have moved a folder into which another client has put a file.
        for _ in 0..2 {
            self.links.observe(&self.tree);
            for view in self.views.values() {
                self.links.observe(view);
            }
        }
    }

    fn drop_dangling_claims(&mut self) {
        self.work.drop_dangling(|client, content| match client {
            Client::Laptop(user) => self.laptops[&user].device.is_cached(content),
            _ => true,
        });
    }

    /// Removes every obstacle, and syncs all clients until nothing changes.
    fn settle(&mut self) -> Checked {
        for user in User::ALL {
            self.check_recovery(user)?;
        }

        for project in self.server.projects.keys() {
            self.server.set_quota(project, None)?;
        }
        self.quotas = Quotas::default();
        for user in User::ALL {
            self.close_document(Client::Laptop(user))?;
            self.close_document(Client::Folder(user))?;
            use LaptopEvent::{ClearRules, Close, GoOnline, Resume, SendHeld};
            for event in [GoOnline, ClearRules, Close, SendHeld, Resume] {
                self.laptop_event(user, &event, Content::Empty)?;
            }
        }

        let clients: Vec<Client> = self.views.keys().copied().collect();
        let mut at_rest = BTreeSet::new();
        let mut problem = "the files keep changing".to_owned();
        for client in clients
            .iter()
            .cycle()
            .take(MAX_FINAL_ROUNDS * clients.len())
        {
            if at_rest.contains(client) {
                continue;
            }

            clock::advance(Duration::from_secs(1));
            let before = self.tree.clone();
            let stall = self.sync(*client)?;
            if before != self.tree {
                at_rest.clear();
            }
            if let Some(stall) = stall {
                problem = format!("{client} cannot send its changes: {stall}");
            } else {
                at_rest.insert(client);
            }
        }

        Invariant::ReplicasAgree.check(at_rest.len() == clients.len(), || problem)
    }

    /// Ends the history, checks the final state, and returns the exported files.
    pub fn finish(mut self) -> Checked<Tree> {
        self.settle()?;

        self.drop_dangling_claims();
        self.work.check_exists(&self.tree)?;
        for (content, Secret { owner, .. }) in &self.secrets {
            let exists = self.folders[owner].tree().count(*content) > 0;
            Invariant::NothingVanishes.check(exists, || {
                format!("{owner:?}'s excluded file {content:?} is gone")
            })?;
        }

        for (client, view) in &self.views {
            let (mut view, mut expected) = (view.clone(), self.tree.clone());
            let is_shown = |path: &str| match client {
                Client::Folder(_) => project(path) == "home",
                _ => self.members.has(project(path), client.user()),
            };
            expected.files.retain(|path, _| is_shown(path));
            expected.folders.retain(|path, _| is_shown(path));

            if let Client::Folder(user) = client {
                // A deleted folder stays on the side that has excluded files in it.
                let paths = self.folders[user]
                    .tree()
                    .files
                    .into_keys()
                    .chain(self.server.tree()?.files.into_keys());
                for secret in paths.filter(|path| is_secret(path)) {
                    view.folders.retain(|path, _| !is_within(&secret, path));
                    expected.folders.retain(|path, _| !is_within(&secret, path));
                }
            }

            check_agreement(&client.to_string(), &view, &expected)?;
        }

        self.laptops.clear();
        let expected = self.server.tree()?;
        let exported = self.server.export(&self.directory.path().join("export"))?;
        check_agreement("the export", &exported, &expected)?;
        Ok(exported)
    }
}
