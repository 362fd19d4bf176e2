//! Finds files and folders of a project by a part of their name.

use super::enter;
use crate::call::ApiCall;
use crate::page::{Section, wrong_cursor};
use crate::reply::Outcome;
use crate::values::entry::FileDescriber;
use larder_core::{Location, Name, NodeId, Result};
use larder_drive::FoundEntry;
use larder_store::catalog::RecordCursor;
use larder_team::{ProjectAction, RecordPage};

/// Returns a page of the files and folders whose names contain the text in the query.
pub(crate) fn find(call: &ApiCall) -> Outcome {
    let text = call.named("q")?;
    let entered = enter(call, ProjectAction::Read)?;
    let read = |after: Option<&RecordCursor>, limit| -> Result<RecordPage<FoundEntry>> {
        let after = after.map(|cursor| decoded(&cursor.0)).transpose()?;
        let found = entered.drive.search().by_name(&text, after.as_ref(), limit)?;
        Ok(RecordPage { items: found.entries, next: found.next.map(|place| RecordCursor(encoded(&place))) })
    };
    let describer = FileDescriber::new(&call.team, &entered, call.by()?);
    Section::from_call(call, &text)?
        .in_one_read()
        .fill(read, |found: FoundEntry| describer.entry(&found.path, &found.node))
}

/// Encodes where a page ends: the folder, big endian, and the name.
fn encoded(place: &Location) -> Vec<u8> {
    [&place.0.0.to_be_bytes()[..], place.1.as_bytes()].concat()
}

fn decoded(bytes: &[u8]) -> Result<Location> {
    let (folder, name) = bytes.split_first_chunk::<8>().ok_or_else(wrong_cursor)?;
    Ok((NodeId(u64::from_be_bytes(*folder)), Name::new(name)?))
}
