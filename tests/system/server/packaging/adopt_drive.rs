//! Tests that the system service adopts a drive that a user created while trying out Larder.

use super::with_helper_installed;

/// Sets up a machine with the users `anna` and `larder` and a fake `systemctl`. The fake logs its arguments,
/// and runs the script `stop` when told to stop a service.
const SETUP_SCRIPT: &str = r#"
    mkdir lib programs etc etc.work
    mount -t overlay overlay -o lowerdir=/etc,upperdir=etc,workdir=etc.work /etc
    rm -rf /etc/larder
    mount --bind lib /var/lib
    cp /etc/passwd passwd
    echo "anna:x:64001:64001::$PLACE/home:/bin/sh" >> passwd
    echo "larder:x:64002:64002::/var/lib/larder:/bin/sh" >> passwd
    mount --bind passwd /etc/passwd
    printf '#!/bin/sh\necho "$*" >> "$PLACE/asked"\n' > programs/systemctl
    echo '[ "$1" != stop ] || . "$PLACE/stop"' >> programs/systemctl
    chmod +x programs/systemctl
    touch stop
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
        # The real `runuser` is hidden, because /usr/sbin is replaced.
        printf '#!/bin/sh\nshift 3\nexec setpriv --reuid 64002 --regid 64002 --clear-groups "$@"\n' \
            > programs/runuser
        chmod +x programs/runuser
        mkdir -p /etc/larder/usb
        larder up --no-mount --daemon --listen 127.0.0.1:0 --backup /etc/larder/usb
        larder status --json | sed -n 's/.*"pid": *\([0-9]*\).*/\1/p' > pid
        larder backup run
        refused larder up --service 2> refused
        grep "chown -R larder: /etc/larder/usb" refused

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
        mkdir -p home/.local/share/larder/segments /etc/larder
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
fn drive_replaced_by_a_symlink_is_not_adopted() {
    run_script(
        r#"
        mkdir -p home/.local/share/larder/segments private
        echo 'cd "$PLACE/home/.local/share"; mv larder away; ln -s "$PLACE/private" larder' > stop
        if larder up --service 2> refused; then exit 1; fi
        grep "replaced by a symlink" refused
        [ ! -L /var/lib/larder ]
        [ "$(stat -c %U private)" = root ]
        if grep enable asked; then exit 1; fi
        "#,
    );
}
