"""The sections in which actors move, from the JSON of `tumen bench`."""

import json
import tempfile
from functools import reduce
from operator import getitem
from pathlib import Path
from typing import Any

import messages
from page.section import Run, Section, median_and_range, table

ROUND_SECONDS_MAX = 900

# The path of each row's figure.
DEPLOY_ROWS = {
    "failed calls": "calls.failed",
    "failed starts": "failed_starts",
    "slowest call, ms": "calls.slowest_ms",
    "longest pause of a child, ms": "longest_pause_ms",
    "longest stop of a node, s": "longest_stop_s",
    "moves for each child": "moves_per_child",
    "wait for the rebalance after the deploy, s": "spread_after_s",
    "largest deviation of a node from its share after that wait, %": "off_share_percent",
}

SKEW_PHASES = {"grown": "two nodes join", "shifted": "other keys become hot"}
SKEW_COLUMNS = {
    "load of the busiest node (1 is the best possible)": "busiest_to_bound",
    "calls answered, %": "answered_percent",
    "mean time of an answer, ms": "mean_ms",
    "moves": "moves",
}


def deploys(run: Run) -> Section:
    children = run.size.deployed_children
    rounds = bench(run, "deploy", "--pooled-children", children, "--children", 0)

    columns: dict[str, list[Any]] = {}
    for results in rounds:
        for deploy in results:
            columns.setdefault(deploy["strategy"], []).append(deploy)

    rows = [[title, *(cell(results, path) for results in columns.values())] for title, path in DEPLOY_ROWS.items()]
    return Section(table([f"{children:,} children with slow starts", *columns], rows), "")


def skew(run: Run) -> Section:
    with tempfile.TemporaryDirectory() as folder:
        plot = Path(folder) / "skew.svg"
        rounds = bench(run, "skew", "--plot", plot, *run.size.skew_flags)
        svg = plot.read_text()

    cases: dict[str, list[Any]] = {}
    for results in rounds:
        for case in results["cases"]:
            cases.setdefault(f"{case['actors']}, by {'load' if case['by_load'] else 'count'}", []).append(case)

    parts = ["![Each case over time, in the last round](../images/skew.svg)"]
    for phase, event in SKEW_PHASES.items():
        rows = [
            [title, *(cell(results, f"{phase}.{field}") for field in SKEW_COLUMNS.values())]
            for title, results in cases.items()
        ]
        parts.append(table([f"{rounds[0]['phase_s']} s after {event}", *SKEW_COLUMNS], rows))

    conditions = f"The clusters ran at the same time, each with {rounds[0]['rate']:,} calls a second."
    return Section("\n\n".join(parts), conditions, plots={"docs/images/skew.svg": svg})


def bench(run: Run, *arguments: object) -> list[Any]:
    command = [run.programs.tumen.require(), "bench", *arguments, "--json"]
    return [json.loads(messages.run(command, ROUND_SECONDS_MAX)) for _ in run.rounds()]


def cell(rounds: list[Any], path: str) -> str:
    return median_and_range([reduce(getitem, path.split("."), result) for result in rounds])
