//! Publishes a message and receives it again. The first argument is the address of a node.

use wiber_client::{Client, Publish, SubscriptionEvent};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let address = std::env::args().nth(1);
    let client = Client::connect(address.as_deref().unwrap_or("127.0.0.1:9101")).await?;

    let published = client.send(&Publish::new("lobby", "hello")).await?;

    let mut lobby = client.subscribe("lobby", published.offset)?;
    loop {
        if let SubscriptionEvent::Record(record) = lobby.next().await {
            println!("{}: {}", record.offset, record.text);
            return Ok(());
        }
    }
}
