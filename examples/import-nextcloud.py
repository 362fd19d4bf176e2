#!/usr/bin/env python3
"""Imports the users and files of a Nextcloud data directory into the Larder server on this machine.

Each folder DATA/USER/files goes into the private project of a user with the same name, who is created if
necessary. Stop Nextcloud first. If the import is interrupted, run it again.

Set LARDER to the binary if it is not in PATH, and LARDER_DATA if the drive is not the default one.
"""

import argparse
import json
import os
import re
import subprocess
import sys
from pathlib import Path

LARDER = os.environ.get("LARDER", "larder")
# The start of a file with server-side encryption. See lib/private/Encryption/Util.php in Nextcloud.
ENCRYPTION_HEADER = b"HBEGIN:"
# Keeps a command line well below the limit of the kernel.
MAX_PATHS_PER_COMMAND = 1000


def larder(*arguments):
    """Runs a command and returns its JSON output."""
    output = subprocess.run([LARDER, "--json", *arguments], stdout=subprocess.PIPE, check=True).stdout
    return json.loads(output or "null")


def find_users(data):
    """Returns the folder with the files of each user, by the user's name in Larder."""
    if not any((data / marker).exists() for marker in (".ncdata", ".ocdata")):
        sys.exit(f"{data} is not a Nextcloud data directory: it has no .ncdata or .ocdata file")
    users = {}
    for home in sorted(data.iterdir()):
        if home.name.startswith(("appdata_", "updater-", "__groupfolders")) or not (home / "files").is_dir():
            continue
        # Nextcloud also allows spaces and apostrophes.
        name = re.sub(r"[^\w.@-]", "-", home.name)
        if name in users:
            sys.exit(f"{users[name].parent} and {home} would both belong to {name}: rename one of them")
        users[name] = home / "files"
    return users


def refuse_encrypted(folder):
    """Exits if a file is encrypted, because only Nextcloud can decrypt it."""
    for parent, _, names in os.walk(folder):
        for path in (Path(parent, name) for name in names):
            if path.is_symlink() or not path.is_file():
                continue
            with path.open("rb") as file:
                if file.read(len(ENCRYPTION_HEADER)) == ENCRYPTION_HEADER:
                    sys.exit(f"{path} is encrypted: run `occ encryption:decrypt-all` in Nextcloud first")


def find_project(user, admin):
    """Returns the user's private project, or a substitute if it is missing or has been shared."""
    projects = [project for project in larder("project", "list") if project["payer"] == user]
    substitute = f"{user[:50]} (Nextcloud)"
    for project in projects:
        # As a member, the admin sees the name with its origin.
        if project["name"] in (substitute, f"{substitute.lstrip('.-')} ({user})"):
            return project
    for project in projects:
        # A run that was killed leaves the admin behind as a second member.
        has_only_admin = user != admin and project["members"] == 2 and project["role"] is not None
        if project["private"] or (has_only_admin and project["name"] == f"private ({user})"):
            return project
    return larder("project", "add", f"--owner={user}", "--", substitute)


def import_files(user, admin, folder, options):
    """Imports the content of `folder`, acting as `admin`. Returns false if anything was skipped."""
    is_complete = True
    paths = []
    for path in sorted(folder.iterdir()):
        # `larder copy` follows the symlinks that it is given, which could lead to anyone's files.
        if path.is_symlink():
            print(f"skipped {path}: it is a symlink", file=sys.stderr)
            is_complete = False
        else:
            paths.append(path)
    project = find_project(user, admin)
    print(f"Importing {folder} into the project {project['name']}", flush=True)
    # Even an admin has to be a member to write to a project.
    if project["role"] is None:
        larder("project", "member", "add", project["id"], admin)
    try:
        for start in range(0, len(paths), MAX_PATHS_PER_COMMAND):
            command = [LARDER, "copy", *options, *paths[start : start + MAX_PATHS_PER_COMMAND], project["id"]]
            # A line for each file would scroll the passwords away.
            is_complete &= subprocess.run(command, stdout=subprocess.DEVNULL).returncode == 0
    finally:
        if user != admin:
            larder("project", "member", "remove", project["id"], admin)
    return is_complete


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("data", metavar="DATA", type=Path, help="the `datadirectory` of config.php")
    parser.add_argument("--move", action="store_true", help="delete each file once it is stored and verified")
    arguments = parser.parse_args()
    data = arguments.data.resolve()
    users = find_users(data)
    for folder in users.values():
        refuse_encrypted(folder)

    accounts = larder("user", "list")
    existing = {account["name"] for account in accounts}
    admin = next((account["name"] for account in accounts if account["is_you"]), None)
    if admin is None:
        sys.exit("the drive has no first user: run `larder up` first")
    incomplete = []
    for user, folder in users.items():
        try:
            if user not in existing:
                password = larder("user", "add", "--no-home", "--", user)["password"]
                print(f"Added {user} with the password {password}", flush=True)
            if not import_files(user, admin, folder, ["--move"] if arguments.move else []):
                incomplete.append(user)
        except subprocess.CalledProcessError:
            # The command has printed the reason.
            incomplete.append(user)
    incomplete += [f"the group folder {path}" for path in sorted(data.glob("__groupfolders/[0-9]*"))]
    if incomplete:
        sys.exit(f"Not completely imported: {', '.join(incomplete)}")
    print("Imported the files of all users")


if __name__ == "__main__":
    try:
        main()
    except (OSError, subprocess.CalledProcessError) as error:
        sys.exit(str(error))
