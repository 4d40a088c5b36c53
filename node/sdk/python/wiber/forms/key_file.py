"""Takes the first secret from a gateway's `--app-secret-file`. No error quotes a line.

Only the gateway judges the file. The library makes sure of no more than that it signs with neither a short secret nor a
public key.
"""

import base64
import codecs
import re

_MIN_SECRET_BYTES = 32
#: White space and invisible characters. The gateway ignores them at the start and the end of a line.
_BLANKS = r"[\t-\r\x1a \x85\xa0\u1680\u2000-\u200f\u2028-\u202f\u205f\u2060\u3000\ufeff]+"
_PADDING = re.compile(f"^{_BLANKS}|{_BLANKS}$")
_PEM_BLOCK = re.compile(r"^-----BEGIN PUBLIC KEY-----\n[A-Za-z0-9+/= \t\n]*^-----END PUBLIC KEY-----$", re.MULTILINE)
#: PEM and its relatives, a JSON web key, an SSH key, and the exponent at the end of an RSA key.
_KEY_TEXT = re.compile(
    r"""---- ?(begin|end) |["']kty\\?["']|(ssh|ecdsa)-[^ ]+ aaaa|(idaqab|agmbaae=|caweaaq==|0203010001)$""",
    re.ASCII | re.IGNORECASE,
)
#: The first bytes of an encoded key, in hexadecimal digits.
_KEY_BYTES = re.compile(
    # In DER: a key with its algorithm, a bare RSA key, and a certificate.
    r"30(..|81..|82....)30(..|81..|82....)06..(2a8|2b|608)"
    r"|30(4.024.|81..02(6.|81..)|82....02(81..|82....))00"
    r"|3082....30(81..|82....)(a003|02)"
    # An SSH key, a PEM block, and a JSON object.
    r"|000000..(7373682d|65636473|736b2d)|(efbbbf)?2d2d2d2d2d|7b(20|0a|0d)*22([67].)+223a"
)


def decode_text(data: bytes) -> str:
    """Decodes UTF-8, or UTF-16 with a byte order mark. Drops the mark of each file that was joined into `data`."""
    encoding = "utf-16" if data[:2] in (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE) else "utf-8-sig"
    # Replace invalid bytes, because the error of a strict decoder would contain the secret.
    return data.decode(encoding, "replace").replace("\n\ufeff", "\n")


def signing_key(secret: str | bytes) -> bytes:
    """Returns the first line of `secret` that is neither a comment nor a part of a `PUBLIC KEY` block."""
    text = secret if isinstance(secret, str) else decode_text(secret)
    lines = [_PADDING.sub("", line) for line in re.split(r"[\r\n]", text)]
    content = "\n".join(line for line in lines if not line.startswith("#"))
    first = _PEM_BLOCK.sub("", content).lstrip("\n").partition("\n")[0]
    if not first:
        raise ValueError("found no secret, and comments and public keys cannot sign: use `openssl rand -hex 32`")
    if "\0" in first or "\ufffd" in first:
        raise ValueError("the first secret is not text: save the file as UTF-8")
    if _is_public_key(first):
        raise ValueError("the first secret is a public key or a part of one, which cannot sign: remove it")
    if len(first.encode()) < _MIN_SECRET_BYTES:
        raise ValueError("the first secret has fewer than 32 bytes: make one with `openssl rand -hex 32`")
    return first.encode()


def _is_public_key(line: str) -> bool:
    for run in re.findall(r"[\w+/-]{32,}", line, re.ASCII):
        as_hex = run.lower().removeprefix("0x")
        as_base64 = base64.urlsafe_b64decode(run[:32]).hex()
        if _KEY_BYTES.match(as_hex) or _KEY_BYTES.match(as_base64):
            return True
    return bool(_KEY_TEXT.search(line))
