//! Endpoint table entries for login links, passkeys and web app settings.

use crate::access::AccessRule::{PasswordInRequest, PasswordLogin, Public, RecentLogin};
use crate::endpoint::Endpoint;
use crate::people::sessions::LoggedIn;
use crate::people::{links, passkeys, settings};

pub(super) const LOGIN_ENDPOINTS: &[Endpoint] = &[
    Endpoint::new("POST", "/api/auth/links", RecentLogin, links::add)
        .summary(
            "Creates a link that logs in another browser once, within 10 minutes. It replaces the \
             previous link.",
        )
        .returns::<links::CreatedLoginLink>(200),
    Endpoint::new("GET", "/api/auth/links/{id}", PasswordLogin, links::get)
        .summary("Returns whether a browser has logged in with the link.")
        .returns::<links::LoginLinkEntry>(200),
    Endpoint::new("POST", "/api/auth/login/link", Public, links::log_in)
        .summary("Logs in a browser with a login link.")
        .takes::<links::LinkLogin>()
        .returns::<LoggedIn>(200),
    Endpoint::new("POST", "/api/auth/challenge", Public, passkeys::challenge)
        .summary("Returns a challenge, which a passkey can sign within 5 minutes.")
        .returns::<passkeys::PasskeyChallenge>(200),
    Endpoint::new("POST", "/api/auth/login/passkey", Public, passkeys::log_in)
        .summary("Logs in a browser with a passkey.")
        .takes::<passkeys::PasskeyLogin>()
        .returns::<LoggedIn>(200),
    Endpoint::new(
        "POST",
        "/api/auth/passkey-options",
        RecentLogin,
        passkeys::options,
    )
    .summary("Returns the options that a browser needs to create a passkey.")
    .returns::<passkeys::PasskeyOptions>(200),
    Endpoint::new("GET", "/api/auth/passkeys", PasswordLogin, passkeys::list)
        .summary("Lists the caller's passkeys.")
        .lists::<passkeys::PasskeyEntry>(),
    Endpoint::new("POST", "/api/auth/passkeys", RecentLogin, passkeys::add)
        .summary("Adds a passkey that a browser has created.")
        .takes::<passkeys::NewPasskey>()
        .returns::<passkeys::PasskeyEntry>(201),
    Endpoint::new(
        "PATCH",
        "/api/auth/passkeys/{id}",
        PasswordLogin,
        passkeys::rename,
    )
    .summary("Renames a passkey.")
    .takes::<passkeys::PasskeyChange>()
    .returns::<passkeys::PasskeyEntry>(200),
    Endpoint::new(
        "DELETE",
        "/api/auth/passkeys/{id}",
        RecentLogin,
        passkeys::remove,
    )
    .summary("Removes a passkey, and revokes the sessions that were created with it."),
    Endpoint::new(
        "PUT",
        "/api/auth/passkey-requirement",
        PasswordInRequest,
        passkeys::set_required,
    )
    .summary("Sets whether password logins also require a passkey.")
    .takes::<passkeys::PasskeyRequirement>(),
    Endpoint::new("GET", "/api/me/settings", PasswordLogin, settings::get)
        .summary("Returns the caller's web app settings, such as the language.")
        .returns::<settings::PageSettings>(200)
        .large_response(),
    Endpoint::new("PATCH", "/api/me/settings", PasswordLogin, settings::update)
        .summary(
            "Updates some of these settings, and returns all of them. Their total size is limited \
             to 64 KiB.",
        )
        .takes::<settings::PageSettings>()
        .body_limit(
            larder_services::MAX_PREFERENCES_BYTES,
            settings::MEMORY_BYTES,
        )
        .returns::<settings::PageSettings>(200),
];
