//! The view of a conversation: the messages of one topic with their senders and their delivery states.
//!
//! The server renders the newest messages of the history, and a WebSocket delivers all later ones. The browser sends a
//! new message until the cluster acknowledges or refuses it (see [`state`]). Without wasm, the view is a list and a
//! form.

mod amended;
pub mod delivery;
mod forms;
pub mod line;
mod links;
mod list;
mod open;
pub mod state;

#[cfg(feature = "hydrate")]
mod deletions;
#[cfg(feature = "hydrate")]
pub(crate) mod keep;
#[cfg(feature = "hydrate")]
mod link;

use leptos::{prelude::*, server_fn::ServerFn};
use leptos_router::hooks::use_query_map;
use state::Transcript;
use wiber_api::{
    attention::SAMPLE_CHAT,
    role::UserRole,
    service::{Consistency, HistoryPage, MessageView},
    view::NodeView,
    words::percent_encode,
};
use wiber_protocol::chat::conversation::sorted_topic;

use self::delivery::OWN_ID_PREFIX;
use crate::{
    api::{self, ApiError, Publish},
    live::{Live, use_live},
    markup::Markup,
    pages,
    reactive::memo,
    reconnect::Link,
    rest,
    role::ServesUsers,
    ui::{
        early_input::typed_early,
        parts::{link as anchor, link_rel},
    },
};
#[cfg(feature = "hydrate")]
pub use link::resume_outboxes;
pub use open::OpenConversation;

/// The topic that is shown if the URL does not select one.
pub const DEFAULT_CONVO: &str = "lobby";
/// The number of messages that are read from the history when a conversation is opened.
pub const HISTORY_COUNT: usize = 50;

/// What the page around a chat adds to it.
#[derive(Clone, Copy, Default)]
pub struct ChatOptions {
    /// The person whose messenger shows the chat. Without one, the chat has a field for the sender.
    pub seat: Option<MessengerContext>,
    /// Whether the chat is a room, in which only a participant can write.
    pub is_room: bool,
    /// Locks the message field of a chat without a seat. It is true for a room, and until the kind of the topic is known.
    pub may_be_room: Option<Memo<bool>>,
    /// Whether each line has its time, and links to its sender and its replay.
    pub has_links: bool,
    /// Returns an operator's buttons for a message.
    pub tools: Option<fn(&MessageView) -> Markup>,
}

/// Returns an explanation if no node can answer a history request, and `None` otherwise. The page checks this before
/// each request, because the browser would log a failed request as an error.
fn unavailable_reason(live: Live) -> Option<String> {
    let nodes = live.nodes();
    let mut running = nodes.iter().filter(|node| node.process.is_running()).peekable();
    if running.peek().is_none() {
        return Some("No node of the cluster is running.".to_owned());
    }
    let is_out = |node: &NodeView| {
        node.live_status()
            .is_some_and(|status| status.out_of_service.is_some())
    };
    if running.clone().all(is_out) {
        return Some("No node of the cluster is in service.".to_owned());
    }
    // A node with term 0 has just started, or waits for the cluster to form. It cannot answer yet.
    let takes_part = |node: &NodeView| node.live_status().is_some_and(|status| status.term > 0);
    let may_be_asked = cfg!(feature = "ssr") || running.any(takes_part);
    (!may_be_asked).then(|| "No node of the cluster answers yet.".to_owned())
}

/// The context that the messenger (the Messages page) passes to a conversation that it embeds.
#[derive(Clone, Copy)]
pub struct MessengerContext {
    /// The number of this messenger. A page can show two messengers ("seats") side by side, one for each person.
    pub number: usize,
    pub person: StoredValue<String>,
    /// The other person, or the name of the room.
    pub other: StoredValue<String>,
    /// Whether the person looks into a room without being a participant.
    pub is_outsider: Memo<bool>,
    pub read_by_other: Memo<u64>,
    /// The offset of the newest message that was on the screen.
    pub seen: RwSignal<u64>,
    /// The person's read marker when the conversation was opened, if later messages were unread.
    pub unread_after: RwSignal<Option<u64>>,
    /// Whether real users may take part. The chat sets this.
    pub has_users: RwSignal<bool>,
    /// The link to the topic that the two people normally share, if a different topic is open.
    pub sorted_href: Memo<String>,
}

/// Returns the id of the field `sender`, or of the message box `say`.
fn field_id(name: &str, seat: Option<MessengerContext>) -> String {
    seat.map_or_else(|| name.to_owned(), |seat| format!("{name}-{}", seat.number))
}

/// Stores that `person` has read `topic` up to `offset`.
pub async fn mark_read(topic: &str, person: &str, offset: u64) -> Result<(), ApiError> {
    #[derive(serde::Serialize)]
    struct Marker<'a> {
        topic: &'a str,
        person: &'a str,
        offset: u64,
    }
    let body = rest::Body::json(&Marker {
        topic,
        person,
        offset,
    });
    rest::send::<serde::de::IgnoredAny>("POST", "/api/conversations/read", Some(body))
        .await
        .map(drop)
}

/// Shows the conversation `convo`. When `convo` changes, loads the new conversation and shows it instead.
#[component]
pub fn OneConversation(convo: Memo<String>, options: ChatOptions) -> impl IntoView {
    let seat = options.seat;
    if use_context() == Some(UserRole::Look) {
        return view! {
            <section class="conversation">
                <p class="nothing">"Messages are hidden. Reading and publishing them needs the role publish."</p>
            </section>
        }
        .into_any();
    }
    let live = use_live();
    let history = Resource::new_blocking(
        move || convo.get(),
        move |convo| async move {
            if let Some(detail) = untrack(|| unavailable_reason(live)) {
                return Err(ApiError {
                    detail,
                    status: Some(503),
                });
            }
            api::history(convo, HISTORY_COUNT).await
        },
    );
    view! {
        <section class="conversation" aria-label=move || format!("{}{}", convo.get(), ["", ", second person"][seat.map_or(0, |seat| seat.number)])>
            <Suspense fallback=move || view! { <p class="nothing loading">"Loading the conversation."</p> }>
                {move || Suspend::new(async move {
                    let history = history.await;
                    let convo = convo.get_untracked();
                    view! { <Loaded convo history options /> }
                })}
            </Suspense>
        </section>
    }
    .into_any()
}

/// The signals that the components of one conversation share.
#[derive(Clone, Copy)]
struct Context {
    live: Live,
    options: ChatOptions,
    convo: StoredValue<String>,
    transcript: RwSignal<Transcript>,
    link: RwSignal<Link>,
    /// The reason why no node delivers messages now; `None` while a node delivers them.
    stalled: RwSignal<Option<String>>,
    /// Whether the history comes from a strong or a local read. A local read may miss the newest messages. `None` if
    /// the read failed.
    consistency: RwSignal<Option<Consistency>>,
    /// Whether real users may take part: the gateway serves users, the chat is a room, or one of its messages was written
    /// outside a dashboard.
    has_users: Memo<bool>,
    /// Whether the viewer has chosen to write here.
    is_writing: RwSignal<bool>,
    sender: RwSignal<String>,
    draft: RwSignal<String>,
    /// Why the user's last message was not added to the outbox; `None` if it was added. Without wasm there is no
    /// outbox, and this holds the error of the publish request.
    send_error: RwSignal<Option<String>>,
    #[cfg(feature = "hydrate")]
    is_sending: StoredValue<bool>,
}

impl Context {
    /// Returns whether the viewer only looks. The message field is then locked.
    fn is_guarded(self) -> bool {
        self.has_users.get() && !self.is_writing.get()
    }
}

/// Returns the memo for [`Context::has_users`].
fn watch_for_users(convo: &str, transcript: RwSignal<Transcript>, options: ChatOptions) -> Memo<bool> {
    let serves_users = use_context().is_some_and(|ServesUsers(serves)| serves);
    let is_certain = options.is_room || serves_users && convo != SAMPLE_CHAT;
    // The manual's commands and the sample write into these two.
    let is_for_trying = [DEFAULT_CONVO, SAMPLE_CHAT].contains(&convo);
    let is_from_outside =
        |view: &MessageView| !view.is_event() && !view.message_id.starts_with(OWN_ID_PREFIX);
    let has_users = memo(move || {
        is_certain
            || options.may_be_room.is_some_and(|may| may.get())
            || !is_for_trying && transcript.read().stored().any(is_from_outside)
    });
    if let Some(seat) = options.seat {
        Effect::new(move |_| has_users.get().then(|| seat.has_users.set(true)));
    }
    has_users
}

#[component]
fn Loaded(convo: String, history: Result<HistoryPage, ApiError>, options: ChatOptions) -> impl IntoView {
    let seat = options.seat;
    let query = use_query_map();
    let named = query.with_untracked(|query| query.get("as"));
    let sender = seat
        .map(|seat| seat.person.get_value())
        .or(named)
        .unwrap_or_default();
    let (transcript, consistency, read_error) = match history {
        Ok(page) => (
            Transcript::from_history(page.messages),
            Some(page.consistency),
            None,
        ),
        Err(error) => (Transcript::default(), None, Some(error.detail)),
    };
    let is_valid = wiber_protocol::line::check_topic(&convo).is_ok();
    let transcript = RwSignal::new(transcript);
    let context = Context {
        live: use_live(),
        options,
        convo: StoredValue::new(convo.clone()),
        transcript,
        has_users: watch_for_users(&convo, transcript, options),
        is_writing: RwSignal::new(false),
        link: RwSignal::new(Link::default()),
        stalled: RwSignal::new(None),
        consistency: RwSignal::new(consistency),
        sender: RwSignal::new(typed_early(&field_id("sender", seat)).unwrap_or(sender)),
        draft: RwSignal::new(typed_early(&field_id("say", seat)).unwrap_or_default()),
        send_error: RwSignal::new(api::submitted_form_error(&[Publish::PATH]).map(|error| error.detail)),
        #[cfg(feature = "hydrate")]
        is_sending: StoredValue::new(false),
    };
    #[cfg(feature = "hydrate")]
    if is_valid {
        link::keep_current(context);
        deletions::watch_for_deletions(context);
    }
    OpenConversation::register(context);
    let title = if options.has_links {
        let name = seat.map_or_else(|| "Messages".to_owned(), |seat| seat.other.get_value());
        let href = pages::topic(&convo) + "#find";
        let rel = link_rel(&href);
        view! { <h2>{name}</h2><p><a href=href rel=rel>"search them"</a></p> }.into_any()
    } else {
        let name = memo(move || context.convo.get_value());
        view! { <h2>{anchor("", memo(move || conversation_href(&name.read(), context)), name)}</h2> }
            .into_any()
    };
    view! {
        <div class="title">{title}{is_valid.then(|| view! { <ConnectionState context /> })}</div>
        <div class="set">
            {list::messages(context, read_error)}
            {sorted_topic(&convo).map_or_else(|| forms::composer(context), |sorted| shared_topic_notice(sorted, context))}
        </div>
    }
}

/// Returns the link to the page of `convo`. The link passes the current sender in `?as=`.
fn conversation_href(convo: &str, context: Context) -> String {
    let page = pages::chat(convo);
    let separator = if page.contains('?') { '&' } else { '?' };
    format!("{page}{separator}as={}", percent_encode(&context.sender.read()))
}

/// Renders a link to `sorted`, the usual topic for these two people. If they have another topic open, the link replaces
/// the message form, so that their history stays in one topic.
fn shared_topic_notice(sorted: String, context: Context) -> AnyView {
    let sorted = memo(move || sorted.clone());
    let href = context.options.seat.map_or_else(
        || memo(move || conversation_href(&sorted.read(), context)),
        |seat| seat.sorted_href,
    );
    view! { <p class="elsewhere">"These two people write to each other in "{anchor("", href, sorted)}"."</p> }
        .into_any()
}

/// Shows the state of the connection, and a note if the newest messages may be missing.
#[component]
fn ConnectionState(context: Context) -> impl IntoView {
    let words = move || match (context.link.get(), context.stalled.get()) {
        _ if context.live.paused() => "paused".to_owned(),
        (Link::Live, Some(_)) => "no node answers".to_owned(),
        (link, _) => link.label(),
    };
    let state = move || match (context.link.get(), context.stalled.with(Option::is_some)) {
        (Link::Live, true) => "stalled",
        (link, _) => link.state(),
    };
    let why = move || context.stalled.get().filter(|_| context.link.get() == Link::Live);
    // Warn about a local read only while the cluster has no majority. With a majority, the socket delivers any messages
    // that the local read missed.
    let local = move || {
        context.consistency.get() == Some(Consistency::Local)
            && !wiber_api::node_state::ClusterSummary::of_nodes(&context.live.nodes()).has_quorum()
    };
    view! {
        <span class="end link" role="status" data-link=state title=why>
            <span hidden=move || !local() title="No majority answered when the history was read.">
                "read from one node, may be out of date; "
            </span>
            {words}
        </span>
    }
}
