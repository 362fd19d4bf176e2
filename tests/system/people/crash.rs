//! Kills the server with SIGKILL while people change projects, members, roles, invitations, share links and
//! uploads. What was acknowledged must be there, and what is repeated because its answer was lost must have
//! no further effect.

use crate::support::http::{Answer, Client, JSON};
use crate::support::scaled;
use crate::support::server::{PASSWORD, Place, Server};
use larder_testkit::Random;
use serde_json::{Value, json};
use std::io;
use std::sync::mpsc;

/// How often the server is killed by default.
const ROUNDS: u64 = 12;
/// The most acknowledged acts before a kill.
const ACTS: u64 = 30;
/// The chunks of an upload, and the bytes in each.
const CHUNKS: u64 = 3;
const CHUNK_BYTES: usize = 5000;
/// The role that each act gives, over and over.
const ROLES: [&str; 3] = ["viewer", "editor", "owner"];

/// Acts of one kind. Each has a number, on which depends what it does, and it can be repeated.
struct Kind {
    name: &'static str,
    /// Does the act with this number.
    act: fn(&mut People, u64) -> io::Result<Answer>,
    /// Returns what all acts have changed, if this number of them was acknowledged.
    found: fn(&mut People, u64) -> Value,
    /// Returns what that number of acts should have changed.
    expected: fn(u64) -> Value,
}

static KINDS: [Kind; 5] = [
    Kind { name: "members", act: add, found: projects, expected: expected_projects },
    Kind { name: "roles", act: change_role, found: role, expected: expected_role },
    Kind { name: "invitations", act: invite, found: invitations, expected: expected_invitations },
    Kind { name: "share links", act: share, found: shares, expected: expected_shares },
    Kind { name: "uploads", act: upload, found: uploads, expected: expected_uploads },
];

/// The clients of one thread.
struct People {
    /// The owner of all projects.
    owner: Client,
    /// A user whom the owner adds, invites and removes.
    anna: Client,
}

impl People {
    fn of(server: &Server) -> People {
        People { owner: server.client(), anna: Client::new(server.address(), "anna", PASSWORD) }
    }

    /// Creates something. The same `key` gets the same answer again.
    fn create(&mut self, path: &str, key: &str, body: &Value) -> io::Result<Answer> {
        let headers = [JSON, ("Idempotency-Key", key)];
        self.owner.send("POST", path, &headers, body.to_string().as_bytes())
    }

    /// Returns a field of what was created with this request.
    fn created(&mut self, path: &str, key: &str, body: &Value, field: &str) -> io::Result<String> {
        let created = self.create(path, key, body)?.json();
        let text = created[field].as_str().map(str::to_owned);
        Ok(text.unwrap_or_else(|| panic!("{path}: no {field} in {created}")))
    }

    /// Reads JSON. Panics unless the request succeeds.
    #[track_caller]
    fn read(&mut self, path: &str) -> Value {
        self.owner.ok("GET", path, &[], b"").json()
    }

    /// Returns a field of each entry in a list, sorted.
    #[track_caller]
    fn listed(&mut self, path: &str, field: &str) -> Vec<String> {
        let list = self.read(&format!("{path}?limit=1000"));
        let items = list["items"].as_array().unwrap_or_else(|| panic!("{path}: no list"));
        let mut values: Vec<String> = items.iter().map(|item| text(&item[field])).collect();
        values.sort_unstable();
        values
    }
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Each second act adds a project, and the next one a member to it.
fn add(people: &mut People, number: u64) -> io::Result<Answer> {
    let project = format!("p{}", number / 2);
    let (path, body) = if number.is_multiple_of(2) {
        ("/api/projects".to_owned(), json!({ "name": project }))
    } else {
        (format!("/api/projects/{project}/members"), json!({ "user": "anna", "role": "editor" }))
    };
    people.create(&path, &format!("addition-{number}"), &body)
}

/// Returns the members of each project.
fn projects(people: &mut People, _: u64) -> Value {
    let names = people.listed("/api/projects", "name");
    let members = |name: String| {
        let members = people.listed(&format!("/api/projects/{name}/members"), "user");
        (name, json!(members))
    };
    Value::Object(names.into_iter().filter(|name| name.starts_with('p')).map(members).collect())
}

fn expected_projects(done: u64) -> Value {
    let members = |project: u64| {
        let is_added = 2 * project + 1 < done;
        if is_added { json!(["admin", "anna"]) } else { json!(["admin"]) }
    };
    let projects = (0..done.div_ceil(2)).map(|project| (format!("p{project}"), members(project)));
    Value::Object(projects.collect())
}

fn change_role(people: &mut People, number: u64) -> io::Result<Answer> {
    let body = json!({ "role": expected_role(number + 1) }).to_string();
    people.owner.send("PATCH", "/api/projects/roles/members/anna", &[JSON], body.as_bytes())
}

fn role(people: &mut People, _: u64) -> Value {
    let members = people.read("/api/projects/roles/members");
    let mut members = members["items"].as_array().expect("there is a list").iter();
    members.find(|member| member["user"] == "anna").expect("anna is a member")["role"].clone()
}

fn expected_role(done: u64) -> Value {
    json!(ROLES[(done % 3) as usize])
}

/// The owner makes an invitation for two users, anna joins with it, the owner removes her, and then the
/// invitation.
fn invite(people: &mut People, number: u64) -> io::Result<Answer> {
    let path = "/api/projects/invited/invites";
    let key = format!("invitation-{}", number / 4);
    let new = json!({ "role": "viewer", "uses": 2 });
    match number % 4 {
        0 => people.create(path, &key, &new),
        1 => {
            let token = people.created(path, &key, &new, "token")?;
            let headers = [("Idempotency-Key", key.as_str())];
            people.anna.send("POST", &format!("/api/invites/{token}/accept"), &headers, b"")
        }
        2 => people.owner.send("DELETE", "/api/projects/invited/members/anna", &[], b""),
        _ => {
            let id = people.created(path, &key, &new, "id")?;
            people.owner.send("DELETE", &format!("{path}/{id}"), &[], b"")
        }
    }
}

/// Returns how many users can still join with each invitation, and who has joined.
fn invitations(people: &mut People, _: u64) -> Value {
    let uses = people.listed("/api/projects/invited/invites", "uses");
    json!([uses, people.listed("/api/projects/invited/members", "user")])
}

fn expected_invitations(done: u64) -> Value {
    match done % 4 {
        0 => json!([[], ["admin"]]),
        1 => json!([["2"], ["admin"]]),
        2 => json!([["1"], ["admin", "anna"]]),
        _ => json!([["1"], ["admin"]]),
    }
}

/// The owner shares two files, and then removes both links.
fn share(people: &mut People, number: u64) -> io::Result<Answer> {
    let path = "/api/projects/home/shares";
    let file = number % 2;
    let key = format!("link-{}-{file}", number / 4);
    let new = json!({ "path": format!("f{file}") });
    if number % 4 < 2 {
        return people.create(path, &key, &new);
    }
    let id = people.created(path, &key, &new, "id")?;
    people.owner.send("DELETE", &format!("{path}/{id}"), &[], b"")
}

fn shares(people: &mut People, _: u64) -> Value {
    json!(people.listed("/api/projects/home/shares", "path"))
}

fn expected_shares(done: u64) -> Value {
    match done % 4 {
        0 => json!([]),
        1 => json!(["f0"]),
        2 => json!(["f0", "f1"]),
        _ => json!(["f1"]),
    }
}

/// Returns the path of the calls for an upload, which it starts if there is none yet. All are to the same
/// file.
fn upload_path(people: &mut People, upload: u64) -> io::Result<String> {
    let new = json!({
        "file_name": "uploaded",
        "total_size": CHUNKS as usize * CHUNK_BYTES,
        "chunk_size": CHUNK_BYTES,
    });
    let id = people.created("/api/sync/upload/start", &format!("upload-{upload}"), &new, "upload_id")?;
    Ok(format!("/api/sync/upload/{id}"))
}

/// Starts an upload, and then sends one chunk after the other.
fn upload(people: &mut People, number: u64) -> io::Result<Answer> {
    let [upload, step] = [number / (CHUNKS + 1), number % (CHUNKS + 1)];
    let path = upload_path(people, upload)?;
    if step == 0 {
        return people.owner.send("GET", &format!("{path}/progress"), &[], b"");
    }
    let bytes = [("Content-Type", "application/octet-stream")];
    people.owner.send("POST", &format!("{path}/chunk/{}", step - 1), &bytes, &chunk(upload))
}

/// Returns the content of each chunk of an upload. It is the same for all its chunks.
fn chunk(upload: u64) -> Vec<u8> {
    format!("{upload:>CHUNK_BYTES$}").into_bytes()
}

/// Returns how many uploads were published, whether the file has the content of the last of them, and how
/// many chunks of the next upload have arrived.
fn uploads(people: &mut People, done: u64) -> Value {
    let [upload, step] = [done / (CHUNKS + 1), done % (CHUNKS + 1)];
    let mut chunks = 0;
    if step > 0 {
        let path = upload_path(people, upload).expect("the server answers");
        // Publishes the file if the server was killed between the last chunk and that.
        let resumed = people.owner.ok("POST", &format!("{path}/resume"), &[JSON], b"{}").json();
        chunks = resumed["completed_chunks"].as_u64().expect("there is a number") % CHUNKS;
    }
    let file = people.owner.send("GET", "/dav/home/uploaded", &[], b"").expect("the server answers");
    if file.status == 404 {
        return json!([0, true, chunks]);
    }
    let versions = people.read("/api/projects/home/versions?path=uploaded&limit=1");
    let versions = versions["items"][0]["number"].as_u64().expect("there is a number");
    json!([versions, file.body == chunk(versions - 1).repeat(CHUNKS as usize), chunks])
}

fn expected_uploads(done: u64) -> Value {
    json!([done / (CHUNKS + 1), true, (done % (CHUNKS + 1)).saturating_sub(1)])
}

/// Checks that the acknowledged acts of each kind had their effect once. The next act may have had it, too.
#[track_caller]
fn check(server: &Server, done: &[u64]) {
    let mut people = People::of(server);
    for (kind, done) in KINDS.iter().zip(done) {
        let found = (kind.found)(&mut people, *done);
        let is_right = [*done, done + 1].iter().any(|done| found == (kind.expected)(*done));
        assert!(is_right, "{}: after {done} acts: {found}", kind.name);
    }
}

/// Does acts of one kind, the first of which may have been done before. Returns how many of all were
/// acknowledged once the server is gone.
fn act(kind: &Kind, mut people: People, done: u64, acknowledged: &mpsc::Sender<()>) -> u64 {
    let mut number = done;
    while let Ok(answer) = (kind.act)(&mut people, number) {
        // What is removed cannot be found again.
        let is_done = answer.is_success() || (number == done && answer.status == 404);
        assert!(is_done, "{}: act {number}: {} {}", kind.name, answer.status, answer.text());
        number += 1;
        // The other end is closed once it has seen enough.
        let _ = acknowledged.send(());
    }
    number
}

/// Does acts of all kinds at the same time, and kills the server after `acts` of them. Returns how many of
/// each kind were acknowledged.
fn act_until_killed(server: Server, done: &[u64], acts: u64) -> Vec<u64> {
    let (acknowledged, are_acknowledged) = mpsc::channel();
    std::thread::scope(|scope| {
        let acting: Vec<_> = KINDS
            .iter()
            .zip(done)
            .map(|(kind, done)| {
                let people = People::of(&server);
                let acknowledged = acknowledged.clone();
                scope.spawn(move || act(kind, people, *done, &acknowledged))
            })
            .collect();
        drop(acknowledged);
        for _ in 0..acts {
            are_acknowledged.recv().expect("the server lives");
        }
        server.kill();
        acting.into_iter().map(|acting| acting.join().expect("every act succeeds")).collect()
    })
}

#[test]
fn kills_lose_no_acknowledged_act_and_double_none() {
    let mut random = Random::seeded();
    let place = Place::new();
    let mut server = place.start();
    let mut owner = server.client();
    for (path, body) in [
        ("/api/users", json!({ "name": "anna", "password": PASSWORD })),
        ("/api/projects", json!({ "name": "invited" })),
        ("/api/projects", json!({ "name": "roles" })),
        ("/api/projects/roles/members", json!({ "user": "anna", "role": ROLES[0] })),
    ] {
        owner.ok("POST", path, &[JSON], body.to_string().as_bytes());
    }
    for file in ["f0", "f1"] {
        owner.ok("PUT", &format!("/dav/home/{file}"), &[], b"shared");
    }
    let mut done = vec![0; KINDS.len()];
    for _ in 0..scaled(ROUNDS) {
        done = act_until_killed(server, &done, 1 + random.below(ACTS));
        server = place.start();
        check(&server, &done);
    }
    println!("acknowledged acts: {done:?}");
    server.stop();
    place.assert_no_panic();
}
