//! Searches one project for files and folders by words in their name.

use super::open_project;
use crate::call::ApiCall;
use crate::page::{PageRequest, invalid_cursor};
use crate::reply::HandlerResult;
use crate::values::entry::FileDescriber;
use larder_core::{Location, Name, NodeId, Result};
use larder_drive::SearchHit;
use larder_services::{ProjectAction, RecordPage};
use larder_store::catalog::RecordCursor;

/// Returns a page of the files and folders whose names contain every word of the query.
pub(crate) fn find(call: &ApiCall) -> HandlerResult {
    let text = call.param_or_query("q")?;
    let handle = open_project(call, ProjectAction::Read)?;
    let read = |after: Option<&RecordCursor>, limit| -> Result<RecordPage<SearchHit>> {
        let after = after.map(|cursor| decode_cursor(&cursor.0)).transpose()?;
        let found = handle
            .drive
            .search()
            .by_name(&text, after.as_ref(), limit)?;
        Ok(RecordPage {
            items: found.entries,
            next: found
                .next
                .map(|location| RecordCursor(encode_cursor(&location))),
        })
    };
    let describer = FileDescriber::new(&call.services, &handle, call.require_caller()?);
    PageRequest::from_call(call, &text)?
        .single_read()
        .fill(read, |found: SearchHit| {
            describer.entry(&found.path, &found.node)
        })
}

/// Encodes the position where a page ends: the big-endian folder ID, followed by the name.
fn encode_cursor(location: &Location) -> Vec<u8> {
    let (NodeId(folder), name) = location;
    [&folder.to_be_bytes()[..], name.as_bytes()].concat()
}

fn decode_cursor(bytes: &[u8]) -> Result<Location> {
    let (folder, name) = bytes.split_first_chunk::<8>().ok_or_else(invalid_cursor)?;
    Ok((NodeId(u64::from_be_bytes(*folder)), Name::new(name)?))
}
