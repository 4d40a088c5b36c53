//! Tests the code that nodes and browsers share, compiled to wasm. In wasm, `usize` has only 32 bits, and JavaScript
//! numbers are exact only up to 2^53. Log positions and lengths can exceed these limits.
//!
//! One test compares an encoded log entry with bytes from an independent program.
//!
//! `end2end/wasm/run.mjs` calls each exported function whose name starts with `test_`.

#![expect(clippy::missing_panics_doc, reason = "a test fails by panicking")]

use std::fmt::Write;

use bytes::{BufMut, Bytes, BytesMut};
use wasm_bindgen::prelude::wasm_bindgen;
use wiber_api::view::{Change, ClusterView, LiveFrame, NodeView, SequenceGap};
use wiber_protocol::{
    codec::{Reader, put_varint},
    entry::{Entry, EntryKind},
    ids::{GroupId, LogId},
    status::NodeStatus,
};

/// The smallest positive integer that a JavaScript number cannot represent.
const FIRST_INEXACT_JS_INTEGER: u64 = (1 << 53) + 1;

const GOLDEN_ENTRY: &str =
    "010101000700000001000000000020000300000000000080efcdab896745230107000000440fd2577061796c6f6164";

#[wasm_bindgen]
extern "C" {
    fn print_byte(byte: u8);
}

fn print_panics() {
    std::panic::set_hook(Box::new(|panic| panic.to_string().bytes().for_each(print_byte)));
}

fn main() {}

#[wasm_bindgen]
pub fn test_an_entry_has_the_same_bytes_as_on_a_server() {
    print_panics();
    let log_id = LogId {
        term: FIRST_INEXACT_JS_INTEGER,
        index: (1 << 63) + 3,
    };
    let entry = Entry::encode(
        GroupId(7),
        log_id,
        EntryKind::Records,
        (0x0123_4567_89ab_cdef, true),
        b"payload",
    );
    let mut hex = String::new();
    for byte in entry.bytes() {
        write!(hex, "{byte:02x}").expect("writing to a string cannot fail");
    }
    assert_eq!(hex, GOLDEN_ENTRY);
    assert_eq!(Entry::decode(entry.bytes().clone()), Ok(entry));
}

#[wasm_bindgen]
pub fn test_a_length_beyond_32_bits_is_rejected_and_not_truncated() {
    print_panics();
    let mut bytes = BytesMut::new();
    put_varint(&mut bytes, (1 << 32) + 1);
    bytes.put_u8(b'x');
    let read = Reader::new(Bytes::from(bytes)).bytes("field");
    assert!(read.is_err(), "a length of 2^32 + 1 was read as {read:?}");
}

#[wasm_bindgen]
pub fn test_a_position_beyond_2_to_the_53_survives_a_round_trip_through_json() {
    print_panics();
    let node = NodeView {
        id: "n1".into(),
        status: Some(NodeStatus {
            commit_index: FIRST_INEXACT_JS_INTEGER,
            ..NodeStatus::default()
        }),
        ..NodeView::default()
    };
    let view = ClusterView {
        nodes: vec![node],
        ..ClusterView::default()
    };
    let text = serde_json::to_string(&LiveFrame::Snapshot { view: view.clone() })
        .expect("a frame can be serialised");
    let LiveFrame::Snapshot { view: read } = serde_json::from_str(&text).expect("the frame can be parsed")
    else {
        panic!("a snapshot came back as a change");
    };
    assert_eq!(read, view);
}

#[wasm_bindgen]
pub fn test_a_missed_change_is_detected() {
    print_panics();
    let mut view = ClusterView {
        seq: FIRST_INEXACT_JS_INTEGER,
        ..ClusterView::default()
    };
    assert_eq!(
        view.apply(FIRST_INEXACT_JS_INTEGER + 1, 0, Change::default()),
        Ok(())
    );
    assert_eq!(
        view.apply(FIRST_INEXACT_JS_INTEGER + 3, 0, Change::default()),
        Err(SequenceGap)
    );
}
