//! The phrases for messages and offsets that the parts of a group's page share.

use wiber_api::words::{count_with_noun, group_digits, join_with_and};
use wiber_protocol::group_report::OffsetRange;

use crate::ui::parts::text_if;

/// Maximum number of offset ranges that a sentence lists. The remaining offsets are summarized as "12 more".
const MAX_NAMED_RANGES: usize = 4;

/// Formats a set of `count` offsets, for example `offsets 1–4, 7 and 12 more`. `ranges` holds the first offsets of the
/// set.
pub(super) fn format_offsets(ranges: &[OffsetRange], count: u64) -> String {
    let (mut parts, mut rest) = (Vec::new(), count);
    for joined in ranges
        .chunk_by(|a, b| a.last + 1 == b.first)
        .take(MAX_NAMED_RANGES)
    {
        let (first, last) = (joined[0].first, joined[joined.len() - 1].last);
        rest = rest.saturating_sub(last + 1 - first);
        parts.push(group_digits(first) + &text_if(last > first, format!("–{}", group_digits(last))));
    }
    parts.extend((rest > 0).then(|| format!("{} more", group_digits(rest))));
    format!(
        "{} {}",
        if count == 1 { "offset" } else { "offsets" },
        join_with_and(&parts)
    )
}

pub fn message_count_text(count: u64) -> String {
    count_with_noun(count, "message", "messages")
}
