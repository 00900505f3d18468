//! The template language: Jinja, with Python's methods for strings, lists and maps.

use std::sync::Arc;

use minijinja::syntax::SyntaxConfig;
use minijinja::value::{Rest, Value, ValueKind, ValueOrKwargs};
use minijinja::{AutoEscape, Environment, Error, UndefinedBehavior, escape_formatter};

/// Maximum number of evaluation steps (minijinja fuel) per template. Rendering 1,000 lines for each
/// of 100 nodes uses a tenth of the limit.
const STEPS_MAX: u64 = 10_000_000;

/// The filters that would print a missing value as `null`, `undefined` or nothing.
const LENIENT_FILTERS: [&str; 10] = [
    "e",
    "escape",
    "format",
    "indent",
    "join",
    "pprint",
    "string",
    "tojson",
    "truncate",
    "urlencode",
];

/// Creates an environment in which printing a missing value is an error. Testing for one is not.
pub(super) fn environment() -> Result<Environment<'static>, Error> {
    let mut environment = Environment::new();
    minijinja_contrib::add_to_environment(&mut environment);
    environment.set_undefined_behavior(UndefinedBehavior::SemiStrict);
    environment.set_auto_escape_callback(|_| AutoEscape::None);
    environment.set_fuel(Some(STEPS_MAX));
    let mut syntax = SyntaxConfig::builder();
    syntax.trim_blocks(true).lstrip_blocks(true).keep_trailing_newline(true);
    environment.set_syntax(syntax.build()?);

    let lenient = Arc::new(environment.clone());
    for name in LENIENT_FILTERS {
        let lenient = lenient.clone();
        environment.add_filter(name, move |arguments: Rest<ValueOrKwargs>| {
            let arguments = arguments.into_values();
            arguments.iter().try_for_each(|argument| require_defined(argument, &lenient))?;
            lenient.empty_state().apply_filter(name, &arguments)
        });
    }
    let for_methods = lenient.clone();
    environment.set_unknown_method_callback(move |state, value, method, arguments| {
        // The second argument of `get` is a default, which may be missing too.
        if method != "get" {
            arguments.iter().try_for_each(|argument| require_defined(argument, &for_methods))?;
        }
        minijinja_contrib::pycompat::unknown_method_callback(state, value, method, arguments)
    });
    environment.set_formatter(move |output, state, value| {
        require_defined(value, &lenient)?;
        escape_formatter(output, state, value)
    });
    Ok(environment)
}

/// Fails if the value, or anything inside it, is missing.
fn require_defined(value: &Value, environment: &Environment) -> Result<(), Error> {
    match value.kind() {
        // The result of `a if false` is undefined too, but not missing. Only minijinja distinguishes them.
        ValueKind::Undefined => environment.empty_state().format(value.clone()).map(drop),
        ValueKind::Seq | ValueKind::Iterable => {
            value.try_iter()?.try_for_each(|item| require_defined(&item, environment))
        }
        ValueKind::Map => {
            let mut keys = value.try_iter().into_iter().flatten();
            keys.try_for_each(|key| require_defined(&value.get_item(&key)?, environment))
        }
        _ => Ok(()),
    }
}
