//! The callers for the access tables in `access` (device protocol) and `rest::access` (REST API).

use crate::support::{PASSWORD_HASH, World};
use larder_api_common::AuthError;
use larder_core::{Role, Timestamp};
use larder_services::{Caller, NewMember, NewProject, NewToken, Scopes, TokenKind};

/// One second in nanoseconds.
const SECOND: i64 = 1_000_000_000;

/// A project, and users who have authenticated with their passwords.
pub struct People {
    /// The id of the project.
    pub project: String,
    pub viewer: Caller,
    pub editor: Caller,
    pub owner: Caller,
    /// An admin who is not a member.
    pub admin: Caller,
    /// The owner of another project, which has the same name.
    pub other_owner: Caller,
    /// The results of authenticating with the owner's app passwords, in this order: read-only,
    /// read-write, expired and revoked.
    pub tokens: [Result<Caller, AuthError>; 4],
}

impl People {
    /// Adds the project and the users to `world`. The viewer, the editor and the admin are also
    /// members of `home`.
    pub fn new(world: &World) -> Self {
        let owner = add_user(world, "olga");
        let other_owner = add_user(world, "otto");
        let project = add_project(world, &owner, "photos");
        add_project(world, &other_owner, "photos");
        for (user, role) in [("vic", Role::Viewer), ("ed", Role::Editor)] {
            let member = NewMember {
                user: user.to_owned(),
                role,
            };
            let operator = Caller::operator(&owner.user);
            let set = world
                .services
                .members()
                .set(&operator, &project, member)
                .and_then(|set| set.commit());
            set.expect("the member is added");
        }
        let tokens = token_callers(world, &owner);
        let log_in = |user| {
            world
                .services
                .accounts()
                .verify(user, "secret")
                .expect("it is readable")
                .expect("the password is right")
        };
        let [viewer, editor, admin] = ["vic", "ed", "ann"].map(log_in);
        Self {
            project,
            viewer,
            editor,
            owner,
            admin,
            other_owner,
            tokens,
        }
    }
}

fn add_user(world: &World, name: &str) -> Caller {
    world
        .services
        .accounts()
        .add_with_hash(name, None, PASSWORD_HASH)
        .expect("the user is added");
    world
        .services
        .accounts()
        .verify(name, "secret")
        .expect("the record is readable")
        .expect("the password is right")
}

fn add_project(world: &World, owner: &Caller, label: &str) -> String {
    let new = NewProject {
        name: label.to_owned(),
        quota: None,
        history_days: None,
    };
    let added = world
        .services
        .projects()
        .add(owner, new)
        .and_then(|added| added.commit());
    added.expect("the project is added").id
}

/// Creates the tokens of `owner`. See [`People::tokens`].
fn token_callers(world: &World, owner: &Caller) -> [Result<Caller, AuthError>; 4] {
    let soon = Some(Timestamp(world.clock.now().0 + SECOND));
    let tokens = [
        (Scopes::Read, None),
        (Scopes::Write, None),
        (Scopes::Admin, soon),
        (Scopes::Admin, None),
    ];
    let created = tokens.map(|(scopes, expires)| {
        let new = NewToken {
            kind: TokenKind::App,
            scopes,
            expires,
            ..NewToken::device("program")
        };
        let created = world
            .services
            .tokens()
            .create(owner, new)
            .and_then(|created| created.commit());
        created.expect("the token is created")
    });
    world.clock.advance(SECOND);
    world
        .services
        .tokens()
        .remove(owner, &created[3].0.id)
        .expect("the token is removed");
    created.map(|(_, secret)| {
        world
            .services
            .callers()
            .token_caller(&secret)
            .expect("the record is readable")
            .ok_or(AuthError::Unknown)
    })
}
