"""The command line."""

import os
from argparse import ArgumentParser, ArgumentTypeError, Namespace, RawDescriptionHelpFormatter
from pathlib import Path

from page import SECTIONS
from systems import SYSTEMS

TARGET = Path(os.environ.get("CARGO_TARGET_DIR", Path(__file__).resolve().parents[2] / "target")).absolute()


def parse(description: str) -> Namespace:
    parser = ArgumentParser("bench/compare", description=description, formatter_class=RawDescriptionHelpFormatter)
    commands = parser.add_subparsers(dest="command", required=True)
    install = commands.add_parser("install", help="install Erlang, etcd, Valkey, Node.js and Restate; needs micromamba")
    add_page_options(commands.add_parser("page", help="measure the sections of the page of benchmarks, and write them"))
    run = commands.add_parser(
        "run",
        help="measure writes and failover, and print a Markdown table",
        epilog="systems:\n" + "\n".join(f"  {name:28}{system.description}" for name, system in SYSTEMS.items()),
        formatter_class=RawDescriptionHelpFormatter,
    )
    messages = commands.add_parser("messages", help="measure calls, casts and idle actors, and print a Markdown table")
    overload = commands.add_parser("overload", help="overload an actor, print Markdown tables, and write a plot")
    for command in (install, run, messages, overload):
        add_path(command, "--peers", "folder of the installed peers", TARGET / "compare/peers")
    install.add_argument("--only-erlang", action="store_true", help="install only what `messages` and `overload` need")

    run.add_argument("systems", nargs="*", type=system_name, metavar="SYSTEM", help="what to measure (default: all)")
    run.add_argument("--seconds", type=positive, default=5, help="time for each rate (default: %(default)s)")
    run.add_argument("--rounds", type=positive, default=3, help="new clusters of each system (default: %(default)s)")
    run.add_argument("--keys", type=positive, default=10_000, help="number of keys (default: %(default)s)")
    run.add_argument("--no-failover", action="store_true", help="kill no node")
    run.add_argument("--json", type=output_file, metavar="PATH", help="also write all rounds' figures to this file")
    add_path(run, "--data", "folder for the servers' data, on the disk to measure", TARGET / "compare/data")
    add_path(run, "--tumen", "the command tumen", TARGET / "fastest/tumen")
    add_path(run, "--counter", "the program of counter.rs", TARGET / "fastest/compare-counter")
    add_path(run, "--etcd", "etcd")
    add_path(run, "--valkey", "valkey-server")
    add_path(run, "--restate", "restate-server")
    add_path(run, "--node", "Node.js, for Restate's handler")
    add_path(run, "--node-modules", "folder with @restatedev/restate-sdk")

    messages.add_argument("--rounds", type=positive, default=5, help="figures of each rate (default: %(default)s)")
    messages.add_argument("--turns", type=positive, default=1, help="turns in a round (default: %(default)s)")
    messages.add_argument("--millis", type=positive, default=500, help="time of a turn (default: %(default)s)")
    messages.add_argument("--idle", type=positive, default=10_000, help="idle actors to measure (default: %(default)s)")

    overload.add_argument("--rounds", type=positive, default=3, help="runs of each load (default: %(default)s)")
    overload.add_argument("--seconds", type=positive, default=6, help="time for each load (default: %(default)s)")
    overload.add_argument("--only-nodes", action="store_true", help="measure only a shared pool and full threads")
    add_path(overload, "--plot", "the SVG file to write", TARGET / "compare/overload.svg")
    for command in (messages, overload):
        add_path(command, "--program", "the program of messages.rs", TARGET / "fastest/compare-messages")
        add_path(command, "--erl", "Erlang's erl, with erlc beside it")
    return parser.parse_args()


def add_page_options(page: ArgumentParser) -> None:
    sections = f"any of {', '.join(SECTIONS)} (default: all)"
    page.add_argument("sections", nargs="*", type=section_name, metavar="SECTION", help=sections)
    page.add_argument("--rounds", type=positive, default=3, help="runs of each section (default: %(default)s)")
    page.add_argument("--trial", action="store_true", help="run one tiny round, and write only to target/compare/trial")
    page.add_argument("--profile", default="release", help="Cargo profile of the programs (default: %(default)s)")
    programs = "folder with tumen, compare-counter and compare-messages (default: Cargo builds them)"
    page.add_argument("--programs", type=absolute, metavar="PATH", help=programs)
    add_path(page, "--data", "folder for the servers' data, on the disk to measure", TARGET / "compare/data")
    add_path(page, "--peers", "folder of the installed peers", TARGET / "compare/peers")
    add_path(page, "--erl", "Erlang's erl, with erlc beside it")
    add_path(page, "--etcd", "etcd")
    add_path(page, "--valkey", "valkey-server")
    page.set_defaults(restate=None, node=None, node_modules=None)


def add_path(parser: ArgumentParser, flag: str, meaning: str, default: Path | None = None) -> None:
    shown = "%(default)s" if default else "from --peers"
    parser.add_argument(flag, type=absolute, metavar="PATH", default=default, help=f"{meaning} (default: {shown})")


def absolute(text: str) -> Path:
    """Servers run in another folder."""
    return Path(text).absolute()


def output_file(text: str) -> Path:
    path = absolute(text)
    if path.is_dir() or not path.parent.is_dir():
        raise ArgumentTypeError(f"{text} is not a file in an existing folder")
    return path


def positive(text: str) -> int:
    if not text.isdecimal() or int(text) == 0:
        raise ArgumentTypeError(f"{text} is not a whole number above 0")
    return int(text)


def system_name(text: str) -> str:
    if text not in SYSTEMS:
        raise ArgumentTypeError(f"{text} is not one of {', '.join(SYSTEMS)}")
    return text


def section_name(text: str) -> str:
    if text not in SECTIONS:
        raise ArgumentTypeError(f"{text} is not one of {', '.join(SECTIONS)}")
    return text
