"""Installs the other systems, without running them."""

import os
from pathlib import Path

import tools

CONDA_PACKAGES = ["etcd", "valkey-server", "nodejs=24"]
NPM_PACKAGES = ["@restatedev/restate-server@1.8.1", "@restatedev/restate-sdk@1.17.2"]


def install(folder: Path) -> None:
    micromamba = tools.find("micromamba", "it as https://mamba.readthedocs.io describes")
    conda = folder / "conda"
    print(f"installing {', '.join(CONDA_PACKAGES)} from conda-forge")
    create = [micromamba, "create", "--yes", "--override-channels", "--channel", "conda-forge"]
    tools.output(*create, "--prefix", conda, *CONDA_PACKAGES, seconds=None)

    print(f"installing {', '.join(NPM_PACKAGES)} from npm")
    with_node = os.environ | {"PATH": os.pathsep.join([str(conda / "bin"), *os.get_exec_path()])}
    # The packages' scripts would run outside the network namespace.
    npm = [conda / "bin/npm", "install", "--ignore-scripts", "--no-audit", "--no-fund", "--no-update-notifier"]
    tools.output(*npm, "--prefix", folder / "restate", *NPM_PACKAGES, env=with_node, seconds=None)
    print(f"the peers are in {folder}")
