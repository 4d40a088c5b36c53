//! Tells the backend who is present in a room, and an operator who is online.

use std::{collections::HashMap, sync::Arc, time::Duration};

use tokio::{sync::OnceCell, time::sleep};
use wiber_client::{Client, witness::Witness};
use wiber_protocol::chat::rooms::ParticipantPage;

use super::{ONLINE_CHANNEL, People};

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

    async fn people(&self) -> &People {
        let start = async || {
            let people = People::start(self.client.clone(), self.witness.clone(), |_| Vec::new(), |_| {});
            sleep(GREETING_TIME).await;
            Arc::new(people)
        };
        self.people.get_or_init(start).await
    }

    pub(crate) async fn add_presence(&self, room: &str, page: &mut ParticipantPage) {
        let people = self.people().await;
        let _attendance = people.attend().await;
        people.add_presence(room, page);
    }

    /// Returns the number of sockets that `user` has on all gateways.
    pub(crate) async fn socket_count_of(&self, user: &str) -> u64 {
        let people = self.people().await;
        let _attendance = people.attend().await;
        people
            .shared
            .presence
            .lock()
            .socket_count_of(ONLINE_CHANNEL, user) as u64
    }

    /// Returns the number of sockets on all gateways, for each online user whom `is_wanted` accepts.
    pub(crate) async fn sockets_of(&self, is_wanted: impl Fn(&str) -> bool) -> HashMap<String, u64> {
        let people = self.people().await;
        let _attendance = people.attend().await;
        let mut sockets = HashMap::new();
        for socket in people.presence(ONLINE_CHANNEL) {
            if is_wanted(&socket.user) {
                *sockets.entry(socket.user.clone()).or_default() += 1;
            }
            tokio::task::consume_budget().await;
        }
        sockets
    }
}
