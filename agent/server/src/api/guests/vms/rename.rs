//! The checks that the agent adds to the rename of a VM.
//!
//! Permissions, tags, backups and consoles follow a VM's UUID. Only a backup job can name it.

use peerage_access_proto::Caller;
use peerage_api::ApiResult;
use peerage_api::guests::Guest;
use peerage_api::guests::backups::JobFilter;
use peerage_api::guests::vms::{VmDetails, VmName};
use peerage_api::target::Target;
use peerage_backups::jobs::BackupJob;

use crate::api::Agent;
use crate::api::failure::read_replica;

impl Agent {
    /// Checks that the new name is unused, and returns a warning if the VM leaves a backup job.
    pub(super) async fn check_rename(
        &self,
        caller: &Caller,
        vm: &VmDetails,
        name: &VmName,
    ) -> ApiResult<Option<String>> {
        if !vm.name.eq_ignore_ascii_case(name.as_str()) {
            self.check_vm_name(caller, name.as_str()).await?;
        }
        let Some(membership) = self.node.membership() else { return Ok(None) };
        let jobs = read_replica(&membership, BackupJob::all).await?;
        if jobs.is_empty() {
            return Ok(None);
        }

        let hosts = self.fetch_guest_tree(caller, &Target::default()).await;
        let mut guests = hosts.into_iter().flat_map(|host| host.guests);
        let is_this_vm =
            |guest: &Guest| guest.engine == vm.id.engine() && guest.key == vm.id.as_str();
        let Some(guest) = guests.find(is_this_vm) else { return Ok(None) };
        let renamed = Guest { name: name.to_string(), ..guest.clone() };

        let mut filters = jobs.values().filter_map(|job| JobFilter::of(job).ok());
        let leaves_job = filters.any(|filter| filter.matches(&guest) && !filter.matches(&renamed));
        Ok(leaves_job.then(|| {
            format!(
                "a backup job selects the guest by its name, and does not select {name}: change that \
                 job, or the guest gets no more backups from it"
            )
        }))
    }
}
