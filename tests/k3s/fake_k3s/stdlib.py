"""Replacements for the standard modules that are slow to import.

A test starts the fake many times, and importing `hashlib`, `json`, `re` and `typing` would take two thirds of each
call. These functions use the C parts of those modules directly.
"""

import _json
import sys

if sys.version_info >= (3, 12):
    import _sha2
else:
    import _sha256 as _sha2

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any as Any, NoReturn as NoReturn
else:
    Any = NoReturn = object


class DecoderSettings:
    """The defaults of `json.JSONDecoder`."""

    strict, object_hook, object_pairs_hook = True, None, None
    parse_int, parse_float, parse_constant = int, float, float


def from_json(text: str) -> Any:
    """Parse the JSON value at the start of `text`."""
    return _json.make_scanner(DecoderSettings)(text, 0)[0]


def to_json(value: object) -> str:
    """Return the same text as `json.dumps`."""
    encode = _json.make_encoder(None, None, _json.encode_basestring_ascii, None, ": ", ", ", False, False, True)
    return "".join(encode(value, 0))


def sha256(data: bytes) -> bytes:
    """Return the SHA-256 of `data`."""
    return _sha2.sha256(data).digest()


def unquote(url: str) -> str:
    """Decode the percent escapes of an ASCII URL."""
    first, *escaped = url.split("%")
    return first + "".join(chr(int(part[:2], 16)) + part[2:] for part in escaped)
