"""Compares tumen with other systems on this machine, under the same load.

  cargo build --profile fastest -p tumen-cli -p tumen-compare
  python3 bench/compare install
  python3 bench/compare page        # measures and writes docs/reference/benchmarks.md
  python3 bench/compare run         # writes and failover of three nodes, beside etcd, Valkey and Restate
  python3 bench/compare messages    # calls and casts to one actor, beside Erlang/OTP, ractor and kameo
  python3 bench/compare overload    # more calls than an actor can answer, beside Erlang/OTP and kameo

It needs Linux, Python 3.11, cc, unshare and ip, and either root or user namespaces.
bench/README.md describes the method.
"""

import json
import signal
import sys
import tempfile
from argparse import Namespace
from pathlib import Path

import arguments
import isolation
import machine
import messages
import overload
import page
import peers
import report
from errors import CompareError
from load import Generator
from measurement import Method, Round, measure
from programs import Programs
from systems import SYSTEMS


def main() -> int:
    options = arguments.parse(__doc__)
    # As exceptions, these signals let the running cluster stop its servers.
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    try:
        if options.command == "install":
            peers.install_erlang(options.peers)
            if not options.only_erlang:
                peers.install_stores(options.peers)
            print(f"the peers are in {options.peers}")
        elif options.command == "messages":
            messages.compare(options)
        elif options.command == "overload":
            overload.compare(options)
        elif options.command == "page":
            page.write(options, arguments.TARGET)
        else:
            compare(options)
    except (CompareError, OSError) as error:
        print(f"error: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        print("interrupted", file=sys.stderr)
        return 130
    return 0


def compare(options: Namespace) -> None:
    isolation.enter()
    programs = Programs.locate(options)
    results: dict[str, list[Round]] = {name: [] for name in options.systems or SYSTEMS}
    # This also reports a missing program before anything is measured.
    versions: dict[str, str] = {}
    for name in results:
        versions |= SYSTEMS[name].create(programs).versions()
    options.data.mkdir(parents=True, exist_ok=True)
    method = Method(seconds=options.seconds, keys=options.keys, failover=not options.no_failover)
    summary = report.Report(machine.describe_with_disk(options.data), versions, method, results)

    with tempfile.TemporaryDirectory(dir=options.data) as build:
        generator = Generator(Path(build))
        try:
            # The systems take turns, so that a slow phase of the machine affects all of them.
            for number in range(1, options.rounds + 1):
                for name, rounds in results.items():
                    print(f"{name}, round {number} of {options.rounds}", file=sys.stderr)
                    rounds.append(measure(SYSTEMS[name], programs, generator, method, options.data))
        finally:
            print(summary.as_markdown())
            if options.json:
                options.json.write_text(json.dumps(summary.as_json(), indent=2) + "\n")

    if failed := [name for name, rounds in results.items() if any(each.error for each in rounds)]:
        raise CompareError(f"rounds of {', '.join(failed)} failed, and the table leaves them out")


if __name__ == "__main__":
    sys.exit(main())
