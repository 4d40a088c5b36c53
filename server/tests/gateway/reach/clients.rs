//! Tests that a client receives the status of an early answer, even if it sends the whole body before it starts
//! reading.

use std::{io::Write as _, process::Command};

use super::{is_command_available, output_of, start_public_gateway};
use crate::{
    home::TestGateway,
    http::{connect, read_answer},
};

const PYTHON: &str = "
import http.client, sys
for body in (bytes(30_000_000), iter([bytes(1_000_000)] * 30)):
    connection = http.client.HTTPConnection(sys.argv[1])
    connection.request('POST', '/api/topics/t/records', body, {'Connection': 'close'})
    print(connection.getresponse().status)
";
const NODE: &str = "
const [url, body] = [`http://${process.argv[1]}/api/topics/t/records`, Buffer.alloc(30e6)];
fetch(url, { method: 'POST', body }).then(async (answer) => {
  await answer.json();
  console.log(`${answer.status}`);
  http.request(url, { method: 'POST' }, (answer) => console.log(`${answer.resume().statusCode}`)).end(body);
});
";

#[test]
fn python_and_node_get_413_for_a_large_body() {
    let home = TestGateway::new(1);
    let address = format!("127.0.0.1:{}", home.port);
    for (program, option, script) in [("python3", "-c", PYTHON), ("node", "-e", NODE)] {
        if is_command_available(&format!("{program} --version")) {
            assert_eq!(
                output_of(Command::new(program).args([option, script, &address])),
                "413\n413\n"
            );
        }
    }
}

#[test]
fn a_large_body_without_a_token_gets_401() {
    let home = start_public_gateway("http://wiber.example");
    let head = "POST /dm/t HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-length: 30000000\r\n";
    for (expect, sent_bytes) in [("", 30_000_000), ("expect: 100-continue\r\n", 0)] {
        let mut stream = connect(home.port);
        write!(stream, "{head}{expect}\r\n").unwrap();
        stream.write_all(&vec![0; sent_bytes]).unwrap();
        assert_eq!(read_answer(&mut stream, head).status, 401);
    }
}
