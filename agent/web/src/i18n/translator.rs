//! Translates the agent's messages with gettext catalogs.
//!
//! Errors, events and notices arrive as finished English text, also from other nodes and other
//! versions. The translator finds the format string that produced a message, and translates the
//! values of its placeholders recursively. Text that no template covers, such as the output of
//! `mount`, stays as it is.

use std::collections::HashMap;
use std::sync::LazyLock;

use super::template::{Argument, Part, Template, literals, words_of};

/// Maximum length of a message that is translated, in bytes.
const TEXT_BYTES_MAX: usize = 2_048;

/// Maximum number of attempts to match a placeholder in one message. Messages come from other
/// nodes, and backtracking is exponential in the worst case.
const STEPS_MAX: usize = 5_000;

/// Maximum nesting of templates.
const DEPTH_MAX: usize = 16;

/// A template with at most this many words also matches unrelated text, so it applies only if each of
/// its values is a name, or matches a template.
const WEAK_WORDS_MAX: usize = 2;

macro_rules! catalogs {
    ($($name:literal)*) => { [$(include_str!(concat!("../../locale/zh-Hant/", $name, ".po"))),*] };
}

/// The translator into Traditional Chinese. It is built on first use.
pub(super) static CHINESE: LazyLock<Translator> = LazyLock::new(|| {
    let catalogs = catalogs!("phrases" "proto" "agent" "released");
    Translator::new(catalogs.into_iter().flat_map(read_catalog))
});

/// Returns the translated entries of a PO file whose strings each take one line.
fn read_catalog(text: &str) -> impl Iterator<Item = (String, String)> {
    catalog_strings(text, "msgid ")
        .zip(catalog_strings(text, "msgstr "))
        .filter(|(id, text)| !id.is_empty() && !text.is_empty())
}

/// Returns the strings of a catalog's lines that begin with `key`.
fn catalog_strings<'t>(text: &'t str, key: &'t str) -> impl Iterator<Item = String> + 't {
    let values = text.lines().filter_map(move |line: &str| line.strip_prefix(key));
    values.map(|value| serde_json::from_str::<String>(value).unwrap_or_default())
}

/// A translated message.
#[derive(Debug, Clone)]
pub(crate) struct Translation {
    pub(crate) text: String,
    /// Whether some English prose is left in the text.
    pub(crate) has_english: bool,
    /// Whether that prose is outside of every template with words.
    is_unmatched: bool,
    /// The number of words that templates have covered.
    covered: usize,
    /// The bytes of clauses that were moved away from the start or end of a template. Of two matches
    /// that cover as much, the one that moves less has kept a prefix or suffix outside.
    moved: usize,
}

impl Translation {
    /// Returns the text unchanged.
    pub(super) fn unchanged(text: &str) -> Self {
        Self {
            text: text.to_owned(),
            has_english: false,
            is_unmatched: false,
            covered: 0,
            moved: 0,
        }
    }
}

/// The templates of one language.
pub(super) struct Translator {
    templates: Vec<Template>,
    /// The positions of the templates, by a word that they require. The empty word is in every text.
    index: HashMap<String, Vec<usize>>,
    /// The translations of single words.
    glossary: HashMap<String, String>,
}

impl Translator {
    fn new(entries: impl Iterator<Item = (String, String)>) -> Self {
        let (words, phrases): (Vec<_>, Vec<_>) =
            entries.partition(|(id, _)| !id.contains([' ', '{']));
        let templates = Vec::from_iter(phrases.iter().map(|(id, text)| Template::new(id, text)));
        let mut index = HashMap::<_, Vec<_>>::new();
        for (at, template) in templates.iter().enumerate() {
            index.entry(template.index_word().unwrap_or_default().to_owned()).or_default().push(at);
        }
        Self { templates, index, glossary: words.into_iter().collect() }
    }

    /// Translates a message, or a single word.
    pub(super) fn translate(&self, text: &str) -> Translation {
        let words = words_of(text).chain([""]).filter(|_| text.len() <= TEXT_BYTES_MAX);
        let mut found = Vec::from_iter(words.filter_map(|word| self.index.get(word)).flatten());
        found.sort_unstable();
        found.dedup();
        let found = found.into_iter().map(|at| &self.templates[*at]);
        let mut candidates = Vec::from_iter(
            found.filter(|template| literals(&template.source).all(|part| text.contains(part))),
        );
        // The most specific templates come first, in case the steps run out.
        candidates.sort_by_key(|template| std::cmp::Reverse(template.words));
        let mut search = Search {
            glossary: &self.glossary,
            candidates: &candidates,
            best: HashMap::new(),
            steps: 0,
            depth: 0,
        };
        search.translate_value(text, true)
    }
}

/// The search for the templates that cover the most words of one message.
struct Search<'s> {
    glossary: &'s HashMap<String, String>,
    candidates: &'s [&'s Template],
    /// The best translation of each part of the message that was tried.
    best: HashMap<&'s str, Translation>,
    steps: usize,
    depth: usize,
}

impl<'s> Search<'s> {
    /// Translates the value of a placeholder. Names have no spaces, so they stay as they are.
    fn translate_value(&mut self, text: &'s str, is_word: bool) -> Translation {
        if let Some(word) = self.glossary.get(text).filter(|_| is_word) {
            return Translation { covered: 1, ..Translation::unchanged(word) };
        }
        if !text.contains([' ', '\n']) {
            return Translation::unchanged(text);
        }
        if let Some(known) = self.best.get(text) {
            return known.clone();
        }
        let has_english = has_prose(text);
        let mut best =
            Translation { has_english, is_unmatched: has_english, ..Translation::unchanged(text) };
        if self.depth == DEPTH_MAX {
            return best;
        }
        self.depth += 1;
        for template in self.candidates {
            self.match_parts(template, &template.source, text, &mut Vec::new(), &mut best);
        }
        // Many messages are a name or a path, followed by a phrase.
        if let Some((name, rest)) =
            text.split_once(' ').filter(|(name, _)| name.contains(['/', '-', ':']))
        {
            let phrase = self.translate_value(rest, false);
            if phrase.covered > best.covered && !phrase.is_unmatched {
                best = Translation { text: format!("{name} {}", phrase.text), ..phrase };
            }
        }
        self.depth -= 1;
        self.best.insert(text, best.clone());
        best
    }

    /// Tries each way in which `parts` can match `text`, and keeps the best result.
    fn match_parts(
        &mut self,
        template: &'s Template,
        parts: &'s [Part],
        text: &'s str,
        values: &mut Vec<(&'s Argument, &'s str)>,
        best: &mut Translation,
    ) {
        match parts {
            [] if text.is_empty() => self.keep_if_better(template, values, best),
            [] => {}
            [Part::Literal(literal), rest @ ..] => {
                if let Some(after) = text.strip_prefix(literal) {
                    self.match_parts(template, rest, after, values, best);
                }
            }
            [Part::Argument(argument), rest @ ..] => {
                for end in value_ends(text, rest.first()) {
                    self.steps += 1;
                    if self.steps > STEPS_MAX {
                        return;
                    }
                    // A value does not end inside a command or a quotation.
                    if argument.is_verbatim
                        || ['`', '"'].iter().all(|mark| text[..end].matches(*mark).count() % 2 == 0)
                    {
                        values.push((argument, &text[..end]));
                        self.match_parts(template, rest, &text[end..], values, best);
                        values.pop();
                    }
                }
            }
        }
    }

    fn keep_if_better(
        &mut self,
        template: &Template,
        values: &[(&'s Argument, &'s str)],
        best: &mut Translation,
    ) {
        let mut result = Translation { covered: template.words, ..Translation::unchanged("") };
        let mut unused = Vec::from_iter(values);
        for part in &template.translation {
            let wanted = match part {
                Part::Literal(text) => {
                    append(&mut result.text, text);
                    continue;
                }
                Part::Argument(wanted) => wanted,
            };
            let Some((argument, text)) =
                values.iter().find(|(argument, _)| argument.name == wanted.name)
            else {
                continue;
            };
            unused.retain(|(argument, _)| argument.name != wanted.name);
            let value = match argument.is_verbatim {
                true => Translation::unchanged(text),
                false => self.translate_value(text, wanted.is_word),
            };
            append(&mut result.text, &value.text);
            result.has_english |= value.has_english;
            result.is_unmatched |= value.is_unmatched;
            result.covered += value.covered;
            let is_phrase = [", ", ": ", "; "].iter().any(|marker| text.contains(marker))
                && template.moves_from_edge(wanted);
            result.moved += value.moved + if is_phrase { text.len() } else { 0 };
        }
        // A translation may drop English grammar, such as "is" or "are", but nothing longer.
        let drops_text =
            unused.iter().any(|(_, text)| !text.chars().all(|c| c.is_ascii_lowercase()));
        let is_doubtful = result.is_unmatched && (1..=WEAK_WORDS_MAX).contains(&template.words);
        result.is_unmatched &= template.words == 0;
        let is_better = (result.covered, best.moved) > (best.covered, result.moved);
        if is_better && !drops_text && !is_doubtful {
            *best = result;
        }
    }
}

/// Appends a part of a translation. Templates put spaces around their values, which belong beside
/// Latin text but not between Chinese characters or beside full-width punctuation.
pub(super) fn append(text: &mut String, part: &str) {
    let before = text.trim_end_matches(' ');
    let after = part.trim_start_matches(' ');
    let edges = before.chars().next_back().zip(after.chars().next());
    if edges.is_some_and(|(a, b)| {
        is_chinese(a) && is_chinese(b) || is_punctuation(a) || is_punctuation(b)
    }) {
        text.truncate(before.len());
        return text.push_str(after);
    }
    text.push_str(part);
}

fn is_punctuation(c: char) -> bool {
    "，。、：；（）「」".contains(c)
}

fn is_chinese(c: char) -> bool {
    ('\u{4e00}'..='\u{9fff}').contains(&c)
}

/// Returns the offsets at which a value at the start of `text` can end, given what follows it.
fn value_ends(text: &str, next: Option<&Part>) -> Vec<usize> {
    match next {
        None => vec![text.len()],
        Some(Part::Literal(literal)) => {
            text.match_indices(literal.as_str()).map(|(at, _)| at).collect()
        }
        Some(Part::Argument(_)) => {
            let separators = text.match_indices([' ', ',', ';', ':']).map(|(at, _)| at);
            [text.len()].into_iter().chain(separators).chain([0]).collect()
        }
    }
}

/// Returns whether `text` has two consecutive words outside of commands and quotations, unless both
/// are capitalized like a name.
fn has_prose(text: &str) -> bool {
    let is_word =
        |word: &str| word.len() > 1 && word.bytes().all(|byte| byte.is_ascii_alphabetic());
    text.split(['`', '"']).step_by(2).any(|part| {
        let words = Vec::from_iter(part.split(' '));
        words.windows(2).any(|pair| {
            is_word(pair[0])
                && is_word(pair[1].trim_end_matches([',', '.', ':', ';']))
                && pair.iter().any(|word| word.starts_with(char::is_lowercase))
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn translate(text: &str) -> Translation {
        let entries = [
            ("{name} cannot be reached: {why}", "無法連線到 {name}：{why}"),
            ("the port {} is closed by {}", "{1} 關閉了連接埠 {0}"),
            ("{name} is {state}", "{name} {state!}"),
            ("{who} on {node}", "{who}（{node}）"),
            ("{names} {verb} to it", "{names} 參照它"),
            ("there is no node {name:?}", "沒有節點 {name}"),
            ("; see `{command}`", "；請參閱 `{command}`"),
            ("down", "離線"),
        ];
        Translator::new(entries.into_iter().map(|(a, b)| (a.into(), b.into()))).translate(text)
    }

    #[test]
    fn values_are_translated_recursively_and_names_are_kept() {
        for (english, chinese) in [
            (
                "pve-2 cannot be reached: the port 47 is closed by ada on pve-1",
                "無法連線到 pve-2：ada（pve-1）關閉了連接埠 47",
            ),
            ("down is down", "down 離線"),
            ("a, b refer to it", "a, b 參照它"),
            ("there is no node \"x is down\"", "沒有節點 \"x is down\""),
            ("x is down; see `ada on pve-1`", "x 離線；請參閱 `ada on pve-1`"),
        ] {
            let translation = translate(english);
            assert_eq!((&*translation.text, translation.has_english), (chinese, false));
        }
    }

    #[test]
    fn output_of_other_programs_stays_in_one_piece() {
        let translation = translate("nas cannot be reached: access denied on the server");
        assert_eq!(translation.text, "無法連線到 nas：access denied on the server");
        assert!(translation.has_english);
    }

    #[test]
    fn ambiguous_or_deeply_nested_message_is_bounded() {
        for piece in ["a on b is c: d, ", "\n", ", "] {
            let text = piece.repeat(TEXT_BYTES_MAX / piece.len());
            let thread = std::thread::Builder::new().stack_size(512 * 1024);
            let translated = thread.spawn(move || CHINESE.translate(&text).text).unwrap();
            assert!(!translated.join().unwrap().is_empty());
        }
    }

    #[test]
    fn every_template_of_the_catalogs_matches_its_own_message() {
        for template in &CHINESE.templates {
            let message = String::from_iter(template.source.iter().map(|part| match part {
                Part::Literal(text) => text.clone(),
                Part::Argument(_) => "x".to_owned(),
            }));
            assert!(!CHINESE.translate(&message).has_english, "{message}");
            for part in &template.translation {
                let Part::Argument(wanted) = part else { continue };
                let is_known = template.source.iter().any(|part| part.is_argument(wanted));
                assert!(is_known, "{message} has no {}", wanted.name);
            }
        }
    }

    #[test]
    fn earlier_and_current_wording_are_both_translated() {
        for message in [
            "its agent is too old: upgrade it",
            "pve-2 is online",
            "app/web has no trial in progress",
            "item 1 of contact names ada twice",
        ] {
            assert!(!CHINESE.translate(message).has_english, "{message}");
        }
    }

    #[test]
    fn suffix_stays_outside_of_a_reordered_template() {
        let text =
            CHINESE.translate("user:bob has the role Operator on /nodes/a, by root on pve-1").text;
        assert!(text.starts_with("user:bob 在 /nodes/a 上擁有角色 Operator"), "{text}");
        let text = CHINESE
            .translate("network/a also uses VLAN 7 on br0: choose another, or other nodes")
            .text;
        assert!(!text.contains("other"), "{text}");
    }
}
