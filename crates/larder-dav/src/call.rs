//! One request without its body: the user, the parsed URL, the headers, and the values that every
//! method needs.

use crate::conditions::Conditions;
use crate::failure::Failure;
use crate::lookup_budget::LookupBudget;
use crate::path::{self, FinalSymlink, ParsedUrl, Resolved};
use crate::request_line::RequestLine;
use crate::{Service, User};
use http::header;
use http::uri::{Authority, Uri};
use http::{HeaderMap, Method, StatusCode};
use larder_core::{AccountCheck, Result, Role};
use larder_drive::{Actor, Frontend};
use larder_http::UserQueue;
use std::net::IpAddr;
use std::sync::Arc;

/// The maximum evaluation cost of a device's selective sync rules at which a lookup still runs on
/// the connection's own thread. This cost corresponds to 2 µs per name.
const MAX_INLINE_COST: usize = 100;

/// A request without its body.
pub(crate) struct DavCall {
    pub service: Arc<Service>,
    pub user: User,
    /// The user's queue for blocking work.
    pub queue: UserQueue,
    pub head: http::request::Parts,
    pub url: ParsedUrl,
    pub conditions: Conditions,
    /// The remaining budget for lookups.
    pub lookup_budget: LookupBudget,
}

/// The Depth header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Depth {
    Zero,
    One,
    Infinity,
}

impl DavCall {
    /// Parses the URL and the preconditions.
    ///
    /// # Errors
    /// 400 or 404 for an invalid URL; 400 for invalid preconditions.
    pub(crate) fn new(
        service: Arc<Service>,
        user: User,
        mut head: http::request::Parts,
    ) -> Result<Self, Failure> {
        let settings = &service.settings;
        let url = match service.history() {
            // A history URL does not identify a file by path, and the caller has already parsed it,
            // so `ProjectList` is only a placeholder.
            Some(_) => ParsedUrl::ProjectList,
            None => path::parse(&head.uri, &settings.prefix, &settings.projects)?,
        };
        let service = service.for_url(&url);
        if service.is_nextcloud() {
            Conditions::remove_user_lock_token(&mut head.headers);
        }
        let conditions = Conditions::parse(&head.method, &head.headers)?;

        if matches!(head.method.as_str(), "COPY" | "MOVE")
            && let Some(to) = head.headers.get_mut("destination")
            && let Some(encoded) = path::encode_url(to)
        {
            *to = encoded;
        }

        let queue = service.pool.queue(&user.name);
        Ok(Self {
            service,
            user,
            queue,
            head,
            url,
            conditions,
            lookup_budget: LookupBudget::default(),
        })
    }

    /// Attaches `account_check`, so that the request fails once the account has lost access.
    pub(crate) fn with_account_check(mut self, account_check: AccountCheck) -> Self {
        self.queue = self.queue.with_account_check(account_check);
        self
    }

    pub(crate) fn method(&self) -> &Method {
        &self.head.method
    }

    pub(crate) fn request_line(&self) -> RequestLine {
        RequestLine::from_request(&self.head)
    }

    pub(crate) fn headers(&self) -> &HeaderMap {
        &self.head.headers
    }

    /// Returns a header as text, or `None` if it is absent.
    ///
    /// # Errors
    /// 400 if it is not ASCII text.
    pub(crate) fn header_text(&self, name: &str) -> Result<Option<&str>, Failure> {
        let Some(value) = self.head.headers.get(name) else {
            return Ok(None);
        };
        let header_text = value.to_str().map_err(|_| {
            Failure::bad_request(format!("invalid {name} header: expected ASCII text"))
        })?;
        Ok(Some(header_text.trim()))
    }

    /// Returns true if the request comes from the Nextcloud or ownCloud desktop client. Both
    /// identify themselves as `mirall`.
    pub(crate) fn is_from_desktop(&self) -> bool {
        self.service.is_nextcloud()
            && self
                .header_text("user-agent")
                .ok()
                .flatten()
                .is_some_and(|agent| agent.contains("mirall"))
    }

    /// Fails with 403 if the user has read-only access, or if the request would modify the list of
    /// projects.
    pub(crate) fn check_writable(&self) -> Result<(), Failure> {
        match (self.role(), &self.url) {
            (Role::Viewer, _) => Err(read_only_error(&self.service.drive)),
            (_, ParsedUrl::ServerRoot | ParsedUrl::ProjectList) => Err(Failure::new(
                StatusCode::FORBIDDEN,
                "projects cannot be created over WebDAV",
            )),
            (Role::Owner | Role::Editor, _) => Ok(()),
        }
    }

    /// Returns true if the user may set favorites at the URL, which does not require write access.
    pub(crate) fn may_star(&self) -> bool {
        let is_in_past = self.service.drive.past_time().is_some();
        self.user.may_star && !is_in_past && matches!(self.url, ParsedUrl::InProject { .. })
    }

    /// Returns the role of the user in the project of the request.
    pub(crate) fn role(&self) -> Role {
        self.service.role(&self.user)
    }

    /// Returns the user as an actor of the drive, with the lock tokens that the request submits.
    pub(crate) fn actor(&self) -> Actor {
        let settings = &self.service.settings;
        let mut actor = Actor::new(
            Frontend::Dav,
            settings.uid,
            settings.gid,
            self.user.name.clone(),
        );
        actor.lock_tokens = self.conditions.tokens().map(str::to_owned).collect();
        actor.device = self.user.device.clone();
        actor.is_owner = self.role() == Role::Owner;
        actor
    }

    /// Resolves the URL.
    pub(crate) fn resolve(&self, final_symlink: FinalSymlink) -> Result<Resolved> {
        self.url
            .resolve(&self.service, &self.lookup_budget, final_symlink)
    }

    /// Runs the read-only lookup `lookup`. A lookup of a few steps runs inline on this thread. A
    /// longer one is restarted in the user's queue, and is canceled if the client disconnects.
    pub(crate) async fn run_lookup<T: Send + 'static>(
        self: &Arc<Self>,
        lookup: impl Fn(&DavCall) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let placement = self
            .service
            .drive
            .placements()
            .map(|placements| placements.current());
        let are_rules_cheap =
            placement.is_none_or(|current| current.rules.cost() <= MAX_INLINE_COST);
        if are_rules_cheap {
            self.lookup_budget.reset_inline();
            let result = lookup(self);
            if !self.lookup_budget.is_exhausted() {
                return result;
            }
        }
        self.lookup_budget.reset();
        let call = self.clone();
        self.queue.call(move || lookup(&call)).await
    }

    pub(crate) fn depth(&self) -> Result<Option<Depth>, Failure> {
        match self.header_text("depth")? {
            None => Ok(None),
            Some("0") => Ok(Some(Depth::Zero)),
            Some("1") => Ok(Some(Depth::One)),
            Some(infinity) if infinity.eq_ignore_ascii_case("infinity") => {
                Ok(Some(Depth::Infinity))
            }
            Some(_) => Err(Failure::bad_request(
                "invalid Depth header: expected 0, 1 or infinity",
            )),
        }
    }

    /// Parses a URL from a header. Returns `None` if it is not a valid URL of this server.
    pub(crate) fn parse_own_url(&self, url: &str) -> Option<ParsedUrl> {
        let uri: Uri = url.parse().ok()?;
        if uri
            .authority()
            .is_some_and(|authority| !self.is_own_authority(authority))
        {
            return None;
        }
        path::parse(
            &uri,
            &self.service.settings.prefix,
            &self.service.settings.projects,
        )
        .ok()
    }

    /// Returns true if `authority` is the one that the client used for this server, perhaps through
    /// a proxy.
    pub(crate) fn is_own_authority(&self, authority: &Authority) -> bool {
        let header_matches = |name: &str| {
            let values = self
                .head
                .headers
                .get_all(name)
                .iter()
                .filter_map(|value| value.to_str().ok());
            values
                .filter_map(|value| value.trim().parse::<Authority>().ok())
                .any(|a| same_host(&a, authority))
        };
        header_matches(header::HOST.as_str())
            || header_matches("x-forwarded-host")
            || self
                .head
                .uri
                .authority()
                .is_some_and(|a| same_host(a, authority))
    }
}

/// Returns the error for a write to `drive` by a user who may only read it.
pub(crate) fn read_only_error(drive: &larder_drive::Drive) -> Failure {
    let message = if drive.past_time().is_some() {
        "the past is read-only"
    } else {
        "this user has read-only access"
    };
    Failure::new(StatusCode::FORBIDDEN, message)
}

/// Returns true if both authorities refer to the same server. The scheme is ignored, because a
/// proxy may have terminated TLS.
fn same_host(a: &Authority, b: &Authority) -> bool {
    let is_default = |port: u16| matches!(port, 80 | 443);
    let is_same_port = match (a.port_u16(), b.port_u16()) {
        (Some(a), Some(b)) => a == b || (is_default(a) && is_default(b)),
        // Some clients, and proxies that rewrite Host, leave the port out.
        _ => true,
    };
    let name = |authority: &Authority| authority.host().trim_end_matches('.').to_ascii_lowercase();
    let a = name(a);
    let b = name(b);
    is_same_port && (a == b || (is_loopback(&a) && is_loopback(&b)))
}

fn is_loopback(host: &str) -> bool {
    let address = host
        .trim_start_matches('[')
        .trim_end_matches(']')
        .parse::<IpAddr>();
    host == "localhost" || address.is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_of_the_same_host_are_equal() {
        let authority = |text: &str| text.parse::<Authority>().expect(text);
        for (a, b) in [
            ("drive.example", "DRIVE.example."),
            ("drive.example", "drive.example:443"),
            ("drive.example:80", "drive.example:443"),
            ("drive.example:4918", "drive.example"),
            ("127.0.0.1:4918", "localhost"),
            ("[::1]:4918", "localhost:4918"),
        ] {
            assert!(same_host(&authority(a), &authority(b)), "{a} {b}");
        }
        for (a, b) in [
            ("drive.example", "other.example"),
            ("drive.example:4918", "drive.example:4919"),
            ("drive.example:4918", "drive.example:80"),
            ("127.0.0.1:4918", "192.168.0.1:4918"),
        ] {
            assert!(!same_host(&authority(a), &authority(b)), "{a} {b}");
        }
    }
}
