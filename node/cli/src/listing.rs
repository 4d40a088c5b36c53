//! Prints lists, as a table or as one JSON document.

use serde::{Serialize, Serializer, ser::SerializeMap as _};

use crate::{
    format::escape_json_controls,
    grid::{Cell, Column, Style, grid_page},
    output::{self, print},
};

/// How to print a list of items of type `T`.
pub(crate) struct Listing<T: 'static> {
    /// The singular name of an item; the plural adds `s`.
    pub(crate) noun: &'static str,
    pub(crate) columns: &'static [Column],
    /// Returns an item's cells, one for each column.
    pub(crate) row: fn(&T) -> Vec<Cell>,
}

/// The JSON document of a list: `{"<noun>_count": n, "<noun>s": [...]}`
struct Document<'a, T> {
    noun: &'static str,
    items: &'a [T],
}

impl<T: Serialize> Serialize for Document<'_, T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(2))?;
        map.serialize_entry(&format!("{}_count", self.noun), &self.items.len())?;
        map.serialize_entry(&format!("{}s", self.noun), self.items)?;
        map.end()
    }
}

impl<T: Serialize> Listing<T> {
    pub(crate) fn print(&self, items: &[T], json: bool) -> anyhow::Result<()> {
        let text = if json {
            self.document(items)?
        } else {
            self.table(items, output::style())
        };
        print(&text).map(|_| ())
    }

    /// Warns a user who types, for example, `wiber topics list` that `list` is not an action.
    pub(crate) fn warn_of_list(&self, pattern: Option<&str>) {
        if let Some(word @ ("list" | "ls")) = pattern {
            output::warn(&format!(
                "`{word}` is read as the name of a topic; `wiber {}s` lists all",
                self.noun
            ));
        }
    }

    /// Like [`Self::print`], but the table includes its last column only if `needs` is true for some item.
    pub(crate) fn print_with_rare_column(
        &self,
        items: &[T],
        json: bool,
        needs: fn(&T) -> bool,
    ) -> anyhow::Result<()> {
        let count = self.columns.len() - usize::from(!items.iter().any(needs));
        let columns = &self.columns[..count];
        Self { columns, ..*self }.print(items, json)
    }

    /// Calls `next` for one page after another, and prints all pages as one list, in bounded memory. If there are
    /// several pages, the JSON document has the count after the items, because the count is not known earlier.
    pub(crate) async fn print_pages(
        &self,
        mut next: impl AsyncFnMut() -> anyhow::Result<Option<Vec<T>>>,
        json: bool,
    ) -> anyhow::Result<()> {
        let mut items = next().await?.unwrap_or_default();
        let Some(second) = next().await? else {
            return self.print(&items, json);
        };
        items.extend(second);
        let (noun, mut count, mut widths) = (self.noun, 0, Vec::new());
        while !items.is_empty() {
            let text = if json {
                let array = escape_json_controls(&serde_json::to_string(&items)?);
                let start = if count == 0 {
                    format!("{{\"{noun}s\":[")
                } else {
                    ",".to_owned()
                };
                start + &array[1..array.len() - 1]
            } else {
                self.table_page(&mut widths, &items, output::style())
            };
            if !print(&text)? {
                return Ok(());
            }
            count += items.len();
            items = next().await?.unwrap_or_default();
        }
        if json {
            print(&format!("],\"{noun}_count\":{count}}}\n"))?;
        }
        Ok(())
    }

    pub(crate) fn document(&self, items: &[T]) -> anyhow::Result<String> {
        let noun = self.noun;
        Ok(escape_json_controls(&serde_json::to_string(&Document { noun, items })?) + "\n")
    }

    pub(crate) fn table(&self, items: &[T], style: Style) -> String {
        if items.is_empty() {
            return format!("no {}s\n", self.noun);
        }
        self.table_page(&mut Vec::new(), items, style)
    }

    fn table_page(&self, widths: &mut Vec<usize>, items: &[T], style: Style) -> String {
        // The `grid` module does not align the last column, so add an empty column after it.
        let columns = [self.columns, &[Column::text("")]].concat();
        let row = |item| {
            let mut cells = (self.row)(item);
            cells.truncate(self.columns.len());
            cells.push(Cell::default());
            cells
        };
        let rows: Vec<Vec<Cell>> = items.iter().map(row).collect();
        grid_page(&columns, widths, &rows, style)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WORDS: Listing<String> = Listing {
        noun: "word",
        columns: &[Column::text("word"), Column::number("bytes")],
        row: |word| vec![Cell::from_untrusted_text(word), Cell::new(word.len().to_string())],
    };

    fn words(words: &[&str]) -> Vec<String> {
        words.iter().map(|word| (*word).to_owned()).collect()
    }

    #[test]
    fn a_document_has_the_items_and_their_count() {
        let document = |items: &[&str]| WORDS.document(&words(items)).unwrap();
        assert_eq!(
            document(&["a", "b"]),
            "{\"word_count\":2,\"words\":[\"a\",\"b\"]}\n"
        );
        assert_eq!(document(&[]), "{\"word_count\":0,\"words\":[]}\n");
    }

    #[test]
    fn a_table_aligns_its_last_column_and_an_empty_table_is_a_sentence() {
        let table = |items: &[&str]| WORDS.table(&words(items), Style::default());
        assert_eq!(
            table(&["one", "eleven and more"]),
            "\
word             bytes
one                  3
eleven and more     15
"
        );
        assert_eq!(table(&[]), "no words\n");
    }

    #[test]
    fn a_very_long_name_lengthens_only_its_own_line() {
        let longest = "x".repeat(249);
        let table = WORDS.table(&words(&["short", &longest]), Style::default());
        assert_eq!(table, format!("word   bytes\nshort      5\n{longest}    249\n"));
    }
}
