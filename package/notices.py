#!/usr/bin/env python3
"""Prints the licences of all that is linked into the binary for a target: their terms want to go where the binary goes.

Usage: notices.py TARGET
"""

import json
import pathlib
import subprocess
import sys

NAMES = ("licen", "copying", "copyright", "notice")

metadata = json.loads(subprocess.check_output(
    ["cargo", "metadata", "--locked", "--format-version=1", "--filter-platform", sys.argv[1]]))
packages = {package["id"]: package for package in metadata["packages"]}
nodes = {node["id"]: node for node in metadata["resolve"]["nodes"]}

linked, found = set(), [metadata["resolve"]["root"]]
while found:
    package = found.pop()
    if package in linked or any("proc-macro" in target["kind"] for target in packages[package]["targets"]):
        continue
    linked.add(package)
    # Neither what builds it nor what tests it is in the binary.
    found += [dep["pkg"] for dep in nodes[package]["deps"] if any(kind["kind"] is None for kind in dep["dep_kinds"])]
linked -= set(metadata["workspace_members"])

texts = {}
for package in sorted((packages[id] for id in linked), key=lambda package: (package["name"], package["version"])):
    name = f"{package['name']} {package['version']} ({package['license'] or 'see below'})"
    root = pathlib.Path(package["manifest_path"]).parent
    files = sorted(path for path in root.rglob("*") if path.is_file() and path.name.lower().startswith(NAMES)
                   and path.suffix.lower() in ("", ".md", ".txt", ".apache", ".mit"))
    # Of two licences to choose from, the freer or the shorter one.
    for chosen, other in (("apache", "gpl"), ("mit", "apache")):
        if any(chosen in path.name.lower() for path in files):
            files = [path for path in files if other not in path.name.lower()]
    text = "\n\n".join(path.read_text(errors="replace").strip() for path in files)
    texts.setdefault(text, []).append(name)
# cross/build.sh links musl, and parts of Zig's runtime library.
zig = pathlib.Path(metadata["target_directory"], "cross/tools/ziglang")
for name, path in (("musl (MIT)", zig / "lib/libc/musl/COPYRIGHT"), ("Zig's runtime library (MIT)", zig / "LICENSE")):
    if path.exists():
        texts.setdefault(path.read_text().strip(), []).append(name)
for text, names in texts.items():
    print("=" * 80, *names, "=" * 80, text or "(no text of its own: the licence named above)", "", sep="\n")
