//! HTML and SVG as text, for figures that would be slow or large as views.
//!
//! Only [`markup!`] and string literals can create tags. All other text is escaped when it is inserted. Markup reaches
//! the page only through [`markup_signal`] and [`append_to`].

use std::{
    borrow::Cow,
    fmt::{self, Display, Formatter, Write as _},
};

use leptos::{prelude::*, web_sys::Element};

use crate::reactive::derived;

/// Safe markup: user text in it is escaped, so that the text cannot form a tag or close a double-quoted attribute.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Markup(String);

/// Like `format!`, but escapes each value that is not [`Markup`]. If the format string names variables, list them after
/// a semicolon: `markup!("<b title=\"{name}\">{}</b>", count + 1; name)`.
macro_rules! markup {
    ($text:literal $(, $value:expr)* $(,)? $(; $($name:ident),+)?) => {
        // `concat!` prevents the format string from capturing variables implicitly, which would bypass the escaping.
        $crate::markup::Markup::from_macro(format_args!(
            concat!($text)
            $(, $crate::markup::Inserted(&$value))*
            $($(, $name = $crate::markup::Inserted(&$name))+)?
        ))
    };
}
pub(crate) use markup;

impl Markup {
    pub(crate) fn from_macro(arguments: fmt::Arguments<'_>) -> Self {
        Self(fmt::format(arguments))
    }

    pub fn from_part(part: &dyn Part) -> Self {
        markup!("{}", part)
    }

    pub fn push(&mut self, part: &dyn Part) {
        // Writing to a string cannot fail.
        let _ = write!(self.0, "{}", Inserted(part));
    }

    /// Returns a copy in which each line feed is replaced by `end`.
    #[must_use]
    pub fn with_line_ends(&self, end: &Self) -> Self {
        Self(self.0.replace('\n', &end.0))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl<P: Part> FromIterator<P> for Markup {
    fn from_iter<I: IntoIterator<Item = P>>(parts: I) -> Self {
        let mut all = Self::default();
        for part in parts {
            all.push(&part);
        }
        all
    }
}

/// A value that can be inserted into markup.
pub trait Part {
    fn write(&self, out: &mut Formatter<'_>) -> fmt::Result;
}

pub(crate) struct Inserted<'a>(pub(crate) &'a dyn Part);

impl Display for Inserted<'_> {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        self.0.write(out)
    }
}

impl Part for Markup {
    fn write(&self, out: &mut Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

impl Part for str {
    fn write(&self, out: &mut Formatter<'_>) -> fmt::Result {
        let mut start = 0;
        for (at, byte) in self.bytes().enumerate() {
            let entity = match byte {
                b'&' => "&amp;",
                b'<' => "&lt;",
                b'>' => "&gt;",
                b'"' => "&quot;",
                _ => continue,
            };
            out.write_str(&self[start..at])?;
            out.write_str(entity)?;
            start = at + 1;
        }
        out.write_str(&self[start..])
    }
}

impl Part for String {
    fn write(&self, out: &mut Formatter<'_>) -> fmt::Result {
        self.as_str().write(out)
    }
}

impl Part for Cow<'_, str> {
    fn write(&self, out: &mut Formatter<'_>) -> fmt::Result {
        (**self).write(out)
    }
}

impl<P: Part + ?Sized> Part for &P {
    fn write(&self, out: &mut Formatter<'_>) -> fmt::Result {
        (**self).write(out)
    }
}

macro_rules! needs_no_escaping {
    ($($kind:ty),+) => {
        $(impl Part for $kind {
            fn write(&self, out: &mut Formatter<'_>) -> fmt::Result {
                Display::fmt(self, out)
            }
        })+
    };
}
needs_no_escaping!(bool, f64, i32, i64, u16, u32, u64, usize);

/// Turns the markup from `read` into a signal that can be used as an element's `inner_html`.
pub fn markup_signal(read: impl Fn() -> Markup + Send + Sync + 'static) -> Signal<String> {
    derived(move || read().0)
}

/// Adds `markup` after the last child of `element`.
pub fn append_to(element: &Element, markup: &Markup) {
    // This fails only for a wrong position, or in an XML document.
    let _ = element.insert_adjacent_html("beforeend", &markup.0);
}

#[cfg(test)]
mod tests {
    use super::*;

    impl std::ops::Deref for Markup {
        type Target = str;

        fn deref(&self) -> &str {
            &self.0
        }
    }

    impl PartialEq<&str> for Markup {
        fn eq(&self, other: &&str) -> bool {
            self.0 == *other
        }
    }

    impl Display for Markup {
        fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
            out.write_str(&self.0)
        }
    }

    #[test]
    fn texts_are_escaped_once_and_numbers_keep_their_format() {
        let (name, x) = ("\"><é&", 0.26);
        let inner = markup!("<b title=\"{name}\">{}</b>", name.to_owned(); name);
        let outer: Markup = [markup!("<p>{x:.1} {inner}</p>"; x, inner)].iter().collect();
        assert_eq!(
            outer.as_str(),
            "<p>0.3 <b title=\"&quot;&gt;&lt;é&amp;\">&quot;&gt;&lt;é&amp;</b></p>"
        );
    }
}
