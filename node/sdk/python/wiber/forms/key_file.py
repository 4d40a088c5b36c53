"""Reads a gateway's `--app-secret-file` by the gateway's own rule. No error quotes a line.

The rule is explained in `node/support/net/src/secrets/key_file.rs`, and tested with `node/sdk/tests/key-files.json`.
"""

import base64
import re

_MIN_SECRET_BYTES = 32
_MARK = "# wiber: secret"
_BEGIN, _END = "-----BEGIN PUBLIC KEY-----", "-----END PUBLIC KEY-----"


def _any_of(*patterns: str) -> re.Pattern[str]:
    return re.compile("|".join(patterns), re.ASCII)


#: White space and invisible characters at the start or the end of a line.
_PADDING = _any_of(
    r"^[\t-\r\x1a \x85\xa0\u1680\u2000-\u200f\u2028-\u202f\u205f\u2060\u3000\ufeff]+",
    r"[\t-\r\x1a \x85\xa0\u1680\u2000-\u200f\u2028-\u202f\u205f\u2060\u3000\ufeff]+$",
)
#: What remains of bytes in another encoding.
_NOT_TEXT = _any_of(r"[\x00\ufffd]")
#: A run of base64 or hexadecimal digits.
_ENCODED = _any_of(r"[\w+/-]{32,}")
#: A line between `BEGIN` and `END`.
_PEM_BODY = _any_of(r"^[A-Za-z0-9+/= \t]+$")
#: A space, or a script that needs no spaces. Beside other keys, such a line may be a title.
_PROSE = _any_of(r" |[^\x00-\u0dff]")
#: A UUID or a thumbprint, in lower case. Beside a public key, such a line may be that key's id.
_KEY_ID = _any_of(r"^([0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|[0-9a-f]{40}|[\w-]{43})$")
#: Joined words and numbers. Beside another key, such a line may be that key's name.
_LABEL = _any_of(
    r"^(([A-Z]?[a-z]+|[A-Z]+)[0-9]*[_.:@=-]+|[0-9]+[_.:-]){2,}[A-Za-z]*[0-9]*:?$", r"^([A-Z][a-z]{2,})+[0-9]*$"
)
#: Text that is never a secret, in lower case.
_PUBLIC = _any_of(
    # PEM and its relatives, JSON web keys, and SSH keys.
    r"""---- ?(begin|end) |["']kty\\?["']|(ssh|ecdsa)-[^ ]+ aaaa""",
    # The end of an RSA key, which is its exponent.
    r"(idaqab|agmbaae=|caweaaq==|0203010001)$",
    # A token, an address, a certificate's names, and a comment.
    r"""eyj[\w-]{8,}\.eyj|^["'<]?https?://|^(subject|issuer) ?[=:].*=|^# """,
)
#: The first bytes of public data, in hexadecimal digits.
_PUBLIC_BYTES = _any_of(
    # In DER: a key with its algorithm, a bare RSA key, and a certificate.
    r"^30(..|81..|82....)30(..|81..|82....)06..(2a8|2b|608)",
    r"^30(4.024.|81..02(6.|81..)|82....02(81..|82....))00",
    r"^3082....30(81..|82....)(a003|02)",
    # An SSH key, a PEM block, and a JSON object.
    r"^000000..(7373682d|65636473|736b2d)|^(efbbbf)?2d2d2d2d2d",
    r"^7b(20|0a|0d)*22([67].)+223a",
)
#: Text that is a secret only below the mark, in lower case, with the reason. Random secrets almost never match.
_DOUBTS = {
    "has an invisible character": _any_of(
        r"[\x00-\x1f\x7f-\xa0\xad\u2000-\u200f\u2028-\u202f\u2060-\u206f\ufeff]", r"\xef\xbb\xbf"
    ),
    "is in quotes": _any_of(r"""^b?["'`\xab\u2018-\u201e].*["'`\xbb\u2018-\u201e][,;]?$"""),
    "looks like a placeholder": _any_of(
        r"\$\(.* |\$\{[\w.]{3,}[}:]|^[$%](env:|\()?\w+[)%]?$|^\$\(<|\{\{ |openssl ",
        r"(change|replace)[ _-]?(me|this)([^a-z]|$)|^(your|a-string)[ _-].*secret",
    ),
    "looks like a name with a value": _any_of(
        r"^[\w .-]*(secret|key|token|jwt|password|kid|print)[\w-]*[=:][^=]",
        r"^(subject|issuer|serial|modulus|not(before|after)|sha-?(1|256|512)|md5|arn|urn|did)[=:]",
        r"^[a-z][\w ()./-]*(: | =|= )|^[\w ]+=.* |^(export|set) \w+=|^cn=[\w.*-]+(,|$)",
    ),
    "looks like an address or a path": _any_of(
        r"[a-z]{2}://|^[a-z]:\\[\w .-]+\\",
        r"^/(etc|home|mnt|opt|root|run|secrets|srv|tmp|users|usr|var)/",
        r"^(~|\.\.?)/[\w./-]+$|^[\w/]*(/\w*[_.-]|[_.-][\w.-]*/)[\w./-]*$",
        r"^[\w@.\\-]+\.(com|org|net|io|dev|json|pem|pub|crt|key|secret|txt)$",
    ),
    "looks like a comment or markup": _any_of(
        r"^[!#-&(-/:-@\[-`|~].* |^rem | (#|//|;)|# |^[ -/:-@\[-`{-~\u2010-\u259f]+$",
        r'^;[\w+/=.-]+$|^(//|--)[0-9a-f]+$|^\{|^(\[|<|/\*)[\w.!"-]+(\]|>|\*/)$|^<\w+>.*</',
        r'^"[\w-]+" ?:|-----',
    ),
    "looks like a public key or a fingerprint": _any_of(
        r"^(ssh-|ecdsa-|pk_live_|pk_test_)|^age1[0-9a-z]{58}$|([0-9a-f]{2}:){8}",
        r"^([0-9a-f]{2,4} +){8}|^(0x)?04([0-9a-f]{128}|[0-9a-f]{192})$",
    ),
}


def decode_text(data: bytes) -> str:
    """Decodes UTF-8 or UTF-16, and drops the byte order mark of each file that was joined into `data`."""
    encoding = "utf-8"
    if re.match(rb"(\xff\xfe)?([^\0]\0){2}", data):
        encoding = "utf-16-le"
    elif re.match(rb"(\xfe\xff)?(\0[^\0]){2}", data):
        encoding = "utf-16-be"
    # Replace invalid bytes, because the error of a strict decoder would contain the secret.
    return data.decode(encoding, "replace").lstrip("\ufeff").replace("\n\ufeff", "\n")


def signing_key(secret: str | bytes) -> bytes:
    """Returns the first secret in the content of a key file, or else `secret` itself if it is a plain secret."""
    data = secret.encode() if isinstance(secret, str) else secret
    text = decode_text(data)
    try:
        return _first_secret(text).encode()
    except ValueError:
        # A single value needs no mark, because the caller has passed it as the secret. A line end shows a file.
        plain = data.strip()
        is_no_secret = not _NOT_TEXT.search(text) and (
            re.search(r"^#|[\r\n]", text) or _is_public(_PADDING.sub("", text))
        )
        if len(plain) < _MIN_SECRET_BYTES or b"\n" in plain or is_no_secret:
            raise
        return plain


def _first_secret(text: str) -> str:
    lines = [_PADDING.sub("", line) for line in re.split(r"\r\n?|\n", text)]
    content = ((at, line) for at, line in enumerate(lines) if line and not line.startswith("#"))
    secrets, has_public_key = [], False
    for at, line in content:
        if line != _BEGIN:
            secrets.append((at, line))
        elif next((inner for _, inner in content if not _PEM_BODY.search(inner)), None) == _END:
            has_public_key = True
        else:
            raise ValueError(f"line {at + 1} of the secret begins an incomplete public key: copy the whole key again")
    for at, line in secrets:
        fault = _fault(line)
        if not fault and (at == 0 or lines[at - 1] != _MARK) and (doubt := _doubt(line, len(secrets), has_public_key)):
            fault = f"{doubt}: correct or remove it. If the whole line is a secret, put the line `{_MARK}` above it"
        if fault:
            raise ValueError(f"line {at + 1} of the secret {fault}")
    if not secrets:
        raise ValueError("found no secret, and comments and public keys cannot sign: use `openssl rand -hex 32`")
    (_, first), *others = secrets
    for at, line in others:
        if line == first:
            raise ValueError(f"line {at + 1} of the secret repeats the first one: remove it, or make a new secret")
    return first


def _fault(line: str) -> str | None:
    if _NOT_TEXT.search(line):
        return "is not text: save the file as UTF-8"
    if _is_public(line):
        return "is public text, or a key in another form: remove it"
    if len(line.encode()) < _MIN_SECRET_BYTES:
        return "has fewer than 32 bytes: remove it, or make a secret with `openssl rand -hex 32`"
    return None


def _doubt(line: str, secrets: int, has_public_key: bool) -> str | None:
    lower = _lower(line)
    for reason, pattern in _DOUBTS.items():
        if pattern.search(lower):
            return reason
    is_note = (has_public_key or secrets > 1) and (_PROSE.search(line) or _LABEL.search(line))
    if is_note or (has_public_key and _KEY_ID.search(lower)):
        return "looks like a note on another key"
    return None


def _is_public(line: str) -> bool:
    return bool(_PUBLIC.search(_lower(line))) or any(
        _PUBLIC_BYTES.search(digits)
        for run in _ENCODED.findall(line)
        for digits in (
            run.lower().removeprefix("0x"),
            base64.b64decode(run[:32].replace("-", "+").replace("_", "/")).hex(),
        )
    )


def _lower(line: str) -> str:
    """Changes only the letters of ASCII."""
    return line.encode().lower().decode()
