//! Checks whether CAA records (RFC 8659) allow a CA to issue for this account and challenge type
//! (RFC 8657).

use super::challenge::Claim;

/// The tags that a CA understands. Any other tag forbids issuing if it is critical.
const KNOWN_TAGS: [&str; 7] =
    ["issue", "issuewild", "iodef", "issuemail", "issuevmc", "contactemail", "contactphone"];

/// A CAA record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caa {
    /// The issuer-critical flag: a CA must not issue unless it understands the tag.
    pub is_critical: bool,
    /// The property tag, such as `issue`.
    pub tag: String,
    /// The property value, such as `letsencrypt.org; validationmethods=dns-01`.
    pub value: String,
}

/// Why a CA will refuse to issue. Each variant has the whole message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CaaError {
    /// The CA cannot interpret a record.
    #[error("{0}")]
    Malformed(String),
    /// The records allow only another CA, account or challenge type.
    #[error("{0}")]
    Forbidden(String),
}

impl Caa {
    /// Checks the CAA records of a name, or of its nearest parent that has any. `method` is the
    /// challenge type, such as `http-01`.
    ///
    /// # Errors
    /// A message on why the CA will refuse, and what to change.
    pub fn check_records(
        records: &[Self],
        name: &str,
        claim: &Claim,
        method: &str,
    ) -> Result<(), CaaError> {
        // Without the CA's names there is nothing to compare the records with.
        let Some(identity) = claim.caa_identities.first() else { return Ok(()) };
        if let Some(Self { tag, .. }) =
            records.iter().find(|record| record.is_critical && !record.has_known_tag())
        {
            return Err(CaaError::Malformed(format!(
                "a critical CAA record has the unknown tag {tag:?}: remove it"
            )));
        }
        let uses_issuewild =
            name.starts_with("*.") && records.iter().any(|record| record.has_tag("issuewild"));
        let tag = if uses_issuewild { "issuewild" } else { "issue" };
        // One record that allows the order is enough, and so is having none with this tag. Otherwise
        // the error is that of the last record that names this CA, if there is one.
        let mut refusal = None;
        for record in records.iter().filter(|record| record.has_tag(tag)) {
            let (issuer, parameters) = record.value.split_once(';').unwrap_or((&record.value, ""));
            if claim.caa_identities.iter().any(|ours| ours.eq_ignore_ascii_case(issuer.trim())) {
                let Some(why) = parameter_violation(parameters, claim, method) else {
                    return Ok(());
                };
                refusal = Some(why);
            }
            refusal.get_or_insert_with(|| {
                CaaError::Forbidden(format!(
                    "the CAA records do not allow this CA: add `CAA 0 {tag} \"{identity}\"`"
                ))
            });
        }
        refusal.map_or(Ok(()), Err)
    }

    fn has_tag(&self, tag: &str) -> bool {
        self.tag.eq_ignore_ascii_case(tag)
    }

    fn has_known_tag(&self) -> bool {
        KNOWN_TAGS.iter().any(|tag| self.has_tag(tag))
    }
}

/// Returns why the parameters of a record that names this CA forbid the order, if they do.
fn parameter_violation(parameters: &str, claim: &Claim, method: &str) -> Option<CaaError> {
    let mut accounts = Vec::new();
    let mut methods = Vec::new();
    for parameter in parameters.split(';').filter(|parameter| !parameter.trim().is_empty()) {
        let Some((key, value)) = parameter.split_once('=') else {
            return Some(CaaError::Malformed(
                "a parameter of the CAA record is malformed: write KEY=VALUE".to_owned(),
            ));
        };
        match key.trim().to_ascii_lowercase().as_str() {
            "accounturi" => accounts.push(value.trim()),
            "validationmethods" => methods.push(value.trim()),
            _ => {}
        }
    }
    let account = claim.account_url.as_str();
    if accounts.len() > 1 || methods.len() > 1 {
        Some(CaaError::Malformed(
            "the CAA record repeats a parameter: write one record for each".to_owned(),
        ))
    } else if accounts.first().is_some_and(|allowed| *allowed != account) {
        Some(CaaError::Forbidden(format!(
            "the CAA record is for another account: add one with accounturi={account}"
        )))
    } else if methods.first().is_some_and(|list| list.split(',').all(|listed| listed != method)) {
        Some(CaaError::Forbidden(format!(
            "the CAA record does not allow {method}: add it to validationmethods"
        )))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_record_that_names_the_ca_is_enough() {
        assert!(is_issuance_allowed("a.test", &[]));
        assert!(is_issuance_allowed("a.test", &["iodef mailto:a@a.test"]));
        assert!(is_issuance_allowed("a.test", &["issue ;", "ISSUE  CA.test ; other=1"]));
        assert!(!is_issuance_allowed("a.test", &["issue ;"]));
        assert!(!is_issuance_allowed("a.test", &["issue other.test"]));
    }

    #[test]
    fn issuewild_replaces_issue_for_wildcards_only() {
        let records = ["issue ca.test", "issuewild ;"];
        assert!(
            is_issuance_allowed("a.test", &records) && !is_issuance_allowed("*.a.test", &records)
        );
        assert!(is_issuance_allowed("*.a.test", &["issue ;", "issuewild ca.test"]));
        assert!(!is_issuance_allowed("*.a.test", &["issue ;"]));
    }

    #[test]
    fn parameters_bind_the_account_and_the_method() {
        let with = |parameters: &str| {
            is_issuance_allowed("a.test", &[&format!("issue ca.test; {parameters}")])
        };
        assert!(with("accounturi=urn:1; validationmethods=http-01,dns-01"));
        assert!(!with("accounturi=urn:2"));
        assert!(!with("accounturi=urn:1; accounturi=urn:1"));
        assert!(!with("validationmethods=http-01"));
        assert!(!with("accounturi"));
    }

    #[test]
    fn unknown_critical_tag_forbids_issuance() {
        assert!(is_issuance_allowed("a.test", &["new x", "!issue ca.test"]));
        assert!(!is_issuance_allowed("a.test", &["!new x", "issue ca.test"]));
        assert!(
            Caa::check_records(&[parse_record("!new x")], "a.test", &Claim::default(), "dns-01")
                .is_ok()
        );
    }

    fn is_issuance_allowed(name: &str, records: &[&str]) -> bool {
        let caa_identities = vec!["ca.test".into()];
        let claim = Claim { account_url: "urn:1".into(), caa_identities, ..Claim::default() };
        let records: Vec<_> = records.iter().map(|text| parse_record(text)).collect();
        Caa::check_records(&records, name, &claim, "dns-01").is_ok()
    }

    /// Parses `TAG VALUE`. A leading `!` marks the record as critical.
    fn parse_record(text: &str) -> Caa {
        let (tag, value) = text.trim_start_matches('!').split_once(' ').unwrap();
        Caa { is_critical: text.starts_with('!'), tag: tag.into(), value: value.into() }
    }
}
