//! Warns of a name such as `dm:*` or `orders*`, which looks like a pattern but matches only itself. Such a name is valid,
//! so the command goes on.

use clap::ArgMatches;
use wiber_protocol::topic_op::CONVERSATION_PREFIX;

use crate::output::warn;

/// The ids of the arguments that select topics, queues or keys, in all commands.
const SELECTING_ARGUMENTS: [&str; 5] = ["topic", "topics", "pattern", "queue", "keys"];

pub(super) fn warn_of_literal_wildcards(mut matches: &ArgMatches) {
    // The innermost command also has the global arguments of the outer ones.
    while let Some((_, inner)) = matches.subcommand() {
        matches = inner;
    }
    let names = matches
        .ids()
        .filter(|id| SELECTING_ARGUMENTS.contains(&id.as_str()))
        .filter_map(|id| matches.get_raw(id.as_str()))
        .flatten();
    for warning in names.filter_map(|name| warning(name.to_str()?)) {
        warn(&warning);
    }
}

fn warning(name: &str) -> Option<String> {
    let has_wildcard = |part: &str| part.contains('*') || part.ends_with('>') && !part.contains('<');
    let part = name
        .split('.')
        .find(|part| part.len() > 1 && has_wildcard(part))?;
    let advice = if name.starts_with(CONVERSATION_PREFIX) {
        "For all conversations, take the topics that begin with dm: from `wiber sub '>'` or `wiber topics`; \
         for one person's, use `wiber dm list NAME`"
    } else {
        "Write a pattern like 'orders.*' or 'orders.>'"
    };
    Some(format!(
        "`{part}` is no pattern and is taken literally: * and > are wildcards only as a whole part between dots. {advice}"
    ))
}
