//! A message template: a Rust format string with its translation.

/// A piece of a format string.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Part {
    Literal(String),
    Argument(Argument),
}

impl Part {
    /// Returns whether this is a placeholder with the name of `wanted`.
    pub(super) fn is_argument(&self, wanted: &Argument) -> bool {
        matches!(self, Self::Argument(argument) if argument.name == wanted.name)
    }
}

/// A placeholder.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Argument {
    /// Its name, or its position if it has none.
    pub(super) name: String,
    /// Whether the value is never translated: it is quoted, or part of a command.
    pub(super) is_verbatim: bool,
    /// Whether a value of one word is translated, too. Written `{name!}` in a translation.
    pub(super) is_word: bool,
}

/// A format string and its translation.
#[derive(Debug)]
pub(super) struct Template {
    pub(super) source: Vec<Part>,
    pub(super) translation: Vec<Part>,
    /// The number of English words in the literals.
    pub(super) words: usize,
}

impl Template {
    pub(super) fn new(source: &str, translation: &str) -> Self {
        // A fragment that is appended or prepended to other text gets a placeholder for that text.
        let before = if source.starts_with([' ', ',', ';', ':']) { "{_before}" } else { "" };
        let after = if source.ends_with(' ') { "{_after}" } else { "" };
        let [source, translation] =
            [source, translation].map(|text| parse(&format!("{before}{text}{after}")));
        let words = literals(&source).flat_map(words_of).count();
        Self { source, translation, words }
    }

    /// Returns whether the translation moves a placeholder away from the start or the end.
    pub(super) fn moves_from_edge(&self, argument: &Argument) -> bool {
        let starts = [self.source.first(), self.translation.first()];
        let ends = [self.source.last(), self.translation.last()];
        [starts, ends].iter().any(|[source, translation]| {
            source.is_some_and(|part| part.is_argument(argument))
                && !translation.is_some_and(|part| part.is_argument(argument))
        })
    }

    /// Returns the longest word that every matching message contains as a whole word.
    pub(super) fn index_word(&self) -> Option<&str> {
        let last = self.source.len() - 1;
        let whole_words = self.source.iter().enumerate().flat_map(|(at, part)| {
            let Part::Literal(text) = part else { return words_of("") };
            // A word next to a placeholder can continue in its value.
            let text = if at > 0 { text.trim_start_matches(char::is_alphabetic) } else { text };
            words_of(if at < last { text.trim_end_matches(char::is_alphabetic) } else { text })
        });
        whole_words.max_by_key(|word| word.len())
    }
}

pub(super) fn literals(parts: &[Part]) -> impl Iterator<Item = &str> {
    parts.iter().filter_map(|part| match part {
        Part::Literal(text) => Some(text.as_str()),
        Part::Argument(_) => None,
    })
}

pub(super) fn words_of(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphabetic()).filter(|word| !word.is_empty())
}

fn parse(mut rest: &str) -> Vec<Part> {
    let mut parts = Vec::new();
    let mut literal = String::new();
    let mut position = 0;
    let mut is_code = false;
    while let Some(first) = rest.chars().next() {
        let is_escape = rest.starts_with("{{") || rest.starts_with("}}");
        let placeholder = rest.strip_prefix('{').and_then(|rest| rest.split_once('}'));
        let Some((inside, after)) = placeholder.filter(|_| !is_escape) else {
            literal.push(first);
            is_code ^= first == '`';
            rest = &rest[first.len_utf8() + usize::from(is_escape)..];
            continue;
        };
        if !literal.is_empty() {
            parts.push(Part::Literal(std::mem::take(&mut literal)));
        }
        let name = match inside.split([':', '!']).next().unwrap_or_default() {
            "" => {
                position += 1;
                (position - 1).to_string()
            }
            name => name.to_owned(),
        };
        let is_verbatim = is_code || inside.ends_with('?');
        let is_word = inside.ends_with('!');
        parts.push(Part::Argument(Argument { name, is_verbatim, is_word }));
        rest = after;
    }
    parts.extend((!literal.is_empty()).then_some(Part::Literal(literal)));
    parts
}
