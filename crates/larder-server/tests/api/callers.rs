//! The people whose access is tested with tables: `access` has the one for the device protocol, and
//! `rest::access` the one for the REST API.

use crate::support::World;
use larder_api::AuthError;
use larder_core::{Role, Timestamp};
use larder_team::{Caller, NewMember, NewProject, NewToken, NewUser, Scopes, ServerRole, TokenKind};

/// In nanoseconds.
const SECOND: i64 = 1_000_000_000;

/// A project, and users who have sent their passwords.
pub struct People {
    /// The id of the project.
    pub project: String,
    pub viewer: Caller,
    pub editor: Caller,
    pub owner: Caller,
    /// An admin who is not a member.
    pub admin: Caller,
    /// The owner of another project, which has the same name.
    pub other: Caller,
    /// As whom requests with app passwords of the owner are sent: one that may only read, one that may also
    /// write, one that has expired, and one that was removed.
    pub tokens: [Result<Caller, AuthError>; 4],
}

impl People {
    /// Adds them to `world`. The viewer, the editor and the admin are also members of `home`.
    pub fn new(world: &World) -> Self {
        let owner = add_user(world, "olga");
        let other = add_user(world, "otto");
        let project = add_project(world, &owner, "photos");
        add_project(world, &other, "photos");
        for (user, role) in [("vic", Role::Viewer), ("ed", Role::Editor)] {
            let member = NewMember { user: user.to_owned(), role };
            let by = Caller::operator(&owner.user);
            let set = world.team.members().set(&by, &project, member).and_then(|set| set.commit());
            set.expect("the member is added");
        }
        let tokens = token_callers(world, &owner);
        let log_in = |user| {
            world
                .team
                .accounts()
                .verify(user, "secret")
                .expect("it is readable")
                .expect("the password is right")
        };
        let [viewer, editor, admin] = ["vic", "ed", "ann"].map(log_in);
        Self { project, viewer, editor, owner, admin, other, tokens }
    }
}

fn add_user(world: &World, name: &str) -> Caller {
    let new = NewUser {
        name: name.to_owned(),
        password: Some("long enough".to_owned()),
        server_role: Some(ServerRole::User),
        role: None,
        email: None,
        quota: None,
    };
    let added = world.team.accounts().add(&Caller::operator(""), new);
    added.and_then(|added| added.commit()).expect("the user is added");
    world
        .team
        .accounts()
        .verify(name, "long enough")
        .expect("the record is readable")
        .expect("the password is right")
}

fn add_project(world: &World, owner: &Caller, label: &str) -> String {
    let new = NewProject { name: label.to_owned(), quota: None, history_days: None };
    let added = world.team.projects().add(owner, new).and_then(|added| added.commit());
    added.expect("the project is added").id
}

/// Makes the tokens of `owner`: see [`People::tokens`].
fn token_callers(world: &World, owner: &Caller) -> [Result<Caller, AuthError>; 4] {
    let soon = Some(Timestamp(world.clock.now().0 + SECOND));
    let tokens = [(Scopes::Read, None), (Scopes::Write, None), (Scopes::Admin, soon), (Scopes::Admin, None)];
    let made = tokens.map(|(scopes, expires)| {
        let new = NewToken { kind: TokenKind::App, scopes, expires, ..NewToken::device("program") };
        let made = world.team.tokens().make(owner, new).and_then(|made| made.commit());
        made.expect("the token is made")
    });
    world.clock.advance(SECOND);
    world.team.tokens().remove(owner, &made[3].0.id).expect("the token is removed");
    made.map(|(_, secret)| {
        world.team.callers().token_caller(&secret).expect("the record is readable").ok_or(AuthError::Unknown)
    })
}
