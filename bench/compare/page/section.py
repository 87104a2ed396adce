"""What a section's measurement takes and returns, and the form of its figures."""

import statistics
import sys
from argparse import Namespace
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from programs import Programs
from report import row


@dataclass(frozen=True)
class Size:
    rounds: int
    message_turns: int
    message_millis: int
    write_seconds: int
    keys: int
    deployed_children: int
    idle_actors: int
    overload_flags: Sequence[object] = ()
    skew_flags: Sequence[object] = ()


FULL = Size(
    rounds=3,
    message_turns=6,
    message_millis=500,
    write_seconds=3,
    keys=10_000,
    deployed_children=2_000,
    idle_actors=10_000,
)
TRIAL = Size(
    rounds=1,
    message_turns=1,
    message_millis=20,
    write_seconds=1,
    keys=100,
    deployed_children=30,
    idle_actors=200,
    overload_flags=["--seconds", 1],
    skew_flags=["--actors", "workers", "--phase", 3, "--rate", 20],
)


@dataclass(frozen=True)
class Run:
    options: Namespace
    programs: Programs
    size: Size

    def rounds(self) -> Iterator[int]:
        for number in range(1, self.size.rounds + 1):
            print(f"round {number} of {self.size.rounds}", file=sys.stderr)
            yield number


@dataclass(frozen=True)
class Section:
    tables: str
    conditions: str
    # Rows of the README's table: title, tumen's figure, and those of other systems.
    headlines: list[list[str]] = field(default_factory=list)
    # The content of each plot, by its path in the repository.
    plots: dict[str, str] = field(default_factory=dict)


def table(titles: list[str], rows: list[list[str]]) -> str:
    return "\n".join(map(row, [titles, ["---"] * len(titles), *rows]))


def rounded(value: float) -> str:
    """Keeps three digits, because rounds agree on no more."""
    return f"{float(f'{value:.3g}'):,.12g}"


def median(values: Sequence[float]) -> str:
    return rounded(statistics.median(values))


def median_and_range(values: Sequence[float]) -> str:
    least = rounded(min(values))
    most = rounded(max(values))
    return least if least == most else f"{median(values)} ({least} to {most})"
