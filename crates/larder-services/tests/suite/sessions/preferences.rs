//! Tests the preferences that the web UI stores for a user.

use crate::support::{error_kind, operator, services, users};
use larder_core::ErrorKind;
use larder_services::MAX_PREFERENCES_BYTES;
use serde_json::{Value, json};

#[test]
fn preferences_are_merged_limited_and_never_inherited() {
    let (services, _) = services();
    let [ann, ben] = users(&services, ["ann", "ben"]);
    let change = |changed: Value| {
        services
            .logins()
            .update_preferences(&ann, changed.as_object().expect("it is an object"))
            .map(Value::Object)
    };
    change(json!({ "a": 1, "b": [2] })).expect("they are stored");
    assert_eq!(
        change(json!({ "a": null, "c": "" })).ok(),
        Some(json!({ "b": [2], "c": "" }))
    );
    let room = MAX_PREFERENCES_BYTES - r#"{"b":[2],"c":""}"#.len();
    assert_eq!(
        error_kind(change(json!({ "c": "x".repeat(room + 1) }))),
        ErrorKind::TooLarge
    );
    change(json!({ "c": "x".repeat(room) })).expect("they fit");
    assert_eq!(
        services
            .logins()
            .preferences(&ann)
            .expect("the record is readable")
            .len(),
        2
    );
    assert!(
        services
            .logins()
            .preferences(&ben)
            .expect("the record is readable")
            .is_empty()
    );

    services
        .remove_user(&operator(), "ann")
        .expect("the user is removed");
    let [new_ann] = users(&services, ["ann"]);
    assert!(
        services
            .logins()
            .preferences(&new_ann)
            .expect("the record is readable")
            .is_empty()
    );
}
