//! Pages of lists. A client returns the cursor of a page to get the next one. Cursors are sealed, so they
//! reveal nothing, and are valid only for the same user and the same list.

use crate::call::ApiCall;
use crate::parameters::{Parameter, ParameterFormat};
use crate::reply::{Outcome, Reply};
use http::Uri;
use larder_api::{BODY_BYTES, Failure, Query};
use larder_core::{Error, Result, Timestamp, hex, stop};
use larder_messages::ListPage;
use larder_store::catalog::RecordCursor;
use larder_team::{RecordPage, Team};
use serde::Serialize;
use serde_json::{Value, json};

/// Entries in a page if the request has no limit.
const LIMIT_DEFAULT: usize = 100;
/// The most entries in a page.
const LIMIT_MAX: usize = 1000;
/// The most bytes of text in a page.
pub(crate) const PAGE_TEXT_BYTES: usize = 1 << 20;
/// The most entries in a page if each has a text that may be as long as a request, such as a path.
pub(crate) const LONG_ENTRIES_MAX: usize = PAGE_TEXT_BYTES / BODY_BYTES;
/// The most pages of records that are read for one page of a list. Filters may leave nothing of them.
const READS_MAX: usize = 16;

/// The parameters of every list.
pub(crate) const PARAMETERS: [Parameter; 2] = [
    ("cursor", ParameterFormat::Text, "The `next_cursor` of the previous page"),
    ("limit", ParameterFormat::Count(LIMIT_MAX), "The most entries in the page, up to 1,000; 100 without it"),
];

/// Returns the error for a cursor that is not from an answer about the same list.
pub(crate) fn wrong_cursor() -> Error {
    Error::invalid("cursor: expected the `next_cursor` of the same list")
}

/// The requested page of a list.
pub(crate) struct Section<'a> {
    /// Seals its cursors. Commands about a drive on their own machine get them as they are.
    team: Option<&'a Team>,
    /// The user and the list for which its cursors are valid.
    context: String,
    after: Option<RecordCursor>,
    limit: usize,
    /// How often the list is read to fill the page.
    reads: usize,
}

impl<'a> Section<'a> {
    /// Reads the cursor and the limit. `filter` contains everything that decides which entries the list has,
    /// and their order.
    ///
    /// # Errors
    /// 400 for a limit out of bounds, and for a cursor of another list.
    pub(crate) fn from_call(call: &'a ApiCall, filter: &str) -> Result<Self, Failure> {
        Self::new(Some(&call.team), &call.by()?.user, &call.uri, filter)
    }

    /// Does the same for a request of `user` for `uri`.
    pub(crate) fn new(team: Option<&'a Team>, user: &str, uri: &Uri, filter: &str) -> Result<Self, Failure> {
        let query = Query::from_uri(uri)?;
        let limit = query.limit(LIMIT_DEFAULT, LIMIT_MAX)?;
        // Neither a name nor a path contains a line feed.
        let context = format!("{user}\n{}\n{filter}", uri.path());
        let after = match query.filled("cursor")? {
            None => None,
            Some(text) => {
                let cursor = match team {
                    Some(team) => team.sealer()?.open(&context, &text),
                    None => hex::bytes(&text),
                };
                Some(RecordCursor(cursor.ok_or_else(wrong_cursor)?))
            }
        };
        Ok(Self { team, context, after, limit, reads: READS_MAX })
    }

    /// Returns the place after which the page begins; `None` for the first one.
    pub(crate) fn after(&self) -> Option<&[u8]> {
        self.after.as_ref().map(|cursor| cursor.0.as_slice())
    }

    /// Returns the most entries of the page.
    pub(crate) fn limit(&self) -> usize {
        self.limit
    }

    /// Returns the `next_cursor` for the place where the next page begins.
    pub(crate) fn sealed(&self, next: Option<&[u8]>) -> Result<Option<String>> {
        Ok(match (next, self.team) {
            (Some(next), Some(team)) => Some(team.sealer()?.seal(&self.context, next)),
            _ => next.map(hex::digits),
        })
    }

    /// Limits the page to fewer entries, because each of them is long.
    pub(crate) fn at_most(self, limit: usize) -> Self {
        Self { limit: self.limit.min(limit.max(1)), ..self }
    }

    /// Ends the page after one read, even if it is not full: the read also limits memory and time.
    pub(crate) fn in_one_read(self) -> Self {
        Self { reads: 1, ..self }
    }

    /// Reads records until the page is full, and returns it. `shown` makes an entry of a record.
    pub(crate) fn fill<T, S: Serialize>(
        self,
        read: impl Fn(Option<&RecordCursor>, usize) -> Result<RecordPage<T>>,
        shown: impl Fn(T) -> Result<S>,
    ) -> Outcome {
        let mut after = self.after.clone();
        let limit = self.limit;
        let mut items = Vec::new();
        for _ in 0..self.reads {
            stop::check()?;
            let page = read(after.as_ref(), limit - items.len())?;
            for item in page.items {
                items.push(shown(item)?);
            }
            after = page.next;
            if after.is_none() || items.len() >= limit {
                break;
            }
        }
        let next_cursor = self.sealed(after.as_ref().map(|cursor| cursor.0.as_slice()))?;
        // As a value, so that the fields of the entries stay sorted.
        Ok(Reply::ok(&json!(ListPage { items, next_cursor })))
    }

    /// Does the same for a short list, which was read as a whole. The entries are sorted by `key`, which is
    /// unique. So a page begins after the last one even if that entry is gone.
    pub(crate) fn fill_from<T: Clone, S: Serialize>(
        self,
        mut all: Vec<T>,
        key: impl Fn(&T) -> String,
        shown: impl Fn(T) -> Result<S>,
    ) -> Outcome {
        all.sort_by_cached_key(&key);
        let read = |after: Option<&RecordCursor>, limit: usize| {
            let is_before = |entry: &T, after: &RecordCursor| key(entry).as_bytes() <= after.0.as_slice();
            let start = after.map_or(0, |after| all.partition_point(|entry| is_before(entry, after)));
            let items: Vec<T> = all[start..].iter().take(limit).cloned().collect();
            let last = items.last().filter(|_| start + items.len() < all.len());
            let next = last.map(|last| RecordCursor(key(last).into_bytes()));
            Ok(RecordPage { items, next })
        };
        self.fill(read, shown)
    }
}

/// Returns the key of an entry in a list that begins with the oldest.
pub(crate) fn key_by_time(made: Timestamp, id: &str) -> String {
    format!("{:020} {id}", made.0)
}

/// Returns the schema of a page of values with the schema `item`.
pub(crate) fn schema(item: &Value) -> Value {
    json!({
        "type": "object",
        "required": ["items", "next_cursor"],
        "properties": {
            "items": { "type": "array", "items": item },
            "next_cursor": {
                "type": ["string", "null"],
                "description": "The cursor of the next page; null at the end",
            },
        },
    })
}
