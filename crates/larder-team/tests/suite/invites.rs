//! Invitations: how many users join with one, who can still join, and what new users may do.

use crate::support::{
    DAY, PASSWORD, SECOND, Store, add, add_project, log_in, new_project, operator, refusal, set_role, team,
    users, write,
};
use larder_core::{ErrorKind, Result, Role, Timestamp};
use larder_messages::time::rfc3339;
use larder_store::catalog::{RecordRange, RecordScan, RecordTable};
use larder_store::faulty::StoreCall;
use larder_team::{AuditFilter, Caller, Invite, Member, NewInvite, ProjectAction, SignUp, Team, retry};

/// Makes an invitation, and returns its secret.
#[track_caller]
fn invite(team: &Team, by: &Caller, project: &str, role: Role, uses: u32) -> String {
    make(team, by, project, NewInvite { role: Some(role), expires: None, uses: Some(uses) })
        .expect("the invitation is made")
}

fn make(team: &Team, by: &Caller, project: &str, new: NewInvite) -> Result<String> {
    retry(|| team.invites().make(by, project, &new)?.commit()).map(|(_, secret)| secret)
}

fn join(team: &Team, by: &Caller, secret: &str) -> Result<Member> {
    retry(|| team.invites().accept(by, secret)?.commit()).map(|joined| joined.member)
}

fn sign_up(team: &Team, name: &str, secret: &str) -> Result<Member> {
    let new = SignUp::new(name.to_owned(), PASSWORD.to_owned(), None);
    retry(|| team.invites().sign_up(secret, &new)?.commit()).map(|joined| joined.member)
}

fn open_invites(team: &Team, project: &str) -> Vec<Invite> {
    team.invites().list(&operator(), project, None, 1000).expect("the invitations are readable").items
}

fn member_count(team: &Team, project: &str) -> u64 {
    team.projects().listed(&operator(), project).expect("an admin sees it").project.record.members
}

/// Returns how many invitations are stored, whether or not they can be accepted.
fn stored(store: &Store) -> usize {
    let scan = RecordScan { table: RecordTable::Invites, index: None, range: RecordRange::All };
    store.catalog.stored_page(&scan, None, 1000).expect("the catalog answers").len()
}

#[test]
fn as_many_users_join_as_an_invitation_allows() {
    let (team, _) = team();
    let [ann] = users(&team, ["ann"]);
    let project = add_project(&team, &ann, "work").id;
    let others = users(&team, ["ben", "cat", "dan", "eve"]);
    let secret = invite(&team, &ann, &project, Role::Viewer, 3);
    let by_user = |user: &Caller| join(&team, user, &secret);
    let by_stranger = |name: &str| sign_up(&team, name, &secret);
    let outcomes: Vec<Result<Member>> = std::thread::scope(|scope| {
        let users = others.each_ref().map(|user| scope.spawn(move || by_user(user)));
        let strangers = ["fay", "gus", "hal", "ida"].map(|name| scope.spawn(move || by_stranger(name)));
        users.into_iter().chain(strangers).map(|done| done.join().expect("no panic")).collect()
    });
    let refused: Vec<ErrorKind> =
        outcomes.into_iter().filter_map(|outcome| outcome.err().map(|error| error.kind())).collect();
    assert_eq!(refused, [ErrorKind::NotFound; 5]);
    assert_eq!((member_count(&team, &project), open_invites(&team, &project).len()), (4, 0));
}

#[test]
fn a_repeated_acceptance_takes_no_further_use() {
    let (team, store) = team();
    let [ann, ben, cat] = users(&team, ["ann", "ben", "cat"]);
    let project = add_project(&team, &ann, "work").id;
    let secret = invite(&team, &ann, &project, Role::Viewer, 2);
    store.faults.fail(StoreCall::CommitAnswer, 0, 1, ErrorKind::Unavailable);
    assert_eq!(refusal(join(&team, &ben, &secret)), ErrorKind::Unavailable);
    join(&team, &ben, &secret).expect("he is a member already");
    assert_eq!(open_invites(&team, &project)[0].uses_left, 1);
    join(&team, &cat, &secret).expect("one use is left");
    join(&team, &ben, &secret).expect("he is still a member");
    team.members().remove(&ann, &project, "ben").expect("an owner may");
    assert_eq!(refusal(join(&team, &ben, &secret)), ErrorKind::NotFound);
}

#[test]
fn a_sign_up_happens_as_a_whole_or_not_at_all() {
    let (team, store) = team();
    let [ann] = users(&team, ["ann"]);
    let project = add_project(&team, &ann, "work").id;
    let secret = invite(&team, &ann, &project, Role::Editor, 2);
    for (call, is_done) in [(StoreCall::Commit, false), (StoreCall::CommitAnswer, true)] {
        store.faults.fail(call, 0, 1, ErrorKind::Unavailable);
        assert_eq!(refusal(sign_up(&team, "ben", &secret)), ErrorKind::Unavailable);
        let after_crash = store.open().expect("the team opens");
        let ben = log_in(&after_crash, "ben");
        let has_joined =
            ben.is_some_and(|ben| after_crash.access().check(&ben, &project, ProjectAction::Write).is_ok());
        let uses_left = open_invites(&after_crash, &project)[0].uses_left;
        assert_eq!((has_joined, uses_left), (is_done, if is_done { 1 } else { 2 }), "{call:?}");
    }
    assert_eq!(refusal(sign_up(&team, "ben", &secret)), ErrorKind::Exists);
    assert_eq!(open_invites(&team, &project)[0].uses_left, 1);
}

#[test]
fn after_weeks_without_power_old_invitations_are_refused() {
    let (team, store) = team();
    let [ann, ben] = users(&team, ["ann", "ben"]);
    let project = add_project(&team, &ann, "work").id;
    let invite = || invite(&team, &ann, &project, Role::Viewer, 1);
    let old = invite();
    // The clock is too far ahead to be accepted.
    store.clock.jump(40 * DAY);
    assert_eq!(open_invites(&team, &project).len(), 0);
    assert_eq!(refusal(join(&team, &ben, &old)), ErrorKind::NotFound);
    join(&team, &ben, &invite()).expect("it was made with this clock");
}

#[test]
fn each_invalid_invitation_gets_the_same_answer() {
    let (team, store) = team();
    let [ann, ben, cat] = users(&team, ["ann", "ben", "cat"]);
    let project = add_project(&team, &ann, "work").id;
    set_role(&team, &ann, &project, "ben", Role::Owner).expect("an owner may");
    let answers = |secret: &str| {
        let outcomes: [Result<()>; 3] = [
            team.invites().invitation(secret).map(drop),
            join(&team, &cat, secret).map(drop),
            sign_up(&team, "dan", secret).map(drop),
        ];
        outcomes.map(|outcome| {
            let error = outcome.expect_err("the invitation is not valid");
            (error.kind(), error.to_string())
        })
    };
    let about_nothing = answers(&"A".repeat(43));
    assert!(about_nothing.iter().all(|(kind, _)| *kind == ErrorKind::NotFound));
    assert_eq!(answers("short"), about_nothing);
    let by = |maker: &Caller| invite(&team, maker, &project, Role::Editor, 1);

    let used = by(&ann);
    sign_up(&team, "eve", &used).expect("it was not used yet");
    assert_eq!(answers(&used), about_nothing, "used up");
    let removed = by(&ann);
    let id = open_invites(&team, &project)[0].id.clone();
    assert_eq!(refusal(team.invites().remove(&ann, "home", &id)), ErrorKind::NotFound);
    team.invites().remove(&ann, &project, &id).expect("an owner may");
    assert_eq!(answers(&removed), about_nothing, "removed");
    let of_former_owner = by(&ben);
    set_role(&team, &ann, &project, "ben", Role::Editor).expect("an owner may");
    assert_eq!(answers(&of_former_owner), about_nothing, "its maker may not invite any more");
    let old = by(&ann);
    store.clock.advance(7 * DAY + SECOND);
    assert_eq!(answers(&old), about_nothing, "ended");

    let last = by(&ann);
    team.projects().delete(&ann, &project).expect("an owner may");
    assert_eq!(answers(&last), about_nothing, "the project is deleted");
    team.projects().restore(&ann, &project).expect("an owner may");
    join(&team, &cat, &last).expect("the project is back");
}

#[test]
fn members_keep_a_higher_role() {
    let (team, _) = team();
    let [ann, ben] = users(&team, ["ann", "ben"]);
    let project = add_project(&team, &ann, "work").id;
    set_role(&team, &ann, &project, "ben", Role::Viewer).expect("an owner may");
    let secret = invite(&team, &ann, &project, Role::Editor, 2);
    assert_eq!(join(&team, &ann, &secret).expect("she is a member").role, Role::Owner);
    assert_eq!(open_invites(&team, &project)[0].uses_left, 2);
    assert_eq!(join(&team, &ben, &secret).expect("he may write now").role, Role::Editor);
    assert_eq!((open_invites(&team, &project)[0].uses_left, member_count(&team, &project)), (1, 2));
    assert_eq!(refusal(join(&team, &operator(), &secret)), ErrorKind::Denied);
}

#[test]
fn invitations_have_limits() {
    let (team, store) = team();
    let [ann, ben] = users(&team, ["ann", "ben"]);
    let project = add_project(&team, &ann, "work").id;
    let now = store.clock.now();
    let later = |days: i64| Some(Timestamp(now.0 + days * DAY));
    let new = NewInvite { role: Some(Role::Viewer), expires: None, uses: Some(1) };
    for wrong in [
        NewInvite { uses: Some(0), ..new.clone() },
        NewInvite { uses: Some(1001), ..new.clone() },
        NewInvite { expires: later(0).map(rfc3339), ..new.clone() },
        NewInvite { expires: later(367).map(rfc3339), ..new.clone() },
    ] {
        assert_eq!(refusal(make(&team, &ann, &project, wrong.clone())), ErrorKind::Invalid, "{wrong:?}");
    }
    let secrets: Vec<String> = (1..100).map(|_| invite(&team, &ann, &project, Role::Viewer, 1)).collect();
    // Of several concurrent ones, one gets the last place.
    let outcomes: Vec<Result<String>> = std::thread::scope(|scope| {
        let makes = [(); 4].map(|()| scope.spawn(|| make(&team, &ann, &project, new.clone())));
        makes.into_iter().map(|made| made.join().expect("no panic")).collect()
    });
    let refused = outcomes.into_iter().filter_map(|outcome| outcome.err().map(|error| error.kind()));
    assert_eq!(refused.collect::<Vec<_>>(), [ErrorKind::Denied; 3]);
    join(&team, &ben, &secrets[0]).expect("it was not used yet");
    invite(&team, &ann, &project, Role::Viewer, 1);
    assert_eq!((refusal(make(&team, &ann, &project, new)), stored(&store)), (ErrorKind::Denied, 100));
}

#[test]
fn a_stranger_gets_projects_and_room_only_from_an_admin() {
    let (team, _) = team();
    add(&team, "root", Role::Owner);
    let root = log_in(&team, "root").expect("the password is right");
    let [ann] = users(&team, ["ann"]);
    let project = add_project(&team, &ann, "work").id;
    for (maker, name, quota_bytes) in
        [(&ann, "ben", Some(0)), (&root, "cat", None), (&operator(), "dan", None)]
    {
        let secret = invite(&team, maker, &project, Role::Editor, 1);
        sign_up(&team, name, &secret).expect("the invitation is valid");
        assert_eq!(
            team.records().user(name).expect("the user exists").record.quota_bytes,
            quota_bytes,
            "{name}"
        );
    }
    let ben = log_in(&team, "ben").expect("the password is right");
    assert_eq!(refusal(team.projects().add(&ben, new_project("mine"))), ErrorKind::QuotaExceeded);
    let own = add_project(&team, &Caller::operator("ben"), "mine").id;
    let store = |project: &str| {
        let drive = team.access().enter(&ben, project, ProjectAction::Write).expect("he may write").drive;
        write(&drive, "file", 1)
    };
    assert_eq!(refusal(store(&own)), ErrorKind::QuotaExceeded);
    store(&project).expect("others pay for it");

    // Commands on the server's machine act on behalf of `admin` by default.
    let secret = invite(&team, &ann, &project, Role::Editor, 1);
    assert_eq!(refusal(sign_up(&team, "admin", &secret)), ErrorKind::Exists);
    assert_eq!(refusal(sign_up(&team, "ann", &secret)), ErrorKind::Exists);
    assert_eq!(refusal(sign_up(&team, "a/b", &secret)), ErrorKind::Invalid);
}

#[test]
fn invitations_go_with_their_maker_project_and_time() {
    let (team, store) = team();
    let [ann, ben] = users(&team, ["ann", "ben"]);
    let project = add_project(&team, &ann, "work").id;
    set_role(&team, &ann, &project, "ben", Role::Owner).expect("an owner may");
    let lasting = || {
        let expires = Some(Timestamp(store.clock.now().0 + 300 * DAY));
        NewInvite { role: Some(Role::Viewer), expires: expires.map(rfc3339), uses: Some(1) }
    };
    make(&team, &ben, &project, lasting()).expect("an owner may");
    make(&team, &ann, &project, lasting()).expect("an owner may");
    invite(&team, &ann, &project, Role::Viewer, 1);
    assert_eq!(stored(&store), 3);
    team.remove_user(&operator(), "ben").expect("another owner remains");
    assert_eq!(stored(&store), 2);
    store.clock.advance(8 * DAY);
    team.sweep().expect("nothing fails");
    assert_eq!(stored(&store), 1);
    team.projects().delete(&ann, &project).expect("an owner may");
    store.clock.advance(31 * DAY);
    team.sweep().expect("nothing fails");
    assert_eq!(stored(&store), 0);
}

#[test]
fn the_audit_log_names_who_invited_and_who_joined() {
    let (team, _) = team();
    let [ann] = users(&team, ["ann"]);
    let project = add_project(&team, &ann, "work");
    let secret = invite(&team, &ann, &project.id, Role::Viewer, 2);
    let id = open_invites(&team, &project.id)[0].id.clone();
    sign_up(&team, "ben", &secret).expect("the invitation is valid");
    team.invites().remove(&ann, &project.id, &id).expect("an owner may");
    let filter = AuditFilter { project: Some(project.number), ..AuditFilter::default() };
    let events = team.audit().list(&ann, &filter, None, 1000).expect("an owner sees them").items;
    let mut events: Vec<_> =
        events.iter().map(|event| (&event.event[..], &event.actor[..], &event.object[..])).collect();
    events.sort_unstable();
    assert_eq!(
        events,
        [
            ("invite-made", "ann", &id[..]),
            ("invite-removed", "ann", &id[..]),
            ("member-joined", "ben", "ben"),
            ("project-added", "ann", &project.id[..]),
        ]
    );
}
