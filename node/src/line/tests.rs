//! Tests client connections over in-memory pipes, to a node that is not in a cluster yet.

use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, DuplexStream, duplex},
    time::timeout,
};
use wiber_broker::{Broker, budget::input::LARGE_INPUTS, rights::Rights};

use super::*;

/// Timeout for each step of these tests, so that a test ends if its node hangs.
const TIMEOUT: Duration = Duration::from_secs(30);

fn clients() -> Arc<Clients> {
    Clients::new(Broker::blank(None).session(Rights::All), LAG_RECORDS)
}

/// Connects a client over two pipes with the given buffer sizes. Returns the client's writer and reader.
fn connect(clients: &Arc<Clients>, sent_bytes: usize, answered_bytes: usize) -> (DuplexStream, DuplexStream) {
    let (writer, node_reader) = duplex(sent_bytes);
    let (node_writer, reader) = duplex(answered_bytes);
    tokio::spawn(serve_client(
        clients.node.clone(),
        Box::new(node_reader),
        Box::new(node_writer),
        clients.clone(),
    ));
    (writer, reader)
}

fn message(bytes: usize) -> Vec<u8> {
    [format!("PUBLISH t {bytes}\n").into_bytes(), vec![b'x'; bytes]].concat()
}

/// Regression test: a client that does not read its answers must not block other clients' messages of more than 64 KiB.
#[tokio::test]
async fn clients_that_do_not_read_their_answers_do_not_block_the_large_messages_of_others() {
    /// Maximum number of unanswered commands of a connection.
    const ANSWERS: usize = 256;
    /// A message size above the maximum size of a submission.
    const LARGE_BYTES: usize = 300_000;
    let clients = clients();
    let mut connections = Vec::new();
    for _ in 0..LARGE_INPUTS {
        let (mut writer, mut reader) = connect(&clients, 4_096, 1);
        writer.write_all(b"PING\n").await.expect("the node reads it");
        // The pipe holds only one byte. So the node cannot finish this answer until the client reads the rest.
        reader.read_u8().await.expect("the answer's beginning");
        writer
            .write_all("PING\n".repeat(ANSWERS).as_bytes())
            .await
            .expect("the node reads it");
        connections.push((writer, reader));
    }
    let sends = connections.iter_mut().map(|(writer, _)| async {
        let message = message(LARGE_BYTES);
        let written = writer.write_all(&message);
        timeout(TIMEOUT, written)
            .await
            .is_ok_and(|written| written.is_ok())
    });
    let results = futures_util::future::join_all(sends).await;
    assert!(results.into_iter().all(|is_written| is_written));
    let (mut writer, reader) = connect(&clients, 4_096, 4_096);
    let mut answer = String::new();
    let mut reader = BufReader::new(reader);
    let large = message(100_000);
    let both = async { tokio::join!(writer.write_all(&large), reader.read_line(&mut answer)) };
    timeout(TIMEOUT, both)
        .await
        .expect("the node answers in time")
        .0
        .expect("the node reads it");
    assert_eq!(answer, "ERR not_leader\n");
}

#[tokio::test]
async fn open_batches_take_from_the_memory_budget_and_can_finish_when_it_is_used_up() {
    let clients = clients();
    let mut connections = Vec::new();
    let start = [b"BATCH 9\n".to_vec(), message(10_000).repeat(8)].concat();
    for _ in 0..LARGE_INPUTS {
        let (mut writer, reader) = connect(&clients, 4_096, 4_096);
        writer.write_all(&start).await.expect("the node reads it");
        connections.push((writer, reader));
    }
    let is_free = || {
        clients
            .node
            .input_budget()
            .reserve_large_input(1)
            .now_or_never()
            .is_some()
    };
    // Yield before the check, to reset Tokio's cooperative budget. A task that has used up this budget cannot acquire
    // even a free permit, so the assertion would pass for the wrong reason.
    tokio::task::yield_now().await;
    assert!(!is_free());

    let (mut writer, mut reader) = connections.remove(0);
    let written = timeout(TIMEOUT, writer.write_all(&message(100_000))).await;
    written
        .expect("no second permit is needed")
        .expect("the node reads it");
    let expected = format!("OK batch 9\n{}", "ERR not_leader\n".repeat(9));
    let mut answers = vec![0; expected.len()];
    reader.read_exact(&mut answers).await.expect("all answers");
    assert_eq!(answers, expected.as_bytes());
    assert!(is_free());
}
