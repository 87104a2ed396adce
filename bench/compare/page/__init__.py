"""Measures the sections of docs/reference/benchmarks.md, and writes each as soon as it has succeeded."""

import shutil
import sys
import textwrap
import time
from argparse import Namespace
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import isolation
import machine
import tools
from errors import CompareError
from page import actors, moves, stores
from page.section import FULL, TRIAL, Run, Section
from programs import Program, Programs
from report import row

ROOT = Path(__file__).resolve().parents[3]
PAGE = "docs/reference/benchmarks.md"
README = "README.md"
END = "<!-- end -->"

SECTIONS: dict[str, Callable[[Run], Section]] = {
    "messages": actors.rates,
    "writes": stores.writes,
    "failover": stores.failover,
    "deploys": moves.deploys,
    "overload": actors.overload,
    "skew": moves.skew,
    "memory": actors.memory,
}
# The sections of each table in the README, and the start of the line that names its version and its machine.
README_TABLES = {
    ("messages",): "The message rates are those of ",
    ("writes", "failover"): "The writes and the pause are medians of ",
}


def write(options: Namespace, target: Path) -> None:
    # Cargo may need the network.
    if options.programs is None and not isolation.has_entered():
        build(options.profile)
    isolation.enter()

    folder = options.programs or target / ("debug" if options.profile == "dev" else options.profile)
    options.tumen = folder / "tumen"
    options.counter = folder / "compare-counter"
    options.program = folder / "compare-messages"
    for program in (options.tumen, folder / "tumen-bench", options.counter, options.program):
        Program(program, "--programs", "cargo build --release -p tumen-cli -p tumen-bench -p tumen-compare").require()

    size = TRIAL if options.trial else replace(FULL, rounds=options.rounds)
    run = Run(options, Programs.locate(options), size)
    root = copy_pages(target / "compare/trial") if options.trial else ROOT

    failed = []
    headlines = {}
    for name in options.sections or SECTIONS:
        begun = time.monotonic()
        try:
            headlines[name] = write_section(name, run, root)
            print(f"{name}: written to {root / PAGE} after {time.monotonic() - begun:.0f} s", file=sys.stderr)
        except CompareError as error:
            print(f"{name}: FAILED: {error}", file=sys.stderr)
            failed.append(name)

    # A table names one version and one machine, so its rows come from one run.
    for sections, origin in README_TABLES.items():
        if all(name in headlines for name in sections):
            write_readme([cells for name in sections for cells in headlines[name]], origin, run, root)
    if failed:
        raise CompareError(f"these sections failed, and keep their former figures: {' '.join(failed)}")


def build(profile: str) -> None:
    print(f"building the programs with the profile {profile}", file=sys.stderr)
    cargo = [tools.find("cargo", "Rust"), "build", "--manifest-path", ROOT / "Cargo.toml", "--profile", profile]
    tools.output(*cargo, "-p", "tumen-cli", "-p", "tumen-bench", "-p", "tumen-compare", seconds=None)


def copy_pages(folder: Path) -> Path:
    shutil.copytree(ROOT / "docs", folder / "docs", dirs_exist_ok=True)
    shutil.copy(ROOT / README, folder)
    return folder


def write_section(name: str, run: Run, root: Path) -> list[list[str]]:
    """Returns the section's rows for the README."""
    version = run.programs.tumen.version()
    hardware = machine.describe()
    cores = f"{hardware['cores']} cores of {hardware['processor']}"
    times = "once" if run.size.rounds == 1 else f"{run.size.rounds} times"
    origin = (
        f"Measured {times} by `python3 bench/compare page {name}`, with tumen {version} and the "
        f"profile `{run.options.profile}`, on {cores} with {hardware['memory']} and {hardware['kernel']}. "
        f"Just before the run, other programs used {machine.busy_percent():.0f} % of these cores."
    )

    before = machine.ticks()
    section = SECTIONS[name](run)
    stolen = machine.stolen_percent(before)
    if stolen >= 1:
        origin += f" During the run, the host of this virtual machine withheld {stolen:.0f} % of their time."

    conditions = textwrap.fill(f"{origin} {section.conditions}", 160, break_on_hyphens=False)
    text = f"{section.tables}\n\n{conditions}"
    # Printed first, so that the figures survive a page that can't be changed.
    print(f"{text}\n", flush=True)

    page = with_section((root / PAGE).read_text(), name, text)
    for path, content in ({PAGE: page} | section.plots).items():
        (root / path).write_text(content)
    return section.headlines


def write_readme(rows: list[list[str]], origin: str, run: Run, root: Path) -> None:
    readme = (root / README).read_text()
    for cells in rows:
        readme = with_row(readme, cells)

    before, found, rest = readme.partition(origin)
    if not found:
        raise CompareError(f"{README} has no line that begins with {origin!r}; it was not changed")
    hardware = machine.describe()
    source = f"{run.programs.tumen.version()}, with all nodes on {hardware['cores']} cores of {hardware['processor']}."
    after = rest.partition("\n")[2]
    (root / README).write_text(f"{before}{origin}{source}\n{after}")


def with_section(page: str, name: str, text: str) -> str:
    begin = f"<!-- measured: {name} -->"
    before, _, rest = page.partition(begin)
    former, end, after = rest.partition(END)
    if not end or "<!--" in former:
        raise CompareError(f"{PAGE} needs the lines {begin} and {END}; nothing was written")
    return f"{before}{begin}\n\n{text}\n\n{END}{after}"


def with_row(readme: str, cells: list[str]) -> str:
    before, found, rest = readme.partition(row(cells[:1]))
    if not found:
        raise CompareError(f"{README} has no row that begins with {cells[0]!r}; it was not changed")
    return before + row(cells) + "\n" + rest.partition("\n")[2]
