//! A builder for the options of a `select` element.

/// The value that the options "no image" and "no network card" submit. No image or network can have
/// this name.
pub(crate) const NONE: &str = ":none";

pub(crate) struct Choice {
    /// What the browser submits.
    pub(crate) value: String,
    pub(crate) label: String,
}

/// The options of one list, in the order in which they are shown.
#[derive(Default)]
pub(crate) struct Choices {
    pub(crate) options: Vec<Choice>,
}

impl Choices {
    /// Starts with the blank option, which submits an empty value.
    pub(crate) fn blank(label: &str) -> Self {
        Self::default().option("", label)
    }

    pub(crate) fn from_names(names: &[String]) -> Self {
        Self::default().names(names)
    }

    /// Appends an option.
    pub(crate) fn option(mut self, value: &str, label: &str) -> Self {
        self.options.push(Choice { value: value.to_owned(), label: label.to_owned() });
        self
    }

    /// Appends an option for each name, which is both its value and its label.
    pub(crate) fn names(mut self, names: &[String]) -> Self {
        for name in names {
            self = self.option(name, name);
        }
        self
    }

    /// Appends an option, unless there already is one with this value.
    pub(crate) fn option_if_missing(self, value: &str, label: &str) -> Self {
        if self.options.iter().any(|option| option.value == value) {
            return self;
        }
        self.option(value, label)
    }

    /// Puts a blank option first. Removes any option with the same label, since the user could not
    /// distinguish the two.
    pub(crate) fn prepend_blank(&mut self, label: &str) {
        self.options.retain(|option| option.label != label);
        self.options.insert(0, Choice { value: String::new(), label: label.to_owned() });
    }
}
