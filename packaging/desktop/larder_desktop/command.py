"""Runs the `larder` command, and reads its JSON output."""

import json
import os
import select
import subprocess
from pathlib import Path

from gi.repository import GLib

# An installation for one user links to its binary, which need not be in the desktop's PATH.
_LINK = Path(__file__).parents[1] / "larder"
PROGRAM = str(_LINK) if _LINK.exists() else "larder"


class CommandError(Exception):
    """A failed command. `code` is one of Larder's error codes."""

    def __init__(self, stderr):
        try:
            report = json.loads(stderr.strip().rpartition("\n")[2])
        except ValueError:
            report = {"code": "internal", "message": stderr.strip()}
        super().__init__(report["message"])
        self.code = report["code"]


def command_line(*arguments):
    return [PROGRAM, "--json", *arguments]


def run(*arguments, stdin="", timeout=None):
    """Runs a command, and returns its first result. Raises `CommandError` if there is none.

    The exit status does not count, because some commands use it to report unrelated problems.
    """
    try:
        process = subprocess.run(
            command_line(*arguments), input=stdin, capture_output=True, encoding="utf-8", timeout=timeout
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise CommandError(str(error)) from error

    if not process.stdout:
        raise CommandError(process.stderr)
    return json.loads(process.stdout.partition("\n")[0])


def start_action(name, arguments):
    """Runs one of the `actions` in a process of its own."""
    line = [PROGRAM, "admin", "desktop", "run", name, "--", *arguments]
    GLib.spawn_async(line, working_directory="/", flags=GLib.SpawnFlags.SEARCH_PATH)


class Stream:
    """A command that keeps printing JSON lines, which the main loop passes to `on_message`.

    A thread cannot do the reading, because Python threads do not run while a file manager is idle.
    """

    def __init__(self, arguments, on_message, on_end):
        self._process = subprocess.Popen(
            command_line(*arguments),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            bufsize=0,
            cwd="/",
        )
        self._on_message = on_message
        self._on_end = on_end
        self._partial_line = b""

        conditions = GLib.IOCondition.IN | GLib.IOCondition.HUP
        output = self._process.stdout.fileno()
        self._watch = GLib.io_add_watch(output, GLib.PRIORITY_DEFAULT, conditions, self._on_readable)

    def send(self, message):
        try:
            self._process.stdin.write(json.dumps(message).encode() + b"\n")
        except BrokenPipeError:
            pass  # The next read reports that the command has ended.

    def read(self, timeout):
        """Handles the next output, waiting up to `timeout` seconds. Returns false if none comes."""
        poller = select.poll()
        poller.register(self._process.stdout)
        if not poller.poll(max(timeout, 0) * 1000):
            return False

        data = os.read(self._process.stdout.fileno(), 1 << 20)
        if not data:
            self.close()
            self._on_end()
            return False

        *lines, self._partial_line = (self._partial_line + data).split(b"\n")
        for line in lines:
            self._on_message(json.loads(line))
        return True

    def close(self):
        GLib.source_remove(self._watch)
        self._process.kill()
        self._process.communicate()

    def _on_readable(self, *_):
        self.read(0)
        return GLib.SOURCE_CONTINUE
