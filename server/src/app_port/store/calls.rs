//! Serves a user's call by its row in the table of calls.

use tokio::time::Instant;
use wiber_protocol::chat::calls::{Asked, Asker, Call, Rate, Request, Response, Unfit};

use super::Store;
use crate::app_port::{
    check::Turn, limits::RefusingRateLimit, refusal::Refusal, user::User, wire::command::Rpc,
};

/// Reads a call's arguments, and checks the user's claim, rate and tokens.
pub(crate) fn admit_call(user: &User, rpc: &Rpc) -> Result<Asked, Refusal> {
    let Some((call, rules)) = Call::of_users().find(|(call, _)| call.name == rpc.method) else {
        let names: Vec<&str> = Call::of_users().map(|(call, _)| call.name).collect();
        return Err(Refusal::not_available(&format!(
            "the calls are {}",
            names.join(", ")
        )));
    };
    if rules.needs_claim && !user.rights.read().calls.contains(&call.name) {
        user.try_consume(RefusingRateLimit::Reads)?;
        return Err(Refusal::CALL_NOT_CLAIMED);
    }
    let json = match &rpc.data[..] {
        b"" | b"null" => b"{}",
        json => json,
    };
    let asker = Asker::User {
        name: user.name(),
        is_granted: &|channel| rules.right.is_some_and(|right| user.may(right, channel)),
    };
    let outcome = call.ask(json, asker);
    if !matches!(outcome, Err(Unfit::Arguments(_))) {
        user.try_consume(match rules.rate {
            Rate::Messages => RefusingRateLimit::Messages,
            Rate::Typing => RefusingRateLimit::Typing,
            Rate::Reads => RefusingRateLimit::Reads,
        })?;
    }
    Ok(outcome?)
}

impl Store {
    /// Serves a request that [`admit_call`] has returned.
    pub(crate) async fn serve(
        &self,
        user: &User,
        mut request: Request,
        turn: &Turn,
    ) -> Result<Response, Refusal> {
        match request {
            Request::Amend(amendment) => {
                return self.amend(user, &amendment, turn).await.map(Response::Stored);
            }
            Request::Report(report) => return self.report(user, report).await.map(Response::Reported),
            Request::List { ref mut listable, .. } => *listable = user.rights.read().listable(),
            _ => {}
        }
        request.check()?;
        if request.is_change() {
            let mut cost = 0;
            let response = self.request(request, Instant::now(), &mut cost, Some).await;
            user.account.spend_cost(cost, Instant::now());
            return response;
        }
        let listed_room = match &request {
            Request::Participants { room, .. } => Some(room.clone()),
            _ => None,
        };
        let mut response = self.request_page(user, request, Some).await?;
        if let (Some(room), Response::Participants(page)) = (listed_room, &mut response) {
            self.people.add_presence(&room, page);
        }
        Ok(response)
    }
}
