//! Without the code, neither a third person nor the relay learns or changes what shells send.

use super::{LIMIT_S, Sender, World, without_drive};
use crate::support::http::{Answer, Client};
use crate::support::process;
use crate::support::proxy::contains;
use crate::support::world::MIB;
use serde_json::{Value, json};
use std::fs;

const SECRET: &str = "meet me at the old oak. ";

/// Gives the sender a folder with a long text.
fn write_secret(world: &World) {
    fs::write(world.file("plans/secret.txt", 0), SECRET.repeat(2 * MIB / SECRET.len()))
        .expect("it is written");
}

/// A program in the room that has only what the server has: the proof, but not the code.
struct Relay {
    client: Client,
    room: String,
    token: String,
}

impl Relay {
    /// Joins with the proof in `recorded`.
    fn join(world: &World, sender: &Sender, recorded: &[u8]) -> Relay {
        let text = String::from_utf8_lossy(recorded);
        let proof = &text.split_once(r#""proof":""#).expect("the proof was sent").1[..64];
        let room = format!("/api/rooms/{}", &sender.field("code")[..4]);
        let mut relay =
            Relay { client: Client::anonymous(world.server.address()), room, token: "7".repeat(64) };
        assert_eq!(relay.call("POST", "/join", &json!({ "proof": proof })).status, 200);
        relay
    }

    fn call(&mut self, method: &str, below: &str, body: &Value) -> Answer {
        let fields = [("Content-Type", "application/json"), ("Larder-Room", &self.token)];
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let answer = self.client.send(method, &format!("{}{below}", self.room), &fields, body.as_bytes());
        // The server breaks off the content of a transfer that is cancelled.
        answer.unwrap_or(Answer { status: 0, headers: Vec::new(), body: Vec::new() })
    }

    /// Accepts the offer without a signature, and asks for the content.
    fn take(&mut self) -> Answer {
        let offer = self.call("GET", "", &Value::Null).json()["transfers"][0]["offer_id"].clone();
        let path =
            |id: &Value, end: &str| format!("/file-transfer/{}/{end}", id.as_str().expect("there is an id"));
        let transfer = self.call("POST", &path(&offer, "accept"), &json!({})).json();
        self.call("GET", &path(&transfer["transfer_id"], "content"), &Value::Null)
    }
}

#[test]
fn a_wrong_code_shows_nothing_of_a_room() {
    let world = World::new();
    write_secret(&world);
    let sender = world.send(&["plans"]);
    let link = world.link(&sender);
    let (room, _) = link.split_once('#').expect("the link has words");
    world.down.record();
    for (words, code, why) in [("zoo-zoo-zoo-zoo", 1, "check the code"), ("zoo-zoo-zoo-zooo", 2, "zooo")] {
        let wrong =
            process::run(&mut without_drive(&world.ben, &["receive", &format!("{room}#{words}")]), LIMIT_S);
        assert!(wrong.code() == code && wrong.stderr.contains(why), "{wrong}");
    }
    let seen = world.down.record();
    assert!(!seen.is_empty() && !contains(&seen, "plans") && !contains(&seen, "admin"));
    world.receive(&sender).ok();
    sender.succeeds();
}

#[test]
fn a_relay_cannot_read_what_shells_send() {
    let world = World::new();
    write_secret(&world);
    world.up.record();
    let sender = world.send(&["plans"]);
    let mut seen = world.up.record();
    let taken = Relay::join(&world, &sender, &seen).take();
    assert!(!contains(&taken.body, SECRET));
    assert!(sender.next("failed")["why"].as_str().is_some_and(|why| why.contains("not signed")));
    world.receive(&sender).ok();
    let words = sender.field("code")[5..].to_owned();
    sender.succeeds();
    world.assert_arrived("plans");
    seen.extend(world.up.record());
    assert!(seen.len() > 2 * MIB && !contains(&seen, SECRET) && !contains(&seen, &words));

    // Only the user can allow it.
    let sender = world.send(&["plans", "--plain"]);
    assert!(contains(&Relay::join(&world, &sender, &world.up.record()).take().body, SECRET));
    assert_eq!(sender.next("accepted")["encrypted"], false);
    assert_eq!(sender.next("delivered")["verified"], false);
    assert_eq!(sender.process.ended().code(), Some(0));
}

#[test]
fn a_relay_cannot_change_what_shells_send() {
    let world = World::new();
    write_secret(&world);
    let sender = world.send(&["plans"]);
    let refused = |why: &str| {
        let refused = world.receive(&sender);
        assert!(refused.code() == 1 && refused.stderr.contains(why), "{why}: {refused}");
        assert!(world.names().iter().all(|name| name == ".plans.larder-part"), "{:?}", world.names());
    };
    world.down.corrupt_content(true);
    refused("wrong content");
    world.down.corrupt_content(false);
    // A field with another name is missing.
    for (edit, why) in [
        ([r#""filename":"plans""#, r#""filename":"plant""#], "not signed"),
        (["secret.txt", "secret.exe"], "not signed"),
        ([r#""file_count""#, r#""file_xxxxx""#], "not signed"),
        ([r#""offer_sealed""#, r#""offer_xxxxxx""#], "not signed"),
        ([r#""sealed""#, r#""xxxxxx""#], "not encrypted"),
        // The second piece takes the place of the first one.
        (["bytes=0-", "bytes=983080-"], "wrong content"),
        ([r#""hash_signature""#, r#""hash_xxxxxxxxx""#], "hash is not signed"),
    ] {
        world.down.edit(Some(edit));
        refused(why);
    }
    world.down.edit(None);
    fs::remove_dir_all(world.ben.path("in")).expect("the part is removed");
    world.down.corrupt_pieces(1);
    let corrupted = world.down.corrupted();
    world.receive(&sender).ok();
    assert_eq!(world.down.corrupted(), corrupted + 1, "a wrong piece is sent again");
    sender.succeeds();
    world.assert_arrived("plans");
}

#[test]
fn a_relay_cannot_change_what_is_sent_without_seals() {
    let world = World::new();
    write_secret(&world);
    let sender = world.send(&["plans", "--plain"]);
    world.down.corrupt_content(true);
    let refused = world.receive(&sender);
    assert!(refused.code() == 1 && refused.stderr.contains("wrong content"), "{refused}");
    assert!(world.names().is_empty());
    assert_eq!(sender.next("failed")["why"], "the content was changed on its way");
}

#[test]
fn a_name_adds_no_line_to_an_error() {
    let world = World::new();
    world.file("a\nforged", 2 * MIB);
    let sender = world.send(&["a\nforged"]);
    world.down.corrupt_content(true);
    let refused = process::run(&mut without_drive(&world.ben, &["receive", &world.link(&sender)]), LIMIT_S);
    assert!(refused.stderr.contains("a\\x0aforged arrived with wrong content"), "{refused}");
}

#[test]
fn what_is_damaged_before_the_server_reaches_no_browser() {
    let world = World::new();
    write_secret(&world);
    world.up.record();
    let sender = world.send(&["plans", "--plain"]);
    // Like a browser, it takes the content without seals, and compares no hash.
    let mut browser = Relay::join(&world, &sender, &world.up.record());
    world.up.edit(Some(["old oak", "old elm"]));
    assert!(!contains(&browser.take().body, "old elm"));
    assert!(sender.next("failed")["why"].as_str().is_some_and(|why| why.contains("wrong checksum")));
    world.up.edit(None);
    assert!(browser.take().body == SECRET.repeat(2 * MIB / SECRET.len()).as_bytes());
    assert_eq!(sender.process.ended().code(), Some(0));
}

#[test]
fn a_piece_that_is_refused_for_good_ends_its_sender() {
    let world = World::new();
    world.file("note", 5);
    let sender = world.send(&["note", "--plain"]);
    world.up.edit(Some(["sha-256=:", "sha-999=:"]));
    let ended = world.receive(&sender);
    assert!(ended.stderr.contains("the sender cannot go on"), "{ended}");
    assert_eq!(sender.process.ended().code(), Some(2));
}
