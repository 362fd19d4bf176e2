//! The definition of an endpoint: its path, access rule, request and response types, and handler.

use crate::access::{self, AccessRule};
use crate::call::ApiCall;
use crate::files::drive_call::DriveCall;
use crate::parameters::Parameter;
use crate::reply::HandlerResult;
use crate::streamed::{PendingResponse, StreamedCall};
use http::Method;
use larder_api_common::{Failure, MAX_BODY_BYTES};
use larder_core::Error;
use larder_http::BODY_WRITER_BYTES;
use larder_services::{Caller, ProjectAction, Scopes};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use utoipa::{PartialSchema, ToSchema};

/// Name of the trailing path parameter that holds a file's path, including its slashes.
pub(crate) const PATH: &str = "path";
/// Memory needed for one page of a list: up to 1,000 entries of a few hundred bytes each, both as
/// values and as text.
const PAGE_MEMORY_BYTES: usize = 2 << 20;

/// Memory needed to hash a password. Source: the default parameters of argon2.
const HASH_MEMORY_BYTES: usize = 19 << 20;

/// JSON schemas, by name.
pub(crate) type Schemas = BTreeMap<String, Value>;
/// Registers a type's schema, and returns a reference to it.
pub(crate) type SchemaFn = fn(&mut Schemas) -> Value;

/// The type of a response.
#[derive(Clone, Copy)]
pub(crate) enum ResponseKind {
    /// A status code, and optionally a JSON value.
    Single(u16, Option<SchemaFn>),
    /// A page of values.
    List(SchemaFn),
    /// A file's content, or a value that describes the file.
    File(SchemaFn),
    /// The OpenAPI document.
    Document,
    /// Bytes, or a range of them.
    Content,
    /// A zip archive.
    Archive,
    /// An HTML page.
    HtmlPage,
    /// A WebSocket.
    Socket,
}

/// The media type and schema of a streamed request body.
pub(crate) type Media = (&'static str, SchemaFn);

/// The function that handles a call.
#[derive(Clone, Copy)]
pub(crate) enum Handler {
    /// A handler that receives the buffered body, and may block.
    Buffered(fn(&ApiCall) -> HandlerResult),
    /// An async handler that reads the headers and body itself, and must not block.
    Streamed(fn(StreamedCall) -> PendingResponse),
}

#[derive(Clone, Copy)]
pub(crate) struct Endpoint {
    /// The HTTP method, such as `GET`. A HEAD request is handled as GET unless it has its own
    /// endpoint.
    pub(crate) method: &'static str,
    /// The path template, with parameter names in braces.
    pub(crate) path: &'static str,
    pub(crate) access: AccessRule,
    /// True if users may call the endpoint before they have set up a required second factor.
    pub(crate) is_open_before_enrollment: bool,
    /// A one-sentence summary.
    pub(crate) summary: &'static str,
    pub(crate) query: &'static [Parameter],
    /// The schema of the body, if there is one.
    pub(crate) takes: Option<SchemaFn>,
    /// The body types that a streaming handler accepts.
    pub(crate) media: &'static [Media],
    pub(crate) max_body_bytes: usize,
    /// The type of the response.
    pub(crate) returns: ResponseKind,
    /// True if the endpoint accepts an `Idempotency-Key` even though it does not return 201.
    pub(crate) is_idempotent: bool,
    /// True if the request can run as a background job, for clients that do not want to wait.
    pub(crate) can_run_as_job: bool,
    /// Memory that a request needs beyond a few KiB, in bytes.
    pub(crate) memory_bytes: usize,
    pub(crate) handler: Handler,
    /// A handler that only needs a drive, so that commands can call the endpoint without a server.
    /// `None` if the endpoint has no such handler.
    pub(crate) on_drive: Option<fn(&DriveCall<'_>) -> HandlerResult>,
}

impl Endpoint {
    /// Creates an endpoint that takes no body and returns nothing.
    pub(crate) const fn new(
        method: &'static str,
        path: &'static str,
        access: AccessRule,
        handler: fn(&ApiCall) -> HandlerResult,
    ) -> Self {
        Self::with_handler(Handler::Buffered(handler), method, path, access)
    }

    /// Creates an endpoint whose handler streams the body, and that returns nothing.
    pub(crate) const fn streamed(
        method: &'static str,
        path: &'static str,
        access: AccessRule,
        handler: fn(StreamedCall) -> PendingResponse,
    ) -> Self {
        let endpoint = Self::with_handler(Handler::Streamed(handler), method, path, access);
        Self {
            memory_bytes: BODY_WRITER_BYTES,
            ..endpoint
        }
    }

    const fn with_handler(
        handler: Handler,
        method: &'static str,
        path: &'static str,
        access: AccessRule,
    ) -> Self {
        Self {
            method,
            path,
            access,
            is_open_before_enrollment: false,
            summary: "",
            query: &[],
            takes: None,
            media: &[],
            max_body_bytes: MAX_BODY_BYTES,
            returns: ResponseKind::Single(204, None),
            is_idempotent: false,
            can_run_as_job: false,
            memory_bytes: 0,
            handler,
            on_drive: None,
        }
    }

    /// Returns this endpoint at the path that a specification requires. See
    /// `docs/guide/compatibility.md`.
    pub(crate) const fn at_path(self, path: &'static str) -> Self {
        Self { path, ..self }
    }

    /// Returns this endpoint with the method that a specification requires.
    pub(crate) const fn with_method(self, method: &'static str) -> Self {
        Self { method, ..self }
    }

    /// Lets users call the endpoint before they have set up a required second factor.
    pub(crate) const fn before_enrollment(self) -> Self {
        Self {
            is_open_before_enrollment: true,
            ..self
        }
    }

    /// Sets the summary.
    pub(crate) const fn summary(self, summary: &'static str) -> Self {
        Self { summary, ..self }
    }

    /// Sets the query parameters.
    pub(crate) const fn query(self, query: &'static [Parameter]) -> Self {
        Self { query, ..self }
    }

    /// Declares that the request body is a `T`.
    pub(crate) const fn takes<T: ToSchema>(self) -> Self {
        Self {
            takes: Some(schema_of::<T>),
            ..self
        }
    }

    /// Raises the body size limit, and sets the memory that a request then needs. Both are in
    /// bytes.
    pub(crate) const fn body_limit(self, max_body_bytes: usize, memory_bytes: usize) -> Self {
        Self {
            max_body_bytes,
            memory_bytes,
            ..self
        }
    }

    /// Sets the memory that a request needs.
    pub(crate) const fn reserves_bytes(self, memory_bytes: usize) -> Self {
        Self {
            memory_bytes,
            ..self
        }
    }

    /// Declares the body types that the handler streams.
    pub(crate) const fn streams(self, media: &'static [Media]) -> Self {
        Self { media, ..self }
    }

    /// Declares a 201 response that only contains the new resource's URL.
    pub(crate) const fn returns_location(self) -> Self {
        Self {
            returns: ResponseKind::Single(201, None),
            ..self
        }
    }

    /// Declares a 200 response whose result is in its headers.
    pub(crate) const fn returns_headers(self) -> Self {
        Self {
            returns: ResponseKind::Single(200, None),
            ..self
        }
    }

    /// Declares that the response is a `T` with this status.
    pub(crate) const fn returns<T: ToSchema>(self, status: u16) -> Self {
        Self {
            returns: ResponseKind::Single(status, Some(schema_of::<T>)),
            ..self
        }
    }

    /// Declares that the response can be as large as a page of a list.
    pub(crate) const fn large_response(self) -> Self {
        Self {
            memory_bytes: PAGE_MEMORY_BYTES,
            ..self
        }
    }

    /// Declares that the response is a page of `T`.
    pub(crate) const fn lists<T: ToSchema>(self) -> Self {
        Self {
            returns: ResponseKind::List(schema_of::<T>),
            memory_bytes: PAGE_MEMORY_BYTES,
            ..self
        }
    }

    /// Declares that the response is a file's content, or a `T` that describes the file.
    pub(crate) const fn returns_file<T: ToSchema>(self) -> Self {
        Self {
            returns: ResponseKind::File(schema_of::<T>),
            ..self
        }
    }

    /// Declares that the response is raw bytes, or a range of them.
    pub(crate) const fn returns_content(self) -> Self {
        Self {
            returns: ResponseKind::Content,
            ..self
        }
    }

    /// Declares that the response is a zip archive.
    pub(crate) const fn returns_archive(self) -> Self {
        Self {
            returns: ResponseKind::Archive,
            ..self
        }
    }

    /// Declares that the response is the OpenAPI document.
    pub(crate) const fn returns_document(self) -> Self {
        Self {
            returns: ResponseKind::Document,
            ..self
        }
    }

    /// Declares that the response is an HTML page.
    pub(crate) const fn returns_html(self) -> Self {
        Self {
            returns: ResponseKind::HtmlPage,
            ..self
        }
    }

    /// Declares that the endpoint opens a WebSocket.
    pub(crate) const fn opens_socket(self) -> Self {
        Self {
            returns: ResponseKind::Socket,
            ..self
        }
    }

    /// Reserves memory for hashing a password.
    pub(crate) const fn hashes_password(self) -> Self {
        Self {
            memory_bytes: HASH_MEMORY_BYTES,
            ..self
        }
    }

    /// Makes the endpoint accept an `Idempotency-Key` even though it does not return 201.
    pub(crate) const fn idempotent(self) -> Self {
        Self {
            is_idempotent: true,
            ..self
        }
    }

    /// Lets clients run the request as a background job, because it can take a long time. See
    /// [`super::jobs`].
    pub(crate) const fn as_job(self) -> Self {
        Self {
            can_run_as_job: true,
            ..self
        }
    }

    /// Lets commands call the endpoint on a drive without a server, in which case `handler` handles
    /// the call.
    pub(crate) const fn on_drive(self, handler: fn(&DriveCall<'_>) -> HandlerResult) -> Self {
        Self {
            on_drive: Some(handler),
            ..self
        }
    }

    /// Returns true if the endpoint accepts an `Idempotency-Key`. Every endpoint that creates
    /// something does, except the endpoints for rooms and guests.
    pub(crate) fn accepts_idempotency_key(&self) -> bool {
        if self.is_idempotent {
            return true;
        }
        let creates = matches!(self.returns, ResponseKind::Single(201, _));
        creates && !self.path.starts_with("/api/rooms") && self.access != AccessRule::Guest
    }

    /// Returns true if the endpoint handles requests with this method.
    pub(crate) fn has_method(&self, method: &str) -> bool {
        self.method == method || (self.method == "GET" && method == Method::HEAD.as_str())
    }

    /// Matches `path` against the endpoint's template. Returns the path parameters, still
    /// percent-encoded, or `None` if it does not match.
    pub(crate) fn params<'a>(&self, path: &'a str) -> Option<Vec<(&'static str, &'a str)>> {
        // Each request tries the whole table, and most endpoints differ before their first parameter.
        let prefix = self.path.bytes().take_while(|byte| *byte != b'{');
        let mut pairs = prefix.zip(path.bytes());
        if pairs.any(|(expected, actual)| expected != actual) {
            return None;
        }

        let Some(template) = self.path.strip_suffix("/{path}") else {
            return match_template(self.path, path);
        };
        // The file's path starts after the first slash that the template does not account for.
        let (end, _) = path.match_indices('/').nth(template.matches('/').count())?;
        let mut params = match_template(template, &path[..end])?;
        params.push((PATH, &path[end + 1..]));
        Some(params)
    }

    /// Checks that the caller is allowed to make `call`.
    ///
    /// # Errors
    /// 401 or 403 if not. 404 for a project whose existence the caller must not learn of, and for
    /// an unknown invitation. Also catalog errors.
    pub(crate) fn authorize(&self, call: &ApiCall) -> Result<(), Failure> {
        match self.access {
            AccessRule::Public => Ok(()),
            AccessRule::Guest => call.require_link().map(drop),
            AccessRule::Participant => Ok(access::participant(call).map(drop)?),
            AccessRule::RoomCreator => Ok(access::require_room_creator(call)?),
            _ => self.authorize_user(call),
        }
    }

    fn authorize_user(&self, call: &ApiCall) -> Result<(), Failure> {
        if self.access == AccessRule::Invitee {
            call.services.invites().check(call.param("token"))?;
            if call.caller.is_none() {
                return Ok(());
            }
        }

        let caller = call.require_caller()?;
        if caller.link().is_some() {
            return Err(Error::denied("a share link does not give access to this endpoint").into());
        }

        let access = call.services.access();
        match self.access {
            // `authorize` checks these rules without calling this method.
            AccessRule::Public
            | AccessRule::Guest
            | AccessRule::Participant
            | AccessRule::RoomCreator => {}
            // Checked after the match.
            AccessRule::RecentLogin => {}
            // Being logged in is enough for these two cases.
            AccessRule::AnyCredentials => {}
            AccessRule::User if self.method == "GET" => {}
            AccessRule::User | AccessRule::Invitee => caller.require_self_management()?,
            AccessRule::Token | AccessRule::TokenRevocation => {
                caller.require_all_projects()?;
                require_write_scope(caller)?;
            }
            AccessRule::Writer => require_write_scope(caller)?,
            AccessRule::PasswordLogin => caller.require_password_login()?,
            AccessRule::PasswordInRequest => caller.require_password_in_request()?,
            AccessRule::Project(action) | AccessRule::RecentLoginIn(action) => {
                access.check(caller, call.param("project"), action)?;
            }
            AccessRule::SelfOr(action) => {
                if call.param_or_query("user")? == caller.user {
                    access.check(caller, call.param("project"), ProjectAction::Describe)?;
                    caller.require_password_login()?;
                } else {
                    access.check(caller, call.param("project"), action)?;
                }
            }
            AccessRule::AdminOr(action) => {
                if let Some(project) = call.query()?.non_empty("project")? {
                    access.check(caller, &project, action)?;
                } else {
                    require_admin_scope(caller)?;
                }
            }
            AccessRule::Admin => require_admin_scope(caller)?,
            AccessRule::RecentAdmin => caller.require_admin()?,
        }

        if self.access.needs_recent_login() {
            call.services.callers().require_recent_login(caller)?;
        }
        Ok(())
    }
}

fn require_write_scope(caller: &Caller) -> Result<(), Error> {
    if caller.scopes == Scopes::Read {
        return Err(Error::denied("this token is read-only"));
    }
    Ok(())
}

fn require_admin_scope(caller: &Caller) -> Result<(), Error> {
    if !caller.is_admin() || caller.scopes != Scopes::Admin {
        return Err(Error::denied("only admins may do that"));
    }
    Ok(())
}

/// Returns the path parameters if `path` matches `template`.
fn match_template<'a>(
    template: &'static str,
    path: &'a str,
) -> Option<Vec<(&'static str, &'a str)>> {
    let mut params = Vec::new();
    let mut segments = path.split('/');
    for expected in template.split('/') {
        let actual = segments.next()?;
        match expected
            .strip_prefix('{')
            .and_then(|name| name.strip_suffix('}'))
        {
            Some(name) if !actual.is_empty() => params.push((name, actual)),
            None if expected == actual => {}
            _ => return None,
        }
    }
    if segments.next().is_some() {
        return None;
    }
    Some(params)
}

/// Adds the schemas of `T` and the types that it uses to `schemas`, and returns a `$ref` to `T`.
pub(crate) fn schema_of<T: ToSchema>(schemas: &mut Schemas) -> Value {
    let name = T::name().into_owned();
    let mut found = vec![(name.clone(), <T as PartialSchema>::schema())];
    T::schemas(&mut found);
    for (name, schema) in found {
        schemas.insert(
            name,
            serde_json::to_value(schema).expect("schemas serialize to JSON"),
        );
    }
    json!({ "$ref": format!("#/components/schemas/{name}") })
}
