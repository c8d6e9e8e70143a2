#!/usr/bin/env python3
"""Prints the schemas of the APIs in `all_apis!`, from the message definitions in Kafka's jar.

With `--messages`, it prints the structs of the messages that the table takes from `messages`.

Usage: scripts/generate-schemas.py kafka-clients.jar >gateway/formats/src/schema/generated.rs
       scripts/generate-schemas.py --messages JAR >gateway/formats/src/messages/generated.rs
"""

import json
import re
import sys
import zipfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

API_LIST = Path(__file__).parent.parent / "gateway/src/protocol/api_table.rs"
MESSAGES = Path(__file__).parent.parent / "gateway/formats/src/messages/mod.rs"
Definition = dict[str, Any]
SCALARS = {"bool": "bool", "string": "StrBytes", "uint16": "u16"}
SCALARS |= {f"int{bits}": f"i{bits}" for bits in (8, 16, 32, 64)}
ENTITIES = {"groupId": "GroupId", "topicName": "TopicName"}


def load(jar: zipfile.ZipFile, name: str) -> Definition:
    text = jar.read(f"common/message/{name}.json").decode()
    message: Definition = json.loads(re.sub(r"^\s*//.*", "", text, flags=re.MULTILINE))
    return message


def bounds(versions: str) -> tuple[str, str]:
    """The first and last version of a range such as `3`, `3-5`, `3+` or `none`."""
    if versions == "none":
        return "MAX", "MAX"
    first, _, last = versions.replace("+", "-MAX").partition("-")
    return first, last or first


def field_lines(field: Definition, common: dict[str, Any], end: str) -> Iterator[str]:
    element = field["type"].removeprefix("[]")
    is_array = element != field["type"]
    members = field.get("fields", common.get(element))
    is_single_struct = members is not None and not is_array
    first, last = bounds(field["versions"])
    opening = f"since({first}, " if last == "MAX" else f"within({first}, {last}, "
    closing = ")"
    null_from, _ = bounds(field.get("nullableVersions", "none"))
    is_nullable = null_from != "MAX"
    if "flexibleVersions" in field or (is_single_struct and is_nullable and "tag" in field):
        sys.exit(f"the guard cannot validate the field {field['name']}")
    # A field that is nullable only in its first versions is left to the decoder in later ones.
    if is_nullable:
        closing += f".nullable_from({null_from})"
    if "tag" in field:
        opening, closing = f"({field['tag']}, {opening}", f"{closing})"
    if is_array:
        opening, closing = f"{opening}Array(&", f"){closing}"
    if members is None:
        yield f"{opening}{element.upper()}{closing}{end} // {field['name']}"
        return
    variant = "MaybeStruct" if is_single_struct and is_nullable else "Struct"
    yield f"{opening}Kind::{variant}(&record!( // {field['name']}"
    yield from struct_lines(members, common)
    yield f")){closing}{end}"


def struct_lines(fields: list[Definition], common: dict[str, Any]) -> Iterator[str]:
    """The arguments of `record!`."""
    untagged = [it for it in fields if "tag" not in it]
    tagged = sorted((it for it in fields if "tag" in it), key=lambda it: int(it["tag"]))
    for field in untagged + tagged:
        end = ";" if tagged and field is untagged[-1] else ","
        yield from (f"    {line}" for line in field_lines(field, common, end))


def lookup_lines(jar: zipfile.ZipFile, apis: list[str], direction: str) -> Iterator[str]:
    yield f"\n/// The schema of the {direction} of API `key`, if it is supported."
    yield f"pub fn {direction}(key: i16) -> Option<&'static Message> {{"
    yield "    Some(match key {"
    for api in apis:
        message = load(jar, f"{api}{direction.title()}")
        common = {it["name"]: it["fields"] for it in message.get("commonStructs", [])}
        key, (flexible, _) = message["apiKey"], bounds(message["flexibleVersions"])
        arguments = f"{key}, {flexible}" if direction == "request" else flexible
        yield f"        // {message['name']}"
        yield f"        {key} => &const {{ Message::{direction}({arguments}, record!("
        yield from (f"        {line}" for line in struct_lines(message["fields"], common))
        yield "        )) },"
    yield "        _ => return None,\n    })\n}"


def snake(name: str) -> str:
    return re.sub(r"(?<!^)([A-Z])", r"_\1", name).lower()


def rust_field(field: Definition, flexible: int) -> str:
    """The row of a field in `structs!`."""
    element = field["type"].removeprefix("[]")
    first, last = bounds(field["versions"])
    if "tag" in field or int(first) < flexible or (element.islower() and element not in SCALARS):
        sys.exit(f"the codec cannot encode the field {field['name']}")
    kind = ENTITIES.get(field.get("entityType", ""), SCALARS.get(element, element))
    if element != field["type"]:
        kind = f"Vec<{kind}>"
    default = str(field.get("default", "null")).lower().replace("null", "Default::default()")
    if "nullableVersions" in field:
        kind = f"Option<{kind}>"
    versions = f"{first}.." if last == "MAX" else f"{first}..={last}"
    return f"{snake(field['name'])}: {kind}, {versions}, {default};"


def rust_structs(name: str, fields: list[Definition], flexible: int) -> Iterator[str]:
    yield f"        {name} {{"
    yield from (f"            {rust_field(it, flexible)}" for it in fields)
    yield "        }"
    for it in fields:
        if "fields" in it:
            yield from rust_structs(it["type"].removeprefix("[]"), it["fields"], flexible)


def module_lines(message: Definition) -> Iterator[str]:
    name, flexible = message["name"], int(bounds(message["flexibleVersions"])[0])
    yield f"\npub use {snake(name)}::{name};\npub mod {snake(name)} {{\n    use crate::messages::*;"
    yield f"    structs! {{ {flexible};"
    for it in [message, *message.get("commonStructs", [])]:
        yield from rust_structs(it["name"], it["fields"], flexible)
    yield "    }"
    is_request = message["type"] == "request"
    header = f"|version| {int(is_request)} + i16::from(version >= {flexible})"
    first, last = bounds(message["validVersions"])
    yield f"    message!({name}, {first}..={last}, {header});"
    if is_request:
        yield f"    impl Request for {name} {{\n        const KEY: i16 = {message['apiKey']};"
        yield f"        type Response = {name.removesuffix('Request')}Response;\n    }}"
    yield "}"


def main(path: Path, prints_messages: bool) -> None:
    table = API_LIST.read_text()
    rows = set(re.findall(r"^ +(\w+), (\d+), \d+\.\.=", table, flags=re.MULTILINE))
    apis = [name for name, _ in sorted(rows, key=lambda it: int(it[1]))]
    own = set(re.findall(r"\bmessages::(\w+)", table))
    print(f"//! Generated by `scripts/generate-schemas.py` from {path.name}. Do not edit.\n")
    with zipfile.ZipFile(path) as jar:
        if prints_messages:
            lints = "missing_docs, unreachable_patterns, clippy::all, clippy::pedantic"
            print(f'#![allow({lints}, reason = "generated")]')
            # A message with an alias in `messages` keeps the codec of `kafka-protocol`.
            aliased = re.findall(r"pub type (\w+) = Unchanged", MESSAGES.read_text())
            for name in sorted(own.difference(aliased)):
                print(*module_lines(load(jar, name)), sep="\n")
            return
        print('#![allow(clippy::pedantic, clippy::too_many_lines, reason = "generated")]\n')
        print("use super::Kind::Array;\nuse super::*;")
        for direction in "request", "response":
            print(*lookup_lines(jar, apis, direction), sep="\n")
    print('\n#[cfg(feature = "samples")]\nmacro_rules! request_types {')
    print("    ($apply:ident) => { $apply!(")
    for name in (f"{api}Request" for api in apis):
        print(f"        {'messages' if name in own else 'kp'}::{name}")
    print('    ) };\n}\n#[cfg(feature = "samples")]\npub(crate) use request_types;')


if __name__ == "__main__":
    match sys.argv[1:]:
        case [jar_path]:
            main(Path(jar_path), prints_messages=False)
        case ["--messages", jar_path]:
            main(Path(jar_path), prints_messages=True)
        case _:
            sys.exit(__doc__)
