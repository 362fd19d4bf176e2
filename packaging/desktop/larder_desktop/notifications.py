"""Shows one notification for each problem. Source: the Desktop Notifications Specification."""

import html
import json
import os
from typing import NamedTuple

from gi.repository import Gio, GLib

from . import command
from .bus import Service
from .texts import author, has_text, text

# The action for the next step of each problem, and the field of `Problem` that is its argument.
NEXT_STEPS = {
    "login_needed": ("log-in", "subject"),
    "not_mounted": ("mount", "mount"),
    "bulk_download": ("block", "subject"),
    "conflict": ("resolve", "folder"),
    "rejected": ("resolve", "folder"),
    "held": ("review", "folder"),
    "quota_full": ("browse", "folder"),
}

# The server names the authors of a conflict a moment after the device has found it.
AUTHORS_WAIT_S = 3


class Problem(NamedTuple):
    """An entry of a device's list of problems, with the local folder that it is about."""

    code: str
    folder: str
    subject: str
    count: int
    details: str
    # For `not_mounted`, the mount point and the arguments of `larder mount`, as JSON.
    mount: str
    # For `conflict`, who wrote the first file and its copy, if that is known.
    authors: tuple

    @classmethod
    def parse(cls, entry, folder):
        details = f"{entry['summary']}\n\n{entry['next_step']}"
        subject = entry.get("subject", "")
        mount = json.dumps(entry.get("mount", {"arguments": [subject]}))
        authors = tuple(map(author, entry.get("authors", [])))
        folder = entry.get("folder", folder)
        return cls(entry["code"], folder, subject, entry.get("count", 1), details, mount, authors)


class Notifications:
    def __init__(self):
        self._problems = {}
        # The ID of the notification of each problem. 0 once the notification has been closed.
        self._ids = {}

        self._service = Service(Gio.BusType.SESSION, "org.freedesktop.Notifications")
        self._service.subscribe("ActionInvoked", self._on_action)
        self._service.subscribe("NotificationClosed", self._on_closed)
        self._service.when_started(self._announce_all)

    def update(self, problems, may_wait=True):
        """Announces the problems that are new or affect more files, and withdraws the solved ones.

        `problems` is a dictionary, whose keys identify each problem for as long as it lasts.
        """
        for key in self._ids.keys() - problems.keys():
            if notification := self._ids.pop(key):
                self._service.call("CloseNotification", "u", notification)

        for key, problem in problems.items():
            if may_wait and key not in self._ids and problem.code == "conflict" and not problem.authors:
                if key not in self._problems:
                    GLib.timeout_add_seconds(AUTHORS_WAIT_S, self._announce_all)
                continue

            if key not in self._ids or problem.count > self._problems[key].count:
                notification = self._show(problem, replaces=self._ids.get(key, 0))
                if notification is not None:
                    self._ids[key] = notification
        self._problems = problems

    def _announce_all(self):
        self.update(self._problems, may_wait=False)

    def _show(self, problem, replaces):
        title, _, body = describe(problem).partition("\n")

        # Other people choose the names of files, and most notification servers interpret markup.
        body = html.escape(body, quote=False)
        action = NEXT_STEPS[problem.code][0] if problem.code in NEXT_STEPS else "details"
        buttons = ["default", text("action.details"), action, text(f"action.{action}")]
        never_expires = 0
        return self._service.call(
            "Notify", "susssasa{sv}i", "Larder", replaces, "larder", title, body, buttons, {}, never_expires
        )

    def _on_action(self, notification, button):
        for key, shown in self._ids.items():
            if shown != notification:
                continue

            # A click anywhere on the notification is "default". People also click to dismiss one.
            problem = self._problems[key]
            step = next_step(problem)
            if step and button == step[0]:
                command.start_action(button, step[1:])
            else:
                command.start_action("details", [describe(problem), problem.details, *step])

    def _on_closed(self, notification, _reason):
        self._ids = {key: 0 if shown == notification else shown for key, shown in self._ids.items()}


def describe(problem):
    """Returns a heading and an explanation in the user's language, on one line each."""
    key = f"problem.{problem.code}" if has_text(f"problem.{problem.code}") else "problem.check_failed"
    is_local = problem.code == "not_mounted" or problem.code.startswith("folder_")
    subject = problem.subject if is_local else problem.subject.lstrip("/")
    if problem.authors:
        file, copy = problem.authors
        subject = text("conflict.authors", name=subject, file=file, copy=copy)
    if problem.count > 1:
        subject = text("and-more", first=subject, count=problem.count - 1)
    project = GLib.filename_display_name(os.path.basename(problem.folder))
    return text(key, subject=subject, project=project)


def next_step(problem):
    """Returns the action that solves a problem and its argument, or an empty list."""
    if problem.code not in NEXT_STEPS:
        return []
    action, field = NEXT_STEPS[problem.code]
    return [action, getattr(problem, field)]
