//! Tests a drive with a copy in a bucket: `restore` after the loss of its machine, `faults` of settings, of
//! the bucket and of the disk, and `large` a drive that does not fit on its disk.

mod faults;
mod large;
mod restore;

use crate::support::http::Client;
use crate::support::server::Place;
use larder_testkit::bucket::Bucket;
use larder_testkit::objects::MemoryObjects;
use serde_json::Value;
use std::net::Ipv4Addr;

/// Time limit of a command, in seconds.
const LIMIT_S: u64 = 180;
/// The key of the copies of these tests.
const KEY: &str = "00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff";

/// Returns a place that has the credentials of buckets.
fn with_credentials() -> Place {
    Bucket::ENV.into_iter().fold(Place::new(), |place, (name, value)| place.with_variable(name, value))
}

/// Returns a place that also has the key, and whose servers get these arguments.
pub fn place(arguments: &[&str]) -> Place {
    with_credentials().with_variable("LARDER_COPY_KEY", KEY).with(arguments)
}

/// Starts a bucket whose objects a test can see and damage.
pub fn bucket_in_memory() -> (Bucket, MemoryObjects) {
    let objects = MemoryObjects::new();
    (Bucket::in_memory(Ipv4Addr::LOCALHOST.into(), objects.clone()), objects)
}

/// Runs `larder copy WORD`, which must succeed.
#[track_caller]
fn copy(place: &Place, word: &str) -> Value {
    place.json(&["copy", word], LIMIT_S)
}

/// Returns the state of the copy, whether or not all is well.
#[track_caller]
fn state(place: &Place) -> Value {
    place.json(&["status"], LIMIT_S)["copy"].clone()
}

#[track_caller]
fn put(client: &mut Client, name: &str, content: &[u8]) {
    client.ok("PUT", &format!("/dav/home/{name}"), &[], content);
}

#[track_caller]
fn get(client: &mut Client, name: &str) -> Vec<u8> {
    client.ok("GET", &format!("/dav/home/{name}"), &[], b"").body
}

#[track_caller]
fn warnings(client: &mut Client) -> Vec<Value> {
    let status = client.ok("GET", "/api/server/status", &[], b"").json();
    status["warnings"].as_array().expect("there is a list").clone()
}
