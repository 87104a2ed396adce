"""The processes of one cluster, and what they consume."""

import os
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

from errors import CompareError
from programs import ENVIRONMENT

T = TypeVar("T")


class Servers:
    """Each server is known by the port on which it serves clients."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._processes: dict[int, subprocess.Popen[bytes]] = {}

    def spawn(self, port: int, *command: object, **variables: str) -> None:
        with self.log(port).open("w") as log:
            self._processes[port] = subprocess.Popen(
                list(map(str, command)),
                cwd=self.folder,
                env=ENVIRONMENT | {"HOME": str(self.folder)} | variables,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def close(self) -> None:
        for process in self._processes.values():
            process.kill()
        for process in self._processes.values():
            process.wait()

    def forget_killed(self, port: int) -> None:
        if self._processes[port].poll() is None:
            raise CompareError(f"the server on port {port} was not killed")
        del self._processes[port]

    def wait_for(self, what: str, check: Callable[[], T | None], seconds: int = 60) -> T:
        """Repeats `check` until it returns a true value. Fails at once if a server has ended."""
        deadline = time.monotonic() + seconds
        reason = ""
        while time.monotonic() < deadline:
            self._require_running()
            try:
                if value := check():
                    return value
                reason = ""
            except (CompareError, KeyError) as error:
                reason = f": {error}"
            time.sleep(0.1)
        raise CompareError(f"waited {seconds} s for {what}{reason}")

    def log(self, port: int) -> Path:
        return self.folder / f"{port}.log"

    def pid(self, port: int) -> int:
        return self._processes[port].pid

    def processor_seconds(self) -> float:
        ticks = 0
        for stat in self._read_proc("stat"):
            # The program's name, in parentheses, may contain spaces.
            user, system = stat.rpartition(")")[2].split()[11:13]
            ticks += int(user) + int(system)
        return ticks / os.sysconf("SC_CLK_TCK")

    def memory_mib(self) -> float:
        """The sum of the proportional set sizes, in which shared code counts once."""
        lines = "".join(self._read_proc("smaps_rollup")).splitlines()
        return sum(int(line.split()[1]) for line in lines if line.startswith("Pss:")) / 1024

    def _read_proc(self, file: str) -> list[str]:
        self._require_running()
        return [Path(f"/proc/{process.pid}/{file}").read_text() for process in self._processes.values()]

    def _require_running(self) -> None:
        for port, process in self._processes.items():
            if process.poll() is not None:
                raise CompareError(f"the server on port {port} ended with status {process.returncode}")
