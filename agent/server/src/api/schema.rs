//! Handler that lists the settings sections which this version knows.

use peerage_api::schema::{ListSections, SectionInfo};
use peerage_api::{ApiError, ErrorCode};
use peerage_model::access::Caller;
use peerage_model::settings::{SECTIONS, Section};

use super::{Agent, ApiResult, List, Serve};

impl Serve<ListSections> for Agent {
    async fn serve(&self, _: &Caller, request: ListSections) -> ApiResult<List<SectionInfo>> {
        let wanted = request.section.trim_end_matches('/');
        let named = |section: &&Section| {
            section.name == wanted || section.name.starts_with(&format!("{wanted}/"))
        };
        let found: Vec<&'static Section> = match wanted {
            "" => SECTIONS.iter().collect(),
            path => match Section::of(path) {
                Some(section) => vec![section],
                None => SECTIONS.iter().filter(named).collect(),
            },
        };
        if found.is_empty() {
            let message = format!("{wanted} is in no section, so it may have any fields");
            return Err(ApiError::new(ErrorCode::NotFound, message)
                .hint("`peerage settings schema` lists the sections"));
        }
        Ok(List::from_vec(found.into_iter().map(SectionInfo::of).collect()))
    }
}
