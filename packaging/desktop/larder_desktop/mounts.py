"""Finds this user's Larder mounts, without accessing them."""

import os
import re
from typing import NamedTuple


class Mount(NamedTuple):
    """An entry of the mount table. `source` is `DATA`, `DATA/@projects` or `DATA/@projects/ID`."""

    source: str
    path: str

    @classmethod
    def missing(cls, data):
        """Stands in for the mount of a device that only has synced or published folders."""
        return cls(f"{data}/@projects", "")

    @property
    def data(self):
        """The data directory, which identifies the device."""
        return self.source.partition("/@projects")[0]

    @property
    def shows_all_projects(self):
        return self.source.endswith("/@projects")

    def project_folder(self, project):
        return os.path.join(self.path, project) if project and self.shows_all_projects else self.path


def current():
    """Returns the set of mounts."""
    own = b"user_id=%d" % os.getuid()
    found = set()
    with open("/proc/self/mounts", "rb") as table:
        for line in table:
            source, path, file_system, options = line.split(b" ")[:4]
            if file_system == b"fuse.larder" and own in options.split(b","):
                found.add(Mount(_unescape(source), _unescape(path)))
    return found


def containing(path):
    """Returns the mount that is at or above `path`, or None."""
    above = [mount for mount in current() if (path + "/").startswith(mount.path + "/")]
    return max(above, key=lambda mount: len(mount.path), default=None)


def is_mount_point(path):
    """Returns true if `path` is the top folder of a mount."""
    return any(mount.path == path for mount in current())


def is_project_root(path):
    """Returns true if `path` is the top folder of a mounted project."""
    path = os.path.abspath(path)
    mount = containing(path)
    return mount is not None and path == mount.project_folder(os.path.basename(path))


def _unescape(field):
    """Decodes the octal escapes of getmntent(3)."""
    return os.fsdecode(re.sub(rb"\\([0-7]{3})", lambda match: bytes([int(match[1], 8)]), field))
