#!/usr/bin/env python3
"""Measures how long file managers take to open a folder of a mount, with and without Larder's extension.

    tools/bench/file-managers.py FOLDER nautilus nemo caja

Run this in a desktop session in which `larder mount` has installed the extension for the user, and in which
none of the programs is running. A folder counts as open once the program has stopped using the CPU.
"""

import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

ROUNDS = 3
# A program is idle once it has used at most one clock tick in this many seconds.
IDLE_TIME = 1.0


def seconds_until_idle(process):
    started = last_busy = time.monotonic()
    last_ticks = 0
    while time.monotonic() - last_busy < IDLE_TIME:
        fields = Path(f"/proc/{process.pid}/stat").read_text().split()
        ticks = int(fields[13]) + int(fields[14])
        if ticks > last_ticks + 1:
            last_ticks, last_busy = ticks, time.monotonic()
        time.sleep(0.02)
    return last_busy - started


def measure(program, folder, has_extension):
    with tempfile.TemporaryDirectory() as empty:
        environment = os.environ if has_extension else os.environ | {"XDG_DATA_HOME": empty}
        options = {"env": environment, "stderr": subprocess.DEVNULL}
        with subprocess.Popen([program, empty], **options) as process:
            seconds_until_idle(process)
            with subprocess.Popen([program, folder], **options):
                seconds = seconds_until_idle(process)
                process.kill()
    return seconds


folder, *programs = sys.argv[1:]
for program in programs:
    rounds = [(measure(program, folder, False), measure(program, folder, True)) for _ in range(ROUNDS)]
    plain, extended = map(statistics.median, zip(*rounds))
    print(f"{program}: {plain:.1f} s without, {extended:.1f} s with the extension ({extended / plain:.2f} ×)")
