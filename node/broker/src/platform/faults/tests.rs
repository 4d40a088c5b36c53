use bytes::Bytes;
use futures_util::SinkExt as _;
use tokio::{sync::mpsc, time::timeout};
use tokio_util::sync::PollSender;

use super::{connection::WINDOW_BYTES, *};
use crate::platform::transport::FramesOut;

const SHORT: Duration = Duration::from_millis(50);
const LONG: Duration = Duration::from_secs(4);

fn fault_towards_n2(kind: FaultKind, amount: i32) -> Fault {
    Fault::new(kind, "n1", Some("n2"), amount)
}

/// Returns both ends of a connection to `peer`, on a node that has `fault`.
fn connect(peer: &str, fault: Fault) -> (Faults, FramesOut, mpsc::Receiver<Bytes>) {
    let faults = Faults::default();
    faults.set(fault).unwrap();
    let (sender, arrived) = mpsc::channel(1);
    let out = PollSender::new(sender).sink_map_err(std::io::Error::other);
    let out = faults.with_delay_queue(Box::pin(out), Arc::new(name_crc(peer).into()));
    (faults, out, arrived)
}

async fn send_all(out: &mut FramesOut) {
    for number in 0..200_u8 {
        out.send(vec![number].into()).await.unwrap();
    }
}

async fn expect_all(arrived: &mut mpsc::Receiver<Bytes>) {
    let until = Instant::now() + LONG;
    for number in 0..200_u8 {
        assert_eq!(
            timeout_at(until, arrived.recv()).await.unwrap().unwrap()[0],
            number
        );
    }
}

#[tokio::test]
async fn the_delays_of_frames_overlap() {
    let (_, mut out, mut arrived) = connect("n2", fault_towards_n2(FaultKind::Delay, 100));
    let began = Instant::now();
    send_all(&mut out).await;
    expect_all(&mut arrived).await;
    assert!(began.elapsed() >= Duration::from_millis(100));
}

#[tokio::test]
async fn healing_delivers_the_held_frames_at_once_and_in_order() {
    for fault in [
        fault_towards_n2(FaultKind::Cut, 1),
        fault_towards_n2(FaultKind::Delay, 5_000),
        fault_towards_n2(FaultKind::Loss, 90),
    ] {
        let (faults, mut out, mut arrived) = connect("n2", fault.clone());
        send_all(&mut out).await;
        tokio::time::sleep(SHORT).await;
        assert!(arrived.is_empty() || fault.kind == FaultKind::Loss);
        faults.set(fault.healed()).unwrap();
        expect_all(&mut arrived).await;
    }
}

#[tokio::test]
async fn a_cut_leaves_other_links_alone() {
    let (_, mut out, mut arrived) = connect("n3", fault_towards_n2(FaultKind::Cut, 1));
    send_all(&mut out).await;
    expect_all(&mut arrived).await;
}

#[tokio::test]
async fn a_cut_holds_one_window_until_the_connection_is_closed() {
    let (_, mut out, mut arrived) = connect("n2", fault_towards_n2(FaultKind::Cut, 1));
    out.send(vec![0; WINDOW_BYTES as usize + 1].into()).await.unwrap();
    assert!(timeout(SHORT, out.send(vec![0].into())).await.is_err());
    drop(out);
    assert_eq!(timeout(LONG, arrived.recv()).await, Ok(None));
}
