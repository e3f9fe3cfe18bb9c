"""Writes the starting corpus of every fuzz target to fuzz/corpus."""

from pathlib import Path

FUZZ = Path(__file__).resolve().parent
COMPAT = FUZZ.parent / "tests" / "compat"

TEXT_SEEDS: dict[str, list[bytes]] = {
    "resp": [b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n", b"SET 'a b' \"\\x00\\n\"\r\nPING\n"],
    "acl": [b"on >secret <old nopass ~a:* %R~b:* %W~c &news allkeys resetkeys +@read -@admin +@all reset off"],
    "import": [
        b'{"key":"k","db":3,"string":{"base64":"/wA="},"expire_at_ms":1,"mixes":true}',
        b'{"key":"k","hash":[["f","v"]],"set":["a"],"counter":"0.5","siblings":["x"],"flag":true}',
        b'{"key":"k","zset":[["a",1.5],["b","inf"]]}',
        b"HYLL\x01" + bytes(11) + b"\x00\x91\x7f\xfc",
    ],
}


def pinned(name: str, prefix: str = "") -> list[bytes]:
    """Returns the encodings in a file of tests/compat whose labels start with the prefix."""
    lines = (line.split(" ") for line in (COMPAT / name).read_text().splitlines())
    return [bytes.fromhex(words[1]) for words in lines if words[0].startswith(prefix) and is_hex(words[1])]


def is_hex(word: str) -> bool:
    return len(word) % 2 == 0 and all(digit in "0123456789abcdef" for digit in word)


def main() -> None:
    encodings = pinned("release/encodings.txt") + pinned("version-6/encodings.txt")
    seeds = TEXT_SEEDS | {
        "frames": pinned("release/derived.txt", "frame"),
        "messages": encodings,
        "rows": encodings + pinned("release/derived.txt", "row-key"),
        "swim": pinned("release/derived.txt", "swim"),
    }
    for target, inputs in seeds.items():
        folder = FUZZ / "corpus" / target
        folder.mkdir(parents=True, exist_ok=True)
        for number, content in enumerate(inputs):
            (folder / f"seed-{number}").write_bytes(content)


if __name__ == "__main__":
    main()
