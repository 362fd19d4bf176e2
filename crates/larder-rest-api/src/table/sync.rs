//! The endpoints about devices, uploads and schedules: a part of `table`.

use crate::access::Access::{Open, Present, TokenEnd, User, Writer};
use crate::endpoint::Endpoint;
use crate::parameters::Parameter;
use crate::parameters::ParameterFormat::{Flag, Text};
use crate::people::{self, tokens};
use crate::sync::{bandwidth, devices, limits, placements, runs, schedules, selective};
use crate::uploads::{self, chunk, tus, unfinished};
use larder_messages as messages;

const PROJECT: Parameter = ("project", Text, "The id or the name of the project; `home` without it.");

const ADD_DEVICE: Endpoint = Endpoint::new("POST", "/api/devices", Present, people::devices::add)
    .about("Registers a device of the caller, which then logs in with its token.")
    .takes::<messages::NewDevice>()
    .returns::<messages::RegisteredDevice>(201);
const REMOVE_DEVICE: Endpoint = Endpoint::new("DELETE", "/api/devices/{id}", TokenEnd, tokens::remove)
    .about("Removes a device, which can then no longer log in. `current` is the one that sends this.");

const LIST_UPLOADS: Endpoint = Endpoint::new("GET", "/api/uploads", Writer, unfinished::list)
    .about("Lists the unfinished uploads of the caller.")
    .lists::<messages::OpenUpload>();
const START_UPLOAD: Endpoint = Endpoint::new("POST", "/api/uploads", Writer, uploads::start)
    .about("Starts an upload that can be resumed, or returns an interrupted one of the same file.")
    .takes::<messages::NewUpload>()
    .returns::<messages::StartedUpload>(201);
const STORE_CHUNK: Endpoint =
    Endpoint::streamed("POST", "/api/uploads/{id}/chunks/{number}", Writer, chunk::receive)
        .about("Stores a chunk, in any order. The last missing one publishes the file.")
        .reads(chunk::MEDIA)
        .returns::<chunk::ReceivedChunk>(200);
const SHOW_UPLOAD: Endpoint = Endpoint::new("GET", "/api/uploads/{id}", Writer, uploads::progress)
    .about("Returns how far an upload is.")
    .returns::<messages::UploadProgress>(200);
const RESUME_UPLOAD: Endpoint = Endpoint::new("PATCH", "/api/uploads/{id}", Writer, uploads::resume)
    .about("Renews an upload, and returns which chunks are missing.")
    .takes::<uploads::UploadResumption>()
    .returns::<messages::ResumedUpload>(200);
const END_UPLOAD: Endpoint = Endpoint::new("DELETE", "/api/uploads/{id}", Writer, uploads::cancel)
    .about("Ends an upload and forgets what has arrived.");

const DESCRIBE_TUS: Endpoint = Endpoint::streamed("OPTIONS", "/api/tus", Open, tus::describe)
    .about("Returns in headers what this server supports of the protocol tus 1.0.");
const CREATE_BY_TUS: Endpoint = Endpoint::streamed("POST", "/api/tus", Writer, tus::create)
    .about("Creates an upload for clients that know tus. Its metadata names the file.")
    .query(&[
        ("project", Text, "The id or the name of the project, unless the metadata has it."),
        ("path", Text, "The folder, unless the metadata has it."),
    ])
    .reads(tus::MEDIA)
    .returns_location();
const SHOW_BY_TUS: Endpoint = Endpoint::streamed("HEAD", "/api/tus/{id}", Writer, tus::offset)
    .about("Returns in headers how much of an upload has arrived.")
    .returns_headers();
const APPEND_BY_TUS: Endpoint = Endpoint::streamed("PATCH", "/api/tus/{id}", Writer, tus::append)
    .about("Appends to an upload. Its last bytes publish the file.")
    .reads(tus::MEDIA);
const END_BY_TUS: Endpoint = Endpoint::streamed("DELETE", "/api/tus/{id}", Writer, tus::terminate)
    .about("Ends an upload and forgets what has arrived.");

const LIST_SCHEDULES: Endpoint = Endpoint::new("GET", "/api/schedules", User, schedules::list)
    .about("Lists the schedules of the caller, each with its next runs and its last result.")
    .query(&[("server", Flag, "`true` lists the schedules of the server. Only admins may do that.")])
    .lists::<messages::ScheduleEntry>();
const ADD_SCHEDULE: Endpoint = Endpoint::new("POST", "/api/schedules", User, schedules::add)
    .about("Makes a schedule for a folder of the caller's device, or, for admins, a task of the server.")
    .takes::<messages::NewSchedule>()
    .returns::<messages::ScheduleEntry>(201);
const REMOVE_SCHEDULE: Endpoint = Endpoint::new("DELETE", "/api/schedules/{id}", User, schedules::remove)
    .about("Removes a schedule, and cancels its run.");
const RUN_SCHEDULE: Endpoint = Endpoint::new("POST", "/api/schedules/{id}/runs", User, schedules::run)
    .about("Lets a schedule run now, once.")
    .returns::<messages::ScheduleEntry>(200)
    .repeatable();
const CLAIM_RUN: Endpoint = Endpoint::new("POST", "/api/devices/current/runs", User, runs::claim)
    .about("Gives the device that sends this its next run, if that is due.")
    .returns::<messages::NextRun>(200);
const REPORT_RUN: Endpoint = Endpoint::new("POST", "/api/schedules/{id}/reports", User, runs::report)
    .about("Records how a run goes. 404 means that it was cancelled.")
    .takes::<messages::NewRunReport>();

pub(super) const OF_SYNC: &[Endpoint] = &[
    Endpoint::new("GET", "/api/devices", User, devices::list)
        .about("Lists devices with their state: the caller's own, or those of all users for an admin.")
        .query(&[("user", Text, "Only those of this user.")])
        .lists::<devices::Device>(),
    ADD_DEVICE,
    Endpoint::new("GET", "/api/devices/{id}", User, devices::one)
        .about("Returns a device with its state.")
        .returns::<devices::Device>(200)
        .at_length(),
    REMOVE_DEVICE,
    Endpoint::new("POST", "/api/devices/{id}/orders", User, devices::order)
        .about("Lets a device of the caller pause, resume, free space or settle a conflict, if it is online.")
        .takes::<devices::NewOrder>(),
    Endpoint::new("PUT", "/api/devices/current/report", User, devices::report)
        .about(
            "Takes the state of the device that sends this, which was asked for it, and returns its orders.",
        )
        .takes::<messages::DeviceReport>()
        .takes_up_to(devices::REPORT_BYTES, devices::MEMORY_BYTES)
        .returns::<messages::DeviceOrders>(200),
    Endpoint::new("GET", "/api/devices/{id}/rules", User, placements::list)
        .about("Returns the rules that say what a device keeps, shows and hides.")
        .query(&[PROJECT])
        .returns::<placements::RuleList>(200)
        .at_length(),
    Endpoint::new("PATCH", "/api/devices/{id}/rules", User, placements::update)
        .about("Lets a device always keep a folder, fetch its files when they are opened, or hide it.")
        .takes::<placements::PlacementChange>()
        .returns::<placements::RuleList>(200)
        .at_length(),
    Endpoint::new("GET", "/api/devices/{id}/folders", User, placements::folders)
        .about("Lists up to 1,000 folders in a folder, each with its size and its placement on a device.")
        .query(&[PROJECT, ("path", Text, "The folder; the whole project without it.")])
        .lists::<placements::PlacedFolder>(),
    Endpoint::new("GET", "/api/devices/{id}/limits", User, limits::show)
        .about("Returns how fast a device may be, over the week.")
        .returns::<limits::Speeds>(200),
    Endpoint::new("PUT", "/api/devices/{id}/limits", User, limits::set)
        .about("Sets how fast a device may be, unless an admin has limited it.")
        .takes::<limits::NewSpeeds>()
        .takes_up_to(limits::BODY_BYTES, limits::MEMORY_BYTES)
        .returns::<limits::Speeds>(200),
    Endpoint::new("GET", "/api/me/limits", User, limits::show)
        .about("Returns how fast all devices of the caller together may be, over the week.")
        .returns::<limits::Speeds>(200),
    Endpoint::new("PUT", "/api/me/limits", User, limits::set)
        .about("Sets how fast all devices of the caller together may be, unless an admin has limited them.")
        .takes::<limits::NewSpeeds>()
        .takes_up_to(limits::BODY_BYTES, limits::MEMORY_BYTES)
        .returns::<limits::Speeds>(200),
    LIST_UPLOADS,
    START_UPLOAD,
    SHOW_UPLOAD,
    RESUME_UPLOAD,
    END_UPLOAD,
    STORE_CHUNK,
    DESCRIBE_TUS,
    CREATE_BY_TUS,
    SHOW_BY_TUS,
    APPEND_BY_TUS,
    END_BY_TUS,
    LIST_SCHEDULES,
    ADD_SCHEDULE,
    Endpoint::new("PATCH", "/api/schedules/{id}", User, schedules::update)
        .about("Stops a schedule and cancels its run, or lets it run again.")
        .takes::<schedules::ScheduleChange>()
        .returns::<messages::ScheduleEntry>(200),
    REMOVE_SCHEDULE,
    RUN_SCHEDULE,
    CLAIM_RUN,
    REPORT_RUN,
    // Alternative URLs, which third-party programs use.
    START_UPLOAD.formerly_at("/api/sync/upload/start"),
    STORE_CHUNK.formerly_at("/api/sync/upload/{id}/chunk/{number}"),
    SHOW_UPLOAD.formerly_at("/api/sync/upload/{id}/progress"),
    RESUME_UPLOAD.formerly_by("POST").formerly_at("/api/sync/upload/{id}/resume"),
    END_UPLOAD.formerly_at("/api/sync/upload/{id}"),
    Endpoint::new("GET", "/api/sync/bandwidth/limit", User, bandwidth::show)
        .about("Returns how fast all devices of the caller together may be.")
        .returns::<bandwidth::BandwidthLimits>(200)
        .deprecated(),
    Endpoint::new("POST", "/api/sync/bandwidth/limit", User, bandwidth::set)
        .about("Sets how fast all devices of the caller together may be, unless an admin has limited them.")
        .takes::<bandwidth::NewBandwidthLimits>()
        .returns::<bandwidth::BandwidthLimits>(200)
        .deprecated(),
    Endpoint::new("GET", "/api/sync/selective/list/{id}", User, selective::list)
        .about("Returns which folders a device shows and hides.")
        .query(&[PROJECT])
        .returns::<selective::Selection>(200)
        .deprecated(),
    Endpoint::new("POST", "/api/sync/selective/configure", User, selective::configure)
        .about("Sets which folders a device shows and hides. Its other rules stay.")
        .takes::<selective::NewSelection>()
        .takes_up_to(selective::BODY_BYTES, selective::MEMORY_BYTES)
        .returns::<selective::Selection>(200)
        .deprecated(),
    ADD_SCHEDULE.formerly_at("/api/sync/schedule/create"),
    LIST_SCHEDULES.formerly_at("/api/sync/schedule/list"),
    Endpoint::new("POST", "/api/sync/schedule/{id}/disable", User, schedules::disable)
        .about("Stops a schedule until it is enabled again, and cancels its run.")
        .returns::<messages::ScheduleEntry>(200)
        .deprecated(),
    RUN_SCHEDULE.formerly_at("/api/sync/schedule/{id}/run"),
];
