//! Per-user preferences that the web app stores on the server.

use crate::call::ApiCall;
use crate::reply::{HandlerResult, Reply};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::openapi::RefOr;
use utoipa::openapi::schema::{AdditionalProperties, ObjectBuilder, Schema};
use utoipa::{PartialSchema, ToSchema};

/// Memory needed for an update. Two bytes of JSON can become a 32-byte value when parsed, and an
/// update holds three copies of the values.
pub(crate) const MEMORY_BYTES: usize = 4 << 20;

/// Settings, by name.
#[derive(Serialize, Deserialize)]
pub(crate) struct PageSettings(Map<String, Value>);

impl PartialSchema for PageSettings {
    fn schema() -> RefOr<Schema> {
        let description = "Arbitrary values by name. In an update, null removes a setting, and \
            omitted settings are left unchanged.";
        let any = Some(AdditionalProperties::FreeForm(true));
        ObjectBuilder::new()
            .description(Some(description))
            .additional_properties(any)
            .into()
    }
}

impl ToSchema for PageSettings {}

/// Returns the calling user's settings.
pub(crate) fn get(call: &ApiCall) -> HandlerResult {
    Ok(Reply::ok(&PageSettings(
        call.services.logins().preferences(call.require_caller()?)?,
    )))
}

/// Updates some of the calling user's settings.
pub(crate) fn update(call: &ApiCall) -> HandlerResult {
    let PageSettings(patch) = call.json()?;
    Ok(Reply::ok(&PageSettings(
        call.services
            .logins()
            .update_preferences(call.require_caller()?, &patch)?,
    )))
}
