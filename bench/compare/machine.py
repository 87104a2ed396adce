"""Describes the hardware."""

import os
import platform
import re
from pathlib import Path

import tools


def describe() -> dict[str, str]:
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    return {
        "processor": model.group(1) if model else platform.machine(),
        "cores": str(len(os.sched_getaffinity(0))),
        "memory": f"{memory / 2**30:.0f} GiB",
        "kernel": f"Linux {platform.release()}",
    }


def describe_with_disk(data: Path) -> dict[str, str]:
    return describe() | {"filesystem": tools.output("df", "--output=fstype", data).split()[-1]}
