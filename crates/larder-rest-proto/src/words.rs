//! OpenAPI schemas and serde helpers for the string enums of the API. The helpers let devices parse
//! responses that contain values added by a newer release.

use larder_core::Role;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use utoipa::openapi::schema::{ObjectBuilder, SchemaType, Type};

/// Deserializes an enum value in a response, falling back to the default if this release does not
/// know the value.
pub fn known<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: DeserializeOwned + Default,
{
    Ok(serde_json::from_value(Value::deserialize(deserializer)?).unwrap_or_default())
}

/// Deserializes an optional member role, treating an unknown role as viewer.
pub fn known_role<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Role>, D::Error> {
    let role: Option<Value> = Option::deserialize(deserializer)?;
    Ok(role.map(|value| serde_json::from_value(value).unwrap_or(Role::Viewer)))
}

/// Deserializes a nullable field of an update, mapping `null` to `Some(None)`. Combine it with
/// `#[serde(default)]` so that an omitted field becomes `None`.
pub fn given<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    field: D,
) -> Result<Option<Option<T>>, D::Error> {
    Option::deserialize(field).map(Some)
}

/// Returns the string that represents `value` in JSON.
pub fn json_name(value: impl Serialize) -> String {
    serde_json::json!(value)
        .as_str()
        .unwrap_or_default()
        .to_owned()
}

/// The schema of a project role.
pub fn role() -> ObjectBuilder {
    one_of(&["owner", "editor", "viewer"])
}

/// The schema of a project role, or `null` for none.
pub fn role_or_null() -> ObjectBuilder {
    one_of_or_null(&["owner", "editor", "viewer"])
}

/// The schema of a server role.
pub fn server_role() -> ObjectBuilder {
    one_of(&["admin", "user"])
}

/// The schema of a server role, or `null` for none.
pub fn server_role_or_null() -> ObjectBuilder {
    one_of_or_null(&["admin", "user"])
}

/// The schema of an account state.
pub fn state() -> ObjectBuilder {
    one_of(&["active", "disabled", "leaving"])
}

/// The schema of a token scope. Each scope includes the preceding ones.
pub fn scopes() -> ObjectBuilder {
    one_of(&["read", "write", "admin"])
}

/// The schema of a token kind.
pub fn kind() -> ObjectBuilder {
    one_of(&["device", "app"])
}

/// The schema of a credential kind.
pub fn credential_kind() -> ObjectBuilder {
    one_of(&["device", "app", "passkey", "identity"])
}

/// The schema of a share link kind: read, upload, or both.
pub fn share_kind() -> ObjectBuilder {
    one_of(&["read", "upload", "both"])
}

/// The schema of a share link kind, or `null` for read.
pub fn share_kind_or_null() -> ObjectBuilder {
    one_of_or_null(&["read", "upload", "both"])
}

/// The schema of the way in which a share link reaches a file or folder.
pub fn reach() -> ObjectBuilder {
    one_of(&["item", "above", "copy", "inside"])
}

/// The schema of a schedule's frequency.
pub fn schedule_type() -> ObjectBuilder {
    one_of(&["daily", "weekly", "monthly", "on_change"])
}

/// The schema of the rule for months that are too short for a schedule's day, or `null` for the
/// last day.
pub fn short_month_or_null() -> ObjectBuilder {
    one_of_or_null(&["last_day", "skip"])
}

/// The schema of a server task, or `null` for a device schedule.
pub fn server_task_or_null() -> ObjectBuilder {
    one_of_or_null(&[
        "scrub",
        "garbage_collection",
        "audit_report",
        "restore_drill",
    ])
}

/// The schema of a conflict resolution, or `null` for the device's default.
pub fn resolution_or_null() -> ObjectBuilder {
    one_of_or_null(&["keep_both", "keep_newest", "keep_local", "keep_server"])
}

/// Returns the schema of a string enum with the given values.
pub fn one_of(names: &[&str]) -> ObjectBuilder {
    ObjectBuilder::new()
        .schema_type(Type::String)
        .enum_values(Some(names.to_vec()))
}

/// Returns the schema of a nullable string enum with the given values.
pub fn one_of_or_null(names: &[&str]) -> ObjectBuilder {
    let values = names.iter().map(|name| Some(*name)).chain([None]);
    let kinds = SchemaType::from_iter([Type::String, Type::Null]);
    ObjectBuilder::new()
        .schema_type(kinds)
        .enum_values(Some(values))
}
