//! The texts of the pages. Each language has the same table, so that a text which is missing in one does
//! not compile. What the api says (messages, hints, reasons) and the page for programs are in English.

/// A table of texts: each has its name, the text in English, and the text in Traditional Chinese. A text
/// with parameters is a function of them.
macro_rules! texts {
    ($(#[$doc:meta])* $table:ident {
        $($(#[$note:meta])* $name:ident $(($($parameter:ty),*))?: $english:expr, $chinese:expr;)*
    }) => {
        $(#[$doc])*
        pub(crate) struct $table {
            $($(#[$note])* pub(crate) $name: text!($($($parameter),*)?),)*
        }

        pub(super) const ENGLISH: $table = $table { $($name: $english),* };
        pub(super) const CHINESE: $table = $table { $($name: $chinese),* };
    };
}

macro_rules! text {
    () => { &'static str };
    ($($parameter:ty),+) => { fn($($parameter),+) -> String };
}

mod account;
mod all_settings;
mod certs;
mod deeds;
mod events;
mod guests;
mod invitations;
mod join;
mod nodes;
mod permissions;
mod reachability;
mod settings;
mod shell;
mod sign_in;
mod start;
mod state;
mod summary;

/// A language of the pages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Language {
    /// English.
    #[default]
    English,
    /// Traditional Chinese, as it is written in Taiwan.
    Chinese,
}

impl Language {
    pub(super) const ALL: [Self; 2] = [Self::English, Self::Chinese];

    /// Its tag (RFC 5646).
    pub(super) fn tag(self) -> &'static str {
        match self {
            Self::English => "en",
            Self::Chinese => "zh-Hant",
        }
    }

    /// Its name for those who read it.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::English => "English",
            Self::Chinese => "繁體中文",
        }
    }

    /// Its texts.
    pub(super) fn words(self) -> &'static Words {
        match self {
            Self::English => &ENGLISH,
            Self::Chinese => &CHINESE,
        }
    }

    /// The language with this tag.
    pub(super) fn of_tag(tag: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|language| language.tag().eq_ignore_ascii_case(tag))
    }

    /// The one that a browser would rather have, by its `Accept-Language` (RFC 9110, section 12.5.4).
    pub(super) fn accepted(header: &str) -> Self {
        let wanted = header.split(',').filter_map(|part| {
            let (tag, weight) = part.split_once(';').unwrap_or((part, "q=1"));
            let main = tag.trim().split('-').next()?.to_ascii_lowercase();
            let language =
                Self::ALL.into_iter().find(|l| l.tag().split('-').next() == Some(&main))?;
            Some((weight.trim().strip_prefix("q=")?.parse::<f32>().ok()?, language))
        });
        // Of those that are wanted as much, the first counts.
        let best = wanted.reduce(|best, next| if next.0 > best.0 { next } else { best });
        best.map(|(_, language)| language).unwrap_or_default()
    }
}

/// The texts of one language.
pub(super) struct Words {
    pub(super) account: account::Account,
    pub(super) all_settings: all_settings::AllSettings,
    pub(super) certs: certs::Certs,
    pub(super) deeds: deeds::Deeds,
    pub(super) events: events::Events,
    pub(super) guests: guests::Guests,
    pub(super) invitations: invitations::Invitations,
    pub(super) join: join::Join,
    pub(super) nodes: nodes::Nodes,
    pub(super) permissions: permissions::Permissions,
    pub(super) reachability: reachability::Reachability,
    pub(super) settings: settings::Settings,
    pub(super) shell: shell::Shell,
    pub(super) sign_in: sign_in::SignIn,
    pub(super) start: start::Start,
    pub(super) state: state::State,
    pub(super) summary: summary::Summary,
}

static ENGLISH: Words = Words {
    account: account::ENGLISH,
    all_settings: all_settings::ENGLISH,
    certs: certs::ENGLISH,
    deeds: deeds::ENGLISH,
    events: events::ENGLISH,
    guests: guests::ENGLISH,
    invitations: invitations::ENGLISH,
    join: join::ENGLISH,
    nodes: nodes::ENGLISH,
    permissions: permissions::ENGLISH,
    reachability: reachability::ENGLISH,
    settings: settings::ENGLISH,
    shell: shell::ENGLISH,
    sign_in: sign_in::ENGLISH,
    start: start::ENGLISH,
    state: state::ENGLISH,
    summary: summary::ENGLISH,
};

static CHINESE: Words = Words {
    account: account::CHINESE,
    all_settings: all_settings::CHINESE,
    certs: certs::CHINESE,
    deeds: deeds::CHINESE,
    events: events::CHINESE,
    guests: guests::CHINESE,
    invitations: invitations::CHINESE,
    join: join::CHINESE,
    nodes: nodes::CHINESE,
    permissions: permissions::CHINESE,
    reachability: reachability::CHINESE,
    settings: settings::CHINESE,
    shell: shell::CHINESE,
    sign_in: sign_in::CHINESE,
    start: start::CHINESE,
    state: state::CHINESE,
    summary: summary::CHINESE,
};

#[cfg(test)]
mod tests {
    use super::Language::{self, Chinese, English};

    #[test]
    fn a_browser_gets_the_language_that_it_would_rather_have() {
        for (header, language) in [
            ("zh-TW,zh;q=0.9,en;q=0.8", Chinese),
            ("en-GB;q=0.7, zh-Hant;q=0.8", Chinese),
            ("de, en;q=0.5, zh;q=0.5", English),
            ("de-CH", English),
            ("", English),
            ("zh;q=nonsense", English),
        ] {
            assert_eq!(Language::accepted(header), language, "{header}");
        }
        assert_eq!(Language::of_tag("ZH-hant"), Some(Chinese));
    }
}
