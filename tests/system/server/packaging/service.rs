//! Tests the service as installed by the package. Remote and local users work with each other's
//! files through every frontend.

use super::TIMEOUT_SECS;
use super::clean_root::CleanRoot;
use super::deb::package;
use crate::support::process::run;
use crate::support::{is_root, missing_requirement, skip};
use std::process::Command;

const SERVER_GUIDE: &str = include_str!("../../../../docs/guide/server.md");

/// Installs the package and starts the service with the command line, user and restrictions from
/// its unit. `eva`, `dora` and `vic` represent users on other machines, while `sam`, `tim` and
/// `max` are local users.
const SETUP_SCRIPT: &str = r#"
    set -eux
    refused() { if "$@"; then exit 1; fi; }
    soon() { for try in $(seq 300); do if "$@"; then return; fi; sleep 0.1; done; exit 1; }
    as() {
        who=$1; shift
        setpriv --reuid $who --regid $who --init-groups env HOME=/home/$who "$@"
    }
    dpkg -i /tmp/larder.deb
    ln -sf /proc/self/mounts /etc/mtab

    unit() { sed -n "s/^$1=//p" /usr/lib/systemd/system/larder.service; }
    user=$(unit User)
    install -d -o $user -g $user -m $(unit StateDirectoryMode) /var/lib/larder
    (umask $(unit UMask); LARDER_ADMIN_PASSWORD=long-secret HOME=/ setpriv --reuid $user --regid $user \
        --init-groups --no-new-privs --bounding-set=-all --inh-caps=-all \
        $(unit ExecStart) --listen 127.0.0.1:0 --daemon) >/tmp/said
    url=$(sed -n 's|^WebDAV *\(.*\)/dav/home/$|\1|p' /tmp/said)

    for each in eva:1500 dora:1002 vic:1700 sam:1001 tim:1004 max:1003; do
        useradd -m -u ${each#*:} ${each%:*}
    done
    for name in eva dora vic; do
        role=$([ $name = vic ] && echo viewer || echo editor)
        printf long-secret | larder --data /var/lib/larder user add $name --role $role --password-stdin
        printf long-secret | as $name larder login $url --user $name --password-stdin
        as $name mkdir /home/$name/Larder
        as $name larder mount --daemon $url/home /home/$name/Larder
    done
    eva=/home/eva/Larder dora=/home/dora/Larder vic=/home/vic/Larder
    change() {
        curl -fsS -u eva:long-secret -H 'Content-Type: application/json' \
            -d "{\"deltas\":[$1]}" $url/api/projects/home/files/update
    }
    # Each door creates a file of eva.
    create() {
        as eva mkdir -p $eva/Docs /home/eva/Notes
        echo one | as eva tee $eva/Docs/mount
        as eva chmod 600 $eva/Docs/mount
        as eva larder push $eva --wait --timeout 60
        echo one | curl -fsS -u eva:long-secret -T - $url/dav/home/Docs/dav
        change '{"op":"add","path":"Docs/rest","content":"b25lCg=="}'
        echo one | as eva tee /home/eva/Notes/sync
        as eva larder sync /home/eva/Notes home/Docs/Notes
    }
"#;

/// Edits, renames and deletes other users' files in the mount `$1`, as the user `$2`.
const EDIT_SCRIPT: &str = r#"
    edit() {
        soon as $2 test -e $1/Docs/Notes/sync
        for file in mount dav rest Notes/sync; do
            echo two | as $2 tee -a $1/Docs/$file
            as $2 mv $1/Docs/$file $1/Docs/moved
            as $2 rm $1/Docs/moved
        done
        as $2 rm -r $1/Docs
    }
"#;

const REMOTE_USERS_SCRIPT: &str = r#"
    create
    soon as vic test -e $vic/Docs/Notes/sync
    refused as vic touch $vic/Docs/new
    refused as vic rm $vic/Docs/dav
    refused curl -fsS -u vic:long-secret -X DELETE $url/dav/home/Docs/dav
    as vic cat $vic/Docs/mount
    edit $dora dora
    as dora larder push $dora --wait --timeout 60
    soon as eva test ! -e $eva/Docs

    as dora mkdir $dora/Work
    echo one | as dora tee $dora/Work/text
    as dora larder push $dora --wait --timeout 60
    echo two | curl -fsS -u eva:long-secret -T - $url/dav/home/Work/text
    soon as dora grep two $dora/Work/text
    as eva mkdir /home/eva/Work
    as eva larder sync /home/eva/Work home/Work
    echo three | as eva tee /home/eva/Work/text
    as eva larder sync /home/eva/Work home/Work
    soon as dora grep three $dora/Work/text
    change '{"op":"delete","path":"Work/text"}'
    soon as dora test ! -e $dora/Work/text
"#;

const LOCAL_USERS_SCRIPT: &str = r#"
    usermod -aG larder sam
    usermod -aG larder tim
    mkdir -p /mnt/larder
    mount -t larder /var/lib/larder /mnt/larder
    create
    for user in sam max; do
        refused as $user ls /var/lib/larder
        refused as $user larder --data /var/lib/larder user list
    done
    as sam cat /mnt/larder/Docs/dav
    refused as max cat /mnt/larder/Docs/dav
    refused as max ls /mnt/larder
    refused as max touch /mnt/larder/new
    refused as max rm -r /mnt/larder/Docs
    as max larder doctor >/tmp/found || true
    grep 'adduser $USER' /tmp/found

    # Those who may delete may also undo it.
    refused as sam larder restore /mnt/larder/nothing
    as sam rm -r /mnt/larder/Docs
    as sam larder deleted /mnt/larder | grep Docs
    as sam larder deleted /mnt/larder 2>&1 | grep 'may be incomplete'
    refused as max larder restore /mnt/larder/Docs
    as sam larder restore /mnt/larder/Docs
    grep one /mnt/larder/Docs/mount
    echo two | as sam tee /mnt/larder/Docs/dav
    as sam larder versions /mnt/larder/Docs/dav
    as sam larder restore /mnt/larder/Docs/dav
    grep one /mnt/larder/Docs/dav
    refused as sam larder restore /mnt/larder/Docs/dav --to /mnt/larder/copy

    # The members of the group share what they create, unless a mode forbids it.
    as sam sh -c 'umask 022; mkdir -p /mnt/larder/own/deep; echo one >/mnt/larder/own/deep/file'
    echo two | as tim tee -a /mnt/larder/own/deep/file
    refused as sam larder restore /mnt/larder/own --at 1m
    as sam chmod 644 /mnt/larder/own/deep/file
    refused as tim larder restore /mnt/larder/own/deep/file
    as sam larder restore /mnt/larder/own/deep/file
    as sam chmod 600 /mnt/larder/own/deep/file
    refused as tim cat /mnt/larder/own/deep/file
    as sam sh -c 'umask 077; echo one >/mnt/larder/own/private'
    refused as tim cat /mnt/larder/own/private

    # Nor does the history show what is private, to someone who can move it away.
    as sam sh -c 'cd /mnt/larder/own; mkdir -m 700 closed; echo one >closed/file; rm closed/file
        echo one >closed/file; chmod 644 closed/file'
    as tim sh -c 'cd /mnt/larder/own; mv private away; mv closed closed.away'
    refused as tim larder restore /mnt/larder/own/private
    refused as tim larder deleted /mnt/larder/own/closed
    as tim sh -c 'cd /mnt/larder/own; touch private; mkdir closed; touch closed/file'
    for path in private closed/file; do
        refused as tim larder restore /mnt/larder/own/$path --version 1
        refused grep one /mnt/larder/own/$path
    done
    soon as dora test -e $dora/own/deep/file
    as dora rm -r $dora/own
    edit /mnt/larder sam
"#;

/// Runs a script in a chroot with the package installed and the service running.
fn with_service(script: &str) {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    if let Some(reason) = missing_requirement(true, &["unshare", "setpriv", "curl", "fusermount3"])
    {
        return skip(&reason);
    }
    let Some(package) = package(folder.path()) else {
        return;
    };
    let root = CleanRoot::with_packages(&["systemd", "fuse3", "curl", "ca-certificates"]);
    std::fs::copy(package, root.path("tmp/larder.deb")).expect("the file is copied");
    let script = [SETUP_SCRIPT, EDIT_SCRIPT, script].concat();
    // New namespaces ensure that no process or mount outlives the script.
    let unshare = [
        "unshare",
        "--mount",
        "--propagation",
        "unchanged",
        "--pid",
        "--fork",
        "--kill-child",
        "--mount-proc",
    ];
    run(
        &mut root.command(&[&unshare[..], &["sh", "-c", &script]].concat()),
        TIMEOUT_SECS,
    )
    .ok();
}

#[test]
fn remote_users_edit_each_others_files() {
    with_service(REMOTE_USERS_SCRIPT);
}

#[test]
fn local_group_members_can_edit_and_undo() {
    with_service(LOCAL_USERS_SCRIPT);
}

#[test]
fn documented_fstab_line_mounts_with_the_service() {
    let generator = "/usr/lib/systemd/system-generators/systemd-fstab-generator";
    if !is_root() || !std::path::Path::new(generator).exists() {
        return skip("needs root and systemd-fstab-generator");
    }
    let line = SERVER_GUIDE
        .lines()
        .find(|line| line.starts_with("/var/lib/larder /mnt/larder "));
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let fstab = folder.path().join("fstab");
    std::fs::write(&fstab, format!("{}\n", line.expect("the guide has a line")))
        .expect("it is written");
    let units = ["normal", "early", "late"].map(|name| folder.path().join(name));
    units
        .iter()
        .for_each(|unit| std::fs::create_dir(unit).expect("the folder is created"));
    run(
        Command::new(generator)
            .args(&units)
            .env("SYSTEMD_FSTAB", &fstab),
        TIMEOUT_SECS,
    )
    .ok();
    let unit = std::fs::read_to_string(units[0].join("mnt-larder.mount")).expect("there is a unit");
    // The service waits for local-fs.target, so the mount must not be part of that target.
    assert!(
        unit.contains("\nRequires=larder.service") && !unit.contains("\nBefore="),
        "{unit}"
    );
    assert!(
        units[0]
            .join("larder.service.wants/mnt-larder.mount")
            .exists()
    );
}
