"""The figures of all rounds, as Markdown and as JSON."""

import statistics
from collections.abc import Iterable
from dataclasses import asdict, dataclass

from measurement import CONNECTIONS, Method, Round


@dataclass(frozen=True)
class Spread:
    median: float
    min: float
    max: float


@dataclass(frozen=True)
class Column:
    title: str
    # A field of `Round`, or of one of its outcomes after a dot.
    path: str
    decimals: int = 0

    def spread(self, rounds: list[Round]) -> Spread | None:
        field, _, inner = self.path.partition(".")
        measured = [getattr(each, field) for each in rounds if each.error is None]
        values = [getattr(value, inner) if inner else value for value in measured if value is not None]
        return Spread(statistics.median(values), min(values), max(values)) if values else None

    def cell(self, rounds: list[Round]) -> str:
        spread = self.spread(rounds)
        if spread is None:
            return ""
        form = f",.{self.decimals}f"
        if format(spread.min, form) == format(spread.max, form):
            return format(spread.median, form)
        return f"{spread.median:{form}} ({spread.min:{form}} to {spread.max:{form}})"


COLUMNS = [
    Column("writes/s, 1 connection", "one_connection.rate"),
    Column("p50, ms", "one_connection.p50_ms", decimals=2),
    Column(f"writes/s, {CONNECTIONS} connections", "many_connections.rate"),
    Column("p99, ms", "many_connections.p99_ms", decimals=1),
    Column("failed writes", "many_connections.failed"),
    Column("CPU, µs a write", "processor_us"),
    Column("memory, MiB", "memory_mib"),
    Column("pause after the kill, ms", "failover.pause_ms"),
]


@dataclass(frozen=True)
class Report:
    machine: dict[str, str]
    versions: dict[str, str]
    method: Method
    results: dict[str, list[Round]]

    def as_markdown(self) -> str:
        titles = ["system", *(column.title for column in COLUMNS), "verified rounds"]
        lines = [
            "- Machine: " + ", ".join(f"{name} {value}" for name, value in self.machine.items()),
            "- Versions: " + ", ".join(f"{name} {value}" for name, value in self.versions.items()),
            f"- {self.method.keys:,} keys, {self.method.seconds} s for each rate; median (range) of verified rounds",
            "",
            row(titles),
            row("---" for _ in titles),
        ]
        for name, rounds in self.results.items():
            verified = sum(each.error is None for each in rounds)
            lines.append(row([name, *(column.cell(rounds) for column in COLUMNS), f"{verified} of {len(rounds)}"]))
        return "\n".join(lines)

    def as_json(self) -> dict[str, object]:
        summary = {
            name: {column.path: asdict(spread) for column in COLUMNS if (spread := column.spread(rounds))}
            for name, rounds in self.results.items()
        }
        return asdict(self) | {"summary": summary}


def row(cells: Iterable[str]) -> str:
    return f"| {' | '.join(cells)} |"
