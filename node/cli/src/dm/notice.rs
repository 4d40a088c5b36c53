//! Recognises the notice of a deleted message.
//!
//! The header `wiber-deleted` alone does not make a notice. Any publisher can set it in an ordinary topic, and before
//! 0.5.0 also in a conversation. A node also gives each notice an id of a fixed form.

const ID_PREFIX: &str = "deleted:";
const ID_HEX_DIGITS: usize = 32;

/// Returns the offset of the deleted message, if a record with this id and this header `wiber-deleted` is a notice.
pub(crate) fn deleted_offset(id: &str, header: Option<&str>) -> Option<u64> {
    let hash = id.strip_prefix(ID_PREFIX)?;
    let is_hash = hash.len() == ID_HEX_DIGITS && hash.bytes().all(|digit| digit.is_ascii_hexdigit());
    header.filter(|_| is_hash)?.parse().ok()
}
