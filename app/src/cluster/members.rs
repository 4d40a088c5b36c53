//! The members of the cluster, with the forms that add, remove and replace them. Each form also works without wasm.

use leptos::{html, prelude::*, server_fn::ServerFn};
use wiber_api::{
    node_state::ClusterSummary,
    role::UserRole,
    words::{address, count_word, count_word_capital},
};
use wiber_protocol::status::{MemberStatus, Outlook};

use super::facts::ClusterSignals;
use crate::{
    api::{AddMember, RemoveMember, add_member, remove_member, submitted_form_error},
    prefix::prefixed,
    reactive::{call, derived, each_name, memo},
    role::has_role,
    ui::ErrorNote,
};

/// Describes what removing the member `id` would do.
fn describe_removal_effect(id: &str, summary: &ClusterSummary) -> String {
    let after = summary.quorum.after_removal(id).verdict();
    let voters = after.voters.len();
    let alive = after.voters.iter().filter(|voter| voter.is_present()).count();
    let majority = voters / 2 + 1;
    let failures = (after.outlook != Outlook::NoMajority).then_some(after.may_fail);
    let consequence = match (voters, failures) {
        (0, _) => return format!("{id} is the only voter and cannot be removed, only replaced."),
        (_, None) if alive >= majority => {
            return format!("{id} cannot be removed now: the other voters would have no quorum.");
        }
        (_, None) => {
            return format!(
                "{id} cannot be removed now: without it, {alive} of {voters} voters would run, and {majority} are needed."
            );
        }
        (1, _) => "One voter remains: if it fails, the cluster stops.".to_owned(),
        (_, Some(failures)) => format!(
            "{} voters remain, and {} of them may fail.",
            count_word_capital(voters),
            if failures == 0 {
                "none".to_owned()
            } else {
                count_word(failures)
            }
        ),
    };
    if summary.running.iter().any(|running| running == id) {
        format!("{consequence} The process of {id} keeps running until you stop it.")
    } else {
        consequence
    }
}

/// The list of members with the forms that change it. It is folded until a user opens it.
#[component]
pub fn Members(facts: ClusterSignals) -> impl IntoView {
    let members = facts.members;
    let names = memo(move || {
        members.with(|members| {
            let mut names: Vec<String> = members.0.iter().map(|member| member.id.clone()).collect();
            names.dedup();
            names
        })
    });
    let from_form = submitted_form_error(&[AddMember::PATH, RemoveMember::PATH]);
    let is_refused = from_form.is_some();
    view! {
        <details class="members small" hidden=move || names.with(Vec::is_empty) open=is_refused>
            <summary>"Change the members"</summary>
            <ul>{each_name(names, move |id| view! { <MemberLine id facts /> }.into_any())}</ul>
            <AddForm names facts />
            <ErrorNote error=derived(move || from_form.clone()) />
        </details>
    }
    .into_any()
}

/// Returns the address of a member, and whether it has a vote.
fn describe(member: &MemberStatus) -> String {
    let standing = if member.voter { "voter" } else { "learner" };
    if member.host.is_empty() {
        return standing.to_owned();
    }
    format!("{}, {standing}", address(&member.host, member.port))
}

/// One member. A click on its line shows what removing it would do, and the button that removes it.
#[component]
fn MemberLine(id: String, facts: ClusterSignals) -> impl IntoView {
    let name = StoredValue::new(id.clone());
    let described = memo(move || {
        facts.members.with(|members| {
            let member = members.0.iter().rfind(|member| member.id == name.get_value());
            member.map(describe)
        })
    });
    let consequence = memo(move || {
        facts
            .summary
            .with(|summary| describe_removal_effect(&name.get_value(), summary))
    });
    let remove = call(move || remove_member(name.get_value()));
    let submit = move |event: leptos::ev::SubmitEvent| {
        event.prevent_default();
        if !remove.pending().get_untracked() {
            remove.dispatch(());
        }
    };
    let error = derived(move || remove.value().get().and_then(Result::err));
    view! {
        <li>
            <details>
                <summary>
                    <b>{id.clone()}</b>
                    " "
                    <span class="m">{described}</span>
                    " "
                    <span class="word">"remove"</span>
                </summary>
                <form method="post" action=prefixed(RemoveMember::url()) aria-label=format!("Remove {id}") on:submit=submit>
                    <input type="hidden" name="id" value=id.clone() />
                    <p>{consequence}</p>
                    <button class="btn" disabled=!has_role(UserRole::Operate) aria-busy=move || remove.pending().get().to_string()>
                        {format!("Remove {id}")}
                    </button>
                </form>
            </details>
            <ErrorNote error />
        </li>
    }
    .into_any()
}

/// The form that adds a member, or replaces an existing member. The request stays open until the new member has become
/// a voter.
#[component]
fn AddForm(names: Memo<Vec<String>>, facts: ClusterSignals) -> impl IntoView {
    let (id, replaces) = (NodeRef::<html::Input>::new(), NodeRef::<html::Select>::new());
    let candidates = memo(move || {
        let mut nodes = facts.summary.with(|summary| summary.nodes.clone());
        names.with(|names| nodes.retain(|node| !names.contains(node)));
        nodes
    });
    let id_value = move || id.get_untracked().map_or_default(|id| id.value());
    let add = call(move || {
        let replaces = replaces.get_untracked().map(|replaces| replaces.value());
        add_member(id_value(), replaces)
    });
    let request = StoredValue::new(None::<ActionAbortHandle>);
    let submit = move |event: leptos::ev::SubmitEvent| {
        event.prevent_default();
        if !add.pending().get_untracked() {
            request.set_value(Some(add.dispatch(())));
        }
    };
    let cancel = move |_| {
        if let Some(request) = request.try_update_value(Option::take).flatten() {
            request.abort();
        }
    };
    let busy = move || add.pending().get();
    let progress = derived(move || {
        if busy() {
            let id = id_value();
            format!("Waiting for {id} to join: it has to run, and to copy the log before it votes.")
        } else {
            "The new node has to run. It copies the log before it votes.".to_owned()
        }
    });
    let error = derived(move || add.value().get().and_then(Result::err));
    Effect::new(move |_| {
        if let (Some(Ok(())), Some(id)) = (add.value().get(), id.get_untracked()) {
            id.set_value("");
        }
    });
    view! {
        <form class="add-member" method="post" action=prefixed(AddMember::url()) aria-label="Add a member" on:submit=submit>
            <label>
                "add" <input node_ref=id class="m" name="id" size="8" list="not-members" required autocomplete="off" />
            </label>
            <datalist id="not-members">
                {each_name(candidates, |id| view! { <option value=id></option> }.into_any())}
            </datalist>
            <label>
                "in place of"
                <select node_ref=replaces name="replaces">
                    <option value="">"nobody"</option>
                    {each_name(names, |id| view! { <option value=id.clone()>{id.clone()}</option> }.into_any())}
                </select>
            </label>
            <button class="btn" disabled=!has_role(UserRole::Operate) aria-busy=move || busy().to_string()>
                {derived(move || if busy() { "Adding" } else { "Add" })}
            </button>
            <button type="button" class="word" hidden=move || !busy() on:click=cancel>
                "cancel"
            </button>
            <span class="q" role="status">{progress}</span>
            <ErrorNote error />
        </form>
    }
    .into_any()
}

#[cfg(test)]
mod tests {
    use wiber_protocol::status::Role;

    use super::*;
    use wiber_api::{
        fixture::{killed_node, live_node, with_members},
        view::NodeView,
    };

    fn three_nodes() -> [NodeView; 3] {
        ["n1", "n2", "n3"].map(|id| live_node(id, Role::Follower, 7))
    }

    #[test]
    fn a_removal_says_how_many_of_the_others_may_fail() {
        let said = |nodes: &[NodeView], id| describe_removal_effect(id, &ClusterSummary::of_nodes(nodes));
        let nodes = three_nodes();
        assert!(said(&nodes, "n1").starts_with("Two voters remain, and none of them may fail."));
        let mut nodes = [&three_nodes()[..], &[live_node("n4", Role::Follower, 7)]].concat();
        with_members(&mut nodes, &["n1", "n2", "n3", "n4"], 4);
        assert_eq!(
            said(&nodes, "n1"),
            "Three voters remain, and one of them may fail. The process of n1 keeps running until you stop it."
        );
        nodes[3] = killed_node("n4", true);
        with_members(&mut nodes, &["n1", "n2", "n3", "n4"], 4);
        assert_eq!(
            said(&nodes, "n4"),
            "Three voters remain, and one of them may fail."
        );
    }

    #[test]
    fn a_removal_that_the_cluster_would_refuse_is_announced_as_such() {
        let mut nodes = three_nodes();
        nodes[2] = killed_node("n3", true);
        let said = |id| describe_removal_effect(id, &ClusterSummary::of_nodes(&nodes));
        assert_eq!(
            said("n2"),
            "n2 cannot be removed now: without it, 1 of 2 voters would run, and 2 are needed."
        );
        assert_eq!(said("n3"), "Two voters remain, and none of them may fail.");
        let mut alone = [live_node("n1", Role::Leader, 7)];
        with_members(&mut alone, &["n1"], 1);
        let said = describe_removal_effect("n1", &ClusterSummary::of_nodes(&alone));
        assert!(said.starts_with("n1 is the only voter"), "{said}");
    }
}
