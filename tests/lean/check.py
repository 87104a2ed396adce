"""Runs programs that lack tumen's default features. Usage: check.py TICKETS SINGLETON COUNTER

TICKETS is the README's program, and SINGLETON is `examples/singleton.rs`.
Only COUNTER, which is `examples/counter.rs`, has the features.
"""

import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

PATIENCE_SECONDS = 120
# Time in which a node that has joined receives its replicas. These programs have no HTTP port that could report it.
TRANSFER_SECONDS = 20


class Node:
    def __init__(self, program: str, name: str, folder: Path, seed: "Node | None") -> None:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            self.address = f"127.0.0.1:{listener.getsockname()[1]}"
        self.program = program
        self.data_dir = folder / name
        self.output = folder / f"{name}.log"
        self.settings = {
            "TUMEN_CLUSTER": "lean",
            "TUMEN_NAME": name,
            "TUMEN_LISTEN": self.address,
            "TUMEN_DATA_DIR": str(self.data_dir),
            "TUMEN_PARTITIONS": "4",
            "TUMEN_LEASE": "3s",
            "XDG_STATE_HOME": str(folder / "state"),
        }
        self.start(seed)

    def start(self, seed: "Node | None") -> None:
        settings = self.settings | ({"TUMEN_JOIN": seed.address} if seed else {})
        with self.output.open("w") as output:
            self.process = subprocess.Popen([self.program], env=os.environ | settings, stdout=output, stderr=output)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def numbers(self, word: str) -> list[int]:
        return [int(number) for number in re.findall(rf"\b{word} (\d+)", self.output.read_text())]


@contextmanager
def cluster(*programs: str) -> Iterator[list[Node]]:
    with tempfile.TemporaryDirectory() as folder:
        nodes: list[Node] = []
        try:
            for number, program in enumerate(programs, 1):
                nodes.append(Node(program, f"node-{number}", Path(folder), nodes[0] if nodes else None))
            yield nodes
        except BaseException:
            for node in nodes:
                print(f"--- {node.output.name}\n{node.output.read_text()[-3000:]}", file=sys.stderr)
            raise
        finally:
            for node in nodes:
                node.kill()


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"waited in vain until {what}"
        time.sleep(0.1)


def tickets_continue_after_a_kill(program: str) -> None:
    with cluster(program, program, program) as nodes:

        def issued() -> list[int]:
            return [ticket for node in nodes for ticket in node.numbers("ticket")]

        wait_until("a ticket is issued", issued)
        time.sleep(TRANSFER_SECONDS)
        max(nodes, key=lambda node: max(node.numbers("ticket"), default=0)).kill()

        last = max(issued())
        wait_until("another node continues", lambda: max(issued()) > last + 2)
        assert len(issued()) == len(set(issued())), f"a ticket was issued twice: {issued()}"


def entities_outlive_their_only_host(lean: str, counter: str) -> None:
    with cluster(counter, lean, lean) as [host, other, _]:
        wait_until("the entity counts", lambda: host.numbers("counted"))
        time.sleep(TRANSFER_SECONDS)

        host.kill()
        last = max(host.numbers("counted"))
        shutil.rmtree(host.data_dir)
        host.start(other)

        wait_until("the entity counts again", lambda: host.numbers("counted"))
        assert host.numbers("counted")[0] > last, f"the count had reached {last}"


def http_settings_name_the_feature(program: str) -> None:
    for variable, value in [("TUMEN_HTTP_ADDR", "127.0.0.1:0"), ("TUMEN_JOIN", "http://127.0.0.1:1")]:
        with tempfile.TemporaryDirectory() as folder:
            settings = os.environ | {"XDG_STATE_HOME": folder, variable: value}
            result = subprocess.run([program], env=settings, capture_output=True, text=True, timeout=30)
        assert result.returncode != 0, variable
        assert "Cargo feature `http`" in result.stderr, result.stderr


def main() -> None:
    tickets, singleton, counter = sys.argv[1:]
    http_settings_name_the_feature(tickets)
    tickets_continue_after_a_kill(tickets)
    tickets_continue_after_a_kill(singleton)
    entities_outlive_their_only_host(tickets, counter)
    print("the programs work without the default features")


if __name__ == "__main__":
    main()
