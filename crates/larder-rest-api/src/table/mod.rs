//! The endpoints of the REST API. This table is the only place that lists them: requests, commands and the
//! description of the API find them here. `history` has the part about earlier versions and
//! deleted files, `log_ins` that about passkeys and links, `rooms` that about rooms, and `sync` that about
//! uploads and devices.
//!
//! See `docs/decisions/0181-one-table-lists-the-endpoints.md`.

mod history;
mod locks;
mod log_ins;
mod rooms;
mod sync;

use crate::access::Access::{self, *};
use crate::endpoint::Endpoint;
use crate::files::{self, archives, events, folder, found, search, update};
use crate::parameters::ParameterFormat::{Count, Flag, Needed, Text, Time, Word};
use crate::people::{audit, identities, second_factor, sessions, tokens, users};
use crate::projects::{self, invites, members, shares};
use crate::server;
use crate::transfers;
use larder_messages as messages;
use larder_team::ProjectAction;
use log_ins::OF_LOG_INS;
use rooms::OF_ROOMS;
use sync::OF_SYNC;

const DESCRIBE: Access = Project(ProjectAction::Describe);
const READ: Access = Project(ProjectAction::Read);
const WRITE: Access = Project(ProjectAction::Write);
const MANAGE: Access = Project(ProjectAction::Manage);
const MANAGE_OR_SELF: Access = SelfOr(ProjectAction::Manage);
const SHARE: Access = Project(ProjectAction::Share);

const FOLDER: Endpoint = Endpoint::new("GET", "/api/projects/{project}/entries", READ, folder::list)
    .about("Lists a folder, from any place on.")
    .query(&folder::PARAMETERS)
    .returns::<folder::FolderPage>(200)
    .at_length();
const CHANGES: Endpoint = Endpoint::new("POST", "/api/projects/{project}/changes", WRITE, update::update)
    .about("Adds, replaces, deletes and renames files: each alone, or all together.")
    .takes::<update::FileChanges>()
    .takes_up_to(update::BODY_BYTES, update::MEMORY_BYTES)
    .returns::<update::FileResults>(200)
    .repeatable()
    .as_job();
const SET_PASSWORD: Endpoint = Endpoint::new("PUT", "/api/me/password", Password, users::set_password)
    .about("Changes the password of the caller, who is logged out in all other browsers.")
    .takes::<users::OwnPassword>()
    .returns::<messages::ChangedPassword>(200)
    .hashes();
const AUDIT: Endpoint = Endpoint::new("GET", "/api/audit", AdminOr(ProjectAction::Manage), audit::list)
    .about("Lists who changed users, tokens and projects, newest first.")
    .query(&[
        ("project", Text, "Only events about this project, which its owners may see, too."),
        ("actor", Text, "Only what this user did."),
        ("since", Time, "Only events since this time."),
    ])
    .lists::<messages::Event>();
const REQUEST_FILE: Endpoint =
    Endpoint::new("POST", "/api/projects/{project}/transfers", READ, transfers::request)
        .about("Requests a file, whose transfer the caller can follow.")
        .takes::<messages::NewDownload>()
        .returns::<messages::RequestedDownload>(200)
        .repeatable();

pub(super) static ENDPOINTS: &[Endpoint] = &{
    let mut all = [OF_SYNC[0]; OTHERS.len() + OF_LOG_INS.len() + OF_SYNC.len() + OF_ROOMS.len()];
    let (others, rest) = all.split_at_mut(OTHERS.len());
    let (of_log_ins, rest) = rest.split_at_mut(OF_LOG_INS.len());
    let (of_sync, of_rooms) = rest.split_at_mut(OF_SYNC.len());
    others.copy_from_slice(OTHERS);
    of_log_ins.copy_from_slice(OF_LOG_INS);
    of_sync.copy_from_slice(OF_SYNC);
    of_rooms.copy_from_slice(OF_ROOMS);
    all
};

const OTHERS: &[Endpoint] = &[
    Endpoint::new("GET", "/api/openapi.json", Open, crate::document)
        .about("Returns this description, in the format OpenAPI 3.1.")
        .returns_document(),
    Endpoint::new("GET", "/api/docs", Open, crate::docs).about("Shows this description.").shows(),
    Endpoint::new("GET", "/api/server", Open, server::describe)
        .about("Returns what this server is, and how people log in.")
        .returns::<server::ServerDescription>(200),
    Endpoint::new("GET", "/api/server/status", Admin, server::status)
        .about("Returns whether the server is well, its space, and what it did during the last day.")
        .returns::<server::ServerStatus>(200),
    Endpoint::new("GET", "/api/me", User, users::me)
        .about("Returns who is logged in.")
        .returns::<users::Me>(200),
    Endpoint::new("POST", "/api/auth/login", Password, sessions::log_in)
        .about("Logs a browser in, which gets a cookie. The body has the password.")
        .takes::<sessions::LogIn>()
        .returns::<sessions::LoggedIn>(200),
    Endpoint::new("POST", "/api/auth/logout", Own, sessions::log_out)
        .about("Ends the session of the browser that sends this."),
    Endpoint::new("GET", "/api/auth/sessions", Own, sessions::list)
        .about("Lists the browsers in which the caller is logged in.")
        .lists::<sessions::SessionEntry>(),
    Endpoint::new("DELETE", "/api/auth/sessions", Own, sessions::remove_all)
        .about("Logs the caller out in all browsers."),
    Endpoint::new("DELETE", "/api/auth/sessions/{id}", Own, sessions::remove)
        .about("Logs the caller out in one browser."),
    Endpoint::new("GET", "/api/auth/provider", Open, identities::provider)
        .about("Returns the OpenID provider with which people can log in.")
        .returns::<identities::LogInProvider>(200),
    Endpoint::new("GET", "/api/auth/identities", Own, identities::list)
        .about("Lists the log-ins at the provider that the caller has linked.")
        .lists::<identities::LinkedLogIn>(),
    Endpoint::new("DELETE", "/api/auth/identities/{id}", Password, identities::remove)
        .about("Unlinks one of them, and ends the sessions that began with it.")
        .takes::<sessions::CurrentPassword>(),
    Endpoint::new("POST", "/api/auth/totp", Password, second_factor::begin)
        .about("Makes a secret for an authenticator app, which counts after the first code.")
        .takes::<sessions::CurrentPassword>()
        .returns::<second_factor::NewTotp>(200),
    Endpoint::new("POST", "/api/auth/totp/confirm", Own, second_factor::confirm)
        .about("Makes the codes of the app necessary for log-ins, and returns recovery codes.")
        .takes::<second_factor::FirstCode>()
        .returns::<second_factor::RecoveryCodes>(200)
        .repeatable(),
    Endpoint::new("DELETE", "/api/auth/totp", Password, second_factor::remove)
        .about("Makes the password enough for log-ins again.")
        .takes::<sessions::CurrentPassword>(),
    Endpoint::new("GET", "/api/users", Admin, users::list)
        .about("Lists the users by name.")
        .lists::<messages::User>(),
    Endpoint::new("GET", "/api/people", User, users::people)
        .about("Finds users by the beginning of their name, for those who own a project.")
        .query(&[("q", Needed, "The beginning of the name.")])
        .lists::<users::Person>(),
    Endpoint::new("POST", "/api/users", PresentAdmin, users::add)
        .about("Adds a user.")
        .takes::<messages::NewUser>()
        .returns::<messages::AddedUser>(201)
        .hashes(),
    Endpoint::new("GET", "/api/users/{name}", Admin, users::one)
        .about("Returns a user.")
        .returns::<messages::User>(200),
    Endpoint::new("PATCH", "/api/users/{name}", PresentAdmin, users::update)
        .about("Changes a user. An admin always remains.")
        .takes::<messages::UserChange>()
        .returns::<messages::User>(200)
        .hashes(),
    Endpoint::new("DELETE", "/api/users/{name}", PresentAdmin, users::remove)
        .about(
            "Removes a user, who loses all access at once. An admin, and an owner of each project, remain.",
        )
        .returns::<users::LeavingUser>(202),
    Endpoint::new("GET", "/api/tokens", User, tokens::list)
        .about("Lists devices and app passwords: the caller's own, or those of all users for an admin.")
        .query(&[("user", Text, "Only those of this user.")])
        .lists::<messages::TokenEntry>(),
    Endpoint::new("POST", "/api/tokens", Present, tokens::add)
        .about("Creates an app password for the caller.")
        .takes::<messages::NewAppPassword>()
        .returns::<messages::CreatedAppPassword>(201),
    Endpoint::new("PATCH", "/api/tokens/{id}", Token, tokens::rename)
        .about("Renames a device or an app password.")
        .takes::<messages::TokenChange>()
        .returns::<messages::TokenEntry>(200),
    Endpoint::new("DELETE", "/api/tokens/{id}", TokenEnd, tokens::remove)
        .about("Removes a device or an app password, which can then no longer log in."),
    SET_PASSWORD,
    AUDIT,
    Endpoint::new("GET", "/api/projects", User, projects::list)
        .about("Lists the caller's projects, or all projects for an admin.")
        .query(&[("deleted", Flag, "`true` for those that can be restored.")])
        .lists::<messages::Project>(),
    Endpoint::new("POST", "/api/projects", User, projects::add)
        .about("Adds a project, which the caller owns.")
        .takes::<messages::NewProject>()
        .returns::<messages::Project>(201),
    Endpoint::new("GET", "/api/projects/{project}", DESCRIBE, projects::one)
        .about("Returns a project.")
        .returns::<messages::Project>(200),
    Endpoint::new("PATCH", "/api/projects/{project}", MANAGE, projects::update)
        .about("Changes a project.")
        .takes::<messages::ProjectChange>()
        .returns::<messages::Project>(200),
    Endpoint::new("DELETE", "/api/projects/{project}", MANAGE, projects::remove)
        .about("Deletes a project, which can be restored for 30 days.")
        .returns::<messages::DeletedProject>(202),
    Endpoint::new("POST", "/api/projects/{project}/restore", MANAGE, projects::restore)
        .about("Restores a deleted project.")
        .returns::<messages::Project>(200),
    Endpoint::new("POST", "/api/projects/{project}/owner", MANAGE, members::transfer)
        .about(
            "Makes a user an owner. Owners who name themselves also pay for the project from then on. An \
             admin can name any user for that.",
        )
        .takes::<messages::NewOwner>()
        .returns::<messages::Project>(200),
    Endpoint::new("GET", "/api/projects/{project}/members", DESCRIBE, members::list)
        .about("Lists the members of a project by name.")
        .lists::<messages::Member>(),
    Endpoint::new("POST", "/api/projects/{project}/members", MANAGE, members::add)
        .about("Adds a member.")
        .takes::<messages::NewMember>()
        .returns::<messages::Member>(201),
    Endpoint::new("PATCH", "/api/projects/{project}/members", MANAGE, members::update)
        .about("Gives a member another role. An owner always remains.")
        .takes::<messages::NewMember>()
        .returns::<messages::Member>(200),
    Endpoint::new("DELETE", "/api/projects/{project}/members", MANAGE_OR_SELF, members::remove)
        .about("Removes a member. Members leave with their password. An owner always remains.")
        .query(&[("user", Needed, "The name of the member.")]),
    Endpoint::new("PATCH", "/api/projects/{project}/members/{user}", MANAGE, members::update)
        .about("Gives a member another role. An owner always remains.")
        .takes::<messages::MemberChange>()
        .returns::<messages::Member>(200),
    Endpoint::new("DELETE", "/api/projects/{project}/members/{user}", MANAGE_OR_SELF, members::remove)
        .about("Removes a member. Members leave with their password. An owner always remains."),
    Endpoint::new("GET", "/api/projects/{project}/files/{path}", READ, files::one)
        .about(
            "Returns the content of a file, with ranges and conditions. With `?meta`, or if the client \
             accepts `application/json`, describes the file or folder.",
        )
        .query(&files::PARAMETERS)
        .returns_file::<larder_messages::FileEntry>(),
    Endpoint::new("POST", "/api/projects/{project}/entries/lookup", READ, folder::find)
        .about("Returns the files and folders that have some paths.")
        .takes::<folder::PathsToFind>()
        .takes_up_to(folder::PATHS_BYTES, folder::LOOKUP_BYTES)
        .returns::<folder::EntriesFound>(200),
    CHANGES,
    CHANGES.formerly_at("/api/projects/{project}/files/update"),
    REQUEST_FILE,
    REQUEST_FILE.formerly_at("/api/projects/{project}/files/download"),
    Endpoint::new("GET", "/api/projects/{project}/transfers", READ, transfers::list)
        .about("Lists the transfers of the caller, or of all members for an owner, newest first.")
        .query(&[("status", Word(&messages::STATES), "Only those in this state.")])
        .lists::<messages::TransferEntry>(),
    Endpoint::new("GET", "/api/projects/{project}/transfers/{id}", READ, transfers::one)
        .about("Returns how far a transfer is.")
        .returns::<messages::TransferEntry>(200),
    Endpoint::new("PATCH", "/api/projects/{project}/transfers/{id}", READ, transfers::update)
        .about("Pauses, resumes or cancels a transfer, or reports its progress.")
        .takes::<messages::TransferChange>()
        .returns::<messages::TransferEntry>(200),
    Endpoint::new("GET", "/api/projects/{project}/transfers/{id}/events", READ, transfers::events)
        .about("Lists what happened to a transfer, in order.")
        .lists::<transfers::TransferEventEntry>(),
    Endpoint::new("POST", "/api/projects/{project}/archives", READ, archives::add)
        .about("Returns an address at which several files and folders can be downloaded as a zip archive.")
        .takes::<archives::NewArchive>()
        .takes_up_to(archives::BODY_BYTES, archives::MEMORY_BYTES)
        .returns::<archives::ArchiveLink>(200),
    Endpoint::new("GET", "/api/projects/{project}/archives/{id}", READ, archives::one)
        .about("Returns the archive, with ranges, so that an interrupted download can go on.")
        .returns_archive(),
    FOLDER,
    FOLDER.formerly_at("/api/projects/{project}/files-paginated"),
    Endpoint::new("GET", "/api/projects/{project}/search", READ, search::find)
        .about("Finds files and folders by a part of their name, whatever the case and the accents.")
        .query(&[("q", Needed, "The part of the name.")])
        .lists::<larder_messages::FileEntry>(),
    Endpoint::new("GET", "/api/search", User, found::search)
        .about("Finds files and folders in all projects of the caller by a part of their name.")
        .query(&found::PARAMETERS)
        .returns::<found::FoundFiles>(200)
        .at_length(),
    Endpoint::new("GET", "/api/recent", User, found::recent)
        .about("Returns the files of all projects that changed last, the newest first.")
        .query(&[found::PARAMETERS[4]])
        .returns::<found::FoundFiles>(200)
        .at_length(),
    Endpoint::new("GET", "/api/stars", User, found::starred)
        .about("Lists what the caller has marked with a star, in all projects.")
        .lists::<found::PlacedEntry>(),
    Endpoint::new("PUT", "/api/projects/{project}/stars/{id}", WRITE, found::star)
        .about("Marks a file or folder with a star, which only the caller sees."),
    Endpoint::new("DELETE", "/api/projects/{project}/stars/{id}", WRITE, found::unstar)
        .about("Removes a star."),
    locks::TAKE,
    locks::END,
    locks::END_ALL,
    history::LIST_DELETED,
    history::RESTORE_MANY,
    history::DELETE_AGAIN,
    history::RESTORE_DELETED,
    history::PURGE_DELETED,
    history::LIST_VERSIONS,
    history::PURGE_VERSION,
    history::RESTORE_VERSION,
    history::LIST_MOMENTS,
    history::SHOW_JOB,
    history::CANCEL_JOB,
    history::REMOVE_JOB,
    Endpoint::new("GET", "/api/projects/{project}/events", READ, events::list)
        .about("Returns what happened in a project since a cursor, in order.")
        .query(&[
            ("since", Text, "The `cursor` of an earlier answer. Without it, only the present one comes."),
            ("limit", Count(events::LIMIT_MAX), "About the most events, up to 1,000; 100 without it."),
        ])
        .returns::<crate::events::ProjectEvents>(200)
        .at_length(),
    Endpoint::new("GET", "/api/projects/{project}/ws", READ, events::needs_socket)
        .about("Opens a WebSocket that sends the same events as they happen.")
        .query(&[("since", Text, "As for events. Without it, only later events are sent.")])
        .opens_socket(),
    Endpoint::new("GET", "/api/events", User, events::needs_socket)
        .about("Opens a WebSocket that sends the events of all projects of the caller as they happen.")
        .opens_socket(),
    Endpoint::new("GET", "/api/projects/{project}/invites", MANAGE, invites::list)
        .about("Lists the invitations to a project that can still be accepted.")
        .lists::<messages::Invite>(),
    Endpoint::new("POST", "/api/projects/{project}/invites", PresentIn(ProjectAction::Manage), invites::add)
        .about("Invites people to a project. They need no account.")
        .takes::<messages::NewInvite>()
        .returns::<messages::CreatedInvite>(201),
    Endpoint::new("DELETE", "/api/projects/{project}/invites/{id}", MANAGE, invites::remove)
        .about("Removes an invitation. Those who have joined with it stay members."),
    Endpoint::new("GET", "/api/projects/{project}/shares", SHARE, shares::list)
        .about("Lists the share links of a project.")
        .lists::<messages::Share>(),
    Endpoint::new("POST", "/api/projects/{project}/shares", SHARE, shares::add)
        .about("Makes a share link, which opens a file or a folder to people without an account.")
        .takes::<messages::NewShare>()
        .returns::<messages::CreatedShare>(201)
        .hashes(),
    Endpoint::new("GET", "/api/shares", User, shares::list_own)
        .about("Lists the share links that the caller has made, in all projects.")
        .lists::<messages::Share>(),
    Endpoint::new("PATCH", "/api/projects/{project}/shares/{id}", SHARE, shares::update)
        .about("Changes what a share link allows. Members change their own links, and owners all.")
        .takes::<messages::ShareUpdate>()
        .returns::<messages::Share>(200)
        .hashes(),
    Endpoint::new("DELETE", "/api/projects/{project}/shares/{id}", SHARE, shares::remove)
        .about("Removes a share link. Members remove their own links, and owners all."),
    Endpoint::new("GET", "/api/invites/{token}", Open, invites::one)
        .about("Returns what an invitation is for.")
        .returns::<messages::Invitation>(200),
    Endpoint::new("POST", "/api/invites/{token}/accept", Invited, invites::accept)
        .about("Accepts an invitation: for the caller, or for a new user, who gets an account.")
        .takes::<messages::NewAccount>()
        .returns::<messages::Membership>(201)
        .hashes(),
];
