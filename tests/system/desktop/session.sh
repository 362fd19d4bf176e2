#!/usr/bin/env bash
# Starts a desktop session for the current user, and prints its display number once it is ready. The display
# is mirrored in ~/Xvfb_screen0. NetworkManager, logind and GNOME's session manager are imitations, and the
# session bus doubles as the system bus.
set -euo pipefail
exec 3>&1 >>session.log 2>&1
mkdir -p .config/{dunst,gtk-3.0,gtk-4.0} .local/share/applications Copies
mkdir -m 700 "$XDG_RUNTIME_DIR"

# One application stands in for the browser and the editor. It records what it is given.
cat >opener <<'END'
#!/bin/sh
path=${1#file://}
if [ -f "$path" ]; then cat "$path"; else echo "$1"; fi >>~/opened
END
chmod +x opener
touch opened
cat >.local/share/applications/opener.desktop <<END
[Desktop Entry]
Type=Application
Name=Opener
Exec=$HOME/opener %u
MimeType=text/plain;x-scheme-handler/http;
END
printf '%s\n' '[Default Applications]' {text/plain,x-scheme-handler/http}=opener.desktop >.config/mimeapps.list
# With this menu, `dunstctl context` presses a notification's button. `dunstctl action` clicks beside it.
printf '%s\n' '[global]' 'origin = bottom-right' 'markup = full' 'dmenu = /bin/grep -v ,default]' \
    >.config/dunst/dunstrc
# Text recognition needs large letters.
printf '%s\n' '[Settings]' 'gtk-font-name=DejaVu Sans 13' 'gtk-enable-animations=false' |
    tee .config/gtk-{3,4}.0/settings.ini >/dev/null
echo 'gtk-font-name = "DejaVu Sans 12"' >.gtkrc-2.0

read -r number < <(Xvfb -displayfd 1 -fbdir . -screen 0 1400x1000x24 -nolisten tcp -noreset -nocursor -wr 3>&-)
export DISPLAY=:$number
{
    dbus-daemon --session --address="$DBUS_SESSION_BUS_ADDRESS" --fork
    openbox &
    stdbuf -oL dunst -print >notifications &
    python3 -m dbusmock --template networkmanager &
    python3 -m dbusmock --template logind &
    python3 -m dbusmock --logfile session-manager org.gnome.SessionManager /org/gnome/SessionManager \
        org.gnome.SessionManager &
} 3>&-

for name in org.freedesktop.{Notifications,NetworkManager,login1} org.gnome.SessionManager; do
    gdbus wait --session "$name"
done
gdbus call -e -d org.freedesktop.NetworkManager -o /org/freedesktop/NetworkManager \
    -m org.freedesktop.DBus.Mock.AddProperty '' Metered '<uint32 0>'
echo "$DISPLAY" >&3
