//! Chooses the steps of a random history.
//!
//! Each history uses only a few clients and features, so that these meet often. Source: Groce et
//! al., "Swarm testing", 2012.

use crate::operation::{
    Client, Command, DesktopAction, Edit, Fullness, LaptopEvent, Operation, SaveStyle, Step, User,
};
use crate::tree::{SLOW_NAMES, Tree, file_name, is_within, parent, project};
use crate::world::{FIRST_FILES, World};
use larder_testkit::Random;
use std::collections::VecDeque;

const FILE_NAMES: [&str; 3] = ["x.txt", "y.txt", "z.txt"];
const FOLDER_NAMES: [&str; 3] = ["a", "b", "c"];
const SAVE_STYLES: [SaveStyle; 3] = [SaveStyle::InPlace, SaveStyle::Replace, SaveStyle::Backup];
pub const FIRST_STEP: u32 = FIRST_FILES.len() as u32 + 1;
const MIN_STEPS: u32 = 16;
const MAX_STEPS: u32 = 40;
/// The additional steps of a history with a busy file.
const BUSY_FILE_STEPS: u32 = 24;
/// The additional steps of a history in which Anna has a project of her own.
const PRIVACY_STEPS: u32 = 12;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Feature {
    Links,
    Splits,
    Undo,
    Restore,
    Purge,
    Quotas,
    Backups,
    Patterns,
    Network,
    Rules,
    Crashes,
    Revocation,
    Transfers,
    /// Anna moves files between projects on the server, and often takes a move back.
    Moves,
    Trash,
    /// Both laptops work on the same files, and hear of each other late.
    Races,
    Addresses,
    /// A laptop keeps starting large uploads, and sends other changes ahead of them.
    LargeUploads,
    /// A laptop saves a file again after a while, without syncing in between.
    Versions,
    SmallCache,
    Pins,
    Compaction,
    WrongClock,
    OpenFiles,
    FolderBackups,
    /// Anna shares something, someone deletes it, and Anna brings it back.
    Mishaps,
    /// One client moves a folder that a laptop is deleting.
    LateDeletions,
    /// One client keeps saving a file, a device works on an earlier version, and that is thinned.
    BusyFiles,
    /// Anna moves files into and out of a project of her own, and new folders meet shared ones.
    Privacy,
}

// A history draws groups of features, because some features only matter in the company of others.
// A feature that is listed twice is used twice as often.

const SERVER_FEATURES: &[&[Feature]] = &[
    &[Feature::Links],
    &[Feature::Links, Feature::Mishaps],
    &[Feature::Purge, Feature::Restore, Feature::Mishaps],
    &[Feature::Splits],
    &[Feature::Moves, Feature::Moves],
    &[
        Feature::Moves,
        Feature::Moves,
        Feature::Undo,
        Feature::Links,
    ],
    &[Feature::Undo],
    &[Feature::Restore],
    &[Feature::Purge],
    &[Feature::Quotas],
    &[Feature::Backups],
    &[Feature::Compaction],
];
const LAPTOP_FEATURES: &[&[Feature]] = &[
    &[Feature::Network],
    &[Feature::Rules],
    &[Feature::Crashes],
    &[Feature::Revocation],
    &[Feature::Transfers, Feature::Transfers],
    &[Feature::Trash, Feature::Trash],
    &[
        Feature::Trash,
        Feature::Trash,
        Feature::Races,
        Feature::Races,
        Feature::Races,
    ],
    &[Feature::Addresses],
    &[Feature::LargeUploads],
    &[Feature::Versions],
    &[Feature::Versions, Feature::Quotas],
    &[Feature::LateDeletions],
    &[Feature::SmallCache],
    &[Feature::SmallCache, Feature::Pins],
    &[Feature::WrongClock],
    &[Feature::OpenFiles],
];
const FOLDER_FEATURES: &[&[Feature]] = &[
    &[Feature::Patterns, Feature::Patterns],
    &[Feature::FolderBackups],
    &[Feature::WrongClock],
    &[Feature::OpenFiles],
];

/// How far a device's clock may be ahead, in minutes. Forty days is longer than the history lasts.
const CLOCK_ERRORS: [i64; 7] = [0, 3, -3, 120, -120, 40 * 24 * 60, -40 * 24 * 60];

pub struct Generator {
    random: Random,
    /// Chooses the pauses, in a history that has some. They do not use up the numbers of `random`.
    pauses: Option<Random>,
    /// Like `pauses`, for a history in which laptops are short of disk space.
    disks: Option<Random>,
    /// The laptops and synced folders.
    devices: Vec<Client>,
    /// The features, each with the device that it applies to.
    features: Vec<(Feature, Client)>,
    /// The client and the path of the last edit or link. People tend to keep working on one thing.
    focus: (Client, String),
    /// The remaining operations of a sequence that would rarely happen by chance.
    planned: VecDeque<Operation>,
    number: u32,
    last_number: u32,
}

impl Generator {
    pub fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let mut devices = Vec::new();
        let mut features = Vec::new();
        for _ in 0..*random.choose(&[1, 1, 2, 2, 3]) {
            let user = *random.choose(&User::ALL);
            let (device, groups) = if random.one_in(3) {
                (Client::Folder(user), FOLDER_FEATURES)
            } else {
                (Client::Laptop(user), LAPTOP_FEATURES)
            };
            devices.push(device);
            for _ in 0..1 + random.below(3) {
                features.extend(random.choose(groups).iter().map(|one| (*one, device)));
            }
        }
        for _ in 0..1 + random.below(4) {
            let group = random.choose(SERVER_FEATURES);
            features.extend(group.iter().map(|one| (*one, Client::Phone(User::Anna))));
        }

        let mut steps = MIN_STEPS + random.below((MAX_STEPS - MIN_STEPS).into()) as u32;
        if Random::new(!seed.rotate_left(16)).one_in(6) {
            features.extend(devices.iter().map(|device| (Feature::BusyFiles, *device)));
            steps += BUSY_FILE_STEPS;
        } else if Random::new(!seed.rotate_left(48)).one_in(4) {
            for device in &devices {
                features.extend([(Feature::Privacy, *device); 3]);
            }
            steps += PRIVACY_STEPS;
        }

        let mut pauses = Random::new(!seed);
        let mut disks = Random::new(!seed.rotate_left(32));
        Self {
            disks: disks.one_in(4).then_some(disks),
            pauses: pauses.one_in(3).then_some(pauses),
            features,
            focus: (devices[0], String::new()),
            devices,
            random,
            planned: VecDeque::new(),
            number: FIRST_STEP - 1,
            last_number: FIRST_STEP + steps,
        }
    }

    fn device_with(&self, feature: Feature) -> Option<Client> {
        let (_, device) = self.features.iter().find(|(own, _)| *own == feature)?;
        Some(*device)
    }

    /// Returns a step that suits the current state, or `None` at the end of the history.
    pub fn next_step(&mut self, world: &World) -> Option<Step> {
        // These steps write nothing, so they can share the number of the next step.
        if let Some(operation) = self.pause().or_else(|| self.manage_disk(world)) {
            return Some(Step {
                number: self.number + 1,
                operation,
            });
        }

        self.number += 1;
        while self.number <= self.last_number {
            if let Some(operation) = self.large_upload(world).or_else(|| self.operation(world)) {
                return Some(Step {
                    number: self.number,
                    operation,
                });
            }
        }
        None
    }

    /// Sometimes pauses what a laptop is working on, or resumes it.
    fn pause(&mut self) -> Option<Operation> {
        let (Some(random), (Client::Laptop(user), path)) = (&mut self.pauses, &self.focus) else {
            return None;
        };
        let event = match random.below(12) {
            0 | 1 if path.contains('/') => LaptopEvent::Pause(path.clone()),
            2 if path.contains('/') => LaptopEvent::Pause(parent(path).to_owned()),
            3 => LaptopEvent::Resume,
            _ => return None,
        };
        Some(Operation::Laptop(*user, event))
    }

    /// Sometimes fills or empties a laptop's disk, or chooses what the laptop keeps there.
    fn manage_disk(&mut self, world: &World) -> Option<Operation> {
        let random = self.disks.as_mut()?;
        let user = random.choose(&self.devices).user();
        let laptop = world.laptop(user)?;
        let view = world.view(Client::Laptop(user))?;
        let paths: Vec<&String> = view.files.keys().chain(view.folders.keys()).collect();
        let path = random.choose(&paths).to_string();

        let event = match random.below(20) {
            0 | 1 if laptop.fullness.is_some() => LaptopEvent::EmptyDisk,
            0 => LaptopEvent::FillDisk(Fullness::BelowFloor),
            1 => LaptopEvent::FillDisk(Fullness::Completely),
            2 => LaptopEvent::Free(path),
            3 => LaptopEvent::Free(project(&path).to_owned()),
            4..7 if laptop.rule().is_none() && path.starts_with("home/") => LaptopEvent::Pin(path),
            _ => return None,
        };
        Some(Operation::Laptop(user, event))
    }

    /// Uses five steps out of twelve to leave an upload half done, with changes sent ahead of it.
    fn large_upload(&mut self, world: &World) -> Option<Operation> {
        let laptop = self.device_with(Feature::LargeUploads)?;
        let view = world.view(laptop)?;
        match self.number % 12 {
            0 | 1 => {
                let edit = Edit::Save(self.target(view, "home", &SLOW_NAMES)?, SaveStyle::InPlace);
                edit.is_possible(view)
                    .then_some(Operation::Edit(laptop, edit))
            }
            2 | 3 => self.edit(world, laptop),
            4 => Some(Operation::Laptop(laptop.user(), LaptopEvent::PushOnce)),
            _ => None,
        }
    }

    fn operation(&mut self, world: &World) -> Option<Operation> {
        if self.number == FIRST_STEP && self.device_with(Feature::Privacy).is_some() {
            return Some(Operation::Server(Command::CreateOwnProject));
        }

        // Other steps sometimes come in between.
        if !self.random.one_in(4)
            && let Some(operation) = self.planned.pop_front()
        {
            return Some(operation);
        }

        let device = *self.random.choose(&self.devices);
        if world.view(device).is_none() {
            return Some(Operation::Sync(device));
        }

        // An early link has the rest of the history to go wrong in.
        if self.number < FIRST_STEP + 3 && self.device_with(Feature::Links).is_some() {
            self.focus.1 = self.file_or_folder(&world.tree)?;
            return Some(Operation::Server(Command::Share(self.focus.1.clone())));
        }

        let user = *self
            .random
            .choose(&[User::Anna, User::Ben, self.focus.0.user()]);
        let phone = Client::Phone(user);
        let laptop = world.laptop(device.user());
        if laptop.is_some_and(|laptop| laptop.recording.is_some()) && self.random.one_in(4) {
            let close = Operation::Laptop(device.user(), LaptopEvent::Close);
            return Some(self.random.choose(&[Operation::Wait, close]).clone());
        }

        match self.random.below(22) {
            0..4 => self.edit(world, device),
            4..7 => self.edit(world, phone),
            7..10 => self.edit(world, self.focus.0),
            10..13 => Some(Operation::Sync(device)),
            13 => Some(Operation::Wait),
            _ => self.use_feature(world, phone),
        }
    }

    fn pick<'a>(&mut self, paths: impl Iterator<Item = &'a String>) -> Option<String> {
        let paths: Vec<&String> = paths.collect();
        if paths.contains(&&self.focus.1) && self.random.one_in(2) {
            return Some(self.focus.1.clone());
        }
        let index = self.random.below(paths.len() as u64) as usize;
        paths.get(index).map(|path| path.to_string())
    }

    /// Picks a folder that is not a project.
    fn folder(&mut self, view: &Tree) -> Option<String> {
        self.pick(view.folders.keys().filter(|path| path.contains('/')))
    }

    fn file_or_folder(&mut self, view: &Tree) -> Option<String> {
        let paths = view.files.keys().chain(view.folders.keys());
        self.pick(paths.filter(|path| path.contains('/')))
    }

    /// Picks a path that ends with one of `names`, sometimes in a folder that does not exist yet.
    fn target(&mut self, view: &Tree, in_project: &str, names: &[&str]) -> Option<String> {
        let folders = view
            .folders
            .keys()
            .filter(|path| project(path) == in_project);
        let mut folder = if self.random.one_in(3) {
            in_project.to_owned()
        } else {
            self.pick(folders)?
        };
        if self.random.one_in(4) {
            folder = format!("{folder}/{}", self.random.choose(&FOLDER_NAMES));
        }
        Some(format!("{folder}/{}", self.random.choose(names)))
    }

    fn edit(&mut self, world: &World, client: Client) -> Option<Operation> {
        let view = world.view(client)?;
        let style = *self.random.choose(&SAVE_STYLES);
        let focus = self.focus.1.clone();
        let edit = match self.random.below(13) {
            0..3 => Edit::Save(self.pick(view.files.keys())?, style),
            3 => {
                let folder = self.pick(view.folders.keys())?;
                Edit::Save(self.target(view, project(&folder), &FILE_NAMES)?, style)
            }
            // These reuse a name that may just have been moved away or deleted.
            4 | 5 if is_file_path(&focus) => Edit::Save(focus, style),
            4 | 5 => Edit::Save(
                format!("{focus}/{}", self.random.choose(&FILE_NAMES)),
                style,
            ),
            6..10 => {
                let from = self.file_or_folder(view)?;
                let to = self.target(view, project(&from), names_like(view, &from))?;
                Edit::Move(from, to)
            }
            10 => {
                let from = self.pick(view.files.keys())?;
                let to = self.target(view, project(&from), &FILE_NAMES)?;
                Edit::Copy(from, to)
            }
            // This removes the folder that someone else is working in.
            _ if client != self.focus.0 && parent(&focus).contains('/') => {
                Edit::Delete(parent(&focus).to_owned())
            }
            _ => Edit::Delete(self.file_or_folder(view)?),
        };
        if !edit.is_possible(view) {
            return None;
        }

        self.focus = (client, edit.source().to_owned());
        Some(Operation::Edit(client, edit))
    }

    fn use_feature(&mut self, world: &World, phone: Client) -> Option<Operation> {
        let (feature, device) = *self.random.choose(&self.features);
        let user = device.user();
        let tree = &world.tree;
        let project = self.pick(tree.folders.keys().filter(|path| !path.contains('/')))?;
        let step = FIRST_STEP + self.random.below((self.number - FIRST_STEP).into()) as u32;
        let (_, past) = world.past.get(&step)?;

        let command = match feature {
            Feature::Links => {
                self.focus.1 = self.file_or_folder(tree)?;
                Command::Share(self.focus.1.clone())
            }
            Feature::Splits => Command::Split(self.folder(tree)?),
            Feature::Undo => Command::Undo(project, phone.user(), step),
            Feature::Restore => {
                let path = self.file_or_folder(past)?;
                if tree.has_path(&path) || self.random.one_in(2) {
                    Command::RestoreAt(path, step)
                } else {
                    Command::Undelete(path)
                }
            }
            Feature::Purge => Command::Purge(project),
            Feature::Compaction => Command::Compact,
            Feature::Quotas if world.has_quota(&project) => Command::Unlimit(project),
            Feature::Quotas => Command::Limit(project, self.random.below(2)),
            Feature::Backups if world.has_backup() => Command::RestoreServer,
            Feature::Backups => Command::BackUp,
            Feature::Transfers | Feature::Moves
                if tree.folders.keys().all(|path| is_within(path, "home")) =>
            {
                Command::Split(self.folder(tree)?)
            }
            Feature::Moves => self.move_on_server(world, &project)?,
            Feature::Transfers => return self.transfer(world, user, &project),
            Feature::Races => return self.race(world),
            Feature::Trash => return self.use_trash(world, user),
            Feature::Addresses if world.laptop(user)?.is_online() => Command::ChangeAddress,
            Feature::Addresses => return Some(Operation::Laptop(user, LaptopEvent::GoOnline)),
            Feature::Patterns => return self.use_patterns(world, user, phone),
            Feature::Versions => return self.save_twice(world, device),
            Feature::OpenFiles => return self.use_document(world, device),
            Feature::WrongClock => {
                return Some(Operation::SetClock(
                    user,
                    *self.random.choose(&CLOCK_ERRORS),
                ));
            }
            Feature::FolderBackups if world.folder(user)?.has_backup() => {
                return Some(Operation::RestoreFolder(user));
            }
            Feature::FolderBackups => {
                let change = self.edit(world, phone)?;
                self.planned.extend([change, Operation::Sync(device)]);
                return Some(Operation::BackUpFolder(user));
            }
            Feature::BusyFiles => return self.busy_file(world, device, phone),
            Feature::Privacy => return self.privacy(world, device),
            Feature::Mishaps => return self.mishap(world, phone),
            Feature::LateDeletions => return self.late_deletion(world, device, phone),
            Feature::Revocation if !world.held.contains_key(&user) => {
                self.planned
                    .push_back(Operation::Laptop(user, LaptopEvent::Revoke));
                return self.edit(world, device);
            }
            _ => {
                return Some(Operation::Laptop(
                    user,
                    self.laptop_event(world, feature, user)?,
                ));
            }
        };
        Some(Operation::Server(command))
    }

    fn mishap(&mut self, world: &World, phone: Client) -> Option<Operation> {
        let device = *self.random.choose(&self.devices);
        let client = *self.random.choose(&[device, phone]);
        let path = self.file_or_folder(&world.tree)?;
        let remedy = match self.random.below(3) {
            0 => Command::Undo(project(&path).to_owned(), client.user(), self.number + 1),
            1 => Command::RestoreAt(path.clone(), self.number),
            _ => Command::Undelete(path.clone()),
        };

        self.planned
            .push_back(Operation::Edit(client, Edit::Delete(path.clone())));
        if client == device {
            self.planned.push_back(Operation::Sync(device));
        }
        self.planned.push_back(Operation::Server(remedy));
        self.focus = (client, path.clone());
        Some(Operation::Server(Command::Share(path)))
    }

    fn busy_file(&mut self, world: &World, device: Client, phone: Client) -> Option<Operation> {
        if !self.planned.is_empty() {
            return None;
        }
        let path = self.pick(world.tree.files.keys())?;
        let other_device = *self.random.choose(&self.devices);
        let writer = *self.random.choose(&[phone, other_device]);
        let style = *self.random.choose(&SAVE_STYLES);
        let mut save = vec![Operation::Edit(writer, Edit::Save(path.clone(), style))];
        if writer != phone {
            save.push(Operation::Sync(writer));
        }

        let to = self.target(&world.tree, project(&path), &FILE_NAMES)?;
        let late_edit = match self.random.below(5) {
            0 => Edit::Save(path.clone(), *self.random.choose(&SAVE_STYLES)),
            1 => Edit::Delete(path.clone()),
            2 => Edit::Copy(path.clone(), to),
            _ => Edit::Move(path.clone(), to),
        };
        let mut meanwhile = [
            Operation::Edit(device, late_edit),
            Operation::Server(Command::Thin(project(&path).to_owned())),
        ];
        meanwhile.rotate_left(self.random.below(2) as usize);
        let step = self.number + 3 + self.random.below(6) as u32;
        let aftermath = match self.random.below(3) {
            0 => Operation::Server(Command::RestoreAt(path.clone(), step)),
            1 => Operation::Server(Command::Undo(
                project(&path).to_owned(),
                writer.user(),
                step,
            )),
            _ => Operation::Sync(device),
        };

        for index in 0..5 {
            if index == 2 {
                self.planned.push_back(Operation::Sync(device));
            }
            self.planned.extend(save.clone());
        }
        self.planned.extend(meanwhile);
        self.planned.push_back(aftermath);
        self.focus = (device, path);
        Some(Operation::Sync(other_device))
    }

    fn privacy(&mut self, world: &World, device: Client) -> Option<Operation> {
        if !self.planned.is_empty() {
            return None;
        }
        let tree = &world.tree;
        let phone = Client::Phone(User::Anna);
        // The names are unique, so that the oracle can tell if one leaks.
        let shared = self.target(tree, "home", &[&format!("note{}.txt", self.number)])?;
        let own = format!("{}/diary{}.txt", world.own_project()?, self.number);

        match self.random.below(7) {
            // A file is in the wrong project, and Anna takes it back.
            0..3 => {
                let writer = *self.random.choose(&[phone, device]);
                self.plan_saves(writer, &shared);
                let late_edit = match self.random.below(3) {
                    0 => Edit::Save(shared.clone(), *self.random.choose(&SAVE_STYLES)),
                    1 => Edit::Copy(shared.clone(), self.target(tree, "home", &FILE_NAMES)?),
                    _ => Edit::Move(shared.clone(), self.target(tree, "home", &FILE_NAMES)?),
                };
                let aftermath = [
                    Operation::Edit(device, late_edit),
                    Operation::Server(Command::Undelete(shared.clone())),
                    Operation::Server(Command::Undo("home".into(), User::Anna, self.number)),
                    Operation::Server(Command::Move(own.clone(), shared.clone())),
                ];
                self.planned.extend([
                    Operation::Sync(device),
                    Operation::Server(Command::Move(shared, own)),
                    self.random.choose(&aftermath).clone(),
                ]);
            }
            // Anna hands over a file, but not its drafts.
            3 => {
                self.plan_saves(phone, &own);
                let command = Command::Move(own, shared);
                self.planned.push_back(Operation::Server(command));
            }
            4 => {
                let command = self.move_on_server(world, project(&own))?;
                return Some(Operation::Server(command));
            }
            // An unrelated file gets the name of a shared file, long after that was deleted.
            5 => {
                let path = self.pick(tree.files.keys())?;
                self.planned.extend([
                    Operation::Server(Command::Share(path.clone())),
                    Operation::Edit(device, Edit::Delete(path.clone())),
                    Operation::ScanOffline(device.user()),
                    Operation::Wait,
                    Operation::Edit(device, Edit::Save(path, SaveStyle::InPlace)),
                ]);
            }
            // A device creates a folder, and Anna shares another folder with the same path.
            _ => {
                let folder = self.target(tree, "home", &["d", "e"])?;
                let save = |client, name| {
                    let edit = Edit::Save(format!("{folder}/{name}"), SaveStyle::InPlace);
                    Operation::Edit(client, edit)
                };
                self.planned.extend([
                    save(device, file_name(&shared)),
                    save(phone, "x.txt"),
                    Operation::Server(Command::Share(folder.clone())),
                ]);
            }
        }
        self.planned.pop_front()
    }

    /// Plans to save and send two versions of a file.
    fn plan_saves(&mut self, writer: Client, path: &str) {
        for style in [SaveStyle::InPlace, *self.random.choose(&SAVE_STYLES)] {
            let edit = Edit::Save(path.to_owned(), style);
            self.planned.push_back(Operation::Edit(writer, edit));
        }
        if !matches!(writer, Client::Phone(_)) {
            self.planned.push_back(Operation::Sync(writer));
        }
    }

    fn late_deletion(&mut self, world: &World, laptop: Client, phone: Client) -> Option<Operation> {
        let from = self.folder(&world.tree)?;
        let to = self.target(&world.tree, project(&from), &FOLDER_NAMES)?;
        let deleted = if parent(&from).contains('/') {
            parent(&from)
        } else {
            &from
        };
        self.planned.extend([
            Operation::Edit(laptop, Edit::Delete(deleted.to_owned())),
            Operation::Laptop(laptop.user(), LaptopEvent::PushOnce),
        ]);
        Some(Operation::Edit(phone, Edit::Move(from, to)))
    }

    fn save_twice(&mut self, world: &World, laptop: Client) -> Option<Operation> {
        let save @ Operation::Edit(_, Edit::Save(..)) = self.edit(world, laptop)? else {
            return None;
        };
        self.planned.extend([Operation::Wait, save.clone()]);
        Some(save)
    }

    fn use_document(&mut self, world: &World, device: Client) -> Option<Operation> {
        let Some(document) = world.documents.get(&device) else {
            self.focus = (device, self.pick(world.view(device)?.files.keys())?);
            return Some(Operation::Open(device, self.focus.1.clone()));
        };
        if self.random.one_in(2) {
            return Some(Operation::SaveOpen(device));
        }

        // Someone else's change arrives while the file is open.
        self.focus = (device, document.path.clone());
        self.planned.push_back(Operation::Sync(device));
        self.edit(world, Client::Phone(User::Ben))
    }

    fn move_on_server(&mut self, world: &World, to_project: &str) -> Option<Command> {
        let tree = &world.tree;
        if let Some((_, (from, to))) = world.moves.last_key_value()
            && to.contains('/')
            && self.random.one_in(2)
        {
            return Some(Command::Move(to.clone(), from.clone()));
        }

        let from = self.file_or_folder(tree)?;
        let to = self.target(tree, to_project, names_like(tree, &from))?;
        if project(&from) == to_project || tree.has_path(&to) || !tree.has_path(parent(&to)) {
            return None;
        }
        self.focus.1 = from.clone();
        Some(Command::Move(from, to))
    }

    fn transfer(&mut self, world: &World, user: User, to_project: &str) -> Option<Operation> {
        let client = Client::Laptop(user);
        let view = world.view(client)?;
        if !view.has_path(to_project) {
            return Some(Operation::Sync(client));
        }

        let from = self.file_or_folder(view)?;
        let to = self.target(view, to_project, names_like(view, &from))?;
        if project(&from) == to_project || view.has_path(&to) {
            return None;
        }
        self.focus = (client, from.clone());
        Some(Operation::Desktop(user, DesktopAction::Transfer(from, to)))
    }

    fn use_trash(&mut self, world: &World, user: User) -> Option<Operation> {
        let client = Client::Laptop(user);
        let trashed = world.laptop(user)?.trashed().ok()?;
        let action = match self.random.below(3) {
            0 if !trashed.is_empty() => DesktopAction::EmptyTrash,
            1 if !trashed.is_empty() => DesktopAction::PutBack(self.pick(trashed.keys())?),
            _ => {
                self.focus = (client, self.file_or_folder(world.view(client)?)?);
                DesktopAction::Trash(self.focus.1.clone())
            }
        };
        Some(Operation::Desktop(user, action))
    }

    fn race(&mut self, world: &World) -> Option<Operation> {
        let user = *self.random.choose(&User::ALL);
        let client = Client::Laptop(user);
        let Some(view) = world.view(client) else {
            return Some(Operation::Sync(client));
        };

        match self.random.below(6) {
            0 => Some(Operation::Sync(client)),
            1 => Some(Operation::Laptop(user, LaptopEvent::Pull)),
            2 => self.edit(world, client),
            _ => {
                let (path, _) = view.files_in(&self.focus.1).next()?;
                let edit = Edit::Save(path.to_owned(), SaveStyle::InPlace);
                Some(Operation::Edit(client, edit))
            }
        }
    }

    fn use_patterns(&mut self, world: &World, user: User, phone: Client) -> Option<Operation> {
        let client = Client::Folder(user);
        Some(match self.random.below(7) {
            0 | 1 => Operation::Ignore(client, !self.random.one_in(5)),
            2 => Operation::Ignore(phone, self.random.one_in(5)),
            3 | 4 => Operation::Secret(user, format!("home/a/{}.key", self.number)),
            _ => {
                let folder = self.pick(world.view(client)?.folders.keys())?;
                Operation::Secret(user, format!("{folder}/{}.env", self.number))
            }
        })
    }

    fn laptop_event(&mut self, world: &World, feature: Feature, user: User) -> Option<LaptopEvent> {
        use LaptopEvent::*;

        let laptop = world.laptop(user)?;
        let view = world.view(Client::Laptop(user))?;
        let choices = match feature {
            Feature::Network if laptop.is_online() => vec![Pull, PushOnce, GoOffline],
            Feature::Network => vec![GoOnline],
            Feature::SmallCache if !laptop.has_small_cache => vec![ShrinkCache],
            Feature::Pins if laptop.rule().is_none() => {
                let paths = view.files.keys().chain(view.folders.keys());
                vec![Pin(
                    self.pick(paths.filter(|path| path.starts_with("home/")))?
                )]
            }
            Feature::Rules if laptop.rule().is_some() => vec![ClearRules],
            Feature::Rules => vec![Hide(
                self.pick(view.folders.keys().filter(|path| path.starts_with("home/")))?,
            )],
            Feature::Crashes if laptop.recording.is_some() => {
                vec![Crash]
            }
            Feature::Crashes if self.random.one_in(4) => vec![Crash],
            Feature::Crashes => vec![Record(self.target(view, "home", &FILE_NAMES)?)],
            Feature::Revocation => vec![SendHeld, DiscardHeld],
            _ => return None,
        };
        Some(self.random.choose(&choices).clone())
    }
}

/// Returns the names that a move can give to `path`.
fn names_like(view: &Tree, path: &str) -> &'static [&'static str] {
    if view.files.contains_key(path) {
        &FILE_NAMES
    } else {
        &FOLDER_NAMES
    }
}

fn is_file_path(path: &str) -> bool {
    [".txt", ".mp4", ".pack"]
        .iter()
        .any(|extension| path.contains(extension))
}
