//! Tests a new user's first hour: from starting a server to seeing its files on a second machine.

use crate::support::process::{self, on_terminal};
use crate::support::server::{PASSWORD, TestEnv, binary};
use crate::support::watchdog::Watchdog;
use crate::support::world::{MIB, World};
use crate::support::{eventually, missing_requirement, skip};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

const TIMEOUT_SECS: u64 = 120;

/// A fake `systemctl` that starts the unit `larder@Larder` as systemd would.
const SYSTEMCTL: &str = r#"#!/bin/sh
case "$*" in
"--user cat larder@.service" | "--user show default.target") ;;
"--user enable --now larder@Larder")
    . "$HOME/.config/larder/mounts/Larder.env"
    mkdir -p "$HOME/.config/systemd/user/default.target.wants"
    ln -sf larder@.service "$HOME/.config/systemd/user/default.target.wants/larder@Larder.service"
    exec "$LARDER" mount --daemon "$LARDER_PROJECT" "$HOME/Larder" ;;
"--user disable --now larder@Larder") rm "$HOME"/.config/systemd/user/default.target.wants/* ;;
*) exit 1 ;;
esac
"#;

/// Returns the command `larder …` of a user whose machine has systemd.
fn user_command(env: &TestEnv, arguments: &[&str]) -> Command {
    let bin_dir = env.path("bin");
    std::fs::create_dir_all(&bin_dir).expect("the folder is created");
    let systemctl = bin_dir.join("systemctl");
    std::fs::write(&systemctl, SYSTEMCTL).expect("the script is written");
    std::fs::set_permissions(&systemctl, PermissionsExt::from_mode(0o755))
        .expect("it can be executed");
    let mut command = Command::new(binary());
    command
        .args(arguments)
        .env("HOME", env.path("home"))
        .env("LARDER", binary());
    command.env(
        "PATH",
        format!("{}:/usr/sbin:/usr/bin:/sbin:/bin", bin_dir.display()),
    );
    for variable in ["XDG_DATA_HOME", "XDG_CONFIG_HOME", "NOTIFY_SOCKET"] {
        command.env_remove(variable);
    }
    command
}

#[test]
fn one_command_shows_the_files_of_a_server_on_a_new_machine() {
    if let Some(reason) = missing_requirement(true, &["script", "fusermount3"]) {
        return skip(&reason);
    }
    let env = TestEnv::new().with_args(&["--tls-self-signed"]);
    let server = env.start();
    let address = server.address().to_string();
    let device = TestEnv::new();
    let shared = device.path("home/Larder");
    std::fs::create_dir_all(&shared).expect("the folder is created");
    let _watchdog = Watchdog::start(&shared, 300);

    let non_interactive = process::run(
        &mut user_command(&device, &["login", &address, "--user", "admin"]),
        TIMEOUT_SECS,
    );
    assert!(
        non_interactive.code() == 1
            && non_interactive
                .stderr
                .contains("larder login --fingerprint sha256:"),
        "{non_interactive}"
    );

    let mount = user_command(&device, &["mount", &address]);
    let answers = format!("y\nadmin\n{PASSWORD}\n");
    let output = process::start(&mut on_terminal(&mount))
        .feed(answers.as_bytes())
        .finish(TIMEOUT_SECS)
        .ok();
    for expected in [
        "sha256:",
        "Trust this certificate?",
        "User name",
        "Mounted",
        "systemctl --user disable",
    ] {
        assert!(output.stdout.contains(expected), "{expected}: {output}");
    }
    std::fs::write(shared.join("home/letter.txt"), "x").expect("the file is written");
    assert!(
        eventually(|| env.run(&["versions", "/letter.txt"], TIMEOUT_SECS).code() == 0),
        "{}",
        env.log()
    );

    // Pass a path, because commands without one also see the mounts of other tests.
    let shared = shared.display().to_string();
    let status = || {
        process::run(
            &mut user_command(&device, &["status", &shared]),
            TIMEOUT_SECS,
        )
        .ok()
        .stdout
    };
    // The server has the file before the device receives the response to its commit.
    let is_settled = |text: &str| text.contains(", connected") && text.contains("all sent");
    assert!(eventually(|| is_settled(&status())), "{}", status());
    process::run(
        &mut user_command(&device, &["umount", &shared]),
        TIMEOUT_SECS,
    )
    .ok();

    // The mount is missing for as long as its unit is enabled.
    let is_missing = || {
        let doctor = process::run(&mut user_command(&device, &["doctor"]), TIMEOUT_SECS);
        doctor.stdout.contains(&format!("{shared} is not mounted"))
    };
    assert!(is_missing());
    let mut disable = Command::new(device.path("bin/systemctl"));
    disable
        .args(["--user", "disable", "--now", "larder@Larder"])
        .env("HOME", device.path("home"));
    process::run(&mut disable, TIMEOUT_SECS).ok();
    assert!(!is_missing());
    server.stop();
}

#[test]
#[should_panic(expected = "doctor reports the missing mount")]
fn known_fault_a_missing_mount_of_a_local_drive_is_reported() {
    let env = TestEnv::new();
    let units = env.path("home/.config/systemd/user/default.target.wants");
    std::fs::create_dir_all(&units).expect("the folder is created");
    let link = units.join("larder-mount@Larder.service");
    std::os::unix::fs::symlink("larder-mount@.service", link).expect("the unit is enabled");

    let doctor = process::run(&mut user_command(&env, &["doctor"]), TIMEOUT_SECS);
    assert!(!doctor.stdout.is_empty(), "{doctor}");
    assert!(
        doctor.stdout.contains("Larder is not mounted"),
        "doctor reports the missing mount: {doctor}"
    );
}

#[test]
fn mount_with_swapped_arguments_creates_no_drive() {
    let env = TestEnv::new();
    let [empty, photos] = ["empty", "photos"].map(|name| env.path(name).display().to_string());
    [&empty, &photos]
        .iter()
        .for_each(|folder| std::fs::create_dir(folder).expect("it is created"));
    std::fs::write(env.path("photos/beach.jpg"), "sand").expect("the file is written");
    let url = "https://127.0.0.1:1/home";
    let swapped = process::run(
        &mut user_command(&env, &["mount", &empty, url]),
        TIMEOUT_SECS,
    );
    assert!(
        swapped.code() == 2 && swapped.stderr.contains(&format!("mount {url} {empty}`")),
        "{swapped}"
    );
    let ordinary = process::run(
        &mut user_command(&env, &["mount", &photos, &empty]),
        TIMEOUT_SECS,
    );
    assert!(
        ordinary.code() == 2 && ordinary.stderr.contains("an ordinary folder"),
        "{ordinary}"
    );
    let names =
        [empty, photos].map(|folder| std::fs::read_dir(folder).expect("it is listed").count());
    assert_eq!(names, [0, 1]);
}

#[test]
fn two_urls_of_one_server_share_a_login() {
    let env = TestEnv::new().with_args(&["--tls-self-signed"]);
    let server = env.start();
    let device = TestEnv::new();
    let port = server.address().port();
    let urls = [
        format!("https://127.0.0.1:{port}"),
        format!("https://localhost:{port}"),
    ];
    let stderr = process::run(
        &mut user_command(&device, &["login", &urls[0]]),
        TIMEOUT_SECS,
    )
    .stderr;
    let fingerprint = &stderr[stderr.rfind("sha256:").expect("the fingerprint is printed")..]
        [.."sha256:".len() + 64];
    for url in &urls {
        let login = [
            "login",
            url,
            "--user",
            "admin",
            "--password-stdin",
            "--fingerprint",
            fingerprint,
        ];
        process::start(&mut user_command(&device, &login))
            .feed(PASSWORD.as_bytes())
            .finish(TIMEOUT_SECS)
            .ok();
    }
    let notes = device.path("notes");
    std::fs::create_dir(&notes).expect("the folder is created");
    process::run(
        user_command(&device, &["sync"])
            .arg(&notes)
            .arg("home/notes"),
        TIMEOUT_SECS,
    )
    .ok();
    server.stop();
}

#[test]
fn commands_print_the_numbers_users_expect() {
    let Some(world) = World::new() else { return };
    let stats = world.server_env.run(&["admin", "stats"], TIMEOUT_SECS).ok();
    assert!(
        !stats
            .stdout
            .lines()
            .any(|line| line.starts_with("Files") && line.ends_with('1')),
        "{stats}"
    );
    let mut client = world.server().client();
    for folder in ["trip", "films"] {
        client.ok("MKCOL", &format!("/dav/home/{folder}"), &[], b"");
        client.ok(
            "PUT",
            &format!("/dav/home/{folder}/one"),
            &[],
            &world.random_bytes(3 * MIB),
        );
    }
    client.ok("DELETE", "/dav/home/trip", &[], b"");
    let deleted = world.server_env.run(&["deleted"], TIMEOUT_SECS).ok();
    assert!(
        deleted.stdout.contains("trip") && !deleted.stdout.contains("0 B"),
        "{deleted}"
    );
    let users = world.server_env.run(&["user", "list"], TIMEOUT_SECS).ok();
    assert!(!users.stdout.contains("0 B"), "{users}");

    let device = world.device();
    let mount = device.env.mount_point().display().to_string();
    device
        .env
        .run(&["limit", &mount, "--down", "1KiB/s"], TIMEOUT_SECS)
        .ok();
    let pinned = device
        .env
        .run(
            &["pin", &device.path("films").display().to_string()],
            TIMEOUT_SECS,
        )
        .ok();
    assert!(pinned.stdout.contains("MiB will be fetched"), "{pinned}");
    // With only one mount and one shared project, these commands need no arguments. The new user's
    // private project does not count.
    world
        .server_env
        .run(&["user", "add", "ben"], TIMEOUT_SECS)
        .ok();
    for command in ["pause", "resume"] {
        device.env.run(&[command], TIMEOUT_SECS).ok();
    }
    for command in [
        &["share", "list"][..],
        &["project", "invite", "add"],
        &["project", "invite", "list"],
    ] {
        world.server_env.run(command, TIMEOUT_SECS).ok();
    }
    world.shut_down(vec![device]);
}
