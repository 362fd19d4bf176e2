//! The endpoint table. It is the only list of the REST API's endpoints: HTTP routing, commands and
//! the API documentation all use it.
//!
//! Parts of the table are in submodules: `history` for earlier versions and deleted files, `locks`
//! for locks, `logins` for passkeys and login links, `rooms` for rooms, `sync` for uploads and
//! devices, and `guests` for the guests of share links.
//!
//! Each entry names its permitted callers, who are authorized before the handler runs. With routes
//! and extractors, a handler that omitted the check would be open to anyone.

mod guests;
mod history;
mod locks;
mod logins;
mod rooms;
mod sync;

use crate::access::AccessRule::{self, *};
use crate::endpoint::Endpoint;
use crate::files::{self, archives, cross_project, events, folder, move_preview, search, update};
use crate::parameters::ParameterFormat::{Count, Flag, OneOf, RequiredText, Text, Time};
use crate::people::{audit, identities, second_factor, sessions, tokens, users};
use crate::projects::{self, invites, members, readers, shares};
use crate::server;
use crate::transfers;
use larder_rest_proto as messages;
use larder_services::ProjectAction;
use logins::LOGIN_ENDPOINTS;
use rooms::ROOM_ENDPOINTS;
use sync::SYNC_ENDPOINTS;

const DESCRIBE: AccessRule = Project(ProjectAction::Describe);
const READ: AccessRule = Project(ProjectAction::Read);
const WRITE: AccessRule = Project(ProjectAction::Write);
const STAR: AccessRule = Project(ProjectAction::Star);
const RENAME: AccessRule = Project(ProjectAction::Rename);
const MANAGE: AccessRule = Project(ProjectAction::Manage);
const MANAGE_OR_SELF: AccessRule = SelfOr(ProjectAction::Manage);
const SHARE: AccessRule = Project(ProjectAction::Share);

const FOLDER: Endpoint =
    Endpoint::new("GET", "/api/projects/{project}/entries", READ, folder::list)
        .summary("Lists a folder, starting at any position.")
        .query(&folder::PARAMETERS)
        .returns::<folder::FolderPage>(200)
        .large_response();
const EVENTS: Endpoint = Endpoint::new("GET", "/api/projects/{project}/events", READ, events::list)
    .summary("Returns a project's events since a cursor, in order.")
    .query(&[
        (
            "since",
            Text,
            "The `cursor` of an earlier response. Without it, only the current cursor is returned.",
        ),
        (
            "limit",
            Count(events::MAX_LIMIT),
            "The approximate maximum number of events, up to 1,000. Defaults to 100.",
        ),
    ])
    .returns::<crate::events::ProjectEvents>(200)
    .large_response();
const CHANGES: Endpoint = Endpoint::new(
    "POST",
    "/api/projects/{project}/changes",
    READ,
    update::update,
)
.summary(
    "Changes files individually or atomically, which needs write access except to copy them out.",
)
.takes::<update::FileChanges>()
.body_limit(update::BODY_BYTES, update::MEMORY_BYTES)
.returns::<update::FileResults>(200)
.idempotent()
.as_job();
const SET_PASSWORD: Endpoint = Endpoint::new(
    "PUT",
    "/api/me/password",
    PasswordInRequest,
    users::set_password,
)
.before_enrollment()
.summary("Changes the caller's password, and logs out all other browsers.")
.takes::<users::OwnPassword>()
.returns::<messages::ChangedPassword>(200)
.hashes_password();
const AUDIT: Endpoint = Endpoint::new(
    "GET",
    "/api/audit",
    AdminOr(ProjectAction::Manage),
    audit::list,
)
.summary("Lists who changed users, tokens and projects, newest first.")
.query(&[
    (
        "project",
        Text,
        "Only events about this project. Its owners may also see them.",
    ),
    ("actor", Text, "Only events caused by this user."),
    ("since", Time, "Only events since this time."),
])
.lists::<messages::Event>();
const REQUEST_FILE: Endpoint = Endpoint::new(
    "POST",
    "/api/projects/{project}/transfers",
    READ,
    transfers::request,
)
.summary("Requests a file, and starts a transfer that the caller can follow.")
.takes::<messages::NewDownload>()
.returns::<messages::RequestedDownload>(200)
.idempotent();

/// All endpoints: the four lists, concatenated at compile time.
pub(super) static ENDPOINTS: &[Endpoint] = &{
    // The initial value is a placeholder that is overwritten below.
    let mut all = [SYNC_ENDPOINTS[0];
        GENERAL_ENDPOINTS.len()
            + LOGIN_ENDPOINTS.len()
            + SYNC_ENDPOINTS.len()
            + ROOM_ENDPOINTS.len()];
    let (general, rest) = all.split_at_mut(GENERAL_ENDPOINTS.len());
    let (login_slots, rest) = rest.split_at_mut(LOGIN_ENDPOINTS.len());
    let (sync_slots, room_slots) = rest.split_at_mut(SYNC_ENDPOINTS.len());
    general.copy_from_slice(GENERAL_ENDPOINTS);
    login_slots.copy_from_slice(LOGIN_ENDPOINTS);
    sync_slots.copy_from_slice(SYNC_ENDPOINTS);
    room_slots.copy_from_slice(ROOM_ENDPOINTS);
    all
};

const GENERAL_ENDPOINTS: &[Endpoint] = &[
    Endpoint::new("GET", "/api/openapi.json", Public, crate::document)
        .summary("Returns this API description in OpenAPI 3.1 format.")
        .returns_document(),
    Endpoint::new("GET", "/api/docs", Public, crate::docs)
        .summary("Returns this API description as an HTML page.")
        .returns_html(),
    Endpoint::new("GET", "/api/server", Public, server::describe)
        .before_enrollment()
        .summary("Returns public information about this server and its login methods.")
        .returns::<server::ServerDescription>(200),
    Endpoint::new("GET", "/api/server/status", Admin, server::status)
        .summary("Returns the server's health, disk usage and activity over the last day.")
        .returns::<server::ServerStatus>(200),
    Endpoint::new(
        "POST",
        "/api/server/problems/{code}/dismiss",
        Admin,
        server::dismiss,
    )
    .summary("Takes a problem that can be dismissed, such as `no_backup`, off the server's list."),
    Endpoint::new("GET", "/api/me", User, users::me)
        .before_enrollment()
        .summary("Returns the current user.")
        .returns::<users::Me>(200),
    Endpoint::new("PATCH", "/api/me", PasswordLogin, users::update_me)
        .before_enrollment()
        .summary("Changes the caller's display name.")
        .takes::<users::OwnChange>()
        .returns::<users::Me>(200),
    Endpoint::new(
        "POST",
        "/api/auth/login",
        PasswordInRequest,
        sessions::log_in,
    )
    .before_enrollment()
    .summary("Logs in a browser with the password in the body, and sets a session cookie.")
    .takes::<sessions::Login>()
    .returns::<sessions::LoggedIn>(200),
    Endpoint::new("POST", "/api/auth/logout", PasswordLogin, sessions::log_out)
        .before_enrollment()
        .summary("Logs out the current session."),
    Endpoint::new("GET", "/api/auth/sessions", PasswordLogin, sessions::list)
        .summary("Lists the caller's browser sessions.")
        .lists::<sessions::SessionEntry>(),
    Endpoint::new(
        "DELETE",
        "/api/auth/sessions",
        PasswordLogin,
        sessions::remove_all,
    )
    .summary("Revokes all of the caller's browser sessions.")
    .query(&[tokens::KEEP_LINKS]),
    Endpoint::new(
        "DELETE",
        "/api/auth/sessions/{id}",
        PasswordLogin,
        sessions::remove,
    )
    .summary("Revokes one of the caller's browser sessions.")
    .query(&[tokens::KEEP_LINKS]),
    Endpoint::new("GET", "/api/auth/provider", Public, identities::provider)
        .summary("Returns the OpenID provider that users can log in with.")
        .returns::<identities::LoginProvider>(200),
    Endpoint::new(
        "GET",
        "/api/auth/identities",
        PasswordLogin,
        identities::list,
    )
    .summary("Lists the provider identities that the caller has linked.")
    .lists::<identities::LinkedLogin>(),
    Endpoint::new(
        "DELETE",
        "/api/auth/identities/{id}",
        PasswordInRequest,
        identities::remove,
    )
    .summary("Unlinks an identity, and revokes the sessions that were created with it.")
    .takes::<sessions::CurrentPassword>(),
    Endpoint::new(
        "POST",
        "/api/auth/totp",
        PasswordInRequest,
        second_factor::begin,
    )
    .before_enrollment()
    .summary(
        "Generates a secret for an authenticator app. It takes effect once the first code is \
             confirmed.",
    )
    .takes::<sessions::CurrentPassword>()
    .returns::<second_factor::NewTotp>(200),
    Endpoint::new(
        "POST",
        "/api/auth/totp/confirm",
        PasswordLogin,
        second_factor::confirm,
    )
    .before_enrollment()
    .summary("Enables two-factor authentication, and returns the recovery codes.")
    .takes::<second_factor::FirstCode>()
    .returns::<second_factor::RecoveryCodes>(200)
    .idempotent(),
    Endpoint::new(
        "DELETE",
        "/api/auth/totp",
        PasswordInRequest,
        second_factor::remove,
    )
    .summary("Disables two-factor authentication with an authenticator app.")
    .takes::<sessions::CurrentPassword>(),
    Endpoint::new("GET", "/api/users", Admin, users::list)
        .summary("Lists the users by name.")
        .lists::<messages::User>(),
    Endpoint::new("GET", "/api/people", User, users::search)
        .summary(
            "Finds users by user name or display name, ignoring case. Only available to project \
             owners.",
        )
        .query(&[("q", RequiredText, "The name prefix.")])
        .lists::<users::Person>(),
    Endpoint::new("POST", "/api/users", RecentAdmin, users::add)
        .summary("Adds a user.")
        .takes::<messages::NewUser>()
        .returns::<messages::AddedUser>(201)
        .hashes_password(),
    Endpoint::new("GET", "/api/users/{name}", Admin, users::get)
        .summary("Returns a user.")
        .returns::<messages::User>(200),
    Endpoint::new("PATCH", "/api/users/{name}", RecentAdmin, users::update)
        .summary("Updates a user. At least one admin must remain.")
        .takes::<messages::UserChange>()
        .returns::<messages::User>(200)
        .hashes_password(),
    Endpoint::new("DELETE", "/api/users/{name}", RecentAdmin, users::remove)
        .summary(
            "Removes a user, who loses all access immediately. The server must keep an admin, and \
             each project an owner.",
        )
        .query(&[("to", Text, "The user who takes over the projects and share links.")])
        .returns::<messages::LeavingUser>(202),
    Endpoint::new("GET", "/api/tokens", User, tokens::list)
        .summary(
            "Lists devices and app passwords: the caller's own, or those of all users for an \
             admin.",
        )
        .query(&[("user", Text, "Only this user's tokens.")])
        .lists::<messages::TokenEntry>(),
    Endpoint::new("POST", "/api/tokens", RecentLogin, tokens::add)
        .summary("Creates an app password for the caller.")
        .takes::<messages::NewAppPassword>()
        .returns::<messages::CreatedAppPassword>(201),
    Endpoint::new("PATCH", "/api/tokens/{id}", Token, tokens::rename)
        .summary("Renames a device or an app password.")
        .takes::<messages::TokenChange>()
        .returns::<messages::TokenEntry>(200),
    Endpoint::new(
        "DELETE",
        "/api/tokens/{id}",
        TokenRevocation,
        tokens::remove,
    )
    .summary("Revokes a device or an app password.")
    .query(&[tokens::KEEP_LINKS]),
    SET_PASSWORD,
    AUDIT,
    Endpoint::new("GET", "/api/projects", User, projects::list)
        .summary("Lists the caller's projects, or all projects for an admin.")
        .query(&[(
            "deleted",
            Flag,
            "`true` lists deleted projects that can still be restored.",
        )])
        .lists::<messages::Project>(),
    Endpoint::new("POST", "/api/projects", User, projects::add)
        .summary("Creates a project, owned by the caller.")
        .takes::<messages::NewProject>()
        .returns::<messages::Project>(201),
    Endpoint::new("GET", "/api/projects/{project}", DESCRIBE, projects::get)
        .summary("Returns a project.")
        .returns::<messages::Project>(200),
    Endpoint::new("PATCH", "/api/projects/{project}", RENAME, projects::update)
        .summary("Updates a project.")
        .takes::<messages::ProjectChange>()
        .returns::<messages::Project>(200),
    Endpoint::new(
        "DELETE",
        "/api/projects/{project}",
        MANAGE,
        projects::remove,
    )
    .summary("Deletes a project, which can be restored for 30 days.")
    .returns::<messages::DeletedProject>(202),
    Endpoint::new(
        "POST",
        "/api/projects/{project}/restore",
        MANAGE,
        projects::restore,
    )
    .summary("Restores a deleted project.")
    .returns::<messages::Project>(200),
    Endpoint::new("GET", "/api/projects/{project}/origin", MANAGE, projects::origin)
        .summary("Describes the folder that a project was made from, if it can be moved back there.")
        .returns::<messages::ProjectOrigin>(200),
    Endpoint::new("POST", "/api/projects/{project}/move-back", MANAGE, projects::move_back)
        .summary("Moves a project's files back into the folder that it was made from, and deletes the project.")
        .returns::<messages::ProjectOrigin>(200).as_job(),
    Endpoint::new("POST", "/api/projects/{project}/move-preview", WRITE, move_preview::preview)
        .summary("Tells how a move would change who can read the files.")
        .takes::<move_preview::PlannedMove>()
        .body_limit(update::BODY_BYTES, update::MEMORY_BYTES)
        .returns::<messages::MoveEffects>(200),
    Endpoint::new(
        "POST",
        "/api/projects/{project}/split",
        MANAGE,
        projects::split,
    )
    .summary(
        "Turns a folder into a project with the same members, so that it can be shared with \
             more people. Share links and stars follow it. An admin must be an owner or editor of \
             the project.",
    )
    .query(&[
        (
            "for_user",
            Text,
            "Fail without a change unless the caller may add this user to the new project.",
        ),
        (
            "for_invite",
            Flag,
            "Fail without a change unless the caller may invite people to the new project.",
        ),
    ])
    .takes::<messages::ProjectSplit>()
    .returns::<messages::Project>(201)
    .as_job(),
    Endpoint::new(
        "POST",
        "/api/projects/{project}/owner",
        MANAGE,
        members::transfer,
    )
    .summary(
        "Makes a user an owner. Owners who name themselves also become the project's payer. \
             An admin can make any user the payer.",
    )
    .takes::<messages::NewOwner>()
    .returns::<messages::Project>(200),
    Endpoint::new(
        "GET",
        "/api/projects/{project}/members",
        DESCRIBE,
        members::list,
    )
    .summary("Lists the members of a project by name.")
    .lists::<messages::Member>(),
    Endpoint::new(
        "POST",
        "/api/projects/{project}/members",
        MANAGE,
        members::add,
    )
    .summary("Adds a member.")
    .takes::<messages::NewMember>()
    .returns::<messages::Member>(201),
    Endpoint::new(
        "PATCH",
        "/api/projects/{project}/members",
        MANAGE,
        members::update,
    )
    .summary("Changes a member's role. A demotion revokes the invitations with a higher role than the new one. At least one owner must remain.")
    .takes::<messages::NewMember>()
    .returns::<messages::Member>(200),
    Endpoint::new(
        "DELETE",
        "/api/projects/{project}/members",
        MANAGE_OR_SELF,
        members::remove,
    )
    .summary(
        "Removes a member, and revokes all open invitations. Members need their password to leave. \
             At least one owner must remain.",
    )
    .query(&[("user", RequiredText, "The name of the member.")]),
    Endpoint::new(
        "PATCH",
        "/api/projects/{project}/members/{user}",
        MANAGE,
        members::update,
    )
    .summary("Changes a member's role. A demotion revokes the invitations with a higher role than the new one. At least one owner must remain.")
    .takes::<messages::MemberChange>()
    .returns::<messages::Member>(200),
    Endpoint::new(
        "DELETE",
        "/api/projects/{project}/members/{user}",
        MANAGE_OR_SELF,
        members::remove,
    )
    .summary(
        "Removes a member, and revokes all open invitations. Members need their password to leave. \
             At least one owner must remain.",
    ),
    Endpoint::new(
        "GET",
        "/api/projects/{project}/files/{path}",
        READ,
        files::metadata,
    )
    .summary(
        "Returns the content of a file, and supports range and conditional requests. With \
             `?meta`, or if the client accepts `application/json`, returns the metadata of the \
             file or folder.",
    )
    .query(&files::PARAMETERS)
    .returns_file::<larder_rest_proto::FileEntry>(),
    Endpoint::new(
        "POST",
        "/api/projects/{project}/entries/lookup",
        READ,
        folder::find,
    )
    .summary("Looks up several files and folders by path or ID.")
    .takes::<folder::PathsToFind>()
    .body_limit(folder::LOOKUP_BODY_BYTES, folder::LOOKUP_MEMORY_BYTES)
    .returns::<folder::EntriesFound>(200),
    CHANGES,
    CHANGES.at_path("/api/projects/{project}/files/update"),
    REQUEST_FILE,
    REQUEST_FILE.at_path("/api/projects/{project}/files/download"),
    Endpoint::new(
        "GET",
        "/api/projects/{project}/transfers",
        READ,
        transfers::list,
    )
    .summary("Lists the caller's transfers, or all members' transfers for an owner, newest first.")
    .query(&[(
        "status",
        OneOf(&messages::TRANSFER_STATES),
        "Only transfers in this state.",
    )])
    .lists::<messages::TransferEntry>(),
    Endpoint::new(
        "GET",
        "/api/projects/{project}/transfers/{id}",
        READ,
        transfers::get,
    )
    .summary("Returns the progress of a transfer.")
    .returns::<messages::TransferEntry>(200),
    Endpoint::new(
        "PATCH",
        "/api/projects/{project}/transfers/{id}",
        READ,
        transfers::update,
    )
    .summary("Pauses, resumes or cancels a transfer, or reports its progress.")
    .takes::<messages::TransferChange>()
    .returns::<messages::TransferEntry>(200),
    Endpoint::new(
        "GET",
        "/api/projects/{project}/transfers/{id}/events",
        READ,
        transfers::events,
    )
    .summary("Lists the events of a transfer, in order.")
    .lists::<transfers::TransferEventEntry>(),
    Endpoint::new(
        "POST",
        "/api/projects/{project}/archives",
        READ,
        archives::add,
    )
    .summary(
        "Returns a URL from which several files and folders can be downloaded as a zip \
             archive.",
    )
    .takes::<archives::NewArchive>()
    .body_limit(archives::BODY_BYTES, archives::MEMORY_BYTES)
    .returns::<archives::ArchiveLink>(200),
    Endpoint::new(
        "GET",
        "/api/projects/{project}/archives/{id}",
        READ,
        archives::not_found,
    )
    .summary(
        "Returns the archive. Range requests are supported, so that an interrupted download \
             can be resumed.",
    )
    .returns_archive(),
    FOLDER,
    FOLDER.at_path("/api/projects/{project}/files-paginated"),
    Endpoint::new("GET", "/api/projects/{project}/search", READ, search::find)
        .summary("Finds files and folders by words in their name, ignoring case and accents.")
        .query(&[("q", RequiredText, "The text to search for in names.")])
        .lists::<larder_rest_proto::FileEntry>(),
    Endpoint::new("GET", "/api/search", User, cross_project::search)
        .summary("Finds files and folders in all of the caller's projects by words in their name.")
        .query(&cross_project::PARAMETERS)
        .returns::<cross_project::FoundFiles>(200)
        .large_response(),
    Endpoint::new("GET", "/api/recent", User, cross_project::recent)
        .summary("Returns the files that recently arrived or changed in any project, newest first.")
        .query(&[cross_project::LIMIT_PARAMETER])
        .returns::<cross_project::FoundFiles>(200)
        .large_response(),
    Endpoint::new("GET", "/api/photos", User, files::photos::list)
        .summary("Lists the photos and videos in all projects by date taken, newest first.")
        .query(&files::photos::PARAMETERS)
        .returns::<files::photos::PhotoPage>(200)
        .large_response(),
    Endpoint::new("GET", "/api/stars", User, cross_project::starred)
        .summary("Lists the caller's starred files and folders across all projects.")
        .lists::<cross_project::PlacedEntry>(),
    Endpoint::new(
        "PUT",
        "/api/projects/{project}/stars/{id}",
        STAR,
        cross_project::star,
    )
    .summary("Stars a file or folder. Stars are only visible to the caller."),
    Endpoint::new(
        "DELETE",
        "/api/projects/{project}/stars/{id}",
        STAR,
        cross_project::unstar,
    )
    .summary("Removes a star."),
    locks::ACQUIRE,
    locks::RELEASE,
    locks::BREAK_ALL,
    history::LIST_DELETED,
    history::RESTORE_MANY,
    history::UNDO,
    history::REVERT_UNDO,
    history::RESTORE_DELETED,
    history::PURGE_DELETED,
    history::LIST_VERSIONS,
    history::PURGE_VERSION,
    history::PURGE_VERSIONS,
    history::RESTORE_VERSION,
    history::LIST_MOMENTS,
    history::SHOW_JOB,
    history::CANCEL_JOB,
    history::REMOVE_JOB,
    EVENTS,
    EVENTS.at_path("/api/projects/{project}/project_events"),
    Endpoint::new(
        "GET",
        "/api/projects/{project}/ws",
        READ,
        events::needs_socket,
    )
    .summary("Opens a WebSocket that sends the same events as they happen.")
    .query(&[(
        "since",
        Text,
        "As for events. Without it, only later events are sent.",
    )])
    .opens_socket(),
    Endpoint::new("GET", "/api/events", User, events::needs_socket)
        .summary(
            "Opens a WebSocket that sends the events of all of the caller's projects as they \
             happen.",
        )
        .opens_socket(),
    Endpoint::new(
        "GET",
        "/api/projects/{project}/invites",
        DESCRIBE,
        invites::list,
    )
    .summary("Lists the invitations to a project that can still be accepted.")
    .lists::<messages::Invite>(),
    Endpoint::new(
        "POST",
        "/api/projects/{project}/invites",
        RecentLoginIn(ProjectAction::Manage),
        invites::add,
    )
    .summary("Invites people to a project. They do not need an account.")
    .takes::<messages::NewInvite>()
    .returns::<messages::CreatedInvite>(201),
    Endpoint::new(
        "DELETE",
        "/api/projects/{project}/invites/{id}",
        MANAGE,
        invites::remove,
    )
    .summary("Revokes an invitation. Users who have already joined with it remain members."),
    Endpoint::new("GET", "/api/projects/{project}/readers", READ, readers::get)
        .summary("Tells who can read a file or folder: members, open invitations and share links.")
        .query(&[("path", Text, "The file or folder. Defaults to the whole project.")])
        .returns::<messages::Readers>(200)
        .large_response(),
    Endpoint::new("GET", "/api/projects/{project}/shares", READ, shares::list)
        .summary("Lists the share links that the members of a project have created.")
        .query(&[(
            "path",
            Text,
            "Only the working links that reach this path, including links to folders above it and to shared copies.",
        )])
        .lists::<messages::Share>(),
    Endpoint::new("POST", "/api/projects/{project}/shares", SHARE, shares::add)
        .summary(
            "Creates a share link, which gives people without an account access to a file or \
             folder.",
        )
        .takes::<messages::NewShare>()
        .returns::<messages::CreatedShare>(201)
        .hashes_password(),
    Endpoint::new("GET", "/api/shares", User, shares::list_own)
        .summary("Lists the share links that the caller has created, across all projects.")
        .lists::<messages::Share>(),
    Endpoint::new(
        "PATCH",
        "/api/projects/{project}/shares/{id}",
        SHARE,
        shares::update,
    )
    .summary(
        "Updates a share link. Members can update their own links, and owners can update any \
             link.",
    )
    .takes::<messages::ShareUpdate>()
    .returns::<messages::Share>(200)
    .hashes_password(),
    Endpoint::new(
        "DELETE",
        "/api/projects/{project}/shares/{id}",
        SHARE,
        shares::remove,
    )
    .summary(
        "Revokes a share link. Members can revoke their own links, and owners can revoke any \
             link.",
    ),
    guests::LINK,
    guests::FOLDER,
    guests::TUS_CREATE,
    guests::TUS_OFFSET,
    guests::TUS_APPEND,
    Endpoint::new("GET", "/api/invites/{token}", Public, invites::get)
        .summary("Returns the details of an invitation.")
        .returns::<messages::Invitation>(200),
    Endpoint::new(
        "POST",
        "/api/invites/{token}/accept",
        Invitee,
        invites::accept,
    )
    .before_enrollment()
    .summary(
        "Accepts an invitation, either for the caller or for a new user who signs up with \
             it.",
    )
    .takes::<messages::NewAccount>()
    .returns::<messages::Membership>(201)
    .hashes_password(),
];
