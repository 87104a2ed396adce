"""Runs the machine's tools, such as the compiler."""

import shutil
import subprocess
from collections.abc import Mapping

from errors import CompareError


def find(name: str, package: str) -> str:
    path = shutil.which(name)
    if path is None:
        raise CompareError(f"{name} is not on the PATH; install {package}")
    return path


def output(*command: object, env: Mapping[str, str] | None = None, seconds: float | None = 60) -> str:
    """Runs a command to its end, and returns what it has printed."""
    try:
        result = subprocess.run(list(map(str, command)), env=env, timeout=seconds, capture_output=True, text=True)
    except subprocess.TimeoutExpired as error:
        raise CompareError(f"{command[0]} did not end within {seconds} s") from error
    if result.returncode != 0:
        raise CompareError(f"{command[0]} ended with status {result.returncode}: {result.stderr.strip()}")
    return result.stdout.strip()
