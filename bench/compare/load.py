"""Compiles and runs the load generator. generator/options.h explains the fields of `Request` and `Load`."""

import json
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Literal

import tools

PATIENT_TIMEOUT_MS = 10_000


@dataclass(frozen=True)
class Request:
    protocol: Literal["http", "grpc", "resp"]
    before_key: str = ""
    after_key: str = ""


@dataclass(frozen=True)
class Load:
    pattern: Literal["fill", "random", "failover"]
    ports: list[int]
    connections: int
    seconds: int
    timeout_ms: int = PATIENT_TIMEOUT_MS
    interval_ms: float = 0
    victim: int = 0


@dataclass(frozen=True)
class Outcome:
    """What the client has seen; generator/tally.h explains it."""

    acknowledged: int
    failed: int
    rate: float
    p50_ms: float
    p99_ms: float
    pause_ms: float
    pause_before_kill_ms: float
    recovered: bool
    client_cores: float


class Generator:
    def __init__(self, folder: Path) -> None:
        self._program = folder / "generator"
        sources = sorted(Path(__file__).parent.glob("generator/*.c"))
        tools.output(tools.find("cc", "gcc or clang"), "-O2", "-D_GNU_SOURCE", *sources, "-lm", "-o", self._program)

    def run(self, request: Request, load: Load, keys: int) -> Outcome:
        options = asdict(request) | asdict(load) | {"keys": keys, "ports": ",".join(map(str, load.ports))}
        words = [f"{name}={value}" for name, value in options.items()]
        printed = tools.output(self._program, *words, seconds=load.seconds + load.timeout_ms / 1000 + 10)
        return Outcome(**json.loads(printed))
