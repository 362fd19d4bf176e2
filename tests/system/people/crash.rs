//! Kills the server with SIGKILL while users change projects, members, roles, invitations, share
//! links and uploads. Acknowledged changes must survive, and a request that is retried because its
//! response was lost must have no further effect.

use crate::support::http::{Client, JSON, TestResponse};
use crate::support::scaled;
use crate::support::server::{PASSWORD, Server, TestEnv};
use larder_testkit::Random;
use serde_json::{Value, json};
use std::io;
use std::sync::mpsc;

/// How many times the server is killed by default.
const ROUNDS: u64 = 12;
/// Maximum number of acknowledged operations before a kill.
const MAX_OPS_PER_ROUND: u64 = 30;
/// The number of chunks in an upload, and the size of each chunk.
const CHUNKS: u64 = 3;
const CHUNK_BYTES: usize = 5000;
/// The roles that successive operations cycle through.
const ROLES: [&str; 3] = ["viewer", "editor", "owner"];

/// A sequence of operations of one kind. An operation's number determines what it does, and every
/// operation can be retried.
struct Workload {
    name: &'static str,
    /// Performs the operation with this number.
    perform: fn(&mut Clients, u64) -> io::Result<TestResponse>,
    /// Reads the actual state, given the number of acknowledged operations.
    actual: fn(&mut Clients, u64) -> Value,
    /// Returns the expected state after this number of operations.
    expected: fn(u64) -> Value,
}

static WORKLOADS: [Workload; 5] = [
    Workload {
        name: "members",
        perform: add,
        actual: projects,
        expected: expected_projects,
    },
    Workload {
        name: "roles",
        perform: change_role,
        actual: role,
        expected: expected_role,
    },
    Workload {
        name: "invitations",
        perform: invite,
        actual: invitations,
        expected: expected_invitations,
    },
    Workload {
        name: "share links",
        perform: share,
        actual: shares,
        expected: expected_shares,
    },
    Workload {
        name: "uploads",
        perform: upload,
        actual: uploads,
        expected: expected_uploads,
    },
];

/// The clients of one thread.
struct Clients {
    /// The owner of all projects.
    owner: Client,
    /// A user whom the owner adds, invites and removes.
    anna: Client,
}

impl Clients {
    fn new(server: &Server) -> Clients {
        Clients {
            owner: server.client(),
            anna: Client::new(server.address(), "anna", PASSWORD),
        }
    }

    /// Sends a create request with the idempotency key `key`. Repeating the key returns the same
    /// response.
    fn create(&mut self, path: &str, key: &str, body: &Value) -> io::Result<TestResponse> {
        let headers = [JSON, ("Idempotency-Key", key)];
        self.owner
            .send("POST", path, &headers, body.to_string().as_bytes())
    }

    /// Sends a create request, and returns one field of the response.
    fn create_and_get_field(
        &mut self,
        path: &str,
        key: &str,
        body: &Value,
        field: &str,
    ) -> io::Result<String> {
        let response = self.create(path, key, body)?.json();
        let text = response[field].as_str().map(str::to_owned);
        Ok(text.unwrap_or_else(|| panic!("{path}: no {field} in {response}")))
    }

    /// Reads JSON. Panics unless the request succeeds.
    #[track_caller]
    fn read(&mut self, path: &str) -> Value {
        self.owner.ok("GET", path, &[], b"").json()
    }

    /// Returns a field of each entry in a list, sorted.
    #[track_caller]
    fn list_field(&mut self, path: &str, field: &str) -> Vec<String> {
        let list = self.read(&format!("{path}?limit=1000"));
        let items = list["items"]
            .as_array()
            .unwrap_or_else(|| panic!("{path}: no list"));
        let mut values: Vec<String> = items.iter().map(|item| text(&item[field])).collect();
        values.sort_unstable();
        values
    }
}

fn text(value: &Value) -> String {
    value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned)
}

/// Even-numbered operations add a project, and odd-numbered operations add a member to it.
fn add(clients: &mut Clients, number: u64) -> io::Result<TestResponse> {
    let project = format!("p{}", number / 2);
    let (path, body) = if number.is_multiple_of(2) {
        ("/api/projects".to_owned(), json!({ "name": project }))
    } else {
        (
            format!("/api/projects/{project}/members"),
            json!({ "user": "anna", "role": "editor" }),
        )
    };
    clients.create(&path, &format!("addition-{number}"), &body)
}

/// Returns the members of each project.
fn projects(clients: &mut Clients, _: u64) -> Value {
    let names = clients.list_field("/api/projects", "name");
    let members = |name: String| {
        let members = clients.list_field(&format!("/api/projects/{name}/members"), "user");
        (name, json!(members))
    };
    Value::Object(
        names
            .into_iter()
            .filter(|name| name.starts_with('p') && name != "private")
            .map(members)
            .collect(),
    )
}

fn expected_projects(ops_done: u64) -> Value {
    let members = |project: u64| {
        let is_added = 2 * project + 1 < ops_done;
        if is_added {
            json!(["admin", "anna"])
        } else {
            json!(["admin"])
        }
    };
    let projects =
        (0..ops_done.div_ceil(2)).map(|project| (format!("p{project}"), members(project)));
    Value::Object(projects.collect())
}

fn change_role(clients: &mut Clients, number: u64) -> io::Result<TestResponse> {
    let body = json!({ "role": expected_role(number + 1) }).to_string();
    clients.owner.send(
        "PATCH",
        "/api/projects/roles/members/anna",
        &[JSON],
        body.as_bytes(),
    )
}

fn role(clients: &mut Clients, _: u64) -> Value {
    let members = clients.read("/api/projects/roles/members");
    let mut members = members["items"].as_array().expect("there is a list").iter();
    members
        .find(|member| member["user"] == "anna")
        .expect("anna is a member")["role"]
        .clone()
}

fn expected_role(ops_done: u64) -> Value {
    json!(ROLES[(ops_done % 3) as usize])
}

/// Cycles through four steps: the owner creates an invitation that two users can use, anna accepts
/// it, the owner revokes the invitation, and the owner removes her.
fn invite(clients: &mut Clients, number: u64) -> io::Result<TestResponse> {
    let path = "/api/projects/invited/invites";
    let key = format!("invitation-{}", number / 4);
    let body = json!({ "role": "viewer", "uses": 2 });
    match number % 4 {
        0 => clients.create(path, &key, &body),
        1 => {
            let token = clients.create_and_get_field(path, &key, &body, "token")?;
            let headers = [("Idempotency-Key", key.as_str())];
            clients.anna.send(
                "POST",
                &format!("/api/invites/{token}/accept"),
                &headers,
                b"",
            )
        }
        2 => {
            let id = clients.create_and_get_field(path, &key, &body, "id")?;
            clients
                .owner
                .send("DELETE", &format!("{path}/{id}"), &[], b"")
        }
        _ => clients
            .owner
            .send("DELETE", "/api/projects/invited/members/anna", &[], b""),
    }
}

/// Returns how many users can still join with each invitation, and who has joined.
fn invitations(clients: &mut Clients, _: u64) -> Value {
    let uses = clients.list_field("/api/projects/invited/invites", "uses");
    json!([
        uses,
        clients.list_field("/api/projects/invited/members", "user")
    ])
}

fn expected_invitations(ops_done: u64) -> Value {
    match ops_done % 4 {
        0 => json!([[], ["admin"]]),
        1 => json!([["2"], ["admin"]]),
        2 => json!([["1"], ["admin", "anna"]]),
        _ => json!([[], ["admin", "anna"]]),
    }
}

/// The owner shares two files, and then removes both links.
fn share(clients: &mut Clients, number: u64) -> io::Result<TestResponse> {
    let path = "/api/projects/home/shares";
    let file = number % 2;
    let key = format!("link-{}-{file}", number / 4);
    let body = json!({ "path": format!("f{file}") });
    if number % 4 < 2 {
        return clients.create(path, &key, &body);
    }
    let id = clients.create_and_get_field(path, &key, &body, "id")?;
    clients
        .owner
        .send("DELETE", &format!("{path}/{id}"), &[], b"")
}

fn shares(clients: &mut Clients, _: u64) -> Value {
    json!(clients.list_field("/api/projects/home/shares", "path"))
}

fn expected_shares(ops_done: u64) -> Value {
    match ops_done % 4 {
        0 => json!([]),
        1 => json!(["f0"]),
        2 => json!(["f0", "f1"]),
        _ => json!(["f1"]),
    }
}

/// Returns the API base path of an upload, and starts the upload if it does not exist yet. All
/// uploads target the same file.
fn upload_path(clients: &mut Clients, upload: u64) -> io::Result<String> {
    let body = json!({
        "file_name": "uploaded",
        "total_size": CHUNKS as usize * CHUNK_BYTES,
        "chunk_size": CHUNK_BYTES,
    });
    let id = clients.create_and_get_field(
        "/api/sync/upload/start",
        &format!("upload-{upload}"),
        &body,
        "upload_id",
    )?;
    Ok(format!("/api/sync/upload/{id}"))
}

/// Starts an upload, and then sends one chunk after the other.
fn upload(clients: &mut Clients, number: u64) -> io::Result<TestResponse> {
    let [upload, step] = [number / (CHUNKS + 1), number % (CHUNKS + 1)];
    let path = upload_path(clients, upload)?;
    if step == 0 {
        return clients
            .owner
            .send("GET", &format!("{path}/progress"), &[], b"");
    }
    let bytes = [("Content-Type", "application/octet-stream")];
    clients.owner.send(
        "POST",
        &format!("{path}/chunk/{}", step - 1),
        &bytes,
        &chunk(upload),
    )
}

/// Returns the content of each chunk of an upload. It is the same for all its chunks.
fn chunk(upload: u64) -> Vec<u8> {
    format!("{upload:>CHUNK_BYTES$}").into_bytes()
}

/// Returns how many uploads were published, whether the file has the content of the last of them,
/// and how many chunks of the next upload have arrived.
fn uploads(clients: &mut Clients, ops_done: u64) -> Value {
    let [upload, step] = [ops_done / (CHUNKS + 1), ops_done % (CHUNKS + 1)];
    let mut chunks = 0;
    if step > 0 {
        let path = upload_path(clients, upload).expect("the server responds");
        // Resuming publishes the file if the server was killed after the last chunk but before
        // publishing.
        let resumed = clients
            .owner
            .ok("POST", &format!("{path}/resume"), &[JSON], b"{}")
            .json();
        chunks = resumed["completed_chunks"]
            .as_u64()
            .expect("the value is a number")
            % CHUNKS;
    }
    let file = clients
        .owner
        .send("GET", "/dav/home/uploaded", &[], b"")
        .expect("the server responds");
    if file.status == 404 {
        return json!([0, true, chunks]);
    }
    let versions = clients.read("/api/projects/home/versions?path=uploaded&limit=1");
    let versions = versions["items"][0]["number"]
        .as_u64()
        .expect("the value is a number");
    json!([
        versions,
        file.body == chunk(versions - 1).repeat(CHUNKS as usize),
        chunks
    ])
}

fn expected_uploads(ops_done: u64) -> Value {
    json!([
        ops_done / (CHUNKS + 1),
        true,
        (ops_done % (CHUNKS + 1)).saturating_sub(1)
    ])
}

/// Checks that each acknowledged operation took effect exactly once. The next, unacknowledged
/// operation may also have taken effect.
#[track_caller]
fn check(server: &Server, ops_done: &[u64]) {
    let mut clients = Clients::new(server);
    for (workload, ops_done) in WORKLOADS.iter().zip(ops_done) {
        let actual = (workload.actual)(&mut clients, *ops_done);
        let is_expected = [*ops_done, ops_done + 1]
            .iter()
            .any(|ops_done| actual == (workload.expected)(*ops_done));
        assert!(
            is_expected,
            "{}: after {ops_done} operations: {actual}",
            workload.name
        );
    }
}

/// Performs operations of one kind until the server is gone. The first operation may be a retry.
/// Returns the total number of acknowledged operations.
fn perform(
    workload: &Workload,
    mut clients: Clients,
    ops_done: u64,
    acknowledged: &mpsc::Sender<()>,
) -> u64 {
    let mut number = ops_done;
    while let Ok(response) = (workload.perform)(&mut clients, number) {
        // Retrying a removal that already took effect returns 404.
        let is_done = response.is_success() || (number == ops_done && response.status == 404);
        assert!(
            is_done,
            "{}: operation {number}: {} {}",
            workload.name,
            response.status,
            response.text()
        );
        number += 1;
        // The receiver may stop listening once it has seen enough operations.
        let _ = acknowledged.send(());
    }
    number
}

/// Performs operations of all kinds concurrently, and kills the server after `op_count` of them.
/// Returns the number of acknowledged operations of each kind.
fn run_until_killed(server: Server, ops_done: &[u64], op_count: u64) -> Vec<u64> {
    let (ack_sender, acks) = mpsc::channel();
    std::thread::scope(|scope| {
        let workers: Vec<_> = WORKLOADS
            .iter()
            .zip(ops_done)
            .map(|(workload, ops_done)| {
                let clients = Clients::new(&server);
                let ack_sender = ack_sender.clone();
                scope.spawn(move || perform(workload, clients, *ops_done, &ack_sender))
            })
            .collect();
        drop(ack_sender);
        for _ in 0..op_count {
            acks.recv().expect("an acknowledgment arrives");
        }
        server.kill();
        workers
            .into_iter()
            .map(|workers| workers.join().expect("every operation succeeds"))
            .collect()
    })
}

#[test]
fn acknowledged_operations_apply_exactly_once_across_kills() {
    let mut random = Random::seeded();
    let env = TestEnv::new();
    let mut server = env.start();
    let mut owner = server.client();
    for (path, body) in [
        (
            "/api/users",
            json!({ "name": "anna", "password": PASSWORD }),
        ),
        ("/api/projects", json!({ "name": "invited" })),
        ("/api/projects", json!({ "name": "roles" })),
        (
            "/api/projects/roles/members",
            json!({ "user": "anna", "role": ROLES[0] }),
        ),
    ] {
        owner.ok("POST", path, &[JSON], body.to_string().as_bytes());
    }
    for file in ["f0", "f1"] {
        owner.ok("PUT", &format!("/dav/home/{file}"), &[], b"shared");
    }
    let mut ops_done = vec![0; WORKLOADS.len()];
    for _ in 0..scaled(ROUNDS) {
        ops_done = run_until_killed(server, &ops_done, 1 + random.below(MAX_OPS_PER_ROUND));
        server = env.start();
        check(&server, &ops_done);
    }
    println!("acknowledged operations: {ops_done:?}");
    server.stop();
    env.assert_no_panic();
}
