"""Keeps all servers in a network namespace that has only `lo`.

No server can contact its maker from there, as Restate does to find its latest release, and all ports are free.
"""

import os
import socket
import sys

import tools
from errors import CompareError

MARKER = "COMPARE_IN_NAMESPACE"


def enter() -> None:
    """Starts this program again in a new namespace, and returns only there."""
    if sys.platform != "linux":
        raise CompareError("the comparison needs Linux, for its network namespace")
    if not has_entered():
        unshare = [tools.find("unshare", "util-linux"), "--net"]
        if os.geteuid() != 0:
            unshare.append("--map-root-user")
        try:
            tools.output(*unshare, "true")
        except CompareError as error:
            raise CompareError(f"no network namespace ({error}); run as root, or allow user namespaces") from error
        os.execve(unshare[0], [*unshare, sys.executable, *sys.argv], os.environ | {MARKER: "1"})
    if [name for _, name in socket.if_nameindex()] != ["lo"]:
        raise CompareError("the network namespace has other interfaces than lo; no server was started")
    tools.output(tools.find("ip", "iproute2"), "link", "set", "lo", "up")


def has_entered() -> bool:
    return MARKER in os.environ
