"""An actor with more calls than it can answer, and a quiet one, beside Erlang/OTP's gen_server and kameo."""

import math
import statistics
import sys
import tempfile
from argparse import Namespace
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import full_node
import isolation
import machine
import plot
from messages import Command, compile_erlang, erlang_release, locate, run
from report import row

# Arrivals, as multiples of the capacity.
LOADS = [0.5, 1.0, 1.5, 2.0, 5.0, 10.0]
DEADLINE_SECONDS = 1.0

IN_TIME = "Answers in time, % of capacity"
ANSWERS = "99th percentile of those answers, ms"
FAILURES = "99th percentile of refusals and timeouts, ms"
QUIET = "99th percentile of the quiet actor, ms"


@dataclass(frozen=True)
class Call:
    receiver: str
    start: float
    seconds: float
    outcome: str

    def is_in_time(self) -> bool:
        return self.outcome == "answered" and self.seconds <= DEADLINE_SECONDS


def compare(options: Namespace) -> None:
    isolation.enter()
    program, erl = locate(options)
    if not options.only_nodes:
        compare_actors(program, erl, options)
    print("\n" + full_node.tables(program, LOADS, options.rounds, options.seconds))


def compare_actors(program: Path, erl: Path, options: Namespace) -> None:
    with tempfile.TemporaryDirectory() as build:
        compile_erlang(erl, Path(__file__).with_suffix(".erl"), build)
        commands: dict[str, Command] = {
            actor: [program, "overload", actor] for actor in ("worker", "child", "entity", "kameo")
        }
        # Schedulers that spin would take the processor from the other systems.
        schedulers = ["+S", "2:2", "+sbwt", "none"]
        commands["gen_server"] = [erl, "-noinput", "-pa", build, *schedulers, "-run", "overload", "main"]
        panels = measure(commands, options)

    print("- Machine: " + ", ".join(f"{name} {value}" for name, value in machine.describe().items()))
    print(f"- Rounds: {options.rounds}")
    print(f"- The single actor had each load for {options.seconds} s, beside Erlang/OTP {erlang_release(erl)}")
    for title, lines in panels.items():
        print("\n" + as_markdown(title, lines))

    options.plot.parent.mkdir(parents=True, exist_ok=True)
    options.plot.write_text(plot.as_svg(panels, LOADS, "arrivals, as a multiple of the capacity"))
    print(f"the plot is in {options.plot}", file=sys.stderr)


def measure(commands: dict[str, Command], options: Namespace) -> dict[str, plot.Lines]:
    rounds: dict[tuple[str, str, float], list[float]] = defaultdict(list)
    # The handlers only wait, so the systems run at the same time. A slow phase of the machine affects all of them.
    with ThreadPoolExecutor(len(commands)) as pool:
        for number in range(1, options.rounds + 1):
            print(f"round {number} of {options.rounds}", file=sys.stderr)
            for load in LOADS:
                outputs = [
                    pool.submit(run, [*command, load, options.seconds], 60 + options.seconds)
                    for command in commands.values()
                ]
                for actor, output in zip(commands, outputs, strict=True):
                    for title, figure in evaluate(output.result(), options.seconds).items():
                        rounds[title, actor, load].append(figure)

    panels: dict[str, plot.Lines] = {
        title: {actor: {} for actor in commands} for title in (IN_TIME, ANSWERS, FAILURES, QUIET)
    }
    for (title, actor, load), figures in rounds.items():
        panels[title][actor][load] = statistics.median(figures)
    return panels


def evaluate(output: str, seconds: int) -> dict[str, float]:
    """Counts only the calls of the second half, because an empty queue hides an overload at first."""
    capacity, *lines = output.splitlines()
    calls = [call for call in map(parse, lines) if call.start >= seconds / 2]
    busy = [call for call in calls if call.receiver == "busy"]
    groups = {
        ANSWERS: [call for call in busy if call.is_in_time()],
        FAILURES: [call for call in busy if not call.is_in_time()],
        QUIET: [call for call in calls if call.receiver == "quiet"],
    }
    figures = {title: percentile_99_ms(group) for title, group in groups.items() if group}
    return figures | {IN_TIME: 100 * len(groups[ANSWERS]) / (float(capacity) * seconds / 2)}


def parse(line: str) -> Call:
    receiver, start, seconds, outcome = line.split()
    # Otherwise a refusal by the quiet actor would look like a quick answer.
    if receiver == "quiet" and outcome != "answered":
        return Call(receiver, float(start), DEADLINE_SECONDS, outcome)
    return Call(receiver, float(start), float(seconds), outcome)


def percentile_99_ms(calls: list[Call]) -> float:
    return 1000 * sorted(call.seconds for call in calls)[math.ceil(0.99 * len(calls)) - 1]


def as_markdown(title: str, lines: plot.Lines) -> str:
    rows = [[title, *(f"load {load:g}" for load in LOADS)], ["---"] * (1 + len(LOADS))]
    for actor, points in lines.items():
        rows.append([actor, *(f"{points[load]:,.0f}" if load in points else "" for load in LOADS)])
    return "\n".join(map(row, rows))
