//! Tells the backend who is present in a room.

use std::{sync::Arc, time::Duration};

use tokio::{sync::OnceCell, time::sleep};
use wiber_client::{Client, witness::Witness};
use wiber_protocol::chat::rooms::ParticipantPage;

use super::People;

/// A gateway that begins to listen needs this long to hear from the other gateways.
const GREETING_TIME: Duration = Duration::from_millis(500);

/// A gateway without a port for users listens to the other gateways only from the first question on.
#[derive(Clone)]
pub(crate) struct PresenceLookup {
    people: Arc<OnceCell<Arc<People>>>,
    client: Client,
    witness: Witness,
}

impl PresenceLookup {
    pub(crate) fn new(people: Option<Arc<People>>, client: Client, witness: Witness) -> Self {
        Self {
            people: OnceCell::new_with(people).into(),
            client,
            witness,
        }
    }

    pub(crate) async fn add_presence(&self, room: &str, page: &mut ParticipantPage) {
        let start = async || {
            let people = People::start(self.client.clone(), self.witness.clone(), |_| Vec::new(), |_| {});
            sleep(GREETING_TIME).await;
            Arc::new(people)
        };
        let people = self.people.get_or_init(start).await;
        let _attendance = people.attend().await;
        people.add_presence(room, page);
    }
}
