"""Random schemas, each with a function that returns a random value and its expected JSON."""

import base64
import datetime as dt
import uuid
from decimal import Decimal

from kit import record


def same(value):
    return value, value


def binary(value):
    return value, base64.b64encode(value).decode()


def text(random):
    return "".join(random.choices('a"\\\n<é\0\U0001f980', k=random.randrange(5)))


def integer(random, bits):
    half = 2 ** (bits - 1)
    return random.choice([0, -half, half - 1, random.randrange(-half, half)])


def double(random):
    value = random.uniform(-1, 1) * 10.0 ** random.randint(-300, 300)
    return random.choice([(value, Decimal(repr(value)))] * 5 + [(float("-inf"), "-Infinity")])


def avro(random, depth=0, kinds=None):
    def logical(kind, name, /, **more):
        return {"type": kind, "logicalType": name, **more}

    def time(part, suffix=""):
        since = dt.timedelta(seconds=random.randrange(10**10), microseconds=123_457)
        value = part(dt.datetime(1900, 1, 1) + since)
        return value.replace(tzinfo=dt.UTC) if suffix else value, value.isoformat() + suffix

    def decimal():
        return same(Decimal(f"{integer(random, 90)}e-4"))

    name = f"ns{depth}.T{random.getrandbits(40)}"
    leaves = [
        ("boolean", lambda: same(random.random() < 0.5)),
        ("int", lambda: same(integer(random, 32))),
        ("long", lambda: same(integer(random, 64))),
        ("float", lambda: same(random.randint(-99, 99) / 4)),
        ("double", lambda: double(random)),
        ("string", lambda: same(text(random))),
        ("bytes", lambda: binary(random.randbytes(random.randint(1, 4)))),
        ({"type": "fixed", "name": name, "size": 3}, lambda: binary(random.randbytes(3))),
        ({"type": "enum", "name": name, "symbols": ["A", "B"]}, lambda: same(random.choice("AB"))),
        (logical("bytes", "decimal", precision=28, scale=4), decimal),
        (logical("fixed", "decimal", precision=28, scale=4, name=name, size=16), decimal),
        (logical("int", "date"), lambda: time(dt.datetime.date)),
        (logical("long", "time-micros"), lambda: time(dt.datetime.time)),
        (logical("long", "timestamp-micros"), lambda: time(lambda it: it, "Z")),
        (logical("long", "local-timestamp-micros"), lambda: time(lambda it: it)),
        (logical("string", "uuid"), lambda: (it := uuid.UUID(random.randbytes(16).hex()), str(it))),
    ]
    kind = random.choice(kinds or ["leaf", "leaf", "record", "array", "map", "optional", "choice"])
    if kind == "leaf" or depth > 3:
        return random.choice(leaves)
    if kind == "record":
        fields = {f"f{n}": avro(random, depth + 1) for n in range(random.randint(3, 9))}
        schema = record(name, **{key: it[0] for key, it in fields.items()})
        return schema, lambda: unzip({key: it[1]() for key, it in fields.items()})
    if kind == "choice":
        choices = [(None, None), (7, {"long": 7}), ("7", {"string": "7"})]
        return ["string", "null", "long"], lambda: random.choice(choices)
    inner, make = avro(random, depth + 1, ["leaf", "record", "array"])

    def entries():
        return unzip({text(random): make() for _ in range(random.randrange(3))})

    if kind == "optional":
        return ["null", inner], lambda: random.choice([(None, None), make()])
    if kind == "map":
        return {"type": "map", "values": inner}, entries
    return {"type": "array", "items": inner}, lambda: [list(it.values()) for it in entries()]


def unzip(pairs):
    return [{key: pair[side] for key, pair in pairs.items()} for side in (0, 1)]


def protobuf(random, name, depth=0):
    """The value is the arguments of the message's class."""
    leaves = {
        "bool": lambda: same(random.random() < 0.5),
        "double": lambda: double(random),
        "float": lambda: same(random.randint(-99, 99) / 4),
        "string": lambda: same(text(random)),
        "bytes": lambda: binary(random.randbytes(random.randrange(4))),
        "Color": lambda: same(random.choice(["RED", "BLUE"])),
    }
    for bits in (32, 64):
        for kind in ("int", "sint", "sfixed"):
            leaves[f"{kind}{bits}"] = lambda bits=bits: same(integer(random, bits))
        for kind in ("uint", "fixed"):
            leaves[f"{kind}{bits}"] = lambda bits=bits: same(integer(random, bits) % 2**bits)
    lines, fields = ["enum Color { RED = 0; BLUE = 5; }"], {}
    for n in range(1, random.randint(5, 12)):
        kind, make = random.choice(list(leaves.items()))
        if depth < 2 and random.random() < 0.2:
            nested, make = protobuf(random, kind := f"M{n}", depth + 1)
            lines.append(nested)
        form = random.choice(["%s", "optional %s", "repeated %s", "map<string, %s>"])
        lines.append(f"{form % kind} my_field{n} = {n * 9};")
        fields[f"my_field{n}"] = form[0], make

    def field(form, make):
        entries = unzip({text(random): make() for _ in range(random.randrange(3))})
        return {"m": entries, "r": [list(it.values()) for it in entries]}.get(form, make())

    def message():
        present = [key for key, it in fields.items() if it[0] != "o" or random.random() < 0.5]
        return unzip({key: field(*fields[key]) for key in present})

    return f"message {name} {{ {' '.join(lines)} }}", message
