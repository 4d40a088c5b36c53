//! Presence and typing between gateways. The test plays the other gateway, on the nodes' client ports.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    net::TcpStream,
};

use serde_json::{Value, json};
use wiber_testkit::{TIMEOUT, wait_for};

use super::rig::{CONVERSATION_TOPIC, Rig};

struct Listener(BufReader<TcpStream>);

impl Listener {
    fn new(rig: &Rig) -> Self {
        let stream = TcpStream::connect(rig.home.cluster.address(0)).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let mut listener = Self(BufReader::new(stream));
        listener.relay("");
        listener.line_with("OK relaying");
        listener
    }

    fn relay(&mut self, text: &str) {
        writeln!(self.0.get_mut(), "RELAY {text}").unwrap();
    }

    /// Returns the next line that contains `part`, without the prefix of a relayed text.
    fn line_with(&mut self, part: &str) -> String {
        wait_for(part, TIMEOUT, || {
            let line = (&mut self.0).lines().next().unwrap().unwrap();
            line.contains(part).then(|| line.replace("RELAYED ", ""))
        })
    }
}

/// Returns a frame as version 0.4.0 writes it.
fn released_frame(number: u64, changes: &Value) -> String {
    json!({"gateway": 7, "number": number, "wants": [], "changes": changes}).to_string()
}

#[test]
fn typing_passes_to_and_from_a_released_gateway_but_not_to_one_without_users() {
    let rig = Rig::new(&[]);
    let [mut released, mut unused] = [(); 2].map(|()| Listener::new(&rig));
    released.relay(&released_frame(1, &json!([])));
    // Repeat what the gateway says while it has no users.
    unused.relay(&released.line_with("gateway"));
    unused.line_with("OK relaying");

    let mut ada = rig.user("ada", &json!({}));
    ada.subscribe(CONVERSATION_TOPIC).unwrap();
    let bob = json!({"user": "bob", "client": "b"});
    let changes =
        json!([{"join": [1, CONVERSATION_TOPIC, bob]}, {"typing": [CONVERSATION_TOPIC, bob, "{}"]}]);
    released.relay(&released_frame(2, &changes));
    assert_eq!(ada.next_push()["pub"]["info"]["user"], "bob");
    let channel = json!({"channel": CONVERSATION_TOPIC});
    assert_eq!(ada.ask("presence_stats", &channel).unwrap()["num_users"], 2);

    ada.call("typing", &json!({"channel": CONVERSATION_TOPIC, "data": "mark"}))
        .unwrap();
    released.line_with("mark");
    released.relay("the last mark");
    assert_eq!(unused.line_with("mark"), "the last mark");
}
