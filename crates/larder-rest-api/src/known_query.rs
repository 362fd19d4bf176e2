//! Refuses parameters that an endpoint does not have.

use crate::endpoint::{Endpoint, Returns};
use crate::page::PARAMETERS;
use crate::parameters::Parameter;
use larder_api::{Failure, Query};

/// Checks that the endpoint has all parameters of a query. Otherwise, a client would take the answer for one
/// that follows them.
///
/// # Errors
/// 400 for an unknown one.
pub(crate) fn check(endpoint: &Endpoint, query: &Query<'_>) -> Result<(), Failure> {
    let of_list: &[Parameter] = if matches!(endpoint.returns, Returns::List(_)) { &PARAMETERS } else { &[] };
    let known: Vec<&str> = endpoint.query.iter().chain(of_list).map(|(name, ..)| *name).collect();
    match query.names().find(|name| !known.contains(name)) {
        None => Ok(()),
        Some(name) if known.is_empty() => Err(Failure::invalid(name, "expected no parameters")),
        Some(name) => {
            Err(Failure::invalid(name, format_args!("unknown parameter: expected {}", known.join(", "))))
        }
    }
}
