//! A dock is a container on the Cluster page that embeds a part of another page. The part exists only while the dock is near
//! the viewport, so it costs no download, socket or repaint while the user looks elsewhere.

use leptos::{html::Div, prelude::*};

use crate::{prefix::prefixed, reactive::memo};

/// Embeds the content of the page `/<page>` in the cluster page, with a link to the full page. `part` renders the
/// content. Its argument is true while the content is near the viewport.
pub(super) fn dock(page: &'static str, part: fn(Memo<bool>) -> AnyView) -> AnyView {
    let place = NodeRef::<Div>::new();
    let is_near = RwSignal::new(false);
    #[cfg(feature = "hydrate")]
    Effect::new(move |_| observer::Observer::new(place.get()?.into(), is_near));
    view! {
        <div class="dock" data-dock=page node_ref=place>
            {part(memo(move || is_near.get()))}
            <a class="word" href=prefixed(&format!("/{page}"))>{format!("Open the {page} as a page")}</a>
        </div>
    }
    .into_any()
}

#[cfg(feature = "hydrate")]
mod observer {
    use leptos::prelude::{RwSignal, Set};
    use wasm_bindgen::{JsCast, closure::Closure};
    use web_sys::{HtmlElement, IntersectionObserver, IntersectionObserverEntry, IntersectionObserverInit};

    /// An embedded page counts as near the viewport if it is within this margin. The first embedded page starts farther
    /// down than that, so it does not load until the user scrolls.
    const NEAR_VIEWPORT_MARGIN: &str = "24px";

    /// Observes an element's intersection with the viewport until this value is dropped.
    pub(super) struct Observer {
        inner: IntersectionObserver,
        _callback: Closure<dyn Fn(js_sys::Array)>,
    }

    impl Observer {
        pub(super) fn new(place: HtmlElement, is_near: RwSignal<bool>) -> Option<Self> {
            let target = place.clone();
            let callback = Closure::<dyn Fn(js_sys::Array)>::new(move |entries: js_sys::Array| {
                let near = entries
                    .pop()
                    .unchecked_into::<IntersectionObserverEntry>()
                    .is_intersecting();
                if !near {
                    // Keep the container's height while its content is removed. Ignore the result, because setting a
                    // custom CSS property cannot fail.
                    let _ = place
                        .style()
                        .set_property("--dock", &format!("{}px", place.offset_height()));
                }
                is_near.try_set(near);
            });
            let options = IntersectionObserverInit::new();
            options.set_root_margin(NEAR_VIEWPORT_MARGIN);
            let inner =
                IntersectionObserver::new_with_options(callback.as_ref().unchecked_ref(), &options).ok()?;
            inner.observe(&target);
            Some(Self {
                inner,
                _callback: callback,
            })
        }
    }

    impl Drop for Observer {
        fn drop(&mut self) {
            self.inner.disconnect();
        }
    }
}
