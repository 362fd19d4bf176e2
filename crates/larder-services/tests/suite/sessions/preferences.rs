//! What pages store for their user.

use crate::support::{operator, refusal, team, users};
use larder_core::ErrorKind;
use larder_team::PREFERENCES_MAX_BYTES;
use serde_json::{Value, json};

#[test]
fn preferences_are_merged_limited_and_never_inherited() {
    let (team, _) = team();
    let [ann, ben] = users(&team, ["ann", "ben"]);
    let change = |changed: Value| {
        team.logins()
            .change_preferences(&ann, changed.as_object().expect("it is an object"))
            .map(Value::Object)
    };
    change(json!({ "a": 1, "b": [2] })).expect("they are stored");
    assert_eq!(change(json!({ "a": null, "c": "" })).ok(), Some(json!({ "b": [2], "c": "" })));
    let room = PREFERENCES_MAX_BYTES - r#"{"b":[2],"c":""}"#.len();
    assert_eq!(refusal(change(json!({ "c": "x".repeat(room + 1) }))), ErrorKind::TooLarge);
    change(json!({ "c": "x".repeat(room) })).expect("they fit");
    assert_eq!(team.logins().preferences(&ann).expect("the record is readable").len(), 2);
    assert!(team.logins().preferences(&ben).expect("the record is readable").is_empty());

    team.remove_user(&operator(), "ann").expect("the user is removed");
    let [later] = users(&team, ["ann"]);
    assert!(team.logins().preferences(&later).expect("the record is readable").is_empty());
}
