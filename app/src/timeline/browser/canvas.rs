//! Paints the live diagram on a canvas, which needs no style calculation and no layout.

use leptos::prelude::*;
use wasm_bindgen::{JsCast, JsValue};
use web_sys::{CanvasRenderingContext2d, HtmlCanvasElement, Path2d};
use wiber_api::words::as_float;

use super::{
    super::{
        figure::Figure,
        scene::{Item, NUMBER_CLASS, NUMBER_GAP_PX, Shape, scene},
        state::State,
    },
    add_listener, callback,
    pen::Pen,
};
use crate::timeline::marks::rounded;

/// A cache of canvas drawing settings (pens), keyed by `class` attribute. A scene uses a few dozen different pens.
type Pens = Vec<(String, Pen)>;

/// Repaints the canvas when the figure, the theme or the fonts change. If painting fails, the page keeps showing the
/// SVG image.
pub(super) fn keep_painted(state: State, canvas: HtmlCanvasElement) {
    let (pens, restyled) = (StoredValue::new_local(Pens::new()), Trigger::new());
    let restyle = move |_: web_sys::Event| {
        pens.write_value().clear();
        restyled.notify();
    };
    // Detect a change of the theme through `transitionend`. The stylesheet gives the frame a colour transition, so this
    // event fires whenever the theme changes.
    if let Some(frame) = canvas.parent_element() {
        add_listener(&frame, "transitionend", restyle);
    }
    // Repaint when fonts finish loading. If the browser lacks `document.fonts`, a font that loads late appears only
    // with the next redraw.
    let _ = js_sys::Reflect::get(&document(), &"fonts".into())
        .and_then(|fonts| js_sys::Reflect::set(&fonts, &"onloadingdone".into(), &callback(restyle)));
    Effect::new(move |_| {
        restyled.track();
        let is_painted = state.is_live.get()
            && paint(&canvas, &state.figure.read(), &mut pens.write_value())
                .inspect_err(|error| leptos::logging::warn!("cannot paint the timeline: {error:?}"))
                .is_ok();
        if state.is_on_canvas.get_untracked() != is_painted {
            state.is_on_canvas.set(is_painted);
        }
    });
}

fn paint(canvas: &HtmlCanvasElement, figure: &Figure, pens: &mut Pens) -> Result<(), JsValue> {
    let ratio = window().device_pixel_ratio();
    let [width, height] =
        [figure.width, figure.height].map(|px| u32::try_from(rounded(as_float(px) * ratio)).unwrap_or(0));
    if (canvas.width(), canvas.height()) != (width, height) {
        canvas.set_width(width);
        canvas.set_height(height);
    }
    let context: CanvasRenderingContext2d =
        canvas.get_context("2d")?.ok_or("no 2d context")?.unchecked_into();
    context.set_transform(ratio, 0.0, 0.0, ratio, 0.0, 0.0)?;
    context.clear_rect(0.0, 0.0, as_float(figure.width), as_float(figure.height));
    context.set_line_join("round");
    // Paint the labels' numbers last, because they use another font and switching fonts is slow.
    let mut numbers = Vec::new();
    for run in scene(figure).chunk_by(|a, b| a.class == b.class) {
        let pen = pen_for(&run[0].class, pens)?;
        pen.apply(&context, matches!(run[0].shape, Shape::Text { .. }))?;
        for Item { shape, .. } in run {
            match shape {
                Shape::Path(path) => paint_path(&context, pen, path)?,
                Shape::Arrow(arrow) => paint_path(&context, pen, &arrow.path)?,
                Shape::Text { x, y, word, number } => {
                    let end = paint_text(&context, pen, word, as_float(*x), as_float(*y))?;
                    if !number.is_empty() {
                        numbers.push((*number, end + as_float(NUMBER_GAP_PX), as_float(*y)));
                    }
                }
            }
        }
    }
    let pen = pen_for(NUMBER_CLASS, pens)?;
    pen.apply(&context, true)?;
    for (number, x, y) in numbers {
        paint_text(&context, pen, number, x, y)?;
    }
    Ok(())
}

fn pen_for<'a>(class: &str, pens: &'a mut Pens) -> Result<&'a Pen, JsValue> {
    let place = pens
        .iter()
        .position(|(known, _)| known == class)
        .unwrap_or(pens.len());
    if place == pens.len() {
        pens.push((class.to_owned(), Pen::read(class)?));
    }
    Ok(&pens[place].1)
}

fn paint_path(context: &CanvasRenderingContext2d, pen: &Pen, path: &str) -> Result<(), JsValue> {
    let path = Path2d::new_with_path_string(path)?;
    if pen.fill.is_some() {
        context.fill_with_path_2d(&path);
    }
    if pen.stroke.is_some() {
        context.stroke_with_path(&path);
    }
    Ok(())
}

/// Paints a text, and returns the x position of its end. Where SVG would draw an outline around a label, the canvas
/// clears a box behind the label instead.
fn paint_text(
    context: &CanvasRenderingContext2d,
    pen: &Pen,
    text: &str,
    x: f64,
    y: f64,
) -> Result<f64, JsValue> {
    let width = context.measure_text(text)?.width();
    if pen.stroke.is_some() {
        context.clear_rect(x - 2.0, y - 10.0, width + 4.0, 13.0);
    }
    context.fill_text(text, x, y)?;
    Ok(x + width)
}
