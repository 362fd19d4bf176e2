//! Uses every command on a server and a device, in states that fill the lists and the optional
//! parts of their `--json` output. The released binaries recorded their fields with these steps, so
//! add steps, but do not remove any.

use crate::session::Machine;
use crate::support::eventually;
use crate::support::http::Client;
use crate::support::server::PASSWORD;
use crate::{Names, help};
use larder_testkit::Random;
use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::PermissionsExt;

/// The commands that print no JSON.
const WITHOUT_JSON: [&str; 3] = [
    "larder admin completions",
    "larder admin desktop run",
    "larder admin man",
];
/// The body of a request for a WebDAV lock.
const LOCK: &str = r#"<lockinfo xmlns="DAV:"><lockscope><exclusive/></lockscope>
    <locktype><write/></locktype><owner>Anna</owner></lockinfo>"#;

/// Returns the fields that the commands print.
pub fn fields() -> Names {
    let [server, device] = [Machine::new(), Machine::new()];
    let up = server.start(
        "up ~/mount --listen 127.0.0.1:0 --backup ~/backup --backup-local-size 1GiB --notify true",
    );
    let url = text(&up.next_line()["app"]);
    let address = url.trim_start_matches("http://").parse();
    let mut dav = Client::new(address.expect("the URL has an address"), "admin", PASSWORD);

    manage_people(&server);
    work_with_files(&server, &mut dav);
    maintain(&server);

    let login = format!("login {url} --user admin --device Laptop --password-stdin");
    device.run_with_input(&login, PASSWORD);
    let mount = device.start(&format!("mount {url} ~/mount"));
    mount.next_line();
    choose_files(&device);
    transfer_files(&device, &mut dav);
    use_folders(&device, &mut dav);
    use_both(&server, &device, &url);
    device.run("umount ~/mount");
    mount.process.exit_status();
    device.run(&format!("logout {url}"));

    server.run("user remove Ben --to Anna");
    server.run("backup restart ~/new-backup --yes");
    server.run("backup stop --yes");
    server.run("stop");
    up.process.exit_status();
    // The published file is skipped, because only the device has its content.
    server.run_unchecked("export ~/data ~/exported");

    let fields = &server.fields.take() | &device.fields.take();
    for (command, page) in help::PAGES.iter() {
        let is_group = help::subcommands(page).next().is_some();
        let was_run = fields.contains(&format!("{command} --json"));
        assert!(
            is_group || was_run || WITHOUT_JSON.contains(&command.as_str()),
            "add a step that runs `{command}`"
        );
    }
    fields
}

fn text(value: &Value) -> String {
    value.as_str().expect("the value is a string").to_owned()
}

fn put(dav: &mut Client, path: &str, content: &[u8]) {
    dav.ok("PUT", &format!("/dav/home/{path}"), &[], content);
}

fn write(machine: &Machine, path: &str, content: &str) {
    let path = machine.env.path(path);
    fs::create_dir_all(path.parent().expect("the path has a parent")).expect("it is created");
    fs::write(path, content).expect("the file is written");
}

fn manage_people(server: &Machine) {
    server.run("user add Anna --display-name Ann --quota 1GiB --email anna@example.org");
    server.run("user add Ben");
    server.run("user list");
    server.run("user change Anna --quota 2GiB");
    server.run_with_input("user password Anna --password-stdin", "violet kettle tram");
    server.provoke_error("share show home");

    server.run("project add Photos --quota 1GiB");
    server.run("project list");
    server.run("project change Photos --keep-days 9");
    server.run("project member add Photos Anna");
    server.run("project member list Photos");
    server.run("project member change Photos Anna --role owner");
    server.run("project transfer Photos Anna");
    server.run("project member add Photos Ben");
    server.run("project member remove Photos Ben");

    let id = text(&server.run("project invite add Photos")["id"]);
    server.run("project invite list Photos");
    server.run(&format!("project invite remove Photos {id}"));

    server.run("project add Old");
    server.run("project remove Old");
    server.run("project restore Old");
    server.run("project remove Old");
    server.run("project purge Old");

    let id = text(&server.run("access add Script --project Photos")["id"]);
    server.run(&format!("access rename {id} Job"));
    server.run(&format!("access remove {id}"));
}

fn work_with_files(server: &Machine, dav: &mut Client) {
    dav.ok("MKCOL", "/dav/home/Docs", &[], b"");
    for path in ["a.txt", "b.txt", "c.txt", "gone.txt", "Docs/d.txt"] {
        put(dav, path, path.as_bytes());
    }
    put(dav, "a.txt", b"edited");
    dav.ok("DELETE", "/dav/home/gone.txt", &[], b"");

    let id = text(&server.run("share add home/Docs")["id"]);
    server.run("share list");
    server.run("share list home/Docs/d.txt");
    server.run("share readers home/Docs");
    server.run("share show home/Docs");
    server.run(&format!("share remove home {id}"));

    server.run("search a.txt");
    server.run("versions home/a.txt");
    server.run("deleted ~/mount");
    server.run("restore home/gone.txt");
    server.run("restore home/a.txt --version 1");
    server.run("undo home --by admin --since 1h --dry-run");
    server.run("undo home/Docs --by admin --since 1h --yes");
    server.run("undo home --back --yes");
    server.run("versions home/a.txt --purge");
    dav.ok("DELETE", "/dav/home/gone.txt", &[], b"");
    server.run("deleted ~/mount/home/gone.txt --purge");

    dav.ok("LOCK", "/dav/home/a.txt", &[], LOCK.as_bytes());
    server.run("status ~/mount/home/a.txt");
    server.run("status ~/mount/home/Docs");
    server.run("admin unlock ~/mount/home/a.txt");
    server.run("admin url ~/mount/home/a.txt");
}

fn maintain(server: &Machine) {
    server.run("limit --down 50MiB/s --lan exempt");
    server.run("limit --user Anna --down 9MiB/s");
    server.run("limit");

    let id = text(&server.run("admin schedule add --task gc --at 04:00")["id"]);
    server.run("admin schedule list");
    for action in ["disable", "enable", "run", "remove"] {
        server.run(&format!("admin schedule {action} {id}"));
    }

    for command in ["audit", "notify", "stats", "gc", "scrub", "rebuild"] {
        server.run(&format!("admin {command}"));
    }
    server.run("admin dismiss no_backup");
    for command in ["run", "verify", "drill", "prune", "reclaim --yes"] {
        server.run(&format!("backup {command}"));
    }
    server.run("backup copy ~/copy");
    server.run("backup offload");
    server.run("backup status");
    server.run("status");
    server.run_unchecked("doctor");
}

fn choose_files(device: &Machine) {
    device.run("pin ~/mount/home/Docs");
    device.run("pin --wait");
    device.run("pin --check");
    device.run("admin why ~/mount/home/Docs/d.txt");
    device.run("admin manifest ~/mount/home --hash");
    device.run("unpin ~/mount/home/Docs");
    device.run("exclude ~/mount/home/c.txt");
    device.run("include ~/mount/home/c.txt");

    write(device, "rules", "pin Docs\n");
    device.run("rules add --in ~/mount/home exclude *.iso");
    device.run("rules remove --in ~/mount/home exclude *.iso");
    device.run("rules set --in ~/mount/home ~/rules");
    device.run("rules list --in ~/mount");

    device.run("block add Restic");
    device.run("block list");
    device.run("block remove Restic");
    device.run("limit ~/mount --up 9MiB/s");
}

fn transfer_files(device: &Machine, dav: &mut Client) {
    let events = device.start("admin events ~/mount/home");
    events.first_events(&["ready", "transfers", "push", "problems", "link"]);

    fs::read(device.env.path("mount/home/b.txt")).expect("the file is read");
    device.run("status --why-fetched ~/mount/home");
    device.run("free ~/mount/home/a.txt");
    let folders = json!({ "Label": device.env.path("mount/home/Docs") });
    device.run_with_input("admin emblems", &folders.to_string());

    // This fetch cannot finish before it is paused.
    put(dav, "film.mkv", &Random::seeded().bytes(4 << 20));
    assert!(eventually(|| device
        .env
        .path("mount/home/film.mkv")
        .exists()));
    device.run("fetch ~/mount/home/film.mkv --limit 8KiB/s");
    device.run("pause ~/mount/home/film.mkv");
    device.run("status ~/mount/home/film.mkv");

    // While the device is paused, both sides edit one file.
    device.run("pause --all");
    write(device, "mount/home/b.txt", "from the laptop");
    put(dav, "b.txt", b"from the server");
    device.run("transfers");
    device.run("status");
    device.run("push");
    device.run("admin cancel --all");
    device.run("resume --all");

    device.run("push --wait");
    device.run("conflicts ~/mount");
    device.run("status");
    device.run("status --line");
    device.run("conflicts ~/mount/home/b.txt --keep original");

    let private = fs::Permissions::from_mode(0o600);
    fs::set_permissions(device.env.path("mount/home/a.txt"), private).expect("the mode is set");
    events.first_events(&["fetch", "named", "unnamed", "content", "attributes"]);
}

fn use_folders(device: &Machine, dav: &mut Client) {
    write(device, "Notes/n.txt", "one");
    device.run("sync ~/Notes home/Notes --dry-run");
    device.run("sync ~/Notes home/Notes");
    write(device, "Notes/n.txt", "from the laptop");
    put(dav, "Notes/n.txt", b"from the server");
    device.run("sync ~/Notes home/Notes");

    write(device, "Film/take.mov", "a film");
    device.run("publish ~/Film home/Film");
    assert!(eventually(
        || device.peek("folders list")[0]["state"] == "up_to_date"
    ));

    write(device, "Scans/scan.txt", "a scan");
    let schedule = device.run("admin schedule add ~/Scans home/Scans --every day --at 02:00");
    let id = text(&schedule["id"]);
    device.run(&format!("folders approve {id} --path ~/Scans"));
    device.run("folders start");
    device.run("folders list");
    device.run("folders remove ~/Film");
    device.run(&format!("admin schedule remove {id}"));
}

fn use_both(server: &Machine, device: &Machine, url: &str) {
    let link = text(&server.run("project invite add home")["link"]);
    device.run(&format!("project invite accept {link}"));
    server.run("access list");

    write(device, "out/one.txt", "one");
    write(device, "out/two.txt", "two");
    device.run(&format!("copy ~/out/one.txt home/Docs --server {url}"));
    device.run(&format!(
        "copy --move ~/out/two.txt home/Docs --server {url}"
    ));
    device.run(&format!("copy home/a.txt ~/out --server {url}"));
    device.run(&format!("copy --list --server {url}"));
    server.run("admin transfers");

    let sender = device.start(&format!("send ~/out/one.txt --server {url}"));
    let code = text(&sender.next_line()["code"]);
    server.run(&format!("receive {code} --yes"));
    sender.first_events(&["accepted", "delivered"]);

    device.run("admin system-event network-changed");
    device.run("admin desktop install");
    device.run("admin desktop drives");
    device.run("admin desktop remove");

    // The device keeps an unsent change to a project that is gone.
    device.run("pause --all");
    write(device, "mount/Photos/new.txt", "unsent");
    server.run("project remove Photos");
    device.run_eventually("admin forget ~/mount/Photos --yes");
}
