"""One look at a followed path: its files, and the names that rotation gives to files."""

from __future__ import annotations

import os
import re
from functools import cached_property

from activebroker.io.files.listing import Listing, entries, status

# app.log.1, app.log.2.gz, app.log-20260131, app.log.2026-01-31_23
_ROTATED = re.compile(r"(.*\.[A-Za-z]\w*)[.-]([0-9][-0-9_.:T]*)(\.gz|\.zst)?", re.DOTALL)
Files = dict[str, os.stat_result]


class View:
    def __init__(self, listing: Listing) -> None:
        self._root = listing.root
        self.files = listing.files()
        self._folders: dict[str, Files] = {}
        self._families: dict[str, dict[str, Files]] = {}

    def status(self, name: str) -> os.stat_result | None:
        return self.files.get(name) or status(self._root / name)

    def with_inode(self, inode: str, near: str) -> Files:
        """Among the listed files, or else in the folder of a name."""
        if (name := self._by_inode.get(inode)) is not None:
            return {name: self.files[name]}
        beside = self._folder(os.path.dirname(near))  # noqa: PTH120
        return {name: seen for name, seen in beside.items() if str(seen.st_ino) == inode}

    def rotated(self, path: str) -> Files:
        """The files that once had this name, listed or not, from the oldest on."""
        folder = os.path.dirname(path)  # noqa: PTH120
        if folder not in self._families:
            files, families = self._folder(folder), self._families.setdefault(folder, {})
            for name in sorted(filter(original, files), key=lambda name: age(name, files[name])):
                is_being_packed = (
                    name.endswith((".gz", ".zst")) and name.rpartition(".")[0] in files
                )
                if not is_being_packed:
                    families.setdefault(original(name), {})[name] = files[name]
        return self._families[folder].get(path, {})

    @cached_property
    def _by_inode(self) -> dict[str, str]:
        return {str(seen.st_ino): name for name, seen in self.files.items()}

    def _folder(self, folder: str) -> Files:
        if folder not in self._folders:
            for _ in range(3):  # a look amid the renames of a rotation may miss a file
                files = self._look(folder)
                now = {each.name for each in entries(self._root / folder) if each.is_file()}
                if now == set(map(os.path.basename, files)):
                    break
            self._folders[folder] = files
        return self._folders[folder]

    def _look(self, folder: str) -> Files:
        found = ((each, status(each.path)) for each in entries(self._root / folder))
        prefix = folder and f"{folder}/"
        return {prefix + each.name: seen for each, seen in found if seen and each.is_file()}


def original(name: str) -> str:
    """The name that a file had before its rotation; empty if it does not look rotated."""
    return found[1] if (found := _ROTATED.fullmatch(name)) else ""


def age(name: str, seen: os.stat_result) -> tuple[int, int, str]:
    """Ascends from old to new. Within one tick of the clock, `.2` is older than `.1`."""
    label = found[2] if (found := _ROTATED.fullmatch(name)) else ""
    return seen.st_mtime_ns, -int(label) if label.isdigit() and len(label) < 6 else 0, label
