#!/usr/bin/env python3
"""Appends the documented Rust items of a release to tests/tests/whitebox/released_api.rs.

Hidden items carry no promise, unless that file has them already. Run it at the root of the released
commit:

    RUSTDOCFLAGS='-Zunstable-options --output-format json' RUSTC_BOOTSTRAP=1 \\
        cargo doc --workspace --lib --no-deps
    scripts/pin-api.py COMMIT target/doc
"""

import json
import linecache
import re
import sys
import textwrap
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

PIN = Path("tests/tests/whitebox/released_api.rs")
CRATES = ["store_adapter", "coordinator", "admin_api", "gateway"]
PRELUDE = r"Option|Result|Vec|String|Box|Send|Sync|Clone|Into|TryFrom|Future|Fn\w*|\w*Iterator"
# The shortest public path of each item, by the path of its definition.
PUBLIC: dict[tuple[str, ...], str] = {
    ("futures_core", "future", "BoxFuture"): "BoxFuture",
    ("futures_core", "stream", "BoxStream"): "futures_util::stream::BoxStream",
    ("store_adapter", "runtime", "BoxFuture"): "BoxFuture",
    ("tokio", "sync", "watch", "Receiver"): "tokio::sync::watch::Receiver",
}


def kind_of(node: Any) -> tuple[str, Any]:
    """The variant and the content of an enum in rustdoc's JSON."""
    return (node, None) if isinstance(node, str) else next(iter(node.items()))


def angled(parts: Iterable[str]) -> str:
    text = ", ".join(parts)
    return text and f"<{text}>"


def is_generic(item: Any) -> bool:
    return any("lifetime" not in it["kind"] for it in item.get("generics", {}).get("params", []))


def is_internal(item: Any) -> bool:
    """Whether its doc comment, or a comment on the line above it, withholds the promise."""
    above = ""
    if span := item["span"]:
        above = linecache.getline(span["filename"], span["begin"][0] - 1)
    return "**Internal:" in (item["docs"] or "") or "// Public only for" in above


class Crate:
    def __init__(self, file: Path) -> None:
        doc = json.loads(file.read_text())
        self.index = {int(key): it for key, it in doc["index"].items()}
        self.paths = {int(key): tuple(it["path"]) for key, it in doc["paths"].items()}
        self.names: dict[tuple[str, str], set[str]] = defaultdict(set)
        self.items: dict[int, str] = {}
        modules = deque([(file.stem, doc["root"])])
        while modules:
            module, module_id = modules.popleft()
            for name, key in self.exports(module_id):
                self.names["paths", module].add(name)
                if key in self.index and key not in self.items:
                    self.items[key] = f"{module}::{name}"
                    PUBLIC.setdefault(self.paths[key], self.items[key])
                    if "module" in self.index[key]["inner"]:
                        modules.append((self.items[key], key))

    def exports(self, module: int) -> Iterator[tuple[str, int]]:
        """The names in a module. Hidden re-exports, such as former names, come last."""
        items = [self.index[it] for it in self.index[module]["inner"]["module"]["items"]]
        for item in sorted(
            items, key=lambda it: "use" in it["inner"] and "hidden" in str(it["attrs"])
        ):
            target = item["inner"].get("use", item)
            if is_internal(item) or is_internal(self.index.get(target["id"], item)):
                continue
            if target.get("is_glob"):
                yield from self.exports(target["id"])
            else:
                yield target["name"], target["id"]

    def path(self, node: Any) -> str:
        parts = self.paths[node["id"]]
        if parts in PUBLIC or parts[0] in CRATES:
            name = PUBLIC[parts]
        elif parts[0] not in ("core", "alloc", "std"):
            name = f"{parts[0]}::{parts[-1]}"
        elif re.fullmatch(PRELUDE, parts[-1]) and parts[1] not in ("io", "fmt"):
            name = parts[-1]
        else:
            name = f"std::{parts[1]}::{parts[-1]}"
        return name + self.code(node["args"])

    def join(self, nodes: Iterable[Any], separator: str = ", ") -> str:
        return separator.join(map(self.code, nodes))

    def result(self, signature: Any) -> str:
        return f" -> {self.code(signature['output'])}" if signature["output"] else ""

    def code(self, node: Any) -> str:
        """The source text of a type, a bound or generic arguments."""
        match kind_of(node or "none"):
            case "none", _:
                return ""
            case "primitive" | "generic" | "lifetime" | "outlives", name:
                return str(name)
            case "type" | "equality", it:
                return self.code(it)
            case "resolved_path", it:
                return self.path(it)
            case "trait_bound", it:
                return ("?" if it["modifier"] == "maybe" else "") + self.path(it["trait"])
            case "tuple", it:
                return f"({self.join(it)})"
            case "slice", it:
                return f"[{self.code(it)}]"
            case "array", it:
                return f"[{self.code(it['type'])}; {it['len']}]"
            case "borrowed_ref", it:
                words = [it["lifetime"], "mut" * it["is_mutable"], self.code(it["type"])]
                return "&" + " ".join(filter(None, words))
            case "impl_trait", it:
                return f"impl {self.join(it, ' + ')}"
            case "dyn_trait", it:
                bounds = [*(self.path(one["trait"]) for one in it["traits"]), it["lifetime"]]
                text = "dyn " + " + ".join(filter(None, bounds))
                return f"({text})" if "+" in text else text
            case "qualified_path", it:
                return f"{self.code(it['self_type'])}::{it['name']}"
            case "parenthesized", it:
                return f"({self.join(it['inputs'])}){self.result(it)}"
            case "angle_bracketed", it:
                bound = [
                    f"{one['name']} = {self.code(one['binding'])}" for one in it["constraints"]
                ]
                return angled([*map(self.code, it["args"]), *bound])
        raise ValueError(f"cannot print {node}")

    def parameters(self, *items: Any) -> str:
        """The generic parameters of the items, with the bounds of their `where` clauses."""
        bounds: dict[str, list[Any]] = {}
        for generics in (it["generics"] for it in items):
            for param in generics["params"]:
                detail = param["kind"].get("type", {})
                if not detail.get("is_synthetic"):
                    bounds[param["name"]] = [*detail.get("bounds", [])]
            for it in (it["bound_predicate"] for it in generics["where_predicates"]):
                bounds.get(self.code(it["type"]), []).extend(it["bounds"])
        names = sorted(bounds, key=lambda it: it[0] != "'")
        return angled(f"{it}: {self.join(bounds[it], ' + ')}".removesuffix(": ") for it in names)

    def fields(self, item: Any) -> str:
        """The public fields of a struct or a variant, with `[..]` if it may have others."""
        kind, body = kind_of(kind_of(item["inner"])[1]["kind"])
        ids = body if kind == "tuple" else body["fields"] if body else []
        has_private = None in ids or (isinstance(body, dict) and body["has_stripped_fields"])
        names = " ".join(self.index[it]["name"] for it in ids if it is not None)
        rest = "[..]" * (has_private or "non_exhaustive" in item["attrs"])
        return f"({names}){rest}" if names else rest

    def required(self, item: Any) -> Iterator[str]:
        match kind_of(item["inner"]):
            case "function", it if not it["has_body"]:
                inputs = (
                    f"{name if name == 'self' else '_'}: {self.code(ty)}"
                    for name, ty in it["sig"]["inputs"]
                )
                text = re.sub(r"self: ((&('\w+ )?(mut )?)?)Self\b", r"\1self", ", ".join(inputs))
                yield f"fn {item['name']}{self.parameters(it)}({text}){self.result(it['sig'])} {{ any() }}"
            case "assoc_const", it if it["value"] is None:  # All are integers.
                yield f"const {item['name']}: {self.code(it['type'])} = 0;"

    def members(self, owner: str, block: Any, ids: list[int]) -> Iterator[str]:
        """Notes the plain members in `names`, and yields a call of each generic one."""
        for item in (self.index[it] for it in ids if not is_internal(self.index[it])):
            it = kind_of(item["inner"])[1]
            if not is_generic(it) and not is_generic(block):
                self.names["members", owner].add(item["name"])
                continue
            inputs = [ty if "'impl_trait'" in str(ty) else None for _, ty in it["sig"]["inputs"]]
            typed = ", ".join(f"a{n}: {self.code(ty)}" for n, ty in enumerate(inputs) if ty)
            arguments = ", ".join(f"a{n}" if ty else "any()" for n, ty in enumerate(inputs))
            named = type_arguments(it)
            call = f"<{owner}>::{item['name']}{named and '::'}{named}({arguments})"
            yield f"generic!([{self.parameters(block, it)}({typed.replace('Self', owner)})] {call});"

    def pins(self, item: Any, path: str) -> Iterator[str]:
        kind, it = kind_of(item["inner"])
        if kind == "trait":
            members = [self.index[one] for one in it["items"]]
            required = [line for one in members for line in self.required(one)]
            yield "\n".join([f"impl {path} for Pinned {{", *required]) + " }"
            provided = [one["id"] for one in members if not any(self.required(one))]
            yield from self.members(f"Pinned as {path}", it, provided)
        if kind not in ("struct", "enum"):
            return
        module, name = path.rsplit("::", 1)
        kinds = (kind_of(one["kind"])[0] for one in it["generics"]["params"])
        name += angled("()" if one == "type" else "0" for one in kinds if one != "lifetime")
        if kind == "enum":
            variants = (self.index[one] for one in it["variants"])
            listed = " ".join(one["name"] + self.fields(one) for one in variants)
            rest = "[_]" * ("non_exhaustive" in item["attrs"])
            self.names["enums", module].add(f"{name}{{{listed}}}{rest}")
        elif self.fields(item) != "[..]":
            self.names["structs", module].add(name + self.fields(item))
        for block in (self.index[one]["inner"]["impl"] for one in it["impls"]):
            if not block["trait"]:
                owner = re.sub(r"<'\w+(, '\w+)*>", "", self.code(block["for"]))
                yield from self.members(owner, block, block["items"])


def type_arguments(item: Any) -> str:
    params = (it for it in item["generics"]["params"] if "type" in it["kind"])
    return angled(it["name"] for it in params if not it["kind"]["type"]["is_synthetic"])


def wrap(pin: str) -> str:
    lines = pin.replace("\n", "\n    ").splitlines()
    indent = " " * (8 if len(lines) > 1 else 4)
    return "".join(
        textwrap.fill(it, 100, subsequent_indent=indent, break_long_words=False) + "\n"
        for it in lines
    )


def main(commit: str, doc_dir: str) -> None:
    text = PIN.read_text()
    pins: list[str] = []
    pinned: dict[tuple[str, str], set[str]] = defaultdict(set)
    for macro, owner, listed in re.findall(r"(\w+)!\(([\w: ]+?): (.*?)\);", " ".join(text.split())):
        pinned[macro, owner].update(re.split(r", (?=[A-Za-z])", listed))
    for crate in [Crate(Path(doc_dir, f"{name}.json")) for name in CRATES]:
        for key, path in crate.items.items():
            pins.extend(crate.pins(crate.index[key], path))
        for (macro, owner), names in crate.names.items():
            if new := sorted(names - pinned[macro, owner]):
                pins.append(f"{macro}!({owner}: {', '.join(new)});")
    if added := "".join(it for it in map(wrap, sorted(pins)) if it not in text):
        PIN.write_text(f"{text}\n// Added by {commit}.\n{added}")


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(*sys.argv[1:])
