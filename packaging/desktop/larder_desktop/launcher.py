"""The launcher's window, with the transfers, problems and pause switch of each drive.

Everything in it comes from the device's own process, so the window also works offline.
"""

import json
import os
from urllib.parse import urlsplit

import gi

gi.require_version("Gtk", "3.0")

from gi.repository import Gio, GLib, Gtk, Pango  # noqa: E402

from . import command, drives, mounts  # noqa: E402
from .notifications import Problem, describe, next_step  # noqa: E402
from .texts import text  # noqa: E402

APPLICATION_ID = "org.larder.Transfers"
# The maximum number of files that are shown for each direction. The totals cover all files.
MAX_ROWS = 20
# How often to look for a drive's process while it is not running, in seconds.
RETRY_DELAY = 2
SPACING = 12
ARROWS = {"up": "↑", "down": "↓"}


class Launcher(Gtk.Application):
    """Launching again brings up the window that is already open."""

    def __init__(self):
        GLib.set_prgname(APPLICATION_ID)
        super().__init__(application_id=APPLICATION_ID)
        self._views = []

    def do_activate(self):
        known = drives.current()
        (self.get_active_window() or self._create_window(known)).present()
        _connect(known)

    def do_shutdown(self):
        for view in self._views:
            view.close()
        Gtk.Application.do_shutdown(self)

    def _create_window(self, known):
        self._views = [DriveView(drive) for drive in known]
        blocked = BlockedPrograms()
        content = _column(*(self._views or [_label(text("window.no-login"), wrap=True)]), blocked)
        content.set_border_width(18)

        window = Gtk.ApplicationWindow(application=self, title="Larder", icon_name="larder")
        window.set_default_size(480, 520)
        window.add(Gtk.ScrolledWindow(child=content, hscrollbar_policy=Gtk.PolicyType.NEVER))
        window.connect("focus-in-event", lambda *_: blocked.reload())
        window.show_all()
        return window


def _connect(known):
    """Restores the automatic mounts that are missing, or else makes the first mount."""
    problems = []

    def on_end():
        missing = [problem["mount"] for problem in problems if "mount" in problem]
        if known and not missing and not mounts.current():
            missing = [{"arguments": [known[0].url]}]
        if missing:
            command.start_action("mount", [json.dumps(mount) for mount in missing])

    command.Stream(["status", "--line"], lambda status: problems.extend(status["problems"]), on_end)


class DriveView(Gtk.Box):
    """Shows the events of one drive."""

    def __init__(self, drive):
        super().__init__(orientation=Gtk.Orientation.VERTICAL, spacing=SPACING)
        self._drive = drive
        self._stream = None
        # The latest `transfers` event, or None while the drive's process is not running.
        self._list = None
        # The rows stay in place between events, so that their buttons keep the keyboard focus.
        self._rows = {}

        self._switch = Gtk.Switch(valign=Gtk.Align.CENTER)
        self._switch.connect("state-set", self._on_switch)
        switch_label = Gtk.Label(label=text("window.pause"), use_underline=True, mnemonic_widget=self._switch)
        self._open = _button(text("conflict.open-folder"), self._open_folder)
        title = _heading(urlsplit(drive.url).hostname, ellipsize=Pango.EllipsizeMode.END)
        self.add(_row(title, self._open, switch_label, self._switch))

        self._summary = _label("", wrap=True)
        self._problems = _column()
        self._transfers = _column()
        for widget in (self._summary, self._problems, self._transfers, Gtk.Separator()):
            self.add(widget)

        self._update()
        self._follow()

    def close(self):
        if self._stream:
            self._stream.close()

    def _follow(self):
        arguments = ["admin", "events", "--data", self._drive.data]
        self._stream = command.Stream(arguments, self._on_event, self._on_end)

    def _on_end(self):
        self._stream = None
        self._list = None
        self._show_problems([])
        self._update()
        GLib.timeout_add_seconds(RETRY_DELAY, self._follow)

    def _on_event(self, event):
        if event["event"] == "transfers":
            self._list = event
            self._update()
        elif event["event"] == "problems":
            self._show_problems(event["problems"])
            self._update()

    def _mount(self):
        own = [mount for mount in mounts.current() if mount.data == self._drive.data]
        return max(own, key=lambda mount: mount.shows_all_projects, default=None)

    def _open_folder(self):
        if mount := self._mount():
            Gio.AppInfo.launch_default_for_uri_async(Gio.File.new_for_path(mount.path).get_uri())
        else:
            _connect([self._drive])

    def _is_paused(self):
        return self._list is not None and self._list["mode"] == "paused"

    def _on_switch(self, _switch, should_pause):
        if should_pause != self._is_paused():
            command.start_action("pause-all" if should_pause else "resume-all", [self._drive.data])
        # The switch changes its color only once the device has confirmed the new mode.
        return True

    def _update(self):
        self._switch.set_sensitive(self._list is not None)
        self._switch.set_state(self._is_paused())
        self._summary.set_text(_summary(self._list, has_problems=bool(self._problems.get_children())))

        entries = _entries(self._list) if self._list else {}
        for key in self._rows.keys() - entries.keys():
            self._rows.pop(key).destroy()
        for position, (key, entry) in enumerate(entries.items()):
            if key not in self._rows:
                self._rows[key] = TransferRow(entry)
                self._transfers.add(self._rows[key])
            self._rows[key].update(entry, self._is_paused())
            self._transfers.reorder_child(self._rows[key], position)

    def _show_problems(self, entries):
        self._problems.foreach(Gtk.Widget.destroy)
        for entry in entries:
            mount = self._mount() or mounts.Mount.missing(self._drive.data)
            problem = Problem.parse(entry, mount.project_folder(entry.get("project")))
            title, _, body = describe(problem).partition("\n")
            arguments = [describe(problem), problem.details, *next_step(problem)]

            icon = Gtk.Image(icon_name="dialog-warning-symbolic")
            lines = _column(_heading(title, wrap=True), _label(body, wrap=True), spacing=2)
            button = _button(text("action.details"), command.start_action, "details", arguments)
            self._problems.add(_row(icon, lines, button))
        self._problems.show_all()


def _entries(listing):
    """Returns the transfers to show, and the paused paths where nothing is waiting, by a stable key."""
    entries = {}
    for direction in ARROWS:
        transfers = [entry for entry in listing["transfers"] if entry["direction"] == direction]
        for entry in transfers[:MAX_ROWS]:
            entries[entry["path"], direction, entry["cause"], entry["reader"]] = entry

    shown = {entry["path"] for entry in entries.values()}
    for entry in listing["paused"]:
        if entry["path"] not in shown:
            entries[entry["path"]] = {**entry, "state": "paused"}
    return entries


def _summary(listing, has_problems):
    if listing is None:
        return text("window.not-running")

    lines = []
    for direction in ARROWS:
        totals = listing[direction]
        if totals["files"]:
            lines.append(text(f"window.{direction}", count=totals["files"], progress=_progress(totals)))

    if not listing["up"]["files"]:
        if listing["unsent_changes"]:
            lines.append(text("logout"))
        elif not has_problems:
            lines.append(text("window.all-sent"))

    pins = listing.get("pins", "none")
    if pins != "none":
        lines.append(text("window.pins-complete" if pins == "complete" else "window.pins-missing"))
    return "\n".join(lines)


def _progress(entry):
    """Describes a transfer, or the totals of a direction."""
    done, total = (GLib.format_size(entry[field]) for field in ("done_bytes", "total_bytes"))
    parts = [text("window.progress", done=done, total=total)]
    if entry["state"] == "active":
        parts.append(f"{GLib.format_size(entry['speed_bytes_per_s'])}/s")
    else:
        parts.append(text(f"state.{entry['state']}"))
    if entry["left_s"] is not None:
        parts.append(text("window.left", time=_duration(entry["left_s"])))
    return " · ".join(parts)


def _duration(seconds):
    if seconds < 60:
        return f"{seconds} s"
    hours, minutes = divmod(round(seconds / 60), 60)
    return f"{hours} h {minutes} min" if hours else f"{minutes} min"


class TransferRow(Gtk.Box):
    """A transfer, or a paused path, which has neither a direction nor progress."""

    def __init__(self, entry):
        super().__init__(spacing=SPACING)
        path = entry["path"]
        self._action = None
        self._details = _label(text("state.paused"), wrap=True)
        self._details.get_style_context().add_class("dim-label")
        self._bar = Gtk.ProgressBar()
        self._button = _button("", lambda: command.start_action(self._action, [path]))

        name = _label(os.path.basename(path), ellipsize=Pango.EllipsizeMode.MIDDLE, tooltip_text=path)
        lines = _column(name, spacing=2)
        if "direction" in entry:
            name.set_text(f"{ARROWS[entry['direction']]} {name.get_text()}")
            lines.add(self._bar)
        lines.add(self._details)

        self.add(lines)
        self.add(self._button)
        self.show_all()

    def update(self, entry, is_device_paused):
        self._action = "resume" if entry["state"] == "paused" else "pause"
        self._button.set_label(text(f"button.{self._action}"))
        # A file in a project that is not mounted has no local path that a command could take.
        self._button.set_sensitive(not is_device_paused and os.path.isabs(entry["path"]))

        if "direction" in entry:
            cause = text(f"cause.{entry['cause']}", reader=entry["reader"] or "")
            self._bar.set_fraction(entry["done_bytes"] / max(entry["total_bytes"], 1))
            self._details.set_text(f"{cause} · {_progress(entry)}")


class BlockedPrograms(Gtk.Expander):
    """The programs that may not download, which are the same for all drives."""

    def __init__(self):
        super().__init__(use_underline=True)
        self._names = None
        self._list = _column(spacing=4)
        self.add(self._list)
        self.reload()

    def reload(self):
        command.Stream(["block", "list"], self._show, lambda: None)

    def _unblock(self, name):
        command.Stream(["block", "remove", "--", name], self._show, self.reload)

    def _show(self, report):
        if report["blocked"] == self._names:
            return
        self._names = report["blocked"]

        self.set_label(text("window.blocked", count=len(self._names)))
        self._list.foreach(Gtk.Widget.destroy)
        for name in self._names:
            self._list.add(_row(_label(name), _button(text("button.unblock"), self._unblock, name)))
        self._list.show_all()


def _label(content, **properties):
    return Gtk.Label(label=content, xalign=0, hexpand=True, wrap_mode=Pango.WrapMode.WORD_CHAR, **properties)


def _heading(content, **properties):
    return _label(f"<b>{GLib.markup_escape_text(content)}</b>", use_markup=True, **properties)


def _button(label, on_click, *arguments):
    button = Gtk.Button(label=label, valign=Gtk.Align.CENTER)
    button.connect("clicked", lambda _: on_click(*arguments))
    return button


def _row(*widgets, orientation=Gtk.Orientation.HORIZONTAL, spacing=SPACING):
    box = Gtk.Box(orientation=orientation, spacing=spacing)
    for widget in widgets:
        box.add(widget)
    return box


def _column(*widgets, spacing=SPACING):
    return _row(*widgets, orientation=Gtk.Orientation.VERTICAL, spacing=spacing)
