//! Test helpers: a gateway with the port for users, plus tokens and sockets for these users.

use std::{
    collections::VecDeque,
    fs,
    io::Write as _,
    time::{SystemTime, UNIX_EPOCH},
};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use ring::hmac;
use serde_json::{Value, json};
use wiber_testkit::{TIMEOUT, wait_for};

use crate::{
    home::TestGateway,
    http::send_request,
    socket::{Frame, Socket},
};

pub(super) const SECRET: &str = "0123456789abcdef0123456789abcdef";
pub(super) const PATH: &str = "/connection/websocket";
pub(super) const CONVERSATION_TOPIC: &str = "dm:ada:bob";
pub(super) const ALL_RIGHTS: [&str; 4] = ["sub", "pub", "hst", "prs"];

/// `Ok` has the result of a command. `Err` has the command's error code, or the code of the close frame.
pub(super) type Outcome = Result<Value, u64>;

pub(super) fn now_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

/// Returns the claims of a valid token for `user`, with `changes` applied. A `null` in `changes` removes that claim.
pub(super) fn claims(user: &str, changes: &Value) -> Value {
    let mut claims = json!({"sub": user, "iat": now_s(), "exp": now_s() + 3_600});
    let fields = claims.as_object_mut().unwrap();
    fields.extend(changes.as_object().unwrap().clone());
    fields.retain(|_, value| !value.is_null());
    claims
}

pub(super) fn caps(channels: &[&str], allow: &[&str]) -> Value {
    json!({"caps": [{"channels": channels, "match": "wildcard", "allow": allow}]})
}

pub(super) fn jwt<S: AsRef<[u8]>>(algorithm: &str, claims: &Value, sign: impl Fn(&[u8]) -> S) -> String {
    let signed = [&json!({"alg": algorithm}), claims]
        .map(|part| BASE64.encode(part.to_string()))
        .join(".");
    format!("{signed}.{}", BASE64.encode(sign(signed.as_bytes())))
}

pub(super) fn signed_with(secret: impl AsRef<[u8]>, claims: &Value) -> String {
    jwt("HS256", claims, |text| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret.as_ref()), text)
    })
}

pub(super) fn token(user: &str, changes: &Value) -> String {
    signed_with(SECRET, &claims(user, changes))
}

pub(super) struct Rig {
    pub home: TestGateway,
    pub port: u16,
}

impl Rig {
    pub(super) fn new(options: &[&str]) -> Self {
        Self::from_home(TestGateway::without_gateway(1), 4_096, options)
    }

    pub(super) fn from_home(mut home: TestGateway, open_files: usize, options: &[&str]) -> Self {
        fs::write(home.path("secret"), SECRET).unwrap();
        home.use_real_nodes();
        let mut command = home.command();
        command
            // The tests act as the backend without a token.
            .env("WIBER_INSECURE", "true")
            .args(["--app-port", "0", "--app-secret-file"])
            .arg(home.path("secret"))
            .args(options);
        let mut command = wiber_testkit::with_open_files(open_files, &command);
        command
            .stdout(std::process::Stdio::piped())
            .stderr(home.log_file());
        home.launch(command);
        let line = home.next_line();
        let port = line
            .trim()
            .strip_prefix("Wiber for users: ws://127.0.0.1:")
            .and_then(|rest| rest.strip_suffix(PATH));
        let rig = Self {
            home,
            port: port.unwrap().parse().unwrap(),
        };
        rig.home.start_cluster();
        wait_for("the status of the leader", TIMEOUT, || {
            (rig.metric("has_leader") == 1).then_some(())
        });
        rig
    }

    pub(super) fn unauthenticated_socket(&self) -> User {
        User {
            socket: Socket::open(self.port, PATH),
            pushes: VecDeque::new(),
        }
    }

    /// Connects as the user `name`. `more` holds additional claims for the user's token.
    pub(super) fn user(&self, name: &str, more: &Value) -> User {
        let mut user = self.unauthenticated_socket();
        user.connect(&token(name, more)).unwrap();
        user
    }

    /// Sends a request to the gateway's HTTP API, as the application's backend would. Panics unless the status is 200.
    pub(super) fn backend_request(&self, method: &str, path: &str, body: &str) -> Value {
        let answer = send_request(self.home.port, method, path, &[], body);
        assert_eq!(answer.status, 200, "{path}: {}", answer.text());
        answer.json()
    }

    pub(super) fn publish(&self, topic: &str, body: &str) {
        self.backend_request("POST", &format!("/api/topics/{topic}/records"), body);
    }

    pub(super) fn metric(&self, name: &str) -> u64 {
        let (page, name) = (self.home.get("/api/metrics"), format!("wiber_gateway_{name} "));
        page.text()
            .lines()
            .find_map(|line| line.strip_prefix(&name)?.parse().ok())
            .unwrap()
    }

    /// Waits until the gateway has logged `text`, and returns how often it has.
    pub(super) fn logged(&self, text: &str) -> usize {
        wait_for(text, TIMEOUT, || {
            Some(self.home.log().matches(text).count()).filter(|count| *count > 0)
        })
    }

    /// Waits until the metrics, the page and `wiber status` all say why users are refused, or until none does.
    pub(super) fn await_outage(&self, outage: wiber_protocol::gateway::UserOutage, is_shown: bool) {
        wait_for(outage.warning(), TIMEOUT, || {
            let gauge = self.metric(&format!("app_refusing_all{{cause=\"{}\"}}", outage.word()));
            let wiber = std::path::Path::new(env!("CARGO_BIN_EXE_wiber-gateway")).with_file_name("wiber");
            let status = std::process::Command::new(wiber)
                .args(["status", "--config"])
                .arg(self.home.cluster.config())
                .output();
            let texts = [
                self.home.get("/api/attention").text().to_owned(),
                String::from_utf8(status.unwrap().stdout).unwrap(),
            ];
            let shown = texts.map(|text| text.contains(outage.warning()));
            (gauge == u64::from(is_shown) && shown == [is_shown; 2]).then_some(())
        });
    }

    pub(super) fn refusals(&self, cause: &str) -> u64 {
        self.metric(&format!("app_refusals_total{{cause=\"{cause}\"}}"))
    }
}

pub(super) struct User {
    pub socket: Socket,
    pub pushes: VecDeque<Value>,
}

impl User {
    pub(super) fn receive(&mut self) -> Outcome {
        match self.socket.frame() {
            Frame::Close(code) => Err(code.into()),
            Frame::Ping => panic!("the protocol has pings of its own"),
            Frame::Text(text) => {
                assert!(!text.contains('\n'), "an SDK would split this reply: {text}");
                let mut reply: Value = serde_json::from_str(&text).unwrap();
                self.pushes.extend(reply.get_mut("push").map(Value::take));
                if text == "{}" {
                    self.socket.send("{}");
                }
                Ok(reply)
            }
        }
    }

    /// Waits for the answer to the command with the id 1.
    pub(super) fn answer(&mut self, command: &str) -> Outcome {
        wait_without_pause(|| match self.receive() {
            Ok(reply) if reply["id"] != 1 => None,
            Ok(reply) => Some(
                reply
                    .get(command)
                    .cloned()
                    .ok_or_else(|| reply["error"]["code"].as_u64().unwrap()),
            ),
            closed => Some(closed),
        })
    }

    pub(super) fn ask(&mut self, command: &str, request: &Value) -> Outcome {
        self.socket.send(&json!({"id": 1, command: request}).to_string());
        self.answer(command)
    }

    /// Sends a text frame of any length.
    pub(super) fn send_long(&mut self, text: &str) {
        self.socket.send_frame_header(text.len() as u64);
        self.socket.stream.write_all(text.as_bytes()).unwrap();
    }

    pub(super) fn connect(&mut self, token: &str) -> Outcome {
        self.ask("connect", &json!({"token": token}))
    }

    pub(super) fn subscribe(&mut self, channel: &str) -> Outcome {
        self.ask("subscribe", &json!({"channel": channel}))
    }

    pub(super) fn call(&mut self, method: &str, data: &Value) -> Outcome {
        Ok(self.ask("rpc", &json!({"method": method, "data": data}))?["data"].take())
    }

    pub(super) fn send(&mut self, channel: &str, id: &str, data: impl Into<Value>) -> Outcome {
        self.call(
            "send",
            &json!({"channel": channel, "id": id, "data": data.into()}),
        )
    }

    pub(super) fn next_push(&mut self) -> Value {
        wait_without_pause(|| {
            if self.pushes.is_empty() {
                self.receive().unwrap();
            }
            self.pushes.pop_front()
        })
    }
}

/// Like [`wait_for`], but does not sleep between attempts. Use it when `attempt` itself blocks.
fn wait_without_pause<T>(mut attempt: impl FnMut() -> Option<T>) -> T {
    let until = std::time::Instant::now() + TIMEOUT;
    loop {
        if let Some(found) = attempt() {
            return found;
        }
        assert!(
            std::time::Instant::now() < until,
            "only other frames have arrived"
        );
    }
}
