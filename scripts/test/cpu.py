#!/usr/bin/env python3
"""Runs each test of a test program alone, and prints its CPU time with that of its children.

Cargo calls it in place of the program; see `scripts/test.sh cpu`.
"""

import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path


def names(program: str, arguments: list[str]) -> set[str]:
    listing = subprocess.check_output([program, "--list", *arguments], text=True)
    return {it.removesuffix(": test") for it in listing.splitlines() if it.endswith(": test")}


def measure(program: str, flags: list[str], name: str) -> bool:
    began = time.monotonic()
    command = [program, *flags, "--exact", name]
    child = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    _, status, usage = os.wait4(child.pid, 0)
    child.returncode = status
    times = f"{usage.ru_utime + usage.ru_stime:7.2f} s CPU {time.monotonic() - began:7.2f} s wall"
    target = Path(program).name.rpartition("-")[0]
    os.write(1, f"{times}  {target} {name}{' FAILED' if status else ''}\n".encode())
    return status == 0


def main(program: str, arguments: list[str]) -> int:
    selected = names(program, arguments)
    flags = [it for it in arguments if it == "--ignored"]
    if not flags:
        selected -= names(program, ["--ignored"])
    with ThreadPoolExecutor(4) as pool:
        passed = list(pool.map(partial(measure, program, flags), sorted(selected)))
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1], sys.argv[2:]))
