"""Installs the other systems, without running them."""

import os
from pathlib import Path

import tools

ERLANG_PACKAGE = "erlang=29"
CONDA_PACKAGES = ["etcd", "valkey-server", "nodejs=26"]
NPM_PACKAGES = ["@restatedev/restate-server@1.8.1", "@restatedev/restate-sdk@1.17.2"]


def install_erlang(folder: Path) -> None:
    install_from_conda(folder / "erlang", [ERLANG_PACKAGE])


def install_stores(folder: Path) -> None:
    conda = folder / "conda"
    install_from_conda(conda, CONDA_PACKAGES)

    print(f"installing {', '.join(NPM_PACKAGES)} from npm")
    with_node = os.environ | {"PATH": os.pathsep.join([str(conda / "bin"), *os.get_exec_path()])}
    # The packages' scripts would run outside the network namespace.
    npm = [conda / "bin/npm", "install", "--ignore-scripts", "--no-audit", "--no-fund", "--no-update-notifier"]
    tools.output(*npm, "--prefix", folder / "restate", *NPM_PACKAGES, env=with_node, seconds=None)


def install_from_conda(prefix: Path, packages: list[str]) -> None:
    micromamba = tools.find("micromamba", "it as https://mamba.readthedocs.io describes")
    print(f"installing {', '.join(packages)} from conda-forge")
    create = [micromamba, "create", "--yes", "--override-channels", "--channel", "conda-forge"]
    tools.output(*create, "--prefix", prefix, *packages, seconds=None)
