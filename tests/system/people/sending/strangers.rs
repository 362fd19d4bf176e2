//! Tests that without the code, neither a third party nor the relay can read or modify a
//! command-line transfer.

use super::{Sender, TIMEOUT_S, World, without_drive};
use crate::support::http::{Client, TestResponse};
use crate::support::process;
use crate::support::proxy::contains;
use crate::support::world::MIB;
use crate::support::{missing_requirement, skip};
use serde_json::{Value, json};
use std::fs;

const SECRET: &str = "meet me at the old oak. ";

/// Gives the sender a folder with a long text.
fn write_secret(world: &World) {
    fs::write(
        world.create_file("plans/secret.txt", 0),
        SECRET.repeat(2 * MIB / SECRET.len()),
    )
    .expect("it is written");
}

/// A room participant that knows only what the server knows: the proof that the sender presented to
/// join the room, but not the code from which it is derived.
struct Relay {
    client: Client,
    room: String,
    token: String,
}

impl Relay {
    /// Joins the sender's room, using the proof that is found in the recorded traffic `recorded`.
    fn join(world: &World, sender: &Sender, recorded: &[u8]) -> Relay {
        let text = String::from_utf8_lossy(recorded);
        let proof = &text
            .split_once(r#""proof":""#)
            .expect("the proof was sent")
            .1[..64];
        let room = format!("/api/rooms/{}", &sender.field("code")[..4]);
        let mut relay = Relay {
            client: Client::anonymous(world.server.address()),
            room,
            token: "7".repeat(64),
        };
        assert_eq!(
            relay
                .call("POST", "/join", &json!({ "proof": proof }))
                .status,
            200
        );
        relay
    }

    fn call(&mut self, method: &str, subpath: &str, body: &Value) -> TestResponse {
        let fields = [
            ("Content-Type", "application/json"),
            ("Larder-Room", &self.token),
        ];
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let response = self.client.send(
            method,
            &format!("{}{subpath}", self.room),
            &fields,
            body.as_bytes(),
        );
        // The server aborts the response body of a canceled transfer.
        response.unwrap_or(TestResponse {
            status: 0,
            headers: Vec::new(),
            body: Vec::new(),
        })
    }

    /// Accepts the offer without a signature, and asks for the content.
    fn download(&mut self) -> TestResponse {
        let offer = self.call("GET", "", &Value::Null).json()["transfers"][0]["offer_id"].clone();
        let path = |id: &Value, action: &str| {
            format!(
                "/file-transfer/{}/{action}",
                id.as_str().expect("there is an id")
            )
        };
        let transfer = self
            .call("POST", &path(&offer, "accept"), &json!({}))
            .json();
        self.call(
            "GET",
            &path(&transfer["transfer_id"], "content"),
            &Value::Null,
        )
    }
}

/// Offers `photo.jpg`, and then `bin` in the same room.
fn two_offers(world: &World) -> [Sender; 2] {
    world.create_file("photo.jpg", 10);
    world.create_file("bin/sudo", 10);
    let photo = world.send(&["photo.jpg", "--keep"]);
    let planted = world.send(&["bin", "--keep", "--room", photo.field("link")]);
    [photo, planted]
}

#[test]
fn script_receives_only_the_first_offer() {
    let world = World::new();
    let [photo, _planted] = &two_offers(&world);
    let running = process::start(&mut without_drive(&world.ben, &["receive", "-", "in"]));
    let output = running.feed(world.link(photo).as_bytes()).finish(TIMEOUT_S);
    assert!(
        output.code() == 1 && output.stderr.contains("also offers \"bin\""),
        "{output}"
    );
    assert_eq!(world.names(), ["photo.jpg"]);
    process::run(world.receiver(photo).arg("--yes"), TIMEOUT_S).ok();
    assert!(world.ben.path("in/bin/sudo").exists());
}

#[test]
fn terminal_asks_about_each_offer() {
    if let Some(why) = missing_requirement(false, &["script"]) {
        return skip(&why);
    }
    let world = World::new();
    let [photo, _planted] = &two_offers(&world);
    let dir = world.ben.path("in").display().to_string();
    let mut running = process::start(&mut process::on_terminal(&without_drive(
        &world.ben,
        &["receive", "-", &dir],
    )));
    running.write(format!("{}\nn\ny\n", world.link(photo)).as_bytes());
    let output = running.finish(TIMEOUT_S).ok();
    assert!(
        output.stdout.contains("offers photo.jpg (10 B)"),
        "{output}"
    );
    assert_eq!(world.names(), ["bin"]);
}

#[test]
fn wrong_code_reveals_nothing_about_a_room() {
    let world = World::new();
    write_secret(&world);
    let sender = world.send(&["plans"]);
    let link = world.link(&sender);
    let (room, _) = link.split_once('#').expect("the link has words");
    world.receiver_proxy.record();
    for (words, code, reason) in [
        ("zoo-zoo-zoo-zoo", 1, "check the code"),
        ("zoo-zoo-zoo-zooo", 2, "zooo"),
    ] {
        let wrong = process::run(
            &mut without_drive(&world.ben, &["receive", &format!("{room}#{words}")]),
            TIMEOUT_S,
        );
        assert!(
            wrong.code() == code && wrong.stderr.contains(reason),
            "{wrong}"
        );
    }
    let recorded = world.receiver_proxy.record();
    assert!(!recorded.is_empty() && !contains(&recorded, "plans") && !contains(&recorded, "admin"));
    world.receive(&sender).ok();
    sender.assert_succeeds();
}

#[test]
fn long_code_works_like_a_short_one() {
    let world = World::new();
    world.create_file("letter", 10);
    let sender = world.send(&["letter", "--long-code"]);
    assert_eq!(sender.field("code").split('-').count(), 13);
    world.receive(&sender).ok();
    sender.assert_succeeds();
    world.assert_arrived("letter");
}

#[test]
fn relay_cannot_read_a_cli_transfer() {
    let world = World::new();
    write_secret(&world);
    world.sender_proxy.record();
    let sender = world.send(&["plans"]);
    let mut recorded = world.sender_proxy.record();
    let downloaded = Relay::join(&world, &sender, &recorded).download();
    assert!(!contains(&downloaded.body, SECRET));
    assert!(
        sender.next_event("failed")["reason"]
            .as_str()
            .is_some_and(|reason| reason.contains("not signed"))
    );
    world.receive(&sender).ok();
    let words = sender.field("code")[5..].to_owned();
    sender.assert_succeeds();
    world.assert_arrived("plans");
    recorded.extend(world.sender_proxy.record());
    assert!(
        recorded.len() > 2 * MIB && !contains(&recorded, SECRET) && !contains(&recorded, &words)
    );
    let content = SECRET.repeat(2 * MIB / SECRET.len());
    let hash = blake3::hash(content.as_bytes()).to_string();
    assert!(
        !contains(&recorded, &hash),
        "the hash would let the server guess the content"
    );

    // Only the user can allow an unencrypted transfer.
    let sender = world.send(&["plans", "--plain"]);
    assert!(contains(
        &Relay::join(&world, &sender, &world.sender_proxy.record())
            .download()
            .body,
        SECRET
    ));
    assert_eq!(sender.next_event("accepted")["encrypted"], false);
    assert_eq!(sender.next_event("delivered")["verified"], false);
    assert_eq!(sender.process.exit_status().code(), Some(0));
}

#[test]
fn relay_cannot_modify_a_cli_transfer() {
    let world = World::new();
    write_secret(&world);
    let sender = world.send(&["plans"]);
    let modifications = || world.receiver_proxy.corrupted_bytes() + world.receiver_proxy.edits();
    let rejected = |reason: &str| {
        let before = modifications();
        let rejected = world.receive(&sender);
        assert!(
            modifications() > before,
            "the proxy modified nothing: {reason}: {rejected}"
        );
        assert!(
            rejected.code() == 1 && rejected.stderr.contains(reason),
            "{reason}: {rejected}"
        );
        assert!(
            world
                .names()
                .iter()
                .all(|name| name == ".plans.larder-part"),
            "{:?}",
            world.names()
        );

        // A receiver that resumes would not request the part that the next attack is aimed at.
        if world.ben.path("in").exists() {
            fs::remove_dir_all(world.ben.path("in")).expect("the part is removed");
        }
    };

    world.receiver_proxy.corrupt_content(true);
    rejected("arrived corrupted");
    world.receiver_proxy.corrupt_content(false);
    // Renaming a field, while keeping its length, has the same effect as removing it.
    for (edit, reason) in [
        (
            [r#""filename":"plans""#, r#""filename":"plant""#],
            "not signed",
        ),
        (["secret.txt", "secret.exe"], "not signed"),
        ([r#""file_count""#, r#""file_xxxxx""#], "not signed"),
        ([r#""offer_sealed""#, r#""offer_xxxxxx""#], "not signed"),
        ([r#""sealed""#, r#""xxxxxx""#], "encryption differs"),
        // Substitute the second part for the first.
        (["bytes=0-", "bytes=983080-"], "arrived corrupted"),
        (
            [r#"null,"hash_signature":""#, r#""","hash_signature":"00"#],
            "arrived corrupted",
        ),
    ] {
        world.receiver_proxy.edit(Some(edit));
        rejected(reason);
    }
    world.receiver_proxy.edit(None);

    let corrupted = world.receiver_proxy.corrupted_bytes();
    world.receiver_proxy.corrupt_bytes(1);
    world.receive(&sender).ok();
    assert_eq!(
        world.receiver_proxy.corrupted_bytes(),
        corrupted + 1,
        "a corrupt part is sent again"
    );
    sender.assert_succeeds();
    world.assert_arrived("plans");
}

#[test]
fn corruption_of_an_unencrypted_transfer_is_detected() {
    let world = World::new();
    write_secret(&world);
    let sender = world.send(&["plans", "--plain"]);
    world.receiver_proxy.corrupt_content(true);
    let rejected = world.receive(&sender);
    assert!(
        rejected.code() == 1 && rejected.stderr.contains("arrived corrupted"),
        "{rejected}"
    );
    assert!(world.names().is_empty());
    assert_eq!(
        sender.next_event("failed")["reason"],
        "the content was modified in transit"
    );
}

#[test]
fn file_name_cannot_add_a_line_to_an_error() {
    let world = World::new();
    world.create_file("a\nforged", 2 * MIB);
    let sender = world.send(&["a\nforged"]);
    world.receiver_proxy.corrupt_content(true);
    let rejected = process::run(
        &mut without_drive(&world.ben, &["receive", &world.link(&sender)]),
        TIMEOUT_S,
    );
    assert!(
        rejected.stderr.contains("a\\x0aforged arrived corrupted"),
        "{rejected}"
    );
}

#[test]
fn data_corrupted_before_the_server_never_reaches_a_browser() {
    let world = World::new();
    write_secret(&world);
    world.sender_proxy.record();
    let sender = world.send(&["plans", "--plain"]);
    // Like a browser, this client takes the content unencrypted, and verifies no hash.
    let mut browser = Relay::join(&world, &sender, &world.sender_proxy.record());
    world.sender_proxy.edit(Some(["old oak", "old elm"]));
    assert!(!contains(&browser.download().body, "old elm"));
    assert!(
        sender.next_event("failed")["reason"]
            .as_str()
            .is_some_and(|reason| reason.contains("wrong checksum"))
    );
    world.sender_proxy.edit(None);
    assert!(browser.download().body == SECRET.repeat(2 * MIB / SECRET.len()).as_bytes());
    assert_eq!(sender.process.exit_status().code(), Some(0));
}

#[test]
fn permanently_rejected_part_stops_the_sender() {
    let world = World::new();
    world.create_file("note", 5);
    let sender = world.send(&["note", "--plain"]);
    world.sender_proxy.edit(Some(["sha-256=:", "sha-999=:"]));
    let finished = world.receive(&sender);
    assert!(
        finished.stderr.contains("the sender cannot continue"),
        "{finished}"
    );
    assert_eq!(sender.process.exit_status().code(), Some(2));
}
