use serde_json::json;
use wiber_client::RecordDetails;

use super::{scan::estimated_bytes, *};

const END_OFFSET: u64 = 1 << 40;

impl Source for &[RecordDetails] {
    async fn read(&self, from: u64, limit: u64) -> Result<Chunk, ReadError> {
        let rest = &self[self.partition_point(|record| record.offset < from)..];
        let (mut count, mut bytes) = (0, 0);
        for record in rest.chunks(1).take(limit.try_into().unwrap()) {
            bytes += estimated_bytes(record);
            if count > 0 && bytes > READ_BYTES as u64 {
                break;
            }
            count += 1;
        }
        Ok((
            rest[..count].to_vec(),
            rest.get(count).map_or(END_OFFSET, |next| next.offset),
        ))
    }
}

fn topic(offsets: impl Iterator<Item = u64>, text: fn(u64) -> String) -> Vec<RecordDetails> {
    let record = |offset| {
        json!({"topic": "t", "id": "i", "offset": offset, "ts": 1.0, "corrected_ts": 1.0, "logical_time": 1,
            "clock_type": "logical", "node": "n1", "log_index": 1, "text": text(offset)})
    };
    offsets
        .map(|offset| serde_json::from_value(record(offset)).unwrap())
        .collect()
}

/// Pages through the topic in both directions. Returns the number of backward pages.
async fn check_paging(topic: &[RecordDetails], text: &str) -> usize {
    let matching = topic.iter().filter(|record| record.text.contains(text));
    let expected: Vec<u64> = matching.map(|record| record.offset).collect();
    let scan = || Scan::new(topic, Needle::new(text), 100);
    let (mut cursor, mut found) = (1, Vec::new());
    while cursor < END_OFFSET {
        let (page, covered) = scan().forward(cursor..END_OFFSET).await.unwrap();
        found.extend(page.iter().map(|preview| preview.offset));
        cursor = covered.end;
    }
    assert_eq!(found, expected);
    let (mut pages, mut found) = (0, Vec::new());
    while cursor > 1 {
        let (page, covered) = scan().backward(1..cursor).await.unwrap();
        found.splice(..0, page.iter().map(|preview| preview.offset));
        (cursor, pages) = (covered.start, pages + 1);
    }
    assert_eq!(found, expected);
    pages
}

#[tokio::test]
async fn pages_contain_each_match_once_whatever_the_gaps() {
    let offsets = (5..700)
        .chain((10..200).map(|n| n * n * n))
        .chain(END_OFFSET - 30..END_OFFSET - 3);
    let topic = topic(offsets, |offset| offset.to_string());
    assert!(check_paging(&topic, "").await < 20);
    check_paging(&topic, "7").await;
    check_paging(&topic, "absent").await;
}

#[tokio::test]
async fn large_messages_end_a_page_early() {
    let topic = topic(1..60, |offset| "x".repeat(if offset <= 12 { 1 << 20 } else { 1 }));
    assert!(check_paging(&topic, "").await >= 3);
}
