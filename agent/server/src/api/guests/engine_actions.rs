//! The handler of all [engine actions](peerage_api::guests::engine_actions).

use peerage_access_proto::Caller;
use peerage_api::ApiResult;
use peerage_api::guests::engine_actions::{self, EngineAction};
use peerage_api::guests::snapshots::AcceptedJob;

use crate::api::calls::{RemoteOperation, Target};
use crate::api::{Agent, Serve};

macro_rules! serve {
    ($($request:ident),*) => {$(
        impl Serve<engine_actions::$request> for Agent {
            async fn serve(
                &self,
                caller: &Caller,
                request: engine_actions::$request,
            ) -> ApiResult<AcceptedJob> {
                self.start_engine_action(caller, request).await
            }
        }
    )*};
}

peerage_api::engine_actions!(serve);

impl Agent {
    async fn start_engine_action<A: EngineAction + RemoteOperation>(
        &self,
        caller: &Caller,
        request: A,
    ) -> ApiResult<AcceptedJob> {
        let guest = request.guest();
        if let Target::There(other) = self.resolve_target(request.node())? {
            let id = other.id;
            let engine = guest.engine;
            // It is sent at most once: a second reset would interrupt the boot.
            let accepted = self.ask(caller, other, &A::new(id.to_string(), guest)).await;
            return accepted.map_err(|error| self.suggest_recovery(error, id, engine));
        }

        let user = self.caller_label(caller);
        let task = self.guests.power.start_engine_action(A::SPEC, &guest, &user).await?;
        Ok(AcceptedJob { node: self.node.name(), task })
    }
}
