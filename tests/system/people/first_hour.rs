//! Tests the first hour of new people: from a server to its files on the next machine.

use crate::support::process::{self, on_terminal};
use crate::support::server::{PASSWORD, Place, binary};
use crate::support::watchdog::Watchdog;
use crate::support::world::{MIB, World};
use crate::support::{lacking, skip, soon};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

const LIMIT_S: u64 = 120;

/// Starts the unit `larder@Shared` as systemd does.
const SYSTEMCTL: &str = r#"#!/bin/sh
case "$*" in
"--user cat larder@.service") ;;
"--user enable --now larder@Shared")
    . "$HOME/.config/larder/mounts/Shared.env"
    exec "$LARDER" mount --daemon "$LARDER_PROJECT" "$HOME/Shared" ;;
*) exit 1 ;;
esac
"#;

/// Returns the command `larder …` of a user whose machine has systemd.
fn at_home(place: &Place, arguments: &[&str]) -> Command {
    let programs = place.path("bin");
    std::fs::create_dir_all(&programs).expect("the folder is created");
    let systemctl = programs.join("systemctl");
    std::fs::write(&systemctl, SYSTEMCTL).expect("the script is written");
    std::fs::set_permissions(&systemctl, PermissionsExt::from_mode(0o755)).expect("it can be executed");
    let mut command = Command::new(binary());
    command.args(arguments).env("HOME", place.path("home")).env("LARDER", binary());
    command.env("PATH", format!("{}:/usr/sbin:/usr/bin:/sbin:/bin", programs.display()));
    for variable in ["XDG_DATA_HOME", "XDG_CONFIG_HOME", "NOTIFY_SOCKET"] {
        command.env_remove(variable);
    }
    command
}

#[test]
fn one_command_shows_the_files_of_a_server_on_a_new_machine() {
    if let Some(why) = lacking(true, &["script", "fusermount3"]) {
        return skip(&why);
    }
    let place = Place::new().with(&["--tls-self-signed"]);
    let server = place.start();
    let address = server.address().to_string();
    let device = Place::new();
    let shared = device.path("home/Shared");
    std::fs::create_dir_all(&shared).expect("the folder is created");
    let _watchdog = Watchdog::start(&shared, 300);

    let alone = process::run(&mut at_home(&device, &["login", &address, "--user", "admin"]), LIMIT_S);
    assert!(alone.code() == 1 && alone.stderr.contains("larder login --fingerprint sha256:"), "{alone}");

    let mount = at_home(&device, &["mount", &address]);
    let answers = format!("y\nadmin\n{PASSWORD}\n");
    let done = process::start(&mut on_terminal(&mount)).feed(answers.as_bytes()).finish(LIMIT_S).ok();
    for said in ["sha256:", "Trust it?", "User name", "Mounted", "systemctl --user disable"] {
        assert!(done.stdout.contains(said), "{said}: {done}");
    }
    std::fs::write(shared.join("home/letter.txt"), "x").expect("the file is written");
    assert!(soon(|| place.run(&["versions", "/letter.txt"], LIMIT_S).code() == 0), "{}", place.log());

    // Commands without a path also see the mounts of other tests.
    let shared = shared.display().to_string();
    let state = process::run(&mut at_home(&device, &["status", &shared]), LIMIT_S).ok();
    assert!(state.stdout.contains(", connected") && state.stdout.contains("all sent"), "{state}");
    process::run(&mut at_home(&device, &["umount", &shared]), LIMIT_S).ok();
    server.stop();
}

#[test]
fn a_mount_with_swapped_arguments_makes_no_drive() {
    let place = Place::new();
    let [empty, photos] = ["empty", "photos"].map(|name| place.path(name).display().to_string());
    [&empty, &photos].iter().for_each(|folder| std::fs::create_dir(folder).expect("it is created"));
    std::fs::write(place.path("photos/beach.jpg"), "sand").expect("the file is written");
    let url = "https://127.0.0.1:1/home";
    let swapped = process::run(&mut at_home(&place, &["mount", &empty, url]), LIMIT_S);
    assert!(swapped.code() == 2 && swapped.stderr.contains(&format!("mount {url} {empty}`")), "{swapped}");
    let ordinary = process::run(&mut at_home(&place, &["mount", &photos, &empty]), LIMIT_S);
    assert!(ordinary.code() == 2 && ordinary.stderr.contains("an ordinary folder"), "{ordinary}");
    let names = [empty, photos].map(|folder| std::fs::read_dir(folder).expect("it is listed").count());
    assert_eq!(names, [0, 1]);
}

#[test]
fn two_addresses_of_one_server_are_one_log_in() {
    let place = Place::new().with(&["--tls-self-signed"]);
    let server = place.start();
    let device = Place::new();
    let port = server.address().port();
    let addresses = [format!("https://127.0.0.1:{port}"), format!("https://localhost:{port}")];
    let asked = process::run(&mut at_home(&device, &["login", &addresses[0]]), LIMIT_S).stderr;
    let fingerprint = &asked[asked.rfind("sha256:").expect("it is named")..][.."sha256:".len() + 64];
    for address in &addresses {
        let login = ["login", address, "--user", "admin", "--password-stdin", "--fingerprint", fingerprint];
        process::start(&mut at_home(&device, &login)).feed(PASSWORD.as_bytes()).finish(LIMIT_S).ok();
    }
    let notes = device.path("notes");
    std::fs::create_dir(&notes).expect("the folder is created");
    process::run(at_home(&device, &["sync"]).arg(&notes).arg("home/notes"), LIMIT_S).ok();
    server.stop();
}

#[test]
fn answers_have_the_numbers_that_people_expect() {
    let Some(world) = World::new() else { return };
    let stats = world.home.run(&["admin", "stats"], LIMIT_S).ok();
    assert!(!stats.stdout.lines().any(|line| line.starts_with("Files") && line.ends_with('1')), "{stats}");
    let mut client = world.server().client();
    for folder in ["trip", "films"] {
        client.ok("MKCOL", &format!("/dav/home/{folder}"), &[], b"");
        client.ok("PUT", &format!("/dav/home/{folder}/one"), &[], &world.random_bytes(3 * MIB));
    }
    client.ok("DELETE", "/dav/home/trip", &[], b"");
    let deleted = world.home.run(&["deleted"], LIMIT_S).ok();
    assert!(deleted.stdout.contains("trip") && !deleted.stdout.contains("0 B"), "{deleted}");
    let users = world.home.run(&["user", "list"], LIMIT_S).ok();
    assert!(!users.stdout.contains("0 B"), "{users}");

    let device = world.device();
    let mount = device.place.mount().display().to_string();
    device.place.run(&["limit", &mount, "--down", "1KiB/s"], LIMIT_S).ok();
    let pinned = device.place.run(&["pin", &device.path("films").display().to_string()], LIMIT_S).ok();
    assert!(pinned.stdout.contains("MiB will be fetched"), "{pinned}");
    // There is only one mount, and one project.
    for command in ["pause", "resume"] {
        device.place.run(&[command], LIMIT_S).ok();
    }
    for command in [["share", "list"], ["invite", "create"], ["invite", "list"]] {
        world.home.run(&command, LIMIT_S).ok();
    }
    world.end(vec![device]);
}
