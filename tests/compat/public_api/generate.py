#!/usr/bin/env python3
"""Prints the module that pins a release's public API. In a checkout of the release, run:

    RUSTC_BOOTSTRAP=bramble cargo rustdoc --lib -- -Z unstable-options --output-format json --document-hidden-items
    generate.py COMMIT target/doc/bramble.json >release_COMMIT.rs

The JSON format is unstable. This script reads that of Rust 1.95.
"""

import json
import sys
import textwrap
from collections import defaultdict

# The generated messages that are Bramble's own. The others follow etcd's .proto files.
OWN_MESSAGES = {"PeerQuestion", "PeerAnswer", "ClusterState", "peer_question", "peer_answer"}

commit, json_path = sys.argv[1:]
with open(json_path) as file:
    crate = json.load(file)


def lookup(item_id):
    return crate["index"].get(str(item_id))


def kind(item):
    return next(iter(item["inner"]))


def body(item):
    return item["inner"][kind(item)]


def is_hidden(item):
    return "doc(hidden)" in json.dumps(item["attrs"])


def is_exhaustive(item):
    return "non_exhaustive" not in json.dumps(item["attrs"])


def walk(module, path, hidden):
    """Yields (path, item, hidden) for each name below a module. The item is None if another crate defines it."""
    for entry in map(lookup, body(module)["items"]):
        is_use = kind(entry) == "use"
        item = lookup(body(entry)["id"]) if is_use else entry
        is_alias = hidden or is_hidden(entry)
        if is_use and body(entry)["is_glob"]:
            yield from walk(item, path, is_alias)
            continue
        own = path + [body(entry)["name"] if is_use else entry["name"]]
        if item and kind(item) == "module":
            yield from walk(item, own, is_alias)
        elif own[0] != "pb" or OWN_MESSAGES.intersection(own):
            yield own, item, is_alias


def type_parameters(generics):
    return [parameter for parameter in generics["params"] if "lifetime" not in parameter["kind"]]


def methods(item):
    """The inherent constants and non-generic functions of a type."""
    blocks = [body(lookup(block)) for block in body(item)["impls"]]
    members = [lookup(member) for block in blocks if block["trait"] is None for member in block["items"]]
    return [member["name"] for member in members if kind(member) != "function" or not type_parameters(body(member)["generics"])]


def fields(shape):
    """The public fields of a struct or a variant, after `..` if it has private ones."""
    if isinstance(shape, str):
        return []
    ((form, content),) = shape.items()
    ids = content if form == "tuple" else content["fields"] + [None] * content["has_stripped_fields"]
    return [".."] * (None in ids) + [lookup(field)["name"] for field in ids if field is not None]


def variants(item):
    for variant in map(lookup, body(item)["variants"]):
        names = fields(body(variant)["kind"])
        # A non-breaking space keeps a variant on one line.
        yield variant["name"] + ("(" + "\xa0".join(names) + ")" if names else "")


def print_macro(macro, rows):
    print(f"\n{macro}! {{")
    for head, words in sorted(rows.items()):
        text = " ".join(words)
        lines = textwrap.fill(text, 128, initial_indent=" " * 8, subsequent_indent=" " * 8, break_long_words=False)
        row = f"    {head} {{ {text} }}" if len(head) + len(text) < 120 else f"    {head} {{\n{lines}\n    }}"
        print(row.replace("\xa0", " ").replace("{  }", "{}"))
    print("}")


def main():
    macros = {name: defaultdict(list) for name in ["items", "methods", "structs", "enums"]}
    seen = set()
    # A type with several paths is described once, under its shortest path that is not an alias.
    for path, item, _ in sorted(walk(lookup(crate["root"]), [], False), key=lambda found: (found[2], len(found[0]), found[0])):
        macros["items"]["::".join(path[:-1])].append(path[-1])
        if not item or kind(item) not in ("struct", "enum") or item["id"] in seen:
            continue
        seen.add(item["id"])
        arguments = ", ".join("()" for _ in type_parameters(body(item)["generics"]))
        name = "::".join(path) + (f"<{arguments}>" if arguments else "")
        if not arguments and methods(item):
            macros["methods"][f"bramble::{name}"] = methods(item)
        if kind(item) == "struct":
            names = fields(body(item)["kind"])
            if names[:1] != [".."] and not is_exhaustive(item):
                names.insert(0, "..")
            if names != [".."]:
                macros["structs"][name] = names
        elif is_exhaustive(item):
            macros["enums"][name] = list(variants(item))
    print(f"//! The public API of release {commit}. Written by `generate.py`.")
    for macro, rows in macros.items():
        print_macro(macro, rows)


main()
