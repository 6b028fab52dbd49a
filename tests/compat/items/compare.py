#!/usr/bin/env -S python3 -B
"""compare.py OLD NEW: prints what breaks programs that use `cluster` or `cidr-client`, and fails if anything does.

OLD and NEW are directories that `document` has written. The rules:

* No item goes or changes its type. Fields, variants, methods and implementations of traits are items too.
* Requests and options, which users' programs construct, gain no field. Answers and documents may.
* A trait requires no new item.

Non-goal: an enum may gain variants, as the error codes and the features do in every release.

cargo-semver-checks neither compares types nor follows a re-export into another crate.
"""

import re
import sys
from dataclasses import dataclass, field
from pathlib import Path

from rustdoc import Workspace, show, variant

ROOTS = ["cluster", "cidr_client"]

# The requests and options. The types of their fields are constructed too.
CONSTRUCTED = re.compile(
    r"""
    ([a-z_]+::)+
    ( \w*Request | \w*Options | ConfigArgs | GateLimits
    # The bodies of requests that have other names.
    | CommandAnswer | Condition | CopyRepo | CreateRepo | FirstFacts | FollowedTarget | NodeReport | SecretFetch | SecretValue
    )$
    """,
    re.VERBOSE,
)

# The other traits that the compiler implements by itself are unstable, or concern only `catch_unwind`.
AUTO_TRAITS = {"Send", "Sync", "Unpin"}


@dataclass
class Shape:
    """What a program has to write to construct a struct or a variant."""

    fields: set = field(default_factory=set)
    has_private_field: bool = False
    is_non_exhaustive: bool = False
    # The types of its fields, or the variants of an enum.
    parts: set = field(default_factory=set)


class Interface:
    """Everything that programs can use of a workspace."""

    def __init__(self, directory, former_names=frozenset()):
        self.workspace = Workspace(directory, ROOTS)
        self.former_names = former_names
        self.names = {}
        self.types = {}
        self.shapes = {}
        self.required = {}
        self.undescribed = []
        for ref, paths in self.workspace.paths.items():
            kind = self.workspace.kind(ref)[0]
            for path in paths:
                # A module has no identity: one of re-exports can replace it.
                self._add(path, kind if kind == "module" else f"{kind} {self._name(ref)}")
        while self.undescribed:
            self._describe(self.undescribed.pop())

    def _add(self, name, type_):
        # A module and a function can have one name, and so can the methods of two `impl` blocks.
        self.types.setdefault(name, set()).add(type_)

    def _name(self, ref):
        """Returns the one name that an item has in all types, wherever it is defined."""
        item = self.workspace.item(ref)
        if item is None:
            return self.workspace.foreign_name(ref)
        if ref not in self.names:
            # A function can return a type that has no public path.
            paths = sorted(self.workspace.paths.get(ref, []), key=lambda path: (path.count("::"), path))
            candidates = [*paths, f"_::{item['name']}"]
            self.names[ref] = next((name for name in candidates if name in self.former_names), candidates[0])
            self.undescribed.append(ref)
        return self.names[ref]

    def _show(self, ref, node, mentioned=None):
        def name_of(number):
            name = self._name(self.workspace.resolve(ref.crate, number))
            if mentioned is not None:
                mentioned.add(name)
            return name

        return show(node, name_of)

    def _describe(self, ref, name=None):
        name = name or self.names[ref]
        kind, inner = self.workspace.kind(ref)
        match kind:
            case "struct" | "variant":
                self._describe_fields(ref, name, inner)
            case "enum":
                self._describe_enum(ref, name, inner)
            case "trait":
                self._describe_trait(ref, name, inner)
            case "function":
                self._describe_function(ref, name, inner)
            case "constant" | "static" | "type_alias" | "assoc_const" | "assoc_type":
                self._add(name, self._show(ref, [inner.get(key) for key in ("generics", "bounds", "type") if key in inner]))
            case "macro":
                self._add(name, kind)
            case _:
                sys.exit(f"error: {name} is a {kind}, which this script cannot compare")
        for implementation in self.workspace.members(ref, _implementations(inner)):
            self._describe_implementation(implementation, name)

    def _describe_fields(self, ref, name, inner):
        form, content = variant(inner["kind"])
        if form == "tuple":
            numbers = content
            has_private_field = None in content
        else:
            numbers = content["fields"] if content else []
            has_private_field = bool(content) and content["has_stripped_fields"]
        shape = Shape(has_private_field=has_private_field)
        shape.is_non_exhaustive = "non_exhaustive" in self.workspace.item(ref)["attrs"]
        for member in self.workspace.members(ref, numbers):
            field_name = self.workspace.item(member)["name"]
            shape.fields.add(field_name)
            self._add(f"{name}.{field_name}", self._show(ref, self.workspace.kind(member)[1], shape.parts))
        self.shapes[name] = shape
        self._add(name, f"generics({self._show(ref, inner.get('generics'))})")
        # The name of such a struct or variant is also a value or a function.
        if form != "struct" and (form != "plain" or content is None) and not has_private_field:
            self._add(name, f"{form} of {len(numbers)} fields")

    def _describe_enum(self, ref, name, inner):
        self._add(name, f"generics({self._show(ref, inner['generics'])})")
        self.shapes[name] = Shape(parts=set(self._describe_members(ref, name, inner["variants"])))

    def _describe_trait(self, ref, name, inner):
        self._add(name, self._show(ref, {key: inner[key] for key in ("is_unsafe", "generics", "bounds")}))
        if inner["is_dyn_compatible"]:
            self._add(f"dyn {name}", "type")
        members = self._describe_members(ref, name, inner["items"])
        required = (member for member in members.values() if not _has_default(*self.workspace.kind(member)))
        self.required[name] = {self.workspace.item(member)["name"] for member in required}

    def _describe_function(self, ref, name, inner):
        header = inner["header"]
        qualifiers = "".join(f"{word} " for word in ("async", "unsafe") if header[f"is_{word}"])
        self._add(name, f"{qualifiers}fn{self._show(ref, inner['sig'])} {self._show(ref, inner['generics'])}".strip())
        if header["is_const"]:
            self._add(f"{name} in constants", "call")

    def _describe_implementation(self, ref, owner):
        inner = self.workspace.kind(ref)[1]
        trait = inner["trait"]
        if trait is None:
            self._describe_members(ref, owner, inner["items"])
            return
        is_ignored = inner["is_synthetic"] and trait["path"] not in AUTO_TRAITS
        if is_ignored or inner["is_negative"] or inner["blanket_impl"]:
            return
        name = f"{self._show(ref, inner['for'])}: {self._show(ref, trait)}"
        self._add(name, f"generics({self._show(ref, inner['generics'])})")
        # The trait decides the types of the methods.
        members = self.workspace.members(ref, inner["items"])
        types = [member.id for member in members if self.workspace.kind(member)[0] == "assoc_type"]
        self._describe_members(ref, f"<{name}>", types)

    def _describe_members(self, ref, owner, numbers):
        """Returns the members by their names."""
        members = {f"{owner}::{self.workspace.item(member)['name']}": member for member in self.workspace.members(ref, numbers)}
        for name, member in members.items():
            self._describe(member, name)
        return members


def _implementations(inner):
    return inner.get("impls", inner.get("implementations", [])) if isinstance(inner, dict) else []


def _has_default(kind, inner):
    return bool(inner[{"function": "has_body", "assoc_const": "value", "assoc_type": "type"}[kind]])


def changed_items(old, new):
    for name, types in old.types.items():
        now = new.types.get(name)
        if now is None:
            yield f"{name} is gone"
        elif not types <= now:
            yield f"{name} was {' and '.join(sorted(types - now))}, and is {' and '.join(sorted(now - types or now))}"


def constructed(interface):
    """Returns the names of the structs and variants that programs construct."""
    found = set()
    waiting = [name for name in interface.shapes if CONSTRUCTED.match(name)]
    while waiting:
        name = waiting.pop()
        shape = interface.shapes.get(name)
        if shape and name not in found and not shape.has_private_field and not shape.is_non_exhaustive:
            found.add(name)
            waiting += shape.parts
    return found


def new_fields(old, new):
    for name in constructed(old) & new.shapes.keys():
        shape = new.shapes[name]
        for added in shape.fields - old.shapes[name].fields:
            yield f"{name} has the new field {added}"
        if shape.has_private_field:
            yield f"{name} has a new private field"
        if shape.is_non_exhaustive:
            yield f"{name} has become non_exhaustive"


def new_requirements(old, new):
    for name in old.required.keys() & new.required.keys():
        for added in new.required[name] - old.required[name]:
            yield f"{name} requires the new item {added}"


def main():
    old = Interface(Path(sys.argv[1]))
    new = Interface(Path(sys.argv[2]), set(old.names.values()))
    breaks = sorted([*changed_items(old, new), *new_fields(old, new), *new_requirements(old, new)])
    for line in breaks:
        print(line)
    print(f"{len(old.types)} items compared, {len(constructed(old))} of them constructed", file=sys.stderr)
    sys.exit(1 if breaks else 0)


if __name__ == "__main__":
    main()
