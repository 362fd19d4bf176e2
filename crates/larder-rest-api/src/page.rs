//! Cursor-based pagination. A client passes a page's cursor back to get the next page.
//!
//! Cursors are encrypted, so they reveal nothing and are only valid for the same user and the same
//! list.

use crate::call::ApiCall;
use crate::parameters::{Parameter, ParameterFormat};
use crate::reply::{HandlerResult, Reply};
use http::Uri;
use larder_api_common::{Failure, MAX_BODY_BYTES, Query};
use larder_core::{Error, Result, Timestamp, hex, stop};
use larder_rest_proto::ListPage;
use larder_services::{RecordPage, Services};
use larder_store::catalog::RecordCursor;
use serde::Serialize;
use serde_json::{Value, json};

/// Default number of entries per page.
const DEFAULT_LIMIT: usize = 100;
/// Maximum number of entries per page.
const MAX_LIMIT: usize = 1000;
/// Maximum text size of a page, in bytes.
pub(crate) const MAX_PAGE_TEXT_BYTES: usize = 1 << 20;
/// Maximum number of entries per page if each can contain a string as long as a request body, such
/// as a path.
pub(crate) const MAX_LONG_ENTRIES: usize = MAX_PAGE_TEXT_BYTES / MAX_BODY_BYTES;
/// Maximum number of record pages read to fill one list page. A limit is needed because filters may
/// discard everything that a read returns.
const MAX_READS_PER_PAGE: usize = 16;

/// The query parameters that every list accepts.
pub(crate) const PARAMETERS: [Parameter; 2] = [
    (
        "cursor",
        ParameterFormat::Text,
        "The `next_cursor` of the previous page",
    ),
    (
        "limit",
        ParameterFormat::Count(MAX_LIMIT),
        "The maximum number of entries per page, up to 1,000. Defaults to 100",
    ),
];

/// Returns the error for a cursor that was not issued for this list.
pub(crate) fn invalid_cursor() -> Error {
    Error::invalid("cursor: expected the `next_cursor` of the same list")
}

/// A request for one page of a list.
pub(crate) struct PageRequest<'a> {
    /// Used to encrypt cursors. `None` for a command on a local drive, which gets unencrypted
    /// cursors.
    services: Option<&'a Services>,
    /// The encryption context, which binds cursors to this user and list.
    context: String,
    after: Option<RecordCursor>,
    limit: usize,
    /// Maximum number of reads to fill the page.
    max_reads: usize,
}

impl<'a> PageRequest<'a> {
    /// Parses a call's cursor and limit. `filter` must contain everything that determines which
    /// entries the list has, and their order.
    ///
    /// # Errors
    /// 400 if the limit is out of range, or if the cursor belongs to another list.
    pub(crate) fn from_call(call: &'a ApiCall, filter: &str) -> Result<Self, Failure> {
        Self::new(
            Some(&call.services),
            &call.require_caller()?.user,
            &call.uri,
            filter,
        )
    }

    /// Like `from_call`, but for a list that only depends on the URL's path and the user.
    pub(crate) fn unfiltered(call: &'a ApiCall) -> Result<Self, Failure> {
        Self::from_call(call, "")
    }

    /// Like `from_call`, but for a request by `user` to `uri`.
    pub(crate) fn new(
        services: Option<&'a Services>,
        user: &str,
        uri: &Uri,
        filter: &str,
    ) -> Result<Self, Failure> {
        let query = Query::from_uri(uri)?;
        let limit = query.limit(DEFAULT_LIMIT, MAX_LIMIT)?;

        // This is unambiguous, because neither a user name nor a URL path can contain a newline.
        let context = format!("{user}\n{}\n{filter}", uri.path());
        let after = match query.non_empty("cursor")? {
            None => None,
            Some(text) => {
                let cursor = match services {
                    Some(services) => services.cipher()?.decrypt(&context, &text),
                    None => hex::decode(&text),
                };
                Some(RecordCursor(cursor.ok_or_else(invalid_cursor)?))
            }
        };

        Ok(Self {
            services,
            context,
            after,
            limit,
            max_reads: MAX_READS_PER_PAGE,
        })
    }

    /// Returns the position after which the page starts, or `None` for the first page.
    pub(crate) fn after(&self) -> Option<&[u8]> {
        self.after.as_ref().map(|cursor| cursor.0.as_slice())
    }

    /// Returns the maximum number of entries in the page.
    pub(crate) fn limit(&self) -> usize {
        self.limit
    }

    /// Encodes the position where the next page starts as a `next_cursor`.
    pub(crate) fn encode_cursor(&self, next: Option<&[u8]>) -> Result<Option<String>> {
        let Some(next) = next else { return Ok(None) };
        Ok(Some(match self.services {
            Some(services) => services.cipher()?.encrypt(&self.context, next),
            None => hex::encode(next),
        }))
    }

    /// Lowers the page's limit, for lists whose entries are large.
    pub(crate) fn at_most(self, limit: usize) -> Self {
        Self {
            limit: self.limit.min(limit.max(1)),
            ..self
        }
    }

    /// Ends the page after a single read even if it is not full. Use this if the read function cuts
    /// its result short to bound memory and time, since reading again would defeat that.
    pub(crate) fn single_read(self) -> Self {
        Self {
            max_reads: 1,
            ..self
        }
    }

    /// Reads records until the page is full, and returns it. `to_entry` converts a record to an
    /// entry.
    pub(crate) fn fill<T, S: Serialize>(
        self,
        read: impl Fn(Option<&RecordCursor>, usize) -> Result<RecordPage<T>>,
        to_entry: impl Fn(T) -> Result<S>,
    ) -> HandlerResult {
        let mut after = self.after.clone();
        let limit = self.limit;
        let mut items = Vec::new();
        for _ in 0..self.max_reads {
            stop::check()?;
            let page = read(after.as_ref(), limit - items.len())?;
            for item in page.items {
                items.push(to_entry(item)?);
            }
            after = page.next;
            if after.is_none() || items.len() >= limit {
                break;
            }
        }
        let next_cursor = self.encode_cursor(after.as_ref().map(|cursor| cursor.0.as_slice()))?;
        // Convert to a JSON value first, so that the entries' fields are serialized in sorted
        // order.
        Ok(Reply::ok(&json!(ListPage { items, next_cursor })))
    }

    /// Like `fill`, but for a short list that is already in memory. The entries are sorted by
    /// `key`, which must be unique, so that a page can resume after the previous page's last entry
    /// even if that entry has been removed.
    pub(crate) fn fill_from<T: Clone, S: Serialize>(
        self,
        mut entries: Vec<T>,
        key: impl Fn(&T) -> String,
        to_entry: impl Fn(T) -> Result<S>,
    ) -> HandlerResult {
        entries.sort_by_cached_key(&key);
        let read = |after: Option<&RecordCursor>, limit: usize| {
            let start = match after {
                Some(after) => entries.partition_point(|entry| key(entry).into_bytes() <= after.0),
                None => 0,
            };
            let items: Vec<T> = entries[start..].iter().take(limit).cloned().collect();

            let has_more = start + items.len() < entries.len();
            let next = match items.last() {
                Some(last) if has_more => Some(RecordCursor(key(last).into_bytes())),
                _ => None,
            };
            Ok(RecordPage { items, next })
        };
        self.fill(read, to_entry)
    }
}

/// Returns the sort key for an entry in a list that is ordered oldest first.
pub(crate) fn key_by_time(created: Timestamp, id: &str) -> String {
    format!("{:020} {id}", created.0)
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
