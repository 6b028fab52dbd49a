"""Reads the JSON that `document` writes: finds the public paths of items, and prints types.

rustdoc describes each crate alone, and refers to an item of another crate only by the path of its definition. This
module follows such references within the workspace, so an item stays the same when it moves and is re-exported.
"""

import json
from collections import defaultdict
from typing import NamedTuple

STANDARD_LIBRARY = {"std", "core", "alloc"}


class Ref(NamedTuple):
    """An item, by the crate whose JSON has it and its number there."""

    crate: str
    id: int


class Workspace:
    def __init__(self, directory, roots):
        self.crates = {file.stem: json.loads(file.read_text()) for file in directory.glob("*.json")}
        self.definitions = {}
        for name, crate in self.crates.items():
            for number, summary in crate["paths"].items():
                if summary["crate_id"] == 0 and number in crate["index"]:
                    self.definitions[summary["kind"], *summary["path"]] = Ref(name, int(number))
        # The paths by which a user's program can name each item.
        self.paths = defaultdict(list)
        for root in roots:
            self._add_paths(root, Ref(root, self.crates[root]["root"]), ())

    def item(self, ref):
        """Returns None for a private item, and for one from outside of the workspace."""
        return self.crates[ref.crate]["index"].get(str(ref.id))

    def kind(self, ref):
        """Returns the kind of an item, such as `struct`, and what rustdoc says about it."""
        return variant(self.item(ref)["inner"]) if self.item(ref) else ("foreign", None)

    def members(self, ref, numbers):
        """Returns the public ones of these fields, variants or methods of an item."""
        members = (Ref(ref.crate, number) for number in numbers)
        return [member for member in members if self.item(member)]

    def resolve(self, crate, number):
        """Returns the definition of an item that a crate mentions."""
        summary = self.crates[crate]["paths"].get(str(number))
        if summary is None or summary["crate_id"] == 0:
            return Ref(crate, number)
        return self.definitions.get((summary["kind"], *summary["path"]), Ref(crate, number))

    def foreign_name(self, ref):
        """Leaves out the modules of a dependency, which are often private and change with its versions."""
        path = self.crates[ref.crate]["paths"][str(ref.id)]["path"]
        return "::".join(path if path[0] in STANDARD_LIBRARY else [path[0], path[-1]])

    def _add_paths(self, path, ref, parents):
        self.paths[ref].append(path)
        if self.kind(ref)[0] == "module" and ref not in parents:
            for name, child in self._exports(ref, ()):
                self._add_paths(f"{path}::{name}", child, (*parents, ref))

    def _exports(self, ref, visited):
        """Returns the names in a module or an enum, each with its item."""
        kind, inner = self.kind(ref)
        if kind == "foreign":
            return [("*", ref)]
        if ref in visited:
            return []
        named = []
        globbed = []
        for child in self.members(ref, inner["variants" if kind == "enum" else "items"]):
            child_kind, use = self.kind(child)
            if child_kind != "use":
                # A private module is listed if something in it is re-exported.
                if self.item(child)["visibility"] == "public" or child_kind == "variant":
                    named.append((self.item(child)["name"], child))
            elif use["is_glob"]:
                globbed += self._exports(self.resolve(ref.crate, use["id"]), (*visited, ref))
            else:
                named.append((use["name"], self.resolve(ref.crate, use["id"])))
        shadowing = {(name, self._namespace(child)) for name, child in named}
        return named + [(name, child) for name, child in globbed if (name, self._namespace(child)) not in shadowing]

    def _namespace(self, ref):
        kind = self.kind(ref)[0]
        return {"function": "value", "constant": "value", "static": "value", "macro": "macro"}.get(kind, "type")


def variant(value):
    """Returns the name and the content of a Rust enum in JSON."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def show(node, name_of):
    """Prints a type, a bound or a list of these. `name_of` returns the name of the item with a number.

    Common types look as in Rust. The others only have to differ if the types do.
    """

    def inner(child):
        return show(child, name_of)

    match node:
        case None:
            return ""
        case list():
            return ", ".join(map(inner, node))
        case {"id": number, "args": arguments}:
            return name_of(number) + inner(arguments)
        case {"angle_bracketed": {"args": arguments, "constraints": constraints}}:
            return f"<{inner(arguments + constraints)}>" if arguments or constraints else ""
        case {"borrowed_ref": {"lifetime": lifetime, "is_mutable": is_mutable, "type": target}}:
            return "&" + (f"{lifetime} " if lifetime else "") + ("mut " if is_mutable else "") + inner(target)
        case {"inputs": inputs, "output": output, "is_c_variadic": _}:
            return f"({inner([type_ for _name, type_ in inputs])})" + (f" -> {inner(output)}" if output else "")
        case {"tuple": types}:
            return f"({inner(types)})"
        case {"slice": element}:
            return f"[{inner(element)}]"
        case {"resolved_path": only} | {"primitive": only} | {"generic": only} | {"type": only} if len(node) == 1:
            return inner(only)
        case dict():
            return " ".join(f"{key}({inner(value)})" for key, value in node.items() if value and value != "none")
        case _:
            return str(node)
