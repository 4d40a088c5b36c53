//! The forms of text that people put into a file of secrets by mistake. The libraries for Python and TypeScript have
//! the same expressions.

use std::sync::LazyLock;

use regex::Regex;

/// White space and invisible characters at the start or the end of a line.
pub(super) static PADDING: LazyLock<Regex> = LazyLock::new(|| {
    any_of(&[
        r"^[\t-\r\x1a \x85\xa0\u1680\u2000-\u200f\u2028-\u202f\u205f\u2060\u3000\ufeff]+",
        r"[\t-\r\x1a \x85\xa0\u1680\u2000-\u200f\u2028-\u202f\u205f\u2060\u3000\ufeff]+$",
    ])
});
/// What remains of bytes in another encoding.
pub(super) static NOT_TEXT: LazyLock<Regex> = LazyLock::new(|| any_of(&[r"[\x00\ufffd]"]));
/// A run of base64 or hexadecimal digits.
pub(super) static ENCODED: LazyLock<Regex> = LazyLock::new(|| any_of(&[r"[\w+/-]{32,}"]));
/// A line between `BEGIN` and `END`.
pub(super) static PEM_BODY: LazyLock<Regex> = LazyLock::new(|| any_of(&[r"^[A-Za-z0-9+/= \t]+$"]));
/// A space, or a script that needs no spaces. Beside other keys, such a line may be a title.
pub(super) static PROSE: LazyLock<Regex> = LazyLock::new(|| any_of(&[r" |[^\x00-\u0dff]"]));
/// Joined words and numbers. Beside another key, such a line may be that key's name.
pub(super) static LABEL: LazyLock<Regex> = LazyLock::new(|| {
    any_of(&[
        r"^(([A-Z]?[a-z]+|[A-Z]+)[0-9]*[_.:@=-]+|[0-9]+[_.:-]){2,}[A-Za-z]*[0-9]*:?$",
        r"^([A-Z][a-z]{2,})+[0-9]*$",
    ])
});
/// A UUID or a thumbprint, in lower case. Beside a public key, such a line may be that key's id.
pub(super) static KEY_ID: LazyLock<Regex> =
    LazyLock::new(|| any_of(&[r"^([0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|[0-9a-f]{40}|[\w-]{43})$"]));
/// Text that is never a secret, in lower case.
pub(super) static PUBLIC: LazyLock<Regex> = LazyLock::new(|| {
    any_of(&[
        // PEM and its relatives, JSON web keys, and SSH keys.
        r#"---- ?(begin|end) |["']kty\\?["']|(ssh|ecdsa)-[^ ]+ aaaa"#,
        // The end of an RSA key, which is its exponent.
        r"(idaqab|agmbaae=|caweaaq==|0203010001)$",
        // A token, an address, a certificate's names, and a comment.
        r#"eyj[\w-]{8,}\.eyj|^["'<]?https?://|^(subject|issuer) ?[=:].*=|^# "#,
    ])
});
/// The first bytes of public data, in hexadecimal digits.
pub(super) static PUBLIC_BYTES: LazyLock<Regex> = LazyLock::new(|| {
    any_of(&[
        // In DER: a key with its algorithm, a bare RSA key, and a certificate.
        r"^30(..|81..|82....)30(..|81..|82....)06..(2a8|2b|608)",
        r"^30(4.024.|81..02(6.|81..)|82....02(81..|82....))00",
        r"^3082....30(81..|82....)(a003|02)",
        // An SSH key, a PEM block, and a JSON object.
        r"^000000..(7373682d|65636473|736b2d)|^(efbbbf)?2d2d2d2d2d",
        r"^7b(20|0a|0d)*22([67].)+223a",
    ])
});
/// Text that is a secret only below the mark, in lower case, with the reason. Random secrets almost never match.
pub(super) static DOUBTS: LazyLock<[(&str, Regex); 7]> = LazyLock::new(|| {
    [
        (
            "has an invisible character",
            any_of(&[
                r"[\x00-\x1f\x7f-\xa0\xad\u2000-\u200f\u2028-\u202f\u2060-\u206f\ufeff]",
                r"\xef\xbb\xbf",
            ]),
        ),
        (
            "is in quotes",
            any_of(&[r#"^b?["'`\xab\u2018-\u201e].*["'`\xbb\u2018-\u201e][,;]?$"#]),
        ),
        (
            "looks like a placeholder",
            any_of(&[
                r"\$\(.* |\$\{[\w.]{3,}[}:]|^[$%](env:|\()?\w+[)%]?$|^\$\(<|\{\{ |openssl ",
                r"(change|replace)[ _-]?(me|this)([^a-z]|$)|^(your|a-string)[ _-].*secret",
            ]),
        ),
        (
            "looks like a name with a value",
            any_of(&[
                r"^[\w .-]*(secret|key|token|jwt|password|kid|print)[\w-]*[=:][^=]",
                r"^(subject|issuer|serial|modulus|not(before|after)|sha-?(1|256|512)|md5|arn|urn|did)[=:]",
                r"^[a-z][\w ()./-]*(: | =|= )|^[\w ]+=.* |^(export|set) \w+=|^cn=[\w.*-]+(,|$)",
            ]),
        ),
        (
            "looks like an address or a path",
            any_of(&[
                r"[a-z]{2}://|^[a-z]:\\[\w .-]+\\",
                r"^/(etc|home|mnt|opt|root|run|secrets|srv|tmp|users|usr|var)/",
                r"^(~|\.\.?)/[\w./-]+$|^[\w/]*(/\w*[_.-]|[_.-][\w.-]*/)[\w./-]*$",
                r"^[\w@.\\-]+\.(com|org|net|io|dev|json|pem|pub|crt|key|secret|txt)$",
            ]),
        ),
        (
            "looks like a comment or markup",
            any_of(&[
                r"^[!#-&(-/:-@\[-`|~].* |^rem | (#|//|;)|# |^[ -/:-@\[-`{-~\u2010-\u259f]+$",
                r#"^;[\w+/=.-]+$|^(//|--)[0-9a-f]+$|^\{|^(\[|<|/\*)[\w.!"-]+(\]|>|\*/)$|^<\w+>.*</"#,
                r#"^"[\w-]+" ?:|-----"#,
            ]),
        ),
        (
            "looks like a public key or a fingerprint",
            any_of(&[
                r"^(ssh-|ecdsa-|pk_live_|pk_test_)|^age1[0-9a-z]{58}$|([0-9a-f]{2}:){8}",
                r"^([0-9a-f]{2,4} +){8}|^(0x)?04([0-9a-f]{128}|[0-9a-f]{192})$",
            ]),
        ),
    ]
});

/// Joins alternatives. `\w` matches only ASCII, as it does in JavaScript.
fn any_of(patterns: &[&str]) -> Regex {
    Regex::new(&patterns.join("|").replace(r"\w", "[[:word:]]")).expect("the patterns above are valid")
}
