"""Calls and casts to one actor, and the memory of an idle one, beside Erlang/OTP's gen_server, ractor and kameo."""

import statistics
import sys
import tempfile
from argparse import Namespace
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

import isolation
import machine
import tools
from programs import ENVIRONMENT, Program
from report import row
from servers import Servers

PORT = 7101
REFERENCE = "gen_server"
ACTORS = [REFERENCE, "worker", "child", "entity", "ractor", "kameo"]

Command = Sequence[object]


@dataclass(frozen=True)
class Row:
    title: str
    place: str
    load: str
    # The load of the reference, if it has another one.
    reference_load: str | None = None


RATES = [
    Row("same process, one call at a time", "local", "calls-1"),
    Row("same process, 64 calls at once", "local", "calls-64"),
    Row("same process, casts", "local", "casts"),
    Row("same process, one call at a time from a handler", "local", "nested-calls"),
    Row("same process, one call at a time with 100 kB of bytes", "local", "byte-calls"),
    Row("same process, an actor's start, one call and its stop", "local", "lives"),
    Row("two processes, one call at a time", "remote", "calls-1"),
    Row("two processes, 64 calls at once", "remote", "calls-64"),
    Row("two processes, casts", "remote", "casts"),
    Row("two processes, casts with `stream_casts`", "remote", "streamed-casts", reference_load="casts"),
]
ROWS = [*RATES, Row("bytes of an idle actor", "idle", "bytes")]


@dataclass(frozen=True)
class Roles:
    """The commands that start one language's program in each of its roles."""

    local: Command
    server: Command
    client: Command
    idle: list[Command]


class Figures:
    """The figures of all rounds, by place, load and actor."""

    def __init__(self) -> None:
        self._values: dict[tuple[str, str, str], list[float]] = defaultdict(list)

    def add(self, place: str, output: str) -> None:
        for line in output.splitlines():
            actor, load, figure = line.split()
            self._values[place, load, actor].append(float(figure))

    def add_means(self, turns: "Figures") -> None:
        for key, values in turns._values.items():
            self._values[key].append(statistics.mean(values))

    def deviations(self) -> list[float]:
        """Returns how far each round is from its median, as a share of it. The middle round itself doesn't count."""
        shares: list[float] = []
        for values in self._values.values():
            others = sorted(values)
            if len(others) % 2 == 1:
                del others[len(others) // 2]
            shares.extend(abs(value / statistics.median(values) - 1) for value in others)
        return shares

    def of(self, place: str, load: str, actor: str) -> list[float]:
        return self._values[place, load, actor]

    def as_markdown(self) -> str:
        titles = ["", *ACTORS]
        return "\n".join([row(titles), row("---" for _ in titles), *(row(self._cells(each)) for each in ROWS)])

    def _cells(self, of: Row) -> list[str]:
        reference = statistics.median(self._values[of.place, of.reference_load or of.load, REFERENCE])
        cells = [of.title, f"{reference:,.0f}"]
        for actor in ACTORS[1:]:
            values = self._values.get((of.place, of.load, actor))
            cells.append(with_ratio(statistics.median(values), reference) if values else "")
        return cells


def compare(options: Namespace) -> None:
    isolation.enter()
    _, erl = locate(options)

    figures = Figures()
    with both_languages(options) as languages:
        for number in range(1, options.rounds + 1):
            print(f"round {number} of {options.rounds}", file=sys.stderr)
            measure_rates(languages, options, figures)
        print("idle actors", file=sys.stderr)
        measure_idle(languages, options, figures)

    print("- Machine: " + ", ".join(f"{name} {value}" for name, value in machine.describe().items()))
    print(
        f"- Erlang/OTP {erlang_release(erl)}; {options.rounds} rounds of {options.turns} turns of {options.millis} ms"
    )
    print(f"- Median of the messages a second (ratio to {REFERENCE}); in the last row less is better\n")
    print(figures.as_markdown())


@contextmanager
def both_languages(options: Namespace) -> Iterator[list[Roles]]:
    program, erl = locate(options)
    with tempfile.TemporaryDirectory() as build:
        compile_erlang(erl, Path(__file__).with_suffix(".erl"), build)
        yield [rust_roles(program, options), erlang_roles(erl, Path(build), options)]


def locate(options: Namespace) -> tuple[Path, Path]:
    """Returns the program of messages.rs, and Erlang's erl."""
    program = Program(options.program, "--program", "cargo build --profile fastest -p tumen-compare").require()
    install = f"python3 bench/compare install --only-erlang --peers {options.peers}"
    erl = Program(options.erl or options.peers / "erlang/bin/erl", "--erl", install).require()
    return program, erl


def erlang_release(erl: Path) -> str:
    return run([erl, "-noshell", "-eval", "io:put_chars(erlang:system_info(otp_release)), halt()."])


def compile_erlang(erl: Path, source: Path, folder: str) -> None:
    run([erl.with_name("erlc"), "-Wall", "-Werror", "-o", folder, source])


def rust_roles(program: Path, options: Namespace) -> Roles:
    return Roles(
        local=[program, "local", options.millis],
        server=[program, "server", PORT],
        client=[program, "client", PORT, options.millis],
        idle=[[program, "idle", actor, options.idle] for actor in ("child", "entity", "ractor", "kameo")],
    )


def erlang_roles(erl: Path, build: Path, options: Namespace) -> Roles:
    base = [erl, "-noinput", "-pa", build]
    main = ["-run", "messages", "main"]
    alone = [*base, "+S", "2:2"]
    # With a fixed port the nodes need no epmd, which would outlive them.
    node = [*base, "+S", "1:1", "-setcookie", "compare", "-start_epmd", "false", "-erl_epmd_port", PORT]
    server = "server@127.0.0.1"
    client = ["-name", "client@127.0.0.1", "-dist_listen", "false"]
    return Roles(
        local=[*alone, *main, "local", options.millis],
        server=[*node, "-name", server, *main, "server"],
        client=[*node, *client, *main, "client", server, options.millis],
        idle=[[*alone, *main, "idle", options.idle]],
    )


def measure_rates(languages: list[Roles], options: Namespace, figures: Figures) -> None:
    # No program measures more than 30 rates.
    seconds = 60 + 30 * options.millis / 1000

    # The systems take many short turns, so that a slow phase of the machine affects all of them.
    turns = Figures()
    for _ in range(options.turns):
        for roles in languages:
            turns.add("local", run(roles.local, seconds))
        for roles in languages:
            turns.add("remote", run_beside_server(roles, seconds))
    figures.add_means(turns)


def measure_idle(languages: list[Roles], options: Namespace, figures: Figures) -> None:
    # No program starts fewer than 100 actors a second.
    seconds = 60 + 2 * options.idle / 100
    for roles in languages:
        for command in roles.idle:
            figures.add("idle", run(command, seconds))


def run_beside_server(roles: Roles, seconds: float) -> str:
    with tempfile.TemporaryDirectory() as folder, closing(Servers(Path(folder))) as servers:
        # The server generates its cookie there, and the client reads it.
        servers.spawn(PORT, *roles.server, XDG_STATE_HOME=folder)
        servers.wait_for("the server", lambda: "listening" in servers.log(PORT).read_text())
        return run(roles.client, seconds, XDG_STATE_HOME=folder)


def run(command: Command, seconds: float = 60, **settings: str) -> str:
    # With a new home, a node remembers no members of an earlier round.
    with tempfile.TemporaryDirectory() as home:
        variables = {"HOME": home, "ERL_CRASH_DUMP_SECONDS": "0", **settings}
        return tools.output(*command, env=ENVIRONMENT | variables, seconds=seconds)


def with_ratio(figure: float, reference: float) -> str:
    # A few idle actors can fit into memory that is already resident.
    if reference <= 0:
        return f"{figure:,.0f}"
    return f"{figure:,.0f} ({figure / reference:.2f})"
