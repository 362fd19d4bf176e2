//! Long changes that go on as jobs.

use super::files::{UPDATE, names, read};
use super::{caller, ok, send};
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
