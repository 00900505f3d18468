//! Maps priv/acme/plugins.cfg to `acme/plugins/`. The agent decodes `data` itself.

use peerage_api::certs::DnsProvider;

use super::ConfigDir;
use crate::import::documents::Draft;
use crate::import::report::Report;

pub(super) fn map_plugins(dir: &ConfigDir, report: &mut Report) -> Vec<Draft> {
    let mut drafts = Vec::new();
    for section in dir.sections("priv/acme/plugins.cfg", report) {
        let draft = section.to_draft("acme/plugins");
        if let Some(api) = section.last("api")
            && DnsProvider::from_name(api).is_none()
        {
            let reason =
                format!("{api} is not built in; it needs a hook [dns.{api}] in helper.toml");
            report.skip(&draft.item("provider"), &reason);
        }
        drafts.push(draft);
    }
    drafts
}
