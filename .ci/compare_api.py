"""Compares two versions of the public API of `tumen`, each a folder with rustdoc's JSON of all its crates.

Each version becomes a set of promises, such as "CallError: only the variants ...". The current version has to keep every
promise of the release. cargo-semver-checks can't do this, because it doesn't follow re-exports into other crates.

Signatures have to be equal, so a compatible generalisation is reported too, unless `WIDENED` lists it.
Behaviour and the output of macros aren't seen.
"""

import json
import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

Json = Any
TYPES = {"struct", "enum", "trait"}
# Programs can't name the first three, and the other two follow from private fields of dependencies.
IGNORED_TRAITS = {"Freeze", "UnsafeUnpin", "TrivialClone", "UnwindSafe", "RefUnwindSafe"}
ANY_STREAM = (
    "impl_trait(trait_bound(trait(Stream<constraints(name(Item) binding(equality(T)))>) modifier(none)), "
    "trait_bound(trait(Send) modifier(none)), outlives('static))"
)
# Functions whose bound or parameter became a trait that all former arguments implement. A test compiles a former caller of each.
WIDENED = {
    "Builder::register": ("EntityMethods", "Register"),
    **{f"{cx}::forward": ("Subscription<T>", ANY_STREAM) for cx in ("ChildContext", "Context", "EntityContext")},
}
# Private types that public signatures mention, each with its name in the release. No program can name them.
RENAMED: dict[str, str] = {
    "PrimaryReport": "Report",
    "PartitionState": "State",
    "KindIdTable": "Numbering",
    "StoreId": "Life",
    "MonotonicTime": "Moment",
}


@dataclass(frozen=True)
class Item:
    """An item in the crate that defines it."""

    crate: str
    id: int
    json: Json = field(compare=False)

    @property
    def name(self) -> str:
        return self.json["name"]

    @property
    def kind(self) -> str:
        return next(iter(self.json["inner"]))

    @property
    def inner(self) -> Json:
        return self.json["inner"][self.kind]

    @property
    def can_grow(self) -> bool:
        return "non_exhaustive" in self.json["attrs"]

    @property
    def is_internal(self) -> bool:
        """Former names are hidden too, but they are deprecated, or their docs begin with the spelling to prefer."""
        is_former_name = self.json["deprecation"] or (self.json["docs"] or "").startswith("Prefer [")
        return "doc(hidden)" in str(self.json["attrs"]) and not is_former_name


class Api:
    """All that a program can reach from the crate `tumen`."""

    def __init__(self, folder: Path) -> None:
        self.crates = {file.stem: json.loads(file.read_text()) for file in folder.glob("*.json")}
        self.definitions = {
            (*entry["path"], entry["kind"]): Item(name, int(id), crate["index"][id])
            for name, crate in self.crates.items()
            for id, entry in crate["paths"].items()
            if entry["crate_id"] == 0 and id in crate["index"]
        }
        self.exports = dict(self.exports_of(self.find("tumen", self.crates["tumen"]["root"]), "tumen"))
        # The names under which types appear in signatures, if those aren't their own.
        self.former_names: dict[Item, str] = {}
        self.renamed: dict[str, str] = {}
        self.mentioned: set[Item] = set()

    def find(self, crate: str, id: int) -> Item | None:
        """Follows an id into the crate that defines it. None: that is a dependency."""
        entry = self.crates[crate]["paths"].get(str(id))
        if entry and entry["crate_id"] != 0:
            return self.definitions.get((*entry["path"], entry["kind"]))
        found = self.crates[crate]["index"].get(str(id))
        return found and Item(crate, id, found)

    def members(self, parent: Item, ids: list[int | None]) -> list[Item]:
        return [item for id in ids if id is not None and (item := self.find(parent.crate, id))]

    def exports_of(self, module: Item, path: str) -> Iterator[tuple[str, Item | None]]:
        for item in self.members(module, module.inner["items"]):
            name = item.name
            if item.kind == "use":
                use = item.inner
                name = use["name"]
                item = self.find(item.crate, use["id"])
                if not item and use["source"].startswith(("tumen_core", "tumen_base", "tumen_storage", "tumen_actors")):
                    sys.exit(f"the definition of {use['source']} was not found; nothing was compared")
                if item and use["is_glob"]:
                    yield from self.exports_of(item, path)
                    continue
            elif item.is_internal and item.kind != "type_alias":
                continue
            if item and item.kind == "module":
                yield from [] if item.is_internal else self.exports_of(item, f"{path}::{name}")
            else:
                yield f"{path}::{name}", item and self.without_alias(item)

    def without_alias(self, item: Item) -> Item:
        target = item.kind == "type_alias" and item.inner["type"].get("resolved_path")
        return (target and self.find(item.crate, target["id"])) or item

    def released_name(self, item: Item) -> str:
        if item.name in self.renamed and item not in self.exports.values():
            return self.renamed[item.name]
        return self.former_names.get(item, item.name)

    def text(self, crate: str, value: Json) -> str:
        """Writes a type, a bound or a signature without ids and modules, so that a type can move."""
        if isinstance(value, list):
            return ", ".join(self.text(crate, part) for part in value)
        if not isinstance(value, dict):
            return str(value)
        if "id" in value and "path" in value:
            name = value["path"].split("::")[-1]
            if item := self.find(crate, value["id"]):
                item = self.without_alias(item)
                self.mentioned.add(item)
                name = self.released_name(item)
            arguments = self.text(crate, value["args"] or [])
            return f"{name}<{arguments}>" if arguments else name
        if "params" in value:
            # An argument's own `impl Trait` has its bounds.
            value = {**value, "params": [one for one in value["params"] if not one["name"].startswith("impl ")]}
        if "is_c_variadic" in value:
            value = {"takes": [type for _name, type in value["inputs"]], "returns": value["output"]}
        plain = {"resolved_path", "primitive", "generic", "angle_bracketed", "args", "type"}
        parts = {key: self.text(crate, part) for key, part in value.items() if part}
        return " ".join(text if key in plain else f"{key}({text})" for key, text in parts.items() if text)

    def promises(self, path: str, item: Item) -> Iterator[str]:
        """A promise with the word "only" forbids additions."""
        inner = item.inner
        if item.kind == "function":
            header = {key: inner["header"][key] for key in ("is_async", "is_unsafe")}
            yield f"{path}: fn {self.text(item.crate, [inner['sig'], inner['generics'], header]).strip(', ')}"
            if inner["header"]["is_const"]:
                yield f"{path}: is const"
        elif item.kind in {"constant", "static", "assoc_const", "assoc_type", "type_alias"}:
            yield f"{path}: {item.kind} {self.text(item.crate, inner.get('bounds') or inner['type'])}"
        elif item.kind in {"struct", "variant"}:
            yield from self.promises_of_fields(path, item)
        elif item.kind == "enum":
            variants = self.members(item, inner["variants"])
            for variant in variants:
                yield from self.promises(f"{path}::{variant.name}", variant)
            if not item.can_grow:
                yield f"{path}: only the variants {', '.join(variant.name for variant in variants)}"
        elif item.kind == "trait":
            yield from self.promises_of_trait(path, item)
        if item.kind in TYPES:
            yield f"{path}: generics {self.text(item.crate, inner['generics'])}"
        if item.kind in {"struct", "enum"}:
            yield from self.promises_of_impls(path, item)

    def promises_of_fields(self, path: str, item: Item) -> Iterator[str]:
        shape = item.inner["kind"]
        body = [] if isinstance(shape, str) else next(iter(shape.values()))
        is_tuple = isinstance(body, list)
        fields = self.members(item, body if is_tuple else body["fields"])
        has_private = None in body if is_tuple else body["has_stripped_fields"]
        yield f"{path}: {item.kind}"
        for member in fields:
            yield f"{path}.{member.name}: {self.text(item.crate, member.inner)}"
        if not has_private and not item.can_grow:
            yield f"{path}: only the fields {', '.join(sorted(member.name for member in fields))}"

    def promises_of_trait(self, path: str, item: Item) -> Iterator[str]:
        default_of = {"function": "has_body", "assoc_const": "value", "assoc_type": "type"}
        members = self.members(item, item.inner["items"])
        required = sorted(member.name for member in members if not member.inner[default_of[member.kind]])
        yield f"{path}: requires only {', '.join(required)} and {self.text(item.crate, item.inner['bounds'])}"
        if item.inner["is_dyn_compatible"]:
            yield f"{path}: is dyn compatible"
        for member in members:
            yield from self.promises(f"{path}::{member.name}", member)
        for block in self.members(item, item.inner["implementations"]):
            if "resolved_path" not in block.inner["for"]:
                yield f"{path}: is implemented for {self.text(item.crate, [block.inner['for'], block.inner['generics']])}"

    def promises_of_impls(self, path: str, item: Item) -> Iterator[str]:
        for block in self.members(item, item.inner["impls"]):
            trait = block.inner["trait"]
            if block.inner["blanket_impl"] or block.inner["is_negative"] or block.is_internal:
                continue
            if not trait:
                for member in self.members(block, block.inner["items"]):
                    if not member.is_internal:
                        yield from self.promises(f"{path}::{member.name}", member)
            elif trait["path"].split("::")[-1] not in IGNORED_TRAITS:
                yield f"{path}: implements {self.text(item.crate, trait)}"

    def all_promises(self) -> set[str]:
        found = {f"{path}: exists" for path in self.exports}
        for path, item in self.exports.items():
            found.update(self.promises(path, item) if item else [])
        # A program can read the fields of a value whose type it can't name, but it can't list or construct them.
        for item in self.mentioned - set(self.exports.values()):
            if item.kind == "struct":
                promises = self.promises_of_fields(self.released_name(item), item)
                found.update(promise for promise in promises if ": only" not in promise)
        # A further name can clash with a program's own, and a further trait with its methods.
        prelude = sorted(path.split("::")[-1] for path in self.exports if path.startswith("tumen::prelude::"))
        return found | {f"tumen::prelude: only {', '.join(prelude)}"}


def requires_less(released: str, current: str) -> bool:
    """Whether both promises are about one trait, which has only gained defaults for required items."""
    before, after = (re.fullmatch(r"(.*): requires only (.*?) and (.*)", promise) for promise in (released, current))
    if not before or not after or before.group(1, 3) != after.group(1, 3):
        return False
    return set(re.findall(r"\w+", after[2])) <= set(re.findall(r"\w+", before[2]))


def problems(released: Api, current: Api) -> Iterator[str]:
    for path, item in released.exports.items():
        if item and (successor := current.exports.get(path)):
            current.former_names[successor] = item.name
    current.renamed = RENAMED
    promised = released.all_promises()
    kept = current.all_promises()
    print(f"the release has {len(released.exports)} public names and {len(promised)} promises")
    added = sorted(kept - promised)
    for promise in sorted(promised - kept):
        subject = promise.partition(": ")[0]
        bounds = WIDENED.get("::".join(subject.split("::")[-2:]))
        if bounds and promise.replace(*bounds) in kept:
            continue
        if any(requires_less(promise, new) for new in added):
            continue
        yield "\n    now ".join([f"broken: {promise}", *(new for new in added if new.startswith(f"{subject}: "))])
    for promise in added:
        path, _, claim = promise.partition(": ")
        item = current.exports.get(path)
        if item and item not in current.former_names and claim.startswith("only the"):
            yield f"can't grow: {path} is new, and needs #[non_exhaustive] or a private field"


def main() -> None:
    found = list(problems(Api(Path(sys.argv[1])), Api(Path(sys.argv[2]))))
    print("\n".join(found) or "all are kept, and all new types can grow")
    sys.exit(1 if found else 0)


if __name__ == "__main__":
    main()
