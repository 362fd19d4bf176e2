//! Tests long-running changes that continue as background jobs.

use crate::rest::files::{UPDATE, names, read};
use crate::rest::{caller, ok, send};
use crate::support::{TestResponse, World};
use larder_core::NodeId;
use larder_services::Caller;
use serde_json::{Value, json};
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// Copies the folder `a` with `Prefer: respond-async`.
fn copy(world: &World, requester: &Caller, to: &str) -> TestResponse {
    let body = json!({ "deltas": [{ "op": "copy", "path": "a", "to": to }] });
    send(
        world,
        Ok(requester),
        &format!("POST {UPDATE}"),
        &[("Prefer", "wait=1, respond-async")],
        &body,
    )
}

/// Starts a copy of 1,501 entries whose first commit blocks until the returned sender is signaled.
/// Also returns the job's URL.
fn blocked_copy(world: &World, requester: &Caller) -> (String, mpsc::Sender<()>) {
    let folder = world.folder(NodeId::ROOT, "a");
    for number in 0..1500 {
        world.put(folder.id, &number.to_string(), b"");
    }
    let (resume, wait) = mpsc::channel();
    world.faults.before_next_commit(Box::new(move || {
        wait.recv().expect("the test resumes the commit")
    }));
    let response = copy(world, requester, "b");
    assert_eq!(
        (response.status, response.header("preference-applied")),
        (202, Some("respond-async"))
    );
    (
        response
            .header("location")
            .expect("the job has a URL")
            .to_owned(),
        resume,
    )
}

/// Polls a job until its state satisfies `is_wanted`.
fn state(
    world: &World,
    requester: &Caller,
    job: &str,
    is_wanted: impl Fn(&Value) -> bool,
) -> Value {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let state = ok(world, requester, &format!("GET {job}"), Value::Null);
        if is_wanted(&state) {
            return state;
        }
        assert!(Instant::now() < deadline, "{state}");
    }
}

#[test]
fn long_copy_reports_progress_and_its_result() {
    let world = World::new();
    let [ann, ed] = ["ann", "ed"].map(|user| caller(&world, user));
    let (job, resume) = blocked_copy(&world, &ann);
    assert!(
        state(&world, &ann, &job, |state| state["done"].as_u64()
            >= Some(1000))["status"]
            .is_null()
    );
    for method in ["GET", "DELETE"] {
        send(
            &world,
            Ok(&ed),
            &format!("{method} {job}"),
            &[],
            &Value::Null,
        )
        .assert_problem(404, "not-found");
    }

    resume.send(()).expect("the copy waits");
    let finished = state(&world, &ann, &job, |state| !state["status"].is_null());
    assert_eq!(
        (
            &finished["status"],
            &finished["response"]["results"][0]["path"]
        ),
        (&json!(200), &json!("b"))
    );
    assert_eq!(read(&world, &ann, "entries?path=b")["total"], 1500);
    ok(&world, &ann, &format!("DELETE {job}"), Value::Null);
    send(&world, Ok(&ann), &format!("GET {job}"), &[], &Value::Null)
        .assert_problem(404, "not-found");
}

#[test]
fn long_undo_reports_its_phase_and_total() {
    let world = World::new();
    let ann = caller(&world, "ann");
    world.clock.advance(1_000_000_000);
    for file in ["a", "b", "c"] {
        world.put(NodeId::ROOT, file, b"");
    }
    let (resume, wait) = mpsc::channel();
    world.faults.before_next_commit(Box::new(move || {
        wait.recv().expect("the test resumes the commit")
    }));
    let body = json!({ "since": "2026-01-01T00:00:01Z" });
    let prefer = [("Prefer", "respond-async")];
    let response = send(
        &world,
        Ok(&ann),
        "POST /api/projects/home/undo",
        &prefer,
        &body,
    );
    let job = response.header("location").expect("the job has a URL");
    let blocked = state(&world, &ann, job, |state| {
        state["phase"] == "applying" && state["done"] == 3
    });
    assert_eq!(
        (&blocked["total"], &blocked["status"]),
        (&json!(3), &Value::Null)
    );
    resume.send(()).expect("the undo waits");
    assert_eq!(
        state(&world, &ann, job, |state| !state["status"].is_null())["response"]["removed"],
        3
    );
}

#[test]
fn canceled_copy_leaves_nothing_behind() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let (job, resume) = blocked_copy(&world, &ann);
    state(&world, &ann, &job, |state| {
        state["done"].as_u64() >= Some(1000)
    });
    ok(&world, &ann, &format!("POST {job}/cancel"), Value::Null);
    resume.send(()).expect("the copy waits");
    let finished = state(&world, &ann, &job, |state| !state["status"].is_null());
    assert_eq!(
        finished["response"]["results"][0]["problem"]["message"], "the operation was canceled",
        "{finished}"
    );
    assert_eq!(names(&read(&world, &ann, "entries")), ["a"]);
}

#[test]
fn restore_stops_when_its_user_loses_access() {
    let world = World::new();
    let [ann, ed] = ["ann", "ed"].map(|user| caller(&world, user));
    let folder = world.folder(NodeId::ROOT, "a");
    for number in 0..1500 {
        world.put(folder.id, &number.to_string(), b"");
    }
    // Copying an earlier state of the folder takes several commits, and does not check access by
    // itself.
    let (resume, wait) = mpsc::channel();
    let (report_blocked, blocked) = mpsc::channel();
    world.faults.before_next_commit(Box::new(move || {
        report_blocked.send(()).expect("the test waits");
        wait.recv().expect("the test resumes the commit");
    }));
    let body = json!({ "path": "a", "at": "2100-01-01T00:00:00Z", "to": "b" });
    let prefer = [("Prefer", "respond-async")];
    let response = send(
        &world,
        Ok(&ed),
        "POST /api/projects/home/versions/restore",
        &prefer,
        &body,
    );
    let job = response.header("location").expect("the job has a URL");
    // Progress is reported before the commit, so waiting for progress could block the role change
    // instead.
    blocked
        .recv_timeout(Duration::from_secs(60))
        .expect("the restore commits");

    std::thread::scope(|scope| {
        let resume = resume;
        // The response to this request waits for the blocked commit.
        scope.spawn(|| {
            ok(
                &world,
                &ann,
                "PATCH /api/projects/home/members/ed",
                json!({ "role": "viewer" }),
            )
        });
        state(&world, &ed, job, |state| state["cancelled"] == true);
        resume.send(()).expect("the restore waits");
    });
    assert_eq!(
        state(&world, &ed, job, |state| !state["status"].is_null())["status"],
        503
    );
    assert_eq!(names(&read(&world, &ann, "entries")), ["a"]);
}
