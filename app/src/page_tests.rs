//! Tests of the server functions and of the HTML that the server renders. The HTML has to be complete without wasm.

use std::sync::{Arc, Mutex};

use axum::{
    body::{Body, to_bytes},
    http::{Request, StatusCode, header},
    response::IntoResponse,
};
use leptos::prelude::*;
use wiber_api::{
    fixture::{
        at_positions, clocks_agree, cluster, killed_node, live_node, one_wrong_clock, unstarted_node,
        unsynchronised, with_members, with_other_folder,
    },
    service::{
        ActionDone, ActionReport, ClusterService, HistoryPage, MemberChange, MembersReport, NodeAction,
        PublishReport, PublishRequest, ServiceError, ServiceFuture, StartReport,
    },
    view::{ClusterView, NodeView},
};
use wiber_protocol::status::{ClockFault, InjectedFault, Role};

use crate::{App, shell};

/// A fake gateway whose view of the cluster never changes. It records the actions that are requested, and rejects
/// actions on unknown nodes.
struct FakeService {
    view: ClusterView,
    actions: Mutex<Vec<(String, NodeAction)>>,
}

impl FakeService {
    fn with_nodes(nodes: &[NodeView]) -> Arc<Self> {
        Arc::new(Self {
            view: cluster(nodes),
            actions: Mutex::default(),
        })
    }
}

fn unavailable<'a, T: 'a>() -> ServiceFuture<'a, T> {
    Box::pin(async {
        Err(ServiceError::Unavailable(
            "No node of the cluster is running.".into(),
        ))
    })
}

impl ClusterService for FakeService {
    fn view(&self) -> ClusterView {
        self.view.clone()
    }

    fn start_cluster(&self) -> ServiceFuture<'_, StartReport> {
        unavailable()
    }

    fn act(&self, node: String, action: NodeAction) -> ServiceFuture<'_, ActionReport> {
        Box::pin(async move {
            if self.view.node(&node).is_none() {
                return Err(ServiceError::UnknownNode(format!("There is no node {node}.")));
            }
            self.actions
                .lock()
                .expect("no test panics while holding the lock")
                .push((node.clone(), action));
            Ok(ActionReport {
                status: "ok".into(),
                node,
                action: ActionDone::Killed,
            })
        })
    }

    /// Rejects every membership change. The error text contains the request, so that tests can check it.
    fn change_members(&self, change: MemberChange) -> ServiceFuture<'_, MembersReport> {
        Box::pin(async move { Err(ServiceError::MembersConflict(format!("{change:?}"))) })
    }

    fn clock_fault(&self, node: String, fault: ClockFault) -> ServiceFuture<'_, InjectedFault> {
        Box::pin(async move {
            fault.check().map_err(ServiceError::Invalid)?;
            let allowed = self
                .view
                .node(&node)
                .is_some_and(crate::time::faults::accepts_clock_faults);
            if !allowed {
                return Err(ServiceError::Forbidden(format!(
                    "{node} was not started with --allow-faults."
                )));
            }
            Ok(InjectedFault {
                skew_ms: fault.skew_ms.unwrap_or(0.0),
                drift_ppm: fault.drift_ppm.unwrap_or(0.0),
                offset_ms: fault.skew_ms.unwrap_or(0.0),
            })
        })
    }

    fn publish(&self, _: String, _: PublishRequest) -> ServiceFuture<'_, PublishReport> {
        unavailable()
    }

    fn history(&self, _: String, _: usize) -> ServiceFuture<'_, HistoryPage> {
        unavailable()
    }
}

/// Renders the page at `path`. Returns the HTML that a browser without wasm receives.
async fn page(path: &str, nodes: &[NodeView]) -> String {
    // Listing the routes makes Leptos spawn its tasks on tokio, as on the real server. Do it only once: during the
    // listing, Leptos loads no resources in the whole process, so a concurrent test would wait forever for its page.
    static ROUTES_LISTED: std::sync::Once = std::sync::Once::new();
    ROUTES_LISTED.call_once(|| drop(leptos_axum::generate_route_list(App)));
    let service: Arc<dyn ClusterService> = FakeService::with_nodes(nodes);
    let options = LeptosOptions::builder().output_name("wiber").build();
    let render = leptos_axum::render_app_async_with_context(
        move || provide_context(service.clone()),
        move || {
            let files = crate::PageFiles {
                stylesheet: "/pkg/wiber.css".to_owned(),
                script_and_wasm: Some(("/pkg/wiber.js".to_owned(), "/pkg/wiber.wasm".to_owned())),
            };
            shell(options.clone(), &files)
        },
    );
    let response = render(
        Request::get(path)
            .body(Body::empty())
            .expect("the request is valid"),
    )
    .await;
    let body = to_bytes(response.into_body(), usize::MAX)
        .await
        .expect("the body is complete");
    String::from_utf8(body.to_vec()).expect("the page is UTF-8")
}

/// Calls a server function. Returns the HTTP status, and the response body or the URL of the redirect.
async fn call(
    service: &Arc<FakeService>,
    name: &str,
    content_type: &str,
    accept: &str,
    body: &'static str,
) -> (StatusCode, String) {
    let request = Request::post(format!("/api/fn/{name}"))
        .header(header::CONTENT_TYPE, content_type)
        .header(header::ACCEPT, accept)
        .header(header::REFERER, "http://localhost/")
        .body(Body::from(body))
        .expect("the request is valid");
    let service: Arc<dyn ClusterService> = service.clone();
    let response =
        leptos_axum::handle_server_fns_with_context(move || provide_context(service.clone()), request)
            .await
            .into_response();
    let status = response.status();
    let location = response
        .headers()
        .get(header::LOCATION)
        .and_then(|to| to.to_str().ok())
        .map(str::to_owned);
    let body = to_bytes(response.into_body(), usize::MAX)
        .await
        .expect("the body is complete");
    (
        status,
        location.unwrap_or_else(|| String::from_utf8_lossy(&body).into_owned()),
    )
}

const JSON: &str = "application/json";
const FORM: &str = "application/x-www-form-urlencoded";

#[tokio::test]
async fn the_cluster_page_is_complete_without_wasm() {
    let nodes = [
        at_positions(live_node("n1", Role::Follower, 7), [281, 281, 288, 293]),
        at_positions(live_node("n2", Role::Leader, 7), [284, 286, 291, 297]),
        killed_node("n3", false),
    ];
    let page = page("/", &nodes).await;
    for said in [
        "leads term 7",
        "2 of 3 alive",
        "aria-label=\"n1: log start 0, applied 281, commit 281, flushed 288, last 293, term 7 from entry 230\"",
        "4\u{a0}entries behind.",
        "data-index=\"297\"",
        "as of 41\u{a0}s ago",
        "action=\"/api/fn/node_action\"",
        "SIGKILL: n2 ends at once. Leaves 1 of 3: no quorum.",
        "value=\"kill\"",
    ] {
        assert!(page.contains(said), "{said:?} is not on the page");
    }
}

#[tokio::test]
async fn every_state_has_its_headline() {
    let candidate = live_node("n1", Role::Candidate, 8);
    let cases: [(&[NodeView], &str); 3] = [
        (&[], "No nodes are known"),
        (
            &[unstarted_node("n1"), unstarted_node("n2"), unstarted_node("n3")],
            "Three nodes, none of them running",
        ),
        (
            &[candidate, killed_node("n2", false), killed_node("n3", false)],
            "No quorum.",
        ),
    ];
    for (nodes, headline) in cases {
        assert!(page("/", nodes).await.contains(headline), "{headline}");
    }
}

#[tokio::test]
async fn the_error_of_a_submitted_form_is_shown() {
    let service = FakeService::with_nodes(&[unstarted_node("n1")]);
    let (status, back_to) = call(&service, "node_action", FORM, "text/html", "node=n9&action=kill").await;
    assert_eq!(status, StatusCode::FOUND);
    let path = back_to
        .strip_prefix("http://localhost")
        .expect("the form redirects back to its page");
    assert!(
        page(path, &[unstarted_node("n1")])
            .await
            .contains("There is no node n9.")
    );
}

#[tokio::test]
async fn a_form_and_a_json_body_have_the_same_effect() {
    let service = FakeService::with_nodes(&[live_node("n1", Role::Leader, 1)]);
    let form = call(&service, "node_action", FORM, "text/html", "node=n1&action=kill").await;
    assert_eq!(form, (StatusCode::FOUND, "http://localhost/?".to_owned()));
    let (status, body) = call(
        &service,
        "node_action",
        JSON,
        JSON,
        r#"{"node":"n1","action":"kill"}"#,
    )
    .await;
    assert_eq!(
        (status, body.as_str()),
        (StatusCode::OK, r#"{"status":"ok","node":"n1","action":"killed"}"#)
    );
    let actions = service
        .actions
        .lock()
        .expect("no test panics while holding the lock")
        .clone();
    assert_eq!(
        actions,
        [
            ("n1".to_owned(), NodeAction::Kill),
            ("n1".to_owned(), NodeAction::Kill)
        ]
    );
}

#[tokio::test]
async fn a_failed_call_returns_a_status_and_a_detail() {
    let service = FakeService::with_nodes(&[live_node("n1", Role::Leader, 1)]);
    let answers = [
        (
            "node_action",
            r#"{"node":"n9","action":"kill"}"#,
            StatusCode::NOT_FOUND,
        ),
        (
            "node_action",
            r#"{"node":"n1","action":"explode"}"#,
            StatusCode::UNPROCESSABLE_ENTITY,
        ),
        ("node_action", "", StatusCode::UNPROCESSABLE_ENTITY),
        ("start_cluster", "{}", StatusCode::SERVICE_UNAVAILABLE),
        (
            "history",
            r#"{"convo":"alice:bob","count":5}"#,
            StatusCode::SERVICE_UNAVAILABLE,
        ),
    ];
    for (name, body, expected) in answers {
        let (status, answer) = call(&service, name, JSON, JSON, body).await;
        assert_eq!(status, expected, "{name} {body}");
        assert!(answer.contains("\"detail\":"), "{answer}");
    }
}

#[tokio::test]
async fn stopping_the_cluster_stops_only_running_nodes_that_can_be_started_again() {
    let mut elsewhere = live_node("n4", Role::Follower, 1);
    elsewhere.start_refusal = Some("n4 runs on box, not on this machine: start it there.".to_owned());
    let service = FakeService::with_nodes(&[
        live_node("n1", Role::Leader, 1),
        killed_node("n2", true),
        live_node("n3", Role::Follower, 1),
        elsewhere,
    ]);
    let (status, _) = call(&service, "stop_cluster", JSON, JSON, "{}").await;
    assert_eq!(status, StatusCode::OK);
    let actions = service
        .actions
        .lock()
        .expect("no test panics while holding the lock")
        .clone();
    assert_eq!(
        actions,
        [
            ("n1".to_owned(), NodeAction::Stop),
            ("n3".to_owned(), NodeAction::Stop)
        ]
    );
}

#[tokio::test]
async fn the_time_page_is_complete_without_wasm() {
    let page = page("/time", &one_wrong_clock()).await;
    for said in [
        "n3’s clock is outvoted:",
        " 5.000\u{a0}s ahead of the two that agree",
        "n3 is 5.000 s ahead of the two clocks that agree",
        "data-clock=\"n3\"",
        "data-agreement=\"outvoted\"",
        "actual +5,000.000",
        "+0.004",
        "±\u{a0}0.011",
        "rtt 0.021",
        "φ 0.2",
        "598 of 598 inside",
        "Yes: in all 3,588 estimates",
        "94,564,218",
        "no node has recorded a violation",
        "./dev run --allow-faults",
    ] {
        assert!(page.contains(said), "{said:?} is not on the page");
    }
    assert!(
        !page.contains("/api/fn/clock_fault"),
        "the page offers to inject clock faults although they are not allowed"
    );
}

#[tokio::test]
async fn every_state_of_the_clocks_has_its_headline() {
    let cases: [(&[NodeView], &str); 4] = [
        (&[], "No nodes are known"),
        (&[unstarted_node("n1")], "One clock, and its node does not run"),
        (&clocks_agree(), "3 of 3 clocks agree"),
        (&unsynchronised(), "n1 reaches 1 of 3 clocks"),
    ];
    for (nodes, headline) in cases {
        assert!(page("/time", nodes).await.contains(headline), "{headline}");
    }
}

#[tokio::test]
async fn a_clock_fault_can_be_injected_only_where_allowed() {
    let mut nodes = clocks_agree();
    if let Some(status) = &mut nodes[2].status {
        status.clock.faults_allowed = true;
    }
    let sent = page("/time", &nodes).await;
    assert!(sent.contains("action=\"/api/fn/clock_fault\""));
    assert!(sent.contains("Inject a clock fault into n3") && !sent.contains("Inject a clock fault into n1"));

    let service = FakeService::with_nodes(&nodes);
    let asked = r#"{"node":"n3","skew_ms":5000,"drift_ppm":-20.5}"#;
    assert_eq!(
        call(&service, "clock_fault", JSON, JSON, asked).await,
        (
            StatusCode::OK,
            r#"{"skew_ms":5000.0,"drift_ppm":-20.5,"offset_ms":5000.0}"#.to_owned()
        )
    );
    let form = "node=n3&skew_ms=-250.5&drift_ppm=0";
    let (status, _) = call(&service, "clock_fault", FORM, "text/html", form).await;
    assert_eq!(status, StatusCode::FOUND);
    let refusals = [
        (r#"{"node":"n1","skew_ms":1}"#, StatusCode::FORBIDDEN),
        (
            r#"{"node":"n3","drift_ppm":5000}"#,
            StatusCode::UNPROCESSABLE_ENTITY,
        ),
        (
            r#"{"node":"n3","skew_ms":"far"}"#,
            StatusCode::UNPROCESSABLE_ENTITY,
        ),
    ];
    for (asked, expected) in refusals {
        let (status, answer) = call(&service, "clock_fault", JSON, JSON, asked).await;
        assert_eq!(
            (status, answer.contains("\"detail\":")),
            (expected, true),
            "{answer}"
        );
    }
    let (_, back_to) = call(
        &service,
        "clock_fault",
        FORM,
        "text/html",
        "node=n1&skew_ms=1&drift_ppm=0",
    )
    .await;
    let path = back_to
        .strip_prefix("http://localhost/")
        .expect("the form redirects back to its page");
    let shown = page(&format!("/time{path}"), &nodes).await;
    assert!(shown.contains("n1 was not started with --allow-faults."));
}

#[tokio::test]
async fn a_node_that_is_no_member_is_shown_with_the_way_out() {
    let mut nodes = [
        with_other_folder(live_node("n1", Role::Learner, 7)),
        live_node("n2", Role::Leader, 7),
        live_node("n3", Role::Follower, 7),
    ];
    with_members(&mut nodes, &["n1", "n2", "n3"], 3);
    let page = page("/", &nodes).await;
    for said in [
        "2 of 3 alive",
        "n1, not a member",
        "another process has its name; stop one of them",
        "Remove n3",
    ] {
        assert!(page.contains(said), "{said:?} is not on the page");
    }
}

#[tokio::test]
async fn members_can_be_changed_with_a_form_and_the_refusal_is_shown() {
    let service = FakeService::with_nodes(&[live_node("n1", Role::Leader, 1)]);
    let refusals = [
        ("add_member", r#"{"id":"n4"}"#, r#"Add { id: \"n4\" }"#),
        (
            "add_member",
            r#"{"id":"n4","replaces":"n3"}"#,
            r#"Replace { id: \"n3\", with: \"n4\" }"#,
        ),
        ("remove_member", r#"{"id":"n3"}"#, r#"Remove { id: \"n3\" }"#),
    ];
    for (name, body, change) in refusals {
        let (status, answer) = call(&service, name, JSON, JSON, body).await;
        assert_eq!(status, StatusCode::CONFLICT);
        assert!(answer.contains(change), "{answer}");
    }
    let (_, back_to) = call(&service, "add_member", FORM, "text/html", "id=n4&replaces=").await;
    let path = back_to
        .strip_prefix("http://localhost")
        .expect("the form redirects back to its page");
    let shown = page(path, &[live_node("n1", Role::Leader, 1)]).await;
    assert!(shown.contains("Add { id: "), "{shown}");
}

#[tokio::test]
async fn an_unknown_path_shows_an_error() {
    assert!(page("/nowhere", &[]).await.contains("Page not found"));
}
