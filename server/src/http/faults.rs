//! The routes that inject and heal faults.

use axum::{Json, extract::State};
use wiber_api::{
    faults::{FaultsReport, HealReport, MAX_FAULTS, MAX_SECONDS, MAX_TEXT_CHARS, Playback, Scenario},
    injected,
};
use wiber_protocol::status::{Fault, FaultKind};

use super::body::JsonBody;
use crate::{
    openapi::{Route, Routes, Section},
    request::{ApiError, FromParams, GatewayState, NoParams, Params, QueryOf},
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
    Routes::new()
        .add(
            list,
            Route::get("/api/faults", "list_faults").summary(Section::Cluster, "List the injected faults"),
        )
        .add(
            set,
            Route::post("/api/faults", "set_fault")
                .summary(Section::Cluster, "Inject or heal a fault")
                .details("The node must run with `--allow-faults`.")
                .errors(&[404]),
        )
        .add(
            heal,
            Route::post("/api/faults/heal", "heal_faults").summary(Section::Cluster, "Heal all faults"),
        )
        .add(
            play,
            Route::post("/api/faults/scenario", "play_scenario")
                .summary(Section::Cluster, "Play a scenario")
                .details("Injects faults for some seconds, and times publishes to the topic `fault-studio`.")
                .errors(&[404]),
        )
}

async fn list(State(gateway): State<GatewayState>, _: QueryOf<NoParams>) -> Json<FaultsReport> {
    Json(FaultsReport {
        faults: gateway
            .cluster
            .view()
            .nodes
            .iter()
            .flat_map(injected::faults_of)
            .collect(),
        playback: gateway.player.playback(),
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

fn missing(name: &str) -> ApiError {
    ApiError::invalid(format!("`{name}` is missing."))
}

impl FromParams for Fault {
    const NAMES: &'static [&'static str] = &["kind", "node", "to", "amount"];

    fn from_params(params: &Params) -> Result<Self, ApiError> {
        let amount = params.parsed("amount", "a whole number of 32 bits", |value| {
            value.as_i64()?.try_into().ok()
        })?;
        let fault = Self {
            kind: params.one_of("kind", &KINDS)?.ok_or_else(|| missing("kind"))?,
            node: params.required_text("node")?,
            to: params.text("to")?,
            amount: amount.ok_or_else(|| missing("amount"))?,
        };
        fault
            .check()
            .map_err(|why| ApiError::invalid(format!("{why}.")))?;
        Ok(fault)
    }
}

impl FromParams for Scenario {
    const NAMES: &'static [&'static str] = &["title", "watch", "seconds", "faults"];

    fn from_params(params: &Params) -> Result<Self, ApiError> {
        let accepted = format!("a string of at most {MAX_TEXT_CHARS} characters");
        let text = |name| {
            params.parsed(name, &accepted, |value| {
                value
                    .as_str()
                    .filter(|text| text.chars().count() <= MAX_TEXT_CHARS)
                    .map(str::to_owned)
            })
        };
        let faults = params.objects("faults")?;
        if faults.len() > MAX_FAULTS {
            return Err(ApiError::invalid(format!(
                "A scenario has at most {MAX_FAULTS} faults."
            )));
        }
        Ok(Self {
            title: text("title")?.ok_or_else(|| missing("title"))?,
            watch: text("watch")?,
            seconds: params
                .number_in("seconds", 1..=MAX_SECONDS)?
                .ok_or_else(|| missing("seconds"))?,
            faults,
        })
    }
}
