//! Endpoint table entries for the guests of share links.

use crate::access::AccessRule::Guest;
use crate::endpoint::Endpoint;
use crate::files::folder::FolderPage;
use crate::guests;
use crate::uploads::tus;

const UPLOAD_PATH: &str = "/api/guest/{token}/tus/{id}";

pub(super) const LINK: Endpoint = Endpoint::new(
    "GET",
    "/api/guest/{token}",
    Guest,
    guests::describe,
)
.summary(
    "Describes a share link to its guests. The content of its files is at `/s/{token}/{path}`.",
)
.returns::<guests::GuestLink>(200);
pub(super) const FOLDER: Endpoint =
    Endpoint::new("GET", "/api/guest/{token}/entries", Guest, guests::list)
        .summary("Lists a shared folder, or a folder inside it.")
        .query(&guests::LIST_PARAMETERS)
        .returns::<FolderPage>(200)
        .large_response();
pub(super) const TUS_CREATE: Endpoint =
    Endpoint::streamed("POST", "/api/guest/{token}/tus", Guest, tus::create)
        .summary(
            "Creates a tus upload into a shared folder. Only `filename` is read from its metadata.",
        )
        .streams(tus::MEDIA)
        .returns_location();
pub(super) const TUS_OFFSET: Endpoint = Endpoint::streamed("HEAD", UPLOAD_PATH, Guest, tus::offset)
    .summary("Returns the current offset of a guest's upload, in headers.")
    .returns_headers();
pub(super) const TUS_APPEND: Endpoint =
    Endpoint::streamed("PATCH", UPLOAD_PATH, Guest, tus::append)
        .summary("Appends to a guest's upload. Its last bytes add the file, under a free name.")
        .streams(tus::MEDIA);
