//! `Client::connect` with a single address.

use wiber_client::{Client, ClientOptions, GroupOptions, Publish, SubscribeStart};

use crate::{
    cluster::{Cluster, TIMEOUT},
    library::with_timeout,
};

#[tokio::test(flavor = "multi_thread")]
async fn one_address_is_enough_for_groups_and_for_failover() {
    let mut cluster = Cluster::start(3);
    let given = cluster.follower();
    let options = ClientOptions {
        attempt_timeout: TIMEOUT,
        read_timeout: TIMEOUT,
        ..ClientOptions::default()
    };
    let client = Client::connect_with(cluster.address(given).to_string(), options)
        .await
        .unwrap();
    cluster.kill(given);
    client
        .send(&Publish::new("t", "hi").deadline(TIMEOUT))
        .await
        .unwrap();
    let group = GroupOptions::new().start(SubscribeStart::Beginning);
    let mut member = client.join("t", "g", group).unwrap();
    assert_eq!(with_timeout(member.next_record()).await.unwrap().text, "hi");

    let error = Client::connect(cluster.address(given).to_string())
        .await
        .unwrap_err();
    assert!(error.to_string().contains("refused"), "{error}");
}
