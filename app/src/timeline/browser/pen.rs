//! Reads the styles of a scene's items from the page's stylesheet, for the canvas and for the exported image.

use leptos::prelude::{document, window};
use wasm_bindgen::JsValue;

const PROPERTIES: [&str; 12] = [
    "fill",
    "stroke",
    "stroke-width",
    "stroke-dasharray",
    "opacity",
    "text-anchor",
    "font-style",
    "font-weight",
    "font-size",
    "font-family",
    "stroke-linejoin",
    "paint-order",
];

/// Returns the values of [`PROPERTIES`] for an item with this `class` attribute.
fn computed_style(class: &str) -> Result<[String; 12], JsValue> {
    let probe = document()
        .query_selector(".timeline .probe text")?
        .ok_or("the page has no timeline")?;
    probe.set_attribute("class", class)?;
    let style = window()
        .get_computed_style(&probe)?
        .ok_or("the page has no styles")?;
    Ok(PROPERTIES.map(|name| style.get_property_value(name).unwrap_or_default()))
}

/// Returns inline CSS declarations that have the same effect as `class`.
pub(super) fn declarations(class: &str) -> String {
    let values = PROPERTIES.iter().zip(computed_style(class).unwrap_or_default());
    values
        .map(|(name, value)| format!("{name}:{value}"))
        .collect::<Vec<_>>()
        .join(";")
}

/// The settings of a canvas for one `class` attribute.
pub(super) struct Pen {
    pub fill: Option<String>,
    pub stroke: Option<String>,
    width: f64,
    dashes: js_sys::Array,
    opacity: f64,
    align: &'static str,
    font: String,
}

impl Pen {
    pub(super) fn read(class: &str) -> Result<Self, JsValue> {
        let [
            fill,
            stroke,
            width,
            dashes,
            opacity,
            anchor,
            style,
            weight,
            size,
            family,
            ..,
        ] = computed_style(class)?;
        let dashes = dashes
            .split(',')
            .map(js_sys::parse_float)
            .filter(|px| px.is_finite());
        Ok(Self {
            fill: (fill != "none").then_some(fill),
            stroke: (stroke != "none").then_some(stroke),
            width: js_sys::parse_float(&width),
            dashes: dashes.map(JsValue::from).collect(),
            opacity: js_sys::parse_float(&opacity),
            align: if anchor == "middle" { "center" } else { "left" },
            font: format!("{style} {weight} {size} {family}"),
        })
    }

    pub(super) fn apply(
        &self,
        context: &web_sys::CanvasRenderingContext2d,
        is_text: bool,
    ) -> Result<(), JsValue> {
        context.set_global_alpha(self.opacity);
        if let Some(fill) = &self.fill {
            context.set_fill_style_str(fill);
        }
        if is_text {
            context.set_font(&self.font);
            context.set_text_align(self.align);
        } else if let Some(stroke) = &self.stroke {
            context.set_stroke_style_str(stroke);
            context.set_line_width(self.width);
            context.set_line_dash(&self.dashes)?;
        }
        Ok(())
    }
}
