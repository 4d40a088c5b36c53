//! Merges the partial results of a search, and describes the search's matches and progress.

use wiber_api::{
    bidi::isolate_bidi,
    search::{FoundJob, JobSearch},
    words::{count_with_noun, group_digits},
};

use crate::{
    job_table::JobRow,
    markup::{Markup, markup},
    pages,
    ui::{
        clock::Clock,
        parts::text_if,
        sheet::{anchor, bdi},
    },
};

const MAX_LISTED_INNER_MATCHES: usize = 50;
/// A match inside a generated id counts as a real match if it is at least this many bytes long. A shorter one is
/// probably a coincidence.
const MIN_ID_MATCH_BYTES: usize = 8;

/// Merges the partial result `step` into `all`. The result has the statistics of `step` and the jobs of both. A job can
/// be found twice if it moves during the search, but is listed only once.
pub(super) fn merge_step(mut all: JobSearch, step: JobSearch) -> JobSearch {
    let new = step
        .exact
        .into_iter()
        .map(|job| (true, job))
        .chain(step.jobs.into_iter().map(|job| (false, job)));
    for (is_exact, found) in new {
        if !jobs(&all).any(|known| known.queue == found.queue && known.job.serial == found.job.serial) {
            if is_exact { &mut all.exact } else { &mut all.jobs }.push(found);
        }
    }
    JobSearch {
        exact: all.exact,
        jobs: all.jobs,
        ..step
    }
}

fn jobs(found: &JobSearch) -> impl Iterator<Item = &FoundJob> {
    found.exact.iter().chain(&found.jobs)
}

/// Returns whether an id has one of the forms that the nodes and the libraries generate.
fn is_generated(id: &str) -> bool {
    let hex_length = |part: &str| {
        part.bytes()
            .all(|byte| byte.is_ascii_hexdigit())
            .then_some(part.len())
    };
    let lengths: Vec<_> = id.split('-').map(hex_length).collect();
    matches!(
        lengths[..],
        [.., _, Some(12), Some(_)]
            | [Some(16), Some(_)]
            | [Some(24 | 32)]
            | [Some(8), Some(4), Some(4), Some(4), Some(12)]
    )
}

/// Returns whether the match is probably a coincidence: the text was found only inside a longer number or a generated
/// id. For example, among a million jobs, `4711` occurs in hundreds of longer numbers, which would hide the real match.
///
/// The node reports one match per job, and prefers other fields to the id. So a reported match in the id means that no
/// other field matches equally well.
fn is_inner_match(found: &FoundJob) -> bool {
    found.matched.as_ref().is_some_and(|hit| {
        let is_digit = |letter: char| letter.is_ascii_digit();
        (hit.text.starts_with(is_digit) && hit.before.ends_with(is_digit))
            || (hit.text.ends_with(is_digit) && hit.after.starts_with(is_digit))
            || (hit.field == "id" && hit.text.len() < MIN_ID_MATCH_BYTES && is_generated(&found.job.id))
    })
}

/// Returns two counts: the plain matches, and the probably coincidental matches inside longer numbers or generated ids.
fn count_matches(found: &JobSearch) -> (usize, usize) {
    let inside = jobs(found).filter(|job| is_inner_match(job)).count();
    (jobs(found).count() - inside, inside)
}

/// Returns a weighted count of the matches. Matches inside longer numbers count little, so that the search continues past
/// them.
pub(super) fn weighted_match_count(found: &JobSearch) -> usize {
    let (plain, inside) = count_matches(found);
    plain + inside / 40
}

/// Returns the sentence above the table of likely chance matches: jobs that contain the search text only inside a
/// longer number or a generated id.
pub(super) fn inner_matches_note(found: &JobSearch) -> String {
    let (_, inside) = count_matches(found);
    let cut = text_if(
        inside > MAX_LISTED_INNER_MATCHES,
        format!(" These are the newest {MAX_LISTED_INNER_MATCHES}."),
    );
    text_if(
        inside > 0,
        format!(
            "{} it only there, probably by chance.{cut}",
            count_with_noun(inside as u64, "job has", "jobs have")
        ),
    )
}

pub(super) fn headline(sought: &str, found: Option<&JobSearch>) -> String {
    let quoted = format!("“{}”", isolate_bidi(sought));
    match found {
        _ if sought.is_empty() => "The newest jobs of all queues".to_owned(),
        None => format!("Searching for {quoted}"),
        Some(found) => {
            let so_far = text_if(found.next.is_some() || found.unsearched_count > 0, " so far");
            match count_matches(found) {
                (0, 1..) => format!("Only longer numbers or ids match {quoted}{so_far}"),
                (0, 0) => format!("No job matches {quoted}{so_far}"),
                (count, _) => format!(
                    "{} {quoted}{so_far}",
                    count_with_noun(count as u64, "job matches", "jobs match")
                ),
            }
        }
    }
}

pub(super) fn search_coverage_text(found: &JobSearch, clock: Clock) -> String {
    let queues = count_with_noun(
        found.queues.saturating_sub(found.unsearched_count),
        "queue",
        "queues",
    );
    if found.next.is_none() {
        return format!(
            "Looked at every stored job of {queues}, {} in all, newest first.",
            group_digits(found.looked)
        );
    }
    let back = found
        .back_to_ms
        .map(|ms| format!(", back to {}", clock.format_time(ms)));
    let stored = count_with_noun(found.stored.max(found.looked), "job", "jobs");
    format!(
        "Looked at the newest {} of {stored} in {queues}{}.",
        group_digits(found.looked),
        back.unwrap_or_default()
    )
}

/// Returns the text to show if the table of plain matches is empty. The text lists possible reasons.
pub(super) fn no_match_explanation(sought: &str, found: Option<&JobSearch>, may_read: bool) -> String {
    let rule = text_if(
        may_read && !sought.is_empty(),
        "The text is matched exactly, with its spaces and quotes. ",
    );
    rule + match found {
        Some(found) if found.next.is_none() => {
            "Only stored jobs are found: a done job stays for its queue’s keep_done, by default an hour."
        }
        _ => "Nothing so far.",
    }
}

/// Suggests other search texts if the search has found nothing, or only likely chance matches.
///
/// It suggests the single words of `sought`, numbers first. It also suggests `sought` with its non-ASCII letters
/// escaped (`ü` as `\u00fc`), because many JSON encoders store them that way.
pub(super) fn suggestions(sought: &str, found: &JobSearch) -> Markup {
    let escape = |unit: u16| match u8::try_from(unit) {
        Ok(byte) if byte.is_ascii() => char::from(byte).to_string(),
        _ => format!("\\u{unit:04x}"),
    };
    let escaped: String = sought.encode_utf16().map(escape).collect();
    let words = sought
        .split([' ', '"', '\'', ':', '=', '#', ',', '{', '}'])
        .chain([escaped.as_str()]);
    let (mut others, plain): (Vec<_>, Vec<_>) = words
        .filter(|word| (word.len() > 1 || word.parse::<u8>().is_ok()) && *word != sought)
        .partition(|word| word.starts_with(|letter: char| letter.is_ascii_digit()));
    others.extend(plain);
    if others.is_empty() || count_matches(found).0 > 0 {
        return Markup::default();
    }
    let links = others.iter().enumerate().map(|(at, word)| {
        markup!(
            "{}{}",
            text_if(at > 0, " or "),
            anchor(&pages::search(word), word)
        )
    });
    markup!(
        "The text must occur exactly as it is stored, and JSON is often stored without spaces. Try {}.",
        links.collect::<Markup>()
    )
}

/// Names the queues that could not be searched.
pub(super) fn unsearched_queues_note(found: &JobSearch) -> Markup {
    let count = (found.unsearched_count > 0).then(|| {
        markup!(
            "<p class=alarm>{} could not be searched.</p>",
            count_with_noun(found.unsearched_count, "queue", "queues")
        )
    });
    let causes = found
        .unsearched
        .chunk_by(|one, other| one.reason == other.reason)
        .map(|same| {
            let links = same.iter().enumerate().map(|(at, of)| {
                markup!(
                    "{}{}",
                    text_if(at > 0, ", "),
                    anchor(&pages::queue(&of.queue), &of.queue)
                )
            });
            markup!("<p>{}: {}</p>", links.collect::<Markup>(), bdi(&same[0].reason))
        });
    count.into_iter().chain(causes).collect()
}

/// Returns the table rows for the plain matches. If `inside` is true, returns the rows for the matches inside longer
/// numbers or generated ids instead.
pub(super) fn rows(found: &JobSearch, inside: bool) -> Vec<JobRow> {
    let chosen = jobs(found)
        .enumerate()
        .filter(|(_, of)| is_inner_match(of) == inside);
    let rows = chosen.map(|(at, of)| {
        let mut row = JobRow::new(&of.queue, of.job.clone());
        if at < found.exact.len() {
            row.remark = markup!("<div class=job-match><em>is known by this id</em></div>");
        } else if let Some(hit) = &of.matched {
            let [before, text, after] = [&hit.before, &hit.text, &hit.after].map(|part| isolate_bidi(part));
            row.remark = markup!("<div class=job-match><em>found in its {}</em> <bdi>{before}<mark>{text}</mark>{after}</bdi></div>", hit.field; before, text, after);
            row.job.text.take_if(|_| hit.field == "data");
            row.job.result.take_if(|_| hit.field == "result");
        }
        row
    });
    rows.take(if inside {
        MAX_LISTED_INNER_MATCHES
    } else {
        usize::MAX
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(serials: &[u64], next: Option<&str>) -> JobSearch {
        let jobs = serials.iter().map(|serial| {
            let mut found = FoundJob::default();
            found.job.serial = Some(*serial);
            found
        });
        JobSearch {
            jobs: jobs.collect(),
            next: next.map(str::to_owned),
            ..JobSearch::default()
        }
    }

    #[test]
    fn a_job_that_two_steps_find_is_listed_once() {
        let all = merge_step(step(&[9, 8], Some("a")), step(&[8, 7], None));
        assert_eq!(all, step(&[9, 8, 7], None));
    }

    #[test]
    fn longer_numbers_neither_bury_a_match_nor_stop_the_search() {
        let mut found = step(&[3, 2, 1], None);
        for (job, (before, after)) in found.jobs.iter_mut().zip([("9", ""), ("", "0"), ("order-", ",")]) {
            let hit = job.matched.insert(wiber_protocol::job::JobMatch::default());
            (hit.before, hit.text, hit.after) = (before.into(), "4711".into(), after.into());
        }
        assert_eq!((weighted_match_count(&found), rows(&found, true).len()), (1, 2));
        assert_eq!(rows(&found, false)[0].job.serial, Some(1));
    }

    #[test]
    fn a_search_without_a_match_suggests_single_words_and_escapes() {
        let none = step(&[], None);
        assert!(suggestions("\"order\": 4711", &none).contains(">4711<"));
        assert!(suggestions("Müller", &none).contains(r">M\u00fcller<"));
        assert_eq!(suggestions("4711", &none), "");
    }

    #[test]
    fn a_short_part_of_a_generated_id_is_no_plain_match() {
        for (id, field, text, is_plain) in [
            ("n1-ddc905c585b6-4711", "id", "4711", false),
            ("fd1ffa0744f7e86b-4711", "id", "4711", false),
            ("fd1ffa0744f7e86b4711abcd", "id", "4711", false),
            ("fd1ffa07-44f7-4711-a86b-ddc905c585b6", "id", "4711", false),
            ("n1-ddc905c585b6-4711", "data", "4711", true),
            ("n1-ddc905c585b6-4711", "id", "85b6-4711", true),
            ("invoice-4711", "id", "4711", true),
        ] {
            let mut found = step(&[1], None);
            found.jobs[0].job.id = id.into();
            let hit = found.jobs[0]
                .matched
                .insert(wiber_protocol::job::JobMatch::default());
            (hit.field, hit.text) = (field.into(), text.into());
            assert_eq!(rows(&found, true).is_empty(), is_plain, "{text} in {id}");
            assert_eq!(suggestions("order 4711", &found).is_empty(), is_plain);
        }
    }

    #[test]
    fn only_a_complete_search_says_that_nothing_matches() {
        let partial = JobSearch {
            unsearched_count: 1,
            ..step(&[], None)
        };
        for open in [step(&[], Some("a")), partial] {
            assert_eq!(headline("x", Some(&open)), "No job matches “x” so far");
        }
        assert_eq!(headline("x", Some(&step(&[], None))), "No job matches “x”");
    }
}
