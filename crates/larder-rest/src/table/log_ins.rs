//! The endpoints about log-in links, passkeys and the settings of pages, which `table` lists.

use crate::access::Access::{Open, Own, Password, Present};
use crate::endpoint::Endpoint;
use crate::people::sessions::LoggedIn;
use crate::people::{links, passkeys, settings};

pub(super) const OF_LOG_INS: &[Endpoint] = &[
    Endpoint::new("POST", "/api/auth/links", Present, links::add)
        .about("Makes a link that logs another browser in: once, within 10 minutes. The last one ends.")
        .returns::<links::CreatedLogInLink>(200),
    Endpoint::new("GET", "/api/auth/links/{id}", Own, links::one)
        .about("Returns whether a browser has logged in with the link.")
        .returns::<links::LogInLinkEntry>(200),
    Endpoint::new("POST", "/api/auth/login/link", Open, links::log_in)
        .about("Logs a browser in with such a link.")
        .takes::<links::LinkLogIn>()
        .returns::<LoggedIn>(200),
    Endpoint::new("POST", "/api/auth/challenge", Open, passkeys::challenge)
        .about("Returns a challenge, which a passkey can sign within 5 minutes.")
        .returns::<passkeys::PasskeyChallenge>(200),
    Endpoint::new("POST", "/api/auth/login/passkey", Open, passkeys::log_in)
        .about("Logs a browser in with a passkey.")
        .takes::<passkeys::PasskeyLogIn>()
        .returns::<LoggedIn>(200),
    Endpoint::new("POST", "/api/auth/passkey-options", Present, passkeys::options)
        .about("Returns what a browser needs to make a passkey.")
        .returns::<passkeys::PasskeyOptions>(200),
    Endpoint::new("GET", "/api/auth/passkeys", Own, passkeys::list)
        .about("Lists the passkeys of the caller.")
        .lists::<passkeys::PasskeyEntry>(),
    Endpoint::new("POST", "/api/auth/passkeys", Present, passkeys::add)
        .about("Adds a passkey that a browser has made.")
        .takes::<passkeys::NewPasskey>()
        .returns::<passkeys::PasskeyEntry>(201),
    Endpoint::new("PATCH", "/api/auth/passkeys/{id}", Own, passkeys::rename)
        .about("Renames a passkey.")
        .takes::<passkeys::PasskeyChange>()
        .returns::<passkeys::PasskeyEntry>(200),
    Endpoint::new("DELETE", "/api/auth/passkeys/{id}", Present, passkeys::remove)
        .about("Removes a passkey, and ends the sessions that began with it."),
    Endpoint::new("PUT", "/api/auth/passkey-need", Password, passkeys::set_need)
        .about("Sets whether the password needs a passkey beside it.")
        .takes::<passkeys::PasskeyNeed>(),
    Endpoint::new("GET", "/api/me/settings", Own, settings::all)
        .about("Returns what pages have stored for the caller, such as the language.")
        .returns::<settings::PageSettings>(200)
        .at_length(),
    Endpoint::new("PATCH", "/api/me/settings", Own, settings::update)
        .about("Changes some of these settings, and returns all. Together, they may have 64 KiB.")
        .takes::<settings::PageSettings>()
        .takes_up_to(larder_team::PREFERENCES_MAX_BYTES, settings::MEMORY_BYTES)
        .returns::<settings::PageSettings>(200),
];
