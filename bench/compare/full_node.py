"""Overload that is spread over many actors, which share a pool or the threads of their nodes."""

import math
import statistics
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from messages import run
from report import row

IN_TIME = "answers in time, % of capacity"
FAILURES = "median refusal or timeout, ms"
RECOVERY = "time to recover, ms"
PROBES = "failed probes"
AT_ONCE = "the same from the first second on"
QUIET_FAILURES = "failed calls of the quiet tenants"
QUIET_ANSWERS = "their slowest answer, ms"

# The default of Kubernetes.
PROBE_SECONDS = 1.0
# Nodes run side by side up to this load. Beyond it, their refusals would compete for the CPU.
LIGHT_LOAD = 2.0

Figures = dict[str, float]


@dataclass(frozen=True)
class Case:
    shared: str
    title: str
    nodes: int
    deadline: int
    first_port: int
    # Number of deadlines for which calls continue after the peak.
    rest: int = 3


POOLS = [
    Case("declared", "2,000 entities share a declared pool; calls have 5 s", nodes=1, deadline=5, first_port=21000),
    Case("tenants", "The same, as one tenant beside 100 quiet ones", nodes=1, deadline=5, first_port=22000),
    Case("pool", "The pool is not declared", nodes=1, deadline=5, first_port=23000, rest=18),
]
THREADS = Case("threads", "The threads of three nodes are full; calls have 1 s", nodes=3, deadline=1, first_port=26000)


def tables(program: Path, loads: list[float], rounds: int, deadlines: int) -> str:
    """Each peak lasts for this many of its calls' deadlines."""
    light = [load for load in loads if load <= LIGHT_LOAD]
    groups = [light, *([load] for load in loads if load > LIGHT_LOAD)]

    pools = []
    for case in POOLS:
        print(f"a shared pool: {case.shared}", file=sys.stderr)
        pools.append(as_markdown(case, loads, measure_together(program, case, deadlines, loads * rounds)))
    threads = []
    for number in range(1, rounds + 1):
        print(f"full threads, round {number} of {rounds}", file=sys.stderr)
        for group in groups:
            threads += measure_together(program, THREADS, deadlines, group)
    return "\n\n".join([*pools, as_markdown(THREADS, loads, threads)])


def measure_together(program: Path, case: Case, deadlines: int, loads: list[float]) -> list[tuple[float, Figures]]:
    seconds = deadlines * case.deadline
    after = case.rest * case.deadline
    with tempfile.TemporaryDirectory() as folder, ThreadPoolExecutor(case.nodes * len(loads)) as pool:
        clusters = []
        for number, load in enumerate(loads):
            # The nodes of a cluster find their generated cookie there.
            start = partial(run, seconds=90 + seconds + after, XDG_STATE_HOME=f"{folder}/{number}")
            seed = case.first_port + number * case.nodes
            clusters.append(
                [
                    pool.submit(start, [program, "full", case.shared, load, seconds, after, case.deadline, port, seed])
                    for port in range(seed, seed + case.nodes)
                ]
            )
    figures = [evaluate([node.result() for node in nodes], seconds, after, case.deadline) for nodes in clusters]
    return list(zip(loads, figures, strict=True))


def evaluate(outputs: list[str], seconds: int, after: int, deadline: int) -> Figures:
    """Counts the calls of the peak's second half. A node has recovered once no later call fails."""
    capacity = sum(float(output.split(maxsplit=1)[0]) for output in outputs)
    answers = 0
    answers_in_peak = 0
    quiet = []
    failures = []
    failed_probes = 0
    recovery = 0.0
    for line in (line for output in outputs for line in output.splitlines()[1:]):
        receiver, start, took, outcome = line.split()
        is_counted = seconds / 2 <= float(start) < seconds
        if receiver == "probe":
            failed_probes += outcome != "answered" or float(took) > PROBE_SECONDS
            continue

        is_answered = outcome == "answered" and float(took) <= deadline
        if receiver == "quiet":
            quiet.append((float(took), is_answered))
        if is_answered:
            answers += is_counted
            answers_in_peak += 0 <= float(start) + float(took) < seconds
        else:
            recovery = max(recovery, float(start) - seconds)
            if is_counted:
                failures.append(float(took))

    # Otherwise the end of the run would look like a recovery.
    if recovery > after - deadline:
        recovery = math.inf

    figures = {IN_TIME: 100 * answers / (capacity * seconds / 2), RECOVERY: 1000 * recovery, PROBES: failed_probes}
    figures[AT_ONCE] = 100 * answers_in_peak / (capacity * seconds)
    if quiet:
        figures[QUIET_FAILURES] = sum(not is_answered for _, is_answered in quiet)
        figures[QUIET_ANSWERS] = 1000 * max(took for took, _ in quiet)
    return figures | ({FAILURES: 1000 * statistics.median(failures)} if failures else {})


def as_markdown(case: Case, loads: list[float], results: list[tuple[float, Figures]]) -> str:
    rows = [[case.title, *(f"load {load:g}" for load in loads)], ["---"] * (1 + len(loads))]
    titles = [IN_TIME, AT_ONCE, FAILURES, RECOVERY, PROBES]
    if case.shared == "tenants":
        titles += [QUIET_FAILURES, QUIET_ANSWERS]
    for title in titles:
        cells = []
        for load in loads:
            values = [figures[title] for at, figures in results if at == load and title in figures]
            cells.append(as_cell(case, title, values))
        rows.append([title, *cells])
    return "\n".join(map(row, rows))


def as_cell(case: Case, title: str, values: list[float]) -> str:
    if not values:
        return ""
    # A median would hide a single failure.
    if title in (PROBES, QUIET_FAILURES):
        return f"{sum(values):,.0f}"

    median = statistics.median(values)
    if math.isinf(median):
        return f"over {1000 * (case.rest - 1) * case.deadline:,}"
    return f"{median:,.0f}"
