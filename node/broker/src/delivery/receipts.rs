//! Formats and parses receipts. A receipt's text consists of four hexadecimal numbers. The first number is a hash of
//! the cluster id, the topic and the group name. The hash lets the parser reject a receipt of another group, or a
//! receipt issued before the cluster was restored.

use std::fmt;

use wiber_protocol::work_op::Receipt;

use crate::replica::Replica;

/// Writes and reads the receipts of one group.
#[derive(Clone, Copy, Debug)]
pub struct Receipts {
    tag: u64,
}

/// A receipt together with its group's hash. It formats as the text that clients receive.
#[derive(Clone, Copy, Debug)]
pub struct ReceiptText {
    tag: u64,
    pub(super) receipt: Receipt,
}

impl Replica {
    pub(crate) fn receipts(&self, topic: &str, group: &str) -> Receipts {
        let cluster = self.links.cluster_id().map_or_default(|id| id.to_string());
        let hash = blake3::hash([&cluster, topic, group].join(" ").as_bytes());
        let tag = hash.as_bytes()[..6]
            .iter()
            .fold(0, |tag, byte| tag << 8 | u64::from(*byte));
        Receipts { tag }
    }
}

impl Receipts {
    pub(super) fn text(self, receipt: Receipt) -> ReceiptText {
        ReceiptText {
            tag: self.tag,
            receipt,
        }
    }

    /// Returns `None` unless `text` is a receipt of this group.
    pub fn parse(self, text: &str) -> Option<Receipt> {
        let mut numbers = text.split('-').map(|word| u64::from_str_radix(word, 16).ok());
        numbers.next()?.filter(|tag| *tag == self.tag)?;
        let receipt = Receipt {
            consumer: numbers.next()??,
            offset: numbers.next()??,
            delivery: numbers.next()??,
        };
        numbers.next().is_none().then_some(receipt)
    }
}

impl fmt::Display for ReceiptText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Receipt {
            consumer,
            offset,
            delivery,
        } = self.receipt;
        write!(f, "{:012x}-{consumer:x}-{offset:x}-{delivery:x}", self.tag)
    }
}
