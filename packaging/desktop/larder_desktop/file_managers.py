"""Adds emblems and a menu to GNOME Files, Nemo and Caja, and the menu to Thunar.

The four have nearly the same API, which the classes here receive as `api`.
"""

import os
import re

from gi.repository import Gio, GLib

from . import command
from .folders import Folders, decode_name
from .texts import text

# How long a file manager gets to notice a change by itself before it is reloaded, in milliseconds.
RELOAD_DELAY = 1000


def actions_for(emblems, is_device, is_one_file):
    """Returns the actions that apply to a selection with the set of `emblems`."""
    actions = []
    if "conflict" in emblems:
        actions.append("resolve")
    if is_device and emblems != {"pinned"}:
        actions.append("keep")
    if is_device:
        actions.append("free")
    if "downloading" in emblems:
        actions.append("pause")
    if "paused" in emblems:
        actions.append("resume")

    actions.append("link")
    if is_one_file:
        actions.append("versions")
    actions.append("browse")
    return actions


class Menus:
    """Builds the context menus."""

    def __init__(self, api):
        self.api = api
        self.folders = Folders(self.on_change, self.is_shown)

    def selection_items(self, files):
        paths = []
        emblems = set()
        for file in files:
            parent, _, name = file.get_uri().rpartition("/")
            folder = self.folders.get(parent)
            if folder is None:
                return []
            paths.append(os.path.join(folder.path, decode_name(name)))
            emblems.add(folder.emblem(decode_name(name)))
        if not paths:
            return []

        is_one_file = len(files) == 1 and not files[0].is_directory()
        actions = actions_for(emblems, folder.mode is not None, is_one_file)
        return [self._item("selection", action, paths) for action in actions]

    def background_items(self, file):
        folder = self.folders.get(file.get_uri())
        if folder is None:
            return []

        actions = ["browse"]
        if folder.mode is not None:
            actions.append("resume-all" if folder.mode == "paused" else "pause-all")
        return [self._item("background", action, [folder.path]) for action in actions]

    def on_change(self, folder, names):
        """Does nothing, because Thunar asks for its menus when it opens them."""

    def is_shown(self, folder):
        return False

    def _item(self, menu, action, paths):
        item = self.api.MenuItem(name=f"larder-{menu}-{action}", label=text(f"action.{action}"))
        item.connect("activate", lambda *_: command.start_action(action, paths))
        return item


class LiveView(Menus):
    """Keeps the emblems, menus and listings of a file manager up to date.

    This class holds no references to files. The file manager drops a file when no window shows it,
    which is how `is_shown` can tell.
    """

    def __init__(self, api, update_menus):
        super().__init__(api)
        self._update_menus = update_menus
        self._selected = set()
        # The folder of the latest background menu, and the network mode that the menu was made for.
        self._current = None
        self._menu_mode = None
        # The folders whose listings are about to be checked.
        self._to_check = set()
        self._reload_timer = None

    def add_emblem(self, file):
        uri = file.get_uri()
        parent, _, name = uri.rpartition("/")
        folder = self.folders.get(parent)
        if folder is None:
            return

        name = decode_name(name)
        folder.shown[name] = uri
        emblem = folder.emblem(name)
        if emblem not in (None, "none"):
            file.add_emblem(f"larder-{emblem}")

    def selection_items(self, files):
        self._selected = {file.get_uri() for file in files}
        return super().selection_items(files)

    def background_items(self, file):
        folder = self.folders.get(file.get_uri())
        if folder is not None:
            folder.is_listed = True
            self._menu_mode = folder.mode
            # A tab in the background misses a reload, and asks for this menu when it is shown again.
            if folder is not self._current:
                self._check_listing_later(folder)

        self._current = folder
        return super().background_items(file)

    def on_change(self, folder, names):
        are_menus_stale = folder is self._current and folder.mode != self._menu_mode
        for name in names:
            uri = folder.shown.get(name)
            if uri and (file := self._find(uri)):
                file.invalidate_extension_info()
                are_menus_stale |= uri in self._selected
        if are_menus_stale:
            GLib.idle_add(self._update_menus)

        if not folder.renamed.isdisjoint(names):
            self._check_listing_later(folder)

    def is_shown(self, folder):
        return folder is self._current or any(
            self._find(uri) for uri in folder.shown.values() or [folder.uri]
        )

    def _find(self, uri):
        file = self.api.FileInfo.lookup_for_uri(uri)
        return None if file is None or file.is_gone() else file

    def _check_listing_later(self, folder):
        self._to_check.add(folder)
        if self._reload_timer is None:
            self._reload_timer = GLib.timeout_add(RELOAD_DELAY, self._reload_if_outdated)

    def _reload_if_outdated(self):
        self._reload_timer = None
        folders, self._to_check = self._to_check, set()
        for folder in folders:
            folder.renamed = {name for name in folder.renamed if self._is_outdated(folder, name)}
        if any(folder.renamed and self.is_shown(folder) for folder in folders):
            self._reload_windows()

    def _is_outdated(self, folder, name):
        uri = Gio.File.new_for_uri(folder.uri).get_child(name).get_uri()
        return (self._find(uri) is None) != (folder.emblem(name) is None)

    def _reload_windows(self):
        if self.api.__name__.endswith("Nautilus"):
            _reload_nautilus()
            return

        # GNOME Files must never get here, because it may load another version of GTK than its own.
        from gi.repository import Gtk

        for window in Gtk.Window.list_toplevels():
            Gtk.accel_groups_activate(window, *Gtk.accelerator_parse("<Control>r"))


def _reload_nautilus():
    """Activates the `reload` action that GTK exports on D-Bus for each window."""
    bus = Gio.bus_get_sync(Gio.BusType.SESSION)
    windows = "/org/gnome/Nautilus/window"

    def on_listed(_bus, result):
        for number in re.findall(r'<node name="(\d+)"', bus.call_finish(result)[0]):
            Gio.DBusActionGroup.get(bus, bus.get_unique_name(), f"{windows}/{number}").activate_action(
                "reload"
            )

    method = ("org.freedesktop.DBus.Introspectable", "Introspect")
    bus.call(bus.get_unique_name(), windows, *method, None, None, Gio.DBusCallFlags.NONE, -1, None, on_listed)
