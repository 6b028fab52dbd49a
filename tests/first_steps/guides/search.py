"""search.py ROOT SECRET…: prints mode and path of each file below a machine's root that has one of the secrets.

It finds them as text, in hex and in base64, also within git's objects and the system journal, which are compressed.
"""

import base64
import contextlib
import os
import shutil
import stat
import subprocess
import sys
import tempfile
from pathlib import Path

# Where a machine writes.
DIRECTORIES = ["dev/shm", "etc", "home", "root", "run", "tmp", "var"]


def forms(secret):
    lines = secret.splitlines()
    # All keys begin alike, and with their public part.
    part = lines[len(lines) // 2]
    yield part
    yield part.hex().encode()
    for offset in range(3):
        yield base64.b64encode(part[offset : offset + 27])


def contents(directory, names):
    for path in (directory / name for name in names):
        try:
            mode = path.lstat().st_mode
            if stat.S_ISREG(mode):
                yield f"{stat.S_IMODE(mode):o}", path, path.read_bytes()
        except FileNotFoundError:
            # The machine runs.
            continue
    if "HEAD" in names and (directory / "objects").is_dir():
        yield "objects", directory, output(directory, "git --git-dir=. cat-file --batch-all-objects --batch")
    if "system.journal" in names:
        yield "entries", directory, output(directory, "journalctl --directory=. --output=export")


def output(directory, command):
    """Runs in a copy, because the directory has no real path outside of its machine."""
    with tempfile.TemporaryDirectory() as copy:
        shutil.copytree(directory, copy, symlinks=True, copy_function=copy_file, dirs_exist_ok=True)
        return subprocess.check_output(command.split(), cwd=copy)


def copy_file(source, target):
    # The objects that a repository borrows are searched where they are.
    if source.endswith("objects/info/alternates"):
        return
    with contextlib.suppress(FileNotFoundError):
        shutil.copyfile(source, target)


root = Path(sys.argv[1])
wanted = [form for file in sys.argv[2:] for form in forms(Path(file).read_bytes())]
searched = set()
for top in DIRECTORIES:
    for directory, _, names in os.walk(root / top):
        for kind, path, content in contents(Path(directory), names):
            searched.add(kind)
            if any(form in content for form in wanted):
                print(f"/{path.relative_to(root)} {kind}")
assert {"objects", "entries"} <= searched, searched
