#!/usr/bin/env python3
"""Reads a lock file with minimal versions, and prints dependencies that pin the crates that tumen uses to those versions.

The dependencies of ractor and ractor_cluster count too, because some of their lower bounds are wrong, and tumen corrects them.
All other crates get their newest versions, because their bounds are not ours to fix.
"""

import re
import sys
import tomllib
from pathlib import Path

CHECKED = re.compile(r"tumen(-.+)?|ractor|ractor_cluster")

packages = tomllib.loads(Path(sys.argv[1]).read_text())["package"]
published = [package for package in packages if "source" in package]

pins = set()
for package in packages:
    if not CHECKED.fullmatch(package["name"]):
        continue
    for dependency in package.get("dependencies", []):
        # A lock file names the version only if it has several.
        name, _, version = dependency.partition(" ")
        pins |= {(name, it["version"]) for it in published if it["name"] == name and version in ("", it["version"])}

for number, (name, version) in enumerate(sorted(pins)):
    print(f'pin-{number} = {{ package = "{name}", version = "={version}", default-features = false }}')
