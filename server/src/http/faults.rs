//! The routes that inject and heal faults.

use axum::{
    Json,
    extract::State,
    http::{StatusCode, request::Parts},
};
use wiber_api::{
    faults::{FaultsReport, HealReport, MAX_FAULTS, MAX_SECONDS, MAX_TEXT_CHARS, Playback, Scenario},
    injected,
};
use wiber_protocol::status::{Fault, FaultKind};

use super::body::JsonBody;
use crate::{
    openapi::{Routes, Section},
    request::{ApiError, GatewayState, NoParams, QueryOf, TextRule, from_params},
};

const KINDS: [(&str, FaultKind); 6] = [
    ("cut", FaultKind::Cut),
    ("delay", FaultKind::Delay),
    ("loss", FaultKind::Loss),
    ("disk", FaultKind::Disk),
    ("clock", FaultKind::Clock),
    ("freeze", FaultKind::Freeze),
];

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new(Section::Cluster)
        .for_operate("POST /api/faults/allow", allow)
        .summary("allow_faults", "Switch faults on")
        .details("Only under `wiber up` or `./dev run`, and from its machine. They stay on until it ends.")
        .errors(&[400])
        .for_look("GET /api/faults", list)
        .summary("list_faults", "List the injected faults")
        .for_operate("POST /api/faults", set)
        .summary("set_fault", "Inject or heal a fault")
        .details("The node must run with `--allow-faults`.")
        .errors(&[404])
        .for_operate("POST /api/faults/heal", heal)
        .summary("heal_faults", "Heal all faults")
        .for_operate("POST /api/faults/scenario", play)
        .summary("play_scenario", "Play a scenario")
        .details("Injects faults for some seconds, and times publishes to the topic `fault-studio`.")
        .errors(&[404])
}

async fn list(
    State(gateway): State<GatewayState>,
    request: Parts,
    _: QueryOf<NoParams>,
) -> Json<FaultsReport> {
    Json(FaultsReport {
        faults: gateway
            .cluster
            .view()
            .nodes
            .iter()
            .flat_map(injected::faults_of)
            .collect(),
        playback: gateway.player.playback(),
        can_allow: fault_key_for(&request).is_some(),
    })
}

async fn set(
    State(gateway): State<GatewayState>,
    _: QueryOf<NoParams>,
    JsonBody(fault): JsonBody<Fault>,
) -> Result<Json<Fault>, ApiError> {
    gateway.player.faults.set(&fault).await?;
    Ok(Json(fault))
}

/// Returns the key that enables fault injection. Returns `None` unless the request comes from the gateway's own machine
/// and the environment contains the key.
fn fault_key_for(request: &Parts) -> Option<String> {
    request
        .extensions
        .get::<super::access::IsLocal>()
        .filter(|is_local| is_local.0)?;
    std::env::var(wiber_protocol::status::FAULTS_KEY_VARIABLE).ok()
}

async fn allow(
    State(gateway): State<GatewayState>,
    request: Parts,
    query: QueryOf<NoParams>,
) -> Result<Json<FaultsReport>, ApiError> {
    let refusal = || {
        ApiError::new(
            if std::env::var_os(wiber_protocol::status::FAULTS_KEY_VARIABLE).is_some() {
                StatusCode::FORBIDDEN
            } else {
                StatusCode::BAD_REQUEST
            },
            "Faults can be switched on only under `wiber up` or `./dev run`, from its machine. Start with --allow-faults.",
        )
    };
    gateway
        .player
        .faults
        .allow(&fault_key_for(&request).ok_or_else(refusal)?)
        .await?;
    Ok(list(State(gateway), request, query).await)
}

async fn heal(
    State(gateway): State<GatewayState>,
    _: QueryOf<NoParams>,
) -> Result<Json<HealReport>, ApiError> {
    let not_healed = gateway.player.heal_everything().await?;
    Ok(Json(HealReport { not_healed }))
}

async fn play(
    State(gateway): State<GatewayState>,
    _: QueryOf<NoParams>,
    JsonBody(scenario): JsonBody<Scenario>,
) -> Result<Json<Playback>, ApiError> {
    Ok(Json(gateway.player.play(scenario).await?))
}

from_params!(Fault {
    kind: one_of(&KINDS) => given,
    node: required_text(),
    to: text(),
    amount: parsed("a whole number of 32 bits", |value| value.as_i64()?.try_into().ok()) => given,
} then check_fault);

fn check_fault(fault: &Fault) -> Result<(), ApiError> {
    fault.check().map_err(|why| ApiError::invalid(format!("{why}.")))
}

const SHORT_TEXT_RULE: TextRule = ("a string of at most 1,000 characters", |text| {
    text.chars().count() <= MAX_TEXT_CHARS
});

from_params!(Scenario {
    title: text_that(SHORT_TEXT_RULE) => given,
    watch: text_that(SHORT_TEXT_RULE),
    seconds: number_in(1..=MAX_SECONDS) => given,
    faults: objects(),
    lasting: optional_objects().unwrap_or_default(),
} then check_fault_count);

fn check_fault_count(scenario: &Scenario) -> Result<(), ApiError> {
    if scenario.faults.len() + scenario.lasting.len() > MAX_FAULTS {
        return Err(ApiError::invalid(format!(
            "A scenario has at most {MAX_FAULTS} faults."
        )));
    }
    Ok(())
}
