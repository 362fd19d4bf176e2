//! A history in which one file is shared in every way, and the people who try to read it.

use super::visitor::{Findings, try_invitation, visit_as_guest, visit_as_user};
use crate::files::Files;
use crate::generator::FIRST_STEP;
use crate::http::HttpClient;
use crate::operation::User::Anna;
use crate::operation::{Client, Command, DesktopAction, Edit, Operation, SaveStyle, Step};
use crate::oracle::Checked;
use crate::phone::{Protocol, WebApp};
use crate::server::{Server, caller};
use crate::tree::{Content, in_project};
use crate::world::World;
use larder_core::{NodeId, Result, Role};
use larder_services::{Caller, NewInvite, NewMember, NewToken, ShareKind};
use std::collections::BTreeSet;

pub const FOLDER: &str = "home/trip";
pub const FILE: &str = "home/trip/x.jpg";
/// Anna's own project has the number of the first step in its name.
pub const OWN_FILE: &str = "project5/diagnosis.jpg";
pub const OWN_FOLDER: &str = "project5/trip";
const PRIVATE_NAME: &str = "diagnosis";

/// A column of the table.
enum Reader {
    /// Has the link with this secret.
    Guest(String),
    /// Has an account, and tries to accept the invitation just before reading.
    User {
        name: &'static str,
        invitation: Option<String>,
    },
}

pub struct Household {
    world: World,
    /// The client with which Anna makes her changes.
    client: Client,
    readers: Vec<Reader>,
    /// The contents `A`, `B` and `C`.
    contents: Vec<Content>,
    /// The paths that these contents have had on the server.
    paths: BTreeSet<String>,
    /// The nodes that have had these contents in `home`.
    files: BTreeSet<(NodeId, Content)>,
}

impl Household {
    /// Creates and shares [`FILE`], after the last sync of `client`.
    pub fn share(client: Client, protocol: Protocol) -> Checked<Self> {
        let mut home = Self {
            world: World::new()?,
            client,
            readers: Vec::new(),
            contents: Vec::new(),
            paths: BTreeSet::new(),
            files: BTreeSet::new(),
        };
        home.world.protocol = protocol;
        home.run(Operation::Server(Command::CreateOwnProject))?;
        home.sync()?;
        let save = Edit::Save(FILE.into(), SaveStyle::InPlace);
        home.run(Operation::Edit(Client::Phone(Anna), save))?;

        // The oracle follows the links to the file and to the folder.
        for path in [FILE, FOLDER] {
            home.run(Operation::Server(Command::Share(path.into())))?;
            let links = &home.world.links;
            let mut secrets = links.secrets().into_iter();
            let secret = secrets.find(|secret| links.path(secret) == path);
            home.readers.extend(secret.map(Reader::Guest));
        }

        let server = &home.world.server;
        let removed_member = add_and_remove_member(server, "erik")?;
        home.readers.extend([
            Reader::Guest(server.share(FOLDER, ShareKind::Upload)?),
            Reader::Guest(share_photo(server)?),
            Reader::Guest(share_and_revoke(server)?),
            add_member(server, "carl")?,
            invite(server, "dora")?,
            removed_member,
        ]);
        home.run(Operation::Wait)?;
        Ok(home)
    }

    pub fn next_step(&self) -> u32 {
        FIRST_STEP + self.world.past.len() as u32
    }

    pub fn run(&mut self, operation: Operation) -> Checked {
        let number = self.next_step();
        let step = Step { number, operation };
        let had_effect = self.world.run(&step)?;
        // These steps may find nothing to do.
        let is_optional = matches!(
            step.operation,
            Operation::Sync(_)
                | Operation::ScanOffline(_)
                | Operation::Server(Command::RestoreAt(..))
        );
        assert!(had_effect || is_optional, "{step} had no effect");

        if let Operation::Edit(_, Edit::Save(..)) = step.operation {
            self.contents.push(step.content());
        }
        for (path, content) in &self.world.tree.files {
            if !self.contents.contains(content) {
                continue;
            }
            self.paths.insert(path.clone());
            if path.starts_with("home/") {
                let node = self.world.server.drive(path).resolve(&in_project(path))?;
                self.files.insert((node.id, *content));
            }
        }
        Ok(())
    }

    pub fn sync(&mut self) -> Checked {
        match self.client {
            Client::Phone(_) => Ok(()),
            device => self.run(Operation::Sync(device)),
        }
    }

    pub fn edit(&mut self, edit: Edit) -> Checked {
        self.run(Operation::Edit(self.client, edit))
    }

    pub fn write(&mut self, path: &str) -> Checked {
        self.edit(Edit::Save(path.into(), SaveStyle::InPlace))
    }

    pub fn rename(&mut self, from: &str, to: &str) -> Checked {
        self.edit(Edit::Move(from.into(), to.into()))
    }

    pub fn delete(&mut self, path: &str) -> Checked {
        self.edit(Edit::Delete(path.into()))
    }

    /// Runs a command on the server, once that has all changes.
    pub fn command(&mut self, command: Command) -> Checked {
        self.sync()?;
        self.run(Operation::Server(command))
    }

    /// Moves something to another project. A synced folder leaves that to the phone.
    pub fn transfer(&mut self, from: &str, to: &str) -> Checked {
        self.sync()?;
        let (from, to) = (from.to_owned(), to.to_owned());
        self.run(match self.client {
            Client::Laptop(user) => Operation::Desktop(user, DesktopAction::Transfer(from, to)),
            _ => Operation::Server(Command::Move(from, to)),
        })
    }

    /// Returns what each reader can read, as the cells of a row.
    pub fn read_all(&self) -> Result<Vec<String>> {
        let server = &self.world.server;
        let mut cells = Vec::new();
        for reader in &self.readers {
            let findings = match reader {
                Reader::Guest(secret) => visit_as_guest(server, secret, &self.paths)?,
                Reader::User { name, invitation } => {
                    let user = Caller::operator(*name);
                    let device = NewToken::device("laptop");
                    let (_, token) = server.services.tokens().create(&user, device)?.commit()?;
                    if let Some(secret) = invitation {
                        try_invitation(server, &token, secret)?;
                    }
                    visit_as_user(server, &token, &self.paths, &self.files)?
                }
            };
            cells.push(self.cell(reader, &findings));
        }
        Ok(cells)
    }

    fn cell(&self, reader: &Reader, findings: &Findings) -> String {
        let mut words = Vec::new();
        for (content, letter) in self.contents.iter().zip('A'..) {
            if findings.current.contains(content) {
                words.push(letter.to_string());
            } else if findings.earlier.contains(content) {
                words.push(format!("({letter})"));
            }
        }

        // A link to a file shows the name of that file, wherever the file is.
        let has_file_link = std::ptr::eq(reader, &self.readers[0]);
        if findings.text.contains(PRIVATE_NAME) && !has_file_link {
            words.push("name".to_owned());
        }
        if words.is_empty() {
            return "-".to_owned();
        }
        words.join(" ")
    }
}

/// Does what *Share* does in the gallery, and returns the link's secret.
fn share_photo(server: &Server) -> Result<String> {
    let mut app = WebApp(HttpClient {
        server: server.address,
        token: Some(server.log_in(Client::Laptop(Anna))?),
    });
    let selection = "private/Shared photos/selection";
    app.make_folder("private/Shared photos")?;
    app.make_folder(selection)?;
    app.copy(FILE, &format!("{selection}/x.jpg"))?;
    server.share(selection, ShareKind::Read)
}

fn share_and_revoke(server: &Server) -> Result<String> {
    let secret = server.share(FOLDER, ShareKind::Read)?;
    let shares = server.services.shares();
    shares.remove(&caller(Anna), "home", &shares.find_by_secret(&secret)?.id)?;
    Ok(secret)
}

fn add_member(server: &Server, name: &'static str) -> Result<Reader> {
    let services = &server.services;
    services.accounts().add_with_hash(name, None, "unused")?;
    let member = NewMember {
        user: name.to_owned(),
        role: Role::Viewer,
    };
    let added = services.members().add(&caller(Anna), "home", member)?;
    added.commit()?;
    let invitation = None;
    Ok(Reader::User { name, invitation })
}

fn create_invitation(server: &Server) -> Result<String> {
    let invites = server.services.invites();
    let created = invites.create(&caller(Anna), "home", &NewInvite::default())?;
    Ok(created.commit()?.1)
}

fn invite(server: &Server, name: &'static str) -> Result<Reader> {
    let accounts = server.services.accounts();
    accounts.add_with_hash(name, None, "unused")?;
    let invitation = Some(create_invitation(server)?);
    Ok(Reader::User { name, invitation })
}

/// Returns a former member, who still has an invitation that was never used.
fn add_and_remove_member(server: &Server, name: &'static str) -> Result<Reader> {
    let invitation = Some(create_invitation(server)?);
    add_member(server, name)?;
    let members = server.services.members();
    members.remove(&caller(Anna), "home", name)?;
    Ok(Reader::User { name, invitation })
}
