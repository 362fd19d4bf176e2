//! The fixed words in JSON values, as the document of the API lists them. Devices also read answers with
//! words that a later release has added.

use larder_core::Role;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use utoipa::openapi::schema::{ObjectBuilder, SchemaType, Type};

/// Reads a word of an answer. One that this release does not know counts as the default.
pub fn known<'de, D, T>(from: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: DeserializeOwned + Default,
{
    Ok(serde_json::from_value(Value::deserialize(from)?).unwrap_or_default())
}

/// Does the same for the role of a member. An unknown one counts as that of a viewer.
pub fn known_role<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Role>, D::Error> {
    let role: Option<Value> = Option::deserialize(from)?;
    Ok(role.map(|word| serde_json::from_value(word).unwrap_or(Role::Viewer)))
}

/// Reads a nullable field of an update: `Some(None)` for `null`. With `default`, an absent field is `None`.
pub fn given<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    field: D,
) -> Result<Option<Option<T>>, D::Error> {
    Option::deserialize(field).map(Some)
}

/// Returns the word that stands for `value` in JSON.
pub fn word(value: impl Serialize) -> String {
    serde_json::json!(value).as_str().unwrap_or_default().to_owned()
}

/// Roles in a project.
pub fn role() -> ObjectBuilder {
    one_of(&["owner", "editor", "viewer"])
}

/// Roles in a project, or `null` for none.
pub fn role_or_null() -> ObjectBuilder {
    one_of_or_null(&["owner", "editor", "viewer"])
}

/// Roles on the server.
pub fn server_role() -> ObjectBuilder {
    one_of(&["admin", "user"])
}

/// Roles on the server, or `null` for none.
pub fn server_role_or_null() -> ObjectBuilder {
    one_of_or_null(&["admin", "user"])
}

/// States of an account.
pub fn state() -> ObjectBuilder {
    one_of(&["active", "disabled", "leaving"])
}

/// Scopes of tokens. Each one includes those before it.
pub fn scopes() -> ObjectBuilder {
    one_of(&["read", "write", "admin"])
}

/// Kinds of tokens.
pub fn kind() -> ObjectBuilder {
    one_of(&["device", "app"])
}

/// Kinds of share links: for reading, for adding files to a folder, or for both.
pub fn share_kind() -> ObjectBuilder {
    one_of(&["read", "upload", "both"])
}

/// Kinds of share links, or `null` for reading.
pub fn share_kind_or_null() -> ObjectBuilder {
    one_of_or_null(&["read", "upload", "both"])
}

/// How often a schedule runs.
pub fn schedule_type() -> ObjectBuilder {
    one_of(&["daily", "weekly", "monthly", "on_change"])
}

/// Rules for months that are too short for the day of a schedule, or `null` for the last day.
pub fn short_month_or_null() -> ObjectBuilder {
    one_of_or_null(&["last_day", "skip"])
}

/// Tasks of the server, or `null` for a schedule of a device.
pub fn server_task_or_null() -> ObjectBuilder {
    one_of_or_null(&["scrub", "garbage_collection", "audit_report", "restore_drill"])
}

/// Resolutions of conflicts, or `null` for the default of the device.
pub fn resolution_or_null() -> ObjectBuilder {
    one_of_or_null(&["keep_both", "keep_newest", "keep_local", "keep_server"])
}

/// One of these words.
pub fn one_of(words: &[&str]) -> ObjectBuilder {
    ObjectBuilder::new().schema_type(Type::String).enum_values(Some(words.to_vec()))
}

/// One of these words, or `null`.
pub fn one_of_or_null(words: &[&str]) -> ObjectBuilder {
    let values = words.iter().map(|word| Some(*word)).chain([None]);
    let kinds = SchemaType::from_iter([Type::String, Type::Null]);
    ObjectBuilder::new().schema_type(kinds).enum_values(Some(values))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        AccountState, Resolution, ScheduleType, Scopes, ServerRole, ServerTask, ShareKind, TokenKind,
    };
    use larder_policy::schedule::ShortMonth;
    use serde_json::json;

    /// Checks that the words of `schema` are those that `values` become.
    fn check(schema: ObjectBuilder, values: &[impl Serialize]) {
        let schema = serde_json::to_value(schema.build()).expect("the schema becomes JSON");
        assert_eq!(schema["enum"], json!(values));
    }

    #[test]
    fn words_are_those_that_values_become() {
        let roles = [Role::Owner, Role::Editor, Role::Viewer];
        check(role(), &roles);
        let [owner, editor, viewer] = roles.map(Some);
        check(role_or_null(), &[owner, editor, viewer, None]);
        check(server_role(), &[ServerRole::Admin, ServerRole::User]);
        check(server_role_or_null(), &[Some(ServerRole::Admin), Some(ServerRole::User), None]);
        check(state(), &[AccountState::Active, AccountState::Disabled, AccountState::Leaving]);
        check(scopes(), &[Scopes::Read, Scopes::Write, Scopes::Admin]);
        check(kind(), &[TokenKind::Device, TokenKind::App]);
        let shares = [ShareKind::Read, ShareKind::Upload, ShareKind::Both];
        check(share_kind(), &shares);
        check(share_kind_or_null(), &[&shares.map(Some)[..], &[None]].concat());
        let types =
            [ScheduleType::Daily, ScheduleType::Weekly, ScheduleType::Monthly, ScheduleType::OnChange];
        check(schedule_type(), &types);
        check(short_month_or_null(), &[Some(ShortMonth::LastDay), Some(ShortMonth::Skip), None]);
        let tasks = [
            ServerTask::Scrub,
            ServerTask::GarbageCollection,
            ServerTask::AuditReport,
            ServerTask::RestoreDrill,
        ]
        .map(Some);
        check(server_task_or_null(), &[&tasks[..], &[None]].concat());
        let resolutions =
            [Resolution::KeepBoth, Resolution::KeepNewest, Resolution::KeepLocal, Resolution::KeepServer];
        check(resolution_or_null(), &[&resolutions.map(Some)[..], &[None]].concat());
    }
}
