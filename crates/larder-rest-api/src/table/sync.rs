//! Endpoint table entries for devices, uploads and schedules.

use crate::access::AccessRule::{Public, RecentLogin, TokenRevocation, User, Writer};
use crate::endpoint::Endpoint;
use crate::parameters::Parameter;
use crate::parameters::ParameterFormat::{Flag, Text};
use crate::people::{self, tokens};
use crate::sync::{bandwidth, devices, limits, placements, runs, schedules, selective};
use crate::uploads::{self, chunk, tus, unfinished};
use larder_rest_proto as messages;

const PROJECT: Parameter = (
    "project",
    Text,
    "The project ID or name. Defaults to `home`.",
);

const ADD_DEVICE: Endpoint = Endpoint::new(
    "POST",
    "/api/devices",
    RecentLogin,
    people::devices::add,
)
.summary(
    "Registers a device for the caller, and returns the token that the device authenticates with.",
)
.takes::<messages::NewDevice>()
.returns::<messages::RegisteredDevice>(201);
const REMOVE_DEVICE: Endpoint = Endpoint::new(
    "DELETE",
    "/api/devices/{id}",
    TokenRevocation,
    tokens::remove,
)
.summary(
    "Removes a device and revokes its token. `current` refers to the device making the request.",
)
.query(&[tokens::KEEP_LINKS]);

const LIST_UPLOADS: Endpoint = Endpoint::new("GET", "/api/uploads", Writer, unfinished::list)
    .summary("Lists the caller's unfinished uploads.")
    .lists::<messages::OpenUpload>();
const START_UPLOAD: Endpoint = Endpoint::new("POST", "/api/uploads", Writer, uploads::start)
    .summary("Starts a resumable upload, or returns an interrupted upload of the same file.")
    .takes::<messages::NewUpload>()
    .returns::<messages::StartedUpload>(201);
const STORE_CHUNK: Endpoint = Endpoint::streamed(
    "POST",
    "/api/uploads/{id}/chunks/{number}",
    Writer,
    chunk::receive,
)
.summary(
    "Stores a chunk. Chunks may arrive in any order, and the last missing one publishes the file.",
)
.streams(chunk::MEDIA)
.returns::<chunk::ReceivedChunk>(200);
const SHOW_UPLOAD: Endpoint = Endpoint::new("GET", "/api/uploads/{id}", Writer, uploads::progress)
    .summary("Returns the progress of an upload.")
    .returns::<messages::UploadProgress>(200);
const RESUME_UPLOAD: Endpoint =
    Endpoint::new("PATCH", "/api/uploads/{id}", Writer, uploads::resume)
        .summary("Renews an upload, and returns which chunks are missing.")
        .takes::<uploads::UploadResumption>()
        .returns::<messages::ResumedUpload>(200);
const CANCEL_UPLOAD: Endpoint =
    Endpoint::new("DELETE", "/api/uploads/{id}", Writer, uploads::cancel)
        .summary("Cancels an upload and discards the data received so far.");

const TUS_OPTIONS: Endpoint = Endpoint::streamed("OPTIONS", "/api/tus", Public, tus::describe)
    .summary("Returns the tus 1.0 features that this server supports, in headers.");
const TUS_CREATE: Endpoint = Endpoint::streamed("POST", "/api/tus", Writer, tus::create)
    .summary("Creates an upload for a tus client. The upload's metadata names the file.")
    .query(&[
        (
            "project",
            Text,
            "The project ID or name, unless it is in the metadata.",
        ),
        ("path", Text, "The folder, unless it is in the metadata."),
    ])
    .streams(tus::MEDIA)
    .returns_location();
const TUS_OFFSET: Endpoint = Endpoint::streamed("HEAD", "/api/tus/{id}", Writer, tus::offset)
    .summary("Returns the current offset of an upload, in headers.")
    .returns_headers();
const TUS_APPEND: Endpoint = Endpoint::streamed("PATCH", "/api/tus/{id}", Writer, tus::append)
    .summary("Appends to an upload. Its last bytes publish the file.")
    .streams(tus::MEDIA);
const TUS_TERMINATE: Endpoint =
    Endpoint::streamed("DELETE", "/api/tus/{id}", Writer, tus::terminate)
        .summary("Cancels an upload and discards the data received so far.");

const LIST_SCHEDULES: Endpoint = Endpoint::new("GET", "/api/schedules", User, schedules::list)
    .summary("Lists the caller's schedules, each with its next runs and its last result.")
    .query(&[(
        "server",
        Flag,
        "`true` lists the server's schedules. Only available to admins.",
    )])
    .lists::<messages::ScheduleEntry>();
const ADD_SCHEDULE: Endpoint = Endpoint::new("POST", "/api/schedules", User, schedules::add)
    .summary(
        "Creates a schedule for a folder on one of the caller's devices or, for admins, for a \
         server task.",
    )
    .takes::<messages::NewSchedule>()
    .returns::<messages::ScheduleEntry>(201);
const REMOVE_SCHEDULE: Endpoint =
    Endpoint::new("DELETE", "/api/schedules/{id}", User, schedules::remove)
        .summary("Removes a schedule, and cancels its run.");
const RUN_SCHEDULE: Endpoint =
    Endpoint::new("POST", "/api/schedules/{id}/runs", User, schedules::run)
        .summary("Triggers one run of a schedule now.")
        .returns::<messages::ScheduleEntry>(200)
        .idempotent();
const CLAIM_RUN: Endpoint = Endpoint::new("POST", "/api/devices/current/runs", User, runs::claim)
    .summary("Assigns the calling device its next run, if one is due.")
    .returns::<messages::NextRun>(200);
const REPORT_RUN: Endpoint =
    Endpoint::new("POST", "/api/schedules/{id}/reports", User, runs::report)
        .summary("Records the progress of a run. 404 means that the run was canceled.")
        .takes::<messages::NewRunReport>();

pub(super) const SYNC_ENDPOINTS: &[Endpoint] = &[
    Endpoint::new("GET", "/api/devices", User, devices::list)
        .summary(
            "Lists devices with their state: the caller's own, or those of all users for an \
             admin.",
        )
        .query(&[("user", Text, "Only this user's devices.")])
        .lists::<devices::Device>(),
    ADD_DEVICE,
    Endpoint::new("GET", "/api/devices/{id}", User, devices::get)
        .summary("Returns a device with its state.")
        .returns::<devices::Device>(200)
        .large_response(),
    REMOVE_DEVICE,
    Endpoint::new(
        "POST",
        "/api/devices/{id}/commands",
        User,
        devices::send_command,
    )
    .summary(
        "Tells one of the caller's online devices to pause, resume, free space or resolve a \
             conflict.",
    )
    .takes::<messages::DeviceCommand>(),
    Endpoint::new("PUT", "/api/devices/current/report", User, devices::report)
        .summary(
            "Receives a requested status report from the calling device, and returns its pending \
             commands.",
        )
        .takes::<messages::DeviceReport>()
        .body_limit(devices::MAX_REPORT_BYTES, devices::MEMORY_BYTES)
        .returns::<messages::DeviceCommands>(200),
    Endpoint::new("GET", "/api/devices/{id}/rules", User, placements::list)
        .summary("Returns a device's selective sync rules.")
        .query(&[PROJECT])
        .returns::<placements::RuleList>(200)
        .large_response(),
    Endpoint::new("PATCH", "/api/devices/{id}/rules", User, placements::update)
        .summary(
            "Sets whether a device always keeps a folder, fetches its files on demand, or hides \
             it.",
        )
        .takes::<placements::PlacementChange>()
        .returns::<placements::RuleList>(200)
        .large_response(),
    Endpoint::new(
        "GET",
        "/api/devices/{id}/folders",
        User,
        placements::folders,
    )
    .summary(
        "Lists up to 1,000 subfolders of a folder, each with its size and its placement on a \
             device.",
    )
    .query(&[
        PROJECT,
        ("path", Text, "The folder. Defaults to the project root."),
    ])
    .lists::<placements::PlacedFolder>(),
    Endpoint::new("GET", "/api/devices/{id}/limits", User, limits::show)
        .summary("Returns a device's weekly rate limits.")
        .returns::<limits::Speeds>(200),
    Endpoint::new("PUT", "/api/devices/{id}/limits", User, limits::set)
        .summary("Sets a device's own rate limits, or an admin's limits for another user's device.")
        .takes::<limits::NewSpeeds>()
        .body_limit(limits::BODY_BYTES, limits::MEMORY_BYTES)
        .returns::<limits::Speeds>(200),
    Endpoint::new(
        "POST",
        "/api/devices/current/limit-sync",
        User,
        limits::sync,
    )
    .summary("Merges the rate limits that are set on the calling device with the server's.")
    .takes::<messages::LimitSync>()
    .body_limit(limits::SYNC_BODY_BYTES, 2 * limits::MEMORY_BYTES)
    .returns::<messages::SyncedLimits>(200),
    Endpoint::new("GET", "/api/me/limits", User, limits::show)
        .summary("Returns the weekly rate limits for all of the caller's devices combined.")
        .returns::<limits::Speeds>(200),
    Endpoint::new("PUT", "/api/me/limits", User, limits::set)
        .summary(
            "Sets the rate limits for all of the caller's devices combined, unless an admin has \
             set them.",
        )
        .takes::<limits::NewSpeeds>()
        .body_limit(limits::BODY_BYTES, limits::MEMORY_BYTES)
        .returns::<limits::Speeds>(200),
    LIST_UPLOADS,
    START_UPLOAD,
    SHOW_UPLOAD,
    RESUME_UPLOAD,
    CANCEL_UPLOAD,
    STORE_CHUNK,
    TUS_OPTIONS,
    TUS_CREATE,
    TUS_OFFSET,
    TUS_APPEND,
    TUS_TERMINATE,
    LIST_SCHEDULES,
    ADD_SCHEDULE,
    Endpoint::new("PATCH", "/api/schedules/{id}", User, schedules::update)
        .summary("Enables or disables a schedule. Disabling it also cancels its run.")
        .takes::<schedules::ScheduleChange>()
        .returns::<messages::ScheduleEntry>(200),
    REMOVE_SCHEDULE,
    RUN_SCHEDULE,
    CLAIM_RUN,
    REPORT_RUN,
    // The URLs of the Progressive Sync specification.
    START_UPLOAD.at_path("/api/sync/upload/start"),
    STORE_CHUNK.at_path("/api/sync/upload/{id}/chunk/{number}"),
    SHOW_UPLOAD.at_path("/api/sync/upload/{id}/progress"),
    RESUME_UPLOAD
        .with_method("POST")
        .at_path("/api/sync/upload/{id}/resume"),
    CANCEL_UPLOAD.at_path("/api/sync/upload/{id}"),
    Endpoint::new("GET", "/api/sync/bandwidth/limit", User, bandwidth::show)
        .summary("Returns the bandwidth limits for all of the caller's devices combined.")
        .returns::<bandwidth::BandwidthLimits>(200),
    Endpoint::new("POST", "/api/sync/bandwidth/limit", User, bandwidth::set)
        .summary(
            "Sets the bandwidth limits for all of the caller's devices combined, unless an admin \
             has set them.",
        )
        .takes::<bandwidth::NewBandwidthLimits>()
        .returns::<bandwidth::BandwidthLimits>(200),
    Endpoint::new(
        "GET",
        "/api/sync/selective/list/{id}",
        User,
        selective::list,
    )
    .summary("Returns which folders a device shows and hides.")
    .query(&[PROJECT])
    .returns::<selective::Selection>(200),
    Endpoint::new(
        "POST",
        "/api/sync/selective/configure",
        User,
        selective::configure,
    )
    .summary("Sets which folders a device shows and hides. Its other rules are preserved.")
    .takes::<selective::NewSelection>()
    .body_limit(selective::BODY_BYTES, selective::MEMORY_BYTES)
    .returns::<selective::Selection>(200),
    ADD_SCHEDULE.at_path("/api/sync/schedule/create"),
    LIST_SCHEDULES.at_path("/api/sync/schedule/list"),
    Endpoint::new(
        "POST",
        "/api/sync/schedule/{id}/disable",
        User,
        schedules::disable,
    )
    .summary("Disables a schedule, and cancels its run.")
    .returns::<messages::ScheduleEntry>(200),
];
