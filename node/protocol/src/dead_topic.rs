//! The name of a consumer's dead-letter topic.

use crate::{group_op::MAX_GROUP_BYTES, record::MAX_TOPIC_BYTES};

/// The length of the hash in a shortened name, in hexadecimal digits.
const HASH_DIGITS: usize = 16;

/// Returns the name of a group's dead-letter topic: `dead.<topic>.<group>`. If that name is too long, a hash replaces
/// the end of `<topic>`. An overlong name of a NATS consumer is shortened in the same way.
pub fn dead_letter_topic(topic: &str, group: &str) -> String {
    let name = format!("dead.{topic}.{group}");
    if name.len() <= MAX_TOPIC_BYTES {
        return name;
    }
    let shortened = |text: &str, bytes: usize| {
        if text.len() <= bytes {
            return text.to_owned();
        }
        let (kept, hash) = (
            text.floor_char_boundary(bytes - "~".len() - HASH_DIGITS),
            blake3::hash(text.as_bytes()).to_hex(),
        );
        format!("{}~{}", &text[..kept], &hash[..HASH_DIGITS])
    };
    let group = shortened(group, MAX_GROUP_BYTES);
    format!(
        "dead.{}.{group}",
        shortened(topic, MAX_TOPIC_BYTES - "dead..".len() - group.len())
    )
}
