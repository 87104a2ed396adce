"""The sections on single actors, beside Erlang/OTP, ractor and kameo."""

import statistics
import sys
import tempfile
import tomllib
from argparse import Namespace
from collections.abc import Callable
from pathlib import Path

import messages
import tools
from messages import ACTORS, REFERENCE, Figures, Roles
from page.section import Run, Section, median, median_and_range, table

COMPARE = Path(__file__).resolve().parents[1]
STEADY_PERCENT = 15
# The rows of the README: title, place and load.
HEADLINES = [
    ("calls/s to a local worker, one at a time", "local", "calls-1"),
    ("calls/s to a local worker, 64 at once", "local", "calls-64"),
    ("calls/s to a worker on another node, one at a time", "remote", "calls-1"),
    ("calls/s to a worker on another node, 64 at once", "remote", "calls-64"),
    ("casts/s to a worker on another node", "remote", "casts"),
    ("the same with [`stream_casts`](docs/guide/workers.md#casts)", "remote", "streamed-casts"),
]
OVERLOAD_SETTING = """\
The plot and the first four tables show one actor whose handler takes 10 ms, and a second, quiet actor beside it.
Their calls have 1 s. The other tables spread the calls over many actors, while probes request `/ready`.
*Load 2* means that calls arrive at twice the capacity. A cell is empty if there was no such call."""


def rates(run: Run) -> Section:
    figures = measure(run, messages.measure_rates)

    rows = []
    for row in messages.RATES:
        reference = figures.of(row.place, row.reference_load or row.load, REFERENCE)
        others = [figures.of(row.place, row.load, actor) for actor in ACTORS[1:]]
        rows.append([row.title, median(reference), *(with_ratio(values, reference) for values in others)])

    conditions = peers(run)
    if deviations := figures.deviations():
        steady = sum(100 * deviation <= STEADY_PERCENT for deviation in deviations)
        conditions += (
            f" Of the {len(deviations)} rounds above or below a median, {steady} were within {STEADY_PERCENT} % of it,"
            f" and the farthest differed by {100 * max(deviations):.0f} %."
        )

    headlines = [headline(title, figures, place, load) for title, place, load in HEADLINES]
    return Section(table(["messages a second", *ACTORS], rows), conditions, headlines)


def memory(run: Run) -> Section:
    figures = measure(run, messages.measure_idle)
    rows = [[actor, median_and_range(values)] for actor in ACTORS if (values := figures.of("idle", "bytes", actor))]
    return Section(table(["idle actor", "bytes"], rows), peers(run))


def overload(run: Run) -> Section:
    program, erl = messages.locate(run.options)
    with tempfile.TemporaryDirectory() as folder:
        plot = Path(folder) / "overload.svg"
        flags = ["--program", program, "--erl", erl, "--plot", plot, "--rounds", run.size.rounds]
        printed = tools.output(sys.executable, COMPARE, "overload", *flags, *run.size.overload_flags, seconds=None)
        svg = plot.read_text()

    # The command first lists its conditions. Only the last is needed, because `write_section` adds the others.
    heading, _, tables = printed.partition("\n\n")
    conditions = heading.splitlines()[-1].removeprefix("- ")
    image = "![Answers in time and their 99th percentile, as the load rises](../images/overload.svg)"
    return Section(
        f"{OVERLOAD_SETTING}\n\n{image}\n\n{tables}",
        f"{conditions}.",
        plots={"docs/images/overload.svg": svg},
    )


def measure(run: Run, one_round: Callable[[list[Roles], Namespace, Figures], None]) -> Figures:
    size = run.size
    options = Namespace(
        **vars(run.options), turns=size.message_turns, millis=size.message_millis, idle=size.idle_actors
    )
    figures = Figures()
    with messages.both_languages(options) as languages:
        for _ in run.rounds():
            one_round(languages, options, figures)
    return figures


def peers(run: Run) -> str:
    _, erl = messages.locate(run.options)
    packages = tomllib.loads((COMPARE / "../../Cargo.lock").read_text())["package"]
    versions = {package["name"]: package["version"] for package in packages}
    erlang = messages.erlang_release(erl)
    return f"The others are Erlang/OTP {erlang}, ractor {versions['ractor']} and kameo {versions['kameo']}."


def with_ratio(values: list[float], reference: list[float]) -> str:
    if not values:
        return ""
    return f"{median(values)} ({statistics.median(values) / statistics.median(reference):.2f})"


def headline(title: str, figures: Figures, place: str, load: str) -> list[str]:
    # The others have only one way to cast.
    others = [figures.of(place, load.removeprefix("streamed-"), actor) for actor in (REFERENCE, "ractor", "kameo")]
    return [title, median(figures.of(place, load, "worker")), *(median(values) if values else "" for values in others)]
