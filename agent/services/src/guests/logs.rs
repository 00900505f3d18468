//! Reads the log of a local guest, through the helper if its engine needs root.

use std::time::Duration;

use peerage_api::{ApiError, ErrorCode};
use peerage_model::guests::{GuestKey, Health};
use peerage_model::helper::{HostRequest, HostResponse};
use peerage_model::logs::{GuestLogQuery, LogPage, LogQuery};
use tokio::time::timeout;

use super::Guests;
use super::local::LocalGuests;

const READ_TIMEOUT: Duration = Duration::from_secs(8);

impl Guests {
    /// Reads lines of a guest's log.
    ///
    /// # Errors
    /// There is no such guest or log, or root does not allow reading it.
    pub async fn read_log(&self, guest: &GuestKey, lines: LogQuery) -> Result<LogPage, ApiError> {
        let local = LocalGuests::wait_ready(&self.local_guests).await;
        let found = local.inventory.guest(guest).and_then(|guest| {
            Some((guest, local.sites.iter().find(|it| it.source == guest.source())?))
        });
        let Some((guest, site)) = found else {
            return Err(ApiError::new(
                ErrorCode::NotFound,
                format!("{} has no guest {guest}", self.node.name()),
            )
            .hint("`peerage guest list` lists the guests"));
        };
        let query = GuestLogQuery {
            source: site.source,
            id: guest.id.clone(),
            name: guest.name.clone(),
            lines,
        };
        let read = async {
            match peerage_engines::read_guest_log(site, &query).await {
                Err(error) if error.health == Health::Denied => {}
                result => return result.map_err(|error| error.why),
            }
            let request = HostRequest::ReadGuestLog {
                query: query.clone(),
                place: site.is_configured.then(|| site.place.clone()),
            };
            match self.power.helper.request_host(&request).await? {
                HostResponse::Log(page) => Ok(page),
                _ => Err("the helper returned no log".to_owned()),
            }
        };
        let page = timeout(READ_TIMEOUT, read)
            .await
            .unwrap_or_else(|_| Err("it does not answer".to_owned()));
        page.map_err(|why| {
            ApiError::new(
                ErrorCode::Failed,
                format!("the log of {} cannot be read: {why}", guest.name),
            )
        })
    }
}
