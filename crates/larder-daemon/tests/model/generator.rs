//! Chooses the steps of a random history.
//!
//! Each history uses only a few clients and features, so that these meet often. Source: Groce et
//! al., "Swarm testing", 2012.

use crate::operation::{
    Client, Command, DesktopAction, Edit, LaptopEvent, Operation, SaveStyle, Step, User,
};
use crate::tree::{SLOW_NAMES, Tree, is_within, parent, project};
use crate::world::{FIRST_FILES, World};
use larder_testkit::Random;

const FILE_NAMES: [&str; 3] = ["x.txt", "y.txt", "z.txt"];
const FOLDER_NAMES: [&str; 3] = ["a", "b", "c"];
pub const FIRST_STEP: u32 = FIRST_FILES.len() as u32 + 1;
const MIN_STEPS: u32 = 12;
const MAX_STEPS: u32 = 36;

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
    Trash,
    /// Both laptops work on the same files, and hear of each other late.
    Races,
    Addresses,
}

const SERVER_FEATURES: [Feature; 8] = [
    Feature::Links,
    Feature::Links,
    Feature::Splits,
    Feature::Undo,
    Feature::Restore,
    Feature::Purge,
    Feature::Quotas,
    Feature::Backups,
];
const LAPTOP_FEATURES: [Feature; 4] = [
    Feature::Network,
    Feature::Rules,
    Feature::Crashes,
    Feature::Revocation,
];

const DESKTOP_FEATURES: [Feature; 4] = [
    Feature::Transfers,
    Feature::Trash,
    Feature::Trash,
    Feature::Addresses,
];

pub struct Generator {
    random: Random,
    /// The laptops and synced folders.
    devices: Vec<Client>,
    /// The features, each with the user to whose device it applies.
    features: Vec<(Feature, User)>,
    /// The client and the path of the last edit or link. People tend to keep working on one thing.
    focus: (Client, String),
    /// The user whose laptop keeps starting large uploads.
    uploading_user: Option<User>,
    number: u32,
    last_number: u32,
}

impl Generator {
    pub fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let mut devices = Vec::new();
        let mut available = SERVER_FEATURES
            .map(|feature| (feature, User::Anna))
            .to_vec();
        for _ in 0..*random.choose(&[1, 1, 2, 2, 3]) {
            let user = *random.choose(&User::ALL);
            if random.one_in(3) {
                devices.push(Client::Folder(user));
                available.extend([(Feature::Patterns, user); 2]);
            } else {
                devices.push(Client::Laptop(user));
                available.extend(LAPTOP_FEATURES.map(|feature| (feature, user)));
            }
        }

        let count = 3 + random.below(5);
        let steps = MIN_STEPS + random.below((MAX_STEPS - MIN_STEPS).into()) as u32;
        Self {
            features: (0..count).map(|_| *random.choose(&available)).collect(),
            focus: (devices[0], String::new()),
            devices,
            random,
            uploading_user: None,
            number: FIRST_STEP - 1,
            last_number: FIRST_STEP + steps,
        }
    }

    /// Like [`Generator::new`], and adds moves between projects, the trash and changes of address.
    pub fn with_desktops(seed: u64) -> Self {
        let mut generator = Self::new(seed);
        for _ in 0..2 {
            let user = generator.random.choose(&generator.devices).user();
            if !generator.devices.contains(&Client::Laptop(user)) {
                generator.devices.push(Client::Laptop(user));
            }
            let feature = *generator.random.choose(&DESKTOP_FEATURES);
            generator.features.extend([(feature, user); 3]);
            if feature == Feature::Trash {
                generator.features.extend([(Feature::Races, user); 5]);
            }
        }
        generator
    }

    /// Like [`Generator::new`], and has a laptop send its changes during large uploads.
    pub fn with_large_uploads(seed: u64) -> Self {
        let mut generator = Self::new(seed);
        let user = generator.devices[0].user();
        generator.devices.push(Client::Laptop(user));
        generator.uploading_user = Some(user);
        generator
    }

    /// Returns a step that suits the current state, or `None` at the end of the history.
    pub fn next_step(&mut self, world: &World) -> Option<Step> {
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

    /// Uses five steps out of twelve to leave an upload half done, with changes sent ahead of it.
    fn large_upload(&mut self, world: &World) -> Option<Operation> {
        let user = self.uploading_user?;
        let laptop = Client::Laptop(user);
        let view = world.view(laptop)?;
        match self.number % 12 {
            0 | 1 => {
                let edit = Edit::Save(self.target(view, "home", &SLOW_NAMES)?, SaveStyle::InPlace);
                edit.is_possible(view)
                    .then_some(Operation::Edit(laptop, edit))
            }
            2 | 3 => self.edit(world, laptop),
            4 => Some(Operation::Laptop(user, LaptopEvent::PushOnce)),
            _ => None,
        }
    }

    fn operation(&mut self, world: &World) -> Option<Operation> {
        let device = *self.random.choose(&self.devices);
        if world.view(device).is_none() {
            return Some(Operation::Sync(device));
        }

        // An early link has the rest of the history to go wrong in.
        if self.number < FIRST_STEP + 4 && self.features.contains(&(Feature::Links, User::Anna)) {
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
        let style =
            *self
                .random
                .choose(&[SaveStyle::InPlace, SaveStyle::Replace, SaveStyle::Backup]);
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

        let (Edit::Save(path, _) | Edit::Move(path, _) | Edit::Copy(path, _) | Edit::Delete(path)) =
            &edit;
        self.focus = (client, path.clone());
        Some(Operation::Edit(client, edit))
    }

    fn use_feature(&mut self, world: &World, phone: Client) -> Option<Operation> {
        let (feature, user) = *self.random.choose(&self.features);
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
            Feature::Quotas if self.random.one_in(3) => Command::Unlimit(project),
            Feature::Quotas => Command::Limit(project, self.random.below(2)),
            Feature::Backups if world.has_backup() => Command::RestoreServer,
            Feature::Backups => Command::BackUp,
            Feature::Transfers if tree.folders.keys().all(|path| is_within(path, "home")) => {
                Command::Split(self.folder(tree)?)
            }
            Feature::Transfers => return self.transfer(world, user, &project),
            Feature::Races => return self.race(world),
            Feature::Trash => return self.use_trash(world, user),
            Feature::Addresses if world.laptop(user)?.is_online() => Command::ChangeAddress,
            Feature::Addresses => return Some(Operation::Laptop(user, LaptopEvent::GoOnline)),
            Feature::Patterns => return self.use_patterns(world, user, phone),
            _ => {
                return Some(Operation::Laptop(
                    user,
                    self.laptop_event(world, feature, user)?,
                ));
            }
        };
        Some(Operation::Server(command))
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
            Feature::Rules if laptop.has_rules => vec![ShowAll],
            Feature::Rules => vec![Hide(
                self.pick(view.folders.keys().filter(|path| path.starts_with("home/")))?,
            )],
            Feature::Crashes if laptop.recording.is_some() => {
                vec![Crash]
            }
            Feature::Crashes if self.random.one_in(4) => vec![Crash],
            Feature::Crashes => vec![Record(self.target(view, "home", &FILE_NAMES)?)],
            _ if world.held.contains_key(&user) => vec![SendHeld, DiscardHeld],
            _ => vec![Revoke],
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
