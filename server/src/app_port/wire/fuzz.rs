//! Feeds both parsers with damaged frames. `WIBER_FUZZ_SEEDS` raises the number of seeds.

use bytes::Bytes;
use prost::Message as _;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use wiber_protocol::chat::data::Data;

use super::{
    Codec,
    reply::{Publication, PushEvent, Reply},
};
use crate::app_port::publication::{data_for_client, data_from_client};

const COMMANDS: [&str; 10] = [
    "{}",
    r#"{"id":1,"connect":{"token":"a.b.c","subs":{"news":{"recover":true,"offset":7,"epoch":"e"}}}}"#,
    r#"{"id":2,"subscribe":{"channel":"dm:a:b","offset":18446744073709551615,"tf":{"nodes":[{}]},"flag":3}}"#,
    "{\"id\":3,\"publish\":{\"channel\":\"é\",\"data\":{\n\"a\": [1e3, null, \"\\ud83d\\ude00\\n\"]\r\n}}}",
    r#"{"id":4,"publish":{"channel":"a","data":"ada: hi"}}"#,
    r#"{"id":5,"history":{"channel":"a","limit":-1,"since":{"offset":1,"epoch":"e"},"reverse":true}}"#,
    r#"{"id":6,"rpc":{"method":"send","data":{"channel":"a","id":"1","data":true}}}"#,
    r#"{"id":7,"sub_refresh":{"channel":"a","token":"t"},"refresh":{"token":"t"}}"#,
    r#"{"id":8,"presence":{"channel":"a"},"presence_stats":{},"unsubscribe":{},"ping":{}}"#,
    r#"{"send":{"data":1}}"#,
];
/// JSON's special characters, and the bytes that begin a group or continue a number in Protobuf.
const TRICKY_BYTES: &[u8] = b"[]{}\"\\,:-e09\n\0\x13\x7f\x80\xff";

fn valid_frame(codec: Codec, json: &'static str) -> Vec<u8> {
    match codec {
        Codec::Json => format!("{json}\n").into(),
        Codec::Protobuf => Codec::Json
            .take_command(&mut json.into())
            .unwrap()
            .encode_length_delimited_to_vec(),
    }
}

fn damage(frame: &mut Vec<u8>, random: &mut StdRng) {
    let start = random.random_range(0..=frame.len());
    let end = frame.len().min(start + random.random_range(0..3));
    let new = match random.random_range(0..20) {
        0 => return frame.truncate(start),
        1 => vec![*TRICKY_BYTES.choose(random).unwrap(); random.random_range(0..2_000)],
        2..5 => frame[random.random_range(0..=start)..end].to_vec(),
        5..12 => vec![*TRICKY_BYTES.choose(random).unwrap()],
        _ => (start..end).map(|_| random.random()).collect(),
    };
    frame.splice(start..end, new);
}

/// Checks that `data` is unchanged after it is stored in a record and decoded again. Also checks that a JSON client
/// receives it as one line of valid JSON.
fn check_delivery(codec: Codec, data: &[u8], seed: u64) {
    let Ok(sent) = data_from_client(codec, data) else {
        return;
    };
    for topic in ["room", "dm:ada:bob"] {
        let body = sent.body_from_user("ada", topic);
        let stored = Data::from_body(&body, topic, Some("ada"), None);
        assert_eq!(stored, sent, "seed {seed}");
        let publication = Publication {
            data: data_for_client(Codec::Json, &stored),
            ..Publication::default()
        };
        let line = Codec::Json.encode(&Reply::push(topic, PushEvent::Pub(publication)));
        assert!(
            !line.contains(&b'\n') && serde_json::from_slice::<serde_json::Value>(&line).is_ok(),
            "seed {seed}"
        );
    }
}

#[test]
fn damaged_frames_are_parsed_or_refused_and_their_data_harms_no_reader() {
    let seeds = std::env::var("WIBER_FUZZ_SEEDS").map_or(5_000, |seeds| seeds.parse().unwrap());
    for codec in [Codec::Json, Codec::Protobuf] {
        let (samples, mut refused) = (COMMANDS.map(|json| valid_frame(codec, json)), 0);
        for seed in 0..seeds {
            let mut random = StdRng::seed_from_u64(seed);
            let mut frame = [(); 2]
                .map(|()| &samples.choose(&mut random).unwrap()[..])
                .concat();
            for _ in 0..random.random_range(1..4) {
                damage(&mut frame, &mut random);
            }
            let mut frame = Bytes::from(frame);
            while let before @ 1.. = frame.len() {
                let Ok(command) = codec.take_command(&mut frame) else {
                    refused += 1;
                    break;
                };
                assert!(frame.len() < before, "seed {seed} makes no progress");
                if let Some(publish) = command.publish {
                    check_delivery(codec, &publish.data, seed);
                }
            }
        }
        assert!(
            (seeds / 20..seeds - seeds / 20).contains(&refused),
            "{codec:?} refused {refused} of {seeds}"
        );
    }
}

#[test]
fn deep_nesting_overflows_no_stack_here_or_in_a_reader() {
    for depth in (1..140).chain([100_000]) {
        let data = "[".repeat(depth) + &"]".repeat(depth);
        let json = format!(r#"{{"id":1,"other":{data},"publish":{{"data":{data}}}}}"#);
        assert!(Codec::Json.take_command(&mut json.into()).is_ok());
        check_delivery(Codec::Protobuf, data.as_bytes(), depth as u64);
    }
    let groups = [&[0x80, 0x80, 0x04][..], &vec![0x13; 1 << 16]].concat();
    assert!(Codec::Protobuf.take_command(&mut groups.into()).is_err());
}
