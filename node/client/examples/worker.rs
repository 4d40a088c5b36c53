//! A worker that publishes each job in capitals. The first argument is the address of a node.
use wiber_client::{Client, Publish, RecordDetails};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let address = std::env::args().nth(1).unwrap_or("127.0.0.1:9101".into());
    let words = Client::connect(&address).await?.queue("words");
    let shout = async |job: RecordDetails| Ok(Publish::new("shouted", job.text.to_uppercase()));
    Ok(words.worker().parallel(4).run(shout).await?)
}
