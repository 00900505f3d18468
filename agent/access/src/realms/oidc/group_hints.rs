//! Explains why a realm's rules do not match the groups that a provider sends.
//!
//! Names are still compared exactly: `/team/admins` and `admins` can be different groups.

use std::collections::BTreeSet;

use crate::realms::error::{RealmError, RealmErrorKind};
use crate::realms::provider::excerpt;

const REMEDY: &str = "write the group in the rule exactly as the provider sends it: Keycloak puts a \
    slash before the name, and Kanidm appends its domain";

/// Returns a warning if a rule is probably misspelled. `rules` has the groups that the rules name,
/// and `proven` those of them that some user is already in. `sent` has this user's groups.
///
/// A user without a mapped group is ordinary, so that alone is reported only while no rule has
/// matched anyone.
pub(super) fn find_mismatch(
    rules: &BTreeSet<&str>,
    proven: &BTreeSet<&str>,
    sent: &[&str],
) -> Option<RealmError> {
    let unmapped: Vec<&str> = sent.iter().copied().filter(|group| !rules.contains(group)).collect();
    let unmatched_rules = rules.difference(proven).filter(|rule| !sent.contains(rule));
    for rule in unmatched_rules {
        if let Some(group) = unmapped.iter().find(|group| is_similar(rule, group)) {
            let group = excerpt(group);
            let message = format!(
                "the provider sent the group {group}, which the rule for {rule} does not match"
            );
            return Some(RealmErrorKind::Claim.error(message, REMEDY));
        }
    }

    let matches_nobody = proven.is_empty() && unmapped.len() == sent.len();
    if rules.is_empty() || sent.is_empty() || !matches_nobody {
        return None;
    }
    let groups = excerpt(&sent.join(", "));
    let message = format!("no rule matched any of the groups that the provider sent: {groups}");
    Some(RealmErrorKind::Claim.error(message, REMEDY))
}

/// Two names with different paths or domains are different groups, and no misspelling.
fn is_similar(rule: &str, group: &str) -> bool {
    let rule = rule.trim_start_matches('/');
    let group = group.trim_start_matches('/');
    rule.eq_ignore_ascii_case(group)
        || rule.eq_ignore_ascii_case(bare_name(group))
        || group.eq_ignore_ascii_case(bare_name(rule))
}

/// Returns a group's name without a path before it and a domain after it.
fn bare_name(group: &str) -> &str {
    let name = group.rsplit('/').next().unwrap_or(group);
    name.split('@').next().unwrap_or(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warning(proven: &[&str], sent: &[&str]) -> String {
        let rules = BTreeSet::from(["admins", "/coders"]);
        let proven = proven.iter().copied().collect();
        find_mismatch(&rules, &proven, sent).map(|error| error.message).unwrap_or_default()
    }

    #[test]
    fn another_spelling_is_reported_until_the_rule_has_matched() {
        for group in ["/admins", "/it/admins", "admins@idm.example.org", "Admins"] {
            let sent = ["/coders", group];
            assert!(warning(&["/coders"], &sent).contains(&format!("the group {group},")));
            assert_eq!(warning(&["admins"], &sent), "");
            assert_eq!(warning(&[], &["admins", group]), "");
        }
        assert!(warning(&[], &["coders"]).contains("the rule for /coders"));
    }

    #[test]
    fn group_with_another_path_or_domain_is_no_misspelling() {
        assert!(!is_similar("/prod/admins", "/dev/admins"));
        assert!(!is_similar("admins@a.example", "admins@b.example"));
        assert!(is_similar("prod/admins", "/prod/admins"));
    }

    #[test]
    fn unmapped_groups_are_listed_only_while_no_rule_has_matched() {
        assert!(warning(&[], &["5f1c", "07aa"]).ends_with("sent: 5f1c, 07aa"));
        assert_eq!(warning(&["admins"], &["5f1c"]), "");
        assert_eq!(warning(&[], &["5f1c", "admins"]), "");
        assert_eq!(warning(&[], &[]), "");
    }
}
