//! The definition of an endpoint: its address, access rule, request, response and handler.

use crate::access::{self, Access};
use crate::call::ApiCall;
use crate::files::drive_call::DriveCall;
use crate::parameters::Parameter;
use crate::reply::Outcome;
use crate::streamed::{PendingAnswer, StreamedCall};
use http::Method;
use larder_api::{BODY_BYTES, Failure};
use larder_core::Error;
use larder_gate::INTAKE_BYTES;
use larder_team::{ProjectAction, Scopes};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use utoipa::{PartialSchema, ToSchema};

/// The last part of some paths. It is the path of a file, with its slashes.
pub(crate) const PATH: &str = "path";
/// Memory for a page of a list: up to 1,000 entries of some hundred bytes, as values and as text.
const PAGE_BYTES: usize = 2 << 20;

/// Memory in which a password is hashed. Source: the default parameters of argon2.
const HASH_BYTES: usize = 19 << 20;

const READS_ONLY: &str = "this token may only read";
const NEEDS_ADMIN: &str = "only admins may do that";

/// Schemas of JSON values by name.
pub(crate) type Schemas = BTreeMap<String, Value>;
/// Adds the schema of a type to the others, and returns a reference to it.
pub(crate) type SchemaOf = fn(&mut Schemas) -> Value;

/// The type of a response.
#[derive(Clone, Copy)]
pub(crate) enum Returns {
    /// A status, and a value if there is one.
    One(u16, Option<SchemaOf>),
    /// A page of values.
    List(SchemaOf),
    /// The content of a file, or a value that describes it.
    File(SchemaOf),
    /// The description of the API.
    Document,
    /// Bytes, or a range of them.
    Content,
    /// A zip archive.
    Archive,
    /// A page for browsers.
    Page,
    /// A WebSocket.
    Socket,
}

/// The media type of a body that is read while it arrives, and its schema.
pub(crate) type Media = (&'static str, SchemaOf);

/// The function that handles a call.
#[derive(Clone, Copy)]
pub(crate) enum Handler {
    /// A function that gets the whole body, and may block.
    Whole(fn(&ApiCall) -> Outcome),
    /// A function that reads headers and body itself, and does not block.
    Streamed(fn(StreamedCall) -> PendingAnswer),
}

#[derive(Clone, Copy)]
pub(crate) struct Endpoint {
    /// The method, such as `GET`. HEAD is answered as GET unless there is an endpoint for it.
    pub(crate) method: &'static str,
    /// The path, with the names of its variable parts in braces.
    pub(crate) path: &'static str,
    pub(crate) access: Access,
    /// The description, in one sentence.
    pub(crate) about: &'static str,
    pub(crate) query: &'static [Parameter],
    /// The schema of the body, if there is one.
    pub(crate) takes: Option<SchemaOf>,
    /// The types of bodies that the handler reads itself.
    pub(crate) media: &'static [Media],
    pub(crate) body_bytes: usize,
    /// The type of the response.
    pub(crate) returns: Returns,
    /// True if it accepts an Idempotency-Key, although its status does not say that it creates something.
    pub(crate) is_repeatable: bool,
    /// True if it becomes a job for clients that do not want to wait.
    pub(crate) may_take_long: bool,
    /// True for the earlier address of another endpoint.
    pub(crate) is_deprecated: bool,
    /// Memory that it needs besides a few KiB, in bytes.
    pub(crate) memory_bytes: usize,
    pub(crate) run: Handler,
    /// The part of its handler that needs nothing but a drive, if there is one.
    pub(crate) on_drive: Option<fn(&DriveCall<'_>) -> Outcome>,
}

impl Endpoint {
    /// Creates an endpoint that takes no body and returns nothing.
    pub(crate) const fn new(
        method: &'static str,
        path: &'static str,
        access: Access,
        run: fn(&ApiCall) -> Outcome,
    ) -> Self {
        Self::run_by(Handler::Whole(run), method, path, access)
    }

    /// Creates an endpoint whose handler reads the body while it arrives, and that returns nothing.
    pub(crate) const fn streamed(
        method: &'static str,
        path: &'static str,
        access: Access,
        run: fn(StreamedCall) -> PendingAnswer,
    ) -> Self {
        let endpoint = Self::run_by(Handler::Streamed(run), method, path, access);
        Self { memory_bytes: INTAKE_BYTES, ..endpoint }
    }

    const fn run_by(run: Handler, method: &'static str, path: &'static str, access: Access) -> Self {
        Self {
            method,
            path,
            access,
            about: "",
            query: &[],
            takes: None,
            media: &[],
            body_bytes: BODY_BYTES,
            returns: Returns::One(204, None),
            is_repeatable: false,
            may_take_long: false,
            is_deprecated: false,
            memory_bytes: 0,
            run,
            on_drive: None,
        }
    }

    /// Returns the same endpoint at the address that it had before.
    pub(crate) const fn formerly_at(self, path: &'static str) -> Self {
        Self { path, is_deprecated: true, ..self }
    }

    /// Returns the same endpoint with the method that it had before.
    pub(crate) const fn formerly_by(self, method: &'static str) -> Self {
        Self { method, is_deprecated: true, ..self }
    }

    /// Says that a later endpoint does the same in another form.
    pub(crate) const fn deprecated(self) -> Self {
        Self { is_deprecated: true, ..self }
    }

    /// Sets the description.
    pub(crate) const fn about(self, about: &'static str) -> Self {
        Self { about, ..self }
    }

    /// Sets the parameters of the query.
    pub(crate) const fn query(self, query: &'static [Parameter]) -> Self {
        Self { query, ..self }
    }

    /// Says that the body is a `T`.
    pub(crate) const fn takes<T: ToSchema>(self) -> Self {
        Self { takes: Some(schema_of::<T>), ..self }
    }

    /// Says that the body may be long, and how much memory the request then needs. Both are in bytes.
    pub(crate) const fn takes_up_to(self, body_bytes: usize, memory_bytes: usize) -> Self {
        Self { body_bytes, memory_bytes, ..self }
    }

    /// Says which bodies the handler reads itself.
    pub(crate) const fn reads(self, media: &'static [Media]) -> Self {
        Self { media, ..self }
    }

    /// Says that it creates something, and returns only its address.
    pub(crate) const fn returns_location(self) -> Self {
        Self { returns: Returns::One(201, None), ..self }
    }

    /// Says that the answer is in its headers.
    pub(crate) const fn returns_headers(self) -> Self {
        Self { returns: Returns::One(200, None), ..self }
    }

    /// Says that it returns a `T` with this status.
    pub(crate) const fn returns<T: ToSchema>(self, status: u16) -> Self {
        Self { returns: Returns::One(status, Some(schema_of::<T>)), ..self }
    }

    /// Says that what it returns may be as long as a page of a list.
    pub(crate) const fn at_length(self) -> Self {
        Self { memory_bytes: PAGE_BYTES, ..self }
    }

    /// Says that it returns a page of `T`.
    pub(crate) const fn lists<T: ToSchema>(self) -> Self {
        Self { returns: Returns::List(schema_of::<T>), memory_bytes: PAGE_BYTES, ..self }
    }

    /// Says that it returns the content of a file, or a `T` that describes it.
    pub(crate) const fn returns_file<T: ToSchema>(self) -> Self {
        Self { returns: Returns::File(schema_of::<T>), ..self }
    }

    /// Says that it returns bytes, or a range of them.
    pub(crate) const fn returns_content(self) -> Self {
        Self { returns: Returns::Content, ..self }
    }

    /// Says that it returns a zip archive.
    pub(crate) const fn returns_archive(self) -> Self {
        Self { returns: Returns::Archive, ..self }
    }

    /// Says that it returns the description of the API.
    pub(crate) const fn returns_document(self) -> Self {
        Self { returns: Returns::Document, ..self }
    }

    /// Says that it returns a page for browsers.
    pub(crate) const fn shows(self) -> Self {
        Self { returns: Returns::Page, ..self }
    }

    /// Says that it opens a WebSocket.
    pub(crate) const fn opens_socket(self) -> Self {
        Self { returns: Returns::Socket, ..self }
    }

    /// Says that it hashes a password.
    pub(crate) const fn hashes(self) -> Self {
        Self { memory_bytes: HASH_BYTES, ..self }
    }

    /// Says that it accepts an Idempotency-Key, although it does not return 201.
    pub(crate) const fn repeatable(self) -> Self {
        Self { is_repeatable: true, ..self }
    }

    /// Says that it can take so long that clients may prefer a job: see [`super::jobs`].
    pub(crate) const fn as_job(self) -> Self {
        Self { may_take_long: true, ..self }
    }

    /// Says that commands can call it on a drive without a server, and which part of its handler runs then.
    pub(crate) const fn on_drive(self, run: fn(&DriveCall<'_>) -> Outcome) -> Self {
        Self { on_drive: Some(run), ..self }
    }

    /// Returns true if the endpoint accepts an Idempotency-Key, as all do that create something outside of
    /// rooms.
    pub(crate) fn accepts_key(&self) -> bool {
        self.is_repeatable
            || (matches!(self.returns, Returns::One(201, _)) && !self.path.starts_with("/api/rooms"))
    }

    /// Returns true if a request with this method calls the endpoint.
    pub(crate) fn has_method(&self, method: &str) -> bool {
        self.method == method || (self.method == "GET" && method == Method::HEAD.as_str())
    }

    /// Returns the variable parts of `path`, still encoded, or `None` if it is the path of another endpoint.
    pub(crate) fn parts<'a>(&self, path: &'a str) -> Option<Vec<(&'static str, &'a str)>> {
        let Some(own) = self.path.strip_suffix("/{path}") else { return parts_of(self.path, path) };
        let (end, _) = path.match_indices('/').nth(own.matches('/').count())?;
        let mut parts = parts_of(own, &path[..end])?;
        parts.push((PATH, &path[end + 1..]));
        Some(parts)
    }

    /// Checks that the caller of `call` may make it.
    ///
    /// # Errors
    /// 401 and 403; 404 for a project that the caller may not learn of, and for an unknown invitation; errors
    /// of the catalog.
    pub(crate) fn authorize(&self, call: &ApiCall) -> Result<(), Failure> {
        match self.access {
            Access::Open => Ok(()),
            Access::Participant => Ok(access::participant(call).map(drop)?),
            Access::RoomCreator => Ok(access::must_be_creator(call)?),
            _ => self.authorize_user(call),
        }
    }

    fn authorize_user(&self, call: &ApiCall) -> Result<(), Failure> {
        if self.access == Access::Invited {
            call.team.invites().check(call.param("token"))?;
            if call.caller.is_none() {
                return Ok(());
            }
        }
        let caller = call.by()?;
        let is_admin = caller.is_admin() && caller.scopes == Scopes::Admin;
        let refusal = match self.access {
            Access::Open | Access::Present | Access::Sender | Access::Participant | Access::RoomCreator => {
                None
            }
            Access::User if self.method == "GET" => None,
            Access::User | Access::Invited => {
                caller.must_manage_own()?;
                None
            }
            Access::Token | Access::TokenEnd => {
                caller.must_open_all_projects()?;
                (caller.scopes == Scopes::Read).then_some(READS_ONLY)
            }
            Access::Writer => (caller.scopes == Scopes::Read).then_some(READS_ONLY),
            Access::Own => {
                caller.must_have_password()?;
                None
            }
            Access::Password => {
                caller.must_send_password()?;
                None
            }
            Access::Project(action) | Access::PresentIn(action) => {
                call.team.access().check(caller, call.param("project"), action)?;
                None
            }
            Access::SelfOr(action) => {
                let is_self = call.named("user")? == caller.user;
                let action = if is_self { ProjectAction::Describe } else { action };
                call.team.access().check(caller, call.param("project"), action)?;
                if is_self {
                    caller.must_have_password()?;
                }
                None
            }
            Access::AdminOr(action) => match call.query()?.filled("project")? {
                Some(project) => {
                    call.team.access().check(caller, &project, action)?;
                    None
                }
                None => (!is_admin).then_some(NEEDS_ADMIN),
            },
            Access::Admin => (!is_admin).then_some(NEEDS_ADMIN),
            Access::PresentAdmin => {
                caller.must_be_admin()?;
                None
            }
        };
        if self.access.needs_presence() {
            call.team.callers().check_presence(caller)?;
        }
        match refusal {
            Some(what) => Err(Error::denied(what).into()),
            None => Ok(()),
        }
    }
}

/// Returns the variable parts of a path if it has the form `own`.
fn parts_of<'a>(own: &'static str, path: &'a str) -> Option<Vec<(&'static str, &'a str)>> {
    let mut parts = Vec::new();
    let mut given = path.split('/');
    for own in own.split('/') {
        let given = given.next()?;
        match own.strip_prefix('{').and_then(|name| name.strip_suffix('}')) {
            Some(name) if !given.is_empty() => parts.push((name, given)),
            None if own == given => {}
            _ => return None,
        }
    }
    given.next().is_none().then_some(parts)
}

pub(crate) fn schema_of<T: ToSchema>(all: &mut Schemas) -> Value {
    let name = T::name().into_owned();
    let mut found = vec![(name.clone(), <T as PartialSchema>::schema())];
    T::schemas(&mut found);
    for (name, schema) in found {
        all.insert(name, serde_json::to_value(schema).expect("schemas become JSON"));
    }
    json!({ "$ref": format!("#/components/schemas/{name}") })
}
