//! Rejects query parameters that an endpoint does not support.

use crate::endpoint::{Endpoint, ResponseKind};
use crate::page::PARAMETERS;
use crate::parameters::Parameter;
use larder_api_common::{Failure, Query};

/// Checks that the endpoint supports every parameter in the query. If unknown parameters were
/// ignored, a client would assume that the response had honored them.
///
/// # Errors
/// 400 for an unknown parameter.
pub(crate) fn check(endpoint: &Endpoint, query: &Query<'_>) -> Result<(), Failure> {
    let list_params: &[Parameter] = if matches!(endpoint.returns, ResponseKind::List(_)) {
        &PARAMETERS
    } else {
        &[]
    };
    let supported: Vec<&str> = endpoint
        .query
        .iter()
        .chain(list_params)
        .map(|(name, ..)| *name)
        .collect();
    match query.names().find(|name| !supported.contains(name)) {
        None => Ok(()),
        Some(name) if supported.is_empty() => Err(Failure::invalid(name, "expected no parameters")),
        Some(name) => Err(Failure::invalid(
            name,
            format_args!("unknown parameter: expected {}", supported.join(", ")),
        )),
    }
}
