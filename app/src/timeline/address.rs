//! The user's timeline settings, and how the URL encodes them. An invalid parameter falls back to its default. Pure
//! functions.

use wiber_api::words::percent_encode;

use super::{
    filter::{Filter, Layer},
    scale::Axis,
    trace::EventId,
};

/// The zoom levels, in percent.
pub const ZOOMS: [i64; 5] = [25, 50, 100, 200, 400];
/// The latest valid time, which is in the year 2286. This limit prevents overflow when times are added.
const LATEST_MS: i64 = 10_000_000_000_000;

/// The cluster time in the middle of the diagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// `at=<ms>`, the form that links from other pages use. The timeline selects the event nearest to this time.
    Linked { ms: i64 },
    /// `at=<ms>.<µs>`, after the user has paused or moved the diagram.
    Exact { us: i64 },
}

impl Moment {
    pub fn us(self) -> i64 {
        match self {
            Self::Linked { ms } => ms * 1_000,
            Self::Exact { us } => us,
        }
    }

    pub fn parse(text: &str) -> Option<Self> {
        let below = |text: &str, bound| {
            text.parse::<i64>()
                .ok()
                .filter(|number| (0..bound).contains(number))
        };
        Some(match text.split_once('.') {
            None => Self::Linked {
                ms: below(text, LATEST_MS)?,
            },
            Some((ms, us)) => Self::Exact {
                us: below(ms, LATEST_MS)? * 1_000 + below(us, 1_000)?,
            },
        })
    }

    fn text(self) -> String {
        match self {
            Self::Linked { ms } => ms.to_string(),
            Self::Exact { us } => format!("{}.{:03}", us / 1_000, us % 1_000),
        }
    }
}

/// All timeline settings that the user can change.
#[derive(Clone, Debug, PartialEq)]
pub struct Address {
    pub axis: Axis,
    /// One of [`ZOOMS`].
    pub zoom: i64,
    pub filter: Filter,
    /// `None` while the timeline is live.
    pub at: Option<Moment>,
    pub selected: Option<EventId>,
}

impl Default for Address {
    fn default() -> Self {
        Self::parse(&|_| None)
    }
}

impl Address {
    /// Reads the address from the URL's decoded parameters.
    pub fn parse(get: &dyn Fn(&str) -> Option<String>) -> Self {
        let layers =
            get("hide").unwrap_or_else(|| [Layer::Read, Layer::Heartbeat].map(Layer::name).join(","));
        let zoom = get("zoom").and_then(|zoom| zoom.parse().ok());
        Self {
            axis: get("axis")
                .and_then(|axis| Axis::of_str(&axis))
                .unwrap_or_default(),
            zoom: zoom.filter(|zoom| ZOOMS.contains(zoom)).unwrap_or(100),
            filter: Filter::parse(
                &layers,
                &get("without").unwrap_or_default(),
                &get("topic").unwrap_or_default(),
            ),
            at: get("at").and_then(|at| Moment::parse(&at)),
            selected: get("event").and_then(|event| event.parse().ok()),
        }
    }

    /// Returns the page's path and query, without the gateway's prefix and without default values.
    pub fn path(&self) -> String {
        let mut path = "/timeline".to_owned();
        for (parameter, default) in self.parameters().into_iter().zip(Self::default().parameters()) {
            if parameter != default {
                path.push(if path.contains('?') { '&' } else { '?' });
                path.extend([
                    parameter.0,
                    "=",
                    &percent_encode(&parameter.1).replace("%2C", ","),
                ]);
            }
        }
        path
    }

    fn parameters(&self) -> [(&'static str, String); 7] {
        let [hide, without, topic] = self.filter.parameters();
        [
            ("axis", self.axis.as_str().to_owned()),
            ("zoom", self.zoom.to_string()),
            hide,
            without,
            topic,
            ("at", self.at.map_or_default(Moment::text)),
            ("event", self.selected.as_ref().map_or_default(EventId::to_string)),
        ]
    }

    pub fn zoom_in(&mut self) {
        self.zoom = (self.zoom * 2).min(ZOOMS[ZOOMS.len() - 1]);
    }

    pub fn zoom_out(&mut self) {
        self.zoom = (self.zoom / 2).max(ZOOMS[0]);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    fn parse(query: &str) -> Address {
        let parameters: HashMap<String, String> = serde_urlencoded::from_str(query).unwrap();
        Address::parse(&|name| parameters.get(name).cloned())
    }

    #[test]
    fn every_choice_survives_the_url() {
        for query in [
            "axis=raw&zoom=50&hide=flush,vote&without=n1,n3&topic=a%26b&at=17.004&event=n2.5.6",
            "hide=&at=17",
        ] {
            assert_eq!(parse(query).path(), format!("/timeline?{query}"));
        }
    }

    #[test]
    fn invalid_parameters_get_their_defaults() {
        assert_eq!(
            parse("axis=x&zoom=0&at=9223372036854775807&event=1").path(),
            "/timeline"
        );
    }
}
