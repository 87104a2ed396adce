"""The sections on three nodes with disks, beside etcd and Valkey."""

import tempfile
from dataclasses import replace
from operator import attrgetter
from pathlib import Path

import machine
import measurement
from errors import CompareError
from load import Generator
from measurement import CONNECTIONS, Method, Round
from page.section import Run, Section, median, median_and_range, table
from systems import SYSTEMS

# The title of each system's row.
WRITERS = {
    "entity-sync": "tumen, `sync`",
    "entity-sync-caller": "tumen, `sync`, from a [caller node](../operations/run.md#caller-nodes) without HTTP",
    "entity-strong": "tumen, `strong`",
    "etcd": "etcd",
    "valkey": "Valkey",
}
KILLED = {
    "entity-strong-lease": "tumen's leader, as between hosts",
    "entity-strong-lease-follower": "another node of tumen, as between hosts",
    "entity-strong": "tumen's leader, with the crash proven",
    "etcd": "etcd's leader",
    "valkey": "Valkey's primary",
}

# Paths of figures in a `Round`.
RATE = "many_connections.rate"
PAUSE = "failover.pause_ms"
WRITE_COLUMNS = {
    "writes/s, 1 connection": "one_connection.rate",
    f"writes/s, {CONNECTIONS} connections": RATE,
    "their 99th percentile, ms": "many_connections.p99_ms",
    "CPU, µs a write": "processor_us",
    "memory, MiB": "memory_mib",
}


def writes(run: Run) -> Section:
    conditions = describe(run)
    results = measure(run, list(WRITERS), kills=False)

    rows = [
        [title, *(median_and_range(values(results[name], path)) for path in WRITE_COLUMNS.values())]
        for name, title in WRITERS.items()
    ]
    failed = sum(sum(values(rounds, "many_connections.failed")) for rounds in results.values())
    rate = {name: median(values(rounds, RATE)) for name, rounds in results.items()}
    return Section(
        table(["system", *WRITE_COLUMNS], rows),
        f"{conditions} With {CONNECTIONS} connections, {failed:,} writes failed in all.",
        [
            [
                "entity writes/s in `sync`, without waiting for an fsync",
                rate["entity-sync"],
                f"Valkey with `WAIT`: {rate['valkey']}",
            ],
            [
                "entity writes/s in the default mode `strong`, after an fsync",
                rate["entity-strong"],
                f"{etcd(run)}: {rate['etcd']}",
            ],
        ],
    )


def failover(run: Run) -> Section:
    conditions = describe(run)
    pauses = {name: values(rounds, PAUSE) for name, rounds in measure(run, list(KILLED), kills=True).items()}

    rows = [[title, median_and_range(pauses[name])] for name, title in KILLED.items()]
    headline = [
        "pause after the leader is killed, as between hosts",
        f"{median(pauses['entity-strong-lease'])} ms",
        f"{etcd(run)}: {median(pauses['etcd'])} ms",
    ]
    return Section(table(["killed node", "pause, ms"], rows), conditions, [headline])


def describe(run: Run) -> str:
    """Also reports a missing program, before anything is measured."""
    run.options.data.mkdir(parents=True, exist_ok=True)
    filesystem = machine.describe_with_disk(run.options.data)["filesystem"]
    return f"The data was on {filesystem}. The others are {etcd(run)} and Valkey {run.programs.valkey.version()}."


def etcd(run: Run) -> str:
    return f"etcd {run.programs.etcd.version()}"


def measure(run: Run, names: list[str], kills: bool) -> dict[str, list[Round]]:
    method = Method(seconds=run.size.write_seconds, keys=run.size.keys, failover=kills)
    results: dict[str, list[Round]] = {name: [] for name in names}
    with tempfile.TemporaryDirectory(dir=run.options.data) as build:
        generator = Generator(Path(build))
        for _ in run.rounds():
            for name, rounds in results.items():
                measurement.progress(name)
                system = replace(SYSTEMS[name], has_rates=not kills)
                result = measurement.measure(system, run.programs, generator, method, run.options.data)
                if result.error:
                    raise CompareError(f"{name}: {result.error}")
                rounds.append(result)
    return results


def values(rounds: list[Round], path: str) -> list[float]:
    return list(map(attrgetter(path), rounds))
