//! Handlers for the Data Center's rules, and for the groups, sets and services.

use peerage_access_proto::{Caller, Privilege, Resource};
use peerage_api::ApiResult;
use peerage_api::firewall::{
    ChangeFirewallDefinition, ChangeFirewallRules, Definition, DefinitionKind, Firewall,
    FirewallChange, FirewallError, GetFirewall, Name, Origin, RemoveFirewallDefinition,
};
use peerage_firewall::{Scope, Settings, built_in_services};
use peerage_types::features::Feature;

use super::names::Names;
use super::{describe_change, firewall_error};
use crate::api::failure::{refused_error, require_membership};
use crate::api::{Agent, Lazy, Serve};

impl Serve<GetFirewall> for Agent {
    async fn serve(&self, caller: &Caller, _: GetFirewall) -> ApiResult<Lazy<Firewall>> {
        let facts = self.vms.firewall_facts().await?;
        let visibility = self.visibility_filter(caller);
        let names = Names { facts: &facts, visibility: &visibility };
        let settings = &facts.policy.settings;
        let is_redacted = !visibility.is_allowed(Privilege::DataCenterAudit.on(Resource::Root));

        let mut definitions = Vec::new();
        for (kind, name, has_conflict) in settings.definitions() {
            let mut definition =
                Definition { has_conflict, ..empty_definition(kind, name.as_str()) };
            match kind {
                DefinitionKind::Group | DefinitionKind::Set if is_redacted => {}
                DefinitionKind::Group => {
                    definition.rules =
                        names.list(Origin::DataCenter, &settings.groups[name].entries);
                }
                _ => definition.entries = settings.entries_of(kind, name).unwrap_or_default(),
            }
            definitions.push(definition);
        }
        definitions.extend(built_in_services().map(|(name, ports)| Definition {
            entries: ports.split(' ').map(str::to_owned).collect(),
            is_built_in: true,
            ..empty_definition(DefinitionKind::Service, name)
        }));
        let rules = if is_redacted { &[][..] } else { &settings.rules.entries };
        Ok(Lazy::from_value(Firewall {
            rules: names.list(Origin::DataCenter, rules),
            has_conflict: settings.rules.has_conflict,
            definitions,
            is_redacted,
        }))
    }
}

fn empty_definition(kind: DefinitionKind, name: &str) -> Definition {
    let (entries, rules) = Default::default();
    Definition {
        kind,
        name: name.to_owned(),
        entries,
        rules,
        is_built_in: false,
        has_conflict: false,
    }
}

impl Serve<ChangeFirewallRules> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        request: ChangeFirewallRules,
    ) -> ApiResult<FirewallChange> {
        let ChangeFirewallRules { group, mut change } = request;
        let outdated = require_membership(&self.node)?.members_without(Feature::Firewall);
        if group.is_none() && !change.add.is_empty() && !outdated.is_empty() {
            let nodes = outdated.join(", ");
            let message = format!("the guests of {nodes} would not obey the Data Center's rules");
            return Err(refused_error(message).hint("upgrade peerage there first"));
        }
        let owner =
            group.as_ref().map_or("the Data Center".to_owned(), |name| format!("the group {name}"));
        let message = describe_change(&change, &owner);
        self.resolve_rules(caller, &mut change.add).await?;

        let scope = group.map_or(Scope::DataCenter, Scope::Group);
        let committed = self.commit_with_result(caller, move |replica, _| {
            let settings = Settings::read(replica);
            let mut warnings = Vec::new();
            if let Scope::Group(name) = &scope
                && !settings.has(DefinitionKind::Group, name)
            {
                warnings.push(format!(
                    "the group {name} is new, and applies to no guest until `peerage firewall include \
                     GUEST {name}`"
                ));
            }
            let rules = settings.changed_rules(&scope, change).map_err(firewall_error)?;
            Ok((FirewallChange { message, warnings }, scope.edits(replica, &rules)))
        });
        committed.await
    }
}

impl Serve<ChangeFirewallDefinition> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        request: ChangeFirewallDefinition,
    ) -> ApiResult<FirewallChange> {
        let ChangeFirewallDefinition { kind, name, add, remove } = request;
        let committed = self.commit_with_result(caller, move |replica, _| {
            let settings = Settings::read(replica);
            let edit = settings.definition_edit(replica, (kind, &name), &add, &remove);
            let message = if settings.has(kind, &name) {
                format!("the {kind} {name} was saved")
            } else {
                format!("the {kind} {name} was created")
            };
            Ok((
                FirewallChange { message, warnings: Vec::new() },
                vec![edit.map_err(firewall_error)?],
            ))
        });
        committed.await
    }
}

impl Serve<RemoveFirewallDefinition> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        request: RemoveFirewallDefinition,
    ) -> ApiResult<FirewallChange> {
        let RemoveFirewallDefinition { kind, name } = request;
        let facts = self.vms.firewall_facts().await?;
        let committed = self.commit_with_result(caller, move |replica, visibility| {
            let settings = Settings::read(replica);
            check_removable(&settings, kind, &name, &Names { facts: &facts, visibility })?;
            let message = format!("the {kind} {name} was removed");
            Ok((FirewallChange { message, warnings: Vec::new() }, vec![kind.removal(&name)]))
        });
        committed.await
    }
}

fn check_removable(
    settings: &Settings,
    kind: DefinitionKind,
    name: &Name,
    names: &Names<'_>,
) -> ApiResult<()> {
    if settings.entries_of(kind, name).is_none() {
        return Err(firewall_error(if settings.has(kind, name) {
            FirewallError::BuiltIn(name.to_string())
        } else {
            FirewallError::Missing(kind, name.to_string())
        }));
    }
    // The rules of a guest that no node has any more cannot be edited, and fail closed if it returns.
    let user = settings.lists().find(|(scope, list)| {
        let is_gone = matches!(scope, Scope::Guest(uuid) if !names.facts.is_hosted(uuid));
        !is_gone
            && list.entries.iter().any(|rule| rule.definitions().any(|named| named == (kind, name)))
    });
    let target = match user {
        None => return Ok(()),
        Some((Scope::DataCenter, _)) => "all".to_owned(),
        Some((Scope::Group(group), _)) => format!("group:{group}"),
        Some((Scope::Guest(uuid), _)) => names.of_guest(&uuid),
    };
    Err(refused_error(format!("a rule names the {kind} {name}"))
        .hint(format!("find it with `peerage firewall show {target}`, and remove it first")))
}
