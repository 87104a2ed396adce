"""Describes the hardware."""

import os
import platform
import re
import time
from dataclasses import dataclass
from pathlib import Path

import tools


@dataclass(frozen=True)
class Ticks:
    """The time of this process's cores since the machine's start."""

    idle: int
    stolen: int
    total: int


def describe() -> dict[str, str]:
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    return {
        "processor": cpu_name(),
        "cores": str(len(os.sched_getaffinity(0))),
        "memory": f"{memory / 2**30:.0f} GiB",
        "kernel": f"Linux {platform.release()}",
    }


def cpu_name() -> str:
    """Leaves out trademarks and filler words, because the name goes into the cells of tables."""
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    if not model:
        return platform.machine()
    return re.sub(r"\(R\)|\(TM\)| Processor| CPU", "", model.group(1))


def describe_with_disk(data: Path) -> dict[str, str]:
    return describe() | {"filesystem": tools.output("df", "--output=fstype", data).split()[-1]}


def busy_percent() -> float:
    """Waits for a second, and returns how much of this process's cores other programs have used meanwhile."""
    before = ticks()
    time.sleep(1)
    after = ticks()
    return 100 - 100 * (after.idle - before.idle) / max(1, after.total - before.total)


def stolen_percent(before: Ticks) -> float:
    """Returns the share of the time since then in which the cores of a virtual machine have waited for its host."""
    after = ticks()
    return 100 * (after.stolen - before.stolen) / max(1, after.total - before.total)


def ticks() -> Ticks:
    names = {f"cpu{number}" for number in os.sched_getaffinity(0)}
    lines = map(str.split, Path("/proc/stat").read_text().splitlines())
    # user, nice, system, idle, iowait, irq, softirq, steal
    cores = [[int(word) for word in words[1:9]] for words in lines if words[0] in names]
    return Ticks(
        idle=sum(core[3] + core[4] for core in cores),
        stolen=sum(core[7] for core in cores),
        total=sum(map(sum, cores)),
    )
