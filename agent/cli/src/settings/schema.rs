//! The `settings schema` command, which shows the fields that each settings section defines.

use clap::Args;
use peerage_api::settings::schema::{FieldInfo, ListSections, SectionInfo};
use peerage_api::{ApiError, ErrorCode};

use super::super::completion::section_completer;
use super::{CliResult, Client, Console};
use crate::output::table::Table;

/// Show the fields that a document may have.
#[derive(Debug, Args)]
pub struct SchemaArgs {
    /// The section, such as storage, or the path of a document; if omitted, all sections
    #[arg(add = section_completer())]
    section: Option<String>,
    /// A document type of the section, such as nfs
    #[arg(value_name = "TYPE")]
    of_type: Option<String>,
}

pub(super) async fn print_schema(
    args: SchemaArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let SchemaArgs { section, of_type } = args;
    let lists_all = section.is_none();
    let sections =
        client.call(&ListSections { section: section.clone().unwrap_or_default() }).await?;
    if console.wants_json() {
        return console.print_json(&sections);
    }
    if lists_all {
        let mut table = Table::new(&["SECTION", "DESCRIPTION"]);
        sections.iter().for_each(|section| table.add_row([&section.name, &section.about]));
        console.print_table(&table)?;
        console.print_info(
            "documents outside these sections may have any fields; `peerage settings schema \
             SECTION` shows the fields",
        );
        return Ok(());
    }
    for section in &sections {
        print_section(section, of_type.as_deref(), console)?;
    }
    Ok(())
}

fn print_section(section: &SectionInfo, of_type: Option<&str>, console: &mut Console) -> CliResult {
    let SectionInfo { name, about, types, .. } = section;
    console.print_line(&format!("{name}: {about}"))?;
    let Some(wanted) = of_type else {
        if !types.is_empty() {
            let mut table = Table::new(&["TYPE", "DESCRIPTION"]).indented(2);
            types.iter().for_each(|kind| table.add_row([&kind.name, &kind.about]));
            console.print_table(&table)?;
            console.print_info(format!(
                "`peerage settings schema {name} TYPE` shows the fields of a type"
            ));
        }
        return console.print_table(&fields_table(section.fields.iter()));
    };
    let Some(found) = types.iter().find(|kind| kind.name == wanted) else {
        let names: Vec<_> = types.iter().map(|kind| kind.name.as_str()).collect();
        let hint = match &names[..] {
            [] => "this section has no types: leave the type out".to_owned(),
            names => format!("it has: {}", names.join(", ")),
        };
        let message = format!("{name} has no type {wanted:?}");
        return Err(ApiError::new(ErrorCode::NotFound, message).hint(hint).into());
    };
    console.print_table(&fields_table(found.fields.iter().chain(&section.fields)))
}

fn fields_table<'f>(fields: impl Iterator<Item = &'f FieldInfo>) -> Table {
    let mut table = Table::new(&["FIELD", "", "DESCRIPTION", "EXPECTED", "DEFAULT"]).indented(2);
    for field in fields {
        let marks =
            [(field.required, "required"), (field.fixed, "fixed"), (field.secret, "secret")];
        let marks: Vec<_> = marks.into_iter().filter(|(is, _)| *is).map(|(_, mark)| mark).collect();
        let default = field.default.as_deref().unwrap_or("-");
        table.add_row([
            &field.name,
            marks.join(" ").as_str(),
            &field.about,
            &field.expected,
            default,
        ]);
    }
    table
}
