//! Long changes that go on as jobs.

use crate::rest::files::{UPDATE, names, read};
use crate::rest::{caller, ok, send};
use crate::support::{Answer, World};
use larder_core::NodeId;
use larder_team::Caller;
use serde_json::{Value, json};
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// Copies the folder `a`, and prefers a job.
fn copy(world: &World, by: &Caller, to: &str) -> Answer {
    let body = json!({ "deltas": [{ "op": "copy", "path": "a", "to": to }] });
    send(world, Ok(by), &format!("POST {UPDATE}"), &[("Prefer", "wait=1, respond-async")], &body)
}

/// Begins a copy of 1,501 entries whose first commit waits for a message. Returns the address of its job.
fn held_copy(world: &World, by: &Caller) -> (String, mpsc::Sender<()>) {
    let folder = world.folder(NodeId::ROOT, "a");
    for number in 0..1500 {
        world.put(folder.id, &number.to_string(), b"");
    }
    let (go_on, wait) = mpsc::channel();
    world.faults.before_next_commit(Box::new(move || wait.recv().expect("the test goes on")));
    let answer = copy(world, by, "b");
    assert_eq!((answer.status, answer.header("preference-applied")), (202, Some("respond-async")));
    (answer.header("location").expect("the job has an address").to_owned(), go_on)
}

/// Asks for the state of a job until it is as wanted.
fn state(world: &World, by: &Caller, job: &str, is_wanted: impl Fn(&Value) -> bool) -> Value {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let state = ok(world, by, &format!("GET {job}"), Value::Null);
        if is_wanted(&state) {
            return state;
        }
        assert!(Instant::now() < deadline, "{state}");
    }
}

#[test]
fn a_long_copy_says_how_far_it_is_and_answers_later() {
    let world = World::new();
    let [ann, ed] = ["ann", "ed"].map(|user| caller(&world, user));
    let (job, go_on) = held_copy(&world, &ann);
    assert!(state(&world, &ann, &job, |state| state["done"].as_u64() >= Some(1000))["status"].is_null());
    for method in ["GET", "DELETE"] {
        send(&world, Ok(&ed), &format!("{method} {job}"), &[], &Value::Null).is_problem(404, "not-found");
    }

    go_on.send(()).expect("the copy waits");
    let ended = state(&world, &ann, &job, |state| !state["status"].is_null());
    assert_eq!((&ended["status"], &ended["answer"]["results"][0]["path"]), (&json!(200), &json!("b")));
    assert_eq!(read(&world, &ann, "entries?path=b")["total"], 1500);
    ok(&world, &ann, &format!("DELETE {job}"), Value::Null);
    send(&world, Ok(&ann), &format!("GET {job}"), &[], &Value::Null).is_problem(404, "not-found");
}

#[test]
fn a_cancelled_copy_leaves_nothing() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let (job, go_on) = held_copy(&world, &ann);
    state(&world, &ann, &job, |state| state["done"].as_u64() >= Some(1000));
    ok(&world, &ann, &format!("POST {job}/cancel"), Value::Null);
    go_on.send(()).expect("the copy waits");
    let ended = state(&world, &ann, &job, |state| !state["status"].is_null());
    assert_eq!(ended["answer"]["results"][0]["problem"]["what"], "the operation was cancelled", "{ended}");
    assert_eq!(names(&read(&world, &ann, "entries")), ["a"]);
}

#[test]
fn a_restore_ends_with_the_access_of_its_user() {
    let world = World::new();
    let [ann, ed] = ["ann", "ed"].map(|user| caller(&world, user));
    let folder = world.folder(NodeId::ROOT, "a");
    for number in 0..1500 {
        world.put(folder.id, &number.to_string(), b"");
    }
    // A copy of what the folder was takes several commits, and checks no access by itself.
    let (go_on, wait) = mpsc::channel();
    world.faults.before_next_commit(Box::new(move || wait.recv().expect("the test goes on")));
    let body = json!({ "path": "a", "at": "2100-01-01T00:00:00Z", "to": "b" });
    let prefer = [("Prefer", "respond-async")];
    let answer = send(&world, Ok(&ed), "POST /api/projects/home/versions/restore", &prefer, &body);
    let job = answer.header("location").expect("the job has an address");
    state(&world, &ed, job, |state| state["done"].as_u64() >= Some(1000));

    std::thread::scope(|scope| {
        let go_on = go_on;
        // Its answer waits for the commit that is held.
        scope.spawn(|| ok(&world, &ann, "PATCH /api/projects/home/members/ed", json!({ "role": "viewer" })));
        state(&world, &ed, job, |state| state["cancelled"] == true);
        go_on.send(()).expect("the restore waits");
    });
    assert_eq!(state(&world, &ed, job, |state| !state["status"].is_null())["status"], 503);
    assert_eq!(names(&read(&world, &ann, "entries")), ["a"]);
}
