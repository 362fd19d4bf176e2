"""Makes open windows show remote changes and new thumbnails, which inotify does not report."""

import os
import re
import threading

from gi.repository import Gio, GLib

from .bus import Service

# Changes are collected for this many milliseconds. The delay also lets a file manager finish with a
# failed thumbnailer before it is told to try again.
BATCH_DELAY = 700
# How long after a new thumbnail Dolphin is reloaded, in seconds. This doubles while more arrive.
FIRST_RELOAD_DELAY = 2
MAX_RELOAD_DELAY = 8
# The maximum number of files and of folders in a batch.
MAX_PATHS = 2000
# A text chunk of a PNG file, with its length. Source: the Thumbnail Managing Standard.
THUMBNAIL_URI = re.compile(rb"(....)tEXt(Thumb::URI\0)", re.DOTALL)


class DolphinReloader:
    """Reloads the windows that have new thumbnails. Nothing else makes Dolphin look for them again."""

    def __init__(self):
        self._folders = set()
        self._timer = None

    def add(self, folder):
        self._folders.add(_uri(folder))
        if self._timer is None:
            self._timer = GLib.timeout_add_seconds(FIRST_RELOAD_DELAY, self._reload, FIRST_RELOAD_DELAY)

    def _reload(self, delay):
        if not self._folders:
            self._timer = None
            return

        session = Gio.BusType.SESSION
        for name in Service(session, "org.freedesktop.DBus").call("ListNames", "") or []:
            if not name.startswith("org.kde.dolphin-"):
                continue
            window = "/dolphin/Dolphin_1"
            tabs = Service(session, name, "org.kde.dolphin.MainWindow", window)
            if any(tabs.call("isUrlOpen", "s", folder) for folder in self._folders):
                Service(session, name, "org.kde.KMainWindow", window).call(
                    "activateAction", "s", "view_redisplay"
                )

        self._folders.clear()
        delay = min(delay * 2, MAX_RELOAD_DELAY)
        self._timer = GLib.timeout_add_seconds(delay, self._reload, delay)


class WindowRefresher:
    def __init__(self):
        self._dolphin = DolphinReloader()
        self._files = set()
        self._folders = set()
        self._timer = None
        self._toucher = threading.Thread()

        # GLib only polls for a folder that does not exist.
        thumbnails = os.path.join(GLib.get_user_cache_dir(), "thumbnails", "normal")
        GLib.mkdir_with_parents(thumbnails, 0o700)
        self._monitor = Gio.File.new_for_path(thumbnails).monitor_directory(Gio.FileMonitorFlags.WATCH_MOVES)
        self._monitor.connect("changed", self._on_thumbnail)

    def refresh_file(self, path):
        self._add(self._files, path)

    def refresh_listing(self, folder):
        self._add(self._folders, folder)

    def _add(self, batch, path):
        if len(batch) < MAX_PATHS:
            batch.add(path)
        if self._timer is None:
            self._timer = GLib.timeout_add(BATCH_DELAY, self._flush)

    def _on_thumbnail(self, _monitor, source, target, event):
        # A device writes each thumbnail under this temporary name.
        if event != Gio.FileMonitorEvent.RENAMED or not source.get_basename().endswith(".larder"):
            return
        try:
            _, png, _ = target.load_contents()
        except GLib.Error:
            return  # Tumbler has already deleted it.

        if chunk := THUMBNAIL_URI.search(png):
            uri = png[chunk.end() : chunk.start(2) + int.from_bytes(chunk[1], "big")]
            path = Gio.File.new_for_uri(uri.decode()).get_path()
            self.refresh_file(path)
            self._dolphin.add(os.path.dirname(path))

    def _flush(self):
        if self._toucher.is_alive():
            return GLib.SOURCE_CONTINUE

        # Despite its name, this signal makes Dolphin notice deleted files too.
        bus = Gio.bus_get_sync(Gio.BusType.SESSION)
        for folder in self._folders:
            bus.emit_signal(
                None, "/", "org.kde.KDirNotify", "FilesAdded", GLib.Variant("(s)", [_uri(folder)])
            )

        # A mount may be slow to answer, which must not delay notifications or sleep.
        self._toucher = threading.Thread(target=_touch, args=[self._files], daemon=True)
        self._toucher.start()

        self._files = set()
        self._folders = set()
        self._timer = None
        return GLib.SOURCE_REMOVE


def _uri(path):
    return Gio.File.new_for_path(path).get_uri()


def _touch(paths):
    """Causes an inotify event for each file, without changing it."""
    for path in paths:
        try:
            os.setxattr(path, "user.larder.refresh", b"", follow_symlinks=False)
        except OSError:
            pass  # The file has been deleted in the meantime.
