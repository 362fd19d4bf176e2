//! Tests that the system service adopts a drive that a user created while trying out Larder.

use super::with_helper_installed;

/// Sets up a machine with the users `anna` and `larder` and a fake `systemctl`. The fake logs its
/// arguments, and runs the script `stop` when told to stop a service.
const SETUP_SCRIPT: &str = r#"
    mkdir lib programs etc etc.work
    mount -t overlay overlay -o lowerdir=/etc,upperdir=etc,workdir=etc.work /etc
    rm -rf /etc/larder
    mount --bind lib /var/lib
    # Hide real users with these names, because the tests would move their drives.
    grep -Ev '^(anna|larder):' /etc/passwd > passwd
    echo "anna:x:64001:64001::$PLACE/home:/bin/sh" >> passwd
    echo "larder:x:64002:64002::/var/lib/larder:/bin/sh" >> passwd
    mount --bind passwd /etc/passwd
    printf '#!/bin/sh\necho "$*" >> "$PLACE/asked"\n' > programs/systemctl
    echo '[ "$1" != stop ] || . "$PLACE/stop"' >> programs/systemctl
    chmod +x programs/systemctl
    # The real `runuser` is hidden, because /usr/sbin is replaced.
    printf '#!/bin/sh\nshift 3\nexec setpriv --reuid 64002 --regid 64002 --clear-groups "$@"\n' \
        > programs/runuser
    chmod +x programs/runuser
    touch stop
    fake_drive() { for d; do mkdir -p $d/segments; chmod 700 $d; echo LRDSUPER > $d/superblock; done; }
    export PATH="$PLACE/programs:$PATH" SUDO_USER=anna
"#;

fn run_script(script: &str) {
    with_helper_installed(&[SETUP_SCRIPT, script].concat());
}

#[test]
fn service_adopts_a_trial_drive() {
    run_script(
        r#"
        larder up --no-mount --daemon --listen 127.0.0.1:0
        larder status --json | sed -n 's/.*"pid": *\([0-9]*\).*/\1/p' > pid
        larder up --service
        # It may not have been reaped yet.
        refused grep "^State:.[^Z]" /proc/$(cat pid)/status
        [ "$(stat -c %U /var/lib/larder /var/lib/larder/segments | sort -u)" = larder ]
        [ ! -e home/.local/share/larder ]
        [ "$(tail -1 asked)" = "enable --now larder.service" ]

        # Root means this drive from now on.
        refused larder admin stats > refused 2>&1
        grep -q "sudo -u larder" refused
        "#,
    );
}

#[test]
fn adoption_does_not_end_a_backup_in_a_directory() {
    run_script(
        r#"
        mkdir -p /etc/larder/usb
        larder up --no-mount --daemon --listen 127.0.0.1:0 --backup /etc/larder/usb
        larder status --json | sed -n 's/.*"pid": *\([0-9]*\).*/\1/p' > pid
        larder backup run
        refused larder up --service 2> refused
        grep "chown -R larder: /etc/larder/usb" refused
        refused larder up --service --backup /etc/larder/other 2> refused
        grep "already has a backup in /etc/larder/usb" refused

        larder stop
        rm pid
        chown -R larder: /etc/larder/usb
        larder up --service
        "#,
    );
}

#[test]
fn adoption_does_not_lock_out_other_machines() {
    run_script(
        r#"
        larder up --no-mount --daemon --listen 127.0.0.1:0 --tls-self-signed
        larder status --json | sed -n 's/.*"pid": *\([0-9]*\).*/\1/p' > pid
        refused larder up --service 2> refused
        grep -e "--listen 0.0.0.0" refused
        kill -0 $(cat pid)

        (umask 077; larder up --service --listen 0.0.0.0)
        as_anna() { setpriv --reuid 64001 --regid 64001 --clear-groups env -i HOME=/nonexistent "$@"; }
        [ "$(as_anna /bin/cat /etc/larder/larder.toml)" = 'listen = "0.0.0.0:4918"' ]

        # Its former owner is not sent to make a second drive.
        cp /usr/sbin/larder /etc/larder/program
        refused as_anna /etc/larder/program status 2> refused
        grep "sudo larder status" refused
        "#,
    );
}

#[test]
fn adoption_saves_the_notify_setting_where_only_root_can_read_it() {
    run_script(
        r#"
        fake_drive home/.local/share/larder
        mkdir /etc/larder
        printf 'LARDER_NOTIFY=old\nAWS_ACCESS_KEY_ID=id\n' > /etc/larder/environment
        chmod 644 /etc/larder/environment
        command='mail -s "$USER `date`" a\b'
        larder up --service --notify "$command"
        [ "$(stat -c %a /etc/larder/environment)" = 600 ]
        . /etc/larder/environment
        [ "$LARDER_NOTIFY $AWS_ACCESS_KEY_ID" = "$command id" ]
        "#,
    );
}

#[test]
fn options_that_the_service_would_not_get_are_rejected() {
    run_script(
        r#"
        fake_drive home/.local/share/larder
        for option in encryption-key backup-key restore-from cluster history-days; do
            refused larder up --service --$option 1 2> refused
            grep "set .$option. in /etc/larder/larder.toml" refused
        done
        refused larder --encryption-key key up --service
        refused env LARDER_ENCRYPTION_KEY=key larder up --service
        [ ! -e asked ]
        "#,
    );
}

#[test]
fn drive_replaced_by_a_symlink_is_not_adopted() {
    run_script(
        r#"
        fake_drive home/.local/share/larder private
        echo 'cd "$PLACE/home/.local/share"; mv larder away; ln -s "$PLACE/private" larder' > stop
        if larder up --service 2> refused; then exit 1; fi
        grep "replaced by a symlink" refused
        [ ! -L /var/lib/larder ]
        [ "$(stat -c %U private)" = root ]
        if grep enable asked; then exit 1; fi
        "#,
    );
}

#[test]
fn drive_on_another_disk_stays_there() {
    run_script(
        r#"
        disk=/var/lib/disk
        mkdir $disk
        refused larder up --service --data $disk/larder 2> refused
        grep "would be created on the system disk" refused

        mount -t tmpfs disk $disk
        fake_drive $disk/larder
        larder up --service --data $disk/larder
        [ "$(readlink /var/lib/larder) $(stat -c %U $disk/larder/segments)" = "$disk/larder larder" ]
        grep "RequiresMountsFor=.$disk.$" /etc/systemd/system/larder.service.d/data-disk.conf

        # Changing a setting later must not bring in a forgotten trial drive.
        fake_drive home/.local/share/larder
        larder up --service --listen 0.0.0.0
        [ "$(readlink /var/lib/larder)" = $disk/larder ]
        rm -r home/.local/share/larder

        umount $disk
        for command in status "admin stats" "up --service" "up --no-mount --daemon --listen 127.0.0.1:0"; do
            refused larder $command 2> refused
            grep "mount its disk" refused
        done

        # Commands must not switch to a mount of another server.
        export LARDER_ADMIN_PASSWORD="the other server"
        larder up --no-mount --daemon --listen 127.0.0.1:0 --data other > output
        larder status --json --data other | sed -n 's/.*"pid": *\([0-9]*\).*/\1/p' > pid
        url=$(sed -n 's/^Browser *//p' output)
        echo "$LARDER_ADMIN_PASSWORD" | larder login $url --password-stdin
        larder mount --daemon ${url}home mnt
        for command in "admin stats" deleted "user list"; do
            refused larder $command 2> refused
            grep "mount its disk" refused
        done
        larder umount mnt
        rmdir $disk
        "#,
    );
}

#[test]
fn drive_moves_to_a_disk_at_the_service_directory_only_if_it_fits() {
    run_script(
        r#"
        fake_drive data
        chown -R anna data
        mkdir /var/lib/larder
        mount -t tmpfs -o size=1M disk /var/lib/larder
        head -c 2M /dev/urandom | tee expected > data/segments/1
        refused larder up --service --data data
        [ -z "$(ls -A /var/lib/larder)" ]

        mount -o remount,size=4M /var/lib/larder
        larder up --service --data data
        cmp expected /var/lib/larder/segments/1
        [ "$(ls -A /var/lib/larder | xargs)" = "segments superblock" ]
        [ "$(stat -c %U:%a /var/lib/larder)" = larder:700 ]
        [ ! -e data ]
        "#,
    );
}

#[test]
fn path_on_another_disk_replaced_by_a_symlink_is_not_adopted() {
    run_script(
        r#"
        mkdir /var/lib/disk
        mount -t tmpfs disk /var/lib/disk
        fake_drive /var/lib/disk/anna/larder private/larder
        echo 'cd /var/lib/disk; mv anna away; ln -s "$PLACE/private" anna' > stop
        refused larder up --service --data /var/lib/disk/anna/larder 2> refused
        grep "replaced by a symlink" refused
        [ "$(stat -c %U private/larder)" = root ]
        "#,
    );
}

#[test]
fn parent_replaced_by_a_symlink_does_not_redirect_the_move() {
    run_script(
        r#"
        fake_drive home/.local/share/larder private/larder
        echo 'cd "$PLACE/home/.local"; mv share away; ln -s "$PLACE/private" share' > stop
        refused larder up --service 2> refused
        grep "replaced by a symlink" refused
        [ "$(stat -c %U private/larder)" = root ]
        "#,
    );
}

#[test]
fn directory_that_only_resembles_a_drive_is_not_adopted() {
    run_script(
        r#"
        disk=/var/lib/disk
        mkdir -p $disk home/.local/share
        mount -t tmpfs disk $disk
        ln -s $disk home/.local/share/larder
        for flaw in "rm superblock" "echo other text > superblock" "chmod 1777 ." "chown anna superblock"; do
            fake_drive $disk
            (cd $disk; eval "$flaw")
            for options in "" "--data $disk"; do
                refused larder up --service $options 2> refused
                grep "neither empty nor a private drive" refused
                [ "$(stat -c %U $disk/segments)" = root ]
            done
        done
        "#,
    );
}

#[test]
fn drive_of_the_service_is_replaced_only_if_it_is_unused() {
    run_script(
        r#"
        # The service's user must be able to run the binary, and to look for its configuration.
        chmod 755 . home
        touch programs/larder
        mount --bind /usr/sbin/larder programs/larder
        larder up --no-mount --daemon --listen 127.0.0.1:0 --data new
        larder stop --data new
        fake_drive data
        adopt_after() {
            rm -rf /var/lib/larder
            cp -a new /var/lib/larder
            for change; do larder $change --data /var/lib/larder || exit 1; done
            chown -R larder: /var/lib/larder
            larder up --service --data data 2> output
        }
        refused adopt_after "user add ben"
        grep "already has a drive" output
        refused adopt_after "project add taxes"
        grep "already has a drive" output
        refused adopt_after "project add taxes" "project remove taxes"
        grep "already has a drive" output

        cp -a new unused
        larder up --no-mount --daemon --listen 127.0.0.1:0 --data new
        echo text > diary
        larder copy diary private --data new
        larder stop --data new
        refused adopt_after
        grep "already has a drive" output
        rm -r new
        mv unused new

        # A key for the incoming drive does not hide that the old drive is unused.
        printf '%064d' 1 | install -D -o larder -m 400 /dev/stdin /etc/larder/key
        echo 'encryption-key = "/etc/larder/key"' > /etc/larder/larder.toml
        adopt_after
        grep "moved .* to /var/lib/larder.unused" output
        "#,
    );
}
