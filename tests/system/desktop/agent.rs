//! Tests the setup, the notifications and dialogs, and how a device follows its laptop.

use super::session::Desktop;
use crate::support::server::PASSWORD;
use std::fs;
use std::path::PathBuf;

const NETWORK_MANAGER: &str = "org.freedesktop.NetworkManager";
const INHIBITORS: &str = "systemd-inhibit --list";

/// Calls a method of the main object of an imitated service.
fn call(desktop: &Desktop, service: &str, method_and_arguments: &str) {
    let path = service.replace('.', "/");
    desktop.sh(&format!(
        "gdbus call -e -d {service} -o /{path} -m org.freedesktop.DBus.{method_and_arguments}"
    ));
}

fn set_network(desktop: &Desktop, property: &str, value: u32) {
    let arguments = format!("Properties.Set {NETWORK_MANAGER} {property} '<uint32 {value}>'");
    call(desktop, NETWORK_MANAGER, &arguments);
}

/// Waits for a notification, and returns how many there have been so far.
#[track_caller]
fn wait_for_notification(desktop: &Desktop, title: &str) -> usize {
    desktop.wait_for_output("grep summary: notifications", title);
    desktop.sh("grep summary: notifications").lines().count()
}

#[test]
fn the_first_mount_sets_up_the_desktop_until_the_user_opts_out() {
    let Some(desktop) = Desktop::start(&["nautilus"]) else {
        return;
    };
    let report = &desktop.setup_report;
    assert!(
        report.contains(".local/share") && !report.contains("Missing"),
        "{report}"
    );
    assert_eq!(desktop.sh("gio mount --list | grep -c Larder"), "1");
    let without_bindings =
        desktop.sh("XDG_DATA_DIRS=/nonexistent/share larder admin desktop install");
    assert!(without_bindings.contains("python3-nautilus"));

    let mount = format!("larder mount http://{}", desktop.world.proxy.address());
    assert_eq!(desktop.run(&mount).ok().stderr, "");
    desktop.sh(&format!("larder admin desktop remove; {mount}"));
    assert_eq!(
        desktop.sh("find .local/share -type f -name '*larder*' -not -path '*-devices/*'"),
        ""
    );
}

#[test]
fn mounting_works_where_the_unit_is_installed_but_systemd_does_not_run() {
    let Some(desktop) = Desktop::start(&["systemctl"]) else {
        return;
    };
    let unit = include_str!("../../../systemd/larder@.service");
    desktop.sh("larder umount Larder; mkdir -p .config/systemd/user");
    std::fs::write(
        desktop.home().join(".config/systemd/user/larder@.service"),
        unit,
    )
    .expect("the unit is written");

    desktop.sh(&format!(
        "larder mount http://{}; test -d $D",
        desktop.world.proxy.address()
    ));
}

#[test]
fn each_problem_has_one_notification_whose_button_solves_it() {
    let Some(desktop) = Desktop::start(&["tesseract"]) else {
        return;
    };
    desktop.put("letter.txt", b"first");
    desktop.sh("echo routine >$D/routine.txt; larder push --wait");

    desktop.cause_conflict("letter.txt");
    assert_eq!(wait_for_notification(&desktop, "Conflict"), 1);
    desktop.sh("dunstctl context");
    desktop.click("Keep both");
    desktop.wait_for_output("larder status --line", "✓");

    let server = &desktop.world.server_env;
    let devices = server.json(&["access", "list"], 60);
    let id = devices[0]["id"].as_str().expect("there is an id");
    server.run(&["access", "remove", id], 60).ok();
    assert_eq!(wait_for_notification(&desktop, "Log in"), 2);
    desktop.sh("echo late >$D/late.txt; dunstctl context");
    desktop.answer("Password", "wrong");
    desktop.answer("rejected", PASSWORD);

    assert_eq!(wait_for_notification(&desktop, "approval"), 3);
    desktop.wait_for_output("dunstctl count displayed", "1");
    desktop.sh("dunstctl context");
    desktop.wait_for_text("Discard");
    desktop.click("Send");
    desktop.wait_until("the held file", || desktop.on_server("late.txt").exists());
    desktop.wait_for_output("dunstctl count displayed", "0");

    desktop.world.disconnect();
    desktop.run("echo left >$D/left.txt; larder umount Larder");
    assert_eq!(wait_for_notification(&desktop, "not mounted"), 4);
    desktop.world.reconnect();
    desktop.sh("dunstctl context");
    desktop.wait_until("the unsent file", || desktop.on_server("left.txt").exists());
}

#[track_caller]
fn assert_nothing_can_be_saved(desktop: &Desktop) {
    for script in ["mkdir -p $D/Scans", "echo film >$D"] {
        let output = desktop.run(script);
        assert!(output.stderr.contains("Permission denied"), "{output}");
    }
}

#[test]
fn an_ejected_drive_accepts_no_files_and_returns_without_a_terminal() {
    let Some(desktop) = Desktop::start(&["tesseract"]) else {
        return;
    };
    desktop.sh("fusermount3 -uz Larder");
    assert_nothing_can_be_saved(&desktop);
    wait_for_notification(&desktop, "not mounted");
    for command in ["larder status", "larder doctor"] {
        desktop.wait_for_output(command, "Larder is not mounted");
    }

    // A click on the notification itself only shows details.
    desktop.sh("dunstctl action");
    desktop.wait_for_text("Close");
    assert_nothing_can_be_saved(&desktop);
    desktop.sh("dunstctl close-all");
    desktop.click("Mount");
    desktop.wait_for_output("ls Larder", "home");

    // The next step also says how to do without the mount.
    desktop.sh("fusermount3 -uz Larder");
    assert_nothing_can_be_saved(&desktop);
    desktop.wait_for_output("larder status --line --json", "larder umount");
    desktop.sh("larder umount Larder");
    assert!(
        !desktop
            .run("larder status --line --json")
            .stdout
            .contains("larder umount")
    );
}

#[test]
fn a_server_without_its_mount_has_a_problem_that_the_desktop_solves() {
    let Some(desktop) = Desktop::start(&["tesseract"]) else {
        return;
    };
    let has_problem = || desktop.sh("larder status --json").contains("not_mounted");
    desktop.sh("larder umount Larder");
    // Only root can write to the protected folder.
    fs::write(desktop.home().join("Larder/stray"), "x").expect("the file is written");
    desktop.sh("larder up --daemon --listen 127.0.0.1:0");
    assert!(has_problem());
    desktop.wait_for_output("larder doctor", "move its contents elsewhere");

    wait_for_notification(&desktop, "not mounted");
    desktop.sh("dunstctl context");
    desktop.wait_for_text("in the way");
    desktop.sh("mv Larder/stray .; dunstctl close-all");
    desktop.click("Mount");
    desktop.wait_for_output("ls Larder", "home");
    assert!(!has_problem());

    desktop.sh("fusermount3 -uz Larder");
    assert!(has_problem());
    assert_nothing_can_be_saved(&desktop);

    desktop.sh("larder stop; larder up --daemon --listen 127.0.0.1:0; larder umount Larder");
    assert!(!has_problem(), "the user has asked for this");
}

#[test]
fn a_failed_action_says_why_in_the_language_of_the_user() {
    let Some(desktop) = Desktop::start(&["tesseract"]) else {
        return;
    };
    desktop.put("docs/letter.txt", b"text");
    desktop.sh(r"touch $D/docs/$'not UTF-8 \377'; larder pin $D/docs");
    desktop.spawn("larder admin desktop run free $D/docs/*");
    desktop.answer("folder above", "");

    desktop.world.disconnect();
    desktop.spawn("LANGUAGE=de larder admin desktop run link $D/docs");
    desktop.answer("nicht erreichbar", "");
}

#[test]
fn the_question_before_sharing_warns_about_a_whole_project() {
    let Some(desktop) = Desktop::start(&["tesseract"]) else {
        return;
    };
    desktop.spawn("larder admin desktop run link $D");
    desktop.wait_for_text("whole project");
    assert_eq!(desktop.sh("larder share list --json"), "[]");
}

#[test]
fn unsent_changes_hold_up_a_logout_or_shutdown() {
    let Some(desktop) = Desktop::start(&[]) else {
        return;
    };
    let leave_unsent = "larder pause; echo more >>$D/letter";
    desktop.sh(leave_unsent);
    desktop.wait_for_output(INHIBITORS, "shutdown");
    desktop.sh("larder resume");
    desktop.wait_until("the end of the lock", || {
        !desktop.sh(INHIBITORS).contains("shutdown")
    });

    for method in ["Inhibit susu u ret=7", "Uninhibit u '' pass"] {
        call(
            &desktop,
            "org.gnome.SessionManager",
            &format!("Mock.AddMethod '' {method}"),
        );
    }
    desktop.sh(leave_unsent);
    desktop.wait_for_output("cat session-manager", "have not reached the server");
    desktop.sh("larder resume");
    desktop.wait_for_output("cat session-manager", "Uninhibit 7");
}

#[test]
fn the_mode_follows_the_network_unless_the_user_has_chosen_one() {
    let Some(desktop) = Desktop::start(&[]) else {
        return;
    };
    let mode = |name| format!(r#""link":"{name}""#);
    // The values are those of NetworkManager's enum NMMetered.
    set_network(&desktop, "Metered", 1);
    desktop.wait_for_output("larder limit --json", &mode("metered"));

    for (script, expected) in [
        ("larder pause", "paused"),
        ("larder resume", "metered"),
        (
            "larder limit --online; larder admin system-event metered",
            "online",
        ),
        ("larder limit --auto", "metered"),
    ] {
        desktop.sh(script);
        assert!(
            desktop.sh("larder limit --json").contains(&mode(expected)),
            "{script}"
        );
    }
    set_network(&desktop, "Metered", 2);
    desktop.wait_for_output("larder limit --json", &mode("online"));
}

#[test]
fn a_device_replaces_its_connections_when_the_network_is_lost() {
    let Some(desktop) = Desktop::start(&[]) else {
        return;
    };
    desktop.put("before", b"text");
    // The connection is healthy, so only the agent can make the device give it up.
    let closed = desktop.world.proxy.closed_connections();

    // The values are those of NetworkManager's enum NMState.
    set_network(&desktop, "State", 20);
    desktop.wait_until("a closed connection", || {
        desktop.world.proxy.closed_connections() > closed
    });
    set_network(&desktop, "State", 70);
    desktop.put("after", b"text");
}

/// A group of the version 1 freezer, which stops processes in the same way as sleep does.
struct Freezer(PathBuf);

impl Freezer {
    fn set(&self, file: &str, value: &str) {
        fs::write(self.0.join(file), value).expect("the group accepts the value");
    }

    fn is_frozen(&self) -> bool {
        fs::read(self.0.join("freezer.state")).is_ok_and(|state| state == b"FROZEN\n")
    }
}

impl Drop for Freezer {
    fn drop(&mut self) {
        self.set("freezer.state", "THAWED");
        for pid in fs::read_to_string(self.0.join("cgroup.procs"))
            .unwrap_or_default()
            .lines()
        {
            let _ = fs::write(self.0.with_file_name("cgroup.procs"), pid);
        }
        let _ = fs::remove_dir(&self.0);
    }
}

#[test]
fn a_waiting_read_does_not_keep_the_machine_awake() {
    let Some(desktop) = Desktop::start(&[]) else {
        return;
    };
    let prepare_for_sleep = |is_starting: bool| {
        let signal =
            format!("org.freedesktop.login1.Manager PrepareForSleep b '[<{is_starting}>]'");
        call(
            &desktop,
            "org.freedesktop.login1",
            &format!("Mock.EmitSignal {signal}"),
        );
    };
    desktop.put("film", &desktop.world.random_bytes(16 << 20));
    desktop.sh("larder limit --down 64KiB/s");
    desktop.spawn(
        "echo $BASHPID >reader; exec python3 -c \"import os, signal
try: open('$D/film', 'rb').read()
except OSError: os.mkdir('failed')
signal.pause()\"",
    );
    // A paused read would wait forever.
    desktop.wait_for_output("larder pause $D/film", "Paused 1");

    prepare_for_sleep(true);
    desktop.wait_until("the end of the delay", || {
        !desktop.sh(INHIBITORS).contains("sleep")
    });
    desktop.wait_for_output("ls", "failed");
    // Newer systems have only version 2, whose freezer works differently.
    if let Ok(group) = tempfile::tempdir_in("/sys/fs/cgroup/freezer") {
        let freezer = Freezer(group.keep());
        for pid in desktop
            .sh("cat reader; pgrep -U $UID -f 'larder [m]ount'")
            .lines()
        {
            freezer.set("cgroup.procs", pid);
        }
        freezer.set("freezer.state", "FROZEN");
        desktop.wait_until("all processes to freeze", || freezer.is_frozen());
    }

    prepare_for_sleep(false);
    desktop.wait_for_output(INHIBITORS, "sleep");
    desktop.sh("larder limit --down off; cat $D/film >/dev/null");
}
