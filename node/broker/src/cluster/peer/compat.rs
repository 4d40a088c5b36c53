//! Adapts answers for nodes of older releases, which close the connection on a frame that they cannot decode.

use wiber_protocol::rpc::{ForwardReply, MEMORY_FRAMES, PublishOutcome};

/// Returns `reply` in a form that a follower with the frame version `frames` can read. An older release takes a lack of
/// memory for the limit of topics, which also refuses a record without storing it.
pub(super) fn readable_reply(mut reply: ForwardReply, frames: u32) -> ForwardReply {
    if frames < MEMORY_FRAMES
        && let ForwardReply::Done(outcomes) = &mut reply
    {
        for outcome in outcomes {
            if *outcome == PublishOutcome::NoMemory {
                *outcome = PublishOutcome::TooManyTopics;
            }
        }
    }
    reply
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_follower_gets_no_outcome_that_it_cannot_decode() {
        let reply = |refusal| ForwardReply::Done(vec![PublishOutcome::Delayed, refusal]);
        let read = |frames| readable_reply(reply(PublishOutcome::NoMemory), frames);
        assert_eq!(read(MEMORY_FRAMES - 1), reply(PublishOutcome::TooManyTopics));
        assert_eq!(read(MEMORY_FRAMES), reply(PublishOutcome::NoMemory));
    }
}
