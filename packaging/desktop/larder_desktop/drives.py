"""Lists the drives that this user is logged in to, whether or not they are mounted."""

import os
from typing import NamedTuple

from . import command

# How long a file manager may wait for the list, in seconds.
TIMEOUT = 5


class Drive(NamedTuple):
    """A login, with its data directory and the paths of its synced and published folders."""

    url: str
    data: str
    folders: list

    def has_folder_above(self, path):
        return any(os.path.commonpath([path, folder]) == folder for folder in self.folders)


def current():
    """Returns the drives, or none if they cannot be listed."""
    try:
        return [Drive(**drive) for drive in command.run("admin", "desktop", "drives", timeout=TIMEOUT)]
    except command.CommandError:
        return []
