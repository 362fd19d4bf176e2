"""What the menu items and the buttons of notifications do. Each action runs `larder` commands."""

import json
import os
import shlex
import stat
import subprocess

from gi.repository import Gio, GLib

from . import command, dialogs, drives, mounts
from .command import CommandError
from .texts import author, has_text, text

# The maximum number of failures in one dialog, and of browser tabs that open without a question.
MAX_LISTED = 8
SECOND_FACTOR_CODES = ("second-factor-required", "second-factor-wrong")
LOGIN_CODES = ("recent-login-required", "invalid-credentials", *SECOND_FACTOR_CODES)
# The option of `larder share` that confirms each of these errors.
REVEALING_OPTIONS = {"uploads-would-be-readable": "reveal-uploads", "ignored-would-be-readable": "reveal-ignored"}
# The actions that also apply outside the mounts, for example in a synced folder.
TRANSFER_ACTIONS = ("pause", "resume", "pause-all", "resume-all")


class Refused(Exception):
    """An action did not have its effect. The argument is the key of the explanation."""


def run(name, arguments):
    """Runs an action, shows what has failed, and returns the exit status."""
    if name == "details":
        return _show_details(*arguments)

    failures = []

    def for_each(action, items):
        """Continues after a failure, and returns the results of the other items."""
        results = {}
        for item in items:
            try:
                results[item] = action(item)
            except dialogs.Canceled:
                raise
            except Exception as error:
                failures.append((item, error))
        return results

    try:
        if name in PROBLEM_ACTIONS:
            for_each(PROBLEM_ACTIONS[name], arguments)
        elif paths := list(for_each(_resolved if name in TRANSFER_ACTIONS else _in_mount, arguments).values()):
            _run_on_paths(name, paths, for_each)
    except dialogs.Canceled:
        pass

    if failures:
        _show_failures(name, failures)
    return 1 if failures else 0


def _show_details(message, details, action=None, argument=None):
    """Explains a problem. Also offers its next step, because the click has closed the notification."""
    if action is None:
        dialogs.tell(message, details)
    elif dialogs.offer(message, details, action):
        return run(action, [argument])
    return 0


def _run_on_paths(name, paths, for_each):
    if name == "link":
        _copy_links(paths, for_each)
        return
    if name == "readers":
        _show_readers(paths, for_each)
        return
    if name == "resolve":
        _resolve_conflicts(paths, for_each)
        return

    if name in ("browse", "versions") and len(paths) > MAX_LISTED:
        dialogs.ask(text("many-tabs", count=len(paths)), ["continue"])
    results = for_each(PATH_ACTIONS[name], paths)

    # These actions return how much they found to do. Dolphin offers them for every file.
    if has_text(f"nothing.{name}") and len(results) == len(paths) and not any(results.values()):
        dialogs.tell(text(f"nothing.{name}"))


def _show_failures(name, failures):
    lines = [text("failed", action=text(f"action.{name}").rstrip("…"))]
    details = set()
    for item, error in failures[:MAX_LISTED]:
        if isinstance(error, Refused):
            key = f"refused.{error}"
        else:
            key = f"error.{error.code}" if isinstance(error, CommandError) else "error.internal"
            details.add(error.message if isinstance(error, GLib.Error) else str(error))
        lines.append(f"{_name(item)}: {text(key if has_text(key) else 'error.internal')}")

    if len(failures) > MAX_LISTED:
        lines.append(text("and-more", first="…", count=len(failures) - MAX_LISTED))
    dialogs.tell("\n".join(lines), "\n".join(sorted(details)))


def _name(path):
    return GLib.filename_display_basename(path)


def _resolved(path):
    """Resolves the symbolic links that lead to `path`, but not a link that is the selected item."""
    folder, name = os.path.split(os.path.abspath(path))
    return os.path.join(os.path.realpath(folder), name)


def _in_mount(path):
    path = _resolved(path)
    if not mounts.containing(path):
        raise Refused("outside")
    return path


def _unless_missing(action):
    """Returns the result of `action`, or None if its command finds nothing to act on."""
    try:
        return action()
    except CommandError as error:
        if error.code != "not-found":
            raise
        return None


def _is_pinned(path):
    try:
        return os.getxattr(path, "user.larder.pinned", follow_symlinks=False) == b"yes"
    except OSError:
        return False


def _keep(path):
    if not _is_pinned(path):
        command.run("pin", path)


def _free(path):
    if _is_pinned(path):
        _unless_missing(lambda: command.run("unpin", path))
    if _is_pinned(path):
        raise Refused("pinned-above")

    report = command.run("free", path)
    if report["fetching_files"] and not report["pinned_files"]:
        _unless_missing(lambda: command.run("admin", "cancel", path))
        report = command.run("free", path)

    if report["last_copy_files"] or report["hostless_files"] or report["skipped_projects"]:
        raise Refused("unconfirmed")
    if report["pinned_files"]:
        raise Refused("pinned-below")
    if report["unsent_files"]:
        raise Refused("unsent")
    if report["open_files"] or (report["kept_bytes"] and not report["freed_bytes"]):
        raise Refused("in-use")


def _pause(path):
    # Dolphin offers this for every file, and a pause with no visible effect would be forgotten.
    return any(listing["transfers"] for listing in _transfers(path)) and command.run("pause", path)


def _resume(path):
    for listing in _transfers(path):
        if not listing["transfers"] and not listing["paused"]:
            continue
        if listing["mode"] == "paused":
            dialogs.ask(text("resume-all"), ["continue"], default="continue")
            return _resume_all(path)

        above = [entry["path"] for entry in listing["paused"] if path.startswith(entry["path"] + "/")]
        if above:
            path = min(above, key=len)
            dialogs.ask(text("resume-folder", name=_name(path)), ["continue"], default="continue")
        elif not listing["paused"] and listing["mode"] == "metered":
            raise Refused("metered")
        return command.run("resume", path)
    return None


def _transfers(path):
    """Returns a list of the transfers at `path` for each device that may have some."""
    result = _unless_missing(lambda: command.run("transfers", path)) or []
    return result if isinstance(result, list) else [result]


def _data_directory(path):
    """Returns the data directory of the device that has `path`, which may be that directory."""
    if mount := mounts.containing(path):
        return mount.data
    for drive in drives.current():
        if path == _resolved(drive.data) or drive.has_folder_above(path):
            return drive.data
    raise Refused("outside")


def _pause_all(path):
    return command.run("pause", "--data", _data_directory(path))


def _resume_all(path):
    return command.run("resume", "--data", _data_directory(path))


def _open_page(url):
    # The URL may come from the server, which must not get to start other applications.
    if url.startswith(("https://", "http://")):
        Gio.AppInfo.launch_default_for_uri(url)


def _browse(path, *options):
    _open_page(command.run("admin", "url", *options, path)["url"])


def _run_with_password(arguments, question, use_browser):
    """Asks for the password until a command accepts it, and returns the command's result."""
    message = question
    needs_code = False
    while answer := dialogs.ask_password(message, needs_code):
        password, code = answer
        if not password:
            continue
        try:
            return command.run(*arguments, *([f"--code={code}"] if code else []), stdin=password)
        except CommandError as error:
            if error.code not in LOGIN_CODES:
                raise
            needs_code |= error.code in SECOND_FACTOR_CODES
            message = f"{question}\n\n{text(f'error.{error.code}')}"

    use_browser()
    raise dialogs.Canceled


def _share(path, *arguments):
    """Runs `larder share`, which needs the password unless the user has just entered it."""
    arguments = ["share", *arguments, path]
    try:
        return command.run(*arguments)
    except CommandError as error:
        if error.code not in LOGIN_CODES:
            raise
    return _run_with_password(arguments, text("link.password"), lambda: _browse(path))


def _get_link(path: str, *arguments: str) -> dict:
    """Like `_share`, but asks if the link would show more than the user expects."""
    try:
        return _share(path, *arguments)
    except CommandError as error:
        option = REVEALING_OPTIONS.get(error.code)
        if option is None or f"--{option}" in arguments:
            raise
    dialogs.ask(text(f"link.{option}", name=_name(path)), ["create"])
    return _get_link(path, *arguments, f"--{option}")


def _copy_links(paths, for_each):
    links = for_each(lambda path: _unless_missing(lambda: _get_link(path, "show")), paths)

    if missing := [path for path, link in links.items() if link is None]:
        names = _names(missing)
        question = text("link.create", names=names)
        for path in filter(mounts.is_project_root, missing):
            question += "\n" + text("link.whole-project", name=_name(path))
        dialogs.ask(question, ["create"])
        links |= for_each(lambda path: _get_link(path, "add", "--yes"), missing)

    if found := [link for link in links.values() if link]:
        message = text("link.copied")
        if expiry := min((link["expires"] for link in found if link["expires"]), default=None):
            date = GLib.DateTime.new_from_iso8601(expiry).to_local().format("%x")
            message += "\n" + text("link.expires", date=date)
        for reach in sorted({link["link_reach"] for link in found if "link_reach" in link}):
            message += "\n" + text(f"link.reach.{reach}")
        dialogs.copy(message, "\n".join(link["link"] for link in found))


def _show_readers(paths, for_each):
    """Shows everyone who can read any of `paths`."""
    answers = for_each(lambda path: command.run("share", "readers", path), paths)
    # An answer for only some of the paths could make the others look private.
    if len(answers) < len(paths):
        return

    def merged(field, key):
        return list({item[key]: item for answer in answers.values() for item in answer[field]}.values())

    members = _shortened([_member_name(member) for member in merged("members", "user")])
    lines = [text("readers.heading", names=_names(paths)), text("readers.members", names=members)]
    if invites := merged("invites", "id"):
        lines.append(text("readers.invites", count=len(invites)))

    links = [link for link in merged("links", "id") if link["kind"] != "upload"]
    for link in links[:MAX_LISTED]:
        name = (link["path"] or "").rpartition("/")[2]
        key = "copy" if link["reach"] == "copy" else "link" if name else "project"
        lines.append(text(f"readers.{key}", name=name, by=link["by"]))
    if more := len(links[MAX_LISTED:]) + sum(answer["omitted_links"] for answer in answers.values()):
        lines.append(text("and-more", first="…", count=more))

    if earlier := sorted({user for answer in answers.values() for user in answer["earlier_readers"]}):
        lines.append(text("readers.earlier", names=_shortened(earlier)))
    if all(answer["members_only"] for answer in answers.values()):
        lines.append(text("readers.members-only"))
    dialogs.tell("\n".join(lines))


def _member_name(member: dict) -> str:
    name = member["display_name"]
    return text("readers.disabled", name=name) if member.get("disabled") else name


def _names(paths):
    """Names the first of `paths`, and counts the others."""
    first = text("quoted", name=_name(paths[0]))
    return text("and-more", first=first, count=len(paths) - 1) if len(paths) > 1 else first


def _shortened(names):
    listed = ", ".join(names[:MAX_LISTED])
    more = len(names) - MAX_LISTED
    return text("and-more", first=listed, count=more) if more > 0 else listed


def _resolve_conflicts(paths, for_each):
    lists = for_each(lambda path: command.run("conflicts", path), paths)

    # Both sides of a conflict may have been selected.
    by_copy = {}
    for conflicts in lists.values():
        for conflict in conflicts:
            by_copy[conflict["mount"] + (conflict["copy"] or conflict["path"])] = conflict

    if lists and not by_copy:
        dialogs.tell(text("nothing.resolve"))
    for_each(lambda copy: _resolve(by_copy[copy], copy), by_copy)


def _resolve(conflict, copy):
    file = conflict["mount"] + conflict["path"]
    kind = conflict["over"]
    message = text(f"conflict.{kind}", name=_name(file), copy=_name(copy))

    # Someone else's symbolic link could lead anywhere on this machine.
    if kind == "content" and all(stat.S_ISREG(os.lstat(path).st_mode) for path in (file, copy)):
        links = [
            _version_link("conflict.open-file", file, conflict["by"]),
            _version_link("conflict.open-copy", copy, conflict["copy_by"]),
        ]
        keep = dialogs.ask(message, ["original", "copy", "both"], links)
    else:
        dialogs.ask(
            message, ["done"], [dialogs.file_link(text("conflict.open-folder"), os.path.dirname(copy))]
        )
        keep = "both"
    command.run("conflicts", copy, "--keep", keep)


def _version_link(key, path, by):
    status = os.lstat(path)
    time = GLib.DateTime.new_from_unix_local(int(status.st_mtime)).format("%x %X")
    details = ", ".join(filter(None, [author(by), time, GLib.format_size(status.st_size)]))
    return dialogs.file_link(f"{text(key)}: {details}", path)


def _review_held(folder):
    if held := command.run("push", folder).get("held"):
        examples = "\n".join(_name(path) for path in held["paths"][:MAX_LISTED])
        choice = dialogs.ask(text("held", examples=examples, **held), ["discard", "send"])
        if choice == "discard":
            dialogs.ask(text("held.discard"), ["discard"])
        command.run("push", folder, f"--{choice}-held")


def _log_in(address):
    # A device has a plain HTTP address only if the user has allowed that.
    arguments = ["login", address, *(["--insecure-http"] if address.startswith("http://") else [])]
    question = text("log-in", address=address)
    _run_with_password([*arguments, "--password-stdin"], question, lambda: _log_in_with_browser(arguments))


def _log_in_with_browser(arguments):
    line = ""
    with subprocess.Popen(
        command.command_line(*arguments, "--browser"), stderr=subprocess.PIPE, text=True
    ) as login:
        # One of the lines is the URL of the login page.
        for line in login.stderr:
            _open_page(line.strip())
    if login.returncode:
        raise CommandError(line)


def _mount(description):
    """Offers to try again after a failure, because the notification and its button are gone."""
    mount = json.loads(description)
    folder = mount.get("dir")
    while True:
        try:
            command.run("mount", *mount["arguments"])
            return
        except CommandError as error:
            if folder and _has_stray_files(folder):
                link = dialogs.file_link(text("conflict.open-folder"), folder)
                dialogs.ask(text("mount.not-empty", name=_name(folder)), ["mount"], [link])
            elif not dialogs.offer(text("failed", action=text("action.mount")), str(error), "mount"):
                raise dialogs.Canceled from error


def _has_stray_files(folder):
    try:
        return not os.path.ismount(folder) and bool(os.listdir(folder))
    except OSError:
        return False


def _block(program):
    dialogs.ask(text("block", program=program, quoted=shlex.quote(program)), ["block"])
    command.run("block", "add", "--", program)


# The actions on a file or folder in a mount, except for "link", "readers" and "resolve".
PATH_ACTIONS = {
    "keep": _keep,
    "free": _free,
    "pause": _pause,
    "resume": _resume,
    "pause-all": _pause_all,
    "resume-all": _resume_all,
    "browse": _browse,
    "versions": lambda path: _browse(path, "--versions"),
    "delete": lambda path: Gio.File.new_for_path(path).trash(),
    "review": _review_held,
}
# The actions on the subject of a problem.
PROBLEM_ACTIONS = {
    "log-in": _log_in,
    "mount": _mount,
    "block": _block,
}
