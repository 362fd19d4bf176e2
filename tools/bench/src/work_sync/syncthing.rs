//! Sets up two Syncthing instances that share a folder over loopback. Works with 1.x and 2.x.

use std::fs;
use std::io;
use std::path::Path;

use super::devices::SyncDevice;
use crate::contender::output;
use crate::device::command;
use crate::machine::{free_port, fresh_seed};

/// The options that differ from the defaults, so that Syncthing contacts no other host.
const OFFLINE_OPTIONS: [(&str, &str); 7] = [
    ("globalAnnounceEnabled", "false"),
    ("localAnnounceEnabled", "false"),
    ("relaysEnabled", "false"),
    ("natEnabled", "false"),
    ("urAccepted", "-1"),
    ("crashReportingEnabled", "false"),
    ("autoUpgradeIntervalH", "0"),
];

/// Generates and pairs two instances. This edits the configuration that Syncthing generates, so that
/// all other settings keep the defaults of the installed version.
pub fn set_up(executable: &Path, scratch: &Path) -> io::Result<[SyncDevice; 2]> {
    let dirs = [(); 2].map(|()| scratch.join(format!("syncthing-{}", fresh_seed())));
    let syncthing = |dir: &Path, action: &str| {
        let mut command = command(executable, dir);
        command.env("STNODEFAULTFOLDER", "1");
        command.args([action, "--home"]).arg(dir);
        command
    };

    let mut instances = Vec::new();
    for dir in &dirs {
        fs::create_dir_all(dir.join("tree"))?;
        output(&mut syncthing(dir, "generate"))?;
        let config = fs::read_to_string(dir.join("config.xml"))?;
        let id = between(&config, "<device id=\"", "\"")?.to_owned();
        instances.push((config, id, format!("tcp://127.0.0.1:{}", free_port()?)));
    }

    for (index, (config, _, address)) in instances.iter().enumerate() {
        let (_, peer_id, peer_address) = &instances[1 - index];
        // The new folder is a copy of the template in `<defaults>`.
        let template = between(config, "<folder id=\"\"", "</folder>")?;
        let path = dirs[index].join("tree").display().to_string();
        let folder = replace(template, " path=\"", "\"", &path)?;
        let shared = format!(
            "<folder id=\"tree\"{folder}<device id=\"{peer_id}\"/></folder>\
             <device id=\"{peer_id}\"><address>{peer_address}</address></device><gui "
        );

        let gui_port = free_port()?.to_string();
        let mut config = replace(config, "<address>127.0.0.1:", "<", &gui_port)?;

        // Comment out the generated listen addresses. There are several if the usual port is taken.
        config = config
            .replace("<listenAddress>", "<!--")
            .replace("</listenAddress>", "-->");
        let listen = format!("<options><listenAddress>{address}</listenAddress>");
        config = config.replacen("<options>", &listen, 1);

        for (option, value) in OFFLINE_OPTIONS {
            config = replace(&config, &format!("<{option}>"), "<", value)?;
        }
        config = config.replacen("<gui ", &shared, 1);
        fs::write(dirs[index].join("config.xml"), config)?;
    }

    Ok(dirs.map(|dir| {
        let mut command = syncthing(&dir, "serve");
        command.args(["--no-browser", "--no-restart"]);
        SyncDevice {
            folder: dir.join("tree"),
            command,
            log: dir.join("log"),
        }
    }))
}

/// Returns the text between the first `start` and the next `end`.
fn between<'a>(config: &'a str, start: &str, end: &str) -> io::Result<&'a str> {
    let rest = config.split_once(start).map_or("", |(_, rest)| rest);
    match rest.split_once(end) {
        Some((text, _)) => Ok(text),
        None => Err(io::Error::other(format!("no {start} in config.xml"))),
    }
}

/// Replaces the text between the first `start` and the next `end`.
fn replace(config: &str, start: &str, end: &str, new: &str) -> io::Result<String> {
    let old = between(config, start, end)?;
    Ok(config.replacen(&format!("{start}{old}"), &format!("{start}{new}"), 1))
}
