//! The flags that `peerage guest create` and `set` derive from the table of hardware fields.
//!
//! `VM_FIELDS` describes options such as `--memory` and `--cores` once, for the CLI and the web UI.
//! clap cannot derive flags from a table, so this module implements its traits by hand: `Args` adds
//! a flag for each field, and `FromArgMatches` gives each value to the field's setter, which parses
//! it into the request. That is `VmOptions` for `create`, and `VmChanges` for `set`.

use clap::builder::PossibleValuesParser;
use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};
use peerage_api::guests::vms::fields::{
    Blank, Input, Placement, Setter, VM_FIELDS, ValueError, VmField,
};
use peerage_api::guests::vms::{HardwareItem, VmChanges, VmOptions};

/// The heading in the help for the flags that few VMs need.
const RARE_HEADING: &str = "More hardware";

/// A request in which only the hardware fields are filled in.
#[derive(Debug)]
pub(super) struct HardwareFlags<R> {
    pub(super) request: R,
}

/// A request that has hardware fields.
pub(super) trait HardwareRequest: Default + 'static {
    /// Whether an omitted flag means its default. Otherwise it leaves the field unchanged.
    const HAS_DEFAULTS: bool;

    /// Returns how to set a field, or `None` if this request lacks it.
    fn setter(field: &VmField) -> Option<&Setter<Self>>;
}

impl HardwareRequest for VmOptions {
    const HAS_DEFAULTS: bool = true;

    fn setter(field: &VmField) -> Option<&Setter<Self>> {
        Some(&field.create)
    }
}

impl HardwareRequest for VmChanges {
    const HAS_DEFAULTS: bool = false;

    fn setter(field: &VmField) -> Option<&Setter<Self>> {
        field.change.as_ref()
    }
}

impl<R: HardwareRequest> Args for HardwareFlags<R> {
    fn augment_args(command: Command) -> Command {
        command.args(VM_FIELDS.iter().filter_map(build_flag::<R>))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<R: HardwareRequest> FromArgMatches for HardwareFlags<R> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut flags = Self { request: R::default() };
        flags.update_from_arg_matches(matches)?;
        Ok(flags)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        for field in VM_FIELDS {
            if let Some(setter) = R::setter(field)
                && let Some(text) = matches.get_one::<String>(field.flag)
            {
                (setter.set)(&mut self.request, text)
                    .map_err(|why| clap::Error::raw(ErrorKind::ValueValidation, why))?;
            }
        }
        Ok(())
    }
}

/// Returns the flag of a field, if the request has the field.
fn build_flag<R: HardwareRequest>(field: &VmField) -> Option<Arg> {
    let setter = R::setter(field)?;
    let mut arg =
        Arg::new(field.flag).long(field.flag).value_name(field.value_name).help(setter.help);
    if field.control.placement == Placement::Rare {
        arg = arg.help_heading(RARE_HEADING);
    }
    // A list of CPU flags may start with a minus.
    arg = arg.allow_hyphen_values(field.item == HardwareItem::CpuFlags);

    if let Input::Choice(choices) = field.control.input {
        let is_first_the_default = matches!(field.control.blank, Blank::FirstChoice);
        if R::HAS_DEFAULTS && is_first_the_default {
            arg = arg.default_value(choices[0].value);
        }
        let values = choices.iter().map(|choice| choice.value);
        return Some(arg.value_parser(PossibleValuesParser::new(values)));
    }

    // clap names the flag in an error only if the error comes from the flag's value parser. So the
    // text is parsed twice: here only to validate it, and in `update_from_arg_matches` to store it.
    let set = setter.set;
    Some(arg.value_parser(move |text: &str| -> Result<String, ValueError> {
        let mut throwaway_request = R::default();
        set(&mut throwaway_request, text)?;
        Ok(text.to_owned())
    }))
}

#[cfg(test)]
mod tests {
    use peerage_api::guests::vms::{ByteSize, OsType};

    use super::*;

    fn parse<R: HardwareRequest>(line: &str) -> Result<R, ErrorKind> {
        let command = HardwareFlags::<R>::augment_args(Command::new("test").no_binary_name(true));
        let matches =
            command.try_get_matches_from(line.split_whitespace()).map_err(|error| error.kind())?;
        Ok(HardwareFlags::<R>::from_arg_matches(&matches).unwrap().request)
    }

    #[test]
    fn flags_fill_in_only_the_fields_of_their_request() {
        let options = parse::<VmOptions>("--memory 4G --os windows").unwrap();
        assert_eq!(options.memory, Some(ByteSize::gib(4)));
        assert_eq!(options.os, OsType::Windows);

        assert_eq!(parse::<VmChanges>(""), Ok(VmChanges::default()));
        assert_eq!(parse::<VmChanges>("--cores 2").unwrap().cores, Some(2));
        assert_eq!(parse::<VmChanges>("--memory 2048").unwrap().memory, Some(ByteSize::gib(2)));
        assert_eq!(parse::<VmChanges>("--memory four"), Err(ErrorKind::ValueValidation));
        assert_eq!(parse::<VmChanges>("--os linux"), Err(ErrorKind::UnknownArgument));
    }
}
