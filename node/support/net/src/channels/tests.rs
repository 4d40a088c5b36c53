//! Tests both sides of a connection with channels, over a pipe in memory.

use futures_util::{FutureExt as _, future::join_all};
use tokio::{
    io::{duplex, split},
    sync::mpsc,
    task::JoinHandle,
};

use super::*;

fn connected_pair() -> (ChannelOpener, mpsc::Receiver<Channel>, JoinHandle<()>) {
    let (near, far) = duplex(4_096);
    let ((input, output), (far_input, far_output)) = (split(near), split(far));
    let (tell, accepted) = mpsc::channel(64);
    let node = tokio::spawn(serve(far_input, far_output, move |channel| {
        assert!(tell.try_send(channel).is_ok());
    }));
    (ChannelOpener::start(input, output), accepted, node)
}

#[tokio::test]
async fn a_channel_that_nobody_reads_takes_one_small_frame_and_delays_no_other() {
    let (opener, mut accepted, _node) = connected_pair();
    let _unread = opener.open().unwrap();
    let mut stalled = accepted.recv().await.unwrap();
    let bytes: Vec<u8> = (0..=250).cycle().take(300_000).collect();
    assert_eq!(stalled.write(&bytes).await.unwrap(), 512);
    let mut transfers = Vec::new();
    for _ in 0..20 {
        let (mut near, mut far, bytes) = (opener.open().unwrap(), accepted.recv().await.unwrap(), &bytes);
        transfers.push(async move {
            let mut received = Vec::new();
            let sending = async move { far.write_all(bytes).await };
            tokio::try_join!(sending, near.read_to_end(&mut received)).unwrap();
            assert!(received == *bytes);
        });
    }
    join_all(transfers).await;
    assert!(stalled.write(&bytes).now_or_never().is_none());
}

#[tokio::test]
async fn a_channel_closes_with_its_other_side_and_with_the_connection() {
    let (opener, mut accepted, node) = connected_pair();
    let (first, mut second) = (opener.open().unwrap(), opener.open().unwrap());
    let (far_first, far_second) = (accepted.recv().await.unwrap(), accepted.recv().await.unwrap());
    drop(first);
    far_first.closed().await;
    assert!(far_second.closed().now_or_never().is_none());
    node.abort();
    far_second.closed().await;
    assert!(!matches!(second.read(&mut [0]).await, Ok(1)));
    assert!(opener.open().is_none());
}

#[tokio::test]
async fn a_silent_node_ends_all_channels() {
    let (near, _far) = duplex(4_096);
    let (input, output) = split(near);
    let mut channel = ChannelOpener::start(input, output).open().unwrap();
    assert_eq!(
        channel.read(&mut [0]).await.unwrap_err().kind(),
        io::ErrorKind::TimedOut
    );
}

#[test]
fn data_beyond_the_grant_and_a_reused_channel_are_refused() {
    let shared = Arc::<Shared>::default();
    let data = |bytes| shared.receive(FrameKind::Data, 1, bytes, vec![0; bytes]).is_ok();
    let _channel = shared.receive(FrameKind::Open, 1, 0, Vec::new()).unwrap();
    assert_eq!([data(513), data(1), data(1)], [false, true, false]);
    assert!(shared.receive(FrameKind::Open, 1, 0, Vec::new()).is_err());
}
