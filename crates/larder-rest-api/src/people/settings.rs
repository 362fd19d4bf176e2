//! The settings that pages store for their user.

use crate::call::ApiCall;
use crate::reply::{Outcome, Reply};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::openapi::RefOr;
use utoipa::openapi::schema::{AdditionalProperties, ObjectBuilder, Schema};
use utoipa::{PartialSchema, ToSchema};

/// Memory for a change: two bytes of JSON can become a value of 32 bytes, and there are three copies.
pub(crate) const MEMORY_BYTES: usize = 4 << 20;

/// Settings by their names.
#[derive(Serialize, Deserialize)]
pub(crate) struct PageSettings(Map<String, Value>);

impl PartialSchema for PageSettings {
    fn schema() -> RefOr<Schema> {
        let about = "Any values by their names. In a change, null removes one, and absent ones stay.";
        let any = Some(AdditionalProperties::FreeForm(true));
        ObjectBuilder::new().description(Some(about)).additional_properties(any).into()
    }
}

impl ToSchema for PageSettings {}

/// Returns the settings of the caller's user.
pub(crate) fn all(call: &ApiCall) -> Outcome {
    Ok(Reply::ok(&PageSettings(call.team.logins().preferences(call.by()?)?)))
}

/// Changes some of them.
pub(crate) fn update(call: &ApiCall) -> Outcome {
    let PageSettings(changed) = call.json()?;
    Ok(Reply::ok(&PageSettings(call.team.logins().change_preferences(call.by()?, &changed)?)))
}
